//! The records that a slot adds to the log. All functions need the lock of the slot's shard.
//!
//! | Record | Meaning in the log |
//! |---|---|
//! | an effect | a change. The changes of one command follow each other in one frame |
//! | `Begin` | the slot is empty, and the effects that follow are its entries at this position |
//! | `End` | the content stays, and has a new position, because the slot has a new owner or its first replica |
//! | `ReplicaIncomplete` | changes are missing, so the records up to the slot's next `Begin` do not count |

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::SLOT_COUNT;
use forebay_cluster::state::Position;
use forebay_store::{KEPT, Key, Keyspace, SlotCursor, VisitedEntry};

use super::{AppendOnlyLog, LoggedKey, Rotation};
use crate::base::guards::Guard;
use crate::replication::Replication;
use crate::replication::effect::{Effect, LENGTH, Record, Rename, Writer};
use crate::replication::replica::state::{Event, SlotRole};
use crate::replication::slots::state::SlotState;

/// A larger buffer for records is freed after use. In bytes.
const KEPT_SCRATCH: usize = 64 << 10;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

impl Replication {
    /// Logs all changes from now on. Call it before the node has any slot.
    pub fn set_aof(&self, aof: Arc<AppendOnlyLog>) {
        self.aof.get_or_init(|| aof);
    }

    /// The append-only log, if it is on.
    #[inline]
    pub fn aof(&self) -> Option<&AppendOnlyLog> {
        self.aof.get().map(Arc::as_ref)
    }

    /// Begins the segment for a snapshot that has the slots for which `is_saved` returns true. Call it
    /// under the locks of all shards.
    pub fn rotate_aof(&self, is_saved: impl Fn(u16) -> bool) -> Option<Rotation> {
        let aof = self.aof()?;
        let (mut marks, mut added) = (Vec::new(), Vec::new());
        for slot in 0..SLOT_COUNT {
            let mut local = self.slot_state(slot).lock();
            let was_logged = local.state().is_logged();
            local.note(Event::Logged(is_saved(slot)));
            if is_saved(slot) && !was_logged {
                // If this snapshot fails, the former one must not get the slot's next changes.
                Record::ReplicaIncomplete { slot }.write(&mut marks);
                added.push(slot);
            }
        }
        Some(aof.update(|buffer| {
            match (added.is_empty(), self.is_together.load(Relaxed)) {
                (true, _) => {}
                (false, true) => buffer.suspend(),
                (false, false) => drop(buffer.append(&mut marks, None, false)),
            }
            let rotation = buffer.rotate();
            for slot in added {
                buffer.set_incomplete(slot, false);
            }
            rotation
        }))
    }

    /// True if the log needs the whole value of the key after each change.
    #[inline]
    pub(in crate::replication) fn logs_values_of(&self, key: &Key<'_>) -> bool {
        self.aof().is_some_and(|aof| (aof.kind_of)(key.db(), key.bytes()) == LoggedKey::AsValues)
    }

    /// Logs a slot after this node's role in it has changed from `before`.
    pub(in crate::replication) fn log_role(
        &self,
        keyspace: &Keyspace<'_>,
        local: &mut SlotState,
        slot: u16,
        before: SlotRole,
    ) {
        let Some(aof) = self.aof() else { return };
        match (before, local.role()) {
            (SlotRole::Owner { since: former }, SlotRole::Owner { since }) if former == since => {}
            (_, SlotRole::Owner { .. }) => {
                aof.update(|buffer| buffer.note_promotion());
                self.log_position(keyspace, local, slot);
            }
            (_, SlotRole::Replica { .. }) => self.log_completeness(local, slot),
            (_, SlotRole::Away) => self.set_incomplete(aof, slot, false),
        }
    }

    /// Logs the slot's position, with all its entries if the log lacks changes of the slot.
    pub(in crate::replication) fn log_position(&self, keyspace: &Keyspace<'_>, local: &mut SlotState, slot: u16) {
        let (Some(aof), position, is_own) = (self.aof(), local.position, local.is_owner()) else { return };
        if local.state().is_logged() {
            let mut record = Record::End { slot, position }.encode();
            aof.append(&mut record, None, is_own);
        } else if let Some(mut records) = aof.copy_of_slot(keyspace, slot, position) {
            aof.buffer.lock().appended_slots.insert(slot);
            aof.append(&mut records, None, is_own);
            local.note(Event::Logged(true));
        } else if is_own {
            aof.note_gap();
        } else {
            aof.leave_out();
        }
        self.log_completeness(local, slot);
    }

