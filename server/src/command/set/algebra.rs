//! Intersections, unions and differences of sets.
//!
//! All sets of a command are locked until it is done, as in Redis.

use std::collections::BTreeSet;

use forebay_store::{Encoding, Key, Keyspace, ObjectType, SetMember, SetRef, ValueRef};

use crate::base::error::CommandError;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::elements::Elements;
use crate::command::new_collection::{ELEMENT_BYTES, NewCollection};

const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM);
const ALL_READ: &[KeySpec] = &[KeySpec::range(KeyUse::RO.union(KeyUse::ACCESS), 1, -1, 1)];
const STORED: &[KeySpec] =
    &[KeySpec::at(KeyUse::OW.union(KeyUse::UPDATE), 1), KeySpec::range(KeyUse::RO.union(KeyUse::ACCESS), 2, -1, 1)];

const UNORDERED: &[&str] = &["nondeterministic_output_order"];

const INTERSECTION_COST: &str = "O(N*M), N being the size of the smallest set and M the number of sets";
const COST: &str = "O(N), N being the number of members in all sets";

pub(crate) const TABLE: &[Spec] = &[
    read("sdiff").on_keys(|call, keyspace| reply_with(call, keyspace, subtract)).docs(
        "set",
        "1.0.0",
        COST,
        "Returns the members of the first set that no other set has.",
        "key [key ...]",
    ),
    store("sdiffstore").on_keys(|call, keyspace| store_result(call, keyspace, subtract)).docs(
        "set",
        "1.0.0",
        COST,
        "Stores the members of the first set that no other set has under another key.",
        "destination key [key ...]",
    ),
    read("sinter").on_keys(|call, keyspace| reply_with(call, keyspace, intersect)).docs(
        "set",
        "1.0.0",
        INTERSECTION_COST,
        "Returns the members that all sets have.",
        "key [key ...]",
    ),
    Spec::new("sintercard", -3, Flags::READONLY.union(Flags::MOVABLE_KEYS), Categories::SET)
        .keys(&[KeySpec::counted(KeyUse::RO.union(KeyUse::ACCESS), 1)])
        .load(Load::OnMiss)
        .on_keys(sintercard)
        .docs(
            "set",
            "7.0.0",
            INTERSECTION_COST,
            "Returns the number of members that all sets have.",
            "numkeys key [key ...] [LIMIT limit]",
        ),
    store("sinterstore").on_keys(|call, keyspace| store_result(call, keyspace, intersect)).docs(
        "set",
        "1.0.0",
        INTERSECTION_COST,
        "Stores the members that all sets have under another key.",
        "destination key [key ...]",
    ),
    read("sunion").on_keys(|call, keyspace| reply_with(call, keyspace, unite)).docs(
        "set",
        "1.0.0",
        COST,
        "Returns the members of all sets.",
        "key [key ...]",
    ),
    store("sunionstore").on_keys(|call, keyspace| store_result(call, keyspace, unite)).docs(
        "set",
        "1.0.0",
        COST,
        "Stores the members of all sets under another key.",
        "destination key [key ...]",
    ),
];

const fn read(name: &'static str) -> Spec {
    Spec::new(name, -2, Flags::READONLY, Categories::SET).keys(ALL_READ).load(Load::OnMiss).tips(UNORDERED)
}

const fn store(name: &'static str) -> Spec {
    Spec::new(name, -3, WRITE, Categories::SET).keys(STORED).load(Load::AllBefore)
}

/// Combines sets, of which `None` stands for a missing one. Calls a function with each member of
/// the result, until that function returns false.
type Combine = fn(&[Option<SetRef<'_>>], &mut dyn FnMut(SetMember<'_>) -> bool);

fn sintercard(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let after_keys = 2 + call.number_of_keys(1)?;
    if after_keys > call.args.len() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = 0;
    for at in (after_keys..call.args.len()).step_by(2) {
        if !call.is(at, "LIMIT") || at + 1 == call.args.len() {
            return Err(CommandError::Syntax);
        }
        limit = call.count(at + 1, "ERR LIMIT can't be negative")?;
    }
    let mut count = 0;
    intersect(&sets(keyspace, call.keys)?, &mut |_| {
        count += 1;
        count != limit
    });
    call.reply.integer(count as i64);
    Ok(())
}

fn reply_with(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, combine: Combine) -> Result<(), CommandError> {
    let (mut found, mut room) = (Elements::default(), call.room());
    for_each_member(&sets(keyspace, call.keys)?, combine, |member| {
        found.push(member);
        room.take(ELEMENT_BYTES + member.len())
    })?;
    found.write_set_to(call.reply);
    Ok(())
}

/// Replaces the value of the first key by the combination of the others. Without any members, the
/// key is removed.
fn store_result(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, combine: Combine) -> Result<(), CommandError> {
    let (destination, sources) = call.keys.split_first().expect("the arity requires a destination");
    let mut result = NewCollection::new(call, ObjectType::Set);
    for_each_member(&sets(keyspace, sources)?, combine, |member| result.add([member, &[]]))?;
    result.store(call, keyspace, destination);
    Ok(())
}

/// Visits the members of a combination, up to the first error.
fn for_each_member(
    sets: &[Option<SetRef<'_>>],
    combine: Combine,
    mut visit: impl FnMut(&[u8]) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let (mut scratch, mut result) = (itoa::Buffer::new(), Ok(()));
    combine(sets, &mut |member| {
        result = visit(member.as_bytes(&mut scratch));
        result.is_ok()
    });
    result
}

/// The sets under the keys, `None` for a missing key.
fn sets<'k>(keyspace: &'k mut Keyspace<'_>, keys: &[Key<'_>]) -> Result<Vec<Option<SetRef<'k>>>, CommandError> {
    let set_in = |value| match value {
        None => Ok(None),
        Some(ValueRef::Set(set)) => Ok(Some(set)),
        Some(_) => Err(CommandError::WrongType),
    };
    keyspace.read_all(keys).into_iter().map(set_in).collect()
}

fn intersect(sets: &[Option<SetRef<'_>>], visit: &mut dyn FnMut(SetMember<'_>) -> bool) {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() else { return };
    sets.sort_by_key(SetRef::len);
    let Some((smallest, others)) = sets.split_first() else { return };
    let mut scratch = itoa::Buffer::new();
    for member in smallest.iter() {
        let bytes = member.as_bytes(&mut scratch);
        if others.iter().all(|set| set.contains(bytes)) && !visit(member) {
            return;
        }
    }
}

fn subtract(sets: &[Option<SetRef<'_>>], visit: &mut dyn FnMut(SetMember<'_>) -> bool) {
    let Some((Some(first), others)) = sets.split_first() else { return };
    let mut scratch = itoa::Buffer::new();
    for member in first.iter() {
        let bytes = member.as_bytes(&mut scratch);
        if !others.iter().flatten().any(|set| set.contains(bytes)) && !visit(member) {
            return;
        }
    }
}

fn unite(sets: &[Option<SetRef<'_>>], visit: &mut dyn FnMut(SetMember<'_>) -> bool) {
    if sets.iter().flatten().all(|set| set.encoding() == Encoding::IntSet) {
        // In ascending order, as in Redis.
        let members: BTreeSet<SetMember<'_>> = sets.iter().flatten().flat_map(SetRef::iter).collect();
        members.into_iter().all(visit);
        return;
    }
    let mut seen = foldhash::HashSet::default();
    for member in sets.iter().flatten().flat_map(SetRef::iter) {
        if seen.insert(member.canonical()) && !visit(member) {
            return;
        }
    }
}
