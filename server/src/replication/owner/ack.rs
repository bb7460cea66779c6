//! Tracks the changes that each replica has, for `min-acks`, WAIT and the handover of slots.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_cluster::state::SlotSet;
use forebay_cluster::{NodeNumber, SLOT_COUNT};
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::outbox::Delivery;
use super::peer::Peer;
use crate::replication::Replication;
use crate::replication::slots::state::{Replica, SlotState};

/// Records of changes that a client has made or seen. The changes survive the loss of their owner
/// as soon as replicas have processed these records. Empty if the slots have no replicas.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    pub(in crate::replication) marks: SmallVec<Mark, 2>,
    /// True if the changes are in the append-only log, and their reply must wait for its sync.
    pub awaits_disk: bool,
}

/// A new [`Mark`] replaces an older one of the same slot and peer. [`Recorded::absorb`] looks for
/// the older one only among this many newest marks. If it does not find it, the older mark stays,
/// and is checked without need.
const SEARCHED_MARKS: usize = 16;

/// Up to this many marks are kept without checking which of them are still needed.
const UNCHECKED_MARKS: usize = 64;

/// While a write waits for a replica that does not respond, this is the time between two checks
/// whether the cluster still counts that replica as in sync.
pub(in crate::replication) const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The last record of one slot that one peer must process. A replica needs no mark if this node
/// begins to send it the slot's effects only after this record. Its full sync then contains the
/// record's change.
#[derive(Clone, Copy, Debug)]
pub(in crate::replication) struct Mark {
    slot: u16,
    /// Identifies the period of this node's ownership in which the slot was written
    /// ([`SlotState::tenure`](crate::replication::slots::state::SlotState::tenure)). If the slot has had another owner
    /// since, the replicas' present data may lack the write.
    tenure: u16,
    /// [`NO_PEER`] if no replica was sent the record, and none could be promoted.
    peer: NodeNumber,
    /// The number of the record. 0 if it was not sent: the peer then gets the change by a full
    /// sync.
    ticket: u64,
}

/// A number that no node has.
const NO_PEER: NodeNumber = NodeNumber(u32::MAX);

/// Whether the peer of a [`Mark`] has the marked record.
enum MarkState {
    /// The peer has it, or cannot be promoted without a full sync.
    Held,
    /// The peer can be promoted and has not processed the record yet.
    Pending,
    /// The slot has another owner, or had one since.
    Lost,
}

/// The records that were sent to each peer until this was created. Waiting until no records are
/// under way would not work, because digests are sent even if no client writes.
pub struct SentRecords<'r> {
    replication: &'r Replication,
    peers: Vec<(Arc<Peer>, u64)>,
}

impl SentRecords<'_> {
    /// Waits until all peers have processed them. The caller sets a time limit.
    pub async fn processed(&self) {
        for (peer, through) in &self.peers {
            peer.outbox.await_acknowledgement(*through, Delivery::Urgent);
        }
        for (peer, through) in &self.peers {
            let wake = Arc::new(Notify::new());
            while peer.processed() < *through {
                peer.wake_after(*through, &wake, Delivery::Urgent);
                wake.notified().await;
            }
        }
    }

    /// Counts the replicas that have all records, separately for each slot of this node, and
    /// returns the lowest count. A peer that has processed all records may still lack a slot, or
    /// have a diverged replica of it.
    pub fn up_to_date(&self) -> usize {
        (0..SLOT_COUNT).filter_map(|slot| self.replicas_of(slot, &Replica::has_processed)).min().unwrap_or_default()
    }

    /// As [`Self::up_to_date`], for the replicas' disks. Asks the others to sync.
    pub fn on_disks(&self) -> usize {
        let has_synced = |replica: &Replica, ticket| self.replication.has_synced(replica, ticket);
        (0..SLOT_COUNT).filter_map(|slot| self.replicas_of(slot, &has_synced)).min().unwrap_or_default()
    }

    /// Waits until [`Self::on_disks`] reaches `wanted`. The caller sets a time limit.
    pub async fn synced(&self, wanted: usize) {
        self.replication.await_syncs(|| (self.on_disks() >= wanted).then_some(())).await;
    }

    /// Waits until the disk of this peer has the records, if it has a log. The caller sets a time limit.
    pub async fn synced_at(&self, number: NodeNumber) {
        let Some((peer, through)) = self.peers.iter().find(|(peer, _)| peer.number == number) else { return };
        let replication = self.replication;
        let is_done = || !replication.may_have_log(peer) || replication.peer_has_synced(peer, *through);
        replication.await_syncs(|| is_done().then_some(())).await;
    }

    /// The number of a slot's replicas for which `has` is true with the last record sent to them. `None` if
    /// this node does not own the slot.
    fn replicas_of(&self, slot: u16, has: &dyn Fn(&Replica, u64) -> bool) -> Option<usize> {
        let local = self.replication.slot_state(slot).lock();
        let holds = |replica: &&Replica| {
            let known = self.peers.iter().find(|(peer, _)| Arc::ptr_eq(peer, &replica.peer));
            // A peer that was added later got everything in its full sync.
            replica.in_sync && has(replica, known.map_or(0, |(_, through)| *through))
        };
        local.is_owner().then(|| local.replicas.iter().filter(holds).count())
    }
}

