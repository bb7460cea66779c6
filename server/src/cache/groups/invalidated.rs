//! Groups that were invalidated as a whole, and the progress of the search for their old entries.
//!
//! An entry that a load stored carries the fingerprint of its group's definition. Each invalidation
//! gives the group a new *generation*, and thereby a new fingerprint. So earlier entries are
//! recognized as old. An entry that a client has changed since its load (`HSET` on a loaded hash)
//! carries no fingerprint. But it may still have values that were loaded before the invalidation.
//! So an invalidation drops these entries of the group as well.
//!
//! The search for such entries ([`crate::cache::freshness::sweep`]) takes a while, and a client may
//! write meanwhile. The entry that it writes must stay. It has no old values, because an old entry
//! is dropped before the write. So when a client writes a key in a slot that was not searched yet,
//! the present definition of the key's group is remembered ([`InvalidatedGroups::note_write`]). The
//! entry is old only if that definition has changed since then.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;
use forebay_store::{Key, Keyspace};
use parking_lot::Mutex;

use crate::base::slot_array::SlotArray;

/// The limit on the remembered names of written keys, in bytes. A search takes seconds at most, so
/// only clients that write hundreds of thousands of keys in this time reach the limit. Further keys
/// are not remembered. The search then treats their entries as old, and drops them.
const MAX_WRITTEN_BYTES: usize = 16 << 20;

/// The invalidated groups at this node.
#[derive(Default)]
pub(crate) struct InvalidatedGroups {
    /// The generation of each group, as the cluster has agreed on it; `None` until the first state
    /// is known.
    generations: Mutex<Option<HashMap<String, u16>>>,
    times: ArcSwap<Times>,
    /// For each slot, the number of the last invalidation for which it was searched.
    searched: SlotArray<AtomicU64>,
    written: Mutex<Written>,
    /// The number of [`GroupsChange`]s under way.
    changes: AtomicUsize,
}

/// Exists while groups get new definitions or generations. No search ends meanwhile.
pub(crate) struct GroupsChange<'a>(&'a AtomicUsize);

impl Drop for GroupsChange<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Invalidations are numbered from 1. `last` is the number of the latest one, and `by_group` has
/// the latest one of each group.
#[derive(Clone, Default)]
struct Times {
    last: u64,
    by_group: HashMap<String, u64>,
}

/// The keys that clients have written in slots that are still to be searched.
#[derive(Default)]
struct Written {
    /// By slot and key, the definition of the key's group at the time of the write.
    by_slot: HashMap<u16, HashMap<Box<[u8]>, u16>>,
    bytes: usize,
}

impl InvalidatedGroups {
    /// The groups whose generation has changed since the last call. The first call returns none,
    /// because the node starts without entries.
    pub(crate) fn newly_invalidated(&self, generations: &HashMap<String, u16>) -> Vec<String> {
        let former = self.generations.lock().replace(generations.clone());
        let Some(former) = former else { return Vec::new() };
        let is_new = |(group, times): &(&String, &u16)| former.get(*group) != Some(*times);
        generations.iter().filter(is_new).map(|(group, _)| group.clone()).collect()
    }

    /// Begins an invalidation of `groups`. After this call, the caller must mark every slot for
    /// revalidation, before the first load by a new generation. Writes in marked slots are
    /// remembered ([`Self::note_write`]). So if a client has read a new value and then writes, its
    /// entry stays. The caller holds a [`GroupsChange`] until the new generations are in use.
    pub(crate) fn begin(&self, groups: impl IntoIterator<Item = String>) {
        let mut times = Times::clone(&self.times.load());
        times.last += 1;
        let last = times.last;
        times.by_group.extend(groups.into_iter().map(|group| (group, last)));
        self.times.store(times.into());
    }

