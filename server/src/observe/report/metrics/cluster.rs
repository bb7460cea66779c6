//! Metrics about the cluster: Raft, the members, the slots, replication, and calls to other nodes.
//! Each process reports its own view, so the views of two processes can differ for a moment.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::membership::RaftRole;
use forebay_cluster::peer::{CallCounts, RoundTrips, TIMED_EVERY, Traffic};
use forebay_cluster::{ClusterState, MemberStatus, NodeNumber, Slot};
use prometheus::proto::LabelPair;

use super::families::{Families, histogram, labels_of};
use crate::core::member::LocalMember;
use crate::node::Node;

/// Adds the metrics of a member or a frontend. A node without a cluster has none of them.
pub(super) fn collect(node: &Node, families: &mut Families) {
    let Some(cluster) = &node.cluster else { return };
    let state = cluster.state().borrow().clone();
    let help = "1 while a member has a lease, or a frontend receives the cluster's states. Otherwise 0.";
    families.gauge("forebay_cluster_in_touch", help, f64::from(u8::from(cluster.is_in_touch())));
    members(&state, families);
    unsettled_slots(&state, families);
    let help = "Requests that were forwarded to the owner of their keys, or to a replica.";
    families.counter("forebay_forwarded_requests_total", help, cluster.forwarded.load(Relaxed));
    peers(&cluster.peers.counts(), families);
    if let Some(member) = cluster.member() {
        raft(member, families);
        let number = *member.membership.number().borrow();
        own_slots(&state, number, families);
        let help = "Entries in the slots that this node owns, including those of keys known to be absent.";
        families.gauge("forebay_owned_entries", help, node.owned_entries() as f64);
        replication(member, families);
        health(member, families);
    }
}

fn health(member: &LocalMember, families: &mut Families) {
    let health = &member.health;
    let help = "Slots that have lost their last up-to-date copy. It returns to 0 an hour after the last loss.";
    families.gauge("forebay_lost_slots", help, health.lost_slots() as f64);
    let help = "1 while this node and the next member reach different databases.";
    families.gauge("forebay_origin_mismatch", help, f64::from(health.other_origin.lock().is_some()));
    let lead = member.replication.clocks.furthest_ahead().map_or(0.0, |(_, lead)| lead.as_secs_f64());
    let help = "Lead of the clock that is furthest ahead of this node's. 0 below 2 s.";
    families.gauge("forebay_clock_skew_seconds", help, lead);
    let help = "Times that this node has lost its lease while its process was paused or throttled.";
    families.counter("forebay_process_stalls_total", help, health.starvations.load(Relaxed));
}

fn members(state: &ClusterState, families: &mut Families) {
    let help = "Version of the cluster's agreed state that this process has.";
    families.gauge("forebay_cluster_epoch", help, state.epoch() as f64);
    let counts = MemberStatus::ALL.map(|status| {
        let count = state.members().filter(|member| member.status == status).count();
        (labels_of(&[("standing", status.as_str())]), count as f64)
    });
    families.gauges("forebay_cluster_members", "Members of the cluster by standing.", counts);
}

fn unsettled_slots(state: &ClusterState, families: &mut Families) {
    let wanted = state.wanted_copies();
    let count = |is_meant: &dyn Fn(u16, &Slot) -> bool| state.slots().filter(|(at, slot)| is_meant(*at, slot)).count();
    let reasons = [
        ("no_owner", state.orphaned().count()),
        ("moving", count(&|at, slot| slot.owner.is_some() && slot.owner != state.target().owner(at))),
        ("syncing", count(&|_, slot| !slot.syncing.is_empty())),
        ("lacks_replicas", count(&|_, slot| slot.holders().count() < wanted)),
    ];
    let help = "Slots of the whole cluster that are not in place. A slot can have several reasons.";
    families.gauges("forebay_unsettled_slots", help, labelled("reason", reasons));
}

fn own_slots(state: &ClusterState, here: Option<NodeNumber>, families: &mut Families) {
    let count = |has_role: fn(&Slot, NodeNumber) -> bool| {
        here.map_or(0, |here| state.slots().filter(|(_, slot)| has_role(slot, here)).count())
    };
    let roles = [
        ("owner", count(|slot, here| slot.owner == Some(here))),
        ("replica", count(|slot, here| slot.replicas.contains(&here))),
        ("syncing", count(|slot, here| slot.syncing.contains(&here))),
    ];
    let help = "Slots that this node owns, has a complete replica of, or is still receiving.";
    families.gauges("forebay_slots", help, labelled("role", roles));
}

