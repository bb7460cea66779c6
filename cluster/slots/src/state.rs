//! The state that the nodes agree on by Raft: the members, the owner and the replicas of each slot,
//! and the planned placement of the slots.
//!
//! Only a [`StateChange`] alters it. The Raft log brings every change to every node in the same order.
//! [`ClusterState::apply`] is a pure function of the state and the change. So all nodes reach the
//! same state. Every change that has an effect raises the epoch by one.
//!
//! `target` is the planned placement of the slots, which [`crate::assign`] computes from the
//! members that are eligible for slots. The actual placement follows it in steps. A node that the
//! target names for a slot is first listed as syncing, and the owner sends it the slot's contents.
//! Then it becomes a replica, and the owner may hand the slot over to it.

mod announcement;
mod apply;
mod bad_disks;
mod change;
mod claim;
mod current_disks;
mod facts;
mod fixed_point;
mod journals;
mod kept_copies;
mod level;
mod logs;
mod min_acks;
mod moves;
mod placement;
mod records;
mod removal;
mod settings;
mod settle;
mod slot_set;
mod snapshots;
mod stand_ins;
mod subject;
mod succession;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use arrayvec::ArrayVec;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::per_slot::PerSlot;
use crate::slots::{MAX_COPIES, NodeNumber, SlotTable};
use crate::steps;
use crate::topology::{NodeId, address};
use fixed_point::FixedPoint;

pub use announcement::{Announcement, Setting, UNSET};
pub use apply::{MAX_MEMBERS, MAX_WEIGHT, SUPPORTED_MEMBERS};
pub use bad_disks::DiskFault;
pub use change::{Applied, Refusal, StateChange};
pub use facts::Facts;
pub use journals::JournalReport;
pub use kept_copies::{KeptCopy, Losses};
pub use min_acks::MinAcks;
pub use placement::Placement;
pub use records::{MemberRecord, MemberRecords};
pub use slot_set::SlotSet;
pub use snapshots::SnapshotMark;
pub use subject::{Fact, Subject};

/// Identifies the cluster. It is drawn at random when the cluster is formed, so that nodes can
/// recognize nodes of another cluster. Shown as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

/// The text is not a [`ClusterId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a cluster's id: it takes 32 hexadecimal digits")]
pub struct InvalidClusterId(String);

/// One run of a node as a member: a random number that the process draws when it starts. After it
/// was declared down, the process continues with [the next one](Self::next).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// The version of a node's data of a slot. Two nodes at the same position have the same data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The epoch at which the owner took the slot over.
    pub epoch: u64,
    /// The number of *effects*: the changes of the slot's data that the owner sends to the
    /// replicas. A replica that becomes owner continues the count. A new owner without the slot's
    /// data begins at 0.
    pub sequence: u64,
}

/// How a node describes itself when it joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub id: NodeId,
    /// Host name or address, as announced to clients and other nodes.
    pub host: String,
    pub open_port: u16,
    /// 0 if the port is off. The same holds for the ports below.
    pub direct_port: u16,
    pub http_port: u16,
    pub peer_port: u16,
    pub raft_port: u16,
    /// The availability zone, if it is known.
    pub zone: Option<String>,
    /// The node's capacity relative to other nodes, in thousandths.
    pub weight: u32,
    /// The version of its program. It tells which formats the node can read: see
    /// [`Member::release`].
    pub version: String,
}

/// The status of a member in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStatus {
    /// The node serves.
    Up,
    /// The node is shutting down in an orderly way, and hands its slots to replicas. It stays
    /// eligible for slots, so that it gets them back after a restart.
    Leaving,
    /// The node has shut down, or has not contacted the Raft leader for so long that its lease to
    /// serve slots has ended. It stays eligible for slots, so that it gets them back after a
    /// restart.
    Down,
    /// The node is down, and its slots were assigned to other nodes: it has been down for too long,
    /// or a newer member has its address.
    Lost,
    /// All data of the node is moving to other nodes.
    Draining,
    /// The node stores nothing any more, and may be removed. Its process may have ended.
    Drained,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub number: NodeNumber,
    pub incarnation: Incarnation,
    pub description: Description,
    pub status: MemberStatus,
    /// The epoch at which `status` last changed.
    pub since_epoch: u64,
}

