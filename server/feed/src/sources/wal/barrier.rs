//! Finds the place of a [barrier](crate::runtime::barrier) in the write-ahead log.
//!
//! 1. The record of an acknowledged commit ends before the server's *insert position*, even with
//!    `synchronous_commit = off`. So the barrier belongs behind that position.
//! 2. The server sends only flushed log. If some is not flushed, the feed commits a logical message,
//!    which flushes all log before it. The stream omits the message, and no row is written.
//! 3. When the server has sent all flushed log, it reports the position in a keepalive message.
//! 4. New snapshots see each acknowledged commit. If they see no further transaction, the barrier has
//!    the same position as the last one.

use forebay_origin::Snapshot;
use forebay_origin::internals::{SessionError, session_error};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row};

use super::follow::Follower;
use super::pump::Stream;
use crate::catalog::tables::Scope;
use crate::change::FeedPosition;
use crate::runtime::context::End;
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state::snapshot_with_own;

/// With `local`, the commit is flushed whatever the role's setting, and waits for no standby.
const END_OF_LOG: &str = "
    SELECT pg_catalog.pg_current_snapshot()::text, inserted::text, ({others}),
           CASE WHEN inserted > pg_catalog.pg_current_wal_flush_lsn() THEN
               CASE WHEN pg_catalog.set_config('synchronous_commit', 'local', true)
                   || pg_catalog.pg_logical_emit_message(true, 'forebay', '')::text IS NOT NULL
               THEN pg_catalog.pg_current_xact_id()::text END
           END
    FROM pg_catalog.pg_current_wal_insert_lsn() inserted";

/// A barrier that waits for the stream.
pub(super) struct AwaitedBarrier {
    pub(super) number: u64,
    /// That of the snapshot at its start.
    pub(super) position: u64,
    /// The position that the stream must reach.
    pub(super) behind: FeedPosition,
    pub(super) refusal: Option<SessionError>,
}

impl Follower {
    /// Finds the barrier's position, and reports the gaps of commits before it.
    pub(super) async fn begin_barrier(&mut self, stream: &mut Stream, number: u64) -> Result<(), End> {
        let mut probe = self.context.ask(stream.checks.catalog.probe(&mut stream.control)).await?;
        let position = probe.snapshot.position();
        let mut barrier = AwaitedBarrier { number, position, behind: FeedPosition::default(), refusal: None };
        if !stream.synced.as_ref().is_some_and(|synced| synced.covers(&probe.snapshot)) {
            let others = self.context.ask(stream.checks.catalog.others_query(&mut stream.control)).await?;
            match self.context.ask(ask(&mut stream.control, &others)).await {
                Ok((snapshot, behind, others)) => {
                    (stream.synced, barrier.behind, probe.others) = (Some(snapshot), behind, Some(others))
                }
                // For example, the role may not call a function. The feed itself still works.
                Err(refusal @ SessionError::Statement { .. }) => barrier.refusal = Some(refusal),
                Err(error) => return Err(error.into()),
            }
        }
        let snapshot = probe.snapshot.clone();
        if self.context.ask(stream.checks.catalog.is_due_at(&mut stream.control, probe)).await? {
            self.refresh_groups(stream, Scope::AllGroups).await?;
        }
        if let Some(gap) = OpenTransactions::advance(&mut self.open_transactions, snapshot) {
            self.report_gap(gap);
        }
        stream.barrier = Some(barrier);
        Ok(())
    }
}

/// Flushes the log, if the role may.
pub(super) async fn flush(control: &mut PgConnection) -> Result<(), SessionError> {
    match ask(control, "SELECT ''::text").await {
        Ok(_) | Err(SessionError::Statement { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Also runs the catalog's query `others`, which saves a round trip.
async fn ask(control: &mut PgConnection, others: &str) -> Result<(Snapshot, FeedPosition, String), SessionError> {
    let query = sqlx::query(AssertSqlSafe(END_OF_LOG.replace("{others}", others)));
    let row = query.fetch_one(control).await.map_err(session_error)?;
    let position: &str = row.try_get(1).map_err(session_error)?;
    let no_position = |_| SessionError::unfit(format!("`{position}` is no position in the log"), "");
    Ok((snapshot_with_own(&row)?, position.parse().map_err(no_position)?, row.try_get(2).map_err(session_error)?))
}
