//! Merges the records that several owners have left for one key. Their journals arrive in any
//! order, so their changes stay separate until the slot is claimed.

use std::collections::BTreeMap;

use forebay_origin::WriteChange;

use super::record::{Changes, KeyRecord, Version};

/// The changes of which a key's pending record consists.
#[derive(Default)]
pub struct Sources {
    changes: BTreeMap<Version, Changes>,
    /// The version in `changes` that has the writes of the present owner.
    own: Option<Version>,
    /// The database has all changes up to this version.
    done: Option<Version>,
}

impl Sources {
    pub fn of(known: Option<&KeyRecord>) -> Sources {
        let mut sources = Sources::default();
        match known {
            Some(KeyRecord::Pending { version, changes, .. }) => sources.add_offer(*version, changes.clone()),
            Some(KeyRecord::Done { version }) => sources.done = Some(*version),
            None => {}
        }
        sources
    }

    pub fn add_offer(&mut self, version: Version, changes: Changes) {
        if Some(version) > self.done {
            self.changes.entry(version).or_insert(changes);
        }
    }

    pub fn add_write(&mut self, version: Version, change: WriteChange) {
        let before = self.own.replace(version).and_then(|own| self.changes.remove(&own));
        self.changes.insert(version, before.unwrap_or_default().and(change));
    }

    pub fn merged(&self) -> Changes {
        self.changes.values().flat_map(Changes::steps).fold(Changes::default(), Changes::and)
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

    #[test]
    fn the_order_of_arrival_does_not_matter() {
        let removal = Changes::default().and(WriteChange::Remove);
        for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            let mut sources = Sources::of(None);
            for epoch in order {
                match epoch {
                    1 => sources.add_offer(version(1), removal.clone().and(set(&[("a", "1"), ("b", "1")]))),
                    2 => sources.add_offer(version(2), Changes::default().and(set(&[("b", "2"), ("c", "2")]))),
                    _ => sources.add_write(version(3), set(&[("c", "3")])),
                }
            }
            assert_eq!(sources.merged(), removal.clone().and(set(&[("a", "1"), ("b", "2"), ("c", "3")])), "{order:?}");
        }
    }

    #[test]
    fn a_new_write_does_not_revive_changes_that_the_database_has() {
        let mut sources = Sources::of(Some(&KeyRecord::Done { version: version(2) }));
        sources.add_write(version(3), set(&[("a", "3")]));
        sources.add_offer(version(1), Changes::default().and(WriteChange::Remove));
        assert_eq!(sources.merged(), Changes::default().and(set(&[("a", "3")])));
    }
}
