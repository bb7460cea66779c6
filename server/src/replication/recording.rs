//! The owner's side of a change: chooses the effect that describes it, and sends the effect to the
//! replicas.
//!
//! A command does not note which keys it changes, because that would cost time on every node, even
//! without replicas. Instead, the owner sends every key that the command's [`Spec`] marks as
//! written. For a command with one key this is exact, because a command that has changed nothing is
//! not recorded. A command with several keys changes nearly all keys that are marked as written.
//! Sending an unchanged key is unnecessary, but not wrong. Commands that change few of their keys,
//! or large values, name the changed keys themselves ([`ReplayedCommand`]).
//!
//! If a command has changed several keys of one slot, all changes are sent in one record. So they
//! become visible together on the replicas, even if the owner dies.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::state::SlotSet;
use forebay_resp::Args;
use forebay_store::{Garbage, Key, Keyspace, Store, ValueRef, parse_integer};
use smallvec::SmallVec;

use super::Replication;
use super::ack::Recorded;
use super::effect::{Effect, LENGTH, MAX_RECORD, Record, Writer};
use super::outbox::Shared;
use super::slot_log::SlotLog;
use crate::client::session::ReplayedCommand;
use crate::command::spec::{KeyUse, Spec};

/// After a command, a value of up to this size is sent whole. For a larger value, the command is
/// sent and replicas run it, if the command has one key and is less than half as long as the value.
/// In bytes.
const LARGE: usize = 1024;

/// The most elements that are read to find out whether a collection is large.
const MANY_ELEMENTS: usize = 256;

/// A buffer larger than this is freed after use. In bytes.
const KEPT_SCRATCH: usize = 64 * 1024;

thread_local! {
    /// A buffer in which records are built, so that nothing is allocated for them.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A command that has changed something.
#[derive(Clone, Copy)]
pub struct Write<'w> {
    pub spec: &'static Spec,
    pub args: Args<'w>,
    /// The declared keys, in the order of the arguments.
    pub keys: &'w [Key<'w>],
    /// The commands that replicas run in place of this one. If there are any, only their keys have
    /// changed.
    pub replayed: &'w [ReplayedCommand],
}

/// A key that a command has changed.
pub(super) struct Change<'w> {
    pub(super) key: Key<'w>,
    /// The command that makes this change on a replica. `None` if the whole value must be sent.
    command: Option<ReplicaCommand<'w>>,
}

/// A command that replicas can run to make a change.
#[derive(Clone, Copy)]
enum ReplicaCommand<'w> {
    /// The client's own command.
    Same(&'w Write<'w>),
    Replayed(&'w ReplayedCommand),
}

impl<'w> ReplicaCommand<'w> {
    fn bytes(self) -> usize {
        match self {
            ReplicaCommand::Same(write) => write.args.iter().map(<[u8]>::len).sum(),
            ReplicaCommand::Replayed(command) => command.args.iter().map(Vec::len).sum(),
        }
    }

    /// The arguments, and the position of the key among them.
    fn args(self) -> Option<(SmallVec<[&'w [u8]; 8]>, u64)> {
        match self {
            ReplicaCommand::Same(write) => {
                let key_at = *write.spec.key_positions(write.args).ok()?.first()?;
                Some((write.args.iter().collect(), u64::from(key_at)))
            }
            ReplicaCommand::Replayed(command) => Some((command.args.iter().map(Vec::as_slice).collect(), 1)),
        }
    }
}

impl Replication {
    /// Sends the changes of a command to the replicas. Call it if [`Keyspace::has_changed`] is
    /// true, under the same locks as the command. Before the call, remove loaded values that the
    /// store must not keep (`engine/fill.rs`). Returns the records that replicas must
    /// process before the reply, if the reply waits for replicas.
    pub fn record(&self, keyspace: &mut Keyspace<'_>, write: &Write<'_>) -> Recorded {
        let mut recorded = Recorded::default();
        if let ([key], []) = (write.keys, write.replayed) {
            let change = Change { key: *key, command: Some(ReplicaCommand::Same(write)) };
            self.record_change(keyspace, &change, &mut recorded);
            if let Some(db) = other_database(write) {
                self.record_key(keyspace, &key.in_database(db), &mut recorded);
            }
            return recorded;
        }
        let changes = changes(write);
        let slot = changes.first().map(|change| change.key.slot());
        let share_slot = changes.iter().all(|change| Some(change.key.slot()) == slot);
        let is_split = self.splits_records.load(Relaxed);
        match share_slot {
            true if changes.len() > 1 && self.sends_together.load(Relaxed) && !is_split => {
                self.record_together(keyspace, &changes, &mut recorded);
            }
            false if self.sends_joint.load(Relaxed) && !is_split => {
                self.record_joint(keyspace, changes.into_vec(), &mut recorded);
            }
            _ => changes.iter().for_each(|change| self.record_change(keyspace, change, &mut recorded)),
        }
        recorded
    }

