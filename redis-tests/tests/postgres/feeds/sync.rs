//! A client reads its own commit: after `FOREBAY.SYNC`, and in groups with `reads = "current"`.

use forebay_redis_tests::checker::faults::signal;
use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::load::herd::Herd;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;
use forebay_redis_tests::sizes;

pub(crate) const SCHEMA: &str = "
CREATE TABLE items (id int PRIMARY KEY, name text);
CREATE TABLE others (id int PRIMARY KEY, name text);
INSERT INTO items VALUES (1, 'first'), (2, 'first');
INSERT INTO others VALUES (1, 'first');
CREATE VIEW names AS SELECT id, name FROM items;
";

/// A busy machine must not make a call fail.
pub(crate) const SYNC: &str = "FOREBAY.SYNC 60000";

const FEEDS: [&str; 2] = ["wal", "notify"];

/// `item:{id}` and `current:{id}` have the same values.
pub(crate) fn groups(feed: &str) -> String {
    let group = |name: &str, more: &str| {
        format!(
            "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT name FROM names WHERE id = $1'\n\
             as = 'string'\nabsent_ttl = '1h'\ninvalidated_by = ['items(id)']\nfeed = '{feed}'\n{more}\n"
        )
    };
    group("item", "") + &group("current", "reads = 'current'")
}

struct Shop {
    server: Forebay,
    client: Connection,
    psql: Psql,
    database: Database,
}

impl Shop {
    fn start(groups: &str, args: &[&str]) -> Shop {
        let database = Database::start(SCHEMA);
        let server = Forebay::with_database(&database, groups, args);
        let mut client = server.connect();
        assert_eq!(client.command(SYNC), Reply::ok());
        Shop { server, client, psql: Psql::open(&database.url()), database }
    }

    fn commit(&mut self, sql: &str) {
        assert_eq!(self.psql.run(&format!("{sql};\n\\echo :ERROR\n")), Some(vec!["false".to_owned()]), "{sql}");
    }

    fn get_after_sync(&mut self, key: &str) -> Reply {
        assert_eq!(self.client.command(SYNC), Reply::ok());
        self.client.command(&format!("GET {key}"))
    }

    fn syncs(&mut self, feed: &str) -> u64 {
        self.client.figure("forebay", &format!("feed_{feed}_syncs"))
    }
}

/// A stopped process of Postgres, which continues when this is dropped.
struct Stopped(String);

impl Stopped {
    /// Stops the backend that sends the changes to the feed.
    fn sender(database: &Database) -> Stopped {
        let process = database.sql(
            "SELECT pid FROM pg_stat_activity WHERE application_name ~ '^forebay feed' AND query !~ '^LISTEN' \
             ORDER BY backend_type = 'walsender' DESC LIMIT 1",
        );
        signal(&process, "STOP");
        Stopped(process)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        signal(&self.0, "CONT");
    }
}

#[test]
fn reads_see_each_kind_of_commit() {
    for feed in FEEDS {
        let mut shop = Shop::start(&groups(feed), &[]);
        for round in 0..24 {
            shop.commit(if round < 12 { "SET synchronous_commit = on" } else { "SET synchronous_commit = off" });
            let (sql, value) = match round % 4 {
                0 => (format!("INSERT INTO items VALUES (3, '{round}')"), Reply::bulk(&round.to_string())),
                1 => (format!("UPDATE items SET name = '{round}' WHERE id = 3"), Reply::bulk(&round.to_string())),
                2 => (
                    "ALTER TABLE items ADD other int; ALTER TABLE items DROP other".into(),
                    Reply::bulk(&(round - 1).to_string()),
                ),
                _ => (["DELETE FROM items WHERE id = 3", "TRUNCATE items"][round / 4 % 2].into(), Reply::NilBulk),
            };
            shop.commit(&sql);
            // Either kind of wait would also serve the other read, so they take turns to be first.
            if round % 3 == 0 {
                assert_eq!(shop.client.command("GET current:3"), value, "{feed}: {sql}");
            }
            assert_eq!(shop.get_after_sync("item:3"), value, "{feed}: {sql}");
            assert_eq!(shop.client.command("GET current:3"), value, "{feed}: {sql}");
        }
        shop.commit("INSERT INTO items VALUES (3, 'last')");
        let get =
            |query: &str| http::request(loopback(shop.server.ports().http), "GET", query, "").expect("a response");
        assert_eq!(get("/api?key=item:3&sync=1").body, "last");
        assert_eq!(get("/api?key=item:3&sync=yes").status, 400);

        shop.commit("CREATE OR REPLACE VIEW names AS SELECT id, upper(name) AS name FROM items");
        assert_eq!(shop.get_after_sync("item:3"), Reply::bulk("LAST"), "{feed}");
    }
}

