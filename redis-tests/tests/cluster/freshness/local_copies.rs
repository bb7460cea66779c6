//! The local copies of sidecars in front of a cluster.

use std::net::SocketAddr;

use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::cluster::node::{PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::Sidecar;
use forebay_redis_tests::port::client::Client;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

/// Enough keys that each node owns some.
const ROWS: u32 = 8;

fn start() -> (Database, Cluster) {
    let schema = format!(
        "CREATE TABLE items (id int PRIMARY KEY, version int); INSERT INTO items SELECT generate_series(1, {ROWS}), 0"
    );
    let database = Database::start_with(&schema, &[("wal_level", "logical")]);
    let cluster = Cluster::start(ClusterOptions::with(&format!("--origin {} --queries", database.url())));
    (database, cluster)
}

fn sidecar(database: &Database, nodes: &[SocketAddr]) -> Sidecar {
    let args = Vec::from_iter(nodes.iter().map(|node| format!("--cache=redis://{node}")));
    let sidecar = Sidecar::start(&database.url(), &Vec::from_iter(args.iter().map(String::as_str)));
    sidecar.port.await_cache();
    sidecar
}

/// Lets the sidecar copy all rows, and then checks that `change` ends these copies.
#[track_caller]
fn assert_ends_copies(sidecar: &Sidecar, reader: &mut Client, change: impl FnOnce(&str)) {
    let reads = Vec::from_iter((1..=ROWS).map(|id| format!("SELECT version FROM items WHERE id = {id}")));
    let before = Vec::from_iter(reads.iter().map(|sql| sidecar.port.await_local_hit(reader, sql)));
    change("UPDATE items SET version = version + 1");
    for (sql, before) in reads.iter().zip(before) {
        assert_ne!(reader.sql(sql), before, "{sql}");
    }
}

#[test]
fn a_sidecar_behind_a_load_balancer_keeps_copies_that_end_at_any_process() {
    let (database, mut cluster) = start();
    cluster.add_frontend(&[0, 1, 2]);
    let balancer = Balancer::before(cluster.addresses());
    let (readers, writers) =
        (sidecar(&database, &[balancer.address()]), sidecar(&database, &[cluster.frontends[0].address()]));
    let (mut reader, mut writer) = (readers.port.connect(), writers.port.connect());
    for process in cluster.running().chain(&cluster.frontends) {
        assert_ends_copies(&readers, &mut reader, |update| drop(writer.sql(update)));
        assert_ends_copies(&readers, &mut reader, |update| {
            database.sql(update);
            process.connect().await_reply("FOREBAY.SYNC", &Reply::ok());
        });
    }
}

#[test]
fn a_sidecar_takes_its_copies_from_another_node_after_a_drain() {
    let (database, mut cluster) = start();
    let balancer = Balancer::before(cluster.addresses()[..1].to_vec());
    let (readers, writers) = (sidecar(&database, &[balancer.address()]), sidecar(&database, &cluster.addresses()[1..]));
    let (mut reader, mut writer) = (readers.port.connect(), writers.port.connect());
    assert_ends_copies(&readers, &mut reader, |update| {
        balancer.lead_to(cluster.nodes[1].address());
        cluster.command(1, &["drain", &format!("{}:{}", cluster.nodes[0].host(), PORTS.peer)]).expect("a drain");
        writer.sql(update);
    });
    assert!(eventually(TIMEOUT, || cluster.nodes[0].connect().figure("clients", "tracking_clients") == 0));
    assert_ends_copies(&readers, &mut reader, |update| drop(writer.sql(update)));
}

mod faults {
    use super::*;

    #[test]
    fn no_copy_outlasts_a_commit_after_its_node_has_paused_or_stopped() {
        let (database, mut cluster) = start();
        let (readers, writers) =
            (sidecar(&database, &cluster.addresses()[..1]), sidecar(&database, &cluster.addresses()[1..]));
        let (mut reader, mut writer) = (readers.port.connect(), writers.port.connect());
        assert_ends_copies(&readers, &mut reader, |update| {
            cluster.nodes[0].pause();
            writer.sql(update);
        });
        cluster.nodes[0].resume();
        cluster.await_settled();
        assert_ends_copies(&readers, &mut reader, |update| {
            cluster.nodes[0].terminate();
            assert!(cluster.nodes[0].await_end().success());
            writer.sql(update);
        });
        cluster.nodes[0].start();
        cluster.await_settled();
        assert_ends_copies(&readers, &mut reader, |update| drop(writer.sql(update)));
    }
}