    /// Sends a loaded value to the replicas. Call it under the lock under which the value was
    /// stored. If a replica is far behind, all replicas are sent the key's removal instead. That is
    /// never wrong, because the value can be loaded again. The owner keeps the value, so digests
    /// would then show a divergence, and cause a full sync while a replica is already far behind.
    /// So the replicas get no digests until their next full sync.
    pub fn record_fill(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
        let mut log = self.log(key.slot()).lock();
        let is_pressed = log.is_pressed();
        if is_pressed {
            log.skip_digests();
        }
        drop(log);
        match is_pressed {
            true => self.record_removal(key.slot(), key.db(), key.bytes()),
            false => self.record_key(keyspace, key, &mut Recorded::default()),
        }
    }

    /// Sends the present entry of a key to the replicas, or the key's removal if it has no entry.
    /// Call it under the lock under which the key was changed. Returns the records that replicas
    /// must process, as [`Self::record`] does.
    pub fn record_entry(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Recorded {
        let mut recorded = Recorded::default();
        self.record_key(keyspace, key, &mut recorded);
        recorded
    }

    /// Records that this node has removed an entry by eviction or invalidation. Call it under the
    /// lock of the entry's shard. If this node owns the slot, it sends the removal to the replicas.
    /// If this node has a replica of the slot, the replica lacks an entry from then on. So its
    /// digest is not compared until the next full sync.
    pub fn record_eviction(&self, slot: u16, db: u16, key: &[u8]) {
        if self.log(slot).lock().is_owner() {
            return self.record_removal(slot, db, key);
        }
        self.log(slot).lock().skips_digests = true;
    }

    /// Empties a database, or all of them, in the slots that this node owns and for which `serves`
    /// returns true. Sends this change to the replicas. `serves` is called for every slot, under
    /// its shard's lock. Returns the records that replicas must process, as [`Self::record`] does.
    pub fn flush(&self, store: &Store, db: Option<u16>, serves: &mut dyn FnMut(u16) -> bool) -> (Garbage, Recorded) {
        let mut replicated = SlotSet::new();
        let garbage = store.flush_slots(db, &mut |slot| {
            // The cache misses of 16,384 logs would take several milliseconds.
            forebay_store::prefetch_value(self.log(store.flushed_soon_after(slot)));
            let mut log = self.log(slot).lock();
            let is_flushed = serves(slot) && log.is_owner();
            if is_flushed {
                self.grants.changed_slot(slot, db);
                log.send_effect(slot, Effect::Flush { db }, |_, _| ());
                if !log.replicas.is_empty() {
                    replicated.insert(slot);
                }
            }
            is_flushed
        });
        (garbage, self.seen_in(&replicated))
    }

    fn record_removal(&self, slot: u16, db: u16, key: &[u8]) {
        self.grants.changed(slot, db, key);
        self.log(slot).lock().send_effect(slot, Effect::Remove { db, key }, |_, _| ());
    }

    fn record_key(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>, recorded: &mut Recorded) {
        self.record_change(keyspace, &Change { key: *key, command: None }, recorded);
    }

    fn record_change(&self, keyspace: &mut Keyspace<'_>, change: &Change<'_>, recorded: &mut Recorded) {
        let key = &change.key;
        let mut log = self.log(key.slot()).lock();
        if !log.is_owner() {
            return;
        }
        self.grants.changed(key.slot(), key.db(), key.bytes());
        let sequence = log.next_sequence();
        if log.replicas.is_empty() {
            return;
        }
        self.counts.recorded.fetch_add(1, Relaxed);
        with_scratch(|record| {
            let large = write_effect(keyspace, change, sequence, record);
            send(&log, key.slot(), (record, large), recorded);
        });
    }

    /// Sends several changes of one slot in one record.
    fn record_together(&self, keyspace: &mut Keyspace<'_>, changes: &[Change<'_>], recorded: &mut Recorded) {
        let slot = changes[0].key.slot();
        let mut log = self.log(slot).lock();
        if !log.is_owner() {
            return;
        }
        changes.iter().for_each(|change| self.grants.changed(slot, change.key.db(), change.key.bytes()));
        let sequence = log.next_sequence();
        if log.replicas.is_empty() {
            return;
        }
        self.counts.recorded.fetch_add(changes.len() as u64, Relaxed);
        let mut record = Vec::new();
        write_changes(keyspace, changes, sequence, &mut record);
        send(&log, slot, (&mut record, None), recorded);
    }
}

/// Writes the changes of one slot as one record.
pub(super) fn write_changes(keyspace: &mut Keyspace<'_>, changes: &[Change<'_>], sequence: u64, record: &mut Vec<u8>) {
    Writer::together(record, (changes[0].key.slot(), sequence), |out| {
        let mut effect = Vec::new();
        for change in changes {
            effect.clear();
            let large = write_effect(keyspace, change, sequence, &mut effect);
            out.extend_from_slice(&effect);
            out.extend_from_slice(&large.unwrap_or_default());
        }
    });
    if record.len() > LENGTH + MAX_RECORD {
        record.clear();
        write_removals(changes, sequence, record);
    }
}

