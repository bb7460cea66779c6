//! Applies the events of change feeds on all nodes that they concern. This runs on the feed leader.

mod changes;
mod group_indexes;
mod lost_slots;
mod record;

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::MemberStatus;
use forebay_cluster::membership::Membership;
use forebay_cluster::state::{Applied, Fact, StateChange, Subject};
use forebay_feed::{Barrier, Checkpoint, FeedEvent, FeedPosition, Gap, Lookups, Visibility};
use forebay_origin::is_reserved_name;
use forebay_origin::{DerivedGroups, Feed, Unfollowed, Xid};
use forebay_tasks::Backoff;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tracing::{info, warn};

use super::server;
use crate::base::guards::Guard;
use crate::cache::groups::feed_facts::ServerChange;
use crate::cache::groups::{derived, unfollowed};
use crate::cache::{CacheDriver, groups};
use crate::redis::pubsub::changes as announce;

/// Pause after the first failure to report a change. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The limit on concurrent reports of the results of reverse queries.
const MAX_REPORTS: usize = 512;

/// Reports changes to the owners of keys, and invalidations of groups to the cluster.
pub(crate) struct EventHandler {
    pub(super) driver: CacheDriver,
    /// Checks whether transactions are visible on the primary. `None` unless the origin is
    /// Postgres.
    visibility: Option<Visibility>,
    /// Runs the reverse queries. `None` unless the origin is Postgres.
    lookups: Option<Lookups>,
    lookups_of_queries: Option<Lookups>,
    reports: Semaphore,
    group_indexes: group_indexes::GroupIndexPasses,
    confirmed: lost_slots::Confirmed,
    /// The transactions of the events under way, until they are visible.
    transactions: Mutex<Vec<(Feed, Xid)>>,
    /// For each feed, the rules that a node without a cluster uses. One task at a time agrees on
    /// rules.
    rules: tokio::sync::Mutex<[DerivedGroups; 3]>,
    invalidating: tokio::sync::Mutex<()>,
    to_invalidate: Mutex<PendingUpdate>,
    /// The feeds' checkpoints, for a node without a cluster. They are lost with the process, and so
    /// are its loaded values.
    checkpoints: Mutex<[Option<Checkpoint>; 3]>,
    /// The latest epoch that all members are known to have reached.
    reached: AtomicU64,
    /// For each feed, true from a panic until its groups are declared unfollowed.
    pub(super) has_failed: [AtomicBool; 3],
    pub(super) failure: Notify,
}

/// The acknowledgement that the feed gets when an event and all earlier ones are applied.
pub(super) enum Handled {
    /// The position to confirm, if the event has one.
    UpTo(Option<FeedPosition>),
    Barrier(Barrier),
    Mark(Instant),
}

/// Groups to be invalidated together. While the cluster agrees on one batch, the next one gathers.
#[derive(Default)]
struct PendingUpdate {
    groups: BTreeSet<String>,
    checkpoints: Vec<(Feed, Checkpoint)>,
    /// The new set of groups whose changes no feed reports.
    unfollowed: Option<Unfollowed>,
    /// The new server of the feeds.
    server: Option<ServerChange>,
    /// New rules of feeds.
    derived: Vec<(Feed, Arc<DerivedGroups>)>,
    /// Shared with the callers that have added to this batch.
    is_applied: Arc<AtomicBool>,
}

impl EventHandler {
    pub(super) fn new(driver: &CacheDriver) -> EventHandler {
        EventHandler {
            driver: driver.clone(),
            visibility: driver.cache.origin.as_deref().and_then(Visibility::of),
            lookups: driver.cache.origin.as_deref().and_then(Lookups::of),
            lookups_of_queries: driver.cache.origin.as_deref().and_then(Lookups::of_queries),
            reports: Semaphore::new(MAX_REPORTS),
            group_indexes: Default::default(),
            confirmed: Default::default(),
            transactions: Default::default(),
            rules: Default::default(),
            invalidating: Default::default(),
            to_invalidate: Default::default(),
            checkpoints: Default::default(),
            reached: AtomicU64::new(0),
            has_failed: Default::default(),
            failure: Notify::new(),
        }
    }

