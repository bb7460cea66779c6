//! The immutable view of the cluster by which every request is routed.

mod builder;

use std::fmt;
use std::sync::Arc;

use arrayvec::ArrayVec;
use serde::{Deserialize, Serialize};

use crate::per_slot::PerSlot;
use crate::slot::SLOT_COUNT;
use crate::slots::{MAX_COPIES, NodeNumber};
use crate::state::{ClusterState, Description, Incarnation, Member, MemberStatus, Placement};
use crate::steps;

pub use builder::TopologyBuilder;

/// A node's identity: 40 lowercase hexadecimal digits, as `CLUSTER NODES` shows them. It survives
/// restarts and changes of address.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId(Arc<str>);

/// Digits of a [`NodeId`] (Redis' `CLUSTER_NAMELEN`).
pub const NODE_ID_DIGITS: usize = 40;

/// The text is not a [`NodeId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a node id, which has {NODE_ID_DIGITS} lowercase hexadecimal digits")]
pub struct InvalidNodeId(String);

/// One member of the cluster, with the addresses for clients and other nodes. Port 0: that port is
/// off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyNode {
    pub number: NodeNumber,
    pub id: NodeId,
    /// Host name or address, as announced to clients and other nodes.
    pub host: String,
    pub open_port: u16,
    pub direct_port: u16,
    pub http_port: u16,
    pub peer_port: u16,
    pub raft_port: u16,
    /// The availability zone, if it is known.
    pub zone: Option<String>,
    pub status: MemberStatus,
    /// Host and peer port, as other nodes dial it.
    pub peer_address: String,
    /// Changes when the node restarts, and after it was declared down.
    pub incarnation: Incarnation,
}

/// The members, and the placement of each slot, at one epoch. Immutable: a change makes a new value
/// with the next epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    epoch: u64,
    /// In the order of their numbers.
    nodes: Arc<[TopologyNode]>,
    /// For each slot the owner's index in `nodes`, or [`NO_OWNER`].
    owners: Box<[NodeIndex]>,
    /// This node's index in `nodes`, or [`NOT_A_MEMBER`].
    here: NodeIndex,
    /// The other nodes of each slot, which are needed less often.
    copies: PerSlot<Copies>,
    placement: Placement,
}

/// An index in [`Topology::nodes`].
type NodeIndex = u16;

/// Stands in place of an index for a slot without an owner. It differs from [`NOT_A_MEMBER`], so
/// that [`Topology::is_here`] is false for such a slot in every process.
const NO_OWNER: NodeIndex = u16::MAX;

/// The index of a process that is not a member.
const NOT_A_MEMBER: NodeIndex = u16::MAX - 1;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Copies {
    /// The nodes with all data of the slot, except the owner.
    replicas: ArrayVec<NodeIndex, MAX_COPIES>,
    syncing: ArrayVec<NodeIndex, MAX_COPIES>,
    /// The planned owner.
    heir: Option<NodeIndex>,
}

impl Topology {
    /// The topology of a single node that owns every slot.
    pub fn solo(node: TopologyNode) -> Topology {
        Topology {
            epoch: 1,
            nodes: Arc::new([node]),
            owners: vec![0; usize::from(SLOT_COUNT)].into(),
            here: 0,
            copies: PerSlot::all(Copies::default()),
            placement: Placement::Spread,
        }
    }

    /// The topology that follows from a state. `here` is this process's number, if it is a member.
    pub fn of(state: &ClusterState, here: Option<NodeNumber>) -> Topology {
        let nodes: Arc<[_]> = state.members().map(TopologyNode::of).collect();
        Topology {
            epoch: state.epoch(),
            owners: (0..SLOT_COUNT).map(|slot| owner_in(&nodes, state, slot)).collect(),
            here: here.and_then(|number| index_of(&nodes, number)).unwrap_or(NOT_A_MEMBER),
            copies: PerSlot::from_fn(|slot| Copies::of(&nodes, state, slot)),
            placement: state.placement(),
            nodes,
        }
    }

    /// Takes one slot from a state with the same members.
    fn update_slot(&mut self, state: &ClusterState, slot: u16) {
        self.owners[usize::from(slot)] = owner_in(&self.nodes, state, slot);
        self.copies.set(slot, Copies::of(&self.nodes, state, slot));
    }

    /// The version, which rises by one with every change.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// All members, in the order of their numbers.
    pub fn nodes(&self) -> &[TopologyNode] {
        &self.nodes
    }

