//! Deadlines of hash fields in a cluster: replicas, hot keys and failovers.

use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

/// The owner's clock is this far behind, so that its fields have expired by the clocks of the replicas.
const OWNER_CLOCK: &str = "-50";

/// These fields expire within [`OWNER_CLOCK`].
const SHORT: &str = "HSETEX KEY EX 45 FIELDS 6 a 10 b 20 c 30 d 40 e 50 f 60";

/// Each short field is changed by a command that depends on it. In the end, none is short.
const CHANGES: &str = "\
HINCRBY KEY a 1|HPERSIST KEY FIELDS 1 a|HEXPIRE KEY 1000 XX FIELDS 1 b|HGETEX KEY EX 2000 FIELDS 1 c|HGETDEL KEY FIELDS 1 d
HSETEX KEY FXX EX 3000 FIELDS 1 e 51|HINCRBYFLOAT KEY e 0.5|HSETEX KEY KEEPTTL FIELDS 2 b 21 g 70|HSETNX KEY h 80
MULTI|HINCRBY KEY f 1|HEXPIRE KEY 4000 GT FIELDS 2 f 0|HEXPIRE KEY 0 FIELDS 1 1|EXEC|HEXPIRE KEY 5000 NX FIELDS 1 0";

const NAMES: &str = "a b c d e f g h 0 1";

fn change_fields_that_seem_expired_to_replicas(cluster: &Cluster, client: &mut Connection, key: &str) {
    let expired = |node: usize| cluster.nodes[node].connect().figure("stats", "expired_subkeys");
    client.command(&SHORT.replace("KEY", key));
    for command in CHANGES.split(['|', '\n']) {
        let reply = client.command(&command.replace("KEY", key));
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply}");
    }
    assert_eq!([1, 2].map(expired), [0, 0], "replicas go by the owner's clock");
}

/// Once the owner has removed a field, no other node may return it from its replica.
#[test]
fn a_replica_serves_no_expired_field() {
    let cluster = Cluster::start(ClusterOptions::with("--replica-reads always"));
    let key = (0..).map(|number| format!("hot:{number}")).find(|key| cluster.owner_of(key) == 0).expect("a key");
    let [mut owner, mut other] = [0, 1].map(|node| cluster.nodes[node].connect());
    let get = format!("HGET {key} short");
    owner.command(&format!("HSET {key} lasting 1"));
    let was_copied = || {
        let copies = cluster.nodes[1].counter("replica_reads");
        owner.command(&format!("HSETEX {key} PX 700 FIELDS 1 short 1"));
        while !owner.command(&get).is_nil() {
            other.command(&get);
        }
        let was_copied = cluster.nodes[1].counter("replica_reads") > copies;
        assert!(other.command(&get).is_nil(), "a copy has outlived the field");
        was_copied
    };
    assert!(eventually(TIMEOUT, was_copied), "the node gets no lease for the key");
}

mod faults {
    use super::*;

    #[test]
    fn new_owner_has_the_fields_and_their_deadlines() {
        let mut cluster = Cluster::prepare(ClusterOptions::with("--min-acks 2"));
        cluster.nodes[0].shift_clock(OWNER_CLOCK);
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        let tag = (0..).map(|number| format!("{{{number}}}")).find(|tag| cluster.owner_of(tag) == 0).expect("a tag");
        let keys = ["small", "large"].map(|name| format!("{tag}{name}"));
        let mut client = cluster.nodes[1].connect();
        // Replicas get a small hash whole, and only the changed fields of a large one.
        for (key, fields) in keys.iter().zip([2, 3000]) {
            let pairs: String = (0..fields).map(|field| format!(" {field} 'some text'")).collect();
            client.command(&format!("HSET {key}{pairs}"));
            change_fields_that_seem_expired_to_replicas(&cluster, &mut client, key);
        }
        let values = r#"["11", "21", "30", nil, "51.5", "61", "70", "80", "some text", nil]"#;
        let before = contents(&mut client, &keys);
        assert!(before.iter().all(|(found, _)| found == values), "{before:?}");
        cluster.await_equal_replicas(&[], TIMEOUT);
        assert_no_repairs(&cluster);

        cluster.nodes[0].kill();
        client.await_reply(&format!("HLEN {}", keys[0]), &Reply::Integer(8));
        assert_eq!(contents(&mut client, &keys), before);
        assert_no_repairs(&cluster);

        // The restarted node gets the deadlines by a full sync. The digests include them.
        cluster.nodes[0].start();
        cluster.await_settled();
        cluster.await_equal_replicas(&[], TIMEOUT);
        assert_eq!(contents(&mut cluster.nodes[0].connect(), &keys), before);
    }
}

/// The values and the deadlines of each hash.
fn contents(client: &mut Connection, keys: &[String]) -> Vec<(String, String)> {
    let mut ask = |command: String| client.command(&format!("{command} {NAMES}")).to_string();
    keys.iter().map(|key| (ask(format!("HMGET {key}")), ask(format!("HPEXPIRETIME {key} FIELDS 10")))).collect()
}

fn assert_no_repairs(cluster: &Cluster) {
    for node in cluster.running() {
        let metrics = http::request(socket(node.host(), PORTS.metrics), "GET", "/metrics", "").expect("metrics");
        assert!(metrics.body.contains("forebay_replication_repairs_total 0"), "a replica has diverged");
    }
}
