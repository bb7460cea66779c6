//! Resident memory stays near `maxmemory` while clients write new keys, and shrinks after deletes.
//!
//! `FOREBAY_LIMIT=256` sets `maxmemory` in MiB. The tests also print the latency of requests during
//! evictions, but do not check it, because it is meaningful only on a quiet machine.

use std::env;
use std::time::{Duration, Instant};

use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::load::probe::{Latencies, Probe, ProbeRequests};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// The default limit in MiB.
const LIMIT: u64 = 24;

/// The written bytes, as a multiple of the limit.
const TIMES: u64 = 3;

/// The most resident memory, in percent of the limit.
const RESIDENT_PERCENT: u64 = 115;

/// The resident memory of the program itself without its code, which is added to small limits. Most
/// of it is the unused part of huge pages.
const PROGRAM: u64 = 19 << 20;

/// From this limit on, [`RESIDENT_PERCENT`] also covers the memory of the program itself.
const LARGE_LIMIT: u64 = 256 << 20;

/// The number of writes in a pipeline. All pipelines use one connection, so that the order of the
/// writes is the same in each run.
const BATCH: usize = 64;

/// Replies that take longer are counted as delayed.
const DELAYED: Duration = Duration::from_millis(20);

/// Time limit for resident memory to shrink.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The highest limit for the load of tiny values. A higher limit would need very many keys.
const TINY_LIMIT: u64 = 64 << 20;

/// The approximate overhead of a key, used to estimate how many keys fill the limit.
const KEY_BYTES: usize = 48;

#[test]
fn resident_memory_follows_the_limit() {
    let limit = limit();
    let loads =
        [("64 B", (64, 64), limit), ("16 B to 4 KiB", (16, 4096), limit), ("1 to 3 B", (1, 3), limit.min(TINY_LIMIT))];
    for (name, sizes, limit) in loads {
        let free = Load::of(sizes).run(&mut start(None), limit);
        let mut server = start(Some(limit));
        let bounded = Load::of(sizes).run(&mut server, TIMES * limit);
        println!("{name}: without a limit {free}");
        println!(
            "{name}, {TIMES} times {} MiB: {bounded}; resident memory is {} of the limit",
            limit >> 20,
            ratio(bounded.peak, limit)
        );
        println!(
            "{name}: a write uses {:.2} times the processor time of one without a limit",
            bounded.each() / free.each()
        );
        assert!(bounded.evicted > 0, "{name}: no key was evicted");
        assert!(
            bounded.peak <= bound(&mut server, limit),
            "{name}: {} bytes are resident with a limit of {limit}",
            bounded.peak
        );
    }
}

/// Evictions leave a few small values in each page, so the allocator cannot return any page before
/// the server moves these values.
#[test]
fn resident_memory_shrinks_after_value_sizes_change() {
    let limit = limit();
    let mut server = start(Some(limit));
    let small = Load::of((16, 200)).run(&mut server, limit * 3 / 2);
    let large = Load::of((1_000, 4_000)).run(&mut server, limit * 3 / 2);
    println!("limit {} MiB, small values: {small}; then large values: {large}", limit >> 20);
    // Memory must also shrink without further writes.
    let came_down = eventually(TIMEOUT, || server.process().resident_bytes() <= bound(&mut server, limit));
    let (moved, resident) =
        (info(&mut server.connect(), "stats", "active_defrag_hits"), server.process().resident_bytes());
    println!("then {} of the limit are resident; {moved} blocks were moved", ratio(resident, limit));
    assert!(came_down, "{resident} bytes stay resident with a limit of {limit}");
}

/// Larger values lie in larger pages, and from 16 KiB on, readers may share them.
#[test]
fn resident_memory_shrinks_after_most_large_values_are_deleted() {
    assert_shrinks_after_deletes((4_000, 100_000));
}

/// Deletes leave a few keys in each page. Even without `maxmemory`, the server moves these keys and
/// returns the empty pages.
#[test]
fn resident_memory_shrinks_after_most_keys_are_deleted() {
    assert_shrinks_after_deletes((100, 300));
}

fn assert_shrinks_after_deletes(sizes: (usize, usize)) {
    let mut server = start(None);
    let mut client = server.connect();
    // The node unmaps most of its code soon after its start.
    let without_code =
        |server: &mut Forebay| server.process().resident_bytes().saturating_sub(server.process().resident_code_bytes());
    let empty = without_code(&mut server);
    let load = Load::of(sizes);
    let first_key = load.first_key();
    let keys = load.run(&mut server, LIMIT << 22).writes;
    let full = without_code(&mut server);
    for first in (first_key..first_key + keys).step_by(BATCH) {
        let gone: Vec<_> = (first..first + BATCH).filter(|n| n % 16 != 0).map(|n| encode(&["DEL", &key(n)])).collect();
        exchange(&mut client, &gone);
    }
    // At least half of the memory that the keys took must be returned. The memory without keys is
    // measured, because it depends on the machine.
    let goal = empty + (full - empty) / 2;
    let came_down = eventually(TIMEOUT, || {
        without_code(&mut server) <= goal && info(&mut client, "stats", "active_defrag_hits") > 0
    });
    let (moved, resident) = (info(&mut client, "stats", "active_defrag_hits"), without_code(&mut server));
    println!(
        "a sixteenth of {keys} keys is left: resident memory fell from {full} to {resident} bytes, {empty} without keys; {moved} blocks were moved"
    );
    assert!(
        came_down && moved > 0,
        "{resident} bytes of {full} stay resident, more than {goal}; {moved} blocks were moved"
    );
    // One more for the probe's key.
    assert_eq!(info(&mut client, "keyspace", "db0:keys"), keys as u64 / 16 + 1);
}

