//! Maps a changed row to the keys that it invalidates.
//!
//! If a row does not show the key for certain, all keys of the group are invalidated. Then valid
//! values must be loaded again, too, but no outdated value stays in the cache.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use forebay_origin::internals::{Accepted, Filter, Naming, Spelling};
use forebay_origin::{Feed, GroupConfig, Invalidation, TableName, is_reserved_name};
use smallvec::SmallVec;

use crate::gathered::{Gathered, MAX_INSERTED_KEYS, MAX_KEYS_OF_TRANSACTION, Route};

/// A table as a feed describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relation {
    pub schema: String,
    pub name: String,
    pub columns: Vec<Column>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub type_oid: u32,
    /// True if old rows include the column, because it is part of the replica identity.
    pub in_identity: bool,
}

/// A value of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowCell<'r> {
    Null,
    /// A large value that the update has not changed. Postgres does not send it again.
    Unchanged,
    /// The value as Postgres prints it.
    Text(&'r [u8]),
    /// An unknown value. The feed has left it out because of its size, or Postgres has sent it in
    /// binary form. Or a Kafka message lacks it, or has it in an unexpected form.
    Binary,
}

impl fmt::Display for Relation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.schema, self.name)
    }
}

/// A change of one row. The cells are in the order of the relation's columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowChange<'r> {
    Insert {
        new: Vec<RowCell<'r>>,
    },
    /// `old` is `None` only if the update has not changed the replica identity.
    Update {
        old: Option<OldRow<'r>>,
        new: Vec<RowCell<'r>>,
    },
    Delete {
        old: OldRow<'r>,
    },
}

/// A row before its change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldRow<'r> {
    /// True if all columns are present, and not only the replica identity.
    pub is_complete: bool,
    pub cells: Vec<RowCell<'r>>,
}

/// The types of columns, and the spelling of their values in keys. They are looked up in the
/// database, because only the `wal` feed reports types, and no feed reports the spelling.
#[derive(Debug, Clone, Default)]
pub struct TableFacts {
    by_column: HashMap<(String, String, String), ColumnFact>,
    /// Schema and name of the tables for which [`OldRow::is_complete`] can be trusted. The old rows
    /// of other tables may lack values, so it is unknown which columns an update has changed.
    with_complete_rows: HashSet<(String, String)>,
    /// For a partitioned table, its followed partitions whose changes can arrive under its name.
    partitions: HashMap<(String, String), Vec<TableName>>,
    /// The names for [`BoundRelation::witnesses`].
    witnesses: HashMap<(String, String), Vec<String>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnFact {
    pub type_oid: u32,
    pub spelling: Spelling,
}

/// The rules of all groups: which tables invalidate which keys.
#[derive(Debug, Clone, Default)]
pub struct Mapping {
    rules: Vec<Arc<Rule>>,
}

#[derive(Debug)]
struct Rule {
    named: Invalidation,
    route: Route,
    group: Arc<str>,
    naming: Arc<Naming>,
}

/// The rules for one relation.
#[derive(Debug)]
pub struct BoundRelation {
    table: Arc<str>,
    rules: Vec<BoundRule>,
    columns: usize,
    /// For a partitioned table with `FULL`, the columns outside all unique indexes. A partition can lose
    /// `FULL` between two checks, and the log still calls its old rows complete. A value in one of these
    /// columns proves that a row is.
    witnesses: Option<Vec<usize>>,
}

#[derive(Debug)]
struct BoundRule {
    group: Arc<str>,
    naming: Arc<Naming>,
    route: Route,
    /// The filters whose columns the feed reports.
    filters: Vec<(BoundColumn, Accepted)>,
    /// The columns whose values take the place of the captures in the key's pattern, such as `{id}`
    /// in `product:{id}`. `None`: any change invalidates all keys.
    captures: Option<Vec<BoundColumn>>,
    /// The indexes of the columns that `invalidated_by` names, as in `pages(id; title)`. An update
    /// that changes none of them is skipped. `None`: no update is skipped.
    relevant: Option<Vec<usize>>,
}

#[derive(Debug, Clone, Copy)]
struct BoundColumn {
    index: usize,
    in_identity: bool,
    spelling: Spelling,
}

/// Counts for the statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mapped {
    /// Rows without a key, because a column is NULL.
    pub null_keys: u64,
    /// How often all keys of a group were invalidated because a row lacked the values of its key.
    pub untold_keys: u64,
}

/// The row has another number of columns than its relation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the row has {found} columns, but its table has {expected}")]
pub struct WrongWidth {
    found: usize,
    expected: usize,
}

/// The value of one capture in a row.
enum CaptureValue<'r> {
    Known(Cow<'r, [u8]>),
    Null,
    /// The row does not have the value, or has it in an unexpected form.
    Unknown,
}

