//! Collects the keys of changed rows, and divides a large transaction into parts.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use forebay_origin::Lookup;

/// A change is sent as soon as it has this many keys, so a larger transaction is reported in
/// parts. The keys of the last row may exceed the number.
pub const MAX_KEYS_OF_CHANGE: usize = 4096;

/// The largest number of keys of one group that a transaction reports. Above it, the transaction
/// invalidates the whole group, because loading the group again costs less than applying so many
/// changes. Each owner would also have to remember all these keys for a while.
pub const MAX_KEYS_OF_TRANSACTION: usize = 65_536;

/// The same limit for inserted rows. It is higher, because they leave the cached rows as they are.
pub(crate) const MAX_INSERTED_KEYS: usize = 1 << 20;

/// A change is also sent as soon as its keys have this size in bytes. The keys of the last row
/// may exceed it. A single longer key invalidates the whole group.
pub const MAX_BYTES_OF_CHANGE: usize = 1 << 20;

/// The most tables that a change names. Each changed row is compared with them.
const MAX_NAMED_TABLES: usize = 16;

/// The approximate memory for a key, besides its own bytes.
pub const BYTES_BESIDE_KEY: usize = 64;

/// Collects the keys that a transaction invalidates. A key occurs at most once in each part of the
/// transaction.
#[derive(Debug, Default)]
pub struct Gathered {
    by_group: BTreeMap<Arc<str>, GatheredKeys>,
    tables: Vec<Arc<str>>,
    /// The table whose row is being added, and the [`Affected::table`] of each group.
    table: Option<Arc<str>>,
    causes: BTreeMap<Arc<str>, Option<Arc<str>>>,
    keys: usize,
    bytes: usize,
    /// For each group, the number of keys in earlier parts of the transaction, or [`EVERY_KEY`].
    reported: HashMap<Arc<str>, usize>,
}

#[derive(Debug)]
enum GatheredKeys {
    All,
    These { keys: Vec<(Route, Bytes)>, known: HashSet<(Route, Bytes)> },
}

const EVERY_KEY: usize = usize::MAX;

/// The meaning of a name that [`Gathered`] collects.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Route {
    Key,
    Part,
    Row(Arc<Lookup>),
}

/// Outdated keys of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Affected {
    /// The group's name.
    pub group: Arc<str>,
    /// The keys.
    pub keys: AffectedKeys,
    /// The table of the last row that has added keys, or that has invalidated all of them.
    pub table: Option<Arc<str>>,
}

/// A selection of a group's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AffectedKeys {
    /// All keys.
    All,
    /// These keys, without duplicates.
    These(Vec<Bytes>),
    /// The keys that belong to these parts ([`forebay_origin::Keying`]).
    Parts(Vec<Bytes>),
    /// The keys that a reverse query finds for these rows. A zero byte separates
    /// the values of a row.
    Rows(Arc<Lookup>, Vec<Bytes>),
}

impl Gathered {
    /// Adds a key, or all keys if the transaction already has `limit` keys of the group.
    pub(crate) fn add(&mut self, group: &Arc<str>, route: &Route, key: Vec<u8>, limit: usize) {
        let reported = self.reported(group);
        if reported == EVERY_KEY {
            return;
        }
        if key.len() > MAX_BYTES_OF_CHANGE {
            return self.add_all(group);
        }
        let empty = || GatheredKeys::These { keys: Vec::new(), known: HashSet::new() };
        let GatheredKeys::These { keys, known } = self.by_group.entry(Arc::clone(group)).or_insert_with(empty) else {
            return;
        };
        let key = (route.clone(), Bytes::from(key));
        if !known.insert(key.clone()) {
            return;
        }
        if reported + keys.len() >= limit {
            return self.add_all(group);
        }
        self.bytes += weight(&key.1);
        keys.push(key);
        self.keys += 1;
        self.causes.insert(Arc::clone(group), self.table.clone());
    }

    pub fn add_all(&mut self, group: &Arc<str>) {
        if self.reported(group) == EVERY_KEY || matches!(self.by_group.get(group), Some(GatheredKeys::All)) {
            return;
        }
        self.causes.insert(Arc::clone(group), self.table.clone());
        if let Some(GatheredKeys::These { keys, .. }) = self.by_group.insert(Arc::clone(group), GatheredKeys::All) {
            self.keys -= keys.len();
            self.bytes -= keys.iter().map(|(_, key)| weight(key)).sum::<usize>();
        }
    }

    pub(crate) fn add_table(&mut self, table: &Arc<str>) {
        self.table = Some(Arc::clone(table));
        if self.tables.len() < MAX_NAMED_TABLES && !self.tables.contains(table) {
            self.tables.push(Arc::clone(table));
        }
    }

    /// Takes the tables whose rows have added keys to this part.
    pub fn take_tables(&mut self) -> Vec<Arc<str>> {
        std::mem::take(&mut self.tables)
    }

    fn reported(&self, group: &Arc<str>) -> usize {
        self.reported.get(group).copied().unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.by_group.is_empty()
    }

