//! Creates missing triggers, and drops triggers that no group needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sqlx::AssertSqlSafe;
use sqlx::postgres::PgConnection;

use super::{Present, Triggers, script};
use crate::config::fault::Fault;
use crate::feed::lasting::{is_passing, lasting_fault};
use crate::feed::tables::Table;
use crate::feed::usage::Usage;
use crate::group::Feed;
use crate::group::invalidation::TableName;
use crate::postgres::session_error;
use crate::session::SessionError;

/// How long a statement waits for the lock on a table. The application's statements queue behind it
/// meanwhile.
const LOCK_WAIT: Duration = Duration::from_millis(200);

/// SQLSTATE "insufficient privilege".
const NOT_ALLOWED: &str = "42501";

/// The result of creating missing triggers.
#[derive(Debug, Default)]
pub(in crate::feed::notify) struct Completed {
    /// The tables whose function or triggers were created or replaced.
    pub(in crate::feed::notify) made: BTreeSet<TableName>,
    /// The tables whose function or triggers could not be created or replaced. Tables with working
    /// triggers of release 0.1 are not among them.
    pub(in crate::feed::notify) lacking: BTreeSet<TableName>,
    pub(in crate::feed::notify) faults: Vec<Fault>,
    /// True if a statement has failed that may succeed at the next attempt, for example because a
    /// table was locked.
    pub(in crate::feed::notify) is_unfinished: bool,
}

/// Creates missing triggers. Drops triggers that no group needs, unless another node uses a feed of
/// this name.
pub(in crate::feed::notify) async fn complete(
    connection: &mut PgConnection,
    feed: &str,
    tables: &BTreeMap<TableName, Table>,
) -> Result<Completed, SessionError> {
    let present = Present::look_up(connection, feed, tables.keys()).await?;
    let of = |(table, columns)| Triggers::of(feed, table, columns, &present);
    let wanted: Vec<Triggers> = tables.iter().map(of).collect();
    // Triggers are dropped before others are created, because a partition cannot have a trigger
    // with the name of one of its parent's triggers.
    let unwanted = present.unwanted(&wanted);
    if !unwanted.is_empty() && Usage::of(feed, Feed::Notify).is_unused_by_others(connection).await? {
        drop_all_of(connection, unwanted).await?;
    }
    let mut completed = Completed::default();
    let mut refused = Vec::new();
    for triggers in wanted {
        let missing = triggers.missing(&present);
        if missing.is_empty() {
            continue;
        }
        match run(connection, &missing).await {
            Ok(()) => {
                tracing::info!(table = %triggers.table, "the change feed has created its triggers");
                completed.made.insert(triggers.table);
            }
            Err(SessionError::Statement { code, .. }) if code == NOT_ALLOWED => refused.push(triggers),
            Err(error @ SessionError::Statement { .. }) => {
                let hint = lasting_fault(&error, Feed::Notify, "").map(|fault| fault.hint).unwrap_or_default();
                let problem = format!("the triggers of `{}` cannot be created: {error}", triggers.table);
                completed.faults.push(Fault::unplaced("feed", problem, hint));
                completed.lacking.insert(triggers.table);
                completed.is_unfinished |= is_passing(&error);
            }
            Err(error) => return Err(error),
        }
    }
    // Triggers of release 0.1 are used until an administrator replaces them.
    let (former, lacking): (Vec<_>, Vec<_>) = refused.into_iter().partition(|triggers| triggers.are_former(&present));
    completed.faults.extend(refusal(&former, &present, "are of release 0.1, which can make writes fail"));
    let (coarser, lacking): (Vec<_>, Vec<_>) = lacking.into_iter().partition(|triggers| triggers.are_coarser(&present));
    completed.faults.extend(refusal(&coarser, &present, super::COARSER));
    completed.faults.extend(refusal(&lacking, &present, "cannot be created by this user"));
    completed.lacking.extend(lacking.into_iter().map(|triggers| triggers.table));
    Ok(completed)
}

/// Drops all triggers and functions of the feed `feed` that this user may drop. Returns false if a
/// statement failed, for example because a table was locked.
pub(in crate::feed) async fn drop_all(connection: &mut PgConnection, feed: &str) -> Result<bool, SessionError> {
    let present = Present::look_up(connection, feed, []).await?;
    drop_all_of(connection, present.unwanted(&[])).await
}

/// Describes triggers that an administrator must create. `None` if there are none.
fn refusal(triggers: &[Triggers], present: &Present, what: &str) -> Option<Fault> {
    let first = triggers.first()?;
    let further =
        if triggers.len() > 1 { format!(" and of {} more tables", triggers.len() - 1) } else { String::new() };
    let sql: String = triggers.iter().map(|triggers| script(&triggers.missing(present))).collect();
    let problem = format!("the triggers of `{}`{further} {what}", first.table);
    Some(Fault::unplaced("feed", problem, format!("let the owner of the tables, or a superuser, run:\n{sql}")))
}

/// Runs each list of statements. Returns false if one failed.
async fn drop_all_of(connection: &mut PgConnection, unwanted: Vec<Vec<String>>) -> Result<bool, SessionError> {
    let mut are_gone = true;
    for statements in unwanted {
        match run(connection, &statements).await {
            Ok(()) => tracing::info!(?statements, "the change feed has dropped triggers that no group needs"),
            Err(error @ SessionError::Statement { .. }) => {
                tracing::debug!(%error, ?statements, "the change feed cannot drop its triggers yet");
                are_gone = false;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(are_gone)
}

/// Runs all statements or none.
async fn run(connection: &mut PgConnection, statements: &[String]) -> Result<(), SessionError> {
    // Statements that are sent together are one transaction.
    let sql = format!("SET LOCAL lock_timeout = {}; {}", LOCK_WAIT.as_millis(), script(statements));
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await.map(drop).map_err(session_error)
}
