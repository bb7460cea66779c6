//! Reverse queries: they find the keys of changed rows by the joins of a group's query.
//!
//! Each statement has a *lane*, which all groups with the same join share. A lane runs one query at a
//! time, and changes that arrive meanwhile share the next one. Lanes run side by side, so a slow one
//! delays only its groups. In any doubt, the result is the whole group.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::internals::{Generation, SessionError, session_error};
use forebay_origin::{Lookup, Origin};
use forebay_rows::gathered::AffectedKeys;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Executor, Row};
use tokio::sync::{Semaphore, oneshot};

use super::address::Address;
use super::lasting::is_passing;
use super::log_once::LogOnce;

/// The most keys that one query may find. Beyond them, loading the group again costs less.
pub const MAX_KEYS_OF_LOOKUP: usize = 10_000;

/// A query takes no further change when it has this many rows, so that it stays within its limits.
const ROWS_OF_QUERY: usize = 256;

/// The most connections of all lanes together.
const CONNECTIONS: usize = 4;

/// Idle lanes are forgotten at this number, because migrations leave some behind.
const MAX_LANES: usize = 4096;

/// The least time between the starts of a lane's queries. Under load, it makes batches.
const QUERY_INTERVAL: Duration = Duration::from_millis(5);

/// After a query has reached its time limit, the lane spares the database for this long.
const TIMEOUT_BACKOFF: Duration = Duration::from_secs(5);

/// The group's keys stay old during the query, so it gives up early. Without `row_security`, a policy
/// makes it fail, instead of hiding keys.
const SETTINGS: &str = "SET row_security = off; SET lock_timeout = 100; SET statement_timeout = 1000; \
                        SET jit = off; SET datestyle = 'ISO'; SET bytea_output = 'hex'";

/// The time limit for a query, which may have to open a connection.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// Runs reverse queries.
pub struct Lookups {
    address: Address,
    lanes: Mutex<HashMap<String, Arc<Lane>>>,
    connections: Semaphore,
    idle: Mutex<Vec<(PgConnection, Generation)>>,
    logged: Mutex<LogOnce>,
}

#[derive(Default)]
struct Lane {
    waiting: Mutex<VecDeque<Question>>,
    /// The caller that holds this lock runs the next query.
    last: tokio::sync::Mutex<Option<LastQuery>>,
    /// See [`Lookups::was_hindered`].
    was_hindered: AtomicBool,
}

struct LastQuery {
    began: Instant,
    was_too_slow: bool,
}

/// The changed rows of one event. Dropping it answers with the whole group.
struct Question {
    lookup: Arc<Lookup>,
    rows: Vec<Bytes>,
    answer: oneshot::Sender<(AffectedKeys, Duration)>,
}

/// For each changed row, its rows of the result.
type Matches = BTreeMap<Bytes, Vec<PgRow>>;

impl Lookups {
    /// `None` if the primary is not Postgres.
    pub fn of(origin: &Origin) -> Option<Lookups> {
        Address::of_origin(origin, "reverse queries").map(Lookups::at)
    }

    /// The reverse queries of learned queries have connections of their own, and their login if they have one.
    pub fn of_queries(origin: &Origin) -> Option<Lookups> {
        Address::of_queries(origin, "reverse queries").map(Lookups::at).or_else(|| Lookups::of(origin))
    }

    fn at(address: Address) -> Lookups {
        let (lanes, idle, logged) = Default::default();
        Lookups { address, lanes, connections: Semaphore::new(CONNECTIONS), idle, logged }
    }

