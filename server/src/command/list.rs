//! Commands about lists, except those that wait for an element.
//!
//! Every change loads a missing list first. Otherwise the cache would have only the elements that
//! were added, and later reads would take them for the whole list.

mod search;
pub(crate) mod transfer;

use forebay_resp::Reply;
use forebay_store::{Keyspace, ListMut, ListRef};

use super::argument::index_range::IndexRange;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::key_specs::{DELETED_FROM, INSERTED_INTO, LOOKED_AT, READ_OUT, TAKEN, UPDATED};
use search::{lpos, lrem};
use transfer::{lmove, lmpop, rpoplpush};

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const GROW: Flags = WRITE.union(Flags::DENYOOM);
const FAST_GROW: Flags = GROW.union(Flags::FAST);

const MOVED: &[KeySpec] = &[KeySpec::at(TAKEN, 1), KeySpec::at(KeyUse::RW.union(KeyUse::INSERT), 2)];

const PER_ELEMENT: &str = "O(N), N being the number of elements added";
const PER_LENGTH: &str = "O(N), N being the length of the list";

pub(super) const TABLE: &[Spec] = &[
    Spec::new("lindex", 3, READ, Categories::LIST).keys(READ_OUT).load(Load::OnMiss).on_keys(lindex).docs(
        "list",
        "1.0.0",
        "O(1) for both ends, otherwise O(N), N being the number of elements up to the nearer end",
        "Returns the element at a position.",
        "key index",
    ),
    Spec::new("linsert", 5, GROW, Categories::LIST).keys(INSERTED_INTO).load(Load::Before).on_keys(linsert).docs(
        "list",
        "2.2.0",
        "O(N), N being the number of elements before the pivot",
        "Inserts an element before or after another one.",
        "key <BEFORE | AFTER> pivot element",
    ),
    Spec::new("llen", 2, READ.union(Flags::FAST), Categories::LIST)
        .keys(LOOKED_AT)
        .load(Load::OnMiss)
        .on_keys(llen)
        .docs("list", "1.0.0", "O(1)", "Returns the length of a list.", "key"),
    Spec::new("lmove", 5, GROW, Categories::LIST).keys(MOVED).load(Load::AllBefore).on_keys(lmove).docs(
        "list",
        "6.2.0",
        "O(1)",
        "Moves an element from one end of a list to an end of another list, and returns it.",
        "source destination <LEFT | RIGHT> <LEFT | RIGHT>",
    ),
    Spec::new("lmpop", -4, WRITE.union(Flags::MOVABLE_KEYS), Categories::LIST)
        .keys(&[KeySpec::counted(TAKEN, 1)])
        .load(Load::AllBefore)
        .on_keys(lmpop)
        .docs(
            "list",
            "7.0.0",
            "O(N+M), N being the number of keys and M the number of elements returned",
            "Removes elements from the first list that is not empty, and returns them.",
            "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        ),
    Spec::new("lpop", -2, WRITE.union(Flags::FAST), Categories::LIST)
        .keys(&[KeySpec::one(TAKEN)])
        .load(Load::Before)
        .on_keys(lpop)
        .docs(
            "list",
            "1.0.0",
            "O(N), N being the number of elements returned",
            "Removes the first elements of a list, and returns them.",
            "key [count]",
        ),
    Spec::new("lpos", -3, READ, Categories::LIST).keys(READ_OUT).load(Load::OnMiss).on_keys(lpos).docs(
        "list",
        "6.0.6",
        PER_LENGTH,
        "Returns the positions of the elements that equal a given one.",
        "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
    ),
    Spec::new("lpush", -3, FAST_GROW, Categories::LIST).keys(INSERTED_INTO).load(Load::Before).on_keys(lpush).docs(
        "list",
        "1.0.0",
        PER_ELEMENT,
        "Adds elements in front of a list.",
        "key element [element ...]",
    ),
    Spec::new("lpushx", -3, FAST_GROW, Categories::LIST)
        .keys(INSERTED_INTO)
        .load(Load::Before)
        .event(Classes::LIST, "lpush")
        .on_keys(lpushx)
        .docs(
            "list",
            "2.2.0",
            PER_ELEMENT,
            "Adds elements in front of a list, if it exists.",
            "key element [element ...]",
        ),
    Spec::new("lrange", 4, READ, Categories::LIST).keys(READ_OUT).load(Load::OnMiss).on_keys(lrange).docs(
        "list",
        "1.0.0",
        "O(S+N), S being the distance of the range from the nearer end and N the number of elements returned",
        "Returns the elements at a range of positions.",
        "key start stop",
    ),
    Spec::new("lrem", 4, WRITE, Categories::LIST).keys(DELETED_FROM).load(Load::Before).on_keys(lrem).docs(
        "list",
        "1.0.0",
        PER_LENGTH,
        "Removes elements that equal a given one.",
        "key count element",
    ),
    Spec::new("lset", 4, GROW, Categories::LIST).keys(UPDATED).load(Load::Before).on_keys(lset).docs(
        "list",
        "1.0.0",
        "O(1) for both ends, otherwise O(N), N being the number of elements up to the nearer end",
        "Replaces the element at a position.",
        "key index element",
    ),
    Spec::new("ltrim", 4, WRITE, Categories::LIST).keys(DELETED_FROM).load(Load::Before).on_keys(ltrim).docs(
        "list",
        "1.0.0",
        "O(N), N being the number of elements removed",
        "Removes all elements outside a range of positions.",
        "key start stop",
    ),
    Spec::new("rpop", -2, WRITE.union(Flags::FAST), Categories::LIST)
        .keys(&[KeySpec::one(TAKEN)])
        .load(Load::Before)
        .on_keys(rpop)
        .docs(
            "list",
            "1.0.0",
            "O(N), N being the number of elements returned",
            "Removes the last elements of a list, and returns them.",
            "key [count]",
        ),
    Spec::new("rpoplpush", 3, GROW, Categories::LIST)
        .keys(MOVED)
        .load(Load::AllBefore)
        .on_keys(rpoplpush)
        .deprecated("6.2.0", "`LMOVE` with `RIGHT` and `LEFT`")
        .docs(
            "list",
            "1.2.0",
            "O(1)",
            "Moves the last element of a list to the front of another list, and returns it.",
            "source destination",
        ),
    Spec::new("rpush", -3, FAST_GROW, Categories::LIST).keys(INSERTED_INTO).load(Load::Before).on_keys(rpush).docs(
        "list",
        "1.0.0",
        PER_ELEMENT,
        "Adds elements at the end of a list.",
        "key element [element ...]",
    ),
    Spec::new("rpushx", -3, FAST_GROW, Categories::LIST)
        .keys(INSERTED_INTO)
        .load(Load::Before)
        .event(Classes::LIST, "rpush")
        .on_keys(rpushx)
        .docs(
            "list",
            "2.2.0",
            PER_ELEMENT,
            "Adds elements at the end of a list, if it exists.",
            "key element [element ...]",
        ),
];

/// One end of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

impl End {
    /// Reads argument `at`.
    pub(super) fn parse(call: &Call<'_>, at: usize) -> Result<End, CommandError> {
        call.args.get(at).and_then(End::named).ok_or(CommandError::Syntax)
    }

    pub(super) fn named(word: &[u8]) -> Option<End> {
        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        is(b"LEFT").then_some(End::Left).or(is(b"RIGHT").then_some(End::Right))
    }

    pub(super) fn push(self, list: &mut ListMut<'_, '_>, element: &[u8]) {
        match self {
            End::Left => list.push_front(element),
            End::Right => list.push_back(element),
        }
    }

    /// Removes elements from this end, and writes them. Without a count, removes one element, and
    /// writes it without an array. Returns the number of them.
    pub(super) fn pop(self, call: &mut Call<'_>, list: &mut ListMut<'_, '_>, count: Option<usize>) -> usize {
        let popped = count.unwrap_or(1).min(list.len());
        if count.is_some() {
            call.reply.array(popped);
        }
        self.write(call, list.as_ref(), popped);
        self.remove(list, popped);
        popped
    }

    /// Writes up to `count` elements from this end as bulk strings. Returns the number of them.
    pub(super) fn write(self, call: &mut Call<'_>, list: ListRef<'_>, count: usize) -> usize {
        let count = count.min(list.len());
        match self {
            End::Left => list.iter().take(count).for_each(|element| call.reply.bulk(element)),
            End::Right => list.iter().rev().take(count).for_each(|element| call.reply.bulk(element)),
        }
        count
    }

    /// Removes `count` elements, which must exist.
    pub(super) fn remove(self, list: &mut ListMut<'_, '_>, count: usize) {
        match self {
            End::Left => list.remove(0..count),
            End::Right => list.remove(list.len() - count..list.len()),
        }
    }
}

fn lpush(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    push(call, keyspace, End::Left, true)
}

fn rpush(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    push(call, keyspace, End::Right, true)
}

fn lpushx(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    push(call, keyspace, End::Left, false)
}

fn rpushx(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    push(call, keyspace, End::Right, false)
}

fn push(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, end: End, create: bool) -> Result<(), CommandError> {
    let elements = call.args.skip(2);
    let len = keyspace.update_list(&call.keys[0], create, |list| {
        elements.iter().for_each(|element| end.push(list, element));
        list.len()
    })?;
    call.reply.integer(len.unwrap_or(0) as i64);
    Ok(())
}

fn lpop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    pop(call, keyspace, End::Left)
}

