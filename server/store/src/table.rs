//! The index: linear hashing with buckets of one cache line.
//!
//! Linear hashing (W. Litwin, "Linear Hashing: A New Tool for File and Table Addressing", VLDB
//! 1980) grows and shrinks by one bucket at a time, so there is never a pause for rehashing. It
//! addresses buckets by the low bits of the hash. So each bucket covers one interval of
//! *bit-reversed* hashes, and a scan walks these intervals in order. Splitting a bucket cuts its
//! interval in two, and merging joins two intervals. Neither moves a record across the position of
//! a scan. This gives the guarantee that SCAN needs: a record that exists from the start of a scan
//! to its end is visited at least once.

mod bucket;
mod buckets;

use std::num::NonZero;

use bucket::Bucket;
use buckets::{Buckets, address};

use crate::collection::Keeping;
use crate::compaction::Visit;
use crate::prefetch::fetch_line;
use crate::random::Random;

/// Bits of a scan's position in one table: enough for 2^29 buckets, which take 32 GiB. A client's
/// cursor has at most 53 bits, because some clients store it as an IEEE 754 double, as JavaScript
/// does. The other 24 bits are for the caller, for example for the slot whose table is scanned.
pub const CURSOR_BITS: u32 = 29;

/// When the whole table has more records than this for every two buckets (6.5 per bucket), it
/// splits one bucket. A high limit saves memory, although buckets that have not been split yet
/// often overflow. With this limit, the index takes 12 to 14.5 bytes per record. No other limit
/// between 6 and 7 records per bucket is better for all sizes.
const SPLIT_ABOVE_FOR_TWO: usize = 13;
/// When the whole table has fewer records per bucket than this, it merges two buckets. This limit
/// is far below the one for splitting. Otherwise a table near both limits would split and merge
/// buckets by turns, whenever one record is added and removed.
const MERGE_BELOW: usize = 4;

/// The usual bytes of the index for each record. Totals count this number, because the real one
/// depends on the order of the insertions.
pub(crate) const INDEX_BYTES: usize = 14;

/// [`Table::random`] picks all records equally often if no chain (a bucket with its overflow
/// buckets) has more records than this. Even chains that have not been split yet have at most 13
/// records on average, so hardly any chain is longer.
const LONG_CHAIN: usize = 24;

/// An iteration prefetches the records of the bucket that is this far ahead, about 13 records.
const BUCKETS_AHEAD: usize = 2;

/// A set of records that are found by hash. `R` has 8 bytes: a pointer, an index or a number. The
/// caller defines equality and hashes, and must give a record the same hash each time.
pub(crate) struct Table<R> {
    buckets: Buckets<R>,
    len: u32,
    /// The number of overflow buckets. No hash addresses them: a full bucket links to them.
    overflow: u32,
}

/// The position of a record. It is valid until the table changes. After that, it may lead to
/// another record or to none, or its use may panic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordPlace {
    bucket: u32,
    /// The number of links to follow from `bucket`.
    depth: u32,
    /// The record's place in the bucket to which the links lead.
    index: u32,
}

