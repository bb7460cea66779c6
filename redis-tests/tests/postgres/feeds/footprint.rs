//! The objects that a node creates in the database for its change feeds: replication slots,
//! publications, triggers and functions. They never make a write of the application fail, and the
//! last node that uses them removes them when it shuts down.

use std::time::Duration;

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

const TIMEOUT: Duration = Duration::from_secs(60);

const SCHEMA: &str = "
CREATE TABLE products (id int PRIMARY KEY, code int, name text, views int DEFAULT 0);
INSERT INTO products SELECT n, n, 'product ' || n FROM generate_series(1, 100) n;
CREATE TABLE notes (id int PRIMARY KEY, text text);
INSERT INTO notes VALUES (1, 'first');
";

/// Counts replication slots, publications, functions, and the triggers for inserts and for TRUNCATE.
const OBJECTS: &str = "
SELECT (SELECT count(*) FROM pg_replication_slots), (SELECT count(*) FROM pg_publication),
    (SELECT count(*) FROM pg_proc WHERE proname LIKE 'forebay%'),
    (SELECT count(*) FROM pg_trigger WHERE tgname ~ '^forebay.*_(row|insert|truncate)$')";

/// Two groups, because two kinds of feeds create objects: `wal`, the default, and `notify`.
const OTHER_GROUPS: &str = r#"
[[group]]
name = "note"
key = "note:{id}"
load = "SELECT text FROM notes WHERE id = $1"
as = "string"
invalidated_by = ["notes(id)"]
feed = "notify"
"#;

fn groups() -> String {
    products::invalidated_group("") + OTHER_GROUPS
}

/// A groups file with the group `product`, which has the given `invalidated_by` and `feed`.
fn product_group(invalidated_by: &str, feed: &str) -> String {
    products::group(&format!("invalidated_by = ['{invalidated_by}']\nfeed = '{feed}'"))
}

fn await_feeds(node: &NodeProcess) {
    let mut client = node.connect();
    let follows =
        || ["feed_wal", "feed_notify"].iter().all(|feed| client.info("forebay", feed).as_deref() == Some("following"));
    assert!(eventually(TIMEOUT, follows), "{node} does not follow its feeds:\n{}", node.output_tail());
}

/// Changes a row of each table, and waits until the node serves the new values.
fn assert_changes_arrive(node: &NodeProcess, database: &Database, text: &str) {
    let mut client = node.connect();
    client.command("MGET product:1 note:1");
    database.sql(&format!("UPDATE products SET name = '{text}' WHERE id = 1; UPDATE notes SET text = '{text}'"));
    client.await_reply("GET product:1", &Reply::bulk(text));
    client.await_reply("GET note:1", &Reply::bulk(text));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn a_clean_shutdown_of_the_only_node_removes_its_objects() {
    let database = Database::start(SCHEMA);
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() }.in_front_of(&database.url(), &groups());
    let mut cluster = Cluster::prepare(options);
    let node = &mut cluster.nodes[0];
    for round in ["one", "two"] {
        node.restart();
        await_feeds(node);
        assert_eq!(database.sql(OBJECTS), "1|1|1|2");
        assert_changes_arrive(node, &database, round);
        node.terminate();
        assert!(node.await_end().success());
        assert_eq!(database.sql(OBJECTS), "0|0|0|0", "{}", node.output_tail());
    }
    assert!(!node.output().contains("missed"), "the node reports missed changes:\n{}", node.output());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn the_next_start_takes_over_the_objects_of_a_killed_node() {
    let database = Database::start(SCHEMA);
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() }.in_front_of(&database.url(), &groups());
    let mut cluster = Cluster::prepare(options);
    let node = &mut cluster.nodes[0];
    node.restart();
    await_feeds(node);
    for loses_its_data in [false, true] {
        node.kill();
        assert_eq!(database.sql(OBJECTS), "1|1|1|2");
        if loses_its_data {
            node.wipe();
        }
        node.restart();
        await_feeds(node);
        assert_changes_arrive(node, &database, &format!("after {loses_its_data}"));
        database.await_sql(OBJECTS, "1|1|1|2");
    }
    node.terminate();
    assert!(node.await_end().success());
    assert_eq!(database.sql(OBJECTS), "0|0|0|0", "{}", node.output_tail());
}

