//! Measures how often threads wait for the same lock of the store. A node's store is divided into
//! shards, and each shard has one lock.
//!
//! The measurement has sixteen worker threads by default, as a node on a large machine does. Few
//! development machines have as many processors, and threads that do not run at the same time
//! hardly conflict. So the threads are simulated: each serves requests at the pace of a worker, and
//! holds a shard's lock for a part of each request. The simulation computes every conflict exactly.
//! Keys and slots are real, and the results are the same in every run.
//!
//! In addition, real threads access a real store without pauses between their requests.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::thread;

use clap::Args;
use forebay_cluster::slot_of;
use forebay_store::{Expiry, Store, StoreConfig};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::failure::Failure;
use crate::load::keys::{Draw, Spread};
use crate::load::workload::{Kind, name};
use crate::option_values::{count, shards};

/// Counts how often threads that serve requests in parallel find a lock taken.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Number of worker threads.
    #[arg(long, default_value_t = 16, value_parser = count::<usize>())]
    threads: usize,
    /// Number of the store's locks, a power of two.
    #[arg(long, value_delimiter = ',', default_values_t = [64, 256, 1024], value_parser = shards)]
    shards: Vec<usize>,
    /// Nanoseconds that a worker needs for a request, including system calls.
    #[arg(long, default_value_t = 700, value_parser = count::<u64>())]
    request_nanos: u64,
    /// Nanoseconds for which a GET holds its lock; a SET holds it twice as long.
    #[arg(long, default_value_t = 60)]
    held_nanos: u64,
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000, value_parser = count::<usize>())]
    keys: usize,
    /// Number of requests of each thread.
    #[arg(long, default_value_t = 100_000, value_parser = count::<usize>())]
    requests: usize,
}

const SPREADS: [Spread; 3] = [Spread::Uniform, Spread::Zipf, Spread::Hot];

/// The share of SETs among the requests.
const SETS: f64 = 0.2;

/// The largest number of shards that a real store can have.
const REAL_SHARDS_MAX: usize = 256;

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Conflicts {
    requests: u64,
    /// Requests that found their lock taken.
    conflicts: u64,
    /// The waiting time of these requests in nanoseconds.
    waited: u64,
}

/// Prints the table.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let Options { threads, request_nanos, held_nanos, .. } = options;
    println!(
        "{threads} threads, four GETs for each SET. Simulated: {request_nanos} ns a request, {held_nanos} ns of them with the lock \
         (SET: {} ns). Real: requests without pauses, on {} processors.\n",
        2 * held_nanos,
        crate::processor::count(),
    );
    println!(
        "| keys | shards | simulated: conflicts per 1,000 requests | time waited | real: conflicts per 1,000 requests |"
    );
    println!("| --- | ---: | ---: | ---: | ---: |");
    for spread in SPREADS {
        for &shards in &options.shards {
            let simulated = simulate(options, spread, shards);
            let waited = simulated.waited as f64 / (simulated.requests * request_nanos) as f64;
            let real = if shards <= REAL_SHARDS_MAX {
                format!("{:.3}", run_real_threads(options, spread, shards).per_thousand())
            } else {
                "–".to_owned()
            };
            println!("| {spread} | {shards} | {:.2} | {:.2} % | {real} |", simulated.per_thousand(), waited * 100.0);
        }
    }
    println!();
    Ok(())
}

impl Conflicts {
    fn per_thousand(&self) -> f64 {
        self.conflicts as f64 * 1e3 / self.requests as f64
    }
}

/// A simulated thread.
struct Worker {
    draw: Draw,
    random: SmallRng,
    left: usize,
}

