//! Looks up the tables that groups name, and binds the groups' rules to them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use forebay_origin::internals::{Form, Query, SessionError, Spelling};
use forebay_origin::{Cause, Derived, Feed, GroupConfig, Invalidation, Keying, TableName};
use forebay_rows::mapping::{BoundRelation, Column, ColumnFact, Mapping, Relation};

use super::changes::ChangeTable;
use super::database::SqliteDatabase;
use super::schema::{Comparison, QueryInputs, SqliteColumn, SqliteTable};
use super::triggers::FollowedTable;
use crate::catalog::tables::{CatalogSnapshot, no_column};

/// SQLite's name for the opened file.
const SCHEMA: &str = "main";

/// The tables of all groups that use the feed.
#[derive(Default)]
pub(super) struct SqliteCatalog {
    pub(super) catalog: CatalogSnapshot,
    /// By their names in lower case, because SQLite ignores the case of names.
    tables: BTreeMap<String, FollowedTable>,
}

/// Why the feed cannot cover a group.
enum Obstacle {
    /// A rule names a table or a column that does not exist. It has the problem and a hint.
    MissingName(String, String),
    Failed(SessionError),
}

impl From<SessionError> for Obstacle {
    fn from(error: SessionError) -> Obstacle {
        Obstacle::Failed(error)
    }
}

impl SqliteCatalog {
    pub(super) async fn make(database: &mut SqliteDatabase, groups: &[GroupConfig]) -> Result<Self, SessionError> {
        database.reload_schema().await?;
        let (mut note_catalog, mut covered) = (SqliteCatalog::default(), Vec::new());
        for group in groups {
            if group.change_feed() != Some(Feed::Notify) {
                continue;
            }
            let (problem, hint, cause) = match note_catalog.cover(database, group).await {
                Ok(invalidated_by) => {
                    covered.push(GroupConfig { invalidated_by, ..group.clone() });
                    continue;
                }
                Err(Obstacle::MissingName(problem, hint)) => (problem, hint, Some(Cause::MissingName)),
                Err(Obstacle::Failed(SessionError::Unfit { problem, hint })) => (problem, hint, None),
                Err(Obstacle::Failed(SessionError::Statement { code, message, hint })) => {
                    (message, hint, Some(Cause::Refused(code)))
                }
                Err(Obstacle::Failed(error)) => return Err(error),
            };
            note_catalog.catalog.diagnostics.push(group.diagnostic("invalidated_by", problem, hint).caused_by(cause));
        }
        note_catalog.catalog.mapping = Mapping::of(&covered, Feed::Notify);
        Ok(note_catalog)
    }

    /// The SQL of all triggers that the feed needs, by their names.
    pub(super) fn triggers(&self, feed: &str) -> BTreeMap<String, String> {
        self.tables.values().flat_map(|table| table.triggers(feed)).chain([ChangeTable::of(feed).pruning()]).collect()
    }

    /// The rules of each table, by its [source](FollowedTable::source).
    pub(super) fn relations(&self) -> HashMap<i64, BoundRelation> {
        let relations = self.tables.values().map(|followed| {
            let columns =
                followed.columns.iter().map(|name| Column { name: name.clone(), type_oid: 0, in_identity: true });
            let relation =
                Relation { schema: SCHEMA.to_owned(), name: followed.table.name.clone(), columns: columns.collect() };
            (followed.source(), self.catalog.mapping.bind(&relation, &self.catalog.facts))
        });
        relations.collect()
    }

    /// Adds a group. Returns its rules, with the names as the schema spells them.
    async fn cover(
        &mut self,
        database: &mut SqliteDatabase,
        group: &GroupConfig,
    ) -> Result<Vec<Invalidation>, Obstacle> {
        let mut derived = Derived::default();
        let mut rules = if group.is_auto {
            derive(database, group).await?
        } else {
            complete(database, group, &mut derived.keying).await?
        };
        for rule in &mut rules {
            let followed = follow(&mut self.tables, database, &rule.table).await?;
            *rule = respell(rule, &followed.table)?;
            followed.columns.extend(rule.columns.iter().cloned());
            add_facts(&mut self.catalog, &mut derived.keying, rule, &followed.table);
            let advice = imprecision(rule, &followed.table)
                .map(|problem| group.diagnostic("invalidated_by", problem, "").of_table(&rule.table));
            self.catalog.advice.extend(advice);
            if group.is_auto {
                derived.sentences.push(format!("any change of {} invalidates every key", rule.table));
            }
        }
        if derived != Derived::default() {
            self.catalog.derived.insert(group.name.clone(), Arc::new(derived));
        }
        let description = rules.iter().map(|rule| format!("{rule} {}", group.key)).collect();
        self.catalog.covered.insert(group.name.clone(), description);
        Ok(rules)
    }
}

