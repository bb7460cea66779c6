//! Writes a change to the database, and then to the cache.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use forebay_origin::{
    Group, GroupId, NewValue, Rules, Shape, Snapshot, Value, Write, WriteChange, WriteError, WriteStrategy, Written,
};
use forebay_store::{Fence, FillOutcome, Key, Keyspace, OwnedEntry, Presence, UnixMillis};

use super::turns::{EntryReceiver, Turn};
use super::{Writes, fields};
use crate::base::error::CommandError;
use crate::cache::freshness::fill;
use crate::keyspace::upkeep::room::make_room_for_load;
use crate::replication::Recorded;

/// A change of one key, to be made at the origin and in the cache.
pub struct OriginWrite {
    pub key: Bytes,
    pub group: GroupId,
    pub rules: Rules,
    pub change: WriteChange,
    /// True if there was a value before.
    pub existed: bool,
    pub after: After,
    /// The time at which the value expires, if the client has set a deadline or the former value
    /// had one.
    pub deadline: Option<UnixMillis>,
    /// The database snapshot that belongs to the entry on which the change builds.
    pub base: Option<Arc<Snapshot>>,
    /// Taken when that entry was read. It shows whether the key has changed in the cache since
    /// then.
    pub fence: Fence,
    pub began: Instant,
}

/// The value of a key after a change.
pub enum After {
    /// The complete value. `None` if the key has no value any more.
    Whole(Option<Value>),
    /// The former value, with the fields of [`OriginWrite::change`] changed. So a large collection need
    /// not be copied for each write. `former` is the encoded former entry, which is needed for
    /// write-behind alone, and is empty otherwise.
    Changed { former: Vec<u8> },
}

/// The result of a change that was accepted: by the journal if the group has `write = "behind"`,
/// otherwise by the database.
pub struct AcceptedChange {
    /// The number of changed rows. With `write = "behind"`, 1 if the key had a value before, else
    /// 0.
    pub rows: u64,
    /// The records that replicas must process.
    pub recorded: Recorded,
    /// The slot has moved to another node meanwhile. The new owner's cache must remove the key.
    pub has_moved: bool,
}

/// Makes the change at the origin and then in the cache. `turn` is the key's turn, which ends when
/// this function returns.
///
/// # Errors
/// When the database has not made the change: then the cache stays as it was. Also when it is
/// unknown whether the database has made the change: then the cache removes the key.
pub async fn settle(writes: &Writes, change: OriginWrite, turn: Turn) -> Result<AcceptedChange, CommandError> {
    let Some(origin) = &writes.cache.origin else { unreachable!("groups belong to an origin") };
    let counts = &writes.counts;
    let write = Write { key: change.key.clone(), change: change.change.clone() };
    let needs_entry = matches!(change.after, After::Changed { .. }) && change.rules.group.change_feed().is_some();
    let receiver = needs_entry.then(|| turn.receiver());
    match origin.write(change.group, write).await {
        Ok(written) => {
            counts.written.fetch_add(1, Relaxed);
            Ok(store(writes, &change, &written, receiver.as_ref()).await)
        }
        Err(error) => {
            let (count, word) = match &error {
                WriteError::Refused { .. } => (&counts.refused, "ORIGINERR"),
                WriteError::NoStatement => (&counts.failed, "ORIGINERR"),
                WriteError::TryAgain { .. } => (&counts.failed, "ORIGINDOWN"),
                WriteError::Unknown { .. } => (&counts.unsure, "ORIGINUNSURE"),
            };
            count.fetch_add(1, Relaxed);
            free(writes, receiver.as_ref().and_then(EntryReceiver::take));
            give_up(writes, &change, matches!(error, WriteError::Unknown { .. }));
            Err(CommandError::from(format!("{word} {error}").replace(['\r', '\n'], " ")))
        }
    }
}

/// Ends a write that failed. `forgets` is true if the database may have the change: then the cache
/// removes the key.
fn give_up(writes: &Writes, change: &OriginWrite, forgets: bool) {
    let key = writes.core.key_in_db0(&change.key);
    let mut keyspace = writes.core.lock_slot(key.slot());
    let _as_before = keyspace.end_load(&key, &change.fence);
    if forgets && writes.core.roles.get(key.slot()).owns() {
        keyspace.void_loads(&key);
        keyspace.discard(&key);
        writes.core.replicate(&mut keyspace, &key);
    }
}

