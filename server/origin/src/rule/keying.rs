//! The part of a group's rules that every node needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::fold::{Fold, MAX_PARTS_OF_KEY};
use crate::group::GroupConfig;
use crate::group::invalidation::Open;
use crate::group::pattern::{Argument, NULL};
use crate::postgres::{canonical, is_printed_integer, is_printed_uuid};

/// The first bytes of the names of parts.
const PLAIN: u8 = 0;
const FOLDED: u8 = 1;
const UNCERTAIN: u8 = 2;
const GROUP_INDEX: u8 = 3;

/// The most bytes in the names of the parts for a key's list. Each name repeats the key's other
/// captures.
const MAX_BYTES_OF_PARTS: usize = 64 << 10;

const UUID_DIGITS: usize = 32;

/// The rules of the groups that have any, by the groups' names.
pub type DerivedGroups = BTreeMap<String, Arc<Derived>>;

/// The rules of one group, as the cluster agrees on them. They are stored as JSON, so the names
/// must stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Derived {
    #[serde(default)]
    pub keying: Keying,
    /// The rules in words. Empty for a list by hand.
    #[serde(default)]
    pub sentences: Vec<String>,
    /// The reasons why derived rules are costly, or why no feed applies them.
    #[serde(default)]
    pub remarks: Vec<String>,
    /// True if the rules are derived, and the query depends on nothing but their tables.
    #[serde(default)]
    pub is_complete: bool,
    /// For `write = "through"`: [`GroupConfig::only_table`], with the derived rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_table: Option<String>,
}

/// The ways in which changes name the keys of a group, besides their whole names. Entries that were
/// stored under another keying must be invalidated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keying {
    /// For each kind of *part*, the captures that it leaves open. A part stands for all keys with
    /// the same values in the other captures.
    #[serde(default)]
    pub parts: BTreeSet<Open>,
    /// The forms in which changes name the captures with these indexes.
    #[serde(default)]
    pub forms: BTreeSet<(usize, Form)>,
    /// The kinds of parts in which some captures are folded, by their indexes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub folded: BTreeSet<(Open, BTreeMap<usize, Fold>)>,
    /// All kinds of parts, if the key has an array.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub of_arrays: BTreeSet<(Open, BTreeMap<usize, Fold>)>,
    /// True if the group has a list, and its query reads the clock. No change names its keys when
    /// time passes, so its entries must expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_clock: bool,
    /// True if nodes keep the group's [`group_index`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_group_index: bool,
}

/// The texts that a function or a cast leaves as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Form {
    LowerCase,
    UpperCase,
    Trimmed,
    Integer,
    Uuid,
    /// For a numeric column of SQLite, which can also hold texts.
    IntegerOrText,
}

impl Keying {
    pub fn has_parts(&self) -> bool {
        !self.parts.is_empty() || !self.folded.is_empty() || !self.of_arrays.is_empty() || self.has_group_index
    }

    /// True if changes name each key of the group by its whole name.
    pub fn is_plain(&self) -> bool {
        !self.has_parts() && self.forms.is_empty()
    }

    /// The names of the parts that a key of `group` belongs to.
    pub fn parts_of<'k>(&'k self, group: &'k GroupConfig, key: &'k [u8]) -> impl Iterator<Item = Vec<u8>> + 'k {
        let plain = self.parts.iter().filter_map(move |open| {
            let captures = group.key.matches(key)?.of(key).enumerate();
            Some(part(&group.name, *open, captures.filter(|(index, _)| !open.has(*index)).map(|(_, value)| value)))
        });
        let folded = self.folded.iter().flat_map(move |(open, folds)| {
            folded_parts(group, key, *open, folds).unwrap_or_else(|| vec![uncertain_part(&group.name)])
        });
        let arguments = group.key.is_array().then(|| group.key.arguments(key).ok()).flatten();
        let of_array = self.of_arrays.iter().flat_map(move |(open, folds)| {
            let parts = arguments.as_ref().and_then(|arguments| array_parts(&group.name, arguments, *open, folds));
            parts.unwrap_or_else(|| vec![uncertain_part(&group.name)])
        });
        plain.chain(folded).chain(of_array).chain(self.has_group_index.then(|| group_index(&group.name)))
    }

    /// Fewer parts that can stand for those of a key with a list, because each change of an element
    /// names one of them, too. `None` for other keys.
    pub fn coarser(&self, group: &GroupConfig, parts: &[Vec<u8>]) -> Option<Vec<Vec<u8>>> {
        let others = || parts.iter().filter(|part| part.first() != Some(&FOLDED));
        let has_list = parts.len() - others().count() > self.folded.len() + self.of_arrays.len();
        has_list.then(|| others().cloned().chain([uncertain_part(&group.name)]).collect())
    }

    /// True if a change would name this key in another spelling, so that it must not be cached.
    pub fn is_other_spelling(&self, group: &GroupConfig, key: &[u8]) -> bool {
        if group.key.is_array() && !self.forms.is_empty() {
            let arguments = group.key.arguments(key).unwrap_or_default();
            let fits =
                |it: &Argument<'_>, form: Form| it.is_null() || it.text().is_some_and(|it| form.fits(it.as_bytes()));
            return !self.forms.iter().all(|(index, form)| arguments.get(*index).is_some_and(|it| fits(it, *form)));
        }
        let capture = |index| group.key.matches(key)?.of(key).nth(index);
        self.forms.iter().any(|(index, form)| !capture(*index).is_some_and(|capture| form.fits(capture)))
    }
}

