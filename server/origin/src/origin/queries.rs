//! The questions about learned queries that the database answers before a query is admitted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Origin;
use super::parsed_config::group_load;
use crate::config::{OriginConfig, QUERIES_ORIGIN};
use crate::endpoint::Endpoint;
use crate::group::GroupConfig;
use crate::learned::effect::{HAZARDS, HAZARDS_VERSION, Hazards};
use crate::learned::session::{IDENTITY, SCHEMAS};
use crate::session::{Connector, OriginSession, SessionError};
use crate::targets::{AllowedTargets, Targets};
use crate::{Diagnostic, Rules};

/// The columns of [`DatabaseFacts::defaults`], [`DatabaseFacts::reloaded_at`] and [`DatabaseFacts::clock`].
const DEFAULTS: &str = "(SELECT concat(count(*), ' ', sum(xmin::text::int8)) FROM pg_db_role_setting), \
    (date_part('epoch', pg_conf_load_time()) * 1e6)::int8, (date_part('epoch', now()) * 1e6)::int8";

/// The facts about the database by which the Postgres port judges its connections and their
/// statements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseFacts {
    /// See [`crate::SessionFacts::identity`].
    pub identity: String,
    /// A text that changes with the settings of roles and databases.
    pub defaults: String,
    /// The time at which a session has last read the configuration files, in microseconds.
    pub reloaded_at: i64,
    /// The server's clock during the query, in microseconds since 1970.
    pub clock: i64,
    /// A text that changes with the hazards.
    pub version: String,
    /// A message leaves them out if its receiver has this version.
    pub hazards: Option<Arc<Hazards>>,
}

impl Origin {
    /// The endpoint of `--queries-origin`, if that is set.
    pub fn endpoint_of_queries(&self) -> Option<&Arc<Endpoint>> {
        self.query_targets.as_ref().map(|targets| targets.primary())
    }

