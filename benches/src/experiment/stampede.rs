//! Many clients ask for one missing key at the same moment: through Forebay, and through
//! redis-server with cache-aside code in the clients.

mod application;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::Args;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::load::herd::{AsyncConnection, raise_descriptor_limit};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, RedisServer};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::machine;
use super::plot::Plot;
use super::report::{Figure, Limit, Measure, Report, Unit};
use crate::failure::Failure;
use crate::option_values::within;
use crate::progress::Progress;
use application::Application;

/// Takes 100 ms, without using a processor.
const QUERY: &str = "SELECT 'report ' || $1::text || coalesce(pg_sleep(0.1)::text, '')";

/// A part of [`QUERY`] by which the database's statistics find it.
const COUNTED: &str = "pg_sleep";

/// The number of the key. All rounds use the same key, so that stored values take no further
/// memory.
const ID: usize = 1;

/// The first rounds open connections to the database and fill buffers. They are not counted.
const WARM_UP_ROUNDS: usize = 2;

/// A node counts its memory only to some ten KiB for each thread, so less than this is no growth.
const NO_GROWTH: f64 = 256.0 * 1024.0;

/// Time limit for one reply.
const TIMEOUT: Duration = Duration::from_secs(60);

const QUERIES: Measure = Measure::new("queries", "queries in a round", Unit::Count);
const SAVED: Measure = Measure::new("saved_ratio", "queries saved", Unit::Share);
const ALONE: Measure = Measure::new("alone_seconds", "a miss of a single client", Unit::Seconds);
const SLOWEST: Measure = Measure::new("slowest_seconds", "slowest reply of all rounds", Unit::Seconds);
const SLOWDOWN: Measure = Measure::new("slowdown", "slowest reply beside a single client's miss", Unit::Times);
const REQUESTS: Measure = Measure::new("cache_requests", "requests to the cache by a client", Unit::Count);
const CONNECTIONS: Measure = Measure::new("connections", "most connections to the database", Unit::Count);
const GROWTH: Measure = Measure::new("memory_growth_bytes", "growth of the cache's memory", Unit::Bytes);

/// Many clients ask for one missing key: through Forebay, and through redis-server with cache-aside
/// code, with and without a lock. Takes a minute.
#[derive(Args, Debug)]
pub(super) struct Options {
    /// Number of clients.
    #[arg(long, default_value_t = 1_000, value_parser = within(2..=5_000))]
    clients: usize,
    /// Number of rounds. The key is deleted before each of them.
    #[arg(long, default_value_t = 20, value_parser = within(1..=1_000))]
    rounds: usize,
}

/// The results of one way to read.
struct Measured {
    case: &'static str,
    alone: Duration,
    /// For each request of each round: the time since the round began. Sorted.
    latencies: Vec<Duration>,
    queries: u64,
    cache_requests: f64,
    connections: usize,
    /// The cache's memory before the first round and after each round, in bytes.
    memory: Vec<f64>,
}

pub(super) fn run(options: &Options) -> Result<Report, Failure> {
    machine::check(1, &["redis-server"])?;
    raise_descriptor_limit();
    let progress = Progress::new(3 * (WARM_UP_ROUNDS + options.rounds));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::Client)?;
    let _entered = runtime.enter();
    let mut all = Vec::new();
    // Each case has a database of its own, so that it counts only its own connections.
    for case in ["forebay", "cache_aside", "cache_aside_lock"] {
        let database = Database::start("");
        let measure = |cache, application| {
            let clients = Clients::connect(&runtime, cache, application, options.clients)?;
            measure(case, (cache, clients), &database, options.rounds, &progress)
        };
        all.push(if case == "forebay" {
            let groups =
                format!("[[group]]\nname = 'report'\nkey = 'report:{{id}}'\nas = 'string'\nload = \"{QUERY}\"");
            let node = Forebay::with_database(&database, &groups, &["--threads", "1"]);
            measure(node.address(), Application::ReadThrough)?
        } else {
            let application =
                if case == "cache_aside" { Application::CacheAside } else { Application::CacheAsideWithLock };
            let redis = RedisServer::start(&[])?;
            measure(redis.address(), application(application::pool(&database.url())))?
        });
    }
    Ok(report(options, &all))
}

fn measure(
    case: &'static str,
    (cache, mut clients): (SocketAddr, Clients<'_>),
    database: &Database,
    rounds: usize,
    progress: &Progress,
) -> Result<Measured, Failure> {
    let mut observer = Connection::open_within(cache, TIMEOUT).map_err(Failure::Statistics)?;
    let mut info =
        |section, field| observer.info(section, field).and_then(|text| text.parse().ok()).unwrap_or(f64::NAN);
    let all = clients.connections.len();
    for _ in 0..WARM_UP_ROUNDS {
        progress.step(format!("{case}: warm-up"))?;
        clients.read(all)?;
    }
    let alone = clients.read(1)?[0];
    database.reset_statistics();
    let (watch, requests) = (database.watch_connections(), info("stats", "total_commands_processed"));
    let (mut latencies, mut memory) = (Vec::new(), vec![info("memory", "used_memory")]);
    let ran = (1..=rounds).try_for_each(|number| {
        progress.step(format!("{case}: round {number}"))?;
        latencies.extend(clients.read(all)?);
        memory.push(info("memory", "used_memory"));
        Ok::<_, Failure>(())
    });
    let connections = watch.end().into_iter().max().unwrap_or_default();
    ran?;
    latencies.sort();
    let (queries, cache_requests) =
        (database.statement_count(COUNTED), info("stats", "total_commands_processed") - requests);
    Ok(Measured { case, alone, latencies, queries, cache_requests, connections, memory })
}

/// The clients of one application.
struct Clients<'r> {
    runtime: &'r Runtime,
    application: Application,
    connections: Vec<AsyncConnection>,
}

