//! Commands that wait until a list or a sorted set has an element: BLPOP, BZPOPMIN and so on.
//!
//! The node of the client sends `FOREBAY.TAKE` to the owner of the keys, again and again, until it
//! returns an element or the time is over ([`crate::engine`]). Between two attempts, the owner
//! holds the request until one of the keys changes ([`crate::redis::waiting`]).

use std::borrow::Cow;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use forebay_resp::Args;
use forebay_store::{Keyspace, ObjectType, parse_integer};

use super::argument::scores;
use super::key::look_to_write;
use super::list as lists;
use super::list::transfer as list_transfer;
use super::sorted_set::pop as sorted_set_pop;
use super::stream::read::StreamRead;
use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::call::{AsyncAction, Call, Flow};
use crate::command::key_specs::TAKEN;
use crate::redis::waiting::{Awaited, Ticket};

const WRITE: Flags = Flags::WRITE.union(Flags::BLOCKING);
const INSERTED: KeyUse = KeyUse::RW.union(KeyUse::INSERT);
const ALL: &[KeySpec] = &[KeySpec::range(TAKEN, 1, -2, 1)];
const COUNTED: &[KeySpec] = &[KeySpec::counted(TAKEN, 2)];
const MOVED: &[KeySpec] = &[KeySpec::at(TAKEN, 1), KeySpec::at(INSERTED, 2)];

const COST: &str = "O(N), N being the number of keys";

pub(super) const TABLE: &[Spec] = &[
    row("blmove", 6, WRITE.union(Flags::DENYOOM), Categories::LIST, MOVED).docs(
        "list",
        "6.2.0",
        "O(1)",
        "As `LMOVE`, but waits up to `timeout` seconds for an element. 0 for no limit.",
        "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout",
    ),
    row("blmpop", -5, WRITE.union(Flags::MOVABLE_KEYS), Categories::LIST, COUNTED).on_node(wait_for_elements).docs(
        "list",
        "7.0.0",
        "O(N+M), N being the number of keys and M the number of elements returned",
        "As `LMPOP`, but waits up to `timeout` seconds for an element. 0 for no limit.",
        "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
    ),
    row("blpop", -3, WRITE, Categories::LIST, ALL).differs("A waiting client gets its element just after the reply to the push. So a command right behind the push can still see the element, or take it. The same holds for the other commands that wait.").docs(
        "list",
        "2.0.0",
        COST,
        "Removes the first element of the first list that is not empty, and returns it. Waits up to `timeout` seconds for \
         one. 0 for no limit.",
        "key [key ...] timeout",
    ),
    row("brpop", -3, WRITE, Categories::LIST, ALL).docs(
        "list",
        "2.0.0",
        COST,
        "Removes the last element of the first list that is not empty, and returns it. Waits up to `timeout` seconds for one. \
         0 for no limit.",
        "key [key ...] timeout",
    ),
    row("brpoplpush", 4, WRITE.union(Flags::DENYOOM), Categories::LIST, MOVED)
        .deprecated("6.2.0", "`BLMOVE` with `RIGHT` and `LEFT`")
        .docs(
            "list",
            "2.2.0",
            "O(1)",
            "As `RPOPLPUSH`, but waits up to `timeout` seconds for an element. 0 for no limit.",
            "source destination timeout",
        ),
    row("bzmpop", -5, WRITE.union(Flags::MOVABLE_KEYS), Categories::SORTEDSET, COUNTED).on_node(wait_for_members).docs(
        "sorted-set",
        "7.0.0",
        "O(N+M*log(K)), N being the number of keys, M the number of members returned and K the size of the set",
        "As `ZMPOP`, but waits up to `timeout` seconds for a member. 0 for no limit.",
        "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
    ),
    row("bzpopmax", -3, WRITE.union(Flags::FAST), Categories::SORTEDSET, ALL).docs(
        "sorted-set",
        "5.0.0",
        COST,
        "Removes the member with the highest score of the first sorted set that is not empty, and returns it. Waits up to \
         `timeout` seconds for one. 0 for no limit.",
        "key [key ...] timeout",
    ),
    row("bzpopmin", -3, WRITE.union(Flags::FAST), Categories::SORTEDSET, ALL).docs(
        "sorted-set",
        "5.0.0",
        COST,
        "Removes the member with the lowest score of the first sorted set that is not empty, and returns it. Waits up to \
         `timeout` seconds for one. 0 for no limit.",
        "key [key ...] timeout",
    ),
    Spec::new("forebay.take", -6, WRITE.union(Flags::INTERNAL).union(Flags::ONCE), Categories::empty())
        .keys(&[KeySpec::counted(TAKEN, 1)])
        .load(Load::AllBefore)
        .on_keys(take)
        .docs(
            "list",
            "7.2.0",
            COST,
            "Makes one attempt of a command that waits for an element.",
            "numkeys key [key ...] ticket <FIRST | AGAIN | END> command [arg ...]",
        ),
    stream_attempt("forebay.xread", Flags::READONLY, &[KeySpec::counted(KeyUse::RO.union(KeyUse::ACCESS), 1)]),
    stream_attempt("forebay.xreadgroup", WRITE.union(Flags::ONCE), &[KeySpec::counted(TAKEN, 1)]),
];

