//! The table of one application with one number of clients.

use std::time::Duration;

use super::stage::Route;
use super::turn::Turn;
use super::workload::Workload;
use crate::summary::{Summary, cell, median};

pub(super) struct Comparison {
    pub(super) title: String,
    /// The first route has no cache.
    pub(super) routes: Vec<(Route, Vec<Turn>)>,
}

impl Comparison {
    pub(super) fn new(workload: &Workload, routes: &[Route], clients: usize, round_trip: Duration) -> Comparison {
        let added = if round_trip.is_zero() { String::new() } else { format!(", {round_trip:?} more to Postgres") };
        let title = format!("{}, {clients} client{}{added}", workload.name, if clients == 1 { "" } else { "s" });
        Comparison { title, routes: routes.iter().map(|route| (*route, Vec::new())).collect() }
    }

    /// Postgres' CPU time, compared with no cache.
    pub(super) fn share(&self, turns: &[Turn]) -> Option<Summary> {
        Summary::of_ratios(turns, &self.routes[0].1, |turn| turn.postgres)
    }

    pub(super) fn print(&self, workload: &Workload, has_queries: bool) {
        println!(
            "| {} | operations/s | Postgres' CPU, µs | of no cache | cache's CPU, µs | hits | of global lists \
             | read, median / p99, µs | commit to new value, median / max, ms |\n|---|{}",
            self.title,
            "--:|".repeat(8)
        );
        for (route, turns) in &self.routes {
            let mid = |metric: fn(&Turn) -> f64| median(turns.iter().map(metric));
            let [hits, global] = [false, true]
                .map(|is_global| hits(*route, turns, |query| workload.reads[query].is_global == is_global));
            let mut latencies: Vec<f64> = turns.iter().flat_map(|turn| turn.latencies.clone()).collect();
            latencies.sort_by(f64::total_cmp);
            let [usual, slow] =
                [50, 99].map(|percent| latencies.get(latencies.len() * percent / 100).unwrap_or(&f64::NAN));
            let delays = Summary::of(turns.iter().flat_map(|turn| &turn.delays).map(|micros| micros / 1e3));
            println!(
                "| {route} | {:.0} | {:.1} | {} | {:.1} | {hits} | {global} | {usual:.0} / {slow:.0} | {} |",
                mid(|turn| turn.rate),
                mid(|turn| turn.postgres),
                cell(self.share(turns)),
                mid(|turn| turn.cache),
                delays.map(|delays| format!("{:.1} / {:.1}", delays.median, delays.most)).unwrap_or_default(),
            );
        }
        println!();
        for (index, query) in workload.reads.iter().enumerate().filter(|_| has_queries) {
            let cells = self.routes.iter().map(|(route, turns)| hits(*route, turns, |query| query == index));
            println!("{}: {}", query.name, Vec::from_iter(cells).join(", "));
        }
    }
}

/// The hit ratio of some queries. Empty if they were not read.
fn hits(route: Route, turns: &[Turn], counts: impl Fn(usize) -> bool) -> String {
    let sum = |of: fn(&Turn) -> &Vec<u64>| {
        turns
            .iter()
            .flat_map(|turn| of(turn).iter().enumerate())
            .filter(|(query, _)| counts(*query))
            .map(|(_, count)| *count as f64)
            .sum::<f64>()
    };
    let percent = 100.0 * (1.0 - sum(|turn| &turn.misses) / sum(|turn| &turn.reads));
    match route {
        _ if !percent.is_finite() => String::new(),
        Route::Direct => format!("ideal: {percent:.1} %"),
        _ => format!("{percent:.1} %"),
    }
}
