//! The `kafka` feed with messages that do not show their rows completely, or have other formats.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::kafka::Kafka;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use crate::kafka::messages::{Shop, TOPIC, check, groups, schema};

const PARTITIONED: &str = "
CREATE TABLE products (id int PRIMARY KEY, name text NOT NULL) PARTITION BY RANGE (id);
CREATE TABLE products_low PARTITION OF products FOR VALUES FROM (0) TO (100);
INSERT INTO products VALUES (1, 'old');
CREATE TABLE prices (id int PRIMARY KEY, product_id int, price int);
ALTER TABLE prices REPLICA IDENTITY FULL;
";

/// The messages are as Debezium writes them for the default identity. They arrive after the table
/// has got another identity.
#[test]
fn old_rows_from_before_replica_identity_full_leave_no_stale_key() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.database.sql("DELETE FROM prices WHERE id = 1");
    let mut old_xids = [(); 3].map(|()| shop.database.sql("SELECT pg_current_xact_id()")).into_iter();
    shop.database.sql("ALTER TABLE prices REPLICA IDENTITY FULL");
    // New groups make the feed look up the tables at once.
    shop.server.apply_groups(&groups().replace("SELECT name", "SELECT  name"));
    client.await_figure("feed_kafka_gaps", 2);
    client.await_reply("GET price:1", &Reply::NilBulk);

    for (id, change, rows) in [
        (2, "DELETE FROM prices", r#""op": "d", "before": {"id": 2, "product_id": 0, "price": 0}"#),
        (3, "DELETE FROM prices", r#""op": "d", "before": {"id": 3, "product_id": null, "price": null}"#),
        (
            4,
            "UPDATE prices SET product_id = 200",
            r#""op": "u", "before": null, "after": {"id": 4, "product_id": 200}"#,
        ),
    ] {
        shop.fill(&mut client);
        let xid = old_xids.next().expect("an id for each message");
        shop.database.sql(&format!("{change} WHERE id = {id}"));
        shop.kafka.produce(TOPIC, &format!(r#"{{{rows}, "source": {{"table": "prices", "txId": {xid}}}}}"#));
        client.await_reply(&format!("GET price:{id}"), &Reply::NilBulk);
    }
}

#[test]
fn a_tombstone_invalidates_every_key_unless_it_follows_a_delete() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.rename("new", "TRUE");
    shop.kafka.produce_with(TOPIC, r#"{"table": "products", "op": "delete", "before": {"id": 1}}"#, r#""key": "1""#);
    shop.kafka.produce_tombstone(TOPIC, "1");
    shop.kafka.produce(TOPIC, r#"{"table": "public.products", "op": "update", "after": {"id": 2}}"#);
    shop.await_name(&mut client, 2, "new 2");
    assert_eq!(client.figure("forebay", "feed_kafka_untold_keys"), 0);
    assert_eq!(client.command("GET product:3"), Reply::bulk("product 3"));

    shop.kafka.produce_tombstone(TOPIC, "3");
    shop.await_name(&mut client, 3, "new 3");
    assert_eq!(client.figure("forebay", "feed_kafka_untold_keys"), 1);
}

#[test]
fn check_names_foreign_formats_and_columns_that_old_rows_lack() {
    let (database, mut kafka) = (Database::start(&schema()), Kafka::start(1));
    let formats = [
        ("avro", "\0\0\0\0a", "schema registry", "value.converter="),
        ("flat", r#"{"id": 7, "name": "x"}"#, "without an envelope", "ExtractNewRecordState"),
        ("events", r#"{"specversion": "1.0", "source": "/shop", "data": {}}"#, "CloudEvent", "value.converter="),
    ];
    formats.iter().for_each(|(topic, text, ..)| kafka.produce(topic, text));
    kafka.produce(TOPIC, r#"{"table": "products", "op": "truncate"}"#);
    let mut args = vec!["--feed-brokers", kafka.addresses(), "--feed-topic", TOPIC];
    args.extend(formats.iter().flat_map(|(topic, ..)| ["--feed-topic", topic]));
    let (is_right, said) = check(&database, &args);
    assert!(is_right && !said.contains("`changes`"), "{said}");
    for (topic, _, cause, hint) in formats {
        let mut lines = said.lines().skip_while(|line| !line.contains(&format!("`{topic}`")));
        assert!(
            [cause, hint].iter().all(|text| lines.next().is_some_and(|line| line.contains(text))),
            "{topic}: {said}"
        );
    }
    assert!(said.contains("without the column `product_id`"), "{said}");
    assert!(said.contains("ALTER TABLE public.prices REPLICA IDENTITY FULL;"), "{said}");
}

#[test]
fn changes_of_a_partition_count_for_its_table_and_check_recommends_the_root() {
    let (database, mut kafka) = (Database::start(PARTITIONED), Kafka::start(1));
    kafka.produce(TOPIC, r#"{"table": "products", "op": "truncate"}"#);
    let brokers = kafka.addresses().to_owned();
    let args = ["--feed-brokers", &brokers, "--feed-topic", TOPIC];
    database.sql("CREATE PUBLICATION dbz_publication FOR ALL TABLES");
    let remedy = "ALTER PUBLICATION dbz_publication SET (publish_via_partition_root = true)";
    let (_, said) = check(&database, &args);
    assert!(said.contains(remedy), "{said}");
    database.sql(remedy);
    let (is_right, said) = check(&database, &args);
    assert!(is_right && !said.contains("partitioned") && !said.contains("REPLICA IDENTITY"), "{said}");

    let server = Forebay::with_database(&database, &groups(), &args);
    server.await_feed("kafka");
    let mut client = server.connect();
    for name in ["new", "newer"] {
        client.command("GET product:1");
        database.sql(&format!("UPDATE products SET name = '{name}'"));
        kafka.produce(
            TOPIC,
            r#"{"op": "u", "after": {"id": 1}, "source": {"schema": "public", "table": "products_low"}}"#,
        );
        client.await_reply("GET product:1", &Reply::bulk(name));
    }
    client.await_figure("feed_kafka_transactions", 2);
}

#[test]
fn a_locked_partition_does_not_stall_the_lookup_of_tables() {
    let (database, mut kafka) =
        (Database::start_with(PARTITIONED, &[("max_prepared_transactions", "1")]), Kafka::start(1));
    kafka.produce(TOPIC, r#"{"table": "products", "op": "truncate"}"#);
    let server =
        Forebay::with_database(&database, &groups(), &["--feed-brokers", kafka.addresses(), "--feed-topic", TOPIC]);
    server.await_feed("kafka");
    let mut client = server.connect();
    database.sql("BEGIN; LOCK TABLE products_low; PREPARE TRANSACTION 'migration'");
    // A new replica identity makes the feed look up its tables, and report a gap afterwards.
    database.sql("ALTER TABLE prices REPLICA IDENTITY DEFAULT");
    client.await_figure("feed_kafka_gaps", 2);
    kafka.produce(TOPIC, r#"{"table": "prices", "op": "truncate"}"#);
    client.await_figure("feed_kafka_transactions", 1);
}
