//! Client libraries with their default settings see no error, and no request is executed twice,
//! while nodes join, are drained, shut down and restart.

use std::net::SocketAddr;
use std::thread;

use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::load::{Load, LoadOptions};
use forebay_redis_tests::programs::{StopFile, run_script};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use tempfile::TempDir;

/// The interpreter and script of each library.
const LIBRARIES: [(&str, &str); 2] = [("python/bin/python", "steady.py"), ("node", "steady.mjs")];

/// Plain clients know only the address of a load balancer, and lose their connection when the node
/// behind it shuts down.
#[test]
#[ignore = "long: run it by make test-long"]
fn plain_clients_see_no_error_while_nodes_join_leave_and_restart() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let fourth = cluster.prepare_node();
    let balancer = Balancer::before(cluster.addresses());
    run_clients_during("plain", balancer.address(), || replace_and_restart_nodes(&mut cluster, fourth));
}

/// Cluster clients get the address of one node and send requests to the owners.
#[test]
#[ignore = "long: run it by make test-long"]
fn cluster_clients_see_no_error_while_nodes_join_leave_and_restart() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let fourth = cluster.prepare_node();
    let first = cluster.nodes[0].direct();
    run_clients_during("cluster", first, || replace_and_restart_nodes(&mut cluster, fourth));
}

/// Runs the client scripts against `place` while `done` runs.
fn run_clients_during(mode: &str, place: SocketAddr, done: impl FnOnce()) {
    let directory = TempDir::new().expect("a temporary directory");
    let file = directory.path().join("stop");
    let arguments = [mode.to_owned(), place.ip().to_string(), place.port().to_string(), file.display().to_string()];
    thread::scope(|scope| {
        let arguments = &arguments;
        let libraries =
            LIBRARIES.map(|(interpreter, script)| scope.spawn(move || run_script(interpreter, script, arguments)));
        let over = StopFile::at(file.clone());
        done();
        drop(over);
        for library in libraries {
            print!("{}", library.join().expect("the client script saw no error"));
        }
    });
}

/// A fourth node joins, the second one is drained and stopped, and the others restart one after the
/// other.
fn replace_and_restart_nodes(cluster: &mut Cluster, fourth: usize) {
    // Between two steps, the test waits until its own load has received enough replies.
    let options = LoadOptions { clients: 4, write_share: 1.0, retries_closed: true, ..LoadOptions::default() };
    let load = Load::start(&options, &cluster.addresses());
    let meanwhile = || load.await_right(sizes::answers() / 4, TIMEOUT);
    meanwhile();
    cluster.nodes[fourth].restart();
    cluster.await_settled();
    meanwhile();
    let id = match cluster.nodes[1].connect().command("CLUSTER MYID") {
        Reply::Bulk(id) => String::from_utf8(id).expect("forty digits"),
        other => panic!("CLUSTER MYID: {other}"),
    };
    cluster.command(0, &["drain", &id]).unwrap_or_else(|words| panic!("drain: {words}"));
    cluster.await_settled_with(3);
    meanwhile();
    end(&mut cluster.nodes[1]);
    meanwhile();
    for node in [0, 2, fourth] {
        end(&mut cluster.nodes[node]);
        meanwhile();
        cluster.nodes[node].restart();
        cluster.await_settled();
        meanwhile();
    }
    let report = load.end();
    println!("the test's own load: {report}");
    assert_eq!(report.failed(), 0, "{:?}", report.kinds());
}

fn end(node: &mut NodeProcess) {
    node.terminate();
    assert!(node.await_end().success(), "{node} does not shut down cleanly");
}
