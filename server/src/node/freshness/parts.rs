//! The index of cached keys by their parts. [`crate::freshness::parts`] explains it.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::time::Instant;

use foldhash::quality::RandomState;
use forebay_origin::Rules;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The index of the keys that this node stores, by their parts.
#[derive(Default)]
pub struct Parts {
    pub(crate) hasher: RandomState,
    /// No other lock is taken while this one is held.
    pub(crate) index: Mutex<Index>,
    pub(crate) has_grown: Notify,
}

/// The hash of a part's name, and a key. Equal hashes only cause additional loads.
pub(crate) type Member = (u64, Box<[u8]>);

#[derive(Default)]
pub(crate) struct Index {
    /// Each member, with the time at which a purge first found it missing.
    pub(crate) members: BTreeMap<Member, Option<Instant>>,
    /// The size at which the next purge is due.
    pub(crate) limit: usize,
}

impl Parts {
    /// Enters a key of a group. Call it under the lock of the key's shard.
    pub fn enter(&self, rules: &Rules, key: &[u8]) {
        for part in parts_of(rules, key) {
            let mut index = self.index.lock();
            index.members.insert((self.hasher.hash_one(&*part), key.into()), None);
            if index.members.len() > index.limit {
                self.has_grown.notify_one();
            }
        }
    }

    /// The number of keys in the index. A key counts once for each of its parts.
    pub fn size(&self) -> usize {
        self.index.lock().members.len()
    }
}

pub(crate) fn parts_of<'r>(rules: &'r Rules, key: &'r [u8]) -> impl Iterator<Item = Vec<u8>> {
    rules.keying().into_iter().flat_map(|keying| keying.parts_of(&rules.group, key))
}
