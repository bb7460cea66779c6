//! The work that a feed causes in the database and in the node, by counts.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::films::{FILMS, films, group};
use forebay_redis_tests::http;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;

use super::derived::Store;
use super::sync::SYNC;

const AUTO: &str = "invalidated_by = 'auto'";
const REVERSE: &str = "SELECT DISTINCT changed";

/// A group whose rule for `actor` has the same join as that of `film`.
fn cast() -> String {
    group("cast", "cast:{id}", "SELECT max(name) FROM actor JOIN film_actor USING (actor_id) WHERE film_id = $1", AUTO)
}

/// A group that each change of `actor` empties.
fn actors() -> String {
    group("actors", "actors:{id}", "SELECT max(name) FROM actor WHERE actor_id < $1", AUTO)
}

fn keys(group: &str, count: usize) -> Vec<String> {
    (1..=count).map(|id| format!("{group}:{id}")).collect()
}

/// An unoptimized node needs longer for thousands of rows than a client usually waits.
fn patient(mut store: Store) -> Store {
    store.client =
        Connection::open_within(store.server.address(), 2 * Store::TIMEOUT).expect("the node accepts clients");
    store
}

/// Commits while the node is paused, so that all changes wait for it.
fn pile_up(store: &mut Store, commits: usize, statement: &str) {
    store.server.process().pause();
    store.database.sql(&format!("DO $$ BEGIN FOR n IN 1..{commits} LOOP {statement}; COMMIT; END LOOP; END $$"));
    let end = store.database.sql("SELECT pg_current_wal_flush_lsn()");
    let is_sent = format!(
        "SELECT sent_lsn >= '{end}' OR wait_event = 'WalSenderWriteData' FROM pg_stat_replication JOIN pg_stat_activity USING (pid)"
    );
    store.database.await_sql(&is_sent, "t");
    store.server.process().resume();
    store.commit("SELECT");
}

#[test]
fn waiting_commits_and_groups_with_the_same_join_share_reverse_queries() {
    let mut store = patient(Store::start(&(films("wal") + &cast())));
    let both = ["film:1", "cast:1"].map(str::to_owned);
    assert_eq!(store.effect(&both, "UPDATE actor SET name = 'z' WHERE actor_id = 38"), (2, 2));
    assert_eq!([store.database.statement_count(REVERSE), store.figure("reverse_queries")], [1, 1]);
    pile_up(&mut store, 2000, "UPDATE actor SET name = 'z' || n WHERE actor_id = n % 200");
    let queries = store.database.statement_count(REVERSE);
    println!("2,000 waiting commits have needed {queries} reverse queries");
    assert!(queries <= 100, "{queries} queries");
    assert_eq!((store.get("cast:1"), store.figure("reverse_lookups_failed")), (Reply::bulk("z1949"), 0));
}

