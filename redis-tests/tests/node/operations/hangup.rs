//! SIGHUP, as when the node's terminal is closed.

use std::process::Command;

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_binary;

const GROUPS: &str = r#"
[[group]]
name = "note"
key = "note:{id}"
load = "SELECT id FROM notes WHERE id = $1"
as = "string"
invalidated_by = ["notes(id)"]
"#;

/// Starts a single node by a script that runs `before` first, and sends it SIGHUP.
fn hang_up(options: ClusterOptions, before: &str, await_start: impl FnOnce(&Cluster)) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..options });
    let script = cluster.nodes[0].data().with_extension("sh");
    std::fs::write(&script, format!("#!/bin/sh\nexec {before} '{}' \"$@\"\n", forebay_binary().display()))
        .expect("written");
    assert!(Command::new("chmod").arg("+x").arg(&script).status().expect("chmod runs").success());
    cluster.nodes[0].set_program(&script);
    cluster.nodes[0].restart();
    await_start(&cluster);
    cluster.nodes[0].hang_up();
    cluster
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn the_node_shuts_down_and_drops_its_replication_slot() {
    let database = Database::start("CREATE TABLE notes (id int PRIMARY KEY)");
    let options = ClusterOptions::default().in_front_of(&database.url(), GROUPS);
    // The tests themselves may run under `nohup`.
    let mut cluster = hang_up(options, "env --default-signal=HUP", |cluster| cluster.await_feed("wal"));
    assert!(cluster.nodes[0].await_end().success());
    assert_eq!(database.sql("SELECT count(*) FROM pg_replication_slots"), "0");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn under_nohup_the_node_goes_on() {
    let mut cluster = hang_up(ClusterOptions::default(), "nohup", |_| {});
    assert_eq!(cluster.nodes[0].connect().command("SET key value"), Reply::ok());
    cluster.nodes[0].terminate();
    cluster.nodes[0].await_end();
    let log = cluster.nodes[0].output();
    assert!(log.contains("SIGTERM") && !log.contains("SIGHUP"), "{log}");
}
