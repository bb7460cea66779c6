//! Replicas answer the reads of plain clients: which reads they get, and that pipelines keep their
//! order. `faults/read_leases.rs` checks that their answers are never out of date.

use std::collections::HashMap;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

const KEYS: usize = 60;

#[test]
fn reads_stay_at_a_node_or_in_its_zone_while_they_outnumber_writes() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    for (node, zone) in cluster.nodes.iter_mut().zip(["a", "b", "c"]) {
        node.add_args(&["--zone", zone]);
        node.start();
    }
    cluster.await_settled();
    cluster.prepare_frontend(&[0]);
    cluster.frontends[0].add_args(&["--zone", "c"]);
    cluster.frontends[0].restart();

    a_node_forwards_no_reads(&cluster.nodes[0]);
    owners_learn_of_reads_at_replicas(&cluster);
    writes_end_the_leases(&cluster.nodes[0]);
    a_frontend_reads_in_its_zone(&cluster);
    pipelines_keep_their_order(&cluster);
    a_paused_request_keeps_its_place_in_a_pipeline(&cluster);
    assert!(cluster.command(0, &["placement", "together"]).is_ok());
    cluster.await_settled();
    pipelines_keep_their_order(&cluster);
    a_node_can_switch_its_leases_off(&cluster);
}

fn a_node_forwards_no_reads(node: &NodeProcess) {
    let mut client = node.connect();
    write_all(&mut client);
    let forwards_none = || {
        let before = node.counter("forwarded_requests");
        read_all(&mut client);
        let values = client.command(&format!("MGET {}", names().join(" ")));
        assert_eq!(values, Reply::Array(names().iter().map(|name| Reply::bulk(name)).collect()));
        node.counter("forwarded_requests") == before
    };
    assert!(eventually(TIMEOUT, forwards_none), "the node still forwards reads");
}

/// Otherwise the owners would evict the keys that are read most.
fn owners_learn_of_reads_at_replicas(cluster: &Cluster) {
    let name = &names()[cluster.owned_of(1, &names())[0]];
    let (mut owner, mut client) = (cluster.nodes[1].connect(), cluster.nodes[0].connect());
    assert_eq!(owner.command("CONFIG SET maxmemory-policy allkeys-lfu"), Reply::ok());
    assert_eq!(owner.command("CONFIG SET lfu-log-factor 0"), Reply::ok());
    let mut uses = || match owner.command(&format!("OBJECT FREQ {name}")) {
        Reply::Integer(uses) => uses,
        other => panic!("{other}"),
    };
    let is_counted = || {
        let (before, forwarded) = (uses(), cluster.nodes[0].counter("forwarded_requests"));
        assert_eq!(client.command(&format!("GET {name}")), Reply::bulk(name));
        cluster.nodes[0].counter("forwarded_requests") == forwarded && eventually(TIMEOUT, || uses() > before)
    };
    assert!(eventually(TIMEOUT, is_counted));
}

fn writes_end_the_leases(node: &NodeProcess) {
    let mut client = node.connect();
    a_node_forwards_no_reads(node);
    let has_none = || {
        read_all(&mut client);
        write_all(&mut client);
        node.counter("replica_read_slots") == 0
    };
    assert!(eventually(TIMEOUT, has_none), "the node keeps slots that are written as often as read");
}

fn a_frontend_reads_in_its_zone(cluster: &Cluster) {
    let mut client = cluster.frontends[0].connect();
    let hits = || -> Vec<u64> {
        let of = |node: &NodeProcess| node.info("stats", "keyspace_hits")?.parse().ok();
        cluster.nodes.iter().map(|node| of(node).expect("INFO has the hits")).collect()
    };
    let stays_in_zone = || {
        let before = hits();
        read_all(&mut client);
        assert!(client.command(&format!("MGET {}", names().join(" "))).items().is_some());
        hits() == [before[0], before[1], before[2] + 2 * KEYS as u64]
    };
    assert!(eventually(TIMEOUT, stays_in_zone), "the frontend still reads in other zones");
    assert!(client.command("GET nothing").is_nil());

    // A pause of the zone's node holds back only the reads of its own keys.
    let name = &names()[cluster.owned_of(0, &names())[0]];
    let mut paused = cluster.nodes[2].connect();
    assert_eq!(paused.command("CLIENT PAUSE 600000 ALL"), Reply::ok());
    assert_eq!(client.command(&format!("GET {name}")), Reply::bulk(name));
    assert_eq!(paused.command("CLIENT UNPAUSE"), Reply::ok());
}

