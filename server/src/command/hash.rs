//! Commands about hashes, which map fields to values.
//!
//! Every change loads a missing hash first, even HSET. Otherwise the cache would have only the
//! fields that were set, and later reads would take them for the whole hash.

pub(super) mod expiry;
mod field_list;
mod replay;

use forebay_resp::{Args, Reply};
use forebay_store::{HashMut, HashRef, Keyspace};

use super::argument::long_double::LongDouble;
use super::key::scan::hscan;
use super::random::hrandfield;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, Load, Positions, Spec};
use crate::command::key_specs::{ADDED_TO, DELETED_FROM, INSERTED_INTO, LOOKED_AT, READ_OUT, UPDATED};
use replay::replicate_fields;

const READ: Flags = Flags::READONLY;
const FAST_READ: Flags = Flags::READONLY.union(Flags::FAST);
const FAST_WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST);

const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const RANDOM: &[&str] = &["nondeterministic_output"];

const PER_FIELD: &str = "O(N), N being the number of fields";
const WHOLE_HASH: &str = "O(N), N being the size of the hash";
const SCAN_COST: &str = "O(1) for a call, O(N) for a scan from beginning to end, N being the size of the hash";

pub(super) const TABLE: &[Spec] = &[
    Spec::new("hdel", -3, Flags::WRITE.union(Flags::FAST), Categories::HASH)
        .keys(DELETED_FROM)
        .load(Load::Before)
        .on_keys(hdel)
        .docs(
            "hash",
            "2.0.0",
            PER_FIELD,
            "Removes fields. A hash without fields is removed, too.",
            "key field [field ...]",
        ),
    Spec::new("hexists", 3, FAST_READ, Categories::HASH).keys(LOOKED_AT).load(Load::OnMiss).on_keys(hexists).docs(
        "hash",
        "2.0.0",
        "O(1)",
        "Returns whether a hash has a field.",
        "key field",
    ),
    Spec::new("hget", 3, FAST_READ, Categories::HASH).keys(READ_OUT).load(Load::OnMiss).on_keys(hget).docs(
        "hash",
        "2.0.0",
        "O(1)",
        "Returns the value of a field.",
        "key field",
    ),
    Spec::new("hgetall", 2, READ, Categories::HASH)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(hgetall)
        .tips(UNORDERED)
        .docs("hash", "2.0.0", WHOLE_HASH, "Returns all fields with their values.", "key"),
    Spec::new("hincrby", 4, FAST_WRITE, Categories::HASH).keys(ADDED_TO).load(Load::Before).on_keys(hincrby).docs(
        "hash",
        "2.0.0",
        "O(1)",
        "Adds an integer to the value of a field.",
        "key field increment",
    ),
    Spec::new("hincrbyfloat", 4, FAST_WRITE, Categories::HASH)
        .keys(ADDED_TO)
        .load(Load::Before)
        .on_keys(hincrbyfloat)
        .docs("hash", "2.6.0", "O(1)", "Adds a floating-point number to the value of a field.", "key field increment"),
    Spec::new("hkeys", 2, READ.union(Flags::AT_OWNER), Categories::HASH)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(hkeys)
        .tips(UNORDERED)
        .docs("hash", "2.0.0", WHOLE_HASH, "Returns all fields.", "key"),
    Spec::new("hlen", 2, FAST_READ, Categories::HASH).keys(LOOKED_AT).load(Load::OnMiss).on_keys(hlen).docs(
        "hash",
        "2.0.0",
        "O(1)",
        "Returns the number of fields.",
        "key",
    ),
    Spec::new("hmget", -3, FAST_READ, Categories::HASH).keys(READ_OUT).load(Load::OnMiss).on_keys(hmget).docs(
        "hash",
        "2.0.0",
        PER_FIELD,
        "Returns the values of several fields.",
        "key field [field ...]",
    ),
    Spec::new("hmset", -4, FAST_WRITE, Categories::HASH)
        .keys(UPDATED)
        .load(Load::Before)
        .event(Classes::HASH, "hset")
        .on_keys(hmset)
        .sets(fields_of_pairs)
        .deprecated("4.0.0", "`HSET`, which takes several pairs")
        .docs("hash", "2.0.0", PER_FIELD, "Sets several fields.", "key field value [field value ...]"),
    Spec::new("hrandfield", -2, READ, Categories::HASH)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(hrandfield)
        .tips(RANDOM)
        .differs("With a negative `count`, a reply of more than 64 MiB is refused.")
        .docs(
            "hash",
            "6.2.0",
            "O(N), N being the number of fields returned",
            "Returns random fields.",
            "key [count [WITHVALUES]]",
        ),
    Spec::new("hscan", -3, READ, Categories::HASH).keys(READ_OUT).load(Load::OnMiss).on_keys(hscan).tips(RANDOM).docs(
        "hash",
        "2.8.0",
        SCAN_COST,
        "Iterates over the fields and values of a hash, a few in each call.",
        "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
    ),
    Spec::new("hset", -4, FAST_WRITE, Categories::HASH)
        .keys(UPDATED)
        .load(Load::Before)
        .on_keys(hset)
        .sets(fields_of_pairs)
        .docs(
            "hash",
            "2.0.0",
            PER_FIELD,
            "Sets fields, and returns how many of them are new.",
            "key field value [field value ...]",
        ),
    Spec::new("hsetnx", 4, FAST_WRITE, Categories::HASH)
        .keys(INSERTED_INTO)
        .load(Load::Before)
        .event(Classes::HASH, "hset")
        .on_keys(hsetnx)
        .docs("hash", "2.0.0", "O(1)", "Sets a field, unless the hash has it already.", "key field value"),
    Spec::new("hstrlen", 3, FAST_READ, Categories::HASH).keys(LOOKED_AT).load(Load::OnMiss).on_keys(hstrlen).docs(
        "hash",
        "3.2.0",
        "O(1)",
        "Returns the length of a field's value.",
        "key field",
    ),
    Spec::new("hvals", 2, READ.union(Flags::AT_OWNER), Categories::HASH)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(hvals)
        .tips(UNORDERED)
        .docs("hash", "2.0.0", WHOLE_HASH, "Returns all values.", "key"),
];

