//! Clusters whose nodes save snapshots, and then end.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::thread;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

const KEYS: usize = 300;

/// Gives all keys this value, except that every tenth key is deleted.
fn write(node: &NodeProcess, value: &str) {
    let request = |at| match at % 10 {
        0 if value != "first" => vec!["DEL".to_owned(), format!("key:{at}")],
        _ => vec!["SET".to_owned(), format!("key:{at}"), value.to_owned()],
    };
    let replies = node.connect().pipeline(&(0..KEYS).map(request).collect::<Vec<_>>()).unwrap();
    assert_eq!(replies.iter().find(|reply| reply.is_error("")), None);
}

#[track_caller]
fn assert_values(node: &NodeProcess, value: &str) {
    let requests: Vec<_> = (0..KEYS).map(|at| vec!["GET".to_owned(), format!("key:{at}")]).collect();
    for (at, reply) in node.connect().pipeline(&requests).unwrap().into_iter().enumerate() {
        assert_eq!(reply, if at % 10 == 0 { Reply::NilBulk } else { Reply::bulk(value) }, "key:{at}");
    }
}

fn stop(node: &mut NodeProcess) {
    node.terminate();
    assert!(node.await_end().success());
}

fn start_all(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().filter(|node| !node.is_started()).for_each(NodeProcess::start);
    cluster.await_settled();
}

#[test]
fn nothing_is_lost_when_all_nodes_stop_in_turn_or_at_once() {
    let mut cluster = Cluster::start(ClusterOptions::with("--save 1h"));
    write(&cluster.nodes[0], "first");
    stop(&mut cluster.nodes[0]);
    write(&cluster.nodes[1], "second");
    stop(&mut cluster.nodes[1]);
    stop(&mut cluster.nodes[2]);

    // The two nodes are a majority, but the last one to stop may have the newest data.
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::start);
    cluster.nodes[0].await_words(&["slots are not served, because the newest snapshot may be at node"]);
    start_all(&mut cluster);
    assert_values(&cluster.nodes[0], "second");

    write(&cluster.nodes[0], "third");
    cluster.nodes.iter().for_each(NodeProcess::terminate);
    assert!(cluster.nodes.iter_mut().all(|node| node.await_end().success()));
    start_all(&mut cluster);
    assert_values(&cluster.nodes[1], "third");
}

#[test]
fn a_node_that_returns_brings_back_no_old_value_and_a_late_snapshot_is_kept() {
    let mut cluster = Cluster::start(ClusterOptions::with("--save 1h --restore-wait 6s --last-copy-wait 6s"));
    write(&cluster.nodes[0], "first");
    assert_eq!(cluster.nodes[0].connect().command("SAVE"), Reply::ok());
    cluster.nodes[0].kill();
    cluster.await_settled_with(2);
    write(&cluster.nodes[1], "second");
    start_all(&mut cluster);
    assert_values(&cluster.nodes[0], "second");

    assert_eq!(cluster.nodes[0].connect().command("SAVE"), Reply::ok());
    write(&cluster.nodes[1], "lost");
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::start);
    cluster.await_settled_with(2);
    assert_values(&cluster.nodes[0], "second");

    write(&cluster.nodes[0], "third");
    start_all(&mut cluster);
    cluster.nodes[2].await_words(&["away for longer than --restore-wait", "snapshot.rdb.unused"]);
    assert!(cluster.nodes[2].data().join("snapshot.rdb.unused").exists());
    assert_values(&cluster.nodes[2], "third");
}

#[test]
fn one_node_recovers_from_its_memory_or_its_snapshot() {
    for was_killed in [false, true] {
        let mut cluster = Cluster::start(ClusterOptions::with("--save 1h --min-acks 3"));
        write(&cluster.nodes[0], "saved");
        assert_eq!(cluster.nodes[0].connect().command("SAVE"), Reply::ok());
        write(&cluster.nodes[0], "in memory");
        cluster.nodes[..if was_killed { 3 } else { 2 }].iter_mut().for_each(NodeProcess::kill);
        if was_killed {
            cluster.nodes[2].start();
        }
        assert!(eventually(TIMEOUT, || cluster.command(2, &["recover", "--yes"]).is_ok()));
        cluster.nodes[2].await_ready();
        assert_values(&cluster.nodes[2], if was_killed { "saved" } else { "in memory" });
    }
}

