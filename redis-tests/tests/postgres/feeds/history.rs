//! The database goes back in time: a restore, a crash or a failover undoes commits whose rows the
//! node has loaded. Afterwards no key differs from the database, and counters go on.

use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const SCHEMA: &str = "
CREATE TABLE counters (id int PRIMARY KEY, count bigint NOT NULL);
INSERT INTO counters SELECT n, 0 FROM generate_series(1, 100) n;
CREATE TABLE visits (id int PRIMARY KEY, count bigint NOT NULL);
INSERT INTO visits VALUES (1, 0);
";

const VALUES: &str = "SELECT 'counter:' || id, count FROM counters";

/// Time limit until loaded values are stored again.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A node in front of `database` that has loaded all keys. The group `visit` has no feed.
fn node(database: &Database, feed: &str) -> (Forebay, Connection) {
    let group = |name: &str| {
        format!(
            "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT count FROM {name}s WHERE id = $1'\n\
             as = 'string'\nwrite = 'through'\nsave = 'UPDATE {name}s SET count = $2 WHERE id = $1'\n"
        )
    };
    let groups = format!("{}invalidated_by = ['counters(id)']\nfeed = '{feed}'\n{}", group("counter"), group("visit"));
    let server = Forebay::with_database(database, &groups, &[]);
    server.await_feed(feed);
    let mut client = server.connect();
    database.await_same_values(&mut client, VALUES);
    (server, client)
}

/// Commits 1,000 transactions, so that the node remembers high transaction ids, and loads their rows.
fn work(database: &Database, client: &mut Connection) {
    database.sql("DO $$ BEGIN FOR i IN 0..999 LOOP UPDATE counters SET count = count + 1 WHERE id = i % 100 + 1; COMMIT; END LOOP; END $$");
    database.await_same_values(client, VALUES);
    for key in ["counter:1", "visit:1"] {
        assert!(matches!(client.command(&format!("INCR {key}")), Reply::Integer(_)));
    }
}

/// Asserts that the node follows the database's new history.
fn assert_follows(case: &str, database: &Database, client: &mut Connection) {
    assert_ne!(database.sql("SELECT sum(count) FROM counters"), "1001", "{case}: the database has lost nothing");
    let took = database.await_same_values(client, VALUES);
    println!("{case}: no key differs after {took:.2?}");
    // A group without a feed keeps its entries until they expire or are invalidated.
    client.command("FOREBAY.INVALIDATE visit:1");
    for (key, table, id) in [("counter", "counters", 1), ("counter", "counters", 2), ("visit", "visits", 1)] {
        let count: i64 = database.sql(&format!("SELECT count FROM {table} WHERE id = {id}")).parse().expect("a number");
        for step in 1..=2 {
            assert_eq!(client.command(&format!("INCR {key}:{id}")), Reply::Integer(count + step), "{case}: {key}:{id}");
        }
    }
    // These changes have transaction ids that the node has seen before.
    database.sql("UPDATE counters SET count = -id");
    database.await_same_values(client, VALUES);
    // The feed may still be behind, and invalidate the new values once more.
    let are_all_hits = || {
        let loads = client.figure("forebay", "loads");
        database.await_same_values(client, VALUES);
        client.figure("forebay", "loads") == loads
    };
    assert!(eventually(TIMEOUT, are_all_hits), "{case}: the loaded values are not stored");
}

#[test]
fn no_undone_value_stays_after_a_disk_snapshot_is_restored() {
    for feed in ["wal", "notify"] {
        let mut database = Database::start(SCHEMA);
        let (mut server, mut client) = node(&database, feed);
        let snapshot = database.disk_snapshot();
        work(&database, &mut client);
        // The application passes the former log position and transaction ids before the node sees
        // the database again.
        server.process().pause();
        database.replace_by(snapshot);
        database.sql("DO $$ BEGIN FOR i IN 1..3000 LOOP UPDATE visits SET count = i; COMMIT; END LOOP; END $$");
        server.process().resume();
        assert_follows(&format!("snapshot, {feed}"), &database, &mut client);
    }
}

#[test]
fn no_lost_asynchronous_commit_stays_after_a_backend_is_killed() {
    let database = Database::start_with(SCHEMA, &[("synchronous_commit", "off"), ("wal_writer_delay", "10s")]);
    database.sql("CHECKPOINT");
    let groups = "[[group]]\nname = 'counter'\nkey = 'counter:{id}'\nload = 'SELECT count FROM counters WHERE id = $1'\n\
                  as = 'string'\ninvalidated_by = ['counters(id)']\nread_only = false";
    let server = Forebay::with_database(&database, groups, &[]);
    server.await_feed("wal");
    let mut client = server.connect();
    // Postgres may write the commit to its disk at any time. So the test repeats until one is lost.
    for count in 1.. {
        database.sql(&format!("UPDATE counters SET count = {count} WHERE id = {count}"));
        client.command(&format!("FOREBAY.INVALIDATE counter:{count}"));
        client.await_reply(&format!("GET counter:{count}"), &Reply::bulk(&count.to_string()));
        database.crash_backend();
        if database.sql(&format!("SELECT count FROM counters WHERE id = {count}")) == "0" {
            break;
        }
    }
    let took = database.await_same_values(&mut client, VALUES);
    println!("killed backend: no key differs after {took:.2?}");
    assert_eq!(client.command("INCR counter:100"), Reply::Integer(1));
}

#[test]
fn counters_go_on_after_a_failover_to_a_standby_that_lacks_commits() {
    for feed in ["wal", "notify"] {
        let mut database = Database::start(SCHEMA);
        let (_server, mut client) = node(&database, feed);
        let standby = database.standby();
        standby.sql("SELECT pg_promote()");
        work(&database, &mut client);
        database.replace_by(standby);
        assert_follows(&format!("failover, {feed}"), &database, &mut client);
    }
}

#[test]
fn counters_go_on_with_a_new_server_from_a_dump() {
    let mut database = Database::start(SCHEMA);
    let (_server, mut client) = node(&database, "wal");
    work(&database, &mut client);
    database.replace_by(Database::start(SCHEMA));
    assert_follows("dump", &database, &mut client);
}

#[test]
fn stale_if_error_serves_the_row_of_a_replica_while_the_primary_is_down() {
    let mut database = Database::start(SCHEMA);
    let replica = database.standby();
    database.stop();
    let group = |name: &str, more: &str| {
        format!(
            "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT count FROM counters WHERE id = $1'\n\
             as = 'string'\ninvalidated_by = ['counters(id)']\n{more}\n"
        )
    };
    let mut options = ForebayOptions::in_front_of(
        &database.url(),
        &(group("strict", "") + &group("counter", "ttl = '1h'\nstale_if_error = '1h'\nread_only = false")),
    );
    options.args.extend(["--origin-replica".to_owned(), replica.url()]);
    let server = Forebay::start(options).expect("the node starts");
    let mut client = server.connect();
    client.await_reply("GET counter:1", &Reply::bulk("0"));
    assert_eq!((client.command("GET counter:1000"), client.command("DBSIZE")), (Reply::NilBulk, Reply::Integer(0)));
    assert_eq!(client.figure("forebay", "stale_served"), 2);
    for refused in ["INCR counter:1", "GET strict:1"] {
        assert!(client.command(refused).is_error("ORIGINDOWN"), "{refused}");
    }
}
