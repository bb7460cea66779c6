//! XGROUP: creates and removes consumer groups and consumers.

use forebay_store::{ConsumerGroup, EntryLog, Keyspace, Stream, StreamMut, UnixMillis};

use super::{id, replicate};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;

pub(super) const NEW_CONSUMER: &str = "xgroup-createconsumer";

const NO_STREAM: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
     to create an empty stream automatically.",
);

pub(super) fn create(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (creates, entries_read) = options(call, true)?;
    change(call, keyspace, creates, "xgroup-create", |call, stream| {
        if call.args.len() > 8 {
            return Err(call.subcommand_syntax());
        }
        let last_id = if call.is(4, "$") { stream.log.last_id } else { id::parse(call.arg(4))? };
        if stream.groups.contains_key(call.arg(3)) {
            return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
        }
        stream.groups.insert(call.arg(3).into(), ConsumerGroup::new(last_id, entries_read));
        call.reply.ok();
        Ok(())
    })
}

pub(super) fn set_id(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (_, entries_read) = options(call, false)?;
    change(call, keyspace, false, "xgroup-setid", |call, stream| {
        named(call, stream)?;
        if call.args.len() > 7 {
            return Err(call.subcommand_syntax());
        }
        let last_id = if call.is(4, "$") { stream.log.last_id } else { id::parse_bound(call.arg(4), 0)? };
        let (_, group) = to_change(stream, call.arg(3));
        (group.last_id, group.entries_read) = (last_id, entries_read);
        call.reply.ok();
        Ok(())
    })
}

pub(super) fn destroy(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    change(call, keyspace, false, "xgroup-destroy", |call, stream| {
        let existed = stream.groups.contains_key(call.arg(3)) && stream.groups.remove(call.arg(3)).is_some();
        call.reply.integer(existed.into());
        Ok(())
    })
}

pub(super) fn create_consumer(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    change(call, keyspace, false, NEW_CONSUMER, |call, stream| {
        let is_new = !named(call, stream)?.consumers().contains_key(call.arg(4));
        if is_new {
            to_change(stream, call.arg(3)).1.consumer_mut(call.arg(4), call.now);
        }
        call.reply.integer(is_new.into());
        Ok(())
    })
}

pub(super) fn delete_consumer(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    change(call, keyspace, false, "xgroup-delconsumer", |call, stream| {
        let pending = named(call, stream)?.consumers().get(call.arg(4)).map(|consumer| consumer.pending().len());
        if pending.is_some() {
            to_change(stream, call.arg(3)).1.remove_consumer(call.arg(4));
        }
        call.reply.integer(pending.unwrap_or(0) as i64);
        Ok(())
    })
}

/// Returns whether `MKSTREAM` is given, and the value of `ENTRIESREAD`.
fn options(call: &Call<'_>, may_create: bool) -> Result<(bool, Option<u64>), CommandError> {
    let (mut parser, mut creates, mut read) = (OptionParser::new(call.args, 5), false, -1);
    while parser.has_more() {
        if may_create && parser.flag("MKSTREAM") {
            creates = true;
        } else {
            read = call.integer(parser.value("ENTRIESREAD").ok_or_else(|| call.subcommand_syntax())?)?;
            if read < -1 {
                return Err(CommandError::text("ERR value for ENTRIESREAD must be positive or -1"));
            }
        }
    }
    Ok((creates, u64::try_from(read).ok()))
}

/// Runs a subcommand, and reports its change to replicas and subscribers.
fn change(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    creates: bool,
    event: &'static str,
    run: impl FnOnce(&mut Call<'_>, &mut StreamMut<'_, '_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let (key, before) = (&call.keys[0], keyspace.changes());
    keyspace.update_stream(key, creates, |stream| run(call, stream))?.ok_or(NO_STREAM)??;
    if keyspace.changes() > before {
        replicate(call, keyspace, key, &call.args.iter().collect::<Vec<_>>());
        call.notify(keyspace, Classes::STREAM, event, key);
    }
    Ok(())
}

/// The group that a subcommand of XGROUP or XINFO names.
pub(super) fn named<'s>(call: &Call<'_>, stream: &'s Stream) -> Result<&'s ConsumerGroup, CommandError> {
    let missing = || format!("NOGROUP No such consumer group '{}' for key name '{}'", call.text(3), call.text(2));
    stream.groups.get(call.arg(3)).ok_or_else(|| missing().into())
}

/// The error of other commands for a missing stream or group.
pub(super) fn missing(key: &[u8], group: &[u8]) -> String {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    format!("NOGROUP No such key '{key}' or consumer group '{group}'")
}

/// A group that is known to exist, with the entries of its stream.
pub(super) fn to_change<'s>(stream: &'s mut Stream, name: &[u8]) -> (&'s EntryLog, &'s mut ConsumerGroup) {
    (&stream.log, stream.groups.get_mut(name).expect("the group exists"))
}

/// Notes that a consumer of an existing group asks for entries. Returns true if the consumer is
/// new.
pub(super) fn see(stream: &mut StreamMut<'_, '_>, group: &[u8], consumer: &[u8], now: UnixMillis) -> bool {
    let is_new = stream.groups[group].consumers().get(consumer).map(|known| known.seen_at.set(now)).is_none();
    if is_new {
        to_change(stream, group).1.consumer_mut(consumer, now);
    }
    is_new
}
