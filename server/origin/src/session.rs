//! A connection to Postgres or SQLite, and its errors.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sqlx::sqlite::SqliteConnectOptions;

use crate::connect::{Database, LoginError, Purpose};
use crate::endpoint::Reached;
use crate::group::Shape;
use crate::group::pattern::{Captures, KeyPattern};
use crate::learned::profile::Profile;
use crate::load::results::{Oversize, Results};
use crate::model::{self, ModelSession};
use crate::postgres::ProfileSettings;
use crate::postgres::{LargeScan, PostgresConnector, PostgresPlan, PostgresSession};
use crate::sql::placeholder::Query;
use crate::sqlite::{self, SqlitePlan, SqliteSession};
use crate::write::plan::{Failure, PreparedWrite, WriteLimits, WritePlan, WriteQueries};
use crate::write::{WriteError, Written};

/// The options for connecting to one database.
#[derive(Debug)]
pub(crate) enum Connector {
    Postgres(Box<PostgresConnector>),
    Sqlite(Box<SqliteConnectOptions>),
    Model(String),
}

/// An open connection.
#[derive(Debug)]
pub enum OriginSession {
    Postgres(Box<PostgresSession>),
    Sqlite(SqliteSession),
    Model(Box<ModelSession>),
}

/// The prepared statements of a group's query, and a check for captures (variable parts of a key)
/// that cannot be parameters.
#[derive(Debug)]
pub enum Plan {
    Postgres(Box<PostgresPlan>),
    Sqlite(SqlitePlan),
    Model,
}

/// A group's settings `load`, `load_many` and `as`.
#[derive(Debug, Clone)]
pub(crate) struct LoadQuery {
    pub(crate) query: Query,
    pub(crate) many: Option<ManyQuery>,
    pub(crate) shape: Shape,
    pub(crate) key: KeyPattern,
    /// True if a value also describes the columns, as that of a learned query does.
    pub(crate) has_columns: bool,
    /// True for the `SELECT *` of a table, which must not return a secret that a migration has
    /// added.
    pub(crate) refuses_secrets: bool,
    /// For a query of the Postgres port, whose values are the rows as Postgres sends them.
    pub(crate) profile: Option<Arc<Profile>>,
}

/// A query for many keys. Its parameters are arrays of captures. Its rows have a column for each
/// capture, so that each row can be assigned to its key.
#[derive(Debug, Clone)]
pub(crate) struct ManyQuery {
    pub(crate) query: Query,
    pub(crate) captures: Vec<String>,
}

/// A column of `load`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedColumn {
    pub name: String,
    /// The column's type, if the database may return another text than a client has written.
    pub normalising_type: Option<String>,
}

/// A key that matches its group's pattern, and the positions of its captures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MatchedKey {
    pub(crate) key: Bytes,
    pub(crate) captures: Captures,
}

impl ManyQuery {
    /// The name of the capture that is parameter `number`, from 1.
    pub(crate) fn capture(&self, number: usize) -> &str {
        number.checked_sub(1).and_then(|index| self.captures.get(index)).map(String::as_str).unwrap_or_default()
    }
}

impl MatchedKey {
    /// The capture for the parameter `number`, from 1. Empty if the pattern has no such capture.
    pub(crate) fn parameter(&self, number: usize) -> &[u8] {
        let range = number.checked_sub(1).and_then(|index| self.captures.range(index));
        range.and_then(|range| self.key.get(range)).unwrap_or_default()
    }
}

/// An error, with the name of the setting that has caused it.
pub(crate) type SettingError = (&'static str, SessionError);

/// The error of a connection or a statement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// Connecting failed, the login was refused, or the connection broke. Also an error that
    /// another server may not have, such as a lack of resources.
    #[error("{0}")]
    Unreachable(String),
    /// The database cancelled the query because it took too long. With SQLite, also a wait for a
    /// lock that took too long.
    #[error("the query took too long")]
    TooSlow,
    /// The result was given up because of its size.
    #[error("the result is too large")]
    TooLarge(Oversize),
    /// The database refused the statement.
    #[error("{message}")]
    Statement { code: String, message: String, hint: String },
    /// The query cannot be used: its parameters or its columns do not fit.
    #[error("{problem}")]
    Unfit { problem: String, hint: String },
}

