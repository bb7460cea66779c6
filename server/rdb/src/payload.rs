//! The payloads of DUMP and RESTORE: a type, a value, a version in two bytes, and a checksum.
//!
//! A server refuses a version above its own. So a payload names the oldest version that can hold
//! its value. A hash with deadlines of fields gets Valkey's format, because ElastiCache has them
//! only in Valkey.

use forebay_store::{ObjectType, ValueRef};

use crate::checksum::Checksum;
use crate::error::{Outcome, RdbError, RdbProblem, require};
use crate::format::{RdbVersion, kind, opcode};
use crate::read::{RdbInput, ValueReader};
use crate::value::RdbValue;
use crate::write;
use crate::write::values::Writable;

/// The payload of a value in the store.
pub fn of_value(value: ValueRef<'_>) -> Vec<u8> {
    of_writable(&value)
}

/// Writes [`of_value`] to the empty `out`. `goes_on` is called after each piece, and may empty `out`.
pub fn in_pieces(value: ValueRef<'_>, out: &mut Vec<u8>, goes_on: &mut dyn FnMut(&mut Vec<u8>) -> bool) {
    let ((code, version), mut checksum, mut summed) = (value.kind(RdbVersion::VALKEY_9), Checksum::default(), 0);
    out.push(code);
    write::value_in_pieces(out, value, code, &mut |out| {
        checksum.update(&out[summed..]);
        let is_wanted = goes_on(out);
        summed = out.len();
        is_wanted
    });
    out.extend_from_slice(&version.0.to_le_bytes());
    let checksum = checksum.finish(&out[summed..]);
    out.extend_from_slice(&checksum);
}

/// The payload of a value that has been read.
pub fn of_read_value(value: &RdbValue) -> Vec<u8> {
    of_writable(value)
}

/// The payload of a string.
pub fn of_string(string: &[u8]) -> Vec<u8> {
    let mut out = vec![kind::STRING];
    write::string(&mut out, string);
    seal(out, RdbVersion::OLDEST)
}

/// The payload of FUNCTION DUMP, from the sources of the libraries.
pub fn of_functions<'s>(sources: impl IntoIterator<Item = &'s [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for source in sources {
        write::function(&mut out, source);
    }
    seal(out, RdbVersion::REDIS_7_0)
}

/// Reads a value that takes at most about `limit` bytes after decoding. The limit is needed because
/// compression lets a small payload stand for a large value.
///
/// # Errors
/// [`RdbProblem::WrongChecksum`] if the end of the payload is wrong, and others for its value.
pub fn read_value(payload: &[u8], limit: usize) -> Result<RdbValue, RdbError> {
    let (body, version) = unseal(payload)?;
    let mut reader = ValueReader::new(RdbInput::of_bytes(body), version, limit);
    read_body(&mut reader).map_err(|problem| reader.input.error(problem))?;
    Ok(reader.value)
}

/// True if the payload has the type of a stream. The value and the checksum are not checked.
pub fn is_of_stream(payload: &[u8]) -> bool {
    let Some((body, [low, high, ..])) = payload.split_last_chunk::<10>() else { return false };
    let mut reader =
        ValueReader::new(RdbInput::of_bytes(body), RdbVersion(u16::from_le_bytes([*low, *high])), usize::MAX);
    read_type(&mut reader).is_ok() && reader.value.object_type == ObjectType::Stream
}

/// Reads the sources of the libraries, which may take about `limit` bytes together.
///
/// # Errors
/// As for [`read_value`].
pub fn read_functions(payload: &[u8], mut limit: usize) -> Result<Vec<Vec<u8>>, RdbError> {
    let (mut input, mut sources) = (RdbInput::of_bytes(unseal(payload)?.0), Vec::new());
    while !input.is_exhausted() {
        let source = read_function(&mut input, limit).map_err(|problem| input.error(problem))?;
        limit = limit.checked_sub(source.len() + 1).ok_or_else(|| input.error(RdbProblem::TooLarge))?;
        sources.push(source);
    }
    Ok(sources)
}

fn of_writable(value: &impl Writable) -> Vec<u8> {
    let (code, version) = value.kind(RdbVersion::VALKEY_9);
    let mut out = vec![code];
    value.write(&mut out, code);
    seal(out, version)
}

pub(crate) fn seal(mut out: Vec<u8>, version: RdbVersion) -> Vec<u8> {
    out.extend_from_slice(&version.0.to_le_bytes());
    let checksum = Checksum::default().finish(&out);
    out.extend_from_slice(&checksum);
    out
}

fn unseal(payload: &[u8]) -> Result<(&[u8], RdbVersion), RdbError> {
    let checked = payload.split_last_chunk().filter(|(rest, checksum)| Checksum::default().finish(rest) == **checksum);
    let split = checked.and_then(|(rest, _)| rest.split_last_chunk());
    let (body, version) = split.ok_or(RdbError { offset: payload.len() as u64, problem: RdbProblem::WrongChecksum })?;
    Ok((body, RdbVersion(u16::from_le_bytes(*version))))
}

fn read_body(reader: &mut ValueReader<'_>) -> Outcome<()> {
    let code = read_type(reader)?;
    reader.read(code)?;
    require(!reader.value.is_empty(), "a collection has no elements")
}

fn read_type(reader: &mut ValueReader<'_>) -> Outcome<u8> {
    let mut code = reader.input.byte()?;
    if code == opcode::REDIS_KEY_METADATA && reader.is_later_redis() {
        reader.skip_key_metadata()?;
        code = reader.input.byte()?;
    }
    if code == kind::MODULE {
        return Err(RdbProblem::Module(reader.skip_module()?));
    }
    reader.begin(code).map(|()| code)
}

fn read_function(input: &mut RdbInput<'_>, limit: usize) -> Outcome<Vec<u8>> {
    require(input.byte()? == opcode::FUNCTION, "a record is not a library of functions")?;
    let mut source = Vec::new();
    input.append_string(&mut source, limit)?;
    Ok(source)
}
