//! Gives pending entries to another consumer: XCLAIM and XAUTOCLAIM.

use forebay_resp::Reply;
use forebay_store::{Delivery, EntryLog, Keyspace, StreamId, StreamMut, UnixMillis};

use super::range::write_entries;
use super::{group, id};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;

/// XAUTOCLAIM looks at this many pending entries for each one that it may claim.
const ATTEMPTS_PER_ENTRY: usize = 10;
const DEFAULT_COUNT: usize = 100;
/// Redis' limit for `COUNT`.
const MAX_COUNT: i64 = i64::MAX / 16;

pub(super) fn xclaim(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    in_group(call, keyspace, |call, stream| {
        let mut claim = Claim::new(call, number(call, 4, "min-idle-time", "XCLAIM")?);
        let ids: Vec<_> = call.args.iter().skip(5).map_while(|text| id::parse(text).ok()).collect();
        let last_id = claim.read_options(call, 5 + ids.len())?;
        if last_id > stream.groups[call.arg(2)].last_id {
            group::to_change(stream, call.arg(2)).1.last_id = last_id;
        }
        for id in ids {
            claim.attempt(call, stream, id);
        }
        claim.write(call.reply, &stream.log);
        Ok(())
    })
}

pub(super) fn xautoclaim(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let mut claim = Claim::new(call, number(call, 4, "min-idle-time", "XAUTOCLAIM")?);
    let start = id::parse_start(call.arg(5))?;
    let (mut parser, mut count) = (OptionParser::new(call.args, 6), DEFAULT_COUNT);
    while parser.has_more() {
        if parser.flag("JUSTID") {
            claim.only_ids = true;
        } else {
            let given = call.integer_within(parser.value("COUNT").ok_or(CommandError::Syntax)?, 1..=MAX_COUNT);
            count = given.map_err(|_| CommandError::text("ERR COUNT must be > 0"))? as usize;
        }
    }
    in_group(call, keyspace, |call, stream| {
        let name = call.arg(2);
        let first_from =
            |stream: &StreamMut<'_, '_>, id| stream.groups[name].pending().range(id..).next().map(|(id, _)| *id);
        let mut cursor = first_from(stream, start);
        for _ in 0..count * ATTEMPTS_PER_ENTRY {
            let Some(id) = cursor.filter(|_| claim.claimed.len() + claim.deleted.len() < count) else { break };
            claim.attempt(call, stream, id);
            cursor = id.next().and_then(|next| first_from(stream, next));
        }
        call.reply.array(3);
        id::write(call.reply, cursor.unwrap_or_default());
        claim.write(call.reply, &stream.log);
        write_ids(call.reply, &claim.deleted);
        Ok(())
    })
}

/// Runs a command if its group exists, and creates its consumer.
fn in_group(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    run: impl FnOnce(&mut Call<'_>, &mut StreamMut<'_, '_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let (key, name, consumer) = (&call.keys[0], call.arg(2), call.arg(3));
    let missing = || CommandError::from(group::missing(key.bytes(), name));
    let is_new = keyspace.update_stream(key, false, |stream| {
        let is_new = !stream.groups.get(name).ok_or_else(missing)?.consumers().contains_key(consumer);
        run(call, stream)?;
        group::see(stream, name, consumer, call.now);
        Ok::<_, CommandError>(is_new)
    })?;
    if is_new.ok_or_else(missing)?? {
        call.notify(keyspace, Classes::STREAM, group::NEW_CONSUMER, key);
    }
    Ok(())
}

/// The options of a claim, and its results so far.
#[derive(Default)]
struct Claim {
    min_idle: i64,
    delivered_at: UnixMillis,
    deliveries: Option<u64>,
    /// Entries that are not pending are claimed, too.
    is_forced: bool,
    only_ids: bool,
    claimed: Vec<StreamId>,
    /// Pending entries that the stream no longer has.
    deleted: Vec<StreamId>,
}

impl Claim {
    fn new(call: &Call<'_>, min_idle: i64) -> Claim {
        Claim { min_idle, delivered_at: call.now, ..Claim::default() }
    }

    /// Reads the options of XCLAIM, and returns `LASTID`.
    fn read_options(&mut self, call: &Call<'_>, at: usize) -> Result<StreamId, CommandError> {
        let (mut parser, mut last_id) = (OptionParser::new(call.args, at), StreamId::ZERO);
        while parser.has_more() {
            if parser.flag("FORCE") {
                self.is_forced = true;
            } else if parser.flag("JUSTID") {
                self.only_ids = true;
            } else if let Some(at) = parser.value("IDLE") {
                self.delivered_at = call.now.saturating_sub(number(call, at, "IDLE option", "XCLAIM")?);
            } else if let Some(at) = parser.value("TIME") {
                self.delivered_at = number(call, at, "TIME option", "XCLAIM")?;
            } else if let Some(at) = parser.value("RETRYCOUNT") {
                self.deliveries = number(call, at, "RETRYCOUNT option", "XCLAIM")?.try_into().ok();
            } else if let Some(at) = parser.value("LASTID") {
                last_id = id::parse(call.arg(at))?;
            } else {
                return Err(format!("ERR Unrecognized XCLAIM option '{}'", call.text(parser.at())).into());
            }
        }
        if !(0..=call.now).contains(&self.delivered_at) {
            self.delivered_at = call.now;
        }
        Ok(last_id)
    }

    fn attempt(&mut self, call: &Call<'_>, stream: &mut StreamMut<'_, '_>, id: StreamId) {
        let (name, consumer) = (call.arg(2), call.arg(3));
        let earlier = match (stream.groups[name].pending().get(&id), stream.log.get(id)) {
            (Some(_), None) => {
                group::to_change(stream, name).1.acknowledge(id);
                return self.deleted.push(id);
            }
            (Some((_, delivery)), Some(_)) if delivery.idle(call.now) >= self.min_idle => delivery.count,
            (None, Some(_)) if self.is_forced => 1,
            _ => return,
        };
        let count = self.deliveries.unwrap_or(earlier + u64::from(!self.only_ids));
        let (_, group) = group::to_change(stream, name);
        group.consumer_mut(consumer, call.now).active_at = Some(call.now);
        group.assign(id, consumer, Delivery { at: self.delivered_at, count });
        self.claimed.push(id);
    }

    fn write(&self, reply: &mut Reply, log: &EntryLog) {
        if self.only_ids {
            write_ids(reply, &self.claimed);
        } else {
            write_entries(reply, self.claimed.iter().filter_map(|id| log.get(*id)));
        }
    }
}

fn number(call: &Call<'_>, at: usize, argument: &str, command: &str) -> Result<i64, CommandError> {
    call.integer(at).map_err(|_| format!("ERR Invalid {argument} argument for {command}").into())
}

fn write_ids(reply: &mut Reply, ids: &[StreamId]) {
    reply.array(ids.len());
    for id in ids {
        id::write(reply, *id);
    }
}
