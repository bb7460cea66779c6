//! Merges the records that several owners have left for one key. Their journals arrive in any
//! order, and the owner can change meanwhile. So a record keeps the changes of each owner separate
//! until its slot is claimed.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use forebay_origin::WriteChange;

use super::record::{Changes, KeyRecord, Version};

/// The changes of which a key's pending record consists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    /// Empty in a record whose changes all have the record's version.
    changes: BTreeMap<Version, Changes>,
    /// The database has all changes up to this version.
    done: Version,
}

impl Sources {
    pub fn of(record: &KeyRecord) -> Sources {
        match record {
            KeyRecord::Pending { version, changes, sources, .. } if sources.changes.is_empty() => {
                Sources { changes: [(*version, changes.clone())].into(), done: sources.done }
            }
            KeyRecord::Pending { sources, .. } => sources.clone(),
            KeyRecord::Done { version } => Sources { changes: BTreeMap::new(), done: *version },
        }
    }

    /// Adds the sources of another record, and drops the changes that the database has.
    pub fn and(mut self, mut other: Sources) -> Sources {
        let done = self.done.max(other.done);
        other.changes.append(&mut self.changes);
        other.changes.retain(|version, _| *version > done);
        Sources { done, ..other }
    }

    /// Adds a write of the present owner to its earlier ones.
    pub fn and_write(mut self, version: Version, change: WriteChange) -> Sources {
        let own = self.changes.last_entry().filter(|last| last.key().epoch == version.epoch).map(|own| own.remove());
        self.changes.insert(version, own.unwrap_or_default().and(change));
        self
    }

    /// `None` if the database needs no change.
    pub fn merged(&self) -> Option<Changes> {
        let steps = self.changes.values().flat_map(Changes::steps);
        (!self.changes.is_empty()).then(|| steps.fold(Changes::default(), Changes::and))
    }

    /// The form for a record, which needs no second copy of a single owner's changes.
    pub fn compact(mut self) -> Sources {
        if self.changes.len() == 1 {
            self.changes.clear();
        }
        self
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.done.put(&mut out);
        for (version, changes) in &self.changes {
            version.put(&mut out);
            changes.put(&mut out);
        }
        out.into()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Sources> {
        let mut sources = Sources { changes: BTreeMap::new(), done: Version::take(&mut bytes)? };
        while bytes.has_remaining() {
            sources.changes.insert(Version::take(&mut bytes)?, Changes::take(&mut bytes)?);
        }
        Some(sources)
    }
}

#[cfg(test)]
mod tests {
    use forebay_origin::NewValue;

    use super::*;

    fn version(epoch: u64) -> Version {
        Version { epoch, sequence: 1 }
    }

    fn set(fields: &[(&'static str, &'static str)]) -> WriteChange {
        WriteChange::Save(NewValue::Fields(fields.iter().map(|&(name, it)| (name.into(), Some(it.into()))).collect()))
    }

    fn written(epoch: u64, change: WriteChange) -> Sources {
        Sources::default().and_write(version(epoch), change)
    }

    /// The next owner gets only the record's bytes.
    fn inherited(sources: Sources) -> Sources {
        let (version, changes) = (*sources.changes.keys().last().expect("a write"), sources.merged().expect("a write"));
        let record = KeyRecord::Pending { version, changes, entry: None, sources: sources.compact() };
        Sources::of(&KeyRecord::decode(record.encode()).expect("a valid record"))
    }

    #[test]
    fn neither_the_order_of_arrival_nor_further_takeovers_matter() {
        let first = written(1, WriteChange::Remove).and_write(version(1), set(&[("a", "1"), ("b", "1")]));
        let wanted = Changes::default().and(WriteChange::Remove).and(set(&[("a", "1"), ("b", "2"), ("c", "3")]));
        for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            let mut sources = Sources::default();
            for epoch in order {
                sources = inherited(match epoch {
                    1 => sources.and(first.clone()),
                    2 => sources.and(written(2, set(&[("b", "2"), ("c", "2")]))),
                    _ => sources.and_write(version(3), set(&[("c", "3")])),
                });
            }
            assert_eq!(sources.merged(), Some(wanted.clone()), "{order:?}");
        }
    }

    #[test]
    fn an_inherited_write_does_not_revive_changes_that_the_database_has() {
        let (done, old) = (Sources::of(&KeyRecord::Done { version: version(2) }), written(1, WriteChange::Remove));
        assert_eq!(done.clone().and(old.clone()).merged(), None);
        let pending = inherited(done.and_write(version(3), set(&[("a", "3")])));
        for both in [pending.clone().and(old.clone()), old.and(pending)] {
            assert_eq!(both.merged(), Some(Changes::default().and(set(&[("a", "3")]))));
        }
    }
}
