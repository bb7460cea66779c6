//! The `kafka` feed: a message invalidates the keys that it names. If a message is unreadable, or
//! if messages may be missing, all keys are invalidated that could be stale.

use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::kafka::Kafka;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, forebay_command};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const TOPIC: &str = "changes";

const OTHER_TABLES: &str = "
CREATE TABLE prices (id int PRIMARY KEY, product_id int, price int);
INSERT INTO prices SELECT n, n, n * 10 FROM generate_series(1, 100) n;
";

pub(crate) fn schema() -> String {
    products::table(100) + OTHER_TABLES
}

const OTHER_GROUPS: &str = r#"
[[group]]
name = "price"
key = "price:{product}"
load = "SELECT price::text FROM prices WHERE product_id = $1"
as = "string"
invalidated_by = ["prices(product_id)"]
feed = "kafka"
"#;

pub(crate) fn groups() -> String {
    products::invalidated_group("feed = 'kafka'") + OTHER_GROUPS
}

/// A broker, a database and a node that follows the topic.
pub(crate) struct Shop {
    pub(crate) kafka: Kafka,
    pub(crate) database: Database,
    pub(crate) server: Forebay,
}

#[test]
fn a_message_invalidates_its_keys_and_no_others() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    // The database changes without a message, so the cached values stay.
    shop.rename("new", "TRUE");
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"));

    shop.kafka.produce(
        TOPIC,
        r#"{"table": "products", "schema": "public", "op": "update", "after": {"id": 1, "name": "x"}}"#,
    );
    shop.await_name(&mut client, 1, "new 1");
    shop.kafka.produce(TOPIC, r#"{"table": "products", "op": "delete", "before": {"id": "2"}}"#);
    shop.await_name(&mut client, 2, "new 2");
    let moved = r#"{"table": "products", "op": "update", "before": {"id": 3}, "after": {"id": 4}}"#;
    shop.kafka.produce_with(TOPIC, moved, r#""partition": 3, "compression": "gzip""#);
    shop.await_name(&mut client, 3, "new 3");
    shop.await_name(&mut client, 4, "new 4");
    for (id, compression) in [(5, "lz4"), (6, "snappy"), (7, "zstd")] {
        let text = format!(
            r#"{{"before": null, "after": {{"id": {id}}}, "op": "u", "source": {{"schema": "public", "table": "products"}}}}"#
        );
        let wrapped = format!(r#"{{"schema": {{"type": "struct"}}, "payload": {text}}}"#);
        // Short messages are not compressed, so this one is padded.
        let padded = format!("{}{}", wrapped, " ".repeat(2000));
        shop.kafka.produce_with(TOPIC, &padded, &format!(r#""compression": "{compression}""#));
        shop.await_name(&mut client, id, &format!("new {id}"));
    }
    // A timestamp that is out of range.
    let late = r#"{"table": "products", "op": "update", "after": {"id": 100}, "ts_ms": 9223372036854775807}"#;
    shop.kafka.produce(TOPIC, late);
    shop.await_name(&mut client, 100, "new 100");
    // Three messages with a transaction id. The first has Forebay's own format, so its id belongs
    // to this database. The others have Debezium's format, so their ids may belong to another
    // database. This database has not assigned the third id yet.
    let xid = shop.database.sql("SELECT pg_current_xact_id()");
    let xid: u64 = xid.trim().parse().expect("a number");
    shop.kafka
        .produce(TOPIC, &format!(r#"{{"table": "products", "op": "update", "after": {{"id": 8}}, "txid": {xid}}}"#));
    shop.await_name(&mut client, 8, "new 8");
    let of = |id: u64, xid: u64| {
        format!(
            r#"{{"after": {{"id": {id}}}, "op": "c", "source": {{"schema": "public", "table": "products", "txId": {xid}}}}}"#
        )
    };
    shop.kafka.produce(TOPIC, &of(9, xid));
    shop.await_name(&mut client, 9, "new 9");
    shop.kafka.produce(TOPIC, &of(10, xid + 1_000_000));
    shop.await_name(&mut client, 10, "new 10");

    for id in 11..=99 {
        assert_eq!(client.command(&format!("GET product:{id}")), Reply::bulk(&format!("product {id}")));
    }
    shop.kafka.produce(TOPIC, r#"{"table": "products", "op": "truncate"}"#);
    for id in 11..=100 {
        shop.await_name(&mut client, id, &format!("new {id}"));
    }
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "only the start of the feed counts as a gap");
}

#[test]
fn unreadable_messages_are_counted_and_invalidate_the_groups() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    for (text, counter) in [
        (r#"{"table": "orders", "op": "insert", "after": {"id": 1}}"#, "unmapped"),
        (r#"{"table": "prices", "op": "insert", "after": {"product_id": null}}"#, "null_keys"),
    ] {
        shop.kafka.produce(TOPIC, text);
        client.await_figure(&format!("feed_kafka_{counter}"), 1);
    }
    shop.rename("quiet", "TRUE");
    assert_eq!(client.command("GET product:1"), Reply::bulk("product 1"), "these messages concern no key");

    // A message that names the table without the key invalidates this table's group and no other.
    shop.database.sql("UPDATE prices SET price = 1");
    shop.kafka.produce(TOPIC, r#"{"table": "products", "op": "update", "after": {"name": "x"}}"#);
    for id in 1..=100 {
        shop.await_name(&mut client, id, &format!("quiet {id}"));
    }
    assert_eq!(client.command("GET price:7"), Reply::bulk("70"));
    let keyless = client.figure("forebay", "feed_kafka_untold_keys");
    assert!(keyless > 0, "{keyless}");
    for (round, text) in ["no JSON", "[1, 2]", "{\"table\": 7}", "{}", "{"].into_iter().enumerate() {
        let name = format!("round {round}");
        shop.rename(&name, "TRUE");
        shop.kafka.produce(TOPIC, text);
        shop.await_name(&mut client, 50, &format!("{name} 50"));
    }
    assert_eq!(client.figure("forebay", "feed_kafka_unreadable"), 5);
    client.await_reply("GET price:7", &Reply::bulk("1"));
    shop.rename("last", "id = 3");
    shop.kafka.produce(TOPIC, r#"{"table": "products", "op": "update", "after": {"id": 3}}"#);
    shop.await_name(&mut client, 3, "last 3");
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1);
}

/// The broker keeps only the latest five megabytes of a partition. More than that arrives while the
/// node is paused.
#[test]
fn messages_removed_by_the_broker_before_they_were_read_leave_no_stale_key() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.rename("unheard", "TRUE");
    shop.server.process().pause();
    shop.kafka.produce(TOPIC, r#"{"table": "products", "op": "update", "after": {"id": 1}}"#);
    let noise = r#"{"table": "orders", "op": "insert", "after": {"id": 1, "note": "PAD"}}"#;
    shop.kafka.produce_with(TOPIC, noise, r#""times": 90, "padding": 100000"#);
    shop.server.process().resume();
    for id in 1..=100 {
        shop.await_name(&mut client, id, &format!("unheard {id}"));
    }
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 2);
    shop.rename("again", "id = 5");
    shop.kafka.produce(TOPIC, r#"{"table": "products", "op": "update", "after": {"id": 5}}"#);
    shop.await_name(&mut client, 5, "again 5");
}

#[test]
fn wrong_kafka_settings_are_reported_by_check_and_at_run_time() {
    let database = Database::start(&schema());
    let mut kafka = Kafka::start(1);
    kafka.produce("there", "{}");
    let address = kafka.addresses().to_owned();
    for (args, problem, hint) in [
        (&[][..], "feed-brokers: no broker is given", "give --feed-brokers HOST:PORT"),
        (&["--feed-brokers", "127.0.0.1:1"], "the broker 127.0.0.1:1: Connection refused", "advertised.listeners"),
        (
            &["--feed-brokers", &address, "--feed-topic", "nowhere"],
            "there is no topic `nowhere`",
            "--create --topic nowhere",
        ),
        (&["--feed-brokers", "localhost"], "`localhost` is not a broker", "write HOST:PORT"),
        (&["--feed-brokers", &address, "--feed-topic", "a b"], "`a b` cannot be the name of a topic", "at most 249"),
        (&["--feed-user", "ann"], "it has no password", "FOREBAY_FEED_PASSWORD"),
        (&["--feed-sasl", "gssapi"], "`gssapi` is not a SASL mechanism", "scram-sha-256"),
        (&["--feed-tls", "/nowhere.pem"], "`/nowhere.pem` cannot be read", "write off, on"),
    ] {
        let (is_right, said) = check(&database, args);
        assert!(!is_right && said.contains(problem) && said.contains(hint), "{args:?}: {said}");
    }
    let (is_right, said) = check(&database, &["--feed-brokers", &address, "--feed-topic", "there"]);
    assert!(is_right, "{said}");

    let server = Forebay::with_database(&database, &groups(), &["--feed-brokers", &address, "--feed-topic", "later"]);
    await_fault(&mut server.connect(), "there is no topic `later`");
    kafka.produce("later", "{}");
    server.await_feed("kafka");
}

impl Shop {
    pub(crate) fn open() -> Shop {
        let mut kafka = Kafka::start(1);
        // This message is older than the feed's start, so it must not be read. It would invalidate
        // every key.
        kafka.produce(TOPIC, "poison");
        let brokers = kafka.addresses().to_owned();
        Shop::following(kafka, &["--feed-brokers", &brokers, "--feed-topic", TOPIC])
    }

    /// Starts a database, and a node with these arguments. Waits until the node follows the feed.
    pub(crate) fn following(kafka: Kafka, args: &[&str]) -> Shop {
        let database = Database::start(&schema());
        // Values must not expire during an outage, so that only the feed can remove them.
        let server = Forebay::with_database(&database, &groups(), &[args, &["--feed-down-ttl", "1h"]].concat());
        server.await_feed("kafka");
        Shop { kafka, database, server }
    }

    /// Renames a product, and produces a message about it.
    pub(crate) fn change(&mut self, id: u64, name: &str, topic: &str, partition: i32) {
        self.rename(name, &format!("id = {id}"));
        let text = format!(r#"{{"table": "products", "op": "update", "after": {{"id": {id}}}}}"#);
        self.kafka.produce_with(topic, &text, &format!(r#""partition": {partition}"#));
    }

    /// Loads all keys until they stay cached. The start of the feed invalidates them. If
    /// transactions are open at that time, the keys are invalidated again when these transactions
    /// have ended.
    pub(crate) fn fill(&mut self, client: &mut Connection) {
        let all = || {
            self.database.reset_statistics();
            for id in 1..=100 {
                client.command(&format!("GET product:{id}"));
                client.command(&format!("GET price:{id}"));
            }
            self.database.statement_count("FROM products") + self.database.statement_count("FROM prices") == 0
        };
        assert!(eventually(TIMEOUT, all), "the keys do not stay cached");
    }

    pub(crate) fn rename(&self, name: &str, which: &str) {
        self.database.sql(&format!("UPDATE products SET name = '{name} ' || id WHERE {which}"));
    }

    pub(crate) fn await_name(&self, client: &mut Connection, id: u64, name: &str) {
        client.await_reply(&format!("GET product:{id}"), &Reply::bulk(name));
    }
}

/// Waits until the feed's first fault contains this text.
pub(crate) fn await_fault(client: &mut Connection, text: &str) {
    let mut last = None;
    let is_reported = || {
        last = client.info("forebay", "feed_kafka_fault");
        last.as_ref().is_some_and(|fault| fault.contains(text))
    };
    assert!(eventually(TIMEOUT, is_reported), "{last:?} lacks {text}");
}

/// Runs `forebay check`. Returns whether it has succeeded, and its faults and warnings.
pub(crate) fn check(database: &Database, args: &[&str]) -> (bool, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("groups.toml");
    std::fs::write(&file, groups()).expect("a file");
    let mut command = forebay_command();
    command.args(["check", "--origin", &database.url(), "--groups"]).arg(&file).args(args);
    let output = command.output().expect("forebay runs");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}
