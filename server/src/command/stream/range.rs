//! Reads entries by their ids: XRANGE, XREVRANGE and XLEN.

use forebay_resp::Reply;
use forebay_store::{Keyspace, StreamEntry, StreamId};
use smallvec::SmallVec;

use super::id;
use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;
use crate::command::call::room::Room;

pub(super) fn xlen(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    call.reply.integer(keyspace.read_stream(&call.keys[0])?.map_or(0, |stream| stream.log.len() as i64));
    Ok(())
}

pub(super) fn last_id(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let last = keyspace.read_stream(&call.keys[0])?.map_or(StreamId::ZERO, |stream| stream.log.last_id);
    call.reply.simple(&last.to_string());
    Ok(())
}

pub(super) fn xrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    range(call, keyspace, false)
}

pub(super) fn xrevrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    range(call, keyspace, true)
}

fn range(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, is_reverse: bool) -> Result<(), CommandError> {
    let (start, end) = if is_reverse { (3, 2) } else { (2, 3) };
    let ids = id::parse_start(call.arg(start))?..=id::parse_end(call.arg(end))?;
    let (mut parser, mut count) = (OptionParser::new(call.args, 4), usize::MAX);
    while parser.has_more() {
        count = call.integer(parser.value("COUNT").ok_or(CommandError::Syntax)?)?.max(0) as usize;
    }
    match keyspace.read_stream(&call.keys[0])? {
        None => call.reply.array(0),
        Some(_) if count == 0 => call.reply.null_array(),
        Some(stream) if is_reverse => {
            write_within(&mut call.reply_room(), call.reply, stream.log.reverse_range(ids).take(count))?;
        }
        Some(stream) => write_within(&mut call.reply_room(), call.reply, stream.log.range(ids).take(count))?,
    }
    Ok(())
}

/// Writes the entries as an array, if they fit into the room.
pub(super) fn write_within<'s>(
    room: &mut Room<'_>,
    reply: &mut Reply,
    entries: impl Iterator<Item = StreamEntry<'s>>,
) -> Result<(), CommandError> {
    let found = counted(reply, entries);
    room.write_each(reply, found.iter().copied(), write_entry)
}

pub(super) fn write_entries<'s>(reply: &mut Reply, entries: impl Iterator<Item = StreamEntry<'s>>) {
    for entry in counted(reply, entries) {
        write_entry(reply, entry);
    }
}

/// Collects the entries, and writes the head of their array.
fn counted<'s>(reply: &mut Reply, entries: impl Iterator<Item = StreamEntry<'s>>) -> SmallVec<StreamEntry<'s>, 10> {
    let mut found = SmallVec::new();
    found.extend(entries);
    reply.array(found.len());
    found
}

pub(super) fn write_entry(reply: &mut Reply, entry: StreamEntry<'_>) {
    reply.array(2);
    id::write(reply, entry.id);
    reply.array(2 * entry.fields().count());
    for (name, value) in entry.fields() {
        reply.bulk(name);
        reply.bulk(value);
    }
}
