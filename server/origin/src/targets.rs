//! The databases and their connection pools: chooses one for a query, and probes those that fail.

pub(crate) mod breaker;
pub(crate) mod latency;
mod opening;
mod permit;
mod share;
mod target;

pub(crate) use permit::Permit;
pub(crate) use share::Share;
pub use target::Target;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::config::OriginConfig;
use crate::connect::{Database, without_password};
use crate::endpoint::Endpoint;
use crate::load::TargetId;
use crate::logging::failures::Failures;
use crate::session::Connector;
use crate::status::TargetStatus;
use crate::targets::breaker::{Admission, Breaker, BreakerState};
use share::Turns;
use target::{Limits, State, close_all, within};

/// The time between two searches for idle connections to close.
const REAP_EVERY: Duration = Duration::from_secs(10);

/// The same while connections are [brief](Targets::set_brief).
const REAP_BRIEF_EVERY: Duration = Duration::from_millis(250);

/// All databases of an origin, the primary first.
#[derive(Debug)]
pub struct Targets {
    all: Vec<Target>,
    /// Signals that a permit ended or that a database is usable again.
    freed: Notify,
    /// The groups without a permit, in the order of their arrival.
    turns: Turns,
    /// Loads that failed since the last report, because no database could be queried.
    failed_loads: AtomicU64,
}

/// The databases that may take a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllowedTargets {
    All,
    /// For writes, and for loads that must see a recent change. Read replicas may not have it yet.
    Primary,
}

/// The result of [`Targets::choose`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to each query")]
enum Choice {
    Granted(Permit),
    /// The databases that may take the query have reached their limit on concurrent queries.
    Busy,
    /// No database is usable, or all were tried. Contains the latest error of a database.
    Refused(Arc<str>),
}

impl Targets {
    pub(crate) fn new(config: &OriginConfig, connectors: Vec<Connector>) -> Self {
        let mut primary = None;
        let all = (0..).zip(config.targets()).zip(connectors).map(|((id, url), connector)| {
            let of_url = connector.postgres().and_then(Database::connection_limit);
            let limits = Limits {
                max_connections: config.max_connections.min(of_url.unwrap_or(u32::MAX)),
                timeout: config.load_timeout / 2,
                idle_timeout: config.idle_timeout,
                max_lifetime: config.max_lifetime,
            };
            let endpoint = Arc::new(Endpoint::new(connector, without_password(url), limits.timeout));
            Target {
                id: TargetId(id),
                shown_url: without_password(url),
                primary: Arc::clone(primary.get_or_insert_with(|| Arc::clone(&endpoint))),
                endpoint,
                limits,
                state: Mutex::new(State::new(Breaker::new(config.breaker, limits.max_connections))),
                opened: Notify::new(),
                outages: Failures::default(),
                places: Arc::default(),
                established: Arc::default(),
            }
        });
        Targets { all: all.collect(), freed: Notify::new(), turns: Turns::default(), failed_loads: AtomicU64::new(0) }
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn target(&self, id: TargetId) -> &Target {
        &self.all[usize::from(id.0)]
    }

    /// The primary's endpoint.
    pub(crate) fn primary(&self) -> &Arc<Endpoint> {
        &self.all[0].primary
    }

    /// While this is set, each connection is closed after a few seconds.
    pub(crate) fn set_brief(&self, are_brief: bool) {
        for target in &self.all {
            target.state.lock().are_brief = are_brief;
            target.opened.notify_one();
        }
    }

    /// Counts loads that failed because no database could be queried.
    pub(crate) fn count_failed_loads(&self, loads: usize) {
        self.failed_loads.fetch_add(loads as u64, Ordering::Relaxed);
    }

    /// The number of loads that [`Targets::count_failed_loads`] has counted since the last call of
    /// this function. `None` for 0.
    fn take_failed_loads(&self) -> Option<u64> {
        Some(self.failed_loads.swap(0, Ordering::Relaxed)).filter(|loads| *loads > 0)
    }

    /// Resolves when a database may have become free. Create it before
    /// [`Targets::choose`], so that no signal after that call is missed.
    fn freed(&self) -> tokio::sync::futures::Notified<'_> {
        self.freed.notified()
    }

