//! Hot keys are keys that clients read very often. Replicas answer their reads. After any client
//! has read a new value, no client reads an older one.

use std::time::{Duration, Instant};

use forebay_redis_tests::checker::consistency::{assert_consistent, options};
use forebay_redis_tests::checker::registers::{RegisterOptions, Registers};
use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT, wait_until};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

/// The number of clients whose reads and writes are recorded ([`Registers`]).
const CLIENTS: usize = 12;

/// The number of writes to wait for before, during and after a fault.
const ENOUGH: u64 = 100;

/// A fault that is applied to a node.
type Fault = fn(&mut NodeProcess);

/// In a pipeline, reads after a write see it, and reads before the write do not. The client's node
/// answers some of the reads from its replica, and forwards the others to the owner.
#[test]
fn a_pipeline_sees_its_own_writes_of_a_hot_key() {
    let cluster = Cluster::start(ClusterOptions::with("--replica-reads always"));
    let asked = &cluster.nodes[cluster.others(cluster.owner_of("key"))[0]];
    let mut client = asked.connect();
    let get = encode(&["GET", "key"]);
    for turn in 0..100u32 {
        let before = format!("{turn}");
        let set = |value: &str| encode(&["SET", "key", value]);
        assert_eq!(answers(&mut client, &[set(&before)]), ["+OK\r\n"]);
        let copies = asked.counter("replica_reads");
        let is_copied = || {
            let seen = answers(&mut asked.connect(), &vec![get.clone(); 50]);
            assert!(seen.iter().all(|seen| *seen == bulk(&before)), "{seen:?}");
            asked.counter("replica_reads") > copies
        };
        assert!(eventually(TIMEOUT, is_copied), "the node gets no lease for the key");
        let after = format!("{turn} and after");
        let pipeline = [get.clone(), get.clone(), set(&after), get.clone(), get.clone()];
        let (old, new) = (bulk(&before), bulk(&after));
        assert_eq!(answers(&mut client, &pipeline), [&old, &old, "+OK\r\n", &new, &new], "turn {turn}");
    }
    assert_eq!(answers(&mut client, &[encode(&["FLUSHALL"]), get]), ["+OK\r\n", "$-1\r\n"]);
}

mod alone {
    use super::*;

    /// Replicas answer reads of hot keys while clients write these keys, and while the owner shuts
    /// down, is killed, and is paused. The history must stay linearizable.
    #[test]
    fn a_hot_key_is_never_read_stale() {
        let mut cluster = Cluster::start(ClusterOptions::with("--copies 3 --min-acks 2 --replica-reads always"));
        let (keys, writes, rest) = (3, 0.01, Duration::from_micros(500));
        let mut registers = Registers::new(RegisterOptions { keys, writes, rest, ..options("hot") });
        let names = registers.names();
        registers.add(CLIENTS, &cluster.addresses());
        registers.await_writes(2 * ENOUGH, TIMEOUT);
        let faults: [(&str, Fault); 3] = [
            ("shuts down", |owner| {
                owner.terminate();
                assert!(owner.await_end().success(), "the owner does not shut down cleanly");
                owner.restart();
            }),
            ("is killed", |owner| {
                owner.kill();
                owner.restart();
            }),
            ("is paused", |owner| {
                let awake = Instant::now() + sizes::fault();
                owner.pause();
                wait_until(awake);
                owner.resume();
            }),
        ];
        for (what, fault) in faults {
            let owner =
                (0..cluster.nodes.len()).max_by_key(|node| cluster.owned_of(*node, &names).len()).expect("a node");
            let others = cluster.others(owner);
            // New clients at every node, because earlier clients have left nodes that failed.
            registers.add(6, &cluster.addresses());
            registers.await_writes(ENOUGH, TIMEOUT);
            let served = |cluster: &Cluster| {
                others.iter().map(|node| cluster.nodes[*node].counter("replica_reads")).sum::<u64>()
            };
            let before = served(&cluster);
            fault(&mut cluster.nodes[owner]);
            registers.await_writes(ENOUGH, TIMEOUT);
            cluster.await_settled();
            registers.await_writes(ENOUGH, TIMEOUT);
            let copied = served(&cluster) - before;

            assert!(copied > 1000, "the owner {what}: replicas have answered only {copied} reads");
        }
        assert_consistent(&cluster, registers);
    }

    /// The links to one replica are slow, so its suspension takes a while.
    #[test]
    fn a_later_write_is_not_shown_before_the_write_of_a_hot_key() {
        let options = ClusterOptions::with("--replica-reads always");
        let cluster = Cluster::start(ClusterOptions { has_link_proxies: true, ..options });
        let owner = cluster.owner_of("{key}");
        let follows =
            |node: &usize| cluster.nodes[*node].info("cluster", "raft_role").is_some_and(|role| role != "leader");
        let holder = cluster.others(owner).into_iter().find(follows).expect("only one node leads");
        let [mut writer, mut at_owner, mut at_holder] =
            [owner, owner, holder].map(|node| cluster.nodes[node].connect());
        assert_eq!(writer.command("SET {key} 0"), Reply::ok());
        for (value, writes) in [("1", "SET {key} 1;SET {key}:later 1"), ("2", "MSET {key} 2 {key}:later 2")] {
            let is_cached = || {
                let before = cluster.nodes[holder].counter("replica_reads");
                at_holder.command("GET {key}");
                cluster.nodes[holder].counter("replica_reads") > before
            };
            assert!(eventually(TIMEOUT, is_cached), "the replica gets no lease");
            cluster
                .set_links_to(holder, LinkConditions { delay: Duration::from_millis(50), ..LinkConditions::default() });
            let words = |request: &str| encode(&request.split(' ').collect::<Vec<_>>());
            writer.send(&writes.split(';').flat_map(words).collect::<Vec<_>>()).expect("it is connected");
            at_owner.await_reply("GET {key}:later", &Reply::bulk(value));
            assert_eq!(at_holder.command("GET {key}"), Reply::bulk(value), "after {writes}");
            cluster.set_links(LinkConditions::default());
        }
    }
}

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

/// Sends the requests in one pipeline and returns the replies.
fn answers(client: &mut Connection, requests: &[Vec<u8>]) -> Vec<String> {
    client.send(&requests.concat()).expect("it is connected");
    let mut answer = |_| String::from_utf8(client.read_raw().expect("a reply")).expect("text");
    (0..requests.len()).map(&mut answer).collect()
}
