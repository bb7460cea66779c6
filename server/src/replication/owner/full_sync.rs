//! Full syncs: the owner sends all entries of a slot to a peer that has requested them. It sends a
//! few entries at a time, in the same stream as the slot's effects (changes for the replicas).
//!
//! An entry that changes during the full sync is also sent as an effect. If the full sync has
//! already sent the entry, the effect brings the change. If not, the full sync sends the entry
//! later, with the change. The scan of the slot can miss an entry that is created or removed
//! meanwhile. For such an entry, the effect alone is enough.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::state::SlotSet;
use forebay_cluster::{NodeNumber, SLOT_COUNT};
use forebay_store::{Keyspace, SlotCursor};

use super::outbox::Shared;
use super::peer::Peer;
use crate::replication::effect::huge::{OutgoingValue, is_huge};
use crate::replication::effect::{LENGTH, MAX_RECORD, Record, Writer};
use crate::replication::slots::state::{Replica, SlotState, Stage};
use crate::replication::{Host, Replication};

/// The number of slots that are sent to a peer in turns, so that a large slot does not delay the
/// other slots.
const AT_ONCE: usize = 4;

/// Each time the slot is locked, entries are sent until one of these limits is reached. The last
/// entry is sent as a whole, and so is the rest of its bucket in the index. Tests send fewer
/// entries at a time, so that effects come between them.
const ENTRIES: u64 = if cfg!(test) { 3 } else { 64 };
const BYTES: usize = 64 * 1024;

/// One step sends several small slots, until it has sent this many, or this many bytes wait. One
/// message for each slot would cost much more than the entries of a nearly empty cache.
const SLOTS_PER_STEP: usize = 64;
const BYTES_PER_STEP: usize = 4 * 1024;

/// While more bytes than this wait in the peer's outbox, full syncs add no entries to it. The peer
/// or the network is then slower than this node.
const MAX_QUEUED: usize = 4 * 1024 * 1024;

/// The full syncs under way to a peer.
pub(in crate::replication) struct FullSyncs<'p> {
    peer: &'p Arc<Peer>,
    slots: VecDeque<u16>,
    buffer: Vec<u8>,
}

impl<'p> FullSyncs<'p> {
    pub(in crate::replication) fn new(peer: &'p Arc<Peer>) -> Self {
        FullSyncs { peer, slots: VecDeque::new(), buffer: Vec::new() }
    }

    /// Puts some entries into the outbox if it has room. Returns true if another call is needed,
    /// because the outbox has no room or entries remain to be sent.
    pub(in crate::replication) fn step(&mut self, replication: &Replication, host: &dyn Host) -> bool {
        if self.slots.is_empty() && !self.peer.has_requested() {
            return false;
        }
        if self.peer.outbox.queued() > MAX_QUEUED || self.peer.outbox.has_values() {
            return true;
        }
        for _ in 0..SLOTS_PER_STEP {
            // Partial syncs come first, because the backlog moves on.
            if let Some((slot, lag)) = self.peer.next_lagging() {
                replication.catch_up(host, self.peer, slot, lag);
                if self.peer.outbox.queued() >= BYTES {
                    break;
                }
                continue;
            }
            if self.slots.len() < AT_ONCE {
                self.slots.extend(self.peer.next_requested());
            }
            let Some(slot) = self.slots.pop_front() else { break };
            if self.send_some(replication, host, slot) {
                self.slots.push_back(slot);
                break;
            }
            if self.peer.outbox.queued() >= BYTES_PER_STEP || self.peer.outbox.has_values() {
                break;
            }
        }
        !self.slots.is_empty() || self.peer.has_requested()
    }

    /// Sends some entries of a slot. Returns true if there are more.
    fn send_some(&mut self, replication: &Replication, host: &dyn Host, slot: u16) -> bool {
        let mut keyspace = host.store().lock(slot, host.now());
        let mut local = replication.slot_state(slot).lock();
        let number = self.peer.number;
        if local.replica(number).is_some_and(|replica| replica.stage == Stage::SyncRequested) {
            replication.counts.slots_sent.fetch_add(1, Relaxed);
            local.begin(slot, number);
        }
        let Some(Stage::Syncing { cursor }) = local.replica(number).map(|replica| replica.stage) else {
            return false;
        };
        replication.counts.sync_steps.fetch_add(1, Relaxed);
        let mut huge = Vec::new();
        let next = self.send_entries(&keyspace, &mut local, slot, cursor, &mut huge);
        for (db, key) in &huge {
            if let Some(value) = OutgoingValue::begin(&mut keyspace, &host.store().key(*db, slot, key)) {
                self.buffer.clear();
                Record::Entry { slot, db: *db, key, entry: &[] }.write(&mut self.buffer);
                local.send_entries(number, Shared::new(&mut self.buffer, 1).after(&[value]));
            }
        }
        let Some(next) = next else {
            local.end(slot, number);
            return false;
        };
        if let Some(replica) = local.replica(number) {
            replica.stage = Stage::Syncing { cursor: next };
        }
        true
    }

