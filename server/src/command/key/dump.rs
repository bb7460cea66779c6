//! DUMP and RESTORE, and FOREBAY.DUMP, by which `forebay export` reads a key.
//!
//! RESTORE refuses every key of a row. Its payload is an old copy, which must neither hide the
//! row nor replace it in the database. The owner checks this under the key's lock, so an import is
//! safe even while the groups change.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_origin::{KeyKind, shown_key};
use forebay_rdb::{RdbError, RdbProblem, payload};
use forebay_store::{Key, Keyspace, LentEntry, ReadOptions, UnixMillis};

use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::argument::expire_options::TimeForm;
use crate::command::call::options::OptionParser;
use crate::command::call::room::PIECE;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Merge, Spec};
use crate::command::call::{Call, Flow};

/// A restored value may take this many times `proto-max-bulk-len`, because its payload can be
/// compressed. It never takes more than `maxmemory`.
const MOST_EXPANSION: usize = 8;

const READ: &[KeySpec] = &[KeySpec::one(KeyUse::RO.union(KeyUse::ACCESS))];
const PER_ELEMENT: &str = "O(N), N being the size of the value";

pub(crate) const TABLE: &[Spec] = &[
    Spec::new("dump", 2, Flags::READONLY, Categories::KEYSPACE)
        .keys(READ)
        .load(Load::OnMiss)
        .on_keys(dump)
        .tips(&["nondeterministic_output"])
        .differs("The payload is not compressed, and has the oldest [RDB version](migrating.md#formats) for its value.")
        .docs("generic", "2.6.0", PER_ELEMENT, "Returns the value of a key as a payload for `RESTORE`.", "key"),
    Spec::new("forebay.dump", -2, Flags::READONLY, Categories::KEYSPACE)
        .keys(READ)
        .on_keys(dump_with_deadline)
        .tips(&["nondeterministic_output"])
        .docs(
            "generic",
            "7.2.0",
            PER_ELEMENT,
            "Returns the replies of `DUMP` and `PEXPIRETIME` together, or `INGROUP` for a key of a group. It does not \
             count as a use of the key. With `SMALL`, a value above 1 MB gives 0. A number starts a transfer instead, \
             and with an offset, it returns the next piece, the expiry time, and 1 after the last piece.",
            "key [SMALL|transfer] [offset]",
        ),
    Spec::new("forebay.losses", 1, Flags::READONLY, Categories::KEYSPACE)
        .on_node(losses)
        .everywhere(Merge::Sum)
        .tips(&["nondeterministic_output"])
        .docs(
            "generic",
            "7.2.0",
            "O(1)",
            "Returns a number that rises when any node evicts a key without a TTL, or a slot loses its last copy.",
            "",
        ),
    Spec::new(
        "restore",
        -4,
        Flags::WRITE.union(Flags::DENYOOM).union(Flags::CACHE_ONLY),
        Categories::KEYSPACE.union(Categories::DANGEROUS),
    )
    .keys(&[KeySpec::one(KeyUse::OW.union(KeyUse::UPDATE))])
    .on_keys(restore)
    .differs(
        "Refused with `INGROUP` for a key of a group. Accepts the payloads of later releases of Redis and Valkey. \
         `IDLETIME` counts up to 11 days.",
    )
    .docs(
        "generic",
        "2.6.0",
        PER_ELEMENT,
        "Creates a key from a payload of `DUMP`.",
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    ),
];

