//! Nodes whose clocks are wrong, or that get little CPU time.

use std::fs;
use std::thread;
use std::time::Duration;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

const GROUPS: &str = r#"
[[group]]
name = "thing"
key = "thing:{id}"
load = "SELECT name FROM things WHERE id = $1"
as = "string"
invalidated_by = []
ttl = "1h"
"#;

#[test]
fn a_replica_whose_clock_is_ahead_frees_no_key_of_its_owner() {
    let (mut cluster, directory) = (Cluster::prepare(ClusterOptions::default()), tempfile::tempdir().unwrap());
    let offset = directory.path().join("offset");
    fs::write(&offset, "+0").unwrap();
    cluster.nodes[1..].iter_mut().for_each(|node| node.shift_clock_by_file(&offset));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    let names = Vec::from_iter((0..300).map(|at| format!("key:{at}")));
    let keys = Vec::from_iter(cluster.owned_of(0, &names).into_iter().map(|at| &names[at]));
    cluster.nodes[0].connect().run_all(keys.iter().map(|key| format!("SET {key} value EX 3600")));
    let now = |node: &NodeProcess| node.connect().command("TIME").items().unwrap()[0].words().parse::<u64>().unwrap();
    for (text, is_ahead) in [("+2h", true), ("+0", false)] {
        fs::write(&offset, text).unwrap();
        for node in &cluster.nodes[1..] {
            assert!(eventually(TIMEOUT, || (now(node) > now(&cluster.nodes[0]) + 3600) == is_ahead));
        }
        // The length of the fault.
        thread::sleep(Duration::from_secs(if is_ahead { 2 } else { 0 }));
    }
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].await_end().success());
    let found = cluster.nodes[1].connect().run_all(keys.iter().map(|key| format!("EXISTS {key}")));
    assert_eq!(found, vec![Reply::Integer(1); keys.len()]);
    assert!(cluster.nodes[0].output().contains("ahead of this node's"));
}

mod alone {
    use super::*;

    #[test]
    fn a_longer_node_timeout_lets_throttled_nodes_serve() {
        let cluster = Cluster::start(ClusterOptions::with("--node-timeout 8s --min-acks 2"));
        let mut client = cluster.nodes[0].connect();
        let writer =
            thread::spawn(move || (0..20).map(|at| client.command(&format!("SET key:{at} 1"))).collect::<Vec<_>>());
        cluster.nodes.iter().for_each(NodeProcess::pause);
        // Each node runs for a quarter of the time, and never together with another one.
        for turn in (0..).take_while(|turn| *turn < 200 || !writer.is_finished()) {
            let node = cluster.nodes.get(turn % 4).inspect(|node| node.resume());
            thread::sleep(Duration::from_millis(25));
            node.inspect(|node| node.pause());
        }
        cluster.nodes.iter().for_each(NodeProcess::resume);
        assert_eq!(writer.join().unwrap(), vec![Reply::ok(); 20]);
        assert!(cluster.nodes.iter().all(|node| !node.output().contains("declared down")));
    }

    #[test]
    fn a_loaded_value_waits_for_a_silent_replica_beyond_the_load_timeout() {
        let database = Database::start(
            "CREATE TABLE things (id int PRIMARY KEY, name text); INSERT INTO things VALUES (1, 'one');",
        );
        let args = format!("--origin {} --origin-load-timeout 2s --node-timeout 8s", database.url());
        let cluster = Cluster::start(ClusterOptions { config: Some(GROUPS.to_owned()), ..ClusterOptions::with(&args) });
        let owner = cluster.owner_of("thing:1");
        let follows =
            |node: &usize| cluster.nodes[*node].info("cluster", "raft_role").is_some_and(|role| role != "leader");
        let replica = cluster.others(owner).into_iter().find(follows).expect("a cluster has one leader");
        let mut client = cluster.nodes[owner].connect();
        cluster.nodes[replica].pause();
        // The load waits for this write, because both keys have the same slot.
        assert_eq!(client.command("SET {thing:1}other value"), Reply::ok());
        let reader = thread::spawn(move || client.command("GET thing:1"));
        // The length of the fault: more than the load timeout, and less than the node timeout.
        thread::sleep(Duration::from_secs(4));
        let has_waited = !reader.is_finished();
        cluster.nodes[replica].resume();
        assert_eq!(reader.join().unwrap(), Reply::bulk("one"));
        assert!(has_waited, "the value was served while a replica lacked an earlier change");
    }
}
