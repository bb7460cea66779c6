//! A single Forebay node with default settings, one group, and a running change feed.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::process::ServerProcess;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts};

use super::clients::KEY_PREFIX;
use super::database::{self, Database};
use super::keys::KeyType;
use super::plan::{Part, Route};
use crate::failure::Failure;
use crate::processor::ProcessId;
use crate::{progress, wire};

/// Time limit for the change feed to start, or to report the writes of a turn.
const FEED_LIMIT: Duration = Duration::from_secs(30);

/// The settings that differ between the nodes of a run.
pub(super) struct NodeSetup<'s> {
    pub(super) binary: &'s Path,
    pub(super) route: Route,
    pub(super) part: Part,
    pub(super) key: KeyType,
    /// The port of Postgres or PgBouncer.
    pub(super) origin_port: u16,
}

/// A running node. On drop, it stops, and its replication slot is dropped.
pub(super) struct Node<'d> {
    process: ServerProcess,
    pub(super) address: SocketAddr,
    /// Dropped after the process, so that the node cannot open its feed again.
    _slot: Slot<'d>,
}

struct Slot<'d> {
    database: &'d Database,
    route: Route,
}

impl<'d> Node<'d> {
    /// Starts a node, and waits until its change feed runs.
    pub(super) fn start(setup: &NodeSetup<'_>, database: &'d Database) -> Result<Node<'d>, Failure> {
        let binary = || {
            let mut command = Command::new(setup.binary);
            // Ctrl-C must not reach the node. It is stopped before the tables are printed.
            command.process_group(0);
            command
        };
        let server = Forebay::launch(binary, ForebayPorts::free, &setup.options(database))?;
        let (address, process) = (server.address(), server.into_process());
        let node = Node { process, address, _slot: Slot { database, route: setup.route } };
        node.await_feed(|| node.field("feed_wal").is_ok_and(|state| state == "following"))?;
        Ok(node)
    }

    pub(super) fn pid(&self) -> ProcessId {
        self.process.id()
    }

    /// A number of `INFO forebay`.
    pub(super) fn count(&self, name: &str) -> Result<usize, Failure> {
        self.field(name).and_then(|value| value.parse().map_err(io::Error::other)).map_err(Failure::Statistics)
    }

    /// Waits until the feed has reported `count` changes since the node's start.
    pub(super) fn await_changes(&self, count: usize) -> Result<(), Failure> {
        self.await_feed(|| self.count("changed_keys").is_ok_and(|changed| changed >= count))
    }

    fn await_feed(&self, condition: impl FnMut() -> bool) -> Result<(), Failure> {
        if progress::within(FEED_LIMIT, condition)? { Ok(()) } else { Err(Failure::NoFeed(self.process.output())) }
    }

    fn field(&self, name: &str) -> io::Result<String> {
        wire::info(self.address, "forebay", name)
    }
}

impl NodeSetup<'_> {
    fn options(&self, database: &Database) -> ForebayOptions {
        let role = database::role(self.route);
        let url = |port| format!("postgres://{role}@127.0.0.1:{port}/{}", database::NAME);
        let mut options = ForebayOptions::with(&["--feed-name", &role, "--origin", &url(self.origin_port)]);
        if self.part == Part::Pooler {
            options.args.extend(["--feed-origin".to_owned(), url(database.port())]);
        }
        ForebayOptions { config: Some(self.group()), ..options }
    }

    fn group(&self) -> String {
        let (table, load) = (self.key.table(), database::load(self.key));
        let mut group = format!("[[group]]\nname = 'row'\nkey = '{KEY_PREFIX}{{id}}'\nas = 'json'\n");
        group += &format!("load = \"{load}\"\ninvalidated_by = ['{table}(id)']\n");
        if self.part == Part::Writes {
            group += &format!("write = 'through'\nsave = \"{}\"\n", database::save(self.key));
        }
        group
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        // After Ctrl-C, Postgres has stopped already.
        if let (Err(failure), false) = (self.database.remove_feed(self.route), crate::interrupt::requested()) {
            eprintln!("{failure}");
        }
    }
}
