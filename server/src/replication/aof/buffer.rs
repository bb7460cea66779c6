//! The records that wait for the disk, and how far the disk is. Each append has the next number, and all
//! marks here are such numbers.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use forebay_cluster::state::SlotSet;
use forebay_journal::segments;

use super::health::Trouble;
use crate::base::budget;

/// The bounds of the buffer's budget, in bytes.
const LEAST_LIMIT: usize = 8 << 20;
const MOST_LIMIT: usize = 64 << 20;

/// The writer begins at once when so many bytes wait. Records of this size are not copied.
pub(super) const WRITE_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Buffer {
    /// The frames that are complete.
    sealed: VecDeque<Frame>,
    /// The frame that takes records. `None` from a gap until the next snapshot begins.
    open: Option<Frame>,
    next_segment: u64,
    /// The bytes that are not written yet, including those that the writer has taken.
    queued: usize,
    appended: u64,
    /// A request waits for the appends up to this one.
    requested: u64,
    /// The number of requests that wait for the next sync, and of those that the last one has taken.
    waiting: usize,
    taken: usize,
    /// The number of requests that will wait if the clients of the last sync write again.
    expected: usize,
    /// The writer has synced all appends up to this one that it could write.
    synced: u64,
    /// The snapshot on disk has all changes up to this append.
    saved: u64,
    /// The last append before which the log has a gap.
    gap: u64,
    /// The last append that was left out, because its replica waits for a snapshot.
    left_out: u64,
    /// The time of the first append that no sync has begun for.
    pub(super) unsynced_since: Option<Instant>,
    /// True if a sync is overdue.
    pub(super) is_late: bool,
    pub(super) late_syncs: u64,
    /// The slots whose replicas the log lacks, if all slots belong together.
    incomplete: SlotSet,
    /// The slots that were appended as a whole, also before this process began.
    pub(super) appended_slots: SlotSet,
    pub(super) error: Option<String>,
    pub(super) trouble: Trouble,
    base_size: u64,
    size: u64,
}

pub(super) struct Frame {
    pub(super) segment: u64,
    pub(super) follows_gap: bool,
    /// The records, of which the last ones are in `tail`.
    pub(super) parts: Vec<Bytes>,
    pub(super) tail: Vec<u8>,
    /// An owner's writes may be in no other log, so their frame is always a commit point.
    pub(super) commits: bool,
}

/// The writer's next work.
pub(super) struct NextWrite {
    pub(super) frames: VecDeque<Frame>,
    /// The last append, if the log may end there.
    pub(super) commits_through: Option<u64>,
}

/// The changes that a node had made or applied at some time.
#[derive(Clone, Copy, Debug)]
pub struct LogTicket {
    appended: u64,
    left_out: u64,
}

/// The place in the log at which a snapshot begins.
#[derive(Clone, Copy, Debug)]
pub struct Rotation {
    /// The first segment with changes that the snapshot lacks.
    pub segment: u64,
    appended: u64,
}

/// Sizes are in bytes.
pub struct LogStatus {
    pub size: u64,
    /// The size of the snapshot.
    pub base_size: u64,
    pub queued: usize,
    pub is_behind: bool,
    pub late_syncs: u64,
    /// The reason why the disk is full, fails or hangs.
    pub error: Option<String>,
}

impl Buffer {
    pub(super) fn new() -> Buffer {
        Buffer { next_segment: segments::first_number(rand::random()), ..Buffer::default() }
    }

    /// Takes over the log of an earlier process, and continues it in the segment `next`.
    pub(super) fn resume(&mut self, next: Option<u64>, slots: SlotSet, sizes: (u64, u64)) {
        (self.appended_slots, (self.base_size, self.size)) = (slots, sizes);
        if let Some(next) = next {
            (self.open, self.next_segment) = (Some(Frame::new(next, false)), next + 1);
        }
    }

    /// Forgets the files. The next snapshot begins a new log.
    pub(super) fn restart(&mut self) {
        self.discard();
        (self.appended_slots, self.base_size, self.size) = (SlotSet::new(), 0, 0);
        self.next_segment = segments::first_number(rand::random());
    }

