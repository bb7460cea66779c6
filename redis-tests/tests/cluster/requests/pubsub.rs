//! Messages, keyspace events and announcements of commits reach subscribers at any node or
//! frontend.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, ReplyError, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use forebay_redis_tests::{http, products, sizes};

use crate::postgres::feeds::sync::SYNC;

fn with_frontend(options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::start(options);
    cluster.add_frontend(&[0]);
    cluster
}

fn connect_to_all(cluster: &Cluster) -> Vec<Connection> {
    cluster.nodes.iter().chain(&cluster.frontends).map(NodeProcess::connect).collect()
}

fn subscribe_at_all(cluster: &Cluster, command: &str) -> Vec<Connection> {
    connect_to_all(cluster).into_iter().map(|client| client.subscribed(command)).collect()
}

fn assert_all_get(subscribers: &mut [Connection], message: &str) {
    for subscriber in subscribers {
        assert_eq!(subscriber.next_message(), message);
    }
}

#[test]
fn messages_and_keyspace_events_arrive_once_at_every_process() {
    let cluster = with_frontend(ClusterOptions::default());
    let mut clients = connect_to_all(&cluster);
    let kinds = [("SUBSCRIBE a", "PUBLISH a"), ("PSUBSCRIBE b*", "PUBLISH bb"), ("SSUBSCRIBE c", "SPUBLISH c")];
    for (subscribe, publish) in kinds {
        let mut subscribers = subscribe_at_all(&cluster, subscribe);
        for number in 0..40 {
            assert_eq!(clients[number % 4].command(&format!("{publish} {number}")), Reply::Integer(4));
        }
        for number in 0..40 {
            assert_all_get(&mut subscribers, &format!("{} {number}", publish.split_once(' ').unwrap().1));
        }
    }

    let _subscriber = cluster.nodes[1].connect().subscribed("SUBSCRIBE counted");
    for client in &mut clients {
        assert_eq!(client.command("PUBSUB NUMSUB counted").to_string(), r#"["counted", :1]"#);
    }
    let mut cluster_client = Connection::open(cluster.nodes[0].direct()).expect("a connection");
    assert_eq!(cluster_client.command("PUBSUB NUMSUB counted").to_string(), r#"["counted", :0]"#);

    assert_eq!(clients[3].command("CONFIG SET notify-keyspace-events E$x"), Reply::ok());
    let mut subscribers = subscribe_at_all(&cluster, "PSUBSCRIBE __keyevent*");
    for number in 0..8 {
        clients[number % 4].command(&format!("SET session:{number} 1 PX 20"));
        assert_all_get(&mut subscribers, &format!("__keyevent@0__:set session:{number}"));
        assert_all_get(&mut subscribers, &format!("__keyevent@0__:expired session:{number}"));
    }
}

/// Connects to a node, and waits until it counts this many subscribers of `news`.
fn publisher_with_audience(node: &NodeProcess, subscribers: usize) -> Connection {
    let (mut publisher, count) = (node.connect(), format!(r#"["news", :{subscribers}]"#));
    assert!(eventually(TIMEOUT, || publisher.command("PUBSUB NUMSUB news").to_string() == count));
    publisher
}

#[test]
fn subscriber_that_reads_an_announced_key_gets_the_new_value() {
    let database = Database::start(&products::table(10));
    let groups = products::invalidated_group("");
    let cluster = with_frontend(ClusterOptions::default().in_front_of(&database.url(), &groups));
    let mut clients = connect_to_all(&cluster);
    clients[0].await_reply(SYNC, &Reply::ok());
    let mut subscribers = subscribe_at_all(&cluster, "PSUBSCRIBE __forebay__:*:product");
    let mut browser = server_sent_events(&cluster.frontends[0], "/api/changes?group=product");
    assert_eq!(browser(), r#"event: reload data: "product""#);

    // Each key is not cached at its first change.
    for turn in 0..40 {
        let id = 1 + turn % 10;
        database.sql(&format!("UPDATE products SET name = '{turn}' WHERE id = {id}"));
        assert_all_get(&mut subscribers, &format!("__forebay__:changed:product product:{id}"));
        assert_eq!(clients[turn % 4].command(&format!("GET product:{id}")), Reply::bulk(&turn.to_string()));
        assert_eq!(browser(), format!(r#"event: changed data: "product:{id}""#));
    }
    database.sql("TRUNCATE products");
    assert_all_get(&mut subscribers, "__forebay__:reload:product product");
    assert!(clients[1].command("GET product:1").is_nil());
    assert_eq!(browser(), r#"event: reload data: "product""#);

    let status = |path| http::status(socket(cluster.nodes[0].host(), PORTS.http), path);
    assert_eq!([status("/api/changes"), status("/api/changes?group=none")], [Some(400), Some(404)]);
}

/// Returns a function that waits for the next event.
fn server_sent_events(node: &NodeProcess, path: &str) -> impl FnMut() -> String + use<> {
    let mut stream = TcpStream::connect(socket(node.host(), PORTS.http)).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("the request is sent");
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    // Heartbeats would go on for ever.
    move || lines.by_ref().take(20).skip_while(|line| !line.starts_with("event:")).take(2).collect::<Vec<_>>().join(" ")
}

mod faults {
    use super::*;

    /// A message is confirmed when its PUBLISH has a reply.
    #[test]
    fn killed_node_loses_only_unconfirmed_messages() {
        const PIPELINE: usize = 100;
        let mut cluster = with_frontend(ClusterOptions::default());
        let staying = [&cluster.nodes[0], &cluster.frontends[0]];
        let mut subscribers = staying.map(|process| process.connect().subscribed("SUBSCRIBE news"));
        let mut publisher = publisher_with_audience(&cluster.nodes[1], 2);
        for round in 0..sizes::rounds() {
            let pipeline = |numbers: std::ops::Range<usize>| {
                numbers.flat_map(|number| encode(&["PUBLISH", "news", &number.to_string()])).collect::<Vec<_>>()
            };
            publisher.send(&pipeline(0..PIPELINE)).expect("the node is up");
            assert!((0..PIPELINE).all(|_| publisher.next_reply() == Reply::Integer(2)));
            publisher.send(&pipeline(PIPELINE..2 * PIPELINE)).expect("the node is up");
            cluster.nodes[1].kill();
            let confirmed = PIPELINE + std::iter::from_fn(|| publisher.read_raw().ok()).count();
            cluster.nodes[1].restart();
            cluster.await_settled();
            publisher = publisher_with_audience(&cluster.nodes[1], 2);
            assert_eq!(publisher.command("PUBLISH news end"), Reply::Integer(2));
            for subscriber in &mut subscribers {
                let messages =
                    std::iter::repeat_with(|| subscriber.next_message()).take_while(|text| text != "news end");
                let arrived =
                    messages.zip(0..).inspect(|(text, number)| assert_eq!(*text, format!("news {number}"))).count();
                assert!(arrived >= confirmed, "{arrived} of {confirmed} confirmed messages have arrived");
                println!("kill {round}: {} messages sent, {confirmed} confirmed, {arrived} arrived", 2 * PIPELINE);
            }
        }
    }
}

fn join_drain_and_restart(cluster: &mut Cluster, joining: usize) {
    cluster.nodes[joining].start();
    cluster.await_settled_with(4);
    cluster.nodes[1].terminate();
    assert!(cluster.nodes[1].await_end().success());
    cluster.nodes[1].start();
    cluster.await_settled_with(4);
    let id = cluster.nodes[joining].connect().command("CLUSTER MYID").words();
    cluster.command(0, &["drain", &id]).expect("the node is drained");
    cluster.nodes[joining].terminate();
    assert!(cluster.nodes[joining].await_end().success());
    cluster.nodes[joining].wipe();
    cluster.await_settled_with(3);
}

/// Publishes numbers whenever the node accepts them, and returns their count. A request without a
/// reply has not run, because no node is killed.
fn publish_and_check(
    address: SocketAddr,
    channel: usize,
    mut subscribers: Vec<Connection>,
    stop: &AtomicBool,
) -> usize {
    let (mut connection, mut next) = (None, 0);
    while !stop.load(Relaxed) {
        thread::sleep(Duration::from_millis(50));
        connection = connection.or_else(|| Connection::open(address).ok());
        let first = next;
        while let Some(open) = connection.as_mut().filter(|_| next < first + 3) {
            match open.call(&["PUBLISH", &channel.to_string(), &next.to_string()]).map(|raw| Reply::parse(&raw)) {
                Ok(Reply::Integer(_)) => next += 1,
                Ok(reply) if !reply.is_error("CLUSTERDOWN") => panic!("{address}: {reply}"),
                _ => connection = None,
            }
        }
        for number in first..next {
            assert_all_get(&mut subscribers, &format!("{channel} {number}"));
        }
    }
    assert!(next > 0, "{address} has accepted no message");
    next
}

mod alone {
    use super::*;

    #[test]
    fn frontend_that_hangs_catches_up_or_disconnects_its_subscribers() {
        let cluster = with_frontend(ClusterOptions::default());
        let (frontend, mut publisher) = (&cluster.frontends[0], cluster.nodes[0].connect());
        let mut subscriber = frontend.connect().subscribed("SUBSCRIBE news");
        let mut publish_during_pause = |message: &str| {
            frontend.pause();
            for _ in 0..70 {
                assert!(publisher.call(&["PUBLISH", "news", message]).expect("a reply").starts_with(b":"));
            }
            frontend.resume();
        };
        publish_during_pause("small");
        assert!((0..70).all(|_| subscriber.next_message() == "news small"));

        publish_during_pause(&"x".repeat(1 << 20));
        frontend.await_words(&["subscribers are disconnected"]);
        let end = std::iter::repeat_with(|| subscriber.read_raw()).find_map(Result::err);
        assert!(matches!(end, Some(ReplyError::Closed)), "{end:?}");
        let mut subscriber = frontend.connect().subscribed("SUBSCRIBE news");
        publisher.command("PUBLISH news again");
        assert_eq!(subscriber.next_message(), "news again");
    }

    #[test]
    fn every_message_arrives_once_and_in_order_while_nodes_join_drain_and_restart() {
        let mut cluster = with_frontend(ClusterOptions::default());
        let (publishers, staying) = (sizes::clients(), [cluster.nodes[0].address(), cluster.frontends[0].address()]);
        let joining = cluster.prepare_node();
        let addresses: Vec<_> = cluster.nodes.iter().chain(&cluster.frontends).map(NodeProcess::address).collect();
        let stop = AtomicBool::new(false);
        let messages: usize = thread::scope(|scope| {
            let start = |number: usize| {
                let subscribe = |turn: usize| {
                    Connection::open(staying[turn % 2])
                        .expect("a connection")
                        .subscribed(&format!("SUBSCRIBE {number}"))
                };
                let (subscribers, address, stop) =
                    ((0..10).map(subscribe).collect(), addresses[number % addresses.len()], &stop);
                scope.spawn(move || publish_and_check(address, number, subscribers, stop))
            };
            let stopping = StopOnDrop::new(&stop);
            let (threads, began) = ((0..publishers).map(start).collect::<Vec<_>>(), Instant::now());
            while began.elapsed() < sizes::check_time(1) {
                join_drain_and_restart(&mut cluster, joining);
            }
            drop(stopping);
            threads.into_iter().map(|thread| thread.join().expect("no message is lost")).sum()
        });
        println!(
            "{publishers} publishers, {} subscribers: {messages} messages, each once and in order",
            10 * publishers
        );
    }

    #[test]
    fn node_that_was_declared_down_repeats_no_message() {
        let cluster = Cluster::start(ClusterOptions::default());
        let mut subscriber = cluster.nodes[0].connect().subscribed("SUBSCRIBE news");
        cluster.nodes[1].pause();
        // This is confirmed only when the paused node is declared down.
        let _other = cluster.nodes[0].connect().subscribed("SUBSCRIBE other");
        cluster.nodes[1].resume();
        cluster.await_settled();
        let mut publisher = publisher_with_audience(&cluster.nodes[1], 1);
        for number in 0..20 {
            assert_eq!(publisher.command(&format!("PUBLISH news {number}")), Reply::Integer(1));
            assert_eq!(subscriber.next_message(), format!("news {number}"));
        }
    }
}
