//! XINFO: describes a stream, its groups and their consumers.

use forebay_resp::Reply;
use forebay_store::{Consumer, ConsumerGroup, Delivery, EntryLog, Keyspace, StreamId};

use super::range::{write_entries, write_entry};
use super::{group, id};
use crate::base::error::CommandError;
use crate::command::call::Call;

/// The length of each list in `XINFO STREAM … FULL`.
const DEFAULT_COUNT: usize = 10;

pub(super) fn consumers(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let group = group::named(call, keyspace.read_stream(&call.keys[0])?.ok_or(CommandError::NoSuchKey)?)?;
    let (reply, now) = (&mut *call.reply, call.now);
    reply.array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        reply.map(4);
        field(reply, "name").bulk(name);
        field(reply, "pending").integer(consumer.pending().len() as i64);
        field(reply, "idle").integer((now - consumer.seen_at.get()).max(0));
        field(reply, "inactive").integer(consumer.active_at.map_or(-1, |at| (now - at).max(0)));
    }
    Ok(())
}

pub(super) fn groups(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (stream, reply) = (keyspace.read_stream(&call.keys[0])?.ok_or(CommandError::NoSuchKey)?, &mut *call.reply);
    reply.array(stream.groups.len());
    for (name, group) in &stream.groups {
        reply.map(6);
        field(reply, "name").bulk(name);
        field(reply, "consumers").integer(group.consumers().len() as i64);
        field(reply, "pending").integer(group.pending().len() as i64);
        write_progress(reply, group, &stream.log);
    }
    Ok(())
}

pub(super) fn stream(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let stream = keyspace.read_stream(&call.keys[0])?.ok_or(CommandError::NoSuchKey)?;
    let (full, log, reply) = (full_count(call)?, &stream.log, &mut *call.reply);
    reply.map(if full.is_some() { 9 } else { 10 });
    field(reply, "length").integer(log.len() as i64);
    field(reply, "radix-tree-keys").integer(log.blocks() as i64);
    field(reply, "radix-tree-nodes").integer(log.blocks() as i64 + 1);
    id::write(field(reply, "last-generated-id"), log.last_id);
    id::write(field(reply, "max-deleted-entry-id"), log.max_deleted_id);
    field(reply, "entries-added").integer(log.added as i64);
    id::write(field(reply, "recorded-first-entry-id"), log.first_id());
    if let Some(count) = full {
        write_entries(field(reply, "entries"), log.after(StreamId::ZERO).take(count));
        field(reply, "groups").array(stream.groups.len());
        for (name, group) in &stream.groups {
            write_group(reply, name, group, log, count);
        }
    } else {
        field(reply, "groups").integer(stream.groups.len() as i64);
        optional(field(reply, "first-entry"), log.first(), write_entry);
        optional(field(reply, "last-entry"), log.last(), write_entry);
    }
    Ok(())
}

/// The length of each list. `None` without `FULL`.
fn full_count(call: &Call<'_>) -> Result<Option<usize>, CommandError> {
    match call.args.len() {
        3 => Ok(None),
        4 if call.is(3, "FULL") => Ok(Some(DEFAULT_COUNT)),
        6 if call.is(3, "FULL") && call.is(4, "COUNT") => Ok(Some(match call.integer(5)? {
            ..0 => DEFAULT_COUNT,
            0 => usize::MAX,
            count => count as usize,
        })),
        _ => Err(call.subcommand_syntax()),
    }
}

fn write_group(reply: &mut Reply, name: &[u8], group: &ConsumerGroup, log: &EntryLog, count: usize) {
    reply.map(7);
    field(reply, "name").bulk(name);
    write_progress(reply, group, log);
    field(reply, "pel-count").integer(group.pending().len() as i64);
    field(reply, "pending").array(group.pending().len().min(count));
    for (id, (consumer, delivery)) in group.pending().iter().take(count) {
        write_pending(reply, *id, Some(consumer), *delivery);
    }
    field(reply, "consumers").array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        write_consumer(reply, name, consumer, group, count);
    }
}

fn write_consumer(reply: &mut Reply, name: &[u8], consumer: &Consumer, group: &ConsumerGroup, count: usize) {
    reply.map(5);
    field(reply, "name").bulk(name);
    field(reply, "seen-time").integer(consumer.seen_at.get());
    field(reply, "active-time").integer(consumer.active_at.unwrap_or(-1));
    field(reply, "pel-count").integer(consumer.pending().len() as i64);
    field(reply, "pending").array(consumer.pending().len().min(count));
    for id in consumer.pending().iter().take(count) {
        write_pending(reply, *id, None, group.pending()[id].1);
    }
}

fn write_pending(reply: &mut Reply, id: StreamId, consumer: Option<&[u8]>, delivery: Delivery) {
    reply.array(3 + usize::from(consumer.is_some()));
    id::write(reply, id);
    if let Some(consumer) = consumer {
        reply.bulk(consumer);
    }
    reply.integer(delivery.at);
    reply.integer(delivery.count as i64);
}

fn write_progress(reply: &mut Reply, group: &ConsumerGroup, log: &EntryLog) {
    id::write(field(reply, "last-delivered-id"), group.last_id);
    optional(field(reply, "entries-read"), group.entries_read.map(|read| read as i64), Reply::integer);
    optional(field(reply, "lag"), group.lag(log), Reply::integer);
}

/// Writes the name of a field. Its value must follow.
fn field<'r>(reply: &'r mut Reply, name: &str) -> &'r mut Reply {
    reply.bulk(name.as_bytes());
    reply
}

fn optional<T>(reply: &mut Reply, value: Option<T>, write: fn(&mut Reply, T)) {
    match value {
        Some(value) => write(reply, value),
        None => reply.null(),
    }
}