impl TableFacts {
    pub fn insert(&mut self, schema: &str, table: &str, column: &str, fact: ColumnFact) {
        self.by_column.insert((schema.to_owned(), table.to_owned(), column.to_owned()), fact);
    }

    /// Adds a table for which [`OldRow::is_complete`] can be trusted.
    pub fn insert_complete_rows(&mut self, schema: &str, table: &str) {
        self.with_complete_rows.insert((schema.to_owned(), table.to_owned()));
    }

    pub fn insert_witnesses(&mut self, schema: &str, table: &str, columns: Vec<String>) {
        self.witnesses.insert((schema.to_owned(), table.to_owned()), columns);
    }

    /// Notes that changes of `partition` can arrive under the name of `ancestor`.
    pub fn insert_partition(&mut self, ancestor: &TableName, partition: TableName) {
        let ancestor = (ancestor.schema.clone().unwrap_or_default(), ancestor.name.clone());
        self.partitions.entry(ancestor).or_default().push(partition);
    }

    /// Adds the facts of a later lookup.
    pub fn extend(&mut self, later: TableFacts) {
        self.by_column.extend(later.by_column);
        self.with_complete_rows.extend(later.with_complete_rows);
        self.witnesses.extend(later.witnesses);
        for (ancestor, mut partitions) in later.partitions {
            let known = self.partitions.entry(ancestor).or_default();
            partitions.retain(|partition| !known.contains(partition));
            known.extend(partitions);
        }
    }

    fn partitions_of(&self, relation: &Relation) -> &[TableName] {
        self.partitions.get(&(relation.schema.clone(), relation.name.clone())).map_or(&[], Vec::as_slice)
    }

    fn has_complete_rows(&self, relation: &Relation) -> bool {
        self.with_complete_rows.contains(&(relation.schema.clone(), relation.name.clone()))
    }

    /// The type of a column. Returns 0, which is no type, for an unknown column.
    pub fn type_of(&self, schema: &str, table: &str, column: &str) -> u32 {
        let path = (schema.to_owned(), table.to_owned(), column.to_owned());
        self.by_column.get(&path).map_or(0, |fact| fact.type_oid)
    }

    /// The spelling of a column's values in keys.
    pub fn spelling_of(&self, schema: &str, table: &str, column: &str) -> Spelling {
        let path = (schema.to_owned(), table.to_owned(), column.to_owned());
        self.by_column.get(&path).map_or(Spelling::Ambiguous, |fact| fact.spelling)
    }

    /// The spelling is unknown if the type in the feed's message differs from the type that was
    /// looked up.
    fn spelling(&self, relation: &Relation, column: &Column) -> Spelling {
        let path = (relation.schema.clone(), relation.name.clone(), column.name.clone());
        match self.by_column.get(&path) {
            Some(fact) if fact.type_oid == column.type_oid => fact.spelling,
            _ => Spelling::Unreported,
        }
    }
}

impl Mapping {
    /// Collects the rules of the groups that use `feed`.
    pub fn of<'g>(groups: impl IntoIterator<Item = &'g GroupConfig>, feed: Feed) -> Self {
        let mut rules = Vec::new();
        for group in groups.into_iter().filter(|group| group.change_feed() == Some(feed)) {
            let name: Arc<str> = group.name.as_str().into();
            for mut named in group.invalidated_by.iter().filter(|named| !named.is_void()).cloned() {
                // Producers write NULL or a placeholder for values that they lack.
                named.refinement.filters.retain(|_| feed != Feed::Kafka);
                let naming = Arc::new(Naming::of(group, &named));
                let route = match &named.lookup {
                    Some(lookup) => Route::Row(Arc::clone(lookup)),
                    None if naming.is_of_parts() => Route::Part,
                    None => Route::Key,
                };
                rules.push(Arc::new(Rule { named, route, group: Arc::clone(&name), naming }));
            }
        }
        Mapping { rules }
    }

    /// Adds the rules of further groups.
    pub fn extend(&mut self, further: Mapping) {
        self.rules.extend(further.rules);
    }

    /// Keeps the rules of the groups for which `is_kept` is true.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.rules.retain(|rule| is_kept(&rule.group));
    }

    /// The groups of the rules. A group that names several tables occurs several times.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.rules.iter().map(|rule| &rule.group)
    }

    /// The rules that name `relation` or one of its partitions. A name without a schema matches
    /// every schema.
    fn rules_of<'m>(&'m self, relation: &'m Relation, facts: &'m TableFacts) -> impl Iterator<Item = &'m Arc<Rule>> {
        let partitions = facts.partitions_of(relation);
        self.rules.iter().filter(|rule| {
            let schema = rule.named.table.schema.as_ref();
            let is_named =
                rule.named.table.name == relation.name && schema.is_none_or(|schema| *schema == relation.schema);
            is_named || partitions.iter().any(|partition| rule.named.table.may_be(partition))
        })
    }

    /// Prepares the rules for `relation`.
    pub fn bind(&self, relation: &Relation, facts: &TableFacts) -> BoundRelation {
        let rules = self.rules_of(relation, facts).map(|rule| rule.bind(relation, facts));
        let (columns, witnesses) =
            (relation.columns.len(), facts.witnesses.get(&(relation.schema.clone(), relation.name.clone())));
        let witnesses =
            witnesses.map(|names| (0..columns).filter(|at| names.contains(&relation.columns[*at].name)).collect());
        BoundRelation { table: relation.to_string().into(), rules: rules.collect(), columns, witnesses }
    }
}

