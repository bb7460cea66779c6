//! Sends the writes of one group in batches. All writes of the group share its prepared statements
//! ([`WritePlan`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::shared::SharedWrites;
use crate::group::invalidation::TableName;
use crate::group::{GroupConfig, Shape};
use crate::load::shared::GroupLoad;
use crate::session::{MatchedKey, OriginSession, SessionError, SettingError};
use crate::sql::placeholder::{Query, QueryError};
use crate::targets::{AllowedTargets, Permit, Targets};
use crate::write::plan::{Failure, PreparedWrite, SharedCommit, WriteLimits, WritePlan, WriteQueries};
use crate::write::vanishing::{KnownFields, refuse_unsaved};
use crate::write::{Obstacle, Write, WriteChange, WriteError, Written};

/// The most writes in one batch. Postgres usually gets a batch as one statement.
const MAX_WRITES_OF_STATEMENT: usize = 500;

/// The most bytes of keys and values in one batch, unless a single write is larger.
const MAX_BYTES_OF_STATEMENT: usize = 4 << 20;

/// The age at which a plan is renewed. Writes notice most changes of the schema at once, but not a
/// dropped column of a hash.
const PLAN_LIFETIME: Duration = Duration::from_secs(60);

/// How long this node waits for a write after the database's statement timeout. So the database can
/// cancel the statement and report that. If this node gave up first, it would not know whether the
/// write was made.
const CANCEL_GRACE: Duration = Duration::from_millis(100);

/// The write side of one group.
#[derive(Debug)]
pub struct GroupWrites {
    /// The type of the group's values.
    shape: Shape,
    queries: WriteQueries,
    /// True if `save` is a CALL, which reports no number of rows.
    saves_by_call: bool,
    plan: Mutex<Option<Arc<Planned>>>,
    pub(crate) fields: KnownFields,
    pub(super) shared: SharedWrites,
    /// See [`GroupConfig::only_table`].
    pub(super) only_table: Option<TableName>,
}

/// The facts that a group's writes have learnt from the database.
#[derive(Debug)]
struct Planned {
    at: Instant,
    statements: WritePlan,
}

/// The surroundings of one call of [`GroupWrites::write`].
#[derive(Clone, Copy)]
pub(crate) struct Sending<'s> {
    pub(crate) targets: &'s Arc<Targets>,
    /// The time limit of each batch.
    pub(crate) limit: Duration,
    /// The time limit for getting a connection, before each batch.
    pub(crate) permit_wait: Duration,
    pub(crate) load: &'s GroupLoad,
    /// As [`WriteLimits::lock_wait`]. Only write-behind has this limit.
    pub(crate) lock_wait: Option<Duration>,
    /// Is called before each batch. The batch fails if the result is false.
    pub(crate) may_begin: &'s (dyn Fn() -> bool + Sync),
}

/// The result of each write.
pub(crate) type WriteResults = Vec<Result<Written, WriteError>>;

impl GroupWrites {
    /// `None` for a group that has no statement for writes.
    pub fn of(group: &GroupConfig) -> Result<Option<Arc<Self>>, QueryError> {
        let captures = group.key.names().len();
        let read = |sql: &Option<String>| sql.as_deref().map(Query::parse).transpose();
        let (save, remove) = (read(&group.save)?, read(&group.remove)?);
        let saves_by_call = save.as_ref().is_some_and(|save| save.begins_with("call"));
        let queries = WriteQueries { save, remove, captures };
        let has_any = queries.save.is_some() || queries.remove.is_some();
        let fields = KnownFields::new(group.as_, &queries);
        let ((plan, shared), only_table) = (Default::default(), group.only_table().cloned());
        Ok(has_any.then(|| {
            Arc::new(GroupWrites { shape: group.as_, queries, saves_by_call, plan, fields, shared, only_table })
        }))
    }

    pub(crate) fn is_like(&self, other: &GroupWrites) -> bool {
        self.shape == other.shape && self.queries == other.queries && self.only_table == other.only_table
    }

    /// Prepares each statement without remembering the plan. Returns the errors, each with its
    /// setting.
    pub fn describe<'a>(&'a self, session: &'a mut OriginSession) -> BoxFuture<'a, Vec<SettingError>> {
        Box::pin(async move {
            let WriteQueries { save, remove, captures } = self.queries.clone();
            let alone = [WriteQueries { save, remove: None, captures }, WriteQueries { save: None, remove, captures }];
            let mut wrong = Vec::new();
            for queries in alone {
                wrong.extend(session.plan_writes(&queries).await.err());
            }
            wrong
        })
    }

