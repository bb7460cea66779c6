//! The primary's address moves to a promoted standby, and the former primary keeps running.

use std::path::Path;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::port::Port;
use forebay_redis_tests::process::{eventually, free_ports, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts, forebay_command};
use forebay_test_postgres::PoolMode;

use super::{FEEDS, Guest, Stall, TIMEOUT, USERS, group, names};

const RENAME: &str = "UPDATE users SET name = 'Eva' WHERE id = 1";
const SESSIONS: &str = "FROM pg_stat_activity WHERE application_name ~ '^forebay'";

/// A name for a server.
fn name_of(database: &Database) -> (Balancer, String) {
    let name = Balancer::before(vec![loopback(database.port())]);
    let url = format!("postgres://postgres@{}/postgres", name.address());
    (name, url)
}

/// A node that has cached a row, the name by which it reaches its database, and a promoted standby.
fn before_switchover(groups: &str, args: &[&str]) -> (Guest, Balancer, Database) {
    let database = Database::start(USERS);
    let (name, url) = name_of(&database);
    let mut guest = Guest::at(database, &url, groups, args);
    assert_eq!(guest.get("users:1"), Reply::bulk("Ann"));
    let standby = guest.database.standby();
    guest.database.sql("UPDATE users SET name = 'Bo' WHERE id = 2");
    guest.await_followed();
    guest.database.catch_up(&standby);
    standby.sql("SELECT pg_promote()");
    (guest, name, standby)
}

/// Asserts that the next successful `FOREBAY.SYNC` covers a commit at the new primary.
#[track_caller]
fn assert_follows(guest: &mut Guest, primary: &Database, case: &str) {
    for name in ["Eva", "Ida"] {
        primary.sql(&format!("UPDATE users SET name = '{name}' WHERE id = 1"));
        guest.client.await_reply("FOREBAY.SYNC", &Reply::ok());
        assert_eq!(guest.get("users:1"), Reply::bulk(name), "{case}");
    }
}

#[test]
fn sync_succeeds_only_at_the_new_primary() {
    for (feed, is_read_only) in FEEDS.into_iter().flat_map(|feed| [(feed, true), (feed, false)]) {
        let (mut guest, name, new) = before_switchover(&names("users", feed), &[]);
        if is_read_only {
            guest.database.make_read_only();
        }
        guest.await_followed();
        name.lead_to(loopback(new.port()));
        assert_follows(&mut guest, &new, &format!("{feed}, read-only: {is_read_only}"));
        guest.await_log("leads to another server");
        guest.database.await_sql("SELECT count(*) FROM pg_replication_slots", "0");
    }
}

/// With only the queries of a port, the node seldom logs in, and so may not have noticed the move.
#[test]
fn a_port_gives_the_new_primarys_clients_no_old_result_and_follows_their_first_commit() {
    let (former, [number]) = (Database::start_with(USERS, &[("wal_level", "logical")]), free_ports());
    let ((name, url), new) = (name_of(&former), former.standby());
    let mut options = ForebayOptions::in_front_of(&url, "");
    options.args.extend(["--postgres-port".to_owned(), number.to_string()]);
    let node = Forebay::start(options).expect("the node starts");
    let (port, read) = (Port { number, metrics: node.ports().metrics }, "SELECT name FROM users WHERE id = 1");
    assert_eq!(port.await_hit(&mut port.connect(), read).text(), "Ann");
    former.catch_up(&new);
    new.sql("SELECT pg_promote()");
    new.sql(RENAME);
    name.lead_to(loopback(new.port()));
    let mut client = port.connect();
    for _ in 0..5 {
        assert_eq!(client.sql(read), "Eva");
    }
    for name in ["Ida", "Jo"] {
        client.sql(&format!("UPDATE users SET name = '{name}' WHERE id = 1"));
        assert_eq!(client.sql(read), name);
        assert_eq!(port.await_hit(&mut client, read).text(), name);
    }
}