fn rpop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    pop(call, keyspace, End::Right)
}

fn pop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, end: End) -> Result<(), CommandError> {
    let count = match call.args.len() {
        2 => None,
        3 => Some(call.count(2, "ERR value is out of range, must be positive")?),
        _ => return Err(CommandError::Arity(call.command.full_name)),
    };
    let key = &call.keys[0];
    let popped = keyspace.update_list(key, false, |list| end.pop(call, list, count))?;
    match (popped, count) {
        (Some(_), _) => {}
        (None, None) => call.reply.null(),
        (None, Some(_)) => call.reply.null_array(),
    }
    Ok(())
}

fn llen(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let len = keyspace.read_list(&call.keys[0])?.map_or(0, |list| list.len());
    call.reply.integer(len as i64);
    Ok(())
}

fn lindex(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let element = match keyspace.read_list(&call.keys[0])? {
        None => None,
        Some(list) => position(call.integer(2)?, list.len()).and_then(|at| list.get(at)),
    };
    call.reply.optional(element, Reply::bulk);
    Ok(())
}

fn lrange(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let range = IndexRange::parse(call, 2)?;
    let Some(list) = keyspace.read_list(&call.keys[0])? else {
        call.reply.array(0);
        return Ok(());
    };
    let range = range.elements(list.len());
    call.reply.array(range.len());
    call.write_each(list.iter_from(range.start).take(range.len()), Reply::bulk)
}

