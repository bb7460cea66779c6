//! Connections that send nothing, or never finish, do not keep health checks, nodes and clients out.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::http;
use forebay_redis_tests::load::herd::raise_descriptor_limit;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// More than any port keeps open.
const MANY: usize = 1_200;

#[test]
fn health_checks_pass_waiting_http_connections() {
    let node = Forebay::start(ForebayOptions::default()).expect("a node");
    let (api, metrics) = (loopback(node.ports().http), loopback(node.ports().metrics));
    let body = "PUT /api?key=k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nhalf";
    for (address, beginning) in [(api, ""), (api, "GET /health HT"), (api, body), (metrics, "")] {
        let (waiting, began) = (open(address, MANY, beginning), Instant::now());
        assert_eq!(http::status(address, "/health"), Some(200));
        println!("/health beside {MANY} connections that sent {beginning:?}: {:?}", began.elapsed());
        assert!(eventually(TIMEOUT, || !is_open(&waiting[0])), "no room was made");
        assert!(is_open(&waiting[MANY / 2]), "the health check waited for the time limit of 30 s");
    }
}

#[test]
fn health_checks_pass_http_requests_that_wait() {
    let node = Forebay::start(ForebayOptions::default()).expect("a node");
    let (api, mut client) = (loopback(node.ports().http), node.connect());
    assert_eq!(client.command("CLIENT PAUSE 600000 WRITE"), Reply::ok());
    let waiting = open(api, MANY, "DELETE /api?key=k HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert_eq!(http::status(api, "/health"), Some(200));
    assert_eq!(client.command("CLIENT UNPAUSE"), Reply::ok());
    for mut stream in waiting {
        let mut status = [0; 12];
        stream.set_nonblocking(false).and_then(|()| stream.read_exact(&mut status)).expect("a response");
        assert_eq!(&status, b"HTTP/1.1 200");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn the_status_passes_silent_connections_at_the_ports_for_nodes() {
    let authority = Authority::generate();
    let mut certificates = authority.arguments(&["forebay.test"]);
    certificates.extend(["--peer-tls-name", "forebay.test"].map(str::to_owned));
    let secret = ["--cluster-secret", "the-secret-of-the-cluster"].map(str::to_owned);
    // A byte that begins a TLS handshake, and the beginning of a proof of the secret.
    for (args, beginning) in [(certificates, "\x16"), (secret.to_vec(), "forebay"), (Vec::new(), "")] {
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, args: args.clone(), ..Default::default() });
        cluster.nodes[0].restart();
        let [at_peer_port, at_raft_port] =
            [PORTS.peer, PORTS.raft].map(|port| open(socket(cluster.nodes[0].host(), port), MANY, beginning));
        assert!(eventually(TIMEOUT, || !is_open(&at_peer_port[MANY / 2]) && !is_open(&at_raft_port[MANY / 2])));
        let (words, began) = (["status"].into_iter().chain(args.iter().map(String::as_str)), Instant::now());
        cluster.command(0, &words.collect::<Vec<_>>()).expect("a status");
        println!("`forebay cluster status` beside {MANY} connections that sent {beginning:?}: {:?}", began.elapsed());
    }
}

#[test]
fn the_ports_for_nodes_close_connections_without_a_request() {
    let node = Forebay::start(ForebayOptions::default()).expect("a node");
    let ports = [node.ports().peer, node.ports().raft].map(loopback);
    let waiting = ports.map(|port| ["", "PRI * HTTP/2.0\r\n"].map(|beginning| open(port, 1, beginning)));
    assert!(eventually(TIMEOUT, || !waiting.iter().flatten().flatten().any(is_open)));
}

#[test]
fn a_client_takes_the_place_of_a_connection_without_a_login() {
    let args = ["--requirepass", "x", "--maxclients", "20"].map(str::to_owned).to_vec();
    let node = Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("a node");
    let mut first = node.connect();
    assert_eq!(first.command("AUTH x"), Reply::ok());
    let _silent = open(node.address(), 30, "");
    let logs_in = || node.connect().call(&["AUTH", "x"]).is_ok_and(|reply| reply == b"+OK\r\n");
    assert!(eventually(TIMEOUT, logs_in), "no client gets in");
    assert_eq!(first.command("SET k v"), Reply::ok());
}

#[test]
#[ignore = "waits for a time limit of 30 s: run it by make show"]
fn an_http_client_that_reads_nothing_is_dropped() {
    let node = Forebay::start(ForebayOptions::default()).expect("a node");
    node.connect().command("SETRANGE large 50000000 x");
    let mut reader = open(loopback(node.ports().http), 1, "GET /api?key=large HTTP/1.1\r\nHost: localhost\r\n\r\n");
    // Reading would let the response go on, so only a failed write can show the end.
    assert!(eventually(TIMEOUT, || reader[0].write_all(b"\r\n").is_err()));
}

/// Opens connections that send `beginning`, and then nothing.
fn open(address: SocketAddr, count: usize, beginning: &str) -> Vec<TcpStream> {
    raise_descriptor_limit();
    let connect = |_| {
        let mut stream = TcpStream::connect(address).expect("a connection");
        stream.write_all(beginning.as_bytes()).expect("it is sent");
        stream.set_nonblocking(true).expect("it does not block");
        stream
    };
    (0..count).map(connect).collect()
}

fn is_open(mut stream: &TcpStream) -> bool {
    match stream.read(&mut [0; 1024]) {
        Ok(count) => count > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}
