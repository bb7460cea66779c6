//! Reads the change table, as PgQ does.
//!
//! **Invariant.** *A poll returns the changes of all transactions that have committed since the last
//! poll, or says that some may be missing.*
//!
//! 1. It selects the visible rows of the transactions that the last poll's snapshot did not see.
//! 2. A writer that appends nothing advances a sequence before it commits. The poll reads that sequence
//!    after it has taken its snapshot.
//! 3. Rows stay for [`ROW_RETENTION`] after they were read, because a former feed leader may still be reading.
//!    A new file of the table counts as a loss.
//! 4. Every reader deletes rows in the order of their commits. So after a longer time between two
//!    polls, no unread row is gone if a row of an earlier poll is still there. Otherwise that
//!    counts as a loss, too.
//!
//! A writer wakes the reader by NOTIFY only if it gets the *bell*, an advisory lock. So at most one
//! commit at a time takes NOTIFY's server-wide lock. A busy reader holds the bell itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use forebay_origin::internals::{SessionError, literal, session_error};
use forebay_origin::{Snapshot, Xid};
use forebay_tasks::Backoff;
use futures_util::TryStreamExt;
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Row};

use super::change_table::{ChangeTable, ROOM};
use super::collector::Collector;
use crate::objects::usage::bell;
use crate::runtime::context::{End, FeedContext};
use crate::runtime::server_state::snapshot_of;

/// The pause between two polls while changes keep coming.
const BUSY_PAUSE: Duration = Duration::from_millis(8);

/// The longest pause while no writer can wake the reader.
const PAUSE_WITHOUT_BELL: Duration = Duration::from_millis(16);

/// Longer pauses are left to the feed's checks, which also poll.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

const ROW_RETENTION: Duration = Duration::from_secs(30);

/// The rows of the transactions that the snapshot `$1` does not see, up to the `xmax` of another one.
/// Rows beyond that come from the dump of another server.
const UNSEEN: &str = "(xid >= pg_snapshot_xmax($1::text::pg_snapshot) AND xid < pg_snapshot_xmax({until}) \
                      OR xid = ANY (ARRAY(SELECT pg_snapshot_xip($1::text::pg_snapshot))))";

/// The reader's position in one change table.
pub(super) struct Reader {
    pub(super) table: ChangeTable,
    query: Arc<str>,
    last: Option<Polled>,
    /// The transaction of the last row that was read.
    last_read: Option<Xid>,
    backoff: Backoff,
    /// The number of polls in a row that have found changes.
    streak: u32,
    /// The time of the next poll, unless a writer or a check comes first.
    pub(super) due: Option<Instant>,
    /// True if changes may have been lost. The caller reports a gap, and resets this.
    pub(super) has_missed: bool,
    has_unpruned: bool,
    to_prune: VecDeque<(Instant, Snapshot)>,
    pruned: Option<Snapshot>,
}

/// The state of the server at a poll.
struct Polled {
    began: Instant,
    snapshot: Snapshot,
    /// Changes when rows are lost.
    losses: String,
    /// True if this reader holds the bell. `None` if no further writer can ring it.
    bell: Option<bool>,
    has_writers: bool,
}

impl Reader {
    /// The first poll only takes the position.
    pub(super) fn new(feed: &str, table: ChangeTable) -> Reader {
        let (name, bell, unseen) = (&table.name, bell(feed), UNSEEN.replace("{until}", "pg_current_snapshot()"));
        // The writers are counted after the bell is released, so that they include those that it has silenced.
        let query = format!(
            "SELECT s::text, NULL::int8 AS xid, NULL::float8, concat(pg_relation_filenode({}), ' ', pg_sequence_last_value({})),
                 CASE WHEN current_setting('max_prepared_transactions') = '0' AND ($2 OR pg_try_advisory_lock({bell}))
                     THEN $3 OR NOT pg_advisory_unlock({bell}) END,
                 age(xid(pg_snapshot_xmin(s))) > 0 FROM pg_current_snapshot() s
             UNION ALL (SELECT forebay_rows, xid::text::int8, date_part('epoch', now() - written), NULL, NULL, NULL
                 FROM {name} WHERE {unseen} ORDER BY 2)",
            literal(&name.to_string()),
            literal(&table.missed()),
        );
        Reader {
            table,
            query: query.into(),
            last: None,
            last_read: None,
            backoff: Backoff::new(BUSY_PAUSE, LONGEST_PAUSE),
            streak: 0,
            due: None,
            has_missed: false,
            has_unpruned: true,
            to_prune: VecDeque::new(),
            pruned: None,
        }
    }

    /// True if the polls so far have covered all commits that `now` sees.
    pub(super) fn covers(&self, now: &Snapshot) -> bool {
        self.last.as_ref().is_some_and(|last| last.snapshot.covers(now))
    }

    /// Notes a writer's notification.
    pub(super) fn wake(&mut self) {
        if self.streak < 2 {
            self.due = Some(Instant::now());
        }
    }

