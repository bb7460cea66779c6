//! Notices writes of the keys that clients WATCH, also if a later write restores the value.
//!
//! A watched key has a *mark*: a number that no other key of its shard has had. A write removes the
//! mark, so EXEC finds none, or the mark of a later WATCH. Writes of other keys have no effect.
//!
//! The store does not learn when a client stops watching, because the client may be connected to
//! another node. So a shard forgets old marks when it has many. Then a transaction fails without
//! need, and its client repeats it.

use foldhash::HashMap;

use crate::UnixMillis;
use crate::key::Key;

/// A mark is forgotten only after this many other keys of its shard were watched.
const FEW: usize = 1750;

/// A mark is also kept for this time, in milliseconds, unless [`MOST`] other keys are watched.
const KEPT_FOR: UnixMillis = 10_000;

/// Limits the memory of a shard's marks to about 2 MiB.
const MOST: usize = 28_000;

/// The marks of a shard's watched keys.
#[derive(Default)]
pub(crate) struct WatchedKeys {
    recent: HashMap<Name, Mark>,
    /// The time at which `recent` was emptied.
    since: UnixMillis,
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
    /// Gives the key a mark, unless it has one.
    pub(crate) fn watch(&mut self, key: &Key<'_>, has_value: bool, now: UnixMillis) {
        let name = (key.db(), key.hash());
        self.last_number += 1;
        let mark = self.forget(name).unwrap_or(Mark { number: self.last_number, had_value: false });
        if self.recent.len() >= MOST || (self.recent.len() >= FEW && now - self.since >= KEPT_FOR) {
            (self.older, self.since) = (std::mem::take(&mut self.recent), now);
        }
        self.recent.insert(name, Mark { had_value: mark.had_value || has_value, ..mark });
    }

    /// The key's mark, or 0 if it has none.
    pub(crate) fn mark(&self, key: &Key<'_>) -> u64 {
        let name = (key.db(), key.hash());
        self.recent.get(&name).or_else(|| self.older.get(&name)).map_or(0, |mark| mark.number)
    }

    #[inline]
    pub(crate) fn written(&mut self, key: &Key<'_>) {
        if !self.recent.is_empty() || !self.older.is_empty() {
            self.forget((key.db(), key.hash()));
        }
    }

    /// Counts the swap of two databases as a write of their keys that had a value at WATCH.
    pub(crate) fn swapped(&mut self, databases: [u16; 2]) {
        for marks in [&mut self.recent, &mut self.older] {
            marks.retain(|(db, _), mark| !mark.had_value || !databases.contains(db));
        }
    }

    #[inline(never)]
    fn forget(&mut self, name: Name) -> Option<Mark> {
        self.recent.remove(&name).or_else(|| self.older.remove(&name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, Store, StoreConfig};

    fn store() -> Store {
        Store::new(StoreConfig { shards: 1, ..StoreConfig::default() })
    }

    /// Watches a key at the time `now`, and returns its version.
    fn watch(store: &Store, db: u16, name: &str, now: UnixMillis) -> u64 {
        store.lock(7, now).watch(&store.key(db, 7, name.as_bytes()));
        version(store, db, name)
    }

    fn version(store: &Store, db: u16, name: &str) -> u64 {
        store.lock(7, 0).version(&store.key(db, 7, name.as_bytes()))
    }

    fn set(store: &Store, db: u16, name: &str) {
        store.lock(7, 0).set_string(&store.key(db, 7, name.as_bytes()), b"same", Expiry::None);
    }

    fn watch_others(store: &Store, numbers: std::ops::Range<usize>, now: UnixMillis) {
        numbers.for_each(|number| _ = watch(store, 0, &format!("other:{number}"), now));
    }

    #[test]
    fn only_writes_of_the_key_itself_change_its_version() {
        let store = store();
        set(&store, 0, "watched");
        let watched = watch(&store, 0, "watched", 0);
        (0..200_000).for_each(|number| set(&store, 0, &format!("other:{number}")));
        set(&store, 1, "watched");
        assert_eq!(watch(&store, 0, "watched", 0), watched, "a second client watches the key");
        set(&store, 0, "watched");
        assert_ne!(version(&store, 0, "watched"), watched, "the value is the same, but it was written");
        assert_ne!(watch(&store, 0, "watched", 0), watched, "a later WATCH does not hide the write");
    }

    #[test]
    fn a_mark_outlasts_many_others_but_not_any_number() {
        let store = store();
        let watched = watch(&store, 0, "watched", 0);
        watch_others(&store, 0..MOST, 0);
        assert_eq!(version(&store, 0, "watched"), watched);
        watch_others(&store, MOST..2 * MOST + 1, 0);
        assert_ne!(version(&store, 0, "watched"), watched);
    }

    #[test]
    fn an_old_mark_is_forgotten_only_if_other_keys_are_watched() {
        let store = store();
        let watched = watch(&store, 0, "watched", 0);
        watch_others(&store, 0..FEW, 100 * KEPT_FOR);
        assert_eq!(version(&store, 0, "watched"), watched);
        watch_others(&store, FEW..2 * FEW + 1, 101 * KEPT_FOR);
        assert_ne!(version(&store, 0, "watched"), watched);
    }

    #[test]
    fn a_swap_changes_the_versions_of_the_values_in_both_databases() {
        let store = store();
        let keys = [(0, "key"), (1, "key"), (2, "key"), (0, "missing")];
        keys[..3].iter().for_each(|(db, name)| set(&store, *db, name));
        let before = keys.map(|(db, name)| watch(&store, db, name, 0));
        store.swap(0, 1);
        let after = keys.map(|(db, name)| version(&store, db, name));
        assert_eq!([0, 1, 2, 3].map(|at| before[at] == after[at]), [false, false, true, true]);
    }
}
