//! The owner's side of a change: chooses the effect that describes it, and sends the effect to the
//! replicas.
//!
//! If a command has changed several keys of one slot, all changes are sent in one record. So they
//! become visible together on the replicas, even if the owner dies.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::SLOT_COUNT;
use forebay_cluster::state::SlotSet;
use forebay_store::{Encoded, Garbage, Key, Keyspace, Store, ValueRef};
use smallvec::SmallVec;

use super::ack::Recorded;
use super::outbox::{Delivery, Shared};
use crate::base::changes::{KeyChange, Replay};
use crate::base::guards::Guard;
use crate::replication::Replication;
use crate::replication::aof::AppendOnlyLog;
use crate::replication::effect::huge::OutgoingValue;
use crate::replication::effect::renames;
use crate::replication::effect::{Effect, LENGTH, MAX_RECORD, Record, Writer};
use crate::replication::replica::state::Event;
use crate::replication::slots::state::{Replica, SlotState};

/// After a command, a value of up to this size is sent whole. For a larger value, the command is
/// sent and replicas run it, if the command has one key and is less than half as long as the value.
/// In bytes.
const LARGE: usize = 1024;

/// An element of a collection counts as at least this many bytes, because a replica inserts each
/// one.
const ELEMENT: usize = 64;

/// A buffer larger than this is freed after use. In bytes.
const KEPT_SCRATCH: usize = 64 * 1024;

thread_local! {
    /// A buffer in which records are built, so that nothing is allocated for them.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A changed key, with the changes that the commands of one run have made to it.
#[derive(Clone, Copy)]
pub(in crate::replication) struct ChangedKey<'c> {
    pub(in crate::replication) key: Key<'c>,
    /// If this is empty, the whole value is sent.
    pub(in crate::replication) changes: &'c [KeyChange<'c>],
}

/// The huge values that a record lacks, because they are sent in pieces before it.
pub(in crate::replication) type HugeValues = Vec<Arc<OutgoingValue>>;

/// The part of an entry that its effect lacks.
enum Rest {
    Nothing,
    /// The bytes of a large string, which must follow the record.
    String(Bytes),
    /// The whole value.
    Value,
}

