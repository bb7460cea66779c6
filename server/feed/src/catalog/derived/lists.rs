//! Compares a list of `invalidated_by` that a user has written with the analysis of its query.

use std::collections::BTreeSet;

use forebay_origin::internals::{Name, quoted};
use forebay_origin::{Diagnostic, GroupConfig, Invalidation, Open, TableName};

use super::facts::Edge;
use super::paths::{Combination, combinations};
use super::rules::relevant;
use super::schema::Relation;
use super::term::Term;
use super::walk::{Use, Walked};

const OR_AUTO: &str = "or write invalidated_by = \"auto\"";

/// The settings with which old values can stay.
#[derive(Debug, Default)]
pub struct ReviewFindings {
    /// Several keys find one row, and only one of them is invalidated.
    pub other_spellings: Vec<Diagnostic>,
    pub warnings: Vec<Diagnostic>,
}

/// One use of a table, in one combination of the query's alternatives.
struct Scan<'w> {
    group: &'w GroupConfig,
    usage: &'w Use,
    table: &'w Relation,
    edges: Vec<Edge>,
    similar: Vec<Edge>,
}

/// Adds a finding for each use of a table and each column that the group's list does not cover.
pub(super) fn compare(group: &GroupConfig, walked: &Walked, findings: &mut ReviewFindings) {
    let combinations = combinations(walked);
    let scans: Vec<Scan<'_>> = combinations.iter().flat_map(|edges| scans(group, walked, edges)).collect();
    for scan in &scans {
        let (list, diagnostic) = match scan.entries().find(|entry| scan.is_selected_by(entry)) {
            Some(entry) => (&mut findings.warnings, scan.unnamed_columns(entry)),
            None => match scan.entries().find_map(|entry| scan.other_spellings(entry)) {
                Some(diagnostic) => (&mut findings.other_spellings, Some(diagnostic)),
                None => (&mut findings.warnings, Some(scan.uncovered(&scans))),
            },
        };
        list.extend(diagnostic.filter(|diagnostic| !list.contains(diagnostic)));
    }
}

fn scans<'w>(group: &'w GroupConfig, walked: &'w Walked, edges: &Combination<'w>) -> Vec<Scan<'w>> {
    let (mut scans, with_similar) = (Vec::new(), edges.with(&walked.similar));
    for (index, usage) in walked.uses.iter().enumerate() {
        // The feeds themselves report a table that inherits from a named one.
        let (edges, similar) = (edges.reached_from(index), with_similar.reached_from(index));
        scans.push(Scan { group, usage, table: usage.table(), edges, similar });
    }
    scans
}

