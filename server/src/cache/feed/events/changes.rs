//! Reports the keys of a change to their owners. Keys that a change names by a part or by a joined
//! row are found first.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_feed::{Affected, AffectedKeys, FeedChange, Seen};
use forebay_origin::{Feed, Lookup, Xid};
use forebay_resp::{bulks, take_number};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tracing::warn;

use super::{EventHandler, until_done};
use crate::base::guards::Guard;
use crate::base::telemetry::commits::AppliedCommit;
use crate::cache::freshness::parts;
use crate::cache::freshness::parts::Listed;
use crate::redis::pubsub::changes as announce;

/// The most keys or parts in one request.
const KEYS_OF_REQUEST: usize = 256;

/// A learned query is dropped if its reverse query fails after this long, because barriers wait for it.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// The argument for a transaction or a time that is not known.
const UNKNOWN: &str = "-";

/// The first arguments of the requests for one change, and their results.
pub(super) struct Commit {
    xid: String,
    at: String,
    applied: Mutex<AppliedCommit>,
}

impl Commit {
    /// The arguments of a request that stands for this many changes, including this one.
    pub(super) fn shared_by(&self, changes: u64) -> Commit {
        let xid = if changes == 1 { &self.xid } else { UNKNOWN };
        Commit { xid: xid.to_owned(), at: self.at.clone(), applied: Mutex::default() }
    }

    /// The reported keys that had an entry.
    pub(super) fn removed(&self) -> u64 {
        self.applied.lock().removed
    }
}

impl EventHandler {
    /// Notes a change in the order of the feed. If it needs a reverse query, returns the earlier
    /// transactions that may not be visible yet.
    pub(super) fn begin_change(&self, feed: Feed, change: &FeedChange) -> Vec<Xid> {
        let mut under_way = self.transactions.lock();
        let has_rows = change.affected.iter().any(|affected| matches!(affected.keys, AffectedKeys::Rows(..)));
        let earlier = if has_rows { under_way.iter().map(|(_, xid)| *xid).collect() } else { Vec::new() };
        under_way.extend(change.xid.map(|xid| (feed, xid)));
        earlier
    }

    /// Reports a change when new snapshots see its transaction. If it were reported earlier, the
    /// next load would still read the old row, and would have to be repeated. The transaction can
    /// stay invisible for long, for example while a synchronous replica of the database is stalled.
    /// So after two seconds, the change is reported, and once more when it is visible. The first
    /// report removes the outdated entry. Until the transaction is visible, a load can read the old
    /// row once more. The second report removes that value if the owner has stored it.
    ///
    /// If the database has undone the transaction, the change is reported without its id, because
    /// no load would ever see it.
    ///
    /// Reverse queries also wait for the `earlier` transactions. A read replica shows commits in
    /// the order of the log, so a load there may have followed a link that the primary does not
    /// show yet.
    pub(super) async fn report_until_visible(
        &self,
        change: &FeedChange,
        earlier: Vec<Xid>,
        place: OwnedSemaphorePermit,
    ) -> AppliedCommit {
        let (Some(visibility), Some(xid)) = (&self.visibility, change.xid) else {
            return self.report(change, change.xid, Some(place)).await;
        };
        let mut seen = visibility.wait_briefly(xid).await;
        if seen == Seen::NotYet {
            warn!(
                "transaction {xid} is committed, but not visible yet; its keys are invalidated now, and once more when it is visible; until then, the database keeps its write-ahead log from this transaction on"
            );
            self.report(change, Some(xid), None).await;
            seen = visibility.wait_for(xid).await;
        }
        self.transactions.lock().retain(|(_, other)| *other != xid);
        for other in earlier.into_iter().filter(|other| !visibility.has_seen(*other)) {
            if visibility.wait_briefly(other).await == Seen::NotYet {
                self.report(change, Some(xid), None).await;
                visibility.wait_for(other).await;
            }
        }
        self.report(change, (seen == Seen::Visible).then_some(xid), Some(place)).await
    }

    async fn report(
        &self,
        change: &FeedChange,
        xid: Option<Xid>,
        place: Option<OwnedSemaphorePermit>,
    ) -> AppliedCommit {
        let at = change.committed_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let commit = Commit {
            xid: xid.map_or_else(|| UNKNOWN.to_owned(), |xid| xid.to_string()),
            at: at.map_or_else(|| UNKNOWN.to_owned(), |at| at.as_micros().to_string()),
            applied: Mutex::default(),
        };
        let mut rest = Vec::new();
        // A group can be removed meanwhile, so its kind is looked up only once.
        let of_queries = Vec::from_iter(change.affected.iter().map(|affected| self.parts_of_query(affected)));
        // An ORM has dozens of queries for each table, so they share their requests. That fails if
        // together they have too many keys.
        let shared = Vec::from_iter(of_queries.iter().flatten().copied().flatten().cloned());
        let is_shared = self.report_parts(&commit, &shared).await;
        for (affected, parts) in change.affected.iter().zip(of_queries) {
            if is_shared && parts.is_some() {
                continue;
            }
            if !self.report_named(&commit, &affected.group, &affected.keys).await {
                rest.push(self.report_rest(&commit, affected));
            }
        }
        drop(place);
        join_all(rest).await;
        commit.applied.into_inner()
    }

