//! Compares scripts, pub/sub and streams with Valkey, under the load of redis-benchmark.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use clap::Args;

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::option_values::count;
use crate::progress::unless_interrupted;
use crate::{bullmq, compare, forebay_binary, processor, wire};

/// Measures the CPU time of PUBLISH, XADD, XREADGROUP and EVALSHA, the memory of a stream's entry,
/// and BullMQ.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Rounds of each server; the median counts.
    #[arg(long, default_value_t = 5, value_parser = count::<usize>())]
    rounds: usize,
    /// Requests in a round.
    #[arg(long, default_value_t = 200_000, value_parser = count::<u64>())]
    requests: u64,
    /// The valkey-server to compare with. Without it, redis-server is measured.
    #[arg(long, env = "VALKEY_SERVER")]
    valkey: Option<PathBuf>,
}

const PIPELINE: usize = 16;
const SUBSCRIBERS: usize = 10;

/// A job of BullMQ takes about as long as this many plain requests.
const REQUESTS_PER_JOB: u64 = 40;

/// A fixed window, as in rate-limiter-flexible and Laravel.
const LIMITER: &str = "local n = redis.call('incrby', KEYS[1], ARGV[1]) local ttl = redis.call('pttl', KEYS[1]) \
                       if ttl == -1 then redis.call('expire', KEYS[1], ARGV[2]) ttl = 1000 * ARGV[2] end return {n, ttl}";

const VALUE_BYTES: usize = 64;
const XADD: &str = "xadd jobs * job __rand_int__ data VALUE";

/// A row of the table. Each round begins with an empty server.
struct Case {
    name: &'static str,
    unit: &'static str,
    measure: fn(&Contender, u64) -> Result<f64, Failure>,
}

const CASES: [Case; 7] = [
    Case { name: "PUBLISH to 10 subscribers", unit: "CPU µs", measure: publish },
    Case { name: "XADD", unit: "CPU µs", measure: |server, requests| cpu_each(server, XADD, requests) },
    Case { name: "XREADGROUP of one entry", unit: "CPU µs", measure: read_group },
    Case { name: "EVALSHA of a rate limiter", unit: "CPU µs", measure: limit_rate },
    Case { name: "an entry of a stream", unit: "bytes", measure: entry_bytes },
    Case { name: "BullMQ", unit: "jobs a second", measure: jobs_a_second },
    Case { name: "BullMQ, for one job", unit: "CPU µs", measure: cpu_of_a_job },
];

/// Prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let placement = compare::Placement::apart(0);
    processor::pin_this_thread(&placement.load);
    let peer = match &options.valkey {
        Some(binary) => Contender::start("valkey-server", &Kind::valkey(binary, 1))?,
        None => Contender::start("redis-server", &Kind::redis(1))?,
    };
    let servers = [peer, Contender::start("Forebay", &Kind::forebay(&forebay_binary()?, 1))?];
    servers.iter().for_each(|server| server.pin(&placement.servers));
    println!("50 clients, pipeline {PIPELINE}; medians of {} rounds in turns.\n", options.rounds);
    println!("| workload | unit | {} | Forebay | ratio | ratios of the rounds |", servers[0].name);
    println!("| --- | --- | ---: | ---: | ---: | ---: |");
    for Case { name, unit, measure } in CASES {
        eprintln!("{name}");
        let turn = |server: &Contender| ask(server, "FLUSHALL SYNC").and_then(|_| measure(server, options.requests));
        let round = |_| Ok([turn(&servers[0])?, turn(&servers[1])?]);
        let rounds = (0..options.rounds).map(round).collect::<Result<Vec<_>, Failure>>()?;
        let sorted = |of: fn(&[f64; 2]) -> f64| {
            let mut values: Vec<_> = rounds.iter().map(of).collect();
            values.sort_by(f64::total_cmp);
            values
        };
        let (middle, ratios) = (rounds.len() / 2, sorted(|[peer, own]| own / peer));
        let [peer, own] = [sorted(|round| round[0])[middle], sorted(|round| round[1])[middle]];
        let [least, ratio, most] = [0, middle, rounds.len() - 1].map(|at| ratios[at]);
        println!("| {name} | {unit} | {peer:.2} | {own:.2} | {ratio:.2} | {least:.2} to {most:.2} |");
    }
    println!();
    Ok(())
}

