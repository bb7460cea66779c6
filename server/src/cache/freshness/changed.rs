//! Applies a change that was committed in the database: the owner of the changed key removes the
//! key's entry.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use forebay_origin::{Origin, Xid};
use forebay_store::{Key, Keyspace, Presence};

use crate::base::guards::Guard;
use crate::cache::Cache;

/// A reported change, without its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportedChange {
    /// The transaction, if it is known.
    pub xid: Option<Xid>,
    /// When it was committed, by the database's clock, in microseconds of Unix time.
    pub committed_at: Option<i64>,
}

/// Removes the key's entry, unless the entry's own load has already seen the change. If the change
/// has no transaction id, the entry is always removed. Called under the lock of the key's shard.
/// Returns true if an entry was removed.
///
/// Values that a client has written are removed too, because the database has the true value of a
/// group's keys.
pub fn apply(cache: &Cache, keyspace: &mut Keyspace<'_>, key: &Key<'_>, change: ReportedChange) -> bool {
    let freshness = &cache.freshness;
    freshness.counts.changed.fetch_add(1, Relaxed);
    if let Some(committed_at) = change.committed_at {
        freshness.delays.add(u64::try_from(unix_micros() - committed_at).unwrap_or_default());
    }
    let now = Instant::now();
    let (survives, loads_are_void) = match change.xid {
        Some(xid) => (freshness.recent.changed(key.slot(), key.bytes(), xid, now), false),
        None => {
            freshness.recent.changed_by_unknown(key.slot(), now);
            (false, true)
        }
    };
    let is_there = keyspace.presence(key) != Presence::Missing || keyspace.filled_by(key).is_some();
    // A part or a group index can also list the application's own keys.
    let is_row = |origin: &Arc<Origin>| cache.groups.rules_of_row(&origin.groups(), key.bytes()).is_some();
    if is_there && keyspace.filled_by(key).is_none() && !cache.origin.as_ref().is_some_and(is_row) {
        return false;
    }
    if (survives || !cache.core.guards.has(Guard::Drop)) && is_there {
        freshness.counts.survived.fetch_add(1, Relaxed);
        return false;
    }
    freshness.refreshes.changed(cache.origin.as_deref(), keyspace, key, now);
    if loads_are_void {
        // Unlike `discard`, `remove` also makes the loads of the key that are under way invalid.
        keyspace.remove(key);
    }
    if is_there {
        cache.unfinished.offer_entry(key.bytes(), &mut || keyspace.discard_value(key));
        keyspace.discard(key);
        if let Some(member) = cache.core.member() {
            member.replication.record_eviction(key.slot(), key.db(), key.bytes());
        }
        freshness.counts.dropped.fetch_add(1, Relaxed);
        if let Some(origin) = &cache.origin {
            origin.count_usage(key.bytes(), |usage| &usage.invalidated_keys, 1);
        }
    } else {
        // A tracking client may have read the key before, even if the key has no entry here now.
        keyspace.announce(key);
        if let Some(member) = cache.core.member() {
            member.replication.record_missing(key);
        }
    }
    is_there
}

fn unix_micros() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
