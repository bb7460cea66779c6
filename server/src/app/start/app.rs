//! Builds a running node from a configuration.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use forebay_cluster::state::Incarnation;
use forebay_cluster::topology::address;
use forebay_cluster::{Access, Listener, MemberStatus, NodeId, NodeNumber, Topology};
use forebay_origin::{Diagnostic, Origin};
use forebay_store::{Store, StoreConfig};
use forebay_tasks::Tasks;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::error::StartError;
use super::frontend::{as_frontend, follow_as_frontend};
use super::join::{JoiningMember, join};
use super::listeners::Listeners;
use super::node_address::NodeAddress;
use super::postgres_port::PostgresPort;
use super::{data_files, descriptors};
use crate::app::cluster::survivor::Survivor;
use crate::app::config::{ClusterRole, Config};
use crate::base::clock::Clock;
use crate::base::reclaim::Reclaimer;
use crate::base::stall;
use crate::base::telemetry::Telemetry;
use crate::base::telemetry::logins::Logins;
use crate::cache::groups::Agreement;
use crate::cache::{Cache, feed, groups, timelines};
use crate::command::session::EntryPort;
use crate::command::table::Table;
use crate::core::Core;
use crate::core::identity::{HttpHosts, Identity};
use crate::core::member::Cluster;
use crate::core::packing::Packing;
use crate::core::roles::{Role, Roles};
use crate::core::settings::Settings;
use crate::engine::Engine;
use crate::engine::remote::replica_host::ReplicationHost;
use crate::front::tls::ClientTls;
use crate::front::{http, peer, resp};
use crate::keyspace::snapshot;
use crate::keyspace::snapshot::Snapshots;
use crate::keyspace::upkeep::{Upkeep, housekeeping, reserve};
use crate::node::Node;
use crate::redis::clients::Clients;
use crate::redis::pubsub::PubSub;
use crate::redis::tracking;
use crate::redis::tracking::Tracking;
use crate::redis::users::Users;
use crate::writes::behind::state::Behind;
use crate::writes::{OpenWrites, Writes, behind};

/// A running node. [`App::drain`] shuts it down.
pub struct App {
    pub(crate) engine: Arc<Engine>,
    pub(crate) accepting: JoinSet<()>,
    /// Cancelling this ends the listeners.
    pub(crate) closing: CancellationToken,
    pub(crate) http: http::Thread,
    pub(super) postgres: Option<PostgresPort>,
    pub(crate) tasks: Tasks,
    pub(crate) threads: resp::Threads,
    _feed_thread: Option<feed::FeedThread>,
    bind: IpAddr,
    ports: Ports,
}

/// The ports on which the node listens. Port 0 is already replaced by the one that the system
/// chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    pub open: u16,
    pub direct: Option<u16>,
    pub http: Option<u16>,
    pub metrics: Option<u16>,
    pub postgres: Option<u16>,
    /// The gRPC port for other nodes.
    pub peer: Option<u16>,
}

impl App {
    /// Binds the sockets, builds the node and accepts connections. `background` runs loads and
    /// housekeeping.
    ///
    /// # Errors
    /// If a port cannot be opened, if the data directory cannot be used, if a certificate,
    /// `--discover` or the origin's configuration is invalid, or if the system cannot create
    /// threads.
    pub fn start<'a>(config: &'a Config, background: &'a Handle) -> BoxFuture<'a, Result<App, StartError>> {
        async move { App::start_after(config, background, &mut None).await }.boxed()
    }

