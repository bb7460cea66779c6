//! Runs the default tests of redis-benchmark against Forebay and Valkey, as a newcomer does.
//!
//! Each run gets a new server with default settings, and no process is pinned. redis-benchmark
//! prints a line after each test. The server's CPU time between two lines belongs to that test.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::forebay_binary;
use crate::option_values::count;
use crate::progress::{self, Progress};
use crate::summary::{self, Summary};

/// Measures the default tests of redis-benchmark on one node with default settings, compared with
/// Valkey. Takes five minutes.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Only these tests, as in set,lrange_100.
    #[arg(long, value_name = "TESTS")]
    only: Option<String>,
    /// The lengths of the pipelines.
    #[arg(long, value_delimiter = ',', default_value = "1,16", value_parser = count::<usize>())]
    pipelines: Vec<usize>,
    /// Runs against each server.
    #[arg(long, default_value_t = 3, value_parser = count::<usize>())]
    rounds: usize,
    /// Requests of each test.
    #[arg(long, default_value_t = 100_000, value_parser = count::<u64>())]
    requests: u64,
    /// The valkey-server to compare with, as `make bench` names it.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

/// The result of one test against one server.
#[derive(Debug, PartialEq)]
struct TestResult {
    name: String,
    /// The server's CPU time for a request, in microseconds.
    cpu: f64,
    /// Requests a second.
    throughput: f64,
    /// In milliseconds.
    p99: f64,
}

/// The results of all tests against Valkey, and then against Forebay.
type Round = [Vec<TestResult>; 2];

/// The metrics that the table has as multiples of Valkey's.
const METRICS: [fn(&TestResult) -> f64; 3] = [|test| test.cpu, |test| test.throughput, |test| test.p99];

/// Prints a table for each length of a pipeline.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let valkey = Kind::valkey(options.valkey.as_ref().ok_or(Failure::NoValkey)?, 1);
    let forebay = Kind::Member { binary: forebay_binary()?, threads: None };
    for &pipeline in &options.pipelines {
        let progress = Progress::new(2 * options.rounds);
        let measure = |name, kind| {
            progress.step(format!("pipeline {pipeline}: {name}"))?;
            run_tests(&Contender::start(name, kind)?, pipeline, options)
        };
        let rounds = (0..options.rounds).map(|_| Ok([measure("Valkey", &valkey)?, measure("Forebay", &forebay)?]));
        let rounds = rounds.collect::<Result<Vec<Round>, Failure>>()?;
        drop(progress);
        println!("Pipeline {pipeline}: medians of {} rounds. A ratio is computed within each round.\n", rounds.len());
        println!("{}\n", table(&rounds));
    }
    Ok(())
}

fn run_tests(server: &Contender, pipeline: usize, options: &Options) -> Result<Vec<TestResult>, Failure> {
    let failure = |error: std::io::Error| Failure::RedisBenchmark(error.to_string());
    // Without stdbuf, all lines would arrive after the last test.
    let mut benchmark = Command::new("stdbuf")
        .args(["-oL", "redis-benchmark", "--csv", "-p", &server.address().port().to_string()])
        .args(["-n", &options.requests.to_string(), "-P", &pipeline.to_string()])
        .args(options.only.iter().flat_map(|tests| ["-t", tests]))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failure)?;
    let (mut results, mut before) = (Vec::new(), server.cpu_time().total);
    for line in BufReader::new(benchmark.stdout.take().expect("the output is piped")).lines().map_while(Result::ok) {
        let now = server.cpu_time().total;
        results.extend(TestResult::parse(&line, now.saturating_sub(before), options.requests));
        before = now;
    }
    let output = benchmark.wait_with_output().map_err(failure)?;
    progress::unless_interrupted()?;
    if !output.status.success() {
        return Err(Failure::RedisBenchmark(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    if results.is_empty() {
        return Err(Failure::RedisBenchmark("it has run no test: check the names after --only".to_owned()));
    }
    Ok(results)
}

impl TestResult {
    /// `None` for the line with the names of the columns.
    fn parse(line: &str, cpu_time: Duration, requests: u64) -> Option<TestResult> {
        let fields: Vec<&str> = line.trim_matches('"').split("\",\"").collect();
        let [name, throughput, _mean, _least, _p50, _p95, p99, _most] = fields[..] else { return None };
        Some(TestResult {
            name: name.to_owned(),
            cpu: cpu_time.as_secs_f64() * 1e6 / requests as f64,
            throughput: throughput.parse().ok()?,
            p99: p99.parse().ok()?,
        })
    }
}

fn table(rounds: &[Round]) -> String {
    let mut lines = vec![
        "| test | Valkey, CPU µs | Forebay, CPU µs | CPU / Valkey | throughput / Valkey | p99 / Valkey |".to_owned(),
        "| --- | ---: | ---: | ---: | ---: | ---: |".to_owned(),
    ];
    let tests = &rounds[0][0];
    for (index, TestResult { name, .. }) in tests.iter().enumerate() {
        let [valkey, forebay] = [0, 1].map(|server| summary::median(rounds.iter().map(|it| it[server][index].cpu)));
        lines.push(format!("| {name} | {valkey:.2} | {forebay:.2} | {} |", ratios(rounds, index..index + 1)));
    }
    lines.push(format!("| geometric mean | | | {} |", ratios(rounds, 0..tests.len())));
    lines.join("\n")
}

/// A cell for each metric, which summarizes the rounds' geometric means over these tests.
fn ratios(rounds: &[Round], tests: std::ops::Range<usize>) -> String {
    let cells = METRICS.map(|metric| {
        let mean = |[valkey, forebay]: &Round| {
            let logarithms = tests.clone().map(|test| (metric(&forebay[test]) / metric(&valkey[test])).ln());
            (logarithms.sum::<f64>() / tests.len() as f64).exp()
        };
        summary::cell(Summary::of(rounds.iter().map(mean)))
    });
    cells.join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(name: &str, cpu: f64) -> TestResult {
        TestResult { name: name.to_owned(), cpu, throughput: 80_000.0, p99: 0.75 }
    }

    #[test]
    fn a_line_has_the_result_of_a_test_unless_it_is_the_header() {
        let parse = |line| TestResult::parse(line, Duration::from_millis(500), 100_000);
        let line = r#""MSET (10 keys)","80000.00","0.331","0.096","0.319","0.455","0.750","1.903""#;
        assert_eq!(parse(line), Some(result("MSET (10 keys)", 5.0)));
        assert_eq!(parse(r#""test","rps","avg","min","p50","p95","p99","max""#), None);
    }

    #[test]
    fn the_last_row_has_the_geometric_mean_of_the_ratios() {
        let round = [vec![result("SET", 2.0), result("GET", 8.0)], vec![result("SET", 2.0), result("GET", 2.0)]];
        let table = table(&[round]);
        assert!(table.contains("| GET | 8.00 | 2.00 | 0.25 (0.25 to 0.25) | 1.00"), "{table}");
        assert!(table.contains("| geometric mean | | | 0.50 (0.50 to 0.50) | 1.00"), "{table}");
    }
}
