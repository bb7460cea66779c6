//! Clients that wait for an element of a list, and then disconnect, are unblocked, or see the node
//! shut down. No element is lost with them.

use std::time::{Duration, Instant};

use forebay_redis_tests::connection::{Connection, Protocol, encode};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// Time limit for a condition.
const TIMEOUT: Duration = Duration::from_secs(20);

fn start() -> Forebay {
    Forebay::start(ForebayOptions::default()).expect("a node")
}

/// A client that waits for an element of the list `queue`, and its number.
fn waiting_client(node: &Forebay) -> (Connection, i64) {
    let mut client = node.connect();
    let Reply::Integer(id) = client.command("CLIENT ID") else { panic!("no client ID") };
    client.send(&encode(&["BLPOP", "queue", "0"])).expect("the request is sent");
    await_blocked(node, 1);
    (client, id)
}

fn await_blocked(node: &Forebay, clients: usize) {
    let mut admin = node.connect();
    let expected = format!("blocked_clients:{clients}\r");
    assert!(eventually(TIMEOUT, || admin.command("INFO clients").words().contains(&expected)), "{expected}");
}

fn assert_no_element_is_taken(node: &Forebay) {
    await_blocked(node, 0);
    let mut client = node.connect();
    assert_eq!(client.command("RPUSH queue a"), Reply::Integer(1));
    assert_eq!(client.command("LPOP queue"), Reply::bulk("a"));
}

#[test]
fn client_unblock_ends_the_wait_as_a_timeout_or_with_an_error() {
    let node = start();
    let mut admin = node.connect();
    for (reason, code) in [("", None), ("TIMEOUT", None), ("ERROR", Some("UNBLOCKED"))] {
        let (mut client, id) = waiting_client(&node);
        assert_eq!(admin.command(&format!("CLIENT UNBLOCK {id} {reason}")), Reply::Integer(1));
        let reply = Reply::parse(&client.read_raw().expect("a reply"));
        assert_eq!(code.map(|code| reply.is_error(code)), code.map(|_| true), "{reason}: {reply:?}");
        assert_eq!(code.is_none(), reply.is_nil(), "{reason}: {reply:?}");
        assert_eq!(admin.command(&format!("CLIENT UNBLOCK {id} {reason}")), Reply::Integer(0));
        assert_no_element_is_taken(&node);
    }
}

#[test]
fn a_client_that_has_disconnected_takes_no_element() {
    let node = start();
    let (client, _) = waiting_client(&node);
    drop(client);
    assert_no_element_is_taken(&node);
}

#[test]
fn a_client_that_has_disconnected_during_a_pause_takes_no_element() {
    let node = start();
    let mut admin = node.connect();
    admin.command("CLIENT PAUSE 100000 WRITE");
    let (client, _) = waiting_client(&node);
    drop(client);
    admin.command("CLIENT UNPAUSE");
    assert_no_element_is_taken(&node);
}

#[test]
fn invalidations_arrive_while_the_client_waits_for_an_element() {
    let node = start();
    let mut admin = node.connect();
    let mut client = node.connect();
    client.speak(Protocol::Resp3);
    client.command("CLIENT TRACKING ON");
    client.command("GET k");
    client.send(&encode(&["BLPOP", "queue", "0"])).expect("the request is sent");
    await_blocked(&node, 1);
    for value in ["a", "b"] {
        admin.command(&format!("SET k {value}"));
        let push = Reply::parse(&client.read_raw().expect("a message"));
        assert_eq!(push, Reply::Push(vec![Reply::bulk("invalidate"), Reply::Array(vec![Reply::bulk("k")])]));
        if value == "a" {
            admin.command("RPUSH queue x");
            let element = Reply::parse(&client.read_raw().expect("a reply"));
            assert_eq!(element, Reply::Array(vec![Reply::bulk("queue"), Reply::bulk("x")]));
            client.command("GET k");
        }
    }
}

#[test]
fn a_client_is_not_idle_while_it_waits_nor_right_afterwards() {
    let node = start();
    let mut admin = node.connect();
    admin.command("CONFIG SET timeout 1");
    let (mut client, _) = waiting_client(&node);
    let started = Instant::now();
    assert!(eventually(TIMEOUT, || admin.command("PING") == Reply::Simple(b"PONG".to_vec())
        && started.elapsed().as_secs() >= 2));
    admin.command("RPUSH queue x");
    client.read_raw().expect("the element");
    assert_eq!(client.command("PING"), Reply::Simple(b"PONG".to_vec()));
}

#[test]
fn a_client_that_is_killed_takes_no_element() {
    let node = start();
    let (mut client, id) = waiting_client(&node);
    assert_eq!(node.connect().command(&format!("CLIENT KILL ID {id}")), Reply::Integer(1));
    assert!(client.is_closed(), "as in Redis, there is no reply");
    assert_no_element_is_taken(&node);
}

#[test]
fn a_waiting_client_gets_an_error_when_the_node_shuts_down() {
    let mut node = start();
    let (mut client, _) = waiting_client(&node);
    node.process().terminate();
    let reply = Reply::parse(&client.read_raw().expect("a reply"));
    assert!(reply.is_error("UNBLOCKED"), "{reply:?}");
    assert!(node.process().ends());
}

#[test]
fn the_waiting_commands_of_a_closed_connection_do_not_run() {
    let node = start();
    let mut operator = node.connect();
    assert_eq!(operator.command("RPUSH jobs job"), Reply::Integer(1));
    for (pause, requests) in [
        (600_000, "BRPOP jobs 0\r\n"),
        (600_000, "RPOP jobs\r\n"),
        (600_000, "MULTI\r\nLMOVE jobs taken LEFT LEFT\r\nEXEC\r\n"),
        (0, "BRPOP empty 0\r\nBRPOP jobs 0\r\n"),
    ] {
        assert_eq!(operator.command(&format!("CLIENT PAUSE {pause} WRITE")), Reply::ok());
        let mut worker = node.connect();
        worker.send(requests.as_bytes()).expect("the requests are sent");
        assert!(eventually(TIMEOUT, || operator.figure("clients", "blocked_clients") == 1));
        drop(worker);
        assert!(eventually(TIMEOUT, || operator.figure("clients", "connected_clients") == 1));
        assert_eq!(operator.command("CLIENT UNPAUSE"), Reply::ok());
        assert_eq!(operator.command("LLEN jobs"), Reply::Integer(1), "{requests}");
    }
}
