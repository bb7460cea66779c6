//! How a node reports a failed task and a guard that is off.

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::http;
use forebay_redis_tests::panics::ALWAYS;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

#[test]
fn a_failed_task_shows_in_the_log_the_metrics_and_the_console() {
    let mut node = start(&["--log-format", "json"]);
    let mut client = node.connect();
    assert!(client.command("DEBUG FAIL nothing 1").words().contains("the tasks are"));
    client.inject_panics("housekeeping", 2);
    assert!(eventually(TIMEOUT, || node.process().output().matches("a failed task starts again").count() == 2));
    let log = node.process().output();
    assert!(log.contains("housekeeping.rs:") && log.lines().all(|line| line.starts_with('{')), "{log}");
    let metrics = page(node.ports().metrics, "/metrics");
    for line in ["forebay_panics_total 2", "forebay_task_failures_total{task=\"housekeeping\"} 2"] {
        assert!(metrics.lines().any(|found| found == line), "{line}");
    }
    assert!(page(node.ports().http, "/api/console/overview").contains("A task has failed"));
}

#[test]
fn a_node_exits_if_it_cannot_trust_its_membership() {
    for task in ["membership", "cluster-state", "handovers", "replicas"] {
        let mut node = start(&[]);
        let _may_have_exited = node.connect().call(&["DEBUG", "FAIL", task, "1"]);
        assert!(node.process().ends(), "{task}");
        assert_eq!(node.process().exit_code(), Some(1));
        assert!(node.process().output().contains("this process exits, because it cannot trust"));
    }
}

#[test]
fn a_task_that_keeps_failing_does_not_delay_the_shutdown_for_ever() {
    let mut node = start(&[]);
    let mut client = node.connect();
    for task in ["client-port", "http-port", "peer-port", "expiry", "housekeeping"] {
        client.inject_panics(task, ALWAYS);
    }
    node.process().terminate();
    assert!(node.process().ends());
    assert_eq!(node.process().exit_code(), Some(0));
}

#[test]
fn a_guard_that_is_off_shows_in_the_log_and_in_info() {
    let mut node = start(&[]);
    let mut client = node.connect();
    assert_eq!(client.command("DEBUG GUARD gaps 0"), Reply::ok());
    assert_eq!(client.figure("forebay", "guards_off"), 1);
    assert_eq!(client.info("forebay", "guards_off_names").as_deref(), Some("gaps"));
    assert!(node.process().output().lines().any(|line| line.contains("WARN") && line.contains("guard=\"gaps\"")));
    assert_eq!(client.command("DEBUG GUARD gaps 1"), Reply::ok());
    assert_eq!(client.figure("forebay", "guards_off"), 0);
}

fn start(args: &[&str]) -> Forebay {
    let args = args.iter().map(|arg| (*arg).to_owned()).collect();
    Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("the node starts")
}

fn page(port: u16, path: &str) -> String {
    http::request(loopback(port), "GET", path, "").expect("a response").body
}
