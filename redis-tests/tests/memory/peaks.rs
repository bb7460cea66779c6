//! A passing peak of memory costs no client's key, and refuses no write.

use std::time::Duration;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::load::probe::{Probe, ProbeRequests};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::support::{EVICTS_ANY_KEY, assert_no_eviction, cap, start_capped, stop};

const MIB: u64 = 1 << 20;

fn start(nodes: usize, args: &str) -> (Cluster, Connection) {
    let cluster = Cluster::start(ClusterOptions { nodes, ..ClusterOptions::with(args) });
    let client = Connection::open_within(cluster.nodes[0].address(), TIMEOUT).expect("the node accepts");
    (cluster, client)
}

/// Each session takes 4 KiB.
fn add_sessions(client: &mut Connection, megabytes: i64) -> Reply {
    let value = "s".repeat(4000);
    client.run_all((0..megabytes * 256).map(|at| format!("SET session:{at} {value} EX 9000")));
    Reply::Integer(megabytes * 256)
}

fn add_stream(client: &mut Connection, megabytes: i64) -> Reply {
    let value = "v".repeat(4000);
    client.run_all((0..megabytes * 250).map(|_| format!("XADD stream * field {value}")));
    Reply::Integer(megabytes * 250)
}

#[test]
fn a_restart_with_expired_keys_in_the_log_evicts_no_session() {
    let (mut cluster, mut client) = start(3, "--appendonly yes --maxmemory 256mb");
    let (sessions, page) = (add_sessions(&mut client, 180), "p".repeat(50_000));
    // The pages stay in the log, because it is compacted only when it has the size of the snapshot.
    client.await_reply("SAVE", &Reply::ok());
    for round in 0..15 {
        client.run_all((0..200).map(|at| format!("SET page:{round}:{at} {page} PX 100")));
        client.await_reply("DBSIZE", &sessions);
    }
    stop(&mut cluster.nodes[1]);
    let _cap = start_capped(&mut cluster.nodes[1], 320 * MIB);
    cluster.await_settled();
    assert_eq!(client.command("DBSIZE"), sessions);
    assert_no_eviction(&cluster);
}

#[test]
fn the_rename_of_a_huge_stream_evicts_nothing_and_survives_a_restart() {
    let (mut cluster, mut client) = start(3, "--appendonly yes --maxmemory 256mb --placement together");
    let _caps = Vec::from_iter(cluster.nodes.iter().map(cap));
    add_sessions(&mut client, 45);
    let (length, keys) = (add_stream(&mut client, 74), client.command("DBSIZE"));
    client.run_all(["RENAME stream renamed", "WAIT 2 0"].map(str::to_owned));
    assert_no_eviction(&cluster);
    cluster.await_equal_replicas(&[], TIMEOUT);

    cluster.nodes.iter().for_each(|node| node.terminate());
    cluster.nodes.iter_mut().for_each(|node| assert!(node.await_end().success()));
    cluster.nodes.iter_mut().for_each(|node| node.start());
    cluster.await_settled();
    let found = cluster.nodes[0].connect().run_all(["DBSIZE", "XLEN renamed", "EXISTS stream"].map(str::to_owned));
    assert_eq!(found, [keys, length, Reply::Integer(0)]);
}

fn count_keys(client: &mut Connection) -> i64 {
    match client.command("DBSIZE") {
        Reply::Integer(keys) => keys,
        other => panic!("{other}"),
    }
}

#[test]
fn a_reply_request_or_result_without_room_fails_by_itself() {
    let (cluster, mut client) = start(1, &format!("--maxmemory 256mb {EVICTS_ANY_KEY}"));
    let (_cap, value) = (cap(&cluster.nodes[0]), "v".repeat(4000));
    add_sessions(&mut client, 40);
    client.run_all((0..40_000).map(|at| format!("SADD set {at}{value}")));
    let keys = client.command("DBSIZE");
    for line in ["SMEMBERS set", "DUMP set", "COPY set copy", "SUNIONSTORE copy set", "ZUNIONSTORE copy 1 set"] {
        let raw = client.call(&Vec::from_iter(line.split(' '))).expect("a reply");
        assert!(raw.starts_with(b"-OOM"), "{line}: a reply of {} bytes", raw.len());
    }
    let mut sender = cluster.nodes[0].connect();
    // The node closes the connection, and may do so before it has read everything.
    let _sent = sender.send(&encode(&["SET", "large", &"x".repeat(150 << 20)]));
    assert!(sender.read_raw().ok().is_none_or(|reply| reply.starts_with(b"-OOM")));
    assert_eq!((client.command("DBSIZE"), client.command("SCARD set")), (keys, Reply::Integer(40_000)));
    assert_no_eviction(&cluster);
}

#[test]
fn a_write_after_a_huge_result_evicts_instead_of_getting_oom() {
    let ((_cluster, mut client), value) = (start(1, "--maxmemory 64mb"), "v".repeat(4000));
    client.run_all((0..4_000).map(|_| format!("RPUSH list {value}")));
    add_sessions(&mut client, 27);
    assert_eq!(client.run_all(["COPY list copy", "SET next 1"].map(str::to_owned)), [Reply::Integer(1), Reply::ok()]);
}

