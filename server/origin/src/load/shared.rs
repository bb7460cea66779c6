//! The state that all loads of one group share: the query, its prepared statements ([`Plan`]), and
//! the counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::results::Found;
use crate::group::GroupConfig;
use crate::group::key_types::KeyTypes;
use crate::group::kind::GroupKind;
use crate::group::usage::GroupUsage;
use crate::learned::join_result;
use crate::learned::wire_result::WireResult;
use crate::load::errors::GroupErrors;
use crate::load::memory::LoadMemory;
use crate::load::results::{KeyProblem, QueryLimits, largest_batch};
use crate::load::{LoadError, Value};
use crate::logging::text::shortened;
use crate::postgres::ProfileSettings;
use crate::session::{LoadQuery, LoadedColumn, ManyQuery, MatchedKey, OriginSession, Plan, SessionError, SettingError};
use crate::sql::placeholder::{Query, QueryError};
use crate::status::{BATCH_SIZE_BOUNDS, GroupStatus};
use crate::targets::Share;

/// The age at which a plan is renewed. Loads notice changes of their tables at once, but not a new
/// function or operator that fits the query better.
const PLAN_LIFETIME: Duration = Duration::from_secs(60);

/// The values of one group that may be larger than a batch at the same time, while they are read.
const LARGE_VALUES: usize = 2;

/// Above this many bytes, a key's reply may not fit into its client's socket.
const LARGE_ROWS: usize = 64 << 10;

const BAD_VALUE: &str = "the query does not accept the value of a parameter";

const SEVERAL_ROWS: &str = "the query returned several rows for one key. To get all of them, write as = \"json_array\". To get one of them, add LIMIT 1";

/// One group's loads.
#[derive(Debug)]
pub struct GroupLoad {
    pub(crate) name: Arc<str>,
    kind: GroupKind,
    load: LoadQuery,
    pub(crate) settings: Option<Arc<ProfileSettings>>,
    plan: Mutex<Option<(Instant, Arc<Plan>)>>,
    /// The types of the last plan. They outlast it, because they are needed during outages, too.
    pub(crate) key_types: ArcSwapOption<KeyTypes>,
    /// True if only a new definition may widen the types, after a check of the existing keys.
    has_fixed_types: bool,
    /// The time of the group's last invalidation, whose cause may be a migration. At first, the
    /// time of its creation, because a former group may have prepared the same statements.
    pub(crate) invalidated_at: Mutex<Instant>,
    /// True if the log already has the warning that each key needs a query of its own.
    warned_of_single_queries: AtomicBool,
    pub(crate) memory: Arc<LoadMemory>,
    /// The bytes that the rows of a key have had lately.
    bytes_per_key: AtomicUsize,
    large_values: Semaphore,
    /// The connections that the group's loads and writes hold.
    pub(crate) share: Arc<Share>,
    pub(crate) waiting: Arc<AtomicUsize>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) errors: Arc<GroupErrors>,
}

impl GroupLoad {
    /// Continues the counters of `former`, the previous group with the same name.
    pub(crate) fn new(
        group: &GroupConfig,
        former: Option<&GroupLoad>,
        memory: Arc<LoadMemory>,
    ) -> Result<Self, QueryError> {
        Ok(GroupLoad {
            name: group.name.as_str().into(),
            kind: group.kind,
            load: load_query(group)?,
            settings: group.profile.as_ref().map(|profile| Arc::new(ProfileSettings::new(profile))),
            plan: Mutex::new(None),
            key_types: ArcSwapOption::from_pointee(group.key_types.clone()),
            has_fixed_types: group.key_types.is_some(),
            invalidated_at: Mutex::new(Instant::now()),
            warned_of_single_queries: AtomicBool::new(false),
            memory,
            bytes_per_key: AtomicUsize::new(0),
            large_values: Semaphore::new(LARGE_VALUES),
            share: former.map(|former| Arc::clone(&former.share)).unwrap_or_default(),
            waiting: former.map(|former| Arc::clone(&former.waiting)).unwrap_or_default(),
            counters: former.map(|former| Arc::clone(&former.counters)).unwrap_or_default(),
            errors: former.map(|former| Arc::clone(&former.errors)).unwrap_or_default(),
        })
    }

    /// A plan that refuses only those of `keys` that no row can have now. A key that an older plan
    /// refuses may fit after a change of its column's type.
    pub(crate) async fn plan_for(
        &self,
        session: &mut OriginSession,
        keys: &[&MatchedKey],
    ) -> Result<Arc<Plan>, SessionError> {
        session.use_settings(self.settings.as_ref());
        match self.known_plan() {
            Some(plan) if keys.iter().all(|key| plan.accepts(key)) => Ok(plan),
            _ => Box::pin(self.current_plan(session)).await,
        }
    }

