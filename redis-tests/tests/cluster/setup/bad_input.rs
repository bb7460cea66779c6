//! Operator mistakes and damaged disks: each error names its cause, and the running cluster is not
//! affected.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};

use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::small_disk::SmallDisk;

#[test]
fn an_error_names_the_port_in_use() {
    for port in [PORTS.peer, PORTS.raft] {
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
        let node = &mut cluster.nodes[0];
        let _taken = TcpListener::bind(socket(node.host(), port)).expect("the address is ours");
        node.start();
        assert!(!node.await_end().success(), "the node runs without port {port}");
        let address = socket(node.host(), port).to_string();
        assert_logs(node, &[&address, "in use"]);
    }
}

#[test]
fn an_unreachable_seed_is_logged_and_retried() {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
    let [first, second] = &mut cluster.nodes[..] else { panic!("two nodes") };
    first.start();
    let missing = socket(second.host(), PORTS.peer).to_string();
    assert!(eventually(TIMEOUT, || first.output().contains(&missing)), "{missing} is not logged:\n{}", first.output());
    assert!(!first.has_ended(), "the node does not wait for the others");
    assert!(!first.is_ready(), "the node serves alone although two are expected");
    second.start();
    cluster.await_settled();
}

/// A peer may disappear without closing its connections. Then it does not reply to HTTP/2 pings
/// either, and the node must close these connections.
#[test]
fn silent_peer_connections_are_closed() {
    /// The start of an HTTP/2 connection, with empty settings (RFC 9113, 3.4).
    const BEGINNING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let callers = [PORTS.peer, PORTS.raft].map(|port| {
        let mut caller = TcpStream::connect(socket(cluster.nodes[0].host(), port)).expect("it listens");
        caller.write_all(BEGINNING).expect("it is taken");
        caller.set_read_timeout(Some(TIMEOUT)).expect("a limit");
        (port, caller)
    });
    for (port, mut caller) in callers {
        let mut said = Vec::new();
        let ended = caller.read_to_end(&mut said);
        assert!(!said.is_empty(), "port {port} does not speak HTTP/2");
        let is_closed = ended.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::ConnectionReset);
        assert!(is_closed, "port {port} keeps the connection open: {ended:?}");
    }
}

mod faults {
    use super::*;

    #[test]
    fn a_node_that_waits_for_others_shuts_down_on_sigterm() {
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
        let node = &mut cluster.nodes[0];
        node.start();
        assert!(eventually(TIMEOUT, || node.connectable()), "the node does not open its ports");
        node.terminate();
        assert!(node.await_end().success(), "{}", node.output());
    }

    /// Two separate clusters have different values under the same keys, so they must never merge by
    /// accident.
    #[test]
    fn a_node_of_another_cluster_is_refused() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let mut elsewhere = Cluster::start(ClusterOptions { nodes: 2, ..ClusterOptions::default() });
        elsewhere.nodes.iter_mut().for_each(NodeProcess::kill);
        let stranger = cluster.prepare_node();
        copy(&elsewhere.nodes[0].data(), &cluster.nodes[stranger].data());
        cluster.nodes[stranger].start();
        cluster.nodes[stranger].await_words(&["another cluster"]);
        assert!(!cluster.nodes[stranger].is_ready(), "the node joined the cluster");
        cluster.nodes[stranger].kill_if_running();
        cluster.await_settled();
        cluster.assert_serves();
    }

    /// This happens when a machine image is copied with its data directory.
    #[test]
    fn a_second_node_with_the_same_id_is_refused() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let id = cluster.nodes[0].connect().command("CLUSTER MYID");
        let id = String::from_utf8_lossy(id.text().expect("an id")).into_owned();
        let twin = cluster.prepare_node();
        copy(&cluster.nodes[0].data(), &cluster.nodes[twin].data());
        cluster.nodes[twin].start();
        cluster.nodes[twin].await_words(&[&format!("node {id} is already running at {}", cluster.nodes[0].host())]);
        assert!(!cluster.nodes[twin].await_end().success(), "the second node succeeded");
        cluster.await_settled();
        cluster.assert_serves();
    }

    #[test]
    fn a_node_with_a_corrupted_raft_log_joins_again_and_no_key_is_lost() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let keys: Vec<String> = (0..200).map(|n| format!("kept:{n}")).collect();
        let mut connection = cluster.nodes[0].connect();
        for key in &keys {
            assert_eq!(connection.command(&format!("SET {key} {key}")), Reply::ok());
        }
        assert_eq!(connection.command("WAIT 2 20000"), Reply::Integer(2), "a write is not on every node");
        cluster.nodes[1].kill();
        let log = largest_file(&cluster.nodes[1].data());
        let mut bytes = fs::read(&log).expect("the log can be read");
        // Overwrite every byte, like a disk that has lost its blocks.
        bytes.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8);
        fs::write(&log, bytes).expect("the log can be written");
        cluster.nodes[1].start();
        cluster.await_settled();
        let name = log.file_name().expect("a name").to_string_lossy().into_owned();
        assert_logs(&cluster.nodes[1], &[&name, "is damaged", "under a new number"]);
        // Read the keys before anything is written, so that a new write cannot hide a lost one.
        for node in cluster.running() {
            let mut connection = node.connect();
            keys.iter().for_each(|key| connection.await_reply(&format!("GET {key}"), &Reply::bulk(key)));
        }
        cluster.assert_serves();
    }

    /// The disk of one node is full while the cluster changes. The others go on, and the node
    /// recovers when there is space again. The node exits as soon as its Raft log must grow. A
    /// command that is at that node then has an unknown result, as after a kill.
    #[test]
    fn a_full_disk_affects_only_its_own_node() {
        let mut cluster = Cluster::prepare(ClusterOptions::default());
        let disk = SmallDisk::mount(&cluster.nodes[2].data());
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        cluster.assert_serves();
        disk.fill();
        // A join changes the cluster's state many times, and each change is appended to the log.
        cluster.add();
        let others = [0, 1, 3];
        let mut connections = others.map(|node| cluster.nodes[node].connect());
        for n in 0..200 {
            let (connection, set) = (&mut connections[n % others.len()], format!("SET full:{n} {n}"));
            let mut reply = connection.command(&set);
            if reply.is_error("UNSURE") {
                assert!(!cluster.nodes[2].await_end().success(), "{set} is unsure, although no node has failed");
                reply = connection.command(&set);
            }
            assert_eq!(reply, Reply::ok(), "{set}");
        }
        let node = &mut cluster.nodes[2];
        if node.has_ended() {
            assert_logs(node, &["space"]);
        }
        node.kill_if_running();
        disk.empty();
        node.restart();
        cluster.await_settled();
        cluster.assert_serves();
    }
}

// ---- helpers ------------------------------------------------------------------------------------

fn assert_logs(node: &NodeProcess, words: &[&str]) {
    let output = node.output();
    let missing: Vec<_> = words.iter().filter(|word| !contains(&output, word)).collect();
    assert!(missing.is_empty(), "{node} does not log {missing:?}:\n{output}");
}

fn contains(text: &str, word: &str) -> bool {
    text.to_lowercase().contains(&word.to_lowercase())
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("the directory is there").map(|entry| entry.expect("an entry")) {
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("the file can be copied");
        }
    }
}

fn largest_file(directory: &Path) -> PathBuf {
    let size = |path: &PathBuf| fs::metadata(path).map_or(0, |data| data.len());
    files(directory).into_iter().max_by_key(size).expect("the directory has files")
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory is there").map(|entry| entry.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
