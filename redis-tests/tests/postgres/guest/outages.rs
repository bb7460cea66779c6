//! The database refuses logins, ends long transactions, or is down while a node starts.

use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::{eventually, free_ports, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts, forebay_command};
use forebay_test_postgres::PoolMode;

use super::{FEEDS, Guest, TIMEOUT, USERS, group, names};
use crate::postgres::hosted::force_tls;

const SHORT: [&str; 2] = ["--feed-down-ttl", "1s"];

/// Ends the node's sessions, changes a row, and waits until an error has replaced its old value.
fn assert_old_value_ends(mut guest: Guest, refuse_logins: impl FnOnce(&mut Database)) {
    guest.client.await_reply("TTL users:1", &Reply::Integer(-1));
    refuse_logins(&mut guest.database);
    guest
        .database
        .sql("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name ~ '^forebay'");
    guest.database.sql("UPDATE users SET name = 'Eva'");
    assert!(eventually(TIMEOUT, || guest.get("users:1").is_error("ORIGINDOWN")));
}

#[test]
fn the_limit_holds_for_a_node_that_is_cut_off_unless_a_group_allows_old_rows() {
    let database = Database::start(USERS);
    let route = Balancer::before(vec![loopback(database.port())]);
    let url = format!("postgres://postgres@{}/postgres", route.address());
    let allowing =
        |name, more| group(name, "SELECT name FROM users WHERE id = $1", &format!("invalidated_by = 'auto'\n{more}"));
    let groups =
        allowing("users", "stale_if_error = '0s'") + &allowing("brief", "stale_if_error = '1s'") + &allowing("old", "");
    let mut guest = Guest::at(database, &url, &groups, &["--feed-down-ttl", "5s", "--stale-if-error", "1h"]);
    for key in ["users:1", "brief:1", "old:1"] {
        guest.client.await_reply(&format!("TTL {key}"), &Reply::Integer(-1));
    }
    let [closed] = free_ports();
    route.lead_to(loopback(closed));
    guest
        .database
        .sql("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name ~ '^forebay'");
    guest.database.sql("UPDATE users SET name = 'Eva'");
    for key in ["users:1", "brief:1"] {
        assert!(eventually(TIMEOUT, || guest.get(key).is_error("ORIGINDOWN")), "{key}");
    }
    assert_eq!(guest.get("old:1"), Reply::bulk("Ann"));
    route.lead_to(loopback(guest.database.port()));
    guest.client.await_reply("GET old:1", &Reply::bulk("Eva"));
}

#[test]
fn the_limit_holds_while_a_pooler_refuses_the_password() {
    let database = Database::start(USERS);
    let pooler = database.pooler(PoolMode::Session);
    let url = pooler.url("postgres").replace("postgres@", "postgres:former@");
    let guest = Guest::at(database, &url, &names("users", "notify"), &SHORT);
    assert_old_value_ends(guest, |database| database.lock_out(&pooler));
}

#[test]
fn the_limit_holds_while_the_server_has_an_unknown_certificate() {
    let role = "CREATE ROLE app SUPERUSER LOGIN PASSWORD 'token';";
    for feed in FEEDS {
        let (mut database, trusted) =
            (Database::start(&format!("{USERS} {role}")), tempfile::NamedTempFile::new().unwrap());
        std::fs::copy(force_tls(&mut database), &trusted).unwrap();
        let url = database.url().replace("postgres@", "app:token@");
        let url = format!("{url}?sslmode=verify-full&sslrootcert={}", trusted.path().display());
        let guest = Guest::at(database, &url, &names("users", feed), &SHORT);
        assert_old_value_ends(guest, |database| drop(force_tls(database)));
    }
}

#[test]
fn no_session_ends_at_the_transaction_timeout_of_the_database() {
    for feed in FEEDS {
        let database = Database::start(USERS);
        if database.version() < 170_000 {
            return println!("skipped on this release of PostgreSQL, which has no transaction_timeout");
        }
        database.sql("ALTER DATABASE postgres SET transaction_timeout = '100ms'");
        let slow = group("slow", "SELECT name FROM users, pg_sleep(0.3) WHERE id = $1", "ttl = '1h'");
        let mut guest = Guest::of(database, &(names("users", feed) + &slow), &["--origin-load-timeout", "30s"]);
        assert_eq!(guest.get("slow:1"), Reply::bulk("Ann"));
        let batch = "SET transaction_timeout = 0; INSERT INTO users SELECT generate_series(10, 200000), 'Eva'";
        guest.assert_change("users:10", batch, "Eva");
        assert_eq!(guest.figure(&format!("feed_{feed}_interruptions")), 0);
    }
}

#[test]
fn a_node_with_tables_restarts_while_the_database_is_down() {
    let (mut database, directory) = (Database::start(USERS), tempfile::tempdir().unwrap());
    let start = |url: &str| {
        let options = ForebayOptions::with(&["--origin", url, "--tables", "all", "--save", "1h"]);
        let command = |_: &std::path::Path| {
            let ports = ForebayPorts::free();
            (options.command(forebay_command(), directory.path(), ports), ports)
        };
        Forebay::launch_by(command).unwrap_or_else(|error| panic!("{error}"))
    };
    let mut node = start(&database.url());
    database.sql("CREATE TABLE later (id int PRIMARY KEY); INSERT INTO later VALUES (1)");
    node.connect().await_reply("GET later:1", &Reply::bulk(r#"{"id":1}"#));
    assert_eq!(node.connect().command("SET session:7 kept"), Reply::ok());
    node.process().terminate();
    assert!(node.process().ends());

    database.stop();
    let node = start(&database.url());
    let mut client = node.connect();
    client.await_reply("GET session:7", &Reply::bulk("kept"));
    assert_eq!(client.command("GET session:8"), Reply::NilBulk);
    for key in ["users:1", "later:1"] {
        assert!(client.command(&format!("GET {key}")).is_error("ORIGINDOWN"), "{key}");
    }
    database.start_again();
    client.await_reply("GET later:1", &Reply::bulk(r#"{"id":1}"#));
    database.sql("ALTER TABLE later ADD more int; CREATE TABLE last (id int PRIMARY KEY); INSERT INTO last VALUES (1)");
    client.await_reply("GET last:1", &Reply::bulk(r#"{"id":1}"#));
    client.await_reply("GET later:1", &Reply::bulk(r#"{"id":1,"more":null}"#));
}