    /// Waits for a permit, in the order of the callers, as far as the group's [`Share`] allows it.
    /// Only the caller's deadline limits this wait.
    ///
    /// # Errors
    /// When no allowed database is usable. Returns the latest error of a database.
    pub(crate) async fn permit(
        self: &Arc<Self>,
        share: &Arc<Share>,
        allowed: AllowedTargets,
    ) -> Result<Permit, Arc<str>> {
        let excluded: Vec<TargetId> = match allowed {
            AllowedTargets::All => Vec::new(),
            AllowedTargets::Primary => self.all.iter().skip(1).map(|target| target.id).collect(),
        };
        let _turn_in_group = share.turns.take(allowed).await;
        let mut turn = None;
        let mut permit = loop {
            if turn.is_none() && share.is_empty() {
                turn = Some(self.turns.take(allowed).await);
            }
            let freed = self.freed();
            // A group with a permit may wait for long, and must not keep other groups from the
            // reserve.
            turn.take_if(|_| !share.is_empty());
            match self.choose(share, &excluded) {
                Choice::Granted(permit) => break permit,
                Choice::Refused(reason) => return Err(reason),
                Choice::Busy => freed.await,
            }
        };
        permit.needs_primary = allowed == AllowedTargets::Primary;
        Ok(permit)
    }

    /// Waits for a permit on a database that is not in `excluded`, out of turn.
    pub(crate) async fn permit_except(
        self: &Arc<Self>,
        share: &Arc<Share>,
        excluded: &[TargetId],
    ) -> Result<Permit, Arc<str>> {
        loop {
            let freed = self.freed();
            match self.choose(share, excluded) {
                Choice::Granted(permit) => return Ok(permit),
                Choice::Refused(reason) => return Err(reason),
                Choice::Busy => freed.await,
            }
        }
    }

    /// Chooses a database that is not in `tried`. The better of two random read replicas comes
    /// first, then the other replicas, and then the primary. If a healthy replica (its breaker is
    /// closed) is busy, and no other replica is free, the result is [`Choice::Busy`] and not the
    /// primary.
    fn choose(self: &Arc<Self>, share: &Arc<Share>, tried: &[TargetId]) -> Choice {
        let now = Instant::now();
        let untried = |index: &usize| !tried.contains(&self.all[*index].id);
        let mut replicas: Vec<usize> = (1..self.all.len()).filter(untried).collect();
        self.order(&mut replicas, now);
        let mut busy = false;
        let primary = Some(0).filter(untried);
        for index in replicas.into_iter().chain(primary) {
            if index == 0 && busy {
                break;
            }
            let mut state = self.all[index].state.lock();
            match self.all[index].admit(&mut state, share, now) {
                Admission::Granted(pass) => {
                    let idle = state.idle.pop();
                    drop(state);
                    return Choice::Granted(self.grant(index, pass, idle, Some(share.enter())));
                }
                // A recovering replica admits only a few queries. While it is busy, another
                // database is used.
                Admission::Busy if state.breaker.state() == BreakerState::Closed => busy = true,
                Admission::Busy | Admission::Refused => {}
            }
        }
        if busy || self.can_be_waited_for(tried) { Choice::Busy } else { Choice::Refused(self.last_failure(tried)) }
    }

    /// Draws two replicas at random, and puts the one with the shorter expected wait first.
    fn order(&self, replicas: &mut [usize], now: Instant) {
        if replicas.len() < 2 {
            return;
        }
        for place in 0..2 {
            let drawn = rand::random_range(place..replicas.len());
            replicas.swap(place, drawn);
        }
        let burden = |index: usize| {
            let state = self.all[index].state.lock();
            state.latency.estimate(now) * f64::from(state.breaker.running() + 1)
        };
        if burden(replicas[1]) < burden(replicas[0]) {
            replicas.swap(0, 1);
        }
    }

