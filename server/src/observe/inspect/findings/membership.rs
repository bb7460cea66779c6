//! Findings about lost data, and about members that do not work well together.

use super::{Findings, Level, REPORT_PERIOD};
use crate::node::Node;
use forebay_cluster::levels;

const FINISH_UPGRADE: &str = "Upgrade all nodes, and run `forebay cluster finish-upgrade`";

impl Findings {
    pub(super) fn membership(&mut self, node: &Node) {
        let Some(member) = node.member() else { return };
        if let slots @ 1.. = member.health.lost_slots() {
            let problem = format!("{slots} slots have lost their last up-to-date copy within the last hour");
            let advice = "Rows are loaded again. Restore other keys from a backup, and consider `--appendonly`";
            self.add(Level::Error, &problem, advice);
        }
        if !member.has_level(levels::READ_ONLY_ROWS) && node.cache.origin.is_some() {
            let problem = "Clients can overwrite rows in the cache until the upgrade is finished";
            self.add(Level::Warning, problem, FINISH_UPGRADE);
        }
        if member.min_acks.awaits_upgrade(&member.state()) {
            let problem =
                "Writes do not wait for a replica until the upgrade is finished, so a crash can lose the last ones";
            self.add(Level::Warning, problem, FINISH_UPGRADE);
        }
        if member.health.other_origin.lock().is_some() {
            let advice = "Give all nodes the same `--origin`. The log names both";
            self.add(Level::Error, "Members use different databases", advice);
        }
        if let Some((peer, _)) = member.replication.clocks.furthest_ahead() {
            self.add(Level::Warning, &format!("The clock of node {peer} is ahead"), "Synchronize the clocks (NTP)");
        }
        if member.health.starved_at.lock().is_some_and(|at| at.elapsed() < REPORT_PERIOD) {
            let problem = "A node has lost its lease because its process was paused or throttled";
            self.add(Level::Warning, problem, "Give it more CPU, or raise `--node-timeout` on all nodes");
        }
    }
}
