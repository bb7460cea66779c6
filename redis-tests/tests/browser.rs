//! The console in headless Chromium, with three nodes in three zones, a frontend and a password.
//! The programs in `clients/console/` drive the browser.

use std::fs;
use std::process::Command;

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::Sidecar;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::programs::{output, run_script, script_path};
use forebay_test_postgres::program;

const PASSWORD: &str = "open-sesame";
const SECRET: &str = "the-secret-of-the-cluster";

#[test]
fn every_view_works_in_a_browser() {
    let (mut cluster, _database) = drive("console/views.mjs");
    // The program has killed this node. Its slots move back when it returns.
    cluster.nodes[2].await_end();
    cluster.nodes[2].start();
    let has_moves = || view(&cluster.nodes[0], "cluster").contains("\"moves_to\":");
    assert!(eventually(TIMEOUT, has_moves), "no slot moves");
    let is_well = || view(&cluster.nodes[0], "overview").contains("\"findings\":[]");
    assert!(eventually(TIMEOUT, || is_well() && !has_moves()), "{}", view(&cluster.nodes[0], "overview"));
}

#[test]
fn the_views_know_learned_queries() {
    let database = Database::start(&read("console/shop.sql"));
    let options = ClusterOptions::with(&format!("--requirepass {PASSWORD} --cluster-secret {SECRET} --queries"));
    let cluster = Cluster::prepare(options.in_front_of(&database.url(), ""));
    let cache = format!("redis://:{PASSWORD}@{}", cluster.nodes[1].host());
    let sidecar = Sidecar::start(&database.url(), &["--cache", &cache]);
    let url = database.url().replace(&format!(":{}", database.port()), &format!(":{}", sidecar.port.number));
    drive_with("console/queries.mjs", cluster, url);
}

#[test]
fn insecure_nodes_tell_a_frontend_without_their_password_nothing() {
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::with(&format!("--requirepass {PASSWORD} --insecure")) };
    let mut cluster = Cluster::prepare(options);
    cluster.nodes[0].restart();
    cluster.add_frontend(&[0]);
    let overview = view(&cluster.frontends[0], "overview");
    assert!(overview.contains("\"nodes\":{}") && overview.contains("\"reason\":\"refused\""), "{overview}");
}

#[test]
#[ignore = "writes the images of the docs: run it by make show-console"]
fn screenshots_of_a_busy_shop() {
    drive("console/screenshots.mjs");
}

#[test]
#[ignore = "measures CPU time: run it by make show-console"]
fn the_cost_of_an_open_console() {
    drive("console/cost.mjs");
}

/// Starts the shop, and runs a program with its addresses.
fn drive(script: &str) -> (Cluster, Database) {
    let database = Database::start(&read("console/shop.sql"));
    let options = ClusterOptions::with(&format!("--requirepass {PASSWORD} --cluster-secret {SECRET} --maxmemory 1gb"));
    let cluster = Cluster::prepare(options.in_front_of(&database.url(), &read("console/groups.toml")));
    (drive_with(script, cluster, database.url()), database)
}

fn read(name: &str) -> String {
    fs::read_to_string(script_path(name)).expect("a file of the shop")
}

fn drive_with(script: &str, mut cluster: Cluster, database_url: String) -> Cluster {
    for (node, zone) in cluster.nodes.iter_mut().zip(["eu-west-1a", "eu-west-1b", "eu-west-1c"]) {
        node.add_args(&["--zone", zone]);
        node.start();
    }
    cluster.nodes.iter().for_each(NodeProcess::await_settled);
    cluster.prepare_frontend(&[0]);
    cluster.frontends[0].add_args(&["--requirepass", PASSWORD, "--cluster-secret", SECRET]);
    cluster.frontends[0].restart();
    let mut args = vec![PASSWORD.to_owned(), program("psql").display().to_string(), database_url];
    for process in cluster.frontends.iter().chain(&cluster.nodes) {
        args.push(format!("{} {}", process.host(), process.process_id().expect("it runs")));
    }
    print!("{}", run_script("node", script, &args));
    cluster
}

fn view(process: &NodeProcess, name: &str) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--user", &format!(":{PASSWORD}")]);
    curl.arg(format!("http://{}:{}/api/console/{name}", process.host(), PORTS.http));
    output(curl, "")
}
