//! While no feed reports the changes of a group, its entries have a short lifetime, and each node
//! says so.

use std::time::Duration;

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const TIMEOUT: Duration = Duration::from_secs(60);

const SCHEMA: &str = "
CREATE ROLE app LOGIN REPLICATION;
CREATE TABLE products (id int PRIMARY KEY, name text);
INSERT INTO products SELECT n, 'product ' || n FROM generate_series(1, 20) n;
GRANT SELECT ON products TO app;
CREATE PUBLICATION forebay FOR TABLE products;
";

const VALUES: &str = "SELECT 'product:' || n, name FROM generate_series(1, 21) n LEFT JOIN products ON id = n";

const SHORT: [&str; 2] = ["--feed-down-ttl", "1s"];

#[test]
fn a_node_whose_feed_cannot_start_limits_lifetimes_and_says_why() {
    let mut database = Database::start_with(SCHEMA, &[("wal_level", "replica")]);
    let mut server = Forebay::with_database(&database, &products::invalidated_group("feed = 'wal'"), &SHORT);
    let mut client = server.connect();
    for name in ["one", "two"] {
        database.sql(&format!("UPDATE products SET name = '{name}'"));
        database.await_same_values(&mut client, VALUES);
    }
    assert_eq!(client.figure("forebay", "unfollowed_groups"), 1);
    let page = |port: u16, path: &str| http::request(loopback(port), "GET", path, "").expect("a response").body;
    assert!(page(server.ports().metrics, "/metrics").contains("\nforebay_unfollowed_groups 1\n"));
    let (ready, notice) =
        (page(server.ports().http, "/ready?full"), "their values can be 1s old (--feed-down-ttl): product");
    assert!(ready.contains(notice) && ready.contains("ALTER SYSTEM SET wal_level"), "{ready}");
    let is_logged =
        |line: &str| line.contains("ERROR") && line.contains(notice) && line.contains("ALTER SYSTEM SET wal_level");
    assert!(eventually(TIMEOUT, || server.process().output().lines().any(is_logged)), "{}", server.process().output());

    database.sql("ALTER SYSTEM SET wal_level = 'logical'");
    database.stop();
    database.start_again();
    client.await_figure("unfollowed_groups", 0);
    database.sql("UPDATE products SET name = 'three'");
    client.await_reply("TTL product:1", &Reply::Integer(-1));
}

#[test]
fn feed_required_refuses_to_start_without_the_feed() {
    let start = |database: &Database| {
        let mut options = ForebayOptions::in_front_of(&database.url(), &products::invalidated_group("feed = 'wal'"));
        options.args.push("--feed-required".to_owned());
        Forebay::start(options).map_err(|error| error.to_string())
    };
    let refusal = start(&Database::start_with(SCHEMA, &[("wal_level", "replica")])).err().expect("the node ends");
    assert!(refusal.contains("wal_level is replica") && refusal.contains("--feed-required"), "{refusal}");
    let database = Database::start(SCHEMA);
    start(&database).expect("the node starts").await_feed("wal");
}

#[test]
fn stale_if_error_keeps_entries_while_the_database_is_down() {
    let mut database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, &products::invalidated_group("stale_if_error = '1h'"), &SHORT);
    server.await_feed("wal");
    database.await_confirmation();
    let mut client = server.connect();
    // On a busy machine, the feed's start can take longer than `--feed-down-ttl`.
    client.await_figure("unfollowed_groups", 0);
    client.await_reply("TTL product:1", &Reply::Integer(-1));
    database.stop();
    // The pauses between seven attempts of the feed are longer than `--feed-down-ttl` together.
    assert!(eventually(TIMEOUT, || client.figure("forebay", "feed_wal_interruptions") >= 7));
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    assert_eq!(client.figure("forebay", "unfollowed_groups"), 0);
}

/// The node keeps its connections for loads, but the feed cannot open new ones.
#[test]
fn lifetimes_are_limited_while_the_database_refuses_logins() {
    let database = Database::start(SCHEMA);
    let mut options =
        ForebayOptions::in_front_of(&database.url().replace("postgres@", "app@"), &products::invalidated_group(""));
    options.args.extend(SHORT.map(str::to_owned));
    let server = Forebay::start(options).expect("the node starts");
    server.await_feed("wal");
    let mut client = server.connect();
    database.await_same_values(&mut client, VALUES);
    database.sql("ALTER ROLE app CONNECTION LIMIT 0");
    database.sql("SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots");
    database.sql("UPDATE products SET name = 'new'");
    database.await_same_values(&mut client, VALUES);
    client.await_figure("unfollowed_groups", 1);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn each_node_limits_lifetimes_while_the_feed_is_stopped() {
    let database = Database::start(SCHEMA);
    let options = ClusterOptions { nodes: 2, ..ClusterOptions::with("--copies 1 --feed-down-ttl 1s") };
    let cluster = Cluster::start(
        options.in_front_of(&database.url().replace("postgres@", "app@"), &products::invalidated_group("")),
    );
    cluster.await_feed("wal");
    let mut clients: Vec<_> = cluster.running().map(|node| node.connect()).collect();
    database.await_same_values(&mut clients[0], VALUES);
    database.sql("ALTER ROLE app NOREPLICATION");
    database.sql("SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots");
    for name in ["one", "two"] {
        database.sql(&format!("UPDATE products SET name = '{name}'"));
        database.await_same_values(&mut clients[0], VALUES);
    }
    clients.iter_mut().for_each(|client| client.await_figure("unfollowed_groups", 1));
    database.sql("ALTER ROLE app REPLICATION");
    clients.iter_mut().for_each(|client| client.await_figure("unfollowed_groups", 0));
}