/// The role `app` cannot see the states of WAL senders.
#[test]
fn each_sync_logs_in_after_a_standby_has_left_but_not_after_a_logical_connection() {
    const SYNCS: u64 = 60;
    let schema = format!(
        "{USERS} CREATE ROLE app LOGIN REPLICATION; ALTER DATABASE postgres OWNER TO app; ALTER TABLE users OWNER TO app"
    );
    for role in ["postgres", "app"] {
        let database = Database::start(&schema);
        let url = |role| format!("postgres://{role}@{}/postgres", loopback(database.port()));
        let (own_url, logical_url) = (url(role), url("postgres") + "?replication=database");
        let mut guest = Guest::at(database, &own_url, &names("users", "wal"), &[]);
        let logins_of_syncs = |guest: &mut Guest, senders: &str| {
            guest.database.await_sql("SELECT count(*) FROM pg_stat_replication", senders);
            guest.database.reset_statistics();
            for _ in 0..SYNCS {
                guest.client.await_reply("FOREBAY.SYNC", &Reply::ok());
            }
            guest.database.statement_count("pg_conf_load_time")
        };
        let (logical, standby) = (Psql::open(&logical_url), guest.database.standby());
        logins_of_syncs(&mut guest, "3");
        drop(logical);
        let logins = logins_of_syncs(&mut guest, "2");
        assert!(logins < SYNCS / 2, "{role}: {logins} logins without a sign of a switchover");
        drop(standby);
        let logins = logins_of_syncs(&mut guest, "1");
        assert!(logins > SYNCS / 2, "{role}: {logins} logins after a standby has left");
    }
}

#[test]
fn a_feed_that_has_reconnected_to_the_former_primary_leaves_it_without_a_barrier() {
    for feed in FEEDS {
        let (mut guest, name, new) = before_switchover(&names("users", feed), &["--feed-down-ttl", "5s"]);
        guest.database.make_read_only();
        guest.database.sql(&format!("SELECT pg_terminate_backend(pid, 5000) {SESSIONS}"));
        guest.await_followed();
        name.lead_to(loopback(new.port()));
        new.sql(RENAME);
        guest.client.await_reply("GET users:1", &Reply::bulk("Eva"));
        guest.client.await_reply("TTL users:1", &Reply::Integer(-1));
    }
}

#[test]
fn a_name_that_leads_back_for_a_moment_brings_no_old_value() {
    let (mut guest, name, new) = before_switchover(&names("users", "wal"), &[]);
    name.lead_to(loopback(new.port()));
    assert_follows(&mut guest, &new, "the switchover");
    name.lead_to(loopback(guest.database.port()));
    new.sql(&format!("SELECT pg_terminate_backend(pid, 5000) {SESSIONS}"));
    guest.client.command("FOREBAY.INVALIDATE users:1");
    assert!(eventually(TIMEOUT, || guest.get("users:1").words().contains("former primary")));
    name.lead_to(loopback(new.port()));
    assert_follows(&mut guest, &new, "the return");
}

#[test]
fn open_connections_serve_no_old_row_after_a_quick_switchback() {
    let (mut guest, name, new) = before_switchover(&names("users", "wal"), &["--feed-down-ttl", "5s"]);
    name.lead_to(loopback(new.port()));
    assert_follows(&mut guest, &new, "the switchover");
    name.lead_to(loopback(guest.database.port()));
    guest.database.sql("UPDATE users SET name = 'Uma' WHERE id = 1");
    let mut reply = Reply::NilBulk;
    assert!(eventually(TIMEOUT, || {
        reply = guest.get("users:1");
        reply != Reply::bulk("Ida")
    }));
    assert!(reply.words().contains("former primary"), "{reply}");
}

#[test]
fn a_read_only_former_primary_serves_no_row_while_the_new_one_refuses_the_login() {
    let database = Database::start(&format!("{USERS} CREATE ROLE app SUPERUSER LOGIN"));
    let ((name, url), new) = (name_of(&database), database.standby());
    let url = url.replace("postgres@", "app@");
    let mut guest = Guest::at(database, &url, &names("users", "wal"), &["--feed-down-ttl", "5s"]);
    assert_eq!(guest.get("users:1"), Reply::bulk("Ann"));
    guest.database.make_read_only();
    new.sql("SELECT pg_promote()");
    new.sql(&format!("ALTER ROLE app NOLOGIN; {RENAME}"));
    name.lead_to(loopback(new.port()));
    assert!(eventually(TIMEOUT, || guest.get("users:1").is_error("ORIGINDOWN")));
    new.sql("ALTER ROLE app LOGIN");
    guest.client.await_reply("GET users:1", &Reply::bulk("Eva"));
}