#[test]
fn while_the_feed_hangs_sync_fails_and_current_reads_go_to_the_primary() {
    for feed in FEEDS {
        let mut shop = Shop::start(&groups(feed), &[]);
        let first = Reply::Array(vec![Reply::bulk("first"); 2]);
        assert_eq!(shop.client.command("MGET item:1 current:1"), first);
        let stopped = Stopped::sender(&shop.database);
        shop.commit("UPDATE items SET name = 'second'");
        let late = shop.client.command("FOREBAY.SYNC 100");
        assert!(late.is_error("ORIGINDOWN") && late.words().contains("within 100ms"), "{feed}: {late}");
        assert_eq!(shop.client.command("GET item:1"), Reply::bulk("first"), "{feed}");
        let transaction = ["MULTI", "GET current:1", "EXEC"].map(|line| shop.client.command(line));
        assert_eq!(transaction[2], Reply::Array(vec![Reply::bulk("second")]), "{feed}");
        drop(stopped);
        assert_eq!(shop.get_after_sync("item:1"), Reply::bulk("second"), "{feed}");
    }
}

#[test]
fn sync_says_why_it_cannot_wait() {
    let other = "[[group]]\nname = 'other'\nkey = 'other:{id}'\nload = 'SELECT name FROM others WHERE id = $1'\nas = 'string'\n";
    let followed = format!("{}{other}invalidated_by = ['others(id)']\nreads = 'current'", groups("wal"));
    let mut shop = Shop::start(&followed, &["--feed-replica-identity", "keep"]);
    let assert_fails = |shop: &mut Shop, line: &str, code: &str, words: &str| {
        let reply = shop.client.command(line);
        assert!(reply.is_error(code) && reply.words().contains(words), "{line}: {reply}");
    };
    assert_fails(&mut shop, "FOREBAY.SYNC -1", "ERR", "timeout is negative");
    assert_fails(&mut shop, "FOREBAY.SYNC soon", "ERR", "not an integer");
    assert_fails(&mut shop, "FOREBAY.SYNC 1 2", "ERR", "syntax");
    assert_eq!(shop.client.command("MULTI"), Reply::ok());
    assert_fails(&mut shop, SYNC, "ERR", "inside a transaction");
    assert_eq!(shop.client.command("DISCARD"), Reply::ok());

    shop.commit("ALTER TABLE others DROP CONSTRAINT others_pkey");
    // A group that keeps written values cannot be suspended.
    shop.server
        .apply_groups(&format!("{followed}\nwrite = 'through'\nsave = 'UPDATE others SET name = $2 WHERE id = $1'"));
    assert_fails(&mut shop, SYNC, "ORIGINERR", "group \"other\": `public.others` has no key");
    assert_eq!(shop.client.command("GET other:1"), Reply::bulk("first"));
    shop.commit("UPDATE others SET name = 'second'");
    assert_eq!(shop.client.command("GET other:1"), Reply::bulk("second"));

    shop.server.apply_groups(other);
    assert_fails(&mut shop, SYNC, "ERR", "no group has invalidated_by");

    shop.server.apply_groups(&groups("wal"));
    assert_eq!(shop.get_after_sync("current:1"), Reply::bulk("first"));
    shop.database.stop();
    assert_fails(&mut shop, SYNC, "ORIGINDOWN", "the change feed wal is down");
    assert_fails(&mut shop, "GET current:1", "ORIGINDOWN", "");
}