impl SessionError {
    /// The cause for a [`crate::Diagnostic`], if the database has refused the statement.
    pub fn refusal(&self) -> Option<crate::Cause> {
        let SessionError::Statement { code, .. } = self else { return None };
        Some(crate::Cause::Refused(code.clone()))
    }
}

/// Refuses columns with equal names, unless the shape needs no names.
pub(crate) fn refuse_equal_names(shape: Shape, names: &[&str]) -> Result<(), SessionError> {
    let is_second = |(at, name): &(usize, &&str)| names[..*at].iter().filter(|other| other == name).count() == 1;
    let repeated: Vec<String> =
        names.iter().enumerate().filter(is_second).map(|(_, name)| format!("\"{name}\"")).collect();
    if repeated.is_empty() || shape == Shape::Rows {
        return Ok(());
    }
    Err(SessionError::unfit(
        format!("several columns are called {}", repeated.join(", ")),
        "write as = \"rows\", which needs no names, or rename the columns with AS",
    ))
}

/// Refuses a query whose rows have another number of columns than the shape.
pub(crate) fn refuse_other_count(shape: Shape, columns: usize) -> Result<(), SessionError> {
    if shape.columns().is_none_or(|wanted| wanted == columns) {
        return Ok(());
    }
    let (wanted, hint) = match shape {
        Shape::SortedSet => ("an element of a sorted set is two columns", "select the member, and then its score"),
        Shape::List => ("an element of a list is one column", "select only the column with the element"),
        Shape::Set => ("a member of a set is one column", "select only the column with the member"),
        _ => ("a string is one column", "select only the column with the value, or write as = \"json\" or \"hash\""),
    };
    Err(SessionError::unfit(format!("{wanted}, but the query returns {columns}"), hint))
}

impl SessionError {
    pub fn unfit(problem: impl Into<String>, hint: impl Into<String>) -> Self {
        SessionError::Unfit { problem: problem.into(), hint: hint.into() }
    }

    /// True if a lock can be the cause: a time limit has ended the statement, or a deadlock has.
    pub fn is_of_lock(&self) -> bool {
        match self {
            SessionError::Statement { code, .. } => code == "55P03" || code == "40P01",
            other => matches!(other, SessionError::TooSlow),
        }
    }

    /// The error of a plan that was made for another schema. Postgres reports a changed result of a
    /// prepared statement with the same code.
    pub(crate) fn outdated() -> Self {
        let message = "the tables of the query have changed during the load".to_owned();
        SessionError::Statement { code: "0A000".to_owned(), message, hint: String::new() }
    }

    /// The same error, with the setting at the beginning of its message.
    pub(crate) fn about(self, setting: &'static str) -> Self {
        match self {
            SessionError::Statement { code, message, hint } => {
                SessionError::Statement { code, message: format!("{setting}: {message}"), hint }
            }
            SessionError::Unfit { problem, hint } => {
                SessionError::Unfit { problem: format!("{setting}: {problem}"), hint }
            }
            other => other,
        }
    }

    /// True if a parameter's value may be the cause, so that other keys of the batch can succeed.
    /// Class 22 is "data exception", 21 "cardinality violation", and P0 an error from a function.
    pub(crate) fn may_concern_one_key(&self) -> bool {
        let SessionError::Statement { code, .. } = self else {
            return false;
        };
        ["22", "21", "P0"].iter().any(|class| code.starts_with(class))
    }

    /// True if the cause may be a schema that has changed since the statement was prepared. Class
    /// 42 is "syntax error or access rule violation", and 0A "feature not supported", which
    /// Postgres reports for a changed result type.
    pub(crate) fn may_be_schema_change(&self) -> bool {
        let SessionError::Statement { code, .. } = self else {
            return false;
        };
        ["42", "0A"].iter().any(|class| code.starts_with(class))
    }
}

impl Connector {
    /// Parses a URL. `timeout` becomes the statement timeout of Postgres, so that Postgres ends a
    /// query whose caller has given up. With SQLite, a query waits for a lock for at most half of
    /// `timeout`, and a connection can cache the prepared statements of `groups` groups.
    pub(crate) fn parse(url: &str, timeout: Duration, groups: usize) -> Result<Self, String> {
        if let Some(address) = model::address(url) {
            return Ok(Connector::Model(address.to_owned()));
        }
        match url.split_once("://").map(|(scheme, _)| scheme) {
            Some("postgres" | "postgresql") => {
                Ok(Connector::Postgres(Box::new(PostgresConnector::parse(url, timeout)?)))
            }
            Some("sqlite") => Ok(Connector::Sqlite(Box::new(sqlite::connect_options(url, timeout, groups)?))),
            _ => Err("it is neither postgres://… nor sqlite://FILE".to_owned()),
        }
    }

