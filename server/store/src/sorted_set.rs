//! Sorted sets: different byte strings (members), each with a score, under one key. They are in
//! ascending order of the scores, and members with the same score are in the order of their bytes.

mod compact;
mod members;
mod ranking;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use crate::collection::{CollectionView, CompactForm, Edit, FormMut, LargeCollection};
use crate::compact::MAX_ITEMS;
use crate::entry_ref::ValueRef;
use crate::key::Key;
use crate::keyspace::{Keyspace, UpdateError, WrongType};
use crate::object_type::{Encoding, ObjectType};
use compact::CompactSet;

pub(crate) use members::RankedMembers;

/// A sorted set in the store. A small one is a sequence of members and scores within its entry
/// (compact). A large one is a table with a ranking, and stays one even if it becomes small.
#[derive(Clone, Copy)]
pub struct SortedSetRef<'a> {
    form: Form<'a>,
}

#[derive(Clone, Copy)]
enum Form<'a> {
    Compact(CompactSet<'a>),
    Ranked(&'a RankedMembers),
}

/// Evaluates `$result` for either form of the set. Both forms have the same methods.
macro_rules! either {
    ($form:expr, $each:ident => $result:expr) => {
        match $form {
            Form::Compact($each) => $result,
            Form::Ranked($each) => $result,
        }
    };
}

impl<'a> SortedSetRef<'a> {
    /// `None` if the collection is not a sorted set.
    #[inline]
    pub(crate) fn of(view: CollectionView<'a>) -> Option<Self> {
        let form = match view {
            CollectionView::Compact(CompactForm::SortedSet, bytes) => Form::Compact(CompactSet::new(bytes)),
            CollectionView::Large(LargeCollection::SortedSet(members)) => Form::Ranked(members),
            _ => return None,
        };
        Some(SortedSetRef { form })
    }

    /// The number of members. A stored set has at least one.
    #[inline]
    pub fn len(&self) -> usize {
        either!(self.form, set => set.len())
    }

    /// True if the set has no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The member's score.
    #[inline]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        either!(self.form, set => set.score(member))
    }

    /// The member's rank: the number of members before it.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        either!(self.form, set => set.rank(member))
    }

    /// The number of members at the start for which `precedes` returns true. It must return false
    /// for all members behind the first one for which it does.
    pub fn partition_point(&self, precedes: impl FnMut(&[u8], f64) -> bool) -> usize {
        either!(self.form, set => set.partition_point(precedes))
    }

    /// The members with these ranks, which must exist, with their scores.
    #[inline]
    pub fn range(&self, ranks: Range<usize>) -> Ranked<'a> {
        Ranked(match self.form {
            Form::Compact(set) => EitherRanked::Compact(set.range(ranks)),
            Form::Ranked(members) => EitherRanked::Ranked(members.range(ranks)),
        })
    }

    /// All members with their scores, in ascending order.
    pub fn iter(&self) -> Ranked<'a> {
        self.range(0..self.len())
    }

    /// A random member with its score. `draw` must be 64 random bits. `None` if there are no
    /// members.
    pub fn random(&self, draw: u64) -> Option<(&'a [u8], f64)> {
        match self.form {
            Form::Compact(set) => {
                let rank = draw.checked_rem(set.len() as u64)? as usize;
                set.range(rank..rank + 1).next()
            }
            Form::Ranked(members) => members.random(draw),
        }
    }

    /// Visits about `count` members, and returns the cursor for the next call, or 0 when all have
    /// been visited. A scan starts at 0. A member that exists from the start of a scan to its end
    /// is visited at least once. A compact set is visited in one call.
    pub fn scan(&self, cursor: u64, count: usize, visit: &mut dyn FnMut(&[u8], f64)) -> u64 {
        match self.form {
            Form::Compact(_) => {
                self.iter().for_each(|(member, score)| visit(member, score));
                0
            }
            Form::Ranked(members) => members.scan(cursor, count, visit),
        }
    }

    /// The name for `OBJECT ENCODING`.
    pub fn encoding(&self) -> Encoding {
        match self.form {
            Form::Compact(_) => Encoding::Compact,
            Form::Ranked(_) => Encoding::SkipList,
        }
    }
}

/// The order of a sorted set: by score, then by member. No score is NaN.
#[inline]
fn precedes(first: (&[u8], f64), second: (&[u8], f64)) -> bool {
    match first.1.partial_cmp(&second.1) {
        Some(Ordering::Less) => true,
        Some(Ordering::Greater) => false,
        Some(Ordering::Equal) | None => first.0 < second.0,
    }
}

/// Members of a sorted set with their scores, in ascending order. They can be read from both ends.
#[derive(Clone)]
pub struct Ranked<'a>(EitherRanked<'a>);