#[test]
fn concurrent_calls_and_pipelines_share_their_waits() {
    for feed in FEEDS {
        let mut shop = Shop::start(&groups(feed), &["--origin-load-timeout", "60s"]);
        let (mut herd, before) = (Herd::gather(shop.server.address(), sizes::herd()), shop.syncs(feed));
        let stopped = Stopped::sender(&shop.database);
        shop.commit("UPDATE items SET name = 'second'");
        herd.send(&encode(&["FOREBAY.SYNC", "0"]));
        // Calls that the node has not read yet are not concurrent.
        let mut waiting = || shop.client.command("CLIENT LIST").to_string().matches("cmd=forebay.sync").count();
        assert!(eventually(TIMEOUT, || waiting() >= sizes::herd()), "{feed}: the calls do not arrive");
        drop(stopped);
        assert!(herd.read().iter().all(|reply| *reply == Reply::ok()), "{feed}");
        let syncs = shop.syncs(feed) - before;
        println!("{feed}: {} calls have caused {syncs} barriers", sizes::herd());
        assert!(syncs <= sizes::herd() as u64 / 10, "{feed}: {syncs} barriers");

        let before = shop.syncs(feed);
        let reads: Vec<Vec<String>> = (0..50).map(|id| vec!["GET".to_owned(), format!("current:{id}")]).collect();
        assert_eq!(shop.client.pipeline(&reads).expect("the node replies")[1], Reply::bulk("second"));
        assert_eq!(shop.syncs(feed) - before, 1, "{feed}");
        assert_eq!(
            shop.client.command("MGET item:1 unknown:1"),
            Reply::Array(vec![Reply::bulk("second"), Reply::NilBulk])
        );
        assert_eq!(shop.syncs(feed) - before, 1, "{feed}: other groups do not wait");
    }
}

/// The transactions have changed their rows before the table was published.
#[test]
fn sync_covers_a_transaction_from_before_the_feed_while_another_one_is_open() {
    let plain = "[[group]]\nname = 'other'\nkey = 'other:{id}'\nload = 'SELECT name FROM others WHERE id = $1'\nas = 'string'\n";
    let mut shop = Shop::start(&groups("wal"), &[]);
    let mut lasting = Psql::open(&shop.database.url());
    lasting.run("BEGIN; INSERT INTO others VALUES (2, 'open')").expect("the database answers");
    shop.commit("BEGIN; UPDATE others SET name = 'second'");
    shop.server.apply_groups(&format!("{}{plain}invalidated_by = ['others(id)']", groups("wal")));
    assert_eq!(shop.get_after_sync("other:1"), Reply::bulk("first"));
    shop.commit("COMMIT");
    assert_eq!(shop.get_after_sync("other:1"), Reply::bulk("second"));
}

#[test]
fn after_an_invalidation_a_lagging_replica_does_not_bring_the_old_value_back() {
    let primary = Database::start(SCHEMA);
    let standby = primary.standby();
    let groups =
        "[[group]]\nname = 'item'\nkey = 'item:{id}'\nload = 'SELECT name FROM items WHERE id = $1'\nas = 'string'";
    let server = Forebay::with_database(&primary, groups, &["--origin-replica", &standby.url()]);
    let mut client = server.connect();
    standby.sql("SELECT pg_wal_replay_pause()");
    standby.await_sql("SELECT pg_get_wal_replay_pause_state()", "paused");
    primary.sql("UPDATE items SET name = 'second'");
    assert_eq!(client.command("GET item:1"), Reply::bulk("first"), "the replica answers");
    assert_eq!(client.command("FOREBAY.INVALIDATE item:1"), Reply::Integer(1));
    for _ in 0..2 {
        assert_eq!(client.command("GET item:1"), Reply::bulk("second"));
        assert_eq!(client.command("DEL item:1"), Reply::Integer(1));
    }
    assert_eq!(client.command("GET item:2"), Reply::bulk("first"), "other slots still use the replica");
}
