//! The checker's workload with redis-server instead of Forebay, for comparison. The clients contain
//! cache-aside code: on a miss, they read the database and set the key, and after a commit, they
//! delete the key.
//!
//! Only mild faults are injected: redis-server is paused for moments, and the database's replica
//! lags at times.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::faults::Fault;
use super::psql::Psql;
use super::readers::{self, CACHED, GROUPS, Seen};
use super::truth::{self, TABLES, Truth, Version};
use super::writers::{Writers, Writing};
use super::{Check, QUIET, Report};
use crate::connection::Connection;
use crate::database::Database;
use crate::process::{Signal, send_signal};
use crate::reply::Reply;
use crate::server::RedisServer;

/// How long a client waits for redis-server.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The cached value for a missing row.
const NO_ROW: &[u8] = b"-";

/// Runs the workload of a check.
///
/// # Panics
/// When redis-server or the database cannot be run.
pub fn check(check: &Check) -> Report {
    let database = Database::start(&truth::schema(check.keys));
    let replica = database.standby();
    let mut redis = RedisServer::start(&[]).expect("redis-server can be run");
    let (address, process) = (redis.address(), redis.process().id());
    let deletes = Deletes { cache: address, connections: Mutex::default() };
    let writing = Writing {
        url: database.url(),
        keys: check.keys,
        rate: check.rate / check.writers as f64,
        afterwards: Some(Arc::new(move |changed| deletes.delete(changed))),
    };
    let writers = Writers::start(check.writers, &writing, check.seed);
    let (ends, reads) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let sessions: Vec<_> = (0..check.readers)
        .map(|number| {
            let (ends, reads, keys) = (Arc::clone(&ends), Arc::clone(&reads), check.keys);
            let mut session = Session::new(address, &database, &replica, check.seed + 1_000 + number);
            thread::spawn(move || {
                while !ends.load(Relaxed) {
                    session.read(keys);
                    reads.fetch_add(1, Relaxed);
                }
                session.seen
            })
        })
        .collect();
    let (began, mut random) = (Instant::now(), StdRng::seed_from_u64(check.seed));
    let mut injected_faults = Vec::new();
    while began.elapsed() < check.duration {
        let pause = Duration::from_millis(random.random_range(300..3_000));
        let fault = [Fault::Pause, Fault::LaggingReplica, Fault::NoFault][random.random_range(0..3)];
        match fault {
            Fault::Pause => {
                send_signal(process, Signal::STOP).expect("the process runs");
                thread::sleep(pause);
                send_signal(process, Signal::CONT).expect("the process runs");
            }
            Fault::LaggingReplica => {
                replica.sql("SELECT pg_wal_replay_pause()");
                thread::sleep(pause);
                replica.resume_replay();
            }
            _ => thread::sleep(pause),
        }
        injected_faults.push(fault);
    }
    writers.end();
    thread::sleep(QUIET);
    ends.store(true, Relaxed);
    let seen: Vec<Seen> =
        sessions.into_iter().map(|session| session.join().expect("a session does not panic")).collect();
    let truth = Truth::read(&database.url());
    Report {
        replica_reads: 0,
        reads: reads.load(Relaxed),
        failed_reads: 0,
        own_reads: Default::default(),
        commits: truth.commits,
        injected_faults,
        faults: readers::faults(&truth, &seen),
        different: differences(address, &database),
        took: began.elapsed(),
    }
}

/// Deletes the keys of changed rows from the cache.
struct Deletes {
    cache: SocketAddr,
    connections: Mutex<Vec<Connection>>,
}

impl Deletes {
    fn delete(&self, changed: &[(usize, u32)]) {
        let known = self.connections.lock().expect("no panic").pop();
        let Some(mut connection) = known.or_else(|| Connection::open_within(self.cache, TIMEOUT).ok()) else { return };
        let mut args = vec!["DEL".to_owned()];
        for (table, id) in changed {
            args.extend(GROUPS[..CACHED].iter().filter(|(_, of)| of == table).map(|(name, _)| format!("{name}:{id}")));
        }
        if connection.call(&args).is_ok() {
            self.connections.lock().expect("no panic").push(connection);
        }
    }
}

struct Session {
    cache: SocketAddr,
    connection: Option<Connection>,
    databases: [Psql; 2],
    random: StdRng,
    seen: Seen,
}

impl Session {
    fn new(cache: SocketAddr, primary: &Database, replica: &Database, seed: u64) -> Self {
        let databases = [primary, replica].map(|database| Psql::open(&database.url()));
        Self { cache, connection: None, databases, random: StdRng::seed_from_u64(seed), seen: Seen::new() }
    }

    fn read(&mut self, keys: u32) {
        let group = self.random.random_range(0..CACHED);
        let id = if self.random.random_range(0..3) == 0 { 1 } else { self.random.random_range(1..=keys) };
        let key = format!("{}:{id}", GROUPS[group].0);
        let version = match self.ask(&["GET".as_bytes(), key.as_bytes()]) {
            Some(Reply::Bulk(text)) if text == NO_ROW => None,
            Some(Reply::Bulk(text)) => Some(readers::version_of(std::str::from_utf8(&text).expect("digits"))),
            // After a miss or a timeout, read the database.
            _ => {
                let version = self.select(GROUPS[group].1, id);
                let text = version.map(|version| format!("{}.{}", version.number, version.transaction));
                let text = text.as_deref().map_or(NO_ROW, str::as_bytes);
                self.ask(&["SET".as_bytes(), key.as_bytes(), text]);
                version
            }
        };
        readers::note(&mut self.seen, group, id, version);
    }

    fn ask(&mut self, args: &[&[u8]]) -> Option<Reply> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(Connection::open_within(self.cache, TIMEOUT).ok()?),
        };
        let reply = connection.call(args).ok().map(|raw| Reply::parse(&raw));
        if reply.is_none() {
            self.connection = None;
        }
        reply
    }

    fn select(&mut self, table: usize, id: u32) -> Option<Version> {
        let query = format!("SELECT version || '.' || xid FROM {} WHERE id = {id}", TABLES[table]);
        let database = self.random.random_range(0..self.databases.len());
        let rows = self.databases[database].run(&query).expect("the database answers");
        rows.first().map(|row| readers::version_of(row))
    }
}

fn differences(cache: SocketAddr, database: &Database) -> Vec<String> {
    let mut connection = Connection::open(cache).expect("redis-server answers");
    let mut different = Vec::new();
    let tables: Vec<_> = TABLES.iter().map(|table| super::rows(&database.url(), table)).collect();
    for (name, table) in GROUPS.into_iter().take(CACHED) {
        for (id, row) in (1..).zip(&tables[table]) {
            let cached = match connection.command(&format!("GET {name}:{id}")) {
                Reply::Bulk(text) if text == NO_ROW => None,
                Reply::Bulk(text) => Some(readers::version_of(std::str::from_utf8(&text).expect("digits"))),
                // A miss would read the database, so it is no difference.
                _ => continue,
            };
            if cached != *row {
                different.push(format!("{name}:{id} is {cached:?}, in the database {row:?}"));
            }
        }
    }
    different
}
