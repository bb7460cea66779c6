//! Freshness: a change in the database invalidates the cached keys that it affects, and no others.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::node::wait_until;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::{Signal, eventually, send_signal};
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

/// Time limit for a condition.
const TIMEOUT: Duration = Duration::from_secs(30);

const OTHER_TABLES: &str = "
CREATE TABLE prices (id int PRIMARY KEY, product_id int, price int);
ALTER TABLE prices REPLICA IDENTITY FULL;
INSERT INTO prices SELECT n, n, n * 10 FROM generate_series(1, 100) n;
CREATE TABLE scores (player text PRIMARY KEY, points int);
INSERT INTO scores VALUES ('ann', 3), ('bob', 2);
";

fn schema() -> String {
    products::table(500) + OTHER_TABLES
}

const OTHER_GROUPS: &str = r#"
[[group]]
name = "offer"
key = "offer:{id}"
load = "SELECT name, price FROM products p JOIN prices ON product_id = p.id WHERE p.id = $1"
as = "hash"
invalidated_by = ["products(id)", "prices(product_id)"]

[[group]]
name = "board"
key = "board:{rank}"
load = "SELECT player FROM scores ORDER BY points DESC, player OFFSET $1::bigint LIMIT 1"
as = "string"
invalidated_by = ["scores"]

[[group]]
name = "slow"
key = "slow:{id}"
load = "SELECT name FROM products WHERE id = $1 AND (SELECT pg_sleep(0.5)) IS NOT NULL"
as = "string"
invalidated_by = ["products(id)"]
"#;

fn groups() -> String {
    products::invalidated_group("read_only = false") + OTHER_GROUPS
}

#[test]
fn a_change_invalidates_only_the_keys_of_its_rows() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    for id in 1..=20 {
        assert_eq!(client.command(&format!("GET product:{id}")), Reply::bulk(&format!("product {id}")));
    }
    assert_eq!(client.command("GET product:1000"), Reply::NilBulk);
    assert_eq!(client.command("HGET offer:7 price"), Reply::bulk("70"));
    database.reset_statistics();

    database.sql("UPDATE products SET name = 'new ' || id WHERE id IN (7, 8)");
    client.await_reply("GET product:7", &Reply::bulk("new 7"));
    client.await_reply("GET product:8", &Reply::bulk("new 8"));
    client.await_reply("HGET offer:7 name", &Reply::bulk("new 7"));
    database.sql("INSERT INTO products VALUES (1000, 'late')");
    client.await_reply("GET product:1000", &Reply::bulk("late"));
    database.sql("DELETE FROM ONLY products WHERE id = 9");
    client.await_reply("GET product:9", &Reply::NilBulk);
    database.sql("UPDATE products SET id = 1001 WHERE id = 10");
    client.await_reply("GET product:10", &Reply::NilBulk);
    assert_eq!(client.command("GET product:1001"), Reply::bulk("product 10"));
    database.sql("UPDATE prices SET price = 5 WHERE product_id = 7");
    client.await_reply("HGET offer:7 price", &Reply::bulk("5"));
    // A value that a client has set is invalidated, too, because its key belongs to a group.
    client.command("SET product:11 mine");
    database.sql("UPDATE products SET name = 'theirs' WHERE id = 11");
    client.await_reply("GET product:11", &Reply::bulk("theirs"));
    // Changes that were rolled back, completely or to a savepoint, invalidate nothing.
    database.sql(
        "BEGIN; UPDATE products SET name = 'never' WHERE id = 12; ROLLBACK; \
         BEGIN; SAVEPOINT a; UPDATE products SET name = 'never' WHERE id = 13; ROLLBACK TO a; \
         UPDATE products SET name = 'twice' WHERE id = 14; COMMIT",
    );
    client.await_reply("GET product:14", &Reply::bulk("twice"));

    for id in (1..=20).filter(|id| ![7, 8, 9, 10, 11, 14].contains(id)) {
        assert_eq!(client.command(&format!("GET product:{id}")), Reply::bulk(&format!("product {id}")));
    }
    // The loads of 7, 8, offer 7, 1000, 9, 10, 1001, offer 7 again, 11 and 14.
    let asked = database.statement_count("FROM products");
    println!("the changes caused {asked} loads");
    assert_eq!(asked, 10);
    database.sql("TRUNCATE products CASCADE");
    for id in 1..=20 {
        client.await_reply(&format!("GET product:{id}"), &Reply::NilBulk);
    }
}

