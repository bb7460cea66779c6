//! The served groups, as one immutable value that is replaced as a whole while loads are under way.
//!
//! **Invariant.** *A group's id stands for one definition (name, key, query and shape) for the
//! lifetime of the origin.*
//!
//! 1. A group with a new definition gets an id that was never used before. If only other settings
//!    of a group change, it keeps its id.
//! 2. An invalidated group gets a new id as well ([`crate::Origin::invalidate_groups`]).
//! 3. So a caller that keeps the id during a load can ask [`crate::Origin::rules`] if the loaded
//!    value still belongs to the key's group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::key_types::{KeyKind, KeyTypes};
use crate::group::dispatch::{Dispatch, GroupMatch};
use crate::group::usage::{GroupUsage, UsageCounts};
use crate::group::{Feed, Group, GroupConfig, GroupId, WriteStrategy};
use crate::learned::digest::{QueryDigest, is_query_key};
use crate::load::request::LoadRequest;
use crate::load::shared::GroupLoad;
use crate::rule::keying::{Derived, Keying};
use crate::status::GroupStatus;
use crate::targets::AllowedTargets;
use crate::write::batch::GroupWrites;

/// All groups at one moment. Its lists have only the declared groups, unless their names say otherwise.
#[derive(Debug, Default)]
pub struct Groups {
    version: u64,
    dispatch: Dispatch,
    /// The learned groups come last.
    served: Vec<Arc<Served>>,
    /// The number of declared groups.
    declared: usize,
    by_digest: HashMap<QueryDigest, usize>,
    by_id: HashMap<GroupId, usize>,
    by_name: HashMap<String, usize>,
    has_write_behind: bool,
    tables_without_feed: Vec<String>,
    /// For each feed, the place of the first group that uses it.
    feed_users: [Option<usize>; 3],
    /// For each feed, true if it covers a learned group.
    covers_queries: [bool; 3],
}

/// A group, and a number that marks the entries that it has loaded.
#[derive(Debug, Clone)]
pub struct Rules {
    pub group: Arc<Group>,
    /// The mark of the group's entries: the sum of [`GroupConfig::fingerprint`] and the number of
    /// times that the group was invalidated. An entry with another mark is outdated.
    pub definition: u16,
    /// The longest lifetime of new entries, while no feed reports the group's changes.
    pub unfollowed_ttl: Option<Duration>,
    /// The group's `stale_if_error`, or else the node's. `None` if old values are never served.
    pub stale_if_error: Option<Duration>,
    /// True if the group is unfollowed, and caches nothing, so that `FOREBAY.SYNC` holds for it.
    pub is_suspended: bool,
    /// The rules of `invalidated_by` that the cluster has agreed on, if the group needs any.
    pub derived: Option<Arc<Derived>>,
}

/// The groups whose changes no feed reports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unfollowed {
    pub groups: BTreeSet<String>,
    /// See [`Rules::is_suspended`].
    pub suspended: BTreeSet<String>,
}

/// One group with its loads, its writes and its queues.
#[derive(Debug)]
pub(crate) struct Served {
    pub(crate) id: GroupId,
    /// The id that the group had before its first invalidation.
    pub(crate) first_id: GroupId,
    /// See [`GroupConfig::fingerprint`].
    pub(crate) fingerprint: u16,
    pub(crate) rules: Rules,
    pub(crate) load: Arc<GroupLoad>,
    /// `None` if it has no statement for writes.
    pub(crate) writes: Option<Arc<GroupWrites>>,
    pub(crate) queue: Arc<Queue>,
    /// For loads that only the primary may answer. The same as `queue` if the database has no read
    /// replicas.
    pub(crate) primary_queue: Arc<Queue>,
}

/// The sender to a group's [`Batcher`](crate::load::batch::Batcher), the task that turns loads into
/// queries. The task ends when the queue is closed.
#[derive(Debug)]
pub(crate) struct Queue(Mutex<Option<mpsc::Sender<Vec<LoadRequest>>>>);

