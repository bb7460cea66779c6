//! Waits until a connection's mailbox has the invalidations of all changes so far (`FOREBAY.SYNC`).
//!
//! An owner queues a key's invalidation when it removes the entry. After a whole group was
//! invalidated, it removes the entries in the background. So each owner first finishes that. Then
//! it says how many changes it has queued for this node, and this node waits until it has applied as
//! many. In any doubt, the client gets an invalidation of everything instead.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::{MemberStatus, SLOT_COUNT};
use futures_util::future::try_join_all;

use super::message::{Drained, SubscriptionRequest};
use super::notify::deliver;
use super::{Tracking, message};
use crate::redis::clients::Client;
use crate::redis::mailbox::Push;

/// The longest wait for all owners. After it, the client empties its cache.
pub(super) const DRAIN_LIMIT: Duration = Duration::from_millis(500);

/// The interval at which an owner checks whether the entries of invalidated groups are removed.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Returns when the client's mailbox has an invalidation for each key that has changed so far.
pub async fn drain(tracking: &Tracking, client: &Arc<Client>) {
    if !matches!(tokio::time::timeout(DRAIN_LIMIT, drain_all(tracking, true)).await, Ok(Ok(_))) {
        deliver(tracking, client, |is_redirected| Push::Everything { is_redirected });
    }
}

/// As [`drain`], for all readers of this node, and without the entries of invalidated groups. Returns the
/// lowest epoch of the other owners. `None` if an invalidation may be missing.
pub(super) async fn drain_keys(tracking: &Tracking) -> Option<u64> {
    tokio::time::timeout(DRAIN_LIMIT, drain_all(tracking, false)).await.ok()?.ok()
}

/// An invalidation may be missing.
struct InDoubt;

async fn drain_all(tracking: &Tracking, has_groups: bool) -> Result<u64, InDoubt> {
    let topology = tracking.core.topology.load_full();
    let may_own = |status| matches!(status, MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining);
    let others = topology.nodes().iter().filter(|other| Some(other.number) != topology.number_here());
    let owners = others.filter(|other| may_own(other.status));
    let drains: Vec<_> = owners.map(|owner| drain_owner(tracking, &owner.peer_address, has_groups)).collect();
    let epochs = try_join_all(drains).await?;
    if has_groups {
        await_removals(tracking).await;
    }
    drop(tracking.in_transit.write());
    // This node invalidates the keys of a slot that has moved when it applies the new topology.
    let latest = epochs.iter().copied().max().unwrap_or_default();
    tracking.core.changes.subscribe().wait_for(|epoch| *epoch >= latest).await.map_err(|_| InDoubt)?;
    Ok(epochs.into_iter().min().unwrap_or(u64::MAX))
}

/// Returns the owner's epoch.
async fn drain_owner(tracking: &Tracking, owner: &str, has_groups: bool) -> Result<u64, InDoubt> {
    let (token, mut applied) = tracking.subscriptions.progress(owner).ok_or(InDoubt)?;
    let (request, epoch) =
        (SubscriptionRequest::Drain { token, has_groups }.write(), tracking.core.topology.load().epoch());
    let answer = tracking.core.cluster.as_ref().ok_or(InDoubt)?.peers.call(owner, epoch, &request, true).await;
    let Drained { queued, epoch } = answer.ok().and_then(message::of_known).and_then(Drained::read).ok_or(InDoubt)?;
    applied.wait_for(|applied| *applied >= queued).await.map_err(|_| InDoubt)?;
    Ok(epoch)
}

/// Waits until this node and the replicas of its slots have removed the entries of invalidated
/// groups. The caller sets a time limit.
pub(super) async fn await_removals(tracking: &Tracking) {
    let has_old_entries = |slot| tracking.core.roles.needs_revalidation(slot) && tracking.core.roles.get(slot).serves();
    while (0..SLOT_COUNT).any(has_old_entries) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    if let Some(member) = tracking.core.member() {
        member.replication.sent_records().processed().await;
    }
}
