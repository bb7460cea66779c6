//! The table "Access by port" of docs/security.md: each test starts a node with the settings of
//! one column, and tries each row as a stranger.

use std::net::SocketAddr;
use std::process::Command;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::http;
use forebay_redis_tests::process::eventually;

const PAGE: &str = include_str!("../../../../docs/security.md");
const PASSWORD: [&str; 2] = ["--requirepass", "the-password"];
const GROUPS: &str = "[[group]]\nname = 'one'\nkey = 'one:{id}'\nload = 'SELECT $1'\nas = 'string'\n";

/// The signs of a refusal by a guard. A refused frontend knows no cluster, and curl prints 000 if
/// TLS fails.
const REFUSALS: [&str; 8] = [
    "NOAUTH",
    "NOPERM",
    "CLUSTERDOWN",
    "401",
    "000",
    "needs the node's password",
    "requires the cluster's secret",
    "--peer-tls-cert",
];

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn by_default_the_table_is_true() {
    Stranger::at_node_with(&[]).try_column("default");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn with_a_password_the_table_is_true() {
    Stranger::at_node_with(&PASSWORD).try_column("password");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn with_the_secret_the_table_is_true() {
    let secret = ["--cluster-secret", "the-secret-of-the-cluster"];
    Stranger::at_node_with(&[&PASSWORD[..], &secret].concat()).try_column("secret");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn with_certificates_the_table_is_true() {
    let authority = Authority::generate();
    let of_nodes = authority.arguments(&["forebay.test"]);
    let of_clients: Vec<String> = of_nodes.iter().map(|argument| argument.replace("--peer-tls", "--tls")).collect();
    let all = of_nodes.iter().chain(&of_clients).map(String::as_str).chain(["--peer-tls-name", "forebay.test"]);
    Stranger::at_node_with(&all.collect::<Vec<_>>()).try_column("certificates");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn a_password_admits_commands_but_no_frontend_and_no_node() {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let mut client = cluster.nodes[0].connect();
    client.run_all(["CONFIG SET requirepass the-password", "ACL SETUSER app on >other ~* +get"].map(str::to_owned));
    for command in [&["cluster", "status"][..], &["cluster", "rebalance"], &["cluster", "finish-upgrade"]] {
        cluster.forebay(0, &[command, &PASSWORD].concat()).expect("the password is right");
        let refused = cluster.forebay(0, &[command, &["--requirepass", "other"]].concat());
        assert!(refused.as_ref().is_err_and(|why| why.contains("its user is restricted")), "{refused:?}");
    }
    let frontend = cluster.prepare_frontend(&[0]);
    cluster.frontends[frontend].add_args(&PASSWORD);
    cluster.frontends[frontend].start();
    cluster.frontends[frontend].await_words(&["admits no other node or frontend"]);
    let node = cluster.prepare_node();
    cluster.nodes[node].start();
    cluster.nodes[node].await_words(&["admits no other node or frontend"]);
    assert!(!cluster.nodes[node].is_ready() && !cluster.frontends[frontend].is_ready());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn check_refuses_a_password_without_a_secret_for_a_member_of_a_cluster() {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
    let data = cluster.nodes[0].data().display().to_string();
    let peer = socket(cluster.nodes[0].host(), PORTS.peer).to_string();
    for member in [["--join", &peer], ["--data-dir", &data]] {
        let mut is_refused = || {
            let checked = cluster.run(&[&["check"][..], &member, &PASSWORD].concat());
            checked.is_err_and(|why| why.contains("admits no other node without it"))
        };
        assert!(eventually(TIMEOUT, &mut is_refused), "{member:?}");
    }
}

/// A stranger with a frontend of its own, and the node that it tries.
struct Stranger {
    cluster: Cluster,
    /// True if the ports for clients expect TLS. The stranger then speaks it, without a certificate.
    has_tls: bool,
    directory: tempfile::TempDir,
}

impl Stranger {
    fn at_node_with(args: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join("groups.toml"), GROUPS).expect("the file is written");
        let database = directory.path().join("empty.db");
        std::fs::write(&database, "").expect("the file is written");
        let origin = format!("sqlite://{}", database.display());
        let own = args.iter().chain(&["--origin", &origin]).map(ToString::to_string).collect();
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, args: own, ..ClusterOptions::default() });
        cluster.nodes[0].start();
        let metrics = socket(cluster.nodes[0].host(), PORTS.metrics);
        assert!(eventually(TIMEOUT, || http::status(metrics, "/ready") == Some(200)), "the node is not ready");
        cluster.prepare_frontend(&[0]);
        cluster.frontends[0].start();
        let (frontend, is_refused) = (&cluster.frontends[0], |log: String| log.contains("no node sends the state"));
        let is_guarded = args.contains(&PASSWORD[0]) || args.contains(&"--peer-tls-ca");
        let has_tried = || frontend.is_ready() || is_guarded && is_refused(frontend.output());
        assert!(eventually(TIMEOUT, has_tried), "the frontend is neither accepted nor refused");
        Self { cluster, has_tls: args.contains(&"--tls-cert"), directory }
    }

    fn try_column(mut self, column: &str) {
        let table = PAGE.lines().skip_while(|line| !line.starts_with("| Port | A stranger tries to |"));
        let cells = |line: &'static str| line.split('|').map(|cell| cell.trim_matches([' ', '*'])).collect::<Vec<_>>();
        let rows: Vec<Vec<&str>> = table.take_while(|line| line.starts_with('|')).map(cells).collect();
        let at = rows[0].iter().position(|heading| *heading == column).expect("the column exists");
        assert!(rows.len() > 15, "the table is found");
        for row in &rows[2..] {
            let address = socket(self.cluster.nodes[0].host(), row[1].parse().expect("a port"));
            let (has_succeeded, answer) = self.try_to(row[2], address);
            assert_eq!(if has_succeeded { "yes" } else { "no" }, row[at], "{}: {answer}", row[2]);
            let is_refusal = REFUSALS.iter().any(|refusal| answer.contains(refusal));
            assert!(has_succeeded || is_refusal || self.has_tls && answer.contains("Error: "), "{}: {answer}", row[2]);
        }
    }

    /// Returns true if the attempt got past all guards, and the answer.
    fn try_to(&mut self, attempt: &str, address: SocketAddr) -> (bool, String) {
        let groups = self.directory.path().join("groups.toml").display().to_string();
        let frontend = self.cluster.frontends[0].address();
        let (answer, success) = match attempt {
            "use keys at the open port" | "use keys at the cluster port" => {
                (redis(address, self.has_tls, "SET k v"), "OK")
            }
            "use keys at `/api`" => (self.get(address, "/api?key=none"), "404"),
            "see the console" => (self.get(address, "/"), "200"),
            "ask `/health`" | "ask `/health` at the metrics port" => (self.get(address, "/health"), "200"),
            "read `/metrics`" => (self.get(address, "/metrics"), "200"),
            "read `/ready?full`" => (self.get(address, "/ready?full"), "200"),
            "see the cluster's status" => (self.forebay(address, "cluster status"), "all slots are in place"),
            "use keys through a frontend" => (redis(frontend, false, "SET k v"), "OK"),
            "flush through a frontend" => (redis(frontend, false, "FLUSHALL"), "OK"),
            "apply groups" => (self.forebay(address, &format!("groups apply --unchecked {groups}")), "version 1"),
            // The cluster refuses these two changes for its only node, but only after the guards.
            "drain a node" => (self.forebay(address, "cluster drain 1"), "is the last node"),
            "remove a node" => (self.forebay(address, "cluster remove 1"), "error: node 1 "),
            "rebalance" => (self.forebay(address, "cluster rebalance"), "nothing to do"),
            "change the placement" => (self.forebay(address, "cluster placement together"), "owns all slots"),
            // The Raft port answers an accepted caller that it has no such service, without a text.
            "call Raft" => (self.forebay(address, "cluster status"), ": \n  hint: --node must name the peer port"),
            other => panic!("the table has a row without a test: {other}"),
        };
        (answer.contains(success), answer)
    }

    /// The status of a GET. 000 if there is no response.
    fn get(&self, address: SocketAddr, path: &str) -> String {
        let scheme = if self.has_tls && address.port() == PORTS.http { "https" } else { "http" };
        let options = ["--insecure", "--noproxy", "*", "-s", "-o", "/dev/null", "-w", "%{http_code}"];
        printed(Command::new("curl").args(options).arg(format!("{scheme}://{address}{path}")))
    }

    fn forebay(&mut self, node: SocketAddr, words: &str) -> String {
        let line = format!("{words} --node {node}");
        self.cluster.run(&line.split(' ').collect::<Vec<_>>()).unwrap_or_else(|printed| printed)
    }
}

fn redis(address: SocketAddr, has_tls: bool, line: &str) -> String {
    let mut command = Command::new("redis-cli");
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
    printed(command.args(["--tls", "--insecure"].into_iter().filter(|_| has_tls)).args(line.split(' ')))
}

fn printed(command: &mut Command) -> String {
    let done = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}; run redis-tests/scripts/setup"));
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}
