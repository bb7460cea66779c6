//! The settings in which all members should agree. [`crate::app::cluster::announcing`] stores them
//! in the cluster's state.

use std::time::Duration;

use forebay_cluster::ClusterState;
use forebay_cluster::state::Setting;

/// The settings of a member that no other part of the node has.
pub struct MemberSettings {
    pub node_timeout: Duration,
    pub last_copy_wait: Duration,
    pub remove_after: Option<Duration>,
    pub tables: Option<String>,
}

/// A warning for each setting in which running members differ.
pub fn differences(state: &ClusterState) -> Vec<String> {
    let difference = |setting: &Setting| {
        let effect = effect_of_difference(*setting, state)?;
        let running = state.members().filter(|member| member.may_store_slots());
        let mut values = running.filter_map(|it| Some((it.number, state.announced(it.number).text(*setting)?)));
        let (first, value) = values.next()?;
        let (second, other) = values.find(|(_, other)| *other != value)?;
        let name = setting.name();
        Some(format!("nodes differ in --{name} (node {first}: {value:?}, node {second}: {other:?}), so {effect}"))
    };
    Setting::ALL.iter().filter_map(difference).collect()
}

/// `None` if members may differ in the setting.
fn effect_of_difference(setting: Setting, state: &ClusterState) -> Option<&'static str> {
    Some(match setting {
        Setting::Preset => "clients get other guarantees after a failover",
        Setting::MinAcks => "a write is only as safe as its key's owner demands",
        Setting::AppendOnly => "a write is on fewer disks than --min-acks",
        Setting::AppendFsync => "a write is synced only as its key's owner demands",
        Setting::Policy => "a full node can evict keys that the others would keep",
        Setting::NodeTimeout => "a failover takes the longest time",
        Setting::LastCopyWait | Setting::RemoveAfter => "the value of the Raft leader applies",
        Setting::Databases => "some databases cannot be replicated",
        Setting::Origin => "requests for some rows fail",
        Setting::Tables => "requests for some rows can fail",
        Setting::Groups if state.groups().is_none() => "all nodes use the file that has changed last",
        Setting::Groups | Setting::SeenLosses | Setting::Keys | Setting::DiskFault => return None,
    })
}
