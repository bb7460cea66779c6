//! The tables and columns that Forebay must not serve: those that `--tables` and
//! `--queries-exclude` leave out, and columns that look like secrets. The groups of tables and the
//! learned queries ask the same [`Exclusions`].
//!
//! **Invariant.** *A table or a column that a rule has left out stays left out while the node has
//! that rule.* Each match leaves a [`Trace`], which outlasts a new name. A rule that has never had
//! a match may be misspelt, or its table may have been renamed. Nothing is served meanwhile
//! ([`Exclusions::unmatched`]).
//!
//! | module | content |
//! |---|---|
//! | `pattern` | names such as `auth.*` and `users.password`; pure |
//! | `secrets` | recognizes the columns with secrets; pure |
//! | `table` | a table as the catalog describes it |

pub(crate) mod pattern;
pub(crate) mod secrets;
pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use pattern::NamePattern;
use table::{CatalogColumn, CatalogTable, Family};

/// The rule of the recognized secrets. No pattern has this text.
const SECRET: &str = "";

/// The column number that stands for a whole table.
const WHOLE_TABLE: i16 = 0;

#[derive(Debug, Default)]
pub struct Exclusions {
    excluded: Vec<NamePattern>,
    /// The columns that are served although they look like secrets.
    exposed: Vec<NamePattern>,
    traces: Mutex<Traces>,
}

/// The traces of each rule that has had a match, by the rule's text. They are empty if the match
/// was dropped.
pub type Traces = BTreeMap<String, BTreeSet<Trace>>;

/// A table or a column that a rule has left out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Trace {
    /// A [`CatalogTable::id`], and the number of a column or 0.
    Id(u64, i16),
    /// Schema, table and column after a renaming. Unlike an id, they outlast a dump.
    Name(String, String, Option<String>),
}

/// The parts of one table that are left out.
#[derive(Debug, Default)]
pub struct LeftOut {
    pub table: Option<ExclusionCause>,
    pub columns: BTreeMap<String, ExclusionCause>,
    /// True if a rule names a column that the table has, or may get.
    pub may_lack_columns: bool,
}

/// The reason why a table or a column is left out. Earlier variants take precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExclusionCause {
    /// This rule has its name.
    Named(String),
    /// This rule has its former name, or names a table with which it shares rows.
    Related(String),
    /// It looks like a secret, or did so under a former name.
    Secret,
}

impl Exclusions {
    pub fn new(excluded: Vec<NamePattern>, exposed: Vec<NamePattern>) -> Exclusions {
        Exclusions { excluded, exposed, traces: Mutex::default() }
    }

    /// True if the user has left anything out.
    pub fn has_patterns(&self) -> bool {
        !self.excluded.is_empty()
    }

    /// A text that differs between any two sets of rules.
    pub fn signature(&self) -> String {
        format!("{:?}", (&self.excluded, &self.exposed))
    }

    /// The rules that must have a match before anything is served, and have had none.
    pub fn unmatched(&self) -> Vec<&NamePattern> {
        let traces = self.traces.lock();
        self.excluded.iter().filter(|it| !it.is_optional && !traces.contains_key(&it.to_string())).collect()
    }

    /// The parts that are left out of a family's table.
    pub fn judge(&self, family: &Family<'_>) -> LeftOut {
        let (mut traces, mut found) = (self.traces.lock(), Traces::new());
        let left_out = self.judge_by(family, &traces, &mut found);
        add(&mut traces, found);
        left_out
    }