#[test]
fn a_change_of_a_table_listed_without_columns_invalidates_the_whole_group() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    assert_eq!(client.command("GET board:0"), Reply::bulk("ann"));
    assert_eq!(client.command("GET board:1"), Reply::bulk("bob"));
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    database.reset_statistics();
    database.sql("UPDATE scores SET points = 9 WHERE player = 'bob'");
    client.await_reply("GET board:0", &Reply::bulk("bob"));
    client.await_reply("GET board:1", &Reply::bulk("ann"));
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    assert_eq!(database.statement_count("FROM products"), 0, "a key of another group was loaded again");
}

/// The row changes during each of its loads. After three loads, the node answers reads with the
/// last value, which may already be outdated, and does not store it. INCR must not add to this
/// value. The result would be stored, and would stay if no further change of the row followed.
#[test]
fn a_write_does_not_build_on_an_outdated_value() {
    let database = Database::start(&schema());
    let slow = r#"
[[group]]
name = "price"
key = "price:{id}"
read_only = false
load = "SELECT price FROM prices WHERE id = $1 AND (SELECT pg_sleep(0.3)) IS NOT NULL"
as = "string"
invalidated_by = ["prices(id)"]
"#;
    let server = start(&database, &(groups() + slow), &[]);
    let mut client = server.connect();
    let changes = "DO $$ BEGIN FOR i IN 1..12 LOOP \
                   UPDATE prices SET price = price + 100 WHERE id = 1; COMMIT; PERFORM pg_sleep(0.08); \
                   END LOOP; END $$";
    let built = thread::scope(|scope| {
        let changing = scope.spawn(|| database.sql(changes));
        let built = client.command("INCR price:1");
        changing.join().expect("the rows are changed");
        built
    });
    println!("INCR: {built}");
    assert!(client.figure("forebay", "late_fills") > 0, "no change was committed during a load");
    // The changes add 1,200 to the price of 10. The increment stays only if no change follows it.
    let is_right = |value: &Reply| *value == Reply::bulk("1210") || *value == Reply::bulk("1211");
    assert!(eventually(TIMEOUT, || is_right(&client.command("GET price:1"))), "{}", client.command("GET price:1"));
}

#[test]
fn the_notify_feed_invalidates_changed_rows() {
    let database = Database::start(&schema());
    let groups = groups()
        .replace("as = \"string\"", "as = \"string\"\nfeed = \"notify\"")
        .replace("as = \"hash\"", "as = \"hash\"\nfeed = \"notify\"");
    let server = start(&database, &groups, &[]);
    let mut client = server.connect();
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    assert_eq!(client.command("GET board:0"), Reply::bulk("ann"));
    database.sql("UPDATE products SET name = 'new' WHERE id = 1; UPDATE scores SET points = 9 WHERE player = 'bob'");
    client.await_reply("GET product:1", &Reply::bulk("new"));
    client.await_reply("GET board:0", &Reply::bulk("bob"));
    // The listening connection is closed, so the notifications that are sent meanwhile are lost.
    database.sql(
        "UPDATE products SET name = 'unnoticed' WHERE id = 1; \
         SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query ILIKE '%listen%' AND pid <> pg_backend_pid(); \
         UPDATE products SET name = 'after' WHERE id = 1",
    );
    client.await_reply("GET product:1", &Reply::bulk("after"));
}

/// The load reads the row before the change, and returns after the feed has reported the change.
#[test]
fn a_load_under_way_does_not_hide_a_change() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut waiting = server.connect();
    let waiter = thread::spawn(move || waiting.command("GET slow:7"));
    database.await_asleep("pg_sleep");
    database.sql("UPDATE products SET name = 'new 7' WHERE id = 7");
    assert_eq!(
        waiter.join().expect("no panic"),
        Reply::bulk("new 7"),
        "the feed reported the change before the load returned"
    );
    let mut client = server.connect();
    assert_eq!(client.command("GET slow:7"), Reply::bulk("new 7"));
    assert!(client.figure("forebay", "late_fills") > 0, "no load was repeated because of a change");
}

