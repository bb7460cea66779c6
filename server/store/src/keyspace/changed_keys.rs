//! Lists the keys that clients change through a view.
//!
//! Nearly every command changes at most one key, which its caller knows. A change of this *expected*
//! key only sets a flag, so that such a command allocates nothing.

use std::ops::Range;

use super::Keyspace;
use crate::key::Key;

/// Keys in the order of their changes. A key may occur several times.
#[derive(Default)]
pub struct ChangedKeys {
    names: Vec<u8>,
    keys: Vec<(Key<'static>, Range<usize>)>,
}

impl ChangedKeys {
    /// The keys, with their names.
    pub fn iter(&self) -> impl Iterator<Item = Key<'_>> {
        self.keys.iter().map(|(key, name)| key.with_name(&self.names[name.clone()]))
    }

    fn push(&mut self, key: &Key<'_>) {
        let start = self.names.len();
        self.names.extend_from_slice(key.bytes());
        self.keys.push((key.without_name(), start..self.names.len()));
    }
}

impl<'k> FromIterator<Key<'k>> for ChangedKeys {
    fn from_iter<I: IntoIterator<Item = Key<'k>>>(keys: I) -> Self {
        let mut all = ChangedKeys::default();
        for key in keys {
            all.push(&key);
        }
        all
    }
}

/// A view's part of the listing.
#[derive(Default)]
pub(super) struct Listing {
    is_on: bool,
    has_expected_changed: bool,
    /// The expected key is recognized by its database, its hash and the address of its name. An
    /// equal key at another address is listed like any other.
    expected: (u16, u64, usize),
    others: Option<Box<ChangedKeys>>,
}

impl Listing {
    #[inline]
    pub(super) fn note(&mut self, key: &Key<'_>) {
        if self.is_on {
            self.add(key);
        }
    }

    #[inline(never)]
    fn add(&mut self, key: &Key<'_>) {
        if identity(key) == self.expected {
            self.has_expected_changed = true;
        } else {
            self.others.get_or_insert_default().push(key);
        }
    }
}

fn identity(key: &Key<'_>) -> (u16, u64, usize) {
    (key.db(), key.hash(), key.bytes().as_ptr().addr())
}

impl Keyspace<'_> {
    /// From now on, lists each key for whose change [`Self::has_changed`] becomes true.
    #[inline]
    pub fn list_changes(&mut self, expected: Option<&Key<'_>>) {
        self.listing.is_on = true;
        self.listing.expected = expected.map(identity).unwrap_or_default();
    }

    /// True after [`Self::list_changes`].
    #[inline]
    pub fn lists_changes(&self) -> bool {
        self.listing.is_on
    }

    /// True if [`Self::take_changed_keys`] would return a key besides the expected one.
    #[inline]
    pub fn has_changed_others(&self) -> bool {
        self.listing.others.is_some()
    }

    /// The keys that have changed since the last call. The expected key is among them only if the
    /// caller passes it again, because the view does not keep its name.
    pub fn take_changed_keys(&mut self, expected: Option<&Key<'_>>) -> ChangedKeys {
        let mut keys = self.listing.others.take().map(|keys| *keys).unwrap_or_default();
        if let Some(expected) = expected
            && std::mem::take(&mut self.listing.has_expected_changed)
        {
            keys.push(expected);
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, Store, StoreConfig};

    fn names(keys: &ChangedKeys) -> Vec<(u16, &[u8])> {
        keys.iter().map(|key| (key.db(), key.bytes())).collect()
    }

    #[test]
    fn each_kind_of_change_is_listed_and_nothing_else() {
        let store = Store::new(StoreConfig::default());
        let key = |name: &'static str| store.key(0, 0, name.as_bytes());
        let mut keyspace = store.lock(0, 0);
        for name in ["appended", "expiring", "removed", "moved", "read"] {
            keyspace.set_string(&key(name), b"1", Expiry::None);
        }
        keyspace.list_changes(None);
        keyspace.set_string(&key("set"), b"1", Expiry::None);
        keyspace.update_string(&key("appended"), false, |string| string.append(b"2")).unwrap();
        keyspace.update_list(&key("pushed"), true, |list| list.push_back(b"1")).unwrap();
        keyspace.set_deadline(&key("expiring"), Some(5));
        keyspace.remove(&key("removed"));
        keyspace.remove(&key("missing"));
        keyspace.read(&key("read"));
        let moved = keyspace.take(&key("moved")).unwrap();
        keyspace.put(&key("moved").in_database(1), moved);
        let listed = keyspace.take_changed_keys(None);
        let mut listed = names(&listed);
        listed.dedup();
        let in_first = ["set", "appended", "pushed", "expiring", "removed", "moved"].map(|name| (0, name.as_bytes()));
        assert_eq!(listed, [&in_first[..], &[(1, b"moved")]].concat());
        assert!(!keyspace.has_changed_others());
    }

    #[test]
    fn expected_key_is_listed_only_on_request() {
        let store = Store::new(StoreConfig::default());
        let expected = store.key(0, 0, b"key");
        let mut keyspace = store.lock(0, 0);
        keyspace.list_changes(Some(&expected));
        keyspace.set_string(&expected, b"1", Expiry::None);
        assert!(!keyspace.has_changed_others());
        keyspace.set_string(&store.key(0, 0, &expected.bytes()[..2]), b"1", Expiry::None);
        assert_eq!(names(&keyspace.take_changed_keys(Some(&expected))), [(0, &b"ke"[..]), (0, b"key")]);
    }
}