    /// The error of a change that sets only unknown fields. `None` also if the database does not
    /// name its columns in time.
    pub(crate) async fn refusal_of_all_fields(&self, sending: Sending<'_>, change: &WriteChange) -> Option<WriteError> {
        let is_unknown = |(name, value): &(Bytes, Option<Bytes>)| value.is_some() && self.fields.is_unknown(name);
        let are_all_unknown = || !change.fields().is_empty() && change.fields().iter().all(is_unknown);
        if !are_all_unknown() {
            return None;
        }
        let learning = async {
            let mut permit = sending.targets.permit(&sending.load.share, AllowedTargets::Primary).await.ok()?;
            let mut connection = permit.connection().await.ok()?;
            let learnt = self.fields.learn_columns(&mut connection.session, sending.load).await;
            match &learnt {
                Err(error @ SessionError::Unreachable(_)) => permit.failed(error),
                _ => permit.answered(connection),
            }
            learnt.ok()
        };
        tokio::time::timeout(sending.limit, learning).await.ok()??;
        are_all_unknown().then(|| self.fields.refusal(&[change.fields()[0].0.clone()]))?
    }

    /// Makes changes in the primary, in order, and returns the result of each. The writes are sent
    /// in batches. A write that the database refuses does not stop the others. After any other
    /// failure, the remaining writes are not tried.
    pub(crate) async fn write(&self, sending: Sending<'_>, group: &GroupConfig, writes: Vec<Write>) -> WriteResults {
        let mut results: Vec<Option<Result<Written, WriteError>>> = Vec::with_capacity(writes.len());
        let mut prepared = Vec::with_capacity(writes.len());
        for write in writes {
            match self.prepare(group, write) {
                Ok(write) => {
                    prepared.push(write);
                    results.push(None);
                }
                Err(error) => results.push(Some(Err(error))),
            }
        }
        let mut done = self.write_prepared(sending, prepared).await.into_iter();
        let missing = || Err(WriteError::try_again("the write was not sent"));
        results.into_iter().map(|result| result.unwrap_or_else(|| done.next().unwrap_or_else(missing))).collect()
    }

