//! Claims the pending writes of slots that this node has taken over. Pending writes are
//! acknowledged, but the database does not have them yet ([`super`]). A *record* has all pending
//! writes of one key.
//!
//! # What must hold
//!
//! *A write that the database has, or that a later write has replaced, is never made again.* This
//! holds for every order in which nodes end and return, and does not depend on their clocks.
//! Journals of former owners may still have such writes. So:
//!
//! 1. An owner *claims* each slot that it takes over. It first makes sure that it has all pending
//!    records of the slot (step 2). It gives them new versions, with the epoch at which it took the
//!    slot over, and writes them to its journal. Then the cluster raises the slot's cutoff
//!    ([`Cutoffs`]) to this epoch. From then on, all older records are obsolete: their node drops
//!    them, and no owner accepts them.
//! 2. The owner has all pending records if its replica was complete, and the former owner had
//!    claimed the slot. Otherwise the journals of other nodes may have more. Then the owner waits
//!    until each member, after the takeover, has offered all records of its journal to the owners
//!    of their keys.
//! 3. Until the slot is claimed, the owner writes none of its records to the database
//!    ([`may_flush`]). So if all nodes end at any moment, either the cutoff is raised, or
//!    the owner's journal still has its later writes. These have higher versions, and replace the
//!    older ones. The only member of a cluster does not wait while its journal cannot be written,
//!    because no other journal counts.
//! 4. A node makes or reads a record for its journal only while it owns the slot, under the shard's lock.
//!    So only the owner's journal has records of its epoch, and it replaces them with each later write.
//!
//! A member that has been down for a minute ([`MemberStatus::Lost`]) could delay the writes to the
//! database for days, so the owner does not wait for it. The owner then writes the slot's records
//! without a claim, and relies on the records that it remembers as done (`REMEMBERED` in
//! [`crate::writes::behind`]).
//! With `--min-acks` above 1 or `--remove-after 0s`, a member can be lost within seconds. It still
//! gets its minute.
//!
//! A node that has lost its Raft log still has its journal. It is removed from the cluster, and
//! joins under a new number a moment later. No slot may be claimed in between, so a removed member
//! still counts for some seconds ([`Members`]).
//!
//! [`may_flush`]: crate::writes::behind::pending::may_flush

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::membership::{Membership, Timing};
use forebay_cluster::state::MinAcks;
use forebay_cluster::state::{Applied, ClusterState, JournalReport, Member, MemberStatus, SlotSet, StateChange};
use forebay_cluster::{NodeNumber, SLOT_COUNT};
use forebay_journal::cutoffs::Cutoffs;
use forebay_journal::record::{KeyRecord, Version};
use forebay_resp::take_number;
use forebay_store::{Expiry, KEPT};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tracing::{info, warn};

use super::flush::former_owner_has_ended_by;
use super::pending::{TOGETHER, append, has_groups, visit_own_pending, visit_pending};
use super::replay;
use crate::core::requests::OwnRequests;
use crate::writes::Writes;

/// Pause between two attempts while offers or claims are left.
const CLAIM_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Pause before the owners are asked again whether the database has the offered records.
const OFFER_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time for which a removed member still counts, unless its node has joined again.
const RETURNS_WITHIN: Duration = Duration::from_secs(10);

/// The members whose journals count.
struct Members {
    /// Those of the cluster's state, and those that have just been removed, each with the time of
    /// its removal.
    all: Vec<(Member, Option<Instant>)>,
    /// The time at which each lost member was first seen as lost.
    lost_since: HashMap<NodeNumber, Instant>,
    min_acks: MinAcks,
}

impl Members {
    fn new(min_acks: MinAcks) -> Members {
        Members { all: Vec::new(), lost_since: HashMap::new(), min_acks }
    }

    fn follow(&mut self, state: &ClusterState, now: Instant) {
        self.all.retain_mut(|(member, removed)| {
            let is_removed = state.member_by_id(&member.description.id).is_none();
            is_removed && now - *removed.get_or_insert(now) < RETURNS_WITHIN
        });
        // A member that is lost early still counts as down for the usual time.
        let is_lost_early = self.min_acks.in_cluster(state) > 1 || state.replaces_members_at_once();
        let grace = if is_lost_early { Timing::default().lose_after } else { Duration::ZERO };
        let is_lost = |member: &Member| member.status == MemberStatus::Lost;
        self.lost_since.retain(|number, _| state.member(*number).is_some_and(is_lost));
        for mut member in state.members().cloned() {
            if is_lost(&member) && now - *self.lost_since.entry(member.number).or_insert(now) < grace {
                member.status = MemberStatus::Down;
            }
            self.all.push((member, None));
        }
    }
}