    /// True if both are for the same kind of database.
    pub(crate) fn same_kind(&self, other: &Connector) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// `None` for SQLite.
    pub(crate) fn postgres(&self) -> Option<&Database> {
        match self {
            Connector::Postgres(connector) => Some(&connector.database),
            Connector::Sqlite(_) | Connector::Model(_) => None,
        }
    }

    pub(crate) async fn connect(&self, purpose: Purpose<'_>) -> Result<OriginSession, SessionError> {
        match self {
            Connector::Postgres(connector) => {
                PostgresSession::connect(connector, purpose).await.map(Box::new).map(OriginSession::Postgres)
            }
            Connector::Sqlite(options) => SqliteSession::connect(options).await.map(OriginSession::Sqlite),
            Connector::Model(address) => ModelSession::connect(address).await.map(Box::new).map(OriginSession::Model),
        }
    }

    /// Logs in and out again. `None` for a standby, and for SQLite.
    pub(crate) async fn identify(&self, purpose: Purpose<'_>) -> Result<Option<Reached>, LoginError> {
        if let Connector::Postgres(connector) = self {
            let mut login = connector.database.try_hosts(purpose).await?;
            let reached = login.reached.take();
            login.close().await;
            return Ok(reached);
        }
        let connecting = tokio::time::timeout(purpose.timeout, self.connect(purpose)).await;
        let session = connecting.unwrap_or(Err(SessionError::TooSlow));
        let session = session.map_err(|error| LoginError { error, has_answered: false })?;
        let reached = session.reached().cloned();
        session.close().await;
        Ok(reached)
    }
}

impl OriginSession {
    /// True if the server was a standby when the connection was opened.
    pub(crate) fn is_of_standby(&self) -> bool {
        matches!(self, OriginSession::Postgres(session) if session.of_standby)
    }

    /// The primary at the time of the login. `None` for a standby, and for SQLite.
    pub(crate) fn reached(&self) -> Option<&Reached> {
        match self {
            OriginSession::Postgres(session) => session.reached.as_ref(),
            OriginSession::Sqlite(_) => None,
            OriginSession::Model(session) => session.reached.as_ref(),
        }
    }

    /// True if a pooler leads to another primary than at the login. The last query has not run then.
    pub(crate) fn has_moved(&self) -> bool {
        matches!(self, OriginSession::Postgres(session) if session.has_moved)
    }

    /// False if a query was given up before its end. Then the connection must be closed.
    pub(crate) fn is_ready(&self) -> bool {
        match self {
            OriginSession::Postgres(session) => session.is_ready(),
            OriginSession::Sqlite(_) => true,
            OriginSession::Model(session) => session.is_ready,
        }
    }

    /// The same connection, whose statements can change nothing from now on.
    pub(crate) async fn into_read_only(mut self) -> Result<OriginSession, SessionError> {
        match &mut self {
            OriginSession::Postgres(session) => session.make_read_only(),
            OriginSession::Sqlite(session) => session.make_read_only().await?,
            OriginSession::Model(_) => {}
        }
        Ok(self)
    }

    /// True if the server is read-only for all roles, as a former primary is.
    pub(crate) async fn is_demoted(&mut self) -> Result<bool, SessionError> {
        match self {
            OriginSession::Postgres(session) => session.is_demoted().await,
            OriginSession::Sqlite(_) | OriginSession::Model(_) => Ok(false),
        }
    }

    /// Gives each exchange these settings, until the next call.
    pub(crate) fn use_settings(&mut self, settings: Option<&Arc<ProfileSettings>>) {
        if let OriginSession::Postgres(session) = self {
            session.settings.wanted = settings.cloned();
        }
    }

    /// The last row of one of Forebay's own queries of the catalog.
    pub(crate) async fn own_row(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        let OriginSession::Postgres(session) = self else { return Err(SessionError::unfit("this needs Postgres", "")) };
        Ok(session.own_rows(sql, &[]).await?.pop().unwrap_or_default())
    }

