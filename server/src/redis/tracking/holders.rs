//! The sidecars that keep *local copies* of the results which they have read at this node. Each is a
//! reader in the tracking table, and has a queue of invalidations and a lease.
//!
//! **Invariant.** *After [`revoke`] has returned, no holder answers from a copy whose entry was removed
//! before the call.*
//!
//! 1. A holder answers from its copies only under a lease. It counts the lease from the moment at which it
//!    has asked, and this node counts it from a later one.
//! 2. [`revoke`] collects the invalidations of all owners. Then it waits until each holder has confirmed its
//!    own, or has no lease any more. In any doubt, all copies are invalidated.
//! 3. A lease is renewed only after a barrier, and only if the holder has confirmed all that [`revoke`] has
//!    required. So a holder that confirms nothing delays commits once.
//! 4. A holder without a lease and without a [`HolderRenewal`] needs no wait, because its next barrier begins later.
//! 5. A lease never outlasts the node's own, so a node that is down has no holders. A new process waits until
//!    the leases of the former one have ended. A node that leaves or is drained grants none.
//! 6. An owner removes the entries of an invalidated group in the background, which may take long. So a
//!    holder gets one invalidation for the whole query when its group has changed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::{MemberStatus, NodeNumber};
use forebay_origin::{GroupId, QueryDigest};
use forebay_port::BARRIER_LIFETIME;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::subscribers::SIGN_OF_LIFE;
use super::{ReaderId, Tracking, drain, notify};
use crate::base::budget;
use crate::base::error::CommandError;
use crate::redis::pull_queue::PullQueue;

/// The longest lease as this node counts it. The margin covers the different rates of two clocks.
pub const LONGEST_LEASE: Duration = BARRIER_LIFETIME.saturating_add(Duration::from_millis(10));

/// A holder ends if it has not asked for invalidations for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_HOLDERS: usize = 4096;

/// Beyond this many queries, all copies are invalidated. A cluster learns fewer at a time.
const MAX_QUERIES: usize = 2048;

/// The most bytes in one holder's queue. Beyond them, it ends, and starts again without copies.
const MAX_QUEUED_BYTES: usize = 1 << 20;

pub struct CopyHolders {
    all: RwLock<HashMap<ReaderId, Arc<Holder>>>,
    queries: Mutex<HashMap<QueryDigest, HeldQuery>>,
    began: Instant,
    /// The time at which this node has first seen each member as drained.
    drained_at: Mutex<HashMap<NodeNumber, Instant>>,
    /// True once the node shuts down.
    is_closed: AtomicBool,
}

/// A query of which holders may have copies.
struct HeldQuery {
    /// Any of its keys.
    key: Bytes,
    /// The group that has loaded all these copies. `None` if that is unknown.
    group: Option<GroupId>,
}

pub struct Holder {
    pub reader: ReaderId,
    /// Each item is a key, the common prefix of a query's keys, or empty for all keys.
    queue: PullQueue<Bytes>,
    lease: watch::Sender<HolderLease>,
}

#[derive(Default)]
struct HolderLease {
    ends: Option<Instant>,
    /// The invalidations that the holder has applied, and those that it must apply before a renewal.
    confirmed: u64,
    required: u64,
    renewals: usize,
}

/// A holder's request for a lease. It must begin before the holder's barrier.
pub struct HolderRenewal {
    holder: Arc<Holder>,
    began: Instant,
}

/// The texts are those that `server/port/src/cluster.rs` knows.
#[derive(Debug, thiserror::Error)]
pub enum HolderError {
    #[error("ELSEWHERE another node must serve this sidecar")]
    Elsewhere,
    #[error("NOHOLDER this sidecar must drop its local copies")]
    Ended,
}

/// The invalidations that [`revoke`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revocation {
    Changed,
    All,
}

/// Returns the group that answers a key at this node, if there is one.
pub trait GroupOf: Fn(&[u8]) -> Option<GroupId> + Sync {}
impl<F: Fn(&[u8]) -> Option<GroupId> + Sync> GroupOf for F {}

/// Adds a holder, and returns its name.
///
/// # Errors
/// If this node takes no further holder.
pub fn begin(tracking: &Tracking) -> Result<String, HolderError> {
    let (holders, number) = (&tracking.holders, rand::random());
    let (reader, mut all) = (ReaderId::holder(number), holders.all.write());
    if all.len() >= MAX_HOLDERS || !may_grant(tracking) {
        return Err(HolderError::Elsewhere);
    }
    let (queue, lease) = (PullQueue::new(Instant::now()), watch::Sender::default());
    all.insert(reader, Arc::new(Holder { reader, queue, lease }));
    if tracking.trackers.fetch_add(1, Relaxed) == 0 {
        tracking.subscriptions.want_more();
    }
    drop(all);
    notify::decide(tracking);
    Ok(format!("{}:{number}", tracking.core.identity.node_id))
}