/// The rules for `"auto"`. SQLite shows the tables of a query, but not its conditions.
async fn derive(database: &mut SqliteDatabase, group: &GroupConfig) -> Result<Vec<Invalidation>, SessionError> {
    let inputs = inputs_of(database, group).await?;
    if let Some(spot) = inputs.blind_spot.filter(|_| group.ttl.is_none()) {
        let problem = format!("the result may change without a change of its tables, because of {spot}");
        return Err(SessionError::unfit(problem, "give the group a `ttl`, or name the tables in a list"));
    }
    Ok(inputs.tables.into_iter().map(any_change_of).collect())
}

/// The group's list, and a rule for each table of its query that the list lacks. The check of the
/// list explains a missing table better than the query's error does.
async fn complete(
    database: &mut SqliteDatabase,
    group: &GroupConfig,
    keying: &mut Keying,
) -> Result<Vec<Invalidation>, SessionError> {
    let inputs = match inputs_of(database, group).await {
        Err(SessionError::Statement { .. } | SessionError::Unfit { .. }) => QueryInputs::default(),
        inputs => inputs?,
    };
    keying.reads_clock = inputs.reads_clock;
    let is_lacking = |name: &String| !group.invalidated_by.iter().any(|it| it.table.name.eq_ignore_ascii_case(name));
    let lacking = inputs.tables.into_iter().filter(is_lacking).map(any_change_of);
    Ok(group.invalidated_by.iter().cloned().chain(lacking).collect())
}

async fn inputs_of(database: &mut SqliteDatabase, group: &GroupConfig) -> Result<QueryInputs, SessionError> {
    let query = Query::parse(&group.load).map_err(|error| SessionError::unfit(error.to_string(), ""))?;
    QueryInputs::of(database, &query.replace(|_| "?1".to_owned())).await
}

fn any_change_of(name: String) -> Invalidation {
    Invalidation::of(TableName { schema: None, name }, Vec::new())
}

async fn follow<'t>(
    tables: &'t mut BTreeMap<String, FollowedTable>,
    database: &mut SqliteDatabase,
    named: &TableName,
) -> Result<&'t mut FollowedTable, Obstacle> {
    let hint = "is it spelled as in the file? For a view or a virtual table, name the tables that it reads";
    let missing = || Obstacle::MissingName(format!("there is no table `{named}`"), hint.to_owned());
    if named.schema.as_ref().is_some_and(|schema| !schema.eq_ignore_ascii_case(SCHEMA)) {
        return Err(missing());
    }
    match tables.entry(named.name.to_ascii_lowercase()) {
        Entry::Occupied(known) => Ok(known.into_mut()),
        Entry::Vacant(place) => {
            let table = SqliteTable::look_up(database, &named.name).await?.ok_or_else(missing)?;
            Ok(place.insert(FollowedTable { table, columns: BTreeSet::new() }))
        }
    }
}

fn respell(rule: &Invalidation, table: &SqliteTable) -> Result<Invalidation, Obstacle> {
    let spell = |name: &String| {
        table.column(name).map(|column| column.name.clone()).ok_or_else(|| {
            let known: Vec<&str> = table.columns.iter().map(|column| column.name.as_str()).collect();
            let (problem, hint) = no_column(&rule.table, name, &known);
            Obstacle::MissingName(problem, hint)
        })
    };
    Ok(Invalidation {
        table: TableName { schema: None, name: table.name.clone() },
        columns: rule.columns.iter().map(spell).collect::<Result<_, _>>()?,
        relevant: rule.relevant.iter().map(spell).collect::<Result<_, _>>()?,
        ..rule.clone()
    })
}

/// Notes how changes name the keys of a rule.
fn add_facts(catalog: &mut CatalogSnapshot, keying: &mut Keying, rule: &Invalidation, table: &SqliteTable) {
    keying.parts.extend(Some(rule.open).filter(|open| !open.is_empty()));
    for (index, column) in captured(rule, table) {
        let spelling = if column.comparison == Comparison::Loose { Spelling::Ambiguous } else { Spelling::Printed };
        catalog.facts.insert(SCHEMA, &table.name, &column.name, ColumnFact { type_oid: 0, spelling });
        keying.forms.extend((column.comparison == Comparison::Numeric).then_some((index, Form::IntegerOrText)));
    }
}

/// The reason why a rule invalidates all keys, although it names columns.
fn imprecision(rule: &Invalidation, table: &SqliteTable) -> Option<String> {
    let loose = captured(rule, table).find(|(_, column)| column.comparison == Comparison::Loose);
    let loose = loose.map(|(_, column)| format!("a value of `{}` can be written in more than one way", column.name));
    let cause = loose.or_else(|| table.blind_spot.clone()).filter(|_| !rule.columns.is_empty())?;
    Some(format!("{cause}, so a change of `{}` invalidates every key of the group", rule.table))
}

fn captured<'t>(rule: &'t Invalidation, table: &'t SqliteTable) -> impl Iterator<Item = (usize, &'t SqliteColumn)> {
    rule.captures().filter_map(|(index, name)| Some((index, table.column(name)?)))
}
