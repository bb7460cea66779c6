//! The feature level that groups need: the first release that can read them.

use forebay_cluster::Release;
use forebay_cluster::membership::Membership;
use forebay_cluster::membership::groups::GroupsError;
use forebay_cluster::state::{Applied, ClusterState, Description, Member, StateChange};
use forebay_origin::{GroupConfig, Reads, Refresh, Shape, WriteStrategy};

use super::service::refused;
use super::sets::{GroupSets, owners};
use crate::cache::freshness::sync::SYNC_SINCE;
use crate::core::member::level::{COLLECTIONS, SETS};

/// The first release that writes lists, sets and sorted sets to the database.
const COLLECTION_WRITES_SINCE: Release = Release::new(0, 4);

/// The first release that knows the settings `read_only` and `compress`.
const SWITCHES_SINCE: Release = Release::new(0, 7);

/// The level that the groups need, if it is above the cluster's.
///
/// # Errors
/// When a member could not read the groups, because it is of an older release.
pub(super) fn needed(
    state: &ClusterState,
    GroupSets { groups, sets }: &GroupSets,
) -> Result<Option<Release>, GroupsError> {
    let in_set = groups.iter().find(|group| owners(sets, &group.name).next().is_some());
    let in_set = in_set.map(|group| NewSetting { since: SETS, group, setting: "a named set".to_owned() });
    let newest = in_set.or_else(|| newest_setting(groups)).filter(|newest| state.level() < newest.since);
    newest.map(|newest| refuse_older_members(state, &newest).map(|()| newest.since)).transpose()
}

pub(super) async fn raise(membership: &Membership, level: Release) -> Result<(), GroupsError> {
    match membership.propose(StateChange::raise_level(level)).await {
        Ok(Applied::Refused(refusal)) => Err(refused(&refusal.to_string(), "apply the groups again")),
        Ok(_) => Ok(()),
        Err(error) => Err(refused(&error.to_string(), "the groups are as before: apply yours again")),
    }
}

/// A setting of a group that older releases cannot read.
struct NewSetting<'g> {
    since: Release,
    group: &'g GroupConfig,
    setting: String,
}

/// The setting that needs the newest release. `None` if every release can read the groups.
fn newest_setting(groups: &[GroupConfig]) -> Option<NewSetting<'_>> {
    groups.iter().filter_map(new_setting).max_by_key(|new| new.since)
}

fn new_setting(group: &GroupConfig) -> Option<NewSetting<'_>> {
    let names_columns = group.invalidated_by.iter().any(|named| !named.relevant.is_empty());
    let shape = group.as_.as_str();
    let (since, setting) = match group.as_.has_many_rows() {
        _ if group.key.is_array() => (SETS, "a key with an array".to_owned()),
        _ if group.as_ == Shape::Rows => (SETS, format!("as = \"{shape}\"")),
        _ if group.is_read_only => (SWITCHES_SINCE, "`read_only`".to_owned()),
        _ if group.compresses => (SWITCHES_SINCE, "`compress`".to_owned()),
        _ if group.reads == Reads::Current => (SYNC_SINCE, "reads = \"current\"".to_owned()),
        _ if group.preload.is_some() => (SYNC_SINCE, "`preload`".to_owned()),
        _ if group.refresh == Refresh::OnChange => (SYNC_SINCE, "refresh = \"on_change\"".to_owned()),
        true if group.as_ == Shape::JsonArray => (SYNC_SINCE, format!("as = \"{shape}\"")),
        _ if group.is_auto => (SYNC_SINCE, "invalidated_by = \"auto\"".to_owned()),
        _ if group.invalidated_by.iter().any(|named| !named.open.is_empty()) => {
            (SYNC_SINCE, "a `*` in invalidated_by".to_owned())
        }
        true if group.write != WriteStrategy::None => {
            (COLLECTION_WRITES_SINCE, format!("`write` with as = \"{shape}\""))
        }
        true => (COLLECTIONS, format!("as = \"{shape}\"")),
        false if names_columns => (COLLECTIONS, "a `;` in invalidated_by".to_owned()),
        false => return None,
    };
    Some(NewSetting { since, group, setting })
}

/// # Errors
/// When a member could not read the setting, because it is of an older release.
fn refuse_older_members(state: &ClusterState, new: &NewSetting<'_>) -> Result<(), GroupsError> {
    let NewSetting { since, group, setting } = new;
    match state.oldest_member().filter(|member| member.release() < *since) {
        None => Ok(()),
        Some(Member { description: Description { id, version, .. }, .. }) => Err(refused(
            &format!("group \"{}\" has {setting}, and node {id} of version {version} cannot read that", group.name),
            "upgrade or remove that node first, or do without this setting",
        )),
    }
}

#[cfg(test)]
mod tests {
    use forebay_cluster::{ClusterId, Incarnation, NodeId};

    use super::*;
    use crate::cache::groups::apply::tests::groups;

    #[test]
    fn new_settings_are_refused_while_an_older_member_is_in_the_cluster() {
        let mut plain = groups("1");
        let mut state = ClusterState::new(ClusterId([1; 16]), 3);
        let mut join = |node, version: &str| {
            let description = Description {
                id: NodeId::from_bytes([node; 20]),
                host: String::new(),
                open_port: 6379,
                direct_port: 0,
                http_port: 0,
                peer_port: 8001,
                raft_port: 7000,
                zone: None,
                weight: 1000,
                version: version.to_owned(),
            };
            state.apply(StateChange::Join { description, incarnation: Incarnation(1) });
            state.clone()
        };
        let (latest, mixed) = (join(1, "0.4.0"), join(2, "0.1.0"));
        let collections = join(2, "0.3.0");
        plain[0].invalidated_by = vec!["products(id)".parse().expect("a table")];
        let mut limited = plain.clone();
        limited[0].invalidated_by = vec!["products(id; name)".parse().expect("a table")];
        let mut board = plain.clone();
        board[0].as_ = Shape::SortedSet;
        let mut written = board.clone();
        written[0].write = WriteStrategy::Through;
        written[1].as_ = Shape::Set;
        assert!(newest_setting(&plain).is_none());
        for switches in [(true, false), (false, true)] {
            let mut switched = board.clone();
            (switched[1].is_read_only, switched[1].compresses) = switches;
            let new = newest_setting(&switched).expect("it has a new setting");
            assert!(refuse_older_members(&latest, &new).is_err(), "release 0.4 cannot read {}", new.setting);
        }
        for (groups, setting, is_in_0_3) in [
            (&limited, "a `;`", true),
            (&board, "as = \"zset\"", true),
            (&written, "`write` with as = \"zset\"", false),
        ] {
            let new = newest_setting(groups).expect("it has a new setting");
            assert!(refuse_older_members(&latest, &new).is_ok());
            assert_eq!(refuse_older_members(&collections, &new).is_ok(), is_in_0_3, "{setting}");
            let refusal = refuse_older_members(&mixed, &new).expect_err("node 2 cannot read it").to_string();
            assert!(refusal.contains("version 0.1.0") && refusal.contains(setting), "{refusal}");
        }
    }
}
