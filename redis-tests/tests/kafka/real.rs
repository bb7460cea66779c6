//! The `kafka` feed with real brokers. `FOREBAY_KAFKA_RELEASE` selects their release.

use std::fs;
use std::path::Path;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::kafka::Kafka;
use forebay_redis_tests::kafka::real::{Listener, RealBrokers};
use forebay_redis_tests::process::{eventually, free_ports, loopback};
use forebay_redis_tests::programs::{installed, run_script, script_path};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::Forebay;

use crate::kafka::messages::{Shop, TIMEOUT, TOPIC, await_fault, check, groups, schema};

/// The user `ann` has a password and tokens. Only the client without a login has all rights.
const SASL: &str = r#"
sasl.enabled.mechanisms=PLAIN,OAUTHBEARER
listener.name.sasl_plaintext.plain.sasl.jaas.config=\
    org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="secret";
listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=\
    org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";
listener.name.sasl_plaintext.oauthbearer.connections.max.reauth.ms=3600000
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"#;

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn messages_invalidate_their_keys_with_each_compression_and_after_a_restart() {
    let mut brokers = RealBrokers::start(1, &[], "");
    let mut kafka = brokers.client();
    let topics = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];
    topics.iter().for_each(|kind| create(&mut kafka, kind, "[[1], [1]]", &format!(r#""compression.type": "{kind}""#)));
    let address = brokers.address(1);
    let args: Vec<&str> =
        topics.iter().flat_map(|topic| ["--feed-topic", topic]).chain(["--feed-brokers", &address]).collect();
    let mut shop = Shop::following(kafka, &args);
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.rename("unreported", "id = 100");
    for (id, topic) in (1..).zip(topics) {
        shop.change(id, topic, topic, 1);
        shop.await_name(&mut client, id, &format!("{topic} {id}"));
    }
    let (is_right, said) = check(&shop.database, &args);
    assert!(is_right && !said.contains("cannot be read"), "{said}");

    brokers.kill(1);
    brokers.start_broker(1);
    shop.change(6, "restarted", "zstd", 1);
    shop.await_name(&mut client, 6, "restarted 6");
    assert_eq!(client.command("GET product:100"), Reply::bulk("product 100"));
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "only the start of the feed counts as a gap");
}

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn a_missing_topic_stops_no_other_topic_and_is_read_from_its_beginning() {
    let brokers = RealBrokers::start(1, &[], "auto.create.topics.enable=true");
    let mut kafka = brokers.client();
    create(&mut kafka, TOPIC, "[[1]]", "");
    let args = ["--feed-brokers", &brokers.address(1), "--feed-topic", TOPIC, "--feed-topic", "later"];
    let mut shop = Shop::following(kafka, &args);
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.change(1, "new", TOPIC, 0);
    shop.await_name(&mut client, 1, "new 1");
    await_fault(&mut client, "there is no topic `later`");

    shop.server.process().pause();
    create(&mut shop.kafka, "later", "[[1], [1]]", "");
    shop.change(2, "first", "later", 1);
    shop.server.process().resume();
    shop.await_name(&mut client, 2, "first 2");
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "only the start of the feed counts as a gap");
}

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn the_other_partitions_are_read_when_the_configured_broker_dies() {
    let mut brokers = RealBrokers::start(2, &[], "");
    let mut kafka = brokers.client();
    create(&mut kafka, TOPIC, "[[2, 1]]", "");
    create(&mut kafka, "single", "[[2]]", "");
    let args = ["--feed-brokers", &brokers.address(2), "--feed-topic", TOPIC, "--feed-topic", "single"];
    let mut shop = Shop::following(kafka, &args);
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.change(1, "before", TOPIC, 0);
    shop.await_name(&mut client, 1, "before 1");

    brokers.kill(2);
    await_leader(&mut shop.kafka, 1, "[1]");
    shop.change(2, "after", TOPIC, 0);
    shop.await_name(&mut client, 2, "after 2");
    await_fault(&mut client, "partition 0 of `single` has no leader");

    brokers.start_broker(2);
    shop.change(3, "returned", "single", 0);
    shop.await_name(&mut client, 3, "returned 3");
    assert_eq!(client.figure("forebay", "feed_kafka_gaps"), 1, "a clean election is no gap");
}

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn offsets_that_are_written_again_after_an_unclean_election_are_a_gap() {
    let mut brokers = RealBrokers::start(3, &[], "unclean.leader.election.enable=true");
    let mut kafka = brokers.client();
    create(&mut kafka, TOPIC, "[[2, 3]]", "");
    let mut shop = Shop::following(kafka, &["--feed-brokers", &brokers.address(1), "--feed-topic", TOPIC]);
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    brokers.kill(3);
    await_leader(&mut shop.kafka, 2, "[2]");
    shop.change(1, "lost", TOPIC, 0);
    shop.await_name(&mut client, 1, "lost 1");

    // Broker 3 lacks the message at offset 0. It becomes the leader, and gets another message at
    // this offset before the node looks again.
    shop.server.process().pause();
    brokers.kill(2);
    brokers.start_broker(3);
    await_leader(&mut shop.kafka, 3, "[3]");
    shop.change(2, "rewritten", TOPIC, 0);
    shop.change(3, "later", TOPIC, 0);
    shop.server.process().resume();
    shop.await_name(&mut client, 2, "rewritten 2");
    let log = shop.server.process().output();
    assert!(log.contains("as after an unclean leader election"), "{log}");
}

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn a_missing_login_or_right_is_reported_with_its_remedy() {
    let (brokers, address) = with_sasl();
    let (database, mut kafka) = (Database::start(&schema()), brokers.client());
    create(&mut kafka, TOPIC, "[[1]]", "");
    let login = |password, mechanism| vec!["--feed-user", "ann", "--feed-password", password, "--feed-sasl", mechanism];
    let is_refused = |address: &str, more: &[&str], problem: &str, hint: &str| {
        let (is_right, said) = check(&database, &[&["--feed-brokers", address, "--feed-topic", TOPIC], more].concat());
        assert!(!is_right && said.contains(problem) && said.contains(hint), "{more:?}: {said}");
    };
    let right = login("secret", "plain");
    is_refused(&address, &[], "it expects a login by", "give --feed-user");
    is_refused(&address, &login("wrong", "plain"), "the authentication of \"ann\" failed", "FOREBAY_FEED_PASSWORD");
    is_refused(
        &address,
        &login("secret", "scram-sha-256"),
        "not support authentication by SCRAM-SHA-256",
        "--feed-sasl",
    );
    is_refused(&brokers.address(1), &right, "has no SASL", "leave the user or the token out");
    is_refused(&address, &right, "the topic `changes`: this user may not read", "--operation Read");
    allow(&mut kafka, "DESCRIBE");

    let args = [&["--feed-brokers", &address, "--feed-topic", TOPIC], &right[..]].concat();
    let server = Forebay::with_database(&database, &groups(), &args);
    let mut client = server.connect();
    await_fault(&mut client, "partition 0 of `changes`: this user may not read");
    is_refused(&address, &right, "partition 0 of `changes`: this user may not read", "--operation Read");
    let mut shop = Shop { kafka, database, server };
    client.command("GET product:1");
    shop.change(1, "unread", TOPIC, 0);
    allow(&mut shop.kafka, "READ");
    shop.server.await_feed("kafka");
    shop.await_name(&mut client, 1, "unread 1");
}

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn a_token_is_read_again_before_its_session_ends() {
    let (brokers, address) = with_sasl();
    let mut kafka = brokers.client();
    create(&mut kafka, TOPIC, "[[1]]", "");
    allow(&mut kafka, "READ");
    let directory = tempfile::tempdir().expect("a directory");
    let (runs, file) = (text_of(&directory.path().join("runs")), text_of(&directory.path().join("token")));
    let (python, script) = (text_of(&installed("python/bin/python")), text_of(&script_path("kafka_token.py")));
    let command = format!("echo >> '{runs}'; '{python}' '{script}' ann 10");
    let args = ["--feed-brokers", &address, "--feed-topic", TOPIC];
    let mut shop = Shop::following(kafka, &[&args[..], &["--feed-token-command", &command]].concat());
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    let interruptions = client.figure("forebay", "feed_kafka_interruptions");
    // The feed has two connections. After four more runs, their first tokens have expired.
    let count_runs = || fs::read(&runs).expect("the command has run").len();
    let before = count_runs();
    assert!(eventually(TIMEOUT, || count_runs() >= before + 4), "the command does not run again");
    shop.change(1, "new", TOPIC, 0);
    shop.await_name(&mut client, 1, "new 1");
    assert_eq!(client.figure("forebay", "feed_kafka_interruptions"), interruptions);

    for (seconds, is_valid) in [("600", true), ("-600", false)] {
        let token = run_script("python/bin/python", "kafka_token.py", &["ann".to_owned(), seconds.to_owned()]);
        fs::write(&file, token).expect("the token is written");
        let (is_right, said) = check(&shop.database, &[&args[..], &["--feed-token-file", &file]].concat());
        assert_eq!((is_right, said.contains("it refuses the token")), (is_valid, !is_valid), "{said}");
    }
}

