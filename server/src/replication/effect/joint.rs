//! Sends changes of several slots in one record, so that a replica applies all of them or none.
//!
//! **Invariant.** *After the death of an owner, the slots of a command's keys have all of its
//! changes or none,* if the same nodes have complete replicas of these slots.
//!
//! 1. The owner sends each peer one record with the changes of all slots that the peer replicates.
//!    It holds the locks of all these slots, so no other change of them is sent in between.
//! 2. A replica applies the record under the locks of all its slots. If it has already seen that
//!    one of the slots has another owner, it applies none of the changes.
//! 3. So the positions that a replica reports cover all changes of a record or none. A replica with
//!    the record has higher positions in all its slots than a replica without it. The cluster
//!    chooses the replica with the highest position in each slot.
//!
//! With the placement `together`, all slots have the same replicas, and a new replica counts only
//! when it is complete in all slots ([`Replication::complete`]).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use forebay_store::Keyspace;
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::renames::{self, RenamedKeys};
use crate::replication::effect::{MAX_RECORD, Record, Rename, Writer};
use crate::replication::owner::outbox::Delivery;
use crate::replication::owner::outbox::Shared;
use crate::replication::owner::peer::Peer;
use crate::replication::owner::recording::{ChangedKey, HugeValues, write_changes, write_removals};
use crate::replication::slots::state::{Replica, SlotState};
use crate::replication::{Recorded, Replication};

/// The changes of one slot.
struct SlotChanges<'r, 'w> {
    slot: u16,
    /// Empty if the slot only has the source of a copy.
    changes: &'r [ChangedKey<'w>],
    local: MutexGuard<'r, SlotState>,
    /// The record that follows the command's renames.
    record: SlotRecord,
}

/// An encoded record of one slot.
#[derive(Default)]
struct SlotRecord {
    bytes: Vec<u8>,
    values: HugeValues,
}

/// A peer that gets a record.
struct Receiver {
    peer: Arc<Peer>,
    generation: u64,
    ticket: Option<u64>,
}

impl Receiver {
    fn gets(&self, replica: &Replica) -> bool {
        Arc::ptr_eq(&self.peer, &replica.peer) && self.generation == replica.generation() && replica.is_sent_effects()
    }
}

impl SlotChanges<'_, '_> {
    fn replica_at(&self, receiver: &Receiver) -> Option<&Replica> {
        self.local.replicas.iter().find(|replica| receiver.gets(replica))
    }
}

