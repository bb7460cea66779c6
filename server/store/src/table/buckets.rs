//! An array of buckets that grows and shrinks without copying much at once.

use std::num::NonZero;

use super::bucket::Bucket;
use crate::allocation::allocated_size;
use crate::collection::Keeping;
use crate::compaction::Visit;

/// Maximum number of buckets in a segment, a contiguous part of the array. They take 8 KiB.
const SEGMENT: usize = 128;

/// A small array is one segment, whose allocation grows. A larger array is a list of segments, so
/// that growing copies only the last segment or the list.
pub(super) enum Buckets<R> {
    Small(Segment<R>),
    Segmented(Box<Segments<R>>),
}

/// At least two segments. All but the last are full.
pub(super) struct Segments<R> {
    list: Vec<Segment<R>>,
    /// The number of buckets in all segments.
    len: usize,
    /// In a branch, true for each segment that the original may still read.
    is_shared: Vec<bool>,
    keeping: Keeping,
}

type Segment<R> = Vec<Bucket<R>>;

/// A segment whose records belong to its copy.
struct CopiedSegment<R>(Segment<R>);

impl<R: Send + 'static> Buckets<R> {
    pub(super) const fn new() -> Self {
        Buckets::Small(Vec::new())
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Buckets::Small(segment) => segment.len(),
            Buckets::Segmented(segments) => segments.len,
        }
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> &Bucket<R> {
        match self {
            Buckets::Small(segment) => &segment[index],
            Buckets::Segmented(segments) => segments.get(index),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> &mut Bucket<R> {
        match self {
            Buckets::Small(segment) => &mut segment[index],
            Buckets::Segmented(segments) => segments.get_mut(index),
        }
    }

    /// The bucket that a hash addresses, and its number. `None` if there are no buckets.
    #[inline(always)]
    pub(super) fn addressed(&self, hash: u64) -> Option<(usize, &Bucket<R>)> {
        match self {
            Buckets::Small(segment) => {
                let number = address(hash, NonZero::new(segment.len())?);
                Some((number, &segment[number]))
            }
            Buckets::Segmented(segments) => {
                let number = address(hash, NonZero::new(segments.len)?);
                Some((number, segments.get(number)))
            }
        }
    }

    /// As [`Self::addressed`], without the number.
    #[inline]
    pub(super) fn addressed_mut(&mut self, hash: u64) -> Option<&mut Bucket<R>> {
        match self {
            Buckets::Small(segment) => {
                let number = address(hash, NonZero::new(segment.len())?);
                Some(&mut segment[number])
            }
            Buckets::Segmented(segments) => {
                let number = address(hash, NonZero::new(segments.len)?);
                Some(segments.get_mut(number))
            }
        }
    }

    /// As [`Bucket::map`], for all buckets.
    pub(super) fn map(&self, copy: &impl Fn(&R) -> R) -> Self {
        match self {
            Buckets::Small(segment) => Buckets::Small(map(segment, copy)),
            Buckets::Segmented(segments) => {
                let list = segments.list.iter().map(|segment| map(segment, copy)).collect();
                Buckets::Segmented(Box::new(Segments::new(list, segments.len)))
            }
        }
    }

    /// An array that takes over the records. It copies each segment of a large array only before
    /// that segment's first change.
    ///
    /// # Safety
    /// As for [`super::Table::branch`].
    pub(super) unsafe fn branch(&self, keeping: &Keeping) -> Self {
        let Buckets::Segmented(segments) = self else {
            // SAFETY: `self` forgets the records.
            return self.map(&|record| unsafe { std::ptr::read(record) });
        };
        // SAFETY: `self` forgets the segments, and `Segments::own` leaves them alone while it exists.
        let list = Vec::from_iter(segments.list.iter().map(|segment| unsafe { std::ptr::read(segment) }));
        let is_shared = vec![true; list.len()];
        Buckets::Segmented(Box::new(Segments { list, len: segments.len, is_shared, keeping: keeping.clone() }))
    }

    /// Drops the array, except for the memory that its [branch](Self::branch) has taken over.
    pub(super) fn forget(self) {
        match self {
            Buckets::Small(segment) => drop(CopiedSegment(segment)),
            Buckets::Segmented(segments) => segments.list.into_iter().for_each(std::mem::forget),
        }
    }

    /// Adds an empty bucket at the end.
    pub(super) fn push(&mut self) {
        match self {
            Buckets::Small(segment) if segment.len() < SEGMENT => push_to(segment),
            Buckets::Small(segment) => *self = Buckets::Segmented(Box::new(Segments::of(std::mem::take(segment)))),
            Buckets::Segmented(segments) => segments.push(),
        }
    }

    /// Removes the last bucket.
    pub(super) fn pop(&mut self) -> Option<Bucket<R>> {
        match self {
            Buckets::Small(segment) => pop_from(segment),
            Buckets::Segmented(segments) => {
                let last = segments.pop();
                if segments.list.len() == 1 {
                    *self = Buckets::Small(std::mem::take(segments.own(0)));
                }
                last
            }
        }
    }

    /// Moves the segment that begins with `bucket` to a new memory block, if the compaction has
    /// chosen its present block. Does nothing if no segment begins with `bucket`.
    pub(super) fn compact_segment_that_begins_with(&mut self, bucket: usize, visit: &mut Visit<'_>) {
        if !bucket.is_multiple_of(SEGMENT) {
            return;
        }
        let segment = match self {
            Buckets::Small(segment) => segment,
            Buckets::Segmented(segments) => segments.own(bucket / SEGMENT),
        };
        if visit.must_move(segment.as_ptr().cast(), segment_size(segment)) {
            let mut moved = Vec::with_capacity(segment.capacity());
            moved.append(segment);
            *segment = moved;
        }
    }

    pub(super) fn allocated(&self) -> usize {
        match self {
            Buckets::Small(segment) => segment_size(segment),
            Buckets::Segmented(segments) => {
                let head = allocated_size(size_of::<Segments<R>>());
                let list = allocated_size(segments.list.capacity() * size_of::<Segment<R>>());
                head + list + segments.list.iter().map(segment_size).sum::<usize>()
            }
        }
    }
}

impl<R: Send + 'static> Segments<R> {
    fn new(list: Vec<Segment<R>>, len: usize) -> Self {
        Segments { list, len, is_shared: Vec::new(), keeping: Keeping::default() }
    }

    /// A list of `first`, which must be full, and a new segment with an empty bucket.
    fn of(first: Segment<R>) -> Self {
        let mut segments = Segments::new(vec![first], SEGMENT);
        segments.push();
        segments
    }

    fn get(&self, index: usize) -> &Bucket<R> {
        &self.list[index / SEGMENT][index % SEGMENT]
    }

    fn get_mut(&mut self, index: usize) -> &mut Bucket<R> {
        &mut self.own(index / SEGMENT)[index % SEGMENT]
    }

    /// A segment that may be changed. A shared one is copied first.
    #[inline]
    fn own(&mut self, number: usize) -> &mut Segment<R> {
        if self.is_shared.get(number) == Some(&true) {
            self.end_sharing(number);
        }
        &mut self.list[number]
    }

    #[cold]
    fn end_sharing(&mut self, number: usize) {
        if !self.keeping.is_on() {
            (self.is_shared, self.keeping) = Default::default();
            return;
        }
        // SAFETY: `CopiedSegment` forgets the records.
        let copy = map(&self.list[number], &|record| unsafe { std::ptr::read(record) });
        self.keeping.release(CopiedSegment(std::mem::replace(&mut self.list[number], copy)));
        self.is_shared[number] = false;
    }

    fn push(&mut self) {
        if self.len.is_multiple_of(SEGMENT) {
            self.list.push(Vec::new());
        }
        push_to(self.own(self.len / SEGMENT));
        self.len += 1;
    }

    fn pop(&mut self) -> Option<Bucket<R>> {
        self.len -= 1;
        let last = pop_from(self.own(self.len / SEGMENT));
        if self.len.is_multiple_of(SEGMENT) {
            self.list.pop();
            if self.list.len() < self.list.capacity() / 4 {
                self.list.shrink_to(self.list.len() * 2);
            }
        }
        last
    }
}

