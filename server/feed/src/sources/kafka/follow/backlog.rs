//! Shows the feed's lag and the problems of the topics in its status.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_origin::Diagnostic;
use forebay_origin::internals::{SessionError, session_error};
use parking_lot::Mutex;
use sqlx::postgres::PgConnection;
use tokio::sync::watch;

use super::Follower;
use crate::change::FeedPosition;
use crate::sources::kafka::lag::Lag;
use crate::status::Health;

/// The interval at which the lag in the status is updated.
const SHOW_EVERY: Duration = Duration::from_millis(250);

/// The number of changed rows in the tables with the schemas `$1` and the names `$2`.
const CHANGED_ROWS: &str = "
    SELECT coalesce(sum(n_tup_ins + n_tup_upd + n_tup_del), 0)::int8 FROM pg_catalog.pg_stat_user_tables
    WHERE (schemaname::text, relname::text) IN (SELECT * FROM unnest($1::text[], $2::text[]))";

/// Updates the lag in the status. It runs beside the follower, which may wait long for a response.
pub(super) async fn show_lag(lag: Arc<Mutex<Lag>>, health: Arc<Health>, confirmed: watch::Receiver<FeedPosition>) -> ! {
    loop {
        tokio::time::sleep(SHOW_EVERY).await;
        let mut lag = lag.lock();
        lag.confirm(confirmed.borrow().at());
        let figures = (lag.age(Instant::now()), lag.messages());
        health.update(|status| (status.unconfirmed_for, status.lag_messages) = figures);
    }
}

impl Follower {
    /// Estimates the number of messages that wait in partitions that cannot be read. Each changed
    /// row is one message, so the estimate is the number of rows that were changed and not read,
    /// by the database's statistics.
    pub(super) async fn estimate_unreported(&mut self, control: &mut PgConnection) -> Result<(), SessionError> {
        let (schemas, names): (Vec<&str>, Vec<&str>) =
            self.counted_tables.iter().map(|(schema, name)| (schema.as_str(), name.as_str())).unzip();
        let asking = async {
            sqlx::query_scalar(CHANGED_ROWS).bind(schemas).bind(names).fetch_one(control).await.map_err(session_error)
        };
        let changed: i64 = self.context.ask(asking).await?;
        let counters = &self.context.health.counters;
        let unread = changed - (counters.rows.load(Relaxed) - counters.unmapped.load(Relaxed)) as i64;
        // The statistics are late by some seconds, and they can be reset.
        let least = self.least_unread.map_or(unread, |least| least.min(unread));
        self.least_unread = Some(least);
        self.lag.lock().unreported = unread.abs_diff(least);
        Ok(())
    }

    /// Replaces the problems of the brokers and topics, and logs the new ones.
    pub(super) fn report_obstacles(&mut self, obstacles: Vec<Diagnostic>) {
        for diagnostic in obstacles.iter().filter(|diagnostic| !self.obstacles.contains(diagnostic)) {
            tracing::warn!(diagnostic = diagnostic.as_log_line(), "the change feed cannot read all its topics");
        }
        let former = std::mem::replace(&mut self.obstacles, obstacles);
        self.show_obstacles(&former);
    }

    /// Puts the problems of the brokers and topics before the other errors, in place of `former`.
    pub(super) fn show_obstacles(&self, former: &[Diagnostic]) {
        self.context.health.update(|status| {
            status.diagnostics.retain(|diagnostic| !former.contains(diagnostic));
            status.diagnostics.splice(..0, self.obstacles.iter().cloned());
        });
    }
}
