//! Chooses the number of active workers from the node's CPU time and the machine's idle cores.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_tasks::Backoff;

use crate::base::process::{self, MachineTicks};
use crate::core::Core;

/// Below this many reads from sockets a second, packing saves too little.
const MIN_READ_RATE: f64 = 10_000.0;

/// After this time with a lower rate, all workers are active again.
const MAX_LULL: Duration = Duration::from_secs(1);

/// From this many commands for each read, wake-ups are rare. Fewer workers then help only if there
/// are too few cores, because a worker that waits for a core delays its clients for milliseconds.
const LONG_PIPELINE: f64 = 8.0;

/// The share of its core that an active worker should use at most. Requests queue up above it.
const MAX_UTILIZATION: f64 = 0.7;

/// The share of a core from which a worker counts as saturated.
const SATURATED: f64 = 0.9;

/// A further worker is useful only if at least this share of a core is left for it.
const MIN_CORE_SHARE: f64 = 0.35;

/// The time from an increase of the active workers to the next decrease. It doubles with each
/// increase, because each change moves connections.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(32);

/// Adjusts a node's [`Packing`](super::Packing).
pub struct Governor {
    last: Sample,
    policy: Policy,
}

/// The counters at one moment.
struct Sample {
    at: Instant,
    /// Each worker's reads from sockets.
    reads: Vec<u64>,
    /// Read only under load, so that an idle node makes no system calls for it.
    usage: Option<Usage>,
}

#[derive(Clone, Copy)]
struct Usage {
    cpu_time: Duration,
    commands: u64,
    machine: Option<MachineTicks>,
}

/// The load between two samples.
#[derive(Clone, Copy)]
struct Load {
    /// The workers that have read from sockets.
    used_workers: usize,
    /// The busiest worker's share of the reads.
    largest_share: f64,
    has_long_pipelines: bool,
    /// The node's CPU time, in cores.
    busy_cores: f64,
    /// Infinite if the system does not report it, or if some clients are on other machines.
    idle_cores: f64,
}

struct Policy {
    workers: usize,
    /// The result of the last decision.
    chosen: usize,
    backoff: Backoff,
    last_increase: Option<Instant>,
    last_load: Option<Instant>,
}

impl Governor {
    pub fn new(core: &Core) -> Governor {
        Governor { last: Sample::take(core), policy: Policy::new(core.packing.workers) }
    }

    /// Adjusts the packing to the load since the last call.
    pub fn run(&mut self, core: &Core) {
        let packing = &*core.packing;
        if !packing.is_automatic || packing.workers == 1 {
            return;
        }
        let mut sample = Sample::take(core);
        let load = sample.load_since(&self.last, core);
        let active = packing.active();
        let chosen = self.policy.choose(active, load, sample.at);
        if let Some(load) = load {
            packing.has_free_core.store(load.possible_workers() > chosen, Relaxed);
        }
        // If a worker has found itself overloaded meanwhile, its decision stands.
        let _overruled = packing.active.compare_exchange(active, chosen, Relaxed, Relaxed);
        self.last = sample;
    }
}

impl Sample {
    fn take(core: &Core) -> Sample {
        let reads = (0..core.packing.workers).map(|worker| core.telemetry.workers.of(worker).reads()).collect();
        Sample { at: Instant::now(), reads, usage: None }
    }

    /// `None` if the load is too low for packing, or has only just begun.
    fn load_since(&mut self, last: &Sample, core: &Core) -> Option<Load> {
        let seconds = (self.at - last.at).as_secs_f64();
        // CONFIG RESETSTAT lowers the counters.
        let reads = || self.reads.iter().zip(&last.reads).map(|(now, before)| now.saturating_sub(*before));
        let all_reads = reads().sum::<u64>() as f64;
        if all_reads <= MIN_READ_RATE * seconds {
            return None;
        }
        let (now, before) = (*self.usage.insert(Usage::read(core)), last.usage?);
        let idle_cores = now.machine.zip(before.machine).and_then(|(now, before)| now.idle_cores_since(before));
        Some(Load {
            used_workers: reads().filter(|reads| *reads > 0).count(),
            largest_share: reads().max().unwrap_or_default() as f64 / all_reads,
            has_long_pipelines: now.commands.saturating_sub(before.commands) as f64 >= LONG_PIPELINE * all_reads,
            busy_cores: now.cpu_time.saturating_sub(before.cpu_time).as_secs_f64() / seconds,
            idle_cores: idle_cores.unwrap_or(f64::INFINITY),
        })
    }
}

impl Usage {
    fn read(core: &Core) -> Usage {
        let cpu = process::cpu_time();
        // In a container, other processes may be neighbours that would give way to this node.
        let machine = if core.packing.has_remote_clients.load(Relaxed) { None } else { MachineTicks::read() };
        Usage { cpu_time: cpu.user + cpu.system, commands: core.telemetry.workers.calls(), machine }
    }
}

