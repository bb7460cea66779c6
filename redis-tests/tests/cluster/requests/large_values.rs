//! Clients write and read values of one byte to hundreds of megabytes, through the owner of the key
//! and through other nodes. No node is declared down, nothing is lost, and small requests go on.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::load::probe::{Probe, ProbeRequests};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The clients that write and read large values. Each has its own keys.
const CLIENTS: u64 = 2;

/// The keys of a client.
const KEYS: usize = 3;

/// The last value of a key. It consists of `length` equal bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Value {
    byte: u8,
    length: usize,
}

#[test]
fn large_values_are_not_lost_and_disturb_no_node() {
    let cluster = Cluster::start(ClusterOptions::with("--copies 2"));
    println!("seed {}, values up to {} MiB", sizes::seed(), sizes::largest_value());
    let mut small = cluster.nodes[0].connect();
    let names: Vec<String> = (0..cluster.nodes.len()).map(|node| small_key_of(&cluster, node)).collect();
    names.iter().for_each(|name| assert_eq!(small.command(&format!("SET {name} 1")), Reply::ok()));
    let probes: Vec<Probe> = cluster
        .nodes
        .iter()
        .zip(&names)
        .map(|(node, name)| Probe::start(node.address(), ProbeRequests::single(&["GET", name], b"$1\r\n1\r\n".len())))
        .collect();
    let is_over = AtomicBool::new(false);
    let written: usize = thread::scope(|scope| {
        let over = StopOnDrop::new(&is_over);
        let run = |client| work(&cluster, client, &is_over);
        let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || run(client))).collect();
        let end = Instant::now() + sizes::check_time(10);
        while Instant::now() < end && clients.iter().all(|client| !client.is_finished()) {
            thread::sleep(Duration::from_millis(50));
        }
        drop(over);
        clients.into_iter().map(|client| client.join().expect("no value is lost or changed")).sum()
    });
    println!("{written} values were written and read back");
    for (node, probe) in cluster.nodes.iter().zip(probes) {
        println!("{node}: GET of a small key of its own: {}", probe.end());
        assert!(!node.output().contains("declared down"), "{}", node.output_tail());
    }
}

/// A small key that the node owns.
fn small_key_of(cluster: &Cluster, node: usize) -> String {
    let names: Vec<String> = (0..1_000).map(|number| format!("small:{number}")).collect();
    names[cluster.owned_of(node, &names)[0]].clone()
}

/// Writes values of random sizes, and reads them back through other nodes. Returns the number of
/// values.
fn work(cluster: &Cluster, client: u64, is_over: &AtomicBool) -> usize {
    let mut random = StdRng::seed_from_u64(sizes::seed() + client);
    let mut connections: Vec<Connection> = cluster
        .nodes
        .iter()
        .map(|node| Connection::open_within(node.address(), TIMEOUT).expect("the node accepts connections"))
        .collect();
    let mut last = [Value::default(); KEYS];
    let largest = (sizes::largest_value() << 20) as f64;
    let mut written = 0;
    while !is_over.load(Relaxed) {
        let key = random.random_range(0..KEYS);
        // Each order of magnitude is equally likely.
        let length = largest.powf(random.random_range(0.0..1.0)) as usize;
        let value = Value { byte: random.random_range(b'a'..=b'z'), length };
        let name = format!("large:{client}:{key}");
        let node = random.random_range(0..connections.len());
        let raw = connections[node].call(&[&b"SET"[..], name.as_bytes(), &vec![value.byte; value.length]]);
        assert_eq!(Reply::parse(&raw.unwrap_or_else(|error| panic!("SET {name}, {value:?}: {error}"))), Reply::ok());
        last[key] = value;
        written += 1;
        let (node, key) = (random.random_range(0..connections.len()), random.random_range(0..KEYS));
        assert_holds(&mut connections[node], &format!("large:{client}:{key}"), last[key]);
    }
    for (key, value) in last.into_iter().enumerate() {
        connections.iter_mut().for_each(|connection| assert_holds(connection, &format!("large:{client}:{key}"), value));
    }
    written
}

fn assert_holds(connection: &mut Connection, name: &str, value: Value) {
    let raw = connection.call(&["GET", name]).unwrap_or_else(|error| panic!("GET {name}, {value:?}: {error}"));
    if value.length == 0 {
        return assert_eq!(Reply::parse(&raw), Reply::NilBulk, "{name}");
    }
    let head = format!("${}\r\n", value.length).into_bytes();
    let found = raw.strip_prefix(&head[..]).and_then(|rest| rest.strip_suffix(b"\r\n"));
    let is_right =
        found.is_some_and(|found| found.len() == value.length && found.iter().all(|byte| *byte == value.byte));
    assert!(is_right, "{name} is not {value:?}: {}", String::from_utf8_lossy(&raw[..raw.len().min(80)]));
}