    /// Finds the keys or parts of the rows of an [`AffectedKeys::Rows`]. New snapshots must already see
    /// their transaction, and all transactions that the feed has reported before it. `queries` counts
    /// the statements. Also returns this call's share of their time.
    pub fn find<'a>(
        &'a self,
        lookup: &'a Arc<Lookup>,
        rows: &'a [Bytes],
        queries: &'a AtomicU64,
    ) -> BoxFuture<'a, (AffectedKeys, Duration)> {
        async move {
            let (lane, (answer, mut answered)) = (self.lane(lookup), oneshot::channel());
            lane.waiting.lock().push_back(Question { lookup: Arc::clone(lookup), rows: rows.to_vec(), answer });
            loop {
                tokio::select! {
                    biased;
                    keys = &mut answered => return keys.unwrap_or((AffectedKeys::All, Duration::ZERO)),
                    mut last = lane.last.lock() => Box::pin(self.serve(&lane, &mut last, queries)).await,
                }
            }
        }
        .boxed()
    }

    /// True if the last query of this lookup has failed because of an outage or a lock.
    pub fn was_hindered(&self, lookup: &Lookup) -> bool {
        self.lane(lookup).was_hindered.load(Relaxed)
    }

    /// Closes the connections that no query uses.
    pub fn close_idle(&self) {
        self.idle.lock().clear();
    }

    fn lane(&self, lookup: &Lookup) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        if lanes.len() >= MAX_LANES {
            lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
        }
        Arc::clone(lanes.entry(lookup.sql.clone()).or_default())
    }

    /// Answers the oldest questions of a lane.
    async fn serve(&self, lane: &Lane, last: &mut Option<LastQuery>, queries: &AtomicU64) {
        match last {
            Some(last) if last.was_too_slow && last.began.elapsed() < TIMEOUT_BACKOFF => {
                return lane.waiting.lock().clear();
            }
            Some(last) if last.began.elapsed() < QUERY_INTERVAL => {
                tokio::time::sleep_until((last.began + QUERY_INTERVAL).into()).await
            }
            // The other groups of the same change join meanwhile.
            _ => tokio::task::yield_now().await,
        }
        let _connection = self.connections.acquire().await;
        let (began, (batch, mut matches)) = (Instant::now(), lane.next_batch());
        let Some(first) = batch.first() else { return };
        queries.fetch_add(1, Relaxed);
        let late = |_| Err(SessionError::Unreachable(format!("no answer within {TIME_LIMIT:?}")));
        let asked =
            tokio::time::timeout(TIME_LIMIT, self.ask(&first.lookup.sql, &mut matches)).await.unwrap_or_else(late);
        *last = Some(LastQuery { began, was_too_slow: matches!(asked, Err(SessionError::TooSlow)) });
        let is_hindrance = |error: &SessionError| matches!(error, SessionError::Unreachable(_)) || is_passing(error);
        lane.was_hindered.store(asked.as_ref().is_err_and(is_hindrance), Relaxed);
        let share = began.elapsed() / batch.len() as u32;
        for Question { lookup, rows, answer } in batch {
            match &asked {
                Ok(()) => {
                    let found = rows.iter().filter_map(|row| matches.get(row)).flatten();
                    // The caller may be gone.
                    let _sent = answer.send((affected(&lookup, found).unwrap_or(AffectedKeys::All), share));
                }
                Err(error) if self.logged.lock().is_new(&lookup.naming.group, error) => tracing::warn!(
                    group = lookup.naming.group,
                    %error,
                    "a reverse query has not found the keys of a change, so all keys of the group are invalidated"
                ),
                Err(_) => {}
            }
        }
    }

    async fn ask(&self, sql: &str, matches: &mut Matches) -> Result<(), SessionError> {
        let mut query = sqlx::query(AssertSqlSafe(format!("{sql} LIMIT {}", MAX_KEYS_OF_LOOKUP + 1)));
        for column in columns(matches.keys())? {
            query = query.bind(column);
        }
        let (mut connection, generation) = self.connect().await?;
        // After a migration or a restart, the other connections would fail, too.
        let found =
            query.fetch_all(&mut connection).await.inspect_err(|_| self.idle.lock().clear()).map_err(session_error)?;
        self.idle.lock().push((connection, generation));
        if found.len() > MAX_KEYS_OF_LOOKUP {
            return Err(SessionError::unfit(format!("there are more than {MAX_KEYS_OF_LOOKUP} keys"), ""));
        }
        let mut lists: Vec<&mut Vec<PgRow>> = matches.values_mut().collect();
        for row in found {
            let number: i64 = row.try_get(0).map_err(session_error)?;
            if let Some(list) = lists.get_mut(number as usize - 1) {
                list.push(row);
            }
        }
        Ok(())
    }

    async fn connect(&self) -> Result<(PgConnection, Generation), SessionError> {
        self.idle.lock().retain(|(_, generation)| *generation == self.address.generation());
        if let Some(idle) = self.idle.lock().pop() {
            return Ok(idle);
        }
        let (mut connection, generation) = self.address.connect_to_primary().await?;
        connection.execute(sqlx::raw_sql(SETTINGS)).await.map_err(session_error)?;
        Ok((connection, generation))
    }
}

impl Lane {
    fn next_batch(&self) -> (Vec<Question>, Matches) {
        let (mut waiting, mut batch, mut rows) = (self.waiting.lock(), Vec::new(), Matches::new());
        let fits = |next: &Question, rows: &Matches| {
            rows.len() < ROWS_OF_QUERY || next.rows.iter().all(|row| rows.contains_key(row))
        };
        while let Some(question) = waiting.pop_front_if(|next| fits(next, &rows)) {
            rows.extend(question.rows.iter().map(|row| (row.clone(), Vec::new())));
            batch.push(question);
        }
        (batch, rows)
    }
}

/// The values of each column.
fn columns<'r>(rows: impl Iterator<Item = &'r Bytes>) -> Result<Vec<Vec<&'r str>>, SessionError> {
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

/// The keys or the parts in rows of the result. `None` if any key may be affected.
fn affected<'r>(lookup: &Lookup, rows: impl Iterator<Item = &'r PgRow>) -> Option<AffectedKeys> {
    let mut names: Vec<Bytes> = Vec::new();
    for row in rows {
        let values: Result<Option<Vec<&[u8]>>, _> = (1..row.len()).map(|place| row.try_get(place)).collect();
        if let Some(values) = values.ok()? {
            names.extend(lookup.naming.names(values)?.into_iter().map(Bytes::from));
        }
    }
    names.sort_unstable();
    names.dedup();
    Some(if lookup.naming.is_of_parts() { AffectedKeys::Parts(names) } else { AffectedKeys::These(names) })
}