fn raft(member: &LocalMember, families: &mut Families) {
    let (status, own_role) = (member.membership.status(), member.membership.role());
    let roles = [RaftRole::Leader, RaftRole::Follower, RaftRole::Learner, RaftRole::None];
    let roles = labelled("role", roles.map(|role| (role.as_str(), usize::from(role == own_role))));
    families.gauges("forebay_raft_role", "1 for this node's role in Raft, 0 for the other roles.", roles);
    let help = "The number of the member that this node takes for the Raft leader. 0 if it knows of none.";
    families.gauge("forebay_raft_leader", help, status.leader.map_or(0.0, |leader| f64::from(leader.0)));
    families.gauge("forebay_raft_term", "Raft's term. It rises with each election.", status.term as f64);
    families.gauge("forebay_raft_voters", "Members with a vote in Raft.", status.voters.len() as f64);
    let indexes = [("last", status.last_log), ("applied", status.applied), ("snapshot", status.snapshot)];
    let indexes = indexes.map(|(entry, index)| (labels_of(&[("entry", entry)]), index.unwrap_or(0) as f64));
    let help = "Index of the last entry of the Raft log, of the last applied one, and of the last one in the snapshot.";
    families.gauges("forebay_raft_log_index", help, indexes);
    let help = "Time until this node's lease ends unless it is renewed. Missing in a cluster of one node.";
    families.gauges("forebay_lease_remaining_seconds", help, status.lease.map(|rest| (Vec::new(), rest.as_secs_f64())));
}

fn replication(member: &LocalMember, families: &mut Families) {
    let counts = member.replication.counts();
    for (name, help, count) in [
        ("forebay_replication_changes_total", "Changes of keys in slots with replicas.", &counts.recorded),
        ("forebay_replication_applied_total", "Records that replicas on this node have applied.", &counts.carried_out),
        ("forebay_replication_full_syncs_total", "Slots that this node began to send whole.", &counts.slots_sent),
        (
            "forebay_replication_partial_syncs_total",
            "Slots whose missed changes this node sent from its backlog.",
            &counts.caught_up,
        ),
        (
            "forebay_replication_repairs_total",
            "Full syncs that replicas on this node requested because they had diverged.",
            &counts.repaired,
        ),
        (
            "forebay_replication_disconnects_total",
            "Times that this node disconnected a replica because it was too far behind.",
            &counts.cut_off,
        ),
    ] {
        families.counter(name, help, count.load(Relaxed));
    }
    let help = "Time for which the filling of replicas of this node's slots has made no progress.";
    families.gauge("forebay_replica_fill_stalled_seconds", help, member.health.stalled_seconds() as f64);
}

fn peers(peers: &BTreeMap<String, CallCounts>, families: &mut Families) {
    let by_peer = || peers.iter().map(|(peer, counts)| (labels_of(&[("peer", peer)]), counts));
    let help = "Calls to another node. A call carries one forwarded request, or several of one pipeline.";
    families.counters("forebay_peer_calls_total", help, by_peer().map(|(labels, counts)| (labels, counts.calls)));
    let pending = by_peer().map(|(labels, counts)| (labels, counts.pending as f64));
    families.gauges("forebay_peer_pending_calls", "Calls to another node that wait for their reply.", pending);
    let failures = peers.iter().flat_map(|(peer, CallCounts { failures, .. })| {
        let reasons = [
            ("unreachable", failures.unreachable),
            ("broken", failures.broken),
            ("busy", failures.busy),
            ("too_large", failures.too_large),
        ];
        reasons.map(|(reason, count)| (labels_of(&[("peer", peer), ("reason", reason)]), count))
    });
    families.counters("forebay_peer_calls_failed_total", "Calls to another node that got no reply.", failures);
    let traffic = |count: fn(Traffic) -> u64| {
        peers.iter().flat_map(move |(peer, counts)| {
            let directions = [("sent", counts.sent), ("received", counts.received)];
            directions.map(|(name, traffic)| (labels_of(&[("peer", peer), ("direction", name)]), count(traffic)))
        })
    };
    let help = "gRPC messages with this process's calls (sent) and with the replies to them (received).";
    families.counters("forebay_peer_messages_total", help, traffic(|traffic| traffic.messages));
    let help = "Bytes of this process's calls (sent) and of the replies to them (received).";
    families.counters("forebay_peer_bytes_total", help, traffic(|traffic| traffic.bytes));
    let durations = by_peer().map(|(labels, CallCounts { round_trips, .. })| {
        let bounds = RoundTrips::bounds().map(|bound| bound.as_micros() as f64 / 1e6);
        (labels, histogram(bounds, &round_trips.counts, round_trips.sum.as_secs_f64()))
    });
    let help = format!("Time from a call to its reply, with the owner's loads, for one call in {TIMED_EVERY}.");
    families.histograms("forebay_peer_call_duration_seconds", &help, durations);
}