impl Recorded {
    /// True if there is nothing that replicas must process.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// True if a reply may have to wait for these changes.
    #[inline]
    pub fn is_awaited(&self) -> bool {
        !self.is_empty() || self.awaits_disk
    }

    /// Adds a later write, for a client that waits for both.
    pub fn absorb(&mut self, later: &Recorded) {
        for mark in &later.marks {
            // A peer processes its records in order, but it may have refused one slot and not the
            // other. So each slot keeps its own mark.
            let newest = self.marks.len().saturating_sub(SEARCHED_MARKS);
            match self.marks[newest..].iter_mut().find(|known| known.is_of_same(mark)) {
                Some(known) => known.replace(mark),
                None => self.marks.push(*mark),
            }
        }
    }

    /// Adds the slot's last record for each replica that has been sent the record or can be
    /// promoted. `tickets` has the record's number for each replica of the slot, or `None` if it
    /// was not sent.
    pub(in crate::replication) fn note(
        &mut self,
        slot: u16,
        local: &SlotState,
        tickets: impl IntoIterator<Item = Option<u64>>,
    ) {
        let Some(tenure) = local.tenure() else { return };
        let mut has_mark = false;
        for (replica, ticket) in local.replicas.iter().zip(tickets) {
            if ticket.is_some() || replica.can_be_promoted() {
                self.add(Mark { slot, tenure, peer: replica.peer.number, ticket: ticket.unwrap_or(0) });
                has_mark = true;
            }
        }
        if !has_mark {
            self.add(Mark { slot, tenure, peer: NO_PEER, ticket: 0 });
        }
    }

    fn note_sent(&mut self, slot: u16, local: &SlotState) {
        if !local.replicas.is_empty() {
            let ticket = |replica: &Replica| replica.is_sent_effects().then(|| replica.last_sent.get());
            self.note(slot, local, local.replicas.iter().map(ticket));
        }
    }

    pub(in crate::replication) fn add(&mut self, mark: Mark) {
        match self.marks.iter_mut().find(|known| known.is_of_same(&mark)) {
            Some(known) => known.replace(&mark),
            None => self.marks.push(mark),
        }
    }

    /// True if there are at least [`UNCHECKED_MARKS`] marks, and `more` do not fit without more
    /// memory.
    fn is_full(&self, more: usize) -> bool {
        self.marks.len() >= UNCHECKED_MARKS && self.marks.len() + more > self.marks.capacity()
    }

    /// Keeps one mark of each slot and peer: the one with the highest record number in the earliest
    /// tenure. See [`Mark::replace`].
    fn condense(&mut self) {
        self.marks.sort_unstable_by_key(|mark| (mark.slot, mark.peer, mark.tenure, Reverse(mark.ticket)));
        self.marks.dedup_by(|other, first| first.is_of_same(other));
    }
}

