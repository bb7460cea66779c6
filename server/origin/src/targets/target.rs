//! One database: its health, its limits and its idle connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::share::Share;
use crate::connect::Purpose;
use crate::endpoint::{Endpoint, Generation};
use crate::load::TargetId;
use crate::logging::failures::Failures;
use crate::logging::text::on_one_line;
use crate::session::{OriginSession, SessionError};
use crate::status::{TargetRole, TargetStatus};
use crate::targets::breaker::{Admission, Breaker, BreakerState, Pass};
use crate::targets::latency::Latency;

/// After the server has refused a connection, no further one is opened for this long. Each attempt
/// costs the server a process.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// After the server has refused a connection, no connection is closed because of its age for this
/// long. The application could take its place.
const KEEP_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// The least time between two log lines about refused connections, which can come every second.
const REPORT_REFUSALS_EVERY: Duration = Duration::from_secs(60);

/// The shortest and the longest life of a connection to a standby that answers in place of the
/// primary. After a failover, a name leads to the former primary for some seconds. The life grows
/// while this lasts, because the URL may name a standby on purpose.
const READER_LIFETIMES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The longest life of a brief connection. `DROP DATABASE` waits 5 s for other sessions to end, and
/// keeps new ones out meanwhile.
const BRIEF_LIFETIME: Duration = Duration::from_secs(2);

/// The time limit for closing one connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// One database.
#[derive(Debug)]
pub struct Target {
    pub(super) id: TargetId,
    pub(super) shown_url: String,
    pub(super) endpoint: Arc<Endpoint>,
    /// The endpoint of the primary. A switchover moves the replicas' names, too, so their connections
    /// end with its generation.
    pub(super) primary: Arc<Endpoint>,
    pub(super) limits: Limits,
    pub(super) state: Mutex<State>,
    /// Signals that the breaker has opened or that connections are brief, so that the next probe or
    /// search for old connections is scheduled.
    pub(super) opened: Notify,
    pub(super) outages: Failures,
    /// Each connection has a clone, from the start of its login. So the clones count them.
    pub(super) places: Arc<()>,
    /// The same for the connections whose login has ended.
    pub(super) established: Arc<()>,
}

/// A connection's place within the limit on connections.
#[derive(Debug)]
pub(super) struct Place {
    _counted: Arc<()>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) max_connections: u32,
    /// The time limit for the login at one host, and for a ping. It is half of the load timeout, so
    /// that another host or database can be tried afterwards.
    pub(super) timeout: Duration,
    pub(super) idle_timeout: Duration,
    pub(super) max_lifetime: Duration,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) breaker: Breaker,
    /// The most recently used connection is used next, so that few queries need few connections.
    pub(super) idle: Vec<Connection>,
    /// The permits that wait for a connection, the oldest first. There is no idle one then.
    waiting: VecDeque<oneshot::Sender<Connection>>,
    /// True if the origin is closed, and keeps no connection.
    is_closed: bool,
    /// See [`super::Targets::set_brief`].
    pub(super) are_brief: bool,
    pub(super) latency: Latency,
    pub(super) queries: u64,
    pub(super) failures: u64,
    pub(super) last_failure: Arc<str>,
    pub(super) last_failure_at: Option<Instant>,
    /// When the server last refused a connection while others were open.
    pub(super) refused_at: Option<Instant>,
    refusal_reported_at: Option<Instant>,
    /// Since when the primary's URL leads to a standby.
    reader_since: Option<Instant>,
}

/// A session and its age.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) session: OriginSession,
    pub(crate) generation: Generation,
    pub(super) opened_at: Instant,
    pub(super) idle_since: Instant,
    /// The end of its life, if it leads to a standby in place of the primary.
    pub(super) reader_until: Option<Instant>,
    _place: Place,
    _established: Arc<()>,
}

impl Target {
    pub fn role(&self) -> TargetRole {
        if self.id.0 == 0 { TargetRole::Primary } else { TargetRole::Replica }
    }

    /// The URL without its password.
    pub fn shown_url(&self) -> &str {
        &self.shown_url
    }

