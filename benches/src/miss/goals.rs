//! The goals for a miss, and the table that compares the results with them.

use std::fmt;

use super::Options;
use super::plan::{Case, Part, Route, Turn};
use super::results::{Metric, Results};
use crate::summary::Summary;
use Limit::{AtLeast, AtMost};
use Peer::{Hit, Other};

/// The goals of [`Part::Loads`].
const LOADS: [Goal; 7] = [
    Goal::new(Case::Lone, Metric::Latency, Other(Route::CacheAside), AtMost(1.0)),
    Goal::new(Case::Lone, Metric::Latency, Other(Route::Direct), AtMost(2.5)),
    Goal::new(Case::Lone, Metric::PostgresCpu, Other(Route::Direct), AtMost(1.4)),
    Goal::new(Case::Many, Metric::PerSecond, Other(Route::CacheAside), AtLeast(2.0)),
    Goal::new(Case::Many, Metric::Cpu, Other(Route::Direct), AtMost(0.6)),
    Goal::new(Case::Pipeline, Metric::CacheCpu, Hit, AtMost(0.5)),
    Goal::new(Case::Pipeline, Metric::Cpu, Other(Route::Direct), AtMost(0.2)),
];

/// The goals of the other parts. They need `--baseline`.
const NO_SLOWER: [Goal; 3] = [
    Goal::new(Case::Lone, Metric::Latency, Other(Route::Baseline), AtMost(1.0)),
    Goal::new(Case::Many, Metric::PerSecond, Other(Route::Baseline), AtLeast(1.0)),
    Goal::new(Case::Pipeline, Metric::PerSecond, Other(Route::Baseline), AtLeast(1.0)),
];

/// A limit on the ratio between a metric of Forebay and the same metric of a peer.
struct Goal {
    case: Case,
    metric: Metric,
    peer: Peer,
    limit: Limit,
}

#[derive(Clone, Copy)]
enum Peer {
    Other(Route),
    /// A hit at the same node.
    Hit,
}

#[derive(Clone, Copy)]
enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

pub(super) fn print(options: &Options, results: &Results) {
    let mut rows = Vec::new();
    for turn in results.turns().filter(|turn| turn.route == Route::Forebay) {
        let goals = if turn.part == Part::Loads { &LOADS[..] } else { &NO_SLOWER[..] };
        rows.extend(goals.iter().filter(|goal| goal.case == turn.case).filter_map(|goal| goal.row(turn, results)));
    }
    if !rows.is_empty() {
        println!("| part | key | case | goal | limit | measured | range of the rounds | met |");
        println!("|---|---|---|---|---|--:|--:|---|\n{}\n", rows.join("\n"));
    }
    if options.baseline.is_none() && options.parts().any(|part| part != Part::Loads) {
        println!("The goals of `pooler` and `writes` are relative to another binary: add `--baseline`.\n");
    }
}

impl Goal {
    const fn new(case: Case, metric: Metric, peer: Peer, limit: Limit) -> Goal {
        Goal { case, metric, peer, limit }
    }

    /// The goal's row in the table, or `None` if the peer has not run.
    fn row(&self, turn: Turn, results: &Results) -> Option<String> {
        let peer = match self.peer {
            Other(route) => turn.peer(route),
            Hit => Turn { case: Case::Hits, ..turn },
        };
        let Summary { least, median, most } = results.ratio(turn, peer, self.metric)?;
        let (limit, is_met) = match self.limit {
            AtMost(limit) => (format!("≤ {limit}"), median <= limit),
            AtLeast(limit) => (format!("≥ {limit}"), median >= limit),
        };
        let (Turn { part, key, case, .. }, verdict) = (turn, if is_met { "yes" } else { "**no**" });
        Some(format!("| {part} | {key} | {case} | {self} | {limit} | {median:.2} | {least:.2}–{most:.2} | {verdict} |"))
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let metric = match self.metric {
            Metric::PerSecond => "requests/s",
            Metric::Latency => "latency",
            Metric::CacheCpu => "CPU of the node",
            Metric::PostgresCpu => "CPU of Postgres",
            Metric::PoolerCpu => "CPU of PgBouncer",
            Metric::Cpu => "CPU of node and Postgres",
        };
        match self.peer {
            Other(route) => write!(f, "{metric} vs. {route}"),
            Hit => write!(f, "{metric} vs. a hit without a pipeline"),
        }
    }
}
