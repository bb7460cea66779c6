//! The Postgres port of a node or a sidecar.
//!
//! [`client`] speaks Postgres' protocol byte by byte, so that a test can compare the port's replies
//! with those of Postgres.

pub mod client;

use std::time::Duration;

use client::{Client, Replies, Request};

use crate::database::Database;
use crate::http;
use crate::learned::LEARNING_TIME;
use crate::process::{ServerProcess, eventually, free_ports, loopback};
use crate::reply::Reply;
use crate::server::{Forebay, forebay_command};

/// Time limit for a port to find its nodes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A Postgres port, and the port of its metrics.
#[derive(Debug, Clone, Copy)]
pub struct Port {
    pub number: u16,
    pub metrics: u16,
}

/// A running `forebay sidecar`.
pub struct Sidecar {
    pub process: ServerProcess,
    pub port: Port,
}

/// A database, and a node with a Postgres port in front of it.
pub struct Stage {
    pub node: Forebay,
    pub port: Port,
    pub database: Database,
}

impl Port {
    /// Logs in as the superuser.
    pub fn connect(&self) -> Client {
        Client::connect(self.number, &[])
    }

    /// The value of the metric `forebay_port_<name>`.
    #[track_caller]
    pub fn figure(&self, name: &str) -> u64 {
        let page = http::request(loopback(self.metrics), "GET", "/metrics", "").expect("the metrics are served").body;
        let value = page.lines().find_map(|line| line.strip_prefix(&format!("forebay_port_{name} ")));
        value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no metric {name}"))
    }

    pub fn hits(&self) -> u64 {
        self.figure("hits_total")
    }

    /// Waits until the port can use the cache.
    #[track_caller]
    pub fn await_cache(&self) {
        assert!(eventually(TIMEOUT, || self.figure("cache_up") == 1), "the port has no cache");
    }

    /// Repeats the request until the cache answers it, and returns that answer.
    #[track_caller]
    pub fn await_hit(&self, client: &mut Client, request: impl Into<Request>) -> Replies {
        let (request, mut replies) = (request.into(), Replies::default());
        let is_hit = || {
            let before = self.hits();
            replies = client.exchange(&request);
            self.hits() > before
        };
        assert!(eventually(LEARNING_TIME, is_hit), "{request:?} is never a hit: {replies:?}");
        replies
    }

    /// Repeats the read until a sidecar's local copy answers it, and returns that answer.
    #[track_caller]
    pub fn await_local_hit(&self, client: &mut Client, sql: &str) -> String {
        let mut answer = String::new();
        let is_local = || {
            let before = self.figure("local_hits_total");
            answer = client.sql(sql);
            self.figure("local_hits_total") > before
        };
        assert!(eventually(LEARNING_TIME, is_local), "{sql} is never a local hit");
        answer
    }

    /// Asserts that Postgres answers the request several times, and returns the last answer.
    #[track_caller]
    pub fn assert_relayed(&self, client: &mut Client, request: impl Into<Request>) -> Replies {
        let (request, before) = (request.into(), self.hits());
        let replies = std::iter::repeat_with(|| client.exchange(&request)).nth(3).expect("it repeats for ever");
        assert_eq!(self.hits(), before, "{request:?} was a hit: {replies:?}");
        replies
    }
}

impl Sidecar {
    /// Starts a sidecar, and waits until it listens.
    pub fn start(origin: &str, args: &[&str]) -> Sidecar {
        let command = |_: &_| {
            let ([number, metrics], mut command) = (free_ports(), forebay_command());
            command.args(["sidecar", "--origin", origin, "--postgres-port", &number.to_string()]);
            command.args(["--metrics-port", &metrics.to_string()]).args(args);
            (command, Port { number, metrics })
        };
        // The sidecar opens its ports one by one, and answers only when all are open.
        let listens = |port: &Port| http::request(loopback(port.metrics), "GET", "/metrics", "").is_some();
        let started = ServerProcess::start("forebay sidecar", command, listens);
        let (process, port) = started.unwrap_or_else(|error| panic!("{error}"));
        Sidecar { process, port }
    }
}

impl Stage {
    /// Starts a database with the `wal` feed's settings, and a node that learns at first sight.
    pub fn start(schema: &str) -> Stage {
        let stage = Stage::at(Database::start_with(schema, &[("wal_level", "logical")]), &["--queries"]);
        stage.learn_at_first_sight();
        stage
    }

    /// Starts a node with further arguments, which learns as it does in production.
    pub fn at(database: Database, args: &[&str]) -> Stage {
        let [number] = free_ports();
        let node = Forebay::with_database(&database, "", &[&["--postgres-port", &number.to_string()], args].concat());
        Stage { port: Port { number, metrics: node.ports().metrics }, node, database }
    }

    /// From now on, a read waits until its query is cached or refused. So a read that Postgres
    /// answers shows a refusal.
    pub fn learn_at_first_sight(&self) {
        assert_eq!(self.node.connect().command("DEBUG LEARN-AT-FIRST-SIGHT"), Reply::ok());
    }

    /// Starts a sidecar in front of the node, which must have `--queries`.
    pub fn sidecar(&self) -> Sidecar {
        let sidecar = Sidecar::start(&self.database.url(), &["--cache", &format!("redis://{}", self.node.address())]);
        sidecar.port.await_cache();
        sidecar
    }

    /// Logs in at Postgres itself, as the superuser.
    pub fn direct(&self) -> Client {
        Client::connect(self.database.port(), &[])
    }
}
