//! Reports of a whole node for operators: the Prometheus metrics and the overview as text.

pub mod figures;
pub mod metrics;
pub mod overview;