/// The same for keys that are loaded together by `load_many`.
#[test]
fn a_load_of_many_keys_does_not_hide_a_change() {
    let groups = r#"
[[group]]
name = "slow"
key = "slow:{id}"
load = "SELECT name FROM products WHERE id = $1"
load_many = "SELECT id, name FROM products WHERE id = ANY($1) AND (SELECT pg_sleep(0.5)) IS NOT NULL"
as = "string"
invalidated_by = ["products(id)"]
"#;
    let database = Database::start(&schema());
    // With the default timeout, the search for slow keys would begin, and could read the new rows.
    let server = start(&database, groups, &["--origin-load-timeout", "30s"]);
    let mut waiting = server.connect();
    let waiter = thread::spawn(move || waiting.command("MGET slow:7 slow:8 slow:9999"));
    database.await_asleep("pg_sleep");
    database.sql("UPDATE products SET name = 'new 7' WHERE id = 7; INSERT INTO products VALUES (9999, 'new')");
    let expected = ["new 7", "product 8", "new"].map(Reply::bulk);
    assert_eq!(waiter.join().expect("no panic"), Reply::Array(expected.to_vec()));
    assert!(server.connect().figure("forebay", "late_fills") > 0, "no load was repeated because of a change");
}

/// After a change, the meter checks whether the node would still serve the old value. Its figures
/// must show fresh values at first, and stale ones after `DEBUG GUARD drop 0`, which makes the node
/// ignore invalidations.
#[test]
fn the_freshness_meter_distinguishes_fresh_and_stale_values() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &["--freshness-samples", "100"]);
    let mut client = server.connect();
    let mut rounds = 0;
    let mut change_and_read = |client: &mut Connection| {
        rounds += 1;
        database.sql(&format!("UPDATE products SET name = 'round {rounds} of ' || id WHERE id <= 20"));
        for id in 1..=20 {
            client.command(&format!("GET product:{id}"));
        }
    };
    let aged = |ages: &[&str], verdict: &str, client: &mut Connection| {
        let counts = client.info("forebay", "freshness_owner").expect("a figure");
        ages.iter().all(|age| !counts.split(',').any(|count| count == format!("{verdict}_{age}=0")))
    };
    let is_fresh = || {
        change_and_read(&mut client);
        aged(&["100ms", "1s"], "fresh", &mut client)
    };
    assert!(eventually(TIMEOUT, is_fresh), "no sample was taken: {}", client.command("INFO forebay"));
    let ratios = ["fresh_ratio_100ms", "fresh_ratio_1s"].map(|name| client.info("forebay", name).expect("a figure"));
    println!("{ratios:?} of {} samples", client.figure("forebay", "freshness_samples_fresh"));
    // On a busy machine invalidations may be late, and the meter reports that, too.
    assert!(
        ratios.iter().all(|ratio| ratio.parse::<f64>().is_ok_and(|share| share > 0.5)),
        "{}",
        client.command("INFO forebay")
    );

    let before = client.figure("forebay", "freshness_samples_stale");
    client.command("DEBUG GUARD drop 0");
    let is_stale = || {
        change_and_read(&mut client);
        client.figure("forebay", "freshness_samples_stale") > before + 20 && aged(&["1s"], "stale", &mut client)
    };
    assert!(eventually(TIMEOUT, is_stale), "no stale value was found: {}", client.command("INFO forebay"));
    let ratios = ["fresh_ratio_100ms", "fresh_ratio_1s"].map(|name| client.info("forebay", name).expect("a figure"));
    println!("{ratios:?} while invalidations are ignored");
    assert!(ratios[1].starts_with("0."), "{ratios:?}");
}

