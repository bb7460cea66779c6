//! Compresses loaded entries while memory is short, so that fewer of them are evicted.
//!
//! The housekeeping thread notices the shortage. The first worker then walks through the store
//! between requests, and another thread learns the dictionaries. The walk stops as soon as there is
//! enough room, because a read of a compressed entry takes longer.

use std::time::Duration;

use forebay_store::{Compressor, EvictionScope, Samples, Store, UnixMillis};

use super::{Upkeep, resident};
use crate::base::memory;
use crate::core::turns::{FIRST_WORKER, Pauses, TIME_SLICE};

/// Memory is short if less than one part in this many of the budget is free. This part takes the
/// new entries until the first dictionary is ready.
const FREE_SHARE: u64 = 8;

/// After a pass that has gained little, the walk rests this many times as long as the pass has worked.
const REST_FACTOR: u32 = 100;
const SHORTEST_REST: Duration = Duration::from_secs(1);

/// The time between two passes.
#[derive(Default)]
struct Rest {
    until: UnixMillis,
    /// The store's [`activity`] at the beginning.
    activity: [u64; 2],
}

/// Switches the compression on or off, and wakes the first worker if it may have work.
pub(super) fn check(upkeep: &Upkeep) {
    let store = &upkeep.core.store;
    store.set_compressing(is_short(upkeep));
    if store.is_compressing() || !store.has_loaded_entries() && store.compression_stats().dictionaries > 0 {
        upkeep.compression_due.notify_one();
    }
}

/// Compresses entries whenever memory is short.
pub async fn compress(upkeep: &Upkeep) -> ! {
    let Upkeep { core, compression_due, .. } = upkeep;
    let mut compressor = Compressor::default();
    let mut pauses = Pauses::new(core, FIRST_WORKER);
    let mut rest = Rest::default();
    let mut worked = Duration::ZERO;
    loop {
        compression_due.notified().await;
        if !core.store.has_loaded_entries() {
            compressor.reset(&core.store);
        }
        while is_short(upkeep) && (compressor.is_promising(&core.store) || rest.is_over(upkeep)) {
            if let Some(all_samples) = turn(upkeep, &mut compressor, &mut worked) {
                for samples in all_samples {
                    learn(&core.store, &mut compressor, samples).await;
                }
                rest = Rest::after(upkeep, std::mem::take(&mut worked));
            }
            pauses.pause().await;
        }
    }
}

fn is_short(upkeep: &Upkeep) -> bool {
    let is_nearly_full = |budget: u64| memory::used() > budget - budget / FREE_SHARE;
    upkeep.core.store.has_loaded_entries()
        && upkeep.core.settings.memory_budget().is_some_and(is_nearly_full)
        && !upkeep.core.is_upkeep_paused(upkeep.core.clock.unix_millis())
}

/// Walks for one turn, and adds its time to `worked`. Returns the samples if the pass has ended.
fn turn(upkeep: &Upkeep, compressor: &mut Compressor, worked: &mut Duration) -> Option<Vec<Samples>> {
    let clock = &upkeep.core.clock;
    let (began, now) = (clock.instant(), clock.unix_millis());
    let mut freed = 0;
    loop {
        let step = compressor.step(&upkeep.core.store, now);
        freed += step.freed as u64;
        let took = clock.between(began, clock.instant());
        if step.end_of_pass.is_some() || took >= TIME_SLICE {
            *worked += took;
            // The plain entries leave holes, as evicted ones do.
            resident::after_eviction(upkeep, freed);
            return step.end_of_pass;
        }
    }
}

async fn learn(store: &Store, compressor: &mut Compressor, samples: Samples) {
    let train = move || {
        let learned = samples.train();
        memory::settle_thread();
        learned
    };
    if let Ok(learned) = forebay_platform::spawn_computation(train).await {
        compressor.adopt(store, learned);
    }
}

impl Rest {
    fn after(upkeep: &Upkeep, worked: Duration) -> Rest {
        let millis = (worked * REST_FACTOR).max(SHORTEST_REST).as_millis() as UnixMillis;
        Rest { until: upkeep.core.clock.unix_millis() + millis, activity: activity(&upkeep.core.store) }
    }

    /// An idle node rests for ever.
    fn is_over(&self, upkeep: &Upkeep) -> bool {
        upkeep.core.clock.unix_millis() >= self.until && activity(&upkeep.core.store) != self.activity
    }
}

/// Numbers that change when loaded entries are read, stored or removed.
fn activity(store: &Store) -> [u64; 2] {
    [store.counters().hits, store.bytes(EvictionScope::Loaded)]
}
