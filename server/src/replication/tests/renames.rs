//! The rename of a huge value reaches a replica as two names, or else in pieces.

use forebay_cluster::levels;
use forebay_cluster::state::{Placement, StateChange};

use super::*;

/// The most bytes of a record that has no value.
const NAMES_ONLY: usize = 500;

async fn together(nodes: u8) -> TestCluster {
    let mut cluster = TestCluster::new(nodes, nodes);
    cluster.state.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
    cluster.state.apply(StateChange::place(Placement::Together));
    cluster.settle(&slots()).await;
    cluster
}

/// Adds a hash of 3 MB with 300 fields.
fn add_hash(owner: &Node, name: &[u8]) {
    for field in 0..300 {
        owner.execute(0, &[b"hset", name, field.to_string().as_bytes(), &[b'v'; 10_000]]);
    }
}

fn fields(node: &Node, name: &[u8]) -> Option<usize> {
    let key = node.store.key(0, slot_of(name), name);
    node.store.lock(key.slot(), START).read_hash(&key).expect("a hash").map(|hash| hash.len())
}

fn queued(owner: &Node) -> usize {
    owner.replication.peers.read().values().map(|peer| peer.outbox.queued()).max().expect("a peer")
}

fn full_syncs(owner: &Node) -> u64 {
    owner.replication.counts().slots_sent.load(Relaxed)
}

#[test]
fn a_replica_with_both_slots_gets_only_the_names() {
    run(async {
        let mut cluster = together(2).await;
        let (owner, replica) = (cluster.owner(0), cluster.other(0));
        add_hash(&owner, b"{a}1");
        for (from, to) in [(b"{a}1", b"{a}2"), (b"{a}2", b"{b}1")] {
            cluster.settle(&slots()).await;
            let synced = full_syncs(&owner);
            owner.execute_all(0, &[&[b"rename", from, to], &[b"hset", to, b"0", b"new"], &[b"hset", from, b"f", b"v"]]);
            assert!(queued(&owner) < NAMES_ONLY && !owner.store.has_lent());
            cluster.settle(&slots()).await;
            assert_eq!(
                (fields(&replica, from), fields(&replica, to), full_syncs(&owner)),
                (Some(1), Some(300), synced)
            );
        }
    });
}

#[test]
fn a_replica_makes_a_copy_itself_before_it_changes_the_source() {
    run(async {
        let mut cluster = together(2).await;
        let (owner, replica) = (cluster.owner(0), cluster.other(0));
        add_hash(&owner, b"{a}1");
        cluster.settle(&slots()).await;
        let synced = full_syncs(&owner);
        owner.execute(0, &[b"copy", b"{a}1", b"{b}1"]);
        owner.execute(0, &[b"copy", b"{a}1", b"{a}2"]);
        owner.execute_all(
            0,
            &[&[b"copy", b"{a}1", b"{c}1"], &[b"hset", b"{a}1", b"new", b"v"], &[b"hset", b"{c}1", b"own", b"v"]],
        );
        assert!(queued(&owner) < NAMES_ONLY && !owner.store.has_lent());
        owner.execute_all(0, &[&[b"hset", b"{a}1", b"newer", b"v"], &[b"copy", b"{a}1", b"{c}2"]]);
        cluster.settle(&slots()).await;
        let lengths = [b"{a}1", b"{a}2", b"{b}1", b"{c}1", b"{c}2"].map(|name| fields(&replica, name));
        assert_eq!((lengths, full_syncs(&owner)), ([302, 300, 300, 301, 302].map(Some), synced));
    });
}

#[test]
fn a_replica_with_one_of_the_slots_gets_the_value_in_pieces() {
    run(async {
        let mut cluster = TestCluster::new(3, 2);
        cluster.settle(&slots()).await;
        let (owner, source) = (cluster.owner(slot_of(b"{a}")), cluster.state.slot(slot_of(b"{a}")).clone());
        let has_other_replica =
            |name: &Vec<u8>| owner.owns(slot_of(name)) && cluster.state.slot(slot_of(name)).replicas != source.replicas;
        let target = (0..).map(|at: u32| at.to_string().into_bytes()).find(has_other_replica).expect("a name");
        let slots = [slot_of(b"{a}"), slot_of(&target)];
        add_hash(&owner, b"{a}");
        cluster.settle(&slots).await;
        let synced = full_syncs(&owner);
        owner.execute(0, &[b"rename", b"{a}", &target]);
        assert!(queued(&owner) < NAMES_ONLY && owner.store.has_lent());
        cluster.settle(&slots).await;
        assert_eq!(cluster.nodes.iter().filter(|node| fields(node, &target) == Some(300)).count(), 2);
        assert_eq!(full_syncs(&owner), synced);
    });
}

#[test]
fn a_source_that_its_transaction_has_changed_is_sent_with_that_change() {
    run(async {
        let mut cluster = together(2).await;
        let (owner, replica) = (cluster.owner(0), cluster.other(0));
        add_hash(&owner, b"{a}1");
        cluster.settle(&slots()).await;
        owner.execute_all(0, &[&[b"hset", b"{a}1", b"new", b"v"], &[b"rename", b"{a}1", b"{b}1"]]);
        cluster.settle(&slots()).await;
        assert_eq!((fields(&replica, b"{a}1"), fields(&replica, b"{b}1")), (None, Some(301)));
    });
}

#[test]
fn two_values_swap_their_names_in_one_record() {
    run(async {
        let mut cluster = together(2).await;
        let (owner, replica) = (cluster.owner(0), cluster.other(0));
        add_hash(&owner, b"{a}");
        owner.execute(0, &[b"hset", b"{b}", b"f", b"v"]);
        cluster.settle(&slots()).await;
        owner.execute_all(
            0,
            &[&[b"rename", b"{a}", b"{c}"], &[b"rename", b"{b}", b"{a}"], &[b"rename", b"{c}", b"{b}"]],
        );
        assert!(queued(&owner) < NAMES_ONLY && !owner.store.has_lent());
        cluster.settle(&slots()).await;
        assert_eq!([b"{a}", b"{b}", b"{c}"].map(|name| fields(&replica, name)), [Some(1), Some(300), None]);
    });
}

#[test]
fn a_replica_that_lacks_the_source_gets_a_full_sync() {
    for command in [&b"rename"[..], b"copy"] {
        run(async {
            let mut cluster = together(2).await;
            let (owner, replica) = (cluster.owner(0), cluster.other(0));
            add_hash(&owner, b"{a}");
            cluster.settle(&slots()).await;
            let key = replica.store.key(0, slot_of(b"{a}"), b"{a}");
            replica.store.lock(key.slot(), START).discard(&key);
            owner.execute(0, &[command, b"{a}", b"{b}"]);
            cluster.settle(&slots()).await;
            assert_eq!(fields(&replica, b"{b}"), Some(300));
        });
    }
}

#[test]
fn a_replica_that_misses_a_rename_gets_its_result() {
    run(async {
        let mut cluster = together(2).await;
        let (owner, replica) = (cluster.owner(0), cluster.other(0));
        add_hash(&owner, b"{a}");
        cluster.settle(&slots()).await;
        cluster.cut((owner.number, replica.number));
        yield_times(3_000).await;
        owner.execute(0, &[b"rename", b"{a}", b"{b}"]);
        cluster.settle(&slots()).await;
        assert_eq!((fields(&replica, b"{a}"), fields(&replica, b"{b}")), (None, Some(300)));
    });
}
