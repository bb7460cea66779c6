//! Plays operations on one route, and measures them.

use std::hash::{DefaultHasher, Hasher};
use std::time::{Duration, Instant};
use std::{io, thread};

use serde_json::Value;

use super::client::{Client, ROW_HEAD};
use super::stage::{Route, Stage};
use super::workload::{Operation, Tapes};
use crate::failure::Failure;

/// The clients that fill a cache.
const WARMING_CLIENTS: usize = 4;

/// A node forwards this many reads of a slot before its replica answers them.
const READS_FOR_LEASE: usize = 8;

/// Postgres plans a prepared statement anew for its first five executions.
const WARMING_RUNS: usize = 6;

/// The commits of a turn whose latency to the cache is measured.
const PROBES: u32 = 20;
const LONGEST_DELAY: Duration = Duration::from_secs(30);

/// The keys whose values are compared with Postgres at the end.
const VERIFIED_KEYS: usize = 3000;

/// The operations of one round.
pub(super) struct Script {
    rate: f64,
    /// One second, during which the probes run. Their own work must not count.
    lead_in: Vec<Operation>,
    measured: Vec<Operation>,
}

/// Times are in microseconds, and CPU times for one operation.
pub(super) struct Turn {
    pub(super) postgres: f64,
    pub(super) cache: f64,
    pub(super) rate: f64,
    pub(super) latencies: Vec<f64>,
    /// From a commit until a client has read the new value.
    pub(super) delays: Vec<f64>,
    /// For each query.
    pub(super) reads: Vec<u64>,
    pub(super) misses: Vec<u64>,
}

/// A read that has ended.
struct Done<'t> {
    operation: &'t Operation,
    began: Instant,
    took: Duration,
    hash: u64,
}

impl Script {
    pub(super) fn new(tapes: &mut Tapes<'_>, rate: f64, seconds: f64) -> Script {
        Script { rate, lead_in: tapes.next(rate as usize), measured: tapes.next((rate * seconds).ceil() as usize) }
    }
}

/// Reads each key once, and gives a cluster the read leases that it has after a few minutes.
pub(super) fn warm(stage: &mut Stage<'_>, reads: &[Operation]) -> Result<(), Failure> {
    add_clients(stage, WARMING_CLIENTS, reads)?;
    play(stage, WARMING_CLIENTS, reads, f64::INFINITY)?;
    let requests = Vec::from_iter(reads.iter().map(|read| vec!["STRLEN".to_owned(), read.key.clone()]));
    for node in stage.cluster.iter().flat_map(|cluster| &cluster.nodes).filter(|_| stage.route == Route::ThreeNodes) {
        let mut client = node.connect();
        for some in (0..READS_FOR_LEASE).flat_map(|_| requests.chunks(500)) {
            client.pipeline(some).map_err(|error| Failure::Client(io::Error::other(error)))?;
        }
    }
    Ok(())
}

pub(super) fn run(stage: &mut Stage<'_>, clients: usize, script: &Script) -> Result<Turn, Failure> {
    add_clients(stage, clients, &script.measured)?;
    let prober = stage.cluster.is_some().then(|| stage.connect()).transpose()?;
    let delays = thread::scope(|scope| {
        let probing = scope.spawn(|| prober.map_or(Ok(Vec::new()), probe));
        play(stage, clients, &script.lead_in, script.rate)?;
        probing.join().expect("a probe does not panic").map_err(Failure::Client)
    })?;
    let (misses, postgres, cache, began) =
        (stage.misses()?, stage.postgres_times(), stage.cache_time(), Instant::now());
    let done = play(stage, clients, &script.measured, script.rate)?;
    let (took, cache, operations) =
        (began.elapsed(), stage.cache_time().saturating_sub(cache), script.measured.len() as f64);
    let used =
        |(process, time): (_, Duration)| time.saturating_sub(postgres.get(&process).copied().unwrap_or_default());
    Ok(Turn {
        postgres: micros(stage.postgres_times().into_iter().map(used).sum()) / operations,
        cache: micros(cache) / operations,
        rate: operations / took.as_secs_f64(),
        latencies: done.iter().map(|read| micros(read.took)).collect(),
        delays,
        reads: (0..misses.len())
            .map(|query| done.iter().filter(|read| read.operation.query == query).count() as u64)
            .collect(),
        misses: stage.misses()?.iter().zip(misses).map(|(after, before)| after - before).collect(),
    })
}

