//! The records (replication messages) that wait to be sent to one peer, in the order in which they
//! must be applied.
//!
//! A message costs both nodes as much as dozens of changes in it. So changes that follow each other closely
//! wait for a *batch*, which leaves [`BATCH_INTERVAL`] after the last message.
//!
//! **Invariant.** *No request waits for a batch, and a batch has the changes of less than 2 ms.*
//!
//! 1. All other records are urgent, and so are the changes for a peer with readers. An urgent record, a
//!    full frame or a request that begins to wait sends everything before it.
//! 2. A worker looks at the time after each round, and sleeps for at most 1 ms while it holds changes
//!    ([`inline::defer_until`]). For other threads, the sender sets a timer. A slow command delays
//!    the batch, as it delays the changes of its own round.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use forebay_cluster::peer::{MAX_CONTENT, MAX_PIECE, inline};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::budget;
use crate::base::pieces::LONGEST_WAIT;
use crate::replication::effect::huge::OutgoingValue;

/// The most bytes that may wait for a peer. If more wait when a record is added, all are dropped
/// and the stream to the peer ends. The next stream begins with the owner's position of each slot,
/// and replicas at another position request a full sync.
pub(in crate::replication) const LIMIT: usize = 64 * 1024 * 1024;

/// With a small `maxmemory`, the limit still leaves room for the entries of full syncs.
const LEAST_LIMIT: usize = 8 * 1024 * 1024;

/// While more bytes than this or than half the limit wait, values loaded from the database are not
/// sent: see [`Outbox::is_pressed`].
const BACKPRESSURE_BYTES: usize = 8 * 1024 * 1024;

/// Small records are collected in a frame, the content of one message, until it has this many
/// bytes. The sender takes a smaller frame if no other is ready. Workers send and apply only
/// smaller frames ([`inline`]), because full ones come from a backlog or a large value.
/// With its last record, a frame usually fits into a block of 64 KiB.
pub(in crate::replication) const FRAME: usize = 60 * 1024;

/// Records of at least this many bytes are stored once, and shared by the outboxes of all peers.
/// Smaller records are copied into each outbox.
const SHARED_FROM: usize = 16 * 1024;

/// The largest waiting record does not count towards [`LIMIT`] if it has at least this many bytes.
const LARGE_RECORD: usize = 1024 * 1024;

/// The time from a message to the next batch. A sleeping thread notices its end up to 1.1 ms late.
const BATCH_INTERVAL: Duration = Duration::from_micros(800);

/// After this many messages in a row, the changes are a steady stream, and the prompt replica gets
/// batches, too.
const MAX_PROMPT_STREAK: u8 = 16;

/// A pause of this length between two messages ends a streak. The batches of a steady stream are at
/// most 1.9 ms apart.
const STREAK_PAUSE: Duration = Duration::from_millis(2);

// A replica sends its replies to all records of a frame as one frame, which must also fit into one
// message. A reply can be a few bytes longer than its record, so a message must have room for more
// than the largest frame of records.
const _: () = assert!(4 * MAX_PIECE <= MAX_CONTENT);

/// The records for one peer.
pub(in crate::replication) struct Outbox {
    state: Mutex<State>,
    /// Wakes the task that sends the records. It has to act when there is a record to send, the
    /// records were dropped, a full sync was requested, or the peer was removed.
    sender: Arc<Sender>,
    /// The same, for [`inline::defer`].
    waker: Waker,
    /// Increases whenever the outbox drops its records, under the lock of `state`. Records for an
    /// earlier generation are refused, because the records before them were dropped.
    generation: AtomicU64,
    /// Notified when a record with huge values is added.
    has_values: Notify,
}

/// The time at which a record leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Delivery {
    /// At the end of the worker's round.
    Urgent,
    /// The same, unless the worker is busy or the changes are a steady stream.
    Prompt,
    /// With the next batch.
    Batched,
}

impl Delivery {
    /// The delivery for one replica, if this is the usual one.
    #[inline]
    pub(in crate::replication) fn for_replica(self, is_prompt: bool) -> Delivery {
        if is_prompt && self == Delivery::Batched { Delivery::Prompt } else { self }
    }
}

#[derive(Default)]
struct Sender(Notify);