    fn parts_of_query<'a>(&self, affected: &'a Affected) -> Option<&'a [Bytes]> {
        let AffectedKeys::Parts(parts) = &affected.keys else { return None };
        (!self.driver.cache.kind_of_group(&affected.group)?.is_declared()).then_some(parts)
    }

    /// False if the keys need a reverse query, or the whole group must be invalidated.
    async fn report_named(&self, commit: &Commit, group: &str, keys: &AffectedKeys) -> bool {
        match keys {
            AffectedKeys::These(keys) => {
                self.report_keys(commit, keys).await;
                announce::changed(&self.driver.cache.pubsub, group, keys).await;
            }
            AffectedKeys::Parts(parts) => {
                if !self.report_parts(commit, parts).await {
                    return false;
                }
                // Only the cached keys of a part are known.
                self.announce_reload(group).await;
            }
            AffectedKeys::All | AffectedKeys::Rows(..) => return false,
        }
        true
    }

    async fn report_rest(&self, commit: &Commit, Affected { group, keys, table }: &Affected) {
        if let AffectedKeys::Rows(lookup, rows) = keys {
            if !self.has(Guard::Lookups) || self.is_unused(group, commit).await {
                return;
            }
            let found = self.look_up(lookup, rows).await;
            let _place = self.reports.acquire().await;
            if self.report_named(commit, group, &found).await {
                return;
            }
        }
        if !self.has(Guard::WholeGroups) {
            return;
        }
        commit.applied.lock().whole_groups.push(group.to_string());
        self.record_cause(group, table.as_ref());
        if !self.empty_group_index(group, commit).await {
            self.invalidate(vec![group.to_string()], None).await;
        }
    }

    async fn look_up(&self, lookup: &Arc<Lookup>, rows: &[Bytes]) -> AffectedKeys {
        let (is_untrusted, began) = (lookup.naming.kind.is_untrusted(), Instant::now());
        let lookups = if is_untrusted { &self.lookups_of_queries } else { &self.lookups };
        let (counts, Some(lookups)) = (&self.driver.cache.freshness.counts, lookups) else {
            return AffectedKeys::All;
        };
        let (found, took) = lookups.find(lookup, rows, &counts.reverse_queries).await;
        if is_untrusted {
            self.driver.cache.count_reverse_query(&lookup.naming.group, took);
        }
        if found == AffectedKeys::All {
            counts.failed_lookups.fetch_add(1, Relaxed);
            if is_untrusted && began.elapsed() >= SLOW_LOOKUP && !lookups.was_hindered(lookup) {
                self.driver.cache.drop_slow_query(&lookup.naming.group);
            }
        }
        counts.most_joins.fetch_max(lookup.joins, Relaxed);
        counts.lookups.fetch_add(1, Relaxed);
        found
    }

    pub(super) async fn report_keys(&self, commit: &Commit, keys: &[Bytes]) {
        for some in keys.chunks(KEYS_OF_REQUEST) {
            let head = ["FOREBAY.CHANGED", &commit.xid, &commit.at];
            let mut reply = self.deliver(|| self.run_for_served(&head, some)).await;
            commit.applied.lock().add_keys(some, take_number(&mut reply, b':').unwrap_or_default() as u64);
        }
    }

    /// False if the whole group must be invalidated instead.
    async fn report_parts(&self, commit: &Commit, parts: &[Bytes]) -> bool {
        for some in parts.chunks(KEYS_OF_REQUEST).filter(|_| self.has(Guard::Parts)) {
            let Listed::Keys(keys) = until_done(|| self.list(commit, some)).await else { return false };
            self.report_keys(commit, &keys).await;
        }
        true
    }

    /// Asks all nodes for the keys of these parts.
    pub(super) async fn list(&self, commit: &Commit, parts: &[Bytes]) -> Result<Listed, String> {
        let answers = self.run(&request(&["FOREBAY.PARTS", &commit.xid], parts)).await?;
        let (listed, uncovered) = bulks(answers).and_then(parts::read).ok_or("an answer is malformed")?;
        if !uncovered.is_empty() {
            let state = Box::pin(self.confirmed_state()).await?;
            if !uncovered.iter().all(|slot| state.slot(*slot).is_lost()) {
                return Err("a slot is being moved".to_owned());
            }
        }
        Ok(listed)
    }
}

pub(super) fn request<'r>(head: &[&'r str], names: &'r [Bytes]) -> Vec<&'r [u8]> {
    head.iter().map(|word| word.as_bytes()).chain(names.iter().map(Bytes::as_ref)).collect()
}
