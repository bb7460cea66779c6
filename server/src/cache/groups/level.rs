//! The feature level that groups need: the first release that can read them.

use forebay_cluster::membership::Membership;
use forebay_cluster::membership::groups::GroupsError;
use forebay_cluster::state::{Applied, ClusterState, Description, Member, StateChange};
use forebay_cluster::{Release, levels};
use forebay_origin::{GroupConfig, Shape};

use super::service::refused;
use super::sets::{GroupSets, owners};

/// The level that the groups need, if it is above the cluster's.
///
/// # Errors
/// When a member could not read the groups, because it is of an older release.
pub(super) fn needed(
    state: &ClusterState,
    GroupSets { groups, sets }: &GroupSets,
) -> Result<Option<Release>, GroupsError> {
    let in_set = groups.iter().find(|group| owners(sets, &group.name).next().is_some());
    let in_set = in_set.map(|group| NewSetting { since: levels::NAMED_SETS, group, setting: "a named set" });
    let newest = in_set.or_else(|| groups.iter().find_map(new_setting)).filter(|newest| state.level() < newest.since);
    newest.map(|newest| refuse_older_members(state, &newest).map(|()| newest.since.rounded_up())).transpose()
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
    setting: &'static str,
}

fn new_setting(group: &GroupConfig) -> Option<NewSetting<'_>> {
    let setting = match group.as_ {
        _ if group.key.is_array() => "a key with an array",
        Shape::Rows => "as = \"rows\"",
        _ => return None,
    };
    Some(NewSetting { since: levels::QUERY_GROUPS, group, setting })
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
    use forebay_origin::KeyPattern;

    use super::*;
    use crate::cache::groups::apply::tests::groups;

    #[test]
    fn new_settings_are_refused_while_an_older_member_is_in_the_cluster() {
        let plain = groups("1");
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
        let (latest, mixed) = (join(1, "0.14.0"), join(2, "0.9.0"));
        let [mut rows, mut arrays] = [plain.clone(), plain.clone()];
        rows[1].as_ = Shape::Rows;
        arrays[0].key = KeyPattern::parse("search:{[text]}").expect("a pattern");
        let needed = |state, groups: &[GroupConfig]| {
            needed(state, &GroupSets { groups: groups.to_vec(), sets: Default::default() }).map_err(|it| it.to_string())
        };
        assert_eq!(needed(&mixed, &plain), Ok(None));
        for (groups, setting) in [(&rows, "as = \"rows\""), (&arrays, "a key with an array")] {
            assert_eq!(needed(&latest, groups), Ok(Some(Release::new(0, 14))));
            let refusal = needed(&mixed, groups).expect_err("node 2 cannot read it");
            assert!(refusal.contains("version 0.9.0") && refusal.contains(setting), "{refusal}");
        }
    }
}