    /// The member with this number.
    pub fn node(&self, number: NodeNumber) -> Option<&TopologyNode> {
        index_of(&self.nodes, number).and_then(|index| self.at(index))
    }

    /// This process's own entry, if it is a member.
    pub fn here(&self) -> Option<&TopologyNode> {
        self.at(self.here)
    }

    /// The number of this process, if it is a member.
    pub fn number_here(&self) -> Option<NodeNumber> {
        self.here().map(|node| node.number)
    }

    /// True if this process is the only member, and so has all data.
    #[inline]
    pub fn is_alone(&self) -> bool {
        self.nodes.len() == 1 && self.here == 0
    }

    /// True if all slots should have the same owner. While slots are moving, they may have several.
    #[inline]
    pub fn is_together(&self) -> bool {
        self.placement == Placement::Together
    }

    /// The node that serves `slot`. `None` for a short while after its owner went down, or longer
    /// if no other node can take the slot.
    ///
    /// # Panics
    /// When `slot` is not below [`SLOT_COUNT`]. This holds for all methods that take a slot.
    pub fn owner_of(&self, slot: u16) -> Option<&TopologyNode> {
        self.at(self.owners[usize::from(slot)])
    }

    /// The position of the slot's owner in [`Self::nodes`].
    #[inline]
    pub fn owner_index(&self, slot: u16) -> Option<usize> {
        Some(self.owners[usize::from(slot)]).filter(|index| *index != NO_OWNER).map(usize::from)
    }

    /// The node that serves `slot`, or the one that will probably serve it soon. `CLUSTER SLOTS`
    /// and similar replies name this node, because they cannot list a slot without one.
    pub fn owner_or_heir_of(&self, slot: u16) -> Option<&TopologyNode> {
        self.owner_of(slot).or_else(|| self.replicas(slot).next()).or_else(|| self.at(self.copies.get(slot).heir?))
    }

    /// The replicas of `slot`: the nodes with all its data, except the owner.
    pub fn replicas(&self, slot: u16) -> impl Iterator<Item = &TopologyNode> {
        self.copies.get(slot).replicas.iter().filter_map(|index| self.at(*index))
    }

    /// The owner of `slot`, if it has one, then its replicas.
    pub fn holders(&self, slot: u16) -> impl Iterator<Item = &TopologyNode> {
        self.owner_of(slot).into_iter().chain(self.replicas(slot))
    }

    /// True if `slot` has neither an owner nor a replica, so that it may wait for a node to return.
    pub fn is_lost(&self, slot: u16) -> bool {
        self.owner_index(slot).is_none() && self.copies.get(slot).replicas.is_empty()
    }

    /// The nodes that are still receiving the data of `slot`.
    pub fn syncing(&self, slot: u16) -> impl Iterator<Item = &TopologyNode> {
        self.copies.get(slot).syncing.iter().filter_map(|index| self.at(*index))
    }

    /// True if this process is a replica of `slot`, and so has all its data.
    pub fn holds_whole(&self, slot: u16) -> bool {
        self.copies.get(slot).replicas.contains(&self.here)
    }

    /// True if this process is a replica of `slot`, and the slot will probably get another owner
    /// soon.
    pub fn may_be_successor(&self, slot: u16) -> bool {
        let owner = self.owners[usize::from(slot)];
        let is_leaving = self.at(owner).is_some_and(|owner| owner.status != MemberStatus::Up);
        self.holds_whole(slot) && (is_leaving || self.copies.get(slot).heir != Some(owner))
    }

    /// True if this process owns `slot`.
    #[inline]
    pub fn is_here(&self, slot: u16) -> bool {
        self.owners[usize::from(slot)] == self.here
    }

    /// The number of slots that this process owns.
    pub fn count_here(&self) -> usize {
        self.count_owned_by(self.here)
    }

    pub fn owns_any(&self, number: NodeNumber) -> bool {
        index_of(&self.nodes, number).is_some_and(|index| self.count_owned_by(index) > 0)
    }

    /// True if each slot has an owner, and `accepts` returns true for all owners.
    pub fn are_all_owners(&self, accepts: impl Fn(&TopologyNode) -> bool) -> bool {
        let refused = self.nodes.iter().zip(0..).filter(|(node, _)| !accepts(node)).map(|(_, index)| index);
        refused.chain([NO_OWNER]).all(|index| self.count_owned_by(index) == 0)
    }

    fn count_owned_by(&self, index: NodeIndex) -> usize {
        // With a sum as narrow as the indexes, the compiler compares many of them at once.
        self.owners.iter().fold(0, |count: u16, owner| count.wrapping_add((*owner == index).into())).into()
    }