impl Queue {
    pub(crate) fn new(sender: mpsc::Sender<Vec<LoadRequest>>) -> Self {
        Queue(Mutex::new(Some(sender)))
    }

    /// Sends loads to the batcher. If the batcher has ended, the message is dropped, and its loads
    /// end with [`crate::LoadError::Closed`]. The queue is never full, because its capacity is the
    /// limit on waiting loads.
    pub(crate) fn send(&self, message: Vec<LoadRequest>) {
        // A refused message is dropped after the lock is released, because that answers its loads.
        let _refused = match &*self.0.lock() {
            Some(sender) => sender.try_send(message).map_err(mpsc::error::TrySendError::into_inner),
            None => Err(message),
        };
    }

    pub(crate) fn close(&self) {
        self.0.lock().take();
    }
}

impl Rules {
    /// For a learned group: true while its feed reports all its changes. Only then does it answer.
    pub fn is_covered(&self) -> bool {
        self.derived.is_some()
    }

    /// `None` if changes name each key of the group by its whole name.
    pub fn keying(&self) -> Option<&Keying> {
        self.derived.as_ref().map(|derived| &derived.keying).filter(|keying| !keying.is_plain())
    }

    /// True if the group's values change as time passes, and it has no `ttl` for that.
    pub fn lacks_ttl(&self) -> bool {
        self.group.ttl.is_none() && self.derived.as_ref().is_some_and(|derived| derived.keying.reads_clock)
    }

    /// The lifetime of a new entry with a value. `None`: until it is evicted or invalidated.
    pub fn ttl(&self) -> Option<Duration> {
        self.group.ttl.into_iter().chain(self.unfollowed_ttl).min()
    }

    /// How long the cache remembers that a key has no row. `None`: not at all.
    pub fn absent_ttl(&self) -> Option<Duration> {
        self.group.absent_ttl.map(|ttl| self.unfollowed_ttl.map_or(ttl, |longest| ttl.min(longest)))
    }
}

impl Served {
    pub(crate) fn name(&self) -> &str {
        &self.rules.group.name
    }

    fn claims_all_keys(&self) -> bool {
        self.rules.group.write != WriteStrategy::None
    }

    pub(crate) fn key_types(&self) -> Option<Arc<KeyTypes>> {
        if self.claims_all_keys() { Some(Arc::default()) } else { self.load.key_types.load_full() }
    }

    /// The same loads, writes and queues, under another id and with other rules.
    pub(crate) fn with(&self, id: GroupId, rules: Rules) -> Served {
        let (load, writes) = (Arc::clone(&self.load), self.writes.clone());
        let (queue, primary_queue) = (Arc::clone(&self.queue), Arc::clone(&self.primary_queue));
        Served { id, first_id: self.first_id, fingerprint: self.fingerprint, rules, load, writes, queue, primary_queue }
    }

    pub(crate) fn queue_for(&self, allowed: AllowedTargets) -> &Queue {
        // Without a feed, no fence shows how far a read replica is behind.
        let needs_primary = self.rules.unfollowed_ttl.is_some() && self.rules.stale_if_error.is_none();
        if needs_primary || allowed == AllowedTargets::Primary { &self.primary_queue } else { &self.queue }
    }

    /// Ends the batchers after the loads that were already sent.
    pub(crate) fn close(&self) {
        self.queue.close();
        self.primary_queue.close();
    }
}

