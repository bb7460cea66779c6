//! Finds out which server a primary's URL leads to.
//!
//! After a switchover, the URL leads to a new server, while open connections stay at the former one.
//! Only a new login shows that. A *probe* is a login for this purpose alone.
//!
//! **Invariant.** *No query begins on a connection after a later login has reached another primary.*
//!
//! 1. Each login at a primary passes [`Endpoint::admit`], and gets the present *generation*.
//! 2. A login that reaches another server, or gets other settings, begins a new generation.
//! 3. A connection of an earlier generation is closed instead of being used.

mod servers;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::connect::settings::ResultSettings;
use crate::connect::{LoginError, Purpose};
use crate::session::{Connector, SessionError};
pub(crate) use servers::ReturnPolicy;
use servers::{Arrival, Servers};

/// The least time between the starts of two probes, because each costs the server a process.
const PROBE_SPACING: Duration = Duration::from_millis(25);

/// The longest time for which connections are used without a login that shows where the primary's
/// URL leads. So loads and writes leave a former primary within this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The time between two probes if all groups belong to Postgres ports. A port gives hits only to connections
/// at the nodes' server, and its commits name their server. So a late probe only delays the hits after a switchover.
const PROBE_INTERVAL_OF_PORTS: Duration = Duration::from_secs(30);

/// SQLSTATE "too many connections".
const TOO_MANY_CONNECTIONS: &str = "53300";

/// The same in PgBouncer's words. It has one SQLSTATE for all errors.
const POOLER_IS_FULL: &str = "no more connections allowed";

const FORMER_PRIMARY: &str = "the address leads to a former primary again, which is refused for 30 s after a switchover, and while it is read-only";

/// The URL of a primary.
#[derive(Debug)]
pub struct Endpoint {
    pub(crate) connector: Connector,
    shown_url: String,
    /// The time limit for a probe at one host.
    timeout: Duration,
    servers: Mutex<Servers>,
    return_policy: Mutex<ReturnPolicy>,
    /// Each feed of this node has a clone.
    feeds: FeedToken,
    generation: watch::Sender<Generation>,
    settings_changes: watch::Sender<()>,
    latest: Mutex<Option<Arc<Probe>>>,
    /// The start of the last probe. One probe at a time runs, under this lock.
    probing: tokio::sync::Mutex<Option<Instant>>,
    probe_wanted: Notify,
    serves_only_ports: AtomicBool,
    /// The time that the database has spent on Forebay's own requests.
    own_work: Mutex<Duration>,
}

/// Shows that this node is the feed leader, which decides on a return to a former primary.
#[derive(Debug, Clone, Default)]
pub struct FeedToken(Arc<()>);

/// One database on one running server. A copy of a server differs from it, and so does its next start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerId(Arc<str>);

/// Counts the changes of the server and of its settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Generation(u64);

/// The primary that a login has reached.
#[derive(Debug, Clone)]
pub struct Reached {
    pub server: ServerId,
    /// The server's own address and port, which outlast its restart.
    pub(crate) host: String,
    /// The session's settings on which the result of a query can depend.
    pub(crate) settings: String,
    /// The settings that read replicas take over.
    pub(crate) result_settings: Arc<ResultSettings>,
    pub(crate) is_read_only: bool,
}

/// The result of a login.
#[derive(Debug)]
pub struct Probe {
    /// The start of a successful login, or the end of a failed one.
    pub at: Instant,
    pub outcome: ProbeOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    Primary(ServerId),
    /// A standby, or an SQLite file.
    Other,
    /// The server has too many connections.
    Full,
    /// A server or a pooler has answered, but there is no session.
    Refused(String),
    /// Nothing has answered, or the server starts or shuts down.
    Down(String),
}

impl Endpoint {
    pub(crate) fn new(connector: Connector, shown_url: String, timeout: Duration) -> Endpoint {
        let (servers, generation, settings_changes, latest, probing, probe_wanted) = Default::default();
        let (return_policy, feeds, serves_only_ports, own_work) = Default::default();
        Endpoint {
            connector,
            shown_url,
            timeout,
            servers,
            return_policy,
            feeds,
            generation,
            settings_changes,
            latest,
            probing,
            probe_wanted,
            serves_only_ports,
            own_work,
        }
    }

    pub(crate) fn set_serves_only_ports(&self, is_so: bool) {
        self.serves_only_ports.store(is_so, Relaxed);
    }

    /// The time between two periodic probes. `usual` is the time that the clients of Redis need.
    pub fn probe_interval(&self, usual: Duration) -> Duration {
        if self.serves_only_ports.load(Relaxed) { usual.max(PROBE_INTERVAL_OF_PORTS) } else { usual }
    }

