//! Entries that are delivered but not acknowledged: XPENDING and XACK.

use std::ops::RangeInclusive;

use forebay_resp::Reply;
use forebay_store::{ConsumerGroup, Keyspace, StreamId};
use smallvec::SmallVec;

use super::{group, id};
use crate::base::error::CommandError;
use crate::command::call::Call;

pub(super) fn xack(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let removed = keyspace.update_stream(&call.keys[0], false, |stream| {
        let Some(group) = stream.groups.get(call.arg(2)) else { return Ok(0) };
        let ids: SmallVec<_, 4> = call.args.iter().skip(3).map(id::parse).collect::<Result<_, _>>()?;
        if !ids.iter().any(|id| group.pending().contains_key(id)) {
            return Ok(0);
        }
        let (_, group) = group::to_change(stream, call.arg(2));
        Ok::<_, CommandError>(ids.iter().filter(|id| group.acknowledge(**id)).count())
    })?;
    call.reply.integer(removed.transpose()?.unwrap_or(0) as i64);
    Ok(())
}

pub(super) fn xpending(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let selection = (call.args.len() > 3).then(|| Selection::parse(call)).transpose()?;
    let group = keyspace.read_stream(&call.keys[0])?.and_then(|stream| stream.groups.get(call.arg(2)));
    let group = group.ok_or_else(|| group::missing(call.arg(1), call.arg(2)))?;
    match selection {
        Some(selection) => selection.write(call, group),
        None => write_summary(call.reply, group),
    }
    Ok(())
}

fn write_summary(reply: &mut Reply, group: &ConsumerGroup) {
    reply.array(4);
    reply.integer(group.pending().len() as i64);
    let Some((first, last)) = group.pending().keys().next().zip(group.pending().keys().next_back()) else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    id::write(reply, *first);
    id::write(reply, *last);
    let consumers = group.consumers().iter().filter(|(_, consumer)| !consumer.pending().is_empty());
    reply.array(consumers.clone().count());
    for (name, consumer) in consumers {
        reply.array(2);
        reply.bulk(name);
        reply.bulk_integer(consumer.pending().len() as i64);
    }
}

/// The pending entries that XPENDING lists.
struct Selection<'c> {
    min_idle: i64,
    count: usize,
    ids: RangeInclusive<StreamId>,
    consumer: Option<&'c [u8]>,
}

impl<'c> Selection<'c> {
    fn parse(call: &Call<'c>) -> Result<Selection<'c>, CommandError> {
        if !(6..=9).contains(&call.args.len()) {
            return Err(CommandError::Syntax);
        }
        let (min_idle, at) = if call.is(3, "IDLE") { (call.integer(4)?, 5) } else { (0, 3) };
        if call.args.len() < at + 3 {
            return Err(CommandError::Syntax);
        }
        let count = call.integer(at + 2)?.max(0) as usize;
        let ids = id::parse_start(call.arg(at))?..=id::parse_end(call.arg(at + 1))?;
        Ok(Selection { min_idle, count, ids, consumer: call.args.get(at + 3) })
    }

    fn write(self, call: &mut Call<'_>, group: &ConsumerGroup) {
        let pending: &mut dyn Iterator<Item = _> = match self.consumer.map(|name| group.consumers().get(name)) {
            _ if self.ids.is_empty() => return call.reply.array(0),
            Some(None) => return call.reply.array(0),
            Some(Some(consumer)) => &mut consumer.pending().range(self.ids).map(|id| (id, &group.pending()[id])),
            None => &mut group.pending().range(self.ids),
        };
        let idle = pending.filter(|(_, (_, delivery))| delivery.idle(call.now) >= self.min_idle);
        let found: Vec<_> = idle.take(self.count).collect();
        call.reply.array(found.len());
        for (id, (consumer, delivery)) in found {
            call.reply.array(4);
            id::write(call.reply, *id);
            call.reply.bulk(consumer);
            call.reply.integer(delivery.idle(call.now));
            call.reply.integer(delivery.count as i64);
        }
    }
}