    fn at(&self, index: NodeIndex) -> Option<&TopologyNode> {
        self.nodes.get(usize::from(index))
    }
}

impl Copies {
    fn of(nodes: &[TopologyNode], state: &ClusterState, slot: u16) -> Copies {
        steps::count();
        let (listed, index) = (state.slot(slot), |number: NodeNumber| index_of(nodes, number));
        Copies {
            replicas: listed.replicas.iter().copied().filter_map(index).collect(),
            syncing: listed.syncing.iter().copied().filter_map(index).collect(),
            heir: state.target().owner(slot).and_then(index),
        }
    }
}

fn owner_in(nodes: &[TopologyNode], state: &ClusterState, slot: u16) -> NodeIndex {
    state.slot(slot).owner.and_then(|owner| index_of(nodes, owner)).unwrap_or(NO_OWNER)
}

fn index_of(nodes: &[TopologyNode], number: NodeNumber) -> Option<NodeIndex> {
    let found = nodes.binary_search_by_key(&number, |node| node.number).ok()?;
    NodeIndex::try_from(found).ok().filter(|index| *index < NOT_A_MEMBER)
}

impl TopologyNode {
    fn of(member: &Member) -> TopologyNode {
        let Description { id, host, open_port, direct_port, http_port, peer_port, raft_port, zone, .. } =
            member.description.clone();
        let Member { number, status, incarnation, .. } = *member;
        let peer_address = address(&host, peer_port);
        TopologyNode {
            number,
            id,
            host,
            open_port,
            direct_port,
            http_port,
            peer_port,
            raft_port,
            zone,
            status,
            peer_address,
            incarnation,
        }
    }
}