    /// Appends records, which end with `large`. Returns true if other tasks must learn of it.
    pub(super) fn append(&mut self, records: &mut Vec<u8>, large: Option<Bytes>, is_own: bool) -> bool {
        let (before, had_gap, limit) = (self.queued, self.has_gap(), limit());
        let Some(frame) = self.open.as_mut().filter(|_| before <= limit) else {
            self.suspend();
            return !had_gap || before > limit;
        };
        let was_empty = frame.is_empty();
        self.queued += records.len() + large.as_ref().map_or(0, Bytes::len);
        frame.push(records, large);
        frame.commits |= is_own;
        self.appended += 1;
        self.unsynced_since.get_or_insert_with(Instant::now);
        was_empty || [WRITE_BYTES, slowing_from(limit)].iter().any(|mark| before < *mark && *mark <= self.queued)
    }

    /// The bytes that can be appended before the buffer is full.
    pub(super) fn room(&self) -> usize {
        self.open.as_ref().map_or(0, |_| limit().saturating_sub(self.queued))
    }

    /// The bytes that a whole slot may take now. The rest of the buffer stays free for effects.
    pub(super) fn room_for_slot(&self) -> usize {
        self.open.as_ref().map_or(0, |_| (limit() / 2).saturating_sub(self.queued))
    }

    /// Notes a change of a replica that waits for a snapshot. True if it is the first one.
    pub(super) fn leave_out(&mut self) -> bool {
        self.appended += 1;
        std::mem::replace(&mut self.left_out, self.appended) <= self.saved
    }

    /// Lets this node's own writes wait for the same snapshot as its replicas, one of which it now owns.
    pub(super) fn note_promotion(&mut self) {
        self.gap = self.gap.max(self.left_out);
    }

    /// Returns true if the log may now have a commit point again.
    pub(super) fn set_incomplete(&mut self, slot: u16, is_incomplete: bool) -> bool {
        if is_incomplete {
            self.incomplete.insert(slot);
            return false;
        }
        let was_last = self.incomplete.remove(slot) && self.incomplete.is_empty();
        if was_last {
            self.unsynced_since.get_or_insert_with(Instant::now);
        }
        was_last
    }

    /// Begins a gap. The records so far are still written.
    pub(super) fn suspend(&mut self) {
        self.seal();
        self.appended += 1;
        (self.open, self.gap) = (None, self.appended);
    }

    /// Begins a gap before the records that wait.
    pub(super) fn discard(&mut self) {
        self.suspend();
        self.queued -= self.sealed.drain(..).map(|frame| frame.len()).sum::<usize>();
    }

    /// Begins the segment of a new snapshot.
    pub(super) fn rotate(&mut self) -> Rotation {
        let follows_gap = self.open.is_none();
        if follows_gap {
            self.suspend();
        }
        // Even an empty segment is written, because the next one continues it.
        if let Some(frame) = self.open.take() {
            self.sealed.push_back(Frame { commits: frame.commits || self.incomplete.is_empty(), ..frame });
        }
        let segment = self.next_segment;
        (self.open, self.next_segment) = (Some(Frame::new(segment, follows_gap)), segment + 1);
        Rotation { segment, appended: self.appended }
    }

    pub(super) fn note_snapshot(&mut self, rotation: Rotation, sizes: (u64, u64)) {
        (self.saved, (self.base_size, self.size)) = (rotation.appended, sizes);
        let replaced = self.sealed.iter().take_while(|frame| frame.segment != rotation.segment).count();
        self.queued -= self.sealed.drain(..replaced).map(|frame| frame.len()).sum::<usize>();
        if !self.has_gap() {
            self.error = None;
        }
    }

    pub(super) fn note_nothing_to_save(&mut self) {
        (self.saved, self.error) = (self.appended, None);
    }

    pub(super) fn note_failed_snapshot(&mut self, reason: &str) {
        if self.has_gap() {
            self.error = Some(reason.to_owned());
        }
    }

    pub(super) fn take(&mut self) -> NextWrite {
        let commits = self.may_commit();
        self.seal();
        self.taken = std::mem::take(&mut self.waiting);
        NextWrite { frames: std::mem::take(&mut self.sealed), commits_through: commits.then_some(self.appended) }
    }

