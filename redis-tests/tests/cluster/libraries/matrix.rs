//! Runs each client library through each scenario against real clusters, and prints the tables of
//! `docs/clients.md` (`make test-clients`).
//!
//! The libraries run in the drivers of `clients/matrix`, which only pass requests on. So all
//! libraries get the same checks.

mod checks;
mod death;
mod driver;
mod report;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::process::{ServerProcess, eventually, free_ports, loopback};
use forebay_redis_tests::products;
use forebay_redis_tests::server::forebay_command;

use self::checks::{Readers, both_kinds, caches, loads, parses_info, reads_replicas, serves, transacts};
use self::driver::{Checked, Driver, Fault, Feature, Kind, LIBRARIES};
use self::report::{Report, is_selected};

/// Time limit for a cluster to fill its replicas. An unoptimized build needs minutes.
const SETTLING: Duration = Duration::from_secs(300);

/// The cell of a scenario that has nothing more to report.
const YES: &str = "yes";

#[test]
#[ignore = "takes minutes: run it by make test-clients"]
fn every_library_works_in_every_scenario() {
    let authority = Authority::generate();
    let libraries = LIBRARIES.iter().filter(|library| is_selected("FOREBAY_LIBRARIES", library.name));
    let drivers: Vec<Driver> = libraries.map(|library| Driver::start(library, &authority.file())).collect();
    let mut matrix = Matrix { drivers, report: Report::default() };
    matrix.at_localhost();
    matrix.with_passwords_and_tls(&authority);
    matrix.with_replicas("replicas-together", "--placement together", Readers::Replicas);
    matrix.with_replicas("replicas-announced", "--announce-replicas", Readers::Any);
    matrix.in_front_of_postgres();
    matrix.while_nodes_end();
    matrix.report.finish();
}

struct Matrix {
    drivers: Vec<Driver>,
    report: Report,
}

impl Matrix {
    /// One node with the default `--bind`. A free text in its INFO looks like a list of pairs.
    fn at_localhost(&mut self) {
        if !any_is_selected(&["localhost", "info"]) {
            return;
        }
        let (_node, [port, ..]) = ServerProcess::start("forebay", local_node, |[_, _, http, ..]| {
            http::status(loopback(*http), "/ready") == Some(200)
        })
        .unwrap_or_else(|error| panic!("{error}"));
        // The name is not the IPv6 address on every machine, so that address is tried too.
        let [name, address] = ["localhost", "[::1]"].map(|host| [format!("redis://{host}:{port}")]);
        self.run("localhost", |driver| {
            serves(&driver.open(Kind::Plain, Feature::None, &name)?)?;
            serves(&driver.open(Kind::Plain, Feature::None, &address)?)
        });
        self.run("info", |driver| parses_info(&driver.open(Kind::Plain, Feature::None, &name)?));
    }

    /// Nodes with a password and TLS, and a frontend that has another password and no TLS.
    fn with_passwords_and_tls(&mut self, authority: &Authority) {
        if !any_is_selected(&["tls", "frontend"]) {
            return;
        }
        const SECRET: &str = "--cluster-secret=the-secret-of-the-cluster";
        let mut cluster = Cluster::prepare(ClusterOptions::with(&format!("--requirepass of-the-nodes {SECRET}")));
        for node in &mut cluster.nodes {
            let [certificate, key] = authority.sign(&[&node.host().to_string()]);
            node.add_args(&[Path::new("--tls-cert"), &certificate, Path::new("--tls-key"), &key]);
            node.start();
        }
        // The harness speaks no TLS, so it asks the peer ports.
        let is_settled = |status: String| status.contains("all slots are in place");
        let settles = eventually(SETTLING, || {
            (0..3).all(|node| cluster.command(node, &["status", SECRET]).is_ok_and(is_settled))
        });
        assert!(settles, "the cluster does not settle: {:?}", cluster.command(0, &["status", SECRET]));
        let frontend = cluster.prepare_frontend(&[0]);
        cluster.frontends[frontend].add_args(&["--requirepass", "of-the-frontend", SECRET]);
        cluster.frontends[frontend].restart();

        let secure = |kind| urls("rediss://:of-the-nodes@", seeds(&cluster, kind));
        self.run("tls", |driver| both_kinds(|kind| serves(&driver.open(kind, Feature::None, &secure(kind))?)));
        let frontend = urls("redis://:of-the-frontend@", [cluster.frontends[frontend].address()]);
        self.run("frontend", |driver| both_kinds(|kind| serves(&driver.open(kind, Feature::None, &frontend)?)));
    }

    fn with_replicas(&mut self, scenario: &str, arguments: &str, expected: Readers) {
        if any_is_selected(&[scenario]) {
            self.read_replicas(scenario, &start(ClusterOptions::with(arguments)), expected);
        }
    }

