//! Invalidates a small group by its *group index*, the [part](crate::cache::freshness::parts) with all
//! its keys. A new generation would need an entry in the Raft log, and a search through the keys of
//! all groups.
//!
//! **Invariant.** *A change counts as applied only by a pass that has begun after its commit was visible.*
//! Changes that wait together share the next pass. That pass names no transaction, so it refuses all
//! loads that have begun before it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::group_index;
use parking_lot::Mutex;

use super::changes::Commit;
use super::{EventHandler, until_done};
use crate::cache::freshness::parts::Listed;
use crate::redis::pubsub::changes as announce;

/// How long a group counts as filled after a node has listed keys, or has not answered.
const FILLED_FOR: Duration = Duration::from_secs(10);

/// A reverse query needs only the owners of its keys, so it does not wait longer for the other nodes.
const LONGEST_WAIT: Duration = Duration::from_millis(250);

/// A pass gathers changes for at most this many turns of the thread, so that a steady stream of
/// commits cannot hold it back.
const GATHERING_TURNS: usize = 32;

/// Idle groups are forgotten at this number, because groups come and go.
const MAX_GROUPS: usize = 2 * forebay_origin::MAX_GROUPS;

/// The passes over each group's group index.
#[derive(Default)]
pub(super) struct GroupIndexPasses(Mutex<HashMap<Arc<str>, Arc<Passes>>>);

#[derive(Default)]
struct Passes {
    /// The number of the latest change.
    requested: AtomicU64,
    /// The caller that holds this lock makes the next pass.
    last: tokio::sync::Mutex<LastPass>,
}

#[derive(Default)]
struct LastPass {
    /// No key lacks the changes up to this number.
    covers: u64,
    /// The changes up to this number have found too many keys.
    refuses: u64,
    found_keys_at: Option<Instant>,
}

impl GroupIndexPasses {
    /// The passes of a group, and the number of a new change.
    fn request(&self, group: &Arc<str>) -> (Arc<Passes>, u64) {
        let mut all = self.0.lock();
        if all.len() >= MAX_GROUPS {
            all.retain(|_, passes| Arc::strong_count(passes) > 1);
        }
        let passes = all.entry(Arc::clone(group)).or_default();
        (Arc::clone(passes), passes.requested.fetch_add(1, SeqCst) + 1)
    }
}

impl Passes {
    /// Lets the changes that have already arrived join the next pass, and returns the latest number.
    async fn gather(&self) -> u64 {
        for _ in 0..GATHERING_TURNS / 2 {
            let before = self.requested.load(SeqCst);
            // One turn for the feed's reader, and one for the handlers of its events.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            if self.requested.load(SeqCst) == before {
                break;
            }
        }
        self.requested.load(SeqCst)
    }
}

impl EventHandler {
    /// Removes all keys of a group. False if the group needs a new generation instead.
    pub(super) async fn empty_group_index(&self, group: &Arc<str>, commit: &Commit) -> bool {
        if !self.has_group_index(group) {
            return false;
        }
        let (passes, number) = self.group_indexes.request(group);
        let mut last = passes.last.lock().await;
        if last.covers.max(last.refuses) < number {
            let (latest, part) = (passes.gather().await, [Bytes::from(group_index(group))]);
            let commit = commit.shared_by(latest - last.covers);
            let Listed::Keys(keys) = until_done(|| self.list(&commit, &part)).await else {
                last.refuses = latest;
                return false;
            };
            self.report_keys(&commit, &keys).await;
            self.driver.cache.groups.dropped.fetch_add(commit.removed(), SeqCst);
            self.record_invalidation(&[group.to_string()].into());
            self.announce_reload(group).await;
            last.covers = latest;
        }
        last.covers >= number
    }

    /// True if no node has a key of the group, and no client waits for the names of changed keys. The
    /// group index's fence then keeps out the loads that lack the change.
    pub(super) async fn is_unused(&self, group: &Arc<str>, commit: &Commit) -> bool {
        let (cache, part) = (&self.driver.cache, [Bytes::from(group_index(group))]);
        if cache.freshness.parts.has_keys_in(&part[0])
            || !self.has_group_index(group)
            || cache.is_declared(group) && announce::is_awaited(&cache.pubsub, group)
        {
            return false;
        }
        let (passes, number) = self.group_indexes.request(group);
        let mut last = passes.last.lock().await;
        if last.covers < number && last.found_keys_at.is_none_or(|at| at.elapsed() > FILLED_FOR) {
            let latest = passes.requested.load(SeqCst);
            let commit = commit.shared_by(latest - last.covers);
            match tokio::time::timeout(LONGEST_WAIT, self.list(&commit, &part)).await {
                Ok(Ok(Listed::Keys(keys))) if keys.is_empty() => last.covers = latest,
                _ => last.found_keys_at = Some(Instant::now()),
            }
        }
        last.covers >= number
    }

    fn has_group_index(&self, group: &str) -> bool {
        let cache = &self.driver.cache;
        cache.origin.as_ref().is_some_and(|origin| origin.groups().with_group_index(group.as_bytes()).is_some())
    }
}
