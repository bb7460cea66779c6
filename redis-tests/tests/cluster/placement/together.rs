//! `placement together`: one node owns all slots, so a plain client sees a single Redis server at
//! each node.

use std::net::SocketAddr;
use std::thread;

use forebay_redis_tests::cluster::node::{PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, Protocol};
use forebay_redis_tests::http;
use forebay_redis_tests::load::{Load, LoadOptions};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

/// Commands with keys of different slots, and their replies.
const COMMANDS: [(&str, &str); 15] = [
    ("MSETNX a 3 b 1 c 2", ":1"),
    ("RENAME c d", "+OK"),
    ("RPUSH l a b d", ":3"),
    ("SORT l BY *", r#"["b", "d", "a"]"#),
    ("LMOVE l m LEFT RIGHT", r#""a""#),
    ("BLPOP nothing m 1", r#"["m", "a"]"#),
    ("SADD x 1 2 3", ":3"),
    ("SINTERSTORE y x x", ":3"),
    ("WATCH a y", "+OK"),
    ("MULTI", "+OK"),
    ("INCR a", "+QUEUED"),
    ("INCR b", "+QUEUED"),
    ("SMOVE x z 3", "+QUEUED"),
    ("SUNIONSTORE y x z", "+QUEUED"),
    ("EXEC", "[:4, :2, :1, :3]"),
];

#[test]
fn any_keys_can_be_used_together_at_each_node() {
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together"));
    let status = cluster.forebay(1, &["cluster", "status"]).expect("a status");
    assert!(status.contains("one node owns all slots"), "{status}");
    for node in &cluster.nodes {
        let mut client = node.connect();
        client.command("FLUSHALL");
        for (command, expected) in COMMANDS {
            assert_eq!(client.command(command).to_string(), expected, "{command} at {node}");
        }
        assert!(client.command("CLUSTER SLOTS").is_error("ERR This instance has cluster support disabled"));
        assert_eq!(node.info("cluster", "cluster_enabled").as_deref(), Some("0"));
    }
}

#[test]
fn a_flush_shares_the_call_of_its_pipeline_and_informs_tracking_clients() {
    const ROUNDS: usize = 100;
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together"));
    cluster.add_frontend(&[0]);
    let calls = || calls_of_frontend(&cluster);
    let lines = ["SET a 1", "GET a", "FLUSHDB", "GET a", "SET b 1", "FLUSHDB LATER", "DEL b"];
    let expected = ["+OK", r#""1""#, "+OK", "nil", "+OK", "-ERR syntax error", ":1"];
    let requests = lines.map(|line| line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    let (mut client, before) = (cluster.frontends[0].connect(), calls());
    for _ in 0..ROUNDS {
        assert_eq!(client.pipeline(&requests[..3]).expect("replies")[2], Reply::ok());
    }
    assert!(calls() - before < 2 * ROUNDS, "{} calls", calls() - before);

    for process in cluster.nodes.iter().chain(&cluster.frontends) {
        let mut tracking = process.connect();
        tracking.speak(Protocol::Resp3);
        assert_eq!(tracking.command("CLIENT TRACKING ON"), Reply::ok());
        let replies = process.connect().pipeline(&requests).expect("replies");
        assert_eq!(replies.iter().map(Reply::to_string).collect::<Vec<_>>(), expected, "at {process}");
        assert_eq!(tracking.read_raw().expect("a push"), b">2\r\n$10\r\ninvalidate\r\n_\r\n", "at {process}");
    }
}

#[test]
fn commands_without_keys_share_the_call_of_their_pipeline_and_keep_its_order() {
    const ROUNDS: usize = 100;
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together"));
    cluster.add_frontend(&[0]);
    let steps = [
        ("DBSIZE", ":0"),
        ("GET a", "nil"),
        ("EVAL return(redis.call('SET','a','1')) 0", "+OK"),
        ("GET a", r#""1""#),
        ("KEYS *", r#"["a"]"#),
        ("RENAME a b", "+OK"),
        ("RANDOMKEY", r#""b""#),
        ("DEL b", ":1"),
        ("RANDOMKEY", "nil"),
    ];
    let requests = steps.map(|(line, _)| line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    let before = calls_of_frontend(&cluster);
    for process in cluster.nodes.iter().chain(&cluster.frontends) {
        let mut client = process.connect();
        // Each of the first three requests begins the pipeline in some rounds.
        for first in (0..3).cycle().take(ROUNDS) {
            let replies =
                Vec::from_iter(client.pipeline(&requests[first..]).expect("replies").iter().map(Reply::to_string));
            assert_eq!(replies, steps.map(|(_, reply)| reply)[first..], "at {process}");
        }
    }
    let calls = calls_of_frontend(&cluster) - before;
    assert!(calls < 2 * ROUNDS, "{calls} calls");
}

#[test]
fn commands_about_all_keys_ask_only_the_owner() {
    const ROUNDS: usize = 100;
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together"));
    cluster.add_frontend(&[0]);
    let mut client = cluster.frontends[0].connect();
    assert_eq!(client.command("SET a 1"), Reply::ok());
    for (command, expected) in [("DBSIZE", ":1"), ("KEYS *", r#"["a"]"#), ("SCAN 0", r#"["0", ["a"]]"#)] {
        let before = calls_of_frontend(&cluster);
        for _ in 0..ROUNDS {
            assert_eq!(client.command(command).to_string(), expected);
        }
        let calls = calls_of_frontend(&cluster) - before;
        assert!(calls < 2 * ROUNDS, "{calls} calls for {command}");
    }
}

fn calls_of_frontend(cluster: &Cluster) -> usize {
    let page = cluster.frontends[0].page("/metrics");
    let samples = page.lines().filter(|line| line.starts_with("forebay_peer_calls_total"));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum()
}

#[test]
fn wait_without_writes_counts_the_owners_replicas_at_each_process() {
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together"));
    cluster.add_frontend(&[0]);
    for process in cluster.nodes.iter().chain(&cluster.frontends) {
        assert_eq!(process.connect().command("WAIT 2 20000"), Reply::Integer(2), "at {process}");
    }
}

#[test]
fn the_placement_changes_while_clients_write() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let mut client = cluster.nodes[0].connect();
    let error = cross_slot(&mut client).expect("the slots have several owners").words();
    assert!(error.contains("common {hash tag}") && error.contains("placement together"), "{error}");

    let options = LoadOptions { clients: 8, write_share: 1.0, count_share: 0.5, ..LoadOptions::default() };
    let load = Load::start(&options, &cluster.addresses());
    for (placement, result) in [("together", "owns all slots"), ("spread", "its share")] {
        load.await_right(sizes::answers() / 4, TIMEOUT);
        let printed =
            cluster.forebay(1, &["cluster", "placement", placement]).unwrap_or_else(|words| panic!("{words}"));
        assert!(printed.contains("of 16384 slots are in place") && printed.contains(result), "{printed}");
        assert_eq!(cross_slot(&mut client).is_none(), placement == "together");
    }
    load.await_right(sizes::answers() / 4, TIMEOUT);
    let report = load.end();
    assert!(report.wrong().is_empty(), "{:?}", report.wrong());
    assert_eq!(report.failed(), 0, "requests failed: {:?}", report.kinds());
}

#[test]
fn refusals_of_spread_keys_are_counted_and_the_first_is_logged() {
    let cluster = Cluster::start(ClusterOptions::default());
    let (node, mut client) = (&cluster.nodes[0], cluster.nodes[0].connect());
    let mut exec = |commands: &[&str]| {
        assert_eq!(client.command("MULTI"), Reply::ok());
        for command in commands {
            assert_eq!(client.command(command).to_string(), "+QUEUED");
        }
        client.command("EXEC")
    };
    assert!(exec(&["SET secret 1", "SET b 1"]).is_error("CROSSSLOT"));
    // DBSIZE divides the transaction, so only the commands after it are refused.
    let divided = exec(&["SET a 1", "DBSIZE", "SET a 2", "PING", "SET b 2"]);
    let refused: Vec<bool> = divided.items().expect("replies").iter().map(|item| item.is_error("CROSSSLOT")).collect();
    assert_eq!(refused, [false, false, true, false, true], "{divided}");
    assert!(cross_slot(&mut client).is_some());

    let page = http::request(SocketAddr::from((node.host(), PORTS.metrics)), "GET", "/metrics", "").expect("metrics");
    assert!(page.body.contains("forebay_errors_total{code=\"CROSSSLOT\"} 4\n"), "{}", page.body);
    node.await_words(&["`forebay cluster placement together`"]);
    let log = node.output();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("CROSSSLOT")).collect();
    assert!(matches!(warnings[..], [warning] if !warning.contains("secret")), "{warnings:?}");
}

/// The error of a command whose keys have different slots, if there is one.
fn cross_slot(client: &mut Connection) -> Option<Reply> {
    let pairs = (0..8).map(|n| format!("SINTERSTORE to:{n} from:{n} with:{n}"));
    pairs.map(|command| client.command(&command)).find(|reply| reply.is_error("CROSSSLOT"))
}

mod faults {
    use super::*;

    /// While the owner is dead, requests wait.
    #[test]
    fn transactions_wait_for_a_new_owner() {
        let mut cluster = Cluster::start(ClusterOptions::with("--placement together --min-acks 2"));
        let owner = (0..3).find(|node| owns_all(&mut cluster, *node)).expect("an owner");
        let others: Vec<usize> = (0..3).filter(|node| *node != owner).collect();
        let clients: Vec<Connection> = others.iter().map(|node| cluster.nodes[*node].connect()).collect();
        cluster.nodes[owner].kill();
        let threads = clients.into_iter().map(|mut client| {
            thread::spawn(move || {
                ["MULTI", "INCR one", "INCR other"].iter().for_each(|command| drop(client.command(command)));
                client.command("EXEC")
            })
        });
        let replies: Vec<Reply> = threads.map(|thread| thread.join().expect("a client ends")).collect();
        let mut shown: Vec<String> = replies.iter().map(Reply::to_string).collect();
        shown.sort();
        assert_eq!(shown, ["[:1, :1]", "[:2, :2]"]);
        cluster.nodes[owner].restart();
        cluster.await_settled();
    }
}

fn owns_all(cluster: &mut Cluster, node: usize) -> bool {
    let id = Connection::open(cluster.nodes[node].direct()).expect("a connection").command("CLUSTER MYID").words();
    let status = cluster.forebay(node, &["cluster", "status"]).expect("a status");
    status.lines().any(|line| line.contains(&id) && line.contains(" 16384 "))
}