/// The state of a key after the database has accepted its new value.
enum CachedState {
    /// The slot has another owner.
    Moved,
    Owned {
        /// The records that replicas must process before a client sees the new value.
        recorded: Recorded,
        /// `None` if the cache was changed meanwhile: then the new value is not stored.
        fence: Option<Fence>,
        /// The old value, if the new one is made of it ([`After::Changed`]).
        former: Option<OwnedEntry>,
    },
}

/// Stores the new value. Replicas remove the old value first. Otherwise a replica could be promoted
/// and serve the old value after a client has seen the new one.
async fn store(
    writes: &Writes,
    change: &OriginWrite,
    written: &Written,
    receiver: Option<&EntryReceiver<'_>>,
) -> AcceptedChange {
    let rows = written.rows;
    let CachedState::Owned { mut recorded, fence, mut former } = remove_old_value(writes, change, written, receiver)
    else {
        return AcceptedChange { rows, recorded: Recorded::default(), has_moved: true };
    };
    let Some(fence) = fence else {
        free(writes, former);
        return AcceptedChange { rows, recorded, has_moved: false };
    };
    if let (Some(member), false) = (writes.core.member(), recorded.is_empty()) {
        let limit = writes.cache.load_timeout();
        let gone = tokio::time::timeout(limit, member.replication.held_by_all(&recorded)).await;
        if gone != Ok(true) {
            let key = writes.core.key_in_db0(&change.key);
            let _not_stored = writes.core.lock_slot(key.slot()).end_load(&key, &fence);
            // If the slot has moved, the new owner removes the key. If a replica is slow, the
            // client's reply waits for it.
            return AcceptedChange { rows, recorded, has_moved: gone == Ok(false) };
        }
    }
    let (key, now) = (writes.core.key_in_db0(&change.key), writes.core.clock.unix_millis());
    let room = make_room_for_load(&writes.upkeep, now);
    let mut keyspace = writes.core.store.lock(key.slot(), now);
    let is_untouched = keyspace.end_load(&key, &fence) == FillOutcome::Stored;
    if !writes.core.roles.get(key.slot()).owns() {
        return AcceptedChange { rows, recorded, has_moved: true };
    }
    // A value that was loaded meanwhile is as new or newer.
    let is_missing = keyspace.presence(&key) == Presence::Missing;
    let is_stored = is_untouched
        && is_missing
        && rules_to_keep(writes, &key, change, written, keyspace.now())
            .is_some_and(|rules| put(&mut keyspace, &key, change, &mut former, rules.kept_if(room)));
    if is_stored {
        recorded.absorb(&writes.core.replicate(&mut keyspace, &key));
    }
    let mut garbage = std::mem::take(keyspace.garbage());
    drop(keyspace);
    writes.core.reclaimer.take_over(&mut garbage);
    free(writes, former);
    AcceptedChange { rows, recorded, has_moved: false }
}

/// Removes the old value from the cache and the replicas, and makes loads under way void.
fn remove_old_value(
    writes: &Writes,
    change: &OriginWrite,
    written: &Written,
    receiver: Option<&EntryReceiver<'_>>,
) -> CachedState {
    let key = writes.core.key_in_db0(&change.key);
    let mut keyspace = writes.core.lock_slot(key.slot());
    let mut kept = receiver.and_then(EntryReceiver::take);
    let is_untouched = keyspace.end_load(&key, &change.fence) == FillOutcome::Stored;
    // A slot that is being handed over still belongs to this node: the handover waits for the end
    // of this write.
    if !writes.core.roles.get(key.slot()).owns() {
        free(writes, kept);
        return CachedState::Moved;
    }
    if let Some(xid) = written.xid {
        writes.cache.freshness.recent.wrote(key.slot(), key.bytes(), xid, Instant::now());
    }
    keyspace.void_loads(&key);
    let former = match change.after {
        // If the kept entry lacks another writer's commit, `rules_to_keep` refuses it.
        After::Changed { .. } => keyspace.take(&key).or_else(|| kept.take()),
        After::Whole(_) => None,
    };
    free(writes, kept);
    keyspace.discard(&key);
    let recorded = writes.core.replicate(&mut keyspace, &key);
    // Meanwhile a load may have stored a later commit of another writer, and a client may have seen
    // it. Then the written value is not stored.
    let loaded = writes.cache.freshness.recent.seen_by_entry(key.slot(), key.bytes());
    let is_latest = match (&change.base, &loaded) {
        (Some(base), Some(loaded)) => Arc::ptr_eq(base, loaded),
        (base, loaded) => base.is_none() && loaded.is_none(),
    };
    let fence = (is_untouched && is_latest).then(|| keyspace.begin_load(&key));
    CachedState::Owned { recorded, fence, former }
}