    /// Sends entries from `cursor` on, except entries that are longer than [`MAX_RECORD`]. Returns
    /// the next cursor, or `None` after the last entry. Huge collections are only listed in `huge`.
    fn send_entries(
        &mut self,
        keyspace: &Keyspace<'_>,
        local: &mut SlotState,
        slot: u16,
        cursor: SlotCursor,
        huge: &mut Vec<(u16, Vec<u8>)>,
    ) -> Option<SlotCursor> {
        let (buffer, mut parts, mut entries) = (&mut self.buffer, Vec::new(), 0);
        buffer.clear();
        let next = keyspace.visit_slot(slot, cursor, &mut |stored| {
            if is_huge(&stored) {
                huge.push((stored.db(), stored.key().to_vec()));
                return false;
            }
            let before = buffer.len();
            let large = Writer::entry(buffer, slot, stored.db(), stored.key()).value(|out| stored.encode_parts(out));
            if buffer.len() - before + large.as_ref().map_or(0, Bytes::len) > LENGTH + MAX_RECORD {
                buffer.truncate(before);
                buffer.shrink_to(BYTES);
            } else {
                entries += 1;
                if let Some(large) = large {
                    parts.extend([Bytes::from(std::mem::take(buffer)), large]);
                }
            }
            entries < ENTRIES && parts.is_empty() && buffer.len() < BYTES
        });
        if entries > 0 {
            local.send_entries(self.peer.number, Shared::with_parts(parts, buffer, entries));
        }
        next
    }
}

impl Replication {
    /// Waits until a replica that the cluster still lists as syncing may have become complete.
    pub async fn completion(&self) {
        self.completed.notified().await;
    }

    /// For each peer, the slots of its complete replicas that the cluster still lists as syncing.
    /// The caller proposes the change `Synced` for them, and repeats the proposal until this
    /// function no longer returns them. This function also marks these replicas as promotable,
    /// because the cluster may accept the proposal and promote one before this node learns of it.
    ///
    /// If all slots should have the same replicas, a peer is returned only when all of its replicas
    /// are complete. Otherwise it could take over some slots of a transaction, and another replica
    /// the rest.
    pub fn complete(&self) -> Vec<(NodeNumber, SlotSet)> {
        let incomplete = if self.is_together.load(Relaxed) { self.incomplete_peers() } else { HashSet::new() };
        let is_complete = |replica: &&mut Replica| {
            !replica.in_sync && self.may_count(replica) && !incomplete.contains(&replica.peer.number)
        };
        let mut complete: Vec<(NodeNumber, SlotSet)> = Vec::new();
        for slot in 0..SLOT_COUNT {
            let mut local = self.slot_state(slot).lock();
            for replica in local.replicas.iter_mut().filter(is_complete) {
                replica.is_proposed = true;
                let number = replica.peer.number;
                match complete.iter_mut().find(|(known, _)| *known == number) {
                    Some((_, slots)) => drop(slots.insert(slot)),
                    None => complete.push((number, SlotSet::from_iter([slot]))),
                }
            }
        }
        complete
    }

    /// The peers with a replica that is not complete.
    fn incomplete_peers(&self) -> HashSet<NodeNumber> {
        let mut incomplete = HashSet::new();
        for slot in 0..SLOT_COUNT {
            let local = self.slot_state(slot).lock();
            let syncing = local.replicas.iter().filter(|replica| !replica.in_sync && !self.may_count(replica));
            incomplete.extend(syncing.map(|replica| replica.peer.number));
        }
        incomplete
    }

    pub(super) fn is_newly_complete(&self, slot: u16, number: NodeNumber) -> bool {
        self.slot_state(slot).lock().replica(number).is_some_and(|replica| !replica.in_sync && replica.has_processed(0))
    }
}