/// After `DEBUG GUARD changes 0`, a load that began before a change stores the old value, although
/// the node has applied the change meanwhile. The meter finds this value, because it checks whether
/// the load's database snapshot sees the change. It does not rely on the node having applied the
/// change.
#[test]
fn the_freshness_meter_finds_a_value_that_a_late_load_stored() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &["--freshness-samples", "100"]);
    let mut client = server.connect();
    client.command("DEBUG GUARD changes 0");
    let mut waiting = server.connect();
    let waiter = thread::spawn(move || waiting.command("GET slow:7"));
    database.await_asleep("pg_sleep");
    database.sql("UPDATE products SET name = 'new 7' WHERE id = 7");
    assert_eq!(waiter.join().expect("no panic"), Reply::bulk("product 7"));
    let is_found = || client.figure("forebay", "freshness_samples_stale") > 0;
    assert!(
        eventually(TIMEOUT, is_found),
        "the stale value was not found: {}",
        server.connect().command("INFO forebay")
    );
}

/// A commit that waits for a synchronous replica is already in the write-ahead log, but other
/// sessions do not see it yet. So the feed reports the change, and the next load still returns the
/// old value. If the change concerns one key, the node remembers the transaction and does not store
/// this value. If the change concerns a whole group, the node stores the value. So it must
/// invalidate the group again as soon as the commit is visible.
#[test]
fn a_commit_that_is_reported_before_it_is_visible_invalidates_twice() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    assert_eq!(client.command("GET board:0"), Reply::bulk("ann"));
    let dropped = client.figure("forebay", "groups_dropped_entries");
    stall_commits(&database);
    let mut writer = Psql::open(&database.url());
    let hung = thread::spawn(move || writer.run("UPDATE scores SET points = 9 WHERE player = 'bob'"));
    let is_reported = || client.figure("forebay", "groups_dropped_entries") > dropped;
    assert!(eventually(TIMEOUT, is_reported), "the feed reports no change");
    assert_eq!(client.command("GET board:0"), Reply::bulk("ann"), "the commit is not visible yet");
    database.sql("ALTER SYSTEM RESET synchronous_standby_names");
    database.sql("SELECT pg_reload_conf()");
    assert!(hung.join().expect("no panic").is_some(), "the connection was lost");
    client.await_reply("GET board:0", &Reply::bulk("bob"));
    client.await_reply("GET board:1", &Reply::bulk("ann"));
    client.await_figure("feed_lag_ms", 0);
}

/// From now on commits wait for a synchronous replica that does not exist.
fn stall_commits(database: &Database) {
    database.sql("ALTER SYSTEM SET synchronous_standby_names = 'nobody'");
    database.sql("SELECT pg_reload_conf()");
    // The setting takes effect a moment later, when Postgres' checkpointer has read it.
    let (mut probe, ends) = (Psql::open(&database.url()), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut goes_on = true;
            while goes_on && !ends.load(Relaxed) {
                goes_on = probe.run("UPDATE products SET name = name WHERE id = 499").is_some();
            }
        });
        let waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let is_stalled = eventually(TIMEOUT, || database.sql(&format!("SELECT count(*) {waiting}")) == "1");
        ends.store(true, Relaxed);
        // The waiting commit would never end by itself.
        database.sql(&format!("SELECT pg_terminate_backend(pid) {waiting}"));
        assert!(is_stalled, "commits do not wait");
    });
}

