//! The keys whose earlier values the log's commands need. A first pass over the log finds them.
//!
//! A key that has expired by now may still be needed, because a logged command has used it, or extended its
//! life. Any other expired key is dropped as soon as it is read. Otherwise a log with many short-lived keys
//! would need memory for all of them at once.

use std::collections::HashMap;

use forebay_store::{Key, Store};

use crate::replication::effect::{Effect, Record};
use crate::replication::frames::whole_records;

/// The last use of each key. Commands are logged only for values above 1 KiB, so the table is small
/// compared with the files.
#[derive(Default)]
pub struct LogUses {
    /// For the hash of a key, the number of the last record that uses it, counted from 1. A collision only
    /// keeps a key longer.
    last: HashMap<u64, u64>,
    records: u64,
}

impl LogUses {
    pub(super) fn add_frame(&mut self, store: &Store, frame: &[u8]) {
        for bytes in whole_records(frame) {
            self.records += 1;
            // Most records put or remove an entry.
            if Record::key_of(bytes).is_none()
                && let Ok(Record::Effect { slot, effect: effect @ Effect::Run { .. }, .. }) = Record::read(bytes)
                && let Some((_, name)) = effect.key()
            {
                self.last.insert(store.key(0, slot, name).hash(), self.records);
            }
        }
    }

    /// True if a record after the first `applied` ones needs the key's value.
    pub fn is_needed(&self, key: &Key<'_>, applied: u64) -> bool {
        self.last.get(&key.hash()).is_some_and(|last| *last > applied)
    }
}
