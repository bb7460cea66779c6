//! Nodes lose their data directories. The pending writes of the others reach the database, and
//! `forebay cluster recover` keeps a survivor's keys.

use std::fs;

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

const SCHEMA: &str = "CREATE TABLE notes (id int PRIMARY KEY, body text)";

const GROUPS: &str = r#"
[[group]]
name = "note"
key = "note:{id}"
load = "SELECT body FROM notes WHERE id = $1"
as = "string"
write = "behind"
save = "INSERT INTO notes VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = excluded.body"
invalidated_by = ["notes(id)"]
"#;

const NOTES: usize = 90;

/// Starts a cluster that has pending writes of all notes, because the database is down.
fn with_pending_writes(database: &mut Database) -> Cluster {
    let options = ClusterOptions::with(&format!("--origin {} --min-acks 3", database.url()));
    let cluster = Cluster::start(ClusterOptions { config: Some(GROUPS.to_owned()), ..options });
    cluster.await_feed("wal");
    database.stop();
    let mut client = cluster.nodes[0].connect();
    for id in 0..NOTES {
        assert_eq!(client.command(&format!("SET note:{id} pending")), Reply::ok());
    }
    cluster
}

#[test]
fn nodes_without_their_disks_wait_for_a_silent_node_and_form_no_second_cluster() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let survivor = format!("{}:{}", cluster.nodes[2].host(), PORTS.peer);
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    for node in &mut cluster.nodes[..2] {
        node.wipe();
        node.replace_arg("--bootstrap-expect", "2");
        node.start();
    }
    let waiting = format!("waiting for {survivor}, which may have a cluster");
    cluster.nodes[..2].iter().for_each(|node| node.await_words(&[&waiting]));
    cluster.nodes[2].start();
    let through_survivor = |node: &NodeProcess| node.unreadiness().is_some_and(|why| why.contains("joining cluster"));
    assert!(eventually(TIMEOUT, || cluster.nodes[..2].iter().all(through_survivor)), "they join no cluster");
}

#[test]
fn a_node_that_joins_only_itself_forms_no_cluster() {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let node = &mut cluster.nodes[0];
    node.add_args(&["--join", &format!("{}:{}", node.host(), PORTS.peer)]);
    node.start();
    node.await_words(&["waiting for a cluster to join"]);
    assert!(!node.is_ready() && !node.output().contains("forming cluster"));
}

#[test]
fn a_late_survivor_brings_its_pending_writes_into_a_new_cluster() {
    let mut database = Database::start(SCHEMA);
    let mut cluster = with_pending_writes(&mut database);
    let keys: Vec<_> = (0..NOTES).map(|id| format!("note:{id}")).collect();
    let in_journal = cluster.owned_of(2, &keys);
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes[..2].iter_mut().for_each(NodeProcess::wipe);
    for file in ["raft.redb", "raft.redb.summary"] {
        fs::remove_file(cluster.nodes[2].data().join(file)).expect("the file is there");
    }
    database.start_again();
    cluster.nodes.iter_mut().for_each(|node| node.replace_arg("--min-acks", "1"));
    // Two nodes form the cluster, and raise its cutoffs above the epochs of the old journal.
    let first = format!("{}:{}", cluster.nodes[0].host(), PORTS.peer);
    for node in &mut cluster.nodes[..2] {
        node.replace_arg("--bootstrap-expect", "2");
        node.replace_arg("--join", &first);
        node.start();
    }
    cluster.await_settled();
    for node in 0..2 {
        cluster.nodes[node].terminate();
        cluster.nodes[node].await_end();
        cluster.nodes[node].restart();
        cluster.await_settled();
    }
    let (newer, mut client) = (in_journal[0], cluster.nodes[0].connect());
    assert_eq!(client.command(&format!("SET note:{newer} newer")), Reply::ok());
    database.await_sql("SELECT body FROM notes", "newer");
    cluster.nodes[2].restart();
    let rows = "SELECT count(*) FILTER (WHERE body = 'pending'), count(*) FILTER (WHERE body = 'newer') FROM notes";
    database.await_sql(rows, &format!("{}|1", in_journal.len() - 1));
    cluster.nodes[2].await_words(&["pending writes from before this cluster"]);
}