    /// Checks that `--queries-origin` fits `--origin`. The feeds watch the origin's database, and
    /// the names in the origin's search path.
    ///
    /// # Errors
    /// When the primary does not answer, or the two do not fit.
    pub fn check_login_of_queries(&self) -> BoxFuture<'_, Result<(), SessionError>> {
        async move {
            let Some(targets) = &self.query_targets else { return Ok(()) };
            let sql = format!("SELECT {IDENTITY}, {SCHEMAS}");
            let (own, of_loads) = (self.row(targets, &sql).await?, self.row(&self.targets, &sql).await?);
            let schemas = |row: &[String]| serde_json::from_str::<Vec<String>>(row.get(1)?).ok();
            let is_within = |(own, others): (Vec<String>, Vec<String>)| own.iter().all(|it| others.contains(it));
            let problem = if own.first() != of_loads.first() {
                "--queries-origin leads to another server or database than --origin"
            } else if !schemas(&own).zip(schemas(&of_loads)).is_some_and(is_within) {
                "the search path of --queries-origin has a schema that --origin lacks"
            } else {
                return Ok(());
            };
            Err(SessionError::unfit(problem, ""))
        }
        .boxed()
    }

    /// The facts that the Postgres port needs. The hazards are read only if they differ from the
    /// `former` ones.
    ///
    /// # Errors
    /// When the primary does not answer.
    pub fn database_facts<'a>(
        &'a self,
        former: Option<&'a DatabaseFacts>,
    ) -> BoxFuture<'a, Result<DatabaseFacts, SessionError>> {
        let question = async move |session: &mut OriginSession| {
            if let OriginSession::Model(session) = session {
                return Ok(session.facts());
            }
            let unreadable = || SessionError::unfit("the database's catalog cannot be read", "");
            let sql = format!("SELECT {IDENTITY}, {DEFAULTS}, ({HAZARDS_VERSION})");
            let row = session.own_row_with_any_settings(&sql).await?.try_into().map_err(|_| unreadable())?;
            let [identity, defaults, reloaded_at, clock, version]: [String; 5] = row;
            let hazards = match former.filter(|it| it.version == version && it.identity == identity) {
                Some(former) => former.hazards.clone(),
                None => serde_json::from_str(&session.own_row(HAZARDS).await?.concat()).map_err(|_| unreadable())?,
            };
            let (reloaded_at, clock) = reloaded_at.parse().ok().zip(clock.parse().ok()).ok_or_else(unreadable)?;
            Ok(DatabaseFacts { identity, defaults, reloaded_at, clock, version, hazards })
        };
        async move {
            let facts = self.ask(self.targets_of_queries(), question).await?;
            if former.is_none_or(|former| former.identity != facts.identity) {
                self.check_login_of_queries().await?;
            }
            Ok(facts)
        }
        .boxed()
    }

    /// Lets Postgres parse the query of a learned group as a statement of its own. Nothing is run.
    ///
    /// # Errors
    /// When Postgres refuses it, or does not answer.
    pub fn describe_query<'a>(&'a self, group: &'a GroupConfig) -> BoxFuture<'a, Result<(), SessionError>> {
        async move {
            let unreadable = |diagnostics: Vec<Diagnostic>| SessionError::unfit(&diagnostics[0].problem, "");
            let load = group_load(group, None, &self.memory).map_err(unreadable)?;
            self.ask(self.targets_of_queries(), async |session| load.parse(session).await).await
        }
        .boxed()
    }

    /// The time of this node's probes and of its questions about learned queries, since the last call.
    pub fn take_own_work(&self) -> Duration {
        let endpoints =
            [self.endpoint_of_loads(), self.endpoint_of_feeds()].into_iter().chain(self.endpoint_of_queries());
        endpoints.map(|endpoint| endpoint.take_own_work()).sum()
    }

    pub(super) fn targets_of(&self, rules: &Rules) -> &Arc<Targets> {
        if rules.group.kind.is_untrusted() { self.targets_of_queries() } else { &self.targets }
    }

    pub(super) fn targets_of_queries(&self) -> &Arc<Targets> {
        self.query_targets.as_ref().unwrap_or(&self.targets)
    }

    async fn row(&self, targets: &Arc<Targets>, sql: &str) -> Result<Vec<String>, SessionError> {
        self.ask(targets, async |session| session.last_row(sql).await).await
    }

    /// Uses a connection of the pool, because a login would cost Postgres more than the question.
    async fn ask<T>(
        &self,
        targets: &Arc<Targets>,
        question: impl AsyncFnOnce(&mut OriginSession) -> Result<T, SessionError>,
    ) -> Result<T, SessionError> {
        let asking = async {
            let permit = targets.permit(&Arc::default(), AllowedTargets::Primary).await;
            let mut permit = permit.map_err(|reason| SessionError::Unreachable(reason.to_string()))?;
            let mut connection = permit.connection().await?;
            let began = Instant::now();
            let answer = question(&mut connection.session).await;
            self.endpoint_of_loads().count_own_work(began.elapsed());
            match &answer {
                Err(error @ SessionError::Unreachable(_)) => permit.failed(error),
                _ => permit.answered(connection),
            }
            answer
        };
        tokio::time::timeout(2 * self.load_timeout(), asking).await.unwrap_or(Err(SessionError::TooSlow))
    }
}

/// The primary with the login of `--queries-origin`, if that is set.
pub(super) fn targets(config: &OriginConfig) -> Result<Option<Targets>, Vec<Diagnostic>> {
    let Some(url) = config.queries.as_ref().and_then(|queries| queries.url.clone()) else { return Ok(None) };
    let connector = Connector::parse(&url, config.load_timeout, 0);
    let connector = connector.map_err(|problem| vec![Diagnostic::unplaced(QUERIES_ORIGIN, problem, "")])?;
    Ok(Some(Targets::new(&OriginConfig { url, replicas: Vec::new(), ..config.clone() }, vec![connector])))
}