/// The nodes that store a slot. No node is listed twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The node that serves the slot. `None` from the failure of the owner until another node takes
    /// the slot over.
    pub owner: Option<NodeNumber>,
    /// The epoch at which the owner took the slot over. Without an owner: the epoch at which the
    /// slot lost it.
    pub owned_since: u64,
    /// The nodes that have all data of the slot, and get all its changes from the owner.
    pub replicas: ArrayVec<NodeNumber, MAX_COPIES>,
    /// The nodes that are still being sent the slot's data.
    pub syncing: ArrayVec<NodeNumber, MAX_COPIES>,
    /// The epoch at which a node was last added to `syncing`.
    pub syncing_since: u64,
}

/// The groups that `forebay groups apply` has set, as the text of a groups file. All nodes use them
/// instead of the groups in their own configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupsText {
    /// Rises by one with each change.
    pub version: u64,
    pub text: String,
}

/// The state of the cluster. A clone and its original share their memory, and a change copies only
/// the part that it alters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct ClusterState {
    cluster: ClusterId,
    epoch: u64,
    copies: u8,
    /// The highest number that was ever assigned to a node.
    last_number: u32,
    members: Arc<BTreeMap<NodeNumber, Member>>,
    slots: Arc<PerSlot<Slot>>,
    target: Arc<SlotTable>,
    /// The positions that replicas have reported for slots without an owner.
    reports: Arc<BTreeMap<u16, Vec<(NodeNumber, Position)>>>,
    groups: Option<GroupsText>,
    facts: Arc<Facts>,
    feed_leader: Option<NodeNumber>,
    #[serde(skip)]
    records: Arc<MemberRecords>,
    #[serde(skip)]
    fixed_point: FixedPoint,
}

impl ClusterState {
    /// A cluster without members. Each slot will be stored on `copies` nodes (1 to [`MAX_COPIES`])
    /// as soon as there are as many.
    pub fn new(cluster: ClusterId, copies: u8) -> ClusterState {
        ClusterState {
            cluster,
            epoch: 0,
            copies: copies.clamp(1, MAX_COPIES as u8),
            last_number: 0,
            members: Arc::default(),
            slots: Arc::new(PerSlot::all(Slot::default())),
            target: Arc::new(SlotTable::vacant()),
            reports: Arc::default(),
            groups: None,
            facts: Arc::default(),
            feed_leader: None,
            records: Arc::default(),
            fixed_point: FixedPoint::default(),
        }
    }

    /// The version of the state, which rises by one with every change that has an effect. 0: there
    /// is no cluster yet.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The number of nodes that should store each slot, the owner included.
    pub fn copies(&self) -> usize {
        usize::from(self.copies)
    }

    /// The number of nodes that can store each slot: [`Self::copies`], or fewer in a smaller
    /// cluster. A lost member counts, because no operator has decided that the cluster should be
    /// smaller.
    pub fn wanted_copies(&self) -> usize {
        let stays = |member: &&Member| !matches!(member.status, MemberStatus::Draining | MemberStatus::Drained);
        self.copies().min(self.members().filter(|member| member.description.weight > 0).filter(stays).count())
    }

    /// The members that are down, and without which the planned placement has fewer than `needed`
    /// nodes for some slot. Empty if too few members are up to replace them.
    pub fn missed_members(&self, needed: usize) -> Vec<NodeNumber> {
        let down: Vec<_> =
            self.members().filter(|member| member.status == MemberStatus::Down).map(|member| member.number).collect();
        let up = self.members().filter(|member| member.status == MemberStatus::Up && member.is_assignable()).count();
        if down.is_empty() || needed < 2 || up < needed {
            return Vec::new();
        }
        let is_down = |number: &&NodeNumber| down.binary_search(number).is_ok();
        let mut missed = BTreeSet::new();
        for (_, holders) in self.target.iter() {
            steps::count();
            if holders.iter().filter(|holder| !is_down(holder)).count() < needed {
                missed.extend(holders.iter().filter(is_down).copied());
            }
        }
        missed.into_iter().collect()
    }

    /// True if the cluster has two members. Only one of them votes, so it cannot be replaced.
    pub fn is_a_pair(&self) -> bool {
        self.members().filter(|member| member.status != MemberStatus::Drained).count() == 2
    }

    /// All members, in the order of their numbers.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The member with this number.
    pub fn member(&self, number: NodeNumber) -> Option<&Member> {
        self.members.get(&number)
    }

    /// The member with this id.
    pub fn member_by_id(&self, id: &NodeId) -> Option<&Member> {
        self.members().find(|member| member.description.id == *id)
    }

    /// # Panics
    /// When `slot` is not below [`crate::SLOT_COUNT`].
    pub fn slot(&self, slot: u16) -> &Slot {
        self.slots.get(slot)
    }

