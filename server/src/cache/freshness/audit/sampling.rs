//! Audits a few recently read entries from time to time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::SLOT_COUNT;
use forebay_origin::{Groups, Rules};
use forebay_store::SlotCursor;
use forebay_tasks::Backoff;
use rand::seq::SliceRandom;
use tracing::info;

use super::{Audit, feed_of};
use crate::cache::Cache;

const KEYS_OF_ROUND: usize = 8;

/// A round chooses its keys among this many.
const CANDIDATES: usize = 128;

/// The most entries that a round visits in one slot, and in all slots.
const VISITS_IN_SLOT: usize = 256;
const VISITS: usize = 32_768;

/// The audit uses the database for at most this long in each interval, on average.
const TIME_PER_INTERVAL: Duration = Duration::from_millis(20);

/// Entries that were read within this many seconds are equally recent.
const RECENT: u64 = 60;

const LONGEST_REST: Duration = Duration::from_secs(600);

/// A group's pause after a failure. It doubles with each failure in a row, because the query may
/// write or be too slow. After a passing failure, such as a lagging feed, the audit is soon back.
struct Rest {
    backoff: Backoff,
    until: Instant,
}

/// A node whose groups have no reads sends no query, so that an idle database stays idle.
pub async fn sample(cache: Arc<Cache>) -> ! {
    let (Some(origin), Some(interval)) = (&cache.origin, cache.core.settings.audit_interval.load()) else {
        std::future::pending().await
    };
    let (mut audit, mut reads, mut resting) = (Audit::new(&cache, origin), 0, HashMap::<String, Rest>::new());
    loop {
        let intervals = std::mem::take(&mut audit.look.took).div_duration_f64(TIME_PER_INTERVAL);
        let due = tokio::time::Instant::now() + interval.mul_f64(intervals.max(1.0));
        if tokio::time::timeout_at(due, origin.await_pause()).await.is_ok() {
            audit.look.close().await;
            tokio::time::sleep_until(due).await;
        }
        let groups = origin.groups();
        if std::mem::replace(&mut reads, groups.usage().reads) == reads
            || cache.core.is_upkeep_paused(cache.core.clock.unix_millis())
        {
            audit.look.close().await;
            continue;
        }
        let now = Instant::now();
        resting.retain(|_, rest| now < rest.until + LONGEST_REST);
        let is_due = |rules: &Rules| {
            feed_of(rules).is_some()
                && rules.unfollowed_ttl.is_none()
                && resting.get(&rules.group.name).is_none_or(|rest| rest.until <= now)
        };
        for key in choose(&cache, &groups, is_due).await {
            if audit.look.took < TIME_PER_INTERVAL {
                // A pause must close the session soon, so it ends a check that waits for the feed.
                tokio::select! {
                    () = origin.await_pause() => break,
                    () = audit.check(&key) => {}
                }
            }
        }
        for (group, audited) in std::mem::take(&mut audit.groups) {
            let last = resting.remove(&group);
            if let Some(error) = audited.error {
                info!(group, error, "the audit cannot compare this group's entries, and tries again later");
                let mut backoff = last.map_or(Backoff::new(interval, LONGEST_REST), |rest| rest.backoff);
                let until = Instant::now() + backoff.advance();
                resting.insert(group, Rest { backoff, until });
            }
        }
    }
}

async fn choose(cache: &Cache, groups: &Groups, is_due: impl Fn(&Rules) -> bool) -> Vec<Bytes> {
    if !groups.rules().chain(groups.learned().map(|(_, rules)| rules)).any(&is_due) {
        return Vec::new();
    }
    let (first, mut candidates, mut visits) = (rand::random_range(0..SLOT_COUNT), Vec::new(), 0);
    for slot in (first..SLOT_COUNT).chain(0..first).filter(|slot| cache.core.roles.get(*slot).serves()) {
        visits += collect(cache, slot, |key| groups.rules_of(key).is_some_and(&is_due), &mut candidates);
        if candidates.len() >= CANDIDATES || visits >= VISITS {
            break;
        }
        tokio::task::consume_budget().await;
    }
    candidates.shuffle(&mut rand::rng());
    candidates.sort_by_key(|(idle, _)| idle / RECENT);
    candidates.into_iter().take(KEYS_OF_ROUND).map(|(_, key)| key).collect()
}

/// Adds loaded keys with their idle seconds, and returns the number of visited entries.
fn collect(cache: &Cache, slot: u16, is_due: impl Fn(&[u8]) -> bool, candidates: &mut Vec<(u64, Bytes)>) -> usize {
    let (mut keyspace, mut keys, mut visits) = (cache.core.lock_slot(slot), Vec::new(), 0);
    keyspace.visit_slot(slot, SlotCursor::default(), &mut |entry| {
        keys.extend((entry.filled_by().is_some() && is_due(entry.key())).then(|| Bytes::copy_from_slice(entry.key())));
        visits += 1;
        visits < VISITS_IN_SLOT
    });
    for key in keys {
        let idle = keyspace.peek(&cache.core.store.key(0, slot, &key)).and_then(|entry| entry.idle_seconds());
        candidates.push((idle.unwrap_or_default(), key));
    }
    visits
}
