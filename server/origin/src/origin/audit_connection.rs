//! Loads keys again for an audit: from the primary, in read-only transactions, and beside the pool.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Origin;
use crate::endpoint::Generation;
use crate::group::Shape;
use crate::group::served::Served;
use crate::load::results::{Found, Results};
use crate::load::{TargetId, Value};
use crate::session::{LoadQuery, MatchedKey, OriginSession, SessionError};
use crate::sql::placeholder::Query;
use crate::targets::Targets;

/// The connection of an audit. It is opened by the first load, and keeps no prepared statement.
#[derive(Debug, Default)]
pub struct AuditConnection {
    /// The second one has the login of `--queries-origin`.
    sessions: [Option<(OriginSession, Generation)>; 2],
    /// The time of its logins and queries.
    pub took: Duration,
}

impl AuditConnection {
    /// The present value of a key.
    ///
    /// # Errors
    /// The reason why the primary has not returned it.
    pub fn load<'a>(&'a mut self, origin: &'a Origin, key: &'a Bytes) -> BoxFuture<'a, Result<Option<Value>, String>> {
        self.run(origin, key, None).boxed()
    }

    /// True if `query` returns more than `rows` rows for the captures of a key.
    ///
    /// # Errors
    /// The reason why the primary has not counted them.
    pub fn exceeds<'a>(
        &'a mut self,
        origin: &'a Origin,
        key: &'a Bytes,
        query: &'a str,
        rows: &'a str,
    ) -> BoxFuture<'a, Result<bool, String>> {
        async move {
            let query = Query::parse(&format!("SELECT 'more' AS more FROM ({query}\n) q LIMIT 1 OFFSET {rows}"));
            Ok(self.run(origin, key, Some(&query.map_err(|error| error.to_string())?)).await?.is_some())
        }
        .boxed()
    }

    pub fn close(&mut self) -> BoxFuture<'_, ()> {
        async move {
            for (session, _) in std::mem::take(&mut self.sessions).into_iter().flatten() {
                session.close().await;
            }
        }
        .boxed()
    }

    /// Runs the `other` query, or that of the key's group.
    async fn run(&mut self, origin: &Origin, key: &Bytes, other: Option<&Query>) -> Result<Option<Value>, String> {
        let (groups, began) = (origin.groups(), Instant::now());
        let found = groups.matches(key).and_then(|found| groups.served(found.group));
        let served = found.ok_or("the key's group was removed")?;
        let loading = self.query(origin, served, key, other);
        let loaded = tokio::time::timeout(2 * origin.load_timeout(), loading).await;
        self.took += began.elapsed();
        loaded.unwrap_or(Err(SessionError::TooSlow)).map_err(|error| error.to_string())
    }

    async fn connect(&mut self, targets: &Targets, place: usize) -> Result<(OriginSession, Generation), SessionError> {
        if let Some((session, generation)) = self.sessions[place].take() {
            targets.primary().recheck().await;
            if generation == targets.primary().generation() {
                return Ok((session, generation));
            }
        }
        let (session, generation) = targets.target(TargetId(0)).log_in().await?;
        Ok((session.into_read_only().await?, generation))
    }

    async fn query(
        &mut self,
        origin: &Origin,
        served: &Served,
        key: &Bytes,
        other: Option<&Query>,
    ) -> Result<Option<Value>, SessionError> {
        let Some(captures) = served.rules.group.key.matches(key) else { return Ok(None) };
        let targets = origin.targets_of(&served.rules);
        let place = usize::from(!Arc::ptr_eq(targets, &origin.targets));
        let (mut session, generation) = self.connect(targets, place).await?;
        let (key, load) = (MatchedKey { key: key.clone(), captures }, &served.load);
        let plan = match other {
            Some(query) => {
                let key = served.rules.group.key.clone();
                let query = LoadQuery {
                    query: query.clone(),
                    many: None,
                    shape: Shape::String,
                    key,
                    has_columns: false,
                    refuses_secrets: false,
                    profile: None,
                };
                session.use_settings(load.settings.as_ref());
                Arc::new(session.plan(&query).await.map_err(|(_, error)| error)?)
            }
            None => load.plan_for(&mut session, &[&key]).await?,
        };
        let mut results = Results::new(1, load.limits(origin.load_timeout()));
        if plan.accepts(&key) {
            session.load(&plan, &[&key], &mut results).await?;
        }
        self.sessions[place] = Some((session, generation));
        match results.keys.remove(0) {
            Ok(found) if other.is_some() => Ok(found.value),
            Ok(found) => Ok(load.finish(&plan, Found { is_unfit: found.is_unfit || !plan.accepts(&key), ..found })),
            Err(problem) => Err(SessionError::unfit(load.key_error(problem).reason(), "")),
        }
    }
}