/// A load has seen a change, but its value is discarded, because a client wrote the key meanwhile.
/// The client's value does not include the change, so the change must still invalidate it.
#[test]
fn a_discarded_load_does_not_prevent_an_invalidation() {
    let held = r#"
[[group]]
name = "held"
key = "held:{id}"
load = "SELECT name FROM products WHERE id = $1 AND (SELECT pg_advisory_lock_shared(1)) IS NOT NULL"
as = "string"
"#;
    let database = Database::start(&schema());
    let server = start(&database, &(groups() + held), &["--origin-pool-size", "1", "--origin-load-timeout", "60s"]);
    let mut client = server.connect();
    let mut holder = Psql::open(&database.url());
    holder.run("SELECT pg_advisory_lock(1)").expect("the database answers");
    thread::scope(|scope| {
        for (key, waiting) in [("held:1", 1), ("product:7", 2)] {
            let mut reader = server.connect();
            scope.spawn(move || reader.command(&format!("GET {key}")));
            client.await_figure("waiting", waiting);
        }
        // The only database connection is in use, so the load of the product begins after the
        // unlock below. The stopped WAL sender reports the change after this load.
        let sender: u32 = database.sql("SELECT active_pid FROM pg_replication_slots").parse().expect("a process");
        send_signal(sender, Signal::STOP).expect("the sender runs");
        assert_eq!(client.command("SET product:7 mine"), Reply::ok());
        database.sql("UPDATE products SET name = 'new 7' WHERE id = 7");
        holder.run("SELECT pg_advisory_unlock(1)").expect("the database answers");
        client.await_figure("waiting", 0);
        send_signal(sender, Signal::CONT).expect("the sender runs");
    });
    client.await_reply("GET product:7", &Reply::bulk("new 7"));
}

/// An invalidation of a whole group removes a value that a client has changed, as an invalidation
/// of its key does. It removes no key of other groups.
#[test]
fn a_group_invalidation_includes_values_that_clients_changed() {
    let team = r#"
[[group]]
name = "team"
key = "team:{player}"
read_only = false
load = "SELECT player, points FROM scores WHERE player = $1"
as = "hash"
invalidated_by = ["scores"]
"#;
    let database = Database::start(&schema());
    let server = start(&database, &(groups() + team), &[]);
    let mut client = server.connect();
    client.command("SET other mine");
    client.command("SET product:1 mine");
    assert_eq!(client.command("HGET team:ann points"), Reply::bulk("3"));
    assert_eq!(client.command("HSET team:ann note mine"), Reply::Integer(1));
    assert_eq!(client.command("HGET team:ann points"), Reply::bulk("3"));
    database.sql("UPDATE scores SET points = 10 WHERE player = 'ann'");
    client.await_reply("HGET team:ann points", &Reply::bulk("10"));
    assert_eq!(client.command("HGET team:ann note"), Reply::NilBulk);
    database.await_confirmation();
    for key in ["other", "product:1"] {
        assert_eq!(client.command(&format!("GET {key}")), Reply::bulk("mine"), "{key}");
    }
    // A value that is changed later stays until the next invalidation.
    assert_eq!(client.command("HSET team:bob note mine"), Reply::Integer(1));
    database.sql("UPDATE products SET name = 'new' WHERE id = 2");
    client.await_reply("GET product:2", &Reply::bulk("new"));
    assert_eq!(client.command("HGET team:bob note"), Reply::bulk("mine"));
}

#[test]
fn client_pause_does_not_delay_invalidations() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    assert_eq!(client.command("GET product:7"), Reply::bulk("product 7"));
    assert_eq!(client.command("CLIENT PAUSE 600000 WRITE"), Reply::ok());
    database.sql("UPDATE products SET name = 'new 7' WHERE id = 7");
    client.await_reply("GET product:7", &Reply::bulk("new 7"));
    assert_eq!(client.command("CLIENT UNPAUSE"), Reply::ok());
}

/// Until the new groups are applied, the feed reports changes under the old key names. So changes
/// may be missing for the new names, as after a gap in the feed.
#[test]
fn a_new_key_pattern_of_a_group_counts_as_a_gap() {
    let database = Database::start(&schema());
    let mut server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    let gaps = client.figure("forebay", "feed_wal_gaps");
    server.apply_groups(&groups().replace("product:{id}", "item:{id}"));
    assert!(eventually(TIMEOUT, || client.figure("forebay", "feed_wal_gaps") > gaps), "no gap was counted");
    assert_eq!(client.command("GET item:7"), Reply::bulk("product 7"));
    database.sql("UPDATE products SET name = 'new 7' WHERE id = 7");
    client.await_reply("GET item:7", &Reply::bulk("new 7"));
}

