//! The result of an experiment: its figures, their limits, and the verdict that follows from them.

use std::fmt::{self, Write};

use serde::Serialize;

use super::plot::Plot;

#[derive(Serialize)]
pub(super) struct Report {
    /// The experiment's subcommand, and the name of its files.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) hypothesis: &'static str,
    pub(super) set_up: Vec<String>,
    pub(super) figures: Vec<Figure>,
    pub(super) plots: Vec<Plot>,
}

/// One measured number.
#[derive(Serialize)]
pub(super) struct Figure {
    /// The part of the experiment, such as a fault or a number of nodes.
    pub(super) case: String,
    #[serde(flatten)]
    pub(super) measure: Measure,
    pub(super) value: f64,
    /// The limit that the hypothesis sets.
    pub(super) hypothesis: Option<Limit>,
    /// The limit that the project has set itself. It is at least as strict as the hypothesis.
    pub(super) goal: Option<Limit>,
}

/// The quantity that a figure measures.
#[derive(Clone, Copy, PartialEq, Serialize)]
pub(super) struct Measure {
    /// The name for programs.
    pub(super) figure: &'static str,
    /// The name for readers.
    pub(super) label: &'static str,
    pub(super) unit: Unit,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Unit {
    Count,
    Seconds,
    Bytes,
    /// A part of a whole, from 0 to 1.
    Share,
    /// A multiple of another figure.
    Times,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

impl Report {
    /// One sentence about the hypothesis, and one about the goals.
    pub(super) fn verdict(&self) -> [String; 2] {
        let judge = |all_met: &str, some_missed: &str, level: usize| {
            let limited = self.figures.iter().filter_map(|figure| Some((figure, figure.limits()[level].1?)));
            let missed = limited.clone().filter(|(figure, limit)| !limit.admits(figure.value));
            let mut missed: Vec<(&Figure, Limit)> = missed.collect();
            missed.sort_by_key(|(figure, _)| figure.measure.figure);
            // One figure stands for all misses of a measure, because the table has the others.
            let of_measure = |misses: &[(&Figure, Limit)]| match misses {
                [(figure, limit)] => figure.beside(*limit),
                [others @ .., (figure, limit)] => {
                    format!("{} (missed in {} cases)", figure.beside(*limit), others.len() + 1)
                }
                [] => String::new(),
            };
            let missed: Vec<String> = missed.chunk_by(|a, b| a.0.measure == b.0.measure).map(of_measure).collect();
            if missed.is_empty() {
                format!("{all_met}: all {} figures are within their limits.", limited.count())
            } else {
                format!("{some_missed}: {}.", missed.join("; "))
            }
        };
        [judge("The hypothesis holds", "The hypothesis fails", 0), judge("The goals are met", "Goals are missed", 1)]
    }

    /// The figures in the text format of Prometheus, for the dashboards.
    pub(super) fn for_prometheus(&self) -> String {
        let head = |name: &str, help: &str| {
            format!("# HELP forebay_experiment_{name} {help}\n# TYPE forebay_experiment_{name} gauge\n")
        };
        let mut values = head("value", "A figure that an experiment has measured.");
        let mut limits = head("limit", "The limit of a figure.");
        let mut met = head("met", "1 if the figure is within its limit.");
        for figure in &self.figures {
            let labels =
                format!(r#"experiment="{}",case="{}",figure="{}""#, self.name, figure.case, figure.measure.figure);
            let _ = writeln!(values, "forebay_experiment_value{{{labels}}} {}", figure.value);
            for (level, limit) in figure.limits() {
                let Some(limit @ (Limit::AtMost(number) | Limit::AtLeast(number))) = limit else { continue };
                let is_met = u8::from(limit.admits(figure.value));
                let _ = writeln!(limits, r#"forebay_experiment_limit{{{labels},level="{level}"}} {number}"#);
                let _ = writeln!(met, r#"forebay_experiment_met{{{labels},level="{level}"}} {is_met}"#);
            }
        }
        values + &limits + &met
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Figure { case, measure, value, .. } in &self.figures {
            writeln!(f, "{case:<17} {:<58} {}", measure.label, measure.unit.show(*value))?;
        }
        write!(f, "\n{}", self.verdict().join("\n"))
    }
}

impl Measure {
    pub(super) const fn new(figure: &'static str, label: &'static str, unit: Unit) -> Measure {
        Measure { figure, label, unit }
    }

    /// A figure without limits.
    pub(super) fn of(self, case: impl ToString, value: f64) -> Figure {
        Figure { case: case.to_string(), measure: self, value, hypothesis: None, goal: None }
    }
}

impl Figure {
    pub(super) fn within(self, hypothesis: Option<Limit>, goal: Option<Limit>) -> Figure {
        Figure { hypothesis, goal, ..self }
    }

    /// The limits of the hypothesis and of the goal, with the names of these levels.
    pub(super) fn limits(&self) -> [(&'static str, Option<Limit>); 2] {
        [("hypothesis", self.hypothesis), ("goal", self.goal)]
    }

    fn beside(&self, limit: Limit) -> String {
        let Measure { label, unit, .. } = self.measure;
        format!("{label} ({}) is {}, and should be {}", self.case, unit.show(self.value), limit.show(unit))
    }
}

impl Limit {
    /// False also if the value is not a number, because its measurement has failed.
    pub(super) fn admits(self, value: f64) -> bool {
        match self {
            Limit::AtMost(most) => value <= most,
            Limit::AtLeast(least) => value >= least,
        }
    }

    pub(super) fn show(self, unit: Unit) -> String {
        match self {
            Limit::AtMost(most) => format!("at most {}", unit.show(most)),
            Limit::AtLeast(least) => format!("at least {}", unit.show(least)),
        }
    }
}

impl Unit {
    pub(super) fn show(self, value: f64) -> String {
        let (value, unit) = match self {
            Unit::Count => (value, ""),
            Unit::Seconds if value >= 1.0 || value == 0.0 => (value, " s"),
            Unit::Seconds if value >= 1e-3 => (value * 1e3, " ms"),
            Unit::Seconds => (value * 1e6, " µs"),
            Unit::Bytes => (value / 1024.0, " KiB"),
            Unit::Share => (value * 100.0, " %"),
            Unit::Times => (value, "×"),
        };
        three_digits(value) + unit
    }
}

/// A number with three significant digits, or all digits before the point.
pub(super) fn three_digits(number: f64) -> String {
    if number == 0.0 || !number.is_finite() {
        return number.to_string();
    }
    let decimals = (2.0 - number.abs().log10().floor()).max(0.0) as usize;
    let text = format!("{number:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const WAIT: Measure = Measure::new("wait_seconds", "wait", Unit::Seconds);

    /// A report with one figure, whose hypothesis is 10 s, and whose goal is 2 s.
    pub(in crate::experiment) fn with_wait(seconds: f64) -> Report {
        let figure = WAIT.of("leader", seconds).within(Some(Limit::AtMost(10.0)), Some(Limit::AtMost(2.0)));
        let (set_up, plots) = (vec!["3 < 4".to_owned()], Vec::new());
        Report { name: "faults", title: "Faults", hypothesis: "It heals.", set_up, figures: vec![figure], plots }
    }

    #[test]
    fn the_verdict_names_each_figure_beyond_its_limit() {
        let [hypothesis, goal] = with_wait(2.5).verdict();
        assert_eq!(hypothesis, "The hypothesis holds: all 1 figures are within their limits.");
        assert_eq!(goal, "Goals are missed: wait (leader) is 2.5 s, and should be at most 2 s.");
        assert!(with_wait(f64::NAN).verdict()[0].starts_with("The hypothesis fails"));
    }

    #[test]
    fn prometheus_gets_values_limits_and_whether_they_are_met() {
        let text = with_wait(2.5).for_prometheus();
        let labels = r#"experiment="faults",case="leader",figure="wait_seconds""#;
        for line in [
            format!("forebay_experiment_value{{{labels}}} 2.5\n"),
            format!("forebay_experiment_limit{{{labels},level=\"goal\"}} 2\n"),
            format!("forebay_experiment_met{{{labels},level=\"hypothesis\"}} 1\n"),
            format!("forebay_experiment_met{{{labels},level=\"goal\"}} 0\n"),
        ] {
            assert!(text.contains(&line), "{line} is not in {text}");
        }
    }

    #[test]
    fn figures_are_shown_with_three_digits_and_a_fitting_unit() {
        for (unit, value, shown) in [
            (Unit::Seconds, 0.000_001_234, "1.23 µs"),
            (Unit::Seconds, 0.25, "250 ms"),
            (Unit::Share, 0.000_123_4, "0.0123 %"),
            (Unit::Count, 1000.0, "1000"),
            (Unit::Bytes, -2048.0, "-2 KiB"),
        ] {
            assert_eq!(unit.show(value), shown);
        }
    }
}