#[test]
fn recover_keeps_the_keys_and_pending_writes_of_all_slots() {
    let mut database = Database::start(SCHEMA);
    let mut cluster = with_pending_writes(&mut database);
    let mut client = cluster.nodes[0].connect();
    for queue in 0..NOTES {
        assert_eq!(client.command(&format!("RPUSH jobs:{queue} a b")), Reply::Integer(2));
    }
    assert_eq!(client.command("SET session x EX 1000"), Reply::ok());
    for name in ["one", "two"] {
        let source = format!("#!lua name={name}\\nredis.register_function('{name}', function() return 1 end)");
        assert_eq!(client.command(&format!("FUNCTION LOAD \"{source}\"")), Reply::bulk(name));
    }
    assert_eq!(cluster.nodes[2].connect().command("CONFIG SET maxmemory 1gb maxmemory-policy noeviction"), Reply::ok());
    let refused = cluster.command(2, &["recover", "--yes"]).expect_err("the cluster works");
    assert!(refused.contains("nothing to recover"), "{refused}");

    cluster.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    cluster.nodes[0].wipe();
    assert!(eventually(TIMEOUT, || !cluster.nodes[2].is_ready()));
    let asked = cluster.command(2, &["recover"]).expect_err("there is no answer");
    assert!(
        asked.contains("keeps its keys of 16384 of the 16384 slots") && asked.contains("nothing was changed"),
        "{asked}"
    );
    let done = cluster.command(2, &["recover", "--yes"]).expect("the node recovers");
    assert!(done.contains("serves the new cluster"), "{done}");
    let settings =
        ["maxmemory", "maxmemory_policy"].map(|field| cluster.nodes[2].info("memory", field).expect("a field"));
    assert_eq!(settings, ["1073741824", "noeviction"]);

    cluster.nodes[0].restart();
    cluster.await_settled();
    let mut client = cluster.nodes[0].connect();
    for queue in 0..NOTES {
        assert_eq!(client.command(&format!("LLEN jobs:{queue}")), Reply::Integer(2));
    }
    assert!(matches!(client.command("TTL session"), Reply::Integer(1..=1000)));
    assert_eq!(client.command("FCALL two 0"), Reply::Integer(1));
    database.start_again();
    database.await_sql("SELECT count(*) FROM notes WHERE body = 'pending'", &NOTES.to_string());
    cluster.await_feed("wal");
    database.await_sql("SELECT count(*) FROM pg_replication_slots", "1");

    // The node that still has its old state must stay outside.
    cluster.nodes[1].start();
    cluster.nodes[1].await_words(&["belongs to another cluster"]);
    assert!(!cluster.nodes[1].is_ready());
    assert_eq!(cluster.command(2, &["status"]).expect("a status").matches(" up ").count(), 2);
}

#[test]
fn an_address_of_two_members_stands_for_the_live_one_in_drain_and_the_lost_one_in_remove() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    cluster.nodes[2].restart();
    assert!(eventually(TIMEOUT, || cluster.command(0, &["status"]).is_ok_and(|status| status.contains(" lost "))));
    let address = format!("{}:{}", cluster.nodes[2].host(), PORTS.peer);
    let drained = cluster.command(0, &["drain", &address]).expect("the node is drained");
    assert!(drained.contains("node 4 holds no slots"), "{drained}");
    cluster.command(0, &["remove", &address]).expect("the lost member is removed");
    let is_gone = |status: String| status.contains(" drained ") && !status.contains(" lost ");
    assert!(eventually(TIMEOUT, || cluster.command(0, &["status"]).is_ok_and(is_gone)));
}
