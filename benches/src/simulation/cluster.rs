//! A cluster without processes: one real state, and the changes that its members would propose.

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::time::{Duration, Instant};

use forebay_cluster::membership::{SimulatedLeader, Timing};
use forebay_cluster::state::Placement;
use forebay_cluster::{
    ClusterId, ClusterState, Description, Incarnation, Member, MemberStatus, NodeId, NodeNumber, Position, Release,
    SLOT_COUNT, SlotSet, StateChange, TopologyBuilder,
};
use serde::Serialize;

use super::idle::thread_time;

const ZONES: usize = 3;
const COPIES: u8 = 3;

/// The leader is in the first zone, and the second one fails.
const LEADER: NodeNumber = NodeNumber(1);
const FAILING_ZONE: &str = "zone-1";

/// The assumed time of one Raft commit: a round trip between zones, and a write to the disk.
const COMMIT: Duration = Duration::from_millis(2);

/// The virtual time over which the CPU time of leases is averaged.
const LEASE_SECONDS: u32 = 10;

/// The position that every replica reports. Its numbers have the size of a busy cluster's.
const POSITION: Position = Position { epoch: 1_000, sequence: 1_000_000 };

#[derive(Clone)]
pub(super) struct Cluster {
    state: ClusterState,
}

/// The cost of an event, such as a join.
#[derive(Default)]
pub(super) struct Cost {
    pub(super) changes: usize,
    /// The CPU time in which one member applies the changes, and derives topologies and handovers.
    pub(super) cpu: Duration,
    /// The time in which members wait for timeouts, commits and their own pauses.
    pub(super) waiting: Duration,
    /// The bytes of the changes, once for each running member that the leader sends them to.
    pub(super) sent: usize,
    /// The replicas of slots that are filled by a full sync.
    pub(super) copied: usize,
}

/// The leader, and its virtual clock.
struct Leader {
    decisions: SimulatedLeader,
    timing: Timing,
    now: Instant,
    renewed: Option<Instant>,
}

impl Cluster {
    pub(super) fn new() -> Cluster {
        let mut state = ClusterState::new(ClusterId([1; 16]), COPIES);
        state.apply(StateChange::begin(Release::current(), Placement::Spread));
        Cluster { state }
    }

    pub(super) fn len(&self) -> usize {
        self.state.members().count()
    }

    /// Adds a member, and does not wait until it has its slots.
    pub(super) fn add_member(&mut self) {
        self.state.apply(join_of(self.len()));
    }

    /// Lets the members work until all slots are in place.
    pub(super) fn settle(&mut self) {
        self.work(&mut Cost::default());
    }

    /// Adds a member, and gives it its slots.
    pub(super) fn join(&mut self) -> Cost {
        let mut cost = Cost::default();
        self.commit(vec![vec![join_of(self.len())]], &mut cost);
        self.work(&mut cost);
        cost
    }

    /// All members of a zone stop. Returns the cost of the failover, and that of the repair.
    pub(super) fn lose_zone(mut self) -> (Cost, Cost) {
        let mut leader = Leader::new();
        let survives = |member: &Member| member.description.zone.as_deref() != Some(FAILING_ZONE);
        leader.heartbeat(&self.state, |_| true);
        let mut next_phase = || {
            let (mut cost, began) = (Cost::default(), leader.now);
            let changes = loop {
                let changes = leader.heartbeat(&self.state, survives);
                if !changes.is_empty() {
                    break changes;
                }
            };
            cost.waiting = leader.now - began;
            // The leader does not wait for one of its proposals before it makes the next.
            self.commit(changes.into_iter().map(|change| vec![change]).collect(), &mut cost);
            self.work(&mut cost);
            cost
        };
        (next_phase(), next_phase())
    }

    /// The CPU time of the leader's decisions in one second, while all members renew their leases.
    pub(super) fn lease_time(&self) -> Duration {
        let mut leader = Leader::new();
        let (end, began) = (leader.now + Duration::from_secs(LEASE_SECONDS.into()), thread_time());
        while leader.now < end {
            assert_eq!(leader.heartbeat(&self.state, |_| true), [], "no member is silent");
        }
        (thread_time() - began) / LEASE_SECONDS
    }

    pub(super) fn state_bytes(&self) -> usize {
        encoded_len(&self.state)
    }

    /// The bytes that the state gains if every member reports on its snapshot for every slot.
    pub(super) fn snapshot_report_bytes(&self) -> usize {
        let of_slot: usize =
            self.state.members().map(|member| encoded_len(&(member.number, Position::default()))).sum();
        of_slot * usize::from(SLOT_COUNT)
    }

    /// The most slots that a member stores, as a multiple of the mean.
    pub(super) fn fullest(&self) -> f64 {
        let mut counts = BTreeMap::<_, usize>::new();
        for holder in self.state.slots().flat_map(|(_, slot)| slot.holders()) {
            *counts.entry(holder).or_default() += 1;
        }
        let mean = counts.values().sum::<usize>() as f64 / self.len() as f64;
        counts.into_values().max().unwrap_or_default() as f64 / mean
    }

    /// The most connections for replication that a member has, in both directions. An owner has one
    /// to each member with replicas of its slots.
    pub(super) fn replication_connections(&self) -> usize {
        let pairs = self.state.slots().flat_map(|(_, slot)| slot.replicas.iter().map(|replica| (slot.owner, *replica)));
        let mut counts = BTreeMap::<_, usize>::new();
        for (owner, replica) in BTreeSet::from_iter(pairs) {
            for end in [owner, Some(replica)] {
                *counts.entry(end).or_default() += 1;
            }
        }
        counts.into_values().max().unwrap_or_default()
    }

