//! Plans a group's writes, and sends them. One round trip and one transaction make many writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::argument::SentAs;
use super::exchange::{Answer, Step};
use super::session::{PostgresSession, milliseconds};
use super::write_errors::{LOCKED, write_failure};
use super::write_statements::{CLOCK, GATE, LOCK_TIMEOUT, Statements, TALLY, TypeGuard, WriteStatement};
use crate::group::invalidation::TableName;
use crate::session::{SessionError, SettingError};
use crate::snapshot::{Snapshot, Xid};
use crate::sql::placeholder::Query;
use crate::write::plan::{Failure, PreparedWrite, SharedCommit, WriteLimits, WriteQueries};
use crate::write::{Obstacle, WriteError, Written};

/// The age at which the database's clock is read again. Two clocks drift apart by some milliseconds
/// at most in this time.
const CLOCK_LIFETIME: Duration = Duration::from_secs(10);

/// Writes that keep the database busy for longer than this, on average, are faster side by side than
/// in one transaction.
const SLOW_WRITE: Duration = Duration::from_micros(500);

/// Returns a row if the role may run a DO block.
const HAS_PLPGSQL: &str = "SELECT FROM pg_catalog.pg_language \
    WHERE lanname = 'plpgsql' AND pg_catalog.has_language_privilege(oid, 'USAGE')";

/// A group's statements for writes.
#[derive(Debug)]
pub(crate) struct PostgresWrites {
    statements: Statements,
    /// False if the role may not use PL/pgSQL. Then each write needs a transaction of its own.
    pub(crate) takes_batches: bool,
}

/// A time that the database's clock had passed when its reply arrived. So a deadline that is
/// computed from it is rather too early than too late.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    /// As [`CLOCK`].
    millis: i64,
    arrived: Instant,
}

/// The result of each write of a transaction.
type Results = Vec<Result<Written, WriteError>>;

impl PostgresWrites {
    /// The table of all writes, and the bytes of the longest statement, if writes can share a
    /// transaction.
    pub(crate) fn shared_table(&self) -> Option<(&TableName, usize)> {
        Some((&self.statements.counted()?.name, self.statements.longest()))
    }

    /// The error of a write that cannot be sent, because a capture has the wrong type, or Postgres
    /// cannot store the text.
    pub(crate) fn refuses(&self, write: &PreparedWrite) -> Option<WriteError> {
        self.statements.of(write)?.parameters.iter().find_map(|parameter| {
            let value = write.parameter(parameter.number, self.statements.captures);
            let problem = match (&parameter.capture, parameter.sent_as) {
                (Some(capture), _) => (!capture.accepts(value))
                    .then(|| format!("`{}` is not valid for ${}", String::from_utf8_lossy(value), parameter.number)),
                (None, SentAs::Bytea) => None,
                (None, SentAs::Text) => (std::str::from_utf8(value).is_err() || value.contains(&0))
                    .then(|| "the value is not a text: it is not UTF-8, or has a zero byte".to_owned()),
            };
            problem.map(|problem| WriteError::refused("", problem))
        })
    }
}

impl PostgresSession {
    /// Makes a group's statements for writes, and lets the database check them.
    pub(crate) async fn plan_writes(&mut self, queries: &WriteQueries) -> Result<PostgresWrites, SettingError> {
        let captures = queries.captures;
        let save = self.plan_write(queries.save.as_ref(), captures).await.map_err(|error| ("save", error))?;
        let remove = self.plan_write(queries.remove.as_ref(), captures).await.map_err(|error| ("remove", error))?;
        let takes_batches = !self.own_rows(HAS_PLPGSQL, &[]).await.map_err(|error| ("save", error))?.is_empty();
        Ok(PostgresWrites { statements: Statements { captures, save, remove }, takes_batches })
    }

    async fn plan_write(
        &mut self,
        query: Option<&Query>,
        captures: usize,
    ) -> Result<Option<WriteStatement>, SessionError> {
        let Some(query) = query else { return Ok(None) };
        let mut statement = WriteStatement::new(query, self.signature(query).await?, captures)?;
        let tables = self.write_tables(query, &statement.signature.sql).await?;
        statement.counted = tables.counted;
        statement.guard = self.accepted(TypeGuard::new(&statement.signature, &tables.typing)).await?;
        if statement.guard.is_none() && !tables.typing.is_empty() {
            statement.guard = self.accepted(TypeGuard::new(&statement.signature, &[])).await?;
        }
        Ok(Some(statement))
    }

    async fn accepted(&mut self, guard: TypeGuard) -> Result<Option<TypeGuard>, SessionError> {
        Ok(self.accepts(&guard.statement.sql).await?.then_some(guard))
    }

