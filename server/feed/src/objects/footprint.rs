//! Removes the objects that feeds have created in the database, once no node needs them.

use std::time::Duration;

use forebay_origin::internals::{SessionError, session_error};
use forebay_origin::{Feed, GroupsWatch, OriginConfig};
use sqlx::postgres::PgConnection;

use super::restores;
use super::usage::Usage;
use crate::runtime::address::{Address, is_pooled};
use crate::runtime::context::{connection_prefix, is_wanted};
use crate::sources::notify::triggers;
use crate::sources::sqlite;
use crate::sources::wal::publication::Publication;
use crate::sources::wal::slot::{ListedSlot, Slot};

/// The pause between attempts to remove objects that are in use. The application's statements can
/// proceed meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a statement waits for a lock. The application's statements queue behind it meanwhile.
const LOCK_WAIT: &str = "200ms";

/// The slots, publication, triggers and functions of one feed name.
pub(crate) struct Footprint {
    pub(crate) connection: PgConnection,
    pub(crate) name: String,
}

/// The objects that no group needs, and that could not be removed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leftover {
    /// True if there are none.
    pub is_empty: bool,
    /// The log that the database keeps for a slot among them, in bytes.
    pub retained: u64,
}

/// The database did not respond, or refused a statement.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct FootprintError(#[from] SessionError);

/// Removes the objects of feeds that no group needs. `slot` is the slot in the feed's checkpoint.
pub(crate) async fn remove_unwanted(
    config: &OriginConfig,
    groups: GroupsWatch,
    slot: String,
) -> Result<Leftover, FootprintError> {
    if config.is_sqlite() {
        let is_wanted = is_wanted(&groups.borrow(), Feed::Notify);
        let is_empty = is_wanted || sqlite::remove_unused(&config.url, &config.feed_name).await?;
        return Ok(Leftover { is_empty, retained: 0 });
    }
    match Footprint::look_up(config).await {
        // No feed can have created anything through a pooler.
        Err(error) if is_pooled(&error) => Ok(Leftover { is_empty: true, retained: 0 }),
        footprint => footprint?.remove_unwanted(&groups, &slot).await,
    }
}

/// Removes all objects, as soon as no node uses them. The caller sets the time limit.
pub(crate) async fn remove_all(config: &OriginConfig) -> Result<(), FootprintError> {
    if !config.is_sqlite() {
        return Footprint::look_up(config).await?.remove_all().await;
    }
    while !sqlite::remove_unused(&config.url, &config.feed_name).await? {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

impl Footprint {
    /// Connects to a Postgres primary.
    pub(crate) async fn look_up(config: &OriginConfig) -> Result<Footprint, SessionError> {
        let name = config.feed_name.clone();
        let address = Address::parse(config.feed_url(), &format!("{name} footprint"));
        let address = address.map_err(|problem| SessionError::unfit(problem, ""))?;
        let connection = address.connect(&[("lock_timeout", LOCK_WAIT.to_owned())]).await?;
        Ok(Footprint { connection, name })
    }

    /// Removes the objects of feeds that no group needs. `slot` is the slot in the feed's
    /// checkpoint, which may be in another database by now.
    async fn remove_unwanted(mut self, groups: &GroupsWatch, slot: &str) -> Result<Leftover, FootprintError> {
        let mut is_done = true;
        for feed in [Feed::Wal, Feed::Notify] {
            let is_wanted = is_wanted(&groups.borrow(), feed);
            // After a refusal, the slot's log is still reported.
            is_done &= is_wanted || unless_refused(remove(&mut self.connection, &self.name, feed).await)?;
        }
        let mut retained = 0;
        let needs_slot = is_wanted(&groups.borrow(), Feed::Wal);
        for listed in ListedSlot::all(&mut self.connection).await?.into_iter().filter(|_| !needs_slot) {
            let is_dropped = listed.name == slot
                && !listed.is_here
                && unless_refused(Slot::drop_named(&mut self.connection, slot).await.map(|()| true))?;
            if !is_dropped && (listed.name == slot || listed.is_of(&self.name)) {
                (is_done, retained) = (false, retained.max(listed.retained));
            }
        }
        Ok(Leftover { is_empty: is_done, retained })
    }

    /// Removes all objects. This waits until no node uses them, and the caller sets the time limit.
    /// The objects of one kind of feed are removed even while the objects of the other kind are in
    /// use.
    async fn remove_all(mut self) -> Result<(), FootprintError> {
        let mut left = vec![Feed::Wal, Feed::Notify];
        loop {
            for feed in std::mem::take(&mut left) {
                if !remove(&mut self.connection, &self.name, feed).await? {
                    left.push(feed);
                }
            }
            if left.is_empty() {
                return Ok(());
            }
            self.end_slot_creation().await?;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Ends the connections that are creating a slot, because they keep the feed's objects in use.
    /// Postgres creates a slot when all open transactions have ended. Until then, it does not
    /// notice that the client has disconnected. A feed that is still open connects again.
    pub(crate) async fn end_slot_creation(&mut self) -> Result<(), SessionError> {
        let sql = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity \
                   WHERE datname = current_database() AND starts_with(application_name, $1) AND state = 'active' \
                   AND query LIKE '%pg_create_logical_replication_slot%'";
        let ended = sqlx::query(sql).bind(connection_prefix(&self.name)).execute(&mut self.connection).await;
        ended.map(drop).map_err(session_error)
    }
}

/// Turns a statement that the database has refused into `false`.
fn unless_refused(done: Result<bool, SessionError>) -> Result<bool, SessionError> {
    match done {
        Err(error @ SessionError::Statement { .. }) => {
            tracing::warn!(%error, "an object that no group needs stays in the database: see `forebay feed list`");
            Ok(false)
        }
        done => done,
    }
}

/// Removes the database objects that one kind of feed has created, as far as the connection's user
/// may drop them. Returns false if another node uses them, if a table is locked, or during a restore.
pub(crate) async fn remove(connection: &mut PgConnection, name: &str, feed: Feed) -> Result<bool, SessionError> {
    let usage = Usage::of(name, feed);
    if !usage.claim(connection).await? {
        return Ok(false);
    }
    let are_gone = match feed {
        Feed::Wal => {
            // A closed feed keeps its temporary slot for a successor.
            Slot::end_temporary(connection, name).await?;
            let are_gone = Slot::drop_all(connection, name, "").await?;
            let may_drop = are_gone && !restores::is_running(connection).await?;
            for (name, _) in Publication::all(connection, name).await?.iter().filter(|_| may_drop) {
                Publication::drop_own(connection, name).await?;
            }
            may_drop
        }
        Feed::Notify => !restores::is_running(connection).await? && triggers::drop_all(connection, name).await?,
        Feed::Kafka => true,
    };
    usage.release(connection).await?;
    Ok(are_gone)
}
