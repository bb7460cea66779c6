//! Applies one record to one replica, whose shard and log the caller has locked.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::state::Position;
use forebay_resp::Args;
use forebay_store::{DigestLimits, Key, Keyspace};

use super::state::{ApplyError, Entries, Event, SlotRole, Upstream};
use crate::base::guards::Guard;
use crate::replication::effect::huge::Arrivals;
use crate::replication::effect::{Effect, Record};
use crate::replication::replica::Source;
use crate::replication::slots::state::SlotState;
use crate::replication::{Host, Replication};

impl From<forebay_store::Malformed> for ApplyError {
    fn from(_: forebay_store::Malformed) -> Self {
        ApplyError::Malformed
    }
}

impl Replication {
    pub(super) fn apply_to_slot(
        &self,
        host: &dyn Host,
        keyspace: &mut Keyspace<'_>,
        local: &mut SlotState,
        &Source { from, stream, .. }: &Source<'_>,
        (record, bytes): (&Record<'_>, &Bytes),
        arrived: &mut Arrivals,
    ) -> Result<(), ApplyError> {
        let slot = record.slot();
        let sender = |since| Upstream { owner: from, since, stream };
        match record {
            Record::Follow { .. } | Record::Begin { .. }
                if local.state().is_restored() && self.is_loading_copies.load(Relaxed) =>
            {
                local.apply(keyspace, slot, Event::Refused { stream })?;
            }
            Record::Follow { former_epoch, position, .. } => {
                let is_there = [*position, Position { epoch: *former_epoch, ..*position }].contains(&local.position);
                local.apply(keyspace, slot, Event::Follow { sender: sender(position.epoch), is_there })?;
                local.position = *position;
            }
            Record::Continue { since, position, .. } => {
                let is_there = local.position == *position;
                local.apply(keyspace, slot, Event::Continue { sender: sender(*since), is_there })?;
            }
            Record::Begin { position, .. } => {
                let entries = local.apply(keyspace, slot, Event::Begin { sender: sender(position.epoch) })?;
                local.resync = (entries == Entries::Keep).then(Box::default);
                (local.sync_position, local.last_effect) = (*position, Default::default());
            }
            Record::Entry { db, key, entry, .. } => {
                local.apply(keyspace, slot, Event::Entry { stream })?;
                let key = host.store().key(*db, slot, key);
                arrived.install(keyspace, &key, &bytes.slice_ref(entry))?;
                local.received(&key);
            }
            Record::End { position, .. } => {
                let is_there = *local.stream_position() == *position;
                local.expect(stream, is_there && local.resync.as_ref().is_none_or(|resync| resync.is_complete()))?;
                if let Some(resync) = local.resync.take() {
                    resync.finish(host.store(), keyspace, slot);
                }
                local.apply(keyspace, slot, Event::End { stream })?;
                local.position = *position;
            }
            Record::Effect { sequence, effect, .. } => {
                let is_next = *sequence == local.stream_position().sequence + 1;
                local.expect(stream, is_next)?;
                local.stream_position().sequence = *sequence;
                let unfinished = UnfinishedEffect { local, stream };
                apply_effect(host, keyspace, unfinished.local, slot, effect, bytes, arrived)?;
                std::mem::forget(unfinished);
            }
            Record::Digest { sequence, cutoff, digest, .. } => {
                local.expect(stream, local.state().is_advancing() && local.position.sequence == *sequence)?;
                let is_equal = keyspace.digest_slot(slot, *cutoff, DigestLimits::NONE) == Some(*digest)
                    || local.state().is_restored() && !self.guards.has(Guard::Histories);
                local.apply(keyspace, slot, Event::Digest { stream, is_equal })?;
            }
            Record::ReplicaIncomplete { .. } => {
                local.apply(keyspace, slot, Event::EntryWithheld { stream })?;
            }
            // The caller applies the record of each slot, and those that change no slot.
            Record::Joint { .. }
            | Record::Rename(_)
            | Record::Suspend { .. }
            | Record::Resume { .. }
            | Record::ReadLease { .. }
            | Record::Clock { .. }
            | Record::Sync
            | Record::Piece { .. } => {
                return Err(ApplyError::Malformed);
            }
        }
        Ok(())
    }
}

/// Applies a change. After a command, the key's value must have the same size as at the owner.
/// During a full sync, the size is not checked, because the key's entry may not have arrived yet.
/// The entry includes the change when it arrives. Until then, a replica that was complete before
/// skips the command and keeps its old entry. If the entry never arrives, the replica requests
/// another full sync.
fn apply_effect(
    host: &dyn Host,
    keyspace: &mut Keyspace<'_>,
    local: &mut SlotState,
    slot: u16,
    effect: &Effect<'_>,
    bytes: &Bytes,
    arrived: &mut Arrivals,
) -> Result<(), ApplyError> {
    match effect {
        Effect::Put { db, key, entry } => {
            let key = host.store().key(*db, slot, key);
            arrived.install(keyspace, &key, &bytes.slice_ref(entry))?;
            local.received(&key);
        }
        Effect::Remove { db, key } => {
            let key = host.store().key(*db, slot, key);
            keyspace.uninstall(&key);
            local.received(&key);
        }
        Effect::Flush { db } => {
            keyspace.clear_slot(slot, *db);
            if let Some(resync) = &mut local.resync {
                let flushed = db.map_or(0..host.store().databases(), |db| db..db.saturating_add(1));
                flushed.for_each(|db| resync.flush(db));
            }
        }
        Effect::Together { effects } => {
            for effect in effects {
                apply_effect(host, keyspace, local, slot, effect, bytes, arrived)?;
            }
        }
        Effect::Run { db, key_at, size, args, .. } => {
            let Some(key) = args.get(*key_at as usize) else { return Err(ApplyError::Malformed) };
            let key = host.store().key(*db, slot, key);
            if let Some(resync) = local.resync.as_mut().filter(|resync| !resync.contains(&key)) {
                resync.skip(&key);
                return Ok(());
            }
            // The command has the owner's time, at which the key may still have been live. Or the
            // replica may lack an entry that the owner has.
            let is_lost =
                keyspace.may_have_expired_since(&key) || local.state().lacks_entries() && keyspace.peek(&key).is_none();
            host.run(keyspace, *db, Args::from(&args[..]));
            let left = keyspace.peek(&key).map(|entry| entry.value().lasting_size() as u64);
            if local.state().is_advancing() && (is_lost || left != Some(*size)) {
                return Err(ApplyError::Diverged);
            }
        }
    }
    Ok(())
}

/// Marks the replica as diverged when it is dropped, which happens after an error and after a panic.
struct UnfinishedEffect<'l> {
    local: &'l mut SlotState,
    stream: u64,
}