#[derive(Default)]
struct State {
    /// The number of records that had ever been pushed when this generation began.
    base: u64,
    /// The number of records that have ever been pushed.
    pushed: u64,
    open: BytesMut,
    closed: VecDeque<Bytes>,
    queued: usize,
    /// The number of bytes that have ever been taken.
    taken: u64,
    /// The records of at least [`LARGE_RECORD`] bytes that are not taken completely, the oldest
    /// first.
    large: VecDeque<LargeRecord>,
    /// The huge value for each gap, which is an empty frame in `closed`.
    values: VecDeque<Arc<OutgoingValue>>,
    /// The last time at which the stream has made progress while `values` waited.
    values_moved_at: Option<Instant>,
    is_cut: bool,
    sender_waits: bool,
    /// The earliest time of the next batch.
    next_batch: Option<Instant>,
    /// The number of messages since the last [`STREAK_PAUSE`].
    streak: u8,
    /// True if the sender must wait for the next batch itself, because no worker does.
    is_timed: bool,
    /// True if a waiting record must not wait for a batch.
    is_urgent: bool,
    /// The last record that a request waits for.
    awaited: u64,
    /// The last record that the peer has acknowledged, or was asked to.
    asked: u64,
    /// True if clients read from the peer's replicas. It then acknowledges each frame.
    has_readers: bool,
}

/// A large record in an outbox.
struct LargeRecord {
    len: usize,
    /// The record is taken completely when [`State::taken`] has reached this number.
    end: u64,
}

/// One record or several, to be pushed to one or more peers.
pub(in crate::replication) struct Shared<'r> {
    /// The huge values that are sent before the records.
    values: &'r [Arc<OutgoingValue>],
    records: u64,
    /// Large parts, which all outboxes share. They come before `bytes`.
    parts: Vec<Bytes>,
    bytes: &'r mut Vec<u8>,
}

impl<'r> Shared<'r> {
    /// `bytes` contains `records` records, each preceded by its length. Large records are moved out
    /// of `bytes`, which is then empty.
    pub(in crate::replication) fn new(bytes: &'r mut Vec<u8>, records: u64) -> Self {
        Shared::with_parts(Vec::new(), bytes, records)
    }

    /// As [`Self::new`], for records that begin with these parts.
    pub(super) fn with_parts(mut parts: Vec<Bytes>, bytes: &'r mut Vec<u8>, records: u64) -> Self {
        if bytes.len() >= SHARED_FROM {
            parts.push(budget::exact(std::mem::take(bytes)));
        }
        Shared { values: &[], records, parts, bytes }
    }

    /// Sends these values in pieces before the record ([`crate::replication::effect::huge`]).
    #[inline]
    pub(in crate::replication) fn after(self, values: &'r [Arc<OutgoingValue>]) -> Self {
        Shared { values, ..self }
    }

    fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum::<usize>() + self.bytes.len()
    }
}

impl Outbox {
    pub(in crate::replication) fn new() -> Outbox {
        let sender = Arc::<Sender>::default();
        let (state, generation, has_values) = Default::default();
        Outbox { state, waker: Arc::clone(&sender).into(), sender, generation, has_values }
    }

    /// Adds records, and returns the number of the last one. The numbers count all records that
    /// were ever pushed to this outbox. Returns `None` if the generation is outdated, or the peer
    /// is too far behind.
    pub(in crate::replication) fn push(&self, generation: u64, record: &Shared<'_>) -> Option<u64> {
        self.push_as(generation, record, Delivery::Urgent)
    }

    /// As [`Self::push`], for a record that may not be urgent.
    pub(in crate::replication) fn push_as(
        &self,
        generation: u64,
        record: &Shared<'_>,
        delivery: Delivery,
    ) -> Option<u64> {
        let mut state = self.state.lock();
        if self.generation() != generation {
            return None;
        }
        // Neither the new record nor the largest one that waits counts towards the limit.
        // Otherwise, an entry that is larger than the limit could not be sent while other entries
        // are written.
        if state.queued > LEAST_LIMIT && state.queued - state.largest() > limit() {
            self.cut(&mut state);
            return None;
        }
        if !record.values.is_empty() {
            state.add_values(record.values);
            self.has_values.notify_one();
        }
        state.add(record);
        self.deliver(&mut state, delivery);
        Some(state.pushed)
    }

    /// Drops the records if they exceed the reduced budget.
    pub(in crate::replication) fn give_way(&self) {
        let mut state = self.state.lock();
        if state.queued - state.largest() > budget::QUEUE.reduced().up_to(LIMIT).max(LEAST_LIMIT) {
            self.cut(&mut state);
        }
    }

    fn cut(&self, state: &mut State) {
        self.drop_records(state);
        state.is_cut = true;
        self.wake();
    }

