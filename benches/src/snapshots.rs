//! Measures the times of a save and of a load, and what a save costs other clients.

mod collections;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::large::client::Client;
use crate::load::workload::{self, Dataset};
use crate::option_values::count;
use crate::progress::{self, Progress};
use crate::{forebay_binary, wire};

/// Measures snapshots in comparison with Valkey.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Number of keys.
    #[arg(long, default_value_t = 10_000_000, value_parser = count::<usize>())]
    keys: usize,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 64)]
    value: usize,
    /// Measure writes to collections of 200 MB during a save instead.
    #[arg(long)]
    collections: bool,
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = count::<usize>())]
    rounds: usize,
    /// A valkey-server to compare with, as `make bench` names it. The default is redis-server.
    #[arg(long, env = "VALKEY_SERVER", value_name = "BINARY")]
    valkey: Option<PathBuf>,
}

/// The longest save or load.
const LIMIT: Duration = Duration::from_secs(600);

/// The sleep of the thread that detects pauses of the machine.
const NAP: Duration = Duration::from_millis(1);

/// The request of a second client during a save.
const OTHER_CLIENTS: [(&str, &[&str]); 3] = [
    ("none", &[]),
    ("writes to a large hash, list and sorted set", &["HSET hash a b", "RPUSH list a", "ZINCRBY zset 1 a"]),
    ("FLUSHALL ASYNC", &["FLUSHALL ASYNC"]),
];

/// A server with the path of its snapshot in its directory.
struct Saver {
    name: &'static str,
    kind: Kind,
    file: &'static str,
}

/// The effects of one save.
struct Disturbance {
    /// The wait that one in 10,000 small requests exceeds.
    rare_wait: Duration,
    longest_wait: Duration,
    /// The longest delay of a thread that only sleeps. The machine causes it, not the server.
    machine_pause: Duration,
    /// The longest wait of the second client.
    other_wait: Duration,
    /// The growth of the memory, as a share.
    growth: f64,
}

/// Prints the tables.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let (name, peer) =
        options.valkey.as_ref().map_or(("redis-server", Kind::redis(1)), |it| ("valkey-server", Kind::valkey(it, 1)));
    let savers = [
        Saver { name, kind: peer, file: "dump.rdb" },
        Saver {
            name: "Forebay",
            kind: Kind::Member { binary: forebay_binary()?, threads: Some(1) },
            file: "data/snapshot.rdb",
        },
    ];
    if options.collections {
        return collections::run(&savers, options.rounds);
    }
    let progress = Progress::new(savers.len() * (1 + options.rounds));
    let mut filled = Vec::new();
    for saver in &savers {
        progress.step(format!("filling {}", saver.name))?;
        filled.push(saver.fill(options)?);
    }
    let (mut times, mut effects) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        for (saver, server) in savers.iter().zip(&filled) {
            progress.step(format!("round {round}: {}", saver.name))?;
            let (saving, file) = (save(server, &[])?.0, server.process.directory().join(saver.file));
            let (loading, copy) = saver.load(&file, options.keys + 3)?;
            let megabytes = fs::metadata(&file).map_err(Failure::Statistics)?.len() / 1_000_000;
            times.push(format!("| {} | {saving:.2?} | {loading:.2?} | {megabytes} MB |", saver.name));
            for (other, requests) in OTHER_CLIENTS {
                effects.push(format!("| {other} | {} | {} |", saver.name, disturbed(&copy, requests)?));
            }
        }
    }
    times.sort_by_key(|row| row.contains("Forebay"));
    effects.sort();
    println!(
        "{} keys of {} bytes, and three collections of a tenth as many elements. A row is a round.\n",
        options.keys, options.value
    );
    println!("| server | save | start and load | file |\n| --- | ---: | ---: | ---: |\n{}\n", times.join("\n"));
    println!(
        "| second client | server | small SET, p99.99 | longest | machine's longest pause | second client | more memory |"
    );
    println!("| --- | --- | ---: | ---: | ---: | ---: | ---: |\n{}\n", effects.join("\n"));
    Ok(())
}

impl std::fmt::Display for Disturbance {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for time in [self.rare_wait, self.longest_wait, self.machine_pause, self.other_wait] {
            write!(out, "{:.1} ms | ", time.as_secs_f64() * 1e3)?;
        }
        write!(out, "{:.1} %", self.growth * 100.0)
    }
}

