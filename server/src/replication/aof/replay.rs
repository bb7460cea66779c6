//! Applies the log to slots that have just been read from its snapshot.

use std::io;

use arrayvec::ArrayVec;
use forebay_cluster::files::ReadError;
use forebay_cluster::state::{Position, SlotSet};
use forebay_journal::segments;
use forebay_resp::Args;
use forebay_store::{Key, Keyspace, MAX_PREFETCHED, Store, UnixMillis};

use super::AppendOnlyLog;
use super::uses::LogUses;
use crate::replication::effect::frames::whole_records;
use crate::replication::effect::{Effect, Record, Rename};
use crate::replication::{Host, Replication};

/// The input and the results of a replay.
pub struct LogReplay<'r> {
    pub host: &'r dyn Host,
    /// `None` on a node without a cluster.
    pub replication: Option<&'r Replication>,
    pub slots: &'r SlotSet,
    pub sources: &'r RenameSources,
    /// False for a key of a database that must not be restored.
    pub accepts: &'r dyn Fn(u16, &[u8]) -> bool,
    /// The time of the snapshot, at which no entry of the files has expired.
    pub saved_at: UnixMillis,
    /// An entry that has expired by this time is dropped after its last use.
    pub now: UnixMillis,
    pub uses: &'r LogUses,
    /// The records that were read so far.
    pub records: u64,
    /// For each slot, the position of its content. The default if it has none.
    pub positions: Vec<Position>,
    /// The slots of which the log lacks changes.
    pub interrupted: SlotSet,
    pub changes: u64,
    /// The commands that have left a value of another size than at first.
    pub differences: u64,
}

/// The slots that are read only because keys were renamed from them, in a store of their own. The node may
/// have newer data of them, or no role for them. That store also has the sources that are not accepted.
pub struct RenameSources {
    pub slots: SlotSet,
    pub store: Store,
}

/// The reason why a log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("its append-only log cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("its append-only log has an invalid record")]
    Malformed,
    #[error("its append-only log has keys in database {db}, but --databases is {databases}")]
    Database { db: u16, databases: u16 },
}

impl AppendOnlyLog {
    /// Reads the segments from `first` on, to prepare their replay. Blocks.
    ///
    /// # Errors
    /// When a segment cannot be read.
    pub fn uses(&self, first: u64, store: &Store) -> Result<LogUses, ReplayError> {
        let (mut uses, Some(end)) = (LogUses::default(), self.files.lock().end(first)) else {
            return Ok(LogUses::default());
        };
        segments::read(&self.directory, first, end, |frame| {
            uses.add_frame(store, frame);
            Ok::<(), ReplayError>(())
        })?;
        Ok(uses)
    }

    /// Applies the segments from `first` on. Active expiry must be off meanwhile. Blocks.
    ///
    /// # Errors
    /// See [`ReplayError`].
    pub fn replay(&self, first: u64, replay: &mut LogReplay<'_>) -> Result<(), ReplayError> {
        let Some(end) = self.files.lock().end(first) else { return Ok(()) };
        segments::read(&self.directory, first, end, |frame| replay.apply_frame(frame))
    }
}

