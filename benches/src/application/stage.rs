//! The servers and the clients of one route.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use clap::ValueEnum;
use forebay_redis_tests::cluster::node::PORTS;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::process::loopback;

use super::client::{Client, Postgres};
use super::delay_line;
use super::workload::Workload;
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::processor::{CpuTime, ProcessId, running_time};

/// Forebay's role. It owns the tables, and is no superuser.
pub(super) const ROLE: &str = "CREATE ROLE app LOGIN REPLICATION; ALTER DATABASE postgres OWNER TO app; SET ROLE app;";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Route {
    #[value(skip)]
    Direct,
    /// Cache-aside.
    Aside,
    OneNode,
    ThreeNodes,
    /// One node with reads = "current".
    Current,
}

pub(super) struct Stage<'w> {
    pub(super) workload: &'w Workload,
    pub(super) route: Route,
    pub(super) clients: Vec<Client<'w>>,
    /// The hash of each key's last value, and for each query the reads that have found a new one.
    /// An ideal cache would miss only these.
    pub(super) values: HashMap<String, u64>,
    pub(super) changes: Vec<u64>,
    pub(super) cluster: Option<Cluster>,
    aside: Option<Contender>,
    /// The address of Postgres behind the added round trip.
    postgres: SocketAddr,
    pub(super) database: Database,
}

impl<'w> Stage<'w> {
    pub(super) fn start(
        workload: &'w Workload,
        route: Route,
        round_trip: Duration,
        valkey: Option<&Path>,
    ) -> Result<Self, Failure> {
        let has_nodes = !matches!(route, Route::Direct | Route::Aside);
        let settings =
            [("wal_level", if has_nodes { "logical" } else { "replica" }), ("max_connections", "200"), ("fsync", "on")];
        let database = Database::start_with(&format!("{ROLE} {}", workload.tables), &settings);
        database.sql("VACUUM ANALYZE");
        let postgres = delay_line::start(loopback(database.port()), round_trip).map_err(Failure::Client)?;
        let kind = valkey.map_or_else(|| Kind::redis(1), |binary| Kind::valkey(binary, 1));
        let aside = (route == Route::Aside).then(|| Contender::start("cache-aside", &kind)).transpose()?;
        let cluster = has_nodes.then(|| {
            let config = Some(workload.groups(if route == Route::Current { "reads = 'current'" } else { "" }));
            let options = ClusterOptions::with(&format!("--origin postgres://app@{postgres}/postgres"));
            let cluster = Cluster::start(ClusterOptions {
                nodes: if route == Route::ThreeNodes { 3 } else { 1 },
                config,
                has_defaults: true,
                ..options
            });
            cluster.await_feed("wal");
            cluster
        });
        let (clients, values, changes) = (Vec::new(), HashMap::new(), vec![0; workload.reads.len()]);
        let stage = Stage { workload, route, clients, values, changes, cluster, aside, postgres, database };
        stage.sync()?;
        Ok(stage)
    }

    /// A new client. The clients of a cluster take its nodes in turn.
    pub(super) fn connect(&self) -> Result<Client<'w>, Failure> {
        let node =
            self.cluster.as_ref().map(|cluster| cluster.nodes[self.clients.len() % cluster.nodes.len()].address());
        let cache = node.or(self.aside.as_ref().map(Contender::address)).map(Connection::open).transpose();
        let (cache, postgres) =
            (cache.map_err(Failure::Client)?, Postgres::connect(self.postgres).map_err(Failure::Client)?);
        Ok(Client { workload: self.workload, route: self.route, postgres, cache, misses: vec![0; self.changes.len()] })
    }

    /// Waits until all commits have taken effect.
    pub(super) fn sync(&self) -> Result<(), Failure> {
        if self.cluster.is_some() {
            self.connect()?.ask(&[b"FOREBAY.SYNC", b"0"]).map_err(Failure::Client)?;
        }
        Ok(())
    }

    pub(super) fn postgres_times(&self) -> BTreeMap<ProcessId, Duration> {
        self.database.processes().into_iter().filter_map(|process| Some((process, running_time(process)?))).collect()
    }

    pub(super) fn cache_time(&self) -> Duration {
        let nodes = self.cluster.iter().flat_map(|cluster| &cluster.nodes).filter_map(|node| node.process_id());
        nodes.chain(self.aside.as_ref().map(Contender::pid)).map(|process| CpuTime::of(process).total).sum()
    }

    /// For each query, the keys that were loaded so far. Without a cache, those of an ideal one.
    pub(super) fn misses(&self) -> Result<Vec<u64>, Failure> {
        let mut metrics = String::new();
        for node in self.cluster.iter().flat_map(|cluster| &cluster.nodes) {
            let response = http::request((node.host(), PORTS.metrics).into(), "GET", "/metrics", "");
            metrics += &response.ok_or_else(|| Failure::Statistics(io::Error::other("a node has no metrics")))?.body;
        }
        let misses = self.workload.reads.iter().enumerate().map(|(index, query)| {
            let series = format!("forebay_group_loads_total{{group=\"{}\"}} ", query.name);
            let loads = metrics.lines().filter_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok());
            loads.chain(self.clients.iter().map(|client| client.misses[index])).sum::<u64>() + self.changes[index]
        });
        Ok(misses.collect())
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Route::Direct => "no cache",
            Route::Aside => "cache-aside",
            Route::OneNode => "Forebay",
            Route::ThreeNodes => "Forebay, three nodes",
            Route::Current => "Forebay, current reads",
        })
    }
}