    /// Sends the changes since the last poll, and returns the present snapshot.
    pub(super) async fn poll(
        &mut self,
        control: &mut PgConnection,
        collector: &mut Collector,
        context: &FeedContext,
    ) -> Result<Snapshot, End> {
        let (began, now, last) = (Instant::now(), SystemTime::now(), self.last.take());
        let interval = last.as_ref().map(|last| began - last.began).unwrap_or_default();
        let query = sqlx::query(AssertSqlSafe(Arc::clone(&self.query)))
            .bind(last.as_ref().map(|last| last.snapshot.to_string()))
            .bind(last.as_ref().is_some_and(|last| last.bell == Some(true)))
            .bind(self.streak >= 2);
        let (mut rows, mut polled, mut has_changes) = (query.fetch(&mut *control), None, false);
        let (mut is_late, earlier) = (false, self.last_read);
        while let Some(row) = context.ask(async { rows.try_next().await.map_err(session_error) }).await? {
            let Some((payload, xid, age)) = change_of(&row).map_err(session_error)? else {
                polled = Some(Polled::read(&row, began)?);
                is_late = last.as_ref().is_some_and(|last| last.began.elapsed() >= ROW_RETENTION);
                continue;
            };
            (has_changes, self.last_read) = (true, Some(xid));
            // The commit came after the write, and after the last poll.
            collector.add(payload, Some((xid, now - age.min(interval))), context).await?;
        }
        drop(rows);
        collector.send(context).await?;
        let polled = polled.ok_or_else(|| SessionError::unfit("the poll of the change table has no result", ""))?;
        self.has_missed |= last.is_some_and(|last| last.losses != polled.losses);
        self.has_missed |= is_late && !context.ask(self.has_rows_of(earlier, control)).await?;
        self.has_unpruned |= has_changes;
        self.schedule(&polled, has_changes, interval);
        Ok(self.last.insert(polled).snapshot.clone())
    }

    async fn has_rows_of(&self, xid: Option<Xid>, control: &mut PgConnection) -> Result<bool, SessionError> {
        let sql = format!("SELECT EXISTS (SELECT FROM {} WHERE xid = $1::text::xid8)", self.table.name);
        let query = sqlx::query_scalar(AssertSqlSafe(sql)).bind(xid.map(|xid| xid.to_string()));
        query.fetch_one(control).await.map_err(session_error)
    }

    fn schedule(&mut self, polled: &Polled, has_changes: bool, interval: Duration) {
        let goes_on = self.streak >= 2 || interval < BUSY_PAUSE;
        self.streak = if has_changes { 1 + u32::from(goes_on) * self.streak.min(1) } else { 0 };
        let pause = self.backoff.advance_if(!has_changes);
        let pause = match polled.bell {
            None | Some(true) => Some(pause.min(PAUSE_WITHOUT_BELL)),
            // An open transaction may have found the bell taken.
            Some(false) => Some(pause).filter(|it| *it < LONGEST_PAUSE && (polled.has_writers || self.streak >= 2)),
        };
        self.due = pause.map(|pause| polled.began + pause);
    }

    /// Makes room for the writers, and deletes old rows. Call it at each check. It sends no query to an
    /// idle database.
    pub(super) async fn tidy(&mut self, control: &mut PgConnection) -> Result<(), SessionError> {
        if std::mem::take(&mut self.has_unpruned) || self.has_missed {
            self.to_prune.extend(self.last.as_ref().map(|last| (Instant::now(), last.snapshot.clone())));
            let (limit, size, room) = (literal(&self.table.limit()), self.table.size(), self.table.room());
            let sql = format!(
                "SELECT set_config('synchronous_commit', 'off', true), setval({limit}, {size} + {ROOM}) WHERE {room} < {}",
                ROOM - ROOM / 4
            );
            sqlx::query(AssertSqlSafe(sql)).execute(&mut *control).await.map_err(session_error)?;
        }
        let old = self.to_prune.partition_point(|(read, _)| read.elapsed() >= ROW_RETENTION);
        let Some((_, until)) = self.to_prune.drain(..old).next_back() else { return Ok(()) };
        let sql = format!(
            "DELETE FROM {} WHERE {} AND pg_visible_in_snapshot(xid, $2::text::pg_snapshot) \
             OR xid >= pg_snapshot_xmax(pg_current_snapshot())",
            self.table.name,
            UNSEEN.replace("{until}", "$2::text::pg_snapshot")
        );
        let from = self.pruned.replace(until.clone()).map_or_else(|| "1:1:".to_owned(), |from| from.to_string());
        let query = sqlx::query(AssertSqlSafe(sql)).bind(from).bind(until.to_string());
        query.execute(control).await.map(drop).map_err(session_error)
    }
}

impl Polled {
    fn read(row: &PgRow, began: Instant) -> Result<Polled, SessionError> {
        let snapshot = snapshot_of(row)?;
        let read = || {
            Ok(Polled { began, snapshot, losses: row.try_get(3)?, bell: row.try_get(4)?, has_writers: row.try_get(5)? })
        };
        read().map_err(session_error)
    }
}

/// The payload, transaction and age of a change. `None` for the row that describes the server.
fn change_of(row: &PgRow) -> Result<Option<(&str, Xid, Duration)>, sqlx::Error> {
    let Some(xid) = row.try_get::<Option<i64>, _>(1)? else { return Ok(None) };
    let age = Duration::try_from_secs_f64(row.try_get(2)?).unwrap_or_default();
    Ok(Some((row.try_get(0)?, Xid(xid.cast_unsigned()), age)))
}
