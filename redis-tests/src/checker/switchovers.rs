//! Moves the primary of a busy cluster to a promoted standby, again and again. Meanwhile it measures the
//! age of served values, reads each commit after `FOREBAY.SYNC`, and writes keys with write-behind.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use forebay_test_postgres::{PoolMode, TestPgBouncer};

use super::psql::Psql;
use crate::cluster::balancer::Balancer;
use crate::cluster::node::TIMEOUT;
use crate::cluster::nodes::{Cluster, ClusterOptions};
use crate::connection::Connection;
use crate::database::Database;
use crate::process::loopback;
use crate::reply::Reply;
use crate::stop_on_drop::StopOnDrop;

/// The default of `--feed-down-ttl`.
pub const LIMIT: Duration = Duration::from_secs(10);

/// The time after a switchover in which a write can still begin at the former primary, and one
/// second for that write.
pub const WRITE_WINDOW: Duration = Duration::from_secs(6);

/// The rows change in turn, and a round takes longer than the limit. So no commit hides a missed one.
const ROWS: usize = 120;
const PAUSE: Duration = Duration::from_millis(100);

const FEEDS: [&str; 2] = ["wal", "notify"];
const UNPOISONED: &str = "no thread panics while it holds the lock";

/// The way in which nodes find the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Name,
    /// PgBouncer in transaction mode, and a name as `--feed-origin`.
    Pooler,
    Hosts,
}

/// The state of the former primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Former {
    ReadOnly,
    Writable,
    Gone,
}

#[derive(Debug, Default)]
pub struct SwitchoverReport {
    pub switchovers: usize,
    pub reads: u64,
    /// The longest time from a commit to the start of a read that lacked it.
    pub oldest: Duration,
    /// The calls of `FOREBAY.SYNC` that have succeeded, and the old values that were read after them.
    pub syncs: u64,
    pub wrong_syncs: Vec<String>,
    pub writes: usize,
    /// The acknowledged writes that only a writable former primary has, and the latest of them,
    /// counted from its switchover.
    pub left_behind: (usize, Duration),
    /// The acknowledged writes that no primary has.
    pub lost: Vec<usize>,
}

struct Scene {
    /// The application's session at the primary. A switchover holds the lock.
    application: Mutex<Psql>,
    /// By row and version, the time after the commit that has replaced it.
    replaced: Mutex<HashMap<(usize, usize), Instant>>,
    /// While true, nothing calls `FOREBAY.SYNC`, so that the feed must notice the switchover alone.
    is_quiet: AtomicBool,
    is_over: AtomicBool,
}

struct Servers {
    route: Route,
    primary: Database,
    hosts: [Balancer; 2],
    pooler: Option<TestPgBouncer>,
}

/// Switches over once for each of `formers`, and repeats that for `duration`.
///
/// # Panics
/// When the cluster does not recover from a switchover.
pub fn check(route: Route, formers: &[Former], duration: Duration) -> SwitchoverReport {
    let (mut servers, cluster) = start(route);
    let (application, (replaced, is_quiet, is_over)) = (Psql::open(&servers.primary.url()).into(), Default::default());
    let (scene, nodes) = (&Scene { application, replaced, is_quiet, is_over }, cluster.addresses());
    let (mut report, mut left_behind, began) = (SwitchoverReport::default(), BTreeSet::new(), Instant::now());
    let acknowledged = thread::scope(|scope| {
        let stop = StopOnDrop::new(&scene.is_over);
        let (committer, writer) = (scope.spawn(|| scene.commit(&nodes)), scope.spawn(|| scene.write_behind(&nodes)));
        let readers = Vec::from_iter(nodes.iter().map(|node| scope.spawn(|| scene.read(*node))));
        while report.switchovers < formers.len() || began.elapsed() < duration {
            let state = formers[report.switchovers % formers.len()];
            scene.is_quiet.store(report.switchovers / formers.len() % 2 == 1, Relaxed);
            let (former, moved_at) = servers.switch_over(state, scene);
            // The former primary stays until its values and writes would show.
            thread::sleep(if scene.is_quiet.load(Relaxed) { LIMIT + PAUSE } else { WRITE_WINDOW + PAUSE });
            await_followed(&cluster);
            if state == Former::Writable {
                let present = notes(&servers.primary);
                for (id, at) in notes(&former).into_iter().filter(|(id, _)| !present.contains_key(id)) {
                    left_behind.insert(id);
                    report.left_behind.1 = report.left_behind.1.max(at.duration_since(moved_at).unwrap_or_default());
                }
            }
            report.switchovers += 1;
        }
        drop(stop);
        for (reads, oldest) in readers.into_iter().map(|reader| reader.join().expect("a reader does not panic")) {
            (report.reads, report.oldest) = (report.reads + reads, oldest.max(report.oldest));
        }
        (report.syncs, report.wrong_syncs) = committer.join().expect("the committer does not panic");
        writer.join().expect("the writer does not panic")
    });
    cluster.running().for_each(|node| node.connect().await_figure("behind_pending_keys", 0));
    let present = notes(&servers.primary);
    let is_lost = |id: &&usize| !present.contains_key(id) && !left_behind.contains(id);
    report.lost = acknowledged.iter().filter(is_lost).copied().collect();
    (report.writes, report.left_behind.0) = (acknowledged.len(), left_behind.len());
    report
}