    /// As [`Self::own_row`], for a query that depends on no setting. So the session keeps its own.
    pub(crate) async fn own_row_with_any_settings(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        let OriginSession::Postgres(session) = self else { return self.own_row(sql).await };
        session.settings.accepts_any = true;
        let rows = session.own_rows(sql, &[]).await;
        session.settings.accepts_any = false;
        Ok(rows?.pop().unwrap_or_default())
    }

    /// The last row of a query to Postgres.
    pub(crate) async fn last_row(&mut self, sql: &str) -> Result<Vec<String>, SessionError> {
        let OriginSession::Postgres(session) = self else { return Err(SessionError::unfit("this needs Postgres", "")) };
        Ok(session.rows(sql, &[]).await?.pop().unwrap_or_default())
    }

    /// Checks that the database answers.
    pub(crate) async fn ping(&mut self) -> Result<(), SessionError> {
        match self {
            OriginSession::Postgres(session) => session.ping().await,
            OriginSession::Sqlite(session) => session.ping().await,
            OriginSession::Model(session) => session.snapshot().await.map(drop),
        }
    }

    /// Prepares a group's queries.
    ///
    /// # Errors
    /// Returns the error with the name of the setting that caused it.
    pub(crate) async fn plan(&mut self, load: &LoadQuery) -> Result<Plan, SettingError> {
        match self {
            OriginSession::Postgres(session) => session.plan(load).await.map(Box::new).map(Plan::Postgres),
            OriginSession::Sqlite(session) => {
                session.plan(load).await.map(Plan::Sqlite).map_err(|error| ("load", error))
            }
            OriginSession::Model(_) => Ok(Plan::Model),
        }
    }

    /// True if a new plan would be the same.
    pub(crate) async fn is_current(&mut self, plan: &Plan) -> Result<bool, SessionError> {
        match (self, plan) {
            (OriginSession::Postgres(session), Plan::Postgres(plan)) => session.is_plan_current(plan).await,
            _ => Ok(true),
        }
    }

    /// Starts the group's queries for no key. They fail if they would fail for every key.
    pub(crate) async fn try_plan(&mut self, plan: &Plan) -> Result<(), SettingError> {
        match (self, plan) {
            (OriginSession::Postgres(session), Plan::Postgres(plan)) => session.try_plan(plan).await,
            (OriginSession::Sqlite(session), Plan::Sqlite(plan)) => {
                session.try_plan(plan).await.map_err(|error| ("load", error))
            }
            _ => Ok(()),
        }
    }

    /// The columns of `load`. The plan must be current.
    pub(crate) async fn columns(&mut self, plan: &Plan) -> Result<Vec<LoadedColumn>, SessionError> {
        match (self, plan) {
            (_, Plan::Postgres(plan)) => Ok(plan.columns()),
            (OriginSession::Sqlite(session), Plan::Sqlite(plan)) => session.loaded_columns(plan).await,
            (_, Plan::Model) => Ok(Vec::new()),
            _ => Err(SessionError::unfit("the targets are databases of different kinds", "")),
        }
    }

    /// The columns of the tables and row types with these names. SQLite has no row types.
    pub(crate) async fn columns_of_tables(&mut self, names: &[String]) -> Result<Vec<String>, SessionError> {
        match self {
            OriginSession::Postgres(session) => session.columns_of_tables(names).await,
            OriginSession::Sqlite(_) | OriginSession::Model(_) => Ok(Vec::new()),
        }
    }

    /// Lets the database analyse the plan's statements again, unless it has done so since `time`.
    pub(crate) fn prepare_again(&mut self, plan: &Plan, time: std::time::Instant) {
        if let (OriginSession::Postgres(session), Plan::Postgres(plan)) = (self, plan) {
            session.prepare_again(plan, time);
        }
    }

    /// Decides how the plan loads batches, unless that is known.
    pub(crate) async fn weigh_batch(&mut self, plan: &Plan, keys: &[&MatchedKey]) -> Result<(), SessionError> {
        match (self, plan) {
            (OriginSession::Postgres(session), Plan::Postgres(plan)) if keys.len() > 1 && !plan.is_weighed() => {
                Box::pin(session.weigh_batch(plan, keys)).await
            }
            _ => Ok(()),
        }
    }