impl Load {
    /// All workers are needed if the active ones should suffice, but a few clients saturate one.
    fn needed_workers(self, active: usize) -> usize {
        let needed = (self.busy_cores / MAX_UTILIZATION).ceil() as usize;
        let is_skewed = needed <= active && self.busy_cores * self.largest_share > SATURATED;
        if is_skewed { usize::MAX } else { needed }
    }

    /// The workers for which other processes leave cores.
    fn possible_workers(self) -> usize {
        (self.busy_cores + self.idle_cores - MIN_CORE_SHARE).ceil() as usize
    }
}

impl Policy {
    fn new(workers: usize) -> Policy {
        Policy {
            workers,
            chosen: workers,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            last_increase: None,
            last_load: None,
        }
    }

    /// The number of active workers from now on. After an overload, `active` exceeds `chosen`.
    fn choose(&mut self, active: usize, load: Option<Load>, now: Instant) -> usize {
        let Some(load) = load else {
            if self.last_load.is_some_and(|at| now - at < MAX_LULL) {
                return active;
            }
            *self = Policy::new(self.workers);
            return self.workers;
        };
        self.last_load = Some(now);
        let wanted = load.needed_workers(active).min(load.possible_workers()).clamp(1, self.workers);
        if wanted.max(active) > self.chosen {
            let was_stable = self.last_increase.is_none_or(|at| now - at > 2 * MAX_BACKOFF);
            self.backoff.advance_if(!was_stable);
            self.last_increase = Some(now);
        }
        let lacks_cores = load.possible_workers() < load.used_workers;
        let would_gain = (lacks_cores || !load.has_long_pipelines) && wanted < load.used_workers;
        let may_decrease = would_gain && self.last_increase.is_none_or(|at| now - at >= self.backoff.pause());
        self.chosen = if may_decrease { wanted } else { wanted.max(active) };
        self.chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKERS: usize = 8;

    fn load(busy_cores: f64, idle_cores: f64) -> Option<Load> {
        Some(Load { used_workers: WORKERS, largest_share: 0.2, has_long_pipelines: false, busy_cores, idle_cores })
    }

    #[test]
    fn the_active_workers_follow_the_load_and_the_free_cores() {
        let choose = |load| Policy::new(WORKERS).choose(WORKERS, load, Instant::now());
        assert_eq!(choose(None), WORKERS);
        assert_eq!(choose(load(0.5, 7.0)), 1);
        assert_eq!(choose(load(1.0, 6.0)), 2);
        assert_eq!(choose(load(1.0, f64::INFINITY)), 2);
        assert_eq!(choose(load(1.2, 0.1)), 1, "other processes occupy the remaining cores");
        assert_eq!(choose(load(7.9, 0.0)), WORKERS, "the node itself occupies all cores");
        assert_eq!(choose(load(0.5, 7.0).map(|load| Load { used_workers: 1, ..load })), WORKERS, "one client");
        let with_pipelines = |load: Load| Load { has_long_pipelines: true, ..load };
        assert_eq!(choose(load(0.5, 7.0).map(with_pipelines)), WORKERS, "pipelines");
        assert_eq!(choose(load(1.2, 0.1).map(with_pipelines)), 1, "pipelines without free cores");
    }

    #[test]
    fn saturated_workers_get_help_until_all_are_active() {
        let (mut policy, now) = (Policy::new(WORKERS), Instant::now());
        let mut active = policy.choose(WORKERS, load(0.5, 7.5), now);
        let steps = [(); 4].map(|()| {
            active = policy.choose(active, load(active as f64, (WORKERS - active) as f64), now);
            active
        });
        assert_eq!(steps, [2, 3, 5, WORKERS]);
    }

    #[test]
    fn clients_that_saturate_one_of_the_active_workers_get_all_workers() {
        let skewed = load(1.0, 7.0).map(|load| Load { used_workers: 1, largest_share: 1.0, ..load });
        assert_eq!([1, 2].map(|active| Policy::new(WORKERS).choose(active, skewed, Instant::now())), [2, WORKERS]);
    }

    #[test]
    fn packing_outlasts_only_a_short_lull() {
        let (mut policy, now) = (Policy::new(WORKERS), Instant::now());
        assert_eq!(policy.choose(WORKERS, load(0.5, 7.0), now), 1);
        assert_eq!([MAX_LULL / 2, MAX_LULL].map(|lull| policy.choose(1, None, now + lull)), [1, WORKERS]);
    }

    #[test]
    fn each_overload_delays_the_next_packing_for_longer() {
        let (mut policy, mut now) = (Policy::new(WORKERS), Instant::now());
        assert_eq!(policy.choose(WORKERS, load(0.5, 7.0), now), 1);
        for backoff in [MIN_BACKOFF, 2 * MIN_BACKOFF, 4 * MIN_BACKOFF] {
            let chosen = [0, 1, 2].map(|halves| policy.choose(WORKERS, load(0.5, 7.0), now + backoff * halves / 2));
            assert_eq!(chosen, [WORKERS, WORKERS, 1]);
            now += backoff;
        }
    }
}
