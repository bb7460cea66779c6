//! Measures how many rows a full cache keeps, and the hit ratio that follows.
//!
//! Forebay serves a table with `--tables` and default settings. Valkey gets the same JSON from
//! cache-aside code, without a TTL, and evicts by `allkeys-lfu`. Forebay's `maxmemory` is adjusted
//! towards the given resident memory, and Valkey's towards the one that Forebay has reached.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::ServerProcess;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::tables::{NAME, Rows, Table};
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::processor::CpuTime;
use crate::progress::{pause, unless_interrupted, within};
use crate::{forebay_binary, summary};

/// The keys of one MGET.
const BATCH: usize = 500;

/// A server's first `maxmemory` is this percentage of the resident memory without the program.
const FIRST_LIMIT_PERCENT: u64 = 92;
const PROGRAM_BYTES: u64 = 32 << 20;

/// After a first read of all rows, `maxmemory` is corrected this often, and an eighth is read again.
const CORRECTIONS: usize = 4;

/// Ranks are multiplied by this prime, so that popular rows are not those that were loaded first.
const SCATTER: usize = 1_000_000_007;

/// The keys whose lone GETs are timed, in this many rounds. No key is read twice.
const TIMED_KEYS: usize = 50_000;
const ROUNDS: usize = 10;

const FEED_LIMIT: Duration = Duration::from_secs(60);

/// The table from which a node learns a dictionary is made for a cache of this size.
const LEARNING_BYTES: u64 = 16 << 20;

/// That node's `maxmemory`. With this percentage in use, it is short of memory, but evicts nothing.
const LEARNING_LIMIT: u64 = 128 << 20;
const SHORT_PERCENT: u64 = 85;

/// The time for which requests are timed before memory becomes short.
const TIMED: Duration = Duration::from_secs(1);

/// A server with one client.
struct Cache<'r> {
    rows: &'r Rows,
    process: ServerProcess,
    client: Connection,
}

/// The results for one server.
struct Filled {
    resident: u64,
    rows: usize,
    hit_ratio: f64,
}