impl Saver {
    fn fill(&self, options: &Options) -> Result<Contender, Failure> {
        let mut server = Contender::start(self.name, &self.kind)?;
        server.load_dataset(&Dataset {
            kind: workload::Kind::Strings,
            value_bytes: options.value,
            keys: options.keys,
        })?;
        let mut client = Client::connect(server.address()).map_err(Failure::Client)?;
        for first in (0..options.keys.div_ceil(10)).step_by(1_000) {
            let pairs: String = (first..first + 1_000).map(|at| format!(" {at} element:{at}")).collect();
            let elements: String = (first..first + 1_000).map(|at| format!(" element:{at}")).collect();
            for request in
                [format!("HSET hash{pairs}\r\n"), format!("ZADD zset{pairs}\r\n"), format!("RPUSH list{elements}\r\n")]
            {
                client.ask(request.as_bytes()).map_err(Failure::Client)?;
            }
        }
        Ok(server)
    }

    /// Starts another server with the file, and returns the time until it has all keys.
    fn load(&self, file: &Path, keys: usize) -> Result<(Duration, Contender), Failure> {
        let (began, expected) = (Instant::now(), keys.to_string());
        let server = Contender::start_with_file(self.name, &self.kind, file, self.file)?;
        let has_all =
            || wire::ask(server.address(), "DBSIZE").is_ok_and(|line| line.trim().trim_start_matches(':') == expected);
        if !progress::within(LIMIT, has_all)? {
            return Err(Failure::Client(io::Error::other("the server has not loaded all keys")));
        }
        Ok((began.elapsed(), server))
    }
}

/// Saves, and sends the requests once the save has begun. Returns the time of the save, and the
/// longest wait of a request.
fn save(server: &Contender, requests: &[&str]) -> Result<(Duration, Duration), Failure> {
    let (began, mut longest) = (Instant::now(), Duration::ZERO);
    let mut client = Client::connect(server.address()).map_err(Failure::Client)?;
    client.ask(b"BGSAVE\r\n").map_err(Failure::Client)?;
    progress::pause(Duration::from_millis(20))?;
    for request in requests {
        let sent = Instant::now();
        client.ask(format!("{request}\r\n").as_bytes()).map_err(Failure::Client)?;
        longest = longest.max(sent.elapsed());
    }
    let has = |field: &str| wire::text(server.address(), "INFO persistence").is_ok_and(|info| info.contains(field));
    if !progress::within(LIMIT, || has("rdb_bgsave_in_progress:0"))? || !has("rdb_last_bgsave_status:ok") {
        return Err(Failure::Client(io::Error::other("the save has failed")));
    }
    Ok((began.elapsed(), longest))
}

/// Saves while one client overwrites small values without a pause.
fn disturbed(server: &Contender, requests: &[&str]) -> Result<Disturbance, Failure> {
    let (address, is_over, before) = (server.address(), AtomicBool::new(false), server.process.resident_bytes());
    server.process.reset_peak();
    let write = || {
        let mut client = Client::connect(address)?;
        let request = || format!("SET key:{:011} new\r\n", rand::random_range(0..1_000_000));
        sorted_times(&is_over, || client.ask(request().as_bytes()))
    };
    let sleep = || {
        thread::sleep(NAP);
        Ok(())
    };
    let (saved, [waits, naps]) = thread::scope(|scope| {
        let threads = [scope.spawn(write), scope.spawn(|| sorted_times(&is_over, sleep))];
        let saved = save(server, requests);
        is_over.store(true, Relaxed);
        (saved, threads.map(|thread| thread.join().expect("the thread does not panic").map_err(Failure::Client)))
    });
    let (waits, naps) = (waits?, naps?);
    // The pages that a fork has copied are not part of the parent's growth.
    let grown =
        server.process.peak_resident_bytes().saturating_sub(before) + server.memory_field("rdb_last_cow_size")?;
    Ok(Disturbance {
        rare_wait: waits[(waits.len() - 1) * 9_999 / 10_000],
        longest_wait: waits[waits.len() - 1],
        machine_pause: naps[naps.len() - 1].saturating_sub(NAP),
        other_wait: saved?.1,
        growth: grown as f64 / before as f64,
    })
}

/// Repeats an action at least once, and returns its times, the shortest first.
fn sorted_times(is_over: &AtomicBool, mut action: impl FnMut() -> io::Result<()>) -> io::Result<Vec<Duration>> {
    let mut times = Vec::new();
    while times.is_empty() || !is_over.load(Relaxed) {
        let began = Instant::now();
        action()?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times)
}