fn start(route: Route) -> (Servers, Cluster) {
    let primary = Database::start(&format!(
        "CREATE TABLE item (id int PRIMARY KEY, version int); INSERT INTO item SELECT generate_series(0, {ROWS}), 0;
         CREATE TABLE note (id int PRIMARY KEY, text text, at timestamptz DEFAULT clock_timestamp())"
    ));
    let group = |feed: &str| {
        format!(
            "[[group]]\nname = '{feed}'\nkey = '{feed}:{{id}}'\nas = 'string'\nfeed = '{feed}'\n\
             load = 'SELECT version FROM item WHERE id = $1'\ninvalidated_by = 'auto'\n"
        )
    };
    let groups = FEEDS.map(group).concat()
        + "[[group]]\nname = 'note'\nkey = 'note:{id}'\nas = 'string'\nload = 'SELECT text FROM note WHERE id = $1'\n\
           write = 'behind'\nsave = 'INSERT INTO note VALUES ($1, $2) ON CONFLICT DO NOTHING'";
    let hosts = [(); 2].map(|()| Balancer::before(vec![loopback(primary.port())]));
    let pooler = (route == Route::Pooler).then(|| primary.pooler(PoolMode::Transaction));
    let listed = hosts.iter().take(if route == Route::Hosts { 2 } else { 1 }).map(|host| host.address().to_string());
    let direct = format!("postgres://postgres@{}/postgres", Vec::from_iter(listed).join(","));
    let options = match &pooler {
        Some(pooler) => {
            ClusterOptions::with(&format!("--feed-origin {direct}")).in_front_of(&pooler.url("postgres"), &groups)
        }
        None => ClusterOptions::default().in_front_of(&direct, &groups),
    };
    let cluster = Cluster::start(options);
    await_followed(&cluster);
    (Servers { route, primary, hosts, pooler }, cluster)
}

fn await_followed(cluster: &Cluster) {
    cluster.await_settled();
    let mut client = cluster.nodes[0].connect();
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    client.await_figure("unfollowed_groups", 0);
}

/// The time at which each key of write-behind has reached the server.
fn notes(database: &Database) -> HashMap<usize, SystemTime> {
    let note = |row: &str| {
        let (id, micros) = row.split_once('|')?;
        Some((id.parse().ok()?, SystemTime::UNIX_EPOCH + Duration::from_micros(micros.parse().ok()?)))
    };
    let rows = database.sql("SELECT id, (extract(epoch FROM at) * 1e6)::int8 FROM note");
    rows.lines().map(|row| note(row).expect("two numbers")).collect()
}

