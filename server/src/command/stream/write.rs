//! Adds and removes entries: XADD, XTRIM, XDEL and XSETID.

use forebay_store::{EntryLog, Keyspace, StreamId, StreamMut, Trim, TrimTo, UnixMillis};
use smallvec::SmallVec;

use super::id;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;

/// Without `LIMIT`, approximate trimming removes the entries of at most this many full blocks.
const BLOCKS_PER_TRIM: usize = 100;
/// The same in entries, if blocks have no limit of entries.
const ENTRIES_PER_TRIM: usize = 10_000;

pub(super) fn xadd(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (mut parser, mut options, mut creates) = (OptionParser::new(call.args, 2), TrimOptions::default(), true);
    loop {
        if parser.flag("NOMKSTREAM") {
            creates = false;
        } else if !options.take(call, &mut parser)? {
            break;
        }
    }
    let wanted = NewId::parse(call.args.get(parser.at()).unwrap_or(b"*"))?;
    let trim = options.finish(call)?;
    let fields: SmallVec<&[u8], 8> = call.args.iter().skip(parser.at() + 1).collect();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CommandError::Arity(call.command.full_name));
    }
    if matches!(wanted, NewId::Exactly(StreamId::ZERO)) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let (key, limits) = (&call.keys[0], call.node.store.settings().stream_blocks());
    let added = keyspace.update_stream(key, creates, |stream| {
        let id = wanted.after(stream.log.last_id, call.now)?;
        stream.log.push(id, &fields, limits);
        Ok::<_, CommandError>((id, trim.map(|trim| apply(stream, trim))))
    })?;
    let Some((id, trimmed)) = added.transpose()? else {
        call.reply.null();
        return Ok(());
    };
    id::write(call.reply, id);
    call.notify(keyspace, Classes::STREAM, "xadd", key);
    if let Some(trimmed) = trimmed {
        if keyspace.lists_changes() {
            call.replicate_as(keyspace, &[&[b"XADD", key.bytes(), call.arg(parser.at())], &fields[..]].concat());
        }
        trimmed.report(call, keyspace);
    }
    Ok(())
}

pub(super) fn xtrim(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (mut parser, mut options) = (OptionParser::new(call.args, 2), TrimOptions::default());
    while options.take(call, &mut parser)? {}
    if parser.has_more() {
        return Err(CommandError::Syntax);
    }
    if options.to.is_none() && options.limit == Some(0) {
        return Err(CommandError::text("ERR syntax error, XTRIM must be called with a trimming strategy"));
    }
    let trim = options.finish(call)?.ok_or(CommandError::Syntax)?;
    let trimmed = keyspace.update_stream(&call.keys[0], false, |stream| apply(stream, trim))?.unwrap_or_default();
    call.reply.integer(trimmed.removed as i64);
    trimmed.report(call, keyspace);
    Ok(())
}

pub(super) fn xdel(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let removed = keyspace.update_stream(&call.keys[0], false, |stream| {
        let ids: Vec<_> = call.args.iter().skip(2).map(id::parse).collect::<Result<_, _>>()?;
        Ok::<_, CommandError>(ids.iter().filter(|id| stream.log.get(**id).is_some() && stream.log.remove(**id)).count())
    })?;
    let removed = removed.transpose()?.unwrap_or(0);
    if removed > 0 {
        call.notify(keyspace, Classes::STREAM, "xdel", &call.keys[0]);
    }
    call.reply.integer(removed as i64);
    Ok(())
}

pub(super) fn xsetid(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let last_id = id::parse(call.arg(2))?;
    let (mut parser, mut added, mut deleted) = (OptionParser::new(call.args, 3), None, StreamId::ZERO);
    while parser.has_more() {
        if let Some(at) = parser.value("ENTRIESADDED") {
            added = Some(not_negative(call, at, "ERR entries_added must be positive")? as u64);
        } else {
            deleted = id::parse(call.arg(parser.value("MAXDELETEDID").ok_or(CommandError::Syntax)?))?;
            if last_id < deleted {
                return Err(too_small("ID", "the provided max_deleted_entry_id"));
            }
        }
    }
    let set = keyspace.update_stream(&call.keys[0], false, |stream| {
        check_counters(&stream.log, last_id, added).map(|()| {
            let log = &mut stream.log;
            (log.last_id, log.added) = (last_id, added.unwrap_or(log.added));
            if deleted != StreamId::ZERO {
                log.max_deleted_id = deleted;
            }
        })
    })?;
    set.ok_or(CommandError::NoSuchKey)??;
    call.notify(keyspace, Classes::STREAM, "xsetid", &call.keys[0]);
    call.reply.ok();
    Ok(())
}

