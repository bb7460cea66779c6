//! Accepts a write that the database gets later.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use forebay_journal::record::{Changes, KeyRecord, Version};
use forebay_journal::sources::Sources;
use forebay_store::{Expiry, FillOutcome, KEPT, Keyspace};

use super::state::record;
use super::{LINGER_TIME, owner_since, put_absent, replay};
use crate::base::error::CommandError;
use crate::keyspace::upkeep::reserve;
use crate::writes::store::{AcceptedChange, After, OriginWrite};
use crate::writes::turns::Turn;
use crate::writes::{Writes, scratch};

const HAS_MOVED: &str = "CLUSTERDOWN the key's slot has moved to another node; nothing was changed";

/// Puts a change into the journal, and then into the cache. The function holds the key's turn until
/// it returns, so that writes of one key run one after the other.
///
/// # Errors
/// When the write is refused. The cache is as before.
pub async fn write(writes: &Writes, change: OriginWrite, _turn: Turn) -> Result<AcceptedChange, CommandError> {
    match try_write(writes, &change).await {
        Ok(settled) => {
            writes.behind.counts.accepted.fetch_add(1, Relaxed);
            Ok(settled)
        }
        Err(error) => {
            writes.behind.counts.refused.fetch_add(1, Relaxed);
            let key = writes.core.key_in_db0(&change.key);
            let _as_before = writes.core.lock_slot(key.slot()).end_load(&key, &change.fence);
            Err(error)
        }
    }
}

async fn try_write(writes: &Writes, change: &OriginWrite) -> Result<AcceptedChange, CommandError> {
    let behind = &writes.behind;
    let key = writes.core.key_in_db0(&change.key);
    if let Some(origin) = &writes.cache.origin
        && let Some(error) = origin.refusal_of_all_fields(change.group, &change.key, &change.change).await
    {
        return Err(CommandError::from(format!("ORIGINERR {error}").replace(['\r', '\n'], " ")));
    }
    let refused = |reason: &str| {
        CommandError::from(format!("ORIGINBEHIND the write is refused, because it cannot be saved: {reason}"))
    };
    let journal = behind.journal().map_err(|error| refused(&error.to_string()))?;
    if journal.hangs() {
        return Err(refused("the disk hangs"));
    }
    // The store will soon have a record, so reads must look for records from now on.
    behind.is_used.store(true, Relaxed);
    let is_unclaimed = behind.unclaimed.lock().get(key.slot()).is_some();
    if is_unclaimed {
        replay::take_from_own_journal(writes, &change.key).await;
    }
    let (mut known, mut since) = {
        let mut keyspace = writes.core.lock_slot(key.slot());
        if !writes.core.roles.get(key.slot()).owns() {
            return Err(CommandError::text(HAS_MOVED));
        }
        (record(&mut keyspace, &key), owner_since(writes, key.slot()))
    };
    let mut next = next_record(writes, since, known.as_ref(), is_unclaimed.then(Version::default), change);
    let room =
        behind.schedule.lock().check_room(&change.key, next.weight(&change.key), reserve::is_short(&writes.upkeep));
    room.map_err(|reason| CommandError::from(format!("ORIGINBEHIND the write is refused: {reason}")))?;
    let mut encoded = next.encode();
    journal.append(change.key.clone(), next.version(), encoded.clone()).await.map_err(|reason| refused(&reason))?;

    // Claims and offers of journals don't hold the key's turn. If one has come in between, the
    // write needs a new record, or it would drop their fields, or lose to their version.
    let mut appended = Ok(());
    loop {
        known = {
            let mut keyspace = writes.core.lock_slot(key.slot());
            if !writes.core.roles.get(key.slot()).owns() {
                break;
            }
            // The sources must also name a flush that has ended meanwhile.
            let matters =
                |it: &KeyRecord| matches!(it, KeyRecord::Pending { .. }) || replay::keeps_sources(writes, key.slot());
            let present = record(&mut keyspace, &key).filter(matters);
            let is_covered = present.as_ref().is_none_or(|it| Some(it) == known.as_ref() || *it == next);
            since = owner_since(writes, key.slot());
            if is_covered && next.version().epoch >= since {
                // After a failure, the journal still has the first attempt, which only a flush removes.
                let settled = store(writes, keyspace, change, &next, &encoded);
                appended.map_err(|reason| {
                    format!("UNSURE the journal has failed, but may still have the write: {reason}")
                })?;
                return Ok(settled);
            }
            present
        };
        next = next_record(writes, since, known.as_ref(), Some(next.version()), change);
        encoded = next.encode();
        appended = journal.append(change.key.clone(), next.version(), encoded.clone()).await;
    }
    // The client gets an error, so the journal must not replay this write.
    journal.confirm(change.key.clone(), next.version()).await;
    // An earlier write of the key may still be pending. In the journal, the refused write has
    // replaced its record. The journal needs the record until the database has the earlier
    // write, so append it again.
    if let Some(known @ KeyRecord::Pending { .. }) = known {
        let _kept_by_other_nodes = journal.append(change.key.clone(), known.version(), known.encode()).await;
    }
    Err(CommandError::text(HAS_MOVED))
}

