//! The two ends of a range of a sorted set, as clients give them.

use std::ops::Range;

use forebay_store::SortedSetRef;

use crate::base::error::CommandError;
use crate::command::argument::index_range::IndexRange;
use crate::command::argument::scores::parse_limit;
use crate::command::call::Call;

/// The property by which a range selects members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Rank,
    Score,
    /// The bytes of the members. It makes sense only if all scores are equal.
    Member,
}

/// A range of a sorted set.
pub(super) enum Bounds {
    Ranks(IndexRange),
    Scores(Limit<f64>, Limit<f64>),
    Members(MemberLimit, MemberLimit),
}

/// One end of a range.
#[derive(Clone, Copy)]
pub(super) struct Limit<T> {
    value: T,
    /// True if the value itself is not part of the range.
    is_excluded: bool,
}

/// One end of a range of members.
pub(super) enum MemberLimit {
    /// `-`: before all members.
    Lowest,
    /// `+`: behind all members.
    Highest,
    At(Limit<Vec<u8>>),
}

impl Bounds {
    /// Reads the lower and the upper end from the arguments at `ends`.
    pub(super) fn parse(call: &Call<'_>, order: Order, ends: [usize; 2]) -> Result<Bounds, CommandError> {
        let [lower, upper] = ends.map(|at| call.arg(at));
        match order {
            Order::Rank => Ok(Bounds::Ranks(IndexRange { start: call.integer(ends[0])?, end: call.integer(ends[1])? })),
            Order::Score => match (score_limit(lower), score_limit(upper)) {
                (Some(lower), Some(upper)) => Ok(Bounds::Scores(lower, upper)),
                _ => Err(CommandError::text("ERR min or max is not a float")),
            },
            Order::Member => match (member_limit(lower), member_limit(upper)) {
                (Some(lower), Some(upper)) => Ok(Bounds::Members(lower, upper)),
                _ => Err(CommandError::text("ERR min or max not valid string range item")),
            },
        }
    }

    /// The ranks of the members in the range.
    pub(super) fn ranks(&self, set: SortedSetRef<'_>) -> Range<usize> {
        let (start, end) = match self {
            Bounds::Ranks(range) => return range.elements(set.len()),
            Bounds::Scores(lower, upper) => (
                set.partition_point(|_, score| score < lower.value || (lower.is_excluded && score == lower.value)),
                if upper.is_excluded {
                    set.partition_point(|_, score| score < upper.value)
                } else if upper.value == f64::INFINITY {
                    // Skip the search for +inf, because it would scan a small set completely.
                    set.len()
                } else {
                    set.partition_point(|_, score| score <= upper.value)
                },
            ),
            Bounds::Members(lower, upper) => (
                set.partition_point(|member, _| lower.is_behind(member, true)),
                set.partition_point(|member, _| upper.is_behind(member, false)),
            ),
        };
        start..end.max(start)
    }
}

impl MemberLimit {
    /// True if `member` comes before this end of a range. The end itself does if it is excluded
    /// from a lower end, or included in an upper one.
    fn is_behind(&self, member: &[u8], is_lower: bool) -> bool {
        match self {
            MemberLimit::Lowest => false,
            MemberLimit::Highest => true,
            MemberLimit::At(Limit { value, is_excluded }) => {
                member < value.as_slice() || (*is_excluded == is_lower && member == value.as_slice())
            }
        }
    }
}

fn score_limit(text: &[u8]) -> Option<Limit<f64>> {
    match text.strip_prefix(b"(") {
        Some(number) => Some(Limit { value: parse_limit(number)?, is_excluded: true }),
        None => Some(Limit { value: parse_limit(text)?, is_excluded: false }),
    }
}

fn member_limit(text: &[u8]) -> Option<MemberLimit> {
    match text {
        b"-" => Some(MemberLimit::Lowest),
        b"+" => Some(MemberLimit::Highest),
        [b'(', member @ ..] => Some(MemberLimit::At(Limit { value: member.to_vec(), is_excluded: true })),
        [b'[', member @ ..] => Some(MemberLimit::At(Limit { value: member.to_vec(), is_excluded: false })),
        _ => None,
    }
}