fn check_counters(log: &EntryLog, last_id: StreamId, added: Option<u64>) -> Result<(), CommandError> {
    if last_id < log.max_deleted_id {
        Err(too_small("ID", "current max_deleted_entry_id"))
    } else if log.has_after(last_id) {
        Err(too_small("ID", "the target stream top item"))
    } else if added.is_some_and(|added| added < log.len() as u64) {
        Err(too_small("entries_added", "the target stream length"))
    } else {
        Ok(())
    }
}

fn too_small(argument: &str, limit: &str) -> CommandError {
    CommandError::from(format!("ERR The {argument} specified in XSETID is smaller than {limit}"))
}

fn not_negative(call: &Call<'_>, at: usize, message: &'static str) -> Result<usize, CommandError> {
    usize::try_from(call.integer(at)?).map_err(|_| CommandError::text(message))
}

/// The id that XADD asks for.
#[derive(Clone, Copy)]
enum NewId {
    /// `*`.
    Generated,
    /// `5-*`.
    InMillisecond(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<NewId, CommandError> {
        match text {
            b"*" => Ok(NewId::Generated),
            [millis @ .., b'-', b'*'] => id::parse_part(millis).map(NewId::InMillisecond),
            _ => id::parse(text).map(NewId::Exactly),
        }
    }

    fn after(self, last: StreamId, now: UnixMillis) -> Result<StreamId, CommandError> {
        const EXHAUSTED: &str = "ERR The stream has exhausted the last possible ID, unable to add more items";
        const TOO_SMALL: &str = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
        let next = last.next().ok_or(CommandError::text(EXHAUSTED))?;
        match self {
            NewId::Generated => Ok(next.max(StreamId { millis: now as u64, sequence: 0 })),
            NewId::InMillisecond(millis) if millis >= next.millis => Ok(next.max(StreamId { millis, sequence: 0 })),
            NewId::Exactly(id) if id >= next => Ok(id),
            NewId::InMillisecond(_) | NewId::Exactly(_) => Err(CommandError::text(TOO_SMALL)),
        }
    }
}

#[derive(Default)]
struct TrimOptions {
    to: Option<TrimTo>,
    is_approximate: bool,
    limit: Option<usize>,
}

impl TrimOptions {
    /// Reads the next option. False if it is not about trimming.
    fn take(&mut self, call: &Call<'_>, parser: &mut OptionParser<'_>) -> Result<bool, CommandError> {
        if let Some(at) = parser.value("LIMIT") {
            self.limit = Some(not_negative(call, at, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(true);
        }
        let sign = call.args.get(parser.at() + 1).filter(|_| parser.at() + 2 < call.args.len());
        let values = if matches!(sign, Some(b"~" | b"=")) { 2 } else { 1 };
        let is_length = parser.values("MAXLEN", values).is_some();
        if !is_length && parser.values("MINID", values).is_none() {
            return Ok(false);
        }
        if self.to.is_some() {
            return Err(CommandError::text(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.is_approximate = sign == Some(b"~");
        self.to = Some(if is_length {
            TrimTo::Length(not_negative(call, parser.at() - 1, "ERR The MAXLEN argument must be >= 0.")?)
        } else {
            TrimTo::Id(id::parse(call.arg(parser.at() - 1))?)
        });
        Ok(true)
    }

    fn finish(self, call: &Call<'_>) -> Result<Option<Trim>, CommandError> {
        let lacks =
            |option| Err(CommandError::from(format!("ERR syntax error, LIMIT cannot be used without {option}")));
        let limit = match (self.limit, call.node.store.settings().stream_blocks().entries) {
            (Some(1..), _) if self.to.is_none() => return lacks("specifying a trimming strategy"),
            (Some(_), _) if !self.is_approximate => return lacks("the special ~ option"),
            (Some(0), _) => usize::MAX,
            (Some(limit), _) => limit,
            (None, 0) => ENTRIES_PER_TRIM,
            (None, entries) => entries.saturating_mul(BLOCKS_PER_TRIM),
        };
        Ok(self.to.map(|to| Trim { to, whole_blocks: self.is_approximate.then_some(limit) }))
    }
}

/// The numbers of entries after trimming.
#[derive(Default)]
struct Trimmed {
    removed: usize,
    left: usize,
}

fn apply(stream: &mut StreamMut<'_, '_>, trim: Trim) -> Trimmed {
    let removed = stream.log.excess(trim);
    if removed > 0 {
        stream.log.remove_oldest(removed);
    }
    Trimmed { removed, left: stream.log.len() }
}

impl Trimmed {
    fn report(self, call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) {
        if self.removed > 0 {
            let (key, mut digits) = (&call.keys[0], itoa::Buffer::new());
            call.replicate_as(keyspace, &[b"XTRIM", key.bytes(), b"MAXLEN", digits.format(self.left).as_bytes()]);
            call.notify(keyspace, Classes::STREAM, "xtrim", key);
        }
    }
}
