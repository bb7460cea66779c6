//! How nodes without a cluster find each other, and choose the node that forms the cluster.
//!
//! Each node greets its seeds (the nodes that `--join` and `--discover` name), and the nodes that
//! others report. The node with the smallest id forms the cluster. Nodes with seeds and
//! `--bootstrap-expect 1` only join a cluster, and are left out of this choice. The chosen node
//! waits until it knows as many nodes as are expected, and each of them has reported the same set
//! of known nodes. It also waits until every node in its `--join` answers, because a silent one may
//! be a member of a cluster that the others have forgotten with their disks.
//!
//! # Why only one node forms a cluster
//!
//! 1. A node forgets only nodes that have been silent for `Timing::forget_after`. This proof
//!    assumes that they never return, and leaves them out. Of the other nodes, a node forgets none,
//!    so the set of nodes that it knows only grows.
//! 2. A node draws the cluster's id when it decides to form the cluster, and includes it in every
//!    greeting from then on, even before it has started Raft. [`Candidates::next`] and
//!    [`Candidates::greeting`] run under one lock.
//! 3. Assume that P and Q both form a cluster, and both know some node N. (There always is such a
//!    node if more than half of all nodes are expected.) P decided only when N had reported exactly
//!    the set that P knew, and Q only when N had reported exactly the set that Q knew. By step 1,
//!    N's set only grows, so one of the two sets includes the other. Let P be the node with the
//!    smaller set. P is in that set, so Q knew P. Therefore P had also reported to Q exactly the
//!    set that Q knew.
//! 4. If P knew Q when P decided, both knew each other, and only the node with the smaller id
//!    decided to form a cluster. Otherwise, P learned of Q only after its own decision. P's report
//!    to Q in step 3 includes Q, so it was sent even later. By step 2, the same greeting named P's
//!    cluster, so Q joined that cluster. Both cases contradict the assumption.
//!
//! # Which cluster a node joins
//!
//! A node joins only a cluster that it has found itself. It finds a cluster by its seeds, or by
//! nodes that had no cluster when it first heard of them. A member of another cluster may greet
//! this node by mistake, because this node now has the former address of a node of that cluster.
//! This node answers the greeting, but does not join that cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::slots::NodeNumber;
use crate::state::{ClusterId, Description, Incarnation};
use crate::topology::NodeId;

/// The number of the node that forms a cluster: the first that is assigned.
pub(super) const FIRST: NodeNumber = NodeNumber(1);

/// How nodes introduce themselves to each other.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    pub(super) description: Description,
    pub(super) incarnation: Incarnation,
    /// The node's cluster and its number there, if it has a cluster or has decided to form one.
    pub(super) identity: Option<(ClusterId, NodeNumber)>,
    /// True if the node would form a cluster. A node that only joins counts as known, but no node
    /// waits for it to form the cluster.
    pub(super) may_form: bool,
    /// The node itself and all nodes that have greeted it, with the addresses of their peer ports.
    /// Receivers ignore the list if `identity` is set.
    pub(super) known: Vec<(NodeId, String)>,
}

/// The next step of a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Form the cluster.
    Form(ClusterId),
    /// Wait, because another node forms the cluster, or not all nodes know each other yet.
    Wait { missing: usize, known: Vec<String> },
    /// Join the cluster through this address.
    Join(ClusterId, String),
}

/// The other nodes that a node without a cluster knows, and its decision to form a cluster.
pub(super) struct Candidates {
    me: Description,
    expect: usize,
    heard: BTreeMap<NodeId, Candidate>,
    /// Nodes that others have reported, with the reported addresses.
    reported: BTreeMap<NodeId, String>,
    cluster: Option<(ClusterId, String)>,
    /// The cluster that this node has decided to form.
    forms: Option<ClusterId>,
    /// The cluster and number in this node's Raft log.
    stored: Option<(ClusterId, NodeNumber)>,
    /// With seeds and an `expect` of 1, this node only joins a cluster. This holds even if it is
    /// its own only seed, because other nodes may have joined it before it lost its disk.
    has_seeds: bool,
    /// The addresses in `--join` that did not answer the last greeting.
    pub(super) silent_seeds: Vec<String>,
    /// The only cluster that this node may join, and the addresses of its members.
    former: Option<(ClusterId, Vec<String>)>,
}