impl Scan<'_> {
    fn entries(&self) -> impl Iterator<Item = &Invalidation> {
        self.group.invalidated_by.iter().filter(|entry| self.table.is_within(&entry.table))
    }

    /// The columns whose values are the capture with this index.
    fn spelling(&self, capture: usize) -> impl Iterator<Item = &String> {
        let spells = move |edge: &&Edge| matches!(&edge.to, Term::Capture(to) if to.index == capture && to.forms.is_empty() && to.fold.is_none());
        self.edges.iter().filter(spells).filter(|edge| edge.from.is_plain()).map(|edge| &edge.from.column)
    }

    /// The first capture and column of an entry that the query does not compare.
    fn mismatch<'e>(&self, entry: &'e Invalidation) -> Option<(usize, &'e String)> {
        entry.captures().find(|(capture, name)| !self.spelling(*capture).any(|column| column == *name))
    }

    /// True if the entry names all keys that a row of this use affects. The feeds invalidate the whole
    /// group for a column without a certain spelling, and they report a missing column.
    fn is_selected_by(&self, entry: &Invalidation) -> bool {
        let is_whole = |name: &String| self.table.column(name).is_none_or(|it| !it.spelling().is_exact());
        entry.columns.iter().any(is_whole) || self.mismatch(entry).is_none()
    }

    fn other_spellings(&self, entry: &Invalidation) -> Option<Diagnostic> {
        let (capture, name) = self.mismatch(entry)?;
        let is_of_both =
            |edge: &&Edge| edge.from.column == *name && matches!(&edge.to, Term::Capture(to) if to.index == capture);
        self.similar.iter().find(is_of_both)?;
        let (table, number) = (&entry.table, capture + 1);
        let problem = format!(
            "several spellings of a key find one row of `{table}`. A change invalidates only the key that is spelled \
             as the column `{name}`, so the others keep old values"
        );
        let hint = format!("compare the column with the capture itself, as in {} = ${number}; {OR_AUTO}", Name(name));
        Some(self.group.diagnostic("invalidated_by", problem, hint))
    }

    /// The finding about a use that no entry covers. `all` has the other uses, too.
    fn uncovered(&self, all: &[Scan<'_>]) -> Diagnostic {
        let is_useful = |entry: &Invalidation| {
            all.iter().any(|scan| scan.table.is_within(&entry.table) && scan.is_selected_by(entry))
        };
        let useless = self.entries().find(|entry| !is_useful(entry));
        let table = self.entries().next().map_or_else(|| self.table.full_name(), |entry| entry.table.clone());
        let (is_whole, fitting) = (self.fitting(&table).columns.is_empty(), quoted(&self.fitting(&table)));
        let (problem, hint) = match (useless.and_then(|entry| self.mismatch(entry)), self.entries().next()) {
            (Some((capture, name)), _) => (
                format!(
                    "${} is not the value of the column `{name}` in the query, so a change of `{table}` invalidates another \
                     key, and old values stay",
                    capture + 1
                ),
                if is_whole {
                    format!("write {fitting} without columns, so that each change invalidates every key; {OR_AUTO}")
                } else {
                    format!("did you mean {fitting}?")
                },
            ),
            (None, Some(_)) => (
                format!("the query also reads other rows of `{table}`, so old values stay when these change"),
                format!("add {fitting} to the list, {OR_AUTO}"),
            ),
            (None, None) => (
                format!("the query reads `{table}`, which the list lacks, so old values stay when it changes"),
                format!("add {fitting} to the list, {OR_AUTO}"),
            ),
        };
        self.group.diagnostic("invalidated_by", problem, hint)
    }

    /// The narrowest entry that covers this use.
    fn fitting(&self, table: &TableName) -> Invalidation {
        let columns: Vec<Option<&String>> =
            (0..self.group.key.names().len()).map(|it| self.spelling(it).min()).collect();
        let named: Vec<String> = columns.iter().flatten().copied().cloned().collect();
        if BTreeSet::from_iter(&named).len() < named.len().max(1) {
            return Invalidation::of(table.clone(), Vec::new());
        }
        let open: Open = (0..columns.len()).filter(|index| columns[*index].is_none()).collect();
        Invalidation { open, ..Invalidation::of(table.clone(), named) }
    }

    /// The finding about columns that the query reads, but whose updates all entries skip.
    fn unnamed_columns(&self, entry: &Invalidation) -> Option<Diagnostic> {
        let all = || self.table.columns.iter().map(|column| column.name.clone()).collect();
        let read = self.usage.read.clone().unwrap_or_else(all);
        let counts = |entry: &Invalidation, name| {
            entry.relevant.is_empty() || entry.relevant.contains(name) || entry.columns.contains(name)
        };
        let is_named = |name| self.entries().any(|entry| self.is_selected_by(entry) && counts(entry, name));
        let unnamed: Vec<String> = read.iter().filter(|name| !is_named(name)).map(|name| format!("`{name}`")).collect();
        let relevant = relevant(self.usage).into_iter().filter(|name| !entry.columns.contains(name)).collect();
        (!unnamed.is_empty()).then(|| {
            let problem =
                format!("the query reads {}, which \"{entry}\" lacks, so old values stay", unnamed.join(", "));
            let hint = format!("write {}, {OR_AUTO}", quoted(&Invalidation { relevant, ..entry.clone() }));
            self.group.diagnostic("invalidated_by", problem, hint)
        })
    }
}
