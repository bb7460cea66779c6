//! A large sorted set: a table that finds a member by its name, and a ranking that finds it by its
//! position in the order of the scores. Both refer to the same records. A hash keeps the deadlines
//! of its fields in such a set, too.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::Range;
use std::ptr::NonNull;

use super::precedes;
use super::ranking::{Ranking, RecordRange};
use crate::allocation::allocated_size;
use crate::collection::Keeping;
use crate::compaction::Visit;
use crate::key::HashSeed;
use crate::same_bytes::same_bytes;
use crate::table::{INDEX_BYTES, Table};
use crate::varint::{decode_varint, encode_varint};

/// Compaction copies a set with at most this many members as a whole, which also moves its ranking.
const MOST_COPIED: usize = 512;

/// The usual bytes of the ranking for each member: a pointer, in a leaf that is two thirds full.
const RANKING_BYTES: usize = 12;

pub(crate) struct RankedMembers {
    /// Owns the records. Each of them is also in `ranking`.
    table: Table<Record>,
    /// In ascending order of scores. Members with the same score are in the order of their bytes.
    ranking: Ranking<RecordRef>,
    /// The allocated bytes of all records.
    bytes: usize,
    seed: HashSeed,
    keeping: Keeping,
}

impl RankedMembers {
    pub(crate) fn new(seed: HashSeed) -> Self {
        RankedMembers { table: Table::new(), ranking: Ranking::new(), bytes: 0, seed, keeping: Keeping::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.find(member).map(|record| record.score())
    }

    pub(super) fn rank(&self, member: &[u8]) -> Option<usize> {
        self.find(member).map(|record| self.rank_of(record))
    }

    /// The number of members at the start for which `precedes` returns true.
    pub(crate) fn partition_point(&self, mut precedes: impl FnMut(&[u8], f64) -> bool) -> usize {
        self.ranking.partition_point(|record| precedes(record.member(), record.score()))
    }

    /// The members with these ranks, which must exist.
    pub(crate) fn range(&self, ranks: Range<usize>) -> RankedRange<'_> {
        RankedRange(self.ranking.range(ranks))
    }

    pub(super) fn random(&self, draw: u64) -> Option<(&[u8], f64)> {
        self.table.random(draw).map(|record| (record.0.member(), record.0.score()))
    }

    pub(super) fn scan(&self, mut cursor: u64, count: usize, visit: &mut dyn FnMut(&[u8], f64)) -> u64 {
        let mut visited = 0;
        loop {
            cursor = self.table.scan(cursor, |record| {
                visited += 1;
                visit(record.0.member(), record.0.score());
            });
            if cursor == 0 || visited >= count {
                return cursor;
            }
        }
    }

    /// Sets a member's score, and returns the old one. `None` if the member is new.
    pub(crate) fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        if let Some(mut record) = self.find(member) {
            let before = record.score();
            if before != score && self.keeping.is_on() {
                self.remove(member);
                self.insert(member, score);
            } else if before != score {
                self.ranking.remove(self.rank_of(record));
                // SAFETY: the ranking no longer has the record, and nothing else reads it.
                unsafe { record.set_score(score) };
                self.rank_record(record);
            }
            return Some(before);
        }
        let (record, seed) = (Record::new(member, score), self.seed);
        self.bytes += record.0.layout().size();
        self.keeping.add_element(record.0.start);
        self.rank_record(record.0);
        self.table.insert(seed.hash(member), record, |other| seed.hash(other.0.member()));
        None
    }

    /// Removes a member, and returns its score.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let place = self.table.find(self.seed.hash(member), |record| same_bytes(record.0.member(), member))?;
        let record = self.table.at(place)?.0;
        self.ranking.remove(self.rank_of(record));
        self.bytes -= record.layout().size();
        let score = record.score();
        self.keeping.release_element(record.start, self.table.remove(place)?);
        Some(score)
    }

    /// Removes the members with these ranks, which must exist.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        for _ in ranks.clone() {
            let record = self.ranking.remove(ranks.start);
            self.bytes -= record.layout().size();
            let place = self.table.find(self.seed.hash(record.member()), |other| other.0 == record);
            self.keeping.release_element(record.start, place.and_then(|place| self.table.remove(place)));
        }
    }

    pub(crate) fn duplicate(&self) -> RankedMembers {
        let mut copy = RankedMembers::new(self.seed);
        for (member, score) in self.range(0..self.len()) {
            copy.insert(member, score);
        }
        copy
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> RankedMembers {
        // SAFETY: the caller's promise.
        let (table, ranking) = (unsafe { self.table.branch(keeping) }, self.ranking.clone());
        RankedMembers { table, ranking, bytes: self.bytes, seed: self.seed, keeping: keeping.clone() }
    }

    pub(crate) fn forget_elements(&mut self) {
        self.table.forget_records();
    }

    #[inline]
    pub(crate) fn index_bytes(&self) -> usize {
        self.len() * (INDEX_BYTES + RANKING_BYTES)
    }

    /// Allocated bytes, without those of this value.
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        self.bytes + self.index_bytes()
    }

    /// As [`crate::collection::LargeCollection::compact`].
    pub(crate) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        if cursor == 0 && self.len() <= MOST_COPIED {
            self.compact_whole(visit);
            return 0;
        }
        self.table.compact(cursor, visit, |record, visit| {
            if visit.must_move(record.0.start.as_ptr(), record.0.layout().size()) {
                let (rank, moved) = (record.0.rank_in(&self.ranking), Record::new(record.0.member(), record.0.score()));
                self.ranking.remove(rank);
                self.ranking.insert(rank, moved.0);
                self.keeping.release_element(record.0.start, std::mem::replace(record, moved));
            }
        })
    }

    fn compact_whole(&mut self, visit: &mut Visit<'_>) {
        let (mut must_move, mut cursor) = (false, 0);
        loop {
            cursor = self.table.compact(cursor, visit, |record, visit| {
                must_move |= visit.must_move(record.0.start.as_ptr(), record.0.layout().size());
            });
            if cursor == 0 {
                break;
            }
        }
        if must_move {
            *self = self.duplicate();
        }
    }

    fn find(&self, member: &[u8]) -> Option<RecordRef> {
        let place = self.table.find(self.seed.hash(member), |record| same_bytes(record.0.member(), member))?;
        self.table.at(place).map(|record| record.0)
    }

    fn rank_of(&self, record: RecordRef) -> usize {
        record.rank_in(&self.ranking)
    }

    fn rank_record(&mut self, record: RecordRef) {
        self.ranking.insert(self.rank_of(record), record);
    }
}

