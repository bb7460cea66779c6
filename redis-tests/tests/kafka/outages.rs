//! The `kafka` feed while topics, partitions or brokers are not available.

use forebay_redis_tests::kafka::Kafka;
use forebay_redis_tests::process::eventually;

use crate::kafka::messages::{Shop, TIMEOUT, TOPIC, await_fault};

#[test]
fn a_missing_topic_stops_no_other_topic_and_is_read_from_its_beginning() {
    let mut kafka = Kafka::start(1);
    kafka.produce(TOPIC, "poison");
    let brokers = kafka.addresses().to_owned();
    let mut shop =
        Shop::following(kafka, &["--feed-brokers", &brokers, "--feed-topic", TOPIC, "--feed-topic", "later"]);
    let mut client = shop.server.connect();
    await_fault(&mut client, "there is no topic `later`");
    shop.fill(&mut client);
    shop.change(1, "new", TOPIC, 0);
    shop.await_name(&mut client, 1, "new 1");

    // The node is paused, so that the messages are there before it notices the topic.
    shop.server.process().pause();
    shop.change(2, "first", "later", 0);
    shop.change(3, "first", "later", 3);
    shop.server.process().resume();
    shop.await_name(&mut client, 2, "first 2");
    shop.await_name(&mut client, 3, "first 3");
    assert_eq!(client.info("forebay", "feed_kafka_fault").as_deref(), Some(""));
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "only the start of the feed counts as a gap");
}

#[test]
fn a_partition_without_a_leader_stops_no_other_partition_and_loses_no_message() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.kafka.set_leader(TOPIC, 1, -1);
    await_fault(&mut client, "partition 1 of `changes` has no leader");
    shop.change(1, "new", TOPIC, 0);
    shop.await_name(&mut client, 1, "new 1");
    assert_eq!(client.info("forebay", "feed_kafka").as_deref(), Some("retrying"));

    shop.server.process().pause();
    shop.kafka.set_leader(TOPIC, 1, 1);
    shop.change(2, "late", TOPIC, 1);
    shop.server.process().resume();
    shop.await_name(&mut client, 2, "late 2");
    shop.server.await_feed("kafka");
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "only the start of the feed counts as a gap");
}

#[test]
fn the_feed_uses_the_other_brokers_when_the_configured_one_is_down() {
    let mut kafka = Kafka::start(2);
    kafka.produce(TOPIC, "poison");
    (0..4).for_each(|partition| kafka.set_leader(TOPIC, partition, 1));
    let first = kafka.addresses().split(',').next().expect("an address").to_owned();
    let mut shop = Shop::following(kafka, &["--feed-brokers", &first, "--feed-topic", TOPIC]);
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.kafka.set_up(1, false);
    (0..4).for_each(|partition| shop.kafka.set_leader(TOPIC, partition, 2));
    shop.change(1, "new", TOPIC, 0);
    shop.await_name(&mut client, 1, "new 1");
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "only the start of the feed counts as a gap");
}

#[test]
fn the_lag_grows_while_no_broker_answers() {
    let mut shop = Shop::open();
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.kafka.set_up(1, false);
    for field in ["feed_lag_ms", "feed_kafka_lag_messages"] {
        for _ in 0..2 {
            let before = client.figure("forebay", field);
            let grows = || {
                shop.rename("unheard", "id = 1");
                client.figure("forebay", field) > before
            };
            assert!(eventually(TIMEOUT, grows), "{field} stays at {before}");
        }
    }
    shop.kafka.set_up(1, true);
    shop.server.await_feed("kafka");
    client.await_figure("feed_lag_ms", 0);
    client.await_figure("feed_kafka_lag_messages", 0);
}
