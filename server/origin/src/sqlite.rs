//! Loads from SQLite.
//!
//! SQLite runs in this process, so a query for each key costs no round trip. A batch is one query
//! after another on one connection.
//!
//! SQLite's parameters have no declared types. A capture (a variable part of the key) is bound as
//! an integer if SQLite prints an integer like this: `42`, but not `042`. Any other capture is
//! bound as text. In a comparison with a column, SQLite converts the capture to the type of the
//! column. In a comparison with an expression, SQLite converts nothing, and `42` as an integer is
//! the more likely meaning. Write `CAST($1 AS TEXT)` to compare the capture as text.

pub(crate) mod embedded;
pub(crate) mod file;
mod writes;

pub(crate) use writes::SqliteWrites;

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryStreamExt;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqliteRow};
use sqlx::{
    AssertSqlSafe, Column, ConnectOptions, Connection, Executor, Row, SqlSafeStr, SqlStr, Statement, TypeInfo,
    Value as _, ValueRef,
};

use crate::group::Shape;
use crate::load::Value;
use crate::load::results::{KeyProblem, Results, add_row};
use crate::session::{LoadQuery, LoadedColumn, MatchedKey, SessionError, refuse_equal_names, refuse_other_count};
use file::OpenFile;

/// The number of instructions that SQLite's virtual machine runs between two checks of the
/// deadline. These instructions take some tens of microseconds.
const STEPS_BETWEEN_CHECKS: i32 = 10_000;

/// An open connection.
#[derive(Debug)]
pub struct SqliteSession {
    connection: SqliteConnection,
    options: Box<SqliteConnectOptions>,
    file: OpenFile,
    clock: Arc<QueryClock>,
    /// The version of the schema for which the cached statements were prepared.
    schema_version: Option<i64>,
}

/// A group's query as it is sent.
#[derive(Debug)]
pub struct SqlitePlan {
    sql: SqlStr,
    /// The numbers of the captures, from 1, in the order of the statement's parameters.
    parameters: Vec<usize>,
    shape: Shape,
}

/// The value of a row. `None` means that the key is absent.
type RowValue = Result<Option<Value>, KeyProblem>;

/// The deadline of a connection's queries. SQLite regularly calls the connection's progress
/// handler, which stops the query when the deadline has passed.
#[derive(Debug)]
struct QueryClock {
    epoch: Instant,
    /// In nanoseconds after `epoch`. `u64::MAX` if there is no deadline.
    until: AtomicU64,
}

impl QueryClock {
    fn set(&self, until: Option<Instant>) {
        let nanos = until.map(|until| until.saturating_duration_since(self.epoch).as_nanos());
        let nanos = nanos.and_then(|nanos| u64::try_from(nanos).ok()).unwrap_or(u64::MAX);
        self.until.store(nanos, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.epoch.elapsed().as_nanos() > u128::from(self.until.load(Ordering::Relaxed))
    }
}

/// Parses a `sqlite://` URL. The file must exist unless the URL has `mode=rwc`.
pub fn connect_options(url: &str, timeout: Duration, groups: usize) -> Result<SqliteConnectOptions, String> {
    let options = SqliteConnectOptions::from_str(url).map_err(|error| error.to_string())?;
    let read_only = url.split_once('?').is_some_and(|(_, query)| query.split('&').any(|pair| pair == "mode=ro"));
    let options = if read_only { options } else { options.journal_mode(SqliteJournalMode::Wal) };
    Ok(options.busy_timeout(timeout / 2).statement_cache_capacity(groups.max(100)).disable_statement_logging())
}

impl SqliteSession {
    pub(crate) async fn connect(options: &SqliteConnectOptions) -> Result<Self, SessionError> {
        let unreachable = |error: sqlx::Error| SessionError::Unreachable(error.to_string());
        let file = OpenFile::at(options.get_filename());
        let mut connection = options.connect().await.map_err(unreachable)?;
        let clock = Arc::new(QueryClock { epoch: Instant::now(), until: AtomicU64::new(u64::MAX) });
        let watch = Arc::clone(&clock);
        connection
            .lock_handle()
            .await
            .map_err(unreachable)?
            .set_progress_handler(STEPS_BETWEEN_CHECKS, move || !watch.is_over());
        Ok(SqliteSession { connection, options: Box::new(options.clone()), file, clock, schema_version: None })
    }

    /// Connects again if another file has taken the database's path.
    async fn follow_file(&mut self) -> Result<(), SessionError> {
        if self.file.is_replaced() {
            *self = SqliteSession::connect(&self.options).await?;
        }
        Ok(())
    }

    pub(crate) async fn make_read_only(&mut self) -> Result<(), SessionError> {
        sqlx::raw_sql("PRAGMA query_only = on").execute(&mut self.connection).await.map(drop).map_err(session_error)
    }

    pub(crate) async fn ping(&mut self) -> Result<(), SessionError> {
        self.connection.ping().await.map_err(session_error)
    }

    pub(crate) async fn close(self) {
        // The connection is gone in any case.
        let _ = self.connection.close().await;
    }

