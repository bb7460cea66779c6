//! Commands about sets, except those that combine several of them (`set/algebra.rs`).
//!
//! Every change loads a missing set first. Otherwise the cache would have only the members that
//! were added, and later reads would take them for the whole set.

pub(crate) mod algebra;

use forebay_store::Keyspace;

use super::key::scan::sscan;
use super::random::{Pool, pick_different, srandmember};
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::key_specs::{DELETED_FROM, INSERTED_INTO, LOOKED_AT, READ_OUT, TAKEN};

const READ: Flags = Flags::READONLY;
const FAST_READ: Flags = READ.union(Flags::FAST);
const FAST_WRITE: Flags = Flags::WRITE.union(Flags::FAST);

const RANDOM: &[&str] = &["nondeterministic_output"];
const UNORDERED: &[&str] = &["nondeterministic_output_order"];

pub(super) const TABLE: &[Spec] = &[
    Spec::new("sadd", -3, FAST_WRITE.union(Flags::DENYOOM).union(Flags::ONLY_NAMED), Categories::SET)
        .keys(INSERTED_INTO)
        .load(Load::Before)
        .on_keys(sadd).sets(|args| (2..args.len() as u32).collect())
        .docs(
            "set",
            "1.0.0",
            "O(N), N being the number of members given",
            "Adds members to a set, and returns how many of them are new.",
            "key member [member ...]",
        ),
    Spec::new("scard", 2, FAST_READ, Categories::SET).keys(LOOKED_AT).load(Load::OnMiss).on_keys(scard).docs(
        "set",
        "1.0.0",
        "O(1)",
        "Returns the number of members.",
        "key",
    ),
    Spec::new("sismember", 3, FAST_READ, Categories::SET)
        .keys(LOOKED_AT)
        .load(Load::OnMiss)
        .on_keys(sismember)
        .docs("set", "1.0.0", "O(1)", "Returns whether a set has a member.", "key member"),
    Spec::new("smembers", 2, READ, Categories::SET)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(smembers)
        .tips(UNORDERED)
        .docs("set", "1.0.0", "O(N), N being the size of the set", "Returns all members.", "key"),
    Spec::new("smismember", -3, FAST_READ, Categories::SET)
        .keys(LOOKED_AT)
        .load(Load::OnMiss)
        .on_keys(smismember)
        .docs(
            "set",
            "6.2.0",
            "O(N), N being the number of members given",
            "Returns for each given member whether the set has it.",
            "key member [member ...]",
        ),
    Spec::new("smove", 4, FAST_WRITE, Categories::SET)
        .keys(&[KeySpec::at(TAKEN, 1), KeySpec::at(KeyUse::RW.union(KeyUse::INSERT), 2)])
        .load(Load::AllBefore)
        .on_keys(smove)
        .docs("set", "1.0.0", "O(1)", "Moves a member from one set to another.", "source destination member"),
    Spec::new("spop", -2, FAST_WRITE, Categories::SET)
        .keys(&[KeySpec::one(TAKEN)])
        .load(Load::Before)
        .on_keys(spop)
        .tips(RANDOM)
        .docs(
            "set",
            "1.0.0",
            "O(N), N being the number of members returned, or the size of the set if `count` is more than a third of it",
            "Removes random members, and returns them.",
            "key [count]",
        ),
    Spec::new("srandmember", -2, READ, Categories::SET)
        .keys(READ_OUT)
        .load(Load::OnMiss)
        .on_keys(srandmember)
        .tips(RANDOM)
        .differs("With a negative `count`, a reply of more than 64 MiB is refused.")
        .docs(
            "set",
            "1.0.0",
            "O(N), N being the number of members returned",
            "Returns random members.",
            "key [count]",
        ),
    Spec::new("srem", -3, FAST_WRITE.union(Flags::ONLY_NAMED), Categories::SET).keys(DELETED_FROM).load(Load::Before).on_keys(srem).docs(
        "set",
        "1.0.0",
        "O(N), N being the number of members given",
        "Removes members, and returns how many of them existed. A set without members is removed, too.",
        "key member [member ...]",
    ),
    Spec::new("sscan", -3, READ, Categories::SET).keys(READ_OUT).load(Load::OnMiss).on_keys(sscan).tips(RANDOM).docs(
        "set",
        "2.8.0",
        "O(1) for a call, O(N) for a scan from beginning to end, N being the size of the set",
        "Iterates over the members of a set, a few in each call.",
        "key cursor [MATCH pattern] [COUNT count]",
    ),
];