#[test]
fn feed_remove_cleans_a_read_only_former_primary() {
    for feed in FEEDS {
        let (mut guest, name, new) = before_switchover(&names("users", feed), &[]);
        guest.database.make_read_only();
        name.lead_to(loopback(new.port()));
        assert_follows(&mut guest, &new, feed);
        for (action, words) in [("remove", "removed: "), ("list", "has no objects")] {
            let done = forebay_command().args(["feed", action, "--origin", &guest.database.url()]).output().unwrap();
            assert!(done.status.success() && String::from_utf8_lossy(&done.stdout).contains(words), "{done:?}");
        }
    }
}

#[test]
fn a_list_of_hosts_leads_to_the_writable_one() {
    for feed in FEEDS {
        let database = Database::start(USERS);
        let new = database.standby();
        let url = format!("postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres", database.port(), new.port());
        let mut guest = Guest::at(database, &url, &names("users", feed), &[]);
        assert_eq!(guest.get("users:1"), Reply::bulk("Ann"));
        guest.database.make_read_only();
        guest.database.catch_up(&new);
        new.sql("SELECT pg_promote()");
        assert_follows(&mut guest, &new, feed);
    }
}

#[test]
fn a_list_of_hosts_does_not_fall_back_to_a_read_only_former_primary_that_has_restarted() {
    let database = Database::start(USERS);
    let mut new = database.standby();
    let url = format!("postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres", database.port(), new.port());
    let mut guest = Guest::at(database, &url, &names("users", "wal"), &[]);
    guest.database.make_read_only();
    guest.database.catch_up(&new);
    new.sql("SELECT pg_promote()");
    assert_follows(&mut guest, &new, "the switchover");
    guest.database.shut_down();
    guest.database.start_again();
    new.shut_down();
    assert!(eventually(TIMEOUT, || guest.get("users:2").words().contains("former primary")));
    new.start_again();
    assert_follows(&mut guest, &new, "the restart");
}

#[test]
fn write_behind_leaves_a_writable_former_primary() {
    let save = "write = 'behind'\nsave = 'INSERT INTO users VALUES ($1, $2)'";
    let groups = names("users", "wal") + &group("new", "SELECT name FROM users WHERE id = $1", save);
    // The feed probes too rarely to notice the switchover.
    let (mut guest, name, new) = before_switchover(&groups, &["--feed-down-ttl", "1h"]);
    name.lead_to(loopback(new.port()));
    let mut ids = 10..;
    let has_arrived = || {
        let id = ids.next().expect("the ids do not end");
        assert_eq!(guest.client.command(&format!("SET new:{id} Uma")), Reply::ok());
        guest.client.await_figure("behind_pending_keys", 0);
        new.sql(&format!("SELECT count(*) FROM users WHERE id = {id}")) == "1"
    };
    assert!(eventually(TIMEOUT, has_arrived));
}

/// A node with a write-behind group, and the new primary, which refuses the node's login.
fn refused_at_new_primary(args: &[&str]) -> (Guest, Balancer, Database) {
    let database = Database::start(&format!("{USERS} CREATE ROLE app SUPERUSER LOGIN"));
    let ((name, url), new) = (name_of(&database), database.standby());
    let save = "write = 'behind'\nsave = 'INSERT INTO users VALUES ($1, $2)'";
    let groups = names("users", "wal") + &group("new", "SELECT name FROM users WHERE id = $1", save);
    let mut guest = Guest::at(database, &url.replace("postgres@", "app@"), &groups, args);
    assert_eq!(guest.get("users:1"), Reply::bulk("Ann"));
    new.sql("SELECT pg_promote()");
    new.sql("ALTER ROLE app NOLOGIN");
    name.lead_to(loopback(new.port()));
    assert!(eventually(TIMEOUT, || guest.client.command("FOREBAY.SYNC").words().contains("may have moved")));
    (guest, name, new)
}