    /// Makes sure that the sender runs in time.
    #[inline]
    fn deliver(&self, state: &mut State, delivery: Delivery) {
        let may_wait =
            delivery != Delivery::Urgent && !state.is_urgent && !state.has_readers && state.closed.is_empty();
        let Some(next_batch) = state.next_batch.filter(|_| may_wait && state.sender_waits) else {
            return self.wake_sender(state);
        };
        let is_prompt = delivery == Delivery::Prompt && state.streak < MAX_PROMPT_STREAK;
        if inline::defer_until(&self.waker, next_batch, is_prompt) {
            return;
        }
        if is_prompt {
            self.wake_sender(state);
        } else if !std::mem::replace(&mut state.is_timed, true) {
            self.wake();
        }
    }

    /// Wakes the sender if it waits. A worker runs it at the end of its round, or for a peer with
    /// readers, before it replies to the writer. In the first case `sender_waits` stays true, so
    /// that no worker's records wait for another worker's round.
    fn wake_sender(&self, state: &mut State) {
        state.is_urgent = true;
        if !state.sender_waits {
            return;
        }
        if !state.closed.is_empty() {
            state.sender_waits = false;
            self.wake();
        } else if state.has_readers && inline::has_time() {
            state.sender_waits = false;
            inline::collect(|| self.wake());
        } else {
            inline::defer(&self.waker);
        }
    }

    /// Makes sure that the peer acknowledges this record, even if no further one follows. A request
    /// that another replica is expected to satisfy passes [`Delivery::Batched`].
    pub(super) fn await_acknowledgement(&self, record: u64, delivery: Delivery) {
        let mut state = self.state.lock();
        state.awaited = state.awaited.max(record.min(state.pushed));
        // Otherwise an earlier request for a batch would be urgent, too.
        if state.must_ask() && record > state.asked {
            self.deliver(&mut state, delivery);
        }
    }

    /// True if the sender must ask for an acknowledgement now, behind all frames so far.
    pub(super) fn take_request(&self) -> bool {
        let mut state = self.state.lock();
        let asks = state.must_ask() && state.queued == 0 && state.timer().is_none();
        if asks {
            state.asked = state.pushed;
        }
        asks
    }

    /// Notes an acknowledgement, which also says whether clients read from the peer's replicas.
    pub(super) fn note_acknowledgement(&self, through: u64, has_readers: bool) {
        let mut state = self.state.lock();
        let had_readers = state.has_readers;
        (state.asked, state.has_readers) = (state.asked.max(through.min(state.pushed)), has_readers);
        if has_readers != had_readers {
            self.wake_sender(&mut state);
        }
    }

    /// The current generation.
    pub(in crate::replication) fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    /// Drops all records and begins a new generation.
    pub(in crate::replication) fn restart(&self) -> u64 {
        let mut state = self.state.lock();
        self.drop_records(&mut state);
        state.is_cut = false;
        self.generation()
    }

    fn drop_records(&self, state: &mut State) {
        self.generation.fetch_add(1, Release);
        state.restart();
    }

    /// The number of records that have ever been pushed.
    pub(in crate::replication) fn pushed(&self) -> u64 {
        self.state.lock().pushed
    }

    /// The number of records that had ever been pushed when the current generation began.
    pub(in crate::replication) fn base(&self) -> u64 {
        self.state.lock().base
    }

    pub(in crate::replication) fn queued(&self) -> usize {
        self.state.lock().queued
    }

    /// True if the peer is far behind. Loaded values are then not sent, because they can be loaded
    /// again from the database.
    pub(in crate::replication) fn is_pressed(&self) -> bool {
        self.queued() > BACKPRESSURE_BYTES.min(limit() / 2)
    }

    /// True if the records were dropped because the peer was too far behind. Nothing is sent then
    /// until [`Self::restart`].
    pub(in crate::replication) fn is_cut(&self) -> bool {
        self.state.lock().is_cut
    }

    /// Takes the next frame to send. If there is none, the next push wakes the sender. After the
    /// records were dropped ([`Self::is_cut`]), the result is `None` until [`Self::restart`]. The
    /// reason is that the current stream still counts its records from the former [`Self::base`].
    pub(in crate::replication) fn take(&self) -> Option<Bytes> {
        let mut state = self.state.lock();
        let frame = if state.is_cut || state.timer().is_some() { None } else { state.take() };
        state.sender_waits = frame.is_none();
        if frame.is_some() {
            state.note_message(Instant::now());
        } else if !state.must_ask() {
            state.is_urgent = false;
        }
        frame
    }

