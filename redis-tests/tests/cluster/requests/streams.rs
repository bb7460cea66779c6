//! Streams in a cluster: reads that wait at any node, and failovers.

use std::collections::BTreeSet;

use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

const CHANGES: &str = "\
XGROUP CREATE KEY workers 0|XREADGROUP GROUP workers one COUNT 3 STREAMS KEY >|XACK KEY workers 1|XCLAIM KEY workers two 0 2
XREADGROUP GROUP workers one STREAMS KEY 0|XREADGROUP GROUP workers two COUNT 50 BLOCK 0 STREAMS KEY >|XDEL KEY 3
XAUTOCLAIM KEY workers three 0 0 COUNT 2|XADD KEY * job late|XADD KEY MAXLEN ~ 2980 * job later|XTRIM KEY MAXLEN ~ 2960
MULTI|XGROUP CREATE KEY others 0|XGROUP SETID KEY others 2|XREADGROUP GROUP others one COUNT 1 NOACK STREAMS KEY KEY > >|EXEC
XGROUP CREATECONSUMER KEY workers four|XGROUP DELCONSUMER KEY workers one|XSETID KEY 99999999999999";

/// Everything about the streams, except the fields that may differ between nodes.
fn contents(client: &mut Connection) -> [String; 3] {
    let local = regex::Regex::new(r#""(radix-tree-\w+|seen-time)", :\d+"#).expect("a regex");
    ["{a}small", "{a}large", "{a}empty"].map(|key| {
        local.replace_all(&client.command(&format!("XINFO STREAM {key} FULL COUNT 0")).to_string(), "").into_owned()
    })
}

#[test]
fn replica_does_not_redirect_a_blocking_read_after_readonly() {
    let cluster = Cluster::start(ClusterOptions::default());
    cluster.nodes[0].connect().command("XADD jobs 1 job old");
    for replica in cluster.others(cluster.owner_of("jobs")) {
        let mut client = Connection::open(cluster.nodes[replica].direct()).expect("a connection");
        assert_eq!(client.command("READONLY"), Reply::ok());
        let plain = client.command("XREAD STREAMS jobs 0");
        if !plain.to_string().contains("MOVED") {
            return assert!(client.command("XREAD BLOCK 10 STREAMS jobs $").is_nil());
        }
    }
    panic!("no replica serves reads");
}

mod faults {
    use super::*;

    #[test]
    fn new_owner_has_the_entries_groups_and_pending_entries() {
        let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 3"));
        let owner = cluster.owner_of("{a}");
        // Approximate trimming must not depend on the blocks of a replica.
        cluster.nodes[owner].connect().command("CONFIG SET stream-node-max-entries 7");
        let mut client = cluster.nodes[cluster.others(owner)[0]].connect();
        // Replicas get a small stream whole, and repeat the commands for a large one.
        for (key, entries) in [("{a}small", 4), ("{a}large", 3000)] {
            let add = |id: usize| ["XADD", key, &id.to_string(), "job", "some text"].map(str::to_owned).to_vec();
            client.pipeline(&(1..=entries).map(add).collect::<Vec<_>>()).expect("replies");
            for command in CHANGES.split(['|', '\n']) {
                let reply = client.command(&command.replace("KEY", key));
                assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply}");
            }
        }
        client.command("XGROUP CREATE {a}empty workers $ MKSTREAM");
        let before = contents(&mut client);

        cluster.nodes[owner].kill();
        client.await_reply("TYPE {a}empty", &Reply::Simple(b"stream".to_vec()));
        assert!(contents(&mut client) == before, "the new owner has other streams");
        for node in cluster.others(owner) {
            let metrics = http::request(socket(cluster.nodes[node].host(), PORTS.metrics), "GET", "/metrics", "");
            assert!(
                metrics.expect("metrics").body.contains("forebay_replication_repairs_total 0"),
                "a replica has diverged"
            );
        }
    }

    #[test]
    fn entry_reaches_every_reader_and_one_consumer_of_each_group_also_after_a_move() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let owner = cluster.owner_of("jobs");
        let nodes: Vec<_> = cluster.others(owner).into_iter().map(|node| &cluster.nodes[node]).collect();
        let mut client = nodes[0].connect();
        for command in ["XADD jobs 1 job old", "XGROUP CREATE jobs a $", "XGROUP CREATE jobs b $"] {
            client.command(command);
        }
        let wait = |request: &str| {
            let mut clients: Vec<_> = nodes.iter().copied().cycle().take(4).map(NodeProcess::connect).collect();
            for client in &mut clients {
                client.begin(request);
            }
            clients
        };
        let readers = wait("XREAD COUNT 1 BLOCK 0 STREAMS jobs $");
        let groups =
            ["a", "b"].map(|group| wait(&format!("XREADGROUP GROUP {group} me COUNT 1 BLOCK 0 STREAMS jobs >")));
        assert!(eventually(TIMEOUT, || nodes
            .iter()
            .all(|node| node.connect().figure("clients", "blocked_clients") == 6)));

        cluster.nodes[owner].terminate();
        assert!(cluster.nodes[owner].await_end().success());
        for id in 2..6 {
            client.command(&format!("XADD jobs {id} job new"));
        }
        let entry = |id| format!(r#"[["jobs", [["{id}-0", ["job", "new"]]]]]"#);
        let replies = |clients: Vec<Connection>| {
            clients.into_iter().map(|mut client| client.next_reply().to_string()).collect::<BTreeSet<_>>()
        };
        assert_eq!(replies(readers), [entry(2)].into());
        for consumers in groups {
            assert_eq!(replies(consumers), (2..6).map(entry).collect());
        }
    }
}
