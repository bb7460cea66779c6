//! The sections of the overview.

use std::time::Duration;

use forebay_cluster::topology::address;
use forebay_cluster::{NodeNumber, SLOT_COUNT, TopologyNode as MemberNode};
use forebay_feed::{FeedState, FeedStatus};
use forebay_origin::{BreakerState, Feed, Group, GroupStatus, TargetRole, TargetStatus};

use super::{Cell, Section, in_words};
use crate::base::memory;
use crate::cache::freshness::meter::samples::AGES;
use crate::cache::groups::unfollowed;
use crate::core::member::Participant;
use crate::node::Node;
use crate::observe::inspect::cluster::{MemberSlots, slots_by_member};
use crate::observe::report::figures::Figures;

/// The page shows at most this many groups, so that it stays readable.
const MAX_GROUPS: usize = 200;

/// The page shows this many digits of a node's id. They identify the node within its cluster.
const SHORT_ID: usize = 8;

const GROUP_COLUMNS: &[&str] = &["group", "keys", "state", "loads", "failures", "last failure", "reason"];

pub(super) fn groups(node: &Node) -> Section {
    let mut section = Section::new("Groups", GROUP_COLUMNS);
    let Some(origin) = &node.cache.origin else {
        section.note("There is no --origin, so this node is a plain cache.");
        return section;
    };
    let groups = origin.groups();
    if node.cache.learns_queries() {
        section.note(format!("Learned queries: {}. `forebay queries` lists them.", groups.learned().count()));
    } else if groups.is_empty() {
        section.note("There are no groups, so no key is loaded from the database.");
    }
    for diagnostic in &node.cache.groups.agreed().diagnostics {
        section.note(diagnostic.as_log_line());
    }
    section.rows = groups.with_status().take(MAX_GROUPS).map(|(group, status)| group_row(group, status)).collect();
    if groups.len() > MAX_GROUPS {
        let hidden = groups.len() - MAX_GROUPS;
        section.note(format!("{hidden} more groups are not shown here. FOREBAY.GROUPS lists all."));
    }
    section
}

/// The groups whose loads fail at present. `None` if there are none.
pub(super) fn failing_groups(node: &Node) -> Option<Section> {
    let groups = node.cache.origin.as_ref()?.groups();
    let failing = groups.with_status().filter(|(_, status)| status.failing_for.is_some());
    let rows: Vec<_> = failing.take(MAX_GROUPS).map(|(group, status)| group_row(group, status)).collect();
    (!rows.is_empty()).then(|| Section { rows, ..Section::new("Groups that fail", GROUP_COLUMNS) })
}

fn group_row(group: &Group, status: GroupStatus) -> Vec<Cell> {
    let state = match status.failing_for {
        Some(time) => format!("failing for {}", in_words(time)),
        None if status.queries == 0 => "no query yet".to_owned(),
        None => "working".to_owned(),
    };
    let (ago, reason) = status.last_error.map(|error| (error.ago, error.message)).unzip();
    vec![
        Cell::Text(status.name),
        Cell::Text(group.key.to_string()),
        Cell::Text(state),
        Cell::Count(status.loads),
        Cell::Count(status.errors),
        Cell::Ago(ago),
        Cell::Text(reason.unwrap_or_default()),
    ]
}

pub(super) fn databases(node: &Node) -> Section {
    let columns = &["role", "address", "state", "query time", "queries", "failures", "last failure", "reason"];
    let mut section = Section::new("Database", columns);
    match &node.cache.origin {
        None => section.note("There is no --origin, so this node is a plain cache."),
        Some(origin) => section.rows = origin.status().targets.into_iter().map(database_row).collect(),
    }
    section
}

fn database_row(target: TargetStatus) -> Vec<Cell> {
    let role = match target.role {
        TargetRole::Primary => "primary",
        TargetRole::Replica => "replica",
    };
    let latency = target.latency.map(|latency| format!("{:.1} ms", latency.as_secs_f64() * 1e3));
    let state = database_state(&target);
    vec![
        Cell::Text(role.to_owned()),
        Cell::Text(target.url),
        Cell::Text(state),
        Cell::Text(latency.unwrap_or_else(|| "-".to_owned())),
        Cell::Count(target.queries),
        Cell::Count(target.failures),
        Cell::Ago(target.last_failure_ago),
        Cell::Text(target.last_failure),
    ]
}

fn database_state(target: &TargetStatus) -> String {
    match (target.failing_for, target.breaker) {
        (Some(time), _) => format!("failing for {}", in_words(time)),
        (None, BreakerState::Closed) if target.queries == 0 => "no query yet".to_owned(),
        (None, BreakerState::Closed) => "working".to_owned(),
        (None, _) => "recovering".to_owned(),
    }
}