    /// The same for all tables and views of the database. Forgets the traces of dropped ones.
    pub fn judge_all(&self, families: &[Family<'_>]) -> Vec<LeftOut> {
        let mut traces = self.traces.lock();
        // Without ids, a renamed table cannot be told from a dropped one.
        let has_ids = families.iter().all(|family| family.table.id.is_some());
        let known = traces.keys().filter(|rule| has_ids && *rule != SECRET);
        let mut found: Traces = known.map(|rule| (rule.clone(), BTreeSet::new())).collect();
        let left_out = families.iter().map(|family| self.judge_by(family, &traces, &mut found)).collect();
        *traces = found;
        left_out
    }

    /// The traces, for the disk and for other nodes.
    pub fn traces(&self) -> Traces {
        self.traces.lock().clone()
    }

    /// Adds the traces of an earlier run or of another node. Returns true if any of them is new.
    pub fn remember(&self, mut others: Traces) -> bool {
        others.retain(|rule, _| rule == SECRET || self.excluded.iter().any(|pattern| pattern.to_string() == *rule));
        let mut traces = self.traces.lock();
        let is_new = others.iter().any(|(rule, others)| traces.get(rule).is_none_or(|own| !others.is_subset(own)));
        add(&mut traces, others);
        is_new
    }

    /// Judges by the `known` traces, and adds the table's present ones to `found`.
    fn judge_by(&self, family: &Family<'_>, known: &Traces, found: &mut Traces) -> LeftOut {
        let rules = self.excluded.iter().map(|pattern| (pattern.to_string(), Some(pattern)));
        let mut left_out = LeftOut::default();
        for (text, pattern) in rules.chain([(SECRET.to_owned(), None)]) {
            let rule = Rule { traces: known.get(&text), text, pattern };
            left_out.table = left_out.table.into_iter().chain(rule.apply(family, None, found)).min();
            for column in &family.table.columns {
                let is_exposed = || self.exposed.iter().any(|named| named.has_column(family.table, &column.name));
                let cause = rule.apply(family, Some(column), found).filter(|_| pattern.is_some() || !is_exposed());
                let cause = left_out.columns.remove(&column.name).into_iter().chain(cause).min();
                left_out.columns.extend(cause.map(|cause| (column.name.clone(), cause)));
            }
            left_out.may_lack_columns |= pattern.is_some_and(|it| family.all().any(|table| it.may_have_column(table)));
        }
        left_out
    }
}

/// One of the user's patterns, or without a pattern the rule of the secrets.
struct Rule<'r> {
    text: String,
    pattern: Option<&'r NamePattern>,
    traces: Option<&'r BTreeSet<Trace>>,
}

impl Rule<'_> {
    /// The cause if the rule leaves out the family's table, or this column of it. A match through a
    /// descendant leaves no trace, because it ends when that table is detached.
    fn apply(&self, family: &Family<'_>, column: Option<&CatalogColumn>, found: &mut Traces) -> Option<ExclusionCause> {
        let covers = |relative: &&CatalogTable| {
            let own = column.map(|column| relative.columns.iter().find(|own| own.name == column.name).ok_or(()));
            own.transpose().is_ok_and(|own| self.names(relative, own) || self.has_traced(relative, own))
        };
        let table = family.table;
        let (is_named, is_inherited) = (self.names(table, column), family.ancestors.iter().any(covers));
        if is_named || is_inherited || self.has_traced(table, column) {
            let by_name = (!is_named && !is_inherited).then(|| Trace::by_name(table, column));
            found.entry(self.text.clone()).or_default().extend(Trace::by_id(table, column).into_iter().chain(by_name));
        } else if !family.descendants.iter().any(covers) {
            return None;
        }
        Some(match self.pattern {
            None => ExclusionCause::Secret,
            Some(_) if is_named => ExclusionCause::Named(self.text.clone()),
            Some(_) => ExclusionCause::Related(self.text.clone()),
        })
    }

    fn names(&self, table: &CatalogTable, column: Option<&CatalogColumn>) -> bool {
        match (self.pattern, column) {
            (Some(pattern), Some(column)) => pattern.has_column(table, &column.name),
            (Some(pattern), None) => pattern.has_table(table),
            (None, column) => column.is_some_and(CatalogColumn::looks_secret),
        }
    }

    fn has_traced(&self, table: &CatalogTable, column: Option<&CatalogColumn>) -> bool {
        self.traces.is_some_and(|traces| {
            Trace::by_id(table, column).is_some_and(|id| traces.contains(&id))
                || traces.contains(&Trace::by_name(table, column))
        })
    }
}

impl Trace {
    fn by_id(table: &CatalogTable, column: Option<&CatalogColumn>) -> Option<Trace> {
        Some(Trace::Id(table.id?, column.map_or(WHOLE_TABLE, |column| column.number)))
    }

    fn by_name(table: &CatalogTable, column: Option<&CatalogColumn>) -> Trace {
        Trace::Name(table.schema.clone(), table.name.clone(), column.map(|column| column.name.clone()))
    }
}

fn add(traces: &mut Traces, others: Traces) {
    for (rule, others) in others {
        traces.entry(rule).or_default().extend(others);
    }
}