impl Mark {
    fn is_of_same(&self, other: &Mark) -> bool {
        (self.slot, self.peer) == (other.slot, other.peer)
    }

    /// Merges a later mark into this one. A mark of an earlier tenure stays, because its write may
    /// be lost for good.
    fn replace(&mut self, later: &Mark) {
        if self.tenure == later.tenure && (later.ticket == 0 || self.ticket <= later.ticket) {
            *self = *later;
        }
    }
}

impl Replication {
    /// The number of replicas that must have a write before it is acknowledged.
    #[inline]
    pub fn needed_replicas(&self) -> usize {
        self.needed_replicas.load(Relaxed)
    }

    /// True if a write of the slot could not be acknowledged now, because too few replicas are in
    /// sync. The result holds while the slot's shard is locked.
    #[inline]
    pub fn lacks_replicas(&self, slot: u16) -> bool {
        let needed = self.needed_replicas();
        needed > 0 && self.slot_state(slot).lock().replicas.iter().filter(|replica| replica.in_sync).count() < needed
    }

    /// Adds everything that was sent to the slot's replicas so far, as if the client had written
    /// it. Call it for a client that has read the slot. Adds nothing if the slot has no replicas.
    pub fn seen(&self, slot: u16, recorded: &mut Recorded) {
        recorded.note_sent(slot, &self.slot_state(slot).lock());
    }

    /// True if enough replicas have the slot's records. Call it under the lock of the slot's shard.
    #[inline]
    pub fn is_known_safe(&self, slot: u16) -> bool {
        let needed = self.needed_replicas();
        needed == 0 || self.slot_state(slot).lock_unless_held_by(needed).is_none()
    }

    /// As [`Self::seen`], but adds nothing if enough replicas have the slot's records, or if too
    /// few are in sync for any write.
    pub fn seen_unless_safe(&self, slot: u16, recorded: &mut Recorded) {
        let needed = self.needed_replicas();
        if let Some(local) = self.slot_state(slot).lock_unless_held_by(needed)
            && local.replicas.iter().filter(|replica| replica.in_sync).count() >= needed
        {
            recorded.note_sent(slot, &local);
        }
    }

    /// Lets a write wait for replicas that the slot does not have yet, if any are needed.
    pub fn await_missing_replicas(&self, slot: u16, recorded: &mut Recorded) {
        let local = self.slot_state(slot).lock();
        if self.needed_replicas() > 0 && local.replicas.is_empty() {
            recorded.note(slot, &local, []);
        }
    }

    /// Like [`Self::seen`], for many slots. For each peer, one record number stands for all of its
    /// slots.
    pub(super) fn seen_in(&self, slots: &SlotSet) -> Recorded {
        let sent = self.sent_records();
        let through = |replica: &Replica| {
            let known = sent.peers.iter().find(|(peer, _)| Arc::ptr_eq(peer, &replica.peer));
            known.map(|(_, through)| *through).filter(|_| replica.is_sent_effects())
        };
        let mut recorded = Recorded::default();
        for slot in slots.iter() {
            let local = self.slot_state(slot).lock();
            if !local.replicas.is_empty() {
                let mut of_slot = Recorded::default();
                of_slot.note(slot, &local, local.replicas.iter().map(through));
                recorded.marks.extend(of_slot.marks);
            }
        }
        recorded
    }

    /// Adds a write to `written`, which collects all writes of a session. When that would need more
    /// memory, each mark is checked, and is dropped if the replicas already have its record. Then
    /// memory for twice the rest is reserved. So on average at most two marks are checked for each
    /// added one, and the memory is proportional to the number of pairs of a slot and a replica.
    pub fn remember(&self, written: &mut Recorded, recorded: &Recorded) {
        if written.is_full(recorded.marks.len()) {
            written.marks.retain(|mark| !self.is_held(mark));
            written.condense();
            let left = written.marks.len();
            if left > written.marks.capacity() / 2 {
                written.marks.reserve(left + recorded.marks.len());
            }
        }
        written.absorb(recorded);
    }

