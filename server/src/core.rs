//! The store, the settings and the place in the cluster: the state that every topic builds on.

pub mod gates;
pub mod identity;
pub mod key_limit;
pub mod member;
pub mod output_limits;
pub mod packing;
pub mod preset;
pub mod reads;
pub mod requests;
pub mod roles;
pub mod settings;
pub mod turns;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use forebay_cluster::peer::arrivals::Arrivals;
use forebay_cluster::{Release, SLOT_COUNT, Topology};
use forebay_store::{EvictionPolicy, EvictionScope, Key, Keyspace, Store, UnixMillis};
use tokio::sync::watch;

use crate::base::clock::Clock;
use crate::base::guards::{Guard, Guards};
use crate::base::reclaim::Reclaimer;
use crate::base::telemetry::Telemetry;
use crate::replication::Recorded;
use crate::replication::read_leases::ReplicaReads;
use gates::Gates;
use identity::Identity;
use member::{Cluster, LocalMember, Participant};
use packing::Packing;
use roles::Roles;
use settings::Settings;

/// Each field has its own locks, and there is no lock around all of them.
pub struct Core {
    pub identity: Identity,
    pub settings: Settings,
    pub clock: Clock,
    pub store: Store,
    pub reclaimer: Reclaimer,
    pub topology: ArcSwap<Topology>,
    pub roles: Roles,
    /// None for a node without a cluster, which has no peer port.
    pub cluster: Option<Cluster>,
    /// The epoch (version of the cluster's agreed state) whose roles this node uses. Tasks
    /// subscribe to wait for a later epoch.
    pub changes: watch::Sender<u64>,
    /// The connections on which this node's replicas receive changes.
    pub arrivals: Arc<Arrivals>,
    pub gates: Gates,
    pub packing: Arc<Packing>,
    pub telemetry: Telemetry,
    /// All guards are on, except in tests.
    pub guards: Guards,
}