/// Offers the journal's records to the owners of their keys, and claims this node's slots. Never
/// returns.
pub(crate) async fn claim((writes, requests): (Arc<Writes>, Arc<dyn OwnRequests>)) -> ! {
    let writes = &*writes;
    let Some(member) = writes.core.member() else { std::future::pending().await };
    let mut states = member.membership.state();
    let (mut offers, mut members) =
        (Offers { requests, made_at: None, is_waiting: false }, Members::new(member.min_acks));
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        members.follow(&state, Instant::now());
        let number = *member.membership.number().borrow();
        let is_done = match number.filter(|_| writes.behind.is_adopted.load(Relaxed)) {
            Some(number) => round(writes, &member.membership, &mut offers, &state, &members, number).await,
            None => false,
        };
        let pause = if is_done { OFFER_POLL_INTERVAL } else { CLAIM_RETRY_INTERVAL };
        tokio::select! {
            _ = states.changed() => {}
            () = writes.behind.claim_again.notified() => {}
            () = tokio::time::sleep(pause), if !is_done || offers.is_waiting => {}
        }
    }
}

/// Returns true if all records are offered and all slots are claimed. This holds until the state of
/// the cluster changes.
async fn round(
    writes: &Writes,
    membership: &Membership,
    offers: &mut Offers,
    state: &ClusterState,
    members: &Members,
    here: NodeNumber,
) -> bool {
    let behind = &writes.behind;
    let cutoffs = behind.cutoffs.load();
    add_to_journal(writes).await;
    let is_used = has_groups(writes);
    let asked_since = if is_used { unclaimed_since(state, &cutoffs) } else { 0 };
    let is_offered = offers.make(writes, &cutoffs, state, asked_since > cutoffs.offered_by(here)).await;
    let mut report = cutoffs.report_of(here);
    if is_offered && asked_since > report.offered {
        report.offered = state.epoch();
    }
    let claimable = if is_used { claimable(writes, state, members, &cutoffs) } else { Vec::new() };
    let renewing = stream::iter(claimable)
        .map(|(slot, since)| async move { renew_versions(writes, slot, since).await.then_some((slot, since)) });
    report.claimed.extend(renewing.buffer_unordered(TOGETHER).collect::<Vec<_>>().await.into_iter().flatten());
    let is_reported = report == cutoffs.report_of(here) || propose(membership, here, &report).await;
    is_offered && is_reported && (!is_used || behind.unclaimed.lock().is_empty())
}

/// The latest epoch at which any node took over a slot that it has not claimed. 0 if there is none.
fn unclaimed_since(state: &ClusterState, cutoffs: &Cutoffs) -> u64 {
    let unclaimed =
        state.slots().filter(|(slot, listed)| listed.owner.is_some() && cutoffs.of_slot(*slot) < listed.owned_since);
    unclaimed.map(|(_, listed)| listed.owned_since).max().unwrap_or_default()
}

/// The slots whose pending records are all in this node's journal, each with the epoch of the
/// takeover. For the others, this function decides whether their records may be written to the
/// database nevertheless.
fn claimable(writes: &Writes, state: &ClusterState, members: &Members, cutoffs: &Cutoffs) -> Vec<(u16, u64)> {
    let behind = &writes.behind;
    let members: Vec<&Member> = members.all.iter().map(|(member, _)| member).collect();
    let has_offered = |member: &Member, since| cutoffs.offered_by(member.number) >= since;
    let is_waited_for = |member: &Member| member.status != MemberStatus::Lost;
    let mut claimable = Vec::new();
    let mut unclaimed = behind.unclaimed.lock();
    unclaimed.retain(|slot, takeover| {
        let is_current = writes.core.roles.get(slot).owns() && state.slot(slot).owned_since <= takeover.since;
        let is_claimed = cutoffs.of_slot(slot) >= takeover.since;
        is_current && !is_claimed
    });
    for (slot, takeover) in unclaimed.iter_mut() {
        let has_all = takeover.former.is_some_and(|former| former.get() == cutoffs.of_slot(slot))
            || members.iter().all(|member| has_offered(member, takeover.since));
        if has_all && takeover.is_in_journal {
            claimable.push((slot, takeover.since));
        }
        // If a slot can be claimed, its records wait until its cutoff is raised. If they were
        // written earlier, and all nodes restarted before the cutoff is raised, a write could be
        // repeated that a later write had replaced.
        takeover.may_flush = if has_all {
            !takeover.is_in_journal && members.len() == 1
        } else {
            members.iter().all(|member| has_offered(member, takeover.since) || !is_waited_for(member))
        };
    }
    claimable
}