impl Rule {
    fn bind(&self, relation: &Relation, facts: &TableFacts) -> BoundRule {
        let Invalidation { columns, relevant, refinement, lookup, .. } = &self.named;
        let bound = |name: &String| {
            let index = relation.columns.iter().position(|column| column.name == *name)?;
            let column = &relation.columns[index];
            Some(BoundColumn { index, in_identity: column.in_identity, spelling: facts.spelling(relation, column) })
        };
        let as_printed = |column| BoundColumn { spelling: Spelling::Printed, ..column };
        let capture = |name| {
            let column = bound(name).filter(|column| column.spelling.fits(&self.named))?;
            Some(if lookup.is_some() { as_printed(column) } else { column })
        };
        // A trigger of an earlier release sends NULL for a virtual column, even if its value has changed.
        let reported = |name: &String| bound(name).filter(|column| column.spelling != Spelling::Unreported);
        let filter = |Filter { column, accepted }: &Filter| {
            let column = reported(column)?;
            Some((if column.spelling.is_exact() { column } else { as_printed(column) }, accepted.clone()))
        };
        let compared = columns.iter().map(reported).chain(relevant.iter().map(bound)).map(|it| Some(it?.index));
        BoundRule {
            group: Arc::clone(&self.group),
            naming: Arc::clone(&self.naming),
            route: self.route.clone(),
            filters: refinement.filters.iter().filter_map(filter).collect(),
            captures: if self.named.is_of_whole_group() { None } else { columns.iter().map(capture).collect() },
            relevant: if facts.has_complete_rows(relation) && !relevant.is_empty() { compared.collect() } else { None },
        }
    }
}

impl BoundRelation {
    /// True if the table is in no group's `invalidated_by`.
    pub fn is_unmapped(&self) -> bool {
        self.rules.is_empty()
    }

    /// False if only learned queries read the table.
    pub fn has_declared_group(&self) -> bool {
        self.rules.iter().any(|rule| !is_reserved_name(&rule.group))
    }

    /// The groups that name the table.
    #[cfg(test)]
    fn groups(&self) -> Vec<&str> {
        self.rules.iter().map(|rule| &*rule.group).collect()
    }

    /// Adds all keys of the groups that name the table.
    pub fn truncate(&self, into: &mut Gathered) {
        for rule in &self.rules {
            into.add_table(&self.table);
            into.add_all(&rule.group);
        }
    }

    /// Adds the keys that a changed row invalidates: the keys of the old row and of the new row.
    pub fn change(&self, row: &RowChange<'_>, into: &mut Gathered) -> Result<Mapped, WrongWidth> {
        let (old, new) = match row {
            RowChange::Insert { new } => (None, Some(new)),
            RowChange::Update { old, new } => (old.as_ref(), Some(new)),
            RowChange::Delete { old } => (Some(old), None),
        };
        for cells in new.into_iter().chain(old.map(|old| &old.cells)) {
            if cells.len() != self.columns {
                return Err(WrongWidth { found: cells.len(), expected: self.columns });
            }
        }
        let (mut mapped, is_insert) = (Mapped::default(), matches!(row, RowChange::Insert { .. }));
        let doubted = if is_insert { None } else { self.doubted(old) };
        let old = doubted.as_ref().or(old);
        for rule in self.rules.iter().filter(|rule| doubted.is_some() || rule.counts(row)) {
            let after = new.map(|new| move |column| new_value(column, new, old));
            if let Some(after) = after.filter(|after| rule.accepts(after)) {
                into.add_table(&self.table);
                rule.gather(after, is_insert, into, &mut mapped);
            }
            let before = |column| old_value(column, old, new.map(Vec::as_slice));
            if !is_insert && rule.accepts(before) {
                into.add_table(&self.table);
                rule.gather(before, false, into, &mut mapped);
            }
        }
        Ok(mapped)
    }

