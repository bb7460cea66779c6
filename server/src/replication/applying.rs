//! Applies one record to one replica, whose shard and log the caller has locked.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::state::Position;
use forebay_resp::Args;
use forebay_store::{ArrivingEntry, DigestLimits, Key, Keyspace};

use super::effect::{Effect, Lag, Record};
use super::replica::Source;
use super::slot_log::{ReplicaState, SlotLog, SlotRole};
use super::{Host, Replication};
use crate::base::budget;
use crate::base::guards::Guard;

/// Why a replica did not apply a record. The owner learns of the first three reasons.
pub(super) enum ApplyError {
    /// The replica's data of the slot differs from the owner's.
    Diverged,
    /// The replica lacks effects, and may be able to catch up.
    Behind(Lag),
    /// The sender does not own the slot, or this node has no replica of it.
    Refused,
    /// The replica has already reported to the sender that it ignores the stream's records of this
    /// slot.
    Reported,
    Malformed,
}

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
        log: &mut SlotLog,
        &Source { from, stream, .. }: &Source<'_>,
        (record, bytes): (&Record<'_>, &Bytes),
        arrived: &mut Option<ArrivingEntry>,
    ) -> Result<(), ApplyError> {
        let slot = record.slot();
        match record {
            Record::Follow { .. } | Record::Begin { .. } if log.is_restored && self.is_loading_copies.load(Relaxed) => {
                return Err(ApplyError::Refused);
            }
            Record::Follow { former_epoch, position, .. } => {
                log.expect_owner(from, position.epoch)?;
                log.follow_from(stream, *former_epoch, *position)?;
            }
            Record::Continue { since, position, .. } => {
                log.expect_owner(from, *since)?;
                log.state = ReplicaState::default();
                if !log.is_behind || !log.is_at_its_position() || log.position != *position {
                    return Err(ApplyError::Diverged);
                }
                log.state = ReplicaState::Following { stream };
            }
            Record::Begin { position, .. } => {
                log.expect_owner(from, position.epoch)?;
                if std::mem::take(&mut log.is_restored) {
                    // Next to the owner's entries, outdated ones could fill the memory.
                    (log.position, log.resync, log.missed) = (Position::default(), None, None);
                }
                if log.position == Position::default() {
                    keyspace.forget_slot(slot);
                } else {
                    log.resync = Some(Box::default());
                }
                (log.skips_digests, log.last_effect) = (false, Default::default());
                log.state = ReplicaState::Receiving { stream, at: *position };
            }
            Record::Entry { db, key, entry, .. } => {
                if !matches!(log.state_in(stream)?, ReplicaState::Receiving { .. }) && !log.is_restored {
                    return Err(ApplyError::Diverged);
                }
                let key = host.store().key(*db, slot, key);
                match arrived.take() {
                    Some(arrived) => keyspace.install_arrived(&key, arrived)?,
                    None => keyspace.install_shared(&key, &bytes.slice_ref(entry))?,
                }
                log.received(&key);
                budget::note_transfer();
            }
            Record::End { position, .. } => {
                let at = match log.state_in(stream)? {
                    ReplicaState::Receiving { at, .. } => {
                        log.is_logged = false;
                        at
                    }
                    _ if log.is_behind && !log.is_restored => log.position,
                    _ => return Err(ApplyError::Diverged),
                };
                let is_complete = log.resync.as_ref().is_none_or(|resync| resync.is_complete());
                if at != *position || !is_complete {
                    return Err(ApplyError::Diverged);
                }
                if let Some(resync) = log.resync.take() {
                    resync.finish(host.store(), keyspace, slot);
                }
                log.position = at;
                (log.lacks_effect, log.is_behind) = (false, false);
                log.state = ReplicaState::Following { stream };
            }
            Record::Effect { sequence, effect, .. } => {
                log.advance(stream, *sequence)?;
                // The mark stays after an error, and after a panic.
                let lacked_effect = std::mem::replace(&mut log.lacks_effect, true);
                apply_effect(host, keyspace, log, slot, effect, bytes)?;
                log.lacks_effect = lacked_effect;
            }
            Record::Digest { sequence, cutoff, digest, .. } => {
                let ReplicaState::Following { .. } = log.state_in(stream)? else { return Err(ApplyError::Diverged) };
                if log.position.sequence != *sequence {
                    return Err(ApplyError::Diverged);
                }
                let own = keyspace.digest_slot(slot, *cutoff, DigestLimits::NONE);
                let counts = if log.is_restored { self.guards.has(Guard::Histories) } else { !log.skips_digests };
                if own != Some(*digest) && counts {
                    log.lacks_effect = true;
                    return Err(ApplyError::Diverged);
                }
                (log.is_restored, log.missed) = (false, None);
            }
            Record::ReplicaIncomplete { .. } => {
                log.state_in(stream)?;
                log.skips_digests = true;
            }
            // The caller applies the record of each slot, and those that change no slot.
            Record::Joint { .. }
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
    log: &mut SlotLog,
    slot: u16,
    effect: &Effect<'_>,
    bytes: &Bytes,
) -> Result<(), ApplyError> {
    match effect {
        Effect::Put { db, key, entry } => {
            let key = host.store().key(*db, slot, key);
            keyspace.install_shared(&key, &bytes.slice_ref(entry))?;
            log.received(&key);
        }
        Effect::Remove { db, key } => {
            let key = host.store().key(*db, slot, key);
            keyspace.uninstall(&key);
            log.received(&key);
        }
        Effect::Flush { db } => {
            keyspace.clear_slot(slot, *db);
            if let Some(resync) = &mut log.resync {
                let flushed = db.map_or(0..host.store().databases(), |db| db..db.saturating_add(1));
                flushed.for_each(|db| resync.flush(db));
            }
        }
        Effect::Together { effects } => {
            for effect in effects {
                apply_effect(host, keyspace, log, slot, effect, bytes)?;
            }
        }
        Effect::Run { db, key_at, size, args, .. } => {
            let Some(key) = args.get(*key_at as usize) else { return Err(ApplyError::Malformed) };
            let key = host.store().key(*db, slot, key);
            if let Some(resync) = log.resync.as_mut().filter(|resync| !resync.contains(&key)) {
                resync.skip(&key);
                return Ok(());
            }
            // The command has the owner's time, at which the key may still have been live. Or the
            // replica may lack an entry that the owner has.
            let is_lost = keyspace.may_have_expired_since(&key) || log.skips_digests && keyspace.peek(&key).is_none();
            host.run(keyspace, *db, Args::from(&args[..]));
            let left = keyspace.peek(&key).map(|entry| entry.value().lasting_size() as u64);
            if matches!(log.state, ReplicaState::Following { .. }) && (is_lost || left != Some(*size)) {
                return Err(ApplyError::Diverged);
            }
        }
    }
    Ok(())
}

impl SlotLog {
    /// Continues at the owner's `position`, if the replica has it in that epoch or in the former one.
    fn follow_from(&mut self, stream: u64, former_epoch: u64, position: Position) -> Result<(), ApplyError> {
        // From here on, the replica ignores the slot's records from earlier streams, even if it needs a sync.
        let is_catching_up = self.is_catching_up_by(stream);
        self.state = ReplicaState::default();
        let is_there = [position, Position { epoch: former_epoch, ..position }].contains(&self.position);
        if is_there && self.is_at_its_position() && (is_catching_up || !self.is_restored) {
            (self.position, self.is_behind) = (position, is_catching_up);
            self.state = ReplicaState::Following { stream };
            return Ok(());
        }
        self.is_behind = true;
        if !self.is_at_its_position() || self.skips_digests {
            return Err(ApplyError::Diverged);
        }
        Err(ApplyError::Behind(Lag { position: self.position, is_restored: self.is_restored }))
    }

    /// True between the `Continue` and the `End` of a partial sync.
    pub(super) fn is_catching_up_by(&self, stream: u64) -> bool {
        self.is_behind && self.state == ReplicaState::Following { stream }
    }

    /// True if the data has each effect up to its position, and no later one.
    fn is_at_its_position(&self) -> bool {
        self.position != Position::default() && self.resync.is_none() && !self.lacks_effect
    }

    /// Fails unless the sender owns the slot and took it over at `epoch`, as far as this node
    /// knows.
    fn expect_owner(&self, from: NodeNumber, epoch: u64) -> Result<(), ApplyError> {
        match self.role {
            SlotRole::Replica { owner: Some(owner), since } if (owner, since) == (from, epoch) => Ok(()),
            SlotRole::Replica { .. } | SlotRole::Owner { .. } | SlotRole::Away => Err(ApplyError::Refused),
        }
    }

    /// True if the cluster has removed `node` as the owner of the slot, as far as this node knows.
    pub(super) fn has_other_owner(&self, node: NodeNumber) -> bool {
        match self.role {
            SlotRole::Replica { owner, .. } => owner != Some(node),
            SlotRole::Owner { .. } => true,
            SlotRole::Away => false,
        }
    }

    /// Returns the replica's state if the replica gets its records by this stream. After a change
    /// of the slot's owner, this fails for every stream until the new owner sends `Follow` or
    /// `Begin`.
    pub(super) fn state_in(&self, stream: u64) -> Result<ReplicaState, ApplyError> {
        match self.state {
            ReplicaState::Following { stream: known } | ReplicaState::Receiving { stream: known, .. }
                if known == stream =>
            {
                Ok(self.state)
            }
            ReplicaState::Detached { reported } if reported == stream => Err(ApplyError::Reported),
            ReplicaState::Detached { .. } | ReplicaState::Following { .. } | ReplicaState::Receiving { .. } => {
                Err(ApplyError::Refused)
            }
        }
    }

    /// Notes that the replica now has the owner's entry of this key, or none if the owner has none.
    fn received(&mut self, key: &Key<'_>) {
        if let Some(resync) = &mut self.resync {
            resync.add(key);
        }
    }

    /// Notes that a record of this stream was not applied. The stream's next records of the slot
    /// are then ignored until a `Follow` or `Begin`. A replica that follows another stream
    /// continues with it, because this stream may belong to a former owner.
    pub(super) fn detach_from(&mut self, stream: u64) {
        match self.state {
            ReplicaState::Following { stream: other } | ReplicaState::Receiving { stream: other, .. }
                if other != stream => {}
            ReplicaState::Detached { .. } | ReplicaState::Following { .. } | ReplicaState::Receiving { .. } => {
                self.state = ReplicaState::Detached { reported: stream }
            }
        }
    }

    /// Advances the replica's position by one effect, which must be the next one.
    fn advance(&mut self, stream: u64, sequence: u64) -> Result<(), ApplyError> {
        let state = self.state_in(stream)?;
        let at = match (&mut self.state, state) {
            (ReplicaState::Receiving { at, .. }, _) => at,
            (ReplicaState::Following { .. } | ReplicaState::Detached { .. }, _) => &mut self.position,
        };
        if sequence != at.sequence + 1 {
            return Err(ApplyError::Diverged);
        }
        at.sequence = sequence;
        Ok(())
    }
}