    /// Announces this node as the feed leader, unless the cluster's state names it. Call it
    /// regularly, because an announcement can fail, and that of a former leader can arrive late.
    pub(super) async fn claim(&self) {
        let Some(member) = self.driver.cache.core.member() else { return };
        let number = *member.membership.number().borrow();
        let state = member.state();
        let is_up = number.and_then(|number| state.member(number)).is_some_and(|it| it.status == MemberStatus::Up);
        if is_up
            && state.feed_leader() != number
            && let Err(error) = member.membership.propose(StateChange::SetFeedLeader { number }).await
        {
            warn!("the feed leader cannot be announced to the other nodes: {error}");
        }
    }

    /// The last checkpoint of a feed.
    pub(super) fn checkpoint(&self, feed: Feed) -> Option<Checkpoint> {
        match self.driver.cache.core.member() {
            Some(member) => {
                member.state().facts().about(Subject::Checkpoint, feed.as_str()).and_then(Checkpoint::from_text)
            }
            None => self.checkpoints.lock()[feed as usize].clone(),
        }
    }

    /// Notes that a feed's task has failed, and has dropped its events under way.
    pub(super) fn note_failure(&self, feed: Feed) {
        self.transactions.lock().retain(|(other, _)| *other != feed);
        self.has_failed[feed as usize].store(true, Relaxed);
        self.failure.notify_one();
    }

    /// Applies an event on all nodes that it concerns. It gives up its `place` among the events
    /// under way when only work is left that it can share with later ones.
    pub(super) fn handle(
        self: &Arc<Self>,
        feed: Feed,
        event: FeedEvent,
        place: OwnedSemaphorePermit,
    ) -> impl Future<Output = Handled> + use<> {
        let handler = Arc::clone(self);
        if let (FeedEvent::Gap(Gap { after: None, .. }), Some(visibility)) = (&event, &self.visibility) {
            visibility.begin_anew();
        }
        let earlier = if let FeedEvent::Change(change) = &event { self.begin_change(feed, change) } else { Vec::new() };
        async move {
            match event {
                FeedEvent::Change(change) => {
                    forebay_tasks::fail_point("feed-event");
                    let arrived = Instant::now();
                    let meter = &handler.driver.cache.freshness.meter;
                    let delay = change.committed_at.and_then(|at| at.elapsed().ok()).unwrap_or_default();
                    meter.offer(&change, arrived.checked_sub(delay).unwrap_or(arrived));
                    let applied = handler.report_until_visible(&change, earlier, place).await;
                    meter.note_delay(&change, delay, applied.removed > 0);
                    handler.record(&change, applied, arrived);
                    Handled::UpTo(change.position)
                }
                FeedEvent::StoreCheckpoint(checkpoint) => {
                    handler.invalidate(Vec::new(), Some((feed, checkpoint))).await;
                    Handled::UpTo(None)
                }
                FeedEvent::Mark(at) => {
                    handler.await_present_epoch().await;
                    Handled::Mark(at)
                }
                FeedEvent::Barrier(barrier) => {
                    handler.await_present_epoch().await;
                    handler.driver.cache.freshness.counts.barriers.fetch_add(1, Relaxed);
                    Handled::Barrier(barrier)
                }
                FeedEvent::Gap(Gap { groups, reason, checkpoint, position, is_expected, .. }) => {
                    let feed_name = feed.as_str();
                    if !is_expected {
                        warn!(
                            feed = feed_name,
                            ?groups,
                            "changes may have been missed, so all entries of these groups are invalidated: {reason}"
                        );
                    } else if groups.iter().any(|group| handler.driver.cache.is_declared(group)) {
                        info!(
                            feed = feed_name,
                            ?groups,
                            "entries that these groups have loaded so far are invalidated: {reason}"
                        );
                    }
                    if !handler.has(Guard::Gaps) {
                        return Handled::UpTo(position);
                    }
                    handler
                        .invalidate(
                            groups.iter().map(|group| group.to_string()).collect(),
                            checkpoint.map(|checkpoint| (feed, checkpoint)),
                        )
                        .await;
                    handler.record_gap(&groups, reason);
                    Handled::UpTo(position)
                }
            }
        }
    }

