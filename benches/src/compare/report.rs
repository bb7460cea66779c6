//! Prints the results as Markdown tables, and writes those of every round as JSON.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::matrix::Point;
use super::measure::{Measured, Round, Server};
use super::options::{Options, PEERS};
use crate::failure::Failure;
use crate::{processor, summary};

/// The results so far.
pub(crate) struct Report {
    measured: Vec<Measured>,
    load_before: String,
}

impl Report {
    pub(crate) fn new() -> Report {
        Report { measured: Vec::new(), load_before: processor::load_average() }
    }

    pub(crate) fn add(&mut self, measured: Measured) {
        self.measured.push(measured);
    }

    /// Prints the tables, and writes the JSON file if the options name one.
    pub(crate) fn print(&mut self, options: &Options) -> Result<(), Failure> {
        let order = options.points();
        self.measured.sort_by_key(|measured| order.iter().position(|point| *point == measured.point));
        println!("{}\n", self.conditions(options));
        self.print_better_peer();
        self.print_ratios();
        self.print_servers();
        options.json.as_deref().map_or(Ok(()), |path| self.write(path, options))
    }

    fn conditions(&self, options: &Options) -> String {
        let threads = match options.threads {
            None => "servers on one processor, the load on another".to_owned(),
            Some(threads) => format!("{threads} threads, servers and load share all processors"),
        };
        format!(
            "Each server is measured {} times for {} s, in turns with the others, and a ratio with a range is the median of the rounds' ratios; {threads}; {} keys of 15 bytes (fewer where values are large); load average before: {}, after: {}.",
            options.rounds(),
            options.round().as_secs_f64(),
            options.keys,
            self.load_before,
            processor::load_average(),
        )
    }

    /// Prints the ratios of Forebay to the peer with the lowest CPU time, and to the peer with the
    /// highest throughput. The medians choose the peer, because choosing it in each round would
    /// pick the peers' lucky rounds.
    fn print_better_peer(&self) {
        let rows: Vec<String> = self.measured.iter().filter_map(better_peer).collect();
        if !rows.is_empty() {
            println!("| {POINT} | cheaper peer | CPU, Forebay / peer | faster peer | throughput, Forebay / peer |");
            println!("| {POINT_RULE} | --- | ---: | --- | ---: |");
            println!("{}\n", rows.join("\n"));
        }
    }

    /// Prints the ratios of Forebay, which is the last server, to each of the others.
    fn print_ratios(&self) {
        println!("| {POINT} | ratio | CPU, best round | CPU | throughput | p99 | p99.9 |");
        println!("| {POINT_RULE} | --- | ---: | ---: | ---: | ---: | ---: |");
        for Measured { point, servers } in &self.measured {
            let Some((forebay, others)) = servers.split_last() else {
                continue;
            };
            for other in others {
                let of = |figure: fn(&Server) -> f64| figure(forebay) / figure(other);
                println!(
                    "| {} | {} / {} | {:.2} | {} | {:.2} | {:.2} | {:.2} |",
                    cells(point),
                    forebay.name,
                    other.name,
                    of(Server::best_cpu),
                    summary::cell(forebay.ratio_to(other, |round| round.cpu)),
                    of(|server| server.median(|round| round.throughput)),
                    of(|server| server.median(|round| round.p99)),
                    of(|server| server.median(|round| round.p999)),
                );
            }
        }
        println!();
    }

    fn print_servers(&self) {
        println!(
            "| {POINT} | server | 1,000/s | CPU µs, best round | user | system | CPU µs, median | p50 µs | p99 µs | p99.9 µs | load driver, CPU µs |"
        );
        println!("| {POINT_RULE} | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
        for Measured { point, servers } in &self.measured {
            for server in servers {
                let (cpu, user) = (server.best_cpu(), server.user_share());
                println!(
                    "| {} | {} | {:.0} | {cpu:.2} | {:.2} | {:.2} | {:.2} | {:.0} | {:.0} | {:.0} | {:.2} |",
                    cells(point),
                    server.name,
                    server.median(|round| round.throughput) / 1e3,
                    cpu * user,
                    cpu * (1.0 - user),
                    server.median(|round| round.cpu),
                    server.median(|round| round.p50),
                    server.median(|round| round.p99),
                    server.median(|round| round.p999),
                    server.median(|round| round.load_cpu),
                );
            }
        }
        println!();
    }

    fn write(&self, path: &Path, options: &Options) -> Result<(), Failure> {
        let points: Vec<_> = self.measured.iter().map(as_json).collect();
        let report = json!({ "conditions": self.conditions(options), "points": points });
        fs::write(path, format!("{report:#}\n")).map_err(|error| Failure::Report { path: path.to_owned(), error })
    }
}

/// The columns that identify a point.
const POINT: &str = "workload | pipeline | value | clients | keys";
const POINT_RULE: &str = "--- | ---: | ---: | ---: | ---";

fn cells(point: &Point) -> String {
    let Point { workload, pipeline, value_bytes, clients, spread, .. } = point;
    format!("{workload} | {pipeline} | {value_bytes} | {clients} | {spread}")
}

/// A row of the first table, or `None` if neither Valkey nor Redis 8 has run.
fn better_peer(measured: &Measured) -> Option<String> {
    let (forebay, others) = measured.servers.split_last()?;
    let best_by = |cost: fn(&Round) -> f64| {
        let peers = others.iter().filter(|server| PEERS.as_flattened().contains(&server.name));
        peers.min_by(|a, b| a.median(cost).total_cmp(&b.median(cost)))
    };
    let (cheaper, faster) = (best_by(|round| round.cpu)?, best_by(|round| -round.throughput)?);
    let cpu = forebay.ratio_to(cheaper, |round| round.cpu)?;
    let throughput = forebay.ratio_to(faster, |round| round.throughput)?;
    Some(format!("| {} | {} | {cpu} | {} | {throughput} |", cells(&measured.point), cheaper.name, faster.name))
}

fn as_json(measured: &Measured) -> Value {
    let Measured { point, servers } = measured;
    let servers: Vec<_> =
        servers.iter().map(|server| json!({ "server": server.name, "rounds": server.rounds })).collect();
    json!({
        "workload": point.workload.to_string(),
        "pipeline": point.pipeline,
        "value_bytes": point.value_bytes,
        "clients": point.clients,
        "keys": point.spread.to_string(),
        "servers": servers,
    })
}
