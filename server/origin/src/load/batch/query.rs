//! Sends one query to a database, and to another one if the first cannot be queried.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::keys::{Batch, Part};
use super::loader::Loader;
use crate::load::results::{Found, KeyProblem, KeyResult, Oversize, Results};
use crate::load::{Loaded, TargetId};
use crate::session::{MatchedKey, OriginSession, Plan, SessionError};
use crate::targets::{AllowedTargets, Permit};

/// A query may run for this time after its deadline before its connection is closed. So the
/// database's statement timeout ends a slow query first, and the connection stays usable.
const CANCEL_GRACE: Duration = Duration::from_millis(250);

/// The most new plans for one query, while migrations change its tables.
const MOST_NEW_PLANS: usize = 3;

/// The time of a query, or `None` if no key needed one.
pub(super) type QueryResult = Result<Option<Duration>, QueryError>;

/// The error of a query. None of its keys is answered.
#[derive(Debug)]
pub(super) enum QueryError {
    /// One of the keys is the cause.
    OfKeys(SessionError),
    /// The result is too large. `largest` is the index in the batch of the key with the most bytes.
    TooLarge {
        largest: usize,
        size: Oversize,
    },
    OfQuery(SessionError),
    /// Each key needs a query of its own. Such a query may change rows, and must not be repeated
    /// because of another key.
    Unbatched,
}

/// The keys of one query, and the time that the database gives it.
struct Query<'q> {
    batch: &'q Batch,
    part: &'q mut Part,
    limit: Duration,
}

/// The results of a query's keys.
struct Answered<'g> {
    results: Results<'g>,
    plan: Arc<Plan>,
    took: Duration,
}

impl Loader {
    /// Loads the keys of `part` that are still wanted, and answers them. `limit` is the statement
    /// timeout.
    pub(super) async fn query(
        &self,
        batch: &Batch,
        part: &mut Part,
        permit: Option<Permit>,
        limit: Duration,
    ) -> QueryResult {
        let mut permit = match permit {
            Some(permit) => permit,
            None if !self.keep_wanted(batch, part) => return Ok(None),
            None => Box::pin(self.permit()).await.map_err(|reason| SessionError::Unreachable(reason.to_string()))?,
        };
        let deadline = Instant::now() + self.limits.load_timeout;
        let (mut query, mut tried) = (Query { batch, part, limit }, Vec::new());
        while self.keep_wanted(batch, query.part) {
            let target = permit.target();
            // The permit ends before the keys are answered, so that their callers' next loads find
            // it.
            let error = match self.query_at(&mut query, permit, deadline).await {
                // A replica may lack a migration, and cannot read an unlogged table.
                Ok(answered) if target != TargetId(0) && answered.results.keys.iter().any(is_refused) => {
                    let Some(primary) = Box::pin(self.permit_of_primary(&tried, deadline)).await else {
                        return Ok(self.deliver(&query, answered, target));
                    };
                    permit = primary;
                    continue;
                }
                Err(error) if target != TargetId(0) && error.is_refusal() => {
                    permit = Box::pin(self.permit_of_primary(&tried, deadline)).await.ok_or(error)?;
                    continue;
                }
                Ok(answered) => return Ok(self.deliver(&query, answered, target)),
                Err(error @ QueryError::OfQuery(SessionError::Unreachable(_))) => error,
                Err(error) => return Err(error),
            };
            tried.push(target);
            permit = Box::pin(self.another_permit(&tried, deadline)).await.ok_or(error)?;
        }
        Ok(None)
    }

    async fn permit_of_primary(&self, tried: &[TargetId], deadline: Instant) -> Option<Permit> {
        let excluded = Vec::from_iter((1..self.targets.len() as u16).map(TargetId).chain(tried.iter().copied()));
        self.another_permit(&excluded, deadline).await
    }

    /// A permit on a database that was not tried yet, if one is free before the deadline.
    async fn another_permit(&self, tried: &[TargetId], deadline: Instant) -> Option<Permit> {
        if self.allowed == AllowedTargets::Primary || Instant::now() >= deadline {
            return None;
        }
        tokio::time::timeout_at(deadline.into(), self.targets.permit_except(&self.group.share, tried)).await.ok()?.ok()
    }