    /// An old row whose NULLs may stand for missing values, with unknown values in their place.
    fn doubted<'r>(&self, old: Option<&OldRow<'r>>) -> Option<OldRow<'r>> {
        let cell = |index: usize| old.map(|old| old.cells[index]).filter(|cell| *cell != RowCell::Null);
        let cells = || (0..self.columns).map(|index| cell(index).unwrap_or(RowCell::Binary)).collect();
        let is_doubtful = self.witnesses.as_ref()?.iter().all(|index| cell(*index).is_none());
        is_doubtful.then(|| OldRow { is_complete: true, cells: cells() })
    }
}

impl BoundRule {
    /// False for an update that is skipped, because it certainly changes no `relevant` column.
    fn counts(&self, row: &RowChange<'_>) -> bool {
        let (Some(relevant), RowChange::Update { old: Some(old), new }) = (&self.relevant, row) else { return true };
        !old.is_complete || relevant.iter().any(|index| may_differ(old.cells[*index], new[*index]))
    }

    /// False if a row certainly fails a filter.
    fn accepts<'r>(&self, value_of: impl Fn(BoundColumn) -> CaptureValue<'r>) -> bool {
        self.filters.iter().all(|(column, accepted)| match value_of(*column) {
            CaptureValue::Known(value) => accepted.has(Some(&value)),
            CaptureValue::Null => accepted.has(None),
            CaptureValue::Unknown => true,
        })
    }

    fn gather<'r>(
        &self,
        value_of: impl Fn(BoundColumn) -> CaptureValue<'r>,
        is_insert: bool,
        into: &mut Gathered,
        mapped: &mut Mapped,
    ) {
        let Some(columns) = &self.captures else { return into.add_all(&self.group) };
        let captures: SmallVec<_, 2> = columns.iter().copied().map(value_of).collect();
        if captures.iter().any(|capture| matches!(capture, CaptureValue::Null)) {
            mapped.null_keys += 1;
            return;
        }
        let values = captures.iter().map(|capture| match capture {
            CaptureValue::Known(value) => Some(&**value),
            CaptureValue::Null | CaptureValue::Unknown => None,
        });
        let Some(values) = values.collect::<Option<SmallVec<_, 2>>>() else {
            mapped.untold_keys += 1;
            return into.add_all(&self.group);
        };
        let needs_query = matches!(self.route, Route::Row(_));
        let names = if needs_query { Some(vec![values.join(&0)]) } else { self.naming.names(values) };
        let Some(names) = names else { return into.add_all(&self.group) };
        let limit = if is_insert && !needs_query { MAX_INSERTED_KEYS } else { MAX_KEYS_OF_TRANSACTION };
        for name in names {
            into.add(&self.group, &self.route, name, limit);
        }
    }
}

/// False only if both cells certainly hold the same value.
fn may_differ(old: RowCell<'_>, new: RowCell<'_>) -> bool {
    match (old, new) {
        (_, RowCell::Unchanged) => false,
        (RowCell::Unchanged | RowCell::Binary, _) | (_, RowCell::Binary) => true,
        (old, new) => old != new,
    }
}

/// The value of a column in the new row.
fn new_value<'r>(column: BoundColumn, new: &[RowCell<'r>], old: Option<&OldRow<'r>>) -> CaptureValue<'r> {
    match (new[column.index], old) {
        (RowCell::Unchanged, Some(old)) => column.capture_value(old.cell(column)),
        (cell, _) => column.capture_value(cell),
    }
}

/// The value of a column in the old row. Without an old row, the replica identity is unchanged.
fn old_value<'r>(column: BoundColumn, old: Option<&OldRow<'r>>, new: Option<&[RowCell<'r>]>) -> CaptureValue<'r> {
    match (old, new) {
        (Some(old), _) => column.capture_value(old.cell(column)),
        (None, Some(new)) if column.in_identity => column.capture_value(new[column.index]),
        _ => CaptureValue::Unknown,
    }
}

impl<'r> OldRow<'r> {
    /// The cell of a column. An incomplete old row has only the replica identity. Its other cells
    /// are NULL, so they do not show the value.
    fn cell(&self, column: BoundColumn) -> RowCell<'r> {
        if self.is_complete || column.in_identity { self.cells[column.index] } else { RowCell::Unchanged }
    }
}

impl BoundColumn {
    fn capture_value<'r>(self, cell: RowCell<'r>) -> CaptureValue<'r> {
        match cell {
            RowCell::Null => CaptureValue::Null,
            RowCell::Unchanged | RowCell::Binary => CaptureValue::Unknown,
            RowCell::Text(text) => self.spelling.written(text).map_or(CaptureValue::Unknown, CaptureValue::Known),
        }
    }
}

#[cfg(test)]
mod tests;
