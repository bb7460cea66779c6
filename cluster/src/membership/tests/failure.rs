//! Clusters whose nodes end, vanish or are cut off.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_ends_is_declared_down() {
    let mut nodes = cluster(3).await;
    let follower = (leader(&nodes) + 1) % 3;
    let ended = nodes.remove(follower);
    let number = ended.number();
    let began = Instant::now();
    ended.crash().await;
    for node in &nodes {
        node.until("it is down", |state| has_status(state, number, MemberStatus::Down)).await;
    }
    println!("a follower that ended was declared down after {:?}", began.elapsed());
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_ends_has_a_successor_that_declares_it_down() {
    let mut nodes = cluster(3).await;
    let ended = nodes.remove(leader(&nodes));
    let number = ended.number();
    let began = Instant::now();
    ended.crash().await;
    eventually("there is another leader", || {
        nodes.iter().all(|node| node.membership.leader().is_some_and(|leader| leader != number))
    })
    .await;
    println!("a leader that ended had a successor after {:?}", began.elapsed());
    for node in &nodes {
        node.until("it is down", |state| has_status(state, number, MemberStatus::Down)).await;
    }
    println!("and was declared down after {:?}", began.elapsed());
    eventually("the others serve", || nodes.iter().all(Running::has_lease)).await;
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_loses_its_lease_before_it_is_declared_down() {
    let nodes = cluster(3).await;
    for cut_off in [(leader(&nodes) + 1) % 3, leader(&nodes)] {
        let cut = &nodes[cut_off];
        let (number, incarnation) = (cut.number(), cut.membership.incarnation());
        let others: Vec<&Running> = nodes.iter().filter(|node| node.number() != number).collect();
        cut.cut(true);
        let began = Instant::now();
        others[0].until("it is down", |state| has_status(state, number, MemberStatus::Down)).await;
        assert!(!cut.has_lease(), "node {number} was declared down while it served");
        assert_ne!(cut.membership.role(), crate::membership::RaftRole::Leader, "node {number} has no quorum");
        println!("node {number} was declared down {:?} after it was cut off, and had no lease", began.elapsed());
        cut.cut(false);
        others[0].until("it is back", |state| has_status(state, number, MemberStatus::Up)).await;
        settle(&nodes).await;
        assert_ne!(cut.membership.incarnation(), incarnation, "the cluster treats the node's former data as lost");
    }
    for node in nodes {
        node.crash().await;
    }
}

/// Raft may have applied a new state long before the node stops serving the slots that this state
/// assigns to other nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_follows_an_outdated_state_gets_no_lease() {
    let mut nodes = cluster(3).await;
    let slow = (leader(&nodes) + 1) % 3;
    let number = nodes[slow].number();
    nodes[slow].follows.abort();
    nodes[slow].cut(true);
    nodes[(slow + 1) % 3].until("it is down", |state| has_status(state, number, MemberStatus::Down)).await;
    nodes[slow].cut(false);
    nodes[slow].until("it is back", |state| has_status(state, number, MemberStatus::Up)).await;
    answered(&nodes, number).await;
    assert!(!nodes[slow].has_lease(), "node {number} would serve what it had before it was down");
    let follows = follow(&nodes[slow].membership);
    nodes[slow].follows = follows;
    settle(&nodes).await;
    for node in nodes {
        node.crash().await;
    }
}

