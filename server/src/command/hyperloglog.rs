//! HyperLogLog: strings that estimate the number of distinct elements. Their bytes equal those of
//! Redis, so GET and SET can move them between the two servers.

mod counter;
mod dense;
mod estimate;
mod self_test;
mod sparse;

use std::sync::atomic::Ordering::Relaxed;

use forebay_resp::Args;
use forebay_store::{Expiry, Key, Keyspace, StringMut};

use super::string::current;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::call::{Call, Flow};
use counter::{CACHE, Counter, CounterRef, HEADER};
use estimate::{CHUNK, Observation, REGISTERS, Registers};

const GROW: Flags = Flags::WRITE.union(Flags::DENYOOM);
const CHANGED: KeyUse = KeyUse::RW.union(KeyUse::ACCESS);

pub(super) static TABLE: &[Spec] = &[
    Spec::new("pfadd", -2, GROW.union(Flags::FAST), Categories::HYPERLOGLOG)
        .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::INSERT))])
        .load(Load::Before)
        .event(Classes::STRING, "pfadd")
        .on_keys(pfadd)
        .docs(
            "hyperloglog",
            "2.8.9",
            "O(1) for each element",
            "Adds elements. Returns 1 if the key is new or its estimate may have changed.",
            "key [element [element ...]]",
        ),
    Spec::new("pfcount", -2, Flags::READONLY.union(Flags::MAY_REPLICATE), Categories::HYPERLOGLOG)
        .keys(&[KeySpec::range(CHANGED, 1, -1, 1)
            .noted("RW because it may change the internal representation of the key, and propagate to replicas")])
        .load(Load::OnMiss)
        .on_keys(pfcount)
        .differs("Does not store the estimate in the value of a group's key.")
        .docs(
            "hyperloglog",
            "2.8.9",
            "O(N), N being the number of keys",
            "Estimates the number of distinct elements that were added to any of the keys.",
            "key [key ...]",
        ),
    Spec::new("pfdebug", 3, GROW.union(Flags::ADMIN).union(Flags::SYSCMD), Categories::HYPERLOGLOG)
        .keys(&[KeySpec::at(CHANGED, 2)])
        .load(Load::AllBefore)
        .on_keys(pfdebug)
        .docs(
            "hyperloglog",
            "2.8.9",
            "O(1)",
            "For tests: shows the encoding or the registers of a key, or converts it to the dense encoding.",
            "<DECODE | ENCODING | GETREG | TODENSE> key",
        ),
    Spec::new("pfmerge", -2, GROW, Categories::HYPERLOGLOG)
        .keys(&[
            KeySpec::one(CHANGED.union(KeyUse::INSERT)),
            KeySpec::range(KeyUse::RO.union(KeyUse::ACCESS), 2, -1, 1),
        ])
        .load(Load::AllBefore)
        .event(Classes::STRING, "pfadd")
        .on_keys(pfmerge)
        .docs(
            "hyperloglog",
            "2.8.9",
            "O(N), N being the number of keys",
            "Adds the elements of other keys to the destination.",
            "destkey [source [source ...]]",
        ),
    Spec::new("pfselftest", 1, Flags::ADMIN.union(Flags::SYSCMD), Categories::HYPERLOGLOG).on_node(pfselftest).docs(
        "hyperloglog",
        "2.8.9",
        "O(1)",
        "For tests: checks both encodings and the error of the estimate.",
        "",
    ),
];

fn pfadd(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let (key, elements) = (&call.keys[0], call.args.skip(2));
    let is_dense = match current(keyspace, key)? {
        Some(value) => CounterRef::of(value.as_bytes(&mut Vec::new()))?.is_dense(),
        None => keyspace.expect_known(key).map(|()| false)?,
    };
    let changed = if is_dense {
        keyspace.update_string(key, false, |string| add_in_place(string, elements))? == Some(true)
    } else {
        add_to_copy(call, keyspace)?
    };
    call.reply.integer(i64::from(changed));
    Ok(())
}