/// Mostly reads, so that replicas answer some requests of a pipeline, and owners the others.
fn pipelines_keep_their_order(cluster: &Cluster) {
    let mut random = StdRng::seed_from_u64(sizes::seed());
    let replica_reads = || cluster.nodes.iter().map(|node| node.counter("replica_reads")).sum::<u64>();
    for process in cluster.nodes.iter().chain(&cluster.frontends) {
        let mut client = process.connect();
        write_all(&mut client);
        let mut model: HashMap<String, String> = names().into_iter().map(|name| (name.clone(), name)).collect();
        // The frontend reads at the last node, which is in its zone.
        let reader = process.number().min(cluster.nodes.len() - 1);
        let owns_all = cluster.owned_of(reader, &names()).len() == KEYS;
        let (enough, mut pipelines) = (if owns_all { 0 } else { replica_reads() + 500 }, 0);
        let has_enough = || {
            for _ in 0..10 {
                let length = random.random_range(1..100);
                let (requests, expected): (Vec<_>, Vec<_>) = (0..length).map(|_| any(&mut random, &mut model)).unzip();
                assert_eq!(client.pipeline(&requests).expect("it replies"), expected, "{process}: {requests:?}");
                pipelines += 1;
            }
            pipelines >= 30 && replica_reads() >= enough
        };
        assert!(eventually(TIMEOUT, has_enough), "replicas answer too few reads of {process}");
    }
}

/// The request for the node's own key waits while its neighbours already have their answers.
fn a_paused_request_keeps_its_place_in_a_pipeline(cluster: &Cluster) {
    let [own, other] = [0, 1].map(|node| names().swap_remove(cluster.owned_of(node, &names())[0]));
    let [mut client, mut here, mut there] = [0, 0, 1].map(|node| cluster.nodes[node].connect());
    assert_eq!(client.command(&format!("SET {other} 0")), Reply::ok());
    let forwarded = cluster.nodes[0].counter("forwarded_requests");
    assert_eq!(there.command("CLIENT PAUSE 60000 WRITE"), Reply::ok());
    let increment = encode(&["INCR", &other]);
    client.send(&[&increment[..], &encode(&["SET", &own, "new"]), &increment].concat()).expect("it is connected");
    assert!(eventually(TIMEOUT, || cluster.nodes[0].counter("forwarded_requests") == forwarded + 2));
    assert_eq!(here.command("CLIENT PAUSE 60000 WRITE"), Reply::ok());
    assert_eq!(there.command("CLIENT UNPAUSE"), Reply::ok());
    assert_eq!(client.next_reply(), Reply::Integer(1));
    assert_eq!(here.command("CLIENT UNPAUSE"), Reply::ok());
    assert_eq!([client.next_reply(), client.next_reply()], [Reply::ok(), Reply::Integer(2)]);
    assert_eq!(client.command(&format!("GET {own}")), Reply::bulk("new"));
}

fn a_node_can_switch_its_leases_off(cluster: &Cluster) {
    let node = &cluster.nodes[cluster.others(cluster.owner_of("any"))[0]];
    a_node_forwards_no_reads(node);
    let mut client = node.connect();
    assert!(client.command("CONFIG SET replica-reads sometimes").is_error("ERR"));
    assert_eq!(client.command("CONFIG SET replica-reads off"), Reply::ok());
    let before = node.counter("forwarded_requests");
    read_all(&mut client);
    assert_eq!(node.counter("forwarded_requests"), before + KEYS as u64);
    assert!(eventually(TIMEOUT, || node.counter("replica_read_slots") == 0));
}

/// A random request, and its reply if all earlier ones have taken effect, and no later one.
fn any(random: &mut StdRng, model: &mut HashMap<String, String>) -> (Vec<String>, Reply) {
    let [key, other] = [(); 2].map(|()| format!("key:{}", random.random_range(0..KEYS)));
    let value = |key: &String| model.get(key).map_or(Reply::NilBulk, |value| Reply::bulk(value));
    let (words, reply) = match random.random_range(0..100) {
        0 => (format!("DEL {key}"), Reply::Integer(model.remove(&key).map_or(0, |_| 1))),
        1..3 => {
            let value = random.random::<u32>().to_string();
            model.insert(key.clone(), value.clone());
            (format!("SET {key} {value}"), Reply::ok())
        }
        3 => (format!("MGET {key} {other}"), Reply::Array(vec![value(&key), value(&other)])),
        4 => (format!("TTL {key}"), Reply::Integer(if model.contains_key(&key) { -1 } else { -2 })),
        _ => (format!("GET {key}"), value(&key)),
    };
    (words.split(' ').map(str::to_owned).collect(), reply)
}

fn names() -> Vec<String> {
    (0..KEYS).map(|key| format!("key:{key}")).collect()
}

/// Gives each key its own name as value.
fn write_all(client: &mut Connection) {
    let requests: Vec<_> = names().into_iter().map(|name| vec!["SET".to_owned(), name.clone(), name]).collect();
    assert_eq!(client.pipeline(&requests).expect("it replies"), vec![Reply::ok(); KEYS]);
}

fn read_all(client: &mut Connection) {
    let requests: Vec<_> = names().into_iter().map(|name| vec!["GET".to_owned(), name]).collect();
    let values: Vec<_> = names().iter().map(|name| Reply::bulk(name)).collect();
    assert_eq!(client.pipeline(&requests).expect("it replies"), values);
}
