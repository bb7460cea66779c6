//! The present problems of a cluster, each with the action that solves it.

mod costs;
mod disks;
mod membership;

use std::time::Duration;

use forebay_cluster::NodeNumber;
use forebay_feed::FeedState;
use forebay_journal::dead_letters;
use forebay_origin::{Diagnostic, Origin, QueryDigest, TargetRole};
use serde::{Deserialize, Serialize};

use super::{Silence, SilentMember};
use crate::cache::groups::unfollowed;
use crate::core::member::{Participant, settings};
use crate::node::Node;

/// The most findings of one node. When its database fails, thousands of groups may fail, too.
const MAX_FINDINGS: usize = 30;

/// A commit or a pending write that waits longer is a problem.
const MAX_LAG: Duration = Duration::from_secs(10);

/// The limit of the alert `ForebayFeedLags`.
const FEED_LAG: Duration = Duration::from_secs(5);

/// An event, such as a refused connection, is reported for this long.
const REPORT_PERIOD: Duration = Duration::from_secs(300);

const CHECK: &str = "Run `forebay check` with the node's settings.";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) level: Level,
    pub(super) problem: String,
    pub(super) advice: String,
    /// SQL that belongs to the advice.
    #[serde(default)]
    pub(super) script: String,
    /// The learned query that it concerns.
    #[serde(default)]
    query: Option<QueryDigest>,
    /// True if other problems follow from this one.
    #[serde(default)]
    is_cause: bool,
    /// The members that report it. Empty if it concerns the cluster.
    nodes: Vec<NodeNumber>,
}

/// The most urgent level comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Level {
    #[default]
    Error,
    Warning,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

/// The problems that any process can see.
pub(super) fn of_cluster(node: &Node, silent: &[SilentMember]) -> Vec<Finding> {
    let mut findings = Findings::default();
    findings.contact(node);
    for member in silent {
        findings.silence(member);
    }
    findings.slots(node);
    findings.bad_disks(node);
    findings.0
}

/// The problems that only this member can see.
pub(super) fn of_node(node: &Node) -> Vec<Finding> {
    let mut findings = Findings::default();
    if let Some(origin) = &node.cache.origin {
        findings.databases(origin);
        findings.feeds(node, origin);
        findings.groups(node, origin);
    }
    findings.own_disk(node);
    findings.writes(node);
    findings.events(node);
    findings.membership(node);
    findings.0.sort_by_key(Finding::rank);
    findings.0.truncate(MAX_FINDINGS);
    findings.0
}

/// Compares the members' numbers of groups. Only a key's owner loads it, so every member needs them.
pub(super) fn lack_of_groups(counts: &[(NodeNumber, usize)]) -> Option<Finding> {
    let (lacking, _) = counts.iter().find(|(_, count)| *count == 0)?;
    let (other, _) = counts.iter().find(|(_, count)| *count > 0)?;
    let problem = format!("Node {lacking} has no groups, so it cannot serve the rows of its slots.");
    let advice = format!("Restart it with the `--origin`, `--tables` and `--groups` of node {other}.");
    Some(Finding { level: Level::Error, problem, advice, ..Finding::default() })
}

/// Adds a member's findings. A problem of several members is listed once.
pub(super) fn merge(all: &mut Vec<Finding>, member: NodeNumber, own: Vec<Finding>) {
    for finding in own {
        match all.iter_mut().find(|known| known.problem == finding.problem) {
            Some(known) => known.nodes.push(member),
            None => all.push(Finding { nodes: vec![member], ..finding }),
        }
    }
}

impl Finding {
    fn new(level: Level, problem: &str, advice: &str) -> Finding {
        Finding { level, problem: sentence(problem), advice: sentence(advice), ..Finding::default() }
    }

    /// The lowest rank is the most urgent one.
    pub(super) fn rank(&self) -> (Level, bool) {
        (self.level, !self.is_cause)
    }
}

impl Findings {
    fn add(&mut self, level: Level, problem: &str, advice: &str) {
        self.0.push(Finding::new(level, problem, advice));
    }

    fn add_cause(&mut self, level: Level, problem: &str, advice: &str) {
        self.0.push(Finding { is_cause: true, ..Finding::new(level, problem, advice) });
    }

    fn diagnostic(&mut self, level: Level, diagnostic: &Diagnostic, origin: &Origin) {
        let advice = if diagnostic.hint.is_empty() { CHECK } else { &diagnostic.hint };
        let query = diagnostic.group().and_then(|name| origin.groups().digest_of(name));
        let place = query.map_or_else(|| diagnostic.place.clone(), |query| format!("query `{}`", query.short()));
        self.0.push(Finding { query, ..Finding::new(level, &format!("{place}: {}", diagnostic.problem), advice) });
    }

