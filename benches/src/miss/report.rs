//! Prints a table of metrics for each part.

use super::Options;
use super::plan::{Case, Part, Route, Turn};
use super::results::{Metric, Results};
use crate::processor;

/// The columns with metrics: heading, metric and decimal places.
const METRICS: [(&str, Metric, usize); 5] = [
    ("requests/s", Metric::PerSecond, 0),
    ("latency, µs", Metric::Latency, 0),
    ("CPU of the cache, µs", Metric::CacheCpu, 1),
    ("of Postgres", Metric::PostgresCpu, 1),
    ("of PgBouncer", Metric::PoolerCpu, 1),
];

/// The columns with ratios: heading, metric, and the route in the denominator.
const RATIOS: [(&str, Metric, Route); 4] = [
    ("latency vs. direct", Metric::Latency, Route::Direct),
    ("requests/s vs. direct", Metric::PerSecond, Route::Direct),
    ("requests/s vs. cache-aside", Metric::PerSecond, Route::CacheAside),
    ("all CPU vs. direct", Metric::Cpu, Route::Direct),
];

pub(super) fn print(options: &Options, results: &Results) {
    let Options { rounds, seconds, rows, .. } = options;
    let cache = if options.valkey.is_some() { "Valkey" } else { "redis-server, because VALKEY_SERVER is not set" };
    println!("Medians of {rounds} rounds of {seconds} s, on tables of {rows} rows. CPU times are for one request.");
    println!("Cache-aside uses {cache}. Load average: {}.\n", processor::load_average());
    for part in options.parts().filter(|part| results.turns().any(|turn| turn.part == *part)) {
        let columns = Columns::of(part);
        println!("{}\n", caption(part));
        columns.print_headings();
        for turn in results.turns().filter(|turn| turn.part == part) {
            columns.print_row(turn, results);
        }
        println!();
    }
}

/// The columns that apply to a part.
struct Columns {
    metrics: Vec<(&'static str, Metric, usize)>,
    ratios: Vec<(&'static str, Metric, Route)>,
}

impl Columns {
    fn of(part: Part) -> Columns {
        let (mut metrics, mut ratios) = (METRICS.to_vec(), RATIOS.to_vec());
        metrics.retain(|(_, metric, _)| part == Part::Pooler || !matches!(metric, Metric::PoolerCpu));
        ratios.retain(|(_, _, route)| part != Part::Writes || *route != Route::CacheAside);
        Columns { metrics, ratios }
    }

    fn print_headings(&self) {
        let headings = self.metrics.iter().map(|column| column.0).chain(self.ratios.iter().map(|column| column.0));
        let headings: Vec<&str> = headings.collect();
        println!("| key | case | route | {} |\n|---|---|---|{}", headings.join(" | "), "--:|".repeat(headings.len()));
    }

    fn print_row(&self, turn: Turn, results: &Results) {
        let metrics = self.metrics.iter().map(|&(_, metric, places)| (results.metric(turn, metric), places));
        let is_compared = |route| turn.route != route && turn.route != Route::Direct && turn.case != Case::Hits;
        let ratio = |metric, route| results.ratio(turn, turn.peer(route), metric).filter(|_| is_compared(route));
        let ratios = self.ratios.iter().map(|&(_, metric, route)| (ratio(metric, route), 2));
        let cells = metrics.chain(ratios).map(|(summary, places)| {
            let median = summary.map(|summary| summary.median).filter(|median| *median > 0.0);
            median.map(|median| format!("{median:.places$}")).unwrap_or_default()
        });
        println!("| {} | {} | {} | {} |", turn.key, turn.case, turn.route, cells.collect::<Vec<_>>().join(" | "));
    }
}

fn caption(part: Part) -> &'static str {
    match part {
        Part::Loads => "Misses. Pipelines are compared with 50 clients of the other routes.",
        Part::Pooler => "Misses through PgBouncer in transaction mode. The other routes use unnamed statements.",
        Part::Writes => "SET with `write = \"through\"`, compared with a prepared UPDATE. Postgres runs without fsync.",
    }
}
