//! Accepts a write that the database gets later.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_store::{Expiry, FillOutcome, KEPT, Key};
use smallvec::SmallVec;

use super::{LINGER, owner_since, put_absent};
use crate::error::CommandError;
use crate::journal::record::{Changes, KeyRecord, Version};
use crate::node::Node;
use crate::node::writes::behind::record;
use crate::node::writes::turns::Turn;
use crate::replication::Recorded;
use crate::writes::scratch;
use crate::writes::store::{After, OriginWrite, Settled};

/// Puts a change into the journal, and then into the cache. The function holds the key's turn until
/// it returns, so that writes of one key run one after the other.
///
/// # Errors
/// When the write is refused. The cache is as before.
pub async fn write(node: &Node, change: OriginWrite, _turn: Turn) -> Result<Settled, CommandError> {
    match try_write(node, &change).await {
        Ok(settled) => {
            node.writes.behind.counts.accepted.fetch_add(1, Relaxed);
            Ok(settled)
        }
        Err(error) => {
            node.writes.behind.counts.refused.fetch_add(1, Relaxed);
            let key = key_of(node, &change);
            let _as_before = node.store.lock(key.slot(), node.clock.unix_millis()).end_load(&key, &change.fence);
            Err(error)
        }
    }
}

async fn try_write(node: &Node, change: &OriginWrite) -> Result<Settled, CommandError> {
    let behind = &node.writes.behind;
    let key = key_of(node, change);
    if let Some(origin) = &node.origin
        && let Some(error) = origin.refusal_of_all_fields(change.group, &change.key, &change.change).await
    {
        return Err(CommandError::from(format!("ORIGINERR {error}").replace(['\r', '\n'], " ")));
    }
    let refused = |reason: &str| {
        CommandError::from(format!("ORIGINBEHIND the write is refused, because it cannot be saved: {reason}"))
    };
    let journal = behind.journal().map_err(|error| refused(&error.to_string()))?;
    // The store will soon have a record, so reads must look for records from now on.
    behind.is_used.store(true, Relaxed);
    let known = record(&mut node.store.lock(key.slot(), node.clock.unix_millis()), &key);
    let next = next_record(node, known.as_ref(), change);
    let weight = next.weight(&change.key);
    let room = behind.schedule.lock().check_room(&change.key, weight);
    room.map_err(|reason| CommandError::from(format!("ORIGINBEHIND the write is refused: {reason}")))?;
    let (version, encoded) = (next.version(), next.encode());
    journal.append(change.key.clone(), version, encoded.clone()).await.map_err(|reason| refused(&reason))?;

    let mut keyspace = node.store.lock(key.slot(), node.clock.unix_millis());
    if !node.roles.get(key.slot()).owns() {
        // The client gets an error, so the journal must not replay this write.
        drop(keyspace);
        journal.confirm(change.key.clone(), version).await;
        // An earlier write of the key may still be pending. In the journal, the refused write has
        // replaced its record. The journal needs the record until the database has the earlier
        // write, so append it again.
        if let Some(known @ KeyRecord::Pending { .. }) = known {
            let _kept_by_other_nodes = journal.append(change.key.clone(), known.version(), known.encode()).await;
        }
        return Err(CommandError::text("CLUSTERDOWN the key's slot has moved to another node; nothing was changed"));
    }
    let is_untouched = keyspace.end_load(&key, &change.fence) == FillOutcome::Stored;
    keyspace.void_loads(&key);
    match (&next, is_untouched) {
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
    keyspace.set_string_shared(&kept, &encoded, Expiry::None);
    let rows = u64::from(change.existed);
    let mut settled = Settled { rows, recorded: Recorded::default(), revocations: SmallVec::new(), has_moved: false };
    if let Some(member) = node.member() {
        settled.recorded = member.replication.record_entry(&mut keyspace, &key);
        settled.recorded.absorb(&member.replication.record_entry(&mut keyspace, &kept));
        settled.revocations.extend(member.hot.grants.under_way(key.slot(), key.db(), key.bytes()));
    }
    behind.schedule.lock().add(change.key.clone(), weight, Instant::now() + LINGER);
    drop(keyspace);
    behind.due.notify_one();
    Ok(settled)
}

/// The next record of a key whose present record is `known`, with all changes that are still to be
/// written.
fn next_record(node: &Node, known: Option<&KeyRecord>, change: &OriginWrite) -> KeyRecord {
    let epoch = owner_since(node, forebay_cluster::slot_of(&change.key));
    let least = Version { epoch, sequence: node.clock.unix_millis() as u64 * 1000 };
    let version = match known {
        Some(known) if known.version() >= least => {
            Version { sequence: known.version().sequence + 1, ..known.version() }
        }
        _ => least,
    };
    let before = match known {
        Some(KeyRecord::Pending { changes, .. }) => changes.clone(),
        Some(KeyRecord::Done { .. }) | None => Changes::default(),
    };
    let entry = match &change.after {
        After::Whole(value) => value.as_ref().map(|value| scratch::encode(value, change.deadline)),
        After::Changed { former } => scratch::with_fields(former, change.change.fields()),
    };
    KeyRecord::Pending { version, changes: before.and(change.change.clone()), entry }
}

/// The key in Redis database 0. Groups apply to no other one.
fn key_of<'c>(node: &Node, change: &'c OriginWrite) -> Key<'c> {
    node.store.key(0, forebay_cluster::slot_of(&change.key), &change.key)
}