fn sadd(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let members = call.args.skip(2);
    let added =
        keyspace.update_set(&call.keys[0], true, |set| members.iter().filter(|member| set.insert(member)).count())?;
    call.reply.integer(added.unwrap_or(0) as i64);
    Ok(())
}

fn srem(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let members = call.args.skip(2);
    let removed =
        keyspace.update_set(&call.keys[0], false, |set| members.iter().filter(|member| set.remove(member)).count())?;
    call.reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}

fn scard(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let members = keyspace.read_set(&call.keys[0])?.map_or(0, |set| set.len());
    call.reply.integer(members as i64);
    Ok(())
}

fn sismember(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let set = keyspace.read_set(&call.keys[0])?;
    let has_it = set.is_some_and(|set| set.contains(call.arg(2)));
    call.reply.integer(i64::from(has_it));
    Ok(())
}

fn smismember(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let set = keyspace.read_set(&call.keys[0])?;
    let members = call.args.skip(2);
    call.reply.array(members.len());
    for member in members {
        call.reply.integer(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

fn smembers(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let set = keyspace.read_set(&call.keys[0])?;
    call.reply.set(set.map_or(0, |set| set.len()));
    let mut scratch = itoa::Buffer::new();
    call.write_each(set.iter().flat_map(|set| set.iter()), |reply, member| reply.bulk(member.as_bytes(&mut scratch)))
}

fn smove(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let ([source, destination], member) = ([&call.keys[0], &call.keys[1]], call.arg(3));
    let Some(is_member) = keyspace.read_set(source)?.map(|set| set.contains(member)) else {
        call.reply.integer(0);
        return Ok(());
    };
    // Fails for a destination of another type before anything has changed.
    keyspace.read_set(destination)?;
    if is_member && source.bytes() != destination.bytes() {
        keyspace.update_set(source, false, |set| set.remove(member))?;
        call.notify(keyspace, Classes::SET, "srem", source);
        if keyspace.update_set(destination, true, |set| set.insert(member))? == Some(true) {
            call.notify(keyspace, Classes::SET, "sadd", destination);
        }
        call.replicate_as(keyspace, &[b"SREM", source.bytes(), member]);
        call.replicate_as(keyspace, &[b"SADD", destination.bytes(), member]);
    }
    call.reply.integer(i64::from(is_member));
    Ok(())
}

fn spop(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let count = match call.args.len() {
        2 => None,
        3 => Some(call.count(2, "ERR value is out of range, must be positive")?),
        _ => return Err(CommandError::Syntax),
    };
    let key = &call.keys[0];
    let popped = keyspace.update_set(key, false, |set| {
        let mut scratch = itoa::Buffer::new();
        let picked = pick_different(&Pool::Set(set.as_ref()), count.unwrap_or(1));
        let picked: Vec<Vec<u8>> = picked.iter().map(|member| member.name.as_bytes(&mut scratch).to_vec()).collect();
        for member in &picked {
            set.remove(member);
        }
        picked
    })?;
    match (&popped, count) {
        (None, None) => call.reply.null(),
        (popped, Some(_)) => call.reply.set(popped.as_ref().map_or(0, Vec::len)),
        (Some(_), None) => {}
    }
    let popped = popped.unwrap_or_default();
    popped.iter().for_each(|member| call.reply.bulk(member));
    if !popped.is_empty() {
        let removal: Vec<&[u8]> = [b"SREM", key.bytes()].into_iter().chain(popped.iter().map(Vec::as_slice)).collect();
        call.replicate_as(keyspace, &removal);
    }
    Ok(())
}