    /// Queries one database, and notes in the permit whether it answered.
    async fn query_at(
        &self,
        query: &mut Query<'_>,
        mut permit: Permit,
        deadline: Instant,
    ) -> Result<Answered<'_>, QueryError> {
        let late =
            |_| Err(SessionError::Unreachable(format!("no answer within {:?}", self.limits.load_timeout)).into());
        let mut has_moved = false;
        loop {
            let mut connection = permit.connection().await?;
            let querying = self.query_on(query, &mut connection.session, &permit);
            let result = tokio::time::timeout_at((deadline + CANCEL_GRACE).into(), querying).await.unwrap_or_else(late);
            match &result {
                Err(_) if connection.session.has_moved() && !has_moved && Instant::now() < deadline => {
                    has_moved = true;
                    permit.leave_server();
                    continue;
                }
                Err(QueryError::OfQuery(error @ SessionError::Unreachable(_))) => permit.failed(error),
                _ => permit.answered(connection),
            }
            return result;
        }
    }

    async fn query_on(
        &self,
        query: &mut Query<'_>,
        session: &mut OriginSession,
        permit: &Permit,
    ) -> Result<Answered<'_>, QueryError> {
        let mut new_plans = 0;
        loop {
            let plan = self.group.plan_for(session, &query.keys()).await?;
            self.answer_unfit(query, &plan);
            if query.part.len() > 1 && !plan.is_batched() {
                return Err(QueryError::Unbatched);
            }
            let error = match self.run(query, &plan, session, permit).await {
                Ok((results, took)) => return Ok(Answered { results, plan, took }),
                Err(error) => error,
            };
            let may_replan = error.may_be_schema_change() && new_plans < MOST_NEW_PLANS;
            if !may_replan || Box::pin(session.is_current(&plan)).await? {
                match Box::pin(classify(error, query, &plan, session)).await {
                    // The cause may be a renamed type, which no description shows.
                    QueryError::OfQuery(_) if may_replan && new_plans == 0 => {}
                    error => return Err(error),
                }
            }
            new_plans += 1;
            Box::pin(self.group.new_plan(session)).await?;
        }
    }

    /// Reports the keys as absent that no row can have. An example is `product:abc`, if the query's
    /// parameter is an integer. Such a key gets an error instead if it has an array.
    fn answer_unfit(&self, query: &mut Query<'_>, plan: &Plan) {
        let unfit = Vec::from_iter(query.part.extract_if(.., |index| !plan.accepts(query.batch.key(*index))));
        for index in unfit {
            match plan.refusal(query.batch.key(index)) {
                Some(why) => self.fail_key(query.batch, index, self.group.key_error(KeyProblem::Query(why.into()))),
                None => self.answer_absent(query, index),
            }
        }
    }

    fn answer_absent(&self, query: &Query<'_>, index: usize) {
        self.group.counters.count_absent_without_query();
        self.answer(query.batch, index, Ok(Loaded::absent_without_query()));
    }

    async fn run(
        &self,
        query: &Query<'_>,
        plan: &Plan,
        session: &mut OriginSession,
        permit: &Permit,
    ) -> Result<(Results<'_>, Duration), SessionError> {
        let (keys, began) = (query.keys(), Instant::now());
        let mut results = Results::new(keys.len(), self.group.limits(query.limit));
        if keys.is_empty() {
            return Ok((results, Duration::ZERO));
        }
        session.prepare_again(plan, *self.group.invalidated_at.lock());
        session.weigh_batch(plan, &keys).await?;
        let statements = plan.statements_for(keys.len());
        self.group.counters.count_query(keys.len());
        let loaded = session.load(plan, &keys, &mut results).await;
        // Postgres skips the rest of a pipeline after an error.
        if loaded.is_ok() && statements > 1 {
            self.group.counters.count_statements(statements - 1);
        }
        let took = began.elapsed();
        permit.measured(took, statements);
        self.group.counters.count_query_time(took);
        loaded.map(|()| (results, took))
    }

    fn deliver(
        &self,
        query: &Query<'_>,
        Answered { mut results, plan, took }: Answered<'_>,
        target: TargetId,
    ) -> Option<Duration> {
        if query.part.is_empty() {
            return None;
        }
        self.group.errors.query_succeeded(&self.group.name);
        self.group.note_size(results.bytes(), query.part.len());
        for (&index, result) in query.part.iter().zip(results.keys.drain(..)) {
            match result {
                Ok(Found { snapshot: None, is_unfit: true, .. }) => self.answer_absent(query, index),
                Ok(found) => {
                    let snapshot = found.snapshot.clone();
                    let value = self.group.finish(&plan, found);
                    let is_other_spelling = plan.is_other_spelling(query.batch.key(index));
                    self.answer(
                        query.batch,
                        index,
                        Ok(Loaded { value, took, target: Some(target), snapshot, is_other_spelling }),
                    );
                }
                Err(problem) => self.fail_key(query.batch, index, self.group.key_error(problem)),
            }
        }
        Some(took)
    }
}

impl<'q> Query<'q> {
    fn keys(&self) -> SmallVec<&'q MatchedKey, 1> {
        self.part.iter().map(|index| self.batch.key(*index)).collect()
    }
}

/// Finds out whether a key has caused the error. The SQLSTATE is not enough, because a cast or a
/// function can raise any. The keys are the cause if the query works without them.
async fn classify(error: SessionError, query: &Query<'_>, plan: &Plan, session: &mut OriginSession) -> QueryError {
    let needs_trial = query.part.len() > 1 || plan.is_batched() && error.may_be_schema_change();
    match error {
        SessionError::TooLarge(size) => QueryError::TooLarge { largest: query.part[size.largest.0], size },
        error if error.may_concern_one_key() => QueryError::OfKeys(error),
        SessionError::Statement { .. } if needs_trial => match session.try_plan(plan).await {
            Ok(()) => QueryError::OfKeys(error),
            Err((_, error)) => QueryError::OfQuery(error),
        },
        error => QueryError::OfQuery(error),
    }
}

fn is_refused(result: &KeyResult) -> bool {
    matches!(result, Err(KeyProblem::Query(_)))
}

impl QueryError {
    fn is_refusal(&self) -> bool {
        matches!(
            self,
            QueryError::OfKeys(_) | QueryError::OfQuery(SessionError::Statement { .. } | SessionError::Unfit { .. })
        )
    }
}

impl From<SessionError> for QueryError {
    fn from(error: SessionError) -> Self {
        QueryError::OfQuery(error)
    }
}