/// Waits until the leader has answered three requests of the member for a lease, so that at least
/// one was sent after this function began.
pub(super) async fn answered(nodes: &[Running], number: NodeNumber) {
    let mut since = Instant::now();
    for _ in 0..3 {
        eventually("it asks for a lease again", || {
            let Some(raft_node) = nodes[leader(nodes)].membership.node.raft_node.get() else { return false };
            let now = Instant::now();
            let silence = raft_node.grants.lock().silence(now);
            let called =
                silence.iter().find(|(caller, _)| *caller == number).and_then(|(_, ago)| now.checked_sub(*ago));
            called.filter(|at| *at > since).inspect(|at| since = *at).is_some()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_nothing_changes_and_no_node_serves() {
    let nodes = cluster(3).await;
    for node in &nodes[1..] {
        node.cut(true);
    }
    eventually("no lease is left", || !nodes.iter().any(Running::has_lease)).await;
    let change = crate::state::StateChange::Rebalance;
    let proposal = super::super::proposing::Proposal::new(change);
    let refused = nodes[0].membership.node.propose(&proposal, &[], Instant::now() + Duration::from_millis(300)).await;
    assert!(refused.is_err(), "{refused:?}");
    for node in &nodes[1..] {
        node.cut(false);
    }
    settle(&nodes).await;
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stays_away_is_lost_then_loses_its_vote_and_is_removed() {
    let mut nodes = cluster_with_short_limits(Duration::from_secs(2)).await;
    let ended = nodes.remove((leader(&nodes) + 1) % 3);
    let number = ended.number();
    ended.crash().await;
    for node in &nodes {
        node.until("it is lost", |state| has_status(state, number, MemberStatus::Lost)).await;
    }
    eventually("only one of the two nodes has a vote", || nodes.iter().all(|node| node.voters().len() == 1)).await;
    for node in &nodes {
        node.until("it is not a member", |state| state.member(number).is_none()).await;
        eventually("Raft has removed it too", || !node.membership.status().learners.contains(&number)).await;
    }
    for node in nodes {
        node.crash().await;
    }
}

/// The node keeps its number, and does not even have to restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_cut_off_until_it_was_lost_returns() {
    let nodes = cluster_with_short_limits(Timing::default().remove_after).await;
    let cut = &nodes[(leader(&nodes) + 1) % 3];
    let (number, others) = (cut.number(), nodes.iter().filter(|node| node.number() != cut.number()));
    cut.cut(true);
    for other in others {
        other.until("it is lost", |state| has_status(state, number, MemberStatus::Lost)).await;
    }
    cut.cut(false);
    settle(&nodes).await;
    assert_eq!(cut.number(), number);
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaving_leader_hands_leadership_on_and_still_has_a_lease() {
    let nodes = cluster(3).await;
    let leaving = &nodes[leader(&nodes)];
    let number = leaving.number();
    leaving.membership.leave().await;
    eventually("another leads", || {
        nodes.iter().all(|node| node.membership.leader().is_some_and(|leader| leader != number))
    })
    .await;
    for node in &nodes {
        node.until("it leaves", |state| has_status(state, number, MemberStatus::Leaving)).await;
    }
    eventually("it serves until all is handed over", || leaving.has_lease()).await;
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaving_node_that_reports_its_end_is_down_at_once_and_does_not_join_again() {
    let nodes = cluster(3).await;
    for with_leave in [false, true] {
        let ending = &nodes[0];
        let number = ending.number();
        if with_leave {
            ending.membership.leave().await;
        }
        let before = nodes[1].state().epoch();
        ending.membership.report_end().await;
        assert!(!ending.has_lease());
        if with_leave {
            nodes[1].until("it is down", |state| has_status(state, number, MemberStatus::Down)).await;
            tokio::time::sleep(Timing::default().renewal * 4).await;
            assert!(has_status(&nodes[1].state(), number, MemberStatus::Down), "it has joined again");
        } else {
            // If the node has not announced that it leaves, the leader waits until the node's lease
            // has ended.
            assert_eq!(nodes[1].state().epoch(), before);
        }
    }
    for node in nodes {
        node.crash().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_of_two_nodes_hands_its_vote_on_when_it_leaves() {
    let first = NodeSetup::new(1).await.start(&[], 1).await;
    first.joined().await;
    let second = NodeSetup::new(2).await.join_through(&first).await;
    let nodes = [first, second];
    settle(&nodes).await;
    nodes[0].membership.leave().await;
    let [first, second] = nodes;
    eventually("the other leads", || second.membership.leader() == Some(second.number())).await;
    let number = first.number();
    first.crash().await;
    second.until("it is down", |state| has_status(state, number, MemberStatus::Down)).await;
    second.crash().await;
}

/// Three nodes that declare a silent member lost after a short time.
async fn cluster_with_short_limits(remove_after: Duration) -> Vec<Running> {
    let lose_after = Duration::from_millis(500);
    let mut setups = Vec::new();
    for node in 1..=3 {
        let setup = NodeSetup::new(node).await;
        setups.push(NodeSetup { timing: Timing { lose_after, remove_after, ..Timing::default() }, ..setup });
    }
    form(setups).await
}
