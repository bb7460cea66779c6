//! Runs a command on a copy of one key's entry, so that no other client sees the result.

use bytes::Bytes;
use forebay_origin::{Loaded, Value};
use forebay_resp::Args;
use forebay_store::{Expiry, Key, Keyspace, Store, StoreConfig, UnixMillis};

use super::change::WriteSpec;
use super::fields;
use super::fields::ChangedField;
use crate::base::error::CommandError;
use crate::cache::freshness::fill;

/// A copy of a key's entry, encoded, on which a command can run.
pub struct Copied {
    /// A part of the value that is enough for the command.
    part: Option<Bytes>,
    /// The complete entry. Empty if it is not needed.
    entry: Vec<u8>,
}

impl Copied {
    /// Copies the part of the key's entry that the command needs. If `wants_entry` is true, the
    /// complete entry is copied, too. `None` if the key has no value.
    pub fn of(
        keyspace: &mut Keyspace<'_>,
        key: &Key<'_>,
        spec: WriteSpec,
        args: Args<'_>,
        wants_entry: bool,
    ) -> Option<Copied> {
        let deadline = keyspace.deadline(key)?;
        let part = fields::named_part(keyspace, key, spec, args).map(|part| encode(&part, deadline));
        let mut entry = Vec::new();
        if wants_entry || part.is_none() {
            keyspace.encode(key, &mut entry);
        }
        Some(Copied { part, entry })
    }

    /// The complete entry, if the command has run on a part of it. Empty if it was not copied.
    pub fn into_former(self) -> Option<Vec<u8>> {
        self.part.map(|_| self.entry)
    }
}

/// The result of a run.
pub struct Ran {
    /// True if the command has made a change, even if the new value equals the old one.
    pub changed: bool,
    /// The value before the run, or the part of it that was copied.
    pub before: Option<Value>,
    pub after: Option<Value>,
    /// The time at which the resulting value expires.
    pub deadline: Option<UnixMillis>,
}

/// The slot of all keys in [`STORE`].
const SLOT: u16 = 0;

thread_local! {
    /// The store for the copy, empty between two runs. When a shard is first used, it creates a
    /// table for each of its slots. The store has 256 shards, so that the shard of [`SLOT`] has
    /// only 64 slots and creates few tables.
    static STORE: Store = Store::new(StoreConfig { shards: 256, databases: 1, seed: rand::random() });
}

