//! Measures how long after a commit any node serves the replaced value, while the database and the feeds are
//! under strain. The audit runs meanwhile.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use super::psql::Psql;
use crate::cluster::link_proxy::{LinkConditions, LinkProxy};
use crate::cluster::node::TIMEOUT;
use crate::cluster::nodes::{Cluster, ClusterOptions};
use crate::connection::Connection;
use crate::database::Database;
use crate::process::eventually;
use crate::reply::Reply;
use crate::stop_on_drop::StopOnDrop;

/// The nodes' `--feed-down-ttl`.
pub const LIMIT: Duration = Duration::from_secs(5);

/// The rows change in turn, and a round takes longer than the limit. So no commit hides a missed one.
const ROWS: usize = 35;
const WRITE_PAUSE: Duration = Duration::from_millis(200);
const READ_PAUSE: Duration = Duration::from_millis(50);

const STRAIN_TIME: Duration = Duration::from_secs(7);
const FEEDS: [&str; 2] = ["wal", "notify"];
const UNPOISONED: &str = "no thread panics while it holds the lock";

#[derive(Clone, Copy, Debug)]
pub enum Strain {
    /// One transaction inserts many rows into another followed table.
    BulkLoad,
    /// The bytes of the feeds' connections arrive late.
    ThrottledFeed,
    /// The feeds lose their connections and their slot while a transaction stays open.
    LongTransaction,
    /// `pg_restore --clean` brings earlier rows back.
    Restore,
    PausedLeader,
}

impl Strain {
    pub const ALL: [Strain; 5] =
        [Strain::BulkLoad, Strain::ThrottledFeed, Strain::LongTransaction, Strain::Restore, Strain::PausedLeader];
}

#[derive(Debug, Default)]
pub struct AgeReport {
    pub reads: u64,
    pub strains: usize,
    /// The longest time from a commit to the start of a read that lacked it, and the key.
    pub oldest: (Duration, String),
    pub audited: u64,
    pub audit_alarms: u64,
}

struct Scene {
    database: Database,
    proxy: LinkProxy,
    /// The present value of each row. Writers hold the lock.
    values: Mutex<Vec<String>>,
    /// By row and value, the time after the commit that has replaced it. The empty value stands for nil.
    replaced: Mutex<HashMap<(usize, String), Instant>>,
    is_over: AtomicBool,
}

/// Applies all strains in turn, and repeats them for `duration`. Each node first runs `command`.
///
/// # Panics
/// When the cluster does not recover from a strain.
pub fn check(strains: &[Strain], duration: Duration, command: &str) -> AgeReport {
    let (scene, cluster) = start();
    for node in &cluster.nodes {
        assert!(!node.connect().command(command).is_error(""));
    }
    let (scene, mut report, began) = (&scene, AgeReport::default(), Instant::now());
    thread::scope(|scope| {
        let stop = StopOnDrop::new(&scene.is_over);
        scope.spawn(|| scene.write());
        let readers = Vec::from_iter(cluster.addresses().into_iter().map(|node| scope.spawn(move || scene.read(node))));
        while report.strains < strains.len() || began.elapsed() < duration {
            thread::sleep(Duration::from_secs(1));
            scene.apply(strains[report.strains % strains.len()], report.strains / strains.len(), &cluster);
            await_followed(&cluster);
            report.strains += 1;
        }
        drop(stop);
        for (reads, oldest) in readers.into_iter().map(|reader| reader.join().expect("a reader does not panic")) {
            (report.reads, report.oldest) = (report.reads + reads, oldest.max(report.oldest.clone()));
        }
    });
    let sum = |field| cluster.running().map(|node| node.connect().figure("forebay", field)).sum();
    AgeReport { audited: sum("audited_fresh"), audit_alarms: sum("audited_stale"), ..report }
}

fn start() -> (Scene, Cluster) {
    let database = Database::start(&format!(
        "CREATE TABLE item (id int PRIMARY KEY, version int); CREATE TABLE bulk (LIKE item INCLUDING ALL);
         INSERT INTO item SELECT generate_series(0, {ROWS}), 0"
    ));
    let outside = Ipv4Addr::new(127, 0, 0, 2);
    let proxy = LinkProxy::between(outside, Ipv4Addr::LOCALHOST, &[database.port()], 0);
    let group = |table: &str, feed: &str| {
        format!(
            "[[group]]\nname = '{table}_{feed}'\nkey = '{table}_{feed}:{{id}}'\nas = 'string'\nfeed = '{feed}'\n\
             load = 'SELECT version FROM {table} WHERE id = $1'\ninvalidated_by = 'auto'\n"
        )
    };
    let groups = FEEDS.map(|feed| group("item", feed) + &group("bulk", feed)).concat();
    let url = database.url().replace("127.0.0.1", &outside.to_string());
    let args = format!("--feed-origin {url} --feed-down-ttl {}s --audit-interval 200ms", LIMIT.as_secs());
    let cluster = Cluster::start(ClusterOptions::with(&args).in_front_of(&database.url(), &groups));
    await_followed(&cluster);
    let (values, (replaced, is_over)) = (Mutex::new(vec!["0".to_owned(); ROWS]), Default::default());
    (Scene { database, proxy, values, replaced, is_over }, cluster)
}