    /// A probe that is recent enough to keep using open connections.
    pub(crate) async fn recheck(&self) -> Arc<Probe> {
        self.recent_probe(self.probe_interval(RECHECK_INTERVAL)).await
    }

    pub(crate) fn count_own_work(&self, took: Duration) {
        *self.own_work.lock() += took;
    }

    pub(crate) fn take_own_work(&self) -> Duration {
        std::mem::take(&mut self.own_work.lock())
    }

    /// A feed keeps the token while it is open.
    pub fn feed_token(&self) -> FeedToken {
        self.feeds.clone()
    }

    pub(crate) fn set_return_policy(&self, policy: ReturnPolicy) {
        *self.return_policy.lock() = policy;
    }

    fn return_policy(&self) -> ReturnPolicy {
        match *self.return_policy.lock() {
            ReturnPolicy::AfterFeeds if Arc::strong_count(&self.feeds.0) > 1 => ReturnPolicy::AfterDelay,
            policy => policy,
        }
    }

    /// Notes a login that started at `began`. `reached` is `None` for a standby.
    ///
    /// # Errors
    /// When the server is a former primary. The caller must close the connection.
    pub fn admit(&self, reached: Option<&Reached>, began: Instant) -> Result<Generation, SessionError> {
        let mut servers = self.servers.lock();
        let url = &self.shown_url;
        let has_other_settings = reached.is_some_and(|reached| servers.has_other_settings(reached));
        let arrival = reached.map_or(Arrival::Same, |it| servers.arrive(it, self.return_policy(), Instant::now()));
        match arrival {
            Arrival::Same | Arrival::Tolerated => {}
            Arrival::OtherSettings => {
                tracing::info!("new sessions at {url} have other settings, so open ones are closed")
            }
            Arrival::OtherServer => {
                tracing::info!("{url} leads to another server or a restarted one, so open connections are closed")
            }
            Arrival::Return => tracing::warn!(
                "{url} leads to a former primary again, so the node goes back to it; unless it has caught up, it lacks recent commits"
            ),
            Arrival::Refused => {
                // The database may really have moved back, so the open connections are no better.
                self.generation.send_modify(|generation| generation.0 += 1);
                self.note(Instant::now(), ProbeOutcome::Refused(FORMER_PRIMARY.to_owned()));
                return Err(SessionError::Unreachable(FORMER_PRIMARY.to_owned()));
            }
        }
        if !matches!(arrival, Arrival::Same | Arrival::Tolerated) {
            self.generation.send_modify(|generation| generation.0 += 1);
        }
        // If no feed leader has announced a server yet, its gap may precede this move.
        let is_unannounced = matches!(arrival, Arrival::OtherServer | Arrival::Return) && servers.followed().is_none();
        if has_other_settings && arrival != Arrival::Tolerated || is_unannounced {
            self.settings_changes.send_replace(());
        }
        self.note(began, reached.map_or(ProbeOutcome::Other, |reached| ProbeOutcome::Primary(reached.server.clone())));
        Ok(self.generation())
    }

    pub fn generation(&self) -> Generation {
        *self.generation.borrow()
    }

    /// Returns when `generation` is not the present one.
    pub async fn outdates(&self, generation: Generation) {
        let _never_closed = self.generation.subscribe().wait_for(|present| *present != generation).await.is_ok();
    }

    /// Signals that new sessions can get other results than earlier ones, for example in another
    /// time zone, and that no gap of a feed covers this.
    pub fn watch_settings(&self) -> watch::Receiver<()> {
        self.settings_changes.subscribe()
    }

    /// The primary of the present generation, if a login has reached it.
    pub fn server(&self) -> Option<ServerId> {
        self.servers.lock().present().cloned()
    }

    /// The settings of the primary's sessions, or of a standby if the URL has never led to a
    /// primary.
    pub(crate) fn result_settings(&self) -> Option<Arc<ResultSettings>> {
        let of_primary = self.servers.lock().result_settings();
        of_primary.or_else(|| self.connector.postgres()?.settings_at_standby())
    }

    /// Notes the server whose changes the feeds report, and leaves the one before it.
    pub(crate) fn set_followed(&self, server: Option<ServerId>) {
        let mut servers = self.servers.lock();
        if servers.set_followed(server, Instant::now()) {
            self.generation.send_modify(|generation| generation.0 += 1);
        }
    }

    pub(crate) fn followed(&self) -> Option<ServerId> {
        self.servers.lock().followed().cloned()
    }

