//! Expiry times: the server removes many keys that expire within one second, and an expiry time
//! takes at most 8 bytes of memory.
//!
//! `FOREBAY_KEYS=1000000` sets the number of keys. Latencies are printed but not checked, because
//! they are meaningful only on a quiet machine.

use std::env;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::load::probe::{Latencies, Probe, ProbeRequests};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// The default number of keys.
const KEYS: usize = 50_000;

/// The number of keys in a batch of writes.
const BATCH: usize = 1_000;

/// All keys expire within this time.
const WAVE: Duration = Duration::from_secs(1);

/// The time from the first write until the first key expires. It is doubled until all keys can be
/// written within it.
const LEAD: Duration = Duration::from_secs(4);

/// Time limit for the removal of the expired keys.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Replies that take longer are counted as delayed.
const DELAYED: Duration = Duration::from_millis(5);

/// The number of requests in each pipeline of [`Watch::loaded`].
const PIPELINE: usize = 16;

/// The number of different value lengths.
const LENGTHS: usize = 16;

/// The most bytes that an expiry time may add to a key.
const DEADLINE_BYTES: f64 = 8.0;

/// The largest error of the server's memory counter in bytes. The counter is inexact, because each
/// thread adds its allocations with a delay.
const SLACK: f64 = 128.0 * 1024.0;

/// The bytes that a database needs once, to count the evictable keys and their bytes in each slot.
const SLOT_COUNTS: f64 = 80.0 * 16_384.0;

#[test]
fn keys_that_expire_together_are_removed() {
    let keys = keys();
    let mut server = start();
    let mut client = server.connect();
    client.command("SET probed value");

    let reference = probe(&server, keys, WAVE + Duration::from_millis(500));
    let began = fill_ahead(&mut client, keys);
    let expired_before = expired(&mut client);
    while unix_millis() + 100 < began {
        std::thread::sleep(Duration::from_millis(10));
    }
    let spent = server.process().processor_time();
    let watch = Watch::start(&server, keys);
    let are_gone = eventually(TIMEOUT, || client.command("DBSIZE") == Reply::Integer(1));
    let gone_after = unix_millis().saturating_sub(began);
    let (single, loaded) = watch.end();
    let spent = server.process().processor_time() - spent;

    println!(
        "{keys} keys expire within {WAVE:?}: all removed after {gone_after} ms; the server used {spent:.2?} of processor time, including the clients' requests"
    );
    println!("  a client's GETs:          {single}; {} over {DELAYED:?}", single.over(DELAYED));
    println!("  the same without expiry:  {}; {} over {DELAYED:?}", reference.0, reference.0.over(DELAYED));
    println!("  batches of {PIPELINE} STRLEN:     {loaded}; {} over {DELAYED:?}", loaded.over(DELAYED));
    println!("  the same without expiry:  {}; {} over {DELAYED:?}", reference.1, reference.1.over(DELAYED));
    assert!(are_gone, "expired keys are not removed");
    assert_eq!(expired(&mut client) - expired_before, keys as u64);
}

#[test]
fn an_expiry_time_costs_at_most_eight_bytes() {
    let keys = keys();
    let far = unix_millis() + 3_600_000;
    let (without, with) = (Memory::of(keys, None), Memory::of(keys, Some(far)));
    println!("{keys} keys without expiry times: {without}; with: {with}");
    let more = with.counted - without.counted;
    println!(
        "an expiry time costs {more:.2} bytes by the allocator's count, {:.2} resident",
        with.resident - without.resident
    );
    assert!(more <= DEADLINE_BYTES + (SLACK + SLOT_COUNTS) / keys as f64, "{more:.2} bytes");
}

/// Bytes per key.
#[derive(Clone, Copy)]
struct Memory {
    counted: f64,
    resident: f64,
}

