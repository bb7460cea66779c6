//! Reads slots from the snapshot, and then from its append-only log, into the store.

use std::cell::Cell;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use forebay_cluster::slot_of;
use forebay_cluster::state::{Position, SlotSet};
use forebay_origin::{Groups, shown_key};
use forebay_rdb::{RdbItem, RdbReader};
use forebay_store::UnixMillis;
use tracing::{error, warn};

use super::head::Unreadable;
use super::{FileHead, Snapshots, belongs_to_the_database, names};
use crate::replication::Host;
use crate::replication::aof::replay::{LogReplay, RenameSources};
use crate::replication::aof::uses::LogUses;

pub(super) struct Reader<'r> {
    snapshots: &'r Snapshots,
    head: &'r FileHead,
    wanted: &'r SlotSet,
    groups: Option<Arc<Groups>>,
    /// True if keys that look like rows of a table hold that table back.
    may_hold: bool,
    /// True if other nodes have newer data of the slots, which may lack such keys.
    are_copies: bool,
    /// True if such a key was left out for that reason.
    is_void: Cell<bool>,
}

/// The result for the wanted slots.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: u64,
    pub(super) expired: u64,
    /// The changes from the log.
    pub(super) changes: u64,
    /// The names of the loaded keys.
    pub(super) names: Vec<Bytes>,
    /// For each slot, the position of its data. The default if the files lack the slot.
    pub(super) positions: Vec<Position>,
    /// The slots whose next changes the log can take.
    pub(super) logged: SlotSet,
}

impl<'r> Reader<'r> {
    pub(super) fn new(
        snapshots: &'r Snapshots,
        head: &'r FileHead,
        wanted: &'r SlotSet,
        are_copies: bool,
    ) -> Reader<'r> {
        let groups = snapshots.cache.served_groups();
        let is_own = head.cluster == snapshots.core.member().and_then(|member| member.membership.cluster());
        Reader { snapshots, head, wanted, groups, may_hold: is_own, are_copies, is_void: false.into() }
    }

    pub(super) fn read(&self, path: &Path, host: &dyn Host) -> Result<Contents, Unreadable> {
        let (core, log) = (&self.snapshots.core, self.snapshots.log.as_ref().zip(self.head.log));
        let uses = log.map(|(log, start)| log.uses(start.segment, &core.store)).transpose()?.unwrap_or_default();
        let now = core.time_of_replicas(core.clock.unix_millis());
        let sources = RenameSources { slots: uses.sources_of(self.wanted), store: core.store.scratch() };
        let (contents, positions) = (self.read_snapshot(path, &uses, &sources, now)?, self.head.positions.clone());
        let Some((log, start)) = log else {
            return Ok(Contents { positions, ..contents });
        };
        let mut replay = LogReplay {
            host,
            replication: self.snapshots.core.member().map(|member| &*member.replication),
            slots: self.wanted,
            sources: &sources,
            accepts: &|db, key| self.accepts(db, key),
            saved_at: start.saved_at,
            now,
            uses: &uses,
            records: 0,
            positions,
            interrupted: SlotSet::new(),
            changes: 0,
            differences: 0,
        };
        log.replay(start.segment, &mut replay)?;
        let LogReplay { mut positions, interrupted, changes, differences, .. } = replay;
        if self.is_void.get() {
            positions.fill(Position::default());
        }
        if differences > 0 {
            error!(
                "{differences} commands of the append-only log had another result this time, so their keys may be wrong"
            );
        }
        let logged = self.wanted.iter().filter(|slot| !interrupted.contains(*slot)).collect();
        Ok(Contents { positions, changes, logged, ..contents })
    }

    fn read_snapshot(
        &self,
        path: &Path,
        uses: &LogUses,
        sources: &RenameSources,
        now: UnixMillis,
    ) -> Result<Contents, Unreadable> {
        let (mut reader, mut contents) = (RdbReader::new(File::open(path)?)?, Contents::default());
        let (core, mut lacks_functions) = (&self.snapshots.core, self.head.libraries.is_empty());
        let (store, saved_at) = (&core.store, self.head.log.map_or(now, |log| log.saved_at));
        reader.build_for(store);
        while let Some(item) = reader.next_item()? {
            match item {
                RdbItem::Key { db, .. } if db >= store.databases() => {
                    return Err(Unreadable::Database { db, databases: store.databases() });
                }
                RdbItem::Key { db, key, deadline, value } => {
                    let slot = slot_of(key);
                    if sources.slots.contains(slot) {
                        value.move_to(&mut sources.store.lock(slot, saved_at), &store.key(db, slot, key), deadline);
                        continue;
                    }
                    if !self.wanted.contains(slot) {
                        continue;
                    }
                    let is_needed = |deadline| deadline > saved_at && uses.is_needed(&store.key(db, slot, key), 0);
                    if deadline.is_some_and(|deadline| deadline <= now && !is_needed(deadline)) {
                        contents.expired += 1;
                        continue;
                    }
                    if !self.accepts(db, key) {
                        let key = store.key(db, slot, key);
                        if uses.is_needed(&key, 0) {
                            value.move_to(&mut sources.store.lock(slot, saved_at), &key, deadline);
                        }
                        continue;
                    }
                    let mut keyspace = store.lock(slot, saved_at.min(now));
                    if core.member().is_none_or(|member| member.replication.is_being_restored(slot)) {
                        value.move_to(&mut keyspace, &store.key(db, slot, key), deadline);
                        contents.keys += 1;
                    }
                }
                RdbItem::Aux { name: names::FIELD, value } => {
                    let all = names::decode(Bytes::copy_from_slice(value));
                    contents.names = all.filter(|name| self.wanted.contains(slot_of(name))).collect();
                }
                RdbItem::Function(_) if std::mem::take(&mut lacks_functions) => {
                    warn!(
                        "the functions in this file are left out, because it is not from a save of a node: `forebay import` loads them"
                    );
                }
                RdbItem::Module { type_name, .. } => return Err(Unreadable::Module(type_name)),
                RdbItem::Aux { .. } | RdbItem::Function(_) => {}
            }
        }
        Ok(contents)
    }

    /// False if the key's value must come from the database, because the groups have changed since the save.
    fn accepts(&self, db: u16, key: &[u8]) -> bool {
        let is_row = |groups: &&Arc<Groups>| belongs_to_the_database(self.snapshots, groups, db, key);
        let Some(groups) = self.groups.as_ref().filter(is_row) else { return true };
        let Some(table) = groups.rules_of(key).filter(|it| self.may_hold && it.group.kind.is_of_table()) else {
            return false;
        };
        if self.are_copies {
            self.is_void.set(true);
            return false;
        }
        self.snapshots.cache.groups.contested.lock().entry(table.group.name.clone()).or_insert_with(|| shown_key(key));
        true
    }
}
