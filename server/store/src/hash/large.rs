//! A large hash: a table of fields, and the deadlines of those that expire. No method returns or
//! counts a hidden field ([`super::deadlines`]), unless its comment says so.

use super::deadlines::{ExpiredFields, FieldDeadlines};
use super::fields::FieldTable;
use crate::UnixMillis;
use crate::allocation::allocated_size;
use crate::collection::Keeping;
use crate::compaction::Visit;
use crate::key::HashSeed;
use crate::random::Random;

/// With more hidden fields than this for each visible one, a random pick needs many tries.
const SPARSE: usize = 8;

pub(crate) struct LargeHash {
    /// Includes the hidden fields.
    fields: FieldTable,
    /// `None` until a field gets a deadline. From then on the hash is *timed*, and stays so.
    deadlines: Option<Box<FieldDeadlines>>,
}

impl LargeHash {
    pub(crate) fn new(seed: HashSeed) -> Self {
        LargeHash { fields: FieldTable::new(seed), deadlines: None }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.fields.len() - self.hidden()
    }

    /// The number of hidden fields.
    #[inline]
    pub(crate) fn hidden(&self) -> usize {
        self.deadlines.as_ref().map_or(0, |deadlines| deadlines.hidden())
    }

    /// The number of fields without a deadline.
    pub(super) fn lasting_len(&self) -> usize {
        self.fields.len() - self.deadlines.as_ref().map_or(0, |deadlines| deadlines.len())
    }

    #[inline]
    pub(crate) fn is_timed(&self) -> bool {
        self.deadlines.is_some()
    }

    pub(super) fn is_sparse(&self) -> bool {
        self.hidden() > SPARSE * self.len()
    }

    #[inline]
    pub(super) fn get(&self, field: &[u8]) -> Option<&[u8]> {
        if self.is_hidden(field) { None } else { self.fields.get(field) }
    }

    /// The deadline of a field that exists.
    pub(super) fn deadline(&self, field: &[u8]) -> Option<UnixMillis> {
        self.deadlines.as_ref()?.get(field)
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<UnixMillis> {
        Some(self.deadlines.as_ref()?.at(self.hidden())?.1)
    }

    /// The earliest deadline, including those of hidden fields.
    pub(crate) fn first_deadline(&self) -> Option<UnixMillis> {
        Some(self.deadlines.as_ref()?.at(0)?.1)
    }

    /// True if all fields have expired at `now`.
    pub(crate) fn is_over(&self, now: UnixMillis) -> bool {
        let last = || self.deadlines.as_ref()?.at(self.fields.len().checked_sub(1)?);
        last().is_some_and(|(_, deadline)| deadline <= now)
    }

    pub(super) fn iter(&self) -> Box<dyn Iterator<Item = (&[u8], &[u8])> + '_> {
        if self.hidden() == 0 {
            return Box::new(self.fields.iter());
        }
        Box::new(self.fields.iter().filter(|(field, _)| !self.is_hidden(field)))
    }

    pub(super) fn random(&self, draw: u64) -> Option<(&[u8], &[u8])> {
        if self.hidden() == 0 {
            return self.fields.random(draw);
        }
        if self.len() == 0 {
            return None;
        }
        let mut random = Random::new(draw);
        std::iter::from_fn(|| self.fields.random(random.next())).find(|(field, _)| !self.is_hidden(field))
    }