    /// Tells the log whether a replica is complete in it. During a partial sync it is not, because other slots
    /// may have later parts of a transaction.
    pub(in crate::replication) fn log_completeness(&self, local: &SlotState, slot: u16) {
        if let Some(aof) = self.aof() {
            self.set_incomplete(
                aof,
                slot,
                !local.is_owner() && (!local.state().is_logged() || local.state().is_behind()),
            );
        }
    }

    /// False for an entry that neither a snapshot nor a log has.
    pub(in crate::replication) fn is_on_disks(&self, entry: &VisitedEntry<'_>) -> bool {
        self.aof().map_or(entry.filled_by().is_none() && entry.db() != KEPT, |aof| aof.takes(entry))
    }

    /// Notes that a replica needs a full sync. The log keeps the former content until that has ended.
    pub(in crate::replication) fn stop_logging(&self, local: &mut SlotState, slot: u16) {
        if let Some(aof) = self.aof().filter(|_| matches!(local.role(), SlotRole::Replica { .. })) {
            local.note(Event::Logged(false));
            self.set_incomplete(aof, slot, true);
        }
    }

    fn set_incomplete(&self, aof: &AppendOnlyLog, slot: u16, is_incomplete: bool) {
        let holds_back = is_incomplete && self.is_together.load(Relaxed) && self.guards.has(Guard::CommitPoints);
        if aof.buffer.lock().set_incomplete(slot, holds_back) {
            aof.has_work.notify_one();
        }
    }
}

