//! Reports the keys of a change to their owners. Keys that a change names by a part or by a joined
//! row are found first.

use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use forebay_origin::{Affected, AffectedKeys, Feed, FeedChange, Seen, Xid};
use tracing::warn;

use super::{EventHandler, until_done};
use crate::engine::{bulks, number};
use crate::freshness::parts::{self, Listed};
use crate::freshness::sync::SYNC_SINCE;
use crate::guards::Guard;
use crate::pubsub::changes as announce;
use crate::telemetry::commits::AppliedCommit;

/// The most keys or parts in one request.
const KEYS_OF_REQUEST: usize = 256;

/// The first arguments of the requests for one change.
struct Commit {
    xid: String,
    at: String,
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
    pub(super) async fn report_until_visible(&self, change: &FeedChange, earlier: Vec<Xid>) -> AppliedCommit {
        let (Some(visibility), Some(xid)) = (&self.visibility, change.xid) else {
            return self.report(change, change.xid).await;
        };
        let mut seen = visibility.wait_briefly(xid).await;
        if seen == Seen::NotYet {
            warn!(
                "transaction {xid} is committed, but not visible yet; its keys are invalidated now, and once more when it is visible; until then, the database keeps its write-ahead log from this transaction on"
            );
            self.report(change, Some(xid)).await;
            seen = visibility.wait_for(xid).await;
        }
        self.transactions.lock().retain(|(_, other)| *other != xid);
        for other in earlier {
            if visibility.wait_briefly(other).await == Seen::NotYet {
                self.report(change, Some(xid)).await;
                visibility.wait_for(other).await;
            }
        }
        self.report(change, (seen == Seen::Visible).then_some(xid)).await
    }

    async fn report(&self, change: &FeedChange, xid: Option<Xid>) -> AppliedCommit {
        let at = change.committed_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let commit = Commit {
            xid: xid.map_or_else(|| "-".to_owned(), |xid| xid.to_string()),
            at: at.map_or_else(|| "-".to_owned(), |at| at.as_micros().to_string()),
        };
        let mut applied = AppliedCommit::default();
        for Affected { group, keys } in &change.affected {
            let found = self.look_up(keys).await;
            let is_reported = match found.as_ref().unwrap_or(keys) {
                AffectedKeys::These(keys) => {
                    self.report_keys(&commit, keys, &mut applied).await;
                    announce::changed(self.engine.node(), group, keys).await;
                    true
                }
                AffectedKeys::Parts(parts) => {
                    let is_reported = self.report_parts(&commit, parts, &mut applied).await;
                    if is_reported {
                        // Only the cached keys of a part are known.
                        announce::reload(self.engine.node(), group).await;
                    }
                    is_reported
                }
                AffectedKeys::All | AffectedKeys::Rows(..) => !self.has(Guard::WholeGroups),
            };
            if !is_reported {
                applied.whole_groups.push(group.to_string());
            }
        }
        if !applied.whole_groups.is_empty() {
            self.invalidate(applied.whole_groups.clone(), None).await;
        }
        applied
    }

    /// The result of the reverse query, if `keys` need one.
    async fn look_up(&self, keys: &AffectedKeys) -> Option<AffectedKeys> {
        let (AffectedKeys::Rows(lookup, rows), Some(lookups)) = (keys, &self.lookups) else { return None };
        if !self.has(Guard::Lookups) {
            return Some(AffectedKeys::These(Vec::new()));
        }
        let (found, counts) = (lookups.find(lookup, rows).await, &self.engine.node().freshness.counts);
        if found == AffectedKeys::All {
            counts.failed_lookups.fetch_add(1, Relaxed);
        }
        counts.most_joins.fetch_max(lookup.joins(), Relaxed);
        counts.lookups.fetch_add(1, Relaxed);
        Some(found)
    }

    async fn report_keys(&self, commit: &Commit, keys: &[Bytes], applied: &mut AppliedCommit) {
        for some in keys.chunks(KEYS_OF_REQUEST) {
            let mut reply = self.run_until_done(&request(&["FOREBAY.CHANGED", &commit.xid, &commit.at], some)).await;
            applied.add_keys(some, number(&mut reply, b':').unwrap_or_default() as u64);
        }
    }

    /// False if the whole group must be invalidated instead.
    async fn report_parts(&self, commit: &Commit, parts: &[Bytes], applied: &mut AppliedCommit) -> bool {
        for some in parts.chunks(KEYS_OF_REQUEST).filter(|_| self.has(Guard::Parts)) {
            let args = request(&["FOREBAY.PARTS", &commit.xid], some);
            let listing = || async {
                if self.has_older_members() {
                    return Ok(Listed::TooMany);
                }
                bulks(self.run(&args).await?).and_then(parts::read).ok_or_else(|| "a slot is being moved".to_owned())
            };
            let Listed::Keys(keys) = until_done(listing).await else { return false };
            self.report_keys(commit, &keys, applied).await;
        }
        true
    }

    fn has_older_members(&self) -> bool {
        let state = self.engine.node().member().map(|member| member.membership.state().borrow().clone());
        state.is_some_and(|state| state.oldest_member().is_some_and(|member| member.release() < SYNC_SINCE))
    }
}

fn request<'r>(head: &[&'r str], names: &'r [Bytes]) -> Vec<&'r [u8]> {
    head.iter().map(|word| word.as_bytes()).chain(names.iter().map(Bytes::as_ref)).collect()
}
