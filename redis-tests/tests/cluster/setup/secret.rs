//! Clusters with a secret, and clusters with only the clients' password.

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::load::{Load, LoadOptions, value_of};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_binary;
use forebay_redis_tests::sizes;

pub(crate) const SECRET: &str = "the-secret-of-the-cluster";
const NEW_SECRET: &str = "the-new-secret-of-the-cluster";

#[test]
fn only_processes_with_the_secret_take_part() {
    let mut cluster = two_nodes(&format!("--cluster-secret {SECRET}"));
    let refused = cluster.command(0, &["status"]).expect_err("the command has no secret");
    assert!(refused.contains("requires the cluster's secret"), "{refused}");
    let frontend = cluster.prepare_frontend(&[0]);
    set_secrets(&mut cluster.frontends[frontend], [SECRET, "", ""]);
    cluster.frontends[frontend].start();
    cluster.frontends[frontend].assert_serves();
    cluster.assert_serves();

    for (required, reason) in [("false", "have different secrets"), ("true", "does not prove the cluster's secret")] {
        let stranger = cluster.prepare_frontend(&[0]);
        set_secrets(&mut cluster.frontends[stranger], [NEW_SECRET, "", required]);
        cluster.frontends[stranger].start();
        cluster.frontends[stranger].await_words(&["cannot be followed", reason]);
        assert!(!cluster.frontends[stranger].is_ready());
    }
    cluster.nodes[0].await_words(&["rejected a connection", "have different secrets"]);
}

fn two_nodes(args: &str) -> Cluster {
    Cluster::start(ClusterOptions { nodes: 2, ..ClusterOptions::with(args) })
}

/// Restarts all nodes once for each step, and asserts that no request fails.
pub(crate) fn restart_under_load(cluster: &mut Cluster, steps: &[[&str; 3]]) {
    let options = LoadOptions { retries_closed: true, seed: sizes::seed(), ..LoadOptions::default() };
    let mut writer = cluster.nodes[0].connect();
    for key in (0..options.keys).map(|n| format!("{}:{n}", options.reads)) {
        writer.call(&["SET", &key, &value_of(&key)]).expect("a reply");
    }
    drop(writer);
    let load = Load::start(&options, &cluster.addresses());
    for secrets in steps {
        for node in 0..cluster.nodes.len() {
            restart(&mut cluster.nodes[node], *secrets);
            cluster.await_settled();
            load.await_right(sizes::answers() / 4, TIMEOUT);
        }
    }
    let report = load.end();
    println!("{report}");
    assert_eq!(report.failed(), 0, "requests failed: {:?}", report.kinds());
}

/// Restarts a node with the present program.
pub(crate) fn restart(node: &mut NodeProcess, secrets: [&str; 3]) {
    node.terminate();
    assert!(node.await_end().success());
    node.set_program(&forebay_binary());
    set_secrets(node, secrets);
    node.restart();
}

fn set_secrets(node: &mut NodeProcess, [secret, other, required]: [&str; 3]) {
    node.set_env("FOREBAY_CLUSTER_SECRET", secret);
    node.set_env("FOREBAY_OTHER_CLUSTER_SECRET", other);
    node.set_env("FOREBAY_REQUIRE_CLUSTER_SECRET", required);
}

pub(crate) fn logged_in(node: &NodeProcess, password: &str) -> Connection {
    let mut client = node.connect();
    assert_eq!(client.command(&format!("AUTH {password}")), Reply::ok());
    client
}

#[test]
fn a_frontend_that_lacks_the_users_of_its_cluster_takes_no_new_password() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    let frontend = cluster.prepare_frontend(&[0]);
    let frontend = &mut cluster.frontends[frontend];
    frontend.start();
    assert!(eventually(TIMEOUT, || frontend.connectable()));
    assert!(frontend.connect().command("CONFIG SET requirepass mine").is_error("CLUSTERDOWN"));
    assert_eq!(frontend.connect().command("PING").words(), "PONG");
}

mod faults {
    use super::*;

    #[test]
    fn without_a_secret_the_password_guards_changes_and_flushes() {
        let mut cluster = two_nodes("");
        let mut clients = [0, 1].map(|node| cluster.nodes[node].connect());
        let frontend = cluster.prepare_frontend(&[0]);
        cluster.frontends[frontend].set_env("FOREBAY_REQUIREPASS", "other");
        for client in &mut clients {
            assert_eq!(client.command("CONFIG SET requirepass first"), Reply::ok());
        }
        // One of the two nodes forwards the change to the other, which leads.
        for node in [0, 1] {
            let refused = cluster.command(node, &["rebalance"]).expect_err("the command has no password");
            assert!(refused.contains("set FOREBAY_REQUIREPASS"), "{refused}");
            cluster.command(node, &["rebalance", "--requirepass", "wrong"]).expect_err("the password is wrong");
            cluster.command(node, &["rebalance", "--requirepass", "first"]).expect("the password is right");
        }
        assert!(eventually(TIMEOUT, || clients[0].command("FLUSHALL") == Reply::ok()));

        cluster.frontends[frontend].restart();
        let mut outside = logged_in(&cluster.frontends[frontend], "other");
        assert_eq!(outside.command("SET k v"), Reply::ok());
        for line in ["FLUSHALL", "FLUSHDB ASYNC"] {
            assert!(
                eventually(TIMEOUT, || outside.command(line).is_error("NOPERM")),
                "{line}: {}",
                outside.command(line)
            );
        }
        assert_eq!(outside.command("GET k"), Reply::bulk("v"));
        assert_eq!(outside.command("CONFIG SET requirepass first"), Reply::ok());
        assert!(eventually(TIMEOUT, || outside.command("FLUSHALL") == Reply::ok()), "the new password is not proved");
    }

    #[test]
    #[ignore = "long: run it by make test-long"]
    fn the_secret_is_switched_on_and_changed_under_load() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let steps = [[SECRET, "", "false"], [SECRET, "", ""], [NEW_SECRET, SECRET, ""], [NEW_SECRET, "", ""]];
        restart_under_load(&mut cluster, &steps);
        let refused = cluster.command(0, &["status", "--cluster-secret", SECRET]).expect_err("the secret is outdated");
        assert!(refused.contains("different secrets"), "{refused}");
        cluster.command(0, &["status", "--cluster-secret", NEW_SECRET]).expect("a status");
    }
}
