//! Ids in requests and replies.

use arrayvec::ArrayVec;
use forebay_resp::Reply;
use forebay_store::StreamId;

use crate::base::error::CommandError;

pub(super) const INVALID: CommandError =
    CommandError::text("ERR Invalid stream ID specified as stream command argument");

/// Redis refuses longer ids, even if they only have leading zeros.
const LONGEST: usize = 127;

/// Two numbers of 20 digits, and the hyphen.
const LONGEST_WRITTEN: usize = 41;

/// An id such as `5-1`. `5` stands for `5-0`.
pub(super) fn parse(text: &[u8]) -> Result<StreamId, CommandError> {
    with_default(text, 0)
}

/// As [`parse`], but `-` and `+` stand for the lowest and the highest id.
pub(super) fn parse_bound(text: &[u8], default_sequence: u64) -> Result<StreamId, CommandError> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => with_default(text, default_sequence),
    }
}

/// The first id of a range. `(` excludes the id behind it.
pub(super) fn parse_start(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return parse_bound(text, 0) };
    parse(excluded)?.next().ok_or(CommandError::text("ERR invalid start ID for the interval"))
}

/// The last id of a range.
pub(super) fn parse_end(text: &[u8]) -> Result<StreamId, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return parse_bound(text, u64::MAX) };
    with_default(excluded, u64::MAX)?.previous().ok_or(CommandError::text("ERR invalid end ID for the interval"))
}

fn with_default(text: &[u8], sequence: u64) -> Result<StreamId, CommandError> {
    match text.iter().position(|byte| *byte == b'-') {
        _ if text.len() > LONGEST => Err(INVALID),
        Some(at) => Ok(StreamId { millis: parse_part(&text[..at])?, sequence: parse_part(&text[at + 1..])? }),
        None => Ok(StreamId { millis: parse_part(text)?, sequence }),
    }
}

/// One of the two numbers of an id.
pub(super) fn parse_part(text: &[u8]) -> Result<u64, CommandError> {
    str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse().ok()).ok_or(INVALID)
}

pub(super) fn write(reply: &mut Reply, id: StreamId) {
    let (mut text, mut millis, mut sequence) =
        (ArrayVec::<u8, LONGEST_WRITTEN>::new(), itoa::Buffer::new(), itoa::Buffer::new());
    for part in [millis.format(id.millis), "-", sequence.format(id.sequence)] {
        text.try_extend_from_slice(part.as_bytes()).expect("any id fits");
    }
    reply.bulk(&text);
}