    /// Every slot, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = (u16, &Slot)> {
        self.slots.iter()
    }

    /// The slots that differ from those of `other`, in ascending order. If one state derives from
    /// the other, the time depends only on the number of changed slots.
    pub fn changed_slots(&self, other: &ClusterState) -> impl Iterator<Item = u16> {
        self.slots.unshared(&other.slots).filter(|slot| self.slot(*slot) != other.slot(*slot))
    }

    /// True if one state derives from the other, and no change since has touched the members or the
    /// planned placement.
    pub(crate) fn shares_members_and_target(&self, other: &ClusterState) -> bool {
        Arc::ptr_eq(&self.members, &other.members) && Arc::ptr_eq(&self.target, &other.target)
    }

    /// The planned placement of the slots.
    pub fn target(&self) -> &SlotTable {
        &self.target
    }

    /// The slots without an owner.
    pub fn orphaned(&self) -> impl Iterator<Item = u16> {
        self.slots().filter(|(_, slot)| slot.owner.is_none()).map(|(number, _)| number)
    }

    /// True if the member has reported the position of its replica of a slot without an owner.
    pub fn has_reported(&self, slot: u16, number: NodeNumber) -> bool {
        self.reports.get(&slot).is_some_and(|reports| reports.iter().any(|(reporter, _)| *reporter == number))
    }

    /// The groups that `forebay groups apply` has set, if any.
    pub fn groups(&self) -> Option<&GroupsText> {
        self.groups.as_ref()
    }

    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// The feed leader: the node that reads the change feeds of the database.
    pub fn feed_leader(&self) -> Option<NodeNumber> {
        self.feed_leader
    }

    fn is_up(&self, number: NodeNumber) -> bool {
        self.member(number).is_some_and(|member| member.status == MemberStatus::Up)
    }
}

impl Serialize for ClusterState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ClusterState::serialize(self, serializer)
    }
}

/// `remote = "Self"` derives the inherent function that reads the stored fields.
impl<'de> Deserialize<'de> for ClusterState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ClusterState, D::Error> {
        let mut state = ClusterState::deserialize(deserializer)?;
        state.read_all_facts();
        Ok(state)
    }
}

impl Incarnation {
    /// The incarnation with which the same process joins again. It tells the cluster that the node
    /// still has its memory.
    pub fn next(self) -> Incarnation {
        Incarnation(self.0.wrapping_add(1))
    }
}

impl Description {
    /// The peer port's address, as `host:port`.
    pub fn peer_address(&self) -> String {
        address(&self.host, self.peer_port)
    }

    /// The raft port's address, as `host:port`.
    pub fn raft_address(&self) -> String {
        address(&self.host, self.raft_port)
    }
}

impl MemberStatus {
    /// Every status.
    pub const ALL: [MemberStatus; 6] = [
        MemberStatus::Up,
        MemberStatus::Leaving,
        MemberStatus::Down,
        MemberStatus::Lost,
        MemberStatus::Draining,
        MemberStatus::Drained,
    ];

    /// The word in `forebay cluster status` and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            MemberStatus::Up => "up",
            MemberStatus::Leaving => "leaving",
            MemberStatus::Down => "down",
            MemberStatus::Lost => "lost",
            MemberStatus::Draining => "draining",
            MemberStatus::Drained => "drained",
        }
    }
}

impl Member {
    /// True if slots may be assigned to the member. A member that is down stays eligible for a
    /// while.
    pub fn is_assignable(&self) -> bool {
        self.description.weight > 0
            && matches!(self.status, MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Down)
    }

    /// True if the member may be listed as an owner or a replica of slots, or as syncing them.
    pub fn may_store_slots(&self) -> bool {
        matches!(self.status, MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining)
    }
}

impl Slot {
    /// True if the node is the slot's owner, a replica, or syncing.
    pub fn is_stored_by(&self, number: NodeNumber) -> bool {
        self.holders().any(|holder| holder == number) || self.syncing.contains(&number)
    }

    /// The nodes that have all data of the slot: the owner first, if there is one, then the
    /// replicas.
    pub fn holders(&self) -> impl Iterator<Item = NodeNumber> {
        self.owner.into_iter().chain(self.replicas.iter().copied())
    }
}

impl ClusterId {
    /// Parses an id in the form in which it is shown.
    ///
    /// # Errors
    /// When `text` is not 32 hexadecimal digits.
    pub fn parse(text: &str) -> Result<ClusterId, InvalidClusterId> {
        let is_valid = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = is_valid.then(|| u128::from_str_radix(text, 16).ok()).flatten();
        number.map(|number| ClusterId(number.to_be_bytes())).ok_or_else(|| InvalidClusterId(text.to_owned()))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

#[cfg(test)]
mod tests;
