//! Partial syncs: a replica that is a little behind gets the effects that it has missed from the
//! owner's [backlog], instead of all entries of the slot.
//!
//! **Invariant.** *A replica that has caught up has its owner's data.*
//!
//! 1. A slot has one owner in an epoch. So a [`Position`] names one content, and all effects that have
//!    led to it.
//! 2. An owner knows the position at which it took the slot over ([`Takeover`]). It continues only from
//!    an earlier position of that epoch, or from one of its own. A replica with effects that the new
//!    owner never had is beyond that position, and gets a full sync.
//! 3. A replica that has diverged, has evicted or is amid a full sync differs from its position, and
//!    requests a full sync. If the owner was in such a state at its takeover, it sends one.
//! 4. The effects come with the same `Follow` records between them as if the replica had missed
//!    nothing. So the replica is at a true position after each record.
//! 5. Restored data may differ from its position in ways that its node does not know. Such a replica
//!    also gets the entries that no disk has, and continues only if its digest equals the owner's.

pub(super) mod backlog;

use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::NodeNumber;
use forebay_cluster::state::Position;
use forebay_store::{Keyspace, SlotCursor, VisitedEntry};

use super::effect::{Lag, Record, Writer};
use super::owner::audit;
use super::owner::outbox::Shared;
use super::owner::peer::Peer;
use super::slots::state::{SlotState, Stage, Takeover};
use super::{Host, Replication};
use crate::base::guards::Guard;

/// Records that are sent together.
#[derive(Default)]
struct Records {
    bytes: Vec<u8>,
    count: u64,
}

impl Replication {
    /// Sends a replica the records that it has missed, or requests a full sync for it.
    pub(super) fn catch_up(&self, host: &dyn Host, peer: &Peer, slot: u16, lag: Lag) {
        let keyspace = host.store().lock(slot, host.now());
        let mut local = self.slot_state(slot).lock();
        let Some(replica) = local.replica(peer.number).filter(|replica| replica.stage == Stage::SyncRequested) else {
            return;
        };
        let assigned_at = replica.assigned_at;
        match self.missed_records(&keyspace, &local, slot, assigned_at, lag) {
            Some(records) => {
                self.counts.caught_up.fetch_add(1, Relaxed);
                local.send_missed(slot, peer.number, records);
            }
            None => {
                self.counts.failed_catch_ups.fetch_add(1, Relaxed);
                peer.request_sync(slot);
            }
        }
    }

    fn missed_records(
        &self,
        keyspace: &Keyspace<'_>,
        local: &SlotState,
        slot: u16,
        assigned_at: u64,
        Lag { position: from, is_restored }: Lag,
    ) -> Option<Records> {
        let (here, checks_history) = (local.position, self.guards.has(Guard::Histories));
        let is_before = |it: &Takeover| {
            let is_same_history = it.from.epoch == from.epoch && from.sequence <= it.from.sequence;
            is_same_history && (it.is_exact || is_restored) || !checks_history
        };
        let takeover = if from.epoch == here.epoch { None } else { Some(local.takeover.filter(is_before)?) };
        here.sequence.checked_sub(from.sequence)?;
        let mut effects = self.backlog.effects(slot, local.last_effect, from.sequence, here.sequence)?;
        let mut records = Records::default();
        records.add(&Record::Continue { slot, since: here.epoch, position: from });
        if let Some(takeover) = takeover {
            let sequence = takeover.from.sequence.max(from.sequence);
            let own = effects.len().saturating_sub((sequence - from.sequence) as usize);
            records.add_effects(effects.split_off(own));
            let position = Position { epoch: here.epoch, sequence };
            records.add(&Record::Follow { slot, assigned_at, former_epoch: from.epoch, position });
        }
        records.add_effects(effects);
        if is_restored {
            self.add_proof(keyspace, slot, here.sequence, &mut records)?;
        }
        records.add(&Record::End { slot, position: here });
        Some(records)
    }

    /// Adds the entries that restored data lacks, and the slot's digest. `None` if the slot is too large
    /// to be compared.
    fn add_proof(&self, keyspace: &Keyspace<'_>, slot: u16, sequence: u64, records: &mut Records) -> Option<()> {
        let cutoff = keyspace.now();
        let digest = keyspace.digest_slot(slot, cutoff, audit::LIMITS)?;
        keyspace.visit_slot(slot, SlotCursor::default(), &mut |entry| {
            if !self.is_on_disks(&entry) {
                records.add_entry(slot, &entry);
            }
            true
        });
        records.add(&Record::Digest { slot, sequence, cutoff, digest });
        Some(())
    }
}

impl SlotState {
    fn send_missed(&mut self, slot: u16, number: NodeNumber, Records { mut bytes, count }: Records) {
        let Some(replica) = self.replica(number) else { return };
        if let Some(last) = replica.push(&Shared::new(&mut bytes, count)) {
            replica.offered = last - count + 1;
            replica.stage = Stage::Following { from: last };
            replica.peer.will_be_complete(last, slot);
        }
    }
}

impl Records {
    fn add(&mut self, record: &Record<'_>) {
        record.write(&mut self.bytes);
        self.count += 1;
    }

    /// `effects` has the latest first.
    fn add_effects(&mut self, effects: Vec<Vec<u8>>) {
        self.count += effects.len() as u64;
        self.bytes.extend(effects.into_iter().rev().flatten());
    }

    fn add_entry(&mut self, slot: u16, entry: &VisitedEntry<'_>) {
        Writer::entry(&mut self.bytes, slot, entry.db(), entry.key()).value(|out| {
            entry.encode(out);
            None
        });
        self.count += 1;
    }
}
