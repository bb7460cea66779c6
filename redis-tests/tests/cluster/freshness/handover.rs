//! A temporary replication slot moves to the next feed leader, and ends with the last one.

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;

const SLOTS: &str = "SELECT temporary FROM pg_replication_slots";

#[test]
fn a_temporary_slot_is_handed_over_with_the_entries_and_ends_with_the_cluster() {
    let database = Database::start_with(&products::table(20), &[("max_slot_wal_keep_size", "-1")]);
    let mut cluster =
        Cluster::start(ClusterOptions::default().in_front_of(&database.url(), &products::invalidated_group("")));
    cluster.await_feed("wal");
    let leader =
        cluster.running().find(|node| node.info("forebay", "feed_wal").is_some()).expect("a feed leader").number();
    let mut client = cluster.nodes[cluster.others(leader)[0]].connect();
    let reads = || (1..=20).map(|id| format!("GET product:{id}"));
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    client.run_all(reads());
    assert_eq!(database.sql(SLOTS), "t");

    database.reset_statistics();
    cluster.nodes[leader].terminate();
    database.sql("UPDATE products SET name = 'new' WHERE id = 1");
    assert!(cluster.nodes[leader].await_end().success());
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    assert_eq!(client.run_all(reads())[0], Reply::bulk("new"));
    assert_eq!((database.loaded_rows("FROM products"), database.sql(SLOTS)), (1, "t".to_owned()));

    for node in &mut cluster.nodes {
        node.kill_if_running();
    }
    database.await_sql(SLOTS, "");
}
