//! Looks up, creates, advances and drops replication slots.

use forebay_origin::internals::{SessionError, literal, session_error};
use sqlx::Row;
use sqlx::postgres::{PgConnection, PgRow};

use super::session::ReplicationSession;
use crate::change::FeedPosition;

/// The first version that can copy a slot to its standbys.
const FIRST_WITH_FAILOVER: i32 = 170_000;

/// A replication slot as the database describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(super) confirmed: FeedPosition,
    /// The pid and the `application_name` of the connection that uses it.
    pub(super) active: Option<(i32, String)>,
    /// True if it ends with the session that has created it.
    pub(super) is_temporary: bool,
    /// The reason why the feed cannot use it.
    pub(super) unusable: Option<String>,
}

/// A slot whose name has the form that feeds use, with the log that it keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedSlot {
    pub name: String,
    pub database: String,
    /// True if the slot belongs to the database of the connection.
    pub is_here: bool,
    /// True if a connection reads from it.
    pub is_active: bool,
    /// The log that the server keeps for the slot, in bytes.
    pub retained: u64,
    /// The log after the slot's confirmed position, in bytes.
    pub(super) unconfirmed: u64,
}

impl Slot {
    /// The terms of this database's feed leaders. A feed leader is the node that reads the feed,
    /// and each new one has a higher term. The `application_name` of its connections is `prefix`
    /// and its term. Every user may see this name.
    pub(crate) async fn connected_terms(connection: &mut PgConnection, prefix: &str) -> Result<Vec<u64>, SessionError> {
        let sql = "SELECT application_name FROM pg_catalog.pg_stat_activity \
                   WHERE datname = current_database() AND starts_with(application_name, $1)";
        let rows = sqlx::query(sql).bind(prefix).fetch_all(connection).await.map_err(session_error)?;
        let names = rows.iter().filter_map(|row| row.try_get::<String, _>(0).ok());
        Ok(names.filter_map(|name| name.strip_prefix(prefix)?.parse().ok()).collect())
    }

    /// Looks up the slot `name`.
    pub(super) async fn look_up(connection: &mut PgConnection, name: &str) -> Result<Option<Slot>, SessionError> {
        let sql = "SELECT s.plugin::text, s.database::text = current_database()::text AS is_here, s.active_pid, s.temporary, \
                   coalesce(a.application_name, '') AS used_by, s.confirmed_flush_lsn::text AS confirmed, \
                   coalesce(s.wal_status, 'lost') = 'lost' AS is_lost \
                   FROM pg_catalog.pg_replication_slots s LEFT JOIN pg_catalog.pg_stat_activity a ON a.pid = s.active_pid \
                   WHERE s.slot_name = $1";
        let row = sqlx::query(sql).bind(name).fetch_optional(connection).await.map_err(session_error)?;
        row.map(|row| {
            let plugin: Option<String> = row.try_get("plugin")?;
            let is_here: Option<bool> = row.try_get("is_here")?;
            let unusable = match plugin.as_deref() {
                _ if row.try_get("is_lost")? => {
                    Some("the database has dropped a part of the write-ahead log that the slot had not read".to_owned())
                }
                Some("pgoutput") if is_here == Some(true) => None,
                _ => Some("the slot belongs to another plugin or database".to_owned()),
            };
            let active: Option<i32> = row.try_get("active_pid")?;
            let used_by: String = row.try_get("used_by")?;
            let confirmed: Option<String> = row.try_get("confirmed")?;
            Ok(Slot {
                confirmed: confirmed.and_then(|text| text.parse().ok()).unwrap_or_default(),
                active: active.map(|pid| (pid, used_by)),
                is_temporary: row.try_get("temporary")?,
                unusable,
            })
        })
        .transpose()
        .map_err(session_error)
    }

    /// Creates a slot. This waits for the end of open transactions. If the server can copy slots to
    /// its standbys, it does so with this one.
    pub(super) async fn create(connection: &mut PgConnection, name: &str) -> Result<(), SessionError> {
        let sql = if super::server::version(connection).await? >= FIRST_WITH_FAILOVER {
            "SELECT pg_catalog.pg_create_logical_replication_slot($1, 'pgoutput', failover => true)"
        } else {
            "SELECT pg_catalog.pg_create_logical_replication_slot($1, 'pgoutput')"
        };
        sqlx::query(sql).bind(name).execute(connection).await.map(drop).map_err(session_error)
    }

    /// As [`Self::create`], for a slot that ends with `session`.
    pub(super) async fn create_temporary(session: &mut ReplicationSession, name: &str) -> Result<(), SessionError> {
        let sql = format!("SELECT pg_catalog.pg_create_logical_replication_slot({}, 'pgoutput', true)", literal(name));
        session.query(&sql).await.map(drop)
    }

    /// Copies a slot, even while it is read. A temporary copy ends with `session`.
    pub(super) async fn copy(
        connection: &mut PgConnection,
        session: &mut ReplicationSession,
        source: &str,
        name: &str,
        is_temporary: bool,
    ) -> Result<(), SessionError> {
        let arguments = format!("{}, {}, {is_temporary}", literal(source), literal(name));
        session.query(&format!("SELECT pg_catalog.pg_copy_logical_replication_slot({arguments})")).await?;
        if !is_temporary && super::server::version(connection).await? >= FIRST_WITH_FAILOVER {
            session.query(&format!("ALTER_REPLICATION_SLOT \"{name}\" (FAILOVER true)")).await?;
        }
        Ok(())
    }

