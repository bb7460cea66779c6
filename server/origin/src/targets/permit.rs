//! The right to run queries on a database.
//!
//! A query needs a [`Permit`]. A permit opens a connection only if none is idle ([`super::opening`]).
//! There are never more permits or more connections than the limit, even while a database recovers.
//!
//! Permits replace sqlx's pool. If a database refuses connections, that pool tries again and again
//! until the acquire timeout. So every miss during an outage would wait, and the circuit breaker
//! ([`crate::targets::breaker`]) would not see the failures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Targets;
use super::share::Held;
use super::target::{Connection, Target, within};
use crate::load::TargetId;
use crate::logging::failures::Report;
use crate::logging::text::on_one_line;
use crate::session::SessionError;
use crate::targets::breaker::{BreakerState, Pass, QueryOutcome};

/// A connection that was idle for longer is pinged before it is used.
const PING_AFTER_IDLE: Duration = Duration::from_secs(1);

/// The right to run queries on a database, with at most one connection.
#[derive(Debug)]
pub(crate) struct Permit {
    targets: Arc<Targets>,
    index: usize,
    pass: Pass,
    idle: Option<Connection>,
    /// `None` for a probe.
    held: Option<Held>,
    outcome: QueryOutcome,
    /// True if a connection to a standby is of no use.
    pub(super) needs_primary: bool,
}

impl Targets {
    pub(super) fn grant(
        self: &Arc<Self>,
        index: usize,
        pass: Pass,
        idle: Option<Connection>,
        held: Option<Held>,
    ) -> Permit {
        Permit {
            targets: Arc::clone(self),
            index,
            pass,
            idle,
            held,
            outcome: QueryOutcome::Unknown,
            needs_primary: false,
        }
    }
}

impl Permit {
    pub(crate) fn target(&self) -> TargetId {
        self.database().id
    }

    /// A working connection: an idle one, or a new one. A connection that was idle for longer than
    /// [`PING_AFTER_IDLE`] must first answer a ping. While logins fail, its server must still be writable,
    /// because a read-only one has probably been replaced.
    pub(crate) async fn connection(&mut self) -> Result<Connection, SessionError> {
        let is_in_doubt = self.index == 0
            && self.database().established_connections() > 0
            && self.targets.primary().recheck().await.outcome.casts_doubt();
        let now = Instant::now();
        let is_fit = |idle: &Connection| {
            idle.generation == self.targets.primary().generation()
                && idle.reader_until.is_none_or(|until| now < until && !self.needs_primary)
        };
        let Some(mut idle) = self.idle.take() else {
            return Box::pin(self.connect()).await;
        };
        let (is_fresh, limit) = (now.duration_since(idle.idle_since) < PING_AFTER_IDLE, self.database().limits.timeout);
        if is_fit(&idle)
            && (is_fresh || Box::pin(within(limit, idle.session.ping())).await.is_ok())
            && (!is_in_doubt || matches!(Box::pin(within(limit, idle.session.is_demoted())).await, Ok(false)))
            // A login may have reached another server during these round trips.
            && is_fit(&idle)
        {
            return Ok(idle);
        }
        // The other idle connections are older, and probably no better.
        let others = std::mem::take(&mut self.database().state.lock().idle);
        drop((idle, others));
        Box::pin(self.connect()).await
    }

    /// Waits for a new connection, or for one that another permit returns. If there is no open
    /// connection, an error counts as a failure of the database.
    pub(super) async fn connect(&mut self) -> Result<Connection, SessionError> {
        let (limit, mut refusal) = (self.database().login_limit(), None);
        let next = async {
            loop {
                let connection = self.targets.next_connection(self.index, &mut refusal).await?;
                if connection.generation == self.targets.primary().generation() {
                    return Ok(connection);
                }
            }
        };
        let error = match within(limit, next).await {
            Ok(connection) => return Ok(connection),
            Err(error) => refusal.unwrap_or(error),
        };
        let unreachable = SessionError::Unreachable(error.to_string());
        if !self.database().may_free_a_connection(&error) {
            self.failed(&unreachable);
        }
        Err(unreachable)
    }