/// # Errors
/// If the holder belongs to another node, or was removed.
pub fn find(tracking: &Tracking, name: &[u8]) -> Result<Arc<Holder>, HolderError> {
    let (node, number) = str::from_utf8(name).ok().and_then(|name| name.split_once(':')).ok_or(HolderError::Ended)?;
    if node != tracking.core.identity.node_id.as_str() {
        return Err(HolderError::Elsewhere);
    }
    let reader = ReaderId::holder(number.parse().or(Err(HolderError::Ended))?);
    tracking.holders.all.read().get(&reader).cloned().ok_or(HolderError::Ended)
}

/// Waits until no holder answers from a copy that is outdated now.
pub async fn revoke(tracking: &Tracking, revocation: Revocation, group_of: &impl GroupOf) {
    let holders = &tracking.holders;
    if let Some(rest) = LONGEST_LEASE.checked_sub(holders.began.elapsed()) {
        tokio::time::sleep(rest).await;
    }
    let active = Vec::from_iter(holders.all.read().values().filter(|holder| holder.is_active()).cloned());
    if active.is_empty() {
        return;
    }
    match revocation {
        Revocation::Changed => collect(tracking, group_of).await,
        Revocation::All => holders.invalidate_all(),
    }
    let behind = Vec::from_iter(active.iter().filter_map(|holder| Some((holder, holder.require()?))));
    for (holder, required) in behind {
        holder.await_within_lease(|lease| lease.confirmed >= required).await;
    }
}

/// Ends all holders, and waits until their leases are over. Call it before the node ends its own lease.
pub async fn close(tracking: &Tracking) {
    tracking.holders.is_closed.store(true, SeqCst);
    tracking.holders.end_all();
    let all = Vec::from_iter(tracking.holders.all.read().values().cloned());
    for holder in &all {
        holder.await_within_lease(|_| false).await;
    }
}

/// Removes the holders that have ended, and whose leases are over.
pub(super) fn clear_up(tracking: &Tracking) {
    let (holders, now) = (&tracking.holders, Instant::now());
    if !may_grant(tracking) {
        holders.end_all();
    }
    let is_gone = |holder: &Holder| holder.queue.is_abandoned(IDLE_TIMEOUT, now) && !holder.is_active();
    if holders.all.read().values().any(|holder| is_gone(holder)) {
        for (_, holder) in holders.all.write().extract_if(|_, holder| is_gone(holder)) {
            holder.queue.end();
            tracking.trackers.fetch_sub(1, Relaxed);
        }
        notify::decide(tracking);
    }
}

fn may_grant(Tracking { core, holders, .. }: &Tracking) -> bool {
    let is_up = || core.topology.load().here().is_some_and(|here| here.status == MemberStatus::Up);
    !holders.is_closed.load(SeqCst) && (core.member().is_none() || is_up())
}

/// Puts the invalidations of all changes so far into the holders' queues.
async fn collect(tracking: &Tracking, group_of: &impl GroupOf) {
    let holders = &tracking.holders;
    let groups = Vec::from_iter(holders.queries.lock().iter().map(|(digest, query)| (*digest, group_of(&query.key))));
    // A node uses the groups of a state before it publishes that state's topology.
    let epoch = tracking.core.member().map_or(0, |member| member.state().epoch());
    let Some(lowest_epoch) = drain::drain_keys(tracking).await else { return holders.invalidate_all() };
    let mut queries = holders.queries.lock();
    for (digest, group) in groups {
        let Some(query) = queries.get_mut(&digest).filter(|query| group.is_none() || query.group != group) else {
            continue;
        };
        holders.notify_all(&Bytes::from(digest.key_prefix()));
        // An owner that is behind may still answer from the former group's entries.
        query.group = group.filter(|_| lowest_epoch >= epoch);
        if group.is_none() && lowest_epoch >= epoch {
            queries.remove(&digest);
        }
    }
}

impl From<HolderError> for CommandError {
    fn from(error: HolderError) -> CommandError {
        error.to_string().into()
    }
}

impl Default for CopyHolders {
    fn default() -> CopyHolders {
        let (all, queries, drained_at, is_closed) = Default::default();
        CopyHolders { all, queries, began: Instant::now(), drained_at, is_closed }
    }
}

impl CopyHolders {
    /// Call it before a holder reads the key.
    pub fn note_read(&self, key: &[u8]) {
        let (Some(digest), mut queries) = (QueryDigest::of_key(key), self.queries.lock()) else { return };
        if queries.len() >= MAX_QUERIES {
            self.invalidate_all();
            queries.clear();
        }
        queries.entry(digest).or_insert_with(|| HeldQuery { key: Bytes::copy_from_slice(key), group: None });
    }

