//! Finds the cached keys of a *part*: the keys of a group with the same values in some captures, such
//! as `feed:7:*`. They can be in any slot, so the feed leader asks every node (`FOREBAY.PARTS`), and
//! then reports the listed keys as changed.
//!
//! **Invariant.** *When the owners of all slots have answered for a change, each value of the part
//! that lacks the change is listed, or will never be stored.*
//!
//! 1. A node first remembers the change under the part's name, and then reads its index.
//! 2. A load first enters its key in the index, and then checks the remembered changes of its parts.
//!    So one of the two sees the other. The key's shard stays locked until the value is stored, so
//!    the report of a listed key comes after that.
//! 3. A client's write enters its key, too.
//! 4. A node that takes a slot over enters the slot's keys while it revalidates them. Until then, it
//!    refuses to answer. The slot's floor stands for the changes that the node has missed.
//! 5. Each answer names the slots that it covers. If one is missing and not lost, the feed leader asks
//!    again.
//! 6. A key leaves the index only when it has been missing for [`MISSING_FOR`].
//!
//! The *group index* of a group is the part with all its keys. It has a limit. If a key does not fit, the node
//! answers that there are too many, until the group gets a new generation.
//!
//! The index has a budget. Near it, a purge drops loaded entries. At it, loaded values are not stored.

pub(super) mod index;

use std::hash::BuildHasher;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_feed::MAX_KEYS_OF_TRANSACTION;
use forebay_origin::{Rules, Xid, group_index_of, is_wide_part};
use forebay_resp::Reply;
use forebay_store::Key;

use super::recent::LoadFacts;
use crate::base::error::CommandError;
use crate::cache::Cache;
use crate::core::turns::{FIRST_WORKER, Pauses};
use index::{DROPPED_SHARE, Member, PartIndex, is_nearly_full};

/// The time for which a missing key stays in the index. Meanwhile, a replica may still have its entry,
/// and a request may still use its loaded value.
const MISSING_FOR: Duration = Duration::from_secs(2);

/// The longest time between two purges, while the index has keys.
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

/// A purge is also due when the index has grown by half, and by at least this many keys.
const LEAST_GROWTH: usize = 1024;

/// The keys that a purge checks before other work may run.
const PURGE_STEP: usize = 256;

/// The first bytes of the elements of an answer: the covered slots as a bitmap, a key, and the mark
/// that there are too many keys.
const SLOTS: u8 = b's';
const KEY: u8 = b'k';
const TOO_MANY: u8 = b'+';

/// The answers of all nodes.
pub(crate) enum Listed {
    Keys(Vec<Bytes>),
    TooMany,
}

/// Enters the key of a load if it `fits`, and returns true if the load has seen the changes of the key's
/// parts. Call it under the lock of the key's shard.
pub fn admits(cache: &Cache, rules: &Rules, key: &[u8], fits: bool, load: LoadFacts<'_>, now: Instant) -> bool {
    let unlisted = || rules.keying().iter().flat_map(|keying| keying.parts_of(&rules.group, key)).collect();
    let parts = if fits { enter(cache, rules, key) } else { unlisted() };
    parts.iter().all(|part| cache.freshness.recent.admits_part(slot_of(part), part, load, now))
}

/// See [`PartIndex::enter`].
pub(super) fn enter(cache: &Cache, rules: &Rules, key: &[u8]) -> Vec<Vec<u8>> {
    cache.freshness.parts.enter(rules, key, cache.core.settings.maxmemory.load(Relaxed))
}

