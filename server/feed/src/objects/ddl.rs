//! Alters many tables, one in each transaction, so that a locked table delays only itself.

use std::time::{Duration, Instant};

use forebay_origin::TableName;
use forebay_origin::internals::{SessionError, session_error};
use sqlx::AssertSqlSafe;
use sqlx::postgres::{PgConnection, PgRow};

/// How long a statement waits for a lock. The application's statements may queue behind it meanwhile.
const LOCK_WAIT: Duration = Duration::from_millis(200);

/// How long a step first waits for a lock that delays no query and no write. Autovacuum gives way to it
/// after the default `deadlock_timeout`.
const VACUUM_WAIT: Duration = Duration::from_millis(1200);

/// After this many failures, the steps hardly wait for locks, because the feed reads nothing meanwhile.
const FULL_WAITS: usize = 2;
const SHORT_LOCK_WAIT: Duration = Duration::from_millis(1);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The SQLSTATEs of an undefined table, function and type.
const UNDEFINED: [&str; 3] = ["42P01", "42883", "42704"];

/// Adds the schemas of the loads to the search path, until the end of the transaction.
const WIDEN_PATH: &str = "SELECT WHERE set_config('search_path', \
    concat_ws(',', 'pg_catalog', nullif(current_setting('forebay.search_path'), '')), true) IS NULL";

/// A series of transactions, with their progress in the log.
pub(crate) struct Steps {
    activity: &'static str,
    total: usize,
    done: usize,
    failed: usize,
    /// The failures after which the steps hardly wait for locks.
    full_waits: usize,
    logged: Instant,
}

impl Steps {
    pub(crate) fn new(activity: &'static str, total: usize) -> Steps {
        Steps { activity, total, done: 0, failed: 0, full_waits: FULL_WAITS, logged: Instant::now() }
    }

    /// If `is_impatient`, no step waits for a lock, because a migration may hold it for long.
    pub(crate) fn impatient_if(self, is_impatient: bool) -> Steps {
        Steps { full_waits: if is_impatient { 0 } else { self.full_waits }, ..self }
    }

    /// Runs statements that alter `table`. The inner error is the database's refusal. Only the last commit waits
    /// for the disk, because the feed checks its objects again after a crash.
    pub(crate) async fn run(
        &mut self,
        connection: &mut PgConnection,
        table: Option<&TableName>,
        statements: &str,
    ) -> Result<Result<(), SessionError>, SessionError> {
        let wait = if self.failed < self.full_waits { LOCK_WAIT } else { SHORT_LOCK_WAIT };
        let flush = if self.done + self.failed + 1 == self.total { "local" } else { "off" };
        let [wait, vacuum_wait] = [wait, VACUUM_WAIT].map(|it| format!("SET LOCAL lock_timeout = {}", it.as_millis()));
        let lock = |table| format!("{vacuum_wait}; LOCK TABLE ONLY {table} IN SHARE UPDATE EXCLUSIVE MODE");
        let lock = table.filter(|_| self.failed < self.full_waits).map(lock).unwrap_or_default();
        // Statements that are sent together are one transaction.
        let sql = format!("SET LOCAL synchronous_commit = {flush}; {lock}; {wait}; {statements}");
        let result = execute(connection, &sql).await.map(drop);
        match &result {
            Ok(()) => self.done += 1,
            Err(SessionError::Statement { .. }) => self.failed += 1,
            Err(error) => return Err(error.clone()),
        }
        if self.done > 0 && (self.done + self.failed == self.total || self.logged.elapsed() >= PROGRESS_INTERVAL) {
            tracing::info!("the change feed {}: {} of {} done", self.activity, self.done, self.total);
            self.logged = Instant::now();
        }
        Ok(result)
    }
}

/// Runs DDL as one transaction. An administrator's event trigger can need the role's search path, so
/// the statements then run again with it. They must give each function arguments of its exact types.
pub(crate) async fn execute(connection: &mut PgConnection, statements: &str) -> Result<Vec<PgRow>, SessionError> {
    let result = run(connection, statements.to_owned()).await;
    let is_undefined =
        matches!(&result, Err(SessionError::Statement { code, .. }) if UNDEFINED.contains(&code.as_str()));
    let rollback = if statements.starts_with("BEGIN;") { "ROLLBACK; " } else { "" };
    let enabled = format!("{rollback}SELECT FROM pg_event_trigger WHERE evtenabled <> 'D'");
    if !is_undefined || run(connection, enabled).await?.is_empty() {
        return result;
    }
    run(connection, format!("{WIDEN_PATH}; {statements}")).await
}

async fn run(connection: &mut PgConnection, sql: String) -> Result<Vec<PgRow>, SessionError> {
    sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(connection).await.map_err(session_error)
}
