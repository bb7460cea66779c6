//! The feature level: the newest release whose formats the cluster uses.
//!
//! During an upgrade, the cluster has nodes of two releases. Until the upgrade is finished, the new
//! nodes read and write the formats of the old release, so that each node can go back to it. The
//! formats are those of messages, of data on disk, and of this state. The results of functions that
//! all nodes must compute alike depend on the level, too: [`ClusterState::apply`], the placement of
//! slots, and commands that replicas run again.
//!
//! An operator or the first use of a new feature raises the level by [`StateChange::raise_level`].
//! The cluster stores the level as a fact ([`Subject::Level`]).
//!
//! **Invariant.** *The level never falls, and every member can read its formats.*
//!
//! 1. The level is the newest release that was stored, but at most the oldest release that any
//!    member runs. So every member can read its formats.
//! 2. Stored names are never removed.
//! 3. [`ClusterState::apply`] refuses a process that wants to join with a release below the level.
//!    So a new or restarted member never lowers the level.
//!
//! A member before [`Release::OLDEST_PEER`] can hold the level below the formats that this release
//! always uses. The crate `forebay-cluster` makes sure that no such member runs.

use super::{ClusterState, Description, Member, MemberStatus, Refusal, StateChange, Subject};
use crate::release::Release;

impl ClusterState {
    /// The newest release whose formats the cluster uses.
    pub fn level(&self) -> Release {
        let wanted = self.wanted_level();
        self.oldest_member().map_or(wanted, |oldest| wanted.min(oldest.release()))
    }

    /// The level that the cluster has as soon as no older member holds it back.
    pub fn wanted_level(&self) -> Release {
        self.facts.items(Subject::Level).map(|(release, _)| Release::of(release)).max().unwrap_or(Release::OLDEST)
    }

    /// The member with the oldest release. Members that are down count, because they may return.
    pub fn oldest_member(&self) -> Option<&Member> {
        self.members().min_by_key(|member| member.release())
    }

    /// Names each member with a release before `release`, for an operator. `None` if there is none.
    pub fn describe_members_before(&self, release: Release) -> Option<String> {
        let describe = |Member { number, description, .. }: &Member| {
            format!("node {number} at {} has version {}", description.peer_address(), description.version)
        };
        let members: Vec<_> = self.members().filter(|member| member.release() < release).map(describe).collect();
        (!members.is_empty()).then(|| members.join(", "))
    }

    /// True if nodes of [`Release::OLDEST_PEER`] would keep to formats that this release no longer
    /// uses.
    pub fn has_outdated_level(&self) -> bool {
        self.oldest_member().is_some() && self.level() < Release::OLDEST_PEER
    }

    /// The members that may serve, and that are listed with a release before `release`.
    pub fn serving_before(&self, release: Release) -> impl Iterator<Item = &Member> {
        let may_serve =
            |it: &&Member| !matches!(it.status, MemberStatus::Down | MemberStatus::Lost | MemberStatus::Drained);
        self.members().filter(may_serve).filter(move |member| member.release() < release)
    }

    /// Refuses a process that cannot read the formats that the cluster uses.
    pub(super) fn check_release(&self, joining: &Description) -> Result<(), Refusal> {
        let level = self.level();
        if Release::of(&joining.version) < level {
            return Err(Refusal::Other(format!(
                "the cluster uses format {level}, and node {} has version {}: install version {level} or a later one",
                joining.id, joining.version
            )));
        }
        Ok(())
    }
}

impl StateChange {
    /// Lets the cluster use the formats of `release`, as soon as all members can read them.
    pub fn raise_level(release: Release) -> StateChange {
        StateChange::record([Subject::Level.fact_about(release, "")])
    }
}

impl Member {
    pub fn release(&self) -> Release {
        Release::of(&self.description.version)
    }
}