    /// As [`Self::start`]. With a `survivor`, the node takes it, and forms a new cluster with its
    /// data. After most errors, the survivor is still there.
    pub(crate) fn start_after<'a>(
        config: &'a Config,
        background: &'a Handle,
        survivor: &'a mut Option<Survivor>,
    ) -> BoxFuture<'a, Result<App, StartError>> {
        async move {
            config.warnings.iter().for_each(|warning| warn!("{}", warning.as_log_line()));
            let mut listeners = Listeners::bind(config).map_err(StartError::Diagnostics)?;
            let access = config.access()?;
            let address = NodeAddress::find(config).await?;
            let ports = Ports::of(&listeners);
            let tls = config.tls.as_ref().map(ClientTls::read).transpose().map_err(StartError::Diagnostics)?;
            let origin = start_origin(config).await?;
            let (joining, cluster) = match (&config.role, listeners.cluster.take()) {
                (ClusterRole::Member(cluster), Some(peer_listeners)) => {
                    let succession = survivor.as_ref().map(Survivor::succession);
                    let (joining, cluster) =
                        join(config, cluster, &address, ports, peer_listeners, &access, succession).await?;
                    (Some(joining), Some(cluster))
                }
                (ClusterRole::Frontend(frontend), _) => (None, Some(as_frontend(frontend, config.threads, &access)?)),
                (ClusterRole::Alone | ClusterRole::Member(_), _) => (None, None),
            };
            if let (Some(origin), None) = (&origin, &cluster) {
                // A node without a cluster has no upgrade to wait for.
                origin.set_feed_choices(Some(Default::default())).await;
            }
            let node = build(config, address, ports, origin, cluster, &access)?;
            for parameter in &config.parameters {
                parameter.apply(&node);
            }
            let file_users = super::users::read_file(&node)?;
            super::users::guard_peer_ports(&node, config, &access);
            if let Some(survivor) = survivor.take() {
                survivor.hand_over(&node);
            }
            snapshot::load::open(&node.snapshots)?;
            if node.snapshots.has_file() {
                groups::key_types::find_at_start(&node.cache).await;
            }
            if node.cluster.is_none() {
                snapshot::load::load_alone(&node.snapshots, &(Arc::new(ReplicationHost::new(node.clone())) as _)).await;
                groups::held::hold_contested(&node.cache).await;
            }
            tracking::watch(&node.tracking);
            forebay_store::on_long_wait(stall::serve_others);
            node.pubsub.channels.expect_listeners(std::time::Instant::now());
            let postgres = listeners.postgres.take();
            let mut app =
                App::open(node, listeners, config.listeners.bind.main(), ports, tls.clone(), joining, background)
                    .await?;
            if config.origin.is_some() {
                let state = (Arc::clone(&app.node().cache), config.identity.data_dir.clone());
                app.tasks.keep("timelines", &state, |(cache, data_dir)| timelines::record(cache, data_dir));
            }
            if let Some(listener) = postgres {
                let engine = Arc::clone(&app.engine);
                let counters = Arc::clone(engine.node().telemetry.postgres_port.get_or_init(Arc::default));
                let links = move || crate::front::postgres::link(&engine);
                app.postgres = Some(PostgresPort::start(config, listener, tls.clone(), counters, links)?);
            }
            super::certificates::watch(
                &app.engine.node().telemetry.certificates,
                tls.as_ref(),
                access.tls.as_ref(),
                &mut app.tasks,
            );
            if let Some(users) = file_users {
                let state = (Arc::clone(&app.engine), users);
                app.tasks.keep(
                    "users-file",
                    &state,
                    |(engine, users)| async move { engine.apply_users_file(users).await },
                );
            }
            app.announce();
            Ok(app)
        }
        .boxed()
    }

    async fn open(
        node: Node,
        listeners: Listeners,
        bind: IpAddr,
        ports: Ports,
        tls: Option<ClientTls>,
        joining: Option<JoiningMember>,
        background: &Handle,
    ) -> Result<App, StartError> {
        let engine = Arc::new(Engine::new(node.clone(), background.clone()));
        let mut tasks = Tasks::on(background);
        if let Some(origin) = &node.cache.origin {
            node.cache.warnings.watch(origin, &mut tasks);
        }
        housekeeping::start(&node.upkeep, &mut tasks)?;
        crate::engine::commands::processes::start(&engine, &mut tasks);
        let (workers, threads) = resp::Workers::start(node.identity.worker_threads, &engine, tls.as_ref(), background)?;
        let workers = Arc::new(workers);
        if let Some(joining) = joining {
            let accept = |listener, port| peer::accept(listener, port, Arc::clone(&workers));
            joining.take_part(&engine, accept, &mut tasks, background).await;
        }
        follow_as_frontend(&node, &mut tasks);
        snapshot::schedule::start(&node.snapshots, &mut tasks);
        if node.snapshots.path.is_some() {
            tasks.keep("disk-faults", &node, crate::app::cluster::disk_faults::watch);
        }
        let _feed_thread = node.cache.origin.is_some().then(|| start_origin_tasks(&engine, &mut tasks)).transpose()?;
        let (mut accepting, closing) = (JoinSet::new(), CancellationToken::new());
        let direct = listeners.direct.map(|listener| (listener, EntryPort::Direct));
        for (listener, entry_port) in std::iter::once((listeners.open, EntryPort::Open)).chain(direct) {
            let (engine, workers) = (Arc::clone(&engine), Arc::clone(&workers));
            accepting.spawn_on(resp::accept(listener, entry_port, engine, workers, closing.clone()), background);
        }
        let http = http::Thread::start(&engine, listeners.http, listeners.metrics, tls)?;
        Ok(App { engine, accepting, closing, http, postgres: None, tasks, threads, _feed_thread, bind, ports })
    }

    /// The engine, which runs the requests.
    pub fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// The node's state, which all tasks share.
    pub fn node(&self) -> &Node {
        self.engine.node()
    }

    /// The main address on which all listeners accept connections.
    pub fn bind(&self) -> IpAddr {
        self.bind
    }

    /// The ports on which the node listens.
    pub fn ports(&self) -> Ports {
        self.ports
    }

    fn announce(&self) {
        let (identity, origin) = (&self.node().identity, &self.node().cache.origin);
        info!(
            version = env!("CARGO_PKG_VERSION"),
            node = %identity.node_id,
            bind = identity.bind,
            port = self.ports.open,
            direct_port = self.ports.direct,
            http_port = self.ports.http,
            metrics_port = self.ports.metrics,
            postgres_port = self.ports.postgres,
            threads = identity.worker_threads,
            groups = origin.as_ref().map(|origin| origin.groups().len()),
            "accepting connections"
        );
        let (used, maxmemory) = (crate::base::memory::used(), self.node().settings.maxmemory.load(Relaxed));
        if (1..used).contains(&maxmemory) {
            warn!(used, maxmemory, "the node starts without room for new entries: raise --maxmemory");
        }
    }
}

