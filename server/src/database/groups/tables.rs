//! Keeps the groups of `--tables` up to date.
//!
//! Only the feed leader watches the catalog. When it has changed, the cluster stores its new version,
//! and each node lists the tables again, by its own `--tables`. A feed reports a gap when it begins
//! to cover a group, so a node may use a new group before the feed leader does.

use std::collections::HashMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use forebay_cluster::state::{Change, ClusterState};
use forebay_origin::{Fault, Feed, FeedState, Following, GroupConfig, Origin, Position, ServedTables};
use tracing::{info, warn};

use super::follow::replace;
use crate::node::Node;

/// The name under which the cluster stores the version of the tables, beside the feeds' checkpoints.
const CHECKPOINT: &str = "tables";

/// The interval of the feed leader's checks, and of further attempts to list the tables.
const INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a check is at least this many times as long as the check. It reads the whole
/// catalog, which takes a while with thousands of tables.
const PAUSE_PER_CHECK: u32 = 20;

/// The version of the tables in a state of the cluster.
pub(super) fn agreed(state: &ClusterState) -> &str {
    state.invalidations().checkpoint(CHECKPOINT).unwrap_or_default()
}

/// Announces each change of the tables, as long as this node is the feed leader.
pub async fn watch(node: &Node) -> Infallible {
    let Some(origin) = node.origin.as_ref().filter(|_| node.groups.tables.is_some()) else {
        return std::future::pending().await;
    };
    let (mut watch, mut announced, mut checked_at) = (origin.watch_tables(), String::new(), None);
    let (mut pause, mut seen_at) = (INTERVAL, None);
    loop {
        tokio::time::sleep(pause).await;
        let (position, began) = (end_of_log(node), Instant::now());
        // Each migration adds to the log. So an idle database gets no query, and can go to sleep.
        if position.is_some() && position == checked_at {
            continue;
        }
        let Some(version) = watch.version().await else { continue };
        pause = INTERVAL.max(began.elapsed() * PAUSE_PER_CHECK).min(10 * INTERVAL);
        if version == announced || announce(node, &version).await {
            // A commit can be in the log before it is visible, so each position is checked twice.
            checked_at = position.filter(|_| std::mem::replace(&mut seen_at, position) == position);
            announced = version;
        }
    }
}

/// The position of the feed `wal`, while it works.
fn end_of_log(node: &Node) -> Option<Position> {
    let feeds = node.freshness.feeds().into_iter();
    feeds
        .filter(|(feed, status)| *feed == Feed::Wal && status.state == FeedState::Following)
        .map(|(_, it)| it.read)
        .next()
}

async fn announce(node: &Node, version: &str) -> bool {
    let Some(member) = node.member() else {
        node.groups.has_new_tables.notify_one();
        return true;
    };
    let memories = [(CHECKPOINT.to_owned(), version.to_owned())].into_iter().collect();
    member.membership.propose(Change::CallIn { groups: Vec::new(), memories }).await.is_ok()
}

/// Lists the tables whenever they have changed, and uses their groups. Never returns.
pub async fn follow(node: &Node) -> Infallible {
    loop {
        node.groups.has_new_tables.notified().await;
        let mut last_fault = None;
        while let Some(origin) = &node.origin
            && let Err(fault) = list(node, origin).await
        {
            if last_fault.as_ref() != Some(&fault) {
                warn!("the groups of --tables stay as they are for now: {}", fault.as_log_line());
            }
            last_fault = Some(fault);
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn list(node: &Node, origin: &Origin) -> Result<(), Fault> {
    let Some(selection) = &node.groups.tables else { return Ok(()) };
    let first = |mut faults: Vec<Fault>| faults.swap_remove(0);
    let own = node.groups.sources.lock().await.own.clone();
    let served = origin.serve_tables(&selection.lenient(), &own).await.map_err(|error| first(error.into_faults()))?;
    let mut sources = node.groups.sources.lock().await;
    if log_differences(&sources.tables, &served.groups) {
        let changed = super::Sources { tables: served.groups.clone(), ..sources.clone() };
        replace(node, origin, &changed).await.map_err(first)?;
        *sources = changed;
    }
    report(&served, &mut node.groups.reported.lock());
    Ok(())
}

/// Returns true if there are any.
fn log_differences(before: &[GroupConfig], after: &[GroupConfig]) -> bool {
    let mut before: HashMap<&str, String> = before.iter().map(|group| (&*group.name, group.to_toml())).collect();
    let mut differs = false;
    for group in after {
        let former = before.remove(&*group.name);
        if former != Some(group.to_toml()) {
            let what = if former.is_some() { "an altered table" } else { "a new table" };
            info!(group = group.name, key = group.key.to_string(), "--tables serves {what}");
            differs = true;
        }
    }
    for group in before.keys() {
        info!(group, "--tables no longer serves a table");
    }
    differs || !before.is_empty()
}

/// Logs the served tables, each with the feed that reports its changes, and the tables that are not
/// served. `reported` has the lines of the last call, which are not repeated.
pub fn report(served: &ServedTables, reported: &mut Vec<String>) {
    let passed_over = served.passed_over.iter().map(|Fault { problem, hint, .. }| {
        (false, format!("not served by --tables: {problem}{}{hint}", if hint.is_empty() { "" } else { "; " }))
    });
    let following = served.following.iter().map(|following| (following.feed.is_none(), with_reasons(following)));
    let warnings = served.warnings.iter().map(Fault::as_log_line);
    let warnings = warnings.chain(served.groups.is_empty().then(|| "--tables serves no table".to_owned()));
    let before = std::mem::take(reported);
    for (is_warning, line) in passed_over.chain(following).chain(warnings.map(|line| (true, line))) {
        // Names in the database can contain line ends.
        let line = line.replace(['\r', '\n'], " ");
        match (before.contains(&line), is_warning) {
            (true, _) => {}
            (false, true) => warn!("{line}"),
            (false, false) => info!("{line}"),
        }
        reported.push(line);
    }
}

fn with_reasons(following: &Following) -> String {
    let reasons: Vec<String> = following.reasons().collect();
    if reasons.is_empty() { following.to_string() } else { format!("{following}: {}", reasons.join("; ")) }
}