fn lset(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let set = keyspace.update_list(&call.keys[0], false, |list| {
        let at = position(call.integer(2)?, list.len()).ok_or(CommandError::OutOfRange)?;
        list.replace(at, call.arg(3));
        Ok::<_, CommandError>(())
    })?;
    set.ok_or(CommandError::NoSuchKey)??;
    call.reply.ok();
    Ok(())
}

fn linsert(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let behind = match call.arg(2) {
        word if word.eq_ignore_ascii_case(b"BEFORE") => 0,
        word if word.eq_ignore_ascii_case(b"AFTER") => 1,
        _ => return Err(CommandError::Syntax),
    };
    let (pivot, element) = (call.arg(3), call.arg(4));
    let len = keyspace.update_list(&call.keys[0], false, |list| {
        let Some(at) = list.as_ref().iter().position(|other| other == pivot) else { return -1 };
        list.insert(at + behind, element);
        list.len() as i64
    })?;
    call.reply.integer(len.unwrap_or(0));
    Ok(())
}

fn ltrim(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let range = IndexRange::parse(call, 2)?;
    let keeps_all = keyspace.update_list(&call.keys[0], false, |list| {
        let (kept, len) = (range.elements(list.len()), list.len());
        list.remove(kept.end..len);
        list.remove(0..kept.start);
        kept.len() == len
    })?;
    if keeps_all == Some(true) {
        // As in Redis, WATCH counts this as a write.
        keyspace.announce(&call.keys[0]);
    }
    call.reply.ok();
    Ok(())
}

/// The position that a client means, counted from the front. `None` if it is outside the list.
fn position(index: i64, len: usize) -> Option<usize> {
    let len = len as i64;
    let at = if index < 0 { index + len } else { index };
    (0..len).contains(&at).then_some(at as usize)
}