/// `host:port`, as it is dialled and written. An IPv6 address is put in brackets.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl NodeId {
    /// Parses a node id.
    ///
    /// # Errors
    /// When `text` is not 40 lowercase hexadecimal digits.
    pub fn parse(text: &str) -> Result<NodeId, InvalidNodeId> {
        let valid = text.len() == NODE_ID_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if valid { Ok(NodeId(text.into())) } else { Err(InvalidNodeId(text.to_owned())) }
    }

    /// A node id from 20 random bytes.
    pub fn from_bytes(bytes: [u8; NODE_ID_DIGITS / 2]) -> NodeId {
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        NodeId(digits.into())
    }

    /// The 40 digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(text: String) -> Result<NodeId, InvalidNodeId> {
        NodeId::parse(&text)
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> String {
        id.as_str().to_owned()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Applied, ClusterId, StateChange};

    fn node() -> TopologyNode {
        TopologyNode {
            number: NodeNumber(1),
            id: NodeId::from_bytes([7; 20]),
            host: "127.0.0.1".to_owned(),
            open_port: 6379,
            direct_port: 6380,
            http_port: 9999,
            peer_port: 8001,
            raft_port: 7000,
            zone: None,
            status: MemberStatus::Up,
            peer_address: "127.0.0.1:8001".to_owned(),
            incarnation: Incarnation(1),
        }
    }

    #[test]
    fn a_lone_node_owns_every_slot() {
        let topology = Topology::solo(node());
        assert!((0..SLOT_COUNT).all(|slot| topology.is_here(slot) && topology.owner_of(slot) == topology.here()));
        assert_eq!(topology.count_here(), usize::from(SLOT_COUNT));
        assert!(topology.are_all_owners(|_| true) && !topology.are_all_owners(|_| false));
    }

    #[test]
    fn a_slot_without_an_owner_is_not_counted() {
        let mut topology = Topology::solo(node());
        topology.owners[7] = NO_OWNER;
        assert_eq!((topology.count_here(), topology.are_all_owners(|_| true)), (usize::from(SLOT_COUNT) - 1, false));
    }

    #[test]
    fn a_process_that_is_not_a_member_owns_no_slot() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 3);
        let topology = Topology::of(&state, None);
        assert!(topology.here().is_none());
        assert!((0..SLOT_COUNT).all(|slot| !topology.is_here(slot) && topology.owner_of(slot).is_none()));

        let numbers: Vec<_> = (1..=3).map(|node| join(&mut state, node)).collect();
        let topology = Topology::of(&state, None);
        assert!((0..SLOT_COUNT).all(|slot| !topology.is_here(slot) && topology.owner_of(slot).is_some()));
        assert_eq!(topology.nodes().iter().map(|node| node.number).collect::<Vec<_>>(), numbers);
    }

    #[test]
    fn the_topology_reflects_the_state() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 2);
        let numbers: Vec<_> = (1..=3).map(|node| join(&mut state, node)).collect();
        let topology = Topology::of(&state, Some(numbers[0]));
        assert_eq!((topology.epoch(), topology.number_here()), (3, Some(numbers[0])));
        for (slot, held) in state.slots() {
            let numbers_of = |nodes: Vec<&TopologyNode>| nodes.iter().map(|node| node.number).collect::<Vec<_>>();
            assert_eq!(numbers_of(topology.holders(slot).collect()), held.holders().collect::<Vec<_>>());
            assert_eq!(numbers_of(topology.syncing(slot).collect()), held.syncing.to_vec());
            assert_eq!(topology.is_here(slot), held.owner == Some(numbers[0]));
        }
        assert_eq!(topology.node(numbers[1]).map(|node| node.open_port), Some(6002));
    }

    #[test]
    fn a_slot_without_an_owner_has_a_planned_owner() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 1);
        let number = join(&mut state, 1);
        state.apply(StateChange::Down { number, incarnation: Incarnation(1) });
        let topology = Topology::of(&state, None);
        assert_eq!(topology.owner_of(0), None);
        assert_eq!(topology.owner_or_heir_of(0).map(|node| node.number), Some(number));
    }

    #[test]
    fn a_replica_may_be_the_successor_only_while_the_slot_is_about_to_move() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 2);
        let (first, second) = (join(&mut state, 1), join(&mut state, 2));
        let successors = |state: &ClusterState, number| {
            let topology = Topology::of(state, Some(number));
            (0..SLOT_COUNT).filter(|slot| topology.may_be_successor(*slot)).count()
        };
        assert_eq!(successors(&state, second), 0, "it has no data yet");
        let (incarnation, slots, epoch) = (Incarnation(1), crate::state::SlotSet::all(), state.epoch());
        state.apply(StateChange::Synced { number: second, incarnation, slots, epoch });
        let planned = successors(&state, second);
        assert!((1..usize::from(SLOT_COUNT)).contains(&planned), "{planned} slots are planned for the second node");
        for (to, slots) in state.handovers(first) {
            let epoch = state.epoch();
            state.apply(StateChange::HandOver { from: first, to, slots, epoch });
        }
        assert_eq!((successors(&state, first), successors(&state, second)), (0, 0), "all slots are in place");
        state.apply(StateChange::Drain { number: first });
        assert_eq!((successors(&state, first), successors(&state, second)), (0, usize::from(SLOT_COUNT) - planned));
    }

    /// A node that is being drained is not up itself, but can still hand its slots to another.
    #[test]
    fn only_another_member_that_is_up_can_take_over() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 2);
        let here = join(&mut state, 1);
        assert!(!state.has_successor(here));
        let other = join(&mut state, 2);
        assert!(state.has_successor(here));
        state.apply(StateChange::Drain { number: here });
        assert!(state.has_successor(here), "it is being drained");
        assert!(!state.has_successor(other));
    }

    fn join(state: &mut ClusterState, node: u8) -> NodeNumber {
        let description = Description {
            id: NodeId::from_bytes([node; 20]),
            host: "127.0.0.1".to_owned(),
            open_port: 6000 + u16::from(node),
            direct_port: 0,
            http_port: 0,
            peer_port: 0,
            raft_port: 0,
            zone: None,
            weight: 1000,
            version: "0.1.0".to_owned(),
        };
        let Applied::Joined { number, .. } =
            state.apply(StateChange::Join { description, incarnation: Incarnation(1) })
        else {
            panic!("the node was refused")
        };
        number
    }

    #[test]
    fn an_ipv6_address_stands_in_brackets() {
        let addresses =
            [("::1", "[::1]:8001"), ("[::1]", "[::1]:8001"), ("10.0.0.7", "10.0.0.7:8001"), ("n1", "n1:8001")];
        for (host, dialled) in addresses {
            assert_eq!(address(host, 8001), dialled);
        }
    }

    #[test]
    fn an_identity_is_forty_lowercase_digits() {
        let id = NodeId::from_bytes([0xab; 20]);
        assert_eq!(NodeId::parse(id.as_str()).as_ref(), Ok(&id));
        for wrong in ["", "ab", &"AB".repeat(20), &"g".repeat(40)] {
            assert!(NodeId::parse(wrong).is_err(), "{wrong}");
        }
    }
}