impl<R: Send + 'static> Table<R> {
    pub(crate) const fn new() -> Self {
        Table { buckets: Buckets::new(), len: 0, overflow: 0 }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Allocated bytes of the index, without the records' own memory.
    pub(crate) fn allocated(&self) -> usize {
        self.buckets.allocated() + self.overflow as usize * size_of::<Bucket<R>>()
    }

    #[inline]
    pub(crate) fn find(&self, hash: u64, mut equal: impl FnMut(&R) -> bool) -> Option<RecordPlace> {
        let (number, first) = self.buckets.addressed(hash)?;
        (0..).zip(chain(first)).find_map(|(depth, bucket)| {
            let index = bucket.find(tag(hash), &mut equal)?;
            Some(RecordPlace { bucket: number as u32, depth, index: index as u32 })
        })
    }

    /// The record for which `equal` returns true. For a caller that does not need the record's
    /// place, this is faster than [`Self::find`] and [`Self::at_mut`].
    #[inline]
    pub(crate) fn get_mut(&mut self, hash: u64, mut equal: impl FnMut(&R) -> bool) -> Option<&mut R> {
        let mut bucket = self.buckets.addressed_mut(hash)?;
        loop {
            // This repeats the code of `Bucket::find`, so that the compiler can inline `equal`.
            let found = bucket.candidates(tag(hash)).find(|(_, record)| equal(record)).map(|(index, _)| index);
            match found {
                Some(index) => return bucket.record_mut(index),
                None => bucket = bucket.link_mut()?,
            }
        }
    }

    /// First step of a lookup: prefetches the first cache line that it will read. `None` if the
    /// table is empty.
    #[inline(always)]
    pub(crate) fn prefetch(&self, hash: u64) -> Option<PrefetchedBucket<'_, R>> {
        let (_, bucket) = self.buckets.addressed(hash)?;
        fetch_line(bucket);
        Some(PrefetchedBucket { bucket, tag: tag(hash) })
    }

    #[inline]
    pub(crate) fn at(&self, place: RecordPlace) -> Option<&R> {
        let mut bucket = self.buckets.get(place.bucket as usize);
        for _ in 0..place.depth {
            bucket = bucket.link()?;
        }
        bucket.record(place.index as usize)
    }

    #[inline(always)]
    pub(crate) fn at_mut(&mut self, place: RecordPlace) -> Option<&mut R> {
        let mut bucket = self.buckets.get_mut(place.bucket as usize);
        for _ in 0..place.depth {
            bucket = bucket.link_mut()?;
        }
        bucket.record_mut(place.index as usize)
    }

    /// Adds a record, which must not be in the table yet. `rehash` must return the hash of a record
    /// in the table.
    pub(crate) fn insert(&mut self, hash: u64, record: R, rehash: impl Fn(&R) -> u64) {
        if self.len() * 2 >= self.buckets.len() * SPLIT_ABOVE_FOR_TWO {
            self.split(rehash);
        }
        let bucket = self.bucket_of(hash);
        self.overflow += self.buckets.get_mut(bucket).push(tag(hash), record);
        self.len = self.len.checked_add(1).expect("a table has fewer than 2^32 records");
    }

    pub(crate) fn remove(&mut self, place: RecordPlace) -> Option<R> {
        let record = self.take_from_chain(place)?;
        self.len -= 1;
        let buckets = self.buckets.len();
        if self.len == 0 || (buckets > 1 && self.len() < buckets * MERGE_BELOW) {
            self.merge();
        }
        Some(record)
    }

    /// Visits the records of one bucket. Returns the cursor for the next call, or 0 when the scan
    /// is done. A scan starts at 0.
    pub(crate) fn scan(&self, cursor: u64, visit: impl FnMut(&R)) -> u64 {
        let Some((bucket, next)) = self.scanned(cursor) else { return 0 };
        chain(self.buckets.get(bucket)).flat_map(Bucket::records).for_each(visit);
        next
    }

    /// As [`Self::scan`], to change the records.
    pub(crate) fn scan_mut(&mut self, cursor: u64, mut visit: impl FnMut(&mut R)) -> u64 {
        let Some((bucket, next)) = self.scanned(cursor) else { return 0 };
        let mut in_chain = Some(self.buckets.get_mut(bucket));
        while let Some(bucket) = in_chain {
            bucket.for_each_mut(&mut visit);
            in_chain = bucket.link_mut();
        }
        next
    }

    /// As [`Self::scan`], but only prefetches the first cache line that a visit will read.
    pub(crate) fn prefetch_scan(&self, cursor: u64) -> u64 {
        let Some((bucket, next)) = self.scanned(cursor) else { return 0 };
        fetch_line(self.buckets.get(bucket));
        next
    }

    /// Visits one bucket as [`Self::scan`] does, and moves the bucket's memory blocks if the
    /// compaction has chosen them. `compact` must move the memory blocks of a record in the same
    /// way.
    pub(crate) fn compact(
        &mut self,
        cursor: u64,
        visit: &mut Visit<'_>,
        mut compact: impl FnMut(&mut R, &mut Visit<'_>),
    ) -> u64 {
        let Some((bucket, next)) = self.scanned(cursor) else { return 0 };
        self.buckets.compact_segment_that_begins_with(bucket, visit);
        let mut in_chain = Some(self.buckets.get_mut(bucket));
        while let Some(bucket) = in_chain {
            bucket.for_each_mut(|record| compact(record, visit));
            bucket.compact_link(visit);
            in_chain = bucket.link_mut();
        }
        next
    }

    /// The bucket at the position of a scan, and the next position. `None` if there are no buckets.
    fn scanned(&self, cursor: u64) -> Option<(usize, u64)> {
        if self.buckets.len() == 0 {
            return None;
        }
        let reversed = cursor << (64 - CURSOR_BITS);
        let bucket = self.bucket_of(reversed.reverse_bits());
        // The next interval begins where this bucket's interval ends. A bucket of depth `d` has an
        // interval of 2^(64 - d) hashes.
        let interval = 64 - self.depth_of(bucket);
        let next = reversed.checked_shr(interval).unwrap_or(0) + 1;
        Some((bucket, next.checked_shl(interval).unwrap_or(0) >> (64 - CURSOR_BITS)))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &R> {
        (0..self.buckets.len()).flat_map(|bucket| chain(self.buckets.get(bucket)).flat_map(Bucket::records))
    }

    /// As [`Self::iter`]. Calls `prefetch` for most records a little before their turn.
    pub(crate) fn iter_prefetching(&self, prefetch: impl Fn(&R)) -> impl Iterator<Item = &R> {
        let later = |bucket| (bucket < self.buckets.len()).then(|| self.buckets.get(bucket));
        (0..self.buckets.len()).flat_map(move |bucket| {
            if let Some(overflow) = later(bucket + 2 * BUCKETS_AHEAD).and_then(Bucket::link) {
                fetch_line(overflow);
            }
            for linked in std::iter::successors(later(bucket + BUCKETS_AHEAD), |bucket| bucket.link()) {
                linked.records().for_each(&prefetch);
            }
            chain(self.buckets.get(bucket)).flat_map(Bucket::records)
        })
    }

    /// A table with the result of `copy` in the place of each record. It must have the same hash.
    pub(crate) fn map(&self, copy: impl Fn(&R) -> R) -> Table<R> {
        Table { buckets: self.buckets.map(&copy), len: self.len, overflow: self.overflow }
    }

    /// A table that takes over the records, while `self` can still be read.
    ///
    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`]: `self` ends with [`Self::forget_records`].
    /// The caller drops the new table and its records through `keeping`.
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> Table<R> {
        // SAFETY: the caller's promise.
        Table { buckets: unsafe { self.buckets.branch(keeping) }, len: self.len, overflow: self.overflow }
    }

    /// Empties a table that has a [branch](Self::branch).
    pub(crate) fn forget_records(&mut self) {
        std::mem::replace(self, Table::new()).buckets.forget();
    }

    /// Removes all records and returns them.
    pub(crate) fn into_records(mut self) -> Vec<R> {
        let mut records = Vec::with_capacity(self.len());
        while let Some(mut bucket) = self.buckets.pop() {
            loop {
                records.extend(std::iter::from_fn(|| bucket.take_any().map(|(_, record)| record)));
                match bucket.unlink() {
                    Some(next) => bucket = *next,
                    None => break,
                }
            }
        }
        records
    }

    /// A random record. `draw` must be 64 random bits. All records are equally likely, except that
    /// records in chains longer than [`LONG_CHAIN`] are slightly less likely.
    pub(crate) fn random(&self, draw: u64) -> Option<&R> {
        if self.len == 0 {
            return None;
        }
        let mut random = Random::new(draw);
        let places = self.len().min(LONG_CHAIN);
        // Picks a bucket and a position in its chain, until there is a record at this position. So
        // the probability of a chain is proportional to its length.
        loop {
            let first = self.buckets.get(random.next() as usize % self.buckets.len());
            let records = chain(first).map(Bucket::len).sum::<usize>();
            let pick = random.next() as usize % places.max(records);
            if let Some(record) = chain(first).flat_map(Bucket::records).nth(pick) {
                return Some(record);
            }
        }
    }

    /// The number of the bucket that a hash addresses. There must be at least one bucket.
    fn bucket_of(&self, hash: u64) -> usize {
        NonZero::new(self.buckets.len()).map_or(0, |buckets| address(hash, buckets))
    }

    /// The number of hash bits that all records of the bucket have in common.
    fn depth_of(&self, bucket: usize) -> u32 {
        let level = self.buckets.len().ilog2();
        let round = 1 << level;
        let split = bucket >= round || bucket + round < self.buckets.len();
        level + u32::from(split)
    }

    /// Splits a bucket: adds a new bucket at the end, and moves about half of the old bucket's
    /// records to it.
    fn split(&mut self, rehash: impl Fn(&R) -> u64) {
        let added = self.buckets.len();
        self.buckets.push();
        if added == 0 {
            return;
        }
        let source = added - (1 << added.ilog2());
        let old = std::mem::replace(self.buckets.get_mut(source), Bucket::new());
        self.distribute(old, |table, record| table.bucket_of(rehash(record)));
    }

    /// Removes the last bucket, and moves its records back to the bucket from which it was split.
    fn merge(&mut self) {
        let Some(last) = self.buckets.pop() else {
            return;
        };
        let removed = self.buckets.len();
        if removed > 0 {
            let target = removed - (1 << removed.ilog2());
            self.distribute(last, |_, _| target);
        }
    }

    /// Moves each record of a chain to the bucket that `place` returns for it. The chain must have
    /// been removed from the table before.
    fn distribute(&mut self, chain: Bucket<R>, place: impl Fn(&Self, &R) -> usize) {
        let mut next = Some(Box::new(chain));
        let mut removed = 0;
        while let Some(mut bucket) = next {
            while let Some((tag, record)) = bucket.take_any() {
                let target = place(self, &record);
                self.overflow += self.buckets.get_mut(target).push(tag, record);
            }
            next = bucket.unlink();
            removed += u32::from(next.is_some());
        }
        self.overflow -= removed;
    }

    /// Removes a record, and fills the gap with a record from the end of the chain. So chains are
    /// as short as possible, and no bucket but the first is ever empty.
    fn take_from_chain(&mut self, place: RecordPlace) -> Option<R> {
        let first = self.buckets.get_mut(place.bucket as usize);
        let mut bucket = &mut *first;
        for _ in 0..place.depth {
            bucket = bucket.link_mut()?;
        }
        let (_, record) = bucket.take(place.index as usize)?;
        if let Some(tail) = first.shorten() {
            self.overflow -= u32::from(tail.freed);
            if let Some((tag, moved)) = tail.record {
                self.overflow += first.push(tag, moved);
            }
        }
        Some(record)
    }
}

/// A lookup whose first bucket is being prefetched.
pub(crate) struct PrefetchedBucket<'t, R> {
    bucket: &'t Bucket<R>,
    tag: u8,
}

impl<R> PrefetchedBucket<'_, R> {
    /// The lookup in the next bucket of the chain, if there is one.
    #[inline]
    pub(crate) fn overflow(&self) -> Option<Self> {
        Some(PrefetchedBucket { bucket: self.bucket.link()?, tag: self.tag })
    }

    /// In the first bucket, visits the records with the wanted record's [`tag`], and returns true.
    /// If there are none, prefetches the next bucket of the chain, and returns false.
    #[inline]
    pub(crate) fn visit_likely(&self, mut visit: impl FnMut(&R)) -> bool {
        let mut any = false;
        for (_, record) in self.bucket.candidates(self.tag) {
            any = true;
            visit(record);
        }
        if !any {
            self.bucket.link().into_iter().for_each(|next| fetch_line(next));
        }
        any
    }
}

/// The position at which a scan passes a record. A scan whose cursor is higher has visited it.
pub(crate) fn scan_position(hash: u64) -> u64 {
    hash.reverse_bits() >> (64 - CURSOR_BITS)
}

/// The part of the hash that a bucket stores beside each record. It comes from the highest bits,
/// which no table is large enough to use for addresses.
#[inline]
fn tag(hash: u64) -> u8 {
    (hash >> 56) as u8
}

fn chain<R>(first: &Bucket<R>) -> impl Iterator<Item = &Bucket<R>> {
    std::iter::successors(Some(first), |bucket| bucket.link())
}

#[cfg(test)]
mod tests;
