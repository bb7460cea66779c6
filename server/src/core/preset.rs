//! The effects of `--preset` that no other setting has.

use forebay_cluster::state::Member;
use forebay_cluster::{ClusterState, MemberStatus};
use forebay_store::EvictionPolicy;
use std::sync::atomic::Ordering::Relaxed;

use super::Core;
use super::identity::Preset;
use super::member::Cluster;

impl Core {
    /// True if the open port answers as a server without cluster mode.
    pub fn is_single_server(&self) -> bool {
        self.topology.load().is_together() || self.cluster.is_none() && self.identity.preset == Preset::SingleServer
    }

    /// True if CLIENT LIST and similar commands at the open port concern the whole cluster.
    pub fn shares_clients(&self) -> bool {
        let has_preset = |cluster: &Cluster| match cluster.member() {
            Some(_) => self.identity.preset == Preset::SingleServer,
            None => members_with_preset(&cluster.state().borrow()).next().is_some(),
        };
        self.cluster.as_ref().is_some_and(has_preset)
    }

    /// The end of the error `OOM`, if the limit is automatic or the preset has set the policy.
    pub fn memory_hint(&self) -> Option<&'static str> {
        if self.settings.is_limit_automatic.load(Relaxed) {
            return Some(
                " Without --maxmemory, the limit follows from the container or the machine, and only loaded rows are evicted",
            );
        }
        let is_of_preset =
            self.identity.preset == Preset::SingleServer && self.reported_policy() == EvictionPolicy::NoEviction;
        is_of_preset.then_some(
            " --preset single-server evicts only loaded rows. Raise --maxmemory, or for a cache with TTLs, \
             add --maxmemory-policy volatile-lrfu",
        )
    }
}

/// The running members that have announced the preset. A drained one may have exited.
pub fn members_with_preset(state: &ClusterState) -> impl Iterator<Item = &Member> {
    let runs =
        |member: &&Member| !matches!(member.status, MemberStatus::Down | MemberStatus::Lost | MemberStatus::Drained);
    state
        .members()
        .filter(runs)
        .filter(|member| state.announced(member.number).preset.as_deref() == Some(Preset::SingleServer.name()))
}
