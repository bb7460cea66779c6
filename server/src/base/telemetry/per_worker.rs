//! Statistics that every request updates. Each thread that runs requests has its own counters, so
//! the threads do not compete for a cache line.
//!
//! Only one thread adds to a counter. So a plain load and store are enough, and no atomic addition
//! is needed. Readers sum the counters of all threads. While a request is ending, they may see only
//! some of its counts, which does no harm in statistics.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;

/// Buckets of a histogram. Bucket `n` counts the durations from `2^(n-1)` to below `2^n`
/// microseconds. Bucket 0 counts the durations below 1 microsecond. The last bucket also counts all
/// longer durations.
pub const BUCKETS: usize = 32;

/// The counters of all threads that run requests.
pub struct PerWorker {
    workers: Box<[CachePadded<WorkerCounters>]>,
}

/// One thread's statistics.
#[derive(Default)]
pub struct WorkerCounters {
    commands: Box<[CommandCounters]>,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
    replica_reads: AtomicU64,
}

#[derive(Default)]
struct CommandCounters {
    calls: AtomicU64,
    nanos: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
    histogram: [AtomicU64; BUCKETS],
}

/// The sum of all threads for one command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommandTotals {
    pub calls: u64,
    /// The time that the calls took. It includes some waits, such as for a commit at the origin,
    /// but not the wait for a load.
    pub nanos: u64,
    /// Refused before the handler ran, for example because of wrong arity, missing authentication
    /// or a lack of memory.
    pub rejected: u64,
    /// The handler returned an error.
    pub failed: u64,
    pub histogram: [u64; BUCKETS],
}

/// The traffic of all threads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientTraffic {
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// How often a socket read returned data.
    pub reads: u64,
    /// How often data was written to a socket.
    pub writes: u64,
}

#[inline]
fn add(counter: &AtomicU64, n: u64) {
    counter.store(counter.load(Relaxed).wrapping_add(n), Relaxed);
}

impl PerWorker {
    pub fn new(workers: usize, commands: usize) -> PerWorker {
        let worker = || CachePadded::new(WorkerCounters::new(commands));
        PerWorker { workers: std::iter::repeat_with(worker).take(workers).collect() }
    }

    /// The counters of one thread. Only that thread may write them.
    #[inline]
    pub fn of(&self, worker: usize) -> &WorkerCounters {
        &self.workers[worker]
    }

    /// The totals of the command with this id.
    pub fn totals(&self, command: usize) -> CommandTotals {
        let mut totals = CommandTotals::default();
        for worker in &self.workers {
            worker.commands[command].add_to(&mut totals);
        }
        totals
    }

    /// The totals of all commands that have run.
    pub fn all_commands(&self) -> CommandTotals {
        let mut totals = CommandTotals::default();
        for command in self.workers.iter().flat_map(|worker| &worker.commands).filter(|it| it.calls.load(Relaxed) > 0) {
            command.add_to(&mut totals);
        }
        totals
    }

    /// The number of calls of all commands.
    pub fn calls(&self) -> u64 {
        let of_worker =
            |worker: &CachePadded<WorkerCounters>| worker.commands.iter().map(|c| c.calls.load(Relaxed)).sum::<u64>();
        self.workers.iter().map(of_worker).sum()
    }

    pub fn traffic(&self) -> ClientTraffic {
        self.workers.iter().fold(ClientTraffic::default(), |sum, worker| ClientTraffic {
            bytes_in: sum.bytes_in + worker.bytes_in.load(Relaxed),
            bytes_out: sum.bytes_out + worker.bytes_out.load(Relaxed),
            reads: sum.reads + worker.reads.load(Relaxed),
            writes: sum.writes + worker.writes.load(Relaxed),
        })
    }

    /// The reads of a key that this node's replicas have answered under a lease, since the start.
    pub fn replica_reads(&self) -> u64 {
        self.workers.iter().map(|worker| worker.replica_reads.load(Relaxed)).sum()
    }

    /// Sets all counters of requests and traffic to zero. If a request adds to a counter at the
    /// same time, the counter may keep its old value.
    pub fn reset(&self) {
        for worker in &self.workers {
            for counter in [&worker.bytes_in, &worker.bytes_out, &worker.reads, &worker.writes] {
                counter.store(0, Relaxed);
            }
            worker.commands.iter().for_each(CommandCounters::reset);
        }
    }
}

