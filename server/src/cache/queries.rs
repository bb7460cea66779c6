//! Learns the queries that clients send to a Postgres port, or by `FOREBAY.QUERY`.
//!
//! 1. The owner of a key counts the requests for queries that it cannot answer ([`demand`]). A query is
//!    worth caching if its keys repeat.
//! 2. Each node reports these queries to the feed leader, with the use of the learned ones ([`report`]).
//! 3. The feed leader decides which queries come and go ([`registry`]), and lets the cluster agree on
//!    them ([`learner`], [`agreed`]). Every node then has a group for each.
//! 4. The feed derives the group's rules. From then on, the owners answer the query.
//!
//! **Invariant.** *A node loads or answers a learned query only while the cluster has its rules.* The feed
//! announces them only for a query whose changes it follows completely. So no refused text is run, and
//! `FOREBAY.SYNC` need not wait for any other query.

pub mod agreed;
mod demand;
mod facts;
pub(super) mod learner;
pub mod ports;
mod registry;
pub mod report;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_origin::{Groups, QueryDigest, Rules};
use parking_lot::Mutex;
use tokio::time::Interval;

use super::Cache;
pub use demand::{Bypass, Offer};

pub const OFF: &str = "the node runs without --queries";

const EAGER_PAUSE: Duration = Duration::from_millis(3);

/// The learned queries' state at one node, besides their groups.
#[derive(Default)]
pub struct LearnedQueries {
    demand: Mutex<demand::Demand>,
    /// `None` unless this node is the feed leader.
    registry: Mutex<Option<registry::QueryRegistry>>,
    facts: facts::LastFacts,
    /// The ports that have asked this node for facts. The feed leader also has those of the other nodes.
    pub ports: Mutex<ports::KnownPorts>,
    /// True after `DEBUG LEARN-AT-FIRST-SIGHT`: the node learns without a pause, and its ports wait
    /// for that.
    pub is_eager: AtomicBool,
    /// True if the cluster has learned queries, and this node runs without `--queries`.
    are_lacking: AtomicBool,
}

impl LearnedQueries {
    /// Waits for the next round of a task that learns.
    async fn pause(&self, ticks: &mut Interval) {
        if self.is_eager.load(Relaxed) {
            tokio::time::sleep(EAGER_PAUSE).await;
        } else {
            ticks.tick().await;
        }
    }

    /// True if other nodes may answer queries that this node does not know.
    pub fn are_lacking(&self) -> bool {
        self.are_lacking.load(Relaxed)
    }
}

impl Cache {
    /// True with `--queries` or `--postgres-port`.
    pub fn learns_queries(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.config().queries.is_some())
    }

    /// True with `--queries`.
    #[inline]
    pub fn opens_queries(&self) -> bool {
        self.origin.as_ref().and_then(|origin| origin.config().queries.as_ref()).is_some_and(|queries| queries.is_open)
    }

    /// True if this node answers the query that has this key.
    #[inline]
    pub fn answers_query(&self, key: &[u8]) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.with_groups(|groups| self.answers_by(groups, key)))
    }

    fn answers_by(&self, groups: &Groups, key: &[u8]) -> bool {
        groups.query_of(key).is_some_and(|rules| self.is_answered(rules))
    }

    /// The clients can do without the cache, so a feed that lags needs no entries with short
    /// lifetimes.
    fn is_answered(&self, rules: &Rules) -> bool {
        rules.is_covered() && !rules.group.feed.is_some_and(|feed| self.freshness.watermarks.has_lapsed(feed))
    }

    /// Notes a request for a query that this node does not answer.
    pub fn bypass(&self, key: &[u8], offer: Option<Offer<'_>>) -> Bypass {
        let (Some(origin), Some(digest)) =
            (self.origin.as_ref().filter(|_| self.learns_queries()), QueryDigest::of_key(key))
        else {
            return Bypass::for_long(OFF);
        };
        match (origin.groups().query_of(key), offer) {
            (Some(_), _) => Bypass::once("the change feed does not follow it at the moment"),
            (None, None) => Bypass::once("it is no longer cached: send its text"),
            (None, Some(offer)) => self.queries.demand.lock().note(digest, key, offer, Instant::now()),
        }
    }

    /// Drops a learned query whose reverse query has delayed the feed.
    pub(super) fn drop_slow_query(&self, group: &str) {
        if let Some((digest, registry)) = self.digest_of(group).zip(self.queries.registry.lock().as_mut()) {
            let reason = "finding its keys after a change takes too long: an index may help";
            registry.refuse(digest, reason, Instant::now());
        }
    }

    pub(super) fn count_reverse_query(&self, group: &str, took: Duration) {
        if let Some((digest, registry)) = self.digest_of(group).zip(self.queries.registry.lock().as_mut()) {
            let usage = registry::Usage { reverse_us: took.as_micros() as u64, ..registry::Usage::default() };
            registry.add_usage(digest, &usage, Instant::now());
        }
    }

    fn digest_of(&self, group: &str) -> Option<QueryDigest> {
        QueryDigest::of_key(self.origin.as_ref()?.groups().rules_named(group)?.group.key.prefix())
    }
}