    /// Counts the replicas, besides the owner, that have these records for certain. If the records
    /// are of several slots, each slot is counted separately, and the result is the lowest count. 0
    /// if this node's ownership of one of the slots has ended since, even if the node owns the slot
    /// again.
    pub fn replicas_with(&self, recorded: &Recorded) -> usize {
        let mut marks = recorded.marks.clone();
        marks.sort_unstable_by_key(|mark| mark.slot);
        let slots = marks.chunk_by(|one, next| one.slot == next.slot);
        slots.map(|of_slot| self.count_in_slot(of_slot)).min().flatten().unwrap_or_default()
    }

    /// The number of in-sync replicas that have the marked records. All marks must be of one slot.
    /// `None` if this node's ownership of the slot has ended since.
    fn count_in_slot(&self, marks: &[Mark]) -> Option<usize> {
        let local = self.slot_state(marks.first()?.slot).lock();
        if marks.iter().any(|mark| local.tenure() != Some(mark.tenure)) {
            return None;
        }
        let ticket = |peer| marks.iter().filter(|mark| mark.peer == peer).map(|mark| mark.ticket).max();
        let holds = |replica: &&Replica| {
            replica.in_sync && replica.has_processed(ticket(replica.peer.number).unwrap_or_default())
        };
        Some(local.replicas.iter().filter(holds).count())
    }

    /// Waits until every replica that can be promoted has all of these records. Returns false if
    /// this node no longer owns the slot, because the new owner may lack the records. A replica
    /// that does not respond is waited for as long as the cluster counts it as in sync, so the
    /// caller sets a time limit.
    pub async fn held_by_all(&self, recorded: &Recorded) -> bool {
        self.ask_peers(recorded, |_| Delivery::Urgent);
        let wake = Arc::new(Notify::new());
        for mark in &recorded.marks {
            loop {
                match self.state_of(mark) {
                    MarkState::Held => break,
                    MarkState::Lost => return false,
                    MarkState::Pending => {
                        self.wake_after(mark, &wake, Delivery::Urgent);
                        // A change of the cluster state does not wake this task, so the state is
                        // checked again from time to time.
                        let _heard = tokio::time::timeout(RECHECK_INTERVAL, wake.notified()).await;
                    }
                }
            }
        }
        true
    }

    /// Waits until [`Self::replicas_with`] reaches `wanted`. Replicas that get in sync meanwhile
    /// count, too. Returns false if this node no longer owns one of the slots, because the new
    /// owner may lack the records. If there are fewer replicas, it never returns, so the caller
    /// sets a time limit.
    pub async fn acknowledged(&self, recorded: &Recorded, wanted: usize) -> bool {
        if wanted == 0 || recorded.is_empty() {
            self.ask_peers(recorded, |_| Delivery::Urgent);
            return true;
        }
        let (wake, mut marks) = (Arc::new(Notify::new()), recorded.marks.clone());
        marks.sort_unstable_by_key(|mark| mark.slot);
        let slots = || marks.chunk_by(|one, next| one.slot == next.slot);
        let prompt = self.prompt_peers(slots(), wanted);
        let delivery = |peer| if prompt.contains(&peer) { Delivery::Urgent } else { Delivery::Batched };
        self.ask_peers(recorded, delivery);
        // Peers process their records in order. So after the latest one, the others rarely wait.
        let latest = slots().max_by_key(|of_slot| of_slot.iter().map(|mark| mark.ticket).max());
        let (mut awaited, mut has_waited) = (None, false);
        loop {
            let mut counts = latest.into_iter().chain(slots()).map(|of_slot| (of_slot, self.count_in_slot(of_slot)));
            match counts.find(|(_, held)| *held < Some(wanted)) {
                None => {
                    self.note_late(latest.filter(|_| has_waited).unwrap_or_default(), &prompt);
                    return true;
                }
                Some((_, None)) => return false,
                // The next pass finds an acknowledgement that has come before this.
                Some((of_slot, _)) if awaited.replace(of_slot[0].slot) != Some(of_slot[0].slot) => {
                    of_slot.iter().for_each(|mark| self.wake_after(mark, &wake, delivery(mark.peer)));
                }
                Some(_) => {
                    // A change of the cluster state does not wake this task, so the state is
                    // checked again from time to time.
                    let _heard = tokio::time::timeout(RECHECK_INTERVAL, wake.notified()).await;
                    (awaited, has_waited) = (None, true);
                }
            }
        }
    }