    /// True if the feeds follow another server than the present one.
    pub(crate) fn is_unfollowed(&self) -> bool {
        let servers = self.servers.lock();
        servers.present().zip(servers.followed()).is_some_and(|(present, followed)| present != followed)
    }

    /// The result of a login that is not older than `since`. Concurrent callers share a probe.
    pub fn probe(&self, since: Instant) -> BoxFuture<'_, Arc<Probe>> {
        async move {
            let known = || self.latest.lock().clone().filter(|probe| probe.at >= since);
            if let Some(probe) = known() {
                return probe;
            }
            let mut last = self.probing.lock().await;
            if let Some(next) = last.map(|last| last + PROBE_SPACING).filter(|next| *next > Instant::now()) {
                tokio::time::sleep_until(next.into()).await;
            }
            match known() {
                Some(probe) => probe,
                None => self.log_in(*last.insert(Instant::now())).await,
            }
        }
        .boxed()
    }

    /// The result of a login within the last `limit`. Frequent callers never wait, because the
    /// next probe starts before that time is over. Neither does a caller wait while logins fail.
    pub async fn recent_probe(&self, limit: Duration) -> Arc<Probe> {
        let (latest, now) = (self.latest.lock().clone(), Instant::now());
        match latest.filter(|probe| now - probe.at < limit || probe.outcome.is_failure()) {
            Some(probe) => {
                if now - probe.at >= limit * 3 / 4 {
                    self.probe_wanted.notify_one();
                }
                probe
            }
            None => self.probe(now.checked_sub(limit).unwrap_or(now)).await,
        }
    }

    /// The reason for doubt in a connection of `generation`: a server has refused the last login,
    /// or a login has begun a new generation.
    pub(crate) fn doubt(&self, generation: Generation) -> Option<String> {
        if let Some(Probe { outcome: ProbeOutcome::Refused(reason), .. }) = self.latest.lock().as_deref() {
            return Some(ProbeOutcome::doubt(reason));
        }
        // This check comes second, because a login begins its generation before it ends the doubt.
        (generation != self.generation()).then(|| "the database has moved".to_owned())
    }

    /// Runs the probes that [`Self::recent_probe`] asks for.
    pub(crate) async fn probe_in_advance(self: Arc<Self>) -> ! {
        loop {
            self.probe_wanted.notified().await;
            self.probe(Instant::now()).await;
            // Callers have asked again while the probe was running.
            self.probe_wanted.notified().now_or_never();
        }
    }

    async fn log_in(&self, began: Instant) -> Arc<Probe> {
        let (at, outcome) = match self.connector.identify(Purpose::probe(self.timeout)).await {
            Ok(reached) => {
                match self.admit(reached.as_ref(), began).inspect(|_| self.count_own_work(began.elapsed())) {
                    Ok(_) => {
                        (began, reached.map_or(ProbeOutcome::Other, |reached| ProbeOutcome::Primary(reached.server)))
                    }
                    Err(error) => (Instant::now(), ProbeOutcome::Refused(error.to_string())),
                }
            }
            Err(failure) => (Instant::now(), failure.into()),
        };
        self.note(at, outcome)
    }

    fn note(&self, at: Instant, outcome: ProbeOutcome) -> Arc<Probe> {
        let (probe, mut latest) = (Arc::new(Probe { at, outcome }), self.latest.lock());
        if latest.as_ref().is_none_or(|latest| latest.at <= at) {
            *latest = Some(Arc::clone(&probe));
        }
        probe
    }
}

impl ProbeOutcome {
    /// The message for a login that has failed for this `reason`, while other connections work.
    pub fn doubt(reason: &str) -> String {
        format!("the database may have moved, because a new connection fails: {reason}")
    }

    /// True if the URL may lead to another server than the open connections.
    pub(crate) fn casts_doubt(&self) -> bool {
        matches!(self, ProbeOutcome::Refused(_) | ProbeOutcome::Down(_))
    }

    fn is_failure(&self) -> bool {
        !matches!(self, ProbeOutcome::Primary(_) | ProbeOutcome::Other)
    }
}

impl From<LoginError> for ProbeOutcome {
    fn from(LoginError { error, has_answered }: LoginError) -> Self {
        match error {
            SessionError::Statement { code, message, .. }
                if code == TOO_MANY_CONNECTIONS || message.contains(POOLER_IS_FULL) =>
            {
                ProbeOutcome::Full
            }
            error if has_answered => ProbeOutcome::Refused(error.to_string()),
            error => ProbeOutcome::Down(error.to_string()),
        }
    }
}

impl From<&str> for ServerId {
    fn from(text: &str) -> Self {
        ServerId(text.into())
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}
