//! A frontend serves clients as a node does, and stores no data. It finds the cluster through its
//! seeds, the nodes in its `--join` flags.
//!
//! The tests assert counts, and only print durations, because those depend on the machine.

use std::collections::BTreeSet;
use std::time::Instant;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, OriginDatabase};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::load::herd::Herd;
use forebay_redis_tests::load::{Load, LoadOptions, value_of};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::programs::run_script;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

const KEYS: usize = 300;

/// Groups whose values have different content types over HTTP.
const TYPED_GROUPS: &str = r#"
[[group]]
name = "document"
key = "document:{id}"
load = "SELECT id, 'x' AS name FROM products WHERE id = $1"
as = "json"

[[group]]
name = "digits"
key = "digits:{id}"
load = "SELECT id FROM products WHERE id = $1"
as = "string"
"#;

// ---- clients ------------------------------------------------------------------------------------

#[test]
fn a_frontend_serves_every_key_and_keeps_pipelines_in_order() {
    let (cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
    let frontend = &cluster.frontends[frontend];
    let mut client = frontend.connect();
    let requests = |verb: fn(usize) -> String| (0..KEYS).map(verb).collect::<String>();
    client.send(requests(|n| format!("SET f:{n} {n}\r\nINCR f:{n}\r\n")).as_bytes()).expect("the frontend reads");
    for n in 0..KEYS {
        assert_eq!(Reply::parse(&client.read_raw().expect("a reply")), Reply::ok());
        assert_eq!(Reply::parse(&client.read_raw().expect("a reply")), Reply::Integer(n as i64 + 1));
    }
    for node in &cluster.nodes {
        let mut connection = node.connect();
        for n in 0..KEYS {
            assert_eq!(connection.command(&format!("GET f:{n}")), Reply::bulk(&(n + 1).to_string()), "f:{n} at {node}");
        }
    }
    let names: Vec<String> = (0..KEYS).map(|n| format!("f:{n}")).collect();
    let values = (0..KEYS).map(|n| Reply::bulk(&(n + 1).to_string())).collect();
    assert_eq!(client.command(&format!("MGET {}", names.join(" "))), Reply::Array(values));
    let pairs: Vec<String> = (0..KEYS).map(|n| format!("m:{n} {n}")).collect();
    assert_eq!(client.command(&format!("MSET {}", pairs.join(" "))), Reply::ok());
    assert_eq!(client.command(&format!("DEL {} none", names.join(" "))), Reply::Integer(KEYS as i64));
    let names: Vec<String> = (0..KEYS).map(|n| format!("m:{n}")).collect();
    let [ours, theirs] = [0, 1].map(|node| &names[cluster.owned_of(node, &names)[0]]);
    assert!(
        client.command(&format!("RENAME {ours} {theirs}")).is_error("CROSSSLOT"),
        "RENAME accepts keys of two owners"
    );
}

#[test]
fn commands_on_all_keys_cover_all_nodes() {
    let (cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
    let frontend = &cluster.frontends[frontend];
    let mut client = frontend.connect();
    let pairs: Vec<String> = (0..KEYS).map(|n| format!("all:{n} {n}")).collect();
    assert_eq!(client.command(&format!("MSET {}", pairs.join(" "))), Reply::ok());
    assert_eq!(client.command("DBSIZE"), Reply::Integer(KEYS as i64));
    assert_eq!(client.command("KEYS all:*").items().expect("keys").len(), KEYS);
    assert_eq!(scanned(&mut client).len(), KEYS);
    assert!(client.command("RANDOMKEY").words().starts_with("all:"));
    assert_eq!(client.command("WAIT 2 20000"), Reply::Integer(2), "replicas of this client's writes");
    assert_eq!(frontend.connect().command("WAIT 2 20000"), Reply::Integer(2), "a client without writes");
    assert!(client.command("SWAPDB 0 1").is_error("ERR"));
    // INFO and CONFIG describe the frontend's own process.
    assert_eq!(frontend.info("server", "forebay_mode").as_deref(), Some("frontend"));
    assert_eq!(cluster.nodes[0].info("server", "forebay_mode").as_deref(), Some("node"));
    assert_eq!(frontend.info("keyspace", "db0"), None, "a frontend stores no keys");
    assert!(client.command("DEBUG POPULATE 10").is_error("ERR"));
    assert!(client.command("CONFIG SET maxmemory 1mb").is_error("ERR"));
    assert_eq!(client.command("CONFIG SET maxmemory 0"), Reply::ok());
    assert_eq!(client.command("PING"), Reply::Simple(b"PONG".to_vec()));
    assert_eq!(client.command("FLUSHALL"), Reply::ok());
    assert_eq!(client.command("DBSIZE"), Reply::Integer(0));
}

#[test]
fn client_libraries_get_no_error() {
    let (cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
    let address = cluster.frontends[frontend].address();
    // Cluster clients see the frontend as a cluster of one node.
    for mode in ["plain", "cluster"] {
        let place = [mode.to_owned(), address.ip().to_string(), address.port().to_string()];
        run_script("python/bin/python", "redis_py_cluster.py", &place);
        run_script("node", "ioredis_cluster.mjs", &place);
    }
}

#[test]
fn http_and_read_through_work_as_on_a_node() {
    let options = LoadOptions::default();
    let origin = OriginDatabase::start(&options);
    let groups = format!("{GROUPS}{TYPED_GROUPS}");
    let (cluster, frontend) =
        cluster_with_frontend(ClusterOptions::default().in_front_of(&origin.database.url(), &groups));
    let frontend = &cluster.frontends[frontend];
    let at = socket(frontend.host(), PORTS.http);
    let ask = |method: &str, path: &str, body: &str| http::request(at, method, path, body).expect("a response");
    assert_eq!(ask("GET", "/health", "").status, 200);
    assert_eq!(ask("PUT", "/api?key=http:1", "a value").status, 200);
    assert_eq!(ask("GET", "/api?key=http:1", "").body, "a value");
    assert_eq!(ask("DELETE", "/api?key=http:1", "").body, "1\n");
    assert_eq!(ask("GET", "/api?key=http:1", "").status, 404);
    for (path, kind) in [("document:1", "application/json"), ("digits:1", "text/plain")] {
        let path = format!("/api?key={path}");
        let [through, direct] = [at, socket(cluster.nodes[0].host(), PORTS.http)].map(|at| {
            let answer = http::request(at, "GET", &path, "").expect("a response");
            let line = answer.head.lines().find(|line| line.to_lowercase().starts_with("content-type"));
            (answer.status, line.map(str::to_lowercase), answer.body)
        });
        assert_eq!(through, direct, "{path}");
        assert!(through.1.is_some_and(|line| line.contains(kind)), "{path}");
    }
    // The key's owner loads it once, for the clients of all nodes and of the frontend.
    let addresses = [cluster.addresses(), vec![frontend.address()]].concat();
    for key in ["product:1", "product:2"] {
        let mut herd = Herd::gather_at(&addresses, sizes::herd());
        origin.database.reset_statistics();
        let answers = herd.ask(&["GET", key]);
        assert!(answers.iter().all(|answer| answer.reply == Reply::bulk(&value_of(key))), "a wrong reply");
        assert_eq!(origin.database.statement_count("FROM products"), 1, "{key}");
    }
}

/// A frontend keeps none of the values that it forwards.
#[test]
fn a_frontend_keeps_no_values_in_memory() {
    const VALUES: usize = 2000;
    const VALUE: usize = 32 << 10;
    let (cluster, frontend) = cluster_with_frontend(ClusterOptions::with("--copies 1"));
    let frontend = &cluster.frontends[frontend];
    let used = || -> usize { frontend.info("memory", "used_memory").expect("a field").parse().expect("a number") };
    let before = used();
    let mut client = frontend.connect();
    let value = vec![b'x'; VALUE];
    for n in 0..VALUES {
        let key = format!("large:{n}");
        assert_eq!(client.call(&[b"SET", key.as_bytes(), &value]).expect("a reply"), b"+OK\r\n");
        let reply = client.call(&[b"GET".as_slice(), key.as_bytes()]).expect("a reply");
        assert!(reply.len() > VALUE);
    }
    drop(client);
    let is_small = eventually(TIMEOUT, || used() < before + (8 << 20));
    println!(
        "{} MB were written and read through the frontend; it used {before} bytes before, {} after",
        (VALUES * VALUE) >> 20,
        used()
    );
    assert!(is_small, "the frontend uses {} bytes more than before", used() - before);
}

// ---- faults -------------------------------------------------------------------------------------

// ---- starts and stops ---------------------------------------------------------------------------

#[test]
fn a_frontend_without_a_cluster_waits_and_logs_its_seeds() {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
    let frontend = cluster.prepare_frontend(&[1, 0]);
    cluster.frontends[frontend].start();
    let seeds: Vec<String> = cluster.nodes.iter().map(|node| socket(node.host(), PORTS.peer).to_string()).collect();
    let output = || cluster.frontends[frontend].output();
    let names_them = eventually(TIMEOUT, || seeds.iter().all(|seed| output().contains(seed)));
    assert!(names_them, "the frontend does not log its seeds:\n{}", output());
    assert!(!cluster.frontends[frontend].is_ready());
    for request in ["GET a", "DBSIZE", "FLUSHALL"] {
        let reply = cluster.frontends[frontend].connect().command(request);
        assert!(reply.is_error("CLUSTERDOWN"), "{request}: {reply}");
    }
    // The first node waits for the second one, and reports this to the frontend. It must not count
    // the frontend as the second node.
    let waits = "waiting for 1 more node; nodes found so far: none";
    cluster.nodes[0].start();
    cluster.frontends[frontend].await_words(&[waits]);
    let mut said = None;
    let is_said = || {
        said = cluster.nodes[0].unreadiness();
        said.as_ref().is_some_and(|said| said.contains(waits))
    };
    assert!(eventually(TIMEOUT, is_said), "/ready of the node does not say that it waits: {said:?}");
    assert!(!cluster.frontends[frontend].is_ready());
    cluster.nodes[1].start();
    cluster.await_settled();
    cluster.frontends[frontend].await_ready();
    assert_eq!(cluster.frontends[frontend].connect().command("SET a x"), Reply::ok());
}

/// A frontend works with a cluster of one node. A wrong seed is logged, and the frontend uses the
/// next one.
#[test]
fn a_frontend_works_with_a_single_node_and_logs_a_wrong_seed() {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let frontend = cluster.prepare_frontend(&[]);
    // The wrong seed is the port for clients instead of the peer port.
    let [wrong, right] = [PORTS.resp, PORTS.peer].map(|port| socket(cluster.nodes[0].host(), port).to_string());
    cluster.frontends[frontend].add_args(&["--join", &wrong, "--join", &right, "--databases", "32"]);
    cluster.frontends[frontend].restart();
    assert!(cluster.frontends[frontend].output().contains(&wrong), "the wrong seed is not logged");
    let mut client = cluster.frontends[frontend].connect();
    assert_eq!(client.command("SELECT 20"), Reply::ok());
    assert!(client.command("SET a 1").is_error("ERR"), "the node has 16 databases");
    assert_eq!(client.command("SELECT 0"), Reply::ok());
    assert_eq!(client.command("MSET a 1 b 2 c 3"), Reply::ok());
    assert_eq!(client.command("DBSIZE"), Reply::Integer(3));
    client.send(b"GET a\r\nGET b\r\nGET c\r\n").expect("the frontend reads");
    for n in 1..=3 {
        assert_eq!(Reply::parse(&client.read_raw().expect("a reply")), Reply::bulk(&n.to_string()));
    }
    assert!(client.command("SWAPDB 0 1").is_error("ERR"), "a frontend has no databases to swap");
    assert_eq!(client.command("FLUSHALL"), Reply::ok());
    assert_eq!(cluster.nodes[0].connect().command("DBSIZE"), Reply::Integer(0));
}

#[test]
fn a_frontend_needs_a_seed_and_refuses_options_of_nodes() {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    for (args, words) in [
        (&[][..], ["--join", "needs a node of its cluster"]),
        (&["--join", "127.0.0.1:8001", "--maxmemory", "1gb"], ["--maxmemory", "holds no data"]),
        (&["--join", "127.0.0.1:8001", "--origin", "sqlite://x"], ["--origin", "loads nothing"]),
        (&["--join", "127.0.0.1:8001", "--raft-port", "1"], ["--raft-port", "not a member"]),
        (&["--join", "127.0.0.1:8001", "--data-dir", "x"], ["--data-dir", "holds no data"]),
    ] {
        let frontend = cluster.prepare_frontend(&[]);
        let frontend = &mut cluster.frontends[frontend];
        frontend.add_args(args);
        frontend.start();
        assert!(!frontend.await_end().success(), "{args:?} is accepted");
        let output = frontend.output();
        assert!(words.iter().all(|word| output.contains(word)), "{args:?}:\n{output}");
    }
}

/// Nodes accept a frontend by its certificate. Its password for clients is independent of the
/// nodes' password.
#[test]
fn a_frontend_needs_a_certificate_and_has_its_own_password() {
    let mut cluster = Cluster::prepare(ClusterOptions::with("--requirepass nodes"));
    let [right, refused, none] = [(); 3].map(|()| cluster.prepare_frontend(&[0]));
    let [ours, theirs] = [(); 2].map(|()| Authority::generate());
    let addresses = [&cluster.frontends[right], &cluster.frontends[refused]].map(NodeProcess::host);
    let hosts: Vec<String> =
        cluster.nodes.iter().map(NodeProcess::host).chain(addresses).map(|host| host.to_string()).collect();
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    for node in cluster.nodes.iter_mut().chain([&mut cluster.frontends[right]]) {
        node.add_args(&ours.arguments(&hosts));
    }
    cluster.frontends[refused].add_args(&theirs.arguments_trusting(&hosts, &ours));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    cluster.frontends[right].add_args(&["--requirepass", "client"]);
    cluster.frontends[right].restart();
    let mut client = cluster.frontends[right].connect();
    assert!(client.command("GET a").is_error("NOAUTH"));
    assert!(client.command("AUTH nodes").is_error("WRONGPASS"));
    assert_eq!(client.command("AUTH client"), Reply::ok());
    let pairs: Vec<String> = (0..KEYS).map(|n| format!("tls:{n} {n}")).collect();
    assert_eq!(client.command(&format!("MSET {}", pairs.join(" "))), Reply::ok());
    assert_eq!(client.command("DBSIZE"), Reply::Integer(KEYS as i64));
    // A frontend without a certificate, or with one of another authority, gets no reply from the
    // nodes.
    let seed = socket(cluster.nodes[0].host(), PORTS.peer).to_string();
    for stranger in [refused, none] {
        cluster.frontends[stranger].start();
        let frontend = &cluster.frontends[stranger];
        assert!(eventually(TIMEOUT, || frontend.output().contains(&seed)), "{}", frontend.output());
        assert!(frontend.connect().command("GET tls:1").is_error("CLUSTERDOWN"));
        assert!(!frontend.is_ready());
    }
}

mod faults {
    use super::*;

    /// Kills each node in turn, including the Raft leader and the node from which the frontend gets the
    /// topology.
    #[test]
    #[ignore = "long: run it by make test-long"]
    fn after_a_kill_errors_end_soon() {
        let (mut cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
        let options = load_options();
        fill(&cluster.frontends[frontend], &options);
        for victim in 0..cluster.nodes.len() {
            let address = cluster.frontends[frontend].address();
            let watched = watched_by(&cluster, frontend);
            let load = Load::start(&options, &[address]);
            load.await_right(sizes::answers(), TIMEOUT);
            let fault = load.now();
            cluster.nodes[victim].kill();
            load.await_calm(sizes::answers(), TIMEOUT);
            cluster.nodes[victim].restart();
            cluster.await_settled();
            load.await_right(sizes::answers(), TIMEOUT);
            let report = load.end();
            let (ended, slowest) = (report.errors_ended_after(fault), report.slowest(fault, fault + TIMEOUT));
            println!(
                "{} is killed {fault:.1?} after the start ({}): {report}\n    errors ended after {ended:.2?}, slowest reply {slowest:.2?}",
                cluster.nodes[victim],
                if watched == Some(victim) { "the frontend's source of the topology" } else { "another node" },
            );
            assert!(report.wrong().is_empty(), "{:?}", report.wrong());
            assert!(report.failed_share_of_a_minute() <= 0.001, "more than 0.1 % of a minute's requests failed");
        }
    }

    #[test]
    #[ignore = "long: run it by make test-long"]
    fn without_nodes_a_frontend_returns_clusterdown_and_recovers() {
        let (mut cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
        let mut client = cluster.frontends[frontend].connect();
        assert_eq!(client.command("SET kept x"), Reply::ok());
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        assert!(
            eventually(TIMEOUT, || !cluster.frontends[frontend].is_ready()),
            "the frontend is ready without a cluster"
        );
        for request in ["GET kept", "SET kept y", "DBSIZE", "MGET a b c d e f", "FLUSHALL"] {
            let began = Instant::now();
            let reply = client.command(request);
            println!("{request}: {reply} after {:.1?}", began.elapsed());
            assert!(reply.is_error("CLUSTERDOWN"), "{request}: {reply}");
        }
        assert_eq!(client.command("PING"), Reply::Simple(b"PONG".to_vec()));
        assert_eq!(http::status(socket(cluster.frontends[frontend].host(), PORTS.http), "/health"), Some(200));
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        cluster.frontends[frontend].await_ready();
        let recovers = eventually(TIMEOUT, || client.command("SET again x") == Reply::ok());
        assert!(
            recovers,
            "the frontend does not find the cluster again:\n{}",
            cluster.frontends[frontend].output_tail()
        );
        assert_eq!(client.command("GET again"), Reply::bulk("x"));
    }

    /// All nodes restart with empty disks, as container tasks without volumes do. They form a new
    /// cluster.
    #[test]
    fn a_frontend_exits_when_its_cluster_was_replaced() {
        let (mut cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
        assert_eq!(cluster.frontends[frontend].connect().command("SET lost x"), Reply::ok());
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        cluster.nodes.iter_mut().for_each(NodeProcess::wipe);
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        let says_so =
            |node: &NodeProcess| node.unreadiness().is_some_and(|why| why.contains("belongs to another cluster"));
        assert!(eventually(TIMEOUT, || says_so(&cluster.frontends[frontend])), "/ready does not give the reason");
        assert!(!cluster.frontends[frontend].await_end().success(), "the frontend exits with success");
        let output = cluster.frontends[frontend].output();
        assert!(output.contains("this frontend cannot follow its cluster") && output.contains("hint:"), "{output}");
        cluster.frontends[frontend].restart();
        let mut client = cluster.frontends[frontend].connect();
        assert_eq!(client.command("GET lost"), Reply::NilBulk);
        assert_eq!(client.command("SET again x"), Reply::ok());
    }
}

// ---- helpers ------------------------------------------------------------------------------------

/// Starts a cluster, and a frontend with the first node as its seed.
fn cluster_with_frontend(options: ClusterOptions) -> (Cluster, usize) {
    let mut cluster = Cluster::start(options);
    let frontend = cluster.add_frontend(&[0]);
    (cluster, frontend)
}

fn load_options() -> LoadOptions {
    LoadOptions {
        clients: sizes::clients(),
        reads: "read".to_owned(),
        writes: "written".to_owned(),
        keys: 500,
        seed: sizes::seed(),
        ..LoadOptions::default()
    }
}

fn fill(node: &NodeProcess, options: &LoadOptions) {
    let mut connection = node.connect();
    for number in 0..options.keys {
        let key = format!("{}:{number}", options.reads);
        assert_eq!(connection.call(&["SET", &key, &value_of(&key)]).expect("a reply"), b"+OK\r\n", "{key}");
    }
}

/// The node from which the frontend last got the topology.
fn watched_by(cluster: &Cluster, frontend: usize) -> Option<usize> {
    let output = cluster.frontends[frontend].output();
    let line = output.lines().rev().find(|line| line.contains(" following cluster "))?.to_owned();
    cluster.nodes.iter().position(|node| line.contains(&socket(node.host(), PORTS.peer).to_string()))
}

fn scanned(client: &mut Connection) -> BTreeSet<String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let reply = client.command(&format!("SCAN {cursor} COUNT 50"));
        let [next, found] = reply.items().expect("a cursor and keys") else { panic!("{reply}") };
        keys.extend(found.items().expect("keys").iter().map(Reply::words));
        cursor = next.words();
        if cursor == "0" {
            return keys;
        }
    }
}

mod alone {
    use super::*;

    #[test]
    fn a_frontend_follows_a_join_and_survives_the_loss_of_its_seed() {
        let (mut cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
        let options = load_options();
        fill(&cluster.frontends[frontend], &options);
        let load = Load::start(&options, &[cluster.frontends[frontend].address()]);
        load.await_right(sizes::answers(), TIMEOUT);
        let joined = cluster.add();
        cluster.await_settled();
        let host = cluster.nodes[joined].host().to_string();
        let knows = |node: &NodeProcess| node.view().is_some_and(|view| view.shares().contains_key(&host));
        assert!(eventually(TIMEOUT, || knows(&cluster.frontends[frontend])), "the frontend does not list {host}");
        load.await_right(sizes::answers(), TIMEOUT);
        // The frontend's only seed is drained and stopped for good.
        cluster.command(1, &["drain", &format!("{}:{}", cluster.nodes[0].host(), PORTS.peer)]).expect("it is drained");
        cluster.nodes[0].terminate();
        assert!(cluster.nodes[0].await_end().success());
        load.await_right(sizes::answers(), TIMEOUT);
        let report = load.end();
        println!("a node joins, the only seed is drained and stopped: {report}");
        assert!(report.wrong().is_empty(), "{:?}", report.wrong());
        assert_eq!(report.failed(), 0, "requests failed: {:?}", report.kinds());
        assert!(cluster.frontends[frontend].is_ready());
    }

    #[test]
    fn a_frontend_shuts_down_cleanly_under_load() {
        let (mut cluster, frontend) = cluster_with_frontend(ClusterOptions::default());
        let second = cluster.add_frontend(&[1]);
        let options = load_options();
        fill(&cluster.frontends[frontend], &options);
        let addresses = [frontend, second].map(|client| cluster.frontends[client].address());
        let load = Load::start(&options, &addresses);
        load.await_right(sizes::answers(), TIMEOUT);
        cluster.frontends[frontend].terminate();
        assert!(cluster.frontends[frontend].await_end().success());
        load.await_right(sizes::answers(), TIMEOUT);
        let report = load.end();
        println!("one of two frontends shuts down: {report}");
        assert!(report.wrong().is_empty(), "{:?}", report.wrong());
        // Each client of the stopped frontend may lose one request, which was sent while the connection
        // was being closed.
        assert!(report.failed() <= options.clients, "{report}");
    }
}
