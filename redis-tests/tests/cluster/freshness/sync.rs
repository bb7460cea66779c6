//! `FOREBAY.SYNC` and `reads = "current"` in a cluster: hot keys, replicas, frontends and clients
//! that track.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::near_cache::NearCache;
use forebay_redis_tests::reply::Reply;

use crate::postgres::feeds::sync::{SCHEMA, SYNC, groups};

#[test]
fn a_commit_has_taken_effect_everywhere_after_sync() {
    let database = Database::start(SCHEMA);
    let options = ClusterOptions::with("--replica-reads always").in_front_of(&database.url(), &groups("wal"));
    let mut cluster = Cluster::start(options);
    cluster.add_frontend(&[0]);
    let processes = || cluster.nodes.iter().chain(&cluster.frontends);
    let mut clients: Vec<Connection> = processes().map(|node| node.connect()).collect();
    for node in &cluster.nodes {
        clients.push(node.connect());
        assert_eq!(clients.last_mut().expect("a client").command("READONLY"), Reply::ok());
    }
    let mut caches: Vec<NearCache> = processes().map(|node| NearCache::open(node.address(), "")).collect();
    let mut psql = Psql::open(&database.url());
    assert_eq!(clients[0].command(SYNC), Reply::ok());
    for round in 0..36 {
        // Many reads make the keys hot.
        let reads = ["item:1", "current:1"].repeat(20).into_iter().map(|key| vec!["GET".to_owned(), key.to_owned()]);
        let reads: Vec<Vec<String>> = reads.collect();
        for client in &mut clients {
            client.pipeline(&reads).expect("the node replies");
        }
        let commit = match round % 3 {
            0 => format!("TRUNCATE items; INSERT INTO items VALUES (1, '{round}')"),
            _ => format!("UPDATE items SET name = '{round}'"),
        };
        let (new, cache) = (Reply::bulk(&round.to_string()), &mut caches[round % 4]);
        cache.get("item:1");
        psql.run(&format!("BEGIN; {commit}; COMMIT")).expect("the database answers");
        if round % 5 == 0 {
            assert_eq!(clients[round % 7].command("GET current:1"), new, "{commit}");
        }
        assert_eq!(cache.command(SYNC), Reply::ok());
        assert_eq!(cache.cached("item:1"), None, "{commit}: the invalidation comes before the reply");
        for client in &mut clients {
            assert_eq!(client.command("GET item:1"), new, "{commit}");
        }
    }
    assert!(cluster.nodes.iter().any(|node| node.counter("replica_reads") > 0), "no replica has answered");
}
