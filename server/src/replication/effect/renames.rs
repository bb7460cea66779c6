//! Replicates the rename of a large value as its two names, so that it costs the same at any size.
//! A copy is a rename that keeps its source.
//!
//! **Invariant.** *After a record with renames, a replica has the owner's entries, or has applied none of
//! the record.*
//!
//! 1. The record has the command's renames first, in their order. A rename is among them only if its source
//!    has the value that replicas have, or has got it by an earlier one ([`select`]).
//! 2. The effect of a target describes only its changes after its last rename ([`rest_of`]). Each other key
//!    has its usual effect, which includes the removal of a source. The slot of a kept source has an effect,
//!    too, which may be empty. So a replica copies the source at the owner's position.
//! 3. A peer gets the renames only if it follows both of their slots. Any other peer gets the value in pieces.
//! 4. A replica that lacks a source even so skips the record, and requests a full sync of its slots.
//!
//! The log has the same records. It can be read for some slots only, so it then also reads the slots of
//! their sources ([`crate::replication::aof::uses`]).

use forebay_store::{Key, Keyspace, OwnedEntry, Presence};

use crate::base::changes::{KeyChange, RenameKind, Replay};
use crate::replication::Replication;
use crate::replication::effect::{Record, Rename, SlotKey};
use crate::replication::owner::recording::ChangedKey;

/// A rename that a command has made.
pub(in crate::replication) struct RenamedKeys<'c> {
    pub(in crate::replication) from: Key<'c>,
    to: Key<'c>,
    kind: RenameKind,
}

/// The renames that replicas can repeat, if they may be sent at all. The targets of the others get their
/// whole values. `changes` must be in the order of the commands.
pub(in crate::replication) fn select<'c>(changes: &mut [KeyChange<'c>], may_send: bool) -> Vec<RenamedKeys<'c>> {
    let mut renames = Vec::new();
    for at in 0..changes.len() {
        let Replay::Renamed(from, kind) = changes[at].replay else { continue };
        let before = changes[..at].iter().rfind(|change| change.key.is_same(&from));
        if may_send && before.is_none_or(is_rename) {
            renames.push(RenamedKeys { from, to: changes[at].key, kind });
        } else {
            changes[at].replay = Replay::Value;
        }
    }
    renames
}

/// The records of the renames. There are none if a slot has no sequence number, because it has no record.
pub(super) fn with_sequences<'c>(
    renamed: &[RenamedKeys<'c>],
    sequence_of: impl Fn(u16) -> Option<u64>,
) -> Vec<Rename<'c>> {
    let rename = |RenamedKeys { from, to, kind }: &RenamedKeys<'c>| {
        let sequence = sequence_of(from.slot()).and(sequence_of(to.slot()))?;
        Some(Rename { from: SlotKey::of(from), to: SlotKey::of(to), kind: *kind, sequence })
    };
    renamed.iter().map(rename).collect::<Option<_>>().unwrap_or_default()
}

/// The changes of a key after its last rename. `None` if that is its last change.
pub(super) fn rest_of<'c>(changed: &ChangedKey<'c>) -> Option<ChangedKey<'c>> {
    let Some(last) = changed.changes.iter().rposition(is_rename) else { return Some(*changed) };
    let changes = &changed.changes[last + 1..];
    (!changes.is_empty()).then_some(ChangedKey { key: changed.key, changes })
}

#[inline]
pub(in crate::replication) fn is_rename(change: &KeyChange<'_>) -> bool {
    matches!(change.replay, Replay::Renamed(..))
}

impl Rename<'_> {
    /// The entry for the target. The keyspace must have the source's slot.
    pub(in crate::replication) fn entry_in(&self, keyspace: &mut Keyspace<'_>) -> Option<OwnedEntry> {
        let from = self.from.key_in(keyspace);
        match self.kind {
            RenameKind::Move => keyspace.take(&from),
            RenameKind::Copy => keyspace.copy_of(&from),
        }
    }
}

impl<'r> SlotKey<'r> {
    fn of(key: &Key<'r>) -> SlotKey<'r> {
        SlotKey { slot: key.slot(), db: key.db(), name: key.bytes() }
    }

    pub(in crate::replication) fn key_in(&self, keyspace: &Keyspace<'_>) -> Key<'r> {
        keyspace.key(self.db, self.slot, self.name)
    }
}

impl Replication {
    /// Applies the renames of a record whose slots are locked. Returns false, and changes nothing, if the
    /// replica cannot apply all of them.
    #[cold]
    pub(in crate::replication) fn apply_renames(
        &self,
        keyspace: &mut Keyspace<'_>,
        stream: u64,
        renames: &[Rename<'_>],
        effects: &[Record<'_>],
    ) -> bool {
        let is_next = |record: &Record<'_>| {
            let local = self.slot_state(record.slot()).lock();
            let is_following = local.state().takes(stream) && local.state().is_advancing();
            is_following
                && matches!(record, Record::Effect { sequence, .. } if *sequence == local.position.sequence + 1)
        };
        let is_renamed = |record: &&Record<'_>| renames.iter().flat_map(Rename::slots).any(|it| it == record.slot());
        let mut has_source = |(at, Rename { from, .. }): (usize, &Rename<'_>)| {
            renames[..at].iter().any(|earlier| earlier.to == *from)
                || keyspace.presence(&from.key_in(keyspace)) == Presence::Present
        };
        if !effects.iter().filter(is_renamed).all(is_next) || !renames.iter().enumerate().all(&mut has_source) {
            return false;
        }
        for rename in renames {
            if let Some(entry) = rename.entry_in(keyspace) {
                keyspace.put(&rename.to.key_in(keyspace), entry);
            }
        }
        true
    }
}
