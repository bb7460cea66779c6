//! The health and the counters of a feed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use forebay_origin::{Diagnostic, TableName};
use forebay_rows::gathered::{Affected, AffectedKeys};
use parking_lot::Mutex;

use super::change::FeedPosition;

/// The reason why a paused feed reports no changes.
pub const PAUSED: &str = "it is paused until `forebay feed resume`";

/// The reason why a feed reports no changes of the groups in [`FeedStatus::aside`].
pub const ASIDE: &str = "it has stepped aside for a migration";

/// The state of a feed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FeedState {
    /// The feed does not report changes yet, or no group uses it.
    #[default]
    Starting,
    /// The feed reports changes as they are committed.
    Following,
    /// The feed has failed and tries again, for example because it lost its connection.
    Retrying,
    /// An operator has paused the feed.
    Paused,
    /// The feed was closed.
    Closed,
}

impl FeedState {
    /// The name in metrics and INFO.
    pub fn as_str(self) -> &'static str {
        match self {
            FeedState::Starting => "starting",
            FeedState::Following => "following",
            FeedState::Retrying => "retrying",
            FeedState::Paused => "paused",
            FeedState::Closed => "closed",
        }
    }
}

/// A feed's health and counters at one moment.
#[derive(Debug, Clone, Default)]
pub struct FeedStatus {
    /// The current state.
    pub state: FeedState,
    /// Problems that stop the feed, exclude groups from it, or make it invalidate more keys than
    /// necessary. Each has a hint.
    pub diagnostics: Vec<Diagnostic>,
    /// True until the feed `wal` has read the log that was there when its stream started.
    pub is_catching_up: bool,
    /// The groups whose changes the feed cannot report. `diagnostics` has the reasons.
    pub excluded: Vec<String>,
    /// Those of them whose own query, rules or tables are the reason.
    pub broken: Vec<String>,
    /// The groups and learned queries whose tables the feed has left to a migration.
    pub aside: BTreeSet<String>,
    /// The learned queries that the feed cannot follow. They are not in `excluded`.
    pub refused_queries: Vec<RefusedQuery>,
    /// For each group, the derived rules that remove every key: the table and the sentence.
    pub wide_rules: Arc<BTreeMap<String, Vec<(TableName, String)>>>,
    /// For each learned query, its rules in words. The cluster's state has them only for declared groups.
    pub query_rules: Arc<BTreeMap<String, Vec<String>>>,
    /// The time that the feed has spent on deriving rules and looking up tables.
    pub catalog_read_time: Duration,
    /// The error of the current interruption. Empty while the feed reports changes.
    pub last_error: String,
    /// The latest error and its time. It stays after the feed has recovered.
    pub last_failure: Option<(Instant, String)>,
    /// The position up to which all events are applied.
    pub confirmed: FeedPosition,
    /// The position up to which the feed has read.
    pub read: FeedPosition,
    /// The size of the unconfirmed write-ahead log at the last check. Always 0 for `notify` and
    /// `kafka`.
    pub lag_bytes: u64,
    /// The size of the write-ahead log that the database keeps for the feed, at the last check.
    /// Always 0 for `notify` and `kafka`.
    pub retained_bytes: u64,
    /// The number of unread messages at Kafka's brokers, at the last response. It is an estimate
    /// for partitions that cannot be read. Always 0 for `wal` and `notify`.
    pub lag_messages: u64,
    /// How long the oldest unconfirmed change has waited. Always 0 for `notify`.
    pub unconfirmed_for: Duration,
    /// The delay of the last reported change: from its commit, by the database's clock, to its
    /// report, by this node's clock.
    pub delay: Duration,
    /// The time at which the feed reported the latest change.
    pub last_change: Option<Instant>,
    /// Counters since the start.
    pub counts: FeedCounts,
}

/// A learned query that a feed cannot follow.
#[derive(Debug, Clone)]
pub struct RefusedQuery {
    pub group: String,
    pub reason: String,
    /// The inputs with which the feed could follow it.
    pub inputs: Option<forebay_origin::SessionInputs>,
}

