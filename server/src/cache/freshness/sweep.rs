//! Drops *former* entries. A former definition of their group has loaded them, or a client has
//! changed them before their group was invalidated, or their feed has [lapsed](super::watermark).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_cluster::SLOT_COUNT;
use forebay_origin::{Groups, Rules};
use forebay_store::{Key, Keyspace, SlotCursor, Stamp};

use super::watermark::lives_too_long;
use crate::base::guards::Guard;
use crate::cache::Cache;
use crate::core::turns::{FIRST_WORKER, Pauses, TIME_SLICE};
use crate::replication::clocks;

/// Entries that are checked before the shard's lock is released.
const STEP: usize = 256;

/// The most slots that are skipped between two checks of the clock.
const SLOTS_PER_CHECK: u16 = 512;

/// [`revalidate_slots`] stops while background work must not change the data, as during
/// `CLIENT PAUSE`. It tries again after this time.
const PAUSED_RETRY: Duration = Duration::from_millis(100);

/// Prepares a request on slots that need revalidation: drops the former entries of its keys in the
/// slots that this node owns. If the request `writes`, its keys of invalidated groups are
/// remembered, so that [`revalidate_slots`] does not drop the new entries. Call it with the shards
/// of the keys locked.
#[inline]
pub fn look_through_keys(cache: &Cache, keyspace: &mut Keyspace<'_>, keys: &[Key<'_>], writes: bool) {
    if keys.iter().any(|key| cache.core.roles.needs_revalidation(key.slot())) {
        drop_former(cache, keyspace, keys, writes);
    }
}

/// Marks a slot for revalidation: it may hold entries that former groups have loaded. Call it with
/// the slot's shard locked.
pub fn mark_for_revalidation(cache: &Cache, keyspace: &mut Keyspace<'_>, slot: u16) {
    if cache.origin.is_some() {
        cache.core.roles.mark_for_revalidation(keyspace, slot);
        if let Some(member) = cache.core.member().filter(|_| cache.core.guards.has(Guard::Revalidations)) {
            member.replication.suspend(slot);
        }
        cache.groups.has_marks.notify_one();
    }
}

/// Makes the loaded entries that are about to expire former ones, when a replica becomes the owner.
/// The former owner's clock may be slightly ahead, and it sends no removal for an expired row.
pub fn allow_for_former_clock(cache: &Cache) {
    cache.groups.expired_before.store(cache.core.clock.unix_millis() + clocks::BEHIND, Relaxed);
}

pub fn revalidate_all(cache: &Cache) {
    for slot in 0..SLOT_COUNT {
        mark_for_revalidation(cache, &mut cache.core.lock_slot(slot), slot);
    }
}

/// True if this node's entry of any of the keys was loaded by a former definition of its group, or
/// may be older than the group's invalidation. Then the request goes to the owner, which
/// revalidates the slot.
pub fn may_be_former(cache: &Cache, keyspace: &mut Keyspace<'_>, keys: &[Key<'_>]) -> bool {
    let marked = || keys.iter().filter(|key| cache.core.roles.needs_revalidation(key.slot()));
    if marked().next().is_none() {
        return false;
    }
    let Some(origin) = &cache.origin else { return false };
    let groups = origin.groups();
    marked().any(|key| is_there_and_former(cache, &groups, keyspace, key))
}

#[cold]
fn drop_former(cache: &Cache, keyspace: &mut Keyspace<'_>, keys: &[Key<'_>], writes: bool) {
    let Some(origin) = &cache.origin else { return };
    let groups = origin.groups();
    for key in keys {
        // Only the owner drops entries. The replicas receive the removal from it.
        let is_own = cache.core.roles.needs_revalidation(key.slot()) && cache.core.roles.get(key.slot()).serves();
        if !is_own {
            continue;
        }
        if is_there_and_former(cache, &groups, keyspace, key) {
            drop_entry(cache, keyspace, key);
        }
        if writes && let Some(rules) = invalidated_rules(cache, &groups, key.slot(), key.db(), key.bytes()) {
            cache.groups.invalidated.note_write(key, rules.definition);
        }
    }
}

fn is_there_and_former(cache: &Cache, groups: &Groups, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
    let filled_by = keyspace.filled_by(key);
    let is_there = filled_by.is_some() || keyspace.peek(key).is_some();
    is_there
        && is_former(cache, groups, key.slot(), key.db(), key.bytes(), filled_by.map(|it| (it, keyspace.times(key))))
        && !is_pending(cache, keyspace, key)
}

/// True if the entry holds a write that the database does not have yet. Such an entry is not
/// dropped: it is newer than the row, and the next request for the key would restore it.
fn is_pending(cache: &Cache, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
    keyspace.filled_by(key).is_none() && cache.unfinished.is_pending(keyspace, key)
}

/// True if another definition than the key's present one has loaded the entry, or a client has
/// changed it before its group was invalidated. The application's own keys stay.
fn is_former(cache: &Cache, groups: &Groups, slot: u16, db: u16, key: &[u8], fill: Option<(u16, Stamp)>) -> bool {
    match fill {
        Some((_, Stamp { deadline: Some(at), .. })) if at <= cache.groups.expired_before.load(Relaxed) => true,
        Some((definition, times)) => groups
            .rules_of(key)
            .is_none_or(|rules| rules.definition != definition || lives_too_long(cache, rules, times)),
        None => {
            invalidated_rules(cache, groups, slot, db, key)
                .is_some_and(|rules| !cache.groups.invalidated.is_written_since(slot, key, rules.definition))
                && cache.groups.rules_of_row(groups, key).is_some()
        }
    }
}