/// The values of a gauge that has one label.
fn labelled<const N: usize>(label: &str, counts: [(&str, usize); N]) -> [(Vec<LabelPair>, f64); N] {
    counts.map(|(value, count)| (labels_of(&[(label, value)]), count as f64))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use forebay_cluster::peer::Failures;
    use forebay_cluster::{Applied, ClusterId, Description, Incarnation, NodeId, SLOT_COUNT, SlotSet, StateChange};
    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn slots_are_unsettled_until_a_new_member_has_its_share() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 3);
        let first = join(&mut state, 1);
        assert_eq!(unsettled(&state), [0, 0, 0, 0], "one node cannot have three replicas");
        let second = join(&mut state, 2);
        let share = (0..SLOT_COUNT).filter(|slot| state.target().owner(*slot) == Some(second)).count() as u64;
        assert_eq!(unsettled(&state), [0, share, 16384, 16384]);
        assert_eq!(roles(&state, second), [0, 0, 16384]);
        settle(&mut state, first, second);
        assert_eq!(unsettled(&state), [0, 0, 0, 0]);
        assert_eq!(roles(&state, second), [share, 16384 - share, 0]);
    }

    #[test]
    fn a_dead_member_leaves_slots_without_owner_and_replica() {
        let mut state = ClusterState::new(ClusterId([1; 16]), 3);
        let (first, second) = (join(&mut state, 1), join(&mut state, 2));
        settle(&mut state, first, second);
        let [owned, ..] = roles(&state, second);
        state.apply(StateChange::Down { number: second, incarnation: Incarnation(1) });
        assert_eq!(unsettled(&state), [owned, 0, 0, 16384]);
        let text = text_of(|families| members(&state, families));
        assert_eq!(values(&text, "forebay_cluster_members", "standing", ["up", "down", "lost"]), [1, 1, 0]);
    }

    #[test]
    fn calls_are_reported_by_peer() {
        let mut counts = CallCounts {
            calls: 9,
            pending: 1,
            failures: Failures { broken: 2, ..Failures::default() },
            sent: Traffic { messages: 3, bytes: 400 },
            received: Traffic { messages: 5, bytes: 600 },
            round_trips: RoundTrips { sum: Duration::from_micros(50), ..RoundTrips::default() },
        };
        counts.round_trips.counts[1] = 1;
        let text = text_of(|families| peers(&[("b:8001".to_owned(), counts)].into(), families));
        for line in [
            r#"forebay_peer_calls_total{peer="b:8001"} 9"#,
            r#"forebay_peer_pending_calls{peer="b:8001"} 1"#,
            r#"forebay_peer_calls_failed_total{peer="b:8001",reason="broken"} 2"#,
            r#"forebay_peer_messages_total{peer="b:8001",direction="sent"} 3"#,
            r#"forebay_peer_bytes_total{peer="b:8001",direction="received"} 600"#,
            r#"forebay_peer_call_duration_seconds_bucket{peer="b:8001",le="0.000032"} 0"#,
            r#"forebay_peer_call_duration_seconds_bucket{peer="b:8001",le="0.000064"} 1"#,
        ] {
            assert!(text.lines().any(|reported| reported == line), "{line} in\n{text}");
        }
    }

    fn unsettled(state: &ClusterState) -> [u64; 4] {
        let text = text_of(|families| unsettled_slots(state, families));
        values(&text, "forebay_unsettled_slots", "reason", ["no_owner", "moving", "syncing", "lacks_replicas"])
    }

    fn roles(state: &ClusterState, here: NodeNumber) -> [u64; 3] {
        let text = text_of(|families| own_slots(state, Some(here), families));
        values(&text, "forebay_slots", "role", ["owner", "replica", "syncing"])
    }

    fn text_of(add: impl FnOnce(&mut Families)) -> String {
        let mut families = Families(Vec::new());
        add(&mut families);
        TextEncoder::new().encode_to_string(&families.0).expect("encoded")
    }

    fn values<const N: usize>(text: &str, name: &str, label: &str, values: [&str; N]) -> [u64; N] {
        values.map(|value| {
            let series = format!("{name}{{{label}=\"{value}\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).expect("the series")
        })
    }

    fn settle(state: &mut ClusterState, first: NodeNumber, second: NodeNumber) {
        let (incarnation, slots, epoch) = (Incarnation(1), SlotSet::all(), state.epoch());
        state.apply(StateChange::Synced { number: second, incarnation, slots, epoch });
        for (to, slots) in state.handovers(first) {
            let epoch = state.epoch();
            state.apply(StateChange::HandOver { from: first, to, slots, epoch });
        }
    }

    fn join(state: &mut ClusterState, node: u8) -> NodeNumber {
        let description = Description {
            id: NodeId::from_bytes([node; 20]),
            host: format!("node-{node}"),
            open_port: 6379,
            direct_port: 0,
            http_port: 0,
            peer_port: 8001,
            raft_port: 7000,
            zone: None,
            weight: 1000,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        match state.apply(StateChange::Join { description, incarnation: Incarnation(1) }) {
            Applied::Joined { number, .. } => number,
            refused => panic!("{refused:?}"),
        }
    }
}