/// The name of a part of a group. `values` are the captures that are not open.
pub(super) fn part<'v>(group: &str, open: Open, values: impl IntoIterator<Item = &'v [u8]>) -> Vec<u8> {
    let mut name = [&[PLAIN, open.bits()], group.as_bytes()].concat();
    for value in values {
        name.push(0);
        name.extend_from_slice(value);
    }
    name
}

pub(super) fn folded_part(group: &str, open: Open, values: &[Vec<u8>]) -> Vec<u8> {
    let mut name = part(group, open, values.iter().map(Vec::as_slice));
    name[0] = FOLDED;
    name
}

/// The part with the keys whose captures cannot be folded. Each rule with a fold names it.
pub(super) fn uncertain_part(group: &str) -> Vec<u8> {
    [&[UNCERTAIN], group.as_bytes()].concat()
}

/// The name of a group's *group index*: the part with all its keys.
pub fn group_index(group: &str) -> Vec<u8> {
    [&[GROUP_INDEX], group.as_bytes()].concat()
}

/// The name of the group, if `part` is a [`group_index`].
pub fn group_index_of(part: &[u8]) -> Option<&[u8]> {
    part.strip_prefix(&[GROUP_INDEX])
}

/// True if most changes of the group name this part.
pub fn is_wide_part(part: &[u8]) -> bool {
    matches!(part.first(), Some(&(GROUP_INDEX | UNCERTAIN)))
}

/// `None` if the key belongs to the [`uncertain_part`].
fn folded_parts(group: &GroupConfig, key: &[u8], open: Open, folds: &BTreeMap<usize, Fold>) -> Option<Vec<Vec<u8>>> {
    let captures = group.key.matches(key)?.of(key).enumerate().filter(|(index, _)| !open.has(*index));
    let values = captures.map(|(index, capture)| {
        folds.get(&index).map_or_else(|| Some(vec![capture.to_vec()]), |fold| fold.of_capture(capture))
    });
    Some(combinations(values)?.iter().map(|values| folded_part(&group.name, open, values)).collect())
}

/// As [`folded_parts`], for the arguments in a key's array.
fn array_parts(
    group: &str,
    arguments: &[Argument<'_>],
    open: Open,
    folds: &BTreeMap<usize, Fold>,
) -> Option<Vec<Vec<u8>>> {
    let given = arguments.iter().enumerate().filter(|(index, _)| !open.has(*index));
    let values = given.map(|(index, argument)| match folds.get(&index) {
        Some(fold) => fold.of_argument(*argument),
        None if argument.is_null() => Some(vec![NULL.into()]),
        None => Some(vec![argument.text()?.as_bytes().to_vec()]),
    });
    Some(combinations(values)?.iter().map(|values| array_part(group, open, !folds.is_empty(), values)).collect())
}

/// The name of a part of a group whose key has an array.
pub(super) fn array_part(group: &str, open: Open, is_folded: bool, values: &[Vec<u8>]) -> Vec<u8> {
    let values = Vec::from_iter(values.iter().map(|value| canonical(value)));
    if is_folded { folded_part(group, open, &values) } else { part(group, open, values.iter().map(Vec::as_slice)) }
}

/// Each way to take one value of each capture. `None` if there are too many, or some are unknown.
fn combinations(captures: impl Iterator<Item = Option<Vec<Vec<u8>>>>) -> Option<Vec<Vec<Vec<u8>>>> {
    let mut parts: Vec<Vec<Vec<u8>>> = vec![Vec::new()];
    let mut longest = 0;
    for values in captures {
        let values = values?;
        let count = parts.len() * values.len();
        longest += values.iter().map(Vec::len).max().unwrap_or_default();
        if count > MAX_PARTS_OF_KEY || count > 1 && count * longest > MAX_BYTES_OF_PARTS {
            return None;
        }
        let longer = parts.iter().flat_map(|part| values.chunks(1).map(move |value| [part, value].concat()));
        parts = longer.collect();
    }
    Some(parts)
}

impl Form {
    fn fits(self, capture: &[u8]) -> bool {
        let Ok(text) = std::str::from_utf8(capture) else { return false };
        match self {
            Form::LowerCase => text.chars().all(|sign| sign.to_lowercase().eq([sign])),
            Form::UpperCase => text.chars().all(|sign| sign.to_uppercase().eq([sign])),
            Form::Trimmed => text.trim_matches(' ') == text,
            // A text that the cast refuses, such as `all`, is no spelling of any value.
            Form::Integer => is_printed_integer(text) || !text.contains(|sign: char| sign.is_ascii_digit()),
            Form::Uuid => is_printed_uuid(text) || text.len() < UUID_DIGITS,
            Form::IntegerOrText => crate::sqlite::integer(text).is_some() || text.trim().parse::<f64>().is_err(),
        }
    }

    pub fn words(self) -> &'static str {
        match self {
            Form::LowerCase => "in lower case",
            Form::UpperCase => "in upper case",
            Form::Trimmed => "without spaces at its ends",
            Form::Integer | Form::Uuid => "as Postgres prints it",
            Form::IntegerOrText => "as SQLite prints it",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_capture_is_not_repeated_for_each_element_of_a_list() {
        let count = |bytes, elements| {
            combinations([Some(vec![vec![b'x'; bytes]]), Some(vec![vec![b'1']; elements])].into_iter())
                .map(|it| it.len())
        };
        assert_eq!([count(100, 100), count(1 << 20, 1), count(1 << 20, 2)], [Some(100), Some(1), None]);
    }
}