/// Writes of new keys with values of one range of sizes.
struct Load {
    sizes: (usize, usize),
    /// The state of the random generator for the sizes. It starts with the same value in each run.
    state: u64,
}

/// The result of a load.
struct LoadResult {
    writes: usize,
    /// The server's processor time.
    spent: Duration,
    took: Duration,
    peak: u64,
    evicted: u64,
    single: Latencies,
}

impl Load {
    fn of(sizes: (usize, usize)) -> Self {
        Self { sizes, state: 88_172_645_463_325_252 }
    }

    /// Writes about `bytes` bytes in new keys.
    fn run(mut self, server: &mut Forebay, bytes: u64) -> LoadResult {
        let mut client = server.connect();
        client.command("SET probed value");
        let known = info(&mut client, "stats", "evicted_keys");
        let first = self.first_key();
        let probe = Probe::start(server.address(), ProbeRequests::single(&["SET", "probed", "value"], "+OK\r\n".len()));
        let (began, spent_before) = (Instant::now(), server.process().processor_time());
        let (mut written, mut writes) = (0, 0);
        while written < bytes {
            let batch: Vec<_> = (0..BATCH).map(|n| self.write(first + writes + n, &mut written)).collect();
            exchange(&mut client, &batch);
            writes += BATCH;
        }
        LoadResult {
            writes,
            spent: server.process().processor_time() - spent_before,
            took: began.elapsed(),
            peak: server.process().peak_resident_bytes(),
            evicted: info(&mut client, "stats", "evicted_keys") - known,
            single: probe.end(),
        }
    }

    /// Each range of sizes has its own keys, so that a load evicts the keys of earlier loads
    /// instead of overwriting them.
    fn first_key(&self) -> usize {
        self.sizes.1 * 100_000_000
    }

    fn write(&mut self, number: usize, written: &mut u64) -> Vec<u8> {
        let (least, most) = self.sizes;
        // Xorshift (G. Marsaglia, "Xorshift RNGs", Journal of Statistical Software 8(14), 2003).
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        let size = least + (self.state % (most - least + 1) as u64) as usize;
        *written += (size + KEY_BYTES) as u64;
        encode(&["SET", &key(number), &"x".repeat(size)])
    }
}

impl LoadResult {
    /// Processor time of a write in microseconds.
    fn each(&self) -> f64 {
        self.spent.as_secs_f64() * 1e6 / self.writes as f64
    }
}

impl std::fmt::Display for LoadResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { writes, took, peak, evicted, single, .. } = self;
        write!(f, "{writes} writes in {took:.2?}, {:.2} µs of processor each, {evicted} evicted, ", self.each())?;
        write!(
            f,
            "{} MiB resident at most; a single SET meanwhile: {single}, {} over {DELAYED:?}",
            peak >> 20,
            single.over(DELAYED)
        )
    }
}

/// Sends requests in a pipeline and reads their one-line replies.
fn exchange(client: &mut Connection, requests: &[Vec<u8>]) {
    client.send(&requests.concat()).expect("the server reads");
    for _ in requests {
        let reply = client.read_raw().expect("a reply");
        assert!(!reply.starts_with(b"-"), "{}", String::from_utf8_lossy(&reply));
    }
}

fn key(n: usize) -> String {
    format!("key:{n:011}")
}

fn start(limit: Option<u64>) -> Forebay {
    let mut options = ForebayOptions { alone: true, ..ForebayOptions::default() };
    options.args.extend(
        limit.iter().flat_map(|limit| [format!("--maxmemory={limit}"), "--maxmemory-policy=allkeys-lrfu".to_owned()]),
    );
    options.args.extend(["--threads", "1"].map(str::to_owned));
    Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
}

fn limit() -> u64 {
    env::var("FOREBAY_LIMIT").ok().and_then(|limit| limit.parse().ok()).unwrap_or(LIMIT) << 20
}

/// The size of the resident code is measured, because it depends on the machine: the kernel maps
/// the pages around a used one, too, in the pieces in which it has cached the file.
fn bound(server: &mut Forebay, limit: u64) -> u64 {
    let program = if limit < LARGE_LIMIT { PROGRAM + server.process().resident_code_bytes() } else { 0 };
    limit / 100 * RESIDENT_PERCENT + program
}

fn ratio(bytes: u64, limit: u64) -> String {
    format!("{:.3}", bytes as f64 / limit as f64)
}

fn info(client: &mut Connection, section: &str, field: &str) -> u64 {
    let reply = client.command(&format!("INFO {section}"));
    let text = String::from_utf8_lossy(reply.text().expect("a text")).into_owned();
    let field = format!("{field}{}", if field.contains(':') { "=" } else { ":" });
    let rest = text.lines().find_map(|line| line.strip_prefix(&field)).expect("the field");
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    digits.parse().expect("a number")
}
