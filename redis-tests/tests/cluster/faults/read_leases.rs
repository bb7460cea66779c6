//! A replica with a read lease never answers with an older value than a client has seen. Each rule
//! that ensures this has a guard. Without it, the simulator fails, and mostly a scene here, too.

use std::time::{Duration, Instant};

use forebay_redis_tests::checker::faults::Fault;
use forebay_redis_tests::checker::register_check::{self, RegisterCheck};
use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

use crate::postgres::feeds::sync::{SCHEMA, SYNC, groups};

/// The node that owns the keys of the scenes, and those whose clocks are wrong.
const OWNER: usize = 0;
const AHEAD: usize = 1;
const BEHIND: usize = 2;

/// The delay of the links to one replica. A client is much faster, and a lease much longer.
const DELAY: Duration = Duration::from_millis(50);

/// Plays a scene once, and returns true if a client has seen a wrong value.
type Scene = fn(&mut Stage) -> bool;

const SCENES: [(&str, Scene); 10] = [
    ("suspensions", Stage::read_after_write),
    ("suspensions", Stage::read_after_message),
    ("suspensions", Stage::read_after_listing),
    ("resumes", Stage::read_after_read),
    ("write-order", Stage::read_after_later_write),
    ("write-order", Stage::read_after_later_transaction),
    ("clocks", Stage::read_after_expiry),
    ("lacking", Stage::read_of_a_lost_entry),
    ("revalidations", Stage::read_after_truncate),
    ("read-lease", Stage::read_while_cut_off),
];

/// Three nodes in front of a database.
struct Stage {
    cluster: Cluster,
    database: Database,
    clients: Vec<Connection>,
    /// Keys of [`OWNER`] that no scene has used yet.
    keys: Vec<String>,
    /// A row whose key belongs to [`OWNER`].
    row: usize,
    /// The replica that gets changes late, and the other one.
    slow: usize,
    fast: usize,
    last_value: u64,
}

/// It must win its races. In CI, the simulator plays the same scenes.
#[test]
#[ignore = "needs an idle machine: run it by make test-long"]
fn each_guard_of_read_leases_prevents_a_wrong_read() {
    let mut stage = Stage::start();
    for (guard, scene) in SCENES {
        assert!(!(0..sizes::rounds()).any(|_| stage.play(scene)), "a wrong read although {guard} is on");
        stage.switch(guard, 0);
        assert!(eventually(TIMEOUT, || stage.play(scene)), "no wrong read although {guard} is off");
        stage.switch(guard, 1);
    }
}

impl Stage {
    fn start() -> Stage {
        let database = Database::start(SCHEMA);
        let options = ClusterOptions { has_link_proxies: true, ..ClusterOptions::with("--replica-reads always") };
        let mut cluster = Cluster::prepare(options.in_front_of(&database.url(), &groups("wal")));
        cluster.nodes[AHEAD].shift_clock("+30");
        cluster.nodes[BEHIND].shift_clock("-30");
        cluster.nodes.iter_mut().for_each(|node| node.start());
        cluster.await_settled();
        let names = |prefix: &str, count| (0..count).map(|key| format!("{prefix}:{key}")).collect::<Vec<_>>();
        let keys = names("key", 300);
        let keys = cluster.owned_of(OWNER, &keys).into_iter().map(|key| keys[key].clone()).collect();
        let row = cluster.owned_of(OWNER, &names("item", 50))[0];
        // A slow or cut link to the Raft leader would end the leases of all members.
        let is_leader = cluster.nodes[BEHIND].info("cluster", "raft_role").is_some_and(|role| role == "leader");
        let (slow, fast) = if is_leader { (AHEAD, BEHIND) } else { (BEHIND, AHEAD) };
        let clients = cluster.nodes.iter().map(|node| node.connect()).collect();
        Stage { cluster, database, clients, keys, row, slow, fast, last_value: 0 }
    }

    fn play(&mut self, scene: Scene) -> bool {
        let is_wrong = scene(self);
        self.cluster.set_links(LinkConditions::default());
        is_wrong
    }

    fn switch(&mut self, guard: &str, state: u8) {
        for client in &mut self.clients {
            assert_eq!(client.command(&format!("DEBUG GUARD {guard} {state}")), Reply::ok());
        }
    }

    fn read_after_write(&mut self) -> bool {
        let key = self.key_served_by(&[self.slow]);
        self.delay_links();
        let value = self.write(&key, "");
        self.read(self.slow, &key) != value
    }

    fn read_after_message(&mut self) -> bool {
        let key = self.key_served_by(&[self.slow]);
        let mut subscriber = self.cluster.nodes[OWNER].connect().subscribed(&format!("SSUBSCRIBE {key}"));
        self.delay_links();
        let (_writer, value) = self.begin(&format!("SET {key} VALUE;SPUBLISH {key} VALUE"));
        subscriber.next_message();
        self.read(self.slow, &key) != value
    }

    fn read_after_read(&mut self) -> bool {
        let key = self.key_served_by(&[self.slow, self.fast]);
        self.delay_links();
        let (_writer, value) = self.begin(&format!("SET {key} VALUE"));
        // A forwarded read would return only when the slow replica has the change.
        std::thread::sleep(DELAY / 5);
        assert!(eventually(TIMEOUT, || self.read(self.fast, &key) == value));
        self.read(self.slow, &key) != value
    }

    fn read_after_listing(&mut self) -> bool {
        let key = self.key_served_by(&[self.slow]);
        let mut lister = Connection::open(self.cluster.nodes[OWNER].direct()).expect("the cluster port is open");
        self.delay_links();
        self.clients[OWNER].begin(&format!("DEL {key}"));
        assert!(eventually(TIMEOUT, || lister.command(&format!("KEYS {key}")) == Reply::Array(Vec::new())));
        let is_wrong = !self.read(self.slow, &key).is_nil();
        assert_eq!(self.clients[OWNER].next_reply(), Reply::Integer(1));
        is_wrong
    }

