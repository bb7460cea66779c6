//! With `write = "behind"` in a group, a client gets its reply before the write reaches the
//! database. The tests check reads while writes are pending, the number of statements, and refused
//! writes.

use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(30);

const SCHEMA: &str = "
CREATE TABLE counters (id int PRIMARY KEY, hits bigint NOT NULL CHECK (hits <> 13), note text NOT NULL DEFAULT '');
INSERT INTO counters SELECT n, n FROM generate_series(1, 10) n;
CREATE TABLE labels (id int PRIMARY KEY, name text);
INSERT INTO labels VALUES (1, '');
";

const GROUPS: &str = r#"
[[group]]
name = "counter"
key = "counter:{id}"
load = "SELECT hits FROM counters WHERE id = $1"
as = "string"
write = "behind"
save = "INSERT INTO counters (id, hits) VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET hits = excluded.hits"
remove = "DELETE FROM counters WHERE id = $1"
invalidated_by = ["counters(id)"]

[[group]]
name = "row"
key = "row:{id}"
load = "SELECT hits, note FROM counters WHERE id = $1"
as = "hash"
write = "behind"
save = """
INSERT INTO counters (id, hits, note) VALUES ($1, coalesce(($2::jsonb ->> 'hits')::bigint, 0), coalesce($2::jsonb ->> 'note', ''))
ON CONFLICT (id) DO UPDATE SET hits = coalesce(($2::jsonb ->> 'hits')::bigint, counters.hits), note = coalesce($2::jsonb ->> 'note', counters.note)
"""
remove = "DELETE FROM counters WHERE id = $1"
invalidated_by = ["counters(id)"]

[[group]]
name = "labels"
key = "labels:{id}"
load = "SELECT name FROM labels WHERE id = $1"
as = "string"
invalidated_by = ["labels(id)"]
"#;

#[test]
fn many_writes_of_a_key_cause_few_statements() {
    let database = Database::start(SCHEMA);
    let server = start(&database, &[]);
    let mut client = server.connect();
    database.assert_writes_are_combined(&mut client, |client| {
        for count in 1..=1000 {
            assert_eq!(client.command("INCR counter:1"), Reply::Integer(1 + count));
        }
    });
    assert_eq!(database.sql("SELECT hits FROM counters WHERE id = 1"), "1001");
    // Writes of many keys are combined, too.
    database.assert_writes_are_combined(&mut client, |client| {
        for id in 100..600 {
            assert_eq!(client.command(&format!("SET counter:{id} {id}")), Reply::ok());
        }
    });
    assert_eq!(database.sql("SELECT count(*) FROM counters WHERE id >= 100 AND hits = id"), "500");
    // A written value stays in the cache, so the read needs no load. When another client of the
    // database changes the row, reads get the new value.
    await_feed(&database, &mut client, "all");
    database.reset_statistics();
    assert_eq!(client.command("GET counter:1"), Reply::bulk("1001"));
    assert_eq!(database.statement_count("FROM counters"), 0);
    database.sql("UPDATE counters SET hits = 5 WHERE id = 1");
    client.await_reply("GET counter:1", &Reply::bulk("5"));
}

/// A write can arrive just when the database has accepted an earlier write of the same key. The
/// later write must reach the database, too.
#[test]
fn writes_during_an_earlier_write_of_their_key_reach_the_database() {
    const CLIENTS: usize = 32;
    const KEYS: usize = 20;
    const ROUNDS: usize = 25;
    let database = Database::start(SCHEMA);
    let server = start(&database, &[]);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let server = &server;
            scope.spawn(move || {
                let mut connection = server.connect();
                for round in 1..=ROUNDS {
                    for key in 0..KEYS {
                        let request = format!("SET counter:{} {}", 1000 + client * KEYS + key, 1000 + round);
                        assert_eq!(connection.command(&request), Reply::ok());
                    }
                }
            });
        }
    });
    server.connect().await_figure("behind_pending_keys", 0);
    let last = format!("SELECT count(*) FROM counters WHERE id >= 1000 AND hits = {}", 1000 + ROUNDS);
    assert_eq!(database.sql(&last), (CLIENTS * KEYS).to_string());
}

