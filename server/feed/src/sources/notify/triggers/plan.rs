//! Compares the objects that the feed needs with those that exist.

use std::collections::{BTreeMap, BTreeSet};

use forebay_origin::internals::Name;
use forebay_origin::{Diagnostic, TableName};

use super::{Present, Triggers, script};
use crate::catalog::tables::Table;
use crate::objects::restores::tag;
use crate::sources::notify::change_table::ChangeTable;

const COSTLY: &str = "send each row by NOTIFY, so the application's commits wait for each other";
const COARSER: &str = "were made for other rules, so a change can invalidate more keys than necessary";
const FIRST_RELEASE: &str = "are of release 0.1, which can make writes fail and commits wait for each other";

/// The statements that the feed needs.
pub(crate) struct TriggerPlan {
    /// Those for the change table.
    pub(crate) shared: Vec<String>,
    pub(crate) tables: Vec<Planned>,
}

pub(crate) struct Planned {
    pub(super) triggers: Triggers,
    pub(crate) missing: Vec<String>,
    /// The reason why the feed's role cannot run these statements.
    pub(crate) obstacle: Option<&'static str>,
    /// Triggers that report the table's changes meanwhile.
    pub(crate) fallback: Option<Fallback>,
}

pub(crate) struct Fallback {
    pub(super) function: TableName,
    pub(crate) drawback: &'static str,
    pub(super) is_notifying: bool,
}

impl TriggerPlan {
    /// With `avoids_dump`, a new change table gets a name that no dump has.
    pub(crate) fn new(
        feed: &str,
        tables: &BTreeMap<TableName, Table>,
        present: &Present,
        avoids_dump: bool,
    ) -> TriggerPlan {
        let (changes, mut shared) = match present.changes() {
            Some(changes) => (changes.clone(), Vec::new()),
            None => new_change_table(feed, tables, present, avoids_dump),
        };
        let grants = |role: &String| {
            changes.grants(role).into_iter().take(if changes.writers.contains(role) { 0 } else { usize::MAX })
        };
        shared.extend(grants(&present.user));
        let plan = |(name, table): (&TableName, &Table)| {
            let triggers = Triggers::appending(feed, name, table, &changes, present);
            let owners =
                present.functions.get(&triggers.function).into_iter().flat_map(|it| [&it.owner, &present.user]);
            let grants = Vec::from_iter(owners.flat_map(grants));
            let mut planned = Planned::new(triggers, table, changes.may_create, present);
            planned.fallback.take_if(|_| !grants.is_empty());
            planned.missing.extend(grants);
            if !planned.missing.is_empty() && planned.fallback.is_none() {
                planned.fallback = Fallback::of(&Triggers::notifying(feed, name, table, present), COSTLY, present);
            }
            planned
        };
        shared.retain(|_| !tables.is_empty());
        TriggerPlan { shared, tables: tables.iter().map(plan).collect() }
    }

    /// Advice on costly triggers that stay beside the present ones, because they belong to another role, or their
    /// tables were locked.
    pub(crate) fn superseded(&self, present: &Present) -> Option<Diagnostic> {
        let complete = self.tables.iter().filter(|it| it.missing.is_empty());
        let complete = BTreeSet::from_iter(complete.map(Planned::table));
        let notifying = present.functions.iter().filter(|(_, function)| !function.body.contains("may_append"));
        let left = notifying.filter(|(_, function)| function.triggers.iter().any(|it| complete.contains(&it.table)));
        let drops = Vec::from_iter(left.map(|(name, _)| format!("DROP FUNCTION {name}() CASCADE;")));
        let problem = format!("triggers that the feed no longer needs {COSTLY}");
        (!drops.is_empty())
            .then(|| Diagnostic::unplaced("feed", problem, format!("let their owner run: {}", drops.join(" "))))
    }
}

impl Planned {
    fn new(triggers: Triggers, table: &Table, may_create: bool, present: &Present) -> Planned {
        let missing = triggers.missing(present);
        let obstacle = if table.is_owned {
            (!may_create).then_some("may not create their function")
        } else {
            Some("does not own it")
        };
        let fallback = if missing.is_empty() { None } else { Fallback::of(&triggers, COARSER, present) };
        Planned { triggers, missing, obstacle, fallback }
    }

    pub(crate) fn table(&self) -> &TableName {
        &self.triggers.table
    }

    /// The SQL for an administrator. It also drops the triggers that it replaces.
    pub(crate) fn script(&self) -> String {
        let replaced = self.fallback.as_ref().map(|it| &it.function).filter(|it| **it != self.triggers.function);
        script(&self.missing)
            + &replaced.map(|it| format!("DROP FUNCTION IF EXISTS {it}() CASCADE;\n")).unwrap_or_default()
    }
}

impl Fallback {
    fn of(triggers: &Triggers, drawback: &'static str, present: &Present) -> Option<Fallback> {
        let is_notifying = triggers.are_notifying;
        if triggers.are_sufficient(present) {
            return Some(Fallback { function: triggers.function.clone(), drawback, is_notifying });
        }
        let function = is_notifying.then(|| triggers.of_first_release(present))??.clone();
        Some(Fallback { function, drawback: FIRST_RELEASE, is_notifying })
    }
}

/// A change table and the statements that create it. It gets its own schema, unless the role may only create
/// objects beside the followed tables.
fn new_change_table(
    feed: &str,
    tables: &BTreeMap<TableName, Table>,
    present: &Present,
    avoids_dump: bool,
) -> (ChangeTable, Vec<String>) {
    let is_taken = avoids_dump || !present.schemas.is_empty() || !present.change_tables.is_empty();
    let tag = if is_taken { format!("_{}", tag()) } else { String::new() };
    let name = format!("{feed}_changes{tag}");
    let beside = tables.iter().find(|(_, table)| table.is_owned && table.may_create && !present.may_create_schema);
    let (changes, schema) = match beside {
        Some((table, _)) => (ChangeTable::new(TableName { schema: table.schema.clone(), name }, true), Vec::new()),
        None => {
            let schema = format!("{feed}_triggers{tag}");
            let statements = vec![
                format!("CREATE SCHEMA {schema}"),
                format!("GRANT USAGE ON SCHEMA {schema} TO PUBLIC"),
                format!("GRANT CREATE ON SCHEMA {schema} TO {}", Name(&present.user)),
            ];
            (ChangeTable::new(TableName { schema: Some(schema), name }, present.may_create_schema), statements)
        }
    };
    // The rows have keys of all tables, so the owner of only some must not read them.
    let owners = BTreeSet::from_iter(tables.values().map(|table| &*table.owner));
    let dumpers = owners.iter().copied().filter(|_| owners.len() == 1).chain([&*present.database_owner]).collect();
    let statements = [schema, changes.creation(&dumpers)].concat();
    (changes, statements)
}
