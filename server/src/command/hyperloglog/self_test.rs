//! PFSELFTEST: compares both encodings with plain registers, and the estimate with the truth.

use super::counter::Counter;
use super::estimate;
use super::estimate::{Observation, REGISTERS};
use crate::base::error::CommandError;

/// The test adds this many elements. It occupies a worker for a few milliseconds.
const ELEMENTS: u64 = 1 << 17;

/// The allowed error of an estimate, as a share of the count: six times the standard error.
const TOLERANCE: f64 = 6.0 * 0.008_125;

/// The allowed error beyond [`TOLERANCE`], for small counts whose elements share a register.
const COLLISIONS: f64 = 3.0;

/// Adds distinct elements, and checks the result whenever their number has doubled.
pub(super) fn run(seed: u64, sparse_limit: usize) -> Result<(), CommandError> {
    // A larger limit would only make the test slow.
    let sparse_limit = sparse_limit.min(super::dense::BYTES / 4);
    let (mut counter, mut plain) = (Counter::default(), [0; REGISTERS]);
    for count in 1..=ELEMENTS {
        let seen = Observation::of(&(seed ^ count).to_le_bytes());
        counter.raise(seen, sparse_limit)?;
        plain[seen.register] = seen.rank.max(plain[seen.register]);
        if !count.is_power_of_two() {
            continue;
        }
        if counter.view().registers()? != plain {
            return Err(format!("TESTFAILED the encoding has lost a register after {count} elements").into());
        }
        let estimate = estimate::distinct(&plain);
        if (estimate as f64 - count as f64).abs() > count as f64 * TOLERANCE + COLLISIONS {
            return Err(format!("TESTFAILED the estimate for {count} elements is {estimate}").into());
        }
    }
    Ok(())
}
