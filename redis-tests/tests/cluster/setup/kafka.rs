//! The `kafka` feed in a cluster. One node, the feed leader, reads the topic. When it dies, the
//! next feed leader continues at the position that is stored in the cluster.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::kafka::Kafka;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;

const TOPIC: &str = "changes";

#[test]
fn the_next_feed_leader_continues_at_the_stored_position() {
    let (database, mut kafka) = (Database::start(&products::table(100)), Kafka::start(3));
    // No group uses this table. So if a feed leader starts at this message instead of the stored
    // position, it counts the message as unmapped.
    kafka.produce(TOPIC, r#"{"table": "orders", "op": "insert", "after": {"id": 1}}"#);
    let mut cluster = start(&database, &kafka, 3);
    for round in 0..3 {
        let feed_leader = await_feed_leader(&cluster);
        for id in 1..=20 {
            change(&database, &mut kafka, id, &format!("round {round}"));
        }
        for node in cluster.running() {
            for id in 1..=20 {
                node.connect().await_reply(&format!("GET product:{id}"), &Reply::bulk(&format!("round {round}")));
            }
        }
        // The cluster stores the feed's position every few seconds, and the cluster's epoch rises
        // each time. The position after the changes above may be stored already, and then the epoch
        // would not rise again. So the test makes one more change, and waits until the epoch has
        // risen.
        let before = epoch(&cluster.nodes[feed_leader]);
        change(&database, &mut kafka, 21, &format!("round {round}"));
        let is_remembered = || epoch(&cluster.nodes[feed_leader]) > before;
        assert!(eventually(TIMEOUT, is_remembered), "round {round}: the position is not stored");
        cluster.nodes[feed_leader].kill();
        for id in 1..=5 {
            change(&database, &mut kafka, id, &format!("death {round}"));
        }
        let next = await_feed_leader(&cluster);
        for node in cluster.running() {
            for id in 1..=5 {
                node.connect().await_reply(&format!("GET product:{id}"), &Reply::bulk(&format!("death {round}")));
            }
            assert_eq!(node.connect().command("GET product:6"), Reply::bulk(&format!("round {round}")));
        }
        let mut client = cluster.nodes[next].connect();
        assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 0, "messages were missed");
        assert_eq!(client.figure("forebay", "feed_kafka_unmapped"), 0, "the feed started again at the first message");
        let events = client.figure("forebay", "feed_kafka_transactions");
        println!("round {round}: node {next} takes over from node {feed_leader} and has reported {events} events");
        cluster.nodes[feed_leader].restart();
        cluster.await_settled();
    }
}

#[test]
fn a_restarted_node_continues_the_feed_at_its_stored_position() {
    let (database, mut kafka) = (Database::start(&products::table(100)), Kafka::start(1));
    // If the node starts at this message instead of the stored position, it counts the message as
    // unreadable.
    kafka.produce(TOPIC, "{}");
    let mut cluster = start(&database, &kafka, 1);
    await_feed_leader(&cluster);
    let mut client = cluster.nodes[0].connect();
    client.await_figure("feed_kafka_gaps", 1);
    change(&database, &mut kafka, 1, "changed");
    client.await_reply("GET product:1", &Reply::bulk("changed"));
    client.await_figure("feed_kafka_transactions", 1);
    let before = epoch(&cluster.nodes[0]);
    change(&database, &mut kafka, 1, "changed once more");
    assert!(eventually(TIMEOUT, || epoch(&cluster.nodes[0]) > before), "the position is not stored");
    cluster.nodes[0].kill();
    change(&database, &mut kafka, 2, "missed");
    change(&database, &mut kafka, 3, "missed");
    cluster.nodes[0].restart();
    await_feed_leader(&cluster);
    let mut client = cluster.nodes[0].connect();
    let are_applied = || client.figure("forebay", "changed_keys") >= 2;
    assert!(eventually(TIMEOUT, are_applied), "messages that arrived while the node was down are not applied");
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 0);
    assert_eq!(client.figure("forebay", "feed_kafka_unreadable"), 0, "the feed started again at the first message");
}

fn start(database: &Database, kafka: &Kafka, nodes: usize) -> Cluster {
    let groups = products::invalidated_group("feed = 'kafka'");
    let mut options = ClusterOptions { nodes, ..ClusterOptions::default() }.in_front_of(&database.url(), &groups);
    options.args.extend(["--feed-brokers", kafka.addresses(), "--feed-topic", TOPIC].map(str::to_owned));
    Cluster::start(options)
}

/// Changes a row and produces a message about it.
fn change(database: &Database, kafka: &mut Kafka, id: usize, name: &str) {
    database.sql(&format!("UPDATE products SET name = '{name}' WHERE id = {id}"));
    let text = format!(r#"{{"table": "products", "op": "update", "after": {{"id": {id}}}}}"#);
    kafka.produce_with(TOPIC, &text, &format!(r#""partition": {}"#, id % 4));
}

/// Waits for a node that follows the feed, and returns its index in `cluster.nodes`.
fn await_feed_leader(cluster: &Cluster) -> usize {
    let mut feed_leader = None;
    let is_there = || {
        feed_leader =
            cluster.nodes.iter().position(|node| node.is_started() && node.connectable() && is_feed_leader(node));
        feed_leader.is_some()
    };
    assert!(eventually(TIMEOUT, is_there), "no node follows the feed");
    feed_leader.expect("it was found")
}

fn is_feed_leader(node: &NodeProcess) -> bool {
    node.connect().info("forebay", "feed_kafka").as_deref() == Some("following")
}

fn epoch(node: &NodeProcess) -> u64 {
    let printed = node.connect().command("CLUSTER INFO").words();
    let epoch = printed.lines().find_map(|line| line.strip_prefix("cluster_current_epoch:")?.trim().parse().ok());
    epoch.unwrap_or_else(|| panic!("no epoch in {printed}"))
}