/// Writes the removal of the changed keys of one slot. As for a single key, changes that are too
/// long for a record remove their keys from the replicas.
pub(super) fn write_removals(changes: &[Change<'_>], sequence: u64, record: &mut Vec<u8>) {
    let keys = changes.iter().map(|change| change.key);
    let effects = keys.map(|key| Effect::Remove { db: key.db(), key: key.bytes() }).collect();
    let slot = changes[0].key.slot();
    Record::Effect { slot, sequence, effect: Effect::Together { effects } }.write(record);
}

fn send(log: &SlotLog, slot: u16, (record, large): (&mut Vec<u8>, Option<Bytes>), recorded: &mut Recorded) {
    let mut tickets = SmallVec::<[Option<u64>; 4]>::new();
    let parts = large.map_or_else(Vec::new, |large| vec![std::mem::take(record).into(), large]);
    log.send(Shared::with_parts(parts, record, 1), |_, ticket| tickets.push(ticket));
    recorded.note(slot, log, tickets);
}

/// Writes the effect of a change into `record`, except the bytes of a large string, which it
/// returns. The caller must send these bytes after `record`.
fn write_effect(
    keyspace: &mut Keyspace<'_>,
    Change { key, command }: &Change<'_>,
    sequence: u64,
    record: &mut Vec<u8>,
) -> Option<Bytes> {
    let (slot, db, name) = (key.slot(), key.db(), key.bytes());
    if let Some(effect) = command.and_then(|command| as_run(keyspace, key, command)) {
        Record::Effect { slot, sequence, effect }.write(record);
        return None;
    }
    let mut is_there = false;
    let large = Writer::put(record, (slot, sequence), (db, name), |out| {
        let mut large = None;
        is_there = keyspace.encode_parts(key, out, &mut large);
        large
    });
    if is_there && record.len() + large.as_ref().map_or(0, Bytes::len) <= LENGTH + MAX_RECORD {
        return large;
    }
    record.clear();
    Record::Effect { slot, sequence, effect: Effect::Remove { db, key: name } }.write(record);
    None
}

/// The command as an effect, if the resulting value is large ([`LARGE`]). Otherwise `None`, and the
/// value is sent. A replica runs the command with the owner's time. If the key has expired there
/// before the command arrives, the replica notices that, and requests a full sync.
fn as_run<'w>(keyspace: &mut Keyspace<'_>, key: &Key<'_>, command: ReplicaCommand<'w>) -> Option<Effect<'w>> {
    let now = keyspace.now();
    let entry = keyspace.peek(key)?;
    if !is_larger_than(entry.value(), LARGE.max(2 * command.bytes())) {
        return None;
    }
    let size = entry.value().size() as u64;
    let (args, key_at) = command.args()?;
    Some(Effect::Run { db: key.db(), now, key_at, size, args })
}