impl Servers {
    /// Returns the former primary, and the time from which it may lack writes.
    fn switch_over(&mut self, state: Former, scene: &Scene) -> (Database, SystemTime) {
        let standby = self.primary.standby();
        let (former_address, new_address) = (loopback(self.primary.port()), loopback(standby.port()));
        // A list of hosts leads to its first writable server.
        let new_place = usize::from(self.route == Route::Hosts && state != Former::Writable);
        if self.route == Route::Hosts {
            self.hosts[1 - new_place].lead_to(former_address);
            self.hosts[new_place].lead_to(new_address);
        }
        // The feed has time to see the standby, as it has with a real one.
        thread::sleep(Duration::from_secs(2));
        let mut application = scene.application.lock().expect(UNPOISONED);
        match state {
            Former::ReadOnly => {
                self.primary.make_read_only();
                self.primary.await_sql("SELECT count(*) FROM pg_stat_activity WHERE backend_xid IS NOT NULL", "0");
                self.primary.catch_up(&standby);
            }
            Former::Writable => self.primary.catch_up(&standby),
            Former::Gone => self.primary.shut_down(),
        }
        standby.sql("SELECT pg_promote()");
        self.hosts[new_place].lead_to(new_address);
        if let Some(pooler) = &self.pooler {
            standby.take_over(pooler);
        }
        *application = Psql::open(&standby.url());
        (std::mem::replace(&mut self.primary, standby), SystemTime::now())
    }
}

impl Scene {
    /// Returns the number of successful barriers, and the old values after them.
    fn commit(&self, nodes: &[SocketAddr]) -> (u64, Vec<String>) {
        let (mut clients, mut syncs, mut wrong) = (Vec::from_iter(nodes.iter().map(connect)), 0, Vec::new());
        for version in (1..).take_while(|_| !self.is_over.load(Relaxed)) {
            thread::sleep(PAUSE);
            let (row, former) = (version % ROWS, version.saturating_sub(ROWS));
            let update = format!("UPDATE item SET version = {version} WHERE id = {row} RETURNING version");
            let written = self.application.lock().expect(UNPOISONED).run(&update);
            assert_eq!(written, Some(vec![version.to_string()]), "a statement of the application has failed");
            self.replaced.lock().expect(UNPOISONED).insert((row, former), Instant::now());
            if self.is_quiet.load(Relaxed) || clients[version % nodes.len()].command("FOREBAY.SYNC") != Reply::ok() {
                continue;
            }
            syncs += 1;
            for key in FEEDS.map(|feed| format!("{feed}:{row}")) {
                let reply = clients[(version + 1) % nodes.len()].command(&format!("GET {key}"));
                let is_old = !reply.is_error("") && reply != Reply::bulk(&version.to_string());
                wrong.extend(is_old.then(|| format!("{key} is {reply} instead of {version}")));
            }
        }
        (syncs, wrong)
    }

    /// Returns the ids of the acknowledged writes.
    fn write_behind(&self, nodes: &[SocketAddr]) -> Vec<usize> {
        let mut clients = Vec::from_iter(nodes.iter().map(connect));
        let is_acknowledged = |id: &usize| {
            thread::sleep(PAUSE / 2);
            clients[id % nodes.len()].command(&format!("SET note:{id} text")) == Reply::ok()
        };
        (0..).take_while(|_| !self.is_over.load(Relaxed)).filter(is_acknowledged).collect()
    }

    fn read(&self, node: SocketAddr) -> (u64, Duration) {
        let (mut client, mut reads, mut oldest) = (connect(&node), 0, Duration::ZERO);
        while !self.is_over.load(Relaxed) {
            thread::sleep(PAUSE);
            for feed in FEEDS {
                let keys = String::from_iter((0..ROWS).map(|row| format!(" {feed}:{row}")));
                let (began, reply) = (Instant::now(), client.command(&format!("MGET{keys}")));
                let replaced = self.replaced.lock().expect(UNPOISONED);
                for (row, value) in reply.items().unwrap_or_default().iter().enumerate() {
                    let version = value.words().parse().unwrap_or_else(|_| panic!("{feed}:{row} is {value}"));
                    let replaced_at = replaced.get(&(row, version)).copied().unwrap_or(began);
                    (reads, oldest) = (reads + 1, oldest.max(began.saturating_duration_since(replaced_at)));
                }
            }
        }
        (reads, oldest)
    }
}

fn connect(node: &SocketAddr) -> Connection {
    Connection::open_within(*node, TIMEOUT).expect("the node listens")
}
