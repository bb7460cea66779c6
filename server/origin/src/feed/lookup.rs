//! Reverse queries: they find the keys of changed rows by the joins of a group's query.
//!
//! They run one at a time, on a connection of their own to the primary. Changes that arrive
//! meanwhile share the next query. In any doubt, the result is the whole group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Executor, Row};
use tokio::sync::oneshot;

use super::address::Address;
use super::change::AffectedKeys;
use super::log_once::LogOnce;
use crate::derived::part;
use crate::group::invalidation::Open;
use crate::group::pattern::KeyPattern;
use crate::postgres::session_error;
use crate::session::SessionError;

/// The most keys that one query may find. Beyond them, loading the group again costs less.
pub const MAX_KEYS_OF_LOOKUP: usize = 10_000;

/// Later changes wait for the query, so it gives up early. Without `row_security`, a policy makes it
/// fail, instead of hiding keys.
const SETTINGS: &str = "SET row_security = off; SET lock_timeout = 100; SET statement_timeout = 1000; \
                        SET jit = off; SET datestyle = 'ISO'; SET bytea_output = 'hex'";

/// The time limit for a query, which may have to open a connection.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// The reverse query of one rule.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lookup {
    /// Its parameters are arrays with the rule's columns, as Postgres prints them. Each row of its
    /// result has the number of a changed row, and the captures that are not `open`.
    pub(crate) sql: String,
    pub(crate) joins: usize,
    pub(crate) group: String,
    pub(crate) pattern: KeyPattern,
    pub(crate) open: Open,
}

/// Runs reverse queries.
pub struct Lookups {
    address: Address,
    waiting: Mutex<Vec<Question>>,
    session: tokio::sync::Mutex<Session>,
}

#[derive(Default)]
struct Session {
    connection: Option<PgConnection>,
    logged: LogOnce,
}

/// The changed rows of one event.
struct Question {
    lookup: Arc<Lookup>,
    rows: Vec<Bytes>,
    answer: oneshot::Sender<AffectedKeys>,
}

impl Lookups {
    /// `None` if `url` is not that of Postgres.
    pub(crate) fn of(url: &str, name: &str) -> Option<Lookups> {
        let address = Address::parse(url, &format!("{name} reverse queries")).ok()?;
        Some(Lookups { address, waiting: Mutex::default(), session: Default::default() })
    }

    /// Finds the keys or parts of the rows of an [`AffectedKeys::Rows`]. New snapshots must already see
    /// their transaction, and all transactions that the feed has reported before it.
    pub async fn find(&self, lookup: &Arc<Lookup>, rows: &[Bytes]) -> AffectedKeys {
        let (answer, answered) = oneshot::channel();
        self.waiting.lock().push(Question { lookup: Arc::clone(lookup), rows: rows.to_vec(), answer });
        let mut session = self.session.lock().await;
        // This is empty if the caller before has answered the question, too.
        let batch: Vec<Question> = self.waiting.lock().extract_if(.., |other| other.lookup == *lookup).collect();
        if !batch.is_empty() {
            self.answer(&mut session, lookup, batch).await;
        }
        answered.await.unwrap_or(AffectedKeys::All)
    }

    async fn answer(&self, session: &mut Session, lookup: &Lookup, batch: Vec<Question>) {
        let rows: Vec<&Bytes> = batch.iter().flat_map(|question| &question.rows).collect();
        let late = |_| Err(SessionError::Unreachable(format!("no answer within {TIME_LIMIT:?}")));
        match tokio::time::timeout(TIME_LIMIT, self.ask(session, lookup, &rows)).await.unwrap_or_else(late) {
            Ok(found) => {
                let mut found = found.into_iter();
                for Question { rows, answer, .. } in batch {
                    // The caller may be gone.
                    let _sent = answer.send(lookup.affected(found.by_ref().take(rows.len()).flatten().collect()));
                }
            }
            Err(error) if session.logged.is_new(&lookup.group, &error) => tracing::warn!(
                group = lookup.group,
                %error,
                "a reverse query has not found the keys of a change, so all keys of the group are invalidated"
            ),
            Err(_) => {}
        }
    }

    /// The names of the keys or parts for each row.
    async fn ask(
        &self,
        session: &mut Session,
        lookup: &Lookup,
        rows: &[&Bytes],
    ) -> Result<Vec<Vec<Bytes>>, SessionError> {
        let mut connection = match session.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let mut query = sqlx::query(AssertSqlSafe(format!("{} LIMIT {}", lookup.sql, MAX_KEYS_OF_LOOKUP + 1)));
        for column in columns(rows)? {
            query = query.bind(column);
        }
        let found = query.fetch_all(&mut connection).await.map_err(session_error);
        // After a migration, a prepared statement can fail for good. A new connection has none.
        session.connection = found.is_ok().then_some(connection);
        let (found, mut names) = (found?, vec![Vec::new(); rows.len()]);
        if found.len() > MAX_KEYS_OF_LOOKUP {
            return Err(SessionError::unfit(format!("there are more than {MAX_KEYS_OF_LOOKUP} keys"), ""));
        }
        for row in &found {
            let number: i64 = row.try_get(0).map_err(session_error)?;
            if let Some(names) = names.get_mut(number as usize - 1) {
                names.extend(lookup.name(row).map_err(session_error)?);
            }
        }
        Ok(names)
    }

    async fn connect(&self) -> Result<PgConnection, SessionError> {
        let mut connection = self.address.connect_to_primary().await?;
        connection.execute(sqlx::raw_sql(SETTINGS)).await.map_err(session_error)?;
        Ok(connection)
    }
}

/// The values of each column.
fn columns<'r>(rows: &[&'r Bytes]) -> Result<Vec<Vec<&'r str>>, SessionError> {
    let mut columns: Vec<Vec<&str>> = Vec::new();
    for row in rows {
        let row = std::str::from_utf8(row).map_err(|_| SessionError::unfit("a changed row is not UTF-8", ""))?;
        for (place, value) in row.split('\0').enumerate() {
            columns.resize(columns.len().max(place + 1), Vec::new());
            columns[place].push(value);
        }
    }
    Ok(columns)
}

impl Lookup {
    /// The number of tables that the query reads. A change of one of them can hide keys from it.
    pub fn joins(&self) -> usize {
        self.joins
    }

    /// The key or the part in a row of the result. `None` if the captures belong to no key.
    fn name(&self, row: &PgRow) -> Result<Option<Bytes>, sqlx::Error> {
        let captures = (1..row.len()).map(|place| row.try_get(place)).collect::<Result<Option<Vec<&[u8]>>, _>>()?;
        let name = |captures: Vec<&[u8]>| match self.open.is_empty() {
            true => self.pattern.key(&captures),
            false => Some(part(&self.group, self.open, captures)),
        };
        Ok(captures.and_then(name).map(Bytes::from))
    }

    fn affected(&self, mut names: Vec<Bytes>) -> AffectedKeys {
        names.sort_unstable();
        names.dedup();
        if self.open.is_empty() { AffectedKeys::These(names) } else { AffectedKeys::Parts(names) }
    }
}