    /// Makes all nodes use the latest rules of a feed.
    pub(super) async fn agree_on_rules(&self, feed: Feed, latest: watch::Receiver<Arc<DerivedGroups>>) -> Handled {
        let mut own = self.rules.lock().await;
        let after = derived::fitting(Arc::clone(&latest.borrow()));
        let before = match self.driver.cache.core.member() {
            Some(member) => derived::read(derived::agreed(&member.membership.state().borrow(), feed)),
            None => own[feed as usize].clone(),
        };
        if before != *after {
            self.apply_with(&|batch| {
                batch.groups.extend(derived::rekeyed(&self.driver.cache, &before, &after));
                batch.derived.push((feed, Arc::clone(&after)));
            })
            .await;
            own[feed as usize] = Arc::unwrap_or_clone(after);
        }
        Handled::UpTo(None)
    }

    /// Announces the groups whose changes no feed reports, and invalidates the groups `newly_unfollowed`.
    pub(super) async fn announce_unfollowed(&self, unfollowed: Unfollowed, newly_unfollowed: Vec<String>) {
        self.apply_with(&|batch| {
            batch.groups.extend(newly_unfollowed.iter().cloned());
            batch.unfollowed = Some(unfollowed.clone());
        })
        .await;
    }

    /// Closes the connections that wait for the next change.
    pub(super) fn close_idle_connections(&self) {
        self.visibility.iter().for_each(Visibility::close_idle);
        self.lookups.iter().chain(&self.lookups_of_queries).for_each(Lookups::close_idle);
    }

    /// Announces the feeds' server. Each batch does so if it has changed.
    pub(super) async fn announce_server(&self) {
        self.apply_with(&|_| {}).await;
    }

    /// Invalidates all loaded entries of these groups. Returns when no node serves them any more.
    async fn invalidate(&self, groups: Vec<String>, checkpoint: Option<(Feed, Checkpoint)>) {
        self.apply_with(&|batch| {
            batch.groups.extend(groups.iter().cloned());
            batch.checkpoints.extend(checkpoint.clone());
        })
        .await;
    }

    /// Adds to the next batch, and applies it unless another caller does. If the other caller's
    /// task fails meanwhile, the addition is repeated.
    async fn apply_with(&self, add: &(dyn Fn(&mut PendingUpdate) + Sync)) {
        let is_applied = {
            let mut waiting = self.to_invalidate.lock();
            add(&mut waiting);
            Arc::clone(&waiting.is_applied)
        };
        let _turn = self.invalidating.lock().await;
        if is_applied.load(Relaxed) {
            return;
        }
        // The other groups of the same change join the batch meanwhile.
        tokio::task::yield_now().await;
        let next = if Arc::ptr_eq(&self.to_invalidate.lock().is_applied, &is_applied) {
            std::mem::take(&mut *self.to_invalidate.lock())
        } else {
            // A batch of its own keeps the addition ahead of later checkpoints.
            let mut repeated = PendingUpdate::default();
            add(&mut repeated);
            repeated
        };
        let is_applied = Arc::clone(&next.is_applied);
        Box::pin(self.apply(next)).await;
        is_applied.store(true, Relaxed);
    }

    async fn apply(&self, mut next: PendingUpdate) {
        if let Some((server, origin)) = server::change(&self.driver.cache).zip(self.driver.cache.origin.as_ref()) {
            // The other groups get a gap from their feed.
            next.groups.extend(origin.groups().unfollowed().filter(|_| server.former.is_some()).map(str::to_owned));
            next.server = Some(server);
        }
        if let Some(groups) = self.driver.cache.served_groups() {
            // A removed query's name is never reused, so it needs no counter in the cluster's state.
            next.groups.retain(|name| !is_reserved_name(name) || groups.rules_named(name).is_some());
        }
        let invalidated = next.groups.clone();
        match self.driver.cache.core.member() {
            Some(member) => self.agree(&member.membership, next).await,
            None => {
                let Some(origin) = &self.driver.cache.origin else { return };
                if let Some(server) = next.server {
                    origin.set_followed_server(Some(server.present));
                }
                if let Some(unfollowed) = next.unfollowed {
                    origin.set_unfollowed(unfollowed).await;
                }
                for (feed, derived) in next.derived {
                    origin.set_derived(feed, Arc::unwrap_or_clone(derived)).await;
                }
                if !next.groups.is_empty() {
                    groups::invalidate_alone(&self.driver.cache, &next.groups).await;
                }
                let mut checkpoints = self.checkpoints.lock();
                for (feed, checkpoint) in next.checkpoints {
                    checkpoints[feed as usize] = Some(checkpoint);
                }
            }
        }
        self.record_invalidation(&invalidated);
        for group in invalidated {
            self.announce_reload(&group).await;
        }
    }

