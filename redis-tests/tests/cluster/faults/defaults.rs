//! A cluster with default settings loses no acknowledged write.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;

#[test]
fn a_write_waits_for_a_replica_and_a_load_does_not() {
    let database = Database::start("CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1)");
    let args = ["--origin", &database.url(), "--tables", "all", "--node-timeout", "3s"].map(str::to_owned).into();
    let cluster = Cluster::start(ClusterOptions { args, ..ClusterOptions::with_defaults() });
    let owner = cluster.owner_of("users:1");
    let mut client = Connection::open_within(cluster.nodes[owner].address(), TIMEOUT).unwrap();
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    for replica in cluster.others(owner) {
        cluster.nodes[replica].pause();
    }
    for _miss_and_hit in 0..2 {
        assert_eq!(client.command("GET users:1"), Reply::bulk(r#"{"id":1}"#));
    }
    client.begin("SET {users:1}:session value");
    assert!(client.is_closed() && !client.ended_between_replies(), "the result is unknown");
}

#[test]
fn keys_survive_the_crash_of_their_owner_and_a_shutdown_of_all_nodes() {
    const KEYS: i64 = 1_000;
    let mut cluster = Cluster::start(ClusterOptions::with_defaults());
    let owner = cluster.owner_of("job");
    cluster.nodes[owner].connect().run_all((0..KEYS).map(|number| format!("SET {{job}}:{number} value")));
    cluster.nodes[owner].kill();
    cluster.nodes[owner].restart();
    cluster.await_settled();
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(KEYS));

    cluster.nodes.iter().for_each(NodeProcess::terminate);
    for node in &mut cluster.nodes {
        assert!(node.await_end().success(), "{node}");
    }
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(KEYS));
}

/// The slots first go to the third node, which is dead but still listed.
#[test]
fn a_snapshot_on_request_is_not_set_aside_before_the_cluster_has_its_keys() {
    let mut cluster =
        Cluster::start(ClusterOptions::with("--save off --min-acks 3 --restore-wait 1s --last-copy-wait 1s"));
    cluster.nodes[0].connect().run_all(["SET key saved", "SAVE"].map(str::to_owned));
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::start);
    cluster.nodes[0].await_ready();
    cluster.nodes[0].connect().await_reply("GET key", &Reply::bulk("saved"));
}