    /// True if the parameters of the statements still have the types of the plan.
    pub(crate) async fn are_writes_current(&mut self, plan: &PostgresWrites) -> Result<bool, SessionError> {
        for statement in [&plan.statements.save, &plan.statements.remove].into_iter().flatten() {
            if !self.is_current(&statement.signature).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The columns of all tables, views and composite types that have one of these names.
    pub(crate) async fn columns_of_tables(&mut self, names: &[String]) -> Result<Vec<String>, SessionError> {
        let sql = "SELECT a.attname FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid \
                   WHERE c.relname = ANY ($1::text[]::name[]) AND a.attnum > 0 AND NOT a.attisdropped";
        let names = SentAs::Text.array(names.iter().map(|name| Some(name.as_bytes())))?;
        Ok(self.own_rows(sql, &[names]).await?.concat())
    }

    /// Makes the writes in one transaction. If `each_by_itself` is true, most refusals of a write
    /// do not affect the others.
    pub(crate) async fn write(
        &mut self,
        plan: &PostgresWrites,
        writes: &[PreparedWrite],
        each_by_itself: bool,
        WriteLimits { until, lock_wait, .. }: WriteLimits,
    ) -> Result<Results, Failure> {
        let statements = &plan.statements;
        let used = statements.used_by(writes);
        // A timeout of 0 would mean no limit.
        let for_each_lock = |wait: Duration| (wait / writes.len().max(1) as u32).as_millis().max(1);
        let lock_timeout = lock_wait.map(|wait| [Bytes::from(for_each_lock(wait).to_string())]);
        let mut guards: Vec<_> = lock_timeout.iter().map(|millis| Step::Run(&LOCK_TIMEOUT, millis)).collect();
        guards.extend(self.guards(&used).await?);
        let deadline = self.deadline(until).await.map_err(Failure::before)?;
        let gate = Step::Run(&GATE, &deadline);
        match (writes, &used[..]) {
            ([_], []) => Ok(vec![Err(WriteError::NoStatement)]),
            ([write], [statement]) if !(statement.is_call && plan.takes_batches) => {
                let arguments = statement.arguments(write, statements.captures);
                self.commit(guards, &[gate, step_of(statement, &arguments), gate], false).await
            }
            _ => {
                let (settings, arguments) = statements.settings(writes).map_err(Failure::before)?;
                let block = statements.block(each_by_itself, lock_wait.is_some());
                self.commit(guards, &[Step::Run(&settings, &arguments), gate, Step::RunOnce(&block, &[]), gate], true)
                    .await
            }
        }
    }

    /// Makes the writes in one transaction, which ends at the first error. Each statement and each
    /// wait for a lock may take `statement_time`.
    pub(crate) async fn write_shared(
        &mut self,
        PostgresWrites { statements, .. }: &PostgresWrites,
        writes: &[PreparedWrite],
        until: Instant,
        statement_time: Duration,
    ) -> Result<SharedCommit, Failure> {
        let table = statements.counted().ok_or_else(|| Failure::try_again("the writes cannot share a transaction"))?;
        let mut steps = self.guards(&statements.used_by(writes)).await?;
        let [deadline, _] = self.deadline(until).await.map_err(Failure::before)?;
        let time = Bytes::from(milliseconds(statement_time));
        let (of_gate, of_tally) = ([deadline, time.clone()], [Bytes::from(table.oid.clone()), time]);
        let own = |write| statements.of(write).map(|own| (own, own.arguments(write, statements.captures)));
        let all: Option<Vec<_>> = writes.iter().map(own).collect();
        let all = all.ok_or_else(|| Failure::try_again("a write has no statement"))?;
        let (gate, tally, guards) = (Step::Run(&GATE, &of_gate), Step::Run(&TALLY, &of_tally), steps.len());
        steps.extend([gate, tally]);
        steps.extend(all.iter().map(|(statement, arguments)| step_of(statement, arguments)));
        steps.extend([tally, gate]);
        let answers = self.transaction(&steps).await?;
        answers
            .get(guards..)
            .and_then(shared_commit)
            .filter(|it| it.written.len() == writes.len())
            .ok_or_else(no_result)
    }

    /// The guards of the statements. The types of a statement without a guard are checked now.
    async fn guards<'s>(&mut self, statements: &[&'s WriteStatement]) -> Result<Vec<Step<'s>>, Failure> {
        let mut guards = Vec::new();
        for statement in statements {
            match &statement.guard {
                Some(guard) if guard.stays_prepared => guards.push(Step::DescribePrepared(&guard.statement)),
                Some(guard) => guards.push(Step::Describe(&guard.statement.sql)),
                None if self.is_current(&statement.signature).await.map_err(Failure::before)? => {}
                None => return Err(Failure::outdated("the type of a parameter has changed")),
            }
        }
        Ok(guards)
    }

    /// Sends one transaction. `steps` end with the gate, the statement that writes, and the gate.
    async fn commit<'s>(
        &mut self,
        mut guards: Vec<Step<'s>>,
        steps: &[Step<'s>],
        is_batch: bool,
    ) -> Result<Results, Failure> {
        guards.extend_from_slice(steps);
        results(&self.transaction(&guards).await?, is_batch).ok_or_else(no_result)
    }

    async fn transaction(&mut self, steps: &[Step<'_>]) -> Result<Vec<Answer>, Failure> {
        self.exchange_keeping(steps, 1).await.map_err(write_failure).inspect_err(|failure| {
            if failure.is_outdated {
                // The database's clock may have been set forward.
                self.clock = None;
            }
        })
    }

    /// The arguments of the [`GATE`] for a write that must end by `until`.
    async fn deadline(&mut self, until: Instant) -> Result<[Bytes; 2], SessionError> {
        let reading = match self.clock.filter(|reading| reading.arrived.elapsed() < CLOCK_LIFETIME) {
            Some(reading) => reading,
            None => {
                let millis = self.rows(&format!("SELECT {CLOCK}"), &[]).await?.concat().concat().parse();
                let millis = millis.map_err(|_| SessionError::unfit("the database returned no time", ""))?;
                *self.clock.insert(ClockReading { millis, arrived: Instant::now() })
            }
        };
        let at_most = until.checked_duration_since(Instant::now()).ok_or(SessionError::TooSlow)?;
        let since_reading = i64::try_from(until.duration_since(reading.arrived).as_millis()).unwrap_or(i64::MAX);
        Ok([reading.millis.saturating_add(since_reading).to_string().into(), milliseconds(at_most).into()])
    }
}

