//! Keeps a server with very many keys under load, and measures the waits of a small GET. The load
//! overwrites keys, and writes keys that expire, so that the background work runs, too.

use std::time::Duration;

use clap::Args;
use forebay_redis_tests::connection::encode;
use forebay_redis_tests::load::probe::{Latencies, Probe, ProbeRequests};

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::large::longest_wait_for_flush;
use crate::load::driver::Driver;
use crate::load::keys::Spread;
use crate::load::replies::Wire;
use crate::load::tape::{REQUESTS_MAX, Tape};
use crate::load::workload::{self, Dataset, Workload};
use crate::option_values::count;
use crate::progress::Progress;
use crate::{forebay_binary, wire};

/// Measures bytes per key, the longest wait of a GET under load, and the wait that FLUSHALL causes,
/// with very many keys.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Number of keys. Each needs about 120 bytes of memory, in redis-server 180.
    #[arg(long, default_value_t = 20_000_000, value_parser = count::<usize>())]
    keys: usize,
    /// Minutes of load for each server.
    #[arg(long, default_value_t = 10, value_parser = count::<usize>())]
    minutes: usize,
    /// Leave redis-server out.
    #[arg(long)]
    without_redis: bool,
}

const VALUE_BYTES: usize = 64;

/// The connections and the pipeline of the load.
const CLIENTS: usize = 8;
const PIPELINE: usize = 16;

/// GETs and SETs take turns, each for this long.
const TURN: Duration = Duration::from_secs(30);

/// The keys that expire: each is written with a time to live of 1 ms, and again 10 ms later.
const EXPIRING: usize = 100;

/// Prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let mut servers = vec![("Forebay", Kind::Member { binary: forebay_binary()?, threads: Some(1) })];
    servers.extend((!options.without_redis).then(|| ("redis-server", Kind::redis(1))));
    let dataset = Dataset { kind: workload::Kind::Strings, value_bytes: VALUE_BYTES, keys: options.keys };
    let progress = Progress::new(servers.len() * (options.minutes + 2));
    let mut rows = Vec::new();
    for (name, kind) in servers {
        progress.step(format!("{name}: writing {} keys", dataset.keys))?;
        let mut server = Contender::start(name, &kind)?;
        server.load_dataset(&dataset)?;
        let (requests, waits) = load(&server, &dataset, options.minutes, &progress)?;
        let each = |bytes: u64| bytes as f64 / dataset.keys as f64;
        let (used, resident) = (each(server.memory_field("used_memory")?), each(server.process.resident_bytes()));
        progress.step(format!("{name}: FLUSHALL"))?;
        let flush = longest_wait_for_flush(&server)?.0;
        let [p999, slowest, flush] =
            [waits.quantile(0.999), waits.slowest(), flush].map(|wait| wait.as_secs_f64() * 1e3);
        let millions = requests / 1_000_000;
        rows.push(format!(
            "| {name} | {millions} | {used:.1} | {resident:.1} | {p999:.1} | {slowest:.1} | {flush:.1} |"
        ));
    }
    drop(progress);
    println!(
        "{} keys with {} bytes of key and value, {} minutes.\n",
        dataset.keys,
        dataset.bytes_each(),
        options.minutes
    );
    println!(
        "| server | million requests | allocated bytes per key | resident | GET, p99.9 ms | longest ms | longest during FLUSHALL, ms |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: |\n{}\n", rows.join("\n"));
    Ok(())
}

/// Returns the number of requests of the load, and the waits of another client.
fn load(
    server: &Contender,
    dataset: &Dataset,
    minutes: usize,
    progress: &Progress,
) -> Result<(u64, Latencies), Failure> {
    let tapes = [Workload::Get, Workload::Set]
        .map(|workload| Tape::record(workload, Wire::Resp, dataset, Spread::Uniform, REQUESTS_MAX));
    wire::ask(server.address(), "SET small v").map_err(Failure::Statistics)?;
    let expiring = (0..EXPIRING).map(|key| encode(&["SET", &format!("expiring:{key}"), "v", "PX", "1"])).collect();
    let expiring = ProbeRequests { requests: expiring, answer: b"+OK\r\n".len(), rest: Duration::from_millis(10) };
    let expiring = Probe::start(server.address(), expiring);
    let probe = Probe::start(server.address(), ProbeRequests::single(&["GET", "small"], b"$1\r\nv\r\n".len()));
    let mut requests = 0;
    for minute in 1..=minutes {
        progress.step(format!("{}: minute {minute} of {minutes}", server.name))?;
        for tape in &tapes {
            let mut driver = Driver::connect(server.address(), Wire::Resp, CLIENTS, PIPELINE, tape)?;
            requests += driver.run(TURN)?.requests;
            driver.finish()?;
        }
    }
    expiring.end();
    Ok((requests, probe.end()))
}