const fn stream_attempt(name: &'static str, flags: Flags, keys: &'static [KeySpec]) -> Spec {
    Spec::new(name, -9, flags.union(Flags::INTERNAL), Categories::empty())
        .keys(keys)
        .load(Load::AllBefore)
        .on_keys(read_streams)
        .docs(
            "stream",
            "7.2.0",
            COST,
            "Makes one attempt of a command that waits for entries.",
            "numkeys key [key ...] ticket <FIRST | AGAIN | END> command [arg ...]",
        )
}

const fn row(name: &'static str, arity: i16, flags: Flags, of: Categories, keys: &'static [KeySpec]) -> Spec {
    Spec::new(name, arity, flags, of).keys(keys).on_node(wait)
}

fn wait(_: &mut Call<'_>) -> Result<Flow, CommandError> {
    Ok(Flow::AsyncAction(AsyncAction::Element))
}

fn wait_for_elements(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.pop_options(2, lists::End::parse)?;
    Ok(Flow::AsyncAction(AsyncAction::Element))
}

fn wait_for_members(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.pop_options(2, sorted_set_pop::End::parse)?;
    Ok(Flow::AsyncAction(AsyncAction::Element))
}

/// A request that may have to wait.
pub(crate) struct BlockingRequest<'c> {
    /// `None` for no limit.
    pub(crate) limit: Option<Duration>,
    pub(crate) awaits: Awaited,
    keys: Vec<&'c [u8]>,
    /// The command without waiting (`LMPOP`, `LMOVE`), and its arguments behind the keys. For
    /// streams, the whole request.
    command: Vec<Cow<'c, [u8]>>,
}