impl AppendOnlyLog {
    /// Appends the changes of one command, which this node has encoded for its replicas. The last record
    /// continues in `large`. Returns true if the command's reply must wait for the disk.
    pub(in crate::replication) fn append_encoded<'r>(
        &self,
        records: impl IntoIterator<Item = &'r [u8]>,
        large: Option<&Bytes>,
    ) -> bool {
        let records = records.into_iter().map(|it| Record::read(&it[LENGTH..]).expect("this node has written it"));
        self.append_with(true, |out| records.fold(None, |_, record| self.select(&record, large, out)))
    }

    /// As [`Self::append_encoded`], for records that may lack huge values.
    pub(in crate::replication) fn append_own<'r>(
        &self,
        keyspace: &mut Keyspace<'_>,
        records: impl IntoIterator<Item = &'r [u8]>,
        lack_values: bool,
    ) -> bool {
        if lack_values {
            self.append_huge(keyspace, &[], &Record::read_own(records), true)
        } else {
            self.append_encoded(records, None)
        }
    }

    /// Appends a command's renames and effects, with the values that the effects lack. If the buffer has no
    /// room for these, or the log lacks the source of a rename, a snapshot saves the changes.
    #[cold]
    pub(in crate::replication) fn append_huge(
        &self,
        keyspace: &mut Keyspace<'_>,
        renames: &[Rename<'_>],
        records: &[Record<'_>],
        is_own: bool,
    ) -> bool {
        let is_logged = |slot| records.iter().any(|record| record.slot() == slot);
        let renames = || renames.iter().filter(|rename| is_logged(rename.to.slot));
        let values: Vec<_> = records.iter().flat_map(|record| self.values_of(keyspace, record)).collect();
        let bytes: usize = values.iter().map(|(_, _, bytes)| bytes).sum();
        if renames().any(|rename| !is_logged(rename.from.slot)) || bytes > self.buffer.lock().room() {
            self.note_gap();
            return self.delays_replies();
        }
        self.append_with(is_own, |out| {
            out.reserve(bytes);
            renames().for_each(|rename| Record::Rename(*rename).write(out));
            for (key, sequence, _) in &values {
                Writer::put(out, key.slot(), *sequence, key.db(), key.bytes()).value(|out| {
                    keyspace.encode(key, out);
                    None
                });
            }
            records.iter().fold(None, |_, record| self.select(record, None, out))
        })
    }

    /// The keys whose values the record lacks and the log needs, each with its sequence number and its bytes.
    fn values_of<'r>(&self, keyspace: &mut Keyspace<'_>, record: &Record<'r>) -> Vec<(Key<'r>, u64, usize)> {
        let Record::Effect { slot, sequence, effect } = record else { return Vec::new() };
        let value = |effect: &Effect<'r>| {
            let Effect::Put { db, key, entry: [] } = *effect else { return None };
            let key = ((self.kind_of)(db, key) != LoggedKey::Never).then(|| keyspace.key(db, *slot, key))?;
            let entry = keyspace.peek(&key).filter(|entry| entry.fill().is_none())?;
            Some((key, *sequence, entry.memory_usage()))
        };
        effect.parts().iter().filter_map(value).collect()
    }

    /// As [`Self::append_encoded`]. `is_own` is false for the changes of a replica.
    pub(in crate::replication) fn append_records(&self, records: &[&Record<'_>], is_own: bool) -> bool {
        self.append_with(is_own, |out| records.iter().fold(None, |_, record| self.select(record, None, out)))
    }

    /// Notes a change of a replica that waits for a snapshot.
    pub(in crate::replication) fn leave_out(&self) {
        if self.buffer.lock().leave_out() {
            self.update(|_| ());
        }
    }

    fn append_with(&self, is_own: bool, write: impl FnOnce(&mut Vec<u8>) -> Option<Bytes>) -> bool {
        let mut records = SCRATCH.take();
        records.clear();
        let large = write(&mut records);
        let is_logged = !records.is_empty();
        if is_logged {
            self.append(&mut records, large, is_own);
        }
        if records.capacity() <= KEPT_SCRATCH {
            SCRATCH.set(records);
        }
        is_logged && self.delays_replies()
    }

    fn append(&self, records: &mut Vec<u8>, large: Option<Bytes>, is_own: bool) {
        let mut buffer = self.buffer.lock();
        if buffer.append(records, large, is_own) {
            let is_behind = buffer.is_behind();
            drop(buffer);
            if is_behind { self.update(|_| ()) } else { self.has_work.notify_one() }
        }
    }

    /// Writes the changes of a record that belong in the log. Returns `large` if it must follow them.
    fn select(&self, record: &Record<'_>, large: Option<&Bytes>, out: &mut Vec<u8>) -> Option<Bytes> {
        let Record::Effect { slot, sequence, effect } = record else { return None };
        let mut rest = None;
        for effect in effect.parts() {
            match *effect {
                _ if effect.key().is_some_and(|(db, key)| (self.kind_of)(db, key) == LoggedKey::Never) => {}
                Effect::Put { entry, .. } if entry.is_empty() || forebay_store::is_loaded_entry(entry) => {}
                Effect::Put { db, key, entry } => {
                    rest = Writer::put(out, *slot, *sequence, db, key).value(|out| {
                        out.extend_from_slice(entry);
                        large.cloned()
                    });
                }
                _ => effect.write_record(*slot, *sequence, out),
            }
        }
        rest
    }

    fn takes(&self, entry: &VisitedEntry<'_>) -> bool {
        entry.filled_by().is_none() && (self.kind_of)(entry.db(), entry.key()) != LoggedKey::Never
    }

    /// The records for all entries of the slot. `None` if the buffer has no room for them.
    fn copy_of_slot(&self, keyspace: &Keyspace<'_>, slot: u16, position: Position) -> Option<Vec<u8>> {
        let (room, mut records) = (self.buffer.lock().room_for_slot(), Vec::new());
        Record::Begin { slot, assigned_at: 0, position }.write(&mut records);
        let mut fits = records.len() <= room;
        keyspace.visit_slot(slot, SlotCursor::default(), &mut |entry| {
            if fits && self.takes(&entry) {
                fits = records.len() + entry.plain_size() <= room;
                if fits {
                    Writer::put(&mut records, slot, position.sequence, entry.db(), entry.key()).value(|out| {
                        entry.encode(out);
                        None
                    });
                }
            }
            fits
        });
        fits.then_some(records)
    }
}