impl Drop for UnfinishedEffect<'_> {
    fn drop(&mut self) {
        self.local.note(Event::EffectFailed { stream: self.stream });
    }
}

impl SlotState {
    /// Rejects a record, unless the replica takes its stream and the record `fits` the replica's position.
    #[inline]
    fn expect(&mut self, stream: u64, fits: bool) -> Result<(), ApplyError> {
        if fits && self.state().takes(stream) {
            return Ok(());
        }
        self.note(Event::Mismatch { stream }).map_or(Ok(()), Err)
    }

    /// The position that the stream's effects advance.
    #[inline]
    fn stream_position(&mut self) -> &mut Position {
        if self.state().is_receiving() { &mut self.sync_position } else { &mut self.position }
    }

    /// True if the cluster has removed `node` as the owner of the slot, as far as this node knows.
    pub(super) fn has_other_owner(&self, node: NodeNumber) -> bool {
        match self.role() {
            SlotRole::Replica { owner, .. } => owner != Some(node),
            SlotRole::Owner { .. } => true,
            SlotRole::Away => false,
        }
    }

    /// Notes that the replica now has the owner's entry of this key, or none if the owner has none.
    fn received(&mut self, key: &Key<'_>) {
        if let Some(resync) = &mut self.resync {
            resync.add(key);
        }
    }
}
