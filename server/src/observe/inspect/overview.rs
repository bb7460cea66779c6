//! The view with the cluster's load and health.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::NodeNumber;
use forebay_origin::UsageCounts;
use forebay_store::UnixMillis;
use serde::{Deserialize, Serialize};

use super::findings::Finding;
use super::{Answers, Question, SilentMember, ask_all, findings};
use crate::base::memory;
use crate::base::telemetry::history::{LoadPoint, STEP_MILLIS};
use crate::node::Node;

/// The index of the age of one second in [`crate::cache::freshness::meter::samples::AGES`].
const AFTER_A_SECOND: usize = 1;

/// Nodes add a point up to this long after the end of its step.
const GRACE_MILLIS: i64 = 300;

#[derive(Serialize)]
pub struct OverviewView {
    version: &'static str,
    /// The member that serves the view. `None` at a frontend, and before a node has joined.
    here: Option<NodeNumber>,
    now_ms: UnixMillis,
    findings: Vec<Finding>,
    points: Vec<LoadPoint>,
    nodes: BTreeMap<u32, NodeState>,
    silent: Vec<SilentMember>,
}

/// One member's answer.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeHealth {
    now_ms: UnixMillis,
    state: NodeState,
    findings: Vec<Finding>,
    points: Vec<LoadPoint>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NodeState {
    uptime_ms: i64,
    raft_role: Option<String>,
    connections: usize,
    memory_bytes: u64,
    /// 0 for no limit.
    max_memory_bytes: u64,
    groups: usize,
    /// The learned queries. `None` if the node learns none.
    queries: Option<usize>,
    usage: UsageCounts,
    /// Reverse queries and barriers.
    feed_queries: u64,
    /// The results of the cluster's freshness meter, one second after a commit.
    fresh_checks: u64,
    stale_checks: u64,
}

impl OverviewView {
    /// The view with the points after `since`.
    pub async fn gather(node: &Node, since: UnixMillis) -> OverviewView {
        let now_ms = node.clock.unix_millis();
        let question = Question::NodeHealth(now_ms - since.clamp(0, now_ms) + STEP_MILLIS);
        let Answers::<NodeHealth> { given, silent } = ask_all(node, question).await;
        let mut points = merged(given.iter().map(|(_, health)| health), now_ms);
        points.retain(|point| point.at_ms > since);
        if node.is_frontend() {
            add_own_latency(node, &mut points, since);
        }
        let (mut findings, mut nodes) = (findings::of_cluster(node, &silent), BTreeMap::new());
        findings.extend(findings::lack_of_groups(&group_counts(&given)));
        for (number, health) in given {
            findings::merge(&mut findings, number, health.findings);
            nodes.insert(number.0, health.state);
        }
        findings.sort_by_key(Finding::rank);
        let here = node.topology.load().number_here();
        OverviewView { version: env!("CARGO_PKG_VERSION"), here, now_ms, findings, points, nodes, silent }
    }

    /// Removes the advice, which may quote keys and errors of the database.
    pub fn hide_keys(&mut self) {
        for finding in &mut self.findings {
            super::HIDDEN.clone_into(&mut finding.advice);
            finding.script.clear();
        }
    }
}

/// A line for the log if only some members have groups.
pub async fn lack_of_groups(node: &Node) -> Option<String> {
    if node.is_frontend() || node.topology.load().is_alone() {
        return None;
    }
    let finding = findings::lack_of_groups(&group_counts(&ask_all(node, Question::NodeHealth(0)).await.given))?;
    Some(format!("{} {}", finding.problem, finding.advice))
}

fn group_counts(answers: &[(NodeNumber, NodeHealth)]) -> Vec<(NodeNumber, usize)> {
    answers.iter().map(|(number, health)| (*number, health.state.groups)).collect()
}

impl NodeHealth {
    pub(super) fn of(node: &Node, history_millis: i64) -> NodeHealth {
        let (now_ms, groups) = (node.clock.unix_millis(), node.cache.served_groups());
        let checks = node.cache.freshness.meter.totals().share(AFTER_A_SECOND);
        let state = NodeState {
            uptime_ms: now_ms - node.identity.started_at,
            raft_role: node.member().map(|member| member.membership.role().as_str().to_owned()),
            connections: node.clients.len(),
            memory_bytes: memory::used(),
            max_memory_bytes: node.settings.maxmemory.load(Relaxed),
            groups: groups.as_ref().map_or(0, |groups| groups.len()),
            queries: groups.as_ref().filter(|_| node.cache.learns_queries()).map(|groups| groups.learned().count()),
            usage: groups.map(|groups| groups.usage()).unwrap_or_default(),
            feed_queries: node.cache.freshness.counts.feed_queries(),
            fresh_checks: checks.fresh,
            stale_checks: checks.stale,
        };
        let points = node.telemetry.history.after(now_ms.saturating_sub(history_millis));
        NodeHealth { now_ms, state, findings: findings::of_node(node), points }
    }
}

/// The sums of the nodes' points, by this process' clock. A step that a node has not finished yet
/// is left out, because its sum would look like a drop of the load.
fn merged<'v>(all: impl Iterator<Item = &'v NodeHealth>, now: UnixMillis) -> Vec<LoadPoint> {
    let (mut sums, mut complete) = (BTreeMap::new(), now - GRACE_MILLIS);
    for health in all {
        let skew = (now - health.now_ms + STEP_MILLIS / 2).div_euclid(STEP_MILLIS) * STEP_MILLIS;
        complete = health.points.last().map_or(complete, |last| complete.min(last.at_ms + skew));
        for point in &health.points {
            let at_ms = point.at_ms + skew;
            *sums.entry(at_ms).or_insert(LoadPoint { at_ms, ..LoadPoint::default() }) += *point;
        }
    }
    sums.into_values().filter(|point| point.at_ms <= complete).collect()
}

/// The members count a frontend's requests, but only the frontend measures their time.
fn add_own_latency(node: &Node, points: &mut [LoadPoint], since: UnixMillis) {
    for own in node.telemetry.history.after(since) {
        if let Ok(at) = points.binary_search_by_key(&own.at_ms, |point| point.at_ms) {
            points[at] += LoadPoint { request_p99_us: own.request_p99_us, ..LoadPoint::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(now_ms: i64, times: &[i64]) -> NodeHealth {
        let points = times.iter().map(|at_ms| LoadPoint { at_ms: *at_ms, requests: 1.0, ..LoadPoint::default() });
        NodeHealth { now_ms, points: points.collect(), ..NodeHealth::default() }
    }

    #[test]
    fn sums_have_only_complete_steps_although_clocks_differ() {
        let all = [health(10_500, &[6_000, 8_000, 10_000]), health(69_900, &[66_000, 68_000]), health(10_500, &[])];
        let sums: Vec<_> = merged(all.iter(), 10_500).iter().map(|point| (point.at_ms, point.requests)).collect();
        assert_eq!(sums, [(6_000, 2.0), (8_000, 2.0)]);
    }
}