    pub(super) fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(&[u8], &[u8])) -> u64 {
        if self.hidden() == 0 {
            return self.fields.scan(cursor, count, visit);
        }
        self.fields.scan(cursor, count, &mut |field, value| {
            if !self.is_hidden(field) {
                visit(field, value);
            }
        })
    }

    /// Sets a field, and removes its deadline. Returns whether the field is new.
    #[inline]
    pub(crate) fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let was_hidden = self.forget_deadline(field);
        self.fields.insert(field, value) || was_hidden
    }

    /// As [`Self::insert`], but an existing field keeps its deadline.
    pub(super) fn update(&mut self, field: &[u8], value: &[u8]) -> bool {
        if self.is_hidden(field) { self.insert(field, value) } else { self.fields.insert(field, value) }
    }

    #[inline]
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let was_hidden = self.forget_deadline(field);
        self.fields.remove(field) && !was_hidden
    }

    /// Sets the deadline of a field that exists.
    pub(super) fn set_deadline(&mut self, field: &[u8], deadline: UnixMillis, seed: HashSeed) {
        // The deadline is among those of the hidden fields if the caller's clock is behind. Hidden
        // fields must be the earliest ones, so they cannot stay.
        if self.deadlines.as_ref().is_some_and(|deadlines| deadlines.hides(deadline)) {
            self.remove_hidden(usize::MAX);
        }
        self.deadlines.get_or_insert_with(|| Box::new(FieldDeadlines::new(seed))).set(field, deadline);
    }

    /// Removes a field's deadline. Returns true if the field was hidden. Then the caller must
    /// replace or remove it.
    #[inline]
    pub(super) fn forget_deadline(&mut self, field: &[u8]) -> bool {
        self.deadlines.as_mut().is_some_and(|deadlines| deadlines.remove(field))
    }

    /// The fields that have expired at `now`. `None` if there are none.
    pub(crate) fn expired(&self, now: UnixMillis) -> Option<ExpiredFields> {
        self.deadlines.as_ref()?.expired(now)
    }

    /// Hides the fields that [`Self::expired`] has just returned.
    pub(crate) fn hide(&mut self, expired: ExpiredFields) {
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.hide(expired);
        }
    }

    /// Frees at most `most` hidden fields.
    pub(crate) fn remove_hidden(&mut self, most: usize) {
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.remove_hidden(most, |field| _ = self.fields.remove(field));
        }
    }

    pub(crate) fn duplicate(&self) -> LargeHash {
        let deadlines = self.deadlines.as_ref().map(|deadlines| Box::new(deadlines.duplicate()));
        LargeHash { fields: self.fields.duplicate(), deadlines }
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(crate) unsafe fn branch(&self, keeping: &Keeping) -> LargeHash {
        // SAFETY: the caller's promise.
        unsafe {
            let deadlines = self.deadlines.as_ref().map(|deadlines| Box::new(deadlines.branch(keeping)));
            LargeHash { fields: self.fields.branch(keeping), deadlines }
        }
    }

    pub(crate) fn forget_elements(&mut self) {
        self.fields.forget_elements();
        if let Some(deadlines) = &mut self.deadlines {
            deadlines.forget_elements();
        }
    }

    pub(crate) fn index_bytes(&self) -> usize {
        self.fields.index_bytes() + self.deadlines.as_deref().map_or(0, FieldDeadlines::index_bytes)
    }

    /// As [`FieldTable::allocated`], with the deadlines and the hidden fields.
    pub(crate) fn allocated(&self) -> usize {
        let of_deadlines = |deadlines: &FieldDeadlines| DEADLINES_BLOCK + deadlines.allocated();
        self.fields.allocated() + self.deadlines.as_deref().map_or(0, of_deadlines)
    }

    /// As [`crate::collection::LargeCollection::compact`].
    pub(crate) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        /// Marks the positions in the deadlines, which follow the fields.
        const IN_DEADLINES: u64 = 1 << 63;
        if cursor < IN_DEADLINES {
            let next = self.fields.compact(cursor, visit);
            return if next == 0 && self.is_timed() { IN_DEADLINES } else { next };
        }
        let Some(mut deadlines) = self.deadlines.take() else { return 0 };
        let next = deadlines.compact(cursor - IN_DEADLINES, visit);
        let must_move = next == 0 && visit.must_move(std::ptr::from_ref(&*deadlines).cast(), DEADLINES_BLOCK);
        self.deadlines = Some(if must_move { Box::new(*deadlines) } else { deadlines });
        if next == 0 { 0 } else { IN_DEADLINES + next }
    }

    #[inline]
    fn is_hidden(&self, field: &[u8]) -> bool {
        self.deadlines.as_ref().is_some_and(|deadlines| deadlines.hidden() > 0 && deadlines.is_hidden(field))
    }
}

/// The bytes of the box with the deadlines.
const DEADLINES_BLOCK: usize = allocated_size(size_of::<FieldDeadlines>());
