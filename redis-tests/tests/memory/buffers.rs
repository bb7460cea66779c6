//! Large values pass through each kind of connection, and the connections stay open. After
//! FLUSHALL, no buffer keeps the size of such a value.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

/// The size of a value, in bytes.
const LARGE: usize = 12_000_000;

/// The bytes by which `used_memory` of a process may grow: less than one value. A node has about
/// 24 buffers for its streams to other processes, and each may keep room for two pieces of 128 KiB.
const ALLOWED: i64 = 8_000_000;

#[test]
fn open_connections_do_not_keep_the_memory_of_large_values() {
    // The number of streams between nodes depends on the number of threads.
    let mut cluster = Cluster::start(ClusterOptions::with("--threads 1"));
    let frontend = cluster.prepare_frontend(&[0]);
    cluster.frontends[frontend].add_args(&["--threads", "1"]);
    cluster.frontends[frontend].restart();
    let processes: Vec<&NodeProcess> = cluster.nodes.iter().chain(&cluster.frontends).collect();
    let mut clients: Vec<Connection> = processes.iter().map(|process| process.connect()).collect();
    let before = used_memory(&mut clients);

    let (keys, value) = (a_key_of_each_node(&cluster), vec![b'x'; LARGE]);
    for client in &mut clients {
        keys.iter().for_each(|key| write_and_read(client, key, &value));
    }
    let _open: Vec<_> = processes
        .iter()
        .map(|process| {
            let blocked = send_behind_a_large_request(process, &keys[0], &value, b"BLPOP nothing 0\r\n");
            let stalled = send_behind_a_large_request(process, &keys[1], &value, &encode(&[&value[..5000]])[..3000]);
            (blocked, stalled, write_and_read_by_http(process, &keys[2], &value))
        })
        .collect();
    assert_eq!(clients[0].command("FLUSHALL"), Reply::ok());

    let mut growth = Vec::new();
    let has_returned = eventually(TIMEOUT, || {
        growth = used_memory(&mut clients).iter().zip(&before).map(|(now, before)| now - before).collect();
        growth.iter().all(|bytes| *bytes <= ALLOWED)
    });
    println!("used_memory of the nodes and the frontend has grown by {growth:?} bytes");
    assert!(has_returned, "buffers keep memory: {growth:?}");
}

#[test]
fn a_node_holds_and_shows_few_forwarded_replies_of_clients_that_do_not_read() {
    let cluster = Cluster::start(ClusterOptions::with("--copies 1 --maxmemory 256mb"));
    let (node, request) = (&cluster.nodes[cluster.others(cluster.owner_of("key"))[0]], encode(&["GET", "key"]));
    let mut operator = node.connect();
    assert_eq!(operator.command("SETRANGE key 999999 x"), Reply::Integer(1_000_000));
    let before = operator.figure("memory", "used_memory");
    let mut clients = [(); 6].map(|()| node.connect());
    clients.iter_mut().for_each(|client| client.send(&request.repeat(100)).expect("the requests are sent"));
    let mut unsent = Vec::new();
    assert!(eventually(TIMEOUT, || {
        let list = operator.command("CLIENT LIST").words();
        let sizes = list.split_whitespace().filter_map(|field| field.strip_prefix("obl=")?.parse::<u64>().ok());
        unsent = sizes.filter(|size| *size > 0).collect();
        unsent.len() == clients.len()
    }));
    let held = operator.figure("memory", "used_memory").saturating_sub(before);
    println!("the node holds {held} bytes, and CLIENT LIST shows {unsent:?}");
    // For each client, the node holds a bundle of two replies and a copy, instead of a hundred replies.
    assert!(held < 6 * 5_000_000, "{held}");
    for client in &mut clients {
        assert!((0..100).all(|_| client.read_raw().expect("a reply").len() > 1_000_000));
    }
}

fn used_memory(clients: &mut [Connection]) -> Vec<i64> {
    clients.iter_mut().map(|client| client.figure("memory", "used_memory") as i64).collect()
}

fn a_key_of_each_node(cluster: &Cluster) -> Vec<String> {
    let names: Vec<String> = (0..100).map(|number| format!("large:{number}")).collect();
    (0..cluster.nodes.len()).map(|node| names[cluster.owned_of(node, &names)[0]].clone()).collect()
}

fn write_and_read(client: &mut Connection, key: &str, value: &[u8]) {
    assert_eq!(client.call(&[b"SET", key.as_bytes(), value]).expect("a reply"), b"+OK\r\n");
    assert!(client.call(&["GET", key]).expect("a reply").len() > value.len());
}

/// Sends a SET of the value and `behind` in one pipeline, and reads the reply to the SET.
fn send_behind_a_large_request(process: &NodeProcess, key: &str, value: &[u8], behind: &[u8]) -> Connection {
    let mut client = process.connect();
    let set = encode(&[b"SET", key.as_bytes(), value]);
    client.send(&[&set[..], behind].concat()).expect("the node reads");
    assert_eq!(client.read_raw().expect("a reply"), b"+OK\r\n");
    client
}

/// Sends a PUT and a GET on one HTTP connection, and returns the open connection.
fn write_and_read_by_http(process: &NodeProcess, key: &str, value: &[u8]) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(SocketAddr::from((process.host(), PORTS.http))).expect("the node accepts");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a time limit");
    let mut stream = BufReader::new(stream);
    assert_eq!(http_request(&mut stream, "PUT", key, value), b"OK\n");
    assert!(http_request(&mut stream, "GET", key, b"") == value);
    stream
}

/// Returns the body of the response.
fn http_request(stream: &mut BufReader<TcpStream>, method: &str, key: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("{method} /api?key={key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.get_mut().write_all(&[head.as_bytes(), body].concat()).expect("the node reads");
    let lines = stream.lines().map(|line| line.expect("a response"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.expect("the response has a length")];
    stream.read_exact(&mut body).expect("the body");
    body
}
