//! Clients' keys fill 90 % of their share, and the system kills a node that needs more memory than the
//! manual advises. No event or other client then evicts a key, causes a refusal or kills a node.
//!
//! `FOREBAY_SEED` chooses the commands and the order of the events.

mod commands;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::failover_client::{CallResult, FailoverClient};
use forebay_redis_tests::cluster::node::{PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::memory_cap::MemoryCap;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::support::{EVICTS_ANY_KEY, advised_container, cap_at, options, start_capped, stop};
use commands::{COLLECTIONS, Commands};

/// The rows have twice the size of a node's memory. Compression saves a quarter of that.
const GROUPS: &str = "[[group]]\nname = 'row'\nkey = 'row:{id}'\nas = 'string'\n\
                      load = \"SELECT left(encode(string_agg(sha256(int8send($1::int8 * 1172 + n)), ''), 'base64'), 50000) \
                      FROM generate_series(1, 1172) n\"\n";

/// The clients that send random commands, and those that read no reply.
const CLIENTS: u64 = 2;
const SLOW_CLIENTS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Shape {
    SmallKeys,
    HugeCollections,
    /// Collections of 12 MB beside keys of 1 KB.
    Mixed,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Restart,
    Failover,
    JoinAndLeave,
    Compaction,
    Export,
}

struct Run {
    cluster: Cluster,
    /// One for each node. The last node only joins and leaves.
    caps: Vec<Option<MemoryCap>>,
    /// The bytes at which the system kills a node.
    container: u64,
    random: StdRng,
}

#[test]
fn nothing_crowds_out_keys() {
    check(Shape::Mixed, "together", Duration::ZERO);
}

#[test]
#[ignore = "takes 30 minutes: make test-long runs it"]
fn nothing_crowds_out_keys_in_a_long_run() {
    for shape in [Shape::HugeCollections, Shape::SmallKeys] {
        for placement in ["spread", "together"] {
            check(shape, placement, sizes::check_time(1800) / 4);
        }
    }
}

/// Each event happens at least once, and they repeat until `time` has passed.
fn check(shape: Shape, placement: &str, time: Duration) {
    let database = Database::start("");
    let options = options(3, 128, &format!("--appendonly yes --placement {placement} {EVICTS_ANY_KEY}"));
    let mut run = Run::start(ClusterOptions { has_defaults: true, ..options }.in_front_of(&database.url(), GROUPS));
    let (commands, mut client) = (&Commands::for_placement(placement), run.connect(0));
    let sessions = fill(&mut client, commands, shape);
    commands.assert_valid(&mut client);
    let lengths = commands.lengths(&mut client);

    let (is_done, addresses, until) = (&AtomicBool::new(false), &run.cluster.addresses()[..3], Instant::now() + time);
    let (mut events, replies) = (0, &mut 0);
    thread::scope(|scope| {
        let stopping = StopOnDrop::new(is_done);
        let seed = sizes::seed();
        scope.spawn(move || read_slowly(addresses, commands, seed, is_done));
        let spawn = |at| scope.spawn(move || send_commands(addresses, commands, seed + at, is_done));
        let clients = Vec::from_iter((1..=CLIENTS).map(spawn));
        while events == 0 || Instant::now() < until && !clients.iter().any(|client| client.is_finished()) {
            events += run.cause_each_event();
        }
        drop(stopping);
        *replies = clients.into_iter().map(|client| client.join().expect("no command gets OOM")).sum();
    });

    let mut client = run.connect(0);
    let found = client.run_all((0..sessions).map(|at| format!("EXISTS session:{at}")));
    assert_eq!(found.iter().filter(|found| **found == Reply::Integer(1)).count(), sessions);
    assert_eq!(commands.lengths(&mut client), lengths);
    run.assert_nothing_was_evicted();
    run.cluster.await_equal_replicas(&[], TIMEOUT);
    println!("{shape:?}, {placement}: {events} events and {replies} replies; no eviction, OOM or kill");
}

/// Fills 90 % of the keys' share. Returns the number of sessions.
fn fill(client: &mut Connection, commands: &Commands, shape: Shape) -> usize {
    let share = client.figure("memory", "maxmemory_keys");
    let (huge_part, session_bytes) = match shape {
        Shape::SmallKeys => (2, 200),
        Shape::Mixed => (12, 1000),
        Shape::HugeCollections => (15, 200),
    };
    for collection in COLLECTIONS {
        commands.fill(client, collection, ["", "mid:"], [share * huge_part / 100, share * 22 / 1000]);
    }
    let (value, mut sessions) = ("s".repeat(session_bytes), 0);
    while client.figure("memory", "used_memory_keys") < share / 10 * 9 {
        client.run_all((sessions..sessions + 500).map(|at| format!("SET session:{at} {value} EX 9000")));
        sessions += 500;
    }
    sessions
}

/// Returns the number of replies without an error.
fn send_commands(addresses: &[SocketAddr], commands: &Commands, seed: u64, is_done: &AtomicBool) -> u64 {
    let mut client = FailoverClient::new(addresses.to_vec(), seed as usize, TIMEOUT);
    let (mut random, mut replies) = (StdRng::seed_from_u64(seed), 0);
    while !is_done.load(Relaxed) {
        for args in commands.choose(&mut random) {
            let CallResult::Reply(reply) = client.call(&args) else { break };
            let mut parts = std::iter::once(&reply).chain(reply.items().unwrap_or_default());
            assert_eq!(parts.find(|part| part.is_error("OOM")), None, "{:.100}", args.join(" "));
            replies += u64::from(!reply.is_error(""));
        }
        // The pace leaves CPU time for the nodes' heartbeats.
        thread::sleep(Duration::from_millis(2));
    }
    replies
}

/// Keeps a few connections that ask for much and read nothing.
fn read_slowly(addresses: &[SocketAddr], commands: &Commands, seed: u64, is_done: &AtomicBool) {
    let (mut random, mut clients) = (StdRng::seed_from_u64(seed), VecDeque::new());
    while !is_done.load(Relaxed) {
        if let Ok(mut client) = Connection::open(*addresses.choose(&mut random).expect("a node")) {
            // The node may stop meanwhile.
            let _sent = client.send(&encode(&commands.choose_large_read(&mut random)).repeat(3));
            clients.push_front(client);
            clients.truncate(SLOW_CLIENTS);
        }
        thread::sleep(Duration::from_millis(random.random_range(100..1500)));
    }
}

impl Run {
    fn start(options: ClusterOptions) -> Run {
        let mut cluster = Cluster::start(options);
        let container = advised_container(&cluster.nodes[0]);
        let caps = cluster.nodes.iter().map(|node| cap_at(node, container)).chain([None]).collect();
        cluster.prepare_node();
        Run { cluster, caps, container, random: StdRng::seed_from_u64(sizes::seed()) }
    }

    fn connect(&self, node: usize) -> Connection {
        Connection::open_within(self.cluster.nodes[node].address(), TIMEOUT).expect("the node accepts")
    }

    /// Returns the number of events.
    fn cause_each_event(&mut self) -> usize {
        let mut events = [Event::Restart, Event::Failover, Event::JoinAndLeave, Event::Compaction, Event::Export];
        events.shuffle(&mut self.random);
        for event in events {
            let (node, began) = (self.random.random_range(0..3), Instant::now());
            self.cause(event, node);
            self.cluster.await_settled();
            println!("{event:?} at node {node} took {:.1?}", began.elapsed());
            self.assert_nothing_was_evicted();
        }
        events.len()
    }

    fn cause(&mut self, event: Event, node: usize) {
        match event {
            Event::Restart => {
                stop(&mut self.cluster.nodes[node]);
                self.start_node(node);
            }
            Event::Failover => {
                let owner = self.cluster.owner_of("{all}");
                self.cluster.nodes[owner].kill();
                self.cluster.await_settled_with(2);
                self.start_node(owner);
            }
            Event::JoinAndLeave => {
                let name = format!("{}:{}", self.cluster.nodes[3].host(), PORTS.peer);
                self.start_node(3);
                self.cluster.await_settled();
                self.cluster.command(node, &["drain", &name]).expect("the node is drained");
                self.assert_nothing_was_evicted();
                stop(&mut self.cluster.nodes[3]);
                self.cluster.nodes[3].wipe();
                assert!(eventually(TIMEOUT, || self.cluster.command(node, &["remove", &name]).is_ok()));
            }
            Event::Compaction => self.connect(node).await_reply("SAVE", &Reply::ok()),
            Event::Export => {
                let node = &self.cluster.nodes[node];
                let (file, url) = (node.data().join("backup.rdb"), format!("redis://{}", node.address()));
                self.cluster.run(&["export", file.to_str().expect("a path"), "--from", &url]).expect("an export");
                std::fs::remove_file(file).expect("the export's file");
            }
        }
    }

    fn start_node(&mut self, node: usize) {
        self.caps[node] = None;
        self.caps[node] = start_capped(&mut self.cluster.nodes[node], self.container);
    }

    #[track_caller]
    fn assert_nothing_was_evicted(&mut self) {
        for node in self.cluster.nodes.iter_mut().filter(|node| node.is_started()) {
            assert!(!node.has_ended(), "{node} was killed: {}", node.output_tail());
            assert_eq!(node.connect().figure("stats", "evicted_client_keys"), 0, "{node}");
        }
    }
}