/// Reads return pending writes, even after the cached entry was removed. The database receives the
/// writes when it is back.
#[test]
fn reads_see_pending_writes() {
    let mut database = Database::start(SCHEMA);
    let server = start(&database, &[]);
    let mut client = server.connect();
    assert_eq!(client.command("GET counter:3"), Reply::bulk("3"));
    assert_eq!(client.command("HGET row:4 note"), Reply::bulk(""));
    database.stop();
    for line in ["GET counter:1", "INCR counter:5"] {
        assert!(client.command(line).is_error("ORIGINDOWN"), "{line}");
    }
    assert_eq!(client.command("SET counter:2 200"), Reply::ok());
    assert_eq!(client.command("INCR counter:3"), Reply::Integer(4));
    assert_eq!(client.command("HSET row:4 note four"), Reply::Integer(0));
    assert_eq!(client.command("HINCRBY row:4 hits 10"), Reply::Integer(14));
    assert_eq!(client.command("SET counter:6 6 PX 1"), Reply::ok());
    for gone in ["PING", "FLUSHALL", "EXPIRE counter:2 -1", "FOREBAY.INVALIDATE counter:2 counter:3 row:4 counter:6"] {
        client.command(gone);
        assert_eq!(client.command("GET counter:2"), Reply::bulk("200"), "{gone}");
        assert_eq!(client.command("GET counter:3"), Reply::bulk("4"), "{gone}");
        assert_eq!(client.command("HMGET row:4 hits note").words_of_items(), ["14", "four"], "{gone}");
        assert_eq!(client.command("GET counter:6"), Reply::bulk("6"), "{gone}");
    }
    assert_eq!(client.command("INCR counter:2"), Reply::Integer(201), "the increment uses the pending value");
    assert_eq!(client.command("DEL counter:3"), Reply::Integer(1));
    client.command("FLUSHALL");
    assert_eq!(client.command("GET counter:3"), Reply::NilBulk);
    assert_eq!(client.command("DBSIZE"), Reply::Integer(0), "pending writes are not keys");
    assert!(eventually(TIMEOUT, || client.figure("forebay", "behind_retries") > 0), "the writes are not retried");
    database.start_again();
    database.await_sql("SELECT hits FROM counters WHERE id = 2", "201");
    database.await_sql("SELECT count(*) FROM counters WHERE id = 3", "0");
    database.await_sql("SELECT hits, note FROM counters WHERE id = 4", "14|four");
    client.await_figure("behind_pending_keys", 0);
}

/// A key is written, deleted and written again. These changes must reach the database in this
/// order.
#[test]
fn a_row_written_after_its_removal_keeps_no_old_fields() {
    let database = Database::start(SCHEMA);
    let server = start(&database, &[]);
    let mut client = server.connect();
    assert_eq!(client.command("HSET row:1 note old"), Reply::Integer(0));
    assert_eq!(client.command("DEL row:1"), Reply::Integer(1));
    assert_eq!(client.command("HSET row:1 hits 7"), Reply::Integer(1));
    assert_eq!(client.command("HGETALL row:1").words_of_items(), ["hits", "7"]);
    database.await_sql("SELECT hits, note FROM counters WHERE id = 1", "7|");
    client.await_reply("HGET row:1 note", &Reply::bulk(""));
}