impl<'c> BlockingRequest<'c> {
    /// Reads the arguments of one of the commands above.
    ///
    /// # Errors
    /// When an argument is invalid.
    pub(crate) fn parse(args: Args<'c>) -> Result<BlockingRequest<'c>, CommandError> {
        let last = args.len() - 1;
        let all: Vec<&[u8]> = args.iter().collect();
        let borrowed = |args: &[&'c [u8]]| args.iter().map(|arg| Cow::Borrowed(*arg)).collect::<Vec<_>>();
        let popped = |end: &'static str| vec![Cow::Borrowed(end.as_bytes())];
        let (limit, keys, command) = match args.name().to_ascii_lowercase().as_slice() {
            b"blpop" => (parse_limit(all[last])?, all[1..last].to_vec(), popped("LPOP")),
            b"brpop" => (parse_limit(all[last])?, all[1..last].to_vec(), popped("RPOP")),
            b"bzpopmin" => (parse_limit(all[last])?, all[1..last].to_vec(), popped("ZPOPMIN")),
            b"bzpopmax" => (parse_limit(all[last])?, all[1..last].to_vec(), popped("ZPOPMAX")),
            b"brpoplpush" => (parse_limit(all[last])?, all[1..3].to_vec(), borrowed(&[b"LMOVE", b"RIGHT", b"LEFT"])),
            b"blmove" => {
                lists::End::named(all[3]).and(lists::End::named(all[4])).ok_or(CommandError::Syntax)?;
                (parse_limit(all[last])?, all[1..3].to_vec(), borrowed(&[b"LMOVE", all[3], all[4]]))
            }
            name => {
                let pop: &[u8] = if name == b"blmpop" { b"LMPOP" } else { b"ZMPOP" };
                let limit = parse_limit(all[1])?;
                let keys = parse_integer(all[2]).and_then(|keys| usize::try_from(keys).ok()).filter(|keys| *keys > 0);
                let keys = keys.ok_or(CommandError::text("ERR numkeys should be greater than 0"))?;
                let after_keys = keys.saturating_add(3);
                if after_keys > last {
                    return Err(CommandError::Syntax);
                }
                (limit, all[3..after_keys].to_vec(), borrowed(&[&[pop], &all[after_keys..]].concat()))
            }
        };
        let awaits = if command[0].starts_with(b"Z") { Awaited::SortedSet } else { Awaited::List };
        Ok(BlockingRequest { limit, awaits, keys, command })
    }

    /// Reads the arguments of XREAD or XREADGROUP.
    ///
    /// # Errors
    /// When an option is invalid.
    pub(crate) fn of_streams(args: Args<'c>, flags: Flags) -> Result<BlockingRequest<'c>, CommandError> {
        let StreamRead { limit, reader, keys, .. } = StreamRead::parse(args, flags)?;
        let awaits = reader.map_or(Awaited::Entries, |reader| {
            let mut hasher = DefaultHasher::new();
            hasher.write(reader.group);
            Awaited::Group(hasher.finish())
        });
        Ok(BlockingRequest {
            limit,
            awaits,
            keys: keys.iter().collect(),
            command: args.iter().map(Cow::from).collect(),
        })
    }

    /// The keys that XREAD reads from `$` on, each with this argument.
    pub(crate) fn open_ids(&mut self) -> Vec<(&'c [u8], &mut Cow<'c, [u8]>)> {
        let ids = self.keys.iter().copied().rev().zip(self.command.iter_mut().rev());
        ids.filter(|(_, id)| self.awaits == Awaited::Entries && id[..] == *b"$").collect()
    }

    /// The request for one attempt. Without a ticket, the client does not wait.
    pub(crate) fn attempt(&self, ticket: Option<Ticket>, phase: Phase) -> Vec<Vec<u8>> {
        let encode = |ticket: Ticket| {
            let Ticket { since, id, awaits } = ticket;
            [&since.to_le_bytes()[..], &id.to_le_bytes(), &awaits.to_bytes()].concat()
        };
        let name = match self.awaits {
            Awaited::List | Awaited::SortedSet => "forebay.take",
            Awaited::Entries => "forebay.xread",
            Awaited::Group(_) => "forebay.xreadgroup",
        };
        let head = [name.into(), self.keys.len().to_string().into_bytes()];
        let keys = self.keys.iter().map(|key| key.to_vec());
        let attempt = [ticket.map(encode).unwrap_or_default(), phase.name().to_vec()];
        let command = self.command.iter().map(|arg| arg.to_vec());
        head.into_iter().chain(keys).chain(attempt).chain(command).collect()
    }
}

/// The purpose of a `FOREBAY.TAKE`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The first attempt. It fails if a key has a value of another type.
    First,
    /// A later attempt. A key of another type causes an error only once one of the keys has an
    /// element.
    Again,
    /// The client no longer waits. This ends the attempt that is under way.
    End,
}

impl Phase {
    fn name(self) -> &'static [u8] {
        match self {
            Phase::First => b"FIRST",
            Phase::Again => b"AGAIN",
            Phase::End => b"END",
        }
    }
}

/// Reads a number of seconds. `None` for 0.
fn parse_limit(seconds: &[u8]) -> Result<Option<Duration>, CommandError> {
    let is_number = seconds.first().is_some_and(|first| !first.is_ascii_whitespace());
    let seconds = scores::parse_limit(seconds).filter(|_| is_number);
    let millis = (seconds.ok_or(CommandError::text("ERR timeout is not a float or out of range"))? * 1000.0).ceil();
    match millis {
        ..0.0 => Err(CommandError::text("ERR timeout is negative")),
        0.0 => Ok(None),
        millis if millis < i64::MAX as f64 => Ok(Some(Duration::from_millis(millis as u64))),
        _ => Err(CommandError::text("ERR timeout is out of range")),
    }
}

/// The ticket of an attempt, and the number of keys that the client waits for. `None` if the client
/// does not wait.
pub(crate) fn ticket_of(args: Args<'_>) -> Option<(Ticket, usize)> {
    let keys = args.get(1).and_then(parse_integer)? as usize;
    let (since, rest) = args.get(2 + keys)?.split_first_chunk()?;
    let (id, awaits) = rest.split_first_chunk()?;
    let awaits = Awaited::from_bytes(awaits)?;
    let is_move = args.get(4 + keys)? == b"LMOVE";
    let ticket = Ticket { since: u64::from_le_bytes(*since), id: u64::from_le_bytes(*id), awaits };
    Some((ticket, if is_move { 1 } else { keys }))
}

/// True if the request of a waiting client is an attempt, and not the end of its wait.
pub(crate) fn may_take(args: Args<'_>) -> bool {
    let phase = || args.get(3 + usize::try_from(args.get(1).and_then(parse_integer)?).ok()?);
    phase() != Some(Phase::End.name())
}

/// Makes one attempt. If there is no element for this request, ends with
/// [`CommandError::NoElement`], and the engine lets the request wait.
fn take(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let at = 3 + call.number_of_keys(1)?;
    let operation = Operation::parse(call, at + 1)?;
    if matches!(operation, Operation::Move(..)) && call.keys.len() != 2 {
        return Err(CommandError::Syntax);
    }
    let ticket = ticket_of(call.args).map(|(ticket, _)| ticket);
    let sources = if matches!(operation, Operation::Move(..)) { 1 } else { call.keys.len() };
    let taken = match call.arg(at) {
        phase if phase == Phase::End.name() => Ok(false),
        phase => try_to_take(call, keyspace, operation, ticket, sources, phase == Phase::First.name()),
    };
    match (&taken, ticket) {
        (Ok(false), Some(_)) if call.arg(at) != Phase::End.name() => return Err(CommandError::NoElement),
        (Ok(false), None) if matches!(operation, Operation::Move(..)) => call.reply.null(),
        (Ok(false), _) => call.reply.null_array(),
        (Ok(true) | Err(_), _) => {}
    }
    // The request has ended, with a result or an error. Remove its places and wake the next
    // request.
    if let Some(ticket) = ticket.filter(|_| call.node.waiting.is_any()) {
        call.node.waiting.leave(ticket, &call.keys[..sources]);
        call.node.waiting.changed(keyspace, &call.keys[..sources]);
    }
    taken.map(drop)
}

/// As [`take`], for XREAD and XREADGROUP.
fn read_streams(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (ticket, keys) = ticket_of(call.args).ok_or(CommandError::Syntax)?;
    let (phase, request) = (call.arg(3 + keys), StreamRead::parse(call.args.skip(4 + keys), call.command.spec.flags)?);
    let read = if phase == Phase::End.name() {
        call.reply.null_array();
        Ok(true)
    } else {
        request.run(call, keyspace, phase == Phase::First.name())
    };
    if read == Ok(false) {
        return Err(CommandError::NoElement);
    }
    call.node.waiting.leave(ticket, call.keys);
    read.map(drop)
}

/// Runs the operation on the first of the `sources` keys that has an element for this request.
/// False if there is none.
fn try_to_take(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    operation: Operation,
    ticket: Option<Ticket>,
    sources: usize,
    is_first_attempt: bool,
) -> Result<bool, CommandError> {
    let wanted = if operation.awaits() == Awaited::List { ObjectType::List } else { ObjectType::SortedSet };
    let sources = &call.keys[..sources];
    // A value of another type does not wake a client that waits.
    if !is_first_attempt && !sources.iter().any(|key| look_to_write(keyspace, key) == Some(wanted)) {
        return Ok(false);
    }
    for (number, key) in sources.iter().enumerate() {
        match look_to_write(keyspace, key) {
            Some(found) if found != wanted => return Err(CommandError::WrongType),
            Some(_) if ticket.is_none_or(|ticket| call.node.waiting.is_first(ticket, key)) => {
                return operation.run(call, keyspace, number).map(|()| true);
            }
            Some(_) | None => {}
        }
    }
    Ok(false)
}

/// The operation of an attempt on the first key that has an element.
#[derive(Clone, Copy)]
enum Operation {
    /// BLPOP, BRPOP and BLMPOP. Only BLMPOP has a count.
    PopElements(lists::End, Option<usize>),
    /// BZPOPMIN, BZPOPMAX and BZMPOP. Only BZMPOP has a count.
    PopMembers(sorted_set_pop::End, Option<usize>),
    /// BLMOVE.
    Move(lists::End, lists::End),
}

impl Operation {
    fn parse(call: &Call<'_>, at: usize) -> Result<Operation, CommandError> {
        use lists::End::{Left, Right};
        use sorted_set_pop::End::{Max, Min};
        Ok(match call.args.get(at).ok_or(CommandError::Syntax)? {
            b"LPOP" => Operation::PopElements(Left, None),
            b"RPOP" => Operation::PopElements(Right, None),
            b"ZPOPMIN" => Operation::PopMembers(Min, None),
            b"ZPOPMAX" => Operation::PopMembers(Max, None),
            b"LMPOP" => Operation::PopElements(lists::End::parse(call, at + 1)?, Some(call.pop_count(at + 2)?)),
            b"ZMPOP" => Operation::PopMembers(sorted_set_pop::End::parse(call, at + 1)?, Some(call.pop_count(at + 2)?)),
            _ => Operation::Move(lists::End::parse(call, at + 1)?, lists::End::parse(call, at + 2)?),
        })
    }

    fn awaits(self) -> Awaited {
        if matches!(self, Operation::PopMembers(..)) { Awaited::SortedSet } else { Awaited::List }
    }

    /// Takes elements of key `number`, and writes the reply.
    fn run(self, call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, number: usize) -> Result<(), CommandError> {
        match self {
            Operation::PopElements(end, count) => list_transfer::pop_key(call, keyspace, number, end, count),
            Operation::PopMembers(end, count) => sorted_set_pop::pop_key(call, keyspace, number, end, count),
            Operation::Move(from, to) => list_transfer::transfer(call, keyspace, from, to),
        }
    }
}