    pub(crate) async fn plan(&mut self, load: &LoadQuery) -> Result<SqlitePlan, SessionError> {
        self.follow_file().await?;
        let parameters = load.query.used();
        let numbered = load.query.replace(|number| format!("?{}", parameters.partition_point(|p| *p < number) + 1));
        let sql = AssertSqlSafe(numbered).into_sql_str();
        let statement = self.connection.prepare(sql.clone()).await.map_err(session_error)?;
        refuse_unfit_columns(load.shape, statement.columns().iter().map(Column::name))?;
        Ok(SqlitePlan { sql, parameters, shape: load.shape })
    }

    /// The columns that the query has now.
    pub(crate) async fn loaded_columns(&mut self, plan: &SqlitePlan) -> Result<Vec<LoadedColumn>, SessionError> {
        self.follow_schema().await?;
        let statement = self.connection.prepare(plan.sql.clone()).await.map_err(session_error)?;
        let names = statement.columns().iter().map(|column| column.name().to_owned());
        Ok(names.map(|name| LoadedColumn { name, normalising_type: None }).collect())
    }

    /// Empties the cache of statements if the schema has changed, because sqlx keeps the names of a
    /// statement's columns.
    async fn follow_schema(&mut self) -> Result<(), SessionError> {
        let version = sqlx::query_scalar("PRAGMA schema_version").fetch_one(&mut self.connection).await;
        let version = Some(version.map_err(session_error)?);
        if version != self.schema_version {
            // SQLite reads a changed schema only when a statement runs, not when one is prepared.
            self.connection.execute("SELECT count(*) FROM sqlite_schema").await.map_err(session_error)?;
            self.connection.clear_cached_statements().await.map_err(session_error)?;
            self.schema_version = version;
        }
        Ok(())
    }

    /// Fails if the query names a table or a column that is gone.
    pub(crate) async fn try_plan(&mut self, plan: &SqlitePlan) -> Result<(), SessionError> {
        self.loaded_columns(plan).await.map(drop)
    }

    /// Loads keys that the plan accepts.
    pub(crate) async fn load(
        &mut self,
        plan: &SqlitePlan,
        keys: &[&MatchedKey],
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        self.follow_file().await?;
        self.clock.set(Some(Instant::now() + results.time_limit()));
        let loaded = self.load_each(plan, keys, results).await;
        self.clock.set(None);
        loaded
    }

    async fn load_each(
        &mut self,
        plan: &SqlitePlan,
        keys: &[&MatchedKey],
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        self.follow_schema().await?;
        for (index, key) in keys.iter().enumerate() {
            self.load_one(plan, key, index, results).await?;
        }
        Ok(())
    }

    /// SQLite hands over whole rows, so a row is counted after it was read.
    async fn load_one(
        &mut self,
        plan: &SqlitePlan,
        key: &MatchedKey,
        index: usize,
        results: &mut Results<'_>,
    ) -> Result<(), SessionError> {
        let mut query = sqlx::query(plan.sql.clone());
        for number in &plan.parameters {
            let text = std::str::from_utf8(key.parameter(*number)).unwrap_or_default();
            query = match integer(text) {
                Some(integer) => query.bind(integer),
                None => query.bind(text),
            };
        }
        let mut rows = query.fetch(&mut self.connection);
        let mut has_row = false;
        while let Some(row) = rows.try_next().await.map_err(session_error)? {
            if std::mem::replace(&mut has_row, true) && !plan.shape.has_many_rows() {
                results.keys[index] = Err(KeyProblem::SeveralRows);
                break;
            }
            let value = plan.value(&row);
            results.count(index, value.iter().flatten().map(Value::bytes).sum()).await?;
            add_row(&mut results.keys[index], value);
        }
        Ok(())
    }
}

impl SqlitePlan {
    /// True if each capture in the query is valid UTF-8 without a NUL byte. Nothing else is
    /// checked, because SQLite itself converts a capture to the type of the column.
    pub(crate) fn accepts(&self, matched: &MatchedKey) -> bool {
        self.parameters.iter().all(|number| {
            let text = matched.parameter(*number);
            std::str::from_utf8(text).is_ok() && !text.contains(&0)
        })
    }