fn step_of<'s>(write: &'s WriteStatement, arguments: &'s [Bytes]) -> Step<'s> {
    if write.has_relative_time {
        Step::RunOnce(&write.statement.sql, arguments)
    } else {
        Step::Run(&write.statement, arguments)
    }
}

fn no_result() -> Failure {
    Failure::unknown("the database returned no result".to_owned())
}

/// Reads the answers of a shared transaction, from its first gate on.
fn shared_commit(answers: &[Answer]) -> Option<SharedCommit> {
    let [before, first_tally, writes @ .., last_tally, after] = answers else { return None };
    let (xid, snapshot) = transaction(after.rows.first()?.get(1)?, before.rows.first()?.first()?);
    let number = |tally: &Answer, column: usize| tally.rows.first()?.get(column)?.parse::<u64>().ok();
    let growth = |column| number(last_tally, column)?.checked_sub(number(first_tally, column)?);
    let reported = writes.iter().map(|write| write.count);
    let is_mixed = reported.clone().any(|rows| rows > 1) || growth(0) != Some(reported.clone().sum());
    Some(SharedCommit {
        written: reported.map(|rows| Written { xid, snapshot: snapshot.clone(), rows, is_mixed }).collect(),
        is_slow: growth(1).is_some_and(|micros| Duration::from_micros(micros) > SLOW_WRITE * writes.len() as u32),
    })
}

/// Reads the answers to the two gates, and to the statement between them.
fn results(answers: &[Answer], is_batch: bool) -> Option<Results> {
    let [before, written, after] = answers.last_chunk()?;
    let ([snapshot, ..], [_, xid, of_batch, ..]) = (&before.rows.first()?[..], &after.rows.first()?[..]) else {
        return None;
    };
    let (xid, snapshot) = transaction(xid, snapshot);
    let reported: Vec<(u64, Option<String>, Option<String>)> =
        if is_batch { serde_json::from_str(of_batch).ok()? } else { vec![(written.count, None, None)] };
    let is_mixed = reported.len() > 1;
    let result = |(rows, code, message): (u64, Option<String>, Option<String>)| match code {
        Some(code) if code == LOCKED => Err(WriteError::held_up(Obstacle::Lock, &message.unwrap_or_default())),
        Some(code) => Err(WriteError::refused(&code, message.unwrap_or_default())),
        None => Ok(Written { xid, snapshot: snapshot.clone(), rows, is_mixed }),
    };
    Some(reported.into_iter().map(result).collect())
}

/// The id of the transaction, and the snapshot to store with the written values.
fn transaction(xid: &str, before: &str) -> (Option<Xid>, Option<Arc<Snapshot>>) {
    let xid: Option<Xid> = xid.parse().ok().map(Xid);
    let snapshot = before.parse::<Snapshot>().ok().map(|before| match xid {
        Some(xid) => before.and(xid),
        None => before,
    });
    (xid, snapshot.map(Arc::new))
}
