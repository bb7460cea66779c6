//! A second node on a data directory that is in use.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{ServerProcess, eventually, loopback};
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts, forebay_command};

const TIMEOUT: Duration = Duration::from_secs(60);

const WAITING: &str = "is in use by another Forebay process: waiting";

#[test]
fn a_second_node_says_why_it_waits_and_starts_when_the_first_has_exited() {
    let mut first = Forebay::start(ForebayOptions::default()).expect("a node");
    let id = first.connect().command("CLUSTER MYID");
    let (second, ports) = waiting_behind(&mut first);
    assert!(second.output().contains("--data-dir of its own"), "{}", second.output());
    first.process().terminate();
    assert!(eventually(TIMEOUT, || http::status(loopback(ports.http), "/ready") == Some(200)), "{}", second.output());
    assert_eq!(Connection::open(loopback(ports.resp)).expect("a connection").command("CLUSTER MYID"), id);
}

#[test]
fn a_signal_ends_the_wait() {
    let mut first = Forebay::start(ForebayOptions::default()).expect("a node");
    let (mut second, _) = waiting_behind(&mut first);
    second.terminate();
    assert!(second.ends());
    assert_eq!(second.exit_code(), Some(0), "{}", second.output());
}

#[test]
fn the_same_command_twice_fails_without_waiting() {
    let mut first = Forebay::start(ForebayOptions::default()).expect("a node");
    let ended = node(first.ports(), first.process().directory()).output().expect("forebay runs");
    let said = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    assert!(!ended.status.success() && said.contains("in use") && !said.contains(WAITING), "{said}");
}

fn waiting_behind(first: &mut Forebay) -> (ServerProcess, ForebayPorts) {
    let ports = ForebayPorts::free();
    let command = |_: &Path| (node(ports, first.process().directory()), ());
    let (mut second, ()) = ServerProcess::start("forebay", command, |()| true).expect("a process");
    let is_decided = eventually(TIMEOUT, || second.has_ended() || second.output().contains(WAITING));
    assert!(is_decided && !second.has_ended(), "{}", second.output());
    (second, ports)
}

fn node(ports: ForebayPorts, directory: &Path) -> Command {
    let mut command = forebay_command();
    command.args(["node", "--bind", "127.0.0.1", "--data-dir"]).arg(directory.join("data")).args(ports.arguments());
    command
}
