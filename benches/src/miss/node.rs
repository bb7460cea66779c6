//! A single Forebay node with default settings, one group, and a running change feed.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::process::{ServerProcess, free_ports, loopback};

use super::clients::KEY_PREFIX;
use super::database::{self, Database};
use super::keys::KeyType;
use super::plan::{Part, Route};
use crate::failure::Failure;
use crate::load::replies::Wire;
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
        let command = |directory: &Path| setup.command(database, directory);
        let (process, address) = ServerProcess::start("forebay", command, |&at| wire::answers(at, Wire::Resp))?;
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
    fn command(&self, database: &Database, directory: &Path) -> (Command, SocketAddr) {
        let role = database::role(self.route);
        let url = |port| format!("postgres://{role}@127.0.0.1:{port}/{}", database::NAME);
        let groups = directory.join("groups.toml");
        std::fs::write(&groups, self.group()).expect("the directory is ours");
        let mut command = Command::new(self.binary);
        command.args(["node", "--bind", "127.0.0.1", "--feed-name", &role, "--origin", &url(self.origin_port)]);
        if self.part == Part::Pooler {
            command.args(["--feed-origin", &url(database.port())]);
        }
        command.arg("--groups").arg(groups).arg("--data-dir").arg(directory.join("data"));
        let flags = ["--port", "--direct-port", "--http-port", "--metrics-port", "--peer-port", "--raft-port"];
        let ports = free_ports::<6>();
        for (flag, port) in flags.into_iter().zip(ports) {
            command.args([flag, &port.to_string()]);
        }
        // Ctrl-C must not reach the node. It is stopped before the tables are printed.
        command.process_group(0);
        (command, loopback(ports[0]))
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
