//! A bucket of the table: one cache line with up to seven records and their tags.

use std::mem::{ManuallyDrop, size_of};

use crate::compaction::Visit;

/// Maximum number of records in a bucket. If a bucket has a link to another one, the link takes the
/// last place.
pub(super) const BUCKET_RECORDS: usize = 7;
const LINK_PLACE: usize = BUCKET_RECORDS - 1;
/// The bit of `occupied` that is set if the last place has a link.
const LINKED: u8 = 1 << 7;

/// Seven places of 8 bytes, a tag byte for each, and a byte that says which places are occupied.
/// Further records are in linked buckets. A bucket and all buckets that are linked behind it are a
/// *chain*.
#[repr(C, align(64))]
pub(super) struct Bucket<R> {
    places: [PlaceContent<R>; BUCKET_RECORDS],
    /// Eight bits of each record's hash. A lookup compares its key only with records that have a
    /// matching tag. So it does not read the memory to which the other records point.
    tags: [u8; BUCKET_RECORDS],
    /// Bit `i` is set if place `i` has a record. The highest bit is [`LINKED`]. This byte is next
    /// to the tags, so that one access reads both.
    occupied: u8,
}

/// The result of shortening a chain.
pub(super) struct Tail<R> {
    /// The removed record with its tag. `None` if the last bucket was already empty.
    pub(super) record: Option<(u8, R)>,
    /// True if the last bucket has been freed.
    pub(super) freed: bool,
}

/// The 8 bytes of one place. `Bucket::occupied` says which of the three fields is valid.
union PlaceContent<R> {
    vacant: (),
    record: ManuallyDrop<R>,
    link: ManuallyDrop<Box<Bucket<R>>>,
}

impl<R> Bucket<R> {
    const FITS_A_CACHE_LINE: () = assert!(size_of::<R>() == 8 && size_of::<Bucket<R>>() == 64);

    pub(super) fn new() -> Self {
        let () = Self::FITS_A_CACHE_LINE;
        Bucket {
            places: [const { PlaceContent { vacant: () } }; BUCKET_RECORDS],
            tags: [0; BUCKET_RECORDS],
            occupied: 0,
        }
    }

    #[inline]
    pub(super) fn record(&self, place: usize) -> Option<&R> {
        if self.records_mask() & (1 << place) == 0 {
            return None;
        }
        // SAFETY: the place's bit is set, so the place holds a record. A link sets another bit,
        // `LINKED`.
        Some(unsafe { &self.places[place].record })
    }

