//! Nodes that differ in their database, their groups or their settings.

use std::fs;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use crate::postgres::feeds::sync::SYNC;

const SCHEMA: &str = "CREATE TABLE items (id int PRIMARY KEY, name text); CREATE TABLE brands (LIKE items INCLUDING ALL);
    INSERT INTO items SELECT id, 'item' FROM generate_series(1, 30) AS id; INSERT INTO brands SELECT id, 'brand' FROM items";

fn group(name: &str, from: &str) -> String {
    format!(
        "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT it.name FROM {from} WHERE id = $1'\n\
         as = 'string'\ninvalidated_by = 'auto'\n"
    )
}

fn restart(cluster: &mut Cluster, node: usize, change: impl FnOnce(&mut NodeProcess)) {
    cluster.nodes[node].terminate();
    assert!(cluster.nodes[node].await_end().success());
    change(&mut cluster.nodes[node]);
    cluster.nodes[node].start();
    cluster.await_settled();
}

#[test]
fn differing_settings_show_in_the_log_the_status_and_the_console() {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
    cluster.nodes[1].add_args(&["--min-acks", "2"]);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    assert_eq!(cluster.nodes[1].connect().command("CONFIG SET maxmemory-policy allkeys-lru"), Reply::ok());
    let warnings = ["differ in --min-acks", "differ in --maxmemory-policy"];
    cluster.nodes[0].await_words(&warnings);
    for text in [cluster.command(0, &["status"]).unwrap(), cluster.nodes[0].page("/api/console/overview")] {
        assert!(warnings.iter().all(|warning| text.contains(warning)), "{text}");
    }
}

mod faults {
    use super::*;

    #[test]
    fn a_new_node_with_a_clone_of_the_database_does_not_join_unless_it_is_told_to() {
        let database = Database::start(SCHEMA);
        let mut staging = database.disk_snapshot();
        staging.start_again();
        staging.sql("UPDATE items SET name = 'staging'");
        let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
        let mut cluster = Cluster::start(options.in_front_of(&database.url(), &group("item", "items it")));
        cluster.prepare_node();
        cluster.nodes[1].replace_arg("--origin", &staging.url());
        cluster.nodes[1].start();
        cluster.nodes[1].await_words(&["not joining, because this node reaches the database", "--allow-other-origin"]);
        assert_eq!(cluster.nodes[0].view().unwrap().shares().len(), 1);

        restart(&mut cluster, 1, |node| node.add_args(&["--allow-other-origin"]));
        cluster.nodes[0].await_words(&["members use different databases"]);
        assert!(cluster.nodes[0].page("/metrics").contains("forebay_origin_mismatch 1"));
        let mut client = cluster.nodes[0].connect();
        let mut rows = || client.run_all((1..=30).map(|id| format!("GET item:{id}")));
        assert!(rows().contains(&Reply::bulk("staging")));
        restart(&mut cluster, 1, |node| node.replace_arg("--origin", &database.url()));
        assert!(eventually(TIMEOUT, || rows() == vec![Reply::bulk("item"); 30]));
        assert!(eventually(TIMEOUT, || cluster.nodes[0].page("/metrics").contains("forebay_origin_mismatch 0")));
    }

    #[test]
    fn nodes_without_the_origin_refuse_rows_while_a_rolling_restart_adds_it() {
        let (database, mut cluster) = (Database::start(SCHEMA), Cluster::start(ClusterOptions::default()));
        let keys = Vec::from_iter((1..=30).map(|id| format!("items:{id}")));
        for node in 0..3 {
            restart(&mut cluster, node, |node| node.add_args(&["--origin", &database.url(), "--tables", "all"]));
            let mut client = cluster.nodes[0].connect();
            for key in (node + 1..3).flat_map(|owner| cluster.owned_of(owner, &keys)).map(|at| &keys[at]) {
                assert!(client.command(&format!("GET {key}")).is_error("ORIGINDOWN"), "{key}");
                assert!(client.command(&format!("SET {key} lost")).is_error("ORIGINDOWN"), "{key}");
            }
            client.run_all((0..10).map(|at| format!("INCR items:own{at}")));
            for name in ["first", "second"] {
                database.sql(&format!("UPDATE items SET name = '{name}'"));
                client.await_reply(SYNC, &Reply::ok());
                let rows = client.run_all(cluster.owned_of(node, &keys).iter().map(|at| format!("GET {}", keys[*at])));
                assert!(rows.iter().all(|row| row.words().contains(name)), "{rows:?}");
            }
        }
        assert_eq!(cluster.nodes[0].connect().command("GET items:own0"), Reply::bulk("3"));
    }

    #[test]
    fn all_nodes_serve_and_follow_a_changed_groups_file_after_the_first_restart() {
        let database = Database::start(SCHEMA);
        let mut cluster =
            Cluster::start(ClusterOptions::default().in_front_of(&database.url(), &group("item", "items it")));
        let changed = group("item", "items JOIN brands it USING (id)") + &group("brand", "brands it");
        fs::write(cluster.nodes[0].data().with_file_name("forebay.toml"), changed).unwrap();
        // The second node restarts with its former file.
        for node in [0, 1] {
            restart(&mut cluster, node, |_| ());
            let mut client = cluster.nodes[2].connect();
            for name in ["first", "second"] {
                database.sql(&format!("UPDATE brands SET name = '{name}'"));
                client.await_reply(SYNC, &Reply::ok());
                let reads = (1..=30).flat_map(|id| [format!("GET item:{id}"), format!("GET brand:{id}")]);
                assert_eq!(client.run_all(reads), vec![Reply::bulk(name); 60]);
            }
        }
    }

    #[test]
    fn a_new_node_with_a_replaced_groups_file_does_not_bring_it_back() {
        let (database, options) = (Database::start(SCHEMA), ClusterOptions { nodes: 1, ..ClusterOptions::default() });
        let mut cluster = Cluster::start(options.in_front_of(&database.url(), &group("item", "items it")));
        fs::write(cluster.nodes[0].data().with_file_name("forebay.toml"), group("item", "brands it")).unwrap();
        restart(&mut cluster, 0, |_| ());
        cluster.prepare_node();
        cluster.nodes[1].start();
        cluster.await_settled();
        let rows = cluster.nodes[1].connect().run_all((1..=30).map(|id| format!("GET item:{id}")));
        assert_eq!(rows, vec![Reply::bulk("brand"); 30]);
    }
}