/// Runs a read on loaded values that are not cached.
///
/// # Errors
/// When the command fails.
pub fn read<'k>(
    now: UnixMillis,
    rows: impl Iterator<Item = (&'k Key<'k>, &'k Loaded)>,
    command: impl FnOnce(&[Key<'_>], &mut Keyspace<'_>) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let rows: Vec<_> = rows.map(|(key, row)| (key, row.value.as_ref().map(|value| encode(value, None)))).collect();
    STORE.with(|store| {
        let (mut keyspace, mut keys) = (store.lock(SLOT, now), Vec::new());
        for (key, entry) in rows {
            let own = store.key(0, SLOT, key.bytes());
            if let Some(entry) = entry {
                let put = keyspace.install(&own, &entry);
                debug_assert!(put.is_ok(), "the store can decode an entry that it has encoded");
            }
            keys.push(own);
        }
        let result = command(&keys, &mut keyspace);
        for key in &keys {
            keyspace.uninstall(key);
        }
        result
    })
}

/// Runs a command on a copy of the entry of its only key. `copied` is `None` if the cache has no
/// value for the key. The reply is the same as if the command ran on the entry itself.
///
/// # Errors
/// When the command itself fails.
pub fn run(
    now: UnixMillis,
    key: &Key<'_>,
    copied: Option<&Copied>,
    command: impl FnOnce(&[Key<'_>], &mut Keyspace<'_>) -> Result<(), CommandError>,
) -> Result<Ran, CommandError> {
    STORE.with(|store| {
        let mut keyspace = store.lock(SLOT, now);
        let own = store.key(0, SLOT, key.bytes());
        if let Some(Copied { part, entry }) = copied {
            let put = keyspace.install(&own, part.as_deref().unwrap_or(entry));
            debug_assert!(put.is_ok(), "the store can decode an entry that it has encoded");
        }
        let before = value(&mut keyspace, &own);
        let result = command(&[own], &mut keyspace);
        let changed = keyspace.has_changed();
        let deadline = keyspace.deadline(&own).flatten();
        let after = value(&mut keyspace, &own);
        let is_stream = after.is_none() && keyspace.peek(&own).is_some();
        let has_field_deadlines =
            keyspace.read_hash(&own).is_ok_and(|hash| hash.is_some_and(|hash| hash.has_deadlines()));
        keyspace.uninstall(&own);
        if has_field_deadlines {
            return Err(CommandError::text(
                "ERR the fields of a key whose group is written to the origin cannot expire: use HPERSIST first",
            ));
        }
        if is_stream {
            return Err(CommandError::text("WRONGTYPE a key whose group is written to the origin cannot be a stream"));
        }
        result.map(|()| Ran { changed, before, after, deadline })
    })
}

/// The key's value. `None` also for a stream, which no group can have.
pub(crate) fn value(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<Value> {
    fill::copy_value(keyspace.peek(key)?.value())
}

/// Encodes a value as the entry that the store would have if a client had set the value.
pub fn encode(value: &Value, deadline: Option<UnixMillis>) -> Bytes {
    STORE.with(|store| {
        // The time is 0, so that the entry has not expired.
        let mut keyspace = store.lock(SLOT, 0);
        let key = store.key(0, SLOT, b"");
        let set = match value {
            Value::String(value) => {
                keyspace.set_string_shared(&key, value, Expiry::None);
                Ok(None)
            }
            Value::Hash(pairs) => keyspace.update_hash(&key, true, |hash| {
                for (field, value) in pairs {
                    hash.insert(field, value);
                }
            }),
            Value::List(elements) => {
                keyspace.update_list(&key, true, |list| elements.iter().for_each(|element| list.push_back(element)))
            }
            Value::Set(members) => keyspace.update_set(&key, true, |set| {
                for member in members {
                    set.insert(member);
                }
            }),
            Value::SortedSet(members) => keyspace.update_sorted_set(&key, true, |set| {
                for (member, score) in members {
                    set.insert(member, *score);
                }
            }),
        };
        debug_assert!(set.is_ok(), "a new key has no value of another type");
        keyspace.set_deadline(&key, deadline);
        let mut entry = Vec::new();
        keyspace.encode(&key, &mut entry);
        keyspace.uninstall(&key);
        entry.into()
    })
}

/// Returns the same entry with another deadline.
pub fn until(entry: &[u8], deadline: UnixMillis) -> Option<Bytes> {
    changed(entry, |keyspace, key| {
        keyspace.set_deadline(key, Some(deadline));
    })
}

/// Returns the same entry with these fields changed. `None` if no fields are left.
pub fn with_fields(entry: &[u8], fields: &[ChangedField]) -> Option<Bytes> {
    changed(entry, |keyspace, key| fields::apply(keyspace, key, fields))
}

/// Returns the same entry with these fields changed, and without any others.
pub fn with_only_fields(entry: &[u8], fields: &[ChangedField]) -> Option<Bytes> {
    changed(entry, |keyspace, key| {
        let before = value(keyspace, key);
        let removals = fields::contents(before.as_ref()).into_iter().map(|(field, _)| (field.clone(), None));
        fields::apply(keyspace, key, &Vec::from_iter(removals.chain(fields.iter().cloned())));
    })
}

fn changed(entry: &[u8], change: impl FnOnce(&mut Keyspace<'_>, &Key<'_>)) -> Option<Bytes> {
    STORE.with(|store| {
        // The time is 0, so that the entry has not expired.
        let mut keyspace = store.lock(SLOT, 0);
        let key = store.key(0, SLOT, b"");
        let put = keyspace.install(&key, entry);
        debug_assert!(put.is_ok(), "the store can decode an entry that it has encoded");
        change(&mut keyspace, &key);
        let mut changed = Vec::new();
        let exists = keyspace.encode(&key, &mut changed);
        keyspace.uninstall(&key);
        exists.then(|| changed.into())
    })
}
