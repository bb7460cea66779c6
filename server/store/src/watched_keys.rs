//! Notices writes of the keys that clients WATCH, also if a later write restores the value.
//!
//! A watched key has a *mark*: a number that no other key of its shard has had. A write removes the
//! mark, so the key gets another one when EXEC asks for it. Writes of other keys have no effect.
//!
//! The store does not learn when a client stops watching, because the client may be connected to
//! another node. So a shard forgets the marks that were not asked for lately. Then a transaction
//! fails without need, and its client repeats it. A write is never missed.

use foldhash::HashMap;

use crate::key::Key;

/// A shard keeps the marks of at least this many keys that were watched last, and of at most twice
/// as many.
const KEPT: usize = 1750;

/// The marks of a shard's watched keys.
#[derive(Default)]
pub(crate) struct WatchedKeys {
    recent: HashMap<Name, Mark>,
    /// The former content of `recent`. It is forgotten when `recent` is full again.
    older: HashMap<Name, Mark>,
    last_number: u64,
}

/// A key's database and hash. If two keys have the same hash, a write of one removes the mark of
/// both.
type Name = (u16, u64);

#[derive(Clone, Copy)]
struct Mark {
    number: u64,
    had_value: bool,
}

impl WatchedKeys {
    /// The key's mark. A key without one gets a new one.
    pub(crate) fn mark(&mut self, key: &Key<'_>, has_value: bool) -> u64 {
        let name = (key.db(), key.hash());
        if let Some(mark) = self.recent.get(&name) {
            return mark.number;
        }
        self.last_number += 1;
        let mark = self.older.remove(&name).unwrap_or(Mark { number: self.last_number, had_value: has_value });
        if self.recent.len() >= KEPT {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(name, mark);
        mark.number
    }

    #[inline]
    pub(crate) fn written(&mut self, key: &Key<'_>) {
        if !self.recent.is_empty() || !self.older.is_empty() {
            self.forget((key.db(), key.hash()));
        }
    }

    /// Counts the swap of two databases as a write of their keys that have a value.
    pub(crate) fn swapped(&mut self, databases: [u16; 2]) {
        for marks in [&mut self.recent, &mut self.older] {
            marks.retain(|(db, _), mark| !mark.had_value || !databases.contains(db));
        }
    }

    #[inline(never)]
    fn forget(&mut self, name: Name) {
        self.recent.remove(&name).or_else(|| self.older.remove(&name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, Store, StoreConfig};

    fn store() -> Store {
        Store::new(StoreConfig { shards: 1, ..StoreConfig::default() })
    }

    fn version(store: &Store, db: u16, name: &str) -> u64 {
        store.lock(7, 0).version(&store.key(db, 7, name.as_bytes()))
    }

    fn set(store: &Store, db: u16, name: &str) {
        store.lock(7, 0).set_string(&store.key(db, 7, name.as_bytes()), b"same", Expiry::None);
    }

    #[test]
    fn only_writes_of_the_key_itself_change_its_version() {
        let store = store();
        set(&store, 0, "watched");
        let watched = version(&store, 0, "watched");
        (0..200_000).for_each(|number| set(&store, 0, &format!("other:{number}")));
        set(&store, 1, "watched");
        assert_eq!(version(&store, 0, "watched"), watched);
        set(&store, 0, "watched");
        assert_ne!(version(&store, 0, "watched"), watched, "the value is the same, but it was written");
    }

    #[test]
    fn a_shard_keeps_the_latest_marks_and_forgets_the_others() {
        let store = store();
        let watch_others = |numbers: std::ops::Range<usize>| {
            numbers.for_each(|number| _ = version(&store, 0, &format!("other:{number}")));
        };
        let watched = version(&store, 0, "watched");
        watch_others(0..KEPT);
        assert_eq!(version(&store, 0, "watched"), watched);
        watch_others(KEPT..3 * KEPT);
        assert_ne!(version(&store, 0, "watched"), watched);
    }

    #[test]
    fn a_swap_changes_the_versions_of_the_values_in_both_databases() {
        let store = store();
        let keys = [(0, "key"), (1, "key"), (2, "key"), (0, "missing")];
        keys[..3].iter().for_each(|(db, name)| set(&store, *db, name));
        let before = keys.map(|(db, name)| version(&store, db, name));
        store.swap(0, 1);
        let is_same: Vec<bool> =
            keys.iter().zip(before).map(|((db, name), before)| version(&store, *db, name) == before).collect();
        assert_eq!(is_same, [false, false, true, true]);
    }
}