    pub(crate) fn prepare(
        &self,
        group: &GroupConfig,
        Write { key, change }: Write,
    ) -> Result<PreparedWrite, WriteError> {
        let captures = group.key.matches(&key);
        let captures = captures.ok_or_else(|| WriteError::refused("", "the key does not belong to the group"))?;
        let matched = MatchedKey { key, captures };
        let set_fields = change.fields().iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name.clone());
        let write = PreparedWrite { matched, value: None, set_fields: set_fields.collect(), leaves_value: false };
        match (change, &self.queries) {
            (WriteChange::Save(value), WriteQueries { save: Some(_), .. }) => {
                let leaves_value = !value.may_leave_nothing(self.shape) && !self.saves_by_call;
                Ok(PreparedWrite { value: Some(value.into_parameter(self.shape)?), leaves_value, ..write })
            }
            (WriteChange::Remove, WriteQueries { remove: Some(_), .. }) => Ok(write),
            _ => Err(WriteError::NoStatement),
        }
    }

    /// The bytes of the longest statement, if the known plan lets writes share a transaction, and
    /// `is_fit` accepts their table.
    pub(super) fn shared_statement_bytes(&self, is_fit: impl FnOnce(&TableName) -> bool) -> Option<usize> {
        let known = self.plan.lock().clone()?;
        let WritePlan::Postgres(plan) = &known.statements else { return None };
        let (table, bytes) = plan.shared_table()?;
        is_fit(table).then_some(bytes)
    }

    pub(super) async fn write_prepared(&self, sending: Sending<'_>, writes: Vec<PreparedWrite>) -> WriteResults {
        let mut results = Vec::with_capacity(writes.len());
        while results.len() < writes.len() {
            let rest = &writes[results.len()..];
            let part = &rest[..first_part(rest)];
            let mut sent = self.write_part(sending, part).await;
            if sent.needs_new_connection() {
                sent = self.write_part(sending, part).await;
            }
            results.extend(sent.results);
            if sent.failure.is_some() {
                results.resize(writes.len(), Err(WriteError::try_again("an earlier write failed")));
            }
        }
        results
    }

    async fn write_part(&self, sending: Sending<'_>, part: &[PreparedWrite]) -> Sent {
        let permit = tokio::time::timeout(sending.permit_wait, sending.permit()).await;
        match permit.unwrap_or_else(|_| Err(sending.busy())) {
            Ok(permit) => self.write_with(permit, sending, part, None).await,
            Err(failure) => Sent::failed(part.len(), failure),
        }
    }

    /// `statement_time` is as [`WriteLimits::statement_time`].
    pub(super) async fn write_with(
        &self,
        mut permit: Permit,
        Sending { targets, limit, load, lock_wait, may_begin, .. }: Sending<'_>,
        part: &[PreparedWrite],
        statement_time: Option<Duration>,
    ) -> Sent {
        let mut connection = match permit.connection().await {
            Ok(connection) => connection,
            Err(error) => return Sent::failed(part.len(), Failure::before(error)),
        };
        // A former primary would take the writes, and the new one would lack them. Write-behind can wait.
        let doubt = lock_wait.and_then(|_| targets.primary().doubt(connection.generation));
        if let Some(reason) =
            doubt.or_else(|| (!may_begin()).then(|| "the write was cancelled before it was sent".to_owned()))
        {
            permit.answered(connection);
            return Sent::failed(part.len(), Failure::try_again(&reason));
        }
        let began = Instant::now();
        let deadline = began + limit;
        let limits = WriteLimits { until: deadline, lock_wait, statement_time };
        let writing = self.write_by(&mut connection.session, load, part, limits);
        let late = |_| Sent::failed(part.len(), Failure::unknown(format!("no answer within {limit:?}")));
        let mut sent = tokio::time::timeout_at((deadline + CANCEL_GRACE).into(), writing).await.unwrap_or_else(late);
        if let Some(failure) = sent.failure.as_mut().filter(|_| connection.session.has_moved()) {
            (failure.needs_new_connection, failure.is_broken) = (true, false);
        }
        match &sent.failure {
            Some(Failure { error, is_broken: true, .. }) => {
                permit.failed(&SessionError::Unreachable(error.to_string()))
            }
            Some(Failure { needs_new_connection: true, .. }) => permit.leave_server(),
            _ => {
                permit.measured(began.elapsed(), 1);
                permit.answered(connection);
            }
        }
        sent
    }

    /// Sends the writes with the known plan, and once more with a new plan if it was outdated.
    async fn write_by(
        &self,
        session: &mut OriginSession,
        load: &GroupLoad,
        part: &[PreparedWrite],
        limits: WriteLimits,
    ) -> Sent {
        let known = self.plan.lock().clone().filter(|known| known.at.elapsed() < PLAN_LIFETIME);
        if let Some(known) = known {
            let refuses_some = part.iter().any(|write| known.statements.refuses(write).is_some());
            match if refuses_some { session.are_writes_current(&known.statements).await } else { Ok(true) } {
                Ok(true) => match self.send(session, load, &known, part, limits).await {
                    sent if sent.needs_new_plan() => {}
                    sent => return sent,
                },
                Ok(false) => {}
                Err(error) => return Sent::failed(part.len(), Failure::before(error)),
            }
        }
        match self.new_plan(session).await {
            Ok(plan) => self.send(session, load, &plan, part, limits).await,
            Err(error) => Sent::failed(part.len(), Failure::before(error)),
        }
    }

    async fn send(
        &self,
        session: &mut OriginSession,
        load: &GroupLoad,
        plan: &Planned,
        part: &[PreparedWrite],
        limits: WriteLimits,
    ) -> Sent {
        let mut unfit = match self.fields.refusals(session, load, part).await {
            Ok(refusals) => refusals,
            Err(error) => return Sent::failed(part.len(), Failure::before(error)),
        };
        for (unfit, write) in unfit.iter_mut().zip(part) {
            *unfit = unfit.take().or_else(|| plan.statements.refuses(write));
        }
        let fit = part.iter().zip(&unfit).filter(|(_, unfit)| unfit.is_none()).map(|(write, _)| write.clone());
        let fit: Vec<PreparedWrite> = fit.collect();
        let mut sent = match limits.statement_time {
            Some(time) => write_shared(session, &plan.statements, &fit, limits.until, time).await,
            None => write_all_or_parts(session, &plan.statements, &fit, limits).await,
        };
        // The schema may have changed. The writes of a shared transaction find that out alone.
        if sent.failure.as_ref().is_some_and(|failure| failure.is_outdated || limits.statement_time.is_none()) {
            *self.plan.lock() = None;
        }
        let unanswered = refuse_unsaved(session, load, &fit, &mut sent.results, limits.until).await.err();
        let mut given = sent.results.into_iter();
        let results = unfit.into_iter().filter_map(|unfit| unfit.map(Err).or_else(|| given.next())).collect();
        Sent { results, failure: unanswered.or(sent.failure), is_slow: sent.is_slow }
    }

    async fn new_plan(&self, session: &mut OriginSession) -> Result<Arc<Planned>, SessionError> {
        let statements = session.plan_writes(&self.queries).await.map_err(|(_, error)| error)?;
        self.fields.doubt_columns();
        let plan = Arc::new(Planned { at: Instant::now(), statements });
        *self.plan.lock() = Some(Arc::clone(&plan));
        Ok(plan)
    }
}

