//! The parts, cases and routes of the measurement, and the order of their turns.

use std::fmt;

use clap::ValueEnum;

use super::Options;
use super::keys::KeyType;

/// The number of clients in all cases except [`Case::Lone`].
pub(super) const CLIENTS: usize = 50;

/// The requests that a client sends at once in [`Case::Pipeline`].
const PIPELINE: usize = 16;

/// One route's measurement in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    pub(super) part: Part,
    pub(super) key: KeyType,
    pub(super) case: Case,
    pub(super) route: Route,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Part {
    /// Misses, on direct connections to Postgres.
    Loads,
    /// Misses, through PgBouncer in transaction mode.
    Pooler,
    /// SET with `write = "through"`, compared with an UPDATE.
    Writes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Case {
    /// One client.
    Lone,
    /// 50 clients without a pipeline.
    Many,
    /// 50 clients with a pipeline of 16.
    Pipeline,
    /// 50 clients without a pipeline read cached keys. A goal of `Pipeline` is relative to it.
    #[value(skip)]
    Hits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Direct,
    CacheAside,
    Forebay,
    Baseline,
}

impl Turn {
    /// The turns of a round, in their order.
    pub(super) fn of_round(options: &Options, part: Part, key: KeyType, round: usize) -> Vec<Turn> {
        let mut turns = Vec::new();
        for case in [Case::Lone, Case::Many, Case::Pipeline, Case::Hits] {
            let routes = [Route::Direct, Route::CacheAside, Route::Forebay, Route::Baseline];
            let all = routes.map(|route| Turn { part, key, case, route });
            let mut selected: Vec<Turn> = all.into_iter().filter(|turn| turn.is_selected(options)).collect();
            let first = round.checked_rem(selected.len()).unwrap_or(0);
            selected.rotate_left(first);
            turns.extend(selected);
        }
        turns
    }

    /// The turn of `route` that this turn is compared with. Only nodes get pipelines, so a pipeline
    /// is compared with 50 clients of the other routes.
    pub(super) fn peer(self, route: Route) -> Turn {
        let case = if self.case == Case::Pipeline && !route.is_node() { Case::Many } else { self.case };
        Turn { case, route, ..self }
    }

    fn is_selected(self, options: &Options) -> bool {
        let has = |case| options.cases.contains(&case);
        match (self.route, self.case) {
            (Route::Baseline, _) if options.baseline.is_none() => false,
            (Route::CacheAside, _) if self.part == Part::Writes => false,
            (route, Case::Hits) => route.is_node() && self.part == Part::Loads && has(Case::Pipeline),
            (route, case) if route.is_node() => has(case),
            (_, Case::Lone) => has(Case::Lone),
            (_, Case::Many) => has(Case::Many) || has(Case::Pipeline),
            (_, Case::Pipeline) => false,
        }
    }
}

impl Case {
    pub(super) fn clients(self) -> usize {
        if self == Case::Lone { 1 } else { CLIENTS }
    }

    pub(super) fn pipeline(self) -> usize {
        if self == Case::Pipeline { PIPELINE } else { 1 }
    }
}

impl Route {
    pub(super) const NODES: [Route; 2] = [Route::Forebay, Route::Baseline];

    pub(super) fn is_node(self) -> bool {
        Route::NODES.contains(&self)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Loads => "loads",
            Part::Pooler => "pooler",
            Part::Writes => "writes",
        })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Case::Lone => write!(f, "1 client"),
            Case::Many => write!(f, "{CLIENTS} clients"),
            Case::Pipeline => write!(f, "{CLIENTS} clients, pipeline {PIPELINE}"),
            Case::Hits => write!(f, "{CLIENTS} clients, hits"),
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Route::Direct => "direct",
            Route::CacheAside => "cache-aside",
            Route::Forebay => "Forebay",
            Route::Baseline => "baseline",
        })
    }
}