#[test]
fn clients_that_do_not_read_are_closed_when_others_need_their_memory() {
    let (cluster, mut client) = start(1, &format!("--maxmemory 128mb {EVICTS_ANY_KEY}"));
    let (_cap, value) = (cap(&cluster.nodes[0]), "v".repeat(4000));
    add_sessions(&mut client, 70);
    client.run_all((0..5_000).map(|_| format!("RPUSH list {value}")));
    let mut idle = [(); 6].map(|()| cluster.nodes[0].connect());
    idle.iter_mut().for_each(|client| client.send(b"LRANGE list 0 -1\r\n").expect("the node reads"));
    assert!(eventually(TIMEOUT, || cluster.nodes[0].output().contains("does not read its replies")));
    assert_eq!(client.command("LRANGE list 0 -1").items().map(<[_]>::len), Some(5_000));
    assert_no_eviction(&cluster);
}

#[test]
fn forwarded_replies_wait_for_the_memory_of_clients_that_do_not_read() {
    let (cluster, mut client) = start(2, &format!("--maxmemory 128mb {EVICTS_ANY_KEY}"));
    let (node, value) = (&cluster.nodes[cluster.others(cluster.owner_of("list"))[0]], "v".repeat(4000));
    let _cap = cap(node);
    add_sessions(&mut client, 70);
    client.run_all((0..5_000).map(|_| format!("RPUSH list {value}")));
    let mut idle = [(); 6].map(|()| node.connect());
    idle.iter_mut().for_each(|client| client.send(b"LRANGE list 0 -1\r\n").expect("the node reads"));
    assert!(eventually(TIMEOUT, || node.output().contains("does not read its replies")));
    let mut client = Connection::open_within(node.address(), TIMEOUT).expect("the node accepts");
    assert!(eventually(TIMEOUT, || client.command("LRANGE list 0 -1").items().is_some()));
    assert!(client.figure("memory", "used_memory_peak") < 170 * MIB);
    assert_no_eviction(&cluster);
}

#[test]
#[ignore = "prints latencies, which need a quiet machine: make test-long runs it"]
fn the_rename_of_200_megabytes_hardly_delays_other_clients() {
    let (cluster, mut client) = start(3, "--appendonly yes --maxmemory 1gb --placement together --min-acks 2");
    let length = add_stream(&mut client, 200);
    client.await_reply("SAVE", &Reply::ok());
    let write = |address| Probe::start(address, ProbeRequests::single(&["SET", "probe", "value"], "+OK\r\n".len()));
    let probes = Vec::from_iter(cluster.addresses().into_iter().map(write));
    for line in ["RENAME stream renamed", "RENAME renamed stream"].repeat(10) {
        assert_eq!(client.command(line), Reply::ok());
        std::thread::sleep(Duration::from_millis(200));
    }
    probes.into_iter().for_each(|probe| println!("a SET meanwhile: {}", probe.end()));
    assert_eq!(client.command("XLEN stream"), length);
    cluster.await_equal_replicas(&[], TIMEOUT);
}

mod alone {
    use super::*;

    /// The last few small jobs keep all pages of the allocator in use.
    #[test]
    fn a_burst_of_large_jobs_after_small_ones_gets_no_oom() {
        let (small, large) = ("s".repeat(300), "l".repeat(8000));
        for (jobs, add, remove) in [(400_000, "HSET job:# data", "DEL job:#"), (500_000, "HSET jobs #", "HDEL jobs #")]
        {
            let (cluster, mut client) = start(1, "--maxmemory 256mb --maxmemory-policy noeviction");
            let (_cap, line) = (cap(&cluster.nodes[0]), |start: &str, at: usize| start.replace('#', &at.to_string()));
            client.run_all((0..jobs).map(|at| format!("{} {small}", line(add, at))));
            client.run_all((0..jobs).filter(|at| at % 16 != 0).map(|at| line(remove, at)));
            let added = client.run_all((0..24_000).map(|at| format!("HSET large:{at} data {large}")));
            assert!(added.iter().all(|fields| *fields == Reply::Integer(1)));
        }
    }

    #[test]
    fn a_failover_of_a_small_full_cluster_evicts_hardly_any_key() {
        let (mut cluster, mut client) = start(3, &format!("--maxmemory 32mb {EVICTS_ANY_KEY}"));
        let value = "v".repeat(500);
        client.run_all((0..80_000).map(|at| format!("SET key:{at} {value}")));
        cluster.await_equal_replicas(&[], TIMEOUT);
        let before = count_keys(&mut client);
        assert!(before < 80_000, "the cluster is not full");
        cluster.nodes[1].kill();
        cluster.await_settled_with(2);
        cluster.nodes[1].restart();
        cluster.await_settled();
        let after = count_keys(&mut client);
        println!("{after} of {before} keys are left");
        assert!(after >= before - before / 500, "{after} of {before} keys are left");
    }
}
