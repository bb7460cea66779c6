//! Transactions while nodes are killed and links are cut: a client sees all changes of a
//! transaction or none, and an order of all transactions explains all replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::checker::faults::Fault;
use forebay_redis_tests::checker::guard::{Mutation, TRANSACTION_MUTATIONS};
use forebay_redis_tests::checker::transaction_check::{self, TransactionCheck};
use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

/// Pairs of counters, so that each node owns some of them.
const PAIRS: usize = 12;

/// Transactions that must succeed before and after each kill.
const ENOUGH: usize = 300;

/// The names of a pair of counters.
type Names = fn(usize) -> [String; 2];

#[test]
fn both_changes_of_a_transaction_survive_the_death_of_an_owner_or_none() {
    survive_the_death_of_owners("--min-acks 2", |pair| ["left", "right"].map(|side| format!("{{{pair}}}:{side}")));
}

/// One node owns all slots, so the counters of a pair need no common slot.
#[test]
fn the_death_of_an_owner_leaves_both_changes_in_different_slots_or_none() {
    let options = "--min-acks 2 --placement together";
    survive_the_death_of_owners(options, |pair| ["left", "right"].map(|side| format!("{side}:{pair}")));
}

fn survive_the_death_of_owners(options: &str, names: Names) {
    let mut cluster = Cluster::start(ClusterOptions::with(options));
    let (has_ended, committed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let clients: Vec<_> = (0..PAIRS)
        .map(|pair| {
            let (has_ended, committed) = (Arc::clone(&has_ended), Arc::clone(&committed));
            // The other nodes are killed.
            let client = cluster.nodes[0].connect();
            thread::spawn(move || increment(client, names(pair), &has_ended, &committed))
        })
        .collect();
    let await_more = || {
        let enough = committed.load(Relaxed) + ENOUGH;
        assert!(eventually(TIMEOUT, || committed.load(Relaxed) >= enough), "only {} commits", committed.load(Relaxed));
    };
    await_more();
    for victim in (1..3).cycle().take(2 * sizes::rounds()) {
        cluster.nodes[victim].kill();
        await_more();
        cluster.nodes[victim].restart();
        cluster.await_settled();
        await_more();
    }
    has_ended.store(true, Relaxed);
    let mut client = cluster.nodes[0].connect();
    for (pair, thread) in clients.into_iter().enumerate() {
        let counts = thread.join().expect("a client ends");
        let value = read_pair(&mut client, &names(pair)).expect("the cluster is settled");
        assert!((counts.sure..=counts.sure + counts.unsure).contains(&value), "pair {pair}: {value}, {counts:?}");
    }
}

/// The transactions of a client.
#[derive(Debug, Default)]
struct Counts {
    sure: i64,
    /// The client does not know whether these were committed.
    unsure: i64,
}

/// Increments both counters of a pair together, and checks that they are always equal.
fn increment(mut client: Connection, pair: [String; 2], has_ended: &AtomicBool, committed: &AtomicUsize) -> Counts {
    let mut counts = Counts::default();
    while !has_ended.load(Relaxed) {
        client.command("MULTI");
        pair.iter().for_each(|name| drop(client.command(&format!("INCR {name}"))));
        match client.command("EXEC") {
            Reply::Array(values) => {
                assert_eq!(values[0], values[1], "{pair:?}");
                counts.sure += 1;
                committed.fetch_add(1, Relaxed);
            }
            reply if reply.is_error("UNSURE") => counts.unsure += 1,
            reply => assert!(reply.is_error("CLUSTERDOWN") || reply.is_error("TRYAGAIN"), "{reply:?}"),
        }
        read_pair(&mut client, &pair);
    }
    counts
}

/// Reads both counters of a pair together. `None` if their owner does not answer.
fn read_pair(client: &mut Connection, pair: &[String; 2]) -> Option<i64> {
    client.command("MULTI");
    pair.iter().for_each(|name| drop(client.command(&format!("GET {name}"))));
    let reply = client.command("EXEC");
    let values = reply.items()?;
    assert_eq!(values[0], values[1], "{pair:?}");
    values[0].text()?;
    values[0].words().parse().ok()
}

/// A replica that has missed a command gets its changes slot by slot. If they are too long for the backlog, a full
/// sync brings a few entries at a time.
#[test]
fn a_replica_that_catches_up_shows_all_changes_of_a_command_or_none() {
    let options = ClusterOptions::with("--placement together --replica-reads off --node-timeout 10s");
    let cluster = Cluster::start(ClusterOptions { has_link_proxies: true, ..options });
    for (prefix, width, counter) in [("{one-slot}", 100, "slots_sent_whole"), ("many-slots", 1, "slots_caught_up")] {
        let keys: Vec<String> = (0..10_000).map(|key| format!("{prefix}:{key}")).collect();
        let owner = cluster.owner_of(&keys[0]);
        let replica = cluster.others(owner)[0];
        let (mut writer, mut reader) = (cluster.nodes[owner].connect(), cluster.nodes[replica].connect());
        assert_eq!(reader.command("READONLY"), Reply::ok());
        let mset = |value: u32| format!("MSET {} {value:0width$}", keys.join(&format!(" {value:0width$} ")));
        let mget = format!("MGET {}", keys.iter().step_by(200).cloned().collect::<Vec<_>>().join(" "));
        let syncs = || cluster.nodes[owner].counter(counter);
        assert_eq!(writer.command(&mset(0)), Reply::ok());
        assert_eq!(writer.command("WAIT 2 30000"), Reply::Integer(2));

        let (before, mut value) = (syncs(), 0);
        // If the link is back before its proxy has read the change, the replica misses nothing.
        let has_missed_a_change = eventually(TIMEOUT, || {
            value += 1;
            cluster.set_links_to(replica, LinkConditions { is_cut: true, ..LinkConditions::default() });
            assert_eq!(writer.command(&mset(value)), Reply::ok());
            assert_ne!(writer.command("WAIT 2 100"), Reply::Integer(2));
            cluster.set_links(LinkConditions::default());
            thread::scope(|scope| {
                let synced = scope.spawn(|| writer.command("WAIT 2 30000"));
                while !synced.is_finished() {
                    let reply = reader.command(&mget);
                    let values = reply.items().unwrap_or_else(|| panic!("{prefix}: {reply}"));
                    assert!(values.iter().all(|value| *value == values[0]), "{prefix}: {reply}");
                }
                assert_eq!(synced.join().expect("WAIT returns"), Reply::Integer(2));
            });
            syncs() > before
        });
        assert!(has_missed_a_change, "{prefix}");
    }
}

// ---- the order of transactions ------------------------------------------------------------------

#[test]
fn transactions_in_one_slot_have_an_order_that_explains_all_replies() {
    assert_order(&default_check(&[Fault::CutAndKill, Fault::Cut]));
}

/// One node owns all slots, so a transaction can use any keys.
#[test]
fn transactions_in_different_slots_have_an_order_that_explains_all_replies() {
    let faults = [Fault::CutAndKill, Fault::Cut];
    assert_order(&TransactionCheck { is_together: true, ..default_check(&faults) });
}

/// One node after the other is cut off, while the clients still reach it. Needs root
/// (`src/cluster/network.rs`).
#[test]
#[ignore = "long: run it by make test-long"]
fn transactions_have_an_order_when_a_node_is_cut_off() {
    for is_together in [false, true] {
        assert_order(&TransactionCheck { is_together, ..default_check(&[Fault::Partition]) });
    }
}

fn assert_order(check: &TransactionCheck) {
    let report = transaction_check::check(check);
    println!("{report}");
    assert!(report.violation.is_none(), "seed {}", check.seed);
}

fn default_check(faults: &[Fault]) -> TransactionCheck {
    TransactionCheck {
        seed: sizes::seed(),
        duration: sizes::check_time(0),
        is_together: false,
        largest: 32 << 10,
        faults: faults.to_vec(),
        reads_replicas: true,
        mutation: None,
    }
}

/// The time within which the check must find a violation when a protection is off. Without the
/// guard `record`, only about one in seven killed owners leaves a part of a transaction behind.
const MUST_SHOW: Duration = Duration::from_secs(600);

#[test]
#[ignore = "long: run it by make test-long"]
fn the_check_finds_a_violation_when_one_guard_of_transactions_is_off() {
    for mutation in TRANSACTION_MUTATIONS {
        for is_together in [false, true] {
            assert_finds_violation(*mutation, is_together);
        }
    }
}

fn assert_finds_violation(mutation: Mutation, is_together: bool) {
    let check = TransactionCheck {
        duration: MUST_SHOW,
        is_together,
        largest: 512 << 10,
        mutation: Some(mutation),
        ..default_check(mutation.faults)
    };
    let report = transaction_check::check(&check);
    println!("without the guard {:?}: {report}", mutation.guard);
    assert!(report.violation.is_some(), "the check found no violation without the guard {:?}", mutation.guard);
}