    fn value(&self, row: &SqliteRow) -> RowValue {
        match self.shape {
            Shape::String => Ok(Cell::of(row, 0)?.into_bytes().map(Value::String)),
            Shape::Json => json(row),
            Shape::JsonArray => Ok(Some(Value::List(vec![match json(row)? {
                Some(Value::String(element)) => element,
                _ => "null".into(),
            }]))),
            Shape::Rows => {
                let cells = (0..row.len()).map(|column| Ok(Cell::of(row, column)?.into_bytes()));
                Value::of_texts(&cells.collect::<Result<Vec<_>, KeyProblem>>()?)
            }
            Shape::Hash => hash(row),
            Shape::List | Shape::Set | Shape::SortedSet => {
                let score = if row.len() > 1 { Cell::of(row, 1)?.into_bytes() } else { None };
                Value::of_row(self.shape, Cell::of(row, 0)?.into_bytes(), score)
            }
        }
    }
}

fn hash(row: &SqliteRow) -> RowValue {
    let mut fields = Vec::with_capacity(row.len());
    for column in row.columns() {
        if let Some(value) = Cell::of(row, column.ordinal())?.into_bytes() {
            fields.push((Bytes::copy_from_slice(column.name().as_bytes()), value));
        }
    }
    // A row with only NULLs would be an empty hash, which does not exist in Redis.
    Ok((!fields.is_empty()).then_some(Value::Hash(fields)))
}

/// SQLite has no JSON type. So the text of a single column is the document if it is a JSON object
/// or array.
fn json(row: &SqliteRow) -> RowValue {
    if let [_] = row.columns() {
        match Cell::of(row, 0)? {
            Cell::Null => return Ok(None),
            Cell::Text(text) if is_document(&text) => return Ok(Some(Value::String(text.into()))),
            _ => {}
        }
    }
    // The object is written field by field, because a map would sort the columns.
    let mut object = String::from("{");
    for column in row.columns() {
        let value = Cell::of(row, column.ordinal())?.into_json(column.name())?;
        let comma = if object.len() > 1 { "," } else { "" };
        object.push_str(&format!("{comma}{}:{value}", serde_json::Value::from(column.name())));
    }
    object.push('}');
    Ok(Some(Value::String(object.into())))
}

fn is_document(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

/// A value of a row, by its storage class.
enum Cell {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

impl Cell {
    fn of(row: &SqliteRow, column: usize) -> Result<Self, KeyProblem> {
        Self::read(row, column).map_err(|error| KeyProblem::Shape(error.to_string().into()))
    }

    fn read(row: &SqliteRow, column: usize) -> Result<Self, sqlx::Error> {
        let value = row.try_get_raw(column)?.to_owned();
        if value.is_null() {
            return Ok(Cell::Null);
        }
        // Uses the storage class of the value, which can differ from the declared type of the
        // column.
        Ok(match value.type_info().name() {
            "BLOB" => Cell::Blob(value.try_decode_unchecked()?),
            "TEXT" => Cell::Text(value.try_decode_unchecked()?),
            "REAL" => Cell::Real(value.try_decode_unchecked()?),
            _ => Cell::Integer(value.try_decode_unchecked()?),
        })
    }

    fn into_bytes(self) -> Option<Bytes> {
        match self {
            Cell::Null => None,
            Cell::Integer(number) => Some(number.to_string().into()),
            Cell::Real(number) => Some(format!("{number:?}").into()),
            Cell::Text(text) => Some(text.into()),
            Cell::Blob(bytes) => Some(bytes.into()),
        }
    }

    fn into_json(self, column: &str) -> Result<serde_json::Value, KeyProblem> {
        Ok(match self {
            Cell::Null => serde_json::Value::Null,
            Cell::Integer(number) => number.into(),
            Cell::Real(number) => number.into(),
            Cell::Text(text) => text.into(),
            Cell::Blob(_) => {
                let problem = format!("the column \"{column}\" is a blob, which JSON cannot represent");
                return Err(KeyProblem::Shape(problem.into()));
            }
        })
    }
}

/// The integer that SQLite prints as `text`, if there is one.
pub(crate) fn integer(text: &str) -> Option<i64> {
    text.parse::<i64>().ok().filter(|number| number.to_string() == text)
}

fn refuse_unfit_columns<'c>(shape: Shape, names: impl Iterator<Item = &'c str>) -> Result<(), SessionError> {
    let names: Vec<&str> = names.collect();
    if names.is_empty() {
        return Err(SessionError::unfit("the statement returns no columns", "write a query that selects the value"));
    }
    refuse_other_count(shape, names.len())?;
    refuse_equal_names(shape, &names)
}

/// SQLite's primary codes for a database that another connection has locked, and for an interrupted
/// query.
const TOO_SLOW: [u32; 2] = [5, 9];

/// The primary code of an error: the lower byte of its extended code.
pub fn primary_code(extended: &str) -> u32 {
    extended.parse::<u32>().unwrap_or_default() & 0xff
}

/// Classifies an error of any operation except a write.
pub fn session_error(error: sqlx::Error) -> SessionError {
    let sqlx::Error::Database(database) = &error else {
        return SessionError::Unreachable(error.to_string());
    };
    let code = database.code().unwrap_or_default().into_owned();
    if TOO_SLOW.contains(&primary_code(&code)) {
        SessionError::TooSlow
    } else {
        SessionError::Statement { code, message: database.message().to_owned(), hint: String::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_databases_and_interrupted_queries_are_timeouts() {
        // SQLITE_BUSY, SQLITE_BUSY_RECOVERY and SQLITE_BUSY_SNAPSHOT, then SQLITE_INTERRUPT.
        for code in ["5", "261", "517", "9"] {
            assert!(TOO_SLOW.contains(&primary_code(code)), "{code}");
        }
        // SQLITE_ERROR and SQLITE_CONSTRAINT_UNIQUE.
        for code in ["1", "2067"] {
            assert!(!TOO_SLOW.contains(&primary_code(code)), "{code}");
        }
    }
}