#[test]
fn feed_remove_takes_away_the_objects_of_a_killed_node() {
    let database = Database::start(SCHEMA);
    let feed = |action: &str, url: &str| {
        let output = forebay_command().args(["feed", action, "--origin", url]).output().expect("forebay runs");
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
    };
    let server = Forebay::with_database(&database, &groups(), &[]);
    ["wal", "notify"].into_iter().for_each(|feed| server.await_feed(feed));
    database.sql("SELECT pg_create_logical_replication_slot('other_0000beef', 'pgoutput')");
    let (is_done, said) = feed("remove", &database.url());
    assert!(!is_done && said.contains("stop all nodes first"), "{said}");
    drop(server);
    assert_eq!(database.sql(OBJECTS), "2|1|1|2");
    let (is_done, said) = feed("list", &database.url());
    assert!(is_done && said.contains("in use: replication slot forebay_") && said.contains("bytes"), "{said}");

    database.sql("CREATE ROLE weak LOGIN");
    let (is_done, said) = feed("remove", &database.url().replace("postgres@", "weak@"));
    assert!(
        !is_done && said.contains("DROP PUBLICATION forebay; DROP FUNCTION forebay_triggers.forebay_notes_"),
        "{said}"
    );
    let (is_done, said) = feed("remove", &database.url());
    assert!(is_done && said.contains("of another feed: replication slot other_0000beef"), "{said}");
    assert_eq!(database.sql(OBJECTS), "1|0|0|0");
}

#[test]
fn a_slot_that_cannot_be_dropped_is_reported() {
    let database = Database::start(SCHEMA);
    database.sql("SELECT pg_create_logical_replication_slot('forebay_0000beef', 'pgoutput')");
    database.sql("CREATE ROLE weak LOGIN; GRANT SELECT ON products TO weak");
    let without_feed =
        "[[group]]\nname = 'p'\nkey = 'p:{id}'\nload = 'SELECT name FROM products WHERE id = $1'\nas = 'string'";
    let options = ForebayOptions::in_front_of(&database.url().replace("postgres@", "weak@"), without_feed);
    let server = Forebay::start(options).expect("the node starts");
    let mut client = server.connect();
    assert!(eventually(TIMEOUT, || client
        .info("forebay", "feed_wal_retained_bytes")
        .is_some_and(|bytes| bytes != "0")));
}

#[test]
fn objects_stay_while_another_node_uses_them() {
    let database = Database::start(SCHEMA);
    let groups = product_group("products(id)", "notify");
    let [mut first, mut second] =
        [Forebay::with_database(&database, &groups, &[]), Forebay::with_database(&database, &groups, &[])];
    first.await_feed("notify");
    second.await_feed("notify");
    first.process().terminate();
    assert!(first.process().ends());
    assert_eq!(database.sql(OBJECTS), "0|0|1|2");
    let mut client = second.connect();
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    database.sql("UPDATE products SET name = 'new' WHERE id = 1");
    client.await_reply("GET product:1", &Reply::bulk("new"));
    second.process().terminate();
    assert!(second.process().ends());
    assert_eq!(database.sql(OBJECTS), "0|0|0|0");
}

#[test]
fn a_write_succeeds_after_a_followed_column_was_renamed() {
    let database = Database::start(SCHEMA);
    let server = Forebay::with_database(&database, &product_group("products(code)", "notify"), &[]);
    server.await_feed("notify");
    let mut client = server.connect();
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
    // In one transaction, so that the node cannot replace the trigger first.
    database.sql("BEGIN; ALTER TABLE products RENAME code TO number; UPDATE products SET name = 'new'; COMMIT");
    client.await_reply("GET product:1", &Reply::bulk("new"));
    database.sql("UPDATE products SET name = 'newer'");
}

#[test]
fn a_change_of_an_unlisted_column_invalidates_nothing() {
    for feed in ["wal", "notify"] {
        let database = Database::start(SCHEMA);
        database.sql("ALTER TABLE products REPLICA IDENTITY FULL");
        let server = Forebay::with_database(&database, &product_group("products(id; name)", feed), &[]);
        server.await_feed(feed);
        let mut client = server.connect();
        client.await_reply("FOREBAY.SYNC", &Reply::ok());
        let is_cached = || {
            database.reset_statistics();
            client.command("GET product:1");
            database.statement_count("FROM products") == 0
        };
        assert!(eventually(TIMEOUT, is_cached), "the key does not stay cached");
        database.reset_statistics();
        database.sql("UPDATE products SET views = views + 1 WHERE id = 1");
        // Changes arrive in the order of their commits. So the change of `views` has arrived when
        // the next one is seen.
        client.command("GET product:2");
        database.sql("UPDATE products SET name = 'new' WHERE id = 2");
        client.await_reply("GET product:2", &Reply::bulk("new"));
        let loads = database.statement_count("FROM products");
        assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));
        assert_eq!(
            database.statement_count("FROM products"),
            loads,
            "{feed}: the change of `views` has invalidated the key"
        );
        database.sql("UPDATE products SET name = 'new' WHERE id = 1");
        client.await_reply("GET product:1", &Reply::bulk("new"));
    }
}