/// Prints the table.
pub(super) fn run(tables: &[Table], megabytes: &[u64], valkey: &Path) -> Result<(), Failure> {
    println!(
        "| table | bytes of a row | resident MiB, Forebay | Valkey | rows, Forebay | Valkey | ratio \
         | hits under Zipf, Forebay | Valkey | CPU time of a lone GET, of a plain entry's |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
    for resident in megabytes.iter().map(|megabytes| megabytes << 20) {
        for table in tables {
            let name = name_of(*table);
            eprintln!("{name} in {} MiB", resident >> 20);
            let rows = Rows::create(*table, resident)?;
            let mut forebay = Cache::forebay(&rows, "limited")?;
            let own = forebay.fill(resident)?;
            let cost = forebay.cost_of_a_hit(Cache::forebay(&rows, "unlimited")?)?;
            drop(forebay);
            let other = Cache::valkey(&rows, valkey)?.fill(own.resident)?;
            println!(
                "| {name} | {} | {} | {} | {} | {} | {:.2} | {:.1} % | {:.1} % | {cost:.2} |",
                (0..rows.count).step_by(997).map(|id| rows.json(id).len()).sum::<usize>() / rows.count.div_ceil(997),
                own.resident >> 20,
                other.resident >> 20,
                own.rows,
                other.rows,
                own.rows as f64 / other.rows as f64,
                own.hit_ratio * 100.0,
                other.hit_ratio * 100.0,
            );
        }
    }
    println!();
    Ok(())
}

/// Prints the latencies of hits before memory is short, and from then on until a dictionary exists.
pub(super) fn time_learning(tables: &[Table]) -> Result<(), Failure> {
    println!("| table | ms until the dictionary | latency before: median, p99, max, µs | meanwhile |");
    println!("| --- | ---: | ---: | ---: |");
    for table in tables {
        let rows = Rows::create(*table, LEARNING_BYTES)?;
        let mut node = Cache::forebay(&rows, "learning")?;
        node.set("maxmemory", LEARNING_LIMIT)?;
        node.read(0..rows.count)?;
        pause(2 * TIMED)?;
        let before = node.time_until_dictionary(TIMED);
        let missing =
            (LEARNING_LIMIT / 100 * SHORT_PERCENT).saturating_sub(node.client.figure("memory", "used_memory"));
        for piece in 0..missing >> 20 {
            node.call(vec!["SET".to_owned(), format!("ballast:{piece}"), "x".repeat(1 << 20)])?;
        }
        let began = Instant::now();
        let meanwhile = node.time_until_dictionary(10 * TIMED);
        let has_learned = node.client.figure("memory", "compression_dictionaries") > 0;
        let took = if has_learned { began.elapsed().as_millis().to_string() } else { "none".to_owned() };
        println!("| {} | {took} | {before} | {meanwhile} |", name_of(*table));
    }
    println!();
    Ok(())
}

fn name_of(table: Table) -> String {
    table.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl<'r> Cache<'r> {
    fn forebay(rows: &'r Rows, feed: &str) -> Result<Cache<'r>, Failure> {
        let binary = forebay_binary()?;
        let command = || {
            let mut command = Command::new(&binary);
            // Ctrl-C must not reach the node.
            command.process_group(0);
            command
        };
        let options = ForebayOptions::with(&["--origin", &rows.database.url(), "--tables", NAME, "--feed-name", feed]);
        let node = Forebay::launch(command, ForebayPorts::free, &options)?;
        let mut cache = Cache { rows, client: node.connect(), process: node.into_process() };
        let is_followed = || cache.client.info("forebay", "feed_wal").is_some_and(|state| state == "following");
        if within(FEED_LIMIT, is_followed)? { Ok(cache) } else { Err(Failure::NoFeed(cache.process.output())) }
    }

    fn valkey(rows: &'r Rows, binary: &Path) -> Result<Cache<'r>, Failure> {
        let server = Contender::start("valkey-server", &Kind::valkey(binary, 1))?;
        let client = Connection::open(server.address()).map_err(Failure::Client)?;
        let mut cache = Cache { rows, client, process: server.process };
        cache.set("maxmemory-policy", "allkeys-lfu")?;
        Ok(cache)
    }

    fn fill(&mut self, resident: u64) -> Result<Filled, Failure> {
        let count = self.rows.count;
        let (mut limit, mut evicted) = (resident.saturating_sub(PROGRAM_BYTES) / 100 * FIRST_LIMIT_PERCENT, 0);
        self.set("maxmemory", limit)?;
        self.read(0..count)?;
        for eighth in (4..8).cycle().take(CORRECTIONS) {
            // Without evictions, the cache has not reached its last limit yet.
            if std::mem::replace(&mut evicted, self.client.figure("stats", "evicted_keys")) < evicted {
                limit = (limit + resident).saturating_sub(self.process.resident_bytes());
                self.set("maxmemory", limit)?;
            }
            self.read(count / 8 * eighth..count / 8 * (eighth + 1))?;
        }
        self.read(zipf(count, 1).take(count))?;
        let misses = self.client.figure("stats", "keyspace_misses");
        self.read(zipf(count, 2).take(count / 2))?;
        let misses = self.client.figure("stats", "keyspace_misses") - misses;
        let Reply::Integer(rows) = self.client.command("DBSIZE") else { return Err(wrong("DBSIZE")) };
        let hit_ratio = 1.0 - misses as f64 / (count / 2) as f64;
        Ok(Filled { resident: self.process.resident_bytes(), rows: rows as usize, hit_ratio })
    }

    /// The CPU time of a lone GET of a random entry, as a multiple of that in a node with enough memory.
    fn cost_of_a_hit(&mut self, mut plain: Cache<'_>) -> Result<f64, Failure> {
        let reply = self.client.command(&format!("SCAN 0 COUNT {TIMED_KEYS}"));
        let keys = reply.items().and_then(|parts| parts.last()?.items()).ok_or_else(|| wrong("SCAN"))?;
        let ids = Vec::from_iter(keys.iter().filter_map(|key| key.words().split_once(':')?.1.parse().ok()));
        plain.read(ids.iter().copied())?;
        // The nodes finish their background work.
        pause(Duration::from_secs(3))?;
        let rounds = ids.chunks(ids.len().div_ceil(ROUNDS).max(1));
        let ratios = rounds.map(|ids| self.time_gets(ids).div_duration_f64(plain.time_gets(ids)));
        Ok(summary::median(ratios))
    }

    /// Sends lone GETs, each followed by INFO, for at most `limit`. Returns the latencies of these pairs.
    fn time_until_dictionary(&mut self, limit: Duration) -> String {
        let (began, mut micros, mut dictionaries) = (Instant::now(), Vec::new(), 0);
        while dictionaries == 0 && began.elapsed() < limit {
            let sent = Instant::now();
            self.client.command(&format!("GET {NAME}:0"));
            dictionaries = self.client.figure("memory", "compression_dictionaries");
            micros.push(sent.elapsed().as_micros());
        }
        micros.sort_unstable();
        [50, 99, 100].map(|percent| micros[(micros.len() - 1) * percent / 100].to_string()).join(", ")
    }

    fn time_gets(&mut self, ids: &[usize]) -> Duration {
        let before = CpuTime::of(self.process.id());
        for id in ids {
            self.client.command(&format!("GET {NAME}:{id}"));
        }
        (CpuTime::of(self.process.id()) - before).total
    }

    /// Reads the rows, checks them, and sets the missing ones.
    fn read(&mut self, mut ids: impl Iterator<Item = usize>) -> Result<(), Failure> {
        let key = |id: usize| format!("{NAME}:{id}");
        while let batch @ [_, ..] = &Vec::from_iter(ids.by_ref().take(BATCH))[..] {
            let reply = self.call(["MGET".to_owned()].into_iter().chain(batch.iter().copied().map(key)).collect())?;
            let mut missing = vec!["MSET".to_owned()];
            for (id, value) in batch.iter().zip(reply.items().ok_or_else(|| wrong("MGET"))?) {
                let json = self.rows.json(*id);
                if value.is_nil() {
                    missing.extend([key(*id), json]);
                } else if value.text() != Some(json.as_bytes()) {
                    return Err(wrong(&format!("{}, which is {value} and not {json},", key(*id))));
                }
            }
            if missing.len() > 1 {
                self.call(missing)?;
            }
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: impl ToString) -> Result<(), Failure> {
        self.call(vec!["CONFIG".to_owned(), "SET".to_owned(), name.to_owned(), value.to_string()]).map(drop)
    }

    fn call(&mut self, args: Vec<String>) -> Result<Reply, Failure> {
        unless_interrupted()?;
        let raw = self.client.call(&args).map_err(|error| Failure::Client(io::Error::other(error.to_string())))?;
        let reply = Reply::parse(&raw);
        if reply.is_error("") { Err(Failure::Client(io::Error::other(reply.words()))) } else { Ok(reply) }
    }
}

/// Ids below `count` whose ranks follow Zipf's law with exponent 1, as a continuous distribution.
fn zipf(count: usize, seed: u64) -> impl Iterator<Item = usize> {
    let mut random = SmallRng::seed_from_u64(seed);
    std::iter::repeat_with(move || (count as f64 + 1.0).powf(random.random::<f64>()) as usize * SCATTER % count)
}

fn wrong(subject: &str) -> Failure {
    Failure::Client(io::Error::other(format!("the reply for {subject} is wrong")))
}