impl FeedStatus {
    pub(crate) fn fail(&mut self, error: String) {
        self.last_failure = Some((Instant::now(), error.clone()));
        (self.state, self.last_error) = (FeedState::Retrying, error);
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters of a feed since its start.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct FeedCounts { $($(#[$doc])* pub $name: u64,)* }

        #[derive(Debug, Default)]
        pub(crate) struct Counters { $(pub(crate) $name: AtomicU64,)* }

        impl Counters {
            pub(crate) fn read(&self) -> FeedCounts {
                FeedCounts { $($name: self.$name.load(Relaxed),)* }
            }
        }
    };
}

counters! {
    /// The microseconds of the feed's checks and barriers.
    query_us,
    /// Reported transactions. The feeds `notify` and `kafka` count a transaction several times if
    /// they report it in several events.
    transactions,
    /// Rows that were read.
    rows,
    /// Reported keys.
    keys,
    /// How often changes or unreadable messages invalidated all keys of a group at once. `gaps` are
    /// not counted here.
    whole_groups,
    /// How often all keys of a group were invalidated because a row lacked the values of its key.
    untold_keys,
    /// How often a row had no key in a group because a column was NULL. An update can count twice:
    /// for the old row and for the new one.
    null_keys,
    /// Changes of tables that are in no group's `invalidated_by`.
    unmapped,
    /// Messages that could not be read. Each invalidates all keys of all groups with this feed.
    unreadable,
    /// How often the feed has reported that changes may have been missed.
    gaps,
    /// How often the feed has stopped and tried again, for example because it lost its connection.
    interruptions,
    /// Barriers that the feed has sent. Each has cost the database a query or two.
    barriers,
}

/// The feed's status and counters. Its task writes them.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) counters: Counters,
    status: Mutex<FeedStatus>,
    /// The reason why the feed may be following a former primary.
    doubt: Mutex<Option<String>>,
}

impl Health {
    pub(crate) fn update(&self, change: impl FnOnce(&mut FeedStatus)) {
        change(&mut self.status.lock());
    }

    /// Counts the keys of an event.
    pub(crate) fn count(&self, affected: &[Affected]) {
        if !affected.is_empty() {
            self.update(|status| status.last_change = Some(Instant::now()));
        }
        for affected in affected {
            match &affected.keys {
                AffectedKeys::All => count(&self.counters.whole_groups),
                AffectedKeys::These(keys) => add(&self.counters.keys, keys.len() as u64),
                AffectedKeys::Parts(_) | AffectedKeys::Rows(..) => {}
            }
        }
    }

    /// The error of the feed, while it tries again or is paused.
    pub(crate) fn failure(&self) -> Option<String> {
        let status = self.status.lock();
        matches!(status.state, FeedState::Retrying | FeedState::Paused).then(|| status.last_error.clone())
    }

    pub(crate) fn set_doubt(&self, doubt: Option<String>) {
        let former = std::mem::replace(&mut *self.doubt.lock(), doubt.clone());
        let mut status = self.status.lock();
        if let Some(reason) = doubt.filter(|it| former.as_ref() != Some(it) && status.state == FeedState::Following) {
            tracing::warn!(reason, "the change feed may be missing changes");
            status.last_failure = Some((Instant::now(), reason));
        }
    }

    /// The groups whose changes the feed cannot report, and its first error.
    pub(crate) fn exclusion(&self) -> Option<(Vec<String>, String)> {
        let status = self.status.lock();
        let first = status.excluded.first()?;
        if status.aside.contains(first) {
            return Some((status.excluded.clone(), ASIDE.to_owned()));
        }
        // Otherwise the group's entries are only advice.
        let culprit = status.broken.contains(first).then_some(first.as_str());
        let diagnostic = status.diagnostics.iter().find(|it| it.group() == culprit).or(status.diagnostics.first());
        Some((status.excluded.clone(), diagnostic.map(|diagnostic| diagnostic.problem.clone()).unwrap_or_default()))
    }

    pub(crate) fn status(&self) -> FeedStatus {
        let status = FeedStatus { counts: self.counters.read(), ..self.status.lock().clone() };
        match self.doubt.lock().clone().filter(|_| status.state == FeedState::Following) {
            Some(last_error) => FeedStatus { state: FeedState::Retrying, last_error, ..status },
            None => status,
        }
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    add(counter, 1);
}

pub(crate) fn add(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Relaxed);
}
