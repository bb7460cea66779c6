//! Gives replication access to the node's store and commands.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::{MemberStatus, NodeNumber};
use forebay_resp::{Args, Reply};
use forebay_store::{Garbage, KEPT, Key, Keyspace, SlotCursor, Store, UnixMillis};
use tracing::debug;

use crate::command::call::KeyedRequest;
use crate::command::call::spec::Run;
use crate::command::session::{EntryPort, Session};
use crate::command::table::Table;
use crate::engine::Engine;
use crate::engine::local::gates;
use crate::keyspace::snapshot::belongs_to_the_database;
use crate::keyspace::upkeep::eviction;
use crate::node::Node;
use crate::redis::clients::Client;
use crate::replication::read_leases::ReplicaReads;
use crate::replication::{Host, MemoryPressure, Missed};

/// Gives replication access to the node's store and commands.
pub struct ReplicationHost {
    node: Node,
    client: Arc<Client>,
}

impl ReplicationHost {
    /// Creates the host of `node`.
    pub fn new(node: Node) -> ReplicationHost {
        let client = Arc::new(Client::of_peers(node.clock.unix_millis()));
        ReplicationHost { node, client }
    }
}

impl Engine {
    /// The host with which a restore repeats the commands of the append-only log.
    pub(crate) fn host(&self) -> Arc<dyn Host> {
        Arc::new(ReplicationHost::new(self.node.clone()))
    }
}

impl Host for ReplicationHost {
    fn store(&self) -> &Store {
        &self.node.store
    }

    fn now(&self) -> UnixMillis {
        self.node.clock.unix_millis()
    }

    fn run(&self, keyspace: &mut Keyspace<'_>, db: u16, args: Args<'_>) {
        let Ok(command) = Table::get().resolve(args) else { return };
        let keys = command.keys(&self.node.store, db, args);
        if keys.is_empty() || !matches!(command.spec.run, Run::Keys(_)) {
            return;
        }
        let mut session = Session::new(Arc::clone(&self.client), 0, true, EntryPort::Peer);
        session.db = db;
        session.caller.is_replaying = true;
        session.now = keyspace.now();
        let request = KeyedRequest { command, args, keys: &keys };
        // The command succeeded at the owner, so it can fail here only if the replica has diverged.
        // To detect that, the caller compares the value's size with its size at the owner.
        if let Err(error) = request.run(&self.node, &mut session, keyspace, &mut Reply::new()) {
            debug!(command = command.full_name, %error, "a replica has diverged from its owner");
        }
    }

    fn is_saving(&self) -> bool {
        self.node.snapshots.may_delay_writes()
    }

    fn awaits_memory(&self) -> bool {
        gates::awaits_memory(&self.node)
    }

    fn note_sync(&self) {
        self.node.settings.key_limit.note_sync();
    }

    fn delays_write(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        self.node.delays_write(keyspace, key)
    }

    fn drop_rows(&self, keyspace: &mut Keyspace<'_>, slot: u16, missed: Missed) {
        let groups = self.node.cache.origin.as_ref().map(|origin| origin.groups());
        let is_row = |db, key: &[u8]| {
            groups.as_ref().is_some_and(|it| belongs_to_the_database(&self.node.snapshots, it, db, key))
        };
        let mut rows = Vec::new();
        keyspace.visit_slot(slot, SlotCursor::default(), &mut |entry| {
            let is_outdated_write = entry.db() == KEPT && missed == Missed::Writes;
            if is_outdated_write || entry.filled_by().is_some() || is_row(entry.db(), entry.key()) {
                rows.push((entry.db(), entry.key().to_vec()));
            }
            true
        });
        for (db, name) in rows {
            keyspace.uninstall(&self.node.store.key(db, slot, &name));
        }
    }

    fn reclaim(&self, garbage: Garbage) {
        let mut garbage = garbage;
        self.node.reclaimer.take_over(&mut garbage);
    }

    fn shortage(&self, owner: NodeNumber) -> Option<MemoryPressure> {
        eviction::shortage(&self.node.upkeep, owner)
    }

    fn relieve(&self, peer: NodeNumber, shortage: MemoryPressure) {
        eviction::relieve(&self.node.upkeep, peer, shortage);
    }

    fn lease_left(&self) -> Duration {
        self.node.member().and_then(|member| member.lease.remaining(Instant::now())).unwrap_or(Duration::MAX)
    }

    fn replica_reads(&self) -> ReplicaReads {
        self.node.settings.replica_reads.load()
    }

    fn may_hold_leases(&self) -> bool {
        // A node that leaves returns its leases, so that no write waits for their end.
        let is_staying = self.node.topology.load().here().is_some_and(|here| here.status == MemberStatus::Up);
        is_staying && !self.node.gates.is_draining()
    }

    fn is_settled(&self, slot: u16) -> bool {
        self.node.is_settled(slot)
    }

    fn has_current_reads(&self) -> bool {
        self.node.cache.has_current_reads()
    }
}