    /// Notes the end of the writer's work on `bytes` of records, by which the files have grown by `written`.
    pub(super) fn note_written(&mut self, bytes: usize, written: u64, synced_through: Option<u64>) {
        self.queued -= bytes;
        self.size += written;
        self.expected = self.waiting + self.taken;
        self.synced = self.synced.max(synced_through.unwrap_or_default());
    }

    pub(super) fn ticket(&self, includes_replicas: bool) -> LogTicket {
        LogTicket { appended: self.appended, left_out: if includes_replicas { self.left_out } else { 0 } }
    }

    /// Returns true if the request is new.
    pub(super) fn request_fsync(&mut self, ticket: LogTicket) -> bool {
        let is_new = ticket.appended > self.requested;
        self.requested = self.requested.max(ticket.appended);
        self.waiting += usize::from(is_new);
        is_new
    }

    /// True if more requests are likely to come soon, and to share the next sync.
    pub(super) fn expects_requests(&self) -> bool {
        self.waiting < self.expected
    }

    pub(super) fn is_durable(&self, ticket: LogTicket) -> bool {
        ticket.appended <= self.saved || ticket.appended <= self.synced && self.gap.max(ticket.left_out) <= self.saved
    }

    /// True if a request waits for a sync that would help it.
    pub(super) fn is_sync_awaited(&self) -> bool {
        self.requested > self.synced && self.may_commit()
    }

    /// The bytes that wait for the writer, while it is idle. `None` if there is no frame to write.
    pub(super) fn unwritten(&self) -> Option<usize> {
        (self.queued > 0 || !self.sealed.is_empty()).then_some(self.queued)
    }

    pub(super) fn lacks_changes(&self) -> bool {
        self.gap.max(self.left_out) > self.saved
    }

    /// True if a further write could be lost although it is older than `everysec` allows.
    pub(super) fn is_behind(&self) -> bool {
        self.is_late || self.has_gap() || self.queued >= slowing_from(limit())
    }

    pub(super) fn status(&self) -> LogStatus {
        let Buffer { size, base_size, queued, late_syncs, .. } = *self;
        LogStatus {
            size,
            base_size,
            queued,
            late_syncs,
            is_behind: self.is_behind(),
            error: self.problem().map(str::to_owned),
        }
    }

    fn has_gap(&self) -> bool {
        self.gap > self.saved
    }

    fn may_commit(&self) -> bool {
        self.incomplete.is_empty() || self.open.as_ref().is_some_and(|frame| frame.commits)
    }

    fn seal(&mut self) {
        let commits = self.may_commit();
        if let Some(open) = self.open.as_mut().filter(|frame| !frame.is_empty()) {
            // The next frame is probably as long as this one.
            let tail = Vec::with_capacity(open.tail.len().min(WRITE_BYTES));
            let frame = std::mem::replace(open, Frame { tail, ..Frame::new(open.segment, open.follows_gap) });
            self.sealed.push_back(Frame { commits, ..frame });
        }
    }
}

impl Frame {
    fn new(segment: u64, follows_gap: bool) -> Frame {
        Frame { segment, follows_gap, parts: Vec::new(), tail: Vec::new(), commits: false }
    }

    pub(super) fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum::<usize>() + self.tail.len()
    }

    fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.tail.is_empty()
    }

    /// The tail stays small, so that growing it copies little and wastes little.
    fn push(&mut self, records: &mut Vec<u8>, large: Option<Bytes>) {
        if self.tail.len() + records.len() > WRITE_BYTES || large.is_some() {
            self.end_tail();
        }
        if records.len() > WRITE_BYTES {
            std::mem::swap(&mut self.tail, records);
        } else {
            self.tail.extend_from_slice(records);
        }
        if let Some(large) = large {
            self.end_tail();
            self.parts.push(large);
        }
    }

    fn end_tail(&mut self) {
        if !self.tail.is_empty() {
            self.parts.push(std::mem::take(&mut self.tail).into_boxed_slice().into());
        }
    }
}

/// An append that finds more bytes in the buffer begins a gap.
fn limit() -> usize {
    budget::QUEUE.up_to(MOST_LIMIT).max(LEAST_LIMIT)
}