/// Enters the keys of a client's write. Call it with their shards locked.
#[cold]
pub fn enter_written(cache: &Cache, keys: &[Key<'_>]) {
    let Some(groups) = cache.served_groups() else { return };
    for key in keys.iter().filter(|key| key.db() == 0) {
        if let Some(rules) = groups.rules_of(key.bytes()) {
            enter(cache, rules, key.bytes());
        }
    }
}

/// Answers `FOREBAY.PARTS`.
///
/// # Errors
/// While the index lacks keys of a slot that this node has taken over.
pub fn list(cache: &Cache, xid: Option<Xid>, parts: &[&[u8]], reply: &mut Reply) -> Result<(), CommandError> {
    let (recent, now) = (&cache.freshness.recent, Instant::now());
    for part in parts {
        match xid {
            Some(xid) => drop(recent.changed(slot_of(part), part, xid, now)),
            None => recent.changed_by_unknown(slot_of(part), now),
        }
    }
    let PartIndex { hasher, index, .. } = &cache.freshness.parts;
    // Otherwise each change would list the keys of all earlier ones.
    for part in parts.iter().filter(|part| is_wide_part(part)) {
        let members: Vec<Member> =
            index.lock().of_part(hasher.hash_one(*part)).take(MAX_KEYS_OF_TRANSACTION).cloned().collect();
        purge_members(cache, &members);
    }
    let is_complete = parts.iter().all(|part| {
        group_index_of(part).is_none_or(|group| has_whole_group_index(cache, group, hasher.hash_one(*part)))
    });
    let index = index.lock();
    let covered = covered_slots(cache)?;
    let members = parts.iter().flat_map(|part| index.of_part(hasher.hash_one(*part)));
    let keys: Vec<&[u8]> = members.map(|(_, key)| &**key).take(MAX_KEYS_OF_TRANSACTION + 1).collect();
    if !is_complete || keys.len() > MAX_KEYS_OF_TRANSACTION {
        reply.array(1);
        reply.bulk(&[TOO_MANY]);
        return Ok(());
    }
    reply.array(1 + keys.len());
    reply.bulk(&[&[SLOTS], &covered[..]].concat());
    for key in keys {
        reply.bulk(&[&[KEY], key].concat());
    }
    Ok(())
}

/// The bitmap of the served slots.
fn covered_slots(cache: &Cache) -> Result<Vec<u8>, CommandError> {
    let roles = &cache.core.roles;
    // A node without an origin loads nothing, and revalidates no slot.
    if cache.origin.is_none() {
        let byte = |first: u16| (0..8).map(|bit| u8::from(roles.get(first + bit).serves()) << bit).sum();
        return Ok((0..SLOT_COUNT).step_by(8).map(byte).collect());
    }
    let searched = roles.searched();
    if searched.iter().map(|slots| slots.count_ones() as usize).sum::<usize>() < roles.served() {
        return Err(CommandError::text("TRYAGAIN the node still searches the slots that it has taken over"));
    }
    Ok(searched)
}

/// True if the group index has each key of the group.
fn has_whole_group_index(cache: &Cache, group: &[u8], hash: u64) -> bool {
    let (index, Some(origin)) = (&cache.freshness.parts.index, &cache.origin) else { return true };
    origin.groups().with_group_index(group).is_some_and(|rules| index.lock().is_complete(hash, rules.definition))
}

/// Reads the joined answers of all nodes. Also returns the slots that they do not cover.
pub(crate) fn read(elements: Vec<Bytes>) -> Option<(Listed, Vec<u16>)> {
    let (mut covered, mut keys) = (vec![0; usize::from(SLOT_COUNT / 8)], Vec::new());
    for element in elements {
        match element.split_first()? {
            (&SLOTS, slots) => covered.iter_mut().zip(slots).for_each(|(all, more)| *all |= more),
            (&KEY, _) => keys.push(element.slice(1..)),
            _ => return Some((Listed::TooMany, Vec::new())),
        }
    }
    keys.sort_unstable();
    keys.dedup();
    let gaps = (0..).zip(covered).filter(|(_, slots)| *slots != u8::MAX);
    let uncovered =
        gaps.flat_map(|(at, slots)| (0..8).filter(move |bit| slots >> bit & 1 == 0).map(move |bit| at * 8 + bit));
    Some((Listed::Keys(keys), uncovered.collect()))
}

/// Takes the keys out of the index that have left the store. Never returns.
pub fn keep_purging(cache: &Cache) -> impl Future<Output = !> {
    // A failed attempt may have used up its notification.
    forebay_tasks::keep_with("parts", || purge(cache), || cache.freshness.parts.has_grown.notify_one())
}

async fn purge(cache: &Cache) -> ! {
    let (parts, mut pauses) = (&cache.freshness.parts, Pauses::new(&cache.core, FIRST_WORKER));
    loop {
        match parts.size() {
            0 => parts.has_grown.notified().await,
            _ => drop(tokio::time::timeout(PURGE_INTERVAL, parts.has_grown.notified()).await),
        }
        parts.index.lock().limit = usize::MAX;
        // The first pass marks the missing keys, and the second one removes them.
        for pass in 0..2 {
            tokio::time::sleep(MISSING_FOR).await;
            let makes_room = pass == 0 && is_nearly_full(parts.bytes());
            let mut last = purge_some(cache, None, makes_room);
            while last.is_some() {
                pauses.pause().await;
                last = purge_some(cache, last, makes_room);
            }
        }
        let mut index = parts.index.lock();
        let size = index.members.len();
        index.limit = if size == 0 { 0 } else { size + (size / 2).max(LEAST_GROWTH) };
    }
}

/// Checks the members after `last`, and returns the last one that it has checked.
fn purge_some(cache: &Cache, last: Option<Member>, makes_room: bool) -> Option<Member> {
    let index = &cache.freshness.parts.index;
    let rest = (last.map_or(Unbounded, Excluded), Unbounded);
    let mut members: Vec<Member> =
        index.lock().members.range(rest).take(PURGE_STEP).map(|(it, _)| it.clone()).collect();
    for (_, name) in members.iter().filter(|_| makes_room && rand::random_ratio(1, DROPPED_SHARE as u32)) {
        let key = cache.core.key_in_db0(name);
        let mut keyspace = cache.core.lock_slot(key.slot());
        if cache.core.roles.get(key.slot()).serves() && keyspace.filled_by(&key).is_some() {
            super::sweep::drop_entry(cache, &mut keyspace, &key);
        }
    }
    purge_members(cache, &members);
    members.pop()
}

fn purge_members(cache: &Cache, members: &[Member]) {
    let (index, now) = (&cache.freshness.parts.index, Instant::now());
    for member in members {
        let key = cache.core.key_in_db0(&member.1);
        let mut keyspace = cache.core.lock_slot(key.slot());
        let is_there = keyspace.filled_by(&key).is_some() || keyspace.peek(&key).is_some();
        let mut index = index.lock();
        match index.members.get_mut(member).map(|state| &mut state.missing_since) {
            Some(missing_since) if is_there => *missing_since = None,
            Some(Some(since)) if now - *since >= MISSING_FOR => index.remove(member),
            Some(missing_since) => *missing_since = missing_since.or(Some(now)),
            None => {}
        }
    }
}