    /// A cluster with the default settings.
    fn in_front_of_postgres(&mut self) {
        if !any_is_selected(&["plain", "cluster", "open-port", "transactions", "cache", "replicas-spread"]) {
            return;
        }
        let database = Database::start(checks::SCHEMA);
        let cluster = start(ClusterOptions::default().in_front_of(&database.url(), &products::invalidated_group("")));
        let at = |kind| urls("redis://", seeds(&cluster, kind));
        for (scenario, kind, urls) in [
            ("plain", Kind::Plain, at(Kind::Plain)),
            ("cluster", Kind::Cluster, at(Kind::Cluster)),
            ("open-port", Kind::Cluster, at(Kind::Plain)),
        ] {
            self.run(scenario, |driver| {
                let client = driver.open(kind, Feature::None, &urls)?;
                serves(&client)?;
                if kind == Kind::Plain {
                    // Only a node with groups has their lines in INFO.
                    parses_info(&client)?;
                }
                loads(&client, &database)
            });
        }
        self.run("transactions", |driver| {
            both_kinds(|kind| transacts(&driver.open(kind, Feature::None, &at(kind))?, &cluster))
        });
        self.run("cache", |driver| {
            both_kinds(|kind| caches(&driver.open(kind, Feature::Cache, &at(kind))?, &cluster, &database))
        });
        self.read_replicas("replicas-spread", &cluster, Readers::Any);
    }

    /// With `--min-acks 2`, every acknowledged write must survive.
    fn while_nodes_end(&mut self) {
        if !any_is_selected(&["kill", "sigterm"]) {
            return;
        }
        let mut cluster = start(ClusterOptions::with("--min-acks 2"));
        let ends = [("sigterm", death::terminate as fn(&mut NodeProcess)), ("kill", NodeProcess::kill)];
        for (scenario, end) in ends.into_iter().filter(|(scenario, _)| any_is_selected(&[scenario])) {
            if !cluster.nodes[0].is_started() {
                cluster.nodes[0].restart();
                cluster.await_settled_within(cluster.nodes.len(), SETTLING);
            }
            for (driver, kind, cell) in death::run_load_while_first_node_ends(&self.drivers, &mut cluster, end) {
                self.report.record(driver, "", &format!("{scenario}-{kind}"), cell);
            }
        }
    }

    /// A library that can refuse to read from owners gets a second row for this setting.
    fn read_replicas(&mut self, scenario: &str, cluster: &Cluster, expected: Readers) {
        let urls = urls("redis://", seeds(cluster, Kind::Cluster));
        for (row, feature) in [("", Feature::Replicas), (report::STRICT, Feature::OnlyReplicas)] {
            self.run_as(row, scenario, |driver| {
                reads_replicas(&driver.open(Kind::Cluster, feature, &urls)?, cluster, expected)
            });
        }
    }

    fn run(&mut self, scenario: &str, check: impl Fn(&Driver) -> Checked) {
        self.run_as("", scenario, check);
    }

    /// Runs one library at a time, because the checks read the nodes' counters.
    fn run_as(&mut self, row: &'static str, scenario: &str, check: impl Fn(&Driver) -> Checked) {
        if !any_is_selected(&[scenario]) {
            return;
        }
        for driver in &mut self.drivers {
            let cell = check(driver);
            if matches!(cell, Err(Fault::Failed(_))) {
                // A client that has failed may go on connecting for ever.
                driver.restart();
            }
            self.report.record(driver, row, scenario, cell);
        }
    }
}

fn any_is_selected(scenarios: &[&str]) -> bool {
    scenarios.iter().any(|scenario| is_selected("FOREBAY_SCENARIOS", scenario))
}

fn start(options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::prepare(options);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    cluster.await_settled_within(cluster.nodes.len(), SETTLING);
    cluster
}

/// The command for a node on free ports, and these ports.
fn local_node(directory: &Path) -> (Command, [u16; 6]) {
    let ports = free_ports();
    let config = directory.join("site=a,b.toml");
    fs::write(&config, "").expect("the configuration file is written");
    let mut command = forebay_command();
    command.arg("--config").arg(config);
    let flags = ["--port", "--direct-port", "--http-port", "--peer-port", "--raft-port", "--metrics-port"];
    for (flag, port) in flags.into_iter().zip(ports) {
        command.args([flag, &port.to_string()]);
    }
    (command, ports)
}

/// The port of each node that is meant for this kind of client.
fn seeds(cluster: &Cluster, kind: Kind) -> Vec<SocketAddr> {
    cluster.nodes.iter().map(if kind == Kind::Plain { NodeProcess::address } else { NodeProcess::direct }).collect()
}

fn urls(beginning: &str, addresses: impl IntoIterator<Item = SocketAddr>) -> Vec<String> {
    addresses.into_iter().map(|address| format!("{beginning}{address}")).collect()
}