impl Replication {
    /// Sends the changes of a run to the replicas, and sorts them by key. Call it under the same
    /// locks as the run. Before the call, remove loaded values that the store must not keep
    /// ([`crate::cache::freshness::fill`]). Returns the records that replicas must process before
    /// the reply, if the reply waits for replicas.
    #[inline(always)]
    pub fn record(&self, keyspace: &mut Keyspace<'_>, changes: &mut [KeyChange<'_>]) -> Recorded {
        let mut recorded = Recorded::default();
        match &*changes {
            [only] if !renames::is_rename(only) => {
                self.record_change(keyspace, &self.changed_key(changes), &mut recorded)
            }
            _ => self.record_several(keyspace, changes, &mut recorded),
        }
        recorded
    }

    /// All changes must be of one key.
    #[inline]
    fn changed_key<'c>(&self, changes: &'c [KeyChange<'c>]) -> ChangedKey<'c> {
        let key = changes[0].key;
        ChangedKey { key, changes: if self.logs_values_of(&key) { &[] } else { changes } }
    }

    fn record_several(&self, keyspace: &mut Keyspace<'_>, changes: &mut [KeyChange<'_>], recorded: &mut Recorded) {
        let renames = renames::select(changes, self.has_huge_effects.load(Relaxed) && self.guards.has(Guard::Record));
        // The sort is stable, so the changes of a key keep their order.
        changes.sort_by_key(|KeyChange { key, .. }| (key.slot(), key.hash(), key.db(), key.bytes()));
        let by_key = changes.chunk_by(|one, next| one.key.is_same(&next.key));
        let keys: SmallVec<_, 4> = by_key.map(|changes| self.changed_key(changes)).collect();
        let share_slot = keys.iter().all(|changed| changed.key.slot() == keys[0].key.slot());
        let may_join = (keys.len() > 1 || !renames.is_empty()) && self.guards.has(Guard::Record);
        if may_join && share_slot && renames.is_empty() {
            self.record_together(keyspace, &keys, recorded);
        } else if may_join {
            self.record_joint(keyspace, &keys, &renames, recorded);
        } else {
            for changed in &keys {
                self.record_change(keyspace, changed, recorded);
            }
        }
    }

    /// Sends a loaded value to the replicas. Call it under the lock under which the value was
    /// stored. If a replica is far behind, all replicas are sent the key's removal instead. That is
    /// never wrong, because the value can be loaded again. The owner keeps the value, so digests
    /// would then show a divergence, and cause a full sync while a replica is already far behind.
    /// So the replicas get no digests until their next full sync.
    ///
    /// `was_missing` is true if the key had no entry that reads could use. Then no replica answers
    /// with one either, so no reply has to wait for a suspension.
    pub fn record_fill(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>, was_missing: bool) {
        let mut local = self.slot_state(key.slot()).lock();
        if local.is_pressed() {
            local.skip_digests(key.slot());
            self.send_removal(&mut local, key.slot(), key.db(), key.bytes());
            // A replica that catches up would not learn that it lacks the entry.
            local.last_effect = Default::default();
            return;
        }
        if !was_missing || local.readers.is_some() && self.clock_steps.has_recent() {
            self.suspend_in(&mut local, key.slot());
        }
        self.send_change(keyspace, &mut local, &ChangedKey { key: *key, changes: &[] }, None, &mut Recorded::default());
    }

    /// Sends the present entry of a key to the replicas, or the key's removal if it has no entry.
    /// Call it under the lock under which the key was changed. Returns the records that replicas
    /// must process, as [`Self::record`] does.
    pub fn record_entry(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Recorded {
        let mut recorded = Recorded::default();
        self.record_change(keyspace, &ChangedKey { key: *key, changes: &[] }, &mut recorded);
        recorded
    }

    /// Call it under the lock of the key's shard when a row without an entry changes or is loaded.
    pub fn record_missing(&self, key: &Key<'_>) {
        let has_replicas = !self.slot_state(key.slot()).lock().replicas.is_empty();
        if has_replicas && (self.clocks.is_any_behind() || self.clock_steps.has_recent()) {
            self.record_removal(key.slot(), key.db(), key.bytes());
        }
    }

    /// Records that this node has removed an entry by eviction or invalidation. Call it under the
    /// lock of the entry's shard. If this node owns the slot, it sends the removal to the replicas.
    /// If this node has a replica of the slot, the replica lacks an entry from then on. So its
    /// digest is not compared until the next full sync.
    pub fn record_eviction(&self, slot: u16, db: u16, key: &[u8]) {
        if self.slot_state(slot).lock().is_owner() {
            return self.record_removal(slot, db, key);
        }
        let mut local = self.slot_state(slot).lock();
        local.note(Event::Evicted);
        if local.state().is_logged() {
            self.log_effect(&local, slot, Effect::Remove { db, key });
        }
    }

    /// Empties a database, or all of them, in the slots that this node owns and for which `serves`
    /// returns true. Sends this change to the replicas. `serves` is called under the lock of the
    /// slot's shard. Returns the records that replicas must process, as [`Self::record`] does.
    ///
    /// **Invariant.** *If a replica may have an entry that its owner lacks, the store visits the slot.*
    /// A removal marks the slot, as do a new replica and the end of a freeze. While this node serves
    /// the slot, the mark stays until a flush finds that the replicas have all records.
    pub fn flush(&self, store: &Store, db: Option<u16>, serves: &mut dyn FnMut(u16) -> bool) -> (Garbage, Recorded) {
        let (mut replicated, mut awaits_disk) = (SlotSet::new(), false);
        let garbage = store.flush_slots(db, &mut |slot, is_empty| {
            if !serves(slot) {
                return false;
            }
            // The cache misses of 16,384 logs would take several milliseconds. The store has more
            // slots than a simulated cluster.
            self.slot_state(store.flushed_soon_after(slot) % SLOT_COUNT).prefetch();
            let mut local = self.slot_state(slot).lock();
            // A replica with all records has no entry that its owner lacks, except expired ones.
            if !local.is_owner() || is_empty && local.replicas.iter().all(Replica::has_all) {
                return false;
            }
            // Otherwise the records under way are enough.
            if !is_empty || !local.replicas.iter().all(Replica::is_following) {
                self.suspend_in(&mut local, slot);
                self.send_effect(&mut local, slot, Effect::Flush { db });
                awaits_disk |= self.log_effect(&local, slot, Effect::Flush { db });
            }
            if !local.replicas.is_empty() {
                replicated.insert(slot);
            }
            true
        });
        (garbage, Recorded { awaits_disk, ..self.seen_in(&replicated) })
    }

    fn record_removal(&self, slot: u16, db: u16, key: &[u8]) {
        self.send_removal(&mut self.slot_state(slot).lock(), slot, db, key);
    }

    fn send_removal(&self, local: &mut SlotState, slot: u16, db: u16, key: &[u8]) {
        self.suspend_in(local, slot);
        self.send_effect(local, slot, Effect::Remove { db, key });
        if local.is_owner() {
            self.log_effect(local, slot, Effect::Remove { db, key });
        }
    }

    /// Gives an effect the slot's next sequence number, and sends it.
    fn send_effect(&self, local: &mut SlotState, slot: u16, effect: Effect<'_>) {
        let sequence = local.next_sequence();
        if !local.replicas.is_empty() {
            let mut record = Record::Effect { slot, sequence, effect }.encode();
            self.backlog.keep_own(&mut local.last_effect, &record, &[]);
            local.send(Shared::new(&mut record, 1), Delivery::Batched, |_| ());
        }
    }

    #[inline]
    fn send_record(
        &self,
        local: &mut SlotState,
        slot: u16,
        record: &mut Vec<u8>,
        (large, values): (Option<Bytes>, &[Arc<OutgoingValue>]),
        recorded: &mut Recorded,
    ) {
        let mut tickets = SmallVec::<Option<u64>, 4>::new();
        if values.is_empty() {
            self.backlog.keep_own(&mut local.last_effect, record, large.as_deref().unwrap_or_default());
        }
        let parts = large.map_or_else(Vec::new, |large| vec![std::mem::take(record).into(), large]);
        local
            .send(Shared::with_parts(parts, record, 1).after(values), Delivery::Batched, |ticket| tickets.push(ticket));
        recorded.note(slot, local, tickets);
    }

    /// Appends the slot's last effect to the append-only log. True if a reply must wait for the disk.
    #[inline]
    fn log_effect(&self, local: &SlotState, slot: u16, effect: Effect<'_>) -> bool {
        let Some(aof) = self.aof() else { return false };
        aof.append_records(&[&Record::Effect { slot, sequence: local.position.sequence, effect }], local.is_owner())
    }

    fn record_change(&self, keyspace: &mut Keyspace<'_>, change: &ChangedKey<'_>, recorded: &mut Recorded) {
        let mut local = self.slot_state(change.key.slot()).lock();
        self.suspend_in(&mut local, change.key.slot());
        self.send_change(keyspace, &mut local, change, self.aof(), recorded);
    }

    #[inline]
    fn send_change(
        &self,
        keyspace: &mut Keyspace<'_>,
        local: &mut SlotState,
        change: &ChangedKey<'_>,
        aof: Option<&AppendOnlyLog>,
        recorded: &mut Recorded,
    ) {
        if local.is_owner() {
            local.next_sequence();
            if !local.replicas.is_empty() || aof.is_some() {
                self.send_effect_of(keyspace, local, change, aof, recorded);
            }
        }
    }

    /// Logs and sends a change that has got the slot's latest sequence number.
    #[inline(never)]
    fn send_effect_of(
        &self,
        keyspace: &mut Keyspace<'_>,
        local: &mut SlotState,
        change: &ChangedKey<'_>,
        aof: Option<&AppendOnlyLog>,
        recorded: &mut Recorded,
    ) {
        let (key, sequence) = (&change.key, local.position.sequence);
        with_scratch(|record| {
            let large = match write_effect(keyspace, change, sequence, self.pieces_from(), record) {
                Rest::Nothing => None,
                Rest::String(bytes) => Some(bytes),
                Rest::Value => {
                    let values = Vec::from_iter(OutgoingValue::begin(keyspace, key));
                    return self.publish(keyspace, local, (key.slot(), 1), (record, values), aof, recorded);
                }
            };
            recorded.awaits_disk |= aof.is_some_and(|aof| aof.append_encoded([&record[..]], large.as_ref()));
            if !local.replicas.is_empty() {
                self.counts.recorded.fetch_add(1, Relaxed);
                self.send_record(local, key.slot(), record, (large, &[]), recorded);
            }
        });
    }

    /// Logs and sends the record of a slot, which has the changes of so many keys.
    fn publish(
        &self,
        keyspace: &mut Keyspace<'_>,
        local: &mut SlotState,
        (slot, keys): (u16, usize),
        (record, values): (&mut Vec<u8>, HugeValues),
        aof: Option<&AppendOnlyLog>,
        recorded: &mut Recorded,
    ) {
        recorded.awaits_disk |= aof.is_some_and(|aof| aof.append_own(keyspace, [&record[..]], !values.is_empty()));
        if !local.replicas.is_empty() {
            self.counts.recorded.fetch_add(keys as u64, Relaxed);
            self.send_record(local, slot, record, (None, &values), recorded);
        }
    }

    /// Sends several changes of one slot in one record.
    fn record_together(&self, keyspace: &mut Keyspace<'_>, changes: &[ChangedKey<'_>], recorded: &mut Recorded) {
        let slot = changes[0].key.slot();
        let mut local = self.slot_state(slot).lock();
        if !local.is_owner() {
            return;
        }
        self.suspend_in(&mut local, slot);
        let sequence = local.next_sequence();
        if local.replicas.is_empty() && self.aof().is_none() {
            return;
        }
        let mut record = Vec::new();
        let values =
            write_changes(keyspace, (slot, sequence), changes.iter().copied(), self.pieces_from(), &mut record);
        if record.len() > LENGTH + MAX_RECORD {
            record.clear();
            write_removals(changes, (slot, sequence), &mut record);
        }
        self.publish(keyspace, &mut local, (slot, changes.len()), (&mut record, values), self.aof(), recorded);
    }
}