    #[inline]
    pub(super) fn record_mut(&mut self, place: usize) -> Option<&mut R> {
        if self.records_mask() & (1 << place) == 0 {
            return None;
        }
        // SAFETY: as in `record`.
        Some(unsafe { &mut self.places[place].record })
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &R> {
        ones(self.records_mask()).filter_map(|place| self.record(place))
    }

    /// Visits the records of this bucket, but not those of linked buckets.
    pub(super) fn for_each_mut(&mut self, mut visit: impl FnMut(&mut R)) {
        for place in ones(self.records_mask()) {
            // SAFETY: as in `record`.
            visit(unsafe { &mut self.places[place].record });
        }
    }

    /// A chain with the result of `copy` in the place of each record.
    pub(super) fn map(&self, copy: &impl Fn(&R) -> R) -> Bucket<R> {
        let map_one = |from: &Bucket<R>| {
            let mut to = Bucket::new();
            for (place, record) in ones(from.records_mask()).zip(from.records()) {
                to.put(place, from.tags[place], copy(record));
            }
            to
        };
        let mut first = map_one(self);
        let (mut from, mut to) = (self, &mut first);
        while let Some(next) = from.link() {
            to.set_link(Box::new(map_one(next)));
            (from, to) = (next, to.link_mut().expect("the bucket has just been linked"));
        }
        first
    }

    /// Empties the chain's buckets without dropping their records.
    pub(super) fn forget_records(&mut self) {
        let mut in_chain = Some(self);
        while let Some(bucket) = in_chain {
            bucket.occupied &= LINKED;
            in_chain = bucket.link_mut();
        }
    }

    /// The number of records in this bucket, without those in linked buckets.
    pub(super) fn len(&self) -> usize {
        self.records_mask().count_ones() as usize
    }

    /// The next bucket of the chain.
    #[inline]
    pub(super) fn link(&self) -> Option<&Bucket<R>> {
        if self.occupied & LINKED == 0 {
            return None;
        }
        // SAFETY: `LINKED` says that the last place holds a link.
        Some(unsafe { &self.places[LINK_PLACE].link })
    }

    #[inline]
    pub(super) fn link_mut(&mut self) -> Option<&mut Bucket<R>> {
        if self.occupied & LINKED == 0 {
            return None;
        }
        // SAFETY: as in `link`.
        Some(unsafe { &mut self.places[LINK_PLACE].link })
    }

    /// The records with this tag, and their places. Their hashes may differ, because a tag is only
    /// a part of the hash.
    #[inline]
    pub(super) fn candidates(&self, tag: u8) -> impl Iterator<Item = (usize, &R)> {
        // SAFETY: only places that hold records have their bit set.
        ones(self.tagged(tag)).map(|place| (place, unsafe { &*self.places.get_unchecked(place).record }))
    }

    /// The place of the record with this tag for which `equal` returns true.
    #[inline]
    pub(super) fn find(&self, tag: u8, mut equal: impl FnMut(&R) -> bool) -> Option<usize> {
        self.candidates(tag).find(|(_, record)| equal(record)).map(|(place, _)| place)
    }

    /// One bit for each place that has a record with this tag.
    #[inline]
    fn tagged(&self, tag: u8) -> u8 {
        let [a, b, c, d, e, f, g] = self.tags;
        let tags = u64::from_le_bytes([a, b, c, d, e, f, g, self.occupied]);
        equal_bytes(tags, tag) & self.records_mask()
    }

    /// Adds a record to a free place in the chain that begins with this bucket. If no place is
    /// free, the chain grows. Returns the number of buckets that were added.
    pub(super) fn push(&mut self, tag: u8, record: R) -> u32 {
        let mut bucket = self;
        let mut added = 0;
        loop {
            if let Some(place) = bucket.free_place() {
                bucket.put(place, tag, record);
                return added;
            }
            if bucket.occupied & LINKED == 0 {
                bucket.grow_link();
                added += 1;
            }
            bucket = bucket.link_mut().expect("a full bucket has just been linked");
        }
    }

    /// Removes the record at a place of this bucket. Linked buckets do not change.
    pub(super) fn take(&mut self, place: usize) -> Option<(u8, R)> {
        if self.records_mask() & (1 << place) == 0 {
            return None;
        }
        self.occupied &= !(1 << place);
        // SAFETY: the place had a record. Its bit is now clear, so the record is not taken again.
        Some((self.tags[place], unsafe { ManuallyDrop::take(&mut self.places[place].record) }))
    }

    /// Removes any record from this bucket. Linked buckets do not change.
    pub(super) fn take_any(&mut self) -> Option<(u8, R)> {
        let place = ones(self.records_mask()).next()?;
        self.take(place)
    }

    /// Removes the link to the next bucket, and returns that bucket.
    pub(super) fn unlink(&mut self) -> Option<Box<Bucket<R>>> {
        if self.occupied & LINKED == 0 {
            return None;
        }
        self.occupied &= !LINKED;
        // SAFETY: the last place had a link. `LINKED` is now clear, so the link is not taken again.
        Some(unsafe { ManuallyDrop::take(&mut self.places[LINK_PLACE].link) })
    }

    /// Removes a record from the last bucket of the chain, and frees that bucket if it is then
    /// empty. `None` if no bucket is linked to this one.
    pub(super) fn shorten(&mut self) -> Option<Tail<R>> {
        let mut parent = self;
        while parent.link()?.link().is_some() {
            parent = parent.link_mut()?;
        }
        let mut last = parent.unlink()?;
        let record = last.take_any();
        let freed = last.len() == 0;
        if !freed {
            parent.set_link(last);
        }
        Some(Tail { record, freed })
    }

    fn set_link(&mut self, next: Box<Bucket<R>>) {
        debug_assert!(self.occupied & (LINKED | 1 << LINK_PLACE) == 0, "the last place must be free for a link");
        self.places[LINK_PLACE].link = ManuallyDrop::new(next);
        self.occupied |= LINKED;
    }

    /// Moves the next bucket of the chain to a new memory block, if the compaction has chosen its
    /// present block.
    pub(super) fn compact_link(&mut self, visit: &mut Visit<'_>) {
        let must_move = |next: &Bucket<R>| visit.must_move(std::ptr::from_ref(next).cast(), size_of::<Bucket<R>>());
        if self.link().is_some_and(must_move)
            && let Some(next) = self.unlink()
        {
            self.set_link(Box::new(*next));
        }
    }

    /// Moves the record in the last place to a new bucket. The link to that bucket then takes the
    /// last place.
    fn grow_link(&mut self) {
        let mut next = Box::new(Bucket::new());
        if let Some((tag, record)) = self.take(LINK_PLACE) {
            next.put(0, tag, record);
        }
        self.set_link(next);
    }

    fn free_place(&self) -> Option<usize> {
        let capacity = if self.occupied & LINKED == 0 { BUCKET_RECORDS } else { LINK_PLACE };
        let place = self.records_mask().trailing_ones() as usize;
        (place < capacity).then_some(place)
    }

    fn put(&mut self, place: usize, tag: u8, record: R) {
        debug_assert!(self.occupied & (1 << place) == 0);
        self.places[place].record = ManuallyDrop::new(record);
        self.tags[place] = tag;
        self.occupied |= 1 << place;
    }

    /// One bit for each place that has a record.
    fn records_mask(&self) -> u8 {
        self.occupied & !LINKED
    }
}

impl<R> Drop for Bucket<R> {
    fn drop(&mut self) {
        while self.take_any().is_some() {}
        // A loop, because recursion could overflow the stack: records with equal hashes can make a
        // long chain.
        let mut next = self.unlink();
        while let Some(mut bucket) = next {
            next = bucket.unlink();
        }
    }
}

/// Bit `i` of the result is set exactly if byte `i` of `word` equals `byte`.
#[inline]
fn equal_bytes(word: u64, byte: u8) -> u8 {
    #[cfg(target_arch = "x86_64")]
    {
        equal_bytes_by_vector(word, byte)
    }
    #[cfg(not(target_arch = "x86_64"))]
    {
        equal_bytes_by_word(word, byte)
    }
}

/// [`equal_bytes`] by SSE2 instructions, which every x86-64 processor has.
#[cfg(target_arch = "x86_64")]
#[inline]
fn equal_bytes_by_vector(word: u64, byte: u8) -> u8 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_cvtsi64_si128, _mm_movemask_epi8};
    // SAFETY: SSE2 is a part of x86-64.
    let equal = unsafe {
        let (bytes, wanted) = (_mm_cvtsi64_si128(word as i64), _mm_cvtsi64_si128(repeated(byte) as i64));
        _mm_movemask_epi8(_mm_cmpeq_epi8(bytes, wanted))
    };
    // The upper 8 bytes of both vectors are zero, so they count as equal. The cast drops their
    // bits.
    equal as u8
}