    fn contact(&mut self, node: &Node) {
        let problem = match node.cluster.as_ref().map(|cluster| &cluster.participant) {
            Some(Participant::Frontend(_)) if !node.is_in_touch() => "No node answers this frontend".to_owned(),
            Some(Participant::Member(member)) if member.membership.number().borrow().is_none() => {
                format!("This node does not serve yet: {}", *member.membership.phase().borrow())
            }
            Some(Participant::Member(member)) if !member.has_lease() => {
                "This node cannot reach a majority of the cluster, so it refuses requests".to_owned()
            }
            _ => return,
        };
        self.add_cause(
            Level::Error,
            &problem,
            "Start the missing nodes, and check `--join` and the peer and Raft ports",
        );
    }

    fn silence(&mut self, SilentMember { node, reason }: &SilentMember) {
        let (level, state, advice) = match reason {
            Silence::Down => (Level::Error, "is down", "Start it again, or remove it with `forebay cluster remove`"),
            Silence::Unreachable => (Level::Error, "does not answer", "Check its process, its CPU and its peer port"),
            Silence::Busy => (Level::Error, "is busy with a long script", "Wait for it, or send `SCRIPT KILL`"),
            Silence::Refused => {
                (Level::Warning, "refuses this console", "Give all processes the same `--cluster-secret`")
            }
            Silence::EarlierRelease => {
                (Level::Warning, "runs an earlier release", "Upgrade it to see its metrics here")
            }
        };
        self.add(level, &format!("Node {node} {state}"), advice);
    }

    fn slots(&mut self, node: &Node) {
        let Some(state) = node.cluster.as_ref().map(|cluster| cluster.state().borrow().clone()) else { return };
        let (orphaned, wanted) = (state.orphaned().count(), state.wanted_copies());
        let thin = state.slots().filter(|(_, slot)| slot.holders().count() < wanted).count();
        if let waiting @ 1.. = state.lost_slots().count() {
            let problem = format!("{waiting} slots have no owner, and wait for a node that may have their only copy");
            let advice = "Bring the missing nodes back. `forebay cluster drain NODE` gives up a node's keys";
            self.add(Level::Error, &problem, advice);
        } else if orphaned > 0 {
            let problem = format!("{orphaned} slots have no owner, so their requests fail");
            self.add(Level::Error, &problem, "A failover takes a few seconds. If this lasts, start the missing nodes");
        } else if thin > 0 {
            let problem = format!("{thin} slots are on fewer than {wanted} nodes");
            self.add(Level::Warning, &problem, "Stop no further node until their replicas are filled");
        }
        for difference in settings::differences(&state) {
            self.add(Level::Warning, &difference, "Give all nodes the same value");
        }
        if state.is_a_pair() {
            self.add(Level::Warning, "A cluster of two nodes stops if its Raft leader fails", "Add a third node");
        }
    }

    fn databases(&mut self, origin: &Origin) {
        for target in origin.status().targets.iter().filter(|target| target.failing_for.is_some()) {
            let level = if target.role == TargetRole::Primary { Level::Error } else { Level::Warning };
            let advice = format!("Check the server and the network. The last error: {}", target.last_failure);
            self.add_cause(level, &format!("The database {} does not answer", target.url), &advice);
        }
    }

    fn feeds(&mut self, node: &Node, origin: &Origin) {
        let feeds = node.cache.freshness.feeds();
        for (feed, status) in &feeds {
            let name = feed.as_str();
            if status.state == FeedState::Retrying {
                let problem = format!("The `{name}` feed has stopped, so changed rows can stay cached");
                self.add(Level::Error, &problem, &format!("{CHECK} The last error: {}", status.last_error));
            }
        }
        let has_stopped = |feed| feeds.iter().any(|(it, status)| *it == feed && status.state == FeedState::Retrying);
        for (feed, _) in node.cache.freshness.lags().filter(|(feed, lag)| *lag > FEED_LAG && !has_stopped(*feed)) {
            let problem = format!("The `{}` feed is more than {} s behind", feed.as_str(), FEED_LAG.as_secs());
            self.add(Level::Warning, &problem, "Look for a large transaction, or for a node that is short of CPU");
        }
        for group in node.cache.freshness.audits.stale_groups() {
            let problem = format!("The audit has found old values in the group `{group}`");
            self.add(Level::Error, &problem, "Correct its rules with `forebay check`, and run `forebay groups verify`");
        }
        let diagnostics: Vec<&Diagnostic> = feeds.iter().flat_map(|(_, status)| &status.diagnostics).collect();
        self.emptied_groups(node, origin, &feeds);
        let (others, mut solvable): (Vec<&Diagnostic>, _) =
            diagnostics.into_iter().partition(|diagnostic| diagnostic.fix.is_empty());
        let scans = if feeds.is_empty() { Vec::new() } else { node.cache.warnings.missing_indexes() };
        solvable.extend(&scans);
        self.script(&solvable);
        for diagnostic in others {
            self.diagnostic(Level::Warning, diagnostic, origin);
        }
        if let Some(notice) = unfollowed::notice(origin) {
            self.add(Level::Error, &notice, CHECK);
        }
    }