/// Writes the changes of one slot as one record, without the values of `limit` bytes or more.
pub(in crate::replication) fn write_changes<'c>(
    keyspace: &mut Keyspace<'_>,
    (slot, sequence): (u16, u64),
    changes: impl Iterator<Item = ChangedKey<'c>>,
    limit: usize,
    record: &mut Vec<u8>,
) -> HugeValues {
    let mut values = Vec::new();
    Writer::together(record, slot, sequence, |out| {
        let mut effect = Vec::new();
        for change in changes {
            effect.clear();
            let key = &change.key;
            match write_effect(keyspace, &change, sequence, limit, &mut effect) {
                Rest::Nothing => out.extend_from_slice(&effect),
                Rest::String(bytes) if bytes.len() < limit => {
                    out.extend_from_slice(&effect);
                    out.extend_from_slice(&bytes);
                }
                Rest::String(_) | Rest::Value => {
                    Effect::Put { db: key.db(), key: key.bytes(), entry: &[] }.write_record(slot, sequence, out);
                    values.extend(OutgoingValue::begin(keyspace, key));
                }
            }
        }
    });
    values
}

/// Writes the removal of the changed keys of one slot. As for a single key, changes that are too
/// long for a record remove their keys from the replicas.
pub(in crate::replication) fn write_removals(
    changes: &[ChangedKey<'_>],
    (slot, sequence): (u16, u64),
    record: &mut Vec<u8>,
) {
    let keys = changes.iter().map(|change| change.key);
    let effects = keys.map(|key| Effect::Remove { db: key.db(), key: key.bytes() }).collect();
    Record::Effect { slot, sequence, effect: Effect::Together { effects } }.write(record);
}

/// Writes the effect of a change into `record`. It copies no value of `limit` bytes or more.
fn write_effect(
    keyspace: &mut Keyspace<'_>,
    ChangedKey { key, changes }: &ChangedKey<'_>,
    sequence: u64,
    limit: usize,
    record: &mut Vec<u8>,
) -> Rest {
    let (slot, db, name) = (key.slot(), key.db(), key.bytes());
    if write_as_run(keyspace, key, changes, sequence, record) {
        return Rest::Nothing;
    }
    let mut encoded = Encoded::Missing;
    Writer::put(record, slot, sequence, db, name).value(|out| {
        encoded = keyspace.encode_parts(key, out, limit);
        if let Encoded::Before(string) = &encoded { Some(string.clone()) } else { None }
    });
    match encoded {
        Encoded::Whole if record.len() <= LENGTH + MAX_RECORD => Rest::Nothing,
        Encoded::Before(string) if record.len() + string.len() <= LENGTH + MAX_RECORD => Rest::String(string),
        Encoded::TooLarge => Rest::Value,
        Encoded::Missing | Encoded::Whole | Encoded::Before(_) => {
            record.clear();
            Record::Effect { slot, sequence, effect: Effect::Remove { db, key: name } }.write(record);
            Rest::Nothing
        }
    }
}

/// Writes the commands that have changed a key as its effect, if the resulting value is large
/// ([`LARGE`]). False if the value must be sent instead. A replica runs the commands with the owner's
/// time. If the key has expired there before they arrive, the replica notices that, and requests a
/// full sync.
fn write_as_run(
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    changes: &[KeyChange<'_>],
    sequence: u64,
    record: &mut Vec<u8>,
) -> bool {
    let now = keyspace.now();
    let bytes: Option<usize> = changes.iter().map(|change| change.replay.bytes()).sum();
    let Some(bytes) = bytes.filter(|_| !changes.is_empty()) else { return false };
    let Some(entry) = keyspace.peek(key).filter(|entry| is_larger_than(entry.value(), LARGE.max(2 * bytes))) else {
        return false;
    };
    let counts: Vec<String>;
    let mut commands: SmallVec<_, 1> = changes.iter().map(|change| args_of(change.replay)).collect();
    let args = if commands.len() == 1 {
        commands.remove(0)
    } else {
        counts = commands.iter().map(|args| args.len().to_string()).collect();
        let counted = counts.iter().zip(commands).flat_map(|(count, args)| [count.as_bytes()].into_iter().chain(args));
        [b"forebay.run", key.bytes()].into_iter().chain(counted).collect()
    };
    let effect = Effect::Run { db: key.db(), now, key_at: 1, size: entry.value().lasting_size() as u64, args };
    Record::Effect { slot: key.slot(), sequence, effect }.write(record);
    true
}

fn args_of(replay: Replay<'_>) -> SmallVec<&[u8], 8> {
    match replay {
        Replay::Value | Replay::Renamed(..) => SmallVec::new(),
        Replay::Request(args) => args.iter().collect(),
        Replay::Command(args) => args.iter().map(Vec::as_slice).collect(),
    }
}

/// True if the value counts as larger than `limit` bytes.
fn is_larger_than(value: ValueRef<'_>, limit: usize) -> bool {
    let most = limit / ELEMENT;
    !matches!(value, ValueRef::String(_)) && value.size() > most || value.content_bytes(most) > limit
}

pub(in crate::replication) fn with_scratch<R>(act: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let mut scratch = SCRATCH.take();
    scratch.clear();
    let result = act(&mut scratch);
    if scratch.capacity() <= KEPT_SCRATCH {
        SCRATCH.set(scratch);
    }
    result
}
