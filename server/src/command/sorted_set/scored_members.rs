//! Writes members of sorted sets, with or without their scores.

use forebay_resp::Protocol;
use forebay_store::ObjectType;

use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::new_collection::NewCollection;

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
pub(super) fn write_members(
    call: &mut Call<'_>,
    count: usize,
    members: impl Iterator<Item = (impl AsRef<[u8]>, f64)>,
    form: Form,
) -> Result<(), CommandError> {
    let has_pairs = match form {
        Form::Members | Form::Flat | Form::Unwrapped => false,
        Form::WithScores => call.reply.protocol() == Protocol::Resp3,
        Form::Pairs => true,
    };
    let has_scores = form != Form::Members;
    if form != Form::Unwrapped {
        call.reply.array(if has_scores && !has_pairs { 2 * count } else { count });
    }
    call.write_each(members, |reply, (member, score)| {
        if has_pairs {
            reply.array(2);
        }
        reply.bulk(member.as_ref());
        if has_scores {
            reply.double(score);
        }
    })
}

/// A new sorted set of these members, which must differ from each other.
pub(super) fn collect_members<'c>(
    call: &Call<'c>,
    mut members: impl Iterator<Item = (impl AsRef<[u8]>, f64)>,
) -> Result<NewCollection<'c>, CommandError> {
    let mut set = NewCollection::new(call, ObjectType::SortedSet);
    members.try_for_each(|(member, score)| set.add([member.as_ref(), &score.to_le_bytes()]))?;
    Ok(set)
}