impl Ports {
    fn of(listeners: &Listeners) -> Ports {
        Ports {
            open: listeners.open.port(),
            direct: listeners.direct.as_ref().map(Listener::port),
            http: listeners.http.as_ref().map(Listener::port),
            metrics: listeners.metrics.as_ref().map(Listener::port),
            postgres: listeners.postgres.as_ref().map(Listener::port),
            peer: listeners.cluster.as_ref().map(|cluster| cluster.peer.port()),
        }
    }
}

async fn start_origin(config: &Config) -> Result<Option<Arc<Origin>>, StartError> {
    let Some(origin) = &config.origin else { return Ok(None) };
    timelines::restore(origin, config.identity.data_dir.as_deref()).await?;
    let origin = Origin::start(origin.clone(), config.groups.clone()).await.map_err(StartError::Diagnostics)?;
    origin.set_maxmemory(memory_limit(config));
    Ok(Some(Arc::new(origin)))
}

/// Starts the permanent tasks of a node with a database.
fn start_origin_tasks(engine: &Arc<Engine>, tasks: &mut Tasks) -> std::io::Result<feed::FeedThread> {
    let (node, driver) = (engine.node(), engine.cache_driver());
    tasks.keep("warm-restart", &(Arc::clone(&node.snapshots), driver.clone()), snapshot::warm::load_restored);
    behind::start(&node.writes, Arc::clone(&driver.requests), tasks);
    driver.start(tasks)
}

fn build(
    config: &Config,
    address: NodeAddress,
    ports: Ports,
    origin: Option<Arc<Origin>>,
    cluster: Option<Cluster>,
    access: &Access,
) -> Result<Node, StartError> {
    let directory = config.identity.data_dir.as_deref();
    let behind = Behind::open(directory, config.write_behind_max)?;
    let clock = Clock::new();
    let store = Store::new(StoreConfig { databases: config.databases, seed: rand::random(), ..StoreConfig::default() });
    store.settings().set_policy(config.maxmemory_policy.unwrap_or_default());
    if let Some(origin) = origin.clone() {
        store.settings().compress_keys(move |key| key.db() == 0 && origin.compresses(key.bytes()));
    }
    let identity = Identity {
        node_id: address.id.clone(),
        run_id: NodeId::from_bytes(rand::random()).to_string(),
        started_at: clock.unix_millis(),
        worker_threads: config.threads,
        port: ports.open,
        bind: config.listeners.bind.to_string(),
        relies_on_password: config.relies_on_password(),
        http_hosts: http_hosts(config),
        disabled_commands: Table::get().marked(&config.disabled_commands),
        databases: config.databases,
        executable: std::env::current_exe().unwrap_or_default(),
        config_file: config.file.clone(),
        zone: address.zone.clone(),
        debug_commands: config.debug_commands,
        preset: config.preset,
        on_unsure: config.on_unsure,
        // A full disk may have had no room for the journal's damaged bytes.
        damaged_files: directory.map_or(0, data_files::count_damaged).max(usize::from(behind.was_damaged())),
    };
    let (topology, roles) = match &cluster {
        Some(cluster) => (Topology::of(&cluster.state().borrow(), None), Roles::all(Role::Away)),
        None => (Topology::solo(alone(address, ports)), Roles::all(Role::Owned)),
    };
    let core = Core {
        identity,
        settings: settings(config, access),
        clock,
        store,
        reclaimer: Reclaimer::start()?,
        topology: ArcSwap::from_pointee(topology),
        roles,
        cluster,
        changes: watch::Sender::new(0),
        arrivals: Arc::default(),
        gates: Default::default(),
        packing: Arc::new(Packing::new(config.threads, config.packs_connections)),
        // Each worker thread has its own statistics, and so have the HTTP thread and those of the
        // Postgres port.
        telemetry: Telemetry::new(
            config.threads + 1 + config.postgres.as_ref().map_or(0, |_| config.threads),
            Table::get().size(),
            Logins::new(Arc::clone(&access.failed_logins)),
        ),
        guards: Default::default(),
    };
    Ok(with_topics(Arc::new(core), config, origin, behind.into()))
}

