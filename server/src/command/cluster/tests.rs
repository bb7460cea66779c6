use std::collections::BTreeSet;
use std::sync::Arc;

use forebay_cluster::levels;
use forebay_cluster::state::Placement;
use forebay_cluster::{
    Applied, ClusterId, ClusterState, Description, Incarnation, NodeId, NodeNumber, SLOT_COUNT, StateChange, Topology,
};
use forebay_resp::{Protocol, Reply};

use super::*;

fn description(node: u8, direct_port: u16) -> Description {
    Description {
        id: NodeId::from_bytes([node; 20]),
        host: format!("10.0.0.{node}"),
        open_port: 6379,
        direct_port,
        http_port: 0,
        peer_port: 8001,
        raft_port: 7000,
        zone: None,
        weight: 1000,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// Three nodes that have received all their slots. The third one has no port for cluster clients
/// (`direct_port`), so replies name its `open_port`.
fn three_nodes() -> ClusterState {
    let mut state = ClusterState::new(ClusterId([1; 16]), 3);
    for (node, direct_port) in [(1, 6380), (2, 6380), (3, 0)] {
        let joined =
            state.apply(StateChange::Join { description: description(node, direct_port), incarnation: Incarnation(1) });
        assert!(matches!(joined, Applied::Joined { .. }));
        settle(&mut state);
    }
    state
}

fn settle(state: &mut ClusterState) {
    while !state.is_settled() {
        let numbers: Vec<_> = state.members().map(|member| member.number).collect();
        for owner in numbers {
            let epoch = state.epoch();
            for (number, slots) in state.to_sync(owner) {
                state.apply(StateChange::Synced { number, incarnation: Incarnation(1), slots, epoch });
            }
            let epoch = state.epoch();
            for (to, slots) in state.handovers(owner) {
                state.apply(StateChange::HandOver { from: owner, to, slots, epoch });
            }
        }
    }
}

fn topology(state: &ClusterState) -> Topology {
    Topology::of(state, Some(NodeNumber(1)))
}

fn layout(state: &ClusterState, port: EntryPort, replicas: Replicas) -> Layout {
    Layout::new(Arc::new(topology(state)), port, replicas)
}

/// The description at the cluster port with `--announce-replicas`.
fn announced(state: &ClusterState) -> Layout {
    layout(state, EntryPort::Direct, Replicas::OfSlots)
}

/// Three nodes, of which one owns all slots.
fn three_nodes_together() -> ClusterState {
    let mut state = three_nodes();
    state.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
    state.apply(StateChange::place(Placement::Together));
    settle(&mut state);
    state
}

/// The flags of each line of CLUSTER NODES, sorted and without `myself`.
fn roles(layout: &Layout) -> Vec<String> {
    let list = nodes::list(layout).replace("myself,", "");
    let mut roles: Vec<_> = list.lines().map(|line| line.split(' ').nth(2).expect("flags").to_owned()).collect();
    roles.sort();
    roles
}

fn text(write: impl Fn(&mut Reply)) -> String {
    let mut reply = Reply::new();
    reply.set_protocol(Protocol::Resp2);
    write(&mut reply);
    String::from_utf8(reply.chunks().collect::<Vec<_>>().concat()).expect("text")
}

#[test]
fn every_node_appears_as_an_owner_before_it_appears_as_a_replica() {
    let state = three_nodes();
    let output = text(|reply| slots::write(&announced(&state), reply));
    let id = |node: u8| NodeId::from_bytes([node; 20]);
    let first_owner = state.slot(0).owner.expect("an owner").0;
    let port = if first_owner == 3 { 6379 } else { 6380 };
    let first_range = format!(
        "*3\r\n:0\r\n:0\r\n*4\r\n$8\r\n10.0.0.{first_owner}\r\n:{port}\r\n$40\r\n{}\r\n*0\r\n",
        id(first_owner as u8)
    );
    assert!(output.split_once("\r\n").expect("an array").1.starts_with(&first_range), "{}", &output[..300]);
    // The first three ranges have one node each, and all others have three.
    let lone = output.match_indices("*3\r\n:").count();
    assert_eq!(lone, 3);
    assert_eq!(output.match_indices("*4\r\n$8").count() - 3, 3 * output.match_indices("*5\r\n:").count());
    assert!(!output.contains("10.0.0.3\r\n:6380"), "a closed port must not appear");
}

#[test]
fn every_slot_appears_once_even_without_an_owner() {
    let mut state = three_nodes();
    state.apply(StateChange::Down { number: NodeNumber(2), incarnation: Incarnation(1) });
    assert!(state.orphaned().count() > 5000);
    let output = text(|reply| slots::write(&announced(&state), reply));
    let mut slots = BTreeSet::new();
    for range in output.split("\r\n*").filter_map(|part| part.split_once("\r\n:")).map(|(_, rest)| rest) {
        let mut numbers = range.split("\r\n:").map(|number| number.trim_end().parse::<u16>());
        if let (Some(Ok(first)), Some(Ok(last))) = (numbers.next(), numbers.next()) {
            assert!((first..=last).all(|slot| slots.insert(slot)), "{first} to {last} appears twice");
        }
    }
    assert_eq!(slots.len(), usize::from(SLOT_COUNT));
}

#[test]
fn cluster_nodes_has_a_line_for_each_node() {
    let mut state = three_nodes();
    let lines = nodes::list(&announced(&state));
    let owned = |line: &str| {
        let ranges = line.split(' ').skip(8).map(|range| range.split_once('-').unwrap_or((range, range)));
        ranges.map(|(first, last)| last.parse::<usize>().unwrap() + 1 - first.parse::<usize>().unwrap()).sum::<usize>()
    };
    let lines: Vec<_> = lines.lines().collect();
    let id = |node: u8| NodeId::from_bytes([node; 20]);
    assert!(lines[0].starts_with(&format!(
        "{} 10.0.0.1:6380@8001 myself,master - 0 0 {} connected ",
        id(1),
        state.epoch()
    )));
    assert!(lines[2].starts_with(&format!("{} 10.0.0.3:6379@8001 master - 0 0 {} connected ", id(3), state.epoch())));
    assert_eq!(lines.iter().map(|line| owned(line)).sum::<usize>(), usize::from(SLOT_COUNT));

    state.apply(StateChange::Down { number: NodeNumber(2), incarnation: Incarnation(1) });
    let text = nodes::list(&announced(&state));
    assert!(text.contains(&format!("master,fail? - 0 0 {} disconnected", state.epoch())), "{text}");
}

#[test]
fn cluster_state_is_fail_if_a_slot_has_no_owner() {
    let mut state = three_nodes();
    let text = nodes::info(&announced(&state), &topology(&state));
    let expected = format!(
        "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:0\r\ncluster_known_nodes:3\r\ncluster_size:3\r\ncluster_current_epoch:{0}\r\n\
         cluster_my_epoch:{0}\r\n",
        state.epoch()
    );
    assert!(text.starts_with(&expected), "{text}");
    state.apply(StateChange::Down { number: NodeNumber(2), incarnation: Incarnation(1) });
    let text = nodes::info(&announced(&state), &topology(&state));
    assert!(text.starts_with("cluster_state:fail\r\ncluster_slots_assigned:16384\r\n"), "{text}");
}

#[test]
fn a_shard_has_an_owner_and_the_nodes_with_replicas_of_all_its_slots() {
    let output = text(|reply| shards::write(&announced(&three_nodes()), reply));
    assert!(output.starts_with("*3\r\n*4\r\n$5\r\nslots\r\n*"), "{}", &output[..60]);
    assert_eq!(output.matches("$6\r\nmaster\r\n").count(), 3);
    assert_eq!(
        output.matches("$7\r\nreplica\r\n").count(),
        6,
        "with three copies, each node has replicas of all other slots"
    );
    assert_eq!(output.matches("$6\r\nhealth\r\n$6\r\nonline\r\n").count(), 9);
    let alone = text(|reply| shards::write(&announced(&ClusterState::new(ClusterId([1; 16]), 3)), reply));
    assert_eq!(alone, "*0\r\n");
}

#[test]
fn hidden_replicas_appear_in_no_reply() {
    let layout = layout(&three_nodes(), EntryPort::Direct, Replicas::Hidden);
    let output = text(|reply| slots::write(&layout, reply));
    assert_eq!(output.matches("*3\r\n:").count(), output.matches("*4\r\n$8").count(), "one node for each range");
    assert!(!text(|reply| shards::write(&layout, reply)).contains("$7\r\nreplica\r\n"));
    assert_eq!(roles(&layout), ["master"; 3]);
}

#[test]
fn the_open_port_names_open_ports() {
    let layout = layout(&three_nodes(), EntryPort::Open, Replicas::OfSlots);
    let (slots, shards) = (text(|reply| slots::write(&layout, reply)), text(|reply| shards::write(&layout, reply)));
    for output in [slots, shards] {
        assert!(output.contains("\r\n:6379\r\n") && !output.contains("\r\n:6380\r\n$"));
    }
    assert_eq!(nodes::list(&layout).matches(":6379@").count(), 3);
}

/// A fourth node is not needed as a replica, until a replica is drained.
#[test]
fn a_replica_gets_no_reads_until_it_is_in_sync() {
    let mut state = three_nodes_together();
    state.apply(StateChange::Join { description: description(4, 6380), incarnation: Incarnation(1) });
    settle(&mut state);
    let described = |state: &ClusterState| layout(state, EntryPort::Direct, Replicas::OfMasters);
    assert_eq!(roles(&described(&state)), ["master", "master", "slave", "slave"]);

    state.apply(StateChange::Drain { number: state.slot(0).replicas[0] });
    let layout = described(&state);
    assert_eq!(roles(&layout), ["master", "slave", "slave", "slave"]);
    let output = text(|reply| slots::write(&layout, reply));
    assert!(output.starts_with("*1\r\n*5\r\n:0\r\n:16383\r\n") && !output.contains("10.0.0.4"), "{output}");
    let output = text(|reply| shards::write(&layout, reply));
    assert_eq!(output.matches(":0\r\n$6\r\nhealth\r\n$7\r\nloading\r\n").count(), 1, "{output}");
}

/// Libraries keep one connection for each node, in the node's role. So a node must never be named
/// as a master and as a replica, even while slots move.
#[test]
fn no_node_has_two_roles_while_slots_move_together() {
    let mut state = three_nodes();
    state.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
    state.apply(StateChange::place(Placement::Together));
    let layout = layout(&state, EntryPort::Direct, Replicas::OfMasters);
    assert_eq!(roles(&layout), ["master"; 3]);
    assert!(!text(|reply| slots::write(&layout, reply)).contains("*4\r\n:"), "a range has a replica");
}

#[test]
fn a_replica_is_named_as_the_master_when_the_master_is_down() {
    let mut state = three_nodes_together();
    state.apply(StateChange::Down { number: state.slot(0).owner.expect("an owner"), incarnation: Incarnation(1) });
    assert_eq!(roles(&layout(&state, EntryPort::Direct, Replicas::OfMasters)), ["master", "master,fail?", "slave"]);
}
