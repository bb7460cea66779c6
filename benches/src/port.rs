//! The cost of the Postgres port under pgbench: a relayed read compared with PgBouncer, and a hit
//! compared with a GET. The routes take turns in each round.

use std::iter::repeat;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::programs::output;
use forebay_test_postgres::{PoolMode, program};

use crate::failure::Failure;
use crate::processor::{CpuTime, ProcessId};
use crate::progress;
use crate::summary::{Summary, cell, median};

/// The columns of the table `wide`. Its query has 700 bytes, and its reply 1 KB.
const WIDE_COLUMNS: usize = 24;

/// Measures the Postgres port with pgbench.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 7)]
    rounds: usize,
    /// The runs of a script for each route in a round. One client does a quarter of them.
    #[arg(long, default_value_t = 8_000)]
    requests: usize,
    #[arg(long, value_delimiter = ',', default_value = "1,16")]
    clients: Vec<usize>,
    #[arg(long, value_delimiter = ',', default_value = "simple,extended,prepared")]
    protocols: Vec<String>,
}

struct Workload {
    name: &'static str,
    /// The statements of pgbench's script.
    sql: String,
    /// The size of the value whose GET is the peer. `None` if PgBouncer is.
    value_bytes: Option<usize>,
}

/// A port, and the processes whose CPU time counts for it.
struct Route {
    port: u16,
    processes: Vec<ProcessId>,
}

/// A proxy's CPU time for a request, and the mean latency, in µs.
#[derive(Clone, Copy)]
struct Cost {
    cpu: f64,
    latency: f64,
}

#[derive(Clone, Copy)]
struct Load {
    clients: usize,
    requests: usize,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let mut stage = Stage::at(Database::start_with(&schema(), &[("wal_level", "logical")]), &["--queries"]);
    let (pooler, sidecar) = (stage.database.pooler(PoolMode::Session), stage.sidecar());
    let node = stage.node.process().id();
    let at_pooler = Route { port: pooler.port(), processes: vec![pooler.pid()] };
    let for_gets = Route { port: stage.node.address().port(), processes: vec![node] };
    let ports = [
        Route { port: stage.port.number, processes: vec![node] },
        Route { port: sidecar.port.number, processes: vec![node, sidecar.process.id()] },
    ];
    println!(
        "| Script | Clients | Protocol | Peer | its CPU time, µs | its latency, µs | A node's CPU time | latency | With a sidecar | latency |"
    );
    println!("|---|--:|---|---|--:|--:|--:|--:|--:|--:|");
    for workload in workloads() {
        let script = format!("\\set id random(1, 1000)\n{};\n", workload.sql);
        let value = "x".repeat(workload.value_bytes.unwrap_or(1));
        stage.node.connect().run_all((0..1000).map(|id| format!("SET key:{id:012} {value}")));
        for (&clients, protocol) in options.clients.iter().flat_map(|it| repeat(it).zip(&options.protocols)) {
            let load = Load { clients, requests: options.requests / if clients == 1 { 4 } else { 1 } };
            let is_warm = || {
                let before = stage.port.figure("relayed_total");
                Load { clients: 16, requests: 8_000 }.pgbench(&ports[0], protocol, &script);
                workload.value_bytes.is_none() || stage.port.figure("relayed_total") == before
            };
            assert!(progress::within(Duration::from_secs(60), is_warm)?, "the reads do not become hits");
            let mut rounds = Vec::new();
            for _ in 0..options.rounds {
                progress::unless_interrupted()?;
                let peer = match workload.value_bytes {
                    Some(_) => load.get(&for_gets),
                    None => load.pgbench(&at_pooler, protocol, &script),
                };
                let [node, sidecar] = ports.each_ref().map(|route| load.pgbench(route, protocol, &script));
                rounds.push([peer, node, sidecar]);
            }
            let peer = if workload.value_bytes.is_some() { "a GET" } else { "PgBouncer" };
            println!("| {} | {clients} | {protocol} | {peer} | {} |", workload.name, cells(&rounds));
        }
    }
    Ok(())
}

fn schema() -> String {
    let columns = String::from_iter((0..WIDE_COLUMNS).map(|at| format!(", column_number_{at} int DEFAULT 1000")));
    format!(
        "CREATE TABLE items (id int PRIMARY KEY, name text); CREATE TABLE wide (id int PRIMARY KEY{columns});
        INSERT INTO items SELECT id, repeat('x', 64) FROM generate_series(1, 1000) id;
        INSERT INTO wide SELECT generate_series(1, 1000);
        CREATE TABLE visits AS SELECT id, 0 AS count FROM items; ALTER TABLE visits ADD PRIMARY KEY (id)"
    )
}

/// A query with `random()` is never cached.
fn workloads() -> [Workload; 6] {
    let columns = Vec::from_iter((0..WIDE_COLUMNS).map(|at| format!(r#""wide"."column_number_{at}""#))).join(", ");
    let short = |more| format!("SELECT name{more} FROM items WHERE id = :id");
    let long = |more| format!(r#"SELECT {columns}{more} FROM "wide" WHERE "wide"."id" = :id LIMIT 21"#);
    let workload = |name, sql, value_bytes| Workload { name, sql, value_bytes };
    [
        workload("a relayed read", short(", random()"), None),
        workload("a long relayed read", long(", random()"), None),
        workload("a hit", short(""), Some(128)),
        workload("a long hit", long(""), Some(1024)),
        workload("a relayed read, then a hit", format!("{};\n{}", short(", random()"), short("")), None),
        workload("an UPDATE", "UPDATE visits SET count = count + 1 WHERE id = :id".to_owned(), None),
    ]
}

/// The peer's cost, and then the ratios of each port. A round has the peer first.
fn cells(rounds: &[[Cost; 3]]) -> String {
    let parts: [fn(Cost) -> f64; 2] = [|cost| cost.cpu, |cost| cost.latency];
    let of_peer = parts.map(|of| format!("{:.1}", median(rounds.iter().map(|round| of(round[0])))));
    let ratios = |at: usize| parts.map(|of| cell(Summary::of(rounds.iter().map(|round| of(round[at]) / of(round[0])))));
    [of_peer, ratios(1), ratios(2)].concat().join(" | ")
}

impl Load {
    fn pgbench(self, Route { port, processes }: &Route, protocol: &str, script: &str) -> Cost {
        let (mut command, Load { clients, requests }) = (Command::new(program("pgbench")), self);
        let each = requests / clients;
        command.args(
            format!("-n -f - -h 127.0.0.1 -U postgres -p {port} -M {protocol} -c {clients} -t {each} postgres")
                .split(' '),
        );
        self.measure(processes, || {
            let report = output(command, script);
            report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok())
        })
    }

    fn get(self, Route { port, processes }: &Route) -> Cost {
        let (mut command, Load { clients, requests }) = (Command::new("redis-benchmark"), self);
        command.args(format!("--csv -t get -r 1000 -p {port} -c {clients} -n {requests}").split(' '));
        self.measure(processes, || output(command, "").lines().last()?.split('"').nth(3)?.parse().ok())
    }

    /// `run` returns the requests a second.
    fn measure(self, processes: &[ProcessId], run: impl FnOnce() -> Option<f64>) -> Cost {
        let cpu_time = || processes.iter().map(|process| CpuTime::of(*process).total).sum::<Duration>();
        let before = cpu_time();
        let rate = run().expect("the load generator reports its rate");
        let used = cpu_time() - before;
        Cost { cpu: used.as_secs_f64() * 1e6 / self.requests as f64, latency: self.clients as f64 * 1e6 / rate }
    }
}
