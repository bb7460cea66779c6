//! Loads keys again for an audit: from the primary, in read-only transactions, and beside the pool.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Origin;
use crate::group::served::Served;
use crate::load::results::Results;
use crate::load::{TargetId, Value};
use crate::session::{MatchedKey, Session, SessionError};

/// The connection of an audit. It is opened by the first load, and keeps no prepared statement.
#[derive(Debug, Default)]
pub struct SecondLook {
    session: Option<Session>,
    /// The time of its logins and queries.
    pub took: Duration,
}

impl SecondLook {
    /// The present value of a key.
    ///
    /// # Errors
    /// The reason why the primary has not returned it.
    pub async fn load(&mut self, origin: &Origin, key: &Bytes) -> Result<Option<Value>, String> {
        let (groups, began) = (origin.groups(), Instant::now());
        let found = groups.matches(key).and_then(|found| groups.served(found.group));
        let served = found.ok_or("the key's group was removed")?;
        let loaded = tokio::time::timeout(2 * origin.load_timeout(), Box::pin(self.query(origin, served, key))).await;
        self.took += began.elapsed();
        loaded.unwrap_or(Err(SessionError::TooSlow)).map_err(|error| error.to_string())
    }

    pub async fn close(&mut self) {
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }

    async fn query(&mut self, origin: &Origin, served: &Served, key: &Bytes) -> Result<Option<Value>, SessionError> {
        let Some(captures) = served.rules.group.key.matches(key) else { return Ok(None) };
        let mut session = match self.session.take() {
            Some(session) => session,
            None => origin.targets.target(TargetId(0)).connect().await?.into_read_only().await?,
        };
        let (key, load) = (MatchedKey { key: key.clone(), captures }, &served.load);
        let plan = load.plan_for(&mut session, &[&key]).await?;
        let mut results = Results::new(1, load.limits(origin.load_timeout()));
        if plan.accepts(&key) {
            session.load(&plan, &[&key], &mut results).await?;
        }
        self.session = Some(session);
        match results.keys.remove(0) {
            Ok(found) => Ok(load.finish(found.value).filter(|_| plan.accepts(&key))),
            Err(problem) => Err(SessionError::unfit(load.key_error(problem).reason(), "")),
        }
    }
}