fn hget(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let hash = keyspace.read_hash(&call.keys[0])?;
    write_value(call.reply, hash.and_then(|hash| hash.get(call.arg(2))));
    Ok(())
}

fn hmget(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let hash = keyspace.read_hash(&call.keys[0])?;
    let fields = call.args.skip(2);
    call.reply.array(fields.len());
    for field in fields {
        write_value(call.reply, hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

fn hexists(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let hash = keyspace.read_hash(&call.keys[0])?;
    let exists = hash.is_some_and(|hash| hash.contains(call.arg(2)));
    call.reply.integer(i64::from(exists));
    Ok(())
}

fn hlen(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let fields = keyspace.read_hash(&call.keys[0])?.map_or(0, |hash| hash.len());
    call.reply.integer(fields as i64);
    Ok(())
}

fn hstrlen(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let hash = keyspace.read_hash(&call.keys[0])?;
    let length = hash.and_then(|hash| hash.get(call.arg(2))).map_or(0, <[u8]>::len);
    call.reply.integer(length as i64);
    Ok(())
}

fn hgetall(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let Some(hash) = keyspace.read_hash(&call.keys[0])? else {
        call.reply.map(0);
        return Ok(());
    };
    call.reply.map(hash.len());
    call.write_each(hash.iter(), |reply, (field, value)| {
        reply.bulk(field);
        reply.bulk(value);
    })
}

fn hkeys(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let hash = keyspace.read_hash(&call.keys[0])?;
    write_each(call, hash, |(field, _)| field)
}

fn hvals(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let hash = keyspace.read_hash(&call.keys[0])?;
    write_each(call, hash, |(_, value)| value)
}

fn hset(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let new = set_pairs(call, keyspace)?;
    call.reply.integer(new);
    Ok(())
}

fn hmset(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    set_pairs(call, keyspace)?;
    call.reply.ok();
    Ok(())
}

/// The fields in `key field value [field value ...]`.
fn fields_of_pairs(args: Args<'_>) -> Positions {
    (2..args.len() as u32).step_by(2).collect()
}

fn hsetnx(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (field, value) = (call.arg(2), call.arg(3));
    let set = change_field(call, keyspace, |hash| Ok(!hash.contains(field) && hash.insert(field, value)))?;
    call.reply.integer(i64::from(set));
    Ok(())
}

fn hdel(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let fields = call.args.skip(2);
    let removed =
        keyspace.update_hash(&call.keys[0], false, |hash| fields.iter().filter(|field| hash.remove(field)).count())?;
    call.reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}

fn hincrby(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let increment = call.integer(3)?;
    let field = call.arg(2);
    let sum = change_field(call, keyspace, |hash| {
        let sum = integer_of(hash.get(field))?
            .checked_add(increment)
            .ok_or(CommandError::text("ERR increment or decrement would overflow"))?;
        hash.insert_keeping_deadline(field, itoa::Buffer::new().format(sum).as_bytes());
        Ok(sum)
    })?;
    call.reply.integer(sum);
    Ok(())
}

fn hincrbyfloat(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let increment = LongDouble::parse(call.arg(3)).ok_or(CommandError::NotAFloat)?;
    if !increment.is_finite() {
        return Err(CommandError::text("ERR value is NaN or Infinity"));
    }
    let field = call.arg(2);
    let sum = change_field(call, keyspace, |hash| {
        let sum = float_of(hash.get(field))?
            .checked_add(increment)
            .ok_or(CommandError::text("ERR increment would produce NaN or Infinity"))?
            .to_string();
        hash.insert_keeping_deadline(field, sum.as_bytes());
        Ok(sum)
    })?;
    call.reply.bulk(sum.as_bytes());
    Ok(())
}

/// Sets the pairs of fields and values at the end of the arguments. Returns the number of new
/// fields.
fn set_pairs(call: &Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<i64, CommandError> {
    let pairs = call.args.skip(2);
    if !pairs.len().is_multiple_of(2) {
        return Err(CommandError::Arity(call.command.full_name));
    }
    change(call, keyspace, |hash| {
        let firsts = (0..pairs.len()).step_by(2);
        firsts.filter(|&at| hash.insert(&pairs[at], &pairs[at + 1])).count() as i64
    })
}

/// Changes the hash of the call's only key. Creates the hash if it is missing.
fn change<R>(
    call: &Call<'_>,
    keyspace: &mut Keyspace<'_>,
    change: impl FnOnce(&mut HashMut<'_, '_>) -> R,
) -> Result<R, CommandError> {
    let changed = keyspace.update_hash(&call.keys[0], true, change)?;
    Ok(changed.expect("a missing hash is created"))
}

/// As [`change`], for a change that depends on the field in argument 2. A replica cannot repeat it
/// if the field may have expired there, so it gets the result ([`replay`]).
fn change_field<R>(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    edit: impl FnOnce(&mut HashMut<'_, '_>) -> Result<R, CommandError>,
) -> Result<R, CommandError> {
    let changes = keyspace.changes();
    let (is_timed, result) = change(call, keyspace, |hash| (hash.as_ref().is_timed(), edit(hash)))?;
    if is_timed && keyspace.changes() > changes {
        replicate_fields(call, keyspace, [call.arg(2)]);
    }
    result
}

/// The value of a field as an integer. A missing field counts as 0.
fn integer_of(value: Option<&[u8]>) -> Result<i64, CommandError> {
    let integer = value.map_or(Some(0), forebay_store::parse_integer);
    integer.ok_or(CommandError::text("ERR hash value is not an integer"))
}

/// The value of a field as a floating-point number. A missing field counts as 0.
fn float_of(value: Option<&[u8]>) -> Result<LongDouble, CommandError> {
    let float = value.map_or(Some(LongDouble::ZERO), LongDouble::parse);
    float.ok_or(CommandError::text("ERR hash value is not a float"))
}

fn write_value(reply: &mut Reply, value: Option<&[u8]>) {
    match value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
}

fn write_each<'h>(
    call: &mut Call<'_>,
    hash: Option<HashRef<'h>>,
    part: impl Fn((&'h [u8], &'h [u8])) -> &'h [u8],
) -> Result<(), CommandError> {
    call.reply.array(hash.map_or(0, |hash| hash.len()));
    call.write_each(hash.iter().flat_map(HashRef::iter), |reply, pair| reply.bulk(part(pair)))
}