impl Core {
    /// Locks the shard of a slot, at the present time.
    #[inline]
    pub fn lock_slot(&self, slot: u16) -> Keyspace<'_> {
        self.store.lock(slot, self.clock.unix_millis())
    }

    /// A key of database 0, the only database that groups serve.
    #[inline]
    pub fn key_in_db0<'k>(&self, name: &'k [u8]) -> Key<'k> {
        self.store.key(0, forebay_cluster::slot_of(name), name)
    }

    /// Sends the key's present entry to the slot's replicas, if this node is a member of a cluster.
    pub fn replicate(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Recorded {
        self.member().map(|member| member.replication.record_entry(keyspace, key)).unwrap_or_default()
    }

    /// True if this node runs without a cluster. In a cluster, true if this node is a member, has a
    /// lease, and has applied a cluster state that lists it.
    pub fn is_taking_part(&self) -> bool {
        self.member().is_none_or(LocalMember::is_ready) && self.topology.load().here().is_some()
    }

    /// The eviction policy that INFO and CONFIG GET report. Without `maxmemory`, no client's key is
    /// evicted, so the default is `noeviction` then. Queue and cache libraries check this.
    pub fn reported_policy(&self) -> EvictionPolicy {
        let is_unset = self.settings.is_limit_automatic.load(Relaxed) && !self.settings.is_policy_chosen.load(Relaxed);
        if is_unset { EvictionPolicy::NoEviction } else { self.store.settings().policy() }
    }

    /// The keys of clients among which this node evicts at present. `None` if it evicts none.
    pub fn key_scope(&self) -> Option<EvictionScope> {
        let is_chosen = !self.settings.is_limit_automatic.load(Relaxed);
        self.store.key_scope(self.settings.maxmemory.load(Relaxed)).filter(|_| is_chosen)
    }

    /// The bytes of clients' keys, which [`key_limit`] limits.
    #[inline]
    pub fn key_bytes(&self) -> u64 {
        self.store.bytes(EvictionScope::Keys)
    }

    /// True if this node may serve its slots. False when its lease has ended, because other nodes
    /// may own them by then.
    #[inline]
    pub fn has_lease(&self) -> bool {
        self.member().is_none_or(LocalMember::has_lease) || !self.guards.has(Guard::Lease)
    }

    /// False with `--replica-reads off`.
    #[inline]
    pub fn reads_replicas(&self) -> bool {
        self.settings.replica_reads.load() != ReplicaReads::Off
    }

    /// True if replicas may answer the reads of this node's slot, as far as its role and the groups
    /// are concerned. Call it under the lock of the slot's shard.
    pub fn is_settled(&self, slot: u16) -> bool {
        let may_have_former = self.roles.needs_revalidation(slot) && self.guards.has(Guard::Revalidations);
        self.roles.get(slot).serves() && !may_have_former && !self.gates.is_draining()
    }

    /// True if all nodes understand what this release has added.
    #[inline]
    pub fn has_level(&self, level: Release) -> bool {
        self.member().is_none_or(|member| member.has_level(level))
    }

    /// True if this process has contact with its cluster ([`Cluster::is_in_touch`]), or has no
    /// cluster.
    pub fn is_in_touch(&self) -> bool {
        self.cluster.as_ref().is_none_or(Cluster::is_in_touch)
    }

    /// The time since this process lost contact with its cluster. `None` if it has contact, or has
    /// no cluster.
    pub fn out_of_touch_for(&self) -> Option<Duration> {
        self.cluster.as_ref().and_then(Cluster::out_of_touch_for)
    }

    /// True if this process is a frontend: it forwards requests and owns no slots.
    pub fn is_frontend(&self) -> bool {
        matches!(self.cluster.as_ref().map(|cluster| &cluster.participant), Some(Participant::Frontend(_)))
    }

    /// The state of a cluster member. `None` for a node without a cluster, and for a frontend.
    #[inline]
    pub fn member(&self) -> Option<&LocalMember> {
        self.cluster.as_ref()?.member()
    }

    /// True if this node lists the key in SCAN, KEYS and the like. If another node owns the key,
    /// that node lists it. The keys of learned queries are never listed.
    pub fn lists(&self, key: &[u8]) -> bool {
        !forebay_origin::is_query_key(key)
            && (self.cluster.is_none() || self.roles.get(forebay_cluster::slot_of(key)).owns())
    }

    /// The number of this node's own keys in the database.
    pub fn len(&self, db: u16) -> usize {
        if self.roles.serves_all() {
            return self.store.len(db);
        }
        let own = (0..SLOT_COUNT).filter(|slot| self.roles.get(*slot).owns());
        own.map(|slot| self.store.count_in_slot(db, slot)).sum()
    }

    /// The entries in this node's own slots, in all databases.
    pub fn owned_entries(&self) -> usize {
        let in_database = |db: u16| -> usize {
            let owned = (0..SLOT_COUNT).filter(|slot| self.roles.get(*slot).owns());
            owned.map(|slot| self.store.entries_in_slot(db, slot)).sum()
        };
        (0..self.identity.databases).filter(|db| *db == 0 || !self.store.is_empty(*db)).map(in_database).sum()
    }

    /// A random one of this node's own keys in the database. All keys are about equally likely.
    /// `None` if no key was found. This can happen even if there is one, when nearly all keys in
    /// the store belong to other nodes.
    pub fn random_key(&self, db: u16, now: UnixMillis) -> Option<Vec<u8>> {
        /// One try is not enough, because it may find a key of which this node has only a replica.
        const TRIES: usize = 256;
        let draw = || self.store.random_key(db, now, &mut rand::random::<u64>);
        let tries = if self.roles.owns_none() { 0 } else { TRIES };
        (0..tries).map_while(|_| draw()).find(|key| self.lists(key))
    }

    /// True if the data must not change without a request: during CLIENT PAUSE, and while
    /// housekeeping is switched off by DEBUG PAUSE-CRON.
    pub fn is_upkeep_paused(&self, now: UnixMillis) -> bool {
        !self.settings.housekeeping.load(Relaxed) || self.gates.paused(now).is_some()
    }

    /// True if expired entries stay until a request finds them.
    pub fn expires_nothing(&self, now: UnixMillis) -> bool {
        !self.settings.active_expire.load(Relaxed)
            || self.gates.is_restoring.load(Relaxed)
            || self.is_upkeep_paused(now)
    }

    /// The time by which the entries of other owners expire here.
    pub fn time_of_replicas(&self, now: UnixMillis) -> UnixMillis {
        self.member().map_or(now, |member| member.replication.clocks.earliest(now))
    }

    /// Records the time that an event took, if it is long enough for the latency monitor.
    #[inline]
    pub fn note_latency(&self, event: &'static str, took: Duration, now: UnixMillis) {
        if self.settings.is_spike(took.as_millis() as u64) {
            self.telemetry.latency.add(event, now / 1000, took.as_millis() as u64);
        }
    }

    /// The index of the HTTP thread's statistics in `telemetry.workers`. Only that thread may write
    /// them. The node's own background tasks use this index for their sessions, too, but their
    /// requests are not counted.
    pub fn http_worker(&self) -> usize {
        self.identity.worker_threads
    }

    /// The same for a thread of the Postgres port.
    #[inline]
    pub fn postgres_worker(&self, thread: usize) -> usize {
        self.http_worker() + 1 + thread
    }
}
