//! Compares the hit ratio of the store's default eviction policy with other algorithms and with the
//! optimum, on the same requests.
//!
//! Every cache has room for the same number of keys and gets the same requests. A missing key is
//! added. Forebay is measured with its real store, including locks and index. The other algorithms
//! follow their papers exactly. All requests come from a fixed seed, so the results are the same on
//! every machine.

mod lfu;
mod lru;
mod optimum;
mod recency;
mod s3_fifo;
mod sketch;
mod store;
mod w_tiny_lfu;
mod workloads;

use clap::Args;
use forebay_store::EvictionPolicy;

use crate::option_values::count;
use lfu::{Kind, Lfu};
use workloads::Workload;

/// Prints the hit ratios of the store and of other algorithms in per cent.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Number of keys in each cache.
    #[arg(long, default_value_t = 32_768, value_parser = count::<usize>())]
    capacity: usize,
    /// Number of requests, as a multiple of the capacity. The first quarter fills the caches and is
    /// not counted.
    #[arg(long, default_value_t = 100, value_parser = count::<usize>())]
    requests: usize,
    /// Only workloads whose names contain this text.
    #[arg(long, default_value = "")]
    only: String,
}

/// A cache under test.
trait Cache {
    /// Requests a key, and adds it if it is missing. Returns true for a hit.
    fn request(&mut self, key: u64) -> bool;
}

/// The hit ratios for one workload, in per cent.
struct Row {
    workload: &'static str,
    optimum: f64,
    /// LFU with the counts of all keys ever seen. It needs memory for all of them, so it is shown
    /// for comparison only.
    perfect_lfu: f64,
    /// In the order of [`RIVALS`].
    rivals: [f64; RIVALS.len()],
    forebay: f64,
}

const RIVALS: [&str; 5] = ["LRU", "LFU, in-cache", "LFU, ageing", "S3-FIFO", "W-TinyLFU"];

/// Prints the table.
pub(crate) fn run(options: &Options) {
    println!("| workload | optimum | LFU, perfect | {} | Forebay | lead over the best rival |", RIVALS.join(" | "));
    println!("|---|---:{}", "|---:".repeat(RIVALS.len() + 3) + "|");
    let workloads = workloads::all(options.capacity, options.capacity * options.requests);
    for workload in workloads.iter().filter(|workload| workload.name.contains(&options.only)) {
        println!("{}", Row::of(workload, options.capacity));
    }
}

impl Row {
    fn of(workload: &Workload, capacity: usize) -> Row {
        let requests = &workload.requests;
        let warm_up = requests.len() / 4;
        let counted = (requests.len() - warm_up) as f64;
        let optimum = optimum::optimal_hits(requests, capacity, warm_up) as f64 * 100.0 / counted;
        let ratio = |cache: &mut dyn Cache| hits(cache, requests, warm_up) as f64 * 100.0 / counted;
        Row {
            workload: workload.name,
            optimum,
            perfect_lfu: ratio(&mut Lfu::new(Kind::Perfect, capacity)),
            rivals: [
                ratio(&mut lru::Lru::new(capacity)),
                ratio(&mut Lfu::new(Kind::InCache, capacity)),
                ratio(&mut Lfu::new(Kind::Ageing, capacity)),
                ratio(&mut s3_fifo::S3Fifo::new(capacity)),
                ratio(&mut w_tiny_lfu::WTinyLfu::new(capacity)),
            ],
            forebay: ratio(&mut store::RealStore::new(capacity, EvictionPolicy::default())),
        }
    }

    /// Forebay's lead over the best of the rivals, in percentage points. Negative if Forebay is
    /// behind.
    fn over_the_best(&self) -> f64 {
        self.forebay - self.rivals.iter().copied().fold(0.0, f64::max)
    }
}

impl std::fmt::Display for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "| {} | {:.2} | {:.2} ", self.workload, self.optimum, self.perfect_lfu)?;
        self.rivals.iter().try_for_each(|ratio| write!(f, "| {ratio:.2} "))?;
        write!(f, "| {:.2} | {:+.2} |", self.forebay, self.over_the_best())
    }
}

fn hits(cache: &mut dyn Cache, requests: &[u64], warm_up: usize) -> usize {
    for key in &requests[..warm_up] {
        cache.request(*key);
    }
    requests[warm_up..].iter().filter(|key| cache.request(**key)).count()
}

/// Random numbers that are the same in every run (splitmix64; G. Steele et al., "Fast Splittable
/// Pseudorandom Number Generators", OOPSLA 2014).
struct Draws(u64);

impl Draws {
    fn new(seed: u64) -> Self {
        Draws(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    fn below(&mut self, bound: usize) -> usize {
        ((u128::from(self.next()) * bound as u128) >> u64::BITS) as usize
    }

    /// A number from 0 up to, but not including, 1.
    fn unit(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }
}

fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The index of LRU in [`RIVALS`].
    const LRU: usize = 0;
    const CAPACITY: usize = 4096;
    const REQUESTS: usize = 40 * CAPACITY;
    /// The largest accepted lead of the best rival over the store, in percentage points. At the
    /// default size of `hit-ratio`, the difference should be below one point. The test has a small
    /// cache and few requests, so the time until the store has learnt the workload counts more: the
    /// difference is up to 1.4 points.
    const BEHIND: f64 = 2.0;

    #[test]
    fn the_default_policy_is_close_to_the_best_rival_on_each_workload() {
        let rows: Vec<_> =
            workloads::all(CAPACITY, REQUESTS).iter().map(|workload| Row::of(workload, CAPACITY)).collect();
        rows.iter().for_each(|row| println!("{row}"));
        for row in &rows {
            assert!(row.over_the_best() >= -BEHIND, "{row}");
            let best = row.rivals.iter().copied().fold(row.perfect_lfu.max(row.forebay), f64::max);
            assert!(best <= row.optimum, "{row}: a cache is better than the optimum");
        }
        let over_lru: f64 = rows.iter().map(|row| row.forebay - row.rivals[LRU]).sum();
        assert!(over_lru > 0.0);
    }
}