    /// Waits until the disks of [`Self::needed_replicas`] have the records. While `appendonly` is being
    /// switched on, replicas without a log are left out. With `replaces_owner`, it waits for one more disk,
    /// and leaves none out. Otherwise as [`Self::acknowledged`].
    pub async fn synced(&self, recorded: &Recorded, replaces_owner: bool) -> bool {
        let mut marks = recorded.marks.clone();
        marks.sort_unstable_by_key(|mark| mark.slot);
        let of_slots =
            || marks.chunk_by(|one, next| one.slot == next.slot).map(|of_slot| self.is_synced(of_slot, replaces_owner));
        // Each slot is checked, so that all requests for syncs leave at once.
        let is_done = || of_slots().try_fold(true, |are_synced, is_synced| Some(is_synced? && are_synced));
        self.await_syncs(|| is_done().map_or(Some(false), |is_done| is_done.then_some(true))).await
    }

    /// As [`Self::count_in_slot`], but tells whether enough disks have the records.
    fn is_synced(&self, marks: &[Mark], replaces_owner: bool) -> Option<bool> {
        let local = self.slot_state(marks.first()?.slot).lock();
        if marks.iter().any(|mark| local.tenure() != Some(mark.tenure)) {
            return None;
        }
        let ticket = |peer| marks.iter().filter(|mark| mark.peer == peer).map(|mark| mark.ticket).max();
        let in_sync = || local.replicas.iter().filter(|replica| replica.in_sync);
        let with_log = || in_sync().filter(|replica| self.may_have_log(&replica.peer));
        let synced = with_log().filter(|it| self.has_synced(it, ticket(it.peer.number).unwrap_or_default())).count();
        let is_every_log = synced == with_log().count() && synced < in_sync().count();
        Some(if replaces_owner {
            synced > self.needed_replicas()
        } else {
            synced >= self.needed_replicas() || is_every_log
        })
    }

    /// The slots of which the peer has a complete replica. The latest records may still be under
    /// way to it.
    pub fn held_by(&self, slots: &SlotSet, peer: NodeNumber) -> SlotSet {
        slots.iter().filter(|slot| self.holds(*slot, peer)).collect()
    }

    /// Waits until `to` has processed everything recorded so far, unless it needs a full sync of
    /// all the slots. Returns the slots that are complete there, so that `to` can take them over.
    /// Called while the slots are frozen, so that nothing more is recorded. The caller sets a time
    /// limit.
    pub async fn drained(&self, slots: &SlotSet, to: NodeNumber) -> SlotSet {
        if let Some(peer) = self.peer(to) {
            let (through, wake) = (peer.outbox.pushed(), Arc::new(Notify::new()));
            while peer.processed() < through && !self.has_lost_all(slots, to) {
                peer.wake_after(through, &wake, Delivery::Urgent);
                wake.notified().await;
            }
        }
        self.held_by(slots, to)
    }

    /// Like [`Self::drained`], for all peers. The slots' other replicas matter, too: if the owner
    /// changes while records are under way to such a replica, it refuses them and needs a full
    /// sync. The caller sets a short time limit, because a peer may be down.
    pub async fn drained_everywhere(&self) {
        self.sent_records().processed().await;
    }

