//! The cost of the Postgres port under pgbench: a relayed read compared with PgBouncer, and a hit
//! compared with a GET. The routes take turns in each round.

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

const SCHEMA: &str = "CREATE TABLE items (id int PRIMARY KEY, name text);
    INSERT INTO items SELECT id, repeat('x', 64) FROM generate_series(1, 1000) id";

/// The scripts of pgbench. The first one is never cached.
const RELAYED: &str = "\\set id random(1, 1000)\nSELECT name, random() FROM items WHERE id = :id;\n";
const CACHED: &str = "\\set id random(1, 1000)\nSELECT name FROM items WHERE id = :id;\n";

/// Measures the Postgres port with pgbench.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The requests of each route in a round.
    #[arg(long, default_value_t = 32_000)]
    requests: usize,
    #[arg(long, value_delimiter = ',', default_value = "1,16")]
    clients: Vec<usize>,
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
    let mut stage = Stage::at(Database::start_with(SCHEMA, &[("wal_level", "logical")]), &["--queries"]);
    let (pooler, sidecar) = (stage.database.pooler(PoolMode::Session), stage.sidecar());
    let (node, at_sidecar) =
        ((stage.port.number, stage.node.process().id()), (sidecar.port.number, sidecar.process.id()));
    stage.node.connect().run_all((0..1000).map(|id| format!("SET key:{id:012} {}", "x".repeat(64))));
    println!("| Clients | Protocol | Request | CPU time, µs | of the peer's | Latency, µs | of the peer's | Peer |");
    println!("|--:|---|---|--:|--:|--:|--:|---|");
    for load in options.clients.iter().map(|&clients| Load { clients, requests: options.requests }) {
        for protocol in ["simple", "extended", "prepared"] {
            let is_warm = || {
                let before = stage.port.hits();
                load.pgbench(node, protocol, CACHED);
                stage.port.hits() - before >= load.requests as u64 * 99 / 100
            };
            assert!(progress::within(Duration::from_secs(60), is_warm)?, "the reads do not become hits");
            let mut rounds = Vec::new();
            for _ in 0..options.rounds {
                progress::unless_interrupted()?;
                let relayed =
                    [(pooler.port(), pooler.pid()), at_sidecar, node].map(|at| load.pgbench(at, protocol, RELAYED));
                let get = load.get((stage.node.address().port(), node.1));
                let hits = [node, at_sidecar].map(|at| load.pgbench(at, protocol, CACHED));
                rounds.push([
                    [relayed[1], relayed[0]],
                    [relayed[2], relayed[0]],
                    [hits[0], get],
                    [hits[1], relayed[0]],
                ]);
            }
            let rows = [
                ("relayed by a sidecar", "PgBouncer"),
                ("relayed by a node", "PgBouncer"),
                ("a hit at a node", "a GET"),
                ("a hit through a sidecar", "PgBouncer"),
            ];
            for (row, (request, peer)) in rows.into_iter().enumerate() {
                let cells = |of: fn(Cost) -> f64| {
                    let ratios = Summary::of(rounds.iter().map(|round| of(round[row][0]) / of(round[row][1])));
                    format!("{:.1} | {}", median(rounds.iter().map(|round| of(round[row][0]))), cell(ratios))
                };
                let (cpu, latency) = (cells(|cost| cost.cpu), cells(|cost| cost.latency));
                println!("| {} | {protocol} | {request} | {cpu} | {latency} | {peer} |", load.clients);
            }
        }
    }
    Ok(())
}

impl Load {
    fn pgbench(self, (port, process): (u16, ProcessId), protocol: &str, script: &str) -> Cost {
        let (mut command, Load { clients, requests }) = (Command::new(program("pgbench")), self);
        let each = requests / clients;
        command.args(
            format!("-n -f - -h 127.0.0.1 -U postgres -p {port} -M {protocol} -c {clients} -t {each} postgres")
                .split(' '),
        );
        self.measure(process, || {
            let report = output(command, script);
            report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok())
        })
    }

    fn get(self, (port, process): (u16, ProcessId)) -> Cost {
        let (mut command, Load { clients, requests }) = (Command::new("redis-benchmark"), self);
        command.args(format!("--csv -t get -r 1000 -p {port} -c {clients} -n {requests}").split(' '));
        self.measure(process, || output(command, "").lines().last()?.split('"').nth(3)?.parse().ok())
    }

    /// `run` returns the requests a second.
    fn measure(self, process: ProcessId, run: impl FnOnce() -> Option<f64>) -> Cost {
        let before = CpuTime::of(process).total;
        let rate = run().expect("the load generator reports its rate");
        let used = CpuTime::of(process).total - before;
        Cost { cpu: used.as_secs_f64() * 1e6 / self.requests as f64, latency: self.clients as f64 * 1e6 / rate }
    }
}
