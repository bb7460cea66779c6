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
        reply.field("name").bulk(name);
        reply.field("pending").integer(consumer.pending().len() as i64);
        reply.field("idle").integer((now - consumer.seen_at.get()).max(0));
        reply.field("inactive").integer(consumer.active_at.map_or(-1, |at| (now - at).max(0)));
    }
    Ok(())
}

pub(super) fn groups(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (stream, reply) = (keyspace.read_stream(&call.keys[0])?.ok_or(CommandError::NoSuchKey)?, &mut *call.reply);
    reply.array(stream.groups.len());
    for (name, group) in &stream.groups {
        reply.map(6);
        reply.field("name").bulk(name);
        reply.field("consumers").integer(group.consumers().len() as i64);
        reply.field("pending").integer(group.pending().len() as i64);
        write_progress(reply, group, &stream.log);
    }
    Ok(())
}

pub(super) fn stream(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let stream = keyspace.read_stream(&call.keys[0])?.ok_or(CommandError::NoSuchKey)?;
    let (full, log, reply) = (full_count(call)?, &stream.log, &mut *call.reply);
    reply.map(if full.is_some() { 9 } else { 10 });
    reply.field("length").integer(log.len() as i64);
    reply.field("radix-tree-keys").integer(log.blocks() as i64);
    reply.field("radix-tree-nodes").integer(log.blocks() as i64 + 1);
    id::write(reply.field("last-generated-id"), log.last_id);
    id::write(reply.field("max-deleted-entry-id"), log.max_deleted_id);
    reply.field("entries-added").integer(log.added as i64);
    id::write(reply.field("recorded-first-entry-id"), log.first_id());
    if let Some(count) = full {
        write_entries(reply.field("entries"), log.after(StreamId::ZERO).take(count));
        reply.field("groups").array(stream.groups.len());
        for (name, group) in &stream.groups {
            write_group(reply, name, group, log, count);
        }
    } else {
        reply.field("groups").integer(stream.groups.len() as i64);
        reply.field("first-entry").optional(log.first(), write_entry);
        reply.field("last-entry").optional(log.last(), write_entry);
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
    reply.field("name").bulk(name);
    write_progress(reply, group, log);
    reply.field("pel-count").integer(group.pending().len() as i64);
    reply.field("pending").array(group.pending().len().min(count));
    for (id, (consumer, delivery)) in group.pending().iter().take(count) {
        write_pending(reply, *id, Some(consumer), *delivery);
    }
    reply.field("consumers").array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        write_consumer(reply, name, consumer, group, count);
    }
}

fn write_consumer(reply: &mut Reply, name: &[u8], consumer: &Consumer, group: &ConsumerGroup, count: usize) {
    reply.map(5);
    reply.field("name").bulk(name);
    reply.field("seen-time").integer(consumer.seen_at.get());
    reply.field("active-time").integer(consumer.active_at.unwrap_or(-1));
    reply.field("pel-count").integer(consumer.pending().len() as i64);
    reply.field("pending").array(consumer.pending().len().min(count));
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
    id::write(reply.field("last-delivered-id"), group.last_id);
    reply.field("entries-read").optional(group.entries_read.map(|read| read as i64), Reply::integer);
    reply.field("lag").optional(group.lag(log), Reply::integer);
}