/// Stores the report in the state of the cluster. Returns true if that was done.
async fn propose(membership: &Membership, here: NodeNumber, report: &JournalReport) -> bool {
    match membership.propose(StateChange::report_journal(here, report)).await {
        Ok(Applied::Done { .. }) => true,
        Ok(other) => {
            warn!("the cluster does not store this node's claims of pending writes: {other:?}");
            false
        }
        // The next round tries again.
        Err(_) => false,
    }
}

/// Adds to this node's journal the pending records of slots that the node has taken over. Plans
/// when the database gets them.
async fn add_to_journal(writes: &Writes) {
    let behind = &writes.behind;
    let at = former_owner_has_ended_by(writes);
    let new: Vec<(u16, u64)> = {
        let mut unclaimed = behind.unclaimed.lock();
        let new = unclaimed.iter_mut().filter(|(_, takeover)| !takeover.is_in_journal);
        new.map(|(slot, takeover)| (slot, takeover.since)).collect()
    };
    stream::iter(new).for_each_concurrent(TOGETHER, |(slot, since)| add_slot_to_journal(writes, slot, since, at)).await;
    behind.due.notify_one();
}

async fn add_slot_to_journal(writes: &Writes, slot: u16, since: u64, at: Instant) {
    let behind = &writes.behind;
    join_all(pending_keys(writes, slot).iter().map(|key| replay::take_from_own_journal(writes, key))).await;
    let mut found = Vec::new();
    let has_all = visit_own_pending(writes, slot, |_, key, record| found.push((key, record)));
    let added = found.into_iter().map(|(key, record)| async move {
        let encoded = record.encode();
        let bytes = record.weight(&key);
        let is_written = append(writes, key.clone(), record.version(), encoded).await;
        behind.schedule.lock().add(key, bytes, at);
        is_written
    });
    let is_in_journal = join_all(added).await.into_iter().all(|is_written| is_written) && has_all;
    // The node may have lost the slot meanwhile, and taken it over again.
    if let Some(takeover) = behind.unclaimed.lock().get_mut(slot).filter(|takeover| takeover.since == since) {
        takeover.is_in_journal = is_in_journal;
    }
}

/// Gives the slot's pending records versions with the epoch `since`, at which this node took the
/// slot over, and writes them to the journal. So they are not obsolete after the slot's cutoff was
/// raised to `since`. Returns false if the journal could not be written, or the slot has moved.
async fn renew_versions(writes: &Writes, slot: u16, since: u64) -> bool {
    let has_offers = writes.behind.unclaimed.lock().get(slot).is_some_and(|takeover| takeover.has_offers);
    if has_offers && !await_earlier_writes(writes, slot).await {
        return false;
    }
    let mut renewed = Vec::new();
    let has_all = visit_own_pending(writes, slot, |keyspace, name, record| {
        let KeyRecord::Pending { version, changes, entry, sources } = record else { return };
        // A record of this owner is in the journal, but without the fields of later offers.
        if version.epoch >= since && !has_offers {
            return;
        }
        let version = Version { epoch: since.max(version.epoch), ..version };
        let encoded = KeyRecord::Pending { version, changes, entry, sources }.encode();
        let key = writes.core.key_in_db0(&name);
        let kept = key.in_database(KEPT);
        keyspace.set_string_shared(&kept, &encoded, Expiry::None);
        writes.core.replicate(keyspace, &kept);
        renewed.push((name, version, encoded));
    });
    let behind = &writes.behind;
    let appended = renewed.into_iter().map(|(key, version, encoded)| append(writes, key, version, encoded));
    let is_in_journal = join_all(appended).await.into_iter().all(|is_written| is_written) && has_all;
    if !is_in_journal {
        // The next call skips these records, because they have their new versions already. So all
        // records of the slot are added to the journal again.
        if let Some(takeover) = behind.unclaimed.lock().get_mut(slot) {
            takeover.is_in_journal = false;
        }
    }
    is_in_journal
}

/// A write that began before an offer has a higher version in the journal, but lacks the offer's
/// fields until it ends. Returns false if the claim must be tried again.
async fn await_earlier_writes(writes: &Writes, slot: u16) -> bool {
    for key in pending_keys(writes, slot) {
        if writes.turns.take(&key, OFFER_POLL_INTERVAL).await.is_none() {
            return false;
        }
    }
    true
}

fn pending_keys(writes: &Writes, slot: u16) -> Vec<Bytes> {
    let mut keys = Vec::new();
    visit_pending(writes, slot, |_, key, _| keys.push(key));
    keys
}

