//! The keys whose earlier values the log's commands need. A first pass over the log finds them.
//!
//! A key that has expired by now may still be needed, because a logged command has used it, or extended its
//! life. Any other expired key is dropped as soon as it is read. Otherwise a log with many short-lived keys
//! would need memory for all of them at once.
//!
//! A key of a slot that is not wanted may be needed, too, because it was renamed into a wanted slot.

use std::collections::{BTreeSet, HashMap};

use forebay_cluster::state::SlotSet;
use forebay_store::{Key, Store};

use crate::replication::effect::frames::whole_records;
use crate::replication::effect::{Effect, Record};

/// The last use of each key. Commands are logged only for values above 1 KiB, so the table is small
/// compared with the files.
#[derive(Default)]
pub struct LogUses {
    /// For the hash of a key, the number of the last record that uses it, counted from 1. A collision only
    /// keeps a key longer.
    last: HashMap<u64, u64>,
    records: u64,
    /// The slots of the source and the target of each rename.
    renames: BTreeSet<[u16; 2]>,
}

impl LogUses {
    pub(in crate::replication) fn add_frame(&mut self, store: &Store, frame: &[u8]) {
        for bytes in whole_records(frame) {
            self.records += 1;
            // Most records put or remove an entry. The replay reports an invalid one.
            let used = match Record::key_of(bytes).is_none().then(|| Record::read(bytes)) {
                Some(Ok(Record::Effect { effect: effect @ Effect::Run { .. }, .. })) => {
                    effect.key().map(|(_, name)| name)
                }
                Some(Ok(Record::Rename(rename))) => {
                    self.renames.insert(rename.slots());
                    Some(rename.from.name)
                }
                _ => None,
            };
            self.last.extend(used.map(|name| (store.key(0, 0, name).hash(), self.records)));
        }
    }

    /// The other slots from which values have come into the wanted ones.
    pub fn sources_of(&self, wanted: &SlotSet) -> SlotSet {
        let (mut sources, mut has_grown) = (SlotSet::new(), true);
        while std::mem::take(&mut has_grown) {
            for [from, to] in self.renames.iter().copied() {
                if (wanted.contains(to) || sources.contains(to)) && !wanted.contains(from) {
                    has_grown |= sources.insert(from);
                }
            }
        }
        sources
    }

    /// True if a record after the first `applied` ones needs the key's value.
    pub fn is_needed(&self, key: &Key<'_>, applied: u64) -> bool {
        self.last.get(&key.hash()).is_some_and(|last| *last > applied)
    }
}