pub(super) fn feeds(node: &Node) -> Section {
    let columns = &["feed", "state", "lag", "last change", "transactions", "keys"];
    let mut section = Section::new("Changes in the database", columns);
    let Some(origin) = &node.cache.origin else {
        section.note("There is no --origin, so there are no changes to follow.");
        return section;
    };
    let groups = origin.groups();
    if groups.is_empty() && node.cache.learns_queries() {
        section.note("No query is cached yet, so there are no changes to follow.");
        return section;
    }
    if !groups.with_learned().any(|group| group.change_feed().is_some()) {
        let note = "No group has `invalidated_by`, so a changed row becomes visible when the ttl of its key ends.";
        section.note(note);
        return section;
    }
    if let Some(notice) = unfollowed::notice(origin) {
        section.note(notice);
    }
    let feeds = node.cache.freshness.feeds();
    if feeds.is_empty() {
        section.note(feed_leader(node));
    }
    for (feed, status) in feeds {
        status.diagnostics.iter().for_each(|diagnostic| section.note(diagnostic.as_log_line()));
        if status.state == FeedState::Retrying && !status.last_error.is_empty() {
            section.note(format!("The {} feed has failed and tries again: {}", feed.as_str(), status.last_error));
        }
        section.rows.push(feed_row(feed, &status));
    }
    section
}

fn feed_row(feed: Feed, status: &FeedStatus) -> Vec<Cell> {
    vec![
        Cell::Text(feed.as_str().to_owned()),
        Cell::Text(status.state.as_str().to_owned()),
        Cell::Text(in_words(status.unconfirmed_for)),
        Cell::Ago(status.last_change.map(|at| at.elapsed())),
        Cell::Count(status.counts.transactions),
        Cell::Count(status.counts.keys),
    ]
}

/// The note on the page of a node that is not the feed leader. It names the feed leader.
fn feed_leader(node: &Node) -> String {
    let leader = node.cluster.as_ref().and_then(|cluster| cluster.state().borrow().feed_leader());
    match leader.filter(|leader| node.topology.load().number_here() != Some(*leader)) {
        Some(leader) => format!("Node {leader} follows the changes for the cluster, and its page shows the feed."),
        None => "No node follows the changes yet.".to_owned(),
    }
}

pub(super) fn cluster(node: &Node) -> Section {
    let mut section = Section::new("Cluster", &["node", "address", "zone", "state", "slots", "replicas of slots"]);
    let topology = node.topology.load();
    match node.cluster.as_ref().map(|cluster| &cluster.participant) {
        None => section.note("This node runs without a cluster, because --peer-port is off."),
        Some(Participant::Frontend(_)) if !node.is_in_touch() => {
            section.note("No node answers this frontend, so the table may be outdated.");
        }
        Some(Participant::Frontend(_)) => section.note("This process is a frontend and stores no data."),
        Some(Participant::Member(member)) if !member.is_ready() => {
            section.note(format!("This node does not serve yet: {}.", *member.membership.phase().borrow()));
        }
        Some(Participant::Member(_)) => {}
    }
    let slots = slots_by_member(&topology);
    let without_owner = u64::from(SLOT_COUNT) - slots.values().map(|slots| slots.owned).sum::<u64>();
    if without_owner > 0 {
        section.note(format!("{without_owner} slots have no owner at present."));
    }
    let syncing: u64 = slots.values().map(|slots| slots.syncing).sum();
    if syncing > 0 {
        section.note(format!("{syncing} replicas of slots are being copied."));
    }
    for member in topology.nodes() {
        let own = slots.get(&member.number).copied().unwrap_or_default();
        section.rows.push(member_row(member, topology.number_here(), own));
    }
    section
}

fn member_row(member: &MemberNode, here: Option<NodeNumber>, slots: MemberSlots) -> Vec<Cell> {
    let is_here = here == Some(member.number);
    let id = member.id.as_str().get(..SHORT_ID).unwrap_or_default();
    vec![
        Cell::Text(format!("{} ({id}){}", member.number, if is_here { ", this node" } else { "" })),
        Cell::Text(address(&member.host, member.open_port)),
        Cell::Text(member.zone.clone().unwrap_or_else(|| "-".to_owned())),
        Cell::Text(member.status.as_str().to_owned()),
        Cell::Count(slots.owned),
        Cell::Count(slots.replicated),
    ]
}

/// The node's present state, and its totals since the start. CONFIG RESETSTAT sets some totals to
/// zero. The rows `fresh after` are about the whole cluster.
pub(super) fn figures(node: &Node) -> Section {
    let figures = Figures::of(node);
    let mut section = Section::new("This node", &["", ""]);
    let mut row = |name: &str, value: Cell| section.rows.push(vec![Cell::Text(name.to_owned()), value]);
    let uptime = u64::try_from(node.clock.unix_millis() - node.identity.started_at).unwrap_or_default();
    row("uptime", Cell::Text(in_words(Duration::from_millis(uptime))));
    for (name, count) in [
        ("connections", node.clients.len() as u64),
        ("commands", figures.commands),
        ("keys in database 0", node.store.len(0) as u64),
        ("memory, bytes", memory::used()),
        ("hits", figures.hits),
        ("misses", figures.misses),
        ("loads", figures.loads),
        ("coalesced", figures.coalesced),
        ("failed loads", figures.failed_loads),
        ("stale served", figures.stale_served),
        ("batches", figures.batches),
    ] {
        row(name, Cell::Count(count));
    }
    row("keys per batch", Cell::Text(format!("{:.1}", figures.keys_per_batch())));
    row("expired", Cell::Count(figures.expired));
    row("evicted", Cell::Count(figures.evicted));
    let totals = node.cache.freshness.meter.totals();
    for (age, (_, name)) in AGES.iter().enumerate().filter(|_| node.cache.origin.is_some()) {
        row(&format!("fresh after {name}"), Cell::Text(totals.share(age).to_string()));
    }
    section
}