/// True if the value is larger than `limit` bytes. A collection with more than `limit` elements
/// always counts as larger. Of other collections, at most [`MANY_ELEMENTS`] elements are read. So
/// the result can be false for a larger collection whose first elements are short.
fn is_larger_than(value: ValueRef<'_>, limit: usize) -> bool {
    value.size() > MANY_ELEMENTS.max(limit) || value.content_bytes(MANY_ELEMENTS) > limit
}

/// The changes of a command with several keys.
fn changes<'w>(write: &'w Write<'w>) -> SmallVec<[Change<'w>; 4]> {
    if !write.replayed.is_empty() {
        let change = |command: &'w ReplayedCommand| Change {
            key: write.keys[command.key].in_database(command.db),
            command: Some(ReplicaCommand::Replayed(command)).filter(|_| !command.args.is_empty()),
        };
        return write.replayed.iter().map(change).collect();
    }
    let other = other_database(write).and_then(|db| Some(write.keys.last()?.in_database(db)));
    written(write).copied().chain(other).map(|key| Change { key, command: None }).collect()
}

/// The keys that a command has changed, each with the command that makes the change on a replica.
/// `None` in its place if the whole value must be sent.
pub fn changes_of<'w>(write: &'w Write<'w>) -> Vec<(Key<'w>, Option<Vec<Vec<u8>>>)> {
    let owned = |args: &[&[u8]]| args.iter().map(|arg| arg.to_vec()).collect();
    let with_args = |change: Change<'w>| {
        let args = change.command.and_then(ReplicaCommand::args);
        (change.key, args.map(|(args, _)| owned(&args)))
    };
    match (write.keys, write.replayed) {
        ([key], []) => {
            let other = other_database(write).map(|db| (key.in_database(db), None));
            let same = Change { key: *key, command: Some(ReplicaCommand::Same(write)) };
            std::iter::once(with_args(same)).chain(other).collect()
        }
        _ => changes(write).into_iter().map(with_args).collect(),
    }
}

/// The keys that the command may have written.
fn written<'w>(write: &'w Write<'w>) -> impl Iterator<Item = &'w Key<'w>> {
    const WRITTEN: KeyUse = KeyUse::RW.union(KeyUse::OW).union(KeyUse::RM);
    let uses = write.spec.key_uses(write.args).unwrap_or_default();
    write.keys.iter().enumerate().filter_map(move |(at, key)| {
        let is_written = uses.get(at).is_none_or(|(_, uses)| uses.intersects(WRITTEN));
        is_written.then_some(key)
    })
}

/// The other database in which MOVE or COPY has written the last key. `None` if the command names
/// no other database.
fn other_database(write: &Write<'_>) -> Option<u16> {
    let number = write.args.get(write.spec.other_database?(write.args)?)?;
    u16::try_from(parse_integer(number)?).ok()
}

fn with_scratch<R>(act: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let mut scratch = SCRATCH.take();
    scratch.clear();
    let result = act(&mut scratch);
    if scratch.capacity() <= KEPT_SCRATCH {
        SCRATCH.set(scratch);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::Table;

    #[test]
    fn the_last_database_of_a_copy_counts() {
        for (args, db) in [
            (&["COPY", "db", "DB"][..], None),
            (&["COPY", "a", "b", "REPLACE"], None),
            (&["COPY", "a", "b", "db", "2", "REPLACE"], Some(2)),
            (&["COPY", "a", "b", "DB", "1", "REPLACE", "DB", "2"], Some(2)),
        ] {
            let bytes: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
            let write = Write {
                spec: Table::get().by_name(b"copy").unwrap().spec,
                args: Args::from(&bytes[..]),
                keys: &[],
                replayed: &[],
            };
            assert_eq!(other_database(&write), db, "{args:?}");
        }
    }
}