#[test]
fn a_write_that_the_database_refuses_becomes_a_dead_letter() {
    let database = Database::start(SCHEMA);
    let mut server = start(&database, &[]);
    let mut client = server.connect();
    assert_eq!(client.command("SET counter:1 13"), Reply::ok());
    assert_eq!(client.command("SET counter:2 22"), Reply::ok());
    client.await_figure("behind_dead_letters", 1);
    database.await_sql("SELECT string_agg(hits::text, ' ' ORDER BY id) FROM counters WHERE id IN (1, 2)", "1 22");
    // Reads return the database's value again.
    assert_eq!(client.command("GET counter:1"), Reply::bulk("1"));
    let letters =
        std::fs::read_to_string(server.process().directory().join("data/dead-letters.jsonl")).expect("there is a file");
    assert_eq!(letters.lines().count(), 1, "{letters}");
    assert!(letters.contains(r#""key":"counter:1""#) && letters.contains(r#""value":"13""#), "{letters}");
    assert!(letters.contains("violates check constraint"), "{letters}");
}

#[test]
fn writes_beyond_write_behind_max_are_refused_and_pending_ones_survive() {
    let mut database = Database::start(SCHEMA);
    let server = start(&database, &["--write-behind-max", "20kb"]);
    let mut client = server.connect();
    database.stop();
    let mut taken = 0;
    let refused = loop {
        match client.command(&format!("SET counter:{id} {id}", id = 1000 + taken)) {
            reply if reply == Reply::ok() => taken += 1,
            reply => break reply,
        }
    };
    println!("{taken} writes are acknowledged, and then: {refused}");
    assert!(refused.is_error("ORIGINBEHIND") && taken > 50, "{refused}");
    assert_eq!(client.command("SET counter:1000 7"), Reply::ok(), "a pending write can be replaced");
    database.start_again();
    database.await_sql("SELECT count(*) FROM counters WHERE id >= 1000", &taken.to_string());
    let is_taken = || client.command("SET counter:5000 1") == Reply::ok();
    assert!(eventually(TIMEOUT, is_taken), "writes still fail after the outage");
    database.await_sql("SELECT hits FROM counters WHERE id = 1000", "7");
}

/// The group changes from `behind` to `through` while writes are pending. The database must still
/// receive all writes in order.
#[test]
fn pending_writes_reach_the_database_before_later_writes() {
    let mut database = Database::start(SCHEMA);
    let mut server = start(&database, &[]);
    let mut client = server.connect();
    database.stop();
    assert_eq!(client.command("SET counter:2 200"), Reply::ok());
    assert_eq!(client.command("SET counter:3 300"), Reply::ok());
    // The pause between retries grows. So these writes are probably still pending when the next
    // write arrives after the outage.
    assert!(eventually(TIMEOUT, || client.figure("forebay", "behind_retries") >= 6), "the writes are not retried");
    server.apply_groups(&GROUPS.replace("\"behind\"", "\"through\""));
    database.start_again();
    let is_written = || client.command("SET counter:2 201") == Reply::ok();
    assert!(eventually(TIMEOUT, is_written), "the write still fails after the outage");
    assert_eq!(client.command("INCR counter:3"), Reply::Integer(301), "the increment uses the pending value");
    client.await_figure("behind_pending_keys", 0);
    assert_eq!(database.sql("SELECT hits FROM counters WHERE id IN (2, 3) ORDER BY id"), "201\n301");
    client.await_reply("GET counter:2", &Reply::bulk("201"));
    // Later writes follow the new strategy.
    assert_eq!(client.command("SET counter:2 202"), Reply::ok());
    assert_eq!(database.sql("SELECT hits FROM counters WHERE id = 2"), "202");
}

/// The new groups have no `write`, so the pending writes cannot be executed. They go to the dead
/// letters, and reads return the database's values again.
#[test]
fn pending_writes_of_a_read_only_group_become_dead_letters() {
    let mut database = Database::start(SCHEMA);
    let mut server = start(&database, &[]);
    let mut client = server.connect();
    assert_eq!(client.command("HGET row:4 hits"), Reply::bulk("4"));
    database.stop();
    assert_eq!(client.command("SET counter:2 200"), Reply::ok());
    assert_eq!(client.command("DEL row:4"), Reply::Integer(1));
    server.apply_groups(&without_writes(GROUPS));
    database.start_again();
    client.await_figure("behind_dead_letters", 2);
    client.await_figure("behind_pending_keys", 0);
    client.await_reply("GET counter:2", &Reply::bulk("2"));
    client.await_reply("HGET row:4 hits", &Reply::bulk("4"));
    assert_eq!(database.sql("SELECT hits FROM counters WHERE id IN (2, 4) ORDER BY id"), "2\n4");
    let letters =
        std::fs::read_to_string(server.process().directory().join("data/dead-letters.jsonl")).expect("there is a file");
    let counter = letters.lines().find(|line| line.contains("counter:2")).expect("a letter");
    assert!(counter.contains(r#""group":"counter""#) && counter.contains(r#""value":"200""#), "{letters}");
    assert!(letters.lines().any(|line| line.contains("row:4") && line.contains(r#""removes":true"#)), "{letters}");
}

/// Removes `write`, `save` and `remove` from all groups.
fn without_writes(groups: &str) -> String {
    let mut is_statement = false;
    let kept = groups.lines().filter(|line| {
        let is_of_writes = is_statement || ["write", "save", "remove"].iter().any(|name| line.starts_with(name));
        is_statement ^= line.matches("\"\"\"").count() == 1;
        !is_of_writes
    });
    kept.collect::<Vec<_>>().join("\n")
}

fn start(database: &Database, args: &[&str]) -> Forebay {
    let server = Forebay::with_database(database, GROUPS, args);
    server.await_feed("wal");
    // At its start, the feed invalidates all keys that were loaded before.
    await_feed(database, &mut server.connect(), "begun");
    server
}

/// Waits until the feed has applied all commits so far: writes `word` into a row, and waits until a
/// read returns it. So each call needs another `word`.
fn await_feed(database: &Database, client: &mut Connection, word: &str) {
    database.sql(&format!("UPDATE labels SET name = '{word}' WHERE id = 1"));
    client.await_reply("GET labels:1", &Reply::bulk(word));
    database.await_confirmation();
}

/// The texts in an array reply.
trait Texts {
    fn words_of_items(&self) -> Vec<String>;
}

impl Texts for Reply {
    fn words_of_items(&self) -> Vec<String> {
        self.items().unwrap_or_else(|| panic!("no array: {self}")).iter().map(Reply::words).collect()
    }
}

mod waiting {
    use super::*;

    /// The group changes while its write is in flight. The written value must not stay cached, because
    /// the new `load` returns another one.
    #[test]
    fn a_write_that_ends_after_a_group_change_is_not_cached_under_the_old_definition() {
        let database = Database::start(SCHEMA);
        // The blocked write must not time out during the group change. But a longer timeout would slow
        // the test down: when a node has started, or has taken over slots, it waits for over twice this
        // timeout before it writes to the database.
        let mut server = start(&database, &["--origin-load-timeout", "8s"]);
        let mut client = server.connect();
        // A trigger holds the write up. After waiting for a lock, the node would repeat the write by
        // the new definition.
        database.sql(
            "CREATE TABLE released (); \
         CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
           WHILE NOT EXISTS (SELECT FROM released) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NEW; END $$; \
         CREATE TRIGGER hold BEFORE UPDATE ON counters FOR EACH ROW EXECUTE FUNCTION hold()",
        );
        assert_eq!(client.command("SET counter:5 55"), Reply::ok());
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        database.await_sql(waiting, "1");
        server.apply_groups(&GROUPS.replace("SELECT hits FROM", "SELECT -hits FROM"));
        // This reply shows that the node uses the new `load`.
        client.await_reply("GET counter:6", &Reply::bulk("-6"));
        database.sql("INSERT INTO released DEFAULT VALUES");
        client.await_figure("behind_pending_keys", 0);
        assert_eq!(database.sql("SELECT hits FROM counters WHERE id = 5"), "55");
        client.await_reply("GET counter:5", &Reply::bulk("-55"));
    }
}
