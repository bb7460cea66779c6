//! The metrics of all turns, with their medians and ratios.

use std::collections::BTreeMap;
use std::time::Duration;

use super::clients::Answered;
use super::cpu::Used;
use super::plan::Turn;
use crate::summary::{self, Summary};

/// The metrics of one turn. Times are in µs, and CPU times are for one request.
pub(super) struct Measured {
    per_second: f64,
    latency: f64,
    cache: f64,
    postgres: f64,
    pooler: f64,
}

#[derive(Clone, Copy)]
pub(super) enum Metric {
    PerSecond,
    /// The median latency.
    Latency,
    /// The CPU time of the node or Valkey.
    CacheCpu,
    PostgresCpu,
    PoolerCpu,
    /// The CPU time of all servers together.
    Cpu,
}

/// For each turn, its metrics in each round.
#[derive(Default)]
pub(super) struct Results(BTreeMap<Turn, Vec<Measured>>);

impl Results {
    pub(super) fn add_round(&mut self, round: Vec<(Turn, Measured)>) {
        for (turn, measured) in round {
            self.0.entry(turn).or_default().push(measured);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The measured turns, ordered by part, key, case and route.
    pub(super) fn turns(&self) -> impl Iterator<Item = Turn> {
        self.0.keys().copied()
    }

    pub(super) fn metric(&self, turn: Turn, metric: Metric) -> Option<Summary> {
        Summary::of(self.0.get(&turn)?.iter().map(|measured| measured.get(metric)))
    }

    /// The metric of `turn` divided by that of `peer`, round by round. `None` if one has not run.
    pub(super) fn ratio(&self, turn: Turn, peer: Turn, metric: Metric) -> Option<Summary> {
        Summary::of_ratios(self.0.get(&turn)?, self.0.get(&peer)?, |measured| measured.get(metric))
    }
}

impl Measured {
    pub(super) fn new(answered: Answered, used: &Used) -> Measured {
        let micros = |time: Duration| time.as_secs_f64() * 1e6;
        let requests = answered.latencies.len() as f64;
        Measured {
            per_second: requests / answered.elapsed.as_secs_f64(),
            latency: summary::median(answered.latencies.into_iter().map(micros)),
            cache: micros(used.cache) / requests,
            postgres: micros(used.postgres) / requests,
            pooler: micros(used.pooler) / requests,
        }
    }

    fn get(&self, metric: Metric) -> f64 {
        match metric {
            Metric::PerSecond => self.per_second,
            Metric::Latency => self.latency,
            Metric::CacheCpu => self.cache,
            Metric::PostgresCpu => self.postgres,
            Metric::PoolerCpu => self.pooler,
            Metric::Cpu => self.cache + self.postgres + self.pooler,
        }
    }
}
