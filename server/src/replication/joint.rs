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

use super::effect::{LENGTH, MAX_RECORD, Writer};
use super::outbox::Delivery;
use super::outbox::Shared;
use super::peer::Peer;
use super::recording::{ChangedKey, write_changes, write_removals};
use super::slot_log::{Replica, SlotLog};
use super::{Recorded, Replication};

/// The changes of one slot, as a record of its own.
struct SlotRecord<'r, 'w> {
    changes: &'r [ChangedKey<'w>],
    log: MutexGuard<'r, SlotLog>,
    record: Vec<u8>,
}

/// The record for one peer.
struct PeerRecord {
    peer: Arc<Peer>,
    generation: u64,
    /// The records of the slots, one after the other.
    slots: Vec<u8>,
    ticket: Option<u64>,
}

impl PeerRecord {
    fn is_for(&self, replica: &Replica) -> bool {
        Arc::ptr_eq(&self.peer, &replica.peer) && self.generation == replica.generation()
    }
}

impl Replication {
    /// Sends changes of several slots. They are sorted by slot, because all threads must lock the
    /// slots in ascending order.
    pub(super) fn record_joint(
        &self,
        keyspace: &mut Keyspace<'_>,
        changes: &[ChangedKey<'_>],
        recorded: &mut Recorded,
    ) {
        let of_slots = changes.chunk_by(|one, next| one.key.slot() == next.key.slot());
        let mut slots: Vec<_> = of_slots.filter_map(|changes| self.slot_record(keyspace, changes)).collect();
        if slots.iter().map(|slot| slot.record.len()).sum::<usize>() > MAX_RECORD {
            for SlotRecord { changes, log, record } in &mut slots {
                record.clear();
                write_removals(changes, log.position.sequence, record);
            }
        }
        if let Some(aof) = self.aof() {
            recorded.awaits_disk |= aof.append_encoded(slots.iter().map(|slot| &slot.record[..]), None);
            slots.retain(|slot| !slot.log.replicas.is_empty());
        }
        let mut peers: Vec<PeerRecord> = Vec::new();
        for slot in &mut slots {
            self.backlog.keep_own(&mut slot.log.last_effect, &slot.record, &[]);
            for replica in slot.log.replicas.iter().filter(|replica| replica.is_sent_effects()) {
                match peers.iter_mut().find(|peer| peer.is_for(replica)) {
                    Some(peer) => peer.slots.extend_from_slice(&slot.record),
                    None => peers.push(PeerRecord {
                        peer: Arc::clone(&replica.peer),
                        generation: replica.generation(),
                        slots: slot.record.clone(),
                        ticket: None,
                    }),
                }
            }
        }
        let prompt = slots.first().and_then(|slot| slot.log.prompt_replica());
        for PeerRecord { peer, generation, slots, ticket } in &mut peers {
            let mut record = Vec::with_capacity(slots.len() + 2 * LENGTH);
            Writer::joint(&mut record, slots);
            let delivery = Delivery::Batched.for_replica(prompt == Some(peer.number));
            *ticket = peer.outbox.push_as(*generation, &Shared::new(&mut record, 1), delivery);
        }
        for SlotRecord { changes, log, .. } in &slots {
            let ticket = |replica: &Replica| {
                let peer = peers.iter().find(|peer| peer.is_for(replica)).filter(|_| replica.is_sent_effects());
                peer.and_then(|peer| peer.ticket).inspect(|ticket| replica.last_sent.set(*ticket))
            };
            recorded.note(changes[0].key.slot(), log, log.replicas.iter().map(ticket));
        }
    }

    /// Gives the changes of one slot their sequence number. `None` if nothing needs their record.
    fn slot_record<'r, 'w>(
        &'r self,
        keyspace: &mut Keyspace<'_>,
        changes: &'r [ChangedKey<'w>],
    ) -> Option<SlotRecord<'r, 'w>> {
        let slot = changes[0].key.slot();
        let mut log = self.log(slot).lock();
        if !log.is_owner() {
            return None;
        }
        self.suspend_in(&mut log, slot);
        let sequence = log.next_sequence();
        if !log.replicas.is_empty() {
            self.counts.recorded.fetch_add(changes.len() as u64, Relaxed);
        } else if self.aof().is_none() {
            return None;
        }
        let mut record = Vec::new();
        write_changes(keyspace, changes, sequence, &mut record);
        Some(SlotRecord { changes, log, record })
    }
}