impl Replication {
    /// Sends changes of several slots. They are sorted by slot, because all threads must lock the
    /// slots in ascending order.
    pub(in crate::replication) fn record_joint(
        &self,
        keyspace: &mut Keyspace<'_>,
        changes: &[ChangedKey<'_>],
        renamed: &[RenamedKeys<'_>],
        recorded: &mut Recorded,
    ) {
        let by_slot = changes.chunk_by(|one, next| one.key.slot() == next.key.slot());
        let mut of_slots: SmallVec<_, 4> = by_slot.map(|changes| (changes[0].key.slot(), changes)).collect();
        for slot in renamed.iter().map(|rename| rename.from.slot()) {
            if let Err(at) = of_slots.binary_search_by_key(&slot, |(slot, _)| *slot) {
                of_slots.insert(at, (slot, &[]));
            }
        }
        let mut slots: Vec<_> =
            of_slots.into_iter().filter_map(|(slot, changes)| self.begin_slot(slot, changes)).collect();
        let sequence_of = |slot| slots.iter().find(|it| it.slot == slot).map(|it| it.local.position.sequence);
        let mut renames = renames::with_sequences(renamed, sequence_of);
        for slot in &mut slots {
            slot.record = self.slot_record(keyspace, slot, !renames.is_empty());
        }
        if slots.iter().map(|slot| slot.record.bytes.len()).sum::<usize>() > MAX_RECORD {
            renames.clear();
            for SlotChanges { slot, changes, local, record } in &mut slots {
                *record = SlotRecord::default();
                write_removals(changes, (*slot, local.position.sequence), &mut record.bytes);
            }
        }
        let mut encoded_renames = Vec::new();
        renames.iter().for_each(|rename| Record::Rename(*rename).write(&mut encoded_renames));
        if let Some(aof) = self.aof() {
            let (records, has_values) =
                (slots.iter().map(|slot| &slot.record.bytes[..]), slots.iter().any(|it| !it.record.values.is_empty()));
            recorded.awaits_disk |= match &renames[..] {
                [] => aof.append_own(keyspace, records, has_values),
                renames => aof.append_huge(keyspace, renames, &Record::read_own(records), true),
            };
        }
        let mut receivers: Vec<Receiver> = Vec::new();
        for slot in slots.iter_mut().filter(|slot| !slot.local.replicas.is_empty()) {
            // A partial sync has neither pieces nor other slots.
            if slot.record.values.is_empty() && !renames.iter().any(|rename| rename.to.slot == slot.slot) {
                self.backlog.keep_own(&mut slot.local.last_effect, &slot.record.bytes, &[]);
            }
            for replica in slot.local.replicas.iter().filter(|replica| replica.is_sent_effects()) {
                if !receivers.iter().any(|receiver| receiver.gets(replica)) {
                    let (peer, generation) = (Arc::clone(&replica.peer), replica.generation());
                    receivers.push(Receiver { peer, generation, ticket: None });
                }
            }
        }
        let prompt =
            slots.iter().find(|slot| !slot.local.replicas.is_empty()).and_then(|slot| slot.local.prompt_replica());
        for receiver in &mut receivers {
            let SlotRecord { mut bytes, values } =
                self.record_for(keyspace, receiver, &slots, &renames, &encoded_renames);
            let delivery = Delivery::Batched.for_replica(prompt == Some(receiver.peer.number));
            let record = Shared::new(&mut bytes, 1).after(&values);
            receiver.ticket = receiver.peer.outbox.push_as(receiver.generation, &record, delivery);
        }
        for slot in slots.iter().filter(|slot| !slot.local.replicas.is_empty()) {
            let ticket = |replica: &Replica| {
                let receiver = receivers.iter().find(|receiver| receiver.gets(replica));
                receiver.and_then(|receiver| receiver.ticket).inspect(|ticket| replica.last_sent.set(*ticket))
            };
            recorded.note(slot.slot, &slot.local, slot.local.replicas.iter().map(ticket));
        }
    }

    /// Gives the changes of one slot their sequence number. `None` if nothing needs their record.
    fn begin_slot<'r, 'w>(&'r self, slot: u16, changes: &'r [ChangedKey<'w>]) -> Option<SlotChanges<'r, 'w>> {
        let mut local = self.slot_state(slot).lock();
        if !local.is_owner() {
            return None;
        }
        self.suspend_in(&mut local, slot);
        local.next_sequence();
        if !local.replicas.is_empty() {
            self.counts.recorded.fetch_add(changes.len() as u64, Relaxed);
        } else if self.aof().is_none() {
            return None;
        }
        Some(SlotChanges { slot, changes, local, record: SlotRecord::default() })
    }

    /// The slot's record, for a replica that applies the command's renames first, or for one that does not.
    fn slot_record(
        &self,
        keyspace: &mut Keyspace<'_>,
        slot: &SlotChanges<'_, '_>,
        follows_renames: bool,
    ) -> SlotRecord {
        let changes =
            slot.changes.iter().filter_map(|it| if follows_renames { renames::rest_of(it) } else { Some(*it) });
        let (place, mut bytes) = ((slot.slot, slot.local.position.sequence), Vec::new());
        let values = write_changes(keyspace, place, changes, self.pieces_from(), &mut bytes);
        SlotRecord { bytes, values }
    }

    /// The joint record with the slots that the peer replicates.
    fn record_for(
        &self,
        keyspace: &mut Keyspace<'_>,
        receiver: &Receiver,
        slots: &[SlotChanges<'_, '_>],
        renames: &[Rename<'_>],
        encoded_renames: &[u8],
    ) -> SlotRecord {
        let own = || slots.iter().filter(|slot| slot.replica_at(receiver).is_some());
        let is_complete =
            |number| own().any(|it| it.slot == number && it.replica_at(receiver).is_some_and(Replica::is_following));
        if renames.iter().flat_map(Rename::slots).all(is_complete) {
            return SlotRecord::joint(encoded_renames, own().map(|slot| &slot.record));
        }
        let with_values: Vec<_> = own().map(|slot| self.slot_record(keyspace, slot, false)).collect();
        SlotRecord::joint(&[], with_values.iter())
    }
}

impl SlotRecord {
    fn joint<'s>(renames: &'s [u8], slots: impl Iterator<Item = &'s SlotRecord> + Clone) -> SlotRecord {
        /// The bytes of a joint record's own head.
        const HEAD: usize = 8;
        let parts = std::iter::once(renames).chain(slots.clone().map(|slot| &slot.bytes[..]));
        let mut bytes = Vec::with_capacity(HEAD + parts.clone().map(<[u8]>::len).sum::<usize>());
        Writer::joint(&mut bytes, parts);
        SlotRecord { bytes, values: slots.flat_map(|slot| slot.values.iter().cloned()).collect() }
    }
}