    /// Opens a connection without checking the limit on connections. The connections of a
    /// [`Permit`](super::Permit) stay within the limit. Connections for checks of groups may exceed
    /// it.
    pub fn connect(&self) -> BoxFuture<'_, Result<OriginSession, SessionError>> {
        Box::pin(async move {
            self.lacks_settings().await;
            Ok(self.log_in().await?.0)
        })
    }

    /// As [`Self::connect`], for a session that must end with its generation.
    pub(crate) async fn log_in(&self) -> Result<(OriginSession, Generation), SessionError> {
        if self.role() == TargetRole::Replica {
            return Box::pin(self.log_in_at_replica()).await;
        }
        let began = Instant::now();
        let session = Box::pin(self.endpoint.connector.connect(Purpose::primary(self.limits.timeout))).await?;
        self.primary.admit(session.reached(), began).map(|generation| (session, generation))
    }

    /// The session gets the primary's settings. If these change, so does the generation.
    async fn log_in_at_replica(&self) -> Result<(OriginSession, Generation), SessionError> {
        let (generation, settings) = (self.primary.generation(), self.primary.result_settings());
        let purpose = Purpose::replica(self.limits.timeout, settings.as_deref());
        Ok((self.endpoint.connector.connect(purpose).await?, generation))
    }

    /// True for a replica while the primary's settings are unknown. Asks the primary for them.
    async fn lacks_settings(&self) -> bool {
        let is_replica = self.role() == TargetRole::Replica && self.primary.connector.postgres().is_some();
        let are_unknown = || is_replica && self.primary.result_settings().is_none();
        if are_unknown() {
            self.primary.probe(Instant::now()).await;
        }
        are_unknown()
    }

    /// A place for a further connection, if more permits wait than logins are under way, and the
    /// server may accept one.
    pub(super) fn place_for_login(&self, now: Instant) -> Option<Place> {
        let mut state = self.state.lock();
        state.waiting.retain(|permit| !permit.is_closed());
        let (open, established) = (self.open_connections(), self.established_connections());
        let is_paused = established > 0 && state.was_refused_within(PAUSE_AFTER_REFUSAL, now);
        let is_needed = open.saturating_sub(established) < state.waiting.len();
        let has_room = open < self.limits.max_connections as usize;
        (is_needed && has_room && !is_paused).then(|| Place { _counted: Arc::clone(&self.places) })
    }

    /// No other database can replace the primary, so its hosts get all of a load's time.
    pub(super) fn login_limit(&self) -> Duration {
        if self.role() == TargetRole::Primary { self.limits.load_timeout() } else { self.limits.timeout }
    }

    /// Opens a connection for permits.
    pub(super) async fn open(&self, _place: Place) -> Result<Connection, SessionError> {
        let is_primary = self.role() == TargetRole::Primary;
        let logging_in = async {
            let lacks_settings = self.lacks_settings().await;
            self.log_in().await.map(|login| (login, lacks_settings))
        };
        let ((session, generation), lacks_settings) = within(self.login_limit(), logging_in).await?;
        let now = Instant::now();
        // Both kinds of sessions only stand in until the primary answers, so they are short-lived.
        let reader_until = self.state.lock().note_server(lacks_settings || is_primary && session.is_of_standby(), now);
        let _established = Arc::clone(&self.established);
        Ok(Connection { session, generation, opened_at: now, idle_since: now, reader_until, _place, _established })
    }

    /// The connections of permits and the idle ones, including those that are being opened.
    pub(super) fn open_connections(&self) -> usize {
        Arc::strong_count(&self.places) - 1
    }

    pub(super) fn established_connections(&self) -> usize {
        Arc::strong_count(&self.established) - 1
    }

    /// Logs that queries wait for the open connections, unless that was logged a short time ago.
    pub(super) fn report_refusal(&self, error: &SessionError) {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.refusal_reported_at.is_some_and(|at| now.duration_since(at) < REPORT_REFUSALS_EVERY) {
            return;
        }
        state.refusal_reported_at = Some(now);
        drop(state);
        let (url, reason) = (&self.shown_url, on_one_line(&error.to_string()));
        tracing::warn!("the database {url} refuses further connections, so queries wait for the open ones: {reason}");
    }

    /// Admits a query if the breaker does, and if a connection can be expected for it within the
    /// group's share.
    pub(super) fn admit(&self, state: &mut State, share: &Share, now: Instant) -> Admission {
        let is_paused = state.was_refused_within(PAUSE_AFTER_REFUSAL, now);
        let expected = if is_paused { self.open_connections().max(1) } else { self.limits.max_connections as usize };
        let is_open = matches!(state.breaker.state(), BreakerState::Open | BreakerState::HalfOpen);
        let are_all_taken = state.breaker.running() as usize + share.reserve(expected) >= expected;
        if are_all_taken && !is_open { Admission::Busy } else { state.breaker.admit() }
    }

    /// Closes connections that are too old, or were idle for too long.
    pub(super) async fn reap(&self) {
        let now = Instant::now();
        // Connections that are kept stay in `idle` all the time. If a permit did not find them
        // there, it would open a new one, and there could be more connections than the limit
        // allows.
        let old = self.state.lock().take_old(&self.limits, now);
        close_all(old).await;
    }

    pub(super) fn status(&self) -> TargetStatus {
        let state = self.state.lock();
        TargetStatus {
            id: self.id,
            url: self.shown_url.clone(),
            role: self.role(),
            breaker: state.breaker.state(),
            in_use: state.breaker.running(),
            idle: u32::try_from(state.idle.len()).unwrap_or(u32::MAX),
            max_connections: self.limits.max_connections,
            latency: state.latency.average(),
            queries: state.queries,
            failures: state.failures,
            openings: state.breaker.openings(),
            last_failure: state.last_failure.to_string(),
            last_failure_ago: state.last_failure_at.map(|at| at.elapsed()),
            failing_for: self.outages.failing_for(),
        }
    }
}

