//! The deadlines of one hash's fields.
//!
//! Any number of fields can expire at the same time, and it would take too long to remove all of
//! them at once. So expired fields are first *hidden*, in logarithmic time. They are then removed
//! in small steps.

use crate::UnixMillis;
use crate::collection::Keeping;
use crate::compaction::Visit;
use crate::key::HashSeed;
use crate::sorted_set::RankedMembers;

/// The latest deadline of a hash field, in the year 4199, as in Redis 8. The store reduces later
/// ones to it.
pub const LATEST_FIELD_DEADLINE: UnixMillis = (1 << 46) - 1;

pub(super) struct FieldDeadlines {
    /// The fields with their deadlines as scores. A score has 53 bits, so it is exact.
    ranked: RankedMembers,
    /// The number of hidden fields. They are the first ones in `ranked`.
    hidden: usize,
    /// While there are hidden fields, they are exactly those with this deadline or an earlier one.
    hidden_through: UnixMillis,
}

impl FieldDeadlines {
    pub(super) fn new(seed: HashSeed) -> Self {
        FieldDeadlines { ranked: RankedMembers::new(seed), hidden: 0, hidden_through: 0 }
    }

    /// The number of fields with a deadline, including the hidden ones.
    pub(super) fn len(&self) -> usize {
        self.ranked.len()
    }

    pub(super) fn hidden(&self) -> usize {
        self.hidden
    }

    pub(super) fn get(&self, field: &[u8]) -> Option<UnixMillis> {
        self.ranked.score(field).map(|score| score as UnixMillis)
    }

    pub(super) fn is_hidden(&self, field: &[u8]) -> bool {
        self.get(field).is_some_and(|deadline| self.hides(deadline))
    }

    /// True if a field with this deadline counts as hidden.
    pub(super) fn hides(&self, deadline: UnixMillis) -> bool {
        self.hidden > 0 && deadline <= self.hidden_through
    }

    /// The field at this position in the order of the deadlines.
    pub(super) fn at(&self, rank: usize) -> Option<(&[u8], UnixMillis)> {
        let found = (rank < self.len()).then(|| self.ranked.range(rank..rank + 1).next());
        found.flatten().map(|(field, score)| (field, score as UnixMillis))
    }

    /// The field must not be hidden, and [`Self::hides`] must be false for the deadline.
    pub(super) fn set(&mut self, field: &[u8], deadline: UnixMillis) {
        debug_assert!(!self.hides(deadline) && !self.is_hidden(field));
        self.ranked.insert(field, deadline as f64);
    }

    /// Removes a field's deadline. Returns true if the field was hidden.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        let was_hidden = self.ranked.remove(field).is_some_and(|score| self.hides(score as UnixMillis));
        self.hidden -= usize::from(was_hidden);
        was_hidden
    }

    /// The fields that have expired at `now`, and are not hidden yet. `None` if there are none.
    pub(super) fn expired(&self, now: UnixMillis) -> Option<ExpiredFields> {
        self.at(self.hidden).filter(|(_, next)| *next <= now)?;
        let end = self.ranked.partition_point(|_, score| score as UnixMillis <= now);
        Some(ExpiredFields { count: end - self.hidden, latest: self.at(end - 1)?.1 })
    }

    /// Hides the fields that [`Self::expired`] has just returned.
    pub(super) fn hide(&mut self, expired: ExpiredFields) {
        self.hidden += expired.count;
        self.hidden_through = expired.latest;
    }

    /// Removes at most `most` hidden fields, and passes each to `remove`.
    pub(super) fn remove_hidden(&mut self, most: usize, mut remove: impl FnMut(&[u8])) {
        let count = self.hidden.min(most);
        for (field, _) in self.ranked.range(0..count) {
            remove(field);
        }
        self.ranked.remove_range(0..count);
        self.hidden -= count;
    }

    pub(super) fn duplicate(&self) -> Self {
        FieldDeadlines { ranked: self.ranked.duplicate(), ..*self }
    }

    /// As [`RankedMembers::allocated`].
    pub(super) fn allocated(&self) -> usize {
        self.ranked.allocated()
    }

    /// # Safety
    /// As for [`crate::collection::LargeCollection::branch`].
    pub(super) unsafe fn branch(&self, keeping: &Keeping) -> FieldDeadlines {
        // SAFETY: the caller's promise.
        FieldDeadlines { ranked: unsafe { self.ranked.branch(keeping) }, ..*self }
    }

    pub(super) fn forget_elements(&mut self) {
        self.ranked.forget_elements();
    }

    pub(super) fn index_bytes(&self) -> usize {
        self.ranked.index_bytes()
    }

    pub(super) fn compact(&mut self, cursor: u64, visit: &mut Visit<'_>) -> u64 {
        self.ranked.compact(cursor, visit)
    }
}

/// Fields of one hash that are found expired together.
#[derive(Clone, Copy)]
pub(crate) struct ExpiredFields {
    pub(crate) count: usize,
    /// The latest of their deadlines.
    pub(crate) latest: UnixMillis,
}
