//! A command may change a key that it does not declare, as scripts do. `FOREBAY.NESTED` is such a
//! command. Each consumer of changes must get the change.

use std::time::Duration;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::near_cache::NearCache;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

#[test]
fn change_of_an_undeclared_key_reaches_every_consumer() {
    let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 3"));
    let owner = cluster.owner_of("{a}");
    let other = cluster.others(owner)[0];
    let mut writer = cluster.nodes[other].connect();
    let mut change = |command: &str| writer.command(&format!("FOREBAY.NESTED {{a}}declared {command}"));

    // Replicas get a small value whole, and repeat the command for a large one.
    assert_eq!(change("SET {a}small 1"), Reply::ok());
    assert_eq!(change(&format!("RPUSH {{a}}large {}", "element ".repeat(2000).trim_end())), Reply::Integer(2000));
    assert_eq!(change("LMOVE {a}large {a}moved LEFT LEFT"), Reply::bulk("element"));
    assert_eq!(change("RPUSH {a}large last"), Reply::Integer(2000));

    // The owner looks for an element again after a second. So with a shorter timeout, the client
    // gets its element only if it is woken. A busy machine may need several tries.
    let mut waiting = cluster.nodes[owner].connect();
    let mut at_owner = cluster.nodes[owner].connect();
    let is_woken = || {
        waiting.send(&encode(&["BLPOP", "{a}queue", "0.9"])).expect("it is connected");
        let is_blocked = eventually(Duration::from_secs(1), || at_owner.figure("clients", "total_blocking_keys") == 1);
        assert_eq!(change("RPUSH {a}queue job"), Reply::Integer(1));
        let reply = waiting.read_raw().expect("a reply");
        at_owner.command("DEL {a}queue");
        is_blocked && reply.ends_with(b"job\r\n")
    };
    assert!(eventually(TIMEOUT, is_woken), "the waiting client gets no element");

    let mut tracking = NearCache::open(cluster.nodes[other].address(), "");
    assert_eq!(tracking.get("{a}tracked"), Reply::Null);
    assert_eq!(change("SET {a}tracked 1"), Reply::ok());
    let is_invalidated = || {
        tracking.apply_invalidations();
        tracking.cached("{a}tracked").is_none()
    };
    assert!(eventually(TIMEOUT, is_invalidated), "the tracking client keeps its value");

    let mut reader = cluster.nodes[other].connect();

    assert_eq!(reader.command("CONFIG SET replica-reads always"), Reply::ok());
    for turn in 0..5 {
        assert_eq!(change(&format!("SET {{a}}hot {turn}")), Reply::ok());
        let copies = cluster.nodes[other].counter("replica_reads");
        let is_copied = || {
            read_often(&mut reader, "{a}hot", &turn.to_string());
            cluster.nodes[other].counter("replica_reads") > copies
        };
        assert!(eventually(TIMEOUT, is_copied), "the node gets no lease for the key");
    }

    cluster.nodes[owner].kill();
    let has_new_owner = || reader.command("GET {a}small") == Reply::bulk("1");
    assert!(eventually(TIMEOUT, has_new_owner), "the replicas lack the value");
    assert_eq!(reader.command("LLEN {a}large"), Reply::Integer(2000));
    assert_eq!(reader.command("LINDEX {a}large -1"), Reply::bulk("last"));
    assert_eq!(reader.command("LLEN {a}moved"), Reply::Integer(1));
}

fn read_often(reader: &mut Connection, key: &str, value: &str) {
    for _ in 0..50 {
        assert_eq!(reader.command(&format!("GET {key}")), Reply::bulk(value), "a copy is stale");
    }
}
