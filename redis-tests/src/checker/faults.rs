//! Faults that the checker injects into a cluster and its database.

use std::thread;
use std::time::Duration;

use super::node_faults::{EXTRA_NODE, NodeFaults};
use super::readers::{self, ReadResult, WARM};
use super::replica::Replica;
use crate::cluster::node::TIMEOUT;
use crate::database::Database;
use crate::process::{Signal, eventually, send_signal};

/// How long the feed leader, the node that follows the database's changes, is cut off before it is
/// killed; slightly shorter than a lease.
const LAST_CUT: Duration = Duration::from_millis(600);

/// How long the database still treats the killed feed leader as alive after the other nodes have
/// taken over its keys.
const UNNOTICED: Duration = Duration::from_millis(1_500);

/// The longest time until nodes use the database's replica again after its outage
/// ([`Fault::ReplicaOutage`]). The nodes double the pause after each failed attempt. An outage
/// takes up to 3 seconds, in which the pause grows to 3.2 seconds at most.
const REPLICA_RETRIED: Duration = Duration::from_secs(4);

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node is killed and restarted.
    Kill,
    /// A node is paused, for some time that may exceed its lease.
    Pause,
    /// A node shuts down cleanly, which moves its slots to other nodes, and is restarted.
    Restart,
    /// As [`Restart`](Fault::Restart), while the database's replica lags. Only the old owner of a
    /// slot has received the latest changes of rows. Nevertheless, the new owner must not store old
    /// rows from this replica.
    RestartWithLaggingReplica,
    /// The nodes are cut off from each other for a moment, and their messages are lost.
    Cut,
    /// One node is cut off from the others for longer than its lease. Without network namespaces,
    /// only the connections that other nodes open to it are cut.
    Partition,
    /// The feed leader is cut off from the others for a moment shorter than its lease, and then
    /// killed. The database does not notice its death for a while, so that no other node can follow
    /// the feed.
    CutAndKill,
    /// A fourth node joins, or is drained and leaves.
    JoinOrLeave,
    /// A node joins while another one is drained.
    ReplaceNode,
    /// The replay of the database's replica is paused.
    LaggingReplica,
    /// The connection of the `wal` feed is closed.
    CutFeed,
    /// The `wal` feed sends nothing for a while.
    SlowFeed,
    /// The replication slot of the `wal` feed is dropped. Commits are missed until there is a new
    /// one.
    DropSlot,
    /// The connection that listens for notifications is closed.
    CutListener,
    /// The database crashes and is restarted.
    RestartDatabase,
    /// Memory is too small for any key.
    Eviction,
    /// The `wal` feed sends nothing, the replica lags, and memory is too small for any key.
    EvictionWithoutFeed,
    /// As [`EvictionWithoutFeed`](Fault::EvictionWithoutFeed), but the replica is unreachable at
    /// first. So nodes load rows from the primary, and later load older versions of them from the
    /// replica.
    ReplicaOutage,
    /// A [committer](super::committers) replaces all rows of a table, while the nodes do no
    /// background work. So old entries stay until they are used, as for a while in a large cache.
    ReplaceTable,
    /// No fault.
    NoFault,
}

impl Fault {
    /// All faults.
    pub const ALL: [Fault; 20] = [
        Fault::Kill,
        Fault::Pause,
        Fault::Restart,
        Fault::RestartWithLaggingReplica,
        Fault::Cut,
        Fault::Partition,
        Fault::CutAndKill,
        Fault::JoinOrLeave,
        Fault::ReplaceNode,
        Fault::LaggingReplica,
        Fault::CutFeed,
        Fault::SlowFeed,
        Fault::DropSlot,
        Fault::CutListener,
        Fault::RestartDatabase,
        Fault::Eviction,
        Fault::EvictionWithoutFeed,
        Fault::ReplicaOutage,
        Fault::ReplaceTable,
        Fault::NoFault,
    ];
}

/// Injects faults.
pub struct FaultInjector<'t> {
    pub nodes: NodeFaults<'t>,
    pub database: &'t mut Database,
    pub replica: &'t mut Replica,
}

