//! Watches the cluster for conditions that operators must know of: slots that are not in place,
//! too few or too many members, and settings that differ.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::state::{Member, MemberStatus, SUPPORTED_MEMBERS};
use forebay_cluster::{ClusterState, SLOT_COUNT};
use tracing::warn;

use super::{LocalMember, settings};
use crate::core::Core;

/// The warning for a cluster of two members.
pub const PAIR: &str = "the cluster has two members, and only one of them votes. If the leader is killed, the cluster \
                        serves nothing until it returns: add a third node";

/// The time between two checks while replicas are filled, or a warning may become due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A number of members is logged as a risk after this time, because a new cluster grows one by one.
const WARNING_DELAY: Duration = Duration::from_secs(3);

/// A value, and the time since which it is the same.
struct Unchanged<T> {
    value: T,
    since: Instant,
}

impl<T: PartialEq> Unchanged<T> {
    /// Notes the present value, and returns for how long it has been the same.
    fn note(&mut self, value: T, now: Instant) -> Duration {
        if self.value != value {
            *self = Unchanged { value, since: now };
        }
        now - self.since
    }
}

/// Checks each new state of the cluster.
pub async fn watch(core: Arc<Core>) -> ! {
    let Some(member) = core.member() else { std::future::pending().await };
    let mut changes = core.changes.subscribe();
    let mut progress = Unchanged { value: (0, 0), since: Instant::now() };
    let (mut risks, mut logged) = (Unchanged { value: Vec::new(), since: Instant::now() }, Vec::new());
    loop {
        let (topology, now) = (core.topology.load_full(), Instant::now());
        let state = member.state();
        if topology.here().is_some() && !member.health.has_settled() && is_in_place(&state) {
            member.health.has_settled.store(true, Relaxed);
        }
        let filling: usize =
            (0..SLOT_COUNT).filter(|slot| topology.is_here(*slot)).map(|slot| topology.syncing(slot).count()).sum();
        let stalled = progress.note((filling, member.replication.counts().sync_steps.load(Relaxed)), now);
        member.health.stalled_seconds.store(if filling > 0 { stalled.as_secs() } else { 0 }, Relaxed);
        if risks.note(risks_of(member, &state), now) >= WARNING_DELAY && risks.value != logged {
            logged.clone_from(&risks.value);
            logged.iter().for_each(|risk| warn!("{risk}"));
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if filling > 0 || risks.value != logged => {}
        }
    }
}

/// True if no slot moves, and no replica is missing because its node is away.
fn is_in_place(state: &ClusterState) -> bool {
    state.is_settled()
        && state.members().all(|member| !matches!(member.status, MemberStatus::Down | MemberStatus::Leaving))
}

fn risks_of(member: &LocalMember, state: &ClusterState) -> Vec<String> {
    let (wanted, possible) = (usize::from(member.min_acks.in_cluster(state)), state.wanted_copies());
    let too_few = (1..wanted).contains(&possible).then(|| {
        format!("--min-acks is {wanted}, but each slot is on only {possible} of the nodes. Writes are acknowledged with fewer copies: add nodes")
    });
    let running = state.members().filter(|member| member.may_store_slots()).count();
    let too_many = (running > SUPPORTED_MEMBERS).then(|| {
        format!("the cluster has more than {SUPPORTED_MEMBERS} running members. The Raft leader may be too busy to renew their leases: use fewer, larger nodes")
    });
    let kept = state.members().filter(|it| member.settings.remove_after.is_some() && state.may_have_lost_data(it));
    let kept = kept.map(|Member { number, .. }| {
        format!("node {number} stays a member despite --remove-after, because it may have data that the cluster has lost. Start it again, or give up its keys and pending writes with `forebay cluster remove {number}`")
    });
    too_few
        .into_iter()
        .chain(kept)
        .chain(too_many)
        .chain(settings::differences(state))
        .chain(state.is_a_pair().then(|| PAIR.to_owned()))
        .collect()
}
