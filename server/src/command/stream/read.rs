//! XREAD and XREADGROUP. With `BLOCK`, they become attempts, as BLPOP does
//! ([`crate::command::blocking`]).

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use forebay_resp::{Args, Protocol, Reply};
use forebay_store::{Delivery, Key, Keyspace, Stream, StreamId, StreamMut, UnixMillis, ValueRef, parse_integer};
use smallvec::SmallVec;

use super::range::{write_entries, write_entry, write_within};
use super::{group, id, replicate};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::options::OptionParser;
use crate::command::call::spec::Flags;
use crate::command::call::{Call, parse_timeout};

const NEW_WITHOUT_GROUP: CommandError = CommandError::text(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
);

/// Reads without waiting.
pub(super) fn xread(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    if !StreamRead::parse(call.args, call.command.spec.flags)?.run(call, keyspace, true)? {
        call.reply.null_array();
    }
    Ok(())
}

/// The position of the first key. A group or a consumer may be named `STREAMS`, too.
pub(super) fn first_key(args: Args<'_>) -> Option<usize> {
    option_at(args, "STREAMS").map(|at| at + 1)
}

/// True if the request has `BLOCK`.
pub(super) fn waits(args: Args<'_>) -> bool {
    option_at(args, "BLOCK").is_some()
}

fn option_at(args: Args<'_>, name: &str) -> Option<usize> {
    let mut parser = OptionParser::new(args, 1);
    while !parser.flag(name) {
        let mut others = [("GROUP", 2), ("COUNT", 1), ("BLOCK", 1), ("NOACK", 0)].into_iter();
        others.find_map(|(other, values)| parser.values(other, values))?;
    }
    Some(parser.at() - 1)
}

/// A request of XREAD or XREADGROUP.
pub(crate) struct StreamRead<'a> {
    /// The time of `BLOCK`. `None` for no limit.
    pub(crate) limit: Option<Duration>,
    pub(crate) reader: Option<Reader<'a>>,
    pub(crate) keys: Args<'a>,
    ids: Args<'a>,
    count: usize,
    needs_ack: bool,
}

/// The consumer that calls XREADGROUP.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) group: &'a [u8],
    consumer: &'a [u8],
}