impl FaultInjector<'_> {
    /// Injects a fault and ends it.
    ///
    /// # Panics
    /// When the cluster or the database does not recover.
    pub fn inject(&mut self, fault: Fault) {
        let (node, pause) = (self.nodes.any_node(), self.nodes.any_pause());
        match fault {
            Fault::RestartWithLaggingReplica => {
                self.replica.pause_replay();
                thread::sleep(pause);
                self.nodes.restart(node);
                self.replica.resume_replay();
            }
            Fault::CutAndKill => {
                let node = self.feed_leader().unwrap_or(node);
                self.nodes.cut_links(true);
                thread::sleep(LAST_CUT);
                let senders = self.stop_feed();
                self.nodes.cluster.nodes[node].kill();
                self.nodes.cut_links(false);
                self.await_answers();
                thread::sleep(UNNOTICED);
                signal(&senders, "CONT");
                thread::sleep(pause);
                self.nodes.restart_killed(node);
            }
            Fault::LaggingReplica => self.lagging_replica(|| thread::sleep(pause)),
            Fault::CutFeed => self.cut("backend_type = 'walsender' AND application_name LIKE 'forebay%'"),
            Fault::SlowFeed => self.slow_feed(|| thread::sleep(pause)),
            Fault::DropSlot => self.drop_slot(),
            Fault::CutListener => self.cut("query ILIKE '%listen%' AND pid <> pg_backend_pid()"),
            Fault::RestartDatabase => {
                self.database.stop();
                thread::sleep(pause / 3);
                self.database.start_again();
            }
            Fault::Eviction => self.limit_memory(|| thread::sleep(pause)),
            Fault::EvictionWithoutFeed => {
                self.lagging_replica(|| self.slow_feed(|| self.limit_memory(|| thread::sleep(pause))))
            }
            Fault::ReplicaOutage => self.replica_outage(pause),
            Fault::ReplaceTable => {
                self.at_all_nodes("DEBUG PAUSE-CRON 1");
                thread::sleep(pause);
                self.at_all_nodes("DEBUG PAUSE-CRON 0");
            }
            _ => self.nodes.inject(fault),
        }
    }

    /// Waits until each remaining node serves the first [`WARM`] keys. The killed node owned some
    /// of these keys.
    fn await_answers(&self) {
        let ids: Vec<u32> = (1..=WARM).collect();
        for node in self.nodes.cluster.running() {
            let answers = || match node.connectable().then(|| readers::read(&mut node.connect(), 0, &ids)) {
                Some(Ok(answer)) => matches!(answer, ReadResult::Versions(_)),
                Some(Err(_)) | None => false,
            };
            assert!(eventually(TIMEOUT, answers), "{node} does not serve the keys of a dead node");
        }
    }

    /// The node that follows the database's `wal` feed.
    fn feed_leader(&self) -> Option<usize> {
        let follows =
            |node: &usize| self.nodes.cluster.nodes[*node].info("forebay", "feed_wal").as_deref() == Some("following");
        (0..EXTRA_NODE).find(follows)
    }

    fn cut(&self, which: &str) {
        self.database.sql(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {which}"));
    }

    fn lagging_replica(&self, meanwhile: impl FnOnce()) {
        self.replica.pause_replay();
        meanwhile();
        self.replica.resume_replay();
    }

    fn slow_feed(&self, meanwhile: impl FnOnce()) {
        let senders = self.stop_feed();
        meanwhile();
        signal(&senders, "CONT");
    }

    /// Stops the database processes that send the feed, and returns their pids.
    fn stop_feed(&self) -> String {
        let senders =
            self.database.sql("SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active");
        signal(&senders, "STOP");
        senders
    }

    fn replica_outage(&mut self, pause: Duration) {
        self.replica.pause_replay();
        let senders = self.stop_feed();
        self.replica.close();
        thread::sleep(pause);
        self.replica.open();
        self.limit_memory(|| thread::sleep(REPLICA_RETRIED));
        signal(&senders, "CONT");
        self.replica.resume_replay();
    }

    fn drop_slot(&self) {
        let statement = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
                         WHERE slot_type = 'logical' AND active_pid IS NOT NULL; \
                         SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'";
        assert!(eventually(TIMEOUT, || self.database.try_sql(statement).is_ok()), "the replication slot stays in use");
    }

    /// Sets `maxmemory` to 1 on all nodes, runs `meanwhile`, and removes the limit.
    fn limit_memory(&self, meanwhile: impl FnOnce()) {
        self.at_all_nodes("CONFIG SET maxmemory 1");
        meanwhile();
        self.at_all_nodes("CONFIG SET maxmemory 0");
    }

    fn at_all_nodes(&self, command: &str) {
        for node in self.nodes.cluster.running() {
            node.connect().command(command);
        }
    }
}

/// Sends `STOP` or `CONT` to processes, whose pids are listed one per line.
///
/// # Panics
/// With the name of another signal.
pub fn signal(processes: &str, name: &str) {
    let signal = match name {
        "STOP" => Signal::STOP,
        "CONT" => Signal::CONT,
        other => panic!("{other} is neither STOP nor CONT"),
    };
    for process in processes.lines().filter_map(|line| line.trim().parse().ok()) {
        let _ended = send_signal(process, signal);
    }
}
