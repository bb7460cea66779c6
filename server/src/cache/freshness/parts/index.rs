//! The index of cached keys by their parts. [`crate::cache::freshness::parts`] explains it.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Instant;

use foldhash::quality::RandomState;
use forebay_origin::{Rules, group_index_of};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::budget;

/// The most keys in a group index. For a larger group, a new generation costs about as much.
const MAX_KEYS_OF_GROUP_INDEX: usize = 10_000;

/// The approximate memory of a [`Member`], without its key.
const BYTES_OF_MEMBER: u64 = 100;

/// Lists get a member for each element until the index has one part in this many of `maxmemory`.
/// An eviction does not free the members at once, so they would displace clients' keys.
const SHARE_FOR_LISTS: u64 = 10;

/// A nearly full index drops the loaded entry of one member in this many.
pub(crate) const DROPPED_SHARE: usize = 8;

/// The index of the keys that this node stores, by their parts.
#[derive(Default)]
pub struct PartIndex {
    pub(crate) hasher: RandomState,
    /// No other lock is taken while this one is held.
    pub(crate) index: Mutex<Index>,
    pub(crate) has_grown: Notify,
}

/// The hash of a part's name, and a key. Equal hashes only cause additional loads.
pub(crate) type Member = (u64, Arc<[u8]>);

#[derive(Default)]
pub(crate) struct Index {
    pub(super) members: BTreeMap<Member, MemberState>,
    /// The bytes of the members' keys.
    key_bytes: u64,
    /// The size at which the next purge is due.
    pub(crate) limit: usize,
    /// By the hashes of their names.
    group_indexes: HashMap<u64, GroupIndex>,
}

pub(super) struct MemberState {
    /// The time at which a purge first found the key missing.
    pub(super) missing_since: Option<Instant>,
    /// The members that were entered together share their key, and each counts a part of its bytes.
    key_bytes: u64,
}

#[derive(Default)]
struct GroupIndex {
    size: usize,
    /// The last two [`Rules::definition`]s of which a key has not fit. A load of the former generation
    /// can end after one of the present generation.
    incomplete: [Option<u16>; 2],
}

impl Index {
    /// True if the group index has each key of this generation.
    pub(crate) fn is_complete(&self, group_index: u64, definition: u16) -> bool {
        self.group_indexes
            .get(&group_index)
            .is_none_or(|group_index| !group_index.incomplete.contains(&Some(definition)))
    }

    pub(crate) fn of_part(&self, hash: u64) -> impl Iterator<Item = &Member> {
        self.members.range((hash, Arc::default())..).map(|(member, _)| member).take_while(move |(own, _)| *own == hash)
    }

    pub(crate) fn remove(&mut self, member: &Member) {
        let Some(state) = self.members.remove(member) else { return };
        self.key_bytes -= state.key_bytes;
        if let Some(group_index) = self.group_indexes.get_mut(&member.0) {
            group_index.size = group_index.size.saturating_sub(1);
        }
    }

    fn insert(&mut self, member: Member, key_bytes: u64) {
        let former = self.members.insert(member, MemberState { missing_since: None, key_bytes });
        self.key_bytes = self.key_bytes + key_bytes - former.map_or(0, |former| former.key_bytes);
    }

    fn bytes(&self) -> u64 {
        self.members.len() as u64 * BYTES_OF_MEMBER + self.key_bytes
    }

    fn is_crowded(&self, maxmemory: u64) -> bool {
        maxmemory > 0 && self.bytes() > maxmemory / SHARE_FOR_LISTS
    }

    /// Counts a new member of a group index. False if it does not fit.
    fn admits(&mut self, member: &Member, definition: u16) -> bool {
        let group_index = self.group_indexes.entry(member.0).or_default();
        if group_index.incomplete.contains(&Some(definition)) {
            return false;
        }
        let size = group_index.size + usize::from(!self.members.contains_key(member));
        if size > MAX_KEYS_OF_GROUP_INDEX {
            group_index.incomplete = [Some(definition), group_index.incomplete[0]];
            return false;
        }
        group_index.size = size;
        true
    }
}

impl PartIndex {
    /// Enters a key of a group, and returns the parts that now list it. Call it under the lock of the
    /// key's shard.
    pub fn enter(&self, rules: &Rules, key: &[u8], maxmemory: u64) -> Vec<Vec<u8>> {
        let Some(keying) = rules.keying().filter(|keying| keying.has_parts()) else { return Vec::new() };
        let (mut parts, key) = (Vec::from_iter(keying.parts_of(&rules.group, key)), Arc::from(key));
        let member = |part: &[u8]| (self.hasher.hash_one(part), Arc::clone(&key));
        let mut index = self.index.lock();
        if index.is_crowded(maxmemory)
            && let Some(coarser) = keying.coarser(&rules.group, &parts)
            && !parts.iter().all(|part| index.members.contains_key(&member(part)))
        {
            // The omitted members count as growth, so that a purge makes room.
            index.limit = index.limit.saturating_sub(parts.len());
            parts = coarser;
        }
        for part in &parts {
            let member = member(part);
            if group_index_of(part).is_none() || index.admits(&member, rules.definition) {
                index.insert(member, key.len().div_ceil(parts.len()) as u64);
            }
        }
        if index.members.len() > index.limit {
            self.has_grown.notify_one();
        }
        parts
    }

    /// False if no further loaded value may enter the index. A purge then makes room.
    pub fn has_room(&self) -> bool {
        let bytes = self.bytes();
        if is_nearly_full(bytes) {
            self.has_grown.notify_one();
        }
        bytes < capacity()
    }

    pub fn has_keys_in(&self, part: &[u8]) -> bool {
        self.index.lock().of_part(self.hasher.hash_one(part)).next().is_some()
    }

    /// The approximate memory of the index.
    pub fn bytes(&self) -> u64 {
        self.index.lock().bytes()
    }

    /// Starts a purge if the index exceeds its reduced budget, because memory is short. Its keys have
    /// been evicted by then.
    pub fn give_way(&self) {
        if self.bytes() > budget::INDEX.reduced().up_to(usize::MAX) as u64 {
            self.has_grown.notify_one();
        }
    }

    /// The number of keys in the index. A key counts once for each of its parts.
    pub fn size(&self) -> usize {
        self.index.lock().members.len()
    }
}

/// True if a purge should drop some loaded entries.
pub(crate) fn is_nearly_full(bytes: u64) -> bool {
    bytes >= capacity() - capacity() / DROPPED_SHARE as u64
}

/// In bytes.
fn capacity() -> u64 {
    budget::INDEX.up_to(usize::MAX) as u64
}