impl Drop for RankedMembers {
    fn drop(&mut self) {
        self.keeping.release(std::mem::replace(&mut self.table, Table::new()));
    }
}

/// Iterates over members with their scores, from either end.
#[derive(Clone)]
pub(crate) struct RankedRange<'a>(RecordRange<'a, RecordRef>);

impl<'a> Iterator for RankedRange<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|record| (record.member(), record.score()))
    }
}

impl DoubleEndedIterator for RankedRange<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|record| (record.member(), record.score()))
    }
}

/// A member with its score, in an allocation of its own.
struct Record(RecordRef);

/// A pointer to a record: eight bytes for the score, the member's length as a varint, and its
/// bytes. It is valid as long as the [`Record`] exists. Only [`RankedMembers`] has such pointers,
/// and it removes them from the ranking before it drops their records.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RecordRef {
    start: NonNull<u8>,
}

// SAFETY: a `RankedMembers` owns all records that it refers to.
unsafe impl Send for RecordRef {}
// SAFETY: a record changes only through a unique reference to its `RankedMembers`, and only if no
// other collection refers to it.
unsafe impl Sync for RecordRef {}

const SCORE_LEN: usize = size_of::<f64>();

impl Record {
    fn new(member: &[u8], score: f64) -> Self {
        let (head, head_len) = encode_varint(u32::try_from(member.len()).expect("a member is far shorter than 4 GiB"));
        let layout = layout_for(SCORE_LEN + head_len + member.len());
        // SAFETY: the layout has room for the score, so its size is not zero.
        let start = NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout));
        let mut at = start;
        for part in [&score.to_le_bytes()[..], &head[..head_len], member] {
            // SAFETY: the allocation has room for all the parts, one after the other.
            unsafe {
                at.copy_from_nonoverlapping(NonNull::from(part).cast(), part.len());
                at = at.add(part.len());
            }
        }
        Record(RecordRef { start })
    }
}

impl RecordRef {
    #[inline]
    fn rank_in(self, ranking: &Ranking<RecordRef>) -> usize {
        let (member, score) = (self.member(), self.score());
        ranking.partition_point(|other| precedes((other.member(), other.score()), (member, score)))
    }

    #[inline]
    fn score(&self) -> f64 {
        // SAFETY: a record begins with its score. Byte arrays need no alignment.
        f64::from_le_bytes(unsafe { self.start.cast().read() })
    }

    /// # Safety
    /// No other reference to the record may be in use.
    unsafe fn set_score(&mut self, score: f64) {
        // SAFETY: a record begins with its score; the rest is the caller's promise.
        unsafe { self.start.cast().write(score.to_le_bytes()) };
    }

    #[inline]
    fn member(&self) -> &[u8] {
        let (len, head_len) = self.lengths();
        // SAFETY: `Record::new` has written this many bytes there.
        unsafe { std::slice::from_raw_parts(self.start.add(SCORE_LEN + head_len).as_ptr(), len) }
    }

    fn layout(&self) -> Layout {
        let (len, head_len) = self.lengths();
        layout_for(SCORE_LEN + head_len + len)
    }

    /// The member's length, and the bytes that this length takes.
    #[inline]
    fn lengths(&self) -> (usize, usize) {
        // SAFETY: the varint ends before the member, and is decoded up to its end only.
        let (len, head_len) = decode_varint(|at| unsafe { self.start.add(SCORE_LEN + at).read() });
        (len as usize, head_len)
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let layout = self.0.layout();
        // SAFETY: `start` was allocated with this layout, and nothing refers to the record any
        // more.
        unsafe { dealloc(self.0.start.as_ptr(), layout) };
    }
}

fn layout_for(len: usize) -> Layout {
    Layout::from_size_align(allocated_size(len), 1).expect("a record is far smaller than the address space")
}