    /// Takes the value for the gap that [`Self::take`] has returned. `None` if the records were dropped.
    pub(super) fn take_value(&self) -> Option<Arc<OutgoingValue>> {
        let mut state = self.state.lock();
        if state.is_cut { None } else { state.values.pop_front() }
    }

    pub(in crate::replication) fn has_values(&self) -> bool {
        !self.state.lock().values.is_empty()
    }

    /// Notes that a piece of a value was sent.
    pub(in crate::replication) fn note_piece(&self) {
        self.state.lock().values_moved_at = Some(Instant::now());
    }

    /// Drops the records if huge values are among them, because writes of their keys wait for them.
    pub(super) fn drop_values(&self) {
        let mut state = self.state.lock();
        if !state.values.is_empty() {
            self.cut(&mut state);
        }
    }

    /// Calls [`Self::drop_values`] whenever the stream has not moved for [`LONGEST_WAIT`], or is not open.
    pub(super) async fn drop_stuck_values(&self) -> ! {
        loop {
            let deadline = self.state.lock().values_deadline();
            match deadline {
                None => self.has_values.notified().await,
                Some(at) if at > Instant::now() => tokio::time::sleep_until(at.into()).await,
                Some(_) => self.drop_values(),
            }
        }
    }

    /// Waits until a batch is due that no worker looks after.
    pub(super) async fn batch_due(&self) {
        let Some(at) = self.state.lock().timer() else { return std::future::pending().await };
        if at > Instant::now() {
            tokio::time::sleep_until(at.into()).await;
        }
        self.state.lock().is_timed = false;
    }

    /// Wakes the sender.
    pub(in crate::replication) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Waits until [`Self::wake`] or a push wakes the sender.
    pub(in crate::replication) async fn woken(&self) {
        self.sender.0.notified().await;
    }
}

impl Wake for Sender {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl State {
    /// The time for which the sender waits before it takes the next frame.
    fn timer(&self) -> Option<Instant> {
        self.next_batch.filter(|_| self.is_timed && !self.is_urgent)
    }

    fn note_message(&mut self, now: Instant) {
        let next_batch = now + BATCH_INTERVAL;
        let has_paused = self.next_batch.is_none_or(|last| next_batch >= last + STREAK_PAUSE);
        self.streak = if has_paused { 1 } else { self.streak.saturating_add(1) };
        (self.next_batch, self.is_timed, self.values_moved_at) = (Some(next_batch), false, Some(now));
    }

    fn must_ask(&self) -> bool {
        self.awaited > self.asked && !self.has_readers
    }

    #[cold]
    fn add_values(&mut self, values: &[Arc<OutgoingValue>]) {
        if self.values.is_empty() {
            self.values_moved_at = Some(Instant::now());
        }
        self.close();
        self.closed.extend(values.iter().map(|_| Bytes::new()));
        self.values.extend(values.iter().cloned());
    }

    /// The time at which the waiting values count as stuck.
    fn values_deadline(&self) -> Option<Instant> {
        self.values_moved_at.filter(|_| !self.values.is_empty()).map(|at| at + LONGEST_WAIT)
    }

    fn add(&mut self, record: &Shared<'_>) {
        self.pushed += record.records;
        self.queued += record.len();
        if record.len() >= LARGE_RECORD {
            self.large.push_back(LargeRecord { len: record.len(), end: self.taken + self.queued as u64 });
        }
        for part in &record.parts {
            if part.len() < SHARED_FROM {
                self.open.extend_from_slice(part);
                continue;
            }
            self.close();
            let mut rest = part.clone();
            while !rest.is_empty() {
                self.closed.push_back(rest.split_to(rest.len().min(MAX_PIECE)));
            }
        }
        self.open.extend_from_slice(record.bytes);
        if self.open.len() >= FRAME {
            // The frame is part of a backlog. If it were split off, it would hold the whole buffer.
            self.closed.push_back(Bytes::copy_from_slice(&self.open));
            self.open.clear();
        }
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.closed.push_back(self.open.split().freeze());
        }
    }

    fn take(&mut self) -> Option<Bytes> {
        if self.closed.is_empty() {
            self.close();
        }
        let frame = self.closed.pop_front()?;
        self.queued -= frame.len();
        self.taken += frame.len() as u64;
        while self.large.front().is_some_and(|record| record.end <= self.taken) {
            self.large.pop_front();
        }
        Some(frame)
    }