impl Groups {
    /// The groups that take the place of these.
    pub(crate) fn replaced_by(&self, version: u64, served: Vec<Arc<Served>>) -> Groups {
        let declared = served.partition_point(|served| served.rules.group.kind.is_declared());
        let digest = |place: usize| Some((QueryDigest::of_key(served[place].rules.group.key.prefix())?, place));
        let covers_queries =
            |feed| served[declared..].iter().any(|it| it.rules.is_covered() && it.rules.group.feed == Some(feed));
        let patterns = served[..declared].iter().map(|served| (served.id, &served.rules.group.key));
        let user_of = |feed| served.iter().position(|served| served.rules.group.change_feed() == Some(feed));
        let groups = || served.iter().map(|served| &*served.rules.group);
        let without_feed = groups().filter(|group| group.kind.is_of_table() && group.change_feed().is_none());
        Groups {
            version,
            declared,
            by_digest: (declared..served.len()).filter_map(digest).collect(),
            covers_queries: [Feed::Wal, Feed::Notify, Feed::Kafka].map(covers_queries),
            by_name: groups().enumerate().map(|(place, group)| (group.name.clone(), place)).collect(),
            has_write_behind: groups().any(|group| group.write == WriteStrategy::Behind),
            tables_without_feed: without_feed.map(|group| group.name.clone()).collect(),
            feed_users: [Feed::Wal, Feed::Notify, Feed::Kafka].map(user_of),
            dispatch: self.dispatch.replaced_by(patterns),
            by_id: served.iter().enumerate().map(|(place, served)| (served.id, place)).collect(),
            served,
        }
    }