struct Candidate {
    address: String,
    may_form: bool,
    known: BTreeSet<NodeId>,
    heard: Instant,
}

impl Candidates {
    pub(super) fn new(me: Description, expect: usize, has_seeds: bool) -> Candidates {
        Candidates {
            me,
            expect: expect.max(1),
            heard: BTreeMap::new(),
            reported: BTreeMap::new(),
            cluster: None,
            forms: None,
            stored: None,
            has_seeds,
            silent_seeds: Vec::new(),
            former: None,
        }
    }

    /// Lets this node neither form a cluster nor join another one than `cluster`, whose members
    /// were last seen at `addresses`.
    pub(super) fn join_only(&mut self, cluster: ClusterId, addresses: Vec<String>) {
        self.former = Some((cluster, addresses));
    }

    /// Names the cluster in this node's log in every greeting. Call it before the first one, because
    /// Raft takes a while to start, and new nodes would count this one towards a cluster of their own.
    pub(super) fn note_stored(&mut self, cluster: ClusterId, number: NodeNumber) {
        self.stored = Some((cluster, number));
    }

    /// Handles the greeting of a node that called this one.
    pub(super) fn note_caller(&mut self, greeting: &Greeting, now: Instant) {
        let id = &greeting.description.id;
        let was_found = self.heard.contains_key(id) || self.reported.contains_key(id);
        if greeting.identity.is_none() || was_found {
            self.note_answer(greeting, now);
        }
    }

    /// Handles the greeting with which a node answered this one.
    pub(super) fn note_answer(&mut self, greeting: &Greeting, now: Instant) {
        let id = &greeting.description.id;
        if *id == self.me.id {
            return;
        }
        let address = greeting.description.peer_address();
        self.reported.remove(id);
        if let Some((cluster, _)) = greeting.identity {
            if self.former.as_ref().is_none_or(|(former, _)| *former == cluster) {
                self.cluster.get_or_insert_with(|| (cluster, address.clone()));
            }
            // The sender stays in the set of known nodes, so that other nodes learn of it and form
            // no second cluster. The set that it has reported is stored as empty. So it never
            // equals this node's set, and this node forms no second cluster either.
            self.heard.insert(id.clone(), Candidate { address, may_form: false, known: BTreeSet::new(), heard: now });
            return;
        }
        for (other, address) in &greeting.known {
            if *other != self.me.id && !self.heard.contains_key(other) {
                self.reported.insert(other.clone(), address.clone());
            }
        }
        let known = greeting.known.iter().map(|(id, _)| id.clone()).collect();
        self.heard.insert(id.clone(), Candidate { address, may_form: greeting.may_form, known, heard: now });
    }

    /// True if this node may form a cluster. Otherwise it only joins one.
    pub(super) fn may_form(&self) -> bool {
        self.former.is_none() && !(self.has_seeds && self.expect == 1)
    }

    /// Forgets the known cluster, because it could not be joined.
    pub(super) fn forget_cluster(&mut self) {
        self.cluster = None;
    }

    /// Forgets the nodes that have been silent since `since`.
    pub(super) fn forget_silent(&mut self, since: Instant) {
        self.heard.retain(|_, candidate| candidate.heard >= since);
    }

    /// This node's greeting. `identity` is its cluster and number, if it has them.
    pub(super) fn greeting(&self, incarnation: Incarnation, identity: Option<(ClusterId, NodeNumber)>) -> Greeting {
        Greeting {
            description: self.me.clone(),
            incarnation,
            identity: identity.or(self.stored).or(self.forms.map(|cluster| (cluster, FIRST))),
            may_form: self.may_form(),
            known: self.known(),
        }
    }