    fn read_after_later_write(&mut self) -> bool {
        self.read_after_flag(&["SET KEY VALUE", "SET FLAG VALUE"])
    }

    fn read_after_later_transaction(&mut self) -> bool {
        self.read_after_flag(&["SET KEY VALUE", "MULTI", "SET FLAG VALUE", "EXEC"])
    }

    /// No replica answers the reads of the flag.
    fn read_after_flag(&mut self, requests: &[&str]) -> bool {
        let (key, flag) = (self.key_served_by(&[self.slow]), self.key_served_by(&[]));
        self.delay_links();
        let (_writer, value) = self.begin(&requests.join(";").replace("KEY", &key).replace("FLAG", &flag));
        assert!(eventually(TIMEOUT, || self.read(OWNER, &flag) == value));
        self.read(self.slow, &key) != value
    }

    fn read_after_expiry(&mut self) -> bool {
        let key = self.key_served_by(&[BEHIND]);
        self.write(&key, "PX 100");
        assert!(eventually(TIMEOUT, || self.read(OWNER, &key).is_nil()));
        !self.read(BEHIND, &key).is_nil()
    }

    /// By the replica's clock, the entry has expired when it arrives.
    fn read_of_a_lost_entry(&mut self) -> bool {
        let key = self.key_served_by(&[AHEAD]);
        let (began, value) = (Instant::now(), self.write(&key, "EX 25"));
        self.read(AHEAD, &key) != value && began.elapsed() < Duration::from_secs(25)
    }

    /// The owner drops the entries of the invalidated group only when they are used.
    fn read_after_truncate(&mut self) -> bool {
        let key = format!("item:{}", self.row);
        self.await_lease(self.slow, &key);
        assert_eq!(self.clients[OWNER].command("DEBUG PAUSE-CRON 1"), Reply::ok());
        let value = self.next_value();
        self.database
            .sql(&format!("BEGIN; TRUNCATE items; INSERT INTO items VALUES ({}, '{value}'); COMMIT", self.row));
        assert_eq!(self.clients[OWNER].command(SYNC), Reply::ok());
        let is_wrong = self.read(self.slow, &key) != Reply::bulk(&value);
        assert_eq!(self.clients[OWNER].command("DEBUG PAUSE-CRON 0"), Reply::ok());
        is_wrong
    }

    fn read_while_cut_off(&mut self) -> bool {
        let key = self.key_served_by(&[self.slow]);
        self.cluster.set_links_to(self.slow, LinkConditions { is_cut: true, ..LinkConditions::default() });
        let value = self.write(&key, "");
        self.read(self.slow, &key) != value
    }

    /// A new key with a value, whose reads these replicas answer.
    fn key_served_by(&mut self, replicas: &[usize]) -> String {
        let key = self.keys.pop().expect("the scenes need fewer keys");
        self.write(&key, "");
        replicas.iter().for_each(|replica| self.await_lease(*replica, &key));
        key
    }

    fn await_lease(&mut self, replica: usize, key: &str) {
        let reads = vec![vec!["GET".to_owned(), key.to_owned()]; 10];
        let answers_all = || {
            let before = self.cluster.nodes[replica].counter("replica_reads");
            self.clients[replica].pipeline(&reads).expect("the node replies");
            self.cluster.nodes[replica].counter("replica_reads") == before + reads.len() as u64
        };
        assert!(eventually(TIMEOUT, answers_all), "node {replica} does not answer the reads of {key}");
    }

    fn delay_links(&self) {
        self.cluster.set_links_to(self.slow, LinkConditions { delay: DELAY, ..LinkConditions::default() });
    }

    /// Sends a pipeline to the owner, and does not wait. Semicolons separate the requests, and
    /// `VALUE` stands for a new value.
    fn begin(&mut self, requests: &str) -> (Connection, Reply) {
        let (mut writer, value) = (self.cluster.nodes[OWNER].connect(), self.next_value());
        let words = |request: &str| encode(&request.split(' ').collect::<Vec<_>>());
        let pipeline: Vec<u8> = requests.replace("VALUE", &value).split(';').flat_map(words).collect();
        writer.send(&pipeline).expect("it is connected");
        (writer, Reply::bulk(&value))
    }

    fn write(&mut self, key: &str, options: &str) -> Reply {
        let value = self.next_value();
        assert_eq!(self.clients[OWNER].command(format!("SET {key} {value} {options}").trim_end()), Reply::ok());
        Reply::bulk(&value)
    }

    fn read(&mut self, node: usize, key: &str) -> Reply {
        let reply = self.clients[node].command(&format!("GET {key}"));
        assert!(!matches!(reply, Reply::Error(_)), "GET {key}: {reply}");
        reply
    }

    fn next_value(&mut self) -> String {
        self.last_value += 1;
        self.last_value.to_string()
    }
}

mod checkers {
    use super::*;

    #[test]
    fn reads_at_all_nodes_are_linearizable_under_faults() {
        let faults = vec![Fault::Kill, Fault::Pause, Fault::Partition, Fault::Restart, Fault::JoinOrLeave, Fault::Cut];
        let check = RegisterCheck { seed: sizes::seed(), duration: sizes::check_time(8), faults };
        let report = register_check::check(&check);
        println!("{report}");
        assert_eq!(report.violation, None, "seed {}", check.seed);
        assert!(report.replica_reads > 100, "replicas have answered too few reads for a check");
    }
}