impl Sending<'_> {
    /// The caller sets a time limit.
    pub(super) async fn permit(&self) -> Result<Permit, Failure> {
        let permit = self.targets.permit(&self.load.share, AllowedTargets::Primary).await;
        permit.map_err(|reason| Failure::try_again(&reason))
    }

    pub(super) fn busy(&self) -> Failure {
        Failure::try_again(&format!("the primary was busy for {:?}", self.limit))
    }
}

/// The result of each write that was sent.
pub(super) struct Sent {
    pub(super) results: WriteResults,
    /// The failure that stopped the writes. A write that the database refuses does not stop the
    /// others.
    failure: Option<Failure>,
    /// As [`SharedCommit::is_slow`].
    pub(super) is_slow: bool,
}

impl Sent {
    /// True if nothing was written because the server is read-only. After a failover, a new
    /// connection may lead to the new primary.
    pub(super) fn needs_new_connection(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.needs_new_connection)
            && self.results.iter().all(Result::is_err)
    }

    /// For writes of one transaction: true if it has failed, and is certainly not committed.
    pub(super) fn is_rolled_back(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| !matches!(failure.error, WriteError::Unknown { .. }))
    }

    fn failed(writes: usize, failure: Failure) -> Self {
        Sent { results: vec![Err(failure.error.clone()); writes], failure: Some(failure), is_slow: false }
    }

    /// True if no write is committed, and a new plan may help.
    fn needs_new_plan(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.is_outdated) && self.results.iter().all(Result::is_err)
    }
}

/// Sends a batch of writes as one transaction. If the database refuses it, a second transaction
/// repeats the writes with a savepoint for each, so that a refused write does not stop the others.
/// Some refusals still end the transaction, such as those of a deferred constraint or of row-level
/// security. Then the batch is split in half. With a limit for locks, the savepoints also let the
/// batch skip locked rows.
async fn write_all_or_parts(
    session: &mut OriginSession,
    plan: &WritePlan,
    writes: &[PreparedWrite],
    limits: WriteLimits,
) -> Sent {
    let mut results = Vec::with_capacity(writes.len());
    let mut parts: Vec<(&[PreparedWrite], bool)> = if plan.takes_batches() {
        vec![(writes, false)]
    } else {
        writes.chunks(1).rev().map(|one| (one, false)).collect()
    };
    while let Some((part, each_by_itself)) = parts.pop() {
        if part.is_empty() {
            continue;
        }
        match session.write(plan, part, each_by_itself, limits).await {
            Ok(given) => results.extend(given),
            Err(Failure { error: error @ WriteError::Refused { .. }, .. }) if part.len() == 1 => {
                results.push(Err(error));
            }
            Err(Failure { error: WriteError::Refused { .. }, .. }) if !each_by_itself => parts.push((part, true)),
            Err(Failure { error: WriteError::Refused { .. }, .. }) => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([(second, true), (first, true)]);
            }
            Err(Failure { error: WriteError::TryAgain { obstacle: Obstacle::Lock, reason }, .. })
                if limits.lock_wait.is_some() =>
            {
                match (part.len(), each_by_itself) {
                    (1, _) => results.push(Err(WriteError::held_up(Obstacle::Lock, &reason))),
                    (_, false) => parts.push((part, true)),
                    // The lock is of the table, or of a deferred constraint.
                    (writes, true) => results.extend(vec![Err(WriteError::held_up(Obstacle::Batch, &reason)); writes]),
                }
            }
            Err(failure) => {
                // Earlier parts are committed.
                results.resize(writes.len(), Err(failure.error.clone()));
                return Sent { results, failure: Some(failure), is_slow: false };
            }
        }
    }
    Sent { results, failure: None, is_slow: false }
}

async fn write_shared(
    session: &mut OriginSession,
    plan: &WritePlan,
    writes: &[PreparedWrite],
    until: Instant,
    statement_time: Duration,
) -> Sent {
    let commit = match (session, plan) {
        _ if writes.is_empty() => Ok(SharedCommit::default()),
        (OriginSession::Postgres(session), WritePlan::Postgres(plan)) => {
            session.write_shared(plan, writes, until, statement_time).await
        }
        _ => Err(Failure::try_again("only Postgres has shared transactions")),
    };
    match commit {
        Ok(SharedCommit { written, is_slow }) => {
            Sent { results: written.into_iter().map(Ok).collect(), failure: None, is_slow }
        }
        Err(failure) => Sent::failed(writes.len(), failure),
    }
}

/// The number of writes in the next batch, at least one.
fn first_part(writes: &[PreparedWrite]) -> usize {
    let mut bytes = 0;
    let fitting = writes.iter().take(MAX_WRITES_OF_STATEMENT).take_while(|write| {
        bytes += write.weight();
        bytes <= MAX_BYTES_OF_STATEMENT
    });
    fitting.count().max(1)
}
