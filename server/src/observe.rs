//! The views of the console, and the metrics.

pub mod inspect;
pub mod report;