    /// The records that were sent to peers so far.
    pub fn sent_records(&self) -> SentRecords<'_> {
        let peers = self.peers.read().values().map(|peer| (Arc::clone(peer), peer.outbox.pushed())).collect();
        SentRecords { replication: self, peers }
    }

    /// True if the peer has none of the slots, and will have none when it has processed the records
    /// under way.
    fn has_lost_all(&self, slots: &SlotSet, to: NodeNumber) -> bool {
        slots.iter().all(|slot| self.slot_state(slot).lock().replica(to).is_none_or(|replica| !replica.is_following()))
    }

    /// True if the peer has a complete replica of the slot. The latest records may still be under
    /// way to it.
    fn holds(&self, slot: u16, peer: NodeNumber) -> bool {
        self.slot_state(slot).lock().replica(peer).is_some_and(|replica| replica.has_processed(0))
    }

    /// The peers that a request expects its acknowledgements from: the `wanted` first ones of each slot. The
    /// others answer after their next batch, so a late peer delays requests only until then.
    fn prompt_peers<'m>(&self, slots: impl Iterator<Item = &'m [Mark]>, wanted: usize) -> SmallVec<NodeNumber, 4> {
        let mut ranks: SmallVec<_, 8> = self.peers.read().values().map(|peer| peer.rank()).collect();
        ranks.sort_unstable();
        let mut prompt = SmallVec::new();
        for of_slot in slots {
            let is_sent = |peer: &NodeNumber| of_slot.iter().any(|mark| mark.peer == *peer && mark.ticket > 0);
            for peer in ranks.iter().map(|(_, peer)| *peer).filter(is_sent).take(wanted) {
                if !prompt.contains(&peer) {
                    prompt.push(peer);
                }
            }
        }
        prompt
    }

    /// Ranks the prompt peers last that others have overtaken, or whose replicas do not count.
    fn note_late(&self, of_slot: &[Mark], prompt: &[NodeNumber]) {
        let is_late = |mark: &&Mark| prompt.contains(&mark.peer) && !self.is_held(mark);
        for peer in of_slot.iter().filter(is_late).filter_map(|mark| self.peer(mark.peer)) {
            peer.lateness.store(self.lateness.fetch_add(1, Relaxed) + 1, Relaxed);
        }
    }

    /// Asks all peers for their acknowledgements at once, although a request waits for one at a
    /// time.
    fn ask_peers(&self, recorded: &Recorded, delivery: impl Fn(NodeNumber) -> Delivery) {
        if recorded.is_empty() {
            return;
        }
        for peer in self.peers.read().values() {
            if let Some(last) =
                recorded.marks.iter().filter(|mark| mark.peer == peer.number).map(|mark| mark.ticket).max()
            {
                peer.outbox.await_acknowledgement(last, delivery(peer.number));
            }
        }
    }

    fn is_held(&self, mark: &Mark) -> bool {
        let mut local = self.slot_state(mark.slot).lock();
        let is_same = local.tenure() == Some(mark.tenure);
        is_same && local.replica(mark.peer).is_some_and(|replica| replica.in_sync && replica.has_processed(mark.ticket))
    }

    fn state_of(&self, mark: &Mark) -> MarkState {
        let mut local = self.slot_state(mark.slot).lock();
        if local.tenure() != Some(mark.tenure) {
            return MarkState::Lost;
        }
        match local.replica(mark.peer) {
            Some(replica) if replica.can_be_promoted() && !replica.has_processed(mark.ticket) => MarkState::Pending,
            _ => MarkState::Held,
        }
    }

    /// Notifies `wake` after the peer's next message, or after a later one if the peer needs more
    /// time to process the marked record.
    fn wake_after(&self, mark: &Mark, wake: &Arc<Notify>, delivery: Delivery) {
        if self.is_held(mark) {
            return;
        }
        if let Some(peer) = self.peer(mark.peer) {
            let mut local = self.slot_state(mark.slot).lock();
            let replica = local.replica(mark.peer).filter(|replica| replica.can_be_promoted());
            // A peer may have processed the record, although its replica does not count as in sync
            // yet. Such a peer must not wake the waiter at once, or the waiter would spin.
            let record = replica
                .and_then(|replica| replica.complete_after(mark.ticket))
                .filter(|record| peer.processed() < *record);
            drop(local);
            // If there is no record to wait for, check again after the peer's next message.
            peer.wake_after(record.unwrap_or_else(|| peer.processed() + 1), wake, delivery);
        }
    }
}
