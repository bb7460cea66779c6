//! Tries all interleavings of the code that threads share without a lock, with loom. The simulator
//! has one thread, so it cannot see these races.

#![cfg(test)]

/// Makes the modules `sound` and `broken`, each with a copy from `build.rs` and with the `items`.
macro_rules! copies {
    ($name:literal, $($items:item)*) => {
        copies!(sound, $name, $($items)*);
        copies!(broken, $name, $($items)*);
    };
    ($kind:ident, $name:literal, $($items:item)*) => {
        #[allow(unused, unreachable_pub, reason = "a scene uses only a part of the file")]
        mod $kind {
            include!(concat!(env!("OUT_DIR"), "/", $name, "_", stringify!($kind), ".rs"));
            $($items)*
        }
    };
}

#[macro_use]
mod primitives;

mod arrivals;
mod inline;
mod readable;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The most switches away from a thread that could go on. Known bugs rarely need more than two.
const PREEMPTIONS: usize = 3;

/// True if the scene returns true in each interleaving.
fn always(scene: fn() -> bool) -> bool {
    let (mut model, holds) = (loom::model::Builder::new(), Arc::new(AtomicBool::new(true)));
    let shared = Arc::clone(&holds);
    model.preemption_bound = Some(PREEMPTIONS);
    model.check(move || _ = shared.fetch_and(scene(), Relaxed));
    holds.load(Relaxed)
}