    /// Notes that the database answered, and keeps the connection for the next query, unless the
    /// connection is too old, or in the middle of a result.
    pub(crate) fn answered(&mut self, mut connection: Connection) {
        let now = Instant::now();
        self.outcome = QueryOutcome::Answered;
        self.report_success(now);
        connection.idle_since = now;
        connection.session.use_settings(None);
        let target = self.database();
        if connection.session.is_ready() && target.state.lock().can_keep(&connection, &target.limits, now) {
            self.idle = Some(connection);
        }
    }

    /// Notes that the server refuses writes, as a former primary does, or that a pooler leads to
    /// another server. Closes the idle connections, so that the next ones look for the primary again.
    /// This is no failure of the database.
    pub(crate) fn leave_server(&mut self) {
        self.outcome = QueryOutcome::Answered;
        let idle = std::mem::take(&mut self.database().state.lock().idle);
        drop(idle);
    }

    /// Records how long a query of `statements` statements took.
    pub(crate) fn measured(&self, took: Duration, statements: usize) {
        let mut state = self.database().state.lock();
        state.latency.renew(Instant::now(), took);
        state.queries += statements as u64;
    }

    /// Notes that the database failed, and closes its idle connections, because they are probably
    /// broken as well.
    pub(crate) fn failed(&mut self, error: &SessionError) {
        self.outcome = QueryOutcome::Failed;
        let broken = {
            let mut state = self.database().state.lock();
            state.failures += 1;
            state.last_failure = error.to_string().into();
            state.last_failure_at = Some(Instant::now());
            std::mem::take(&mut state.idle)
        };
        drop(broken);
        self.report_failure(error);
    }

    fn report_failure(&self, error: &SessionError) {
        let target = self.database();
        if target.outages.failed(1, Instant::now()).is_some() {
            let failed_loads = self.targets.take_failed_loads();
            let (url, reason) = (&target.shown_url, on_one_line(&error.to_string()));
            tracing::warn!(failed_loads, "queries to the database {url} fail: {reason}");
        }
    }

    fn report_success(&self, now: Instant) {
        let target = self.database();
        if let Some(Report::Over { lasted, .. }) = target.outages.succeeded(now) {
            let failed_loads = self.targets.take_failed_loads();
            tracing::info!(failed_loads, "the database {} answers again after {lasted:.1?}", target.shown_url);
        }
    }

    fn database(&self) -> &Target {
        &self.targets.all[self.index]
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let target = &self.targets.all[self.index];
        let mut state = target.state.lock();
        let before = state.breaker.state();
        // The connection is put back before the breaker can admit another query, so that the limit
        // on connections holds.
        if let Some(connection) = self.idle.take() {
            state.put_back(connection);
        }
        self.held = None;
        state.breaker.finish(self.pass, self.outcome, Instant::now(), rand::random());
        let after = state.breaker.state();
        drop(state);
        if before != after {
            // Only for debugging, because `report_failure` has already logged the outage.
            tracing::debug!(database = target.shown_url, ?before, ?after, "the circuit breaker has changed");
        }
        if after == BreakerState::Open {
            target.opened.notify_one();
        }
        self.targets.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use sqlx::sqlite::SqliteConnectOptions;

    use super::*;
    use crate::config::OriginConfig;
    use crate::load::TargetId;
    use crate::session::Connector;
    use crate::targets::Choice;

    /// The number of searches for old connections. Meanwhile, the test takes as many permits, one
    /// after the other.
    const ROUNDS: usize = 100_000;

    fn granted(targets: &Arc<Targets>) -> Permit {
        match targets.choose(&Arc::default(), &[]) {
            Choice::Granted(permit) => permit,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_permit_finds_the_idle_connection_during_a_search_for_old_ones() {
        let config = OriginConfig { max_connections: 1, ..OriginConfig::new("sqlite://") };
        let connector = Connector::Sqlite(Box::new(SqliteConnectOptions::new().in_memory(true)));
        let targets = Arc::new(Targets::new(&config, vec![connector]));
        let mut first = granted(&targets);
        let connection = first.connection().await.unwrap();
        first.answered(connection);
        drop(first);
        let searched = Arc::clone(&targets);
        let searches = tokio::spawn(async move {
            for _ in 0..ROUNDS {
                searched.target(TargetId(0)).reap().await;
            }
        });
        for _ in 0..ROUNDS {
            assert!(granted(&targets).idle.is_some(), "the permit would open a second connection");
        }
        searches.await.unwrap();
    }
}
