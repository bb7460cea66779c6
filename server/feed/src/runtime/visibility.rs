//! Waits until new snapshots see a transaction.
//!
//! Postgres writes a commit to its log before new snapshots see the transaction. With synchronous
//! replicas, the time between the two can be long. A feed reads the log. If it reported the change
//! at once, the next load would still read the old row, and would have to be repeated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::{Endpoint, Generation};
use forebay_origin::model::{self, ModelSession};
use forebay_origin::{Origin, Snapshot, Xid};
use forebay_tasks::Backoff;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use sqlx::{PgConnection, Row as _};
use tokio::sync::{Mutex, MutexGuard};

use super::address::Address;

/// The pause after the first check. It doubles with each further check.
const FIRST_PAUSE: Duration = Duration::from_micros(200);
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// How long a change may wait for its transaction to become visible before it is reported anyway.
const VISIBILITY_LIMIT: Duration = Duration::from_secs(2);

/// The interval between checks after [`VISIBILITY_LIMIT`].
const LATE_PAUSE: Duration = Duration::from_millis(250);

/// The time limit for one check, which may have to open a connection.
const CHECK_LIMIT: Duration = Duration::from_secs(5);

/// SQLSTATE "invalid parameter value": the server has not assigned this transaction id yet.
const NOT_ASSIGNED: &str = "22023";

/// Checks whether new snapshots of the primary see a transaction. It has its own connection.
pub struct Visibility {
    address: Primary,
    endpoint: Arc<Endpoint>,
    /// One task at a time asks the server.
    asker: Mutex<SnapshotPoller>,
    latest: parking_lot::Mutex<LatestSnapshot>,
}

/// The state of a committed transaction in new snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    Visible,
    /// Not visible yet, for example because a synchronous replica is stalled. Also the result if
    /// the server does not respond.
    NotYet,
    /// The server has not assigned the id. It has gone back in time, and the feed reports a gap.
    Undone,
}

/// The newest snapshot of the database's present history, and the time when it was requested.
struct LatestSnapshot {
    snapshot: Option<Snapshot>,
    asked_at: Instant,
}

enum Primary {
    Postgres(Address),
    Model(String),
}

#[derive(Default)]
struct SnapshotPoller {
    model: Option<ModelSession>,
    connection: Option<PgConnection>,
    generation: Generation,
}

impl Visibility {
    /// Creates the check for the primary at `url`. `None` if that is not Postgres.
    pub fn of(origin: &Origin) -> Option<Visibility> {
        let address = match model::address(origin.config().feed_url()) {
            Some(address) => Primary::Model(address.to_owned()),
            None => Primary::Postgres(Address::of_origin(origin, "visibility")?),
        };
        let latest = LatestSnapshot { snapshot: None, asked_at: Instant::now() }.into();
        Some(Visibility { address, endpoint: Arc::clone(origin.endpoint_of_feeds()), asker: Mutex::default(), latest })
    }

    /// Discards the last snapshot, because the database may have gone back in time. That snapshot
    /// would seem to see new transactions.
    pub fn begin_anew(&self) {
        *self.latest.lock() = LatestSnapshot { snapshot: None, asked_at: Instant::now() };
    }

    /// Closes the connection, unless a check uses it.
    pub fn close_idle(&self) {
        if let Ok(mut asker) = self.asker.try_lock() {
            asker.connection = None;
        }
    }