/// Compares cached values with Postgres. Races can leave old values with cache-aside.
pub(super) fn verify(stage: &mut Stage<'_>, reads: &[Operation]) -> Result<(), Failure> {
    stage.sync()?;
    let (reads, mut old) = (&reads[..reads.len().min(VERIFIED_KEYS)], Vec::new());
    for read in reads {
        old.extend((!is_current(&mut stage.clients[0], read).map_err(Failure::Client)?).then_some(&read.key));
    }
    println!("{}: {} of {} values differ from Postgres at the end.\n", stage.route, old.len(), reads.len());
    match old.first() {
        Some(key) if stage.route != Route::Aside => Err(Failure::Client(io::Error::other(format!("{key} is old")))),
        _ => Ok(()),
    }
}

fn is_current(client: &mut Client<'_>, read: &Operation) -> io::Result<bool> {
    let (cached, sql) = (client.run(read)?, &client.workload.reads[read.query].sql);
    if client.route == Route::Aside {
        return Ok(cached == client.postgres.rows(sql, &read.arguments)?.concat());
    }
    let rows = client.postgres.rows(&format!("SELECT coalesce(json_agg(q), '[]') FROM ({sql}) q"), &read.arguments)?;
    Ok(serde_json::from_slice::<Value>(&cached)? == serde_json::from_slice::<Value>(&rows[0][ROW_HEAD..])?)
}

/// Opens further clients, whose sessions then have their plans as in a pool that has run for a while.
fn add_clients(stage: &mut Stage<'_>, count: usize, tape: &[Operation]) -> Result<(), Failure> {
    let workload = stage.workload;
    while stage.clients.len() < count {
        let mut client = stage.connect()?;
        let mut run = |sql: &str, arguments: &[String]| client.postgres.rows(sql, arguments).map_err(Failure::Client);
        run("BEGIN", &[])?;
        for (is_write, queries) in [(false, &workload.reads), (true, &workload.writes)] {
            for (index, query) in queries.iter().enumerate().filter(|_| is_write || stage.cluster.is_none()) {
                let sql = if is_write && stage.route == Route::Aside { &query.aside_sql } else { &query.sql };
                for operation in
                    tape.iter().filter(|it| (it.is_write, it.query) == (is_write, index)).take(WARMING_RUNS)
                {
                    run(sql, &operation.arguments)?;
                }
            }
        }
        run("ROLLBACK", &[])?;
        stage.clients.push(client);
    }
    Ok(())
}

/// The clients take the operations in turn, each at its time. A client that is late does not wait.
fn play<'t>(stage: &mut Stage<'_>, clients: usize, tape: &'t [Operation], rate: f64) -> Result<Vec<Done<'t>>, Failure> {
    let start = Instant::now();
    let play_share = |first: usize, client: &mut Client<'_>| {
        let mut done = Vec::new();
        for (place, operation) in tape.iter().enumerate().skip(first).step_by(clients) {
            thread::sleep(Duration::from_secs_f64(place as f64 / rate).saturating_sub(start.elapsed()));
            let (began, mut hasher) = (Instant::now(), DefaultHasher::new());
            let (value, took) = (client.run(operation)?, began.elapsed());
            hasher.write(&value);
            done.extend((!operation.is_write).then(|| Done { operation, began, took, hash: hasher.finish() }));
        }
        Ok(done)
    };
    let shares: io::Result<Vec<Vec<Done<'_>>>> = thread::scope(|scope| {
        let playing = stage.clients[..clients].iter_mut().enumerate();
        let threads = Vec::from_iter(playing.map(|(first, client)| scope.spawn(move || play_share(first, client))));
        threads.into_iter().map(|thread| thread.join().expect("a client does not panic")).collect()
    });
    let mut done: Vec<Done<'_>> = shares.map_err(Failure::Client)?.into_iter().flatten().collect();
    done.sort_by_key(|read| read.began);
    for Done { operation, hash, .. } in done.iter().filter(|_| stage.route == Route::Direct) {
        stage.changes[operation.query] += u64::from(stage.values.insert(operation.key.clone(), *hash) != Some(*hash));
    }
    Ok(done)
}

fn probe(mut client: Client<'_>) -> io::Result<Vec<f64>> {
    let (probe, mut delays) = (&client.workload.probe, Vec::new());
    let get = [b"GET", probe.key.as_bytes()];
    for _ in 0..PROBES {
        thread::sleep(Duration::from_millis(800) / PROBES);
        let old = client.ask(&get)?;
        client.postgres.rows(&probe.sql, &[rand::random::<u64>().to_string()])?;
        let committed = Instant::now();
        while client.ask(&get)? == old {
            if committed.elapsed() > LONGEST_DELAY {
                return Err(io::Error::other(format!("{} stays old", probe.key)));
            }
            thread::sleep(Duration::from_micros(100));
        }
        delays.push(micros(committed.elapsed()));
    }
    Ok(delays)
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