    /// Keeps the marks of all slots until the result is dropped. Changes may overlap.
    pub(crate) fn keep_marks(&self) -> GroupsChange<'_> {
        self.changes.fetch_add(1, Relaxed);
        GroupsChange(&self.changes)
    }

    /// True while a [`GroupsChange`] exists. Read it under the lock of a slot: the marks are set
    /// under the same lock, after [`Self::keep_marks`].
    pub(crate) fn is_changing(&self) -> bool {
        self.changes.load(Relaxed) > 0
    }

    /// True if the slot may still hold entries that clients changed before the group's last
    /// invalidation.
    pub(crate) fn concerns(&self, slot: u16, group: &str) -> bool {
        let times = self.times.load();
        times.by_group.get(group).is_some_and(|time| *time > self.searched[usize::from(slot)].load(Relaxed))
    }

    /// Notes that a client is about to write the key, whose group has this definition. If the key
    /// had an old entry, the caller has already dropped it.
    pub(crate) fn note_write(&self, key: &Key<'_>, definition: u16) {
        let mut written = self.written.lock();
        let name = key.bytes();
        if written.bytes + name.len() > MAX_WRITTEN_BYTES {
            return;
        }
        if written.by_slot.entry(key.slot()).or_default().insert(name.into(), definition).is_none() {
            written.bytes += name.len();
        }
    }

    /// True if the key was written since its group got this definition.
    pub(crate) fn is_written_since(&self, slot: u16, key: &[u8], definition: u16) -> bool {
        let written = self.written.lock();
        written.by_slot.get(&slot).and_then(|keys| keys.get(key)) == Some(&definition)
    }

    /// The number of the last invalidation. A search takes it when it begins with a slot.
    pub(crate) fn last(&self) -> u64 {
        self.times.load().last
    }

    /// Notes that the whole slot was searched for all invalidations up to `time`. `_locked` holds
    /// the lock of the slot's shard.
    pub(crate) fn set_searched(&self, _locked: &mut Keyspace<'_>, slot: u16, time: u64) {
        self.searched[usize::from(slot)].fetch_max(time, Relaxed);
        let mut written = self.written.lock();
        if let Some(keys) = written.by_slot.remove(&slot) {
            written.bytes -= keys.keys().map(|key| key.len()).sum::<usize>();
        }
    }
}

#[cfg(test)]
mod tests {
    use forebay_store::{Store, StoreConfig};

    use super::*;

    fn generations(groups: &[(&str, u16)]) -> HashMap<String, u16> {
        groups.iter().map(|(group, times)| ((*group).to_owned(), *times)).collect()
    }

    #[test]
    fn invalidations_before_the_start_do_not_count() {
        let invalidated = InvalidatedGroups::default();
        assert!(invalidated.newly_invalidated(&generations(&[("a", 3)])).is_empty());
        assert!(invalidated.newly_invalidated(&generations(&[("a", 3)])).is_empty());
        assert_eq!(invalidated.newly_invalidated(&generations(&[("a", 3), ("b", 1)])), ["b"]);
        assert_eq!(invalidated.newly_invalidated(&generations(&[("a", 4), ("b", 1)])), ["a"]);
    }

    #[test]
    fn an_invalidation_concerns_its_groups_until_a_slot_was_searched() {
        let (invalidated, store) = (InvalidatedGroups::default(), Store::new(StoreConfig::default()));
        assert!(!invalidated.concerns(7, "a"));
        invalidated.begin(["a".to_owned()]);
        let began = invalidated.last();
        invalidated.begin(["b".to_owned()]);
        assert!(invalidated.concerns(7, "a") && invalidated.concerns(7, "b") && !invalidated.concerns(7, "c"));
        invalidated.set_searched(&mut store.lock(7, 0), 7, began);
        assert!(!invalidated.concerns(7, "a") && invalidated.concerns(7, "b") && invalidated.concerns(8, "a"));
        invalidated.set_searched(&mut store.lock(7, 0), 7, invalidated.last());
        assert!(!invalidated.concerns(7, "b"));
    }

    #[test]
    fn a_written_key_is_remembered_for_one_definition_until_its_slot_was_searched() {
        let (invalidated, store) = (InvalidatedGroups::default(), Store::new(StoreConfig::default()));
        let key = store.key(0, 7, b"team:bob");
        invalidated.note_write(&key, 5);
        assert!(invalidated.is_written_since(7, b"team:bob", 5));
        assert!(!invalidated.is_written_since(7, b"team:bob", 6) && !invalidated.is_written_since(7, b"team:ann", 5));
        invalidated.set_searched(&mut store.lock(7, 0), 7, 1);
        assert!(!invalidated.is_written_since(7, b"team:bob", 5));
        assert_eq!(invalidated.written.lock().bytes, 0);
    }

    #[test]
    fn marks_stay_until_the_last_of_overlapping_changes_ends() {
        let invalidated = InvalidatedGroups::default();
        let (first, second) = (invalidated.keep_marks(), invalidated.keep_marks());
        drop(first);
        assert!(invalidated.is_changing());
        drop(second);
        assert!(!invalidated.is_changing());
    }

    #[test]
    fn remembered_keys_have_a_limit() {
        let (invalidated, store) = (InvalidatedGroups::default(), Store::new(StoreConfig::default()));
        let long = vec![b'x'; MAX_WRITTEN_BYTES];
        invalidated.note_write(&store.key(0, 7, &long), 1);
        invalidated.note_write(&store.key(0, 7, b"one more"), 1);
        assert!(invalidated.is_written_since(7, &long, 1) && !invalidated.is_written_since(7, b"one more", 1));
    }
}