#[test]
#[ignore = "needs Java: run it by make test-databases"]
fn a_client_certificate_is_shown_and_missing_tls_settings_are_named() {
    let (authority, [port]) = (Authority::generate(), free_ports());
    let ca = text_of(&authority.file());
    let [chain, key] = authority.sign(&["127.0.0.1"]).map(|file| fs::read_to_string(file).expect("PEM"));
    let [chain, key] = [chain, key].map(|pem| pem.replace('\n', "\\n"));
    let properties = format!(
        "ssl.client.auth=required\nssl.keystore.type=PEM\nssl.keystore.certificate.chain={chain}\nssl.keystore.key={key}\n\
         ssl.truststore.type=PEM\nssl.truststore.location={ca}\n"
    );
    let brokers = RealBrokers::start(1, &[Listener { protocol: "SSL", port }], &properties);
    let mut kafka = brokers.client();
    create(&mut kafka, TOPIC, "[[1]]", "");
    let (address, [chain, key]) = (loopback(port).to_string(), authority.sign(&["forebay"]).map(|file| text_of(&file)));
    let own = ["--feed-tls", &ca, "--feed-tls-cert", &chain, "--feed-tls-key", &key];
    let mut shop = Shop::following(kafka, &[&["--feed-brokers", &address, "--feed-topic", TOPIC], &own[..]].concat());
    let mut client = shop.server.connect();
    shop.fill(&mut client);
    shop.change(1, "new", TOPIC, 0);
    shop.await_name(&mut client, 1, "new 1");

    for (address, tls, hint) in [
        (&address, "off", "give --feed-tls on"),
        (&address, "on", "give --feed-tls FILE"),
        (&address, &ca, "give --feed-tls-cert and --feed-tls-key"),
        (&brokers.address(1), "on", "give --feed-tls off"),
    ] {
        let (is_right, said) =
            check(&shop.database, &["--feed-brokers", address, "--feed-topic", TOPIC, "--feed-tls", tls]);
        assert!(!is_right && said.contains(hint), "--feed-tls {tls}: {said}");
    }
}

/// Starts a broker. Also returns the address of its listener with SASL.
fn with_sasl() -> (RealBrokers, String) {
    let [port] = free_ports();
    (RealBrokers::start(1, &[Listener { protocol: "SASL_PLAINTEXT", port }], SASL), loopback(port).to_string())
}

fn create(kafka: &mut Kafka, topic: &str, replicas: &str, config: &str) {
    kafka.request(&format!(r#"{{"create": "{topic}", "replicas": {replicas}, "config": {{{config}}}}}"#));
}

fn allow(kafka: &mut Kafka, operation: &str) {
    kafka.request(&format!(r#"{{"allow": "{operation}", "user": "ann", "topic": "{TOPIC}"}}"#));
}

fn await_leader(kafka: &mut Kafka, leader: i32, in_sync: &str) {
    kafka.request(&format!(r#"{{"await_leader": {leader}, "in_sync": {in_sync}, "topic": "{TOPIC}"}}"#));
}

fn text_of(path: &Path) -> String {
    path.display().to_string()
}