    /// The large tables that each load reads completely, as far as the database tells.
    pub async fn large_scans(&mut self, plan: &Plan) -> Vec<LargeScan> {
        match (self, plan) {
            (OriginSession::Postgres(session), Plan::Postgres(plan)) => {
                session.large_scans(plan).await.unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// Loads keys into `results`, in their order. The plan must accept all of them.
    pub(crate) async fn load(
        &mut self,
        plan: &Plan,
        keys: &[&MatchedKey],
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        match (self, plan) {
            (OriginSession::Postgres(session), Plan::Postgres(plan)) => session.load(plan, keys, results).await,
            (OriginSession::Sqlite(session), Plan::Sqlite(plan)) => Box::pin(session.load(plan, keys, results)).await,
            (OriginSession::Model(session), _) => Box::pin(session.load(keys, results)).await,
            _ => Err(SessionError::unfit("the targets are databases of different kinds", "")),
        }
    }

    /// Prepares a group's statements for writes.
    ///
    /// # Errors
    /// Returns the error with the name of the setting that caused it.
    pub(crate) async fn plan_writes(&mut self, queries: &WriteQueries) -> Result<WritePlan, SettingError> {
        match self {
            OriginSession::Postgres(session) => {
                session.plan_writes(queries).await.map(Box::new).map(WritePlan::Postgres)
            }
            OriginSession::Sqlite(session) => session.plan_writes(queries).await.map(WritePlan::Sqlite),
            OriginSession::Model(_) => Ok(WritePlan::Model),
        }
    }

    /// True if the plan accepts the same writes as a new plan would.
    pub(crate) async fn are_writes_current(&mut self, plan: &WritePlan) -> Result<bool, SessionError> {
        match (self, plan) {
            (OriginSession::Postgres(session), WritePlan::Postgres(plan)) => session.are_writes_current(plan).await,
            _ => Ok(true),
        }
    }

    /// Makes changes in one transaction, in their order. The plan must accept all of them. With
    /// `each_by_itself`, a change that the database refuses does not stop the others.
    pub(crate) async fn write(
        &mut self,
        plan: &WritePlan,
        writes: &[PreparedWrite],
        each_by_itself: bool,
        limits: WriteLimits,
    ) -> Result<Vec<Result<Written, WriteError>>, Failure> {
        match (self, plan) {
            (OriginSession::Postgres(session), WritePlan::Postgres(plan)) => {
                session.write(plan, writes, each_by_itself, limits).await
            }
            (OriginSession::Sqlite(session), WritePlan::Sqlite(plan)) => {
                session.write(plan, writes, each_by_itself, limits.until).await
            }
            (OriginSession::Model(session), _) => session.write(writes, limits.until).await,
            _ => Err(Failure::try_again("the targets are databases of different kinds")),
        }
    }

    /// Ends the session and closes the connection.
    pub async fn close(self) {
        match self {
            OriginSession::Postgres(session) => session.close().await,
            OriginSession::Sqlite(session) => session.close().await,
            OriginSession::Model(_) => {}
        }
    }
}

impl Plan {
    /// True if the captures of `matched` can be the query's parameters. Otherwise no row can have
    /// the key.
    pub(crate) fn accepts(&self, matched: &MatchedKey) -> bool {
        match self {
            Plan::Postgres(plan) => plan.accepts(matched),
            Plan::Sqlite(plan) => plan.accepts(matched),
            Plan::Model => true,
        }
    }

    /// The error for a key that the plan does not accept. `None` if the key is just absent.
    pub(crate) fn refusal(&self, matched: &MatchedKey) -> Option<String> {
        match self {
            Plan::Postgres(plan) => plan.refusal(matched),
            Plan::Sqlite(_) | Plan::Model => None,
        }
    }

    /// See [`crate::Loaded::is_other_spelling`].
    pub(crate) fn is_other_spelling(&self, matched: &MatchedKey) -> bool {
        matches!(self, Plan::Postgres(plan) if plan.is_other_spelling(matched))
    }

    /// True if many keys need at most one round trip. SQLite needs a query for each key, but no
    /// round trip, because it runs in this process.
    pub(crate) fn is_batched(&self) -> bool {
        match self {
            Plan::Postgres(plan) => plan.is_batched(),
            Plan::Sqlite(_) | Plan::Model => true,
        }
    }

    /// The number of statements for `keys` keys.
    pub(crate) fn statements_for(&self, keys: usize) -> usize {
        match self {
            Plan::Postgres(plan) => plan.statements_for(keys),
            Plan::Sqlite(_) | Plan::Model => keys,
        }
    }
}