/// The rules by which the written value is stored. `None` if it must not be stored: it is not
/// complete, the database does not have it, a later change of the key is known or possible, or the
/// group is no longer write-through.
fn rules_to_keep(
    writes: &Writes,
    key: &Key<'_>,
    change: &OriginWrite,
    written: &Written,
    now: UnixMillis,
) -> Option<fill::Rules> {
    let rules_now = writes.cache.origin.as_ref().and_then(|origin| origin.rules(change.group, key.bytes()));
    // Only loads pass the fences of parts and spellings.
    let rules_now =
        rules_now.filter(|rules| rules.group.write == WriteStrategy::Through && rules.keying().is_none())?;
    let has_feed = rules_now.group.change_feed().is_some();
    if has_feed && written.is_mixed {
        return None;
    }
    let has_seen_all = !has_feed
        || snapshot_with_change(change, written).is_some_and(|snapshot| {
            writes.cache.freshness.recent.admits_written(
                key.slot(),
                key.bytes(),
                &snapshot,
                change.began,
                Instant::now(),
            )
        });
    // In a row that this change has created, the database may have set other fields too.
    let has_other_fields = !change.existed && rules_now.group.as_ == Shape::Hash;
    if !has_seen_all || !is_in_database(change, &rules_now.group, written) || has_other_fields {
        return None;
    }
    let exists = !matches!(change.after, After::Whole(None));
    Some(fill::rules(&writes.cache, &rules_now, exists, change.began.elapsed(), now).until(change.deadline))
}

/// Stores the written value as if it had been loaded. Returns true if it was stored.
fn put(
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    change: &OriginWrite,
    former: &mut Option<OwnedEntry>,
    rules: fill::Rules,
) -> bool {
    match &change.after {
        _ if !rules.keeps() => false,
        After::Whole(value) => {
            let fence = keyspace.begin_load(key);
            fill::store(keyspace, key, value.as_ref(), rules, &fence) == FillOutcome::Stored
        }
        After::Changed { .. } => {
            let Some(former) = former.take() else { return false };
            keyspace.put(key, former);
            fields::apply(keyspace, key, change.change.fields());
            keyspace.mark_filled(key, rules.fill)
        }
    }
}

/// True if the write has changed a row. A `save` that only removes members of a set or a sorted set
/// may report no rows, because Postgres counts only the rows of a statement's last part. In the
/// example in `docs/writes.md`, this is an INSERT after a DELETE.
fn is_in_database(change: &OriginWrite, group: &Group, written: &Written) -> bool {
    let only_removes = match &change.change {
        WriteChange::Save(NewValue::Fields(fields)) => fields.iter().all(|(_, value)| value.is_none()),
        _ => false,
    };
    written.rows > 0 || only_removes && group.as_.has_many_rows()
}

/// The snapshot of an entry with the new value, if it is known.
fn snapshot_with_change(change: &OriginWrite, written: &Written) -> Option<Arc<Snapshot>> {
    match (&change.change, written.xid) {
        (WriteChange::Save(NewValue::Fields(_)), Some(xid)) => {
            Some(Arc::new(Snapshot::clone(change.base.as_deref()?).and(xid)))
        }
        (WriteChange::Save(NewValue::Fields(_)), None) => None,
        _ => written.snapshot.clone(),
    }
}

/// Frees an entry on another thread if it is large.
fn free(writes: &Writes, entry: Option<OwnedEntry>) {
    if let Some(entry) = entry {
        writes.core.reclaimer.take_over(&mut entry.into_garbage());
    }
}