/// Runs the simulated threads in the order of their simulated time.
fn simulate(options: &Options, spread: Spread, shards: usize) -> Conflicts {
    let mut workers: Vec<_> = (0..options.threads as u64).map(|number| Worker::new(options, spread, number)).collect();
    // The time at which each worker needs its next lock, and the time at which each lock is free.
    let mut arrivals: BinaryHeap<_> = (0..workers.len()).map(|number| Reverse((number as u64, number))).collect();
    let mut free_at = vec![0; shards];
    let mut outcome = Conflicts { requests: 0, conflicts: 0, waited: 0 };
    while let Some(Reverse((now, number))) = arrivals.pop() {
        let worker = &mut workers[number];
        if worker.left == 0 {
            continue;
        }
        worker.left -= 1;
        let (shard, held) = worker.request(options, shards);
        let entered = now.max(free_at[shard]);
        outcome.requests += 1;
        outcome.conflicts += u64::from(entered > now);
        outcome.waited += entered - now;
        free_at[shard] = entered + held;
        arrivals.push(Reverse((entered + held + worker.rest(options), number)));
    }
    outcome
}

impl Worker {
    fn new(options: &Options, spread: Spread, number: u64) -> Worker {
        Worker {
            draw: Draw::new(spread, options.keys, number),
            random: SmallRng::seed_from_u64(number),
            left: options.requests,
        }
    }

    /// The shard of the next request, and the time for which its lock is held.
    fn request(&mut self, options: &Options, shards: usize) -> (usize, u64) {
        let key = name(Kind::Strings, self.draw.next());
        let held = if self.random.random_bool(SETS) { 2 * options.held_nanos } else { options.held_nanos };
        // The store assigns slots to shards in this way.
        (usize::from(slot_of(&key)) % shards, held)
    }

    /// The time from the release of one lock to the next request for a lock. It is random, so that
    /// the threads do not run in step.
    fn rest(&mut self, options: &Options) -> u64 {
        let rest = options.request_nanos.saturating_sub(options.held_nanos).max(1);
        self.random.random_range(rest / 2..=rest * 3 / 2)
    }
}

/// Runs real threads on a real store.
fn run_real_threads(options: &Options, spread: Spread, shards: usize) -> Conflicts {
    const NOW: i64 = 1_700_000_000_000;
    let store = Store::new(StoreConfig { shards, ..StoreConfig::default() });
    let set = |number: usize| {
        let name = name(Kind::Strings, number);
        let key = store.key(0, slot_of(&name), &name);
        store.lock(key.slot(), NOW).set_string(&key, &[b'x'; 64], Expiry::None);
    };
    (0..options.keys).for_each(set);
    store.reset_counters();
    thread::scope(|scope| {
        for number in 0..options.threads as u64 {
            let mut worker = Worker::new(options, spread, number);
            let store = &store;
            scope.spawn(move || {
                for _ in 0..worker.left {
                    let number = worker.draw.next();
                    if worker.random.random_bool(SETS) {
                        set(number);
                    } else {
                        let name = name(Kind::Strings, number);
                        let key = store.key(0, slot_of(&name), &name);
                        assert!(store.lock(key.slot(), NOW).read(&key).is_some(), "every key was set");
                    }
                }
            });
        }
    });
    let requests = (options.threads * options.requests) as u64;
    Conflicts { requests, conflicts: store.counters().lock_conflicts, waited: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> Options {
        Options { threads: 16, shards: vec![], request_nanos: 700, held_nanos: 60, keys: 10_000, requests: 2000 }
    }

    #[test]
    fn a_single_thread_has_no_conflicts() {
        let outcome = simulate(&Options { threads: 1, ..options() }, Spread::Hot, 1);
        assert_eq!(outcome, Conflicts { requests: 2000, conflicts: 0, waited: 0 });
    }

    #[test]
    fn more_shards_reduce_conflicts_except_for_one_hot_key() {
        let conflicts = |spread, shards| simulate(&options(), spread, shards).conflicts;
        assert!(conflicts(Spread::Uniform, 64) > 2 * conflicts(Spread::Uniform, 256));
        assert!(conflicts(Spread::Hot, 256) * 2 > conflicts(Spread::Hot, 64));
    }
}