    /// Tells the subscribers of a declared group that any of its keys may have changed.
    async fn announce_reload(&self, group: &str) {
        if self.driver.cache.is_declared(group) {
            announce::reload(&self.driver.cache.pubsub, group).await;
        }
    }

    async fn agree(&self, membership: &Membership, batch: PendingUpdate) {
        let groups: Vec<String> = batch.groups.into_iter().collect();
        let checkpoints = batch
            .checkpoints
            .iter()
            .map(|(feed, checkpoint)| Subject::Checkpoint.fact_about(feed.as_str(), checkpoint.to_text()));
        let rules = batch.derived.iter().map(|(feed, groups)| derived::fact(*feed, groups));
        let server = batch.server.iter().flat_map(ServerChange::facts);
        let unfollowed = batch.unfollowed.iter().flat_map(unfollowed::facts);
        let facts: Vec<_> = checkpoints.chain(unfollowed).chain(rules).chain(server).collect();
        let concerns_entries = !groups.is_empty();
        let epoch = until_done(|| async {
            let facts = facts.iter().cloned().chain(self.room_for(membership, &groups)).collect();
            match membership.propose(StateChange::Record { invalidated: groups.clone(), facts }).await {
                Ok(Applied::Done { epoch } | Applied::Joined { epoch, .. }) => Ok(epoch),
                Ok(Applied::Unchanged) => Ok(membership.state().borrow().epoch()),
                Ok(Applied::Refused(refusal)) => Err(refusal.to_string()),
                Err(error) => Err(error.to_string()),
            }
        });
        let epoch = epoch.await;
        if concerns_entries {
            self.await_members(epoch).await;
        }
    }

    /// The cluster counts the invalidations of a limited number of groups, and the groups of
    /// `--tables` come and go. Returns the fact that removes the counters of former groups, if
    /// necessary.
    fn room_for(&self, membership: &Membership, groups: &[String]) -> Option<Fact> {
        let state = Arc::clone(&membership.state().borrow());
        let served = self.driver.cache.origin.as_ref()?.groups();
        let names: BTreeSet<&str> = served.with_learned().map(|group| &*group.name).collect();
        state.facts().room_for(groups, |group| names.contains(group))
    }

    /// A former feed leader may have died before all members had applied its last invalidation.
    pub(super) async fn await_present_epoch(&self) {
        if let Some(member) = self.driver.cache.core.member() {
            let epoch = member.membership.state().borrow().epoch();
            self.await_members(epoch).await;
        }
    }

    /// Waits until all members use the groups and generations of this epoch, and until the cached
    /// replies of earlier ones have ended.
    async fn await_members(&self, epoch: u64) {
        if self.reached.load(Relaxed) < epoch {
            let digits = epoch.to_string();
            let request = [b"FOREBAY.REACHED", digits.as_bytes()];
            self.deliver(|| self.run(&request)).await;
            self.reached.fetch_max(epoch, Relaxed);
        }
    }

    fn has(&self, guard: Guard) -> bool {
        self.driver.cache.core.guards.has(guard)
    }

    async fn deliver<F: Future<Output = Result<Bytes, String>>>(&self, mut attempt: impl FnMut() -> F) -> Bytes {
        if self.has(Guard::Redelivery) { until_done(attempt).await } else { attempt().await.unwrap_or_default() }
    }

    async fn run(&self, args: &[&[u8]]) -> Result<Bytes, String> {
        self.driver.requests.run(args).await
    }
}

/// Repeats an attempt until it succeeds. Dropping the future ends it.
async fn until_done<T, F: Future<Output = Result<T, String>>>(mut attempt: impl FnMut() -> F) -> T {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(reason) if backoff.is_longest() => {
                warn!("a change of the database cannot be applied on all nodes yet: {reason}")
            }
            Err(_) => {}
        }
        tokio::time::sleep(backoff.advance()).await;
    }
}