/// Adds the elements to a sparse or a new value. An error leaves the key as it is.
fn add_to_copy(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<bool, CommandError> {
    let (key, limit) = (&call.keys[0], sparse_limit(call));
    let counter = copy_of(keyspace, key)?;
    let (mut changed, mut counter) = (counter.is_none(), counter.unwrap_or_default());
    for element in call.args.skip(2).iter() {
        changed |= counter.raise(Observation::of(element), limit)?;
    }
    if changed {
        let bytes = counter.into_changed();
        // A replica with another `hll-sparse-max-bytes` would get other bytes from the request.
        call.replicate_as(keyspace, &[b"set", key.bytes(), &bytes, b"keepttl"]);
        keyspace.set_built(key, bytes, Expiry::Keep);
    }
    Ok(changed)
}

/// Adds elements to a dense value. If no register rises, the key does not count as changed.
fn add_in_place(string: &mut StringMut<'_>, elements: Args<'_>) -> bool {
    let mut changed = false;
    for Observation { register, rank } in elements.iter().map(Observation::of) {
        if dense::get(&string.as_slice()[HEADER..], register) < rank {
            dense::set(&mut string.as_mut_slice()[HEADER..], register, rank);
            changed = true;
        }
    }
    if changed {
        counter::invalidate_cache(string.as_mut_slice());
    }
    changed
}

fn pfcount(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let count = match call.keys {
        [key] => count_one(call, keyspace, key)?,
        keys => {
            let mut highest = [0; REGISTERS];
            raise_to_keys(&mut highest, keyspace, keys)?;
            estimate::distinct(&highest)
        }
    };
    call.reply.integer(count);
    Ok(())
}

fn count_one(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<i64, CommandError> {
    let mut scratch = Vec::new();
    let Some(value) = keyspace.read_string(key)? else { return Ok(0) };
    let counter = CounterRef::of(value.as_bytes(&mut scratch))?;
    if let Some(count) = counter.cached() {
        return Ok(count);
    }
    let count = estimate::distinct(&counter.registers()?);
    if may_cache(call, keyspace, key) {
        let cache = count.to_le_bytes();
        keyspace.update_string(key, false, |string| string.write_at(CACHE, &cache))?;
        let mut digits = itoa::Buffer::new();
        call.replicate_as(keyspace, &[b"setrange", key.bytes(), digits.format(CACHE).as_bytes(), &cache]);
    }
    Ok(count)
}

/// True if PFCOUNT may store its result in the value. The engine has admitted it as a read, so it
/// may be running on a replica, or in a slot with too few replicas for a write. A changed value of
/// a group would count as a client's value, and hide later changes of its row.
fn may_cache(call: &Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
    let node = call.node;
    node.roles.get(key.slot()).serves()
        && node.member().is_none_or(|member| !member.replication.lacks_replicas(key.slot()))
        && !(key.db() == 0 && node.cache.is_in_group(key.bytes()))
        && keyspace.peek(key).is_some_and(|entry| entry.fill().is_none())
}

/// Raises each register to its highest value among the keys. Returns true if one of them is dense.
fn raise_to_keys(highest: &mut Registers, keyspace: &mut Keyspace<'_>, keys: &[Key<'_>]) -> Result<bool, CommandError> {
    let (mut has_dense, mut scratch) = (false, Vec::new());
    for key in keys {
        if let Some(value) = keyspace.read_string(key)? {
            let counter = CounterRef::of(value.as_bytes(&mut scratch))?;
            has_dense |= counter.is_dense();
            counter.raise_all(highest)?;
        }
    }
    Ok(has_dense)
}

fn pfmerge(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let mut highest = [0; REGISTERS];
    let has_dense = raise_to_keys(&mut highest, keyspace, call.keys)?;
    let (destination, limit) = (&call.keys[0], sparse_limit(call));
    let mut counter = copy_of(keyspace, destination)?.unwrap_or_default();
    if has_dense {
        counter.view().raise_all(&mut highest)?;
        counter.set_dense(&highest);
    } else {
        let chunks =
            (0..).step_by(CHUNK).zip(highest.as_chunks::<CHUNK>().0).filter(|(_, ranks)| **ranks != [0; CHUNK]);
        for (register, &rank) in chunks.flat_map(|(first, ranks)| (first..).zip(ranks)).filter(|(_, rank)| **rank > 0) {
            counter.raise(Observation { register, rank }, limit)?;
        }
    }
    keyspace.set_built(destination, counter.into_changed(), Expiry::Keep);
    call.reply.ok();
    Ok(())
}

fn pfdebug(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let key = &call.keys[0];
    let mut counter = copy_of(keyspace, key)?.ok_or(CommandError::text("ERR The specified key does not exist"))?;
    let was_dense = counter.view().is_dense();
    if call.is(1, "encoding") {
        call.reply.simple(if was_dense { "dense" } else { "sparse" });
    } else if call.is(1, "decode") {
        call.reply.bulk(counter.view().describe_runs()?.as_bytes());
    } else if call.is(1, "todense") {
        counter.make_dense()?;
        call.reply.integer(i64::from(!was_dense));
    } else if call.is(1, "getreg") {
        counter.make_dense()?;
        call.reply.array(REGISTERS);
        for rank in counter.view().registers()? {
            call.reply.integer(i64::from(rank));
        }
    } else {
        return Err(format!("ERR Unknown PFDEBUG subcommand '{}'", call.text(1)).into());
    }
    if counter.view().is_dense() != was_dense {
        keyspace.set_built(key, counter.into_bytes(), Expiry::Keep);
    }
    Ok(())
}

fn pfselftest(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    self_test::run(rand::random(), sparse_limit(call))?;
    call.reply_ok()
}

fn copy_of(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Result<Option<Counter>, CommandError> {
    let Some(value) = current(keyspace, key)? else { return Ok(None) };
    Ok(Some(CounterRef::of(value.as_bytes(&mut Vec::new()))?.to_counter()))
}

fn sparse_limit(call: &Call<'_>) -> usize {
    call.node.settings.hll_sparse_max_bytes.load(Relaxed)
}
