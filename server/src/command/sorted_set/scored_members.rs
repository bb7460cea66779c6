//! Writes members of sorted sets, with or without their scores.

use forebay_resp::Protocol;
use forebay_store::{Key, Keyspace};

use crate::base::error::CommandError;
use crate::command::call::Call;

/// The form in which members are returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Without scores.
    Members,
    /// Each member with its score: in RESP3 as a pair, in RESP2 one after the other.
    WithScores,
    /// Each member with its score, as pairs in both protocols.
    Pairs,
    /// Each member with its score, one after the other in both protocols.
    Flat,
    /// As `Flat`, but the caller has written the head of the array.
    Unwrapped,
}

/// Writes `count` members as an array.
pub(super) fn write_members<'m>(
    call: &mut Call<'_>,
    count: usize,
    members: impl Iterator<Item = (&'m [u8], f64)>,
    form: Form,
) {
    let has_pairs = match form {
        Form::Members | Form::Flat | Form::Unwrapped => false,
        Form::WithScores => call.reply.protocol() == Protocol::Resp3,
        Form::Pairs => true,
    };
    let has_scores = form != Form::Members;
    if form != Form::Unwrapped {
        call.reply.array(if has_scores && !has_pairs { 2 * count } else { count });
    }
    for (member, score) in members {
        if has_pairs {
            call.reply.array(2);
        }
        call.reply.bulk(member);
        if has_scores {
            call.reply.double(score);
        }
    }
}

/// Replaces the value of `destination` with a sorted set of these members, and replies with their
/// number.
pub(super) fn store_members(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    destination: &Key<'_>,
    members: &[(Vec<u8>, f64)],
) -> Result<(), CommandError> {
    keyspace.remove(destination);
    keyspace.update_sorted_set(destination, true, |set| {
        for (member, score) in members {
            set.insert(member, *score);
        }
    })?;
    call.reply.integer(members.len() as i64);
    Ok(())
}