impl WorkerCounters {
    fn new(commands: usize) -> WorkerCounters {
        let commands = std::iter::repeat_with(CommandCounters::default).take(commands).collect();
        WorkerCounters { commands, ..WorkerCounters::default() }
    }

    /// Counts a command that ran for `nanos` nanoseconds.
    #[inline(always)]
    pub fn ran(&self, command: usize, nanos: u64, failed: bool) {
        let worker = &self.commands[command];
        add(&worker.calls, 1);
        add(&worker.nanos, nanos);
        add(&worker.histogram[bucket(nanos / 1000)], 1);
        if failed {
            add(&worker.failed, 1);
        }
    }

    /// Counts a command that was refused before it ran.
    pub fn rejected(&self, command: usize) {
        add(&self.commands[command].rejected, 1);
    }

    /// Any thread may call this, because another node's request can continue on a background
    /// thread.
    #[inline]
    pub fn read_replica(&self) {
        self.replica_reads.fetch_add(1, Relaxed);
    }

    /// How often a socket read returned data.
    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    #[inline]
    pub fn read(&self, bytes: usize) {
        add(&self.bytes_in, bytes as u64);
        add(&self.reads, 1);
    }

    #[inline]
    pub fn wrote(&self, bytes: usize) {
        add(&self.bytes_out, bytes as u64);
        add(&self.writes, 1);
    }
}

impl CommandCounters {
    fn add_to(&self, totals: &mut CommandTotals) {
        totals.calls += self.calls.load(Relaxed);
        totals.nanos += self.nanos.load(Relaxed);
        totals.rejected += self.rejected.load(Relaxed);
        totals.failed += self.failed.load(Relaxed);
        for (sum, bucket) in totals.histogram.iter_mut().zip(&self.histogram) {
            *sum += bucket.load(Relaxed);
        }
    }

    fn reset(&self) {
        for counter in [&self.calls, &self.nanos, &self.rejected, &self.failed].into_iter().chain(&self.histogram) {
            counter.store(0, Relaxed);
        }
    }
}

impl CommandTotals {
    /// The time within which `percentile` per cent of the calls ended, in microseconds. Within a
    /// bucket the calls are assumed to be evenly spread.
    pub fn percentile_micros(&self, percentile: f64) -> f64 {
        let wanted = (percentile / 100.0 * self.calls as f64).max(1.0);
        let mut below = 0.0;
        for (bucket, &count) in self.histogram.iter().enumerate() {
            let upto = below + count as f64;
            if count > 0 && upto >= wanted {
                let least = if bucket == 0 { 0.0 } else { (1u64 << (bucket - 1)) as f64 };
                let most = upper_bound(bucket) as f64;
                return least + (most - least) * (wanted - below) / count as f64;
            }
            below = upto;
        }
        0.0
    }
}

/// The upper bound of a bucket's durations, in microseconds.
pub fn upper_bound(bucket: usize) -> u64 {
    1 << bucket
}

/// The bucket of a duration.
#[inline]
fn bucket(micros: u64) -> usize {
    let bits = (u64::BITS - micros.leading_zeros()) as usize;
    bits.min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_has_the_durations_below_its_power_of_two() {
        for (micros, expected) in
            [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3), (1023, 10), (1024, 11), (u64::MAX, BUCKETS - 1)]
        {
            assert_eq!(bucket(micros), expected, "{micros} µs");
        }
    }

    #[test]
    fn a_percentile_is_within_the_bounds_of_its_bucket() {
        let mut totals = CommandTotals { calls: 100, ..CommandTotals::default() };
        totals.histogram[3] = 90;
        totals.histogram[10] = 10;
        let (median, tail) = (totals.percentile_micros(50.0), totals.percentile_micros(99.0));
        assert!((4.0..=8.0).contains(&median), "{median}");
        assert!((512.0..=1024.0).contains(&tail), "{tail}");
        assert_eq!(CommandTotals::default().percentile_micros(50.0), 0.0);
    }

    #[test]
    fn counters_of_all_workers_add_up_and_reset() {
        let workers = PerWorker::new(2, 3);
        workers.of(0).ran(1, 5_000, false);
        workers.of(1).ran(1, 7_000, true);
        workers.of(1).rejected(1);
        let totals = workers.totals(1);
        assert_eq!((totals.calls, totals.nanos, totals.failed, totals.rejected), (2, 12_000, 1, 1));
        assert_eq!(totals.histogram[3], 2);
        workers.reset();
        assert_eq!(workers.totals(1), CommandTotals::default());
    }
}