impl<'r> Clients<'r> {
    fn connect(
        runtime: &'r Runtime,
        cache: SocketAddr,
        application: Application,
        count: usize,
    ) -> Result<Self, Failure> {
        let connections = (0..count).map(|_| runtime.block_on(AsyncConnection::open(cache))).collect::<Result<_, _>>();
        Ok(Clients { runtime, application, connections: connections.map_err(Failure::Client)? })
    }

    /// Deletes the key, and lets `count` clients read it at the same moment. Returns the time until
    /// each had the value.
    fn read(&mut self, count: usize) -> Result<Vec<Duration>, Failure> {
        self.runtime.block_on(self.connections[0].call(&["DEL", &format!("report:{ID}")])).map_err(Failure::Client)?;
        let (began, mut reads) = (Instant::now(), JoinSet::new());
        for mut client in self.connections.drain(..count) {
            let application = self.application.clone();
            reads.spawn(async move {
                match tokio::time::timeout(TIMEOUT, application.read(&mut client, ID)).await?? {
                    value if value == Reply::bulk(&format!("report {ID}")) => Ok((client, began.elapsed())),
                    other => Err(io::Error::other(format!("the reply is {other}"))),
                }
            });
        }
        let done: Result<(Vec<AsyncConnection>, Vec<Duration>), _> =
            self.runtime.block_on(reads.join_all()).into_iter().collect();
        let (clients, latencies) = done.map_err(Failure::Client)?;
        self.connections.extend(clients);
        Ok(latencies)
    }
}

impl Measured {
    fn figures(&self, rounds: usize) -> [Figure; 8] {
        let (case, requests) = (self.case, self.latencies.len() as f64);
        let slowest = self.latencies.last().map_or(f64::NAN, Duration::as_secs_f64);
        // The hypothesis is about Forebay. The other cases are there for comparison.
        let within = |figure: Figure, limit| {
            let limit = (case == "forebay").then_some(limit);
            figure.within(limit, limit)
        };
        [
            QUERIES.of(case, self.queries as f64 / rounds as f64),
            within(SAVED.of(case, 1.0 - self.queries as f64 / requests), Limit::AtLeast(0.99)),
            ALONE.of(case, self.alone.as_secs_f64()),
            SLOWEST.of(case, slowest),
            within(SLOWDOWN.of(case, slowest / self.alone.as_secs_f64()), Limit::AtMost(3.0)),
            REQUESTS.of(case, self.cache_requests / requests),
            within(CONNECTIONS.of(case, self.connections as f64), Limit::AtMost(99.0)),
            within(GROWTH.of(case, self.memory[rounds] - self.memory[0]), Limit::AtMost(NO_GROWTH)),
        ]
    }
}

fn report(options: &Options, all: &[Measured]) -> Report {
    let Options { clients, rounds } = *options;
    let mut answered =
        Plot::new("Clients that have their value", "milliseconds since the round began", "% of the clients");
    let mut memory = Plot::new("Memory of the cache", "round", "MiB");
    for Measured { case, latencies, memory: bytes, .. } in all {
        let at =
            |percent: usize| (latencies[(latencies.len() - 1) * percent / 100].as_secs_f64() * 1e3, percent as f64);
        answered.add(&case.replace('_', " "), std::iter::once((0.0, 0.0)).chain((0..=100).map(at)));
        memory.add(
            &case.replace('_', " "),
            (0..).zip(bytes).map(|(round, now)| (f64::from(round), now / 1024.0 / 1024.0)),
        );
    }
    Report {
        name: "stampede",
        title: "A stampede on one missing key",
        hypothesis: "If many clients ask for one missing key at the same moment, Forebay saves 99 % of their queries. \
                     No client waits three times as long as it would alone. The database gets fewer than 100 connections, \
                     and the node's memory does not grow.",
        set_up: vec![
            format!(
                "{clients} clients, each with a connection of its own, ask for one missing key in each of {rounds} rounds."
            ),
            "The query for the key takes 100 ms in Postgres. The database's own statistics count the queries."
                .to_owned(),
            "forebay: one node with one worker thread. A client sends GET.".to_owned(),
            format!(
                "cache aside: redis-server. After a miss, a client runs the query and sends SET. The clients share a pool of {} \
                 connections to the database.",
                application::POOL
            ),
            format!(
                "cache aside lock: as before, but a client first takes a lock by SET NX. A client without the lock reads the key \
                 again every {:?}.",
                application::RETRY
            ),
            format!("Clients and servers share {}.", machine::description()),
        ],
        figures: all.iter().flat_map(|measured| measured.figures(rounds)).collect(),
        plots: vec![answered, memory],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn forebay_and_a_lock_need_one_query_for_each_round() {
        let report = run(&Options { clients: 8, rounds: 2 }).unwrap_or_else(|failure| panic!("{failure}"));
        let queries = report.figures.iter().filter(|figure| figure.measure == QUERIES);
        let queries: Vec<f64> = queries.map(|figure| figure.value).collect();
        assert!(matches!(queries[..], [1.0, 1.0..=8.0, 1.0]), "{queries:?}");
    }
}
