//! LMOVE, RPOPLPUSH and LMPOP: take elements out of one of several lists.

use forebay_store::Keyspace;

use super::End;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;

pub(super) fn lmove(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (from, to) = (End::parse(call, 3)?, End::parse(call, 4)?);
    transfer(call, keyspace, from, to)
}

pub(super) fn rpoplpush(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    transfer(call, keyspace, End::Right, End::Left)
}

/// Moves an element of the first key's list to the second key's list, and returns it.
pub(crate) fn transfer(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    from: End,
    to: End,
) -> Result<(), CommandError> {
    let [source, destination] = [&call.keys[0], &call.keys[1]];
    let Some(list) = keyspace.read_list(source)? else {
        call.reply.null();
        return Ok(());
    };
    let element = match from {
        End::Left => list.get(0),
        End::Right => list.iter().next_back(),
    };
    let element = element.expect("a stored list has an element").to_vec();
    if source.bytes() == destination.bytes() {
        // The element is added first, so that the list is never empty, and keeps its deadline.
        keyspace.update_list(source, false, |list| {
            to.push(list, &element);
            from.remove(list, 1);
        })?;
        call.replicate_as(keyspace, &[b"LMOVE", source.bytes(), source.bytes(), from.word(), to.word()]);
    } else {
        // Fails for a destination of another type before anything has changed.
        keyspace.read_list(destination)?;
        keyspace.update_list(source, false, |list| from.remove(list, 1))?;
        keyspace.update_list(destination, true, |list| to.push(list, &element))?;
        call.replicate_as(keyspace, &[from.pop_command().as_bytes(), source.bytes()]);
        call.replicate_as(keyspace, &[to.push_command().as_bytes(), destination.bytes(), &element]);
    }
    call.notify(keyspace, Classes::LIST, to.push_command(), destination);
    call.notify(keyspace, Classes::LIST, from.pop_command(), source);
    call.reply.bulk(&element);
    Ok(())
}

pub(super) fn lmpop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (end, count) = call.pop_options(1, End::parse)?;
    for (number, key) in call.keys.iter().enumerate() {
        if keyspace.read_list(key)?.is_some() {
            return pop_key(call, keyspace, number, end, Some(count));
        }
    }
    call.reply.null_array();
    Ok(())
}

/// Removes elements of the list of key `number`, which must exist, and returns them with the key.
/// Without a count, one element, which is not in an array of its own.
pub(crate) fn pop_key(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    number: usize,
    end: End,
    count: Option<usize>,
) -> Result<(), CommandError> {
    let key = &call.keys[number];
    call.reply.array(2);
    call.reply.bulk(key.bytes());
    let popped = keyspace.update_list(key, false, |list| end.pop(call, list, count))?.unwrap_or_default();
    call.replicate_as(
        keyspace,
        &[end.pop_command().as_bytes(), key.bytes(), itoa::Buffer::new().format(popped).as_bytes()],
    );
    call.notify(keyspace, Classes::LIST, end.pop_command(), key);
    Ok(())
}

impl End {
    fn word(self) -> &'static [u8] {
        match self {
            End::Left => b"LEFT",
            End::Right => b"RIGHT",
        }
    }

    fn pop_command(self) -> &'static str {
        match self {
            End::Left => "lpop",
            End::Right => "rpop",
        }
    }

    fn push_command(self) -> &'static str {
        match self {
            End::Left => "lpush",
            End::Right => "rpush",
        }
    }
}