fn publish(server: &Contender, requests: u64) -> Result<f64, Failure> {
    let subscribe = |_| {
        let mut socket = TcpStream::connect(server.address())?;
        socket.write_all(b"SUBSCRIBE news\r\n")?;
        socket.read_exact(&mut [0]).map(|()| socket)
    };
    let sockets = (0..SUBSCRIBERS).map(subscribe).collect::<io::Result<Vec<_>>>().map_err(Failure::Client)?;
    thread::scope(|scope| {
        for mut socket in &sockets {
            scope.spawn(move || while socket.read(&mut [0; 1 << 16]).is_ok_and(|bytes| bytes > 0) {});
        }
        let cpu = cpu_each(server, "publish news VALUE", requests);
        let receivers = ask(server, "PUBLISH news end");
        sockets.iter().for_each(|socket| drop(socket.shutdown(std::net::Shutdown::Both)));
        match receivers? {
            receivers if receivers == format!(":{SUBSCRIBERS}") => cpu,
            _ => Err(Failure::Client(io::Error::other("a subscriber was disconnected"))),
        }
    })
}

fn read_group(server: &Contender, requests: u64) -> Result<f64, Failure> {
    ask(server, "XGROUP CREATE jobs workers 0 MKSTREAM")?;
    cpu_each(server, XADD, requests)?;
    cpu_each(server, "xreadgroup group workers one count 1 streams jobs >", requests)
}

fn limit_rate(server: &Contender, requests: u64) -> Result<f64, Failure> {
    let name = wire::text(server.address(), &format!("SCRIPT LOAD \"{LIMITER}\"")).map_err(Failure::Statistics)?;
    cpu_each(server, &format!("evalsha {name} 1 limit:__rand_int__ 1 3600"), requests)
}

fn entry_bytes(server: &Contender, requests: u64) -> Result<f64, Failure> {
    let before = server.memory_field("used_memory")?;
    cpu_each(server, XADD, requests)?;
    let entries: f64 = ask(server, "XLEN jobs")?[1..].parse().unwrap_or(f64::NAN);
    Ok((server.memory_field("used_memory")? as f64 - before as f64) / entries)
}

fn jobs_a_second(server: &Contender, requests: u64) -> Result<f64, Failure> {
    bullmq::run(server.address(), requests.div_ceil(REQUESTS_PER_JOB), 50, "bench")
}

/// The program runs its jobs twice.
fn cpu_of_a_job(server: &Contender, requests: u64) -> Result<f64, Failure> {
    let before = server.cpu_time();
    jobs_a_second(server, requests)?;
    Ok((server.cpu_time() - before).total.as_secs_f64() * 1e6 / (2 * requests.div_ceil(REQUESTS_PER_JOB)) as f64)
}

/// Repeats a command with redis-benchmark, and returns the CPU time of a request in microseconds.
fn cpu_each(server: &Contender, command: &str, requests: u64) -> Result<f64, Failure> {
    let before = server.cpu_time();
    let output = Command::new("redis-benchmark")
        .args(["-p", &server.address().port().to_string(), "-q", "-r", "1000000", "-c", "50"])
        .args(["-n", &requests.to_string(), "-P", &PIPELINE.to_string()])
        .args(command.replace("VALUE", &"v".repeat(VALUE_BYTES)).split(' '))
        .output()
        .map_err(|error| Failure::RedisBenchmark(error.to_string()))?;
    unless_interrupted()?;
    if !output.status.success() {
        return Err(Failure::RedisBenchmark(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok((server.cpu_time() - before).total.as_secs_f64() * 1e6 / requests as f64)
}

fn ask(server: &Contender, request: &str) -> Result<String, Failure> {
    wire::ask(server.address(), request).map_err(Failure::Statistics)
}
