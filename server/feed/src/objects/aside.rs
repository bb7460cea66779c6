//! Takes tables out of the publication while a client migrates them.
//!
//! **Invariant.** *No step waits for a lock of that client, and the feed publishes no table again
//! while it is aside.* The feed notices a missing table as if an administrator had removed it.
//!
//! The client's transaction may already hold locks, so there are three ways. Each is tried only if
//! the one before it has failed:
//!
//! 1. `ALTER PUBLICATION … DROP TABLE`, which needs a lock on the table.
//! 2. An empty publication replaces the present one, which locks no table. Both happen in one
//!    transaction, so the slot stays usable. The feed then adds the other tables again.
//! 3. The publication is *muted*: it publishes no kind of change. This works even after the client
//!    has dropped a published table, and thereby locked its entry.

mod threats;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::internals::{Name, SessionError, session_error};
use forebay_origin::{Conflict, OriginConfig, TableName};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::postgres::PgConnection;
use tokio::sync::{OwnedMutexGuard, watch};

use super::ddl::Steps;
use super::footprint::{Footprint, FootprintError};
use crate::runtime::context::connection_prefix;
use crate::sources::wal::publication::Publication;
use crate::sources::wal::slot::Slot;
pub use threats::Threatened;

/// SQLSTATE "invalid catalog name".
const NO_DATABASE: &str = "3D000";

/// The interval at which the feeds' sessions are counted until they have ended.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// True if a lock on one of the tables `$1` prevents a change of its publications. Autovacuum has
/// no role, and gives way. A prepared transaction has no pid.
const LOCKED: &str = "
    SELECT EXISTS (SELECT FROM pg_catalog.pg_locks l LEFT JOIN pg_catalog.pg_stat_activity a USING (pid)
        WHERE relation = ANY ($1::int8[]::oid[]) AND (usesysid IS NOT NULL OR pid IS NULL)
            AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())
            AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock', 'SIReadLock'))";

/// The tables `$2` of the publication `$1` that this role can take out and add again.
const ENTRIES: &str = "
    SELECT s.nspname::text, c.relname::text, c.oid::int8
    FROM pg_catalog.pg_publication p JOIN pg_catalog.pg_publication_rel r ON r.prpubid = p.oid
    JOIN pg_catalog.pg_class c ON c.oid = r.prrelid JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace
    WHERE pubname = $1 AND c.oid = ANY ($2::int8[]::oid[]) AND pg_has_role(pubowner, 'USAGE') AND pg_has_role(relowner, 'USAGE')";

/// The tables that the feed `wal` leaves to migrations. The feed and the node share it.
#[derive(Debug, Default)]
pub struct AsideTables {
    state: Mutex<State>,
    /// The lock is held by whichever task alters the publication. The value is true if the
    /// publication was replaced since the feed's last look.
    altering: Arc<tokio::sync::Mutex<bool>>,
    changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    oids: BTreeSet<i64>,
    is_muted: bool,
}

/// The feed leader's session for one request of a migration.
pub struct AsideSession(Footprint);

impl AsideTables {
    /// Sets the oids of the tables. The feed follows the others again.
    pub fn set(&self, oids: BTreeSet<i64>) {
        let mut state = self.state.lock();
        if !state.oids.is_subset(&oids) {
            self.changes.send_replace(());
        }
        *state = State { is_muted: state.is_muted && !oids.is_empty(), oids };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().oids.is_empty()
    }

    pub(crate) fn is_muted(&self) -> bool {
        self.state.lock().is_muted
    }

    pub(crate) fn has(&self, oid: i64) -> bool {
        self.state.lock().oids.contains(&oid)
    }

    /// Signals that the feed must compare its publication with its tables.
    pub(crate) fn watch(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) async fn lock_publication(&self) -> OwnedMutexGuard<bool> {
        Arc::clone(&self.altering).lock_owned().await
    }
}