/// From so many bytes on, writers wait for the disk, so that they don't reach the limit.
fn slowing_from(limit: usize) -> usize {
    limit / 4 * 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::memory::weighing::{ITEM_SIZES, assert_counts_real_bytes};

    fn running() -> Buffer {
        let mut buffer = Buffer::new();
        buffer.resume(Some(1), SlotSet::new(), (0, 0));
        buffer
    }

    fn append(buffer: &mut Buffer, bytes: usize, is_own: bool) -> LogTicket {
        buffer.append(&mut vec![0; bytes], None, is_own);
        buffer.ticket(!is_own)
    }

    /// Returns for each frame whether it is a commit point.
    fn sync(buffer: &mut Buffer) -> Vec<bool> {
        let NextWrite { frames, commits_through } = buffer.take();
        buffer.note_written(frames.iter().map(Frame::len).sum(), 0, commits_through);
        frames.iter().map(|frame| frame.commits).collect()
    }

    #[test]
    fn records_count_their_real_bytes() {
        for size in ITEM_SIZES {
            let mut buffer = running();
            assert_counts_real_bytes(size, |item| {
                buffer.append(&mut item.to_vec(), None, true);
                buffer.status().queued
            });
        }
    }

    #[test]
    fn a_write_is_durable_after_the_next_sync() {
        let mut buffer = running();
        let first = append(&mut buffer, 10, true);
        assert!(!buffer.is_durable(first));
        sync(&mut buffer);
        let second = append(&mut buffer, 10, true);
        assert!(buffer.is_durable(first) && !buffer.is_durable(second));
    }

    #[test]
    fn the_next_sync_expects_the_clients_of_the_last_one_and_those_that_have_waited() {
        let mut buffer = running();
        let request = |buffer: &mut Buffer| {
            let ticket = append(buffer, 10, true);
            buffer.request_fsync(ticket);
            buffer.expects_requests()
        };
        assert_eq!([request(&mut buffer), request(&mut buffer)], [false, false]);
        let NextWrite { commits_through, .. } = buffer.take();
        request(&mut buffer);
        buffer.note_written(20, 0, commits_through);
        assert_eq!([request(&mut buffer), request(&mut buffer)], [true, false]);
    }

    #[test]
    fn behind_a_gap_nothing_is_durable_until_a_snapshot_is_on_disk() {
        let mut buffer = running();
        append(&mut buffer, MOST_LIMIT + 1, true);
        assert!(buffer.is_behind() && !buffer.lacks_changes(), "one large write fits");
        let dropped = append(&mut buffer, 10, true);
        let rotation = buffer.rotate();
        sync(&mut buffer);
        let later = append(&mut buffer, 10, true);
        sync(&mut buffer);
        assert!(buffer.is_behind() && !buffer.is_durable(dropped) && !buffer.is_durable(later));
        buffer.note_snapshot(rotation, (0, 0));
        assert!(!buffer.is_behind() && buffer.is_durable(dropped) && buffer.is_durable(later));
    }

    #[test]
    fn a_replica_that_waits_for_a_snapshot_delays_own_writes_only_after_its_promotion() {
        let mut buffer = running();
        buffer.leave_out();
        let (replicated, own) = (append(&mut buffer, 10, false), append(&mut buffer, 10, true));
        sync(&mut buffer);
        assert!(buffer.is_durable(own) && !buffer.is_durable(replicated) && buffer.lacks_changes());
        buffer.note_promotion();
        assert!(!buffer.is_durable(own));
    }

    #[test]
    fn an_incomplete_replica_has_no_commit_point() {
        let mut buffer = running();
        buffer.set_incomplete(7, true);
        let ticket = append(&mut buffer, 10, false);
        buffer.request_fsync(ticket);
        assert_eq!(sync(&mut buffer), [false]);
        assert!(!buffer.is_durable(ticket) && !buffer.is_sync_awaited());
        assert!(buffer.set_incomplete(7, false) && buffer.is_sync_awaited());
        sync(&mut buffer);
        assert!(buffer.is_durable(ticket));
    }
}
