//! Clients of all nodes wait for elements of the same lists and sorted sets. Each element reaches
//! one client, also when it arrives just as a client's time is over, and while nodes fail, join and
//! leave.

use std::time::Instant;

use forebay_redis_tests::checker::faults::Fault;
use forebay_redis_tests::checker::node_faults::NodeFaults;
use forebay_redis_tests::checker::waiting_clients::{Producers, WaitingClients};
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::encode;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

const CLIENTS: u64 = 1000;
const PRODUCERS: u64 = 4;

/// The faults, which are injected in turn.
const FAULTS: [Fault; 4] = [Fault::Kill, Fault::JoinOrLeave, Fault::Restart, Fault::JoinOrLeave];

/// The faults of the shortest run.
const LEAST_FAULTS: usize = 3;

/// The most elements that may be lost in one round in which no node is killed. A client can get
/// `UNSURE` for an element that was taken just as its slot moved.
const MOST_LOST: u64 = 5;

/// The memory by which a node may grow while it serves waiting clients, in bytes.
const GROWTH: u64 = 16 << 20;

fn used_memory(node: &NodeProcess) -> u64 {
    node.connect().figure("memory", "used_memory")
}

#[test]
fn clients_of_different_nodes_are_served_in_the_order_in_which_they_began_to_wait() {
    let cluster = Cluster::start(ClusterOptions::default());
    let mut clients: Vec<_> = (0..6).map(|number| cluster.nodes[number % 3].connect()).collect();
    let owner = &cluster.nodes[cluster.owner_of("queue")];
    for (number, client) in clients.iter_mut().enumerate() {
        // A node counts its client as blocked before the owner has the request. The client's second
        // key shows at the owner that the request has arrived.
        client.send(&encode(&["BLPOP", "queue", &format!("{{queue}}{number}"), "0"])).expect("the request is sent");
        let has_arrived = || owner.connect().figure("clients", "total_blocking_keys") == number as u64 + 2;
        assert!(eventually(TIMEOUT, has_arrived), "the request of client {number} does not reach the owner");
    }
    let elements: Vec<String> = (0..clients.len()).map(|number| number.to_string()).collect();
    let pushed = cluster.nodes[0].connect().command(&format!("RPUSH queue {}", elements.join(" ")));
    assert_eq!(pushed, Reply::Integer(clients.len() as i64));
    for (client, element) in clients.iter_mut().zip(&elements) {
        let reply = Reply::parse(&client.read_raw().expect("a reply"));
        assert_eq!(reply, Reply::Array(vec![Reply::bulk("queue"), Reply::bulk(element)]));
    }
}

#[test]
fn a_client_that_leaves_while_its_slot_lacks_replicas_takes_no_element() {
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together --min-acks 3"));
    let owner = cluster.owner_of("jobs");
    let (replica, mut operator) = (cluster.others(owner)[0], cluster.nodes[owner].connect());
    assert_eq!(operator.command("RPUSH jobs job"), Reply::Integer(1));
    cluster.nodes[replica].terminate();
    assert!(cluster.nodes[replica].await_end().success());
    let mut worker = cluster.nodes[owner].connect();
    worker.send(&encode(&["BRPOP", "jobs", "0"])).expect("the request is sent");
    assert!(eventually(TIMEOUT, || operator.figure("clients", "blocked_clients") == 1));
    drop(worker);
    cluster.nodes[replica].start();
    cluster.await_settled();
    assert!(eventually(TIMEOUT, || operator.figure("clients", "blocked_clients") == 0));
    assert_eq!(operator.command("LLEN jobs"), Reply::Integer(1));
}

/// The reply waits for replicas of the present owner, not of the former one.
#[test]
fn a_client_gets_its_element_although_the_slot_has_moved_while_it_waited() {
    let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 2"));
    let owner = cluster.owner_of("queue");
    let mut client = cluster.nodes[owner].connect();
    client.send(&encode(&["BLPOP", "queue", "0"])).expect("the request is sent");
    let waits = || cluster.nodes[owner].info("clients", "blocked_clients").as_deref() == Some("1");
    assert!(eventually(TIMEOUT, waits), "the client does not wait");
    let id = cluster.nodes[owner].connect().command("CLUSTER MYID").words();
    cluster.command(owner, &["drain", &id]).unwrap_or_else(|words| panic!("drain: {words}"));
    cluster.await_settled_with(2);
    assert_eq!(cluster.nodes[owner].connect().command("RPUSH queue a"), Reply::Integer(1));
    let reply = Reply::parse(&client.read_raw().expect("a reply"));
    assert_eq!(reply, Reply::Array(vec![Reply::bulk("queue"), Reply::bulk("a")]));
}

mod alone {
    use super::*;

    #[test]
    fn each_element_reaches_one_of_1000_waiting_clients_while_nodes_fail_join_and_leave() {
        let seed = sizes::seed();
        let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 2"));
        let addresses = cluster.addresses();
        let clients = WaitingClients::start(CLIENTS, &addresses, seed);
        let mut faults = NodeFaults::new(&mut cluster, None, seed);
        // The memory of the first node is compared, so it must not restart.
        faults.victims = 1..3;
        let (began, mut memory) = (Instant::now(), Vec::new());
        while began.elapsed() < sizes::check_time(0) || memory.len() < LEAST_FAULTS {
            let fault = FAULTS[memory.len() % FAULTS.len()];
            let unsure = clients.unsure();
            let producers = Producers::start(PRODUCERS, &addresses, memory.len() as u64, seed);
            clients.await_each_served(TIMEOUT);
            faults.inject(fault);
            clients.await_each_served(TIMEOUT);
            let pushed = producers.end();
            let most_lost = if fault == Fault::Kill { u64::MAX } else { MOST_LOST };
            let most_lost = most_lost.min(clients.unsure() - unsure);
            let (lost, slowest) = clients.await_taken(&pushed, addresses[0], most_lost);
            memory.push(used_memory(&faults.cluster.nodes[0]));
            println!(
                "{:6.1?} {fault:?}: {} elements, {lost} lost in unsure replies, the slowest was taken after {slowest:.1?}, \
             {} MiB, {:?}",
                began.elapsed(),
                pushed.len(),
                memory[memory.len() - 1] >> 20,
                clients.errors()
            );
        }
        assert!(clients.repeated().is_empty(), "elements were taken several times: {:?}", clients.repeated());
        // The memory rises and falls by some MiB, so only the lowest values are compared.
        let (first, second) = memory.split_at(memory.len() / 2);
        let [before, after] = [first, second].map(|half| half.iter().min().copied().unwrap_or_default());
        assert!(after < before + GROWTH, "the memory of a node has grown: {memory:?}");
        drop(cluster);
        clients.end();
    }
}
