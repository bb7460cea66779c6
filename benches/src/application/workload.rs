//! The applications in benches/application, and random sequences of their operations.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde::Deserialize;

use crate::load::keys::zipf;

/// The first value of `{serial}`. No row has such an id.
const FIRST_SERIAL: usize = 1_000_000;

#[derive(Deserialize)]
pub(super) struct Workload {
    #[serde(skip)]
    pub(super) name: String,
    /// The SQL that creates and fills the tables.
    #[serde(skip)]
    pub(super) tables: String,
    operations_per_commit: usize,
    counts: BTreeMap<String, usize>,
    pub(super) probe: Probe,
    #[serde(rename = "read")]
    pub(super) reads: Vec<Query>,
    #[serde(rename = "write")]
    pub(super) writes: Vec<Query>,
}

/// A commit that always changes the value of `key`.
#[derive(Deserialize)]
pub(super) struct Probe {
    pub(super) key: String,
    pub(super) sql: String,
}

#[derive(Deserialize)]
pub(super) struct Query {
    pub(super) name: String,
    weight: usize,
    arguments: Vec<String>,
    pub(super) sql: String,
    /// A write that also returns the keys which cache-aside deletes.
    #[serde(default)]
    pub(super) aside_sql: String,
    /// True for a list of the whole site.
    #[serde(default)]
    pub(super) is_global: bool,
}

#[derive(Clone)]
pub(super) struct Operation {
    pub(super) is_write: bool,
    /// The index among the reads or the writes.
    pub(super) query: usize,
    pub(super) arguments: Vec<String>,
    pub(super) key: String,
}

/// Draws operations, the same ones in every run.
pub(super) struct Tapes<'w> {
    workload: &'w Workload,
    /// The cumulative probabilities of each count's numbers.
    ranks: BTreeMap<&'w str, Vec<f64>>,
    random: SmallRng,
    serial: usize,
    reads: BTreeMap<String, Operation>,
}

macro_rules! workload {
    ($name:literal, $folder:literal) => {
        Workload {
            name: $name.to_owned(),
            tables: [
                include_str!(concat!("../../application/", $folder, "/schema.sql")),
                include_str!(concat!("../../application/", $folder, "/rows.sql")),
            ]
            .concat(),
            ..toml::from_str(include_str!(concat!("../../application/", $folder, "/workload.toml")))
                .expect("a workload")
        }
    };
}

impl Workload {
    pub(super) fn shop() -> Workload {
        workload!("Product page", "shop")
    }

    pub(super) fn site() -> Workload {
        workload!("Publishing site", "site")
    }

    /// A groups file with a group for each read, each with the settings `more`.
    pub(super) fn groups(&self, more: &str) -> String {
        let group = |Query { name, arguments, sql, .. }: &Query| {
            let captures: String = (0..arguments.len()).map(|place| format!(":{{c{place}}}")).collect();
            format!(
                "[[group]]\nname = '{name}'\nkey = '{name}{captures}'\nload = '''{sql}'''\nas = 'json_array'\ninvalidated_by = 'auto'\n{more}\n"
            )
        };
        self.reads.iter().map(group).collect()
    }
}

impl<'w> Tapes<'w> {
    pub(super) fn new(workload: &'w Workload) -> Self {
        let ranks = workload.counts.iter().map(|(name, count)| (name.as_str(), zipf(*count, 1.0))).collect();
        Tapes { workload, ranks, random: SmallRng::seed_from_u64(1), serial: FIRST_SERIAL, reads: BTreeMap::new() }
    }

    pub(super) fn next(&mut self, length: usize) -> Vec<Operation> {
        (0..length).map(|_| self.operation()).collect()
    }

    /// One read of each key of the tapes so far, in random order.
    pub(super) fn distinct_reads(mut self) -> Vec<Operation> {
        let mut reads: Vec<Operation> = self.reads.into_values().collect();
        reads.shuffle(&mut self.random);
        reads
    }

    fn operation(&mut self) -> Operation {
        self.serial += 1;
        let is_write = self.random.random_range(0..self.workload.operations_per_commit) == 0;
        let queries =
            Vec::from_iter(if is_write { &self.workload.writes } else { &self.workload.reads }.iter().enumerate());
        let (index, query) = *queries.choose_weighted(&mut self.random, |(_, query)| query.weight).expect("a query");
        let mut numbers = BTreeMap::from([("serial", self.serial)]);
        for (name, ranks) in &self.ranks {
            let point: f64 = self.random.random();
            numbers.insert(name, ranks.len().min(1 + ranks.partition_point(|share| *share < point)));
        }
        let argument = |template: &String| {
            filled(Vec::from_iter(template.split('|')).choose(&mut self.random).expect("a text"), &numbers)
        };
        let arguments: Vec<String> = query.arguments.iter().map(argument).collect();
        let operation =
            Operation { is_write, query: index, key: format!("{}:{}", query.name, arguments.join(":")), arguments };
        if !is_write {
            self.reads.entry(operation.key.clone()).or_insert_with(|| operation.clone());
        }
        operation
    }
}

/// Replaces `{name}` and `{name+2}`.
fn filled(template: &str, numbers: &BTreeMap<&str, usize>) -> String {
    let piece = |(place, text): (usize, &str)| match text.split_once('+') {
        _ if place % 2 == 0 => text.to_owned(),
        Some((name, more)) => (numbers[name] + more.parse::<usize>().expect("a number")).to_string(),
        None => numbers[text].to_string(),
    };
    template.split(['{', '}']).enumerate().map(piece).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn tapes_have_every_read_and_leave_the_probe_alone() {
        for workload in [Workload::shop(), Workload::site()] {
            let mut tapes = Tapes::new(&workload);
            assert!(tapes.next(5000).iter().all(|it| !it.key.contains(['{', '|']) && it.key != workload.probe.key));
            assert_eq!(
                BTreeSet::from_iter(tapes.distinct_reads().iter().map(|it| it.query)).len(),
                workload.reads.len()
            );
        }
    }
}