    /// The most bytes that wait of one large record. 0 if no large record waits.
    fn largest(&self) -> usize {
        let left = |record: &LargeRecord| record.len.min((record.end - self.taken) as usize);
        self.large.iter().map(left).max().unwrap_or(0)
    }

    fn restart(&mut self) {
        self.base = self.pushed;
        self.open.clear();
        self.closed.clear();
        self.queued = 0;
        self.large.clear();
        self.values.clear();
    }
}

fn limit() -> usize {
    budget::QUEUE.up_to(LIMIT).max(LEAST_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::memory::weighing::{ITEM_SIZES, assert_counts_real_bytes};

    fn push(outbox: &Outbox, generation: u64, bytes: &[u8]) -> Option<u64> {
        let mut bytes = bytes.to_vec();
        outbox.push(generation, &Shared::new(&mut bytes, 1))
    }

    fn drain(outbox: &Outbox) -> Vec<u8> {
        std::iter::from_fn(|| outbox.take()).flatten().collect()
    }

    #[test]
    fn records_of_all_sizes_keep_their_order() {
        let (outbox, mut sent) = (Outbox::new(), Vec::new());
        for (number, size) in (1..).zip([10, 20_000, 5, 70_000, 3_000_000, 1, 40_000]) {
            let record = vec![number as u8; size];
            sent.extend_from_slice(&record);
            assert_eq!(push(&outbox, 0, &record), Some(number));
        }
        assert_eq!(outbox.queued(), sent.len());
        assert!(drain(&outbox) == sent);
        assert_eq!((outbox.queued(), outbox.take()), (0, None));
    }

    #[test]
    fn records_count_their_real_bytes() {
        for size in ITEM_SIZES {
            let outbox = Outbox::new();
            assert_counts_real_bytes(size, |item| {
                // The field behind the value doubles the vector's capacity.
                let mut record = item.to_vec();
                record.push(0);
                outbox.push(0, &Shared::new(&mut record, 1));
                outbox.queued()
            });
        }
    }

    #[test]
    fn a_large_record_makes_no_large_frame() {
        let outbox = Outbox::new();
        assert_eq!(push(&outbox, 0, &vec![7; 12 << 20]), Some(1));
        assert_eq!(std::iter::from_fn(|| outbox.take()).map(|frame| frame.len()).max(), Some(MAX_PIECE));
    }

    #[test]
    fn a_peer_too_far_behind_gets_nothing_until_a_restart() {
        let outbox = Outbox::new();
        let large = vec![0; 1 << 20];
        let taken = (0..).take_while(|_| push(&outbox, 0, &large).is_some()).count();
        assert_eq!(taken, LIMIT / large.len() + 2, "the largest record does not count");
        assert!(outbox.is_cut());
        assert_eq!((outbox.queued(), push(&outbox, 0, b"late")), (0, None));
        assert!(push(&outbox, outbox.generation(), b"dropped by the restart").is_some());
        assert_eq!(outbox.take(), None);
        let generation = outbox.restart();
        assert!(!outbox.is_cut());
        assert_eq!(push(&outbox, generation, b"x"), Some(taken as u64 + 2));
        assert_eq!((outbox.base(), drain(&outbox)), (taken as u64 + 1, b"x".to_vec()));
    }

    #[test]
    fn an_entry_larger_than_the_limit_is_sent() {
        let outbox = Outbox::new();
        assert_eq!(push(&outbox, 0, &vec![7; LIMIT + 1]), Some(1));
        assert_eq!(push(&outbox, 0, b"next"), Some(2));
        assert_eq!(drain(&outbox).len(), LIMIT + 1 + b"next".len());
        assert_eq!(push(&outbox, 0, b"last"), Some(3));
    }

    /// Other records still wait when the huge one is sent, so the outbox is never empty.
    #[test]
    fn a_huge_entry_raises_the_limit_only_until_it_is_sent() {
        let (outbox, large) = (Outbox::new(), vec![0; 1 << 20]);
        assert_eq!(push(&outbox, 0, &vec![7; 2 * LIMIT]), Some(1));
        assert_eq!(push(&outbox, 0, &large), Some(2));
        while outbox.queued() > large.len() {
            assert!(outbox.take().is_some());
        }
        let taken = (0..).take_while(|_| push(&outbox, 0, &large).is_some()).count();
        assert_eq!(taken, LIMIT / large.len() + 1, "one more is queued already");
    }

    #[test]
    fn a_worker_sends_small_frames_at_the_end_of_its_round_and_earlier_for_readers() {
        for (has_readers, size, expected) in
            [(true, 10, [true, true]), (false, 10, [false, true]), (true, FRAME, [false, false])]
        {
            let outbox = Arc::new(Outbox::new());
            let own = Arc::clone(&outbox);
            let mut sender = Box::pin(inline::task(async move {
                loop {
                    drain(&own);
                    own.woken().await;
                }
            }));
            outbox.note_acknowledgement(0, has_readers);
            assert!(futures_util::FutureExt::now_or_never(&mut sender).is_none());
            inline::begin_round(true);
            assert!(push(&outbox, 0, &vec![7; size]).is_some());
            let is_sent = [inline::run, inline::end_round].map(|step| (step(), outbox.queued() == 0).1);
            assert_eq!(is_sent, expected, "{size} bytes, readers: {has_readers}");
        }
    }

    #[test]
    fn a_change_waits_for_its_batch_only_while_nothing_awaits_it() {
        let causes: [fn(&Outbox); 4] = [
            |outbox| outbox.await_acknowledgement(1, Delivery::Urgent),
            |outbox| outbox.note_acknowledgement(0, true),
            |outbox| assert!(push(outbox, 0, b"urgent").is_some()),
            |outbox| assert!(outbox.push_as(0, &Shared::new(&mut vec![7; FRAME], 1), Delivery::Batched).is_some()),
        ];
        for cause in causes {
            let outbox = Outbox::new();
            assert_eq!(outbox.take(), None);
            outbox.state.lock().next_batch = Some(Instant::now() + Duration::from_secs(3600));
            assert!(outbox.push_as(0, &Shared::new(&mut b"change".to_vec(), 1), Delivery::Batched).is_some());
            outbox.await_acknowledgement(1, Delivery::Batched);
            assert!(outbox.take().is_none() && !outbox.take_request());
            cause(&outbox);
            assert!(drain(&outbox).starts_with(b"change"));
        }
    }

    #[test]
    fn a_prompt_replica_gets_a_burst_at_once_and_a_steady_stream_in_batches() {
        let (outbox, start) = (Outbox::new(), Instant::now() + Duration::from_secs(3600));
        let leaves_at_once_after = |message| {
            drain(&outbox);
            outbox.state.lock().note_message(message);
            assert!(outbox.push_as(0, &Shared::new(&mut b"change".to_vec(), 1), Delivery::Prompt).is_some());
            let mut state = outbox.state.lock();
            let is_urgent = state.is_urgent;
            state.take();
            is_urgent
        };
        assert!((1..MAX_PROMPT_STREAK).all(|_| leaves_at_once_after(start)));
        assert!(!leaves_at_once_after(start));
        assert!(!leaves_at_once_after(start + STREAK_PAUSE / 2));
        assert!(leaves_at_once_after(start + 2 * STREAK_PAUSE));
    }

    #[test]
    fn a_change_before_an_awaited_request_does_not_wait_for_a_batch() {
        let outbox = Outbox::new();
        outbox.await_acknowledgement(push(&outbox, 0, b"awaited").unwrap(), Delivery::Urgent);
        drain(&outbox);
        outbox.state.lock().next_batch = Some(Instant::now() + Duration::from_secs(3600));
        inline::begin_round(false);
        assert!(outbox.push_as(0, &Shared::new(&mut b"change".to_vec(), 1), Delivery::Batched).is_some());
        inline::end_round();
        assert_eq!(inline::longest_sleep(), None);
    }

    #[test]
    fn an_awaited_record_is_followed_by_one_request_unless_the_peer_has_readers() {
        let outbox = Outbox::new();
        outbox.await_acknowledgement(push(&outbox, 0, b"first").unwrap(), Delivery::Urgent);
        assert!(!outbox.take_request(), "the record must leave first");
        drain(&outbox);
        assert!(outbox.take_request() && !outbox.take_request());
        outbox.note_acknowledgement(0, true);
        outbox.await_acknowledgement(push(&outbox, 0, b"second").unwrap(), Delivery::Urgent);
        drain(&outbox);
        assert!(!outbox.take_request());
        outbox.note_acknowledgement(1, false);
        assert!(outbox.take_request());
    }

    #[test]
    fn records_of_an_earlier_generation_are_refused() {
        let outbox = Outbox::new();
        let generation = outbox.restart();
        assert_eq!(push(&outbox, generation - 1, b"old"), None);
        assert_eq!(push(&outbox, generation, b"new"), Some(1));
        assert!(!outbox.is_pressed());
        assert_eq!(drain(&outbox), b"new");
    }
}