#[derive(Clone)]
enum EitherRanked<'a> {
    Compact(compact::Pairs<'a>),
    Ranked(members::RankedRange<'a>),
}

impl<'a> Iterator for Ranked<'a> {
    type Item = (&'a [u8], f64);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            EitherRanked::Compact(members) => members.next(),
            EitherRanked::Ranked(members) => members.next(),
        }
    }
}

impl DoubleEndedIterator for Ranked<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            EitherRanked::Compact(members) => members.next_back(),
            EitherRanked::Ranked(members) => members.next_back(),
        }
    }
}

/// A sorted set that is being changed by
/// [`Keyspace::update_sorted_set`](crate::Keyspace::update_sorted_set).
pub struct SortedSetMut<'e, 'c> {
    edit: &'e mut Edit<'c>,
}

impl<'e, 'c> SortedSetMut<'e, 'c> {
    /// `edit` must edit a sorted set.
    pub(crate) fn new(edit: &'e mut Edit<'c>) -> Self {
        SortedSetMut { edit }
    }

    /// A view for reading.
    pub fn as_ref(&self) -> SortedSetRef<'_> {
        SortedSetRef::of(self.edit.view()).expect("the collection is a sorted set")
    }

    /// Sets the score of a member, and returns the old one. `None` if the member is new. The score
    /// must not be NaN.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.update(member, |_| Some(score))
    }

    /// Gives a member the score that `change` returns for its present one, which is `None` for a
    /// new member. If `change` returns `None`, the set stays as it is. Returns the present score.
    pub fn update(&mut self, member: &[u8], change: impl FnOnce(Option<f64>) -> Option<f64>) -> Option<f64> {
        let (found, before) = match self.as_ref().form {
            Form::Compact(set) => {
                let found = set.find(member);
                let score = found.as_ref().map(|found| found.score);
                (found, score)
            }
            Form::Ranked(members) => (None, members.score(member)),
        };
        let Some(score) = change(before).filter(|score| before != Some(*score)) else { return before };
        debug_assert!(!score.is_nan(), "NaN has no place in the order");
        self.edit.note_change();
        let has_room = before.is_some() || self.has_room(member);
        match self.edit.form() {
            FormMut::Compact(mut buffer) if has_room => {
                compact::put(&mut buffer, found, member, score);
            }
            FormMut::Compact(_) => {
                self.become_ranked();
                self.ranked().insert(member, score);
            }
            FormMut::Large(_) => drop(self.ranked().insert(member, score)),
        }
        before
    }

    /// Removes a member, and returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let removed = match self.as_ref().form {
            Form::Compact(set) => {
                let found = set.find(member)?;
                let FormMut::Compact(mut buffer) = self.edit.form() else { unreachable!("the set is compact") };
                Some(compact::take(&mut buffer, found))
            }
            Form::Ranked(_) => self.ranked().remove(member),
        };
        if removed.is_some() {
            self.edit.note_removal();
        }
        removed
    }

    /// Removes the members with these ranks, which must exist.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }
        self.edit.note_removal();
        match self.edit.form() {
            FormMut::Compact(mut buffer) => compact::remove(&mut buffer, ranks),
            FormMut::Large(_) => self.ranked().remove_range(ranks),
        }
    }

    /// True if a small set can take one more member, which has this name.
    fn has_room(&self, member: &[u8]) -> bool {
        let settings = self.edit.settings();
        self.as_ref().len() < settings.sorted_set_max_compact_entries.load(Relaxed).min(MAX_ITEMS)
            && member.len() <= settings.sorted_set_max_compact_value.load(Relaxed)
    }

    fn become_ranked(&mut self) {
        let mut ranked = RankedMembers::new(self.edit.seed());
        for (member, score) in self.as_ref().iter() {
            ranked.insert(member, score);
        }
        self.edit.replace_by_large(LargeCollection::SortedSet(ranked));
    }

    /// The members of a large set.
    fn ranked(&mut self) -> &mut RankedMembers {
        match self.edit.form() {
            FormMut::Large(LargeCollection::SortedSet(members)) => members,
            _ => unreachable!("the set is large"),
        }
    }
}

impl Keyspace<'_> {
    /// As [`Keyspace::read`], for a key whose value must be a sorted set.
    #[inline]
    pub fn read_sorted_set(&mut self, key: &Key<'_>) -> Result<Option<SortedSetRef<'_>>, WrongType> {
        match self.read(key) {
            None => Ok(None),
            Some(ValueRef::SortedSet(set)) => Ok(Some(set)),
            Some(_) => Err(WrongType),
        }
    }

    /// As [`Keyspace::update_hash`], for a sorted set.
    pub fn update_sorted_set<R>(
        &mut self,
        key: &Key<'_>,
        create: bool,
        change: impl FnOnce(&mut SortedSetMut<'_, '_>) -> R,
    ) -> Result<Option<R>, UpdateError> {
        self.update_collection(key, create, ObjectType::SortedSet, |edit| change(&mut SortedSetMut::new(edit)))
    }
}

#[cfg(test)]
mod tests;