/// The rules of the key's group, if that group was invalidated and the slot was not searched since.
fn invalidated_rules<'g>(cache: &Cache, groups: &'g Groups, slot: u16, db: u16, key: &[u8]) -> Option<&'g Rules> {
    // Groups apply to database 0 only. Entries of pending writes are kept in another one.
    let rules = groups.rules_of(key).filter(|_| db == 0)?;
    let Rules { group, .. } = rules;
    (group.change_feed().is_some() && cache.groups.invalidated.concerns(slot, &group.name)).then_some(rules)
}

pub(super) fn drop_entry(cache: &Cache, keyspace: &mut Keyspace<'_>, key: &Key<'_>) {
    keyspace.discard(key);
    if let Some(member) = cache.core.member() {
        member.replication.record_eviction(key.slot(), key.db(), key.bytes());
    }
    cache.groups.dropped.fetch_add(1, Relaxed);
}

/// Searches the slots that need revalidation, whenever there are some. Never returns.
pub fn keep_revalidating(cache: &Cache) -> impl Future<Output = !> {
    // A failed attempt may have used up its notification.
    forebay_tasks::keep_with("revalidation", || revalidate_slots(cache), || cache.groups.has_marks.notify_one())
}

async fn revalidate_slots(cache: &Cache) -> ! {
    let mut pauses = Pauses::new(&cache.core, FIRST_WORKER);
    loop {
        cache.groups.has_marks.notified().await;
        let mut search = Search::default();
        while search.turn(cache) {
            if cache.core.is_upkeep_paused(cache.core.clock.unix_millis()) {
                tokio::time::sleep(PAUSED_RETRY).await;
            } else {
                pauses.pause().await;
            }
        }
    }
}

/// One pass over all slots.
#[derive(Default)]
struct Search {
    slot: u16,
    walk: Option<Walk>,
}

/// A walk over the entries of one slot.
#[derive(Clone, Copy)]
struct Walk {
    cursor: SlotCursor,
    /// How often slots had been marked when the walk began.
    revalidations: u64,
    /// The number of the last invalidation when the walk began.
    invalidation: u64,
}

impl Walk {
    fn begin(cache: &Cache) -> Walk {
        let (revalidations, invalidation) = (cache.core.roles.revalidations(), cache.groups.invalidated.last());
        Walk { cursor: SlotCursor::default(), revalidations, invalidation }
    }
}

impl Search {
    /// Searches slots until the turn has lasted [`TIME_SLICE`]. Returns false when no slot is left.
    fn turn(&mut self, cache: &Cache) -> bool {
        if cache.core.is_upkeep_paused(cache.core.clock.unix_millis()) {
            return self.slot < SLOT_COUNT;
        }
        let began = cache.core.clock.instant();
        while self.slot < SLOT_COUNT {
            self.step(cache);
            if cache.core.clock.between(began, cache.core.clock.instant()) >= TIME_SLICE {
                return true;
            }
        }
        false
    }

    /// Checks some entries of a marked slot, or skips slots without a mark. Slots that another node
    /// owns keep their mark until this node owns them.
    fn step(&mut self, cache: &Cache) {
        let is_due = |slot: u16| cache.core.roles.needs_revalidation(slot) && cache.core.roles.get(slot).serves();
        if self.walk.is_none() {
            let end = self.slot.saturating_add(SLOTS_PER_CHECK).min(SLOT_COUNT);
            self.slot = (self.slot..end).find(|slot| is_due(*slot)).unwrap_or(end);
        }
        if self.slot >= SLOT_COUNT || !is_due(self.slot) {
            self.walk = None;
            return;
        }
        let slot = self.slot;
        let mut keyspace = cache.core.lock_slot(slot);
        let walk = self.walk.unwrap_or_else(|| Walk::begin(cache));
        let next = check_some(cache, &mut keyspace, slot, walk.cursor);
        self.walk = next.map(|cursor| Walk { cursor, ..walk });
        // If any slot was marked during the walk, it may be this one. While groups are being
        // changed, this slot may still get its mark. In both cases, the walk begins anew.
        let is_unchanged =
            cache.core.roles.revalidations() == walk.revalidations && !cache.groups.invalidated.is_changing();
        if next.is_none() && is_unchanged {
            cache.groups.invalidated.set_searched(&mut keyspace, slot, walk.invalidation);
            cache.core.roles.clear(&mut keyspace, slot);
            self.slot += 1;
        }
        let mut garbage = std::mem::take(keyspace.garbage());
        drop(keyspace);
        cache.core.reclaimer.take_over(&mut garbage);
    }
}

/// Checks the next entries of a slot. It drops the former ones, and enters the others in the index of
/// parts. Returns the cursor for the next call, or `None` at the end of the slot.
fn check_some(cache: &Cache, keyspace: &mut Keyspace<'_>, slot: u16, cursor: SlotCursor) -> Option<SlotCursor> {
    let groups = cache.origin.as_ref()?.groups();
    let mut former: Vec<(u16, Box<[u8]>)> = Vec::new();
    let (mut seen, has_parts) = (0, cache.has_parts());
    let next = keyspace.visit_slot(slot, cursor, &mut |stored| {
        seen += 1;
        let fill = stored.filled_by().map(|definition| (definition, stored.times()));
        if is_former(cache, &groups, slot, stored.db(), stored.key(), fill) {
            former.push((stored.db(), stored.key().into()));
        } else if has_parts
            && stored.db() == 0
            && let Some(rules) = groups.rules_of(stored.key())
        {
            super::parts::enter(cache, rules, stored.key());
        }
        seen < STEP
    });
    for (db, name) in &former {
        let key = cache.core.store.key(*db, slot, name);
        if !is_pending(cache, keyspace, &key) {
            drop_entry(cache, keyspace, &key);
        }
    }
    next
}