    fn groups(&mut self, node: &Node, origin: &Origin) {
        for diagnostic in &node.cache.groups.agreed().diagnostics {
            self.diagnostic(Level::Error, diagnostic, origin);
        }
        for table in node.cache.groups.held.lock().keys() {
            let problem = format!("The new table `{table}` is not served, because that would delete existing keys");
            let advice = "Rename the keys and run `forebay groups release`, or leave it out of `--tables`";
            self.add(Level::Error, &problem, advice);
        }
        let groups = origin.groups();
        if groups.is_empty() && !node.cache.learns_queries() {
            self.add(Level::Warning, "There are no groups, so no key is loaded", "Start with `--tables` or `--groups`");
        }
        for (group, status) in groups.with_status() {
            if let Some(error) = status.last_error.filter(|_| status.failing_for.is_some()) {
                let advice = format!("{CHECK} The last error: {}", error.message);
                self.add(Level::Error, &format!("The loads of the group `{}` fail", group.name), &advice);
            }
            if status.last_hiding_write.is_some_and(|at| at.elapsed() < REPORT_PERIOD) && group.read_only != Some(true)
            {
                let setting = if group.kind.is_of_table() { "--tables-read-only=false" } else { "read_only = false" };
                let problem =
                    format!("Clients have written keys of the group `{}`, which hides their rows", group.name);
                let advice = format!(
                    "Remove the leftover cache-aside code, and `DEL` the keys. Without `{setting}`, such writes are refused"
                );
                self.add(Level::Warning, &problem, &advice);
            }
        }
    }

    fn writes(&mut self, node: &Node) {
        let behind = &node.writes.behind;
        if behind.directory.as_deref().is_some_and(dead_letters::exist) {
            let advice = format!("Apply or discard them, then empty `{}` in the data directory", dead_letters::FILE);
            self.add(Level::Error, "The database has refused acknowledged writes (dead letters)", &advice);
        }
        if behind.pending().2 > MAX_LAG {
            let problem = format!("Write-behind is more than {} s behind", MAX_LAG.as_secs());
            self.add(Level::Warning, &problem, "Look for locks and slow statements in the database");
        }
    }

    fn events(&mut self, node: &Node) {
        let recent = node.telemetry.history.after(node.clock.unix_millis() - REPORT_PERIOD.as_millis() as i64);
        if recent.iter().any(|point| point.lost_keys > 0.0) {
            let problem = "Memory is full, so keys without a ttl are evicted, and no group can load them again";
            self.add(Level::Warning, problem, "Raise `--maxmemory`, or add nodes");
        }
        if node.upkeep.evictions.crowded_out_at.lock().is_some_and(|at| at.elapsed() < REPORT_PERIOD) {
            let problem = "Clients' keys leave no room for rows, so each read of a row queries the database";
            self.add(Level::Warning, problem, "Raise `--maxmemory`, or add nodes");
        }
        if recent.iter().any(|point| point.refused_connections > 0.0) {
            self.add(Level::Error, "Connections are refused", "Raise `--maxclients`, or shrink the clients' pools");
        }
        if recent.iter().any(|point| point.stale_values > 0.0) {
            let problem = "The freshness meter has found values that were stale a minute after their commit";
            let advice = "The feed leader's log names the keys: send `FOREBAY.INVALIDATE` for them";
            self.add(Level::Warning, problem, advice);
        }
        if let Some(error) = &node.snapshots.status().error {
            self.add(Level::Error, "The last snapshot was not saved", error);
        }
        if forebay_tasks::has_panicked_within(REPORT_PERIOD) {
            let advice = "Report the log's lines with `panicked`";
            self.add(Level::Error, "A task has failed with an internal error", advice);
        }
        for guard in node.guards.off() {
            let problem = format!("The guard `{guard}` is off, so clients can get wrong replies");
            self.add(Level::Error, &problem, &format!("Send `DEBUG GUARD {guard} 1`"));
        }
        if node.snapshots.damaged_files() > 0 {
            self.add(Level::Warning, "The data directory has damaged files", "Read the node's log, and check its disk");
        }
    }
}

/// The text with a capital letter and a full stop.
fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).chain((!text.ends_with(['.', '?', ';'])).then_some('.')).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_comes_before_the_errors_that_follow_from_it() {
        let mut findings = Findings::default();
        findings.add_cause(Level::Warning, "a read replica does not answer", "");
        findings.add(Level::Error, "the feed has stopped", "");
        findings.add_cause(Level::Error, "the database does not answer", "");
        findings.0.sort_by_key(Finding::rank);
        let problems = Vec::from_iter(findings.0.iter().map(|finding| &*finding.problem));
        assert_eq!(
            problems,
            ["The database does not answer.", "The feed has stopped.", "A read replica does not answer."]
        );
    }
}