#[test]
fn a_lagging_replica_does_not_hide_changes() {
    let database = Database::start(&schema());
    let standby = database.standby();
    let server = start(&database, &groups(), &["--origin-replica", &standby.url()]);
    let mut client = server.connect();
    assert_eq!(client.command("GET product:7"), Reply::bulk("product 7"));
    standby.sql("SELECT pg_wal_replay_pause()");
    database.sql("UPDATE products SET name = 'new ' || id");
    for id in 1..=50 {
        // The first key may be read before the change is known.
        client.await_reply(&format!("GET product:{id}"), &Reply::bulk(&format!("new {id}")));
    }
    assert_eq!(standby.sql("SELECT name FROM products WHERE id = 7"), "product 7", "the replica does not lag");
    assert!(client.figure("forebay", "late_fills") > 0, "no load read from the replica");
    standby.resume_replay();
    database.catch_up(&standby);
    for id in 1..=50 {
        assert_eq!(client.command(&format!("GET product:{id}")), Reply::bulk(&format!("new {id}")));
    }
}

/// Without the replication slot, it is unknown which rows were changed, so every loaded key is
/// loaded again.
#[test]
fn a_dropped_replication_slot_invalidates_all_loaded_keys() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    for id in 1..=20 {
        assert_eq!(client.command(&format!("GET product:{id}")), Reply::bulk(&format!("product {id}")));
    }
    let gaps = client.figure("forebay", "feed_wal_gaps");
    let drop_slot = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active_pid IS NOT NULL; \
                     SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots";
    assert!(eventually(TIMEOUT, || database.try_sql(drop_slot).is_ok()), "the slot stays in use");
    database.sql("UPDATE products SET name = 'new ' || id");
    for id in 1..=20 {
        client.await_reply(&format!("GET product:{id}"), &Reply::bulk(&format!("new {id}")));
    }
    assert!(client.figure("forebay", "feed_wal_gaps") > gaps);
}

/// The feed continues at its last position. So it also reports changes that were committed before
/// it has connected again.
#[test]
fn no_change_is_missed_when_the_database_restarts() {
    let mut database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    assert_eq!(client.command("GET product:2"), Reply::bulk("product 2"));
    database.stop();
    assert_eq!(
        client.command("GET product:1"),
        Reply::bulk("product 1"),
        "a cached key is served without the database"
    );
    database.start_again();
    database.sql("UPDATE products SET name = 'new' WHERE id = 1");
    client.await_reply("GET product:1", &Reply::bulk("new"));
    assert_eq!(client.command("GET product:2"), Reply::bulk("product 2"));
}

#[test]
fn clients_cannot_send_internal_commands() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    for line in ["FOREBAY.CHANGED - - product:1", "FOREBAY.REACHED 1", "FOREBAY.PENDING product:1 x"] {
        let reply = client.command(line).to_string();
        assert!(reply.contains("unknown command"), "{line} -> {reply}");
    }
    let listed = client.command("COMMAND LIST FILTERBY PATTERN forebay.*").to_string();
    assert!(listed.contains("forebay.explain") && !listed.contains("forebay.changed"), "{listed}");
}

/// Prints how long it takes from a commit until the owner of the key has invalidated it: for single
/// changes, and for 250 changes a second while clients read.
#[test]
fn invalidation_delays_are_printed() {
    let database = Database::start(&schema());
    let server = start(&database, &groups(), &[]);
    let mut client = server.connect();
    for id in 1..=100 {
        client.command(&format!("GET product:{id}"));
    }
    let mut writer = Psql::open(&database.url());
    let changes = 300;
    for round in 0..changes {
        let id = round % 100 + 1;
        writer
            .run(&format!("UPDATE products SET name = 'round {round}' WHERE id = {id}"))
            .expect("the database answers");
        client.await_reply(&format!("GET product:{id}"), &Reply::bulk(&format!("round {round}")));
    }
    println!("one at a time: {}", delays(&mut client));
    let loaded = start(&database, &groups(), &["--feed-name", "loaded"]);
    let mut client = loaded.connect();
    let ends = AtomicBool::new(false);
    thread::scope(|scope| {
        let _over = StopOnDrop::new(&ends);
        for _ in 0..4 {
            scope.spawn(|| {
                let mut reader = loaded.connect();
                while !ends.load(Relaxed) {
                    for id in 1..=100 {
                        reader.command(&format!("GET product:{id}"));
                    }
                }
            });
        }
        let began = Instant::now();
        for round in 0..5 * changes {
            let id = round % 100 + 1;
            writer
                .run(&format!("UPDATE products SET name = 'again {round}' WHERE id = {id}"))
                .expect("the database answers");
            // 250 commits a second.
            wait_until(began + Duration::from_millis(4) * (round as u32));
        }
    });
    client.await_reply("GET product:100", &Reply::bulk(&format!("again {}", 5 * changes - 1)));
    println!("under load: {}", delays(&mut client));
    assert!(client.figure("forebay", "changed_keys") >= 5 * changes);
}