    /// Confirms all changes before `position`, while no connection reads from the slot.
    pub(super) async fn advance(
        session: &mut ReplicationSession,
        name: &str,
        position: FeedPosition,
    ) -> Result<(), SessionError> {
        let sql = format!(
            "SELECT pg_catalog.pg_replication_slot_advance(slot_name, '{position}') FROM pg_catalog.pg_replication_slots \
             WHERE slot_name = {} AND confirmed_flush_lsn < '{position}'",
            literal(name)
        );
        session.query(&sql).await.map(drop)
    }

    /// Ends the sessions that have a temporary slot of this feed.
    pub(crate) async fn end_temporary(connection: &mut PgConnection, prefix: &str) -> Result<(), SessionError> {
        let sql = "SELECT pg_catalog.pg_terminate_backend(active_pid) FROM pg_catalog.pg_replication_slots \
                   WHERE slot_name ~ ('^' || $1 || '_[0-9a-f]{8}$') AND temporary AND database = current_database()";
        sqlx::query(sql).bind(prefix).execute(connection).await.map(drop).map_err(session_error)
    }

    /// Drops the slot `name` if it exists, in whichever database of the server.
    pub(crate) async fn drop_named(connection: &mut PgConnection, name: &str) -> Result<(), SessionError> {
        let sql = "SELECT pg_catalog.pg_drop_replication_slot(slot_name) FROM pg_catalog.pg_replication_slots WHERE slot_name = $1";
        sqlx::query(sql).bind(name).execute(connection).await.map(drop).map_err(session_error)
    }

    /// Drops the slots of former feed leaders, except `kept` and slots in use. Returns true if only
    /// `kept` is left.
    pub(crate) async fn drop_all(
        connection: &mut PgConnection,
        prefix: &str,
        kept: &str,
    ) -> Result<bool, SessionError> {
        let sql = "SELECT pg_catalog.pg_drop_replication_slot(slot_name) FROM pg_catalog.pg_replication_slots \
                   WHERE slot_name ~ ('^' || $1 || '_[0-9a-f]{8}$') AND slot_name <> $2 AND NOT active \
                   AND database = current_database()";
        sqlx::query(sql).bind(prefix).bind(kept).execute(&mut *connection).await.map_err(session_error)?;
        let sql = "SELECT NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots \
                   WHERE slot_name ~ ('^' || $1 || '_[0-9a-f]{8}$') AND slot_name <> $2 AND database = current_database())";
        let row = sqlx::query(sql).bind(prefix).bind(kept).fetch_one(connection).await.map_err(session_error)?;
        row.try_get(0).map_err(session_error)
    }
}

/// Closes a connection of the database.
pub(super) async fn terminate(connection: &mut PgConnection, pid: i32) -> Result<(), SessionError> {
    let sql = "SELECT pg_catalog.pg_terminate_backend($1)";
    sqlx::query(sql).bind(pid).execute(connection).await.map(drop).map_err(session_error)
}

impl ListedSlot {
    /// The slots of all feeds, in all databases of the server.
    pub(crate) async fn all(connection: &mut PgConnection) -> Result<Vec<ListedSlot>, SessionError> {
        // The end of the log is read only if there is a slot, because Aurora refuses the function
        // unless its log is logical.
        let sql = "SELECT name, database, database = current_database()::text, active, \
                   coalesce(here - restart_lsn, 0)::int8, coalesce(here - confirmed_flush_lsn, 0)::int8 \
                   FROM (SELECT slot_name::text AS name, database::text, active, restart_lsn, confirmed_flush_lsn, \
                       CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END AS here \
                       FROM pg_catalog.pg_replication_slots WHERE plugin = 'pgoutput' AND slot_name ~ '_[0-9a-f]{8}$') s \
                   ORDER BY name";
        let rows = sqlx::query(sql).fetch_all(connection).await.map_err(session_error)?;
        rows.iter().map(ListedSlot::read).collect::<Result<_, _>>().map_err(session_error)
    }

    fn read(row: &PgRow) -> Result<ListedSlot, sqlx::Error> {
        let bytes = |column| row.try_get::<i64, _>(column).map(|bytes| u64::try_from(bytes).unwrap_or_default());
        Ok(ListedSlot {
            name: row.try_get(0)?,
            database: row.try_get::<Option<_>, _>(1)?.unwrap_or_default(),
            is_here: row.try_get::<Option<_>, _>(2)?.unwrap_or_default(),
            is_active: row.try_get(3)?,
            retained: bytes(4)?,
            unconfirmed: bytes(5)?,
        })
    }

    /// True if a feed with this name has created the slot for the database of the connection.
    pub fn is_of(&self, feed: &str) -> bool {
        self.is_here && self.name.rsplit_once('_').is_some_and(|(prefix, _)| prefix == feed)
    }
}
