//! The feed steps aside for DDL that arrives at any process of a cluster.

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;

use crate::postgres::ddl::{Session, query, shop, sidecar, table, url};

const PUBLISHED: &str = "SELECT count(*) FROM pg_publication_rel";

fn start() -> (Database, Cluster) {
    let database = shop("logical", &table("t"));
    let options = ClusterOptions::with(&format!("--origin {} --queries", url(database.port(), "postgres", "shop")));
    (database, Cluster::start(options))
}

fn feed_leader(cluster: &Cluster) -> usize {
    let follows = |node: &usize| cluster.nodes[*node].info("forebay", "feed_wal").as_deref() == Some("following");
    (0..3).find(follows).expect("a node follows the feed")
}

#[test]
fn all_nodes_leave_a_database_that_is_dropped() {
    let (database, mut cluster) = start();
    cluster.add_frontend(&[0, 1, 2]);
    let (_sidecar, port) = sidecar(&database, cluster.frontends[0].address());
    let mut session = Session::open(port, "postgres", "shop");
    // Each node owns some of the keys, so each has a session.
    session.await_hits(&database, &Vec::from_iter((1..30).map(|id| format!("SELECT name FROM t WHERE id = {id}"))));
    drop(session);
    Session::open(port, "postgres", "postgres").run("DROP DATABASE shop; CREATE DATABASE shop");

    let mut session = Session::open(port, "postgres", "shop");
    session.run(&table("t").replace("old", "new"));
    assert_eq!(session.run(&query("t")), "new");
    session.await_hits(&database, &[query("t")]);
    assert_eq!(session.run(&query("t")), "new");
}

mod faults {
    use super::*;

    #[test]
    fn a_migration_outlasts_the_feed_leader() {
        let (database, mut cluster) = start();
        let (_first, port) = sidecar(&database, cluster.nodes[0].address());
        Session::open(port, "postgres", "shop").await_hits(&database, &[query("t")]);
        let leader = feed_leader(&cluster);
        let other = (leader + 1) % 3;
        let (_second, port) = sidecar(&database, cluster.nodes[other].address());
        let mut session = Session::open(port, "postgres", "shop");
        session.run("BEGIN; ALTER TABLE t DROP CONSTRAINT t_pkey");
        assert_eq!(session.run(PUBLISHED), "0");

        cluster.nodes[leader].kill();
        cluster.nodes[other].connect().await_reply("FOREBAY.SYNC", &Reply::ok());
        session.run("UPDATE t SET name = 'new'");
        session.run("ALTER TABLE t ADD PRIMARY KEY (id); COMMIT");
        assert_eq!(session.run(&query("t")), "new");
        session.await_hits(&database, &[query("t")]);
        assert_eq!(session.run(&query("t")), "new");
    }
}
