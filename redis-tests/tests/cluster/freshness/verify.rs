//! `forebay groups verify` reaches the keys of all owners.

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;

#[test]
fn verify_removes_the_old_values_of_all_nodes() {
    let database = Database::start(&products::table(100));
    let options =
        ClusterOptions::with("--audit-interval off").in_front_of(&database.url(), &products::invalidated_group(""));
    let mut cluster = Cluster::start(options);
    let read = |cluster: &Cluster, node: usize| {
        cluster.nodes[node].connect().run_all((1..=100).map(|id| format!("GET product:{id}")))
    };
    for node in &cluster.nodes {
        node.connect().await_reply("FOREBAY.SYNC", &Reply::ok());
        assert_eq!(node.connect().command("DEBUG GUARD drop 0"), Reply::ok());
    }
    read(&cluster, 0);
    database.sql("UPDATE products SET name = 'renamed' WHERE id <= 40");
    let report = cluster.forebay(1, &["groups", "verify"]).unwrap_err();
    assert!(report.contains("60 fresh; 40 stale"), "{report}");
    for node in 0..3 {
        assert_eq!(read(&cluster, node).iter().filter(|reply| reply.to_string().contains("renamed")).count(), 40);
    }
    assert!(cluster.forebay(2, &["groups", "verify"]).unwrap().contains("ok: 100 fresh"));
}