/// Gives each topic the ones that it needs.
fn with_topics(core: Arc<Core>, config: &Config, origin: Option<Arc<Origin>>, open: OpenWrites) -> Node {
    // A frontend learns of the preset only later.
    let may_share = core.is_frontend() || core.shares_clients();
    let clients = Arc::new(if may_share { Clients::with_unique_ids() } else { Clients::default() });
    let (password, disables_commands) = (core.settings.requirepass.clone(), !config.disabled_commands.is_empty());
    let users = Arc::new(Users::new(password, config.aclfile.clone(), core.cluster.is_some(), disables_commands));
    let (waiting, scripts, exports, census) = Default::default();
    let pubsub = Arc::new(PubSub::new(core.clone(), config.notify_keyspace_events));
    let tracking = Arc::new(Tracking::new(core.clone(), clients.clone(), pubsub.clone()));
    let groups = Agreement::new(
        &config.groups,
        config.tables.clone(),
        config.withheld_tables.clone(),
        config.tables_log.clone(),
        super::tables::saved(config),
    );
    let cache = Arc::new(Cache::new(core.clone(), pubsub.clone(), Box::new(open.clone()), origin, groups));
    let upkeep = Arc::new(Upkeep::new(core.clone(), clients.clone(), pubsub.clone(), tracking.clone(), cache.clone()));
    reserve::pace_forwarded_replies(&upkeep);
    let (directory, saves) = (config.identity.data_dir.as_deref(), (config.save, config.appendonly));
    let snapshots =
        Snapshots::new(core.clone(), cache.clone(), Arc::clone(&scripts), directory, saves, config.restore_wait).into();
    let writes = Arc::new(Writes::new(core.clone(), cache.clone(), upkeep.clone(), open));
    Node { core, clients, users, waiting, pubsub, tracking, scripts, cache, upkeep, snapshots, exports, writes, census }
}

/// The description of a node without a cluster, which has no port for other nodes.
fn alone(NodeAddress { id, host, zone }: NodeAddress, ports: Ports) -> forebay_cluster::TopologyNode {
    forebay_cluster::TopologyNode {
        number: NodeNumber(1),
        id,
        peer_address: address(&host, 0),
        host,
        open_port: ports.open,
        direct_port: ports.direct.unwrap_or_default(),
        http_port: ports.http.unwrap_or_default(),
        peer_port: 0,
        raft_port: 0,
        zone,
        status: MemberStatus::Up,
        incarnation: Incarnation(0),
    }
}

/// A frontend has nothing to evict, so a limit would only make it refuse writes.
fn memory_limit(config: &Config) -> u64 {
    if matches!(config.role, crate::app::config::ClusterRole::Frontend(_)) {
        0
    } else {
        crate::base::memory::limit_for(config.maxmemory)
    }
}

fn settings(config: &Config, access: &Access) -> Settings {
    let mut settings = Settings::default();
    settings.requirepass = Arc::clone(&access.password);
    settings.set_maxmemory(memory_limit(config));
    settings.is_limit_automatic.store(config.maxmemory == 0, Relaxed);
    settings.is_policy_chosen.store(config.maxmemory_policy.is_some(), Relaxed);
    settings.replica_reads.store(config.replica_reads);
    settings.audit_interval.store(config.audit_interval);
    settings.freshness_samples.store(config.freshness_samples, Relaxed);
    settings.announce_replicas.store(config.announce_replicas, Relaxed);
    settings.announce_cluster_ports.store(config.announce_cluster_ports, Relaxed);
    settings.announce_alone.store(config.announce_alone, Relaxed);
    if let Some(address) = &config.announce_address {
        settings.announce_address.get_or_init(|| address.clone());
    }
    settings.maxclients.store(descriptors::raise_limit_for(config.maxclients), Relaxed);
    settings
}

/// Without `--http-host`, hosts are checked only on the loopback interface without TLS. Elsewhere
/// the node does not know the names that clients use, and with TLS the browser checks the name.
fn http_hosts(config: &Config) -> HttpHosts {
    let names = config.http_hosts.iter().chain(&config.identity.advertise).cloned().collect();
    if !config.http_hosts.is_empty() {
        HttpHosts::Only(names)
    } else if config.listeners.bind.is_loopback() && !config.demands_tls() {
        HttpHosts::Local(names)
    } else {
        HttpHosts::Any
    }
}

pub(crate) fn lines(diagnostics: &[Diagnostic]) -> String {
    diagnostics.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