impl<'r> LogReplay<'r> {
    pub(in crate::replication) fn apply_frame(&mut self, frame: &[u8]) -> Result<(), ReplayError> {
        let (store, mut records) = (self.host.store(), whole_records(frame).peekable());
        while records.peek().is_some() {
            let next: ArrayVec<_, MAX_PREFETCHED> = records.by_ref().take(MAX_PREFETCHED).collect();
            let named = next.iter().filter_map(|it| Record::key_of(it)).filter(|(_, db, _)| store.has_database(*db));
            let keys: ArrayVec<_, MAX_PREFETCHED> = named.map(|(slot, db, name)| store.key(db, slot, name)).collect();
            store.prefetch(&keys);
            for record in next {
                self.records += 1;
                self.apply(&Record::read(record).or(Err(ReplayError::Malformed))?)?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, record: &Record<'_>) -> Result<(), ReplayError> {
        let (store, slot) = (self.host.store(), record.slot());
        if !self.slots.contains(slot) && !self.sources.slots.contains(slot) {
            return Ok(());
        }
        if let Some(db) = record.unknown_db(&|db| store.has_database(db)) {
            return Err(ReplayError::Database { db, databases: store.databases() });
        }
        if let Record::Rename(rename) = record {
            self.rename(rename);
            return Ok(());
        }
        let named = if let Record::Effect { effect, .. } = record { effect.key() } else { None };
        let is_accepted = named.is_none_or(|(db, name)| (self.accepts)(db, name));
        let time = record.time().unwrap_or(self.saved_at);
        let Some(mut keyspace) = self.lock(slot, is_accepted, time) else { return Ok(()) };
        let current = &mut self.positions[usize::from(slot)];
        match record {
            Record::Begin { position, .. } => {
                keyspace.forget_slot(slot);
                self.interrupted.remove(slot);
                *current = *position;
            }
            _ if *current == Position::default() || self.interrupted.contains(slot) => {}
            Record::ReplicaIncomplete { .. } => drop(self.interrupted.insert(slot)),
            Record::End { position, .. } => *current = *position,
            Record::Effect { sequence, effect, .. } => {
                (current.sequence, self.changes) = (*sequence, self.changes + 1);
                let key = named.map(|(db, name)| store.key(db, slot, name));
                let key = key.filter(|key| is_accepted || self.uses.is_needed(key, self.records));
                match (effect, key) {
                    (Effect::Flush { db }, _) => keyspace.clear_slot(slot, *db),
                    (Effect::Together { .. }, _) => return Err(ReplayError::Malformed),
                    (_, None) => {}
                    (Effect::Put { entry, .. }, Some(key)) => {
                        keyspace.install(&key, entry).or(Err(ReplayError::Malformed))?;
                    }
                    (Effect::Remove { .. }, Some(key)) => keyspace.uninstall(&key),
                    (Effect::Run { db, size, args, .. }, Some(key)) => {
                        self.host.run(&mut keyspace, *db, Args::from(&args[..]));
                        let left = keyspace.peek(&key).map(|entry| entry.value().lasting_size() as u64);
                        self.differences += u64::from(left != Some(*size));
                    }
                }
                if let Some(key) = key {
                    self.drop_if_expired(keyspace, &key, is_accepted);
                }
            }
            _ => return Err(ReplayError::Malformed),
        }
        Ok(())
    }

    /// If the log lacks changes of the source's slot, the target's slot ends before the rename.
    fn rename(&mut self, rename @ Rename { from, to, sequence, .. }: &Rename<'_>) {
        let is_whole =
            |slot| self.positions[usize::from(slot)] != Position::default() && !self.interrupted.contains(slot);
        if !is_whole(to.slot) {
            return;
        }
        let [accepts_source, accepts_target] = [from, to].map(|key| (self.accepts)(key.db, key.name));
        let Some(mut keyspace) = self.lock(from.slot, accepts_source, self.saved_at).filter(|_| is_whole(from.slot))
        else {
            self.interrupted.insert(to.slot);
            return;
        };
        let (entry, source) = (rename.entry_in(&mut keyspace), from.key_in(&keyspace));
        self.drop_if_expired(keyspace, &source, accepts_source);
        let Some(mut keyspace) = self.lock(to.slot, accepts_target, self.saved_at) else { return };
        let key = to.key_in(&keyspace);
        self.differences += u64::from(entry.is_none());
        match entry.filter(|_| accepts_target || self.uses.is_needed(&key, self.records)) {
            Some(entry) => keyspace.put(&key, entry),
            None => keyspace.uninstall(&key),
        }
        self.drop_if_expired(keyspace, &key, accepts_target);
        self.positions[usize::from(to.slot)].sequence = *sequence;
    }

    /// Keeps an expired entry only for a later record.
    fn drop_if_expired(&self, keyspace: Keyspace<'_>, key: &Key<'_>, is_accepted: bool) {
        if keyspace.times(key).deadline.is_some_and(|at| at <= self.now) && !self.uses.is_needed(key, self.records) {
            drop(keyspace);
            // A lookup removes an expired entry.
            let _removed = self.lock(key.slot(), is_accepted, self.now).map(|mut keyspace| keyspace.presence(key));
        }
    }

    /// Locks a key's slot in its store. `None` if the slot is no longer being restored.
    fn lock(&self, slot: u16, is_accepted: bool, now: UnixMillis) -> Option<Keyspace<'r>> {
        if !is_accepted || !self.slots.contains(slot) {
            return Some(self.sources.store.lock(slot, now));
        }
        let keyspace = self.host.store().lock(slot, now);
        self.replication.is_none_or(|replication| replication.is_being_restored(slot)).then_some(keyspace)
    }
}