/// Puts a record that the journal has into the cache and the replicas, and plans its flush.
fn store(
    writes: &Writes,
    mut keyspace: Keyspace<'_>,
    change: &OriginWrite,
    next: &KeyRecord,
    encoded: &Bytes,
) -> AcceptedChange {
    let (behind, key) = (&writes.behind, writes.core.key_in_db0(&change.key));
    let is_untouched = keyspace.end_load(&key, &change.fence) == FillOutcome::Stored;
    keyspace.void_loads(&key);
    match (next, is_untouched) {
        (KeyRecord::Pending { entry: Some(entry), .. }, true) => {
            let put = keyspace.install(&key, entry);
            debug_assert!(put.is_ok(), "the store can decode an entry that it has encoded");
        }
        (KeyRecord::Pending { entry: None, .. }, true) => put_absent(&mut keyspace, &key),
        // Meanwhile, the key was invalidated, or removed by FLUSHDB or FLUSHALL. The next read
        // restores it from the record.
        _ => keyspace.discard(&key),
    }
    let kept = key.in_database(KEPT);
    keyspace.set_string_shared(&kept, encoded, Expiry::None);
    let mut recorded = writes.core.replicate(&mut keyspace, &key);
    recorded.absorb(&writes.core.replicate(&mut keyspace, &kept));
    behind.schedule.lock().add(change.key.clone(), next.weight(&change.key), Instant::now() + LINGER_TIME);
    drop(keyspace);
    behind.due.notify_one();
    AcceptedChange { rows: u64::from(change.existed), recorded, has_moved: false }
}

/// The next record of a key whose present record is `known`, with all changes that are still to be
/// written. `attempt` is a further version to replace, and is set if offers may have arrived. `since`
/// is the epoch of this node's takeover.
fn next_record(
    writes: &Writes,
    since: u64,
    known: Option<&KeyRecord>,
    attempt: Option<Version>,
    change: &OriginWrite,
) -> KeyRecord {
    let slot = forebay_cluster::slot_of(&change.key);
    let last = known.map(KeyRecord::version).max(attempt).unwrap_or_default();
    // Claims and new clusters replace the epoch, so the sequence must rise even if this owner's
    // clock is behind the former one's.
    let version = Version {
        epoch: since.max(last.epoch),
        sequence: (writes.core.clock.unix_millis() as u64 * 1000).max(last.sequence + 1),
    };
    let before = match known {
        Some(KeyRecord::Pending { changes, .. }) => changes.clone(),
        Some(KeyRecord::Done { .. }) | None => Changes::default(),
    };
    let entry = match &change.after {
        After::Whole(value) => value.as_ref().map(|value| scratch::encode(value, change.deadline)),
        After::Changed { former } => scratch::with_fields(former, change.change.fields()),
    };
    let changes = before.and(change.change.clone());
    // The command has run on a value without the changes that have arrived since.
    let entry = if attempt.is_some() { replay::entry_after(entry, &changes) } else { entry };
    let sources = if replay::keeps_sources(writes, slot) {
        known.map(Sources::of).unwrap_or_default().and_write(version, change.change.clone()).compact()
    } else {
        Sources::default()
    };
    KeyRecord::Pending { version, changes, entry, sources }
}
