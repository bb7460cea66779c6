//! Finds the place of a [barrier](crate::runtime::barrier) in the write-ahead log.
//!
//! 1. The record of an acknowledged commit ends before the server's *insert position*, even with
//!    `synchronous_commit = off`. So the barrier belongs behind that position.
//! 2. The server sends only flushed log. If some is not flushed, the feed commits a logical message,
//!    which flushes all log before it. The stream omits the message, and no row is written.
//! 3. When the server has sent all flushed log, it reports the position in a keepalive message.
//! 4. New snapshots see each acknowledged commit. If they see no further transaction, the barrier has
//!    the same position as the last one.
//! 5. If the stream has already reported all further transactions, the barrier belongs right behind them.
//!    Then the feed flushes nothing, although other sessions may have added to the log.
//!
//! One statement finds all that, and is also the [probe of the catalog](crate::catalog::watch). While the
//! log stands still, a query for the snapshot alone comes first, because it costs Postgres a third as much.

use forebay_origin::Snapshot;
use forebay_origin::internals::{SessionError, session_error};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row};

use super::follow::Follower;
use super::pump::Stream;
use crate::catalog::tables::Scope;
use crate::catalog::watch::{CatalogProbe, ProbeKind};
use crate::change::FeedPosition;
use crate::runtime::context::End;
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state::{self, snapshot_with_own};

/// Flushes the log up to `inserted`, and returns the id of its own transaction if it needs one. With
/// `local`, Postgres always flushes the commit, and waits for no standby.
const FLUSH: &str = "
    CASE WHEN inserted > pg_catalog.pg_current_wal_flush_lsn() THEN
        CASE WHEN pg_catalog.set_config('synchronous_commit', 'local', true)
            || pg_catalog.pg_logical_emit_message(true, 'forebay', '')::text IS NOT NULL
        THEN pg_catalog.pg_current_xact_id()::text END
    END";

const END_OF_LOG: &str = "FROM pg_catalog.pg_current_wal_insert_lsn() inserted";

/// True unless the statement's snapshot is `$1`, that of the last barrier.
const HAS_COMMITS: &str = "pg_catalog.pg_current_snapshot()::text <> $1";

/// True unless the statement's snapshot is `$2`, which also sees the commits that the stream has reported since.
const HAS_UNREPORTED: &str = "pg_catalog.pg_current_snapshot()::text <> $2";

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
        let (read, needs_signs) = (stream.progress.read(), self.context.verifier.needs_signs());
        if std::mem::replace(&mut stream.read_at_barrier, read) == read && !needs_signs {
            let snapshot = self.context.ask(server_state::snapshot(&mut stream.control)).await?;
            if stream.synced.as_ref().is_some_and(|synced| synced.covers(&snapshot)) {
                self.check_catalog(stream, &snapshot, ProbeKind::WithoutSigns).await?;
                let (position, behind) = (snapshot.position(), FeedPosition::default());
                self.await_stream(stream, AwaitedBarrier { number, position, behind, refusal: None }, snapshot);
                return Ok(());
            }
        }
        let kind = if needs_signs { ProbeKind::Barrier } else { ProbeKind::BarrierWithoutSigns };
        let (probe, behind, refusal) = match self.context.ask(probe_and_flush(stream, kind)).await {
            Ok((probe, behind)) => (probe, behind, None),
            // For example, the role may not call a function. The feed itself still works.
            Err(refusal @ SessionError::Statement { .. }) => {
                let probe = self.context.ask(stream.checks.catalog.probe(&mut stream.control)).await?;
                (probe, FeedPosition::default(), Some(refusal))
            }
            Err(error) => return Err(error.into()),
        };
        let barrier = AwaitedBarrier { number, position: probe.snapshot.position(), behind, refusal };
        let snapshot = probe.snapshot.clone();
        if self.context.ask(stream.checks.catalog.is_due_at(&mut stream.control, probe)).await? {
            self.refresh_groups(stream, Scope::AllGroups).await?;
        }
        self.await_stream(stream, barrier, snapshot);
        Ok(())
    }

    fn await_stream(&mut self, stream: &mut Stream, barrier: AwaitedBarrier, snapshot: Snapshot) {
        if let Some(gap) = OpenTransactions::advance(&mut self.open_transactions, snapshot) {
            self.report_gap(gap);
        }
        stream.barrier = Some(barrier);
    }
}

/// Flushes the log, if the role may.
pub(super) async fn flush(control: &mut PgConnection) -> Result<(), SessionError> {
    match sqlx::query(AssertSqlSafe(format!("SELECT {FLUSH} {END_OF_LOG}")))
        .execute(control)
        .await
        .map_err(session_error)
    {
        Ok(_) | Err(SessionError::Statement { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Also returns the position that the stream must reach.
async fn probe_and_flush(stream: &mut Stream, kind: ProbeKind) -> Result<(CatalogProbe, FeedPosition), SessionError> {
    let (catalog, synced) = (&mut stream.checks.catalog, stream.synced.as_ref());
    let others = catalog.others_query(&mut stream.control).await?;
    let more = format!(
        ", inserted::text, CASE WHEN {HAS_COMMITS} THEN ({others}) END, CASE WHEN {HAS_UNREPORTED} THEN {FLUSH} END {END_OF_LOG}"
    );
    let reported = synced.map(|synced| stream.recent_commits.iter().copied().fold(synced.clone(), Snapshot::and));
    let [of_synced, of_reported] = [synced, reported.as_ref()].map(|it| it.map(Snapshot::printed).unwrap_or_default());
    let query = sqlx::query(catalog.probe_query(kind, &more)).bind(of_synced).bind(of_reported);
    let row = query.fetch_one(&mut stream.control).await.map_err(session_error)?;
    let mut probe = catalog.read_probe(&row, kind)?;
    probe.others = row.try_get(row.len() - 2).map_err(session_error)?;
    let is_covered = reported.is_some_and(|reported| reported.covers(&probe.snapshot));
    let inserted: &str = row.try_get(row.len() - 3).map_err(session_error)?;
    let no_position = |_| SessionError::unfit(format!("`{inserted}` is no position in the log"), "");
    let behind = if is_covered { FeedPosition::default() } else { inserted.parse().map_err(no_position)? };
    let synced = stream.synced.insert(snapshot_with_own(&row)?);
    stream.recent_commits.retain(|xid| !synced.sees(*xid));
    Ok((probe, behind))
}
