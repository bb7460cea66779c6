//! Restarts, with and without the data directory.

use super::*;
use crate::state::{Applied, StateChange};

pub(super) fn directories(count: usize) -> Vec<tempfile::TempDir> {
    (0..count).map(|_| tempfile::tempdir().expect("a directory")).collect()
}

pub(super) async fn setups(directories: &[tempfile::TempDir]) -> Vec<NodeSetup> {
    let mut setups = Vec::new();
    for (node, directory) in (1..).zip(directories) {
        setups.push(NodeSetup::new(node).await.on_disk(directory));
    }
    setups
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_keeps_its_number() {
    let directories = directories(3);
    let mut nodes = form(setups(&directories).await).await;
    let follower = (leader(&nodes) + 1) % 3;
    let ended = nodes.remove(follower);
    let (number, incarnation) = (ended.number(), ended.membership.incarnation());
    ended.crash().await;
    // The node restarts at another address, which the other nodes must learn.
    let id = u8::try_from(follower + 1).expect("small");
    let again = NodeSetup::new(id).await.on_disk(&directories[follower]).start(&[nodes[0].address.clone()], 3).await;
    assert_eq!(again.joined().await, number);
    assert_ne!(again.membership.incarnation(), incarnation);
    nodes.push(again);
    settle(&nodes).await;
    for node in nodes {
        node.crash().await;
    }
}

/// In a cluster of one, no other node can declare the node down after its crash. So by the state in
/// its Raft log, the node is still up when it starts again, and owns its slots, although their data
/// is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_gets_no_lease_for_the_cluster_state_from_before_its_crash() {
    let directories = directories(1);
    let node = form(setups(&directories).await).await.remove(0);
    let before = node.state().epoch();
    node.crash().await;
    let mut nodes = vec![NodeSetup::new(1).await.on_disk(&directories[0]).start(&[], 1).await];
    let number = nodes[0].joined().await;
    nodes[0].follows.abort();
    let _aborted = (&mut nodes[0].follows).await;
    let membership = &nodes[0].membership;
    membership.node.followed_epoch.store(before, Ordering::Release);
    // A renewal that is under way may still grant the lease for the newer epoch.
    super::failure::answered(&nodes, number).await;
    membership.node.lease.end();
    super::failure::answered(&nodes, number).await;
    assert!(!nodes[0].has_lease(), "the node would serve the slots of its former incarnation");
    let follows = follow(&nodes[0].membership);
    nodes[0].follows = follows;
    eventually("it has a lease", || nodes[0].has_lease()).await;
    nodes.remove(0).crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_restarts_at_other_addresses_keeps_its_state() {
    let directories = directories(3);
    let nodes = form(setups(&directories).await).await;
    nodes[0]
        .membership
        .propose(StateChange::SetGroups { text: "# kept".to_owned(), over: None })
        .await
        .expect("there is a leader");
    let (cluster, numbers) = (nodes[0].state().cluster(), nodes.iter().map(Running::number).collect::<Vec<_>>());
    for node in nodes {
        node.crash().await;
    }
    let began = Instant::now();
    let nodes = form(setups(&directories).await).await;
    println!("three restarted nodes served after {:?}", began.elapsed());
    assert_eq!(nodes.iter().map(Running::number).collect::<Vec<_>>(), numbers);
    for node in &nodes {
        assert_eq!(node.state().cluster(), cluster);
        assert_eq!(node.state().groups().map(|groups| groups.text.as_str()), Some("# kept"));
    }
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_serves_right_after_a_restart() {
    let directories = directories(1);
    let node = form(setups(&directories).await).await.remove(0);
    node.membership.propose(StateChange::SetGroups { text: "# kept".to_owned(), over: None }).await.expect("it leads");
    let term = node.membership.leads();
    node.crash().await;
    let node = NodeSetup::new(1).await.on_disk(&directories[0]).start(&[], 1).await;
    assert_eq!(node.joined().await, NodeNumber(1));
    assert_eq!(node.state().groups().map(|groups| groups.text.as_str()), Some("# kept"));
    eventually("it has a lease", || node.has_lease()).await;
    assert!(
        node.membership.leads() > term,
        "a term is led by one process: {:?}, after {term:?}",
        node.membership.leads()
    );
    node.crash().await;
}

/// A node that has a Raft log names the log's node number (`log_of`) when it asks to join. After a
/// restart, the node that formed the cluster omits this number until it has applied its log. The
/// proposal of this test omits it, too.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_joins_without_naming_its_log_keeps_its_number() {
    let node = NodeSetup::new(1).await.start(&[], 1).await;
    let number = node.joined().await;
    let incarnation = Incarnation(rand::random());
    *node.membership.node.incarnation.lock() = incarnation;
    let change = StateChange::Join { description: node.membership.node.me.clone(), incarnation };
    let joined = node.membership.propose(change).await.expect("it leads");
    assert!(matches!(joined, Applied::Joined { number: same, .. } if same == number), "{joined:?}");
    node.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_raft_port_is_unreachable_reports_the_port() {
    let first = NodeSetup::new(1).await.start(&[], 1).await;
    first.joined().await;
    let mut setup = NodeSetup::new(2).await;
    let unused_port = NodeSetup::new(9).await.description.raft_port;
    setup.description.raft_port = unused_port;
    setup.timing.proposal = Duration::from_secs(1);
    let second = setup.join_through(&first).await;
    let mut phase = second.membership.phase();
    let (what, at) = ("sends it nothing", format!("127.0.0.1:{unused_port}, its raft port"));
    let reported = phase.wait_for(|phase| phase.contains(what) && phase.contains(&at));
    drop(tokio::time::timeout(DEADLINE, reported).await.expect("in time").expect("it lives"));
    second.crash().await;
    first.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_lost_its_log_gets_another_number() {
    let mut nodes = cluster(3).await;
    let voter = (leader(&nodes) + 1) % 3;
    let ended = nodes.remove(voter);
    let number = ended.number();
    ended.crash().await;
    let id = u8::try_from(voter + 1).expect("small");
    let again = NodeSetup::new(id).await.join_through(&nodes[0]).await;
    assert_eq!(again.joined().await, NodeNumber(4));
    nodes.push(again);
    settle(&nodes).await;
    for node in &nodes {
        node.until("the old number is gone", |state| state.member(number).is_none()).await;
        eventually("Raft has removed it too", || !node.voters().contains(&number)).await;
    }
    for node in nodes {
        node.crash().await;
    }
}

/// The log is in memory, and each failover adds reports of all slots to it.
#[tokio::test(flavor = "multi_thread")]
async fn a_few_large_entries_are_replaced_by_a_snapshot() {
    let directories = directories(2);
    let first = NodeSetup::new(1).await.on_disk(&directories[0]).start(&[], 1).await;
    first.joined().await;
    let text = |round: usize| format!("# {round} {}", "x".repeat(50_000));
    for round in 0..6 {
        first.membership.propose(StateChange::SetGroups { text: text(round), over: None }).await.expect("it leads");
    }
    eventually("there is a snapshot", || first.membership.status().snapshot.is_some()).await;
    let second = NodeSetup::new(2).await.on_disk(&directories[1]).join_through(&first).await;
    second.until("it has all changes", |state| state.groups().is_some_and(|groups| groups.text == text(5))).await;
    second.crash().await;
    first.crash().await;
}

/// Snapshots replace the log, and a new node starts from one.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_log_is_replaced_by_a_snapshot() {
    let directories = directories(2);
    let first = NodeSetup::new(1).await.on_disk(&directories[0]).start(&[], 1).await;
    first.joined().await;
    let began = Instant::now();
    let changes = 1_300;
    for round in 0..changes {
        first
            .membership
            .propose(StateChange::SetGroups { text: format!("# {round}"), over: None })
            .await
            .expect("it leads");
    }
    println!("a change takes {:?} (on disk, one node)", began.elapsed() / changes);
    eventually("there is a snapshot", || first.membership.status().snapshot.is_some()).await;
    let second = NodeSetup::new(2).await.on_disk(&directories[1]).join_through(&first).await;
    second.joined().await;
    let last = format!("# {}", changes - 1);
    second.until("it has all changes", |state| state.groups().is_some_and(|groups| groups.text == last)).await;
    second.crash().await;
    first.crash().await;
    let again = NodeSetup::new(1).await.on_disk(&directories[0]).start(&[], 1).await;
    again.joined().await;
    assert_eq!(again.state().groups().map(|groups| groups.text.clone()), Some(last));
    again.crash().await;
}