/// Offers the records of this node's journal to the owners of their keys.
struct Offers {
    requests: Arc<dyn OwnRequests>,
    /// The epoch of the state for which all records were offered.
    made_at: Option<u64>,
    /// Some records were offered, and the database may not have them yet.
    is_waiting: bool,
}

impl Offers {
    /// Offers the journal's records of other nodes' slots to these nodes, and drops the records
    /// that the database does not need. Returns true if each owner has replied. If a node waits for
    /// the offers (`is_asked`), this node's own slots are included, because it may have lost their
    /// data. If no node waits, and the last call found no record that the database still needs,
    /// this function does nothing.
    async fn make(&mut self, writes: &Writes, cutoffs: &Cutoffs, state: &ClusterState, is_asked: bool) -> bool {
        let behind = &writes.behind;
        let is_known = self.made_at.is_some_and(|epoch| !is_asked || epoch >= state.epoch());
        if is_known && !self.is_waiting || !behind.has_journal() {
            return true;
        }
        let Ok(journal) = behind.journal() else { return false };
        let own: SlotSet = (0..SLOT_COUNT).filter(|slot| writes.core.roles.get(*slot).owns()).collect();
        let records = journal.records_outside(if is_asked { SlotSet::new() } else { own.clone() }).await;
        if !records.is_empty() && self.made_at.is_none() {
            info!(
                keys = records.len(),
                "the journal has pending writes, which are offered to the owners of their keys"
            );
        }
        let (mut has_failed, mut waiting) = (false, 0);
        for (key, version, record) in records {
            let slot = forebay_cluster::slot_of(&key);
            let is_done = cutoffs.is_obsolete(slot, version)
                || match offer(&*self.requests, &key, &record).await {
                    Ok(answer) => answer == replay::DONE,
                    Err(reason) => {
                        if !std::mem::replace(&mut has_failed, true) {
                            warn!(key = %String::from_utf8_lossy(&key), "pending writes of the journal cannot be sent to their owners yet: {reason}");
                        }
                        false
                    }
                };
            if is_done {
                behind.left_over.lock().done(&key);
                journal.confirm(key, version).await;
            } else {
                waiting += usize::from(!own.contains(slot));
            }
        }
        if self.is_waiting && waiting == 0 {
            info!("the database has all pending writes that this node has offered");
        }
        self.is_waiting = waiting > 0;
        if !has_failed {
            self.made_at = Some(state.epoch());
        }
        !has_failed
    }
}

/// Sends a record to the owner of its key, and returns the reply.
async fn offer(requests: &dyn OwnRequests, key: &[u8], record: &[u8]) -> Result<i64, String> {
    let mut reply = requests.run(&[b"FOREBAY.PENDING", key, record]).await?;
    take_number(&mut reply, b':').ok_or_else(|| "the reply is not a number".to_owned())
}

#[cfg(test)]
mod tests {
    use forebay_cluster::NodeId;
    use forebay_cluster::state::{Announcement, ClusterId, Description, Incarnation};

    use super::*;

    fn join(state: &mut ClusterState, node: u8) {
        let description = Description {
            id: NodeId::from_bytes([node; 20]),
            host: format!("host-{node}"),
            open_port: 6379,
            direct_port: 0,
            http_port: 0,
            peer_port: 8001,
            raft_port: 7000,
            zone: None,
            weight: 1000,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        state.apply(StateChange::Join { description, incarnation: Incarnation(1) });
    }

    #[test]
    fn a_member_that_remove_after_loses_early_is_awaited_for_the_usual_time() {
        for (remove_after, status) in [(None, MemberStatus::Lost), (Some(Duration::ZERO), MemberStatus::Down)] {
            let mut state = ClusterState::new(ClusterId([7; 16]), 1);
            join(&mut state, 1);
            join(&mut state, 2);
            let announcement = Announcement { remove_after: Some(remove_after), ..Announcement::default() };
            state.apply(StateChange::announce(NodeNumber(1), Incarnation(1), &announcement));
            state.apply(StateChange::Down { number: NodeNumber(2), incarnation: Incarnation(1) });
            state.apply(StateChange::Lose { number: NodeNumber(2) });
            let (mut members, now) = (Members::new(MinAcks::Exactly(1)), Instant::now());
            members.follow(&state, now);
            assert_eq!(members.all[1].0.status, status);
            members.follow(&state, now + Timing::default().lose_after);
            assert_eq!(members.all[1].0.status, MemberStatus::Lost);
        }
    }
}