    /// This node and all nodes that it has heard from directly.
    fn known(&self) -> Vec<(NodeId, String)> {
        let others = self.heard.iter().map(|(id, candidate)| (id.clone(), candidate.address.clone()));
        std::iter::once((self.me.id.clone(), self.me.peer_address())).chain(others).collect()
    }

    /// The addresses of all nodes to greet.
    pub(super) fn addresses(&self) -> BTreeSet<String> {
        let heard = self.heard.values().map(|candidate| &candidate.address);
        let former = self.former.iter().flat_map(|(_, addresses)| addresses);
        heard.chain(self.reported.values()).chain(former).cloned().collect()
    }

    /// Decides to form a cluster, regardless of other nodes.
    pub(super) fn form_alone(&mut self) {
        self.forms = Some(ClusterId(rand::random()));
    }

    /// The next step. A decision to form a cluster is part of every greeting from now on, and is
    /// never changed.
    pub(super) fn next(&mut self) -> Next {
        if let Some(cluster) = self.forms {
            return Next::Form(cluster);
        }
        if let Some((cluster, address)) = &self.cluster {
            return Next::Join(*cluster, address.clone());
        }
        let known: BTreeSet<NodeId> = self.known().into_iter().map(|(id, _)| id).collect();
        let is_enough = known.len() >= self.expect && self.may_form() && self.silent_seeds.is_empty();
        let is_first = self.heard.iter().all(|(id, candidate)| !candidate.may_form || *id > self.me.id);
        let agree = self.heard.values().all(|candidate| candidate.known == known);
        if is_enough && agree && is_first {
            return Next::Form(*self.forms.insert(ClusterId(rand::random())));
        }
        let addresses = self.heard.values().map(|candidate| candidate.address.clone()).collect();
        Next::Wait { missing: self.expect.saturating_sub(known.len()), known: addresses }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::description;
    use super::*;

    fn candidates(node: u8, expect: usize) -> Candidates {
        Candidates::new(description(node), expect, true)
    }

    /// The greeting of a node without a cluster.
    fn greeting(of: &Candidates) -> Greeting {
        of.greeting(Incarnation(1), None)
    }

    fn with_identity(greeting: Greeting) -> Greeting {
        Greeting { identity: Some((ClusterId([9; 16]), FIRST)), ..greeting }
    }

    fn greet(one: &mut Candidates, other: &mut Candidates) {
        let now = Instant::now();
        let said = greeting(one);
        other.note_caller(&said, now);
        one.note_answer(&greeting(other), now);
    }

    fn forms(node: &mut Candidates) -> bool {
        matches!(node.next(), Next::Form(_))
    }

    #[test]
    fn the_smallest_id_forms_the_cluster_when_all_know_the_same_nodes() {
        let [mut a, mut b, mut c] = [1, 2, 3].map(|node| candidates(node, 3));
        greet(&mut a, &mut b);
        assert_eq!(a.next(), Next::Wait { missing: 1, known: vec!["node-2:8002".to_owned()] });
        greet(&mut b, &mut c);
        greet(&mut a, &mut b);
        assert!(a.addresses().contains("node-3:8003"), "b has reported it: {:?}", a.addresses());
        assert!(matches!(a.next(), Next::Wait { missing: 1, .. }), "c has not greeted it yet: {:?}", a.next());
        greet(&mut a, &mut c);
        assert!(forms(&mut a));
        for other in [&mut b, &mut c] {
            assert!(matches!(other.next(), Next::Wait { missing: 0, .. }));
        }
    }

    #[test]
    fn an_existing_cluster_is_joined() {
        let mut a = candidates(1, 2);
        a.note_answer(&with_identity(greeting(&candidates(2, 2))), Instant::now());
        assert_eq!(a.next(), Next::Join(ClusterId([9; 16]), "node-2:8002".to_owned()));
    }

    #[test]
    fn the_cluster_of_a_caller_is_joined_only_if_the_caller_was_known_before() {
        let [mut a, mut b, c] = [1, 2, 3].map(|node| candidates(node, 2));
        let now = Instant::now();
        a.note_caller(&with_identity(greeting(&c)), now);
        assert_eq!(a.next(), Next::Wait { missing: 1, known: Vec::new() });
        assert_eq!(a.addresses(), BTreeSet::new(), "a must not greet c, because it would then join the cluster of c");
        greet(&mut b, &mut a);
        a.note_caller(&with_identity(greeting(&b)), now);
        assert_eq!(a.next(), Next::Join(ClusterId([9; 16]), "node-2:8002".to_owned()));
    }

    /// The node starts Raft a while after its decision. Nodes that it greets in between must join
    /// its cluster.
    #[test]
    fn a_decision_to_form_is_part_of_the_next_greeting() {
        let [mut a, mut b] = [1, 2].map(|node| candidates(node, 2));
        greet(&mut a, &mut b);
        greet(&mut a, &mut b);
        let Next::Form(cluster) = a.next() else { panic!("both know both") };
        assert_eq!(greeting(&a).identity, Some((cluster, FIRST)));
        assert_eq!(a.next(), Next::Form(cluster), "the decision stays");
        let mut late = candidates(3, 2);
        greet(&mut late, &mut a);
        assert_eq!(late.next(), Next::Join(cluster, "node-1:8001".to_owned()));
    }

    #[test]
    fn a_node_that_expects_one_node_forms_a_cluster_only_without_seeds() {
        let mut a = candidates(1, 1);
        assert!(matches!(a.next(), Next::Wait { .. }));
        assert!(forms(&mut Candidates::new(description(1), 1, false)));
    }

    /// The joining node has the smallest id, but must not be chosen.
    #[test]
    fn a_node_that_only_joins_is_counted_and_blocks_no_other() {
        let (mut joins, mut forms) = (candidates(1, 1), candidates(2, 2));
        greet(&mut joins, &mut forms);
        greet(&mut joins, &mut forms);
        assert!(matches!(forms.next(), Next::Form(_)));
        assert!(matches!(joins.next(), Next::Wait { .. }));
    }

    #[test]
    fn a_silent_node_is_forgotten() {
        let [mut a, mut b] = [1, 2].map(|node| candidates(node, 2));
        greet(&mut a, &mut b);
        a.forget_silent(Instant::now());
        assert!(matches!(a.next(), Next::Wait { missing: 1, .. }));
    }

    /// If more than half of the nodes are expected, at most one of them forms a cluster. The number
    /// and the order of their greetings do not matter, and answers may be lost. In the end, one
    /// node forms the cluster. No node starts Raft in this test, so a greeting names a cluster only
    /// if its sender has decided to form one.
    #[test]
    fn two_nodes_never_form_a_cluster_each() {
        use proptest::prelude::*;
        proptest!(|(meetings in proptest::collection::vec((0usize..5, 0usize..5, any::<bool>()), 0..60), expect in 3usize..=5)| {
            let mut nodes: Vec<Candidates> = (1..=5).map(|node| candidates(node, expect)).collect();
            let mut formed: Option<usize> = None;
            let last = (0..5).flat_map(|one| (0..5).map(move |other| (one, other, true)));
            for (one, other, is_answered) in meetings.into_iter().chain(last.clone()).chain(last) {
                if one == other {
                    continue;
                }
                let now = Instant::now();
                let asked = greeting(&nodes[one]);
                nodes[other].note_caller(&asked, now);
                let answer = greeting(&nodes[other]);
                if is_answered {
                    nodes[one].note_answer(&answer, now);
                }
                for index in [one, other] {
                    if formed != Some(index) && forms(&mut nodes[index]) {
                        prop_assert_eq!(formed, None);
                        formed = Some(index);
                    }
                }
            }
            prop_assert!(formed.is_some());
        });
    }
}