#[test]
fn write_behind_waits_while_the_new_primary_refuses_the_login() {
    let (mut guest, _name, new) = refused_at_new_primary(&[]);
    assert_eq!(guest.client.command("SET new:10 Uma"), Reply::ok());
    guest.await_log("pending writes are tried again");
    new.sql("ALTER ROLE app LOGIN");
    new.await_sql("SELECT name FROM users WHERE id = 10", "Uma");
    assert_eq!(guest.database.sql("SELECT count(*) FROM users WHERE id = 10"), "0");
}

#[test]
fn write_behind_leaves_a_connection_whose_check_outlasts_the_move() {
    let (mut guest, _name, new) = refused_at_new_primary(&["--origin-load-timeout", "6s"]);
    let stall = Stall::of(&guest.database, &format!("SELECT pid {SESSIONS} AND backend_type = 'client backend'"));
    assert_eq!(guest.client.command("SET new:10 Uma"), Reply::ok());
    let is_checking = || {
        let metrics = http::request(loopback(guest.node.ports().metrics), "GET", "/metrics", "").unwrap().body;
        metrics.lines().any(|line| line.contains("state=\"in_use\"") && line.ends_with(" 1"))
    };
    assert!(eventually(TIMEOUT, is_checking));
    new.sql("ALTER ROLE app LOGIN");
    guest.await_log("leads to another server or a restarted one");
    drop(stall);
    new.await_sql("SELECT name FROM users WHERE id = 10", "Uma");
    assert_eq!(guest.database.sql("SELECT count(*) FROM users WHERE id = 10"), "0");
}

#[test]
fn a_pooler_that_has_moved_without_the_feed_origin_is_no_proof() {
    let database = Database::start(USERS);
    let (pooler, (name, direct)) = (database.pooler(PoolMode::Transaction), name_of(&database));
    let mut guest = Guest::at(database, &pooler.url("postgres"), &names("users", "wal"), &["--feed-origin", &direct]);
    assert_eq!(guest.get("users:1"), Reply::bulk("Ann"));
    let new = guest.database.standby();
    new.sql("SELECT pg_promote()");
    new.take_over(&pooler);
    new.sql("UPDATE users SET name = 'Eva'");
    assert_eq!(guest.get("users:2"), Reply::bulk("Eva"));
    assert!(guest.client.command("FOREBAY.SYNC").words().contains("another server or database than --feed-origin"));
    guest.client.await_reply("GET users:1", &Reply::bulk("Eva"));
    name.lead_to(loopback(new.port()));
    guest.client.await_reply("TTL users:1", &Reply::Integer(-1));
    new.sql("UPDATE users SET name = 'Ann'");
    assert_follows(&mut guest, &new, "both have moved");
}

#[test]
fn a_restarted_node_refuses_a_former_primary_among_its_hosts() {
    let mut former = Database::start(USERS);
    let mut new = former.standby();
    let url = format!("postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres", former.port(), new.port());
    let writes = "write = 'through'\nsave = 'UPDATE users SET name = $2 WHERE id = $1'";
    let groups = group("users", "SELECT name FROM users WHERE id = $1", writes);
    let start = |url: &str, directory: &Path| {
        let options = ForebayOptions { alone: true, ..ForebayOptions::in_front_of(url, &groups) };
        let command = |_: &Path| {
            let ports = ForebayPorts::free();
            (options.command(forebay_command(), directory, ports), ports)
        };
        Forebay::launch_by(command).unwrap_or_else(|error| panic!("{error}"))
    };
    let [directory, empty] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node = start(&url, directory.path());
    former.stop();
    new.sql("SELECT pg_promote()");
    node.connect().await_reply("SET users:1 Eva", &Reply::ok());
    let saved = || std::fs::read_to_string(directory.path().join("data/timelines")).unwrap_or_default();
    assert!(eventually(TIMEOUT, || saved().ends_with(" 2\n")));
    drop(node);

    former.start_again();
    start(&url, empty.path()).connect().await_reply("GET users:1", &Reply::bulk("Eva"));
    new.stop();
    let node = start(&url, directory.path());
    for refused in ["GET users:1", "SET users:1 lost"] {
        assert!(node.connect().command(refused).is_error("ORIGINDOWN"), "{refused}");
    }
    drop(node);
    start(&former.url(), directory.path()).connect().await_reply("GET users:1", &Reply::bulk("Ann"));
}
