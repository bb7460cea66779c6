//! How a cluster is formed.

use super::*;
use crate::state::{Applied, StateChange};

/// Otherwise a node that has lost its disk could form a second cluster with the restarting members.
/// The runtime has one thread, so Raft cannot start before the greeting.
#[tokio::test]
async fn a_restarted_member_names_its_cluster_before_raft_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = NodeSetup::new(1).await.on_disk(&directory).start(&[], 1).await;
    let number = first.joined().await;
    let cluster = first.state().cluster();
    first.crash().await;
    let second = NodeSetup::new(1).await.on_disk(&directory).start(&[], 1).await;
    let node = &second.membership.node;
    assert_eq!((node.cluster(), node.greeting().identity), (None, Some((cluster, number))));
    second.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_form_a_cluster_and_a_fourth_node_joins() {
    let began = Instant::now();
    let mut nodes = cluster(3).await;
    println!("three nodes: formed, votes assigned and leases held after {:?}", began.elapsed());
    let numbers: BTreeSet<NodeNumber> = nodes.iter().map(Running::number).collect();
    assert_eq!(numbers, (1..=3).map(NodeNumber).collect());
    assert_eq!(nodes[0].number(), NodeNumber(1), "the node with the smallest id forms the cluster");
    let clusters: BTreeSet<_> = nodes.iter().map(|node| node.state().cluster().0).collect();
    assert_eq!(clusters.len(), 1);

    let began = Instant::now();
    let fourth = NodeSetup::new(4).await.join_through(&nodes[1]).await;
    assert_eq!(fourth.joined().await, NodeNumber(4));
    println!("a fourth joined after {:?}", began.elapsed());
    nodes.push(fourth);
    settle(&nodes).await;
    eventually("the fourth node has no vote", || nodes[3].membership.role() == crate::membership::RaftRole::Learner)
        .await;
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_of_a_single_node_has_no_end_until_another_joins() {
    let first = NodeSetup::new(1).await.start(&[], 1).await;
    first.joined().await;
    eventually("the lease has no end", || first.membership.lease().remaining(Instant::now()).is_none()).await;
    let second = NodeSetup::new(2).await.join_through(&first).await;
    second.joined().await;
    assert!(
        first.membership.lease().remaining(Instant::now()).is_some(),
        "the lease has no end, but another node can take the slots now"
    );
    let nodes = [first, second];
    settle(&nodes).await;
    assert_eq!(nodes[0].voters(), BTreeSet::from([NodeNumber(1)]), "one of two nodes votes");
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_others_reports_it_and_serves_nothing() {
    let setup = NodeSetup::new(1).await;
    let absent_node = NodeSetup::new(9).await;
    let dead_address = absent_node.address();
    drop(absent_node);
    let node = setup.start(&[dead_address], 3).await;
    let mut phase = node.membership.phase();
    let waits = phase.wait_for(|phase| phase == "waiting for 2 more nodes; nodes found so far: none");
    tokio::time::timeout(DEADLINE, waits).await.expect("in time").expect("it lives");
    assert_eq!(node.state().epoch(), 0);
    assert!(!node.has_lease());
    let refused = node
        .membership
        .node
        .propose(&super::super::proposing::Proposal::new(StateChange::Rebalance), &[], Instant::now())
        .await;
    assert!(refused.is_err(), "{refused:?}");
    node.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_applied_once_wherever_it_is_proposed() {
    let nodes = cluster(3).await;
    let groups = |node: &Running| node.state().groups().map_or(0, |groups| groups.version);
    for (round, node) in nodes.iter().enumerate() {
        let change = StateChange::SetGroups { text: format!("# {round}"), over: None };
        let applied = node.membership.propose(change).await.expect("there is a leader");
        assert!(matches!(applied, Applied::Done { .. }), "{applied:?}");
    }
    let proposal =
        super::super::proposing::Proposal::new(StateChange::SetGroups { text: "# again".to_owned(), over: None });
    for node in &nodes {
        let deadline = Instant::now() + DEADLINE;
        let applied = node.membership.node.propose(&proposal, &[], deadline).await.expect("there is a leader");
        assert!(matches!(applied, Applied::Done { .. }), "{applied:?}");
    }
    for node in &nodes {
        node.until("the change arrives", |state| state.groups().is_some_and(|groups| groups.text == "# again")).await;
    }
    let versions: BTreeSet<u64> = nodes.iter().map(groups).collect();
    assert_eq!(versions.len(), 1);
    let began = Instant::now();
    for round in 0..50 {
        nodes[0]
            .membership
            .propose(StateChange::SetGroups { text: format!("## {round}"), over: None })
            .await
            .expect("there is a leader");
    }
    println!("a change takes {:?} (in memory, three nodes)", began.elapsed() / 50);
    assert_eq!(
        groups(&nodes[leader(&nodes)]),
        versions.first().copied().unwrap_or(0) + 50,
        "each change makes exactly one version"
    );
    for node in nodes {
        node.crash().await;
    }
}