    /// True if the keys fill a part.
    pub fn is_full(&self) -> bool {
        self.keys >= MAX_KEYS_OF_CHANGE || self.bytes >= MAX_BYTES_OF_CHANGE
    }

    /// Prepares to collect the keys of another transaction.
    pub fn begin(&mut self) {
        self.reported.clear();
        self.table = None;
        if self.is_empty() {
            self.tables.clear();
        }
    }

    /// Takes the keys that were collected for this part.
    pub fn take(&mut self) -> Vec<Affected> {
        (self.keys, self.bytes) = (0, 0);
        let by_group = std::mem::take(&mut self.by_group);
        let affected = by_group.into_iter().flat_map(|(group, keys)| {
            let reported = self.reported.entry(Arc::clone(&group)).or_default();
            let keys = match keys {
                GatheredKeys::All => {
                    *reported = EVERY_KEY;
                    vec![AffectedKeys::All]
                }
                GatheredKeys::These { keys, .. } => {
                    *reported += keys.len();
                    by_route(keys)
                }
            };
            let table = self.causes.remove(&group).flatten();
            keys.into_iter().map(move |keys| Affected { group: Arc::clone(&group), keys, table: table.clone() })
        });
        affected.collect()
    }
}

impl AffectedKeys {
    /// The approximate memory for the keys, in bytes.
    pub fn weight(&self) -> usize {
        match self {
            Self::All => 0,
            Self::These(keys) | Self::Parts(keys) | Self::Rows(_, keys) => keys.iter().map(weight).sum(),
        }
    }
}

fn by_route(mut names: Vec<(Route, Bytes)>) -> Vec<AffectedKeys> {
    let mut affected = Vec::new();
    while let Some((route, _)) = names.first().cloned() {
        let own = names.extract_if(.., |(other, _)| *other == route).map(|(_, name)| name).collect();
        affected.push(match route {
            Route::Key => AffectedKeys::These(own),
            Route::Part => AffectedKeys::Parts(own),
            Route::Row(lookup) => AffectedKeys::Rows(lookup, own),
        });
    }
    affected
}

fn weight(key: &Bytes) -> usize {
    key.len() + BYTES_BESIDE_KEY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_collected_once_and_omitted_if_all_keys_are_collected() {
        let groups: [Arc<str>; 2] = ["a".into(), "b".into()];
        let mut gathered = Gathered::default();
        for key in ["a:2", "a:1", "a:2"] {
            gathered.add(&groups[0], &Route::Key, key.into(), MAX_KEYS_OF_TRANSACTION);
        }
        gathered.add(&groups[1], &Route::Key, "b:1".into(), MAX_KEYS_OF_TRANSACTION);
        gathered.add_all(&groups[1]);
        gathered.add(&groups[1], &Route::Key, "b:2".into(), MAX_KEYS_OF_TRANSACTION);
        assert_eq!(gathered.keys, 2);
        let these = AffectedKeys::These(vec!["a:2".into(), "a:1".into()]);
        let [a, b] = groups;
        assert_eq!(
            gathered.take(),
            [
                Affected { group: a, keys: these, table: None },
                Affected { group: b, keys: AffectedKeys::All, table: None }
            ]
        );
        assert!(gathered.is_empty() && gathered.keys == 0);
    }

    #[test]
    fn a_transaction_above_the_limits_invalidates_the_whole_group() {
        let group: Arc<str> = "a".into();
        let mut gathered = Gathered::default();
        let mut parts = Vec::new();
        for key in 0..2 * MAX_KEYS_OF_TRANSACTION {
            gathered.add(&group, &Route::Key, key.to_string().into(), MAX_KEYS_OF_TRANSACTION);
            if gathered.is_full() {
                parts.extend(gathered.take());
            }
        }
        parts.extend(gathered.take());
        let (last, earlier) = parts.split_last().unwrap();
        assert_eq!(earlier.len(), MAX_KEYS_OF_TRANSACTION / MAX_KEYS_OF_CHANGE);
        assert!(
            earlier
                .iter()
                .all(|part| matches!(&part.keys, AffectedKeys::These(keys) if keys.len() == MAX_KEYS_OF_CHANGE))
        );
        assert_eq!(last.keys, AffectedKeys::All);
        gathered.add_all(&group);
        assert!(gathered.is_empty(), "all keys were reported already");
        gathered.begin();
        gathered.add(&group, &Route::Key, vec![b'x'; MAX_BYTES_OF_CHANGE - BYTES_BESIDE_KEY], MAX_KEYS_OF_TRANSACTION);
        assert!(gathered.is_full());
        gathered.add(&group, &Route::Key, vec![b'x'; MAX_BYTES_OF_CHANGE + 1], MAX_KEYS_OF_TRANSACTION);
        assert_eq!((gathered.keys, gathered.bytes), (0, 0));
        assert_eq!(gathered.take(), [Affected { group, keys: AffectedKeys::All, table: None }]);
    }
}
