//! The transactions of the primary database.

use forebay_origin::internals::{SessionError, session_error};
use forebay_origin::{Snapshot, Xid};
use sqlx::Row;
use sqlx::postgres::{PgConnection, PgRow};

/// The transactions of a database server at one moment.
pub(crate) struct ServerState {
    pub(crate) snapshot: Snapshot,
    /// True if a transaction that has written something has not ended yet.
    pub(crate) has_writers: bool,
}

pub(crate) async fn ask(control: &mut PgConnection) -> Result<ServerState, SessionError> {
    // A snapshot does not list the running transactions from its `xmax` on. `age` counts them.
    let sql = "SELECT s::text, age(xid(pg_snapshot_xmax(s))) > 0 FROM pg_current_snapshot() s";
    let row = sqlx::query(sql).fetch_one(control).await.map_err(session_error)?;
    let snapshot = snapshot_of(&row)?;
    let has_writers = row.try_get(1).map_err(session_error)? || !snapshot.in_progress().is_empty();
    Ok(ServerState { snapshot, has_writers })
}

pub(crate) async fn snapshot(control: &mut PgConnection) -> Result<Snapshot, SessionError> {
    let row = sqlx::query("SELECT pg_catalog.pg_current_snapshot()::text").fetch_one(control).await;
    snapshot_of(&row.map_err(session_error)?)
}

/// The snapshot whose text is in the first column.
pub(crate) fn snapshot_of(row: &PgRow) -> Result<Snapshot, SessionError> {
    let text: &str = row.try_get(0).map_err(session_error)?;
    text.parse().map_err(|_| SessionError::unfit(format!("`{text}` is no snapshot"), ""))
}

/// As [`snapshot_of`], but it also sees the statement's own transaction, whose id is in the last column
/// if it has one.
pub(crate) fn snapshot_with_own(row: &PgRow) -> Result<Snapshot, SessionError> {
    let own: Option<&str> = row.try_get(row.len() - 1).map_err(session_error)?;
    Ok(own.and_then(|id| id.parse().ok()).map(Xid).into_iter().fold(snapshot_of(row)?, Snapshot::and))
}
