//! Creates missing triggers, and drops triggers that no group needs.

use std::collections::{BTreeMap, BTreeSet};

use forebay_origin::internals::SessionError;
use forebay_origin::{Diagnostic, Feed, TableName};
use sqlx::postgres::PgConnection;

use super::plan::Planned;
use super::{Present, TriggerPlan, removal, script};
use crate::catalog::tables::Table;
use crate::objects::ddl;
use crate::objects::restores::Restores;
use crate::objects::usage::Usage;
use crate::runtime::context::FeedContext;
use crate::runtime::lasting::{is_passing, lasting_diagnostic};
use crate::sources::notify::change_table::ChangeTable;
use crate::sources::wal::publication::by_admin;

/// SQLSTATE "insufficient privilege".
const NOT_ALLOWED: &str = "42501";

/// The result of creating missing triggers.
#[derive(Debug, Default)]
pub(in crate::sources::notify) struct Completed {
    /// The tables whose function or triggers were created or replaced.
    pub(in crate::sources::notify) made: BTreeSet<TableName>,
    /// The tables whose changes no triggers report.
    pub(in crate::sources::notify) lacking: BTreeSet<TableName>,
    pub(in crate::sources::notify) diagnostics: Vec<Diagnostic>,
    /// True if the next attempt may do more, for example because a table was locked.
    pub(in crate::sources::notify) is_unfinished: bool,
    /// True if objects remain that no group needs.
    pub(in crate::sources::notify) has_leftovers: bool,
    pub(in crate::sources::notify) stamps: BTreeMap<TableName, i64>,
    pub(in crate::sources::notify) sources: Sources,
}

/// The ways in which the triggers report changes.
#[derive(Debug, Default)]
pub(in crate::sources::notify) struct Sources {
    pub(in crate::sources::notify) changes: Option<ChangeTable>,
    pub(in crate::sources::notify) has_notifying: bool,
}

struct Installer<'a> {
    connection: &'a mut PgConnection,
    context: &'a mut FeedContext,
    tables: &'a BTreeMap<TableName, Table>,
    present: Present,
    plan: TriggerPlan,
    /// The tables whose statements have failed for another reason than a missing privilege.
    failed: BTreeSet<TableName>,
    completed: Completed,
}

/// Creates missing triggers. Drops triggers that no group needs, unless another node uses a feed of
/// this name.
pub(in crate::sources::notify) async fn complete(
    connection: &mut PgConnection,
    context: &mut FeedContext,
    tables: &BTreeMap<TableName, Table>,
) -> Result<Completed, SessionError> {
    let present = Present::look_up(connection, &context.config.name, tables).await?;
    context.restores.compare(present.objects(tables));
    let (plan, (failed, completed)) = (plan(context, tables, &present), Default::default());
    let mut installer = Installer { connection, context, tables, present, plan, failed, completed };
    let has_work = installer.incomplete().next().is_some() || !installer.unwanted().is_empty();
    let is_held = has_work && !installer.context.restores.may_alter(installer.connection).await?;
    if has_work && !is_held {
        // A partition cannot have a trigger with the name of one of its parent's triggers.
        installer.drop_unwanted().await?;
        installer.create().await?;
        installer.drop_unwanted().await?;
    }
    if !is_held {
        installer.correct_rights().await?;
    }
    Ok(installer.result(is_held))
}

fn plan(context: &FeedContext, tables: &BTreeMap<TableName, Table>, present: &Present) -> TriggerPlan {
    TriggerPlan::new(&context.config.name, tables, present, context.restores.has_seen_drop())
}

