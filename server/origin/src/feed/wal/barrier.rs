//! Finds the place of a [barrier](crate::feed::barrier) in the write-ahead log.
//!
//! 1. The record of an acknowledged commit ends before the server's *insert position*, even with
//!    `synchronous_commit = off`. So the barrier belongs behind that position.
//! 2. The server sends only flushed log. If some is not flushed, the feed commits a logical message,
//!    which flushes all log before it. The stream omits the message, and no row is written.
//! 3. When the server has sent all flushed log, it reports the position in a keepalive message.

use sqlx::Row;
use sqlx::postgres::PgConnection;

use super::follow::Follower;
use super::pump::Stream;
use crate::feed::change::FeedPosition;
use crate::feed::outlet::End;
use crate::feed::server_state::snapshot_of;
use crate::feed::settling::Settling;
use crate::postgres::session_error;
use crate::session::SessionError;
use crate::snapshot::Snapshot;

/// With `local`, the commit is flushed whatever the role's setting, and waits for no standby.
const END_OF_LOG: &str = "
    SELECT pg_catalog.pg_current_snapshot()::text, inserted::text,
           CASE WHEN inserted > pg_catalog.pg_current_wal_flush_lsn() THEN
               pg_catalog.set_config('synchronous_commit', 'local', true)
               || pg_catalog.pg_logical_emit_message(true, 'forebay', '')::text
           END
    FROM pg_catalog.pg_current_wal_insert_lsn() inserted";

/// A barrier that waits for the stream.
pub(super) struct AwaitedBarrier {
    pub(super) number: u64,
    /// The position that the stream must reach.
    pub(super) behind: FeedPosition,
    pub(super) refusal: Option<SessionError>,
}

impl Follower {
    /// Finds the barrier's position, and reports the gaps of commits before it.
    pub(super) async fn begin_barrier(&mut self, stream: &mut Stream, number: u64) -> Result<(), End> {
        let (snapshot, behind) = match self.outlet.within(self.outlet.config.timeout, ask(&mut stream.control)).await {
            Ok(found) => found,
            // For example, the role may not call a function. The feed itself still works.
            Err(refusal @ SessionError::Statement { .. }) => {
                stream.barrier =
                    Some(AwaitedBarrier { number, behind: FeedPosition::default(), refusal: Some(refusal) });
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        self.check_catalog(stream, &snapshot).await?;
        if let Some(gap) = Settling::advance(&mut self.settling, snapshot) {
            self.report_gap(gap);
        }
        stream.barrier = Some(AwaitedBarrier { number, behind, refusal: None });
        Ok(())
    }
}

async fn ask(control: &mut PgConnection) -> Result<(Snapshot, FeedPosition), SessionError> {
    let row = sqlx::query(END_OF_LOG).fetch_one(control).await.map_err(session_error)?;
    let position: &str = row.try_get(1).map_err(session_error)?;
    let no_position = |_| SessionError::unfit(format!("`{position}` is no position in the log"), "");
    Ok((snapshot_of(&row)?, position.parse().map_err(no_position)?))
}