/// The options of RESTORE.
struct RestoreOptions {
    replaces: bool,
    time: TimeForm,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

fn dump(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let Some(value) = keyspace.read(&call.keys[0]) else {
        call.reply.null();
        return Ok(());
    };
    // One growing buffer would need twice the payload's size for a moment.
    let (mut room, mut fits, mut pieces, mut rest) = (call.room(), Ok(()), Vec::new(), Vec::new());
    payload::in_pieces(value, &mut rest, &mut |out| {
        if out.len() >= PIECE {
            fits = room.take(out.len());
            pieces.push(Bytes::copy_from_slice(out));
            out.clear();
        }
        fits.is_ok()
    });
    fits?;
    pieces.push(rest.into());
    call.reply.bulk_of_parts(pieces);
    Ok(())
}

fn dump_with_deadline(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    let id = match call.args.len() {
        2 => None,
        3 if call.is(2, "SMALL") => None,
        3 => Some(call.integer(2)?),
        4 => return next_piece(call),
        _ => return Err(CommandError::Syntax),
    };
    if call.node.cache.kind_of(key.bytes()) != Some(KeyKind::Unknown) {
        refuse_in_group(call, key)?;
    }
    let usual = keyspace.access();
    keyspace.set_access(ReadOptions { allow_stale: false, ..usual });
    let mut is_huge = false;
    // A loaded entry can outlast its group for a moment.
    match keyspace.peek(key).filter(|entry| entry.fill().is_none()) {
        Some(entry) if call.args.len() > 2 && entry.memory_usage() >= LentEntry::HUGE => {
            is_huge = true;
            call.reply.integer(0);
        }
        Some(entry) => {
            call.reply.array(2);
            call.reply.bulk_shared(payload::of_value(entry.value()).into());
            call.reply.integer(entry.deadline().unwrap_or(-1));
        }
        None => call.reply.null_array(),
    }
    keyspace.set_access(usual);
    if let Some(id) = id.filter(|_| is_huge)
        && let Some(lent) = keyspace.lend_entry(key)
    {
        call.node.exports.begin(id, key, lent)?;
    }
    Ok(())
}

fn next_piece(call: &mut Call<'_>) -> Result<(), CommandError> {
    let (piece, deadline) = call.node.exports.next(call.integer(2)?, &call.keys[0], call.integer(3)?)?;
    call.reply.array(3);
    call.reply.bulk_shared(piece.bytes.into());
    call.reply.integer(deadline.unwrap_or(-1));
    call.reply.integer(piece.is_last.into());
    Ok(())
}

fn losses(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let slots = call.node.member().map_or(0, |member| member.health.lost_slots());
    call.reply.integer((call.node.store.counters().evicted_persistent + slots) as i64);
    Ok(Flow::Continue)
}

fn restore(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (options, key) = (RestoreOptions::parse(call)?, &call.keys[0]);
    refuse_in_group(call, key)?;
    let existed = keyspace.peek(key).is_some();
    if existed && !options.replaces {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let deadline = deadline(call, options.time)?;
    // The payload is decoded, and then moved into the collection.
    let mut room = call.room();
    room.take(2 * call.arg(3).len())?;
    let mut value = payload::read_value(call.arg(3), largest_value(call)).map_err(bad_payload)?;
    value.move_to(keyspace, key, deadline);
    if keyspace.lists_changes() && call.arg(3).len() >= LentEntry::HUGE {
        // With a list of changes, replicas get the value in pieces instead of the request.
        call.session.run.changes.get_or_insert_default();
    }
    if keyspace.peek(key).is_some() {
        keyspace.set_usage(key, options.idle_seconds, options.frequency);
        call.notify(keyspace, Classes::GENERIC, "restore", key);
    } else if existed {
        call.notify(keyspace, Classes::GENERIC, "del", key);
    }
    call.reply.ok();
    Ok(())
}

fn refuse_in_group(call: &Call<'_>, key: &Key<'_>) -> Result<(), CommandError> {
    // A replica must repeat each write that the owner has accepted, whatever its own groups say.
    if key.db() != 0 || call.session.caller.is_replaying || !call.node.cache.may_be_row(key.bytes()) {
        return Ok(());
    }
    let key = shown_key(key.bytes());
    Err(format!("INGROUP the key {key} belongs to a group, so its value is in the database: read it to load it").into())
}

fn deadline(call: &Call<'_>, time: TimeForm) -> Result<Option<UnixMillis>, CommandError> {
    match call.integer(2)? {
        ..0 => Err(CommandError::text("ERR Invalid TTL value, must be >= 0")),
        0 => Ok(None),
        amount => time.deadline(amount, call.now).map(Some).ok_or(CommandError::InvalidExpire("restore")),
    }
}

fn largest_value(call: &Call<'_>) -> usize {
    let settings = &call.node.settings;
    let expanded = settings.proto_max_bulk_len.load(Relaxed).saturating_mul(MOST_EXPANSION);
    match settings.maxmemory.load(Relaxed) {
        _ if call.session.caller.is_replaying => usize::MAX,
        0 => expanded,
        memory => expanded.min(memory as usize),
    }
}

/// Redis' error, with the reason if Redis would have accepted the payload.
pub(crate) fn bad_payload(error: RdbError) -> CommandError {
    match error.problem {
        RdbProblem::WrongChecksum => CommandError::text("ERR DUMP payload version or checksum are wrong"),
        RdbProblem::Damaged(_) | RdbProblem::Truncated => CommandError::text("ERR Bad data format"),
        problem => format!("ERR Bad data format: {problem}").into(),
    }
}

impl RestoreOptions {
    fn parse(call: &Call<'_>) -> Result<RestoreOptions, CommandError> {
        let mut options =
            RestoreOptions { replaces: false, time: TimeForm::MILLISECONDS, idle_seconds: None, frequency: None };
        let mut parser = OptionParser::new(call.args, 4);
        while parser.has_more() {
            if parser.flag("REPLACE") {
                options.replaces = true;
            } else if parser.flag("ABSTTL") {
                options.time = TimeForm::UNIX_MILLISECONDS;
            } else if options.frequency.is_none()
                && let Some(at) = parser.value("IDLETIME")
            {
                let invalid = CommandError::text("ERR Invalid IDLETIME value, must be >= 0");
                options.idle_seconds = Some(call.integer(at)?.try_into().or(Err(invalid))?);
            } else {
                let at = parser.value("FREQ").filter(|_| options.idle_seconds.is_none()).ok_or(CommandError::Syntax)?;
                let invalid = CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255");
                options.frequency = Some(call.integer(at)?.try_into().or(Err(invalid))?);
            }
        }
        Ok(options)
    }
}