impl Installer<'_> {
    fn incomplete(&self) -> impl Iterator<Item = &Planned> {
        self.plan.tables.iter().filter(|planned| !planned.missing.is_empty())
    }

    fn unwanted(&self) -> Vec<Vec<String>> {
        let spared = self.incomplete().filter_map(|planned| Some(&planned.fallback.as_ref()?.function)).collect();
        let wanted = self.plan.tables.iter().map(|planned| &planned.triggers);
        let kept = self.present.changes().filter(|_| !self.tables.is_empty()).map(|table| table.oid);
        [self.present.unwanted(wanted, &spared, self.context.restores.has_seen_drop()), self.present.unused(kept)]
            .concat()
    }

    async fn look_again(&mut self) -> Result<(), SessionError> {
        self.present = Present::look_up(self.connection, &self.context.config.name, self.tables).await?;
        self.context.restores.remember(self.present.objects(self.tables));
        self.plan = plan(self.context, self.tables, &self.present);
        Ok(())
    }

    async fn drop_unwanted(&mut self) -> Result<(), SessionError> {
        let (unwanted, usage) = (self.unwanted(), Usage::of(&self.context.config.name, Feed::Notify));
        if unwanted.is_empty() || self.completed.has_leftovers {
            return Ok(());
        }
        self.completed.has_leftovers =
            !usage.is_unused_by_others(self.connection).await? || !removal::run_all(self.connection, unwanted).await?;
        self.look_again().await
    }

    async fn correct_rights(&mut self) -> Result<(), SessionError> {
        if self.context.hand_over(self.connection, Feed::Notify, self.tables).await? {
            self.look_again().await?;
        }
        let corrections = self.present.wrong_privileges(self.tables);
        if corrections.is_empty() {
            return Ok(());
        }
        let may_alter = self.context.restores.may_alter(self.connection).await?;
        let mut steps = ddl::Steps::new("limits who may execute its functions", corrections.len());
        for statements in corrections.iter().filter(|_| may_alter) {
            if let Err(error) = steps.run(self.connection, None, &script(statements)).await? {
                self.completed.diagnostics.push(Diagnostic::unplaced("feed", error.to_string(), by_admin(statements)));
            }
        }
        self.completed.is_unfinished |= !may_alter;
        Ok(())
    }

    async fn create(&mut self) -> Result<(), SessionError> {
        let is_due = |planned: &&Planned| !planned.missing.is_empty() && planned.obstacle.is_none();
        let due = Vec::from_iter(self.plan.tables.iter().filter(is_due));
        if due.is_empty() {
            return Ok(());
        }
        // The first table that succeeds also creates the change table.
        let (mut steps, mut shared) = (ddl::Steps::new("creates its triggers", due.len()), script(&self.plan.shared));
        for planned in due {
            let (table, sql) = (planned.table(), shared.clone() + &script(&planned.missing));
            let alters_table =
                planned.missing.iter().any(|it| it.starts_with("CREATE TRIGGER") || it.starts_with("ALTER"));
            match steps.run(self.connection, alters_table.then_some(table), &sql).await? {
                Ok(()) => {
                    shared.clear();
                    self.completed.made.insert(table.clone());
                }
                Err(SessionError::Statement { code, .. }) if code == NOT_ALLOWED => {}
                Err(error) => {
                    let hint = lasting_diagnostic(&error, Feed::Notify, "")
                        .map(|diagnostic| diagnostic.hint)
                        .unwrap_or_default();
                    let problem = format!("the triggers of `{table}` cannot be created: {error}");
                    self.completed.diagnostics.push(Diagnostic::unplaced("feed", problem, hint));
                    self.completed.is_unfinished |= is_passing(&error);
                    self.failed.insert(table.clone());
                }
            }
        }
        self.look_again().await
    }

    fn result(mut self, is_held: bool) -> Completed {
        let mut completed = std::mem::take(&mut self.completed);
        completed.lacking = self.incomplete().filter(|it| it.fallback.is_none()).map(|it| it.table().clone()).collect();
        completed.is_unfinished |= is_held;
        completed.has_leftovers |= is_held;
        if is_held {
            completed.diagnostics.extend((!completed.lacking.is_empty()).then(Restores::diagnostic));
        } else {
            let refusals = self.refusals(&completed.made);
            completed.diagnostics.extend(refusals);
        }
        completed
            .diagnostics
            .extend(self.plan.superseded(&self.present).into_iter().chain(self.present.exposure(self.tables)));
        let sources = Sources {
            changes: self.present.changes().filter(|it| it.writers.contains(&self.present.user)).cloned(),
            has_notifying: self.incomplete().flat_map(|it| &it.fallback).any(|it| it.is_notifying),
        };
        Completed { stamps: self.present.stamps(), sources, ..completed }
    }

    /// Describes the triggers that an administrator must create.
    fn refusals(&self, made: &BTreeSet<TableName>) -> Vec<Diagnostic> {
        let mut by_problem: BTreeMap<&str, Vec<&Planned>> = BTreeMap::new();
        for planned in self.incomplete().filter(|it| !self.failed.contains(it.table()) && !made.contains(it.table())) {
            let problem = planned.fallback.as_ref().map_or("cannot be created by this user", |it| it.drawback);
            by_problem.entry(problem).or_default().push(planned);
        }
        let describe = |(what, tables): (&str, Vec<&Planned>)| {
            let further =
                if tables.len() > 1 { format!(" and of {} more tables", tables.len() - 1) } else { String::new() };
            let problem = format!("the triggers of `{}`{further} {what}", tables[0].table());
            Diagnostic::unplaced(
                "feed",
                problem,
                "let the owner of the tables, or a superuser, run the SQL that `forebay check --sql` prints",
            )
        };
        by_problem.into_iter().map(describe).collect()
    }
}
