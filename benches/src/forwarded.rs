//! Compares requests that a node forwards to the key's owner with requests that the owner receives
//! directly, and with redis-server behind a proxy.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use forebay_redis_tests::process::{ServerProcess, free_ports, loopback};

use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::nodes::Nodes;
use crate::option_values::{count, seconds};
use crate::processor::{self, CpuTime};
use crate::{compare, forebay_binary, wire};

/// Compares forwarded GETs with direct GETs, by processor time and latency. Measures two Forebay
/// nodes, one node of three beside a single node, and redis-server behind haproxy.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Rounds of each route (direct, forwarded, behind haproxy). The best round counts for
    /// processor time, and the median for latency and throughput. With a single client, the latency
    /// follows the processor's clock rate, which changes every second. So rounds with a single
    /// client are split into five parts, and the routes take turns after each part.
    #[arg(long, default_value_t = 5, value_parser = count::<usize>())]
    rounds: usize,
    /// Seconds of a round.
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    seconds: f64,
    /// Number of keys of each route.
    #[arg(long, default_value_t = 10_000, value_parser = count::<usize>())]
    keys: usize,
    /// A second Forebay binary to compare with.
    #[arg(long)]
    baseline: Option<std::path::PathBuf>,
    /// Leaves out redis-server and haproxy.
    #[arg(long)]
    without_redis: bool,
}

/// The clients and the pipeline of each part of the table.
const POINTS: [(usize, usize); 4] = [(50, 1), (50, 16), (50, 64), (1, 1)];

/// The number of parts of a round with a single client.
const CUTS: usize = 5;

/// The size of a value in bytes.
const VALUE_BYTES: usize = 64;

/// The duration of the warm-up before each round, as a fraction of the round's duration.
const WARM_UP: f64 = 0.2;

/// The number of requests on a tape.
const REQUESTS: usize = 1 << 16;

/// A way from the client to the data: direct, forwarded by a node, or through a proxy.
struct Route {
    name: String,
    address: SocketAddr,
    tape: Tape,
    /// The processes that take part. Their processor times are added up.
    processes: Vec<u32>,
    rounds: Vec<Round>,
}

#[derive(Clone, Copy)]
struct Round {
    /// The processor time of a request in microseconds, of all processes together.
    cpu: f64,
    /// The median latency in microseconds.
    p50: f64,
    /// Requests per second.
    throughput: f64,
}

/// Prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let placement = compare::Placement::apart(0);
    processor::pin_this_thread(&placement.load);
    let binary = forebay_binary()?;
    let mut clusters = vec![("Forebay", Clusters::start(&binary)?)];
    if let Some(baseline) = &options.baseline {
        clusters.push(("baseline", Clusters::start(baseline)?));
    }
    let mut routes = Vec::new();
    for (name, clusters) in &clusters {
        routes.extend(clusters.routes(name, options.keys)?);
    }
    let proxied = if options.without_redis { None } else { Some(Proxied::start()?) };
    if let Some(proxied) = &proxied {
        routes.extend(proxied.routes(options.keys)?);
    }
    println!(
        "| clients | pipeline | route | CPU µs, all processes | ratio to direct | p50 µs | ratio to direct | requests/s |"
    );
    println!("| ---: | ---: | --- | ---: | ---: | ---: | ---: | ---: |");
    for (clients, pipeline) in POINTS {
        eprintln!("{clients} clients, pipeline {pipeline}");
        for route in &mut routes {
            route.rounds.clear();
        }
        let cuts = if clients == 1 { CUTS } else { 1 };
        for _ in 0..options.rounds * cuts {
            for route in &mut routes {
                route.round(clients, pipeline, Duration::from_secs_f64(options.seconds) / cuts as u32)?;
            }
        }
        // The routes come in pairs: the direct one, then the forwarded or proxied one.
        for pair in routes.chunks(2) {
            let [local, through] = pair else { unreachable!("routes come in pairs") };
            local.print(clients, pipeline, local);
            through.print(clients, pipeline, local);
        }
    }
    println!();
    Ok(())
}

impl Route {
    /// Writes the keys, and prepares GETs of them.
    fn to(name: String, address: SocketAddr, keys: &[usize], processes: Vec<u32>) -> Result<Route, Failure> {
        Driver::connect(address, Wire::Resp, 1, 64, &Tape::setting(keys, VALUE_BYTES))?.run_through()?;
        Ok(Route { name, address, tape: Tape::getting(keys, REQUESTS), processes, rounds: Vec::new() })
    }