/// Kills all nodes, or one, while they save. After the end of all nodes, each writer's keys must
/// show the same number of transactions, at least that of the last complete save. After the end of
/// one node, they must show each acknowledged transaction.
fn check_kills(placement: &str, name: fn(usize, &str) -> String) {
    let options = format!("--save 1h --min-acks 2 --placement {placement}");
    let mut cluster = Cluster::start(ClusterOptions::with(&options));
    // These keys make a save last.
    let filling = |at| vec!["SET".to_owned(), format!("filling:{at}"), "x".repeat(200)];
    cluster.nodes[0].connect().pipeline(&(0..sizes::filling()).map(filling).collect::<Vec<_>>()).unwrap();
    let writers: Vec<_> = (0..4).map(|writer| Writer::new(["a", "b", "log"].map(|part| name(writer, part)))).collect();
    let (mut kills, mut rounds) = (0, 0);
    while kills < sizes::kills_during_saves() {
        let victims = if kills % 2 == 0 { vec![0, 1, 2] } else { vec![kills / 2 % 3] };
        let (addresses, is_over) = (cluster.addresses(), AtomicBool::new(false));
        let saved = thread::scope(|scope| {
            let _stops = StopsWriters(&is_over);
            for (at, writer) in writers.iter().enumerate() {
                let (address, is_over) = (addresses[at % 3], &is_over);
                scope.spawn(move || writer.run(address, is_over));
            }
            let saved = progress(&writers);
            assert_eq!(cluster.nodes[0].connect().command("SAVE"), Reply::ok());
            progress(&writers);
            kills += usize::from(kill_during_a_save(&mut cluster, &victims));
            saved
        });
        let acknowledged = writers.iter().map(|writer| writer.acknowledged.load(SeqCst)).collect();
        start_all(&mut cluster);
        let mut client = cluster.nodes[0].connect();
        for (writer, least) in writers.iter().zip(if victims.len() == 3 { saved } else { acknowledged }) {
            writer.check(&mut client, least);
        }
        assert_eq!(client.command("DBSIZE"), Reply::Integer((sizes::filling() + 3 * writers.len()) as i64));
        rounds += 1;
        assert!(rounds < 10 + 4 * kills, "the kills miss the saves");
    }
    println!("{placement}: {kills} kills during a save in {rounds} rounds, no old value, no torn transaction");
}

/// Waits for some transactions of each writer, and returns how many were acknowledged.
fn progress(writers: &[Writer]) -> Vec<i64> {
    let wait = |writer: &Writer| {
        let wanted = writer.acknowledged.load(SeqCst) + 20;
        assert!(eventually(TIMEOUT, || writer.acknowledged.load(SeqCst) >= wanted), "a writer is stuck");
        wanted
    };
    writers.iter().map(wait).collect()
}

/// True if a killed node has left an unfinished file.
fn kill_during_a_save(cluster: &mut Cluster, victims: &[usize]) -> bool {
    let unfinished: Vec<_> = victims.iter().map(|at| cluster.nodes[*at].data().join("snapshot.rdb.new")).collect();
    let mut client = cluster.nodes[0].connect();
    for _ in 0..1_000 {
        if unfinished.iter().any(|file| file.exists()) {
            break;
        }
        client.command("BGSAVE");
    }
    victims.iter().for_each(|at| cluster.nodes[*at].kill());
    unfinished.iter().any(|file| file.exists())
}

struct StopsWriters<'s>(&'s AtomicBool);

impl Drop for StopsWriters<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Each transaction increments two counters and appends to a list.
struct Writer {
    keys: [String; 3],
    /// The counters' value after the last acknowledged transaction.
    acknowledged: AtomicI64,
}

impl Writer {
    fn new(keys: [String; 3]) -> Writer {
        Writer { keys, acknowledged: AtomicI64::new(0) }
    }

    /// Ends at the first transaction whose result is not known.
    fn run(&self, address: SocketAddr, is_over: &AtomicBool) {
        let [a, b, log] = &self.keys;
        let lines = ["MULTI", &format!("INCR {a}"), &format!("RPUSH {log} element"), &format!("INCR {b}"), "EXEC"];
        let requests = lines.map(|line| line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let Ok(mut client) = Connection::open(address) else { return };
        while !is_over.load(SeqCst) {
            let replies = client.pipeline(&requests).unwrap_or_default();
            let Some([Reply::Integer(count), ..]) = replies.last().and_then(Reply::items) else { return };
            self.acknowledged.store(*count, SeqCst);
        }
    }

    fn check(&self, client: &mut Connection, least: i64) {
        let [a, b, log] = &self.keys;
        let counts =
            [format!("INCRBY {a} 0"), format!("INCRBY {b} 0"), format!("LLEN {log}")].map(|it| client.command(&it));
        let Reply::Integer(count) = counts[0] else { panic!("{counts:?}") };
        assert!(counts.iter().all(|other| *other == counts[0]), "a transaction is torn: {counts:?}");
        assert!((least..=self.acknowledged.load(SeqCst) + 1).contains(&count), "{a} is {count}, but was {least}");
        self.acknowledged.store(count, SeqCst);
    }
}

mod alone {
    use super::*;

    #[test]
    fn kills_during_saves_tear_no_transaction_and_bring_back_no_old_value() {
        check_kills("spread", |writer, part| format!("{{{writer}}}:{part}"));
    }

    #[test]
    fn kills_during_saves_tear_no_transaction_of_several_slots() {
        check_kills("together", |writer, part| format!("{writer}:{part}"));
    }
}