    /// Waits briefly until new snapshots see the transaction.
    pub fn wait_briefly(&self, xid: Xid) -> BoxFuture<'_, Seen> {
        async move {
            let seen = async {
                let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
                while !self.sees(xid).await? {
                    if backoff.is_longest() && self.is_of_another_server(xid).await? {
                        return Ok(Seen::Undone);
                    }
                    tokio::time::sleep(backoff.advance()).await;
                }
                Ok::<_, sqlx::Error>(Seen::Visible)
            };
            tokio::time::timeout(VISIBILITY_LIMIT, seen).await.ok().and_then(Result::ok).unwrap_or(Seen::NotYet)
        }
        .boxed()
    }

    /// Waits without a time limit until the transaction is visible or undone. After an error, it
    /// checks again.
    pub fn wait_for(&self, xid: Xid) -> BoxFuture<'_, Seen> {
        async move {
            loop {
                let checked = tokio::time::timeout(CHECK_LIMIT, async {
                    if self.sees(xid).await? {
                        return Ok(Some(Seen::Visible));
                    }
                    Ok::<_, sqlx::Error>(self.is_of_another_server(xid).await?.then_some(Seen::Undone))
                });
                if let Ok(Ok(Some(seen))) = checked.await {
                    return seen;
                }
                tokio::time::sleep(LATE_PAUSE).await;
            }
        }
        .boxed()
    }

    /// True if new snapshots see the transaction. Tasks check one after the other, and usually use
    /// the snapshot of the last check.
    async fn sees(&self, xid: Xid) -> Result<bool, sqlx::Error> {
        let since = Instant::now();
        if self.has_seen(xid) {
            return Ok(true);
        }
        let mut asker = self.asker().await;
        if !self.has_seen(xid) && self.latest.lock().asked_at < since {
            let asked_at = Instant::now();
            let snapshot = match &self.address {
                Primary::Postgres(address) => Box::pin(asker.snapshot(address)).await?,
                Primary::Model(address) => Box::pin(asker.snapshot_of_model(address)).await,
            };
            let mut latest = self.latest.lock();
            if latest.asked_at < asked_at {
                *latest = LatestSnapshot { snapshot, asked_at };
            }
        }
        Ok(self.has_seen(xid))
    }

    /// True if an earlier check has shown that new snapshots see the transaction.
    pub fn has_seen(&self, xid: Xid) -> bool {
        self.latest.lock().snapshot.as_ref().is_some_and(|snapshot| snapshot.sees(xid))
    }

    /// Closes a connection that may lead to a former primary.
    async fn asker(&self) -> MutexGuard<'_, SnapshotPoller> {
        let (mut asker, generation) = (self.asker.lock().await, self.endpoint.generation());
        if asker.generation != generation {
            *asker = SnapshotPoller { generation, ..SnapshotPoller::default() };
        }
        asker
    }

    async fn is_of_another_server(&self, xid: Xid) -> Result<bool, sqlx::Error> {
        let Primary::Postgres(address) = &self.address else { return Ok(false) };
        Box::pin(self.asker().await.is_unassigned(address, xid)).await
    }
}

impl SnapshotPoller {
    async fn snapshot(&mut self, address: &Address) -> Result<Option<Snapshot>, sqlx::Error> {
        let mut connection = self.connect(address).await?;
        let row = sqlx::query("SELECT pg_catalog.pg_current_snapshot()::text").fetch_one(&mut connection).await?;
        self.connection = Some(connection);
        Ok(row.try_get::<&str, _>(0)?.parse().ok())
    }

    async fn snapshot_of_model(&mut self, address: &str) -> Option<Snapshot> {
        if !self.model.as_ref().is_some_and(|session| session.is_ready) {
            self.model = ModelSession::connect(address).await.ok();
        }
        self.model.as_mut()?.snapshot().await.ok()
    }

    /// True if the server has not assigned the id yet.
    async fn is_unassigned(&mut self, address: &Address, xid: Xid) -> Result<bool, sqlx::Error> {
        let mut connection = self.connect(address).await?;
        let asked = sqlx::query("SELECT pg_catalog.pg_xact_status($1::text::xid8)").bind(xid.to_string());
        let response = asked.fetch_one(&mut connection).await;
        self.connection = Some(connection);
        match response {
            Ok(_) => Ok(false),
            Err(sqlx::Error::Database(error)) if error.code().is_some_and(|code| code == NOT_ASSIGNED) => Ok(true),
            Err(error) => {
                self.connection = None;
                Err(error)
            }
        }
    }

    /// Takes the stored connection, or opens one. The caller stores it again only after a
    /// successful request. So a connection whose request failed or was cancelled is not used again.
    async fn connect(&mut self, address: &Address) -> Result<PgConnection, sqlx::Error> {
        match self.connection.take() {
            Some(connection) => Ok(connection),
            None => Ok(address.connect_to_primary().await.map_err(std::io::Error::other)?.0),
        }
    }
}
