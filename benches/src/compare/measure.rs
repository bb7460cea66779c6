//! Measures all servers at one point of the matrix: one combination of workload, pipeline, value
//! size, number of clients, and distribution of the requests over the keys.

use std::process;

use serde::Serialize;

use super::matrix::Point;
use super::options::Options;
use crate::contender::Contender;
use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::{REQUESTS_MAX, Tape};
use crate::processor::CpuTime;
use crate::summary::{self, Summary};

/// The shortest warm-up before each round, as a fraction of the round's duration.
const WARM_UP: f64 = 0.2;

/// A point and the results of the servers.
pub(crate) struct Measured {
    pub(crate) point: Point,
    /// In the order in which the servers were started. Servers without the point's command are left
    /// out.
    pub(crate) servers: Vec<Server>,
}

/// The rounds of one server at one point.
pub(crate) struct Server {
    pub(crate) name: &'static str,
    pub(crate) rounds: Vec<Round>,
}

/// The results of one round.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Round {
    /// Requests per second.
    pub(crate) throughput: f64,
    /// The server's processor time per request, in microseconds.
    pub(crate) cpu: f64,
    /// The share of `cpu` in user mode, or `None` if the round was too short to measure it.
    pub(crate) user_share: Option<f64>,
    /// The load driver's processor time per request, in microseconds.
    pub(crate) load_cpu: f64,
    /// The median time from sending a pipeline to receiving each of its replies, in microseconds.
    /// `p99` and `p999` are percentiles of the same time.
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
}

impl Measured {
    /// Runs the rounds. The servers take turns.
    pub(crate) fn new(point: Point, contenders: &mut [Contender], options: &Options) -> Result<Measured, Failure> {
        let dataset = point.dataset();
        let mut servers = Vec::new();
        for contender in contenders.iter_mut().filter(|contender| contender.runs(point.workload)) {
            contender.load_dataset(&dataset)?;
            servers.push((&*contender, Server::new(contender.name)));
        }
        let tapes = Tapes::record(&point, servers.iter().map(|(contender, _)| contender.wire()));
        for _ in 0..options.rounds() {
            for (contender, server) in &mut servers {
                server.round(contender, &point, tapes.of(contender.wire()), options)?;
            }
        }
        Ok(Measured { point, servers: servers.into_iter().map(|(_, server)| server).collect() })
    }
}

impl Server {
    fn new(name: &'static str) -> Server {
        Server { name, rounds: Vec::new() }
    }

    fn round(&mut self, contender: &Contender, point: &Point, tape: &Tape, options: &Options) -> Result<(), Failure> {
        let mut driver = Driver::connect(contender.address(), contender.wire(), point.clients, point.pipeline, tape)?;
        if options.spin {
            driver.spin();
        }
        let duration = options.round();
        driver.warm_up(duration.mul_f64(WARM_UP))?;
        let (before, load_before) = (contender.cpu_time(), CpuTime::of(process::id()));
        let sample = driver.run(duration)?;
        let (spent, load_spent) = (contender.cpu_time() - before, CpuTime::of(process::id()) - load_before);
        driver.finish()?;
        let each = |spent: CpuTime| spent.total.as_secs_f64() * 1e6 / sample.requests as f64;
        let micros = |quantile| sample.latency.value_at_quantile(quantile) as f64 / 1e3;
        self.rounds.push(Round {
            throughput: sample.requests as f64 / sample.elapsed.as_secs_f64(),
            cpu: each(spent),
            user_share: spent.user_share(),
            load_cpu: each(load_spent),
            p50: micros(0.5),
            p99: micros(0.99),
            p999: micros(0.999),
        });
        Ok(())
    }

    /// The lowest processor time of all rounds.
    pub(crate) fn best_cpu(&self) -> f64 {
        self.rounds.iter().map(|round| round.cpu).fold(f64::INFINITY, f64::min)
    }

    /// The median of a figure over all rounds.
    pub(crate) fn median(&self, figure: impl Fn(&Round) -> f64) -> f64 {
        summary::median(self.rounds.iter().map(figure))
    }

    /// A figure divided by that of another server, round by round.
    pub(crate) fn ratio_to(&self, other: &Server, figure: impl Fn(&Round) -> f64) -> Option<Summary> {
        Summary::of_ratios(&self.rounds, &other.rounds, figure)
    }

    /// The share of the processor time in user mode, averaged over the rounds in which it could be
    /// measured.
    pub(crate) fn user_share(&self) -> f64 {
        let shares: Vec<_> = self.rounds.iter().filter_map(|round| round.user_share).collect();
        shares.iter().sum::<f64>() / shares.len() as f64
    }
}

/// The requests of a point, encoded in advance for each protocol.
struct Tapes(Vec<(Wire, Tape)>);

impl Tapes {
    fn record(point: &Point, wires: impl Iterator<Item = Wire>) -> Tapes {
        let mut tapes: Vec<(Wire, Tape)> = Vec::new();
        for wire in wires {
            if tapes.iter().all(|(recorded, _)| *recorded != wire) {
                tapes.push((wire, Tape::record(point.workload, wire, &point.dataset(), point.spread, REQUESTS_MAX)));
            }
        }
        Tapes(tapes)
    }

    fn of(&self, wire: Wire) -> &Tape {
        self.0.iter().find(|(recorded, _)| *recorded == wire).map(|(_, tape)| tape).expect("recorded for every wire")
    }
}