fn await_followed(cluster: &Cluster) {
    cluster.await_settled();
    let mut client = cluster.nodes[0].connect();
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    client.await_figure("unfollowed_groups", 0);
}

impl Scene {
    fn write(&self) {
        let mut psql = Psql::open(&self.database.url());
        for version in (1..).take_while(|_| !self.is_over.load(Relaxed)) {
            thread::sleep(WRITE_PAUSE);
            let (row, mut values) = (version % ROWS, self.values.lock().expect(UNPOISONED));
            let written = psql.run(&format!("UPDATE item SET version = {version} WHERE id = {row} RETURNING version"));
            let old = std::mem::replace(&mut values[row], written.expect("the database answers").remove(0));
            self.replaced.lock().expect(UNPOISONED).insert((row, old), Instant::now());
        }
    }

    fn read(&self, node: SocketAddr) -> (u64, (Duration, String)) {
        let mut client = Connection::open_within(node, TIMEOUT).expect("the node listens");
        let (mut reads, mut oldest) = (0, Default::default());
        while !self.is_over.load(Relaxed) {
            for (row, key) in (0..ROWS).flat_map(|row| FEEDS.map(|feed| (row, format!("item_{feed}:{row}")))) {
                let (began, reply) = (Instant::now(), client.command(&format!("GET {key}")));
                if reply.is_error("") {
                    continue;
                }
                let value = String::from_utf8_lossy(reply.text().unwrap_or_default()).into_owned();
                let replaced = self.replaced.lock().expect(UNPOISONED).get(&(row, value)).copied().unwrap_or(began);
                (reads, oldest) = (reads + 1, (began.saturating_duration_since(replaced), key).max(oldest));
            }
            thread::sleep(READ_PAUSE);
        }
        (reads, oldest)
    }

    fn apply(&self, strain: Strain, round: usize, cluster: &Cluster) {
        match strain {
            Strain::BulkLoad => {
                self.database.sql(&format!("INSERT INTO bulk SELECT generate_series(1, {})", 50_000 << (round % 3)));
                self.database.sql("TRUNCATE bulk");
            }
            Strain::ThrottledFeed => {
                self.proxy.set(LinkConditions { delay: STRAIN_TIME, ..LinkConditions::default() });
                thread::sleep(STRAIN_TIME / 2);
                self.proxy.set(LinkConditions::default());
            }
            Strain::LongTransaction => {
                let mut open = Psql::open(&self.database.url());
                open.run("BEGIN; INSERT INTO bulk VALUES (0)");
                let sql =
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name ~ '^forebay feed';
                           SELECT pg_sleep(0.02); SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots";
                assert!(eventually(TIMEOUT, || self.database.try_sql(sql).is_ok()));
                thread::sleep(STRAIN_TIME);
            }
            Strain::Restore => self.restore(),
            Strain::PausedLeader => {
                let leader = cluster
                    .running()
                    .find(|node| node.info("forebay", "feed_wal").is_some())
                    .unwrap_or(&cluster.nodes[0]);
                leader.pause();
                thread::sleep(STRAIN_TIME);
                leader.resume();
            }
        }
    }

    fn restore(&self) {
        let (file, values) = (tempfile::NamedTempFile::new().expect("a file"), self.values.lock().expect(UNPOISONED));
        let (path, dumped) = (file.path().to_string_lossy(), values.clone());
        self.database.run_tool("pg_dump", &["--format=custom", "--file", &path]);
        drop(values);
        thread::sleep(5 * WRITE_PAUSE);
        let mut values = self.values.lock().expect(UNPOISONED);
        self.replaced.lock().expect(UNPOISONED).retain(|(row, value), _| !value.is_empty() && *value != dumped[*row]);
        self.database.run_tool("pg_restore", &["--clean", &path]);
        for (row, value) in std::mem::replace(&mut *values, dumped).into_iter().enumerate() {
            let gone = [value, String::new()].into_iter().filter(|value| *value != values[row]);
            self.replaced.lock().expect(UNPOISONED).extend(gone.map(|value| ((row, value), Instant::now())));
        }
    }
}