/// When the database is back, the node opens only a few connections to it.
#[test]
fn cached_keys_are_served_during_a_database_outage() {
    let mut database = Database::start(&schema());
    let server = start(&database, &groups(), &["--origin-pool-size", "4"]);
    let mut client = server.connect();
    for id in 1..=100 {
        client.command(&format!("GET product:{id}"));
    }
    let ends = AtomicBool::new(false);
    let (sent, answered) = (AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        let over = StopOnDrop::new(&ends);
        for _ in 0..4 {
            scope.spawn(|| {
                let mut reader = server.connect();
                while !ends.load(Relaxed) {
                    for id in 1..=100 {
                        let reply = reader.command(&format!("GET product:{id}"));
                        sent.fetch_add(1, Relaxed);
                        answered.fetch_add(u64::from(matches!(reply, Reply::Bulk(_))), Relaxed);
                    }
                }
            });
        }
        database.stop();
        let before = sent.load(Relaxed);
        let lasts = Duration::from_secs(sizes::outage());
        assert!(!eventually(lasts, || ends.load(Relaxed)), "the readers have stopped");
        println!("{} reads in {lasts:?} without a database", sent.load(Relaxed) - before);
        database.start_again();
        let watch = database.watch_connections();
        database.sql("UPDATE products SET name = 'after ' || id");
        for id in 1..=100 {
            client.await_reply(&format!("GET product:{id}"), &Reply::bulk(&format!("after {id}")));
        }
        drop(over);
        let most = watch.end().into_iter().max().unwrap_or_default();
        println!("at most {most} connections when the database was back");
        // Loads use at most four connections. The limit is higher, because Postgres may still list
        // connections that were just closed. The feed's connections are not counted, because they
        // have another `application_name`.
        assert!(most <= 8, "{most} connections");
    });
    let (sent, answered) = (sent.into_inner(), answered.into_inner());
    println!("{answered} of {sent} reads were answered");
    assert!(answered as f64 >= sent as f64 * 0.999, "{} reads were not answered", sent - answered);
}

fn delays(client: &mut Connection) -> String {
    let figures = ["p50", "p99", "max"]
        .map(|which| client.figure("forebay", &format!("change_delay_{which}_us")) as f64 / 1_000.0);
    let [half, most, all] = figures;
    format!(
        "{} changes, commit to owner: p50 {half} ms, p99 {most} ms, at most {all} ms",
        client.figure("forebay", "changed_keys")
    )
}

fn start(database: &Database, groups: &str, args: &[&str]) -> Forebay {
    let server = Forebay::with_database(database, groups, args);
    let feed = if groups.contains("notify") { "notify" } else { "wal" };
    server.await_feed(feed);
    // The feed begins with an invalidation of everything that was loaded before. When the node has
    // applied a later change, this invalidation is complete.
    let mut client = server.connect();
    let mut touches = 0;
    let is_reported = || {
        touches += 1;
        database.sql(&format!("UPDATE products SET name = 'touched {touches}' WHERE id = 500"));
        client.figure("forebay", "changed_keys") > 0 && client.figure("forebay", "feed_lag_ms") == 0
    };
    assert!(eventually(TIMEOUT, is_reported), "the feed reports no change");
    if feed == "wal" {
        database.await_confirmation();
    }
    server
}