impl Limits {
    pub(super) fn load_timeout(&self) -> Duration {
        self.timeout * 2
    }
}

impl State {
    pub(super) fn new(breaker: Breaker) -> Self {
        State {
            breaker,
            idle: Vec::new(),
            waiting: VecDeque::new(),
            is_closed: false,
            are_brief: false,
            latency: Latency::default(),
            queries: 0,
            failures: 0,
            last_failure: "".into(),
            last_failure_at: None,
            refused_at: None,
            refusal_reported_at: None,
            reader_since: None,
        }
    }

    /// The result gets the next connection that is idle.
    pub(super) fn wait_for_connection(&mut self) -> oneshot::Receiver<Connection> {
        let (permit, handed) = oneshot::channel();
        self.waiting.push_back(permit);
        if let Some(connection) = self.idle.pop() {
            self.put_back(connection);
        }
        handed
    }

    /// Gives a connection to the permit that waits longest, or keeps it as idle.
    pub(super) fn put_back(&mut self, mut connection: Connection) {
        while let Some(permit) = self.waiting.pop_front() {
            let Err(unwanted) = permit.send(connection) else { return };
            connection = unwanted;
        }
        if !self.is_closed {
            self.idle.push(connection);
        }
    }

    /// Returns the idle connections, and keeps none from now on.
    pub(super) fn close(&mut self) -> Vec<Connection> {
        self.is_closed = true;
        std::mem::take(&mut self.idle)
    }

    pub(super) fn can_keep(&self, connection: &Connection, limits: &Limits, now: Instant) -> bool {
        if self.are_brief && now.duration_since(connection.opened_at) >= BRIEF_LIFETIME {
            return false;
        }
        let is_young = now.duration_since(connection.opened_at) < limits.max_lifetime;
        now.duration_since(connection.idle_since) < limits.idle_timeout
            && (is_young || self.was_refused_within(KEEP_AFTER_REFUSAL, now))
    }

    fn take_old(&mut self, limits: &Limits, now: Instant) -> Vec<Connection> {
        let (kept, old) = std::mem::take(&mut self.idle).into_iter().partition(|idle| self.can_keep(idle, limits, now));
        self.idle = kept;
        old
    }

    fn was_refused_within(&self, time: Duration, now: Instant) -> bool {
        self.refused_at.is_some_and(|at| now.duration_since(at) < time)
    }

    /// Notes whether a new connection leads to a standby in place of the primary. If so, returns the
    /// end of its life.
    fn note_server(&mut self, is_reader: bool, now: Instant) -> Option<Instant> {
        self.reader_since = is_reader.then(|| self.reader_since.unwrap_or(now));
        if !is_reader {
            self.idle.retain(|idle| idle.reader_until.is_none());
        }
        let (shortest, longest) = READER_LIFETIMES;
        self.reader_since.map(|since| now + now.duration_since(since).clamp(shortest, longest))
    }

    pub(super) fn admit_probe(&mut self) -> Option<Pass> {
        self.breaker.admit_probe(Instant::now()).or_else(|| match self.breaker.admit() {
            Admission::Granted(pass) => Some(pass),
            Admission::Busy | Admission::Refused => None,
        })
    }
}

pub(super) async fn close_all(connections: Vec<Connection>) {
    for connection in connections {
        // A database that does not answer must not delay the others.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, connection.session.close()).await;
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, SessionError>>,
) -> Result<T, SessionError> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => Err(SessionError::Unreachable(format!("no answer within {limit:?}"))),
    }
}
