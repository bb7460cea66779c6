//! The settings in which all members should agree. [`crate::app::cluster::announcing`] stores them
//! in the cluster's state.

use std::time::Duration;

use forebay_cluster::ClusterState;
use forebay_cluster::membership::NODE_TIMEOUT;
pub use forebay_cluster::state::{APPEND_ONLY, MIN_ACKS, SEEN_LOSSES};

pub const PRESET: &str = "preset";
pub const APPEND_FSYNC: &str = "appendfsync";
pub const POLICY: &str = "maxmemory-policy";
pub const LAST_COPY_WAIT: &str = "last-copy-wait";
pub const REMOVE_AFTER: &str = "remove-after";
pub const DATABASES: &str = "databases";
/// Only says whether the member has one, because a URL can contain a password.
pub const ORIGIN: &str = "origin";
pub const TABLES: &str = "tables";
/// The hash of the member's own groups file.
pub const GROUPS: &str = "groups";
/// The keys that the member can load ([`crate::cache::groups::foreign`]).
pub const KEYS: &str = "keys";

/// The value of a setting that is not set.
pub const UNSET: &str = "none";

/// Each compared setting, with the effect of a difference.
const COMPARED: [(&str, &str); 12] = [
    (PRESET, "clients get other guarantees after a failover"),
    (MIN_ACKS, "a write is only as safe as its key's owner demands"),
    (APPEND_ONLY, "a write is on fewer disks than --min-acks"),
    (APPEND_FSYNC, "a write is synced only as its key's owner demands"),
    (POLICY, "a full node can evict keys that the others would keep"),
    (NODE_TIMEOUT, "a failover takes the longest time"),
    (LAST_COPY_WAIT, "the value of the Raft leader applies"),
    (REMOVE_AFTER, "the value of the Raft leader applies"),
    (DATABASES, "some databases cannot be replicated"),
    (ORIGIN, "requests for some rows fail"),
    (TABLES, "requests for some rows can fail"),
    (GROUPS, "all nodes use the file that has changed last"),
];

/// The settings of a member that no other part of the node has.
pub struct MemberSettings {
    pub node_timeout: Duration,
    pub last_copy_wait: Duration,
    pub remove_after: Option<Duration>,
    pub tables: Option<String>,
}

/// A warning for each setting in which running members differ.
pub fn differences(state: &ClusterState) -> Vec<String> {
    let difference = |(name, effect): (&str, &str)| {
        let running = state.members().filter(|member| member.may_store_slots());
        let mut values = running.filter_map(|member| Some((member.number, state.setting(member.number, name)?)));
        let (first, value) = values.next()?;
        let (second, other) = values.find(|(_, other)| *other != value)?;
        Some(format!("nodes differ in --{name} (node {first}: {value:?}, node {second}: {other:?}), so {effect}"))
    };
    COMPARED
        .into_iter()
        .filter(|(name, _)| *name != GROUPS || state.groups().is_none())
        .filter_map(difference)
        .collect()
}
