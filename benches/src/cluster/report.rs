//! Prints the results of all routes, and compares them with the goals.

use super::case::Case;
use super::route::{Role, Round};
use super::{CLIENTS, Options, Point};
use crate::processor;
use crate::summary::{self, Summary};

/// The results so far.
pub(super) struct Report<'o> {
    options: &'o Options,
    load_before: String,
    measured: Vec<Measured>,
}

/// The rounds of each route at one point of a case. The single node comes first.
struct Measured {
    case: Case,
    point: Point,
    routes: Vec<(Role, Vec<Round>)>,
}

impl<'o> Report<'o> {
    pub(super) fn new(options: &'o Options) -> Report<'o> {
        Report { options, load_before: processor::load_average(), measured: Vec::new() }
    }

    pub(super) fn add(&mut self, case: Case, point: Point, routes: Vec<(Role, Vec<Round>)>) {
        self.measured.push(Measured { case, point, routes });
    }

    pub(super) fn print(&self) {
        if !self.measured.is_empty() {
            self.print_conditions();
            self.print_routes();
            self.print_goals();
        }
    }

    fn print_conditions(&self) {
        let Options { rounds, seconds, warm_up, keys, baseline, .. } = self.options;
        println!(
            "Each route is measured {rounds} times for {seconds} s after a warm-up of {warm_up} s, with {keys} keys. \
             A ratio is the median of the rounds' ratios, with their range. Load average before: {}, after: {}.\n",
            self.load_before,
            processor::load_average(),
        );
        for (program, number) in baseline.iter().zip(1..) {
            println!("Baseline {number} is `{program}`.\n");
        }
    }

    fn print_routes(&self) {
        println!(
            "| case | clients | pipeline | route | CPU µs, all servers | CPU / single node | p50 µs | p50 / single node \
             | 1,000/s | forwarded | loads/s |"
        );
        println!("| --- | ---: | ---: | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
        for Measured { case, point: Point { clients, pipeline }, routes } in &self.measured {
            for (role, rounds) in routes {
                println!("| {case} | {clients} | {pipeline} | {role} | {} |", cells(*role, rounds, &routes[0].1));
            }
        }
        println!();
    }

    fn print_goals(&self) {
        let pipelines = self.options.pipelines();
        let headings: Vec<String> = pipelines.iter().map(|pipeline| format!("pipeline {pipeline}")).collect();
        println!("| case | CPU time of {CLIENTS} clients | {} | goal | |", headings.join(" | "));
        println!("| --- | --- |{} ---: | --- |", " ---: |".repeat(pipelines.len()));
        let busy: Vec<&Measured> = self.measured.iter().filter(|it| it.point.clients == CLIENTS).collect();
        // An interrupted case lacks some pipelines.
        for points in busy.chunks_exact(pipelines.len()) {
            print_goal(points);
        }
        println!();
    }
}

fn cells(role: Role, rounds: &[Round], single: &[Round]) -> String {
    let median = |metric: fn(&Round) -> f64| summary::median(rounds.iter().map(metric));
    let ratio = |metric: fn(&Round) -> f64| {
        summary::cell(Summary::of_ratios(rounds, single, metric).filter(|_| role != Role::Single))
    };
    let counts = match role {
        Role::Twemproxy(_) => "|".to_owned(),
        _ => format!("{:.1} % | {:.0}", 100.0 * median(|round| round.forwarded), median(|round| round.loads)),
    };
    format!(
        "{:.2} | {} | {:.0} | {} | {:.0} | {counts}",
        median(|round| round.cpu),
        ratio(|round| round.cpu),
        median(|round| round.p50),
        ratio(|round| round.p50),
        median(|round| round.throughput) / 1e3,
    )
}

/// Prints a row for each cluster of a case. Without the case's reference, the row compares with the
/// single node and has no goal.
fn print_goal(points: &[&Measured]) {
    let Measured { case, routes, .. } = points[0];
    let reference = routes.iter().position(|(role, _)| case.is_reference(*role));
    let other = reference.unwrap_or(0);
    for (own, (role, _)) in routes.iter().enumerate().skip(1).filter(|(own, _)| *own != other) {
        let ratio = |at: &&Measured| Summary::of_ratios(&at.routes[own].1, &at.routes[other].1, |round| round.cpu);
        let ratios: Vec<Summary> = points.iter().filter_map(ratio).collect();
        let verdict = match reference {
            None => "| needs --baseline".to_owned(),
            Some(_) if ratios.iter().all(|ratio| ratio.median <= case.goal()) => format!("{:.1} | met", case.goal()),
            Some(_) => format!("{:.1} | missed", case.goal()),
        };
        let ratios: Vec<String> = ratios.iter().map(Summary::to_string).collect();
        println!("| {case} | {role} / {} | {} | {verdict} |", routes[other].0, ratios.join(" | "));
    }
}