    /// A plan for the schema that the database has now.
    pub(crate) async fn current_plan(&self, session: &mut OriginSession) -> Result<Arc<Plan>, SessionError> {
        match self.known_plan() {
            Some(plan) if session.is_current(&plan).await? => Ok(plan),
            _ => self.new_plan(session).await,
        }
    }

    /// Replaces the plan.
    pub(crate) async fn new_plan(&self, session: &mut OriginSession) -> Result<Arc<Plan>, SessionError> {
        *self.plan.lock() = None;
        let plan = session.plan(&self.load).await.map_err(|(setting, error)| match setting {
            "load" => error,
            _ => error.about(setting),
        });
        let plan = Arc::new(plan?);
        self.take_key_types(&plan);
        let is_single = !plan.is_batched() && self.load.query.highest() > 0 && self.kind.is_declared();
        if is_single && !self.warned_of_single_queries.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                group = %self.name,
                "the query cannot load several keys at once, so each key needs a query of its own"
            );
        }
        *self.plan.lock() = Some((Instant::now(), Arc::clone(&plan)));
        Ok(plan)
    }

    /// Finds the types of the captures without keeping the plan. False if the query has an error.
    pub(crate) async fn find_key_types(&self, session: &mut OriginSession) -> bool {
        session.plan(&self.load).await.map(|plan| self.take_key_types(&plan)).is_ok()
    }

    fn take_key_types(&self, plan: &Plan) {
        if let Plan::Postgres(plan) = plan {
            let types = match self.key_types.load_full() {
                Some(known) if self.has_fixed_types => plan.key_types().within(&known),
                _ => plan.key_types(),
            };
            self.key_types.store(Some(Arc::new(types)));
        } else if self.key_types.load().is_none() {
            // SQLite's parameters have no types.
            self.key_types.store(Some(Arc::default()));
        }
    }

    /// Checks the queries without keeping the plan. Returns it with the columns of `load`.
    ///
    /// # Errors
    /// Returns the error with the name of the setting that caused it.
    pub fn describe<'a>(
        &'a self,
        session: &'a mut OriginSession,
    ) -> BoxFuture<'a, Result<(Vec<LoadedColumn>, Plan), SettingError>> {
        Box::pin(async move {
            let plan = session.plan(&self.load).await?;
            session.try_plan(&plan).await?;
            Ok((session.columns(&plan).await.map_err(|error| ("load", error))?, plan))
        })
    }

    /// The value of a key, when all its rows are read.
    pub(crate) fn finish(&self, plan: &Plan, Found { value, snapshot, is_unfit, interval }: Found) -> Option<Value> {
        if !self.load.shape.is_array() || is_unfit {
            return value;
        }
        if self.load.profile.is_some() {
            let columns = if let Plan::Postgres(plan) = plan { plan.wire_columns() } else { Default::default() };
            let rows = if let Some(Value::List(rows)) = &value { &rows[..] } else { &[] };
            let position = snapshot.map_or(u64::MAX, |snapshot| snapshot.position());
            return Some(Value::String(WireResult::join(position, interval, &columns, rows)));
        }
        Some(match (Value::json_array(value), plan) {
            (Value::String(rows), Plan::Postgres(plan)) if self.load.has_columns => {
                Value::String(join_result(&plan.row_description(), &rows).into())
            }
            (rows, _) => rows,
        })
    }

    /// Lets the database parse the query as it is written.
    pub(crate) async fn parse(&self, session: &mut OriginSession) -> Result<(), SessionError> {
        session.use_settings(self.settings.as_ref());
        match session {
            OriginSession::Postgres(session) => session.parse(&self.load.query).await,
            OriginSession::Sqlite(_) | OriginSession::Model(_) => Ok(()),
        }
    }

    /// False if each key needs a query of its own. `None` before the first plan.
    pub(crate) fn is_batched(&self) -> Option<bool> {
        self.plan.lock().as_ref().map(|(_, plan)| plan.is_batched())
    }

    /// The limits of a query that may take this long.
    pub(crate) fn limits(&self, time: Duration) -> QueryLimits<'_> {
        QueryLimits { time, value_bytes: self.memory.max_value(), large_values: &self.large_values }
    }

    /// The number of keys whose rows probably fill half of the largest batch.
    pub(crate) fn keys_that_fit(&self) -> usize {
        let half = largest_batch(self.memory.max_value()) / 2;
        (half / self.bytes_per_key.load(Ordering::Relaxed).max(1)).max(1)
    }

    pub(crate) fn has_large_rows(&self) -> bool {
        self.bytes_per_key.load(Ordering::Relaxed) > LARGE_ROWS
    }

    /// Notes the size of a result. The estimate rises at once, and falls by half with each query.
    pub(crate) fn note_size(&self, bytes: usize, keys: usize) {
        let former = self.bytes_per_key.load(Ordering::Relaxed);
        self.bytes_per_key.store((bytes / keys.max(1)).max(former / 2), Ordering::Relaxed);
    }

    fn known_plan(&self) -> Option<Arc<Plan>> {
        let plan = self.plan.lock();
        // The feed reports a new function for a learned query, whose misses can be minutes apart.
        let is_reported = self.kind.needs_coverage();
        let is_fresh =
            |made: Instant| made.elapsed() < PLAN_LIFETIME || is_reported && made > *self.invalidated_at.lock();
        plan.as_ref().filter(|(made, _)| is_fresh(*made)).map(|(_, plan)| Arc::clone(plan))
    }

    /// Counts an error that a caller gets.
    pub(crate) fn note_error(&self, error: &LoadError) {
        self.counters.errors.fetch_add(1, Ordering::Relaxed);
        self.counters.outage_errors.fetch_add(u64::from(error.is_outage()), Ordering::Relaxed);
        self.errors.remember(error);
    }

    pub(crate) fn load_error(&self, error: &SessionError) -> LoadError {
        let group = Arc::clone(&self.name);
        match error {
            SessionError::Unreachable(reason) => LoadError::Down { reason: reason.as_str().into() },
            SessionError::Unfit { problem, .. } => LoadError::Shape { group, problem: shortened(problem).into() },
            // Postgres quotes values, and those that the port has lifted from a text must stay
            // secret.
            SessionError::Statement { code, .. } if self.settings.is_some() && !error.may_be_schema_change() => {
                LoadError::Query { group, message: format!("Postgres has returned the SQLSTATE {code}").into() }
            }
            other => LoadError::Query { group, message: shortened(&other.to_string()).into() },
        }
    }

    pub(crate) fn key_error(&self, problem: KeyProblem) -> LoadError {
        let group = Arc::clone(&self.name);
        match problem {
            KeyProblem::Shape(problem) => LoadError::Shape { group, problem: shortened(&problem).into() },
            KeyProblem::SeveralRows => LoadError::Shape { group, problem: SEVERAL_ROWS.into() },
            KeyProblem::Query(_) if self.settings.is_some() => LoadError::Query { group, message: BAD_VALUE.into() },
            KeyProblem::Query(message) => LoadError::Query { group, message: shortened(&message).into() },
        }
    }

    pub(crate) fn status(&self) -> GroupStatus {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        GroupStatus {
            name: self.name.to_string(),
            batched: self.is_batched(),
            loads: count(&counters.usage.loads),
            waiting: self.waiting.load(Ordering::Relaxed),
            absent_unasked: count(&counters.absent_unasked),
            queries: count(&counters.usage.queries),
            usage: counters.usage.read(),
            keys: count(&counters.keys),
            batch_sizes: std::array::from_fn(|size| count(&counters.batch_sizes[size])),
            errors: count(&counters.errors),
            outage_errors: count(&counters.outage_errors),
            hiding_writes: count(&counters.hiding_writes),
            last_hiding_write: *counters.last_hiding_write.lock(),
            refused_hiding_writes: count(&counters.refused_hiding_writes),
            last_error: self.errors.latest(),
            failing_for: self.errors.failing_for(),
        }
    }
}