impl<R> Drop for CopiedSegment<R> {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(Bucket::forget_records);
    }
}

/// The number of the bucket that a hash addresses: the low bits of the hash. If there is no bucket
/// with this number yet, the highest of these bits is left out.
#[inline]
pub(super) fn address(hash: u64, buckets: NonZero<usize>) -> usize {
    let mask = (2 << buckets.ilog2()) - 1;
    let number = hash as usize & mask;
    if number < buckets.get() { number } else { number & (mask >> 1) }
}

fn map<R>(segment: &Segment<R>, copy: &impl Fn(&R) -> R) -> Segment<R> {
    let mut copied = Vec::with_capacity(segment.capacity());
    copied.extend(segment.iter().map(|bucket| bucket.map(copy)));
    copied
}

fn segment_size<R>(segment: &Segment<R>) -> usize {
    array_size::<R>(segment.capacity())
}

fn push_to<R>(segment: &mut Segment<R>) {
    let room = fitting_capacity::<R>(segment.len() + 1) - segment.len();
    segment.reserve_exact(room);
    segment.push(Bucket::new());
}

fn pop_from<R>(segment: &mut Segment<R>) -> Option<Bucket<R>> {
    let last = segment.pop();
    segment.shrink_to(fitting_capacity::<R>(segment.len()));
    last
}

/// The number of buckets that fit in the allocation for `needed` buckets. It can be higher than
/// `needed`, because the allocator rounds sizes up.
fn fitting_capacity<R>(needed: usize) -> usize {
    array_size::<R>(needed) / size_of::<Bucket<R>>()
}

/// Allocated bytes of an array of buckets. The allocator aligns blocks of these sizes to a cache
/// line anyway, so the alignment of buckets costs no extra bytes.
fn array_size<R>(buckets: usize) -> usize {
    allocated_size(buckets * size_of::<Bucket<R>>())
}
