//! Changes of single fields of a hash, or of single members of a set or a sorted set.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use forebay_origin::Value;
use forebay_resp::Args;
use forebay_store::{Key, Keyspace, ObjectType, ValueRef};

use super::change::WriteSpec;

/// A field with its new value, as in [`forebay_origin::NewValue::Fields`]. `None` removes the
/// field.
pub type ChangedField = (Bytes, Option<Bytes>);

/// The fields to write: all fields that the command has changed, and those that it has [`set`].
pub fn changed(spec: WriteSpec, args: Args<'_>, before: Option<&Value>, after: Option<&Value>) -> Vec<ChangedField> {
    let (before, after) = (contents(before), contents(after));
    let old: HashMap<&Bytes, Content<'_>> = before.iter().copied().collect();
    let new: HashSet<&Bytes> = after.iter().map(|(field, _)| *field).collect();
    let named = set(spec, args);
    let set = after.iter().filter(|(field, value)| old.get(field) != Some(value) || named.contains(&field[..]));
    let gone = before.iter().filter(|(field, _)| !new.contains(field));
    let set = set.map(|(field, value)| ((*field).clone(), Some(value.to_bytes())));
    set.chain(gone.map(|(field, _)| ((*field).clone(), None))).collect()
}

/// The fields or members that the request sets. They are written even if the cache has the same
/// value, because the cached value may be outdated.
pub fn set<'a>(spec: WriteSpec, args: Args<'a>) -> HashSet<&'a [u8]> {
    (spec.sets)(args).into_iter().filter_map(|at| args.get(at as usize)).collect()
}

/// Changes these fields of the key's value. Does nothing if the key has no value.
pub fn apply(keyspace: &mut Keyspace<'_>, key: &Key<'_>, fields: &[ChangedField]) {
    let applied = match keyspace.peek(key).map(|entry| entry.object_type()) {
        Some(ObjectType::Set) => keyspace.update_set(key, false, |set| {
            for (member, added) in fields {
                let _is_new = if added.is_some() { set.insert(member) } else { set.remove(member) };
            }
        }),
        Some(ObjectType::SortedSet) => keyspace.update_sorted_set(key, false, |set| {
            for (member, score) in fields {
                match score.as_ref().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()) {
                    Some(score) => drop(set.insert(member, score)),
                    None => drop(set.remove(member)),
                }
            }
        }),
        Some(ObjectType::Hash) => keyspace.update_hash(key, false, |hash| {
            for (field, value) in fields {
                match value {
                    Some(value) => drop(hash.insert(field, value)),
                    None => drop(hash.remove(field)),
                }
            }
        }),
        Some(ObjectType::String | ObjectType::List | ObjectType::Stream) | None => Ok(None),
    };
    debug_assert!(applied.is_ok(), "the type was checked");
}

/// A part of the key's value that is enough to run the command. It has the members that the
/// arguments name, and another one if there is any. So the command removes the last member of the
/// part only if it removes the last member of the value. `None` if the command needs the whole
/// value.
pub fn named_part(keyspace: &mut Keyspace<'_>, key: &Key<'_>, spec: WriteSpec, args: Args<'_>) -> Option<Value> {
    if !spec.only_named {
        return None;
    }
    let named: HashSet<&[u8]> = args.iter().skip(2).collect();
    let copy = Bytes::copy_from_slice;
    match keyspace.peek(key)?.value() {
        ValueRef::Set(set) => {
            let mut digits = itoa::Buffer::new();
            let members = named.iter().filter(|member| set.contains(member)).map(|member| copy(member));
            let mut part: Vec<Bytes> = members.collect();
            let other = set.iter().find(|member| !named.contains(member.as_bytes(&mut digits)));
            part.extend(other.map(|member| copy(member.as_bytes(&mut digits))));
            Some(Value::Set(part))
        }
        ValueRef::SortedSet(set) => {
            let members = named.iter().filter_map(|member| Some((copy(member), set.score(member)?)));
            let other = set.iter().find(|(member, _)| !named.contains(member));
            Some(Value::SortedSet(members.chain(other.map(|(member, score)| (copy(member), score))).collect()))
        }
        ValueRef::String(_) | ValueRef::Hash(_) | ValueRef::List(_) | ValueRef::Stream(_) => None,
    }
}

/// The value of a field or a member, as the cache has it.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Content<'v> {
    /// The value of a hash's field.
    Field(&'v Bytes),
    /// A set has the member.
    Member,
    /// The score of a sorted set's member.
    Score(f64),
}

impl Content<'_> {
    /// The value in a [`ChangedField`].
    fn to_bytes(self) -> Bytes {
        match self {
            Content::Field(value) => value.clone(),
            Content::Member => Bytes::from_static(b"true"),
            Content::Score(score) => score.to_string().into(),
        }
    }
}

/// The fields of a hash, or the members of a set or a sorted set. Other values have none.
pub(crate) fn contents(value: Option<&Value>) -> Vec<(&Bytes, Content<'_>)> {
    match value {
        Some(Value::Hash(pairs)) => pairs.iter().map(|(field, value)| (field, Content::Field(value))).collect(),
        Some(Value::Set(members)) => members.iter().map(|member| (member, Content::Member)).collect(),
        Some(Value::SortedSet(members)) => {
            members.iter().map(|(member, score)| (member, Content::Score(*score))).collect()
        }
        Some(Value::String(_) | Value::List(_)) | None => Vec::new(),
    }
}