    /// True if another member may have holders with a lease. A drained one keeps its status after it has stopped,
    /// so it counts only until its last leases have ended.
    pub fn may_be_at(&self, member: NodeNumber, status: MemberStatus) -> bool {
        let mut drained_at = self.drained_at.lock();
        if status == MemberStatus::Drained {
            return drained_at.entry(member).or_insert_with(Instant::now).elapsed() < LONGEST_LEASE;
        }
        drained_at.remove(&member);
        matches!(status, MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining)
    }

    /// Any key of a query that holders have read.
    pub fn key_of(&self, digest: QueryDigest) -> Option<Bytes> {
        self.queries.lock().get(&digest).map(|query| query.key.clone())
    }

    pub(super) fn notify(&self, reader: ReaderId, key: &Bytes) {
        if let Some(holder) = self.all.read().get(&reader) {
            holder.put(key);
        }
    }

    pub(super) fn invalidate_all(&self) {
        self.notify_all(&Bytes::new());
    }

    fn end_all(&self) {
        for holder in self.all.read().values() {
            holder.queue.end();
        }
    }

    fn notify_all(&self, prefix: &Bytes) {
        for holder in self.all.read().values() {
            holder.put(prefix);
        }
    }
}

impl Holder {
    /// The invalidations after the first `confirmed` ones. If there are none, waits for up to [`SIGN_OF_LIFE`].
    ///
    /// # Errors
    /// If the holder has ended.
    pub async fn fetch(&self, confirmed: u64) -> Result<Vec<Bytes>, HolderError> {
        self.queue.after(confirmed).ok_or(HolderError::Ended)?;
        self.lease.send_if_modified(|lease| std::mem::replace(&mut lease.confirmed, confirmed) != confirmed);
        self.queue.poll(SIGN_OF_LIFE, || self.queue.after(confirmed)).await.ok_or(HolderError::Ended)
    }

    /// Ends a holder that has dropped its copies.
    pub fn release(&self) {
        self.queue.end();
        self.lease.send_modify(|lease| lease.ends = None);
    }

    fn put(&self, key: &Bytes) {
        let most = budget::QUEUE.up_to(MAX_QUEUED_BYTES);
        self.queue.push(key.clone(), key.len(), |_, held| held + key.len() <= most);
    }

    fn is_active(&self) -> bool {
        let lease = self.lease.borrow();
        lease.renewals > 0 || !lease.rest().is_zero()
    }

    /// Lets a renewal wait for all invalidations so far, and returns their number. `None` if the holder
    /// has confirmed them.
    fn require(&self) -> Option<u64> {
        let queued = self.queue.pushed();
        let is_behind = self.lease.borrow().confirmed < queued;
        is_behind.then(|| {
            self.lease.send_modify(|lease| lease.required = lease.required.max(queued));
            queued
        })
    }

    /// The caller must have made sure that the lease is not renewed before `is_done` holds.
    async fn await_within_lease(&self, is_done: impl Fn(&HolderLease) -> bool) {
        let mut lease = self.lease.subscribe();
        let rest = lease.borrow().rest();
        let waiting = lease.wait_for(|lease| is_done(lease) || lease.rest().is_zero());
        let _done_or_over = tokio::time::timeout(rest, waiting).await.is_ok();
    }
}

impl HolderLease {
    fn rest(&self) -> Duration {
        self.ends.map_or(Duration::ZERO, |ends| ends.saturating_duration_since(Instant::now()))
    }
}

impl HolderRenewal {
    pub fn begin(holder: Arc<Holder>) -> HolderRenewal {
        holder.lease.send_modify(|lease| lease.renewals += 1);
        HolderRenewal { holder, began: Instant::now() }
    }

    /// Call it after the barrier. Returns the length of the lease, from the start of the holder's request.
    /// The caller sets a time limit.
    ///
    /// # Errors
    /// If the holder has ended.
    pub async fn grant(self, tracking: &Tracking, group_of: &impl GroupOf) -> Result<Duration, HolderError> {
        collect(tracking, group_of).await;
        self.holder.require();
        let (Holder { queue, lease, .. }, ends) = (&*self.holder, Some(self.began + LONGEST_LEASE));
        let mut changes = lease.subscribe();
        let renew = |lease: &mut HolderLease| {
            let may_renew = lease.confirmed >= lease.required && !queue.has_ended();
            lease.ends = lease.ends.max(ends.filter(|_| may_renew));
            may_renew
        };
        while !lease.send_if_modified(renew) {
            if queue.has_ended() || changes.changed().await.is_err() {
                return Err(HolderError::Ended);
            }
        }
        let own_lease = tracking.core.member().and_then(|member| member.lease.remaining(Instant::now()));
        // After the lease was read, because the node renews it only after it has learned its status.
        if !may_grant(tracking) {
            return Err(HolderError::Ended);
        }
        Ok(own_lease.map_or(BARRIER_LIFETIME, |own| own.min(BARRIER_LIFETIME)))
    }
}

impl Drop for HolderRenewal {
    fn drop(&mut self) {
        self.holder.lease.send_modify(|lease| lease.renewals -= 1);
    }
}