    /// The version of the groups that the cluster's nodes share. 0 for the groups that the origin
    /// was started with.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Finds the group of `key` without an allocation. For a key without a group, this takes a few
    /// nanoseconds.
    #[inline]
    pub fn matches<'k>(&self, key: &'k [u8]) -> Option<GroupMatch<'k>> {
        if is_query_key(key) {
            return self.learned_of(key).map(|served| GroupMatch::without_captures(served.id, key));
        }
        self.dispatch.find(key)
    }

    /// The rules of the learned query that has this key.
    pub fn query_of(&self, key: &[u8]) -> Option<&Rules> {
        self.learned_of(key).map(|served| &served.rules)
    }

    fn learned_of(&self, key: &[u8]) -> Option<&Arc<Served>> {
        Some(&self.served[*self.by_digest.get(&QueryDigest::of_key(key)?)?])
    }

    /// The rules of the group of `key`.
    pub fn rules_of(&self, key: &[u8]) -> Option<&Rules> {
        let id = self.matches(key)?.group;
        self.served(id).map(|served| &served.rules)
    }

    /// The rules of the group of `key`, and the key's kind.
    pub fn classify(&self, key: &[u8]) -> Option<(&Rules, KeyKind)> {
        let found = self.matches(key)?;
        let served = self.served(found.group)?;
        let kind = match &*served.load.key_types.load() {
            _ if served.claims_all_keys() => KeyKind::Row,
            None => KeyKind::Unknown,
            Some(types) if types.admit(key, &found.captures) => KeyKind::Row,
            Some(_) => KeyKind::Own,
        };
        Some((&served.rules, kind))
    }

    /// True if the key is [its application's own](KeyKind::Own), and no load can find a row for it.
    pub fn has_no_row(&self, key: &[u8]) -> bool {
        let may_find =
            |found: GroupMatch<'_>| Some(self.served(found.group)?.key_types()?.may_find_row(key, &found.captures));
        self.matches(key).and_then(may_find) == Some(false)
    }

    /// All groups in their order, each with the types of its rows' keys, if they are known.
    pub fn with_key_types(&self) -> impl Iterator<Item = (&Group, Option<Arc<KeyTypes>>)> {
        self.declared().map(|served| (&*served.rules.group, served.key_types()))
    }

    /// The sum of the counters of all groups.
    pub fn usage(&self) -> UsageCounts {
        let mut sum = UsageCounts::default();
        for served in &self.served {
            sum += served.load.counters.usage.read();
        }
        sum
    }

    /// The counters of the group with this name.
    pub fn usage_of(&self, name: &str) -> Option<&GroupUsage> {
        self.named(name).map(|served| &served.load.counters.usage)
    }

    /// The rules of the group with this name, if nodes keep its [group index](crate::group_index).
    pub fn with_group_index(&self, name: &[u8]) -> Option<&Rules> {
        self.rules_named(str::from_utf8(name).ok()?).filter(|rules| rules.keying().is_some_and(|it| it.has_group_index))
    }

    /// The rules of the group with this name.
    pub fn rules_named(&self, name: &str) -> Option<&Rules> {
        self.named(name).map(|served| &served.rules)
    }

    /// The names of the groups of `--tables` that no feed can follow.
    pub fn tables_without_feed(&self) -> &[String] {
        &self.tables_without_feed
    }

    /// All groups in their order.
    pub fn iter(&self) -> impl Iterator<Item = &Group> {
        self.declared().map(|served| &*served.rules.group)
    }

    /// The declared groups, and then the learned ones.
    pub fn with_learned(&self) -> impl Iterator<Item = &Group> {
        self.served.iter().map(|served| &*served.rules.group)
    }

    /// The learned groups, each with its digest.
    pub fn learned(&self) -> impl Iterator<Item = (QueryDigest, &Rules)> {
        self.by_digest.iter().map(|(digest, place)| (*digest, &self.served[*place].rules))
    }

    /// The digest of the learned query whose group has this name.
    pub fn digest_of(&self, name: &str) -> Option<QueryDigest> {
        QueryDigest::of_key(self.named(name)?.rules.group.key.prefix())
    }

    /// The current counters of the group with this name.
    pub fn status_of(&self, name: &str) -> Option<GroupStatus> {
        self.named(name).map(|served| served.load.status())
    }

    /// True if this feed covers a learned group.
    pub fn covers_queries(&self, feed: Feed) -> bool {
        self.covers_queries[feed as usize]
    }

    /// The first group whose changes this feed reports, declared or learned.
    pub fn user_of(&self, feed: Feed) -> Option<&Group> {
        self.feed_users[feed as usize].map(|place| &*self.served[place].rules.group)
    }

    /// As [`Self::user_of`], but ignores learned queries without rules, because nodes do not answer them.
    pub fn answered_user_of(&self, feed: Feed) -> Option<&Group> {
        self.user_of(feed).filter(|first| !first.kind.needs_coverage() || self.covers_queries(feed))
    }

    /// The rules of all groups in their order.
    pub fn rules(&self) -> impl Iterator<Item = &Rules> {
        self.declared().map(|served| &served.rules)
    }

    /// The names of the groups whose changes no feed reports, although they name tables.
    pub fn unfollowed(&self) -> impl Iterator<Item = &str> {
        self.served.iter().filter(|served| served.rules.unfollowed_ttl.is_some()).map(|served| served.name())
    }

    /// All groups in their order, each with its current counters.
    pub fn with_status(&self) -> impl Iterator<Item = (&Group, GroupStatus)> {
        self.declared().map(|served| (&*served.rules.group, served.load.status()))
    }

    pub fn len(&self) -> usize {
        self.declared
    }

    /// True if there is no group, not even a learned one.
    pub fn is_empty(&self) -> bool {
        self.served.is_empty()
    }

    /// True if any group has `write = "behind"`.
    pub fn has_write_behind(&self) -> bool {
        self.has_write_behind
    }

    fn declared(&self) -> impl Iterator<Item = &Arc<Served>> {
        self.served[..self.declared].iter()
    }

    pub(crate) fn all(&self) -> &[Arc<Served>] {
        &self.served
    }

    #[inline]
    pub(crate) fn served(&self, id: GroupId) -> Option<&Arc<Served>> {
        self.by_id.get(&id).map(|place| &self.served[*place])
    }

    /// The group that had `id` when it was the group of `key`, even if it was invalidated since.
    pub(crate) fn successor(&self, id: GroupId, key: &[u8]) -> Option<&Arc<Served>> {
        self.served(id).or_else(|| self.served(self.matches(key)?.group).filter(|served| served.first_id <= id))
    }

    /// The current group with the same name and definition. Its plan, queues and id can be kept.
    pub(crate) fn unchanged(&self, group: &GroupConfig) -> Option<&Arc<Served>> {
        self.named(&group.name).filter(|served| served.rules.group.is_defined_as(group))
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Arc<Served>> {
        self.by_name.get(name).map(|place| &self.served[*place])
    }
}