    /// True if a database that is not in `tried` is usable, so that waiting for it helps.
    fn can_be_waited_for(&self, tried: &[TargetId]) -> bool {
        self.all
            .iter()
            .filter(|target| !tried.contains(&target.id))
            .any(|target| matches!(target.state.lock().breaker.state(), BreakerState::Ramping | BreakerState::Closed))
    }

    /// The newest failure of a database that is not in `tried`. If there is none, the newest
    /// failure of any database.
    fn last_failure(&self, tried: &[TargetId]) -> Arc<str> {
        let failures = self.all.iter().filter_map(|target| {
            let state = target.state.lock();
            let at = state.last_failure_at?;
            Some((!tried.contains(&target.id), at, Arc::clone(&state.last_failure)))
        });
        let newest = failures.max_by_key(|(is_untried, at, _)| (*is_untried, *at));
        newest.map_or_else(|| "all databases were tried".into(), |(_, _, failure)| failure)
    }

    /// Runs for the lifetime of the origin: probes the database while it fails, and closes its idle
    /// connections when they reach a time limit.
    pub(crate) async fn maintain(self: Arc<Self>, id: TargetId) {
        let target = self.target(id);
        loop {
            let opened = target.opened.notified();
            let due = target.state.lock().breaker.probe_due();
            let interval = if target.state.lock().are_brief { REAP_BRIEF_EVERY } else { REAP_EVERY };
            let wake = due.unwrap_or_else(|| Instant::now() + interval);
            tokio::select! {
                () = tokio::time::sleep_until(wake.into()) => {}
                () = opened => continue,
            }
            // The probe also runs if no load needs the database, so that the end of its failures is
            // reported.
            if due.is_some() || target.outages.failing_for().is_some() {
                self.probe(id).await;
            }
            if due.is_none() {
                target.reap().await;
            }
        }
    }

    async fn probe(self: &Arc<Self>, id: TargetId) {
        let index = usize::from(id.0);
        let Some(pass) = self.all[index].state.lock().admit_probe() else { return };
        let mut permit = self.grant(index, pass, None, None);
        if let Ok(mut connection) = permit.connect().await {
            match within(self.all[index].limits.timeout, connection.session.ping()).await {
                Ok(()) => permit.answered(connection),
                Err(error) => permit.failed(&error),
            }
        }
    }

    /// Closes the idle connections of all targets.
    pub(crate) async fn close(&self) {
        for target in &self.all {
            let idle = target.state.lock().close();
            close_all(idle).await;
        }
    }

    pub(crate) fn status(&self) -> Vec<TargetStatus> {
        self.all.iter().map(Target::status).collect()
    }
}

#[cfg(test)]
mod tests {
    use sqlx::sqlite::SqliteConnectOptions;

    use super::*;

    /// A replica that failed later does not hide why the primary cannot be used.
    #[test]
    fn a_refused_permit_has_the_failure_of_a_database_that_was_not_excluded() {
        let config = OriginConfig { replicas: vec!["sqlite://".into()], ..OriginConfig::new("sqlite://") };
        let connector = || Connector::Sqlite(Box::new(SqliteConnectOptions::new().in_memory(true)));
        let targets = Targets::new(&config, vec![connector(), connector()]);
        let begin = Instant::now();
        for (id, reason) in [(0, "the primary is down"), (1, "the replica is slow")] {
            let mut state = targets.target(TargetId(id)).state.lock();
            state.last_failure = reason.into();
            state.last_failure_at = Some(begin + Duration::from_secs(id.into()));
        }
        assert_eq!(&*targets.last_failure(&[TargetId(1)]), "the primary is down");
        assert_eq!(&*targets.last_failure(&[]), "the replica is slow");
        assert_eq!(&*targets.last_failure(&[TargetId(0), TargetId(1)]), "the replica is slow");
    }
}