impl AsideSession {
    /// `None` if the database does not exist.
    ///
    /// # Errors
    /// When the primary does not answer.
    pub fn open(config: &OriginConfig) -> BoxFuture<'_, Result<Option<AsideSession>, FootprintError>> {
        async move {
            match Footprint::look_up(config).await {
                Err(SessionError::Statement { code, .. }) if code == NO_DATABASE => Ok(None),
                footprint => Ok(Some(AsideSession(footprint?))),
            }
        }
        .boxed()
    }

    /// Finds the objects that the conflicts concern, as far as `role` may run their statements.
    ///
    /// # Errors
    /// When the primary does not answer.
    pub fn threatened<'a>(
        &'a mut self,
        role: &'a str,
        conflicts: &'a [Conflict],
    ) -> BoxFuture<'a, Result<Threatened, FootprintError>> {
        async move { Ok(Threatened::look_up(&mut self.0.connection, role, conflicts).await?) }.boxed()
    }

    /// Takes the tables out of the publication, if the feed's role may. They must be among those of
    /// `aside`.
    ///
    /// # Errors
    /// When the primary does not answer, or refuses each way.
    pub fn unpublish<'a>(
        &'a mut self,
        aside: &'a AsideTables,
        oids: &'a BTreeSet<i64>,
    ) -> BoxFuture<'a, Result<(), FootprintError>> {
        async move {
            let mut is_replaced = aside.lock_publication().await;
            aside.changes.send_replace(());
            for (name, _) in Publication::all(&mut self.0.connection, &self.0.name).await? {
                if self.drop_tables(&name, oids).await? {
                    continue;
                }
                if Publication::replace_by_empty(&mut self.0.connection, &name).await? {
                    *is_replaced = true;
                } else {
                    self.mute(aside, &name).await?;
                }
            }
            Ok(())
        }
        .boxed()
    }

    /// Waits until the feeds have closed their sessions, because `DROP DATABASE` fails at once for
    /// a slot that is being read. The caller sets the time limit.
    ///
    /// # Errors
    /// When the primary does not answer.
    pub fn await_closed_feeds(&mut self) -> BoxFuture<'_, Result<(), FootprintError>> {
        async move {
            let prefix = connection_prefix(&self.0.name);
            while !Slot::connected_terms(&mut self.0.connection, &prefix).await?.is_empty() {
                self.0.end_slot_creation().await?;
                tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
            }
            Ok(())
        }
        .boxed()
    }

    /// Returns false if a table is locked.
    async fn drop_tables(&mut self, publication: &str, oids: &BTreeSet<i64>) -> Result<bool, SessionError> {
        let query = sqlx::query_as(ENTRIES).bind(publication).bind(Vec::from_iter(oids.iter().copied()));
        let entries: Vec<(String, String, i64)> =
            query.fetch_all(&mut self.0.connection).await.map_err(session_error)?;
        if are_locked(&mut self.0.connection, entries.iter().map(|(.., oid)| *oid).collect()).await? {
            return Ok(false);
        }
        let mut steps = Steps::new("steps aside for a migration", entries.len());
        for (schema, name, _) in entries {
            let table = TableName { schema: Some(schema), name };
            let statement = format!("ALTER PUBLICATION {} DROP TABLE ONLY {table}", Name(publication));
            if steps.run(&mut self.0.connection, Some(&table), &statement).await?.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn mute(&mut self, aside: &AsideTables, publication: &str) -> Result<(), SessionError> {
        {
            let mut state = aside.state.lock();
            state.is_muted = !state.oids.is_empty();
        }
        let statement = format!("ALTER PUBLICATION {} SET (publish = '')", Name(publication));
        Steps::new("publishes nothing during a migration", 1).run(&mut self.0.connection, None, &statement).await?
    }
}

/// True if a session would make the feed wait before it can publish or unpublish one of these
/// tables.
pub(crate) async fn are_locked(connection: &mut PgConnection, oids: Vec<i64>) -> Result<bool, SessionError> {
    sqlx::query_scalar(LOCKED).bind(oids).fetch_one(connection).await.map_err(session_error)
}
