//! The latest commits that this node has applied as the feed leader.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_origin::{JsonText, QueryDigest};
use forebay_store::UnixMillis;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A few screens of commits.
pub const KEPT_COMMITS: usize = 100;

/// The keys that are kept of a commit, as examples.
const NAMED_KEYS: usize = 12;

/// The examples from one batch of a group's keys, so that the next groups have room for theirs.
const NAMED_KEYS_OF_BATCH: usize = 3;

/// The tables and the groups that are kept of a commit. A gap can concern thousands.
const MAX_NAMES: usize = 16;

#[derive(Default)]
pub struct CommitLog {
    newest_first: Mutex<VecDeque<AppliedCommit>>,
    count: AtomicU64,
    longest_delay: AtomicU64,
}

/// A commit, a part of a large one, or a gap in the feed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedCommit {
    pub at_ms: UnixMillis,
    pub transaction: Option<u64>,
    pub tables: Vec<String>,
    /// Examples of the changed keys that had an entry.
    pub keys: Vec<JsonText>,
    pub changed: u64,
    /// The changed keys that had an entry.
    pub removed: u64,
    pub whole_groups: Vec<String>,
    /// The digests of the learned queries that have lost all results. `None` for one that has left since.
    pub whole_queries: Vec<Option<QueryDigest>>,
    /// From the commit until no node served the old values. If the feed lacks the commit's time,
    /// the delay begins when the change arrives.
    pub delay_us: u64,
    /// The reason for a gap.
    pub gap: Option<String>,
}

impl CommitLog {
    pub fn add(&self, mut commit: AppliedCommit) {
        if commit.gap.is_none() {
            self.longest_delay.fetch_max(commit.delay_us, Relaxed);
            self.count.fetch_add(1, Relaxed);
        }
        for names in [&mut commit.tables, &mut commit.whole_groups] {
            names.truncate(MAX_NAMES);
            names.shrink_to(MAX_NAMES);
        }
        let mut commits = self.newest_first.lock();
        commits.truncate(KEPT_COMMITS - 1);
        commits.push_front(commit);
    }

    pub fn newest(&self) -> Vec<AppliedCommit> {
        self.newest_first.lock().iter().cloned().collect()
    }

    /// The number of commits since the start.
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// The longest delay since the previous call, in microseconds.
    pub fn take_longest_delay(&self) -> u64 {
        self.longest_delay.swap(0, Relaxed)
    }
}

impl AppliedCommit {
    /// Names examples only if all keys had an entry, because owners report only their number. A key
    /// that no client has read may be a secret, such as a session token.
    pub fn add_keys(&mut self, keys: &[Bytes], removed: u64) {
        let were_cached = removed >= keys.len() as u64;
        let room = if were_cached { NAMED_KEYS_OF_BATCH.min(NAMED_KEYS - self.keys.len()) } else { 0 };
        self.keys.extend(
            keys.iter().filter(|key| !forebay_origin::is_query_key(key)).take(room).map(|key| JsonText::key(key)),
        );
        self.changed += keys.len() as u64;
        self.removed += removed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_names_keys_of_each_group_up_to_a_limit() {
        for (groups, keys_of_group, named) in [(4, 1, 4), (2, 50, 6), (20, 50, 12)] {
            let (mut commit, keys) = (AppliedCommit::default(), vec![Bytes::from_static(b"key"); keys_of_group]);
            for _ in 0..groups {
                commit.add_keys(&keys, keys_of_group as u64);
            }
            assert_eq!((commit.keys.len(), commit.changed as usize), (named, groups * keys_of_group));
        }
    }
}