impl<'a> StreamRead<'a> {
    /// Reads the arguments of a command with these flags. Only XREADGROUP writes.
    pub(crate) fn parse(args: Args<'a>, flags: Flags) -> Result<StreamRead<'a>, CommandError> {
        let in_group = flags.contains(Flags::WRITE);
        let check = |option| {
            let error =
                || format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.");
            in_group.then_some(()).ok_or_else(error)
        };
        let arg = |at| args.get(at).unwrap_or_default();
        let (mut limit, mut reader, mut count, mut needs_ack) = (None, None, 0, true);
        let mut parser = OptionParser::new(args, 1);
        let streams = loop {
            if let Some(at) = parser.values("GROUP", 2) {
                check("GROUP")?;
                reader = Some(Reader { group: arg(at), consumer: arg(at + 1) });
            } else if let Some(at) = parser.value("COUNT") {
                count = parse_integer(arg(at)).ok_or(CommandError::NotAnInteger)?;
            } else if let Some(at) = parser.value("BLOCK") {
                limit = parse_timeout(arg(at))?;
            } else if parser.flag("NOACK") {
                check("NOACK")?;
                needs_ack = false;
            } else {
                break args.skip(parser.value("STREAMS").ok_or(CommandError::Syntax)?);
            }
        };
        let keys = streams.take(streams.len() / 2).filter(|_| streams.len().is_multiple_of(2));
        let keys = keys.ok_or_else(|| unbalanced(in_group))?;
        if in_group && reader.is_none() {
            return Err(CommandError::text("ERR Missing GROUP option for XREADGROUP"));
        }
        let count = if count > 0 { count } else { i64::MAX } as usize;
        Ok(StreamRead { limit, reader, keys, ids: streams.skip(keys.len()), count, needs_ack })
    }

    /// Reads the streams of `call.keys`. If there is nothing to return, writes no reply and returns
    /// false. An XREAD that waits already goes on waiting when a key gets another type.
    pub(crate) fn run(
        &self,
        call: &mut Call<'_>,
        keyspace: &mut Keyspace<'_>,
        is_first: bool,
    ) -> Result<bool, CommandError> {
        // All keys are checked before the first one changes.
        let mut starts = SmallVec::<_, 2>::new();
        for (key, id) in call.keys.iter().zip(self.ids.iter()) {
            let stream = match keyspace.read_stream(key) {
                Err(_) if !is_first && self.reader.is_none() => None,
                stream => stream?,
            };
            starts.push(self.start(key, stream, id)?);
        }
        if let [start] = starts[..] {
            let mark = call.reply.mark();
            begin_reply(call.reply, 1);
            let has_entries = self.read_one(call, keyspace, 0, start)?;
            if !has_entries {
                call.reply.rewind(mark);
            }
            return Ok(has_entries);
        }
        self.read_several(call, keyspace, &starts)
    }

    /// The id after which a key is read. `None` for the group's new entries, or without a group for
    /// no entry.
    fn start(&self, key: &Key<'_>, stream: Option<&Stream>, id: &[u8]) -> Result<Option<StreamId>, CommandError> {
        match (self.reader, id) {
            (Some(Reader { group, .. }), _) if stream.is_none_or(|stream| !stream.groups.contains_key(group)) => {
                Err((group::missing(key.bytes(), group) + " in XREADGROUP with GROUP option").into())
            }
            (Some(_), b"$") => Err(meaningless_in_group('$')),
            (Some(_), b">") => Ok(None),
            (None, b"$") => Ok(Some(stream.map_or(StreamId::ZERO, |stream| stream.log.last_id))),
            (Some(_), b"+") => Err(meaningless_in_group('+')),
            (None, b"+") => Ok(stream.and_then(|stream| stream.log.last()?.id.previous())),
            (None, b">") => Err(NEW_WITHOUT_GROUP),
            // As in Redis, the highest id is another name for `>`.
            _ => id::parse(id).map(|id| (id != StreamId::MAX).then_some(id)),
        }
    }

    /// Collects the parts of the reply first, because it begins with their number.
    fn read_several(
        &self,
        call: &mut Call<'_>,
        keyspace: &mut Keyspace<'_>,
        starts: &[Option<StreamId>],
    ) -> Result<bool, CommandError> {
        let (mut parts, mut count) = (Reply::new(), 0);
        parts.set_protocol(call.reply.protocol());
        let mut collecting = Call { reply: &mut parts, session: call.session, ..*call };
        for (number, start) in starts.iter().enumerate() {
            count += usize::from(self.read_one(&mut collecting, keyspace, number, *start)?);
        }
        if count > 0 {
            begin_reply(call.reply, count);
            for part in parts.take_parts() {
                call.reply.raw_shared(part);
            }
        }
        Ok(count > 0)
    }

    fn read_one(
        &self,
        call: &mut Call<'_>,
        keyspace: &mut Keyspace<'_>,
        number: usize,
        start: Option<StreamId>,
    ) -> Result<bool, CommandError> {
        let key = &call.keys[number];
        let Some(reader) = self.reader else {
            return Ok(match (keyspace.peek(key).map(|entry| entry.value()), start) {
                (Some(ValueRef::Stream(stream)), Some(start)) if stream.log.has_after(start) => {
                    write_within(
                        &mut call.reply_room(),
                        begin_part(call.reply, key),
                        stream.log.after(start).take(self.count),
                    )?;
                    true
                }
                _ => false,
            });
        };
        let (before, mut is_new) = (keyspace.changes(), false);
        let has_part = keyspace.update_stream(key, false, |stream| {
            is_new = group::see(stream, reader.group, reader.consumer, call.now);
            match start {
                Some(start) => self.deliver_again(begin_part(call.reply, key), stream, reader, start, call.now),
                None if !stream.log.has_after(stream.groups[reader.group].last_id) => return false,
                None => self.deliver_new(begin_part(call.reply, key), stream, reader, call.now),
            }
            true
        })?;
        if keyspace.lists_changes() && keyspace.changes() > before {
            self.replicate(call, keyspace, reader, number);
        }
        if is_new {
            call.notify(keyspace, Classes::STREAM, group::NEW_CONSUMER, key);
        }
        Ok(has_part == Some(true))
    }

    fn deliver_new(&self, reply: &mut Reply, stream: &mut Stream, reader: Reader<'_>, now: UnixMillis) {
        let (log, group) = group::to_change(stream, reader.group);
        let entries = log.after(group.last_id).take(self.count).inspect(|entry| {
            group.advance(log, entry.id);
            if self.needs_ack {
                group.assign(entry.id, reader.consumer, Delivery { at: now, count: 1 });
            }
        });
        write_entries(reply, entries);
        if self.needs_ack {
            group.consumer_mut(reader.consumer, now).active_at = Some(now);
        }
    }

    /// Returns the consumer's pending entries after `start`.
    fn deliver_again(
        &self,
        reply: &mut Reply,
        stream: &mut StreamMut<'_, '_>,
        reader: Reader<'_>,
        start: StreamId,
        now: UnixMillis,
    ) {
        let pending = stream.groups[reader.group].consumers()[reader.consumer].pending();
        let ids: Vec<_> = pending.range((Excluded(start), Unbounded)).take(self.count).copied().collect();
        reply.array(ids.len());
        for id in ids {
            if let Some(entry) = stream.log.get(id) {
                write_entry(reply, entry);
                let (_, group) = group::to_change(stream, reader.group);
                group.assign(id, reader.consumer, Delivery { at: now, count: group.pending()[&id].1.count + 1 });
            } else {
                reply.array(2);
                id::write(reply, id);
                reply.null_array();
            }
        }
    }

    fn replicate(&self, call: &mut Call<'_>, keyspace: &Keyspace<'_>, reader: Reader<'_>, number: usize) {
        let (key, mut digits) = (&call.keys[number], itoa::Buffer::new());
        let head = [
            b"XREADGROUP",
            &b"GROUP"[..],
            reader.group,
            reader.consumer,
            b"COUNT",
            digits.format(self.count).as_bytes(),
        ];
        let tail = [b"NOACK", &b"STREAMS"[..], key.bytes(), &self.ids[number]];
        replicate(call, keyspace, key, &[&head, &tail[usize::from(self.needs_ack)..]].concat());
    }
}

fn meaningless_in_group(id: char) -> CommandError {
    CommandError::from(format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result set."
    ))
}

fn unbalanced(in_group: bool) -> CommandError {
    let (name, id) = if in_group { ("xreadgroup", '>') } else { ("xread", '$') };
    format!("ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified.").into()
}

fn begin_reply(reply: &mut Reply, parts: usize) {
    match reply.protocol() {
        Protocol::Resp2 => reply.array(parts),
        Protocol::Resp3 => reply.map(parts),
    }
}

/// Writes the name of a stream. Its entries must follow.
fn begin_part<'r>(reply: &'r mut Reply, key: &Key<'_>) -> &'r mut Reply {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(2);
    }
    reply.bulk(key.bytes());
    reply
}
