//! The members whose append-only logs a slot waits for after it has lost several nodes.
//!
//! **Invariant.** *With `--min-acks` above 1, a slot's next owner has every write that is in the
//! logs of that many members, however many nodes have crashed.*
//!
//! 1. An acknowledged write is missing on at most `copies - min_acks` of the slot's nodes. While more
//!    replicas than that remain, one of them has it.
//! 2. Otherwise the slot also waits for the positions of the members' logs, and the highest position
//!    wins. Up to `min_acks - 1` members may stay away, because the write is in one more log.
//!
//! The wait for a member ends like that for its [snapshot](super::snapshots).

use super::{ClusterState, Member, Slot};
use crate::release::levels;
use crate::slots::NodeNumber;

#[derive(Default)]
pub(super) struct AwaitedLogs {
    pub(super) members: Vec<NodeNumber>,
    /// With this many replicas, a slot needs no log.
    enough_replicas: usize,
}

impl AwaitedLogs {
    /// The members whose logs a slot without an owner waits for.
    pub(super) fn of(&self, slot: &Slot) -> impl Iterator<Item = NodeNumber> {
        let members = if slot.replicas.len() < self.enough_replicas { &self.members[..] } else { &[] };
        members.iter().copied().filter(|member| !slot.replicas.contains(member))
    }
}

impl ClusterState {
    /// The number of append-only logs that have each acknowledged write. 1 if the members have no logs.
    pub(super) fn logged_acks(&self) -> usize {
        let settings = self.members_with_logs().filter_map(|member| self.announced(member.number).min_acks);
        settings.min().unwrap_or(1).min(self.wanted_copies())
    }

    fn members_with_logs(&self) -> impl Iterator<Item = &Member> {
        let has_log = |member: &&Member| self.announced(member.number).append_only == Some(true);
        self.members().filter(has_log).filter(|member| self.is_awaited(member))
    }

    pub(super) fn awaited_logs(&self) -> AwaitedLogs {
        let (mut members, min_acks) = (Vec::from_iter(self.members_with_logs()), self.logged_acks());
        if min_acks < 2 || self.level() < levels::APPEND_ONLY_LOG {
            return AwaitedLogs::default();
        }
        if members.iter().filter(|member| !member.may_store_slots()).count() < min_acks {
            members.retain(|member| member.may_store_slots());
        }
        let members = members.into_iter().map(|member| member.number).collect();
        AwaitedLogs { members, enough_replicas: self.wanted_copies() - min_acks + 1 }
    }
}