#[cfg(any(test, not(target_arch = "x86_64")))]
#[inline]
fn equal_bytes_by_word(word: u64, byte: u8) -> u8 {
    const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    // Gathers the lowest bit of each byte in the topmost byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let difference = word ^ repeated(byte);
    let zero_bytes = !(((difference & LOW_BITS) + LOW_BITS) | difference | LOW_BITS);
    ((zero_bytes >> 7).wrapping_mul(GATHER) >> 56) as u8
}

/// The byte, repeated eight times.
#[inline]
fn repeated(byte: u8) -> u64 {
    u64::from(byte) * 0x0101_0101_0101_0101
}

#[inline]
fn ones(mut mask: u8) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        (mask != 0).then(|| {
            let place = mask.trailing_zeros() as usize;
            mask &= mask - 1;
            place
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn equal_bytes_finds_exactly_the_equal_ones(bytes: [u8; 8], byte in 0u8..4) {
            let bytes = bytes.map(|byte| byte % 4);
            let word = u64::from_le_bytes(bytes);
            let found = equal_bytes(word, byte);
            prop_assert_eq!(found, equal_bytes_by_word(word, byte));
            for (i, other) in bytes.into_iter().enumerate() {
                prop_assert_eq!(found & (1 << i) != 0, other == byte, "byte {} of {:?}", i, bytes);
            }
        }
    }

    #[test]
    fn a_chain_returns_all_records() {
        let mut bucket = Bucket::<Box<u32>>::new();
        let added: u32 = (0..20).map(|n| bucket.push(n as u8, Box::new(n))).sum();
        assert_eq!(added, 3);
        let mut seen = Vec::new();
        let mut next = Some(&bucket);
        while let Some(bucket) = next {
            seen.extend(bucket.records().map(|record| **record));
            next = bucket.link();
        }
        seen.sort_unstable();
        assert_eq!(seen, (0..20).collect::<Vec<_>>());
    }
}