fn load_query(group: &GroupConfig) -> Result<LoadQuery, QueryError> {
    let captures = || group.key.names().map(str::to_owned).collect();
    let many = match &group.load_many {
        Some(many) => Some(ManyQuery { query: Query::parse(many)?, captures: captures() }),
        None => None,
    };
    let query = Query::parse(group.qualified_load.as_ref().unwrap_or(&group.load))?;
    Ok(LoadQuery {
        query,
        many,
        shape: group.as_,
        key: group.key.clone(),
        refuses_secrets: group.kind.is_of_table() && group.load.starts_with("SELECT * "),
        has_columns: group.kind.describes_columns(),
        profile: group.profile.clone(),
    })
}

/// One group's counters since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    absent_unasked: AtomicU64,
    pub(crate) usage: GroupUsage,
    keys: AtomicU64,
    batch_sizes: [AtomicU64; BATCH_SIZE_BOUNDS.len()],
    errors: AtomicU64,
    outage_errors: AtomicU64,
    pub(crate) hiding_writes: AtomicU64,
    pub(crate) last_hiding_write: Mutex<Option<Instant>>,
    pub(crate) refused_hiding_writes: AtomicU64,
}

impl Counters {
    pub(crate) fn count_load(&self) {
        self.usage.loads.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_absent_without_query(&self) {
        self.absent_unasked.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_query_time(&self, took: Duration) {
        self.usage.query_us.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_query(&self, keys: usize) {
        let size = BATCH_SIZE_BOUNDS.partition_point(|bound| *bound < keys).min(BATCH_SIZE_BOUNDS.len() - 1);
        self.batch_sizes[size].fetch_add(1, Ordering::Relaxed);
        self.keys.fetch_add(keys as u64, Ordering::Relaxed);
        self.count_statements(1);
    }

    pub(crate) fn count_statements(&self, statements: usize) {
        self.usage.queries.fetch_add(statements as u64, Ordering::Relaxed);
    }
}
