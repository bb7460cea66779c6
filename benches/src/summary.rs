//! The median and the range of the results of several rounds.

use std::fmt;

/// The range and the median of some values, such as a ratio in all rounds.
#[derive(Clone, Copy)]
pub(crate) struct Summary {
    pub(crate) least: f64,
    pub(crate) median: f64,
    pub(crate) most: f64,
}

impl Summary {
    /// `None` if there are no values.
    pub(crate) fn of(values: impl Iterator<Item = f64>) -> Option<Summary> {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        let (least, most) = (*values.first()?, *values.last()?);
        let median = (values[(values.len() - 1) / 2] + values[values.len() / 2]) / 2.0;
        Some(Summary { least, median, most })
    }

    /// Summarizes the ratio of a metric between two servers.
    ///
    /// Each round of `own` is divided by the same round of `other`, because the machine's speed
    /// drifts during a run.
    pub(crate) fn of_ratios<R>(own: &[R], other: &[R], metric: impl Fn(&R) -> f64) -> Option<Summary> {
        Summary::of(own.iter().zip(other).map(|(own, other)| metric(own) / metric(other)))
    }
}

/// The median of the values, or NaN if there are none.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    Summary::of(values).map_or(f64::NAN, |summary| summary.median)
}

/// The text of a table's cell, which is empty without a summary.
pub(crate) fn cell(summary: Option<Summary>) -> String {
    summary.map(|summary| summary.to_string()).unwrap_or_default()
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} ({:.2} to {:.2})", self.median, self.least, self.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_each_round() {
        let ratios = Summary::of_ratios(&[2.0, 30.0, 4.0], &[1.0, 10.0, 4.0], |value| *value);
        assert_eq!(cell(ratios), "2.00 (1.00 to 3.00)");
    }
}
