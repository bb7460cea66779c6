//! The settings of the server, and the state of its log.

use std::time::{Duration, UNIX_EPOCH};

use forebay_origin::Diagnostic;
use forebay_origin::internals::{SessionError, session_error};
use sqlx::Row;
use sqlx::postgres::PgConnection;

use crate::change::FeedPosition;

/// The first version with `publish_via_partition_root`, `pg_replication_slots.wal_status`, and
/// `pg_current_snapshot()`.
const OLDEST: i32 = 130_000;

/// The state of the server's log and of the feed's slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Watched {
    /// The number of logical slots in the database whose readers need no publication.
    pub(super) other_readers: i64,
    /// The end of the log.
    pub(super) end: FeedPosition,
    /// The start of the log that the server keeps for the slot. `None` if the slot or its log is
    /// lost.
    pub(super) kept_from: Option<FeedPosition>,
    /// The slot's confirmed position.
    pub(super) confirmed: FeedPosition,
    /// `synchronous_standby_names`: commits wait for the readers of the log that it names.
    standby_names: String,
    /// True if the server sends changes to the feed only after some standbys have received them
    /// (`synchronized_standby_slots`).
    pub(super) waits_for_standbys: bool,
    /// See [`is_log_unlimited`].
    pub(super) is_log_unlimited: bool,
    /// The least time by which the server's clock is behind this node's.
    pub(super) clock_lag: Duration,
}

impl Watched {
    pub(super) async fn ask(connection: &mut PgConnection, slot: &str) -> Result<Watched, SessionError> {
        let sql = "SELECT here::text, (SELECT count(*) FROM pg_catalog.pg_replication_slots \
                       WHERE database = current_database() AND plugin <> 'pgoutput'), \
                   s.restart_lsn::text, s.confirmed_flush_lsn::text, \
                   current_setting('synchronous_standby_names'), current_setting('synchronized_standby_slots', true), \
                   date_part('epoch', now()), current_setting('max_slot_wal_keep_size') = '-1' \
                   FROM pg_current_wal_lsn() here \
                   LEFT JOIN pg_catalog.pg_replication_slots s ON s.slot_name = $1 AND s.wal_status <> 'lost'";
        let asked = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let row = sqlx::query(sql).bind(slot).fetch_one(connection).await.map_err(session_error)?;
        let text = |column: usize| row.try_get::<Option<String>, _>(column).map_err(session_error);
        let position = |text: Option<String>| text.and_then(|text| text.parse::<FeedPosition>().ok());
        Ok(Watched {
            end: position(text(0)?).unwrap_or_default(),
            other_readers: row.try_get(1).map_err(session_error)?,
            kept_from: position(text(2)?),
            confirmed: position(text(3)?).unwrap_or_default(),
            standby_names: text(4)?.unwrap_or_default().to_lowercase(),
            clock_lag: Duration::try_from_secs_f64(asked - row.try_get::<f64, _>(6).map_err(session_error)?)
                .unwrap_or_default(),
            is_log_unlimited: row.try_get(7).map_err(session_error)?,
            waits_for_standbys: text(5)?.is_some_and(|slots| !slots.is_empty()),
        })
    }

    /// True if the server may take a connection whose name begins with `prefix` for a synchronous
    /// standby.
    pub(super) fn may_wait_for(&self, prefix: &str) -> bool {
        self.standby_names.contains('*') || self.standby_names.contains(prefix)
    }
}

/// The server's version, such as 170002.
pub(crate) async fn version(connection: &mut PgConnection) -> Result<i32, SessionError> {
    let row = sqlx::query("SELECT current_setting('server_version_num')::int4").fetch_one(connection).await;
    row.and_then(|row| row.try_get(0)).map_err(session_error)
}

/// True if the server keeps its log for an unread slot until the disk is full.
pub(crate) async fn is_log_unlimited(connection: &mut PgConnection) -> Result<bool, SessionError> {
    let sql = "SELECT current_setting('max_slot_wal_keep_size', true) IS NOT DISTINCT FROM '-1'";
    sqlx::query_scalar(sql).fetch_one(connection).await.map_err(session_error)
}

/// Returns a problem of the server that prevents every `wal` feed.
pub(crate) async fn server_diagnostic(connection: &mut PgConnection) -> Result<Option<Diagnostic>, SessionError> {
    let sql = "SELECT current_setting('wal_level') AS level, pg_is_in_recovery() AS is_standby, \
               current_setting('server_version_num')::int4 AS version";
    let row = sqlx::query(sql).fetch_one(connection).await.map_err(session_error)?;
    let level: String = row.try_get("level").map_err(session_error)?;
    let version: i32 = row.try_get("version").map_err(session_error)?;
    let diagnostic = |problem: String, hint: &str| Some(Diagnostic::unplaced("feed", problem, hint));
    if row.try_get("is_standby").map_err(session_error)? {
        return Ok(diagnostic(
            "the origin is a standby, and change feeds need the primary".to_owned(),
            "name the primary as the origin",
        ));
    }
    if version < OLDEST {
        return Ok(diagnostic(
            "the server is older than PostgreSQL 13".to_owned(),
            "upgrade the server, because Forebay needs PostgreSQL 13 or later",
        ));
    }
    if level != "logical" {
        return Ok(diagnostic(
            format!("wal_level is {level}, so the log does not have the changed rows"),
            "run: ALTER SYSTEM SET wal_level = 'logical'; then restart the server (Amazon RDS: rds.logical_replication = 1). \
             Triggers (feed = \"notify\") do not need this",
        ));
    }
    Ok(None)
}
