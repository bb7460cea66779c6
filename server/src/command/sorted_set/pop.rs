//! ZPOPMIN, ZPOPMAX and ZMPOP: take members out of a sorted set at one of its ends.

use std::ops::Range;

use forebay_store::{Keyspace, SortedSetMut, SortedSetRef};

use super::scored_members::{Form, write_members};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;

/// One end of a sorted set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The lowest scores.
    Min,
    /// The highest scores.
    Max,
}

impl End {
    /// Reads argument `at`.
    pub(crate) fn parse(call: &Call<'_>, at: usize) -> Result<End, CommandError> {
        match call.args.get(at) {
            Some(word) if word.eq_ignore_ascii_case(b"MIN") => Ok(End::Min),
            Some(word) if word.eq_ignore_ascii_case(b"MAX") => Ok(End::Max),
            _ => Err(CommandError::Syntax),
        }
    }

    fn pop_command(self) -> &'static str {
        match self {
            End::Min => "zpopmin",
            End::Max => "zpopmax",
        }
    }

    /// The ranks of `count` members at this end.
    fn ranks(self, len: usize, count: usize) -> Range<usize> {
        match self {
            End::Min => 0..count,
            End::Max => len - count..len,
        }
    }

    /// Writes the members with these ranks, beginning at this end.
    fn write(self, call: &mut Call<'_>, set: SortedSetRef<'_>, ranks: Range<usize>, form: Form) {
        let (count, members) = (ranks.len(), set.range(ranks));
        let _a_write_is_never_refused = match self {
            End::Min => write_members(call, count, members, form),
            End::Max => write_members(call, count, members.rev(), form),
        };
    }
}

pub(super) fn zpopmin(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    pop(call, keyspace, End::Min)
}

pub(super) fn zpopmax(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    pop(call, keyspace, End::Max)
}

fn pop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, end: End) -> Result<(), CommandError> {
    let (count, form) = match call.args.len() {
        2 => (1, Form::Flat),
        3 => (call.count(2, "ERR value is out of range, must be positive")?, Form::WithScores),
        _ => return Err(CommandError::Syntax),
    };
    let key = &call.keys[0];
    let popped = keyspace.update_sorted_set(key, false, |set| take(call, set, end, count, form))?;
    if popped.is_none() {
        call.reply.array(0);
    }
    Ok(())
}

pub(super) fn zmpop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (end, count) = call.pop_options(1, End::parse)?;
    for (number, key) in call.keys.iter().enumerate() {
        if keyspace.read_sorted_set(key)?.is_some() {
            return pop_key(call, keyspace, number, end, Some(count));
        }
    }
    call.reply.null_array();
    Ok(())
}

/// Removes members of the sorted set of key `number`, which must exist, and returns them with the
/// key. Without a count, one member with its score, which are not in an array of their own.
pub(crate) fn pop_key(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    number: usize,
    end: End,
    count: Option<usize>,
) -> Result<(), CommandError> {
    let key = &call.keys[number];
    call.reply.array(if count.is_some() { 2 } else { 3 });
    call.reply.bulk(key.bytes());
    let popped = keyspace.update_sorted_set(key, false, |set| match count {
        Some(count) => take(call, set, end, count, Form::Pairs),
        None => take(call, set, end, 1, Form::Unwrapped),
    })?;
    let popped = popped.unwrap_or_default();
    call.replicate_as(
        keyspace,
        &[end.pop_command().as_bytes(), key.bytes(), itoa::Buffer::new().format(popped).as_bytes()],
    );
    call.notify(keyspace, Classes::SORTED_SET, end.pop_command(), key);
    Ok(())
}

/// Removes up to `count` members, and writes them. Returns the number of them.
fn take(call: &mut Call<'_>, set: &mut SortedSetMut<'_, '_>, end: End, count: usize, form: Form) -> usize {
    let members = set.as_ref();
    let ranks = end.ranks(members.len(), count.min(members.len()));
    let popped = ranks.len();
    end.write(call, members, ranks.clone(), form);
    set.remove_range(ranks);
    popped
}
