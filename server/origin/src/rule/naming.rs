//! Turns the values of a changed row into the names of keys or parts.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::filter::Filter;
use super::fold::Fold;
use super::keying::{array_part, folded_part, part, uncertain_part};
use crate::group::GroupConfig;
use crate::group::invalidation::{Invalidation, Open};
use crate::group::pattern::KeyPattern;

/// The parts of a derived rule that a list by hand cannot express.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Refinement {
    /// The captures that have a constant instead of a column, by their indexes.
    pub fixed: BTreeMap<usize, String>,
    pub folds: BTreeMap<usize, Fold>,
    /// A row that fails one of these affects no key.
    pub filters: BTreeSet<Filter>,
}

/// Names the keys of one rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Naming {
    pub group: String,
    pub kind: crate::GroupKind,
    pattern: KeyPattern,
    open: Open,
    fixed: BTreeMap<usize, String>,
    folds: BTreeMap<usize, Fold>,
}

impl Naming {
    pub fn of(group: &GroupConfig, rule: &Invalidation) -> Naming {
        let Refinement { fixed, folds, .. } = rule.refinement.clone();
        Naming {
            group: group.name.clone(),
            kind: group.kind,
            pattern: group.key.clone(),
            open: rule.open,
            fixed,
            folds,
        }
    }

    /// True if the names are those of parts.
    pub fn is_of_parts(&self) -> bool {
        !self.open.is_empty() || !self.folds.is_empty() || self.pattern.is_array()
    }

    /// `values` are the captures that are neither open nor fixed. `None` if any key may be
    /// affected.
    pub fn names<'v>(&'v self, values: impl IntoIterator<Item = &'v [u8]>) -> Option<Vec<Vec<u8>>> {
        let mut values = values.into_iter();
        let indexes = || (0..self.pattern.names().len()).filter(|index| !self.open.has(*index));
        let captures = indexes().map(|index| self.fixed.get(&index).map(String::as_bytes).or_else(|| values.next()));
        let captures: SmallVec<_, 2> = captures.collect::<Option<_>>()?;
        if !self.is_of_parts() {
            return Some(Vec::from_iter(self.pattern.key(&captures)));
        }
        if self.folds.is_empty() && !self.pattern.is_array() {
            return Some(vec![part(&self.group, self.open, captures)]);
        }
        let folded = indexes().zip(captures).map(|(index, value)| match self.folds.get(&index) {
            Some(fold) => fold.of_value(value),
            None => Some(value.to_vec()),
        });
        let folded: Vec<Vec<u8>> = folded.collect::<Option<_>>()?;
        if self.pattern.is_array() {
            let is_folded = !self.folds.is_empty();
            let own = array_part(&self.group, self.open, is_folded, &folded);
            return Some([own].into_iter().chain(is_folded.then(|| uncertain_part(&self.group))).collect());
        }
        Some(vec![folded_part(&self.group, self.open, &folded), uncertain_part(&self.group)])
    }
}