    /// Commits the members' proposals in rounds, until there are none.
    fn work(&mut self, cost: &mut Cost) {
        let mut has_synced = false;
        loop {
            let proposals = self.proposals();
            if proposals.is_empty() {
                assert!(self.state.is_settled(), "no member has work, but the slots are not in place");
                return;
            }
            let syncs = proposals.iter().flatten().any(|change| matches!(change, StateChange::Synced { .. }));
            if syncs && std::mem::replace(&mut has_synced, true) {
                cost.waiting += self.state.sync_pause();
            }
            self.commit(proposals, cost);
        }
    }

    /// The changes that each member proposes in this state. A full sync is complete at once.
    fn proposals(&self) -> Vec<Vec<StateChange>> {
        let (state, epoch) = (&self.state, self.state.epoch());
        let mut syncing = BTreeMap::<_, SlotSet>::new();
        let mut positions = BTreeMap::<_, Vec<_>>::new();
        for (slot, listed) in state.slots() {
            if let Some(owner) = listed.owner {
                for to in &listed.syncing {
                    syncing.entry((owner, *to)).or_default().insert(slot);
                }
            } else {
                for replica in listed.replicas.iter().filter(|replica| !state.has_reported(slot, **replica)) {
                    positions.entry(*replica).or_default().push((slot, POSITION));
                }
            }
        }
        let mut by_member = BTreeMap::<_, Vec<_>>::new();
        let mut propose = |member, change| by_member.entry(member).or_default().push(change);
        for ((owner, number), slots) in syncing {
            propose(owner, StateChange::Synced { number, incarnation: incarnation_of(number), slots, epoch });
        }
        for (number, positions) in positions {
            propose(number, StateChange::Report { number, incarnation: incarnation_of(number), positions, epoch });
        }
        for from in state.members().map(|member| member.number) {
            for (to, slots) in state.handovers(from) {
                propose(from, StateChange::HandOver { from, to, slots, epoch });
            }
        }
        by_member.into_values().collect()
    }

    /// Applies one round. The lists are proposed at the same time, each one change after another.
    fn commit(&mut self, proposals: Vec<Vec<StateChange>>, cost: &mut Cost) {
        cost.waiting += COMMIT * proposals.iter().map(Vec::len).max().unwrap_or_default() as u32;
        let changes: Vec<_> = proposals.into_iter().flatten().collect();
        let (bytes, copied) = (changes.iter().map(encoded_len).sum::<usize>(), changes.iter().map(copied_by));
        cost.changes += changes.len();
        cost.copied += copied.sum::<usize>();
        let mut topologies = TopologyBuilder::default();
        topologies.build(&self.state, Some(LEADER));
        let began = thread_time();
        for change in changes {
            // As on a node, the previous state is still in use while the next one is computed.
            let mut next = self.state.clone();
            next.apply(change);
            self.state = next;
            black_box((topologies.build(&self.state, Some(LEADER)), self.state.handovers(LEADER)));
        }
        cost.cpu += thread_time() - began;
        cost.sent += bytes * (self.state.members().filter(|member| member.status == MemberStatus::Up).count() - 1);
    }
}

impl Leader {
    fn new() -> Leader {
        let (timing, now) = (Timing::default(), Instant::now());
        Leader { decisions: SimulatedLeader::new(LEADER, timing.clone(), now), timing, now, renewed: None }
    }

    /// Lets the time of a heartbeat pass, in which running members may renew their leases. Returns
    /// the leader's proposals.
    fn heartbeat(&mut self, state: &ClusterState, is_running: impl Fn(&Member) -> bool) -> Vec<StateChange> {
        self.now += self.timing.heartbeat;
        if self.renewed.is_none_or(|at| self.now - at >= self.timing.renewal) {
            self.renewed = Some(self.now);
            for member in state.members().filter(|member| is_running(member)) {
                assert!(self.decisions.renew(state, member, self.now), "node {} has no lease", member.number);
            }
        }
        self.decisions.heartbeat(state, self.now)
    }
}

/// The request to join of the member with this index. Its id derives from the index, so that every
/// run has the same placement.
fn join_of(index: usize) -> StateChange {
    let mut id = [0; 20];
    id[..8].copy_from_slice(&(index as u64).to_le_bytes());
    let description = Description {
        id: NodeId::from_bytes(id),
        host: format!("10.0.{}.{}", index / 250, index % 250 + 1),
        open_port: 6379,
        direct_port: 6380,
        http_port: 9999,
        peer_port: 8001,
        raft_port: 7000,
        zone: Some(format!("zone-{}", index % ZONES)),
        weight: 1000,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    StateChange::Join { description, incarnation: incarnation_of(NodeNumber(index as u32 + 1)) }
}

/// Real incarnations are random, so they take the longest encoding.
fn incarnation_of(number: NodeNumber) -> Incarnation {
    Incarnation(u64::MAX - u64::from(number.0))
}

fn copied_by(change: &StateChange) -> usize {
    if let StateChange::Synced { slots, .. } = change { slots.len() } else { 0 }
}

fn encoded_len(value: &impl Serialize) -> usize {
    postcard::to_vec(value).expect("the state and its changes can be encoded").len()
}