    fn round(&mut self, clients: usize, pipeline: usize, duration: Duration) -> Result<(), Failure> {
        let mut driver = Driver::connect(self.address, Wire::Resp, clients, pipeline, &self.tape)?;
        driver.warm_up(duration.mul_f64(WARM_UP))?;
        let before = self.spent();
        let sample = driver.run(duration)?;
        let spent = self.spent() - before;
        driver.finish()?;
        self.rounds.push(Round {
            cpu: spent.as_secs_f64() * 1e6 / sample.requests as f64,
            p50: sample.latency.value_at_quantile(0.5) as f64 / 1e3,
            throughput: sample.requests as f64 / sample.elapsed.as_secs_f64(),
        });
        Ok(())
    }

    fn spent(&self) -> Duration {
        self.processes.iter().map(|&process| CpuTime::of(process).total).sum()
    }

    fn cpu(&self) -> f64 {
        self.rounds.iter().map(|round| round.cpu).fold(f64::INFINITY, f64::min)
    }

    fn median(&self, figure: impl Fn(&Round) -> f64) -> f64 {
        median(self.rounds.iter().map(figure))
    }

    /// The median ratio of this route's latency to that of another route in the same round.
    fn p50_to(&self, other: &Route) -> f64 {
        median(self.rounds.iter().zip(&other.rounds).map(|(own, others)| own.p50 / others.p50))
    }

    fn print(&self, clients: usize, pipeline: usize, local: &Route) {
        println!(
            "| {clients} | {pipeline} | {} | {:.2} | {:.2} | {:.0} | {:.2} | {:.0} |",
            self.name,
            self.cpu(),
            self.cpu() / local.cpu(),
            self.median(|round| round.p50),
            self.p50_to(local),
            self.median(|round| round.throughput),
        );
    }
}

fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

/// Clusters of one, two and three nodes. All requests go to the first node of a cluster.
struct Clusters([Nodes; 3]);

impl Clusters {
    fn start(binary: &Path) -> Result<Clusters, Failure> {
        let start = |count| Nodes::start(binary, count, Nodes::PLAIN);
        Ok(Clusters([start(1)?, start(2)?, start(3)?]))
    }

    fn routes(&self, name: &str, keys: usize) -> Result<[Route; 4], Failure> {
        let [one, two, three] = &self.0;
        let route = |what: &str, nodes: &Nodes, keys: Vec<usize>| {
            Route::to(format!("{name}, {what}"), nodes.members[0].open, &keys, nodes.processes())
        };
        Ok([
            route("at the owner", two, two.members[0].keys(keys)?)?,
            route("forwarded", two, two.members[1].keys(keys)?)?,
            route("a single node", one, (0..keys).collect())?,
            route("one node of three, any key", three, (0..keys).collect())?,
        ])
    }
}

/// redis-server, and haproxy in front of it.
struct Proxied {
    redis: ServerProcess,
    direct: SocketAddr,
    proxy: ServerProcess,
    through: SocketAddr,
}

impl Proxied {
    fn start() -> Result<Proxied, Failure> {
        let command = |_: &Path| {
            let [port] = free_ports();
            let mut command = Command::new("redis-server");
            command.args(["--bind", "127.0.0.1", "--save", "", "--port", &port.to_string()]);
            (command, loopback(port))
        };
        let answers = |address: &SocketAddr| wire::answers(*address, Wire::Resp);
        let (redis, direct) = ServerProcess::start("redis-server", command, answers)?;
        let command = |directory: &Path| {
            let [port] = free_ports();
            let path = directory.join("haproxy.cfg");
            fs::write(&path, proxy_configuration(port, direct)).expect("the directory is ours");
            let mut command = Command::new("haproxy");
            command.arg("-db").arg("-f").arg(path);
            (command, loopback(port))
        };
        let (proxy, through) = ServerProcess::start("haproxy", command, answers)?;
        Ok(Proxied { redis, direct, proxy, through })
    }

    fn routes(&self, keys: usize) -> Result<[Route; 2], Failure> {
        let keys: Vec<_> = (0..keys).collect();
        let route = |name: &str, address, processes| Route::to(name.to_owned(), address, &keys, processes);
        Ok([
            route("redis-server", self.direct, vec![self.redis.id()])?,
            route("redis-server behind haproxy", self.through, vec![self.redis.id(), self.proxy.id()])?,
        ])
    }
}

/// haproxy in TCP mode. It has one thread, because redis-server also runs commands on one thread.
fn proxy_configuration(port: u16, to: SocketAddr) -> String {
    format!(
        "global\n  nbthread 1\n  maxconn 2000\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n\
         listen redis\n  bind 127.0.0.1:{port}\n  server redis {to}\n"
    )
}