#[test]
fn a_group_without_entries_or_subscribers_needs_no_reverse_query() {
    let slow =
        cast().replace("$1", "$1 AND (SELECT count(*) FROM pg_advisory_xact_lock_shared(1)) > 0") + "ttl = '1h'\n";
    let mut store = Store::start(&(slow + &films("wal")));
    let mut round = 0;
    // A node that has just started keeps messages for the subscribers that may return.
    let mut needs_query = |store: &mut Store| {
        let before = store.figure("reverse_queries");
        round += 1;
        store.commit(&format!("UPDATE actor SET name = 'z{round}' WHERE actor_id = 38"));
        store.figure("reverse_queries") > before
    };
    assert!(eventually(Store::TIMEOUT, || !needs_query(&mut store)));

    let (mut locker, mut reader) = (Psql::open(&store.database.url()), store.server.connect());
    locker.run("SELECT pg_advisory_lock(1)").expect("the database answers");
    reader.begin("GET cast:1");
    store.database.await_sql("SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
    assert!(!needs_query(&mut store));
    drop(locker);
    reader.next_reply();
    assert_eq!(
        store.get("cast:1").words(),
        store.database.sql("SELECT max(name) FROM actor"),
        "a load has passed the fence"
    );

    let mut subscriber = store.server.connect().subscribed("SUBSCRIBE __forebay__:changed:film");
    needs_query(&mut store);
    assert!(format!("{:?}", subscriber.next_message()).contains("film"));
}

/// The function holds the reverse query back, and survives its time limits.
#[test]
fn a_slow_reverse_query_delays_only_its_group() {
    let schema = format!(
        "{FILMS} CREATE FUNCTION slow(t text) RETURNS text IMMUTABLE STRICT LANGUAGE plpgsql AS $$ BEGIN
         WHILE t = 'held' LOOP
             BEGIN PERFORM pg_advisory_xact_lock_shared(1); EXIT; EXCEPTION WHEN query_canceled OR lock_not_available THEN END;
         END LOOP; RETURN t; END $$"
    );
    let slow = group("slow", "slow:{x}", "SELECT count(*) FROM customer WHERE slow(email) = $1", AUTO);
    let mut store = Store::on(&schema, &(slow + &cast()), &[]);
    assert_eq!([store.get("slow:held"), store.get("cast:1")], ["0", "actor 75"].map(Reply::bulk));
    let mut locker = Psql::open(&store.database.url());
    locker.run("SELECT pg_advisory_lock(1)").expect("the database answers");
    let commits: String =
        (1..=100).map(|id| format!("UPDATE customer SET email = 'held' WHERE customer_id = {id};")).collect();
    locker.run(&(commits + "UPDATE actor SET name = 'z' WHERE actor_id = 38")).expect("the database answers");
    store.client.await_reply("GET cast:1", &Reply::bulk("z"));
    assert_eq!(store.figure("reverse_lookups"), 1, "the earlier changes do not wait any more");
    drop(locker);
    store.commit("SELECT");
    assert_eq!(store.get("slow:held"), Reply::bulk("100"));
}

#[test]
fn a_small_group_is_emptied_without_a_search_and_waiting_commits_merge() {
    let mut store = patient(Store::start(&(actors() + "read_only = false")));
    let epoch = |store: &mut Store| {
        store.client.command("CLUSTER INFO").words().lines().find(|it| it.contains("current_epoch")).map(str::to_owned)
    };
    let (mut before, rename) = (epoch(&mut store), "UPDATE actor SET name = 'z' || name WHERE actor_id = 0");
    // The node announces the types of its keys within a second, which also raises the epoch.
    assert!(eventually(Store::TIMEOUT, || {
        std::thread::sleep(std::time::Duration::from_secs(2));
        std::mem::replace(&mut before, epoch(&mut store)) == before
    }));
    assert_eq!(store.client.command("SET actors:3 written"), Reply::ok());
    assert_eq!(store.effect(&keys("actors", 3), rename), (3, 3));
    assert_eq!((store.figure("changed_keys"), epoch(&mut store)), (3, before.clone()));
    pile_up(&mut store, 1000, rename);
    let reports = store.figure("changed_keys");
    println!("1,000 waiting commits have needed {} passes", reports / 3 - 1);
    assert!(reports <= 3 * 100 && epoch(&mut store) == before, "{reports} keys were reported");
    assert_eq!(store.get("actors:1").words().len(), 1001 + "actor 0".len());

    store.commit("DELETE FROM actor WHERE actor_id > 0; UPDATE actor SET name = ''");
    let many = vec![[vec!["MGET".to_owned()], keys("actors", 10_500)].concat()];
    for name in ["z", "zz"] {
        store.client.pipeline(&many).expect("the node replies");
        store.commit(rename);
        let values = store.client.pipeline(&many).expect("the node replies");
        assert!(
            values[0].items().expect("values").iter().all(|it| *it == Reply::bulk(name)),
            "a key beyond the roster is old"
        );
    }
    assert_ne!(epoch(&mut store), before);
}

#[test]
fn a_sync_reads_few_blocks_of_the_catalog_and_covers_migrations() {
    let schema = "DO $$ BEGIN FOR n IN 0..400 LOOP EXECUTE format('CREATE TABLE t%s (id int PRIMARY KEY, v int)', n); END LOOP; END $$";
    let mut store = Store::on(schema, "", &["--tables", "all"]);
    let blocks = |id| {
        store.database.sql(&format!("INSERT INTO t7 VALUES ({id}, 1); SELECT pg_stat_statements_reset()"));
        assert_eq!(store.client.command(SYNC), Reply::ok());
        let sum = "SELECT sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements WHERE query !~ 'pg_stat_st'";
        store.database.sql(sum).parse().expect("a number")
    };
    // Periodic checks fall into some of the rounds.
    let mut blocks: Vec<u64> = (1..=15).map(blocks).collect();
    blocks.sort_unstable();
    println!("blocks of a SYNC with 401 tables: {blocks:?}");
    assert!(blocks[blocks.len() / 2] <= 60, "{blocks:?}");
    assert_eq!(store.effect(&keys("t7", 2), "ALTER TABLE t7 ALTER v TYPE int USING v + 1"), (2, 2));
}

#[test]
fn a_sync_covers_new_objects_that_take_a_name_over() {
    let schema = "CREATE SCHEMA postgres; CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE public.t (id int PRIMARY KEY, m mood);
                  INSERT INTO t VALUES (1, 'sad'); CREATE FUNCTION f(bigint) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'";
    for feed in ["wal", "notify"] {
        let groups =
            group("g", "g:{id}", "SELECT concat(m, f(id)) FROM t WHERE id = $1", &format!("{AUTO}\nfeed = '{feed}'"));
        let mut store = Store::on(schema, &groups, &[]);
        for migration in [
            "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
            "CREATE OR REPLACE FUNCTION f(bigint) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'",
            "CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 3'",
            "CREATE TABLE postgres.t (id int PRIMARY KEY, m mood)",
        ] {
            store.commit("SELECT pg_current_xact_id()");
            assert_eq!(store.effect(&keys("g", 1), migration).1, 1, "{feed}: {migration}");
        }
    }
}

#[test]
fn a_current_read_costs_one_query_and_no_transaction_while_nothing_is_committed() {
    const READS: u64 = 100;
    // While the writer that would wake it is open, `notify` polls by a timer, with or without
    // reads.
    for (feed, has_timer) in [("wal", false), ("notify", false), ("notify", true)] {
        let mut store = Store::start(&format!("{}feed = '{feed}'\nreads = 'current'", cast()));
        let [mut earlier, mut writer] = [(); 2].map(|()| Psql::open(&store.database.url()));
        let write = format!("BEGIN; UPDATE actor SET name = 'z' WHERE actor_id = 39 AND NOT {has_timer}");
        earlier.run(&write).expect("the database answers");
        writer.run("BEGIN; UPDATE actor SET name = 'z' WHERE actor_id = 38").expect("the database answers");
        earlier.run("ROLLBACK").expect("the database answers");
        let xid = |store: &Store| store.database.sql("SELECT pg_current_xact_id()").parse::<u64>().expect("a number");
        let (first, old) = (xid(&store), store.get("cast:1"));
        store.database.reset_statistics();
        for _ in 0..READS {
            writer.run("UPDATE film SET views = views + 1 WHERE film_id = 1").expect("the database answers");
            assert_eq!(store.get("cast:1"), old);
        }
        let snapshots = store.database.sql(&format!(
            "SELECT sum(calls) FROM pg_stat_statements
             WHERE query ~ 'pg_current_snapshot' AND NOT ({has_timer} AND query ~ 'pg_try_advisory_lock')"
        ));
        let (snapshots, xids) = (snapshots.parse().expect("a number"), xid(&store) - first);
        assert!(
            (READS..READS * 3 / 2).contains(&snapshots) && xids < READS / 4,
            "{feed}: {snapshots} queries, {xids} ids"
        );
        writer.run("COMMIT").expect("the database answers");
        assert_eq!(store.get("cast:1"), Reply::bulk("z"));
    }
}

#[test]
fn migrations_and_inserts_that_change_no_cached_row_keep_it() {
    let schema = "CREATE TABLE events (id int PRIMARY KEY, kind int, v int) PARTITION BY RANGE (id); CREATE INDEX ON events (kind);
                  CREATE TABLE today PARTITION OF events FOR VALUES FROM (0) TO (100000);
                  INSERT INTO events SELECT n, n, 1 FROM generate_series(1, 3) n";
    for feed in ["wal", "notify"] {
        let groups =
            group("g", "g:{x}", "SELECT sum(v) FROM events WHERE kind = $1", &format!("{AUTO}\nfeed = '{feed}'"));
        let mut store = patient(Store::on(schema, &groups, &[]));
        for (sql, effect) in [
            ("CREATE TABLE tomorrow PARTITION OF events FOR VALUES FROM (-9) TO (0)", (0, 0)),
            ("ALTER TABLE events ALTER v SET STATISTICS 500", (0, 0)),
            ("ALTER TABLE events ALTER v SET DEFAULT 5", (0, 0)),
            ("ALTER TABLE events ALTER v SET DEFAULT 6, ALTER kind SET NOT NULL", (0, 0)),
            ("ANALYZE events", (0, 0)),
            ("VACUUM ANALYZE events", (0, 0)),
            ("CREATE TABLE unrelated (); ANALYZE pg_class", (0, 0)),
            ("INSERT INTO events VALUES (9, 9, 9); ANALYZE today", (0, 0)),
            ("CREATE SCHEMA other", (0, 0)),
            ("GRANT SELECT ON events TO PUBLIC; CREATE INDEX ON events (v)", (0, 0)),
            ("INSERT INTO tomorrow VALUES (-1, 1, 1)", (1, 1)),
            ("UPDATE events SET kind = 2 WHERE id = -1", (2, 2)),
            ("DROP TABLE tomorrow", (1, 3)),
            ("ALTER TABLE events ALTER v TYPE int USING v + 1, ALTER v SET DEFAULT 7", (3, 3)),
            (
                "CREATE TABLE filled (LIKE events); INSERT INTO filled VALUES (-1, 1, 1); \
                 ALTER TABLE events ATTACH PARTITION filled FOR VALUES FROM (-9) TO (0)",
                (1, 3),
            ),
            ("INSERT INTO events SELECT n, n FROM generate_series(10, 70009) n", (0, 0)),
        ] {
            assert_eq!(store.effect(&keys("g", 3), sql), effect, "{feed}: {sql}");
        }
        let events = store.figure(&format!("feed_{feed}_transactions"));
        assert!(events < 7000, "{feed}: {events} events");
    }
}

#[test]
fn a_harmless_migration_during_a_check_is_not_taken_for_a_brief_partition() {
    let schema = "CREATE TABLE events (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
                  CREATE TABLE today PARTITION OF events DEFAULT; INSERT INTO events VALUES (1, 1)";
    for feed in ["wal", "notify"] {
        let groups = group("g", "g:{x}", "SELECT v FROM events WHERE id = $1", &format!("{AUTO}\nfeed = '{feed}'"));
        let mut store = Store::on(schema, &groups, &[]);
        store.commit("SELECT pg_current_xact_id()");
        store.get("g:1");
        // The check that compares the catalog's rows waits for this lock.
        let mut migration = Psql::open(&store.database.url());
        migration.run("BEGIN; LOCK pg_subscription_rel").expect("the database answers");
        store.database.sql("CREATE SCHEMA other");
        store.database.await_sql("SELECT count(*) FROM pg_locks WHERE NOT granted", "1");
        migration.run("ALTER TABLE events ALTER v SET STATISTICS 500; COMMIT").expect("the database answers");
        store.commit("SELECT pg_current_xact_id()");
        assert_eq!(store.client.command("DBSIZE"), Reply::Integer(1), "{feed}");
    }
}

#[test]
fn a_group_that_commits_keep_emptying_is_reported_with_its_table_and_the_fix() {
    let mut store = Store::on(FILMS, &(actors() + &cast()), &[]);
    store.get("cast:1");
    for round in 0..25 {
        store.commit(&format!("UPDATE actor SET name = '{round}' WHERE actor_id = 0"));
        for key in keys("actors", 10) {
            store.get(&key);
        }
    }
    let overview = store.await_overview("Changes of `public.actor` keep invalidating every key of the group `actors`");
    assert!(overview.contains("by another operator") && overview.contains("by a `ttl`"), "{overview}");
    let spent = store.figure("reverse_queries") + store.figure("feed_wal_syncs");
    assert!(spent >= 50 && overview.contains(&format!("\"feed_queries\":{spent},")), "{overview}");
    let metrics = http::request(loopback(store.server.ports().metrics), "GET", "/metrics", "").expect("metrics").body;
    assert!(metrics.contains("forebay_group_emptied_total{group=\"actors\",table=\"public.actor\"} 25"), "{metrics}");
}

#[test]
fn the_index_of_lists_stays_within_its_share_of_memory() {
    let load = "SELECT max(name) FROM actor WHERE actor_id = ANY (string_to_array($1, ',')::int[])";
    let mut store = patient(Store::on(FILMS, &group("g", "g:{ids}", load, AUTO), &["--maxmemory", "64mb"]));
    let ids: String = (1..100).map(|id| format!(",{id}")).collect();
    let lists = Vec::from_iter((1000..2000).map(|id| format!("g:{id}{ids}")));
    let (changed, loaded) = store.effect(&lists, "UPDATE actor SET name = 'z' WHERE actor_id = 150");
    // A tenth of the limit holds the elements and the names of 652 lists.
    assert_eq!((changed, loaded, store.figure("keys_indexed_by_part")), (0, 348, 652 * 100 + 348));
    assert_eq!(store.effect(&lists, "UPDATE actor SET name = 'z' WHERE actor_id = 99"), (1000, 1000));
}