impl Memory {
    fn of(keys: usize, deadline: Option<u64>) -> Self {
        let mut server = start();
        let mut client = server.connect();
        client.command("SET first value");
        let (counted, resident) = (used(&mut client), server.process().resident_bytes());
        fill(&mut client, keys, |n| deadline.map(|deadline| deadline + n as u64));
        let per_key = |before: u64, after: u64| (after as f64 - before as f64) / keys as f64;
        Self {
            counted: per_key(counted, used(&mut client)),
            resident: per_key(resident, server.process().resident_bytes()),
        }
    }
}

impl std::fmt::Display for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.2} bytes each ({:.2} resident)", self.counted, self.resident)
    }
}

/// Two clients: one reads a single key, the other one sends pipelines to cause load.
struct Watch {
    single: Probe,
    loaded: Probe,
}

impl Watch {
    fn start(server: &Forebay, keys: usize) -> Self {
        // The requested keys are spread evenly over all keys. Their values have 8 bytes, so the
        // reply is `:8` while the key exists and `:0` afterwards. Both have the same length.
        let requests =
            (0..PIPELINE).map(|n| encode(&["STRLEN", &key(n * keys / PIPELINE / LENGTHS * LENGTHS)])).collect();
        Self {
            single: Probe::start(server.address(), ProbeRequests::single(&["GET", "probed"], "$5\r\nvalue\r\n".len())),
            loaded: Probe::start(server.address(), ProbeRequests::pipeline(requests, ":0\r\n".len())),
        }
    }

    fn end(self) -> (Latencies, Latencies) {
        (self.single.end(), self.loaded.end())
    }
}

/// Measures the clients' latencies while no key expires.
fn probe(server: &Forebay, keys: usize, time: Duration) -> (Latencies, Latencies) {
    let watch = Watch::start(server, keys);
    let until = Instant::now() + time;
    std::thread::sleep(until - Instant::now());
    watch.end()
}

/// Fills the store with keys that expire only after the last one is written. Returns the time at
/// which the first one expires.
fn fill_ahead(client: &mut Connection, keys: usize) -> u64 {
    let mut lead = LEAD;
    loop {
        let began = unix_millis() + lead.as_millis() as u64;
        fill(client, keys, |n| Some(began + n as u64 % WAVE.as_millis() as u64));
        if unix_millis() < began && client.command("DBSIZE") == Reply::Integer(keys as i64 + 1) {
            return began;
        }
        client.command("FLUSHALL");
        client.command("SET probed value");
        lead *= 2;
    }
}

/// Writes keys of 15 bytes with values of 8 to 23 bytes. `deadline` returns the expiry time for a
/// key's number. The lengths vary, so that the average memory per key hardly depends on how the
/// allocator rounds sizes up.
fn fill(client: &mut Connection, keys: usize, deadline: impl Fn(usize) -> Option<u64>) {
    for first in (0..keys).step_by(BATCH) {
        let numbers = first..keys.min(first + BATCH);
        let batch: Vec<_> = numbers.clone().map(|n| set(n, deadline(n))).collect();
        client.send(&batch.concat()).expect("the server reads");
        for _ in numbers {
            assert_eq!(client.read_raw().expect("a reply"), b"+OK\r\n");
        }
    }
}

fn set(n: usize, deadline: Option<u64>) -> Vec<u8> {
    let value = format!("v{n:0width$}", width = 7 + n % LENGTHS);
    match deadline {
        None => encode(&["SET", &key(n), &value]),
        Some(at) => encode(&["SET", &key(n), &value, "PXAT", &at.to_string()]),
    }
}

fn key(n: usize) -> String {
    format!("key:{n:011}")
}

fn start() -> Forebay {
    Forebay::start(ForebayOptions { alone: true, ..ForebayOptions::default() })
        .unwrap_or_else(|error| panic!("{error}"))
}

fn keys() -> usize {
    env::var("FOREBAY_KEYS").ok().and_then(|keys| keys.parse().ok()).unwrap_or(KEYS)
}

fn unix_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set").as_millis() as u64
}

fn used(client: &mut Connection) -> u64 {
    client.figure("memory", "used_memory")
}

fn expired(client: &mut Connection) -> u64 {
    client.figure("stats", "expired_keys")
}
