//! Proves that a feed follows the server that the primary's URL leads to.
//!
//! After a switchover, the former primary can keep running, and the feed's connections stay there.
//! Only a new login shows that, and a login costs the server a process. So there are three rates:
//!
//! 1. A *probe* logs in often enough to keep the limit on staleness. While its result is in doubt,
//!    no [mark](crate::FeedEvent::Mark) is later than the last proof.
//! 2. A barrier needs a probe that has begun after its request, unless barriers follow each other
//!    closely. Then a probe within [`MAX_PROBE_AGE`] is enough.
//! 3. Each barrier needs its own probe after a *sign* of a switchover: the server becomes read-only,
//!    or loses a standby. The feed reads the signs with a query that it runs anyway.
//!
//! A Postgres port knows the server of its connections. If the feed follows that one, the port's
//! barrier needs no probe. If all groups belong to ports, the periodic probes are rare, too.
//!
//! If logins fail although there is no sign, a commit counts as proof, because the application
//! evidently still uses the server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::{Endpoint, FeedToken, Generation, Probe, ProbeOutcome};
use forebay_origin::{Origin, ServerId, Xid};
use futures_util::future::{OptionFuture, join};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::status::Health;

/// The age of a probe on which frequent barriers rely.
const MAX_PROBE_AGE: Duration = Duration::from_secs(2);

/// The interval of probes during a doubt or an alert, and the pause that makes a barrier infrequent.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long the feed is on alert after a sign. The name moves some seconds after a promotion.
const ALERT_DURATION: Duration = Duration::from_secs(60);

/// The limit on staleness is never shorter.
const LEAST_LIMIT: Duration = Duration::from_secs(5);

/// The share of that limit between two probes. The rest is for the login and the invalidation.
const SHARE_OF_LIMIT: f64 = 0.6;

pub(crate) const MOVED: &str = "the address of the database leads to another server";
const SPLIT: &str = "--origin leads to another server or database than --feed-origin";

/// The columns of [`SwitchoverSigns`]. A standby is a reader of the log without a logical slot. A logical connection
/// that does not read yet, such as that of `forebay check`, has no slot either. Its state shows that, or
/// else its database, which any role can see but which costs a copy of all sessions' activity.
pub(crate) const SIGNS: &str = "current_setting('default_transaction_read_only') = 'on', \
    ARRAY(SELECT setting FROM pg_db_role_setting, unnest(setconfig) setting \
        WHERE starts_with(setting, 'default_transaction_read_only=')), \
    ARRAY(SELECT pid FROM pg_stat_get_wal_senders() sender WHERE CASE \
        WHEN pid IN (SELECT active_pid FROM pg_get_replication_slots() WHERE slot_type = 'logical') THEN false \
        ELSE coalesce(state <> 'startup', EXISTS (SELECT FROM pg_stat_get_activity(sender.pid) WHERE datid IS NULL)) END)";

/// The URLs that a feed watches.
#[derive(Debug, Clone)]
pub struct Endpoints {
    pub(crate) of_feeds: Arc<Endpoint>,
    /// `None` if the loads have the same URL.
    of_loads: Option<Arc<Endpoint>>,
    interval: Duration,
    _tokens: [FeedToken; 2],
}

/// Compares the server of one feed with the results of probes.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    /// `None` for a feed whose changes come from elsewhere.
    endpoints: Option<Endpoints>,
    /// `None` while the feed has no connection.
    followed: watch::Sender<Option<Followed>>,
    evidence: Mutex<Evidence>,
    /// Signals that a probe has reached another primary than the followed one.
    other_server: Notify,
    health: Arc<Health>,
}

/// The server of the feed's connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Followed {
    pub(crate) server: ServerId,
    pub(crate) generation: Generation,
}

/// The facts about a server that change before a switchover.
#[derive(Debug, Default)]
pub(crate) struct SwitchoverSigns {
    pub(crate) is_read_only: bool,
    /// The roles' and databases' values of `default_transaction_read_only`.
    pub(crate) defaults: Vec<String>,
    /// The pids of their WAL senders.
    pub(crate) standbys: Vec<i32>,
}

#[derive(Debug, Default)]
struct Evidence {
    /// The start of the last probe that has reached the followed server.
    proven_at: Option<Instant>,
    is_in_doubt: bool,
    /// The last ones, with the `xmax` of their snapshot.
    signs: Option<(SwitchoverSigns, Xid)>,
    sign_at: Option<Instant>,
    commit_at: Option<Instant>,
    barrier_at: Option<Instant>,
}

impl Endpoints {
    pub(crate) fn of(origin: &Origin) -> Endpoints {
        let (of_feeds, of_loads) = (Arc::clone(origin.endpoint_of_feeds()), origin.endpoint_of_loads());
        Endpoints {
            _tokens: [of_feeds.feed_token(), of_loads.feed_token()],
            of_loads: (!Arc::ptr_eq(&of_feeds, of_loads)).then(|| Arc::clone(of_loads)),
            of_feeds,
            interval: origin.unfollowed_ttl().max(LEAST_LIMIT).mul_f64(SHARE_OF_LIMIT),
        }
    }

    async fn probe(&self, since: Instant) -> (Arc<Probe>, Option<Arc<Probe>>) {
        join(self.of_feeds.probe(since), OptionFuture::from(self.of_loads.as_ref().map(|it| it.probe(since)))).await
    }

    async fn recent_probes(&self) -> (Arc<Probe>, Option<Arc<Probe>>) {
        let of_loads = OptionFuture::from(self.of_loads.as_ref().map(|it| it.recent_probe(MAX_PROBE_AGE)));
        join(self.of_feeds.recent_probe(MAX_PROBE_AGE), of_loads).await
    }
}

/// Whether the feed follows the server that loads reach.
enum Verdict {
    Proven,
    /// The address leads to another server, so the feed connects again.
    Moved,
    InDoubt(String),
}

impl ServerVerifier {
    pub(crate) fn new(endpoints: Option<Endpoints>, health: &Arc<Health>) -> ServerVerifier {
        let (followed, evidence, other_server) = Default::default();
        ServerVerifier { endpoints, followed, evidence, other_server, health: Arc::clone(health) }
    }

    /// Notes the server of a connection, if it is the first one of the feed's attempt.
    pub(crate) fn follow(&self, followed: Followed) {
        if self.followed.borrow().is_none() {
            self.conclude(Ok(Instant::now()));
            self.followed.send_replace(Some(followed));
        }
    }

    /// Notes that the feed has closed its connections.
    pub(crate) fn leave(&self) {
        self.followed.send_replace(None);
    }

    pub(crate) fn server(&self) -> Option<ServerId> {
        self.followed.borrow().as_ref().map(|followed| followed.server.clone())
    }

    /// True if a login has reached another server than the feed's.
    pub(crate) fn has_other_server(&self) -> bool {
        self.endpoints.as_ref().is_some_and(|endpoints| endpoints.of_feeds.server() != self.server())
    }

    /// Returns when the feed must connect again, with the time of the last proof.
    pub(crate) async fn moved(&self) -> Instant {
        let mut changes = self.followed.subscribe();
        loop {
            let generation = changes.borrow_and_update().as_ref().map(|followed| followed.generation);
            let outdated = self.endpoints.as_ref().zip(generation).map(|(it, known)| it.of_feeds.outdates(known));
            tokio::select! {
                Some(()) = OptionFuture::from(outdated) => break,
                () = self.other_server.notified() => break,
                _never_closed = changes.changed() => {}
            }
        }
        let mut evidence = self.evidence.lock();
        evidence.is_in_doubt = true;
        evidence.proven_at.unwrap_or_else(Instant::now)
    }

    /// The time that a mark for the moment `at` may claim.
    pub(crate) fn bound(&self, at: Instant) -> Instant {
        let evidence = self.evidence.lock();
        evidence.proven_at.filter(|_| evidence.is_in_doubt).map_or(at, |proven_at| proven_at.min(at))
    }

    /// True if a barrier that relies on probes may be waiting. Those of a port that knows its server do not.
    pub(crate) fn needs_signs(&self) -> bool {
        self.evidence.lock().barrier_at.is_some_and(|at| at.elapsed() < ALERT_DURATION)
    }

    pub(crate) fn note_signs(&self, signs: SwitchoverSigns, xmax: Xid) {
        let (mut evidence, now) = (self.evidence.lock(), Instant::now());
        if let Some((former, former_xmax)) = evidence.signs.take() {
            let is_altered = (former.is_read_only, &former.defaults) != (signs.is_read_only, &signs.defaults);
            if is_altered || former.standbys.iter().any(|pid| !signs.standbys.contains(pid)) {
                evidence.sign_at = Some(now);
            }
            evidence.commit_at = (xmax != former_xmax).then_some(now).or(evidence.commit_at);
        }
        evidence.signs = Some((signs, xmax));
    }

    /// Probes while the feed has connections.
    pub(crate) async fn watch(&self) -> ! {
        let Some(endpoints) = &self.endpoints else { std::future::pending().await };
        let mut changes = self.followed.subscribe();
        loop {
            let _never_closed = changes.wait_for(Option::is_some).await.is_ok();
            let is_urgent = self.evidence.lock().is_urgent();
            let (usual, now) = (endpoints.of_feeds.probe_interval(endpoints.interval), Instant::now());
            let interval = if is_urgent { SHORT_INTERVAL } else { usual };
            let (of_feeds, of_loads) = endpoints.probe(now.checked_sub(interval).unwrap_or(now)).await;
            let _shown_in_status = self.judge(self.server().as_ref(), &of_feeds, of_loads.as_deref());
            let due = of_loads.map_or(of_feeds.at, |it| it.at.min(of_feeds.at)) + interval;
            tokio::time::sleep_until(due.min(now + SHORT_INTERVAL).into()).await;
        }
    }

    /// Runs `barrier`, which returns the server that it has covered. The result is `None` if the
    /// feed is about to follow another server, where it needs a new barrier. `wanted` is the server
    /// that has the caller's commits, if the caller knows it.
    ///
    /// # Errors
    /// The reason why the barrier may have missed commits.
    pub(crate) async fn confirm<T>(
        &self,
        wanted: Option<&ServerId>,
        barrier: impl Future<Output = (Option<ServerId>, T)>,
    ) -> Result<Option<T>, String> {
        let Some(endpoints) = &self.endpoints else { return Ok(Some(barrier.await.1)) };
        if let Some(wanted) = wanted.filter(|wanted| self.is_agreed_on(endpoints, wanted)) {
            let (server, outcome) = barrier.await;
            return Ok(server.is_none_or(|server| server == *wanted).then_some(outcome));
        }
        let requested = Instant::now();
        let last = self.evidence.lock().barrier_at.replace(requested);
        let is_infrequent = last.is_none_or(|last| requested - last >= SHORT_INTERVAL);
        let own_probes = OptionFuture::from(is_infrequent.then(|| endpoints.probe(requested)));
        let ((server, outcome), own_probes) = join(barrier, own_probes).await;
        let Some(server) = server else { return Ok(Some(outcome)) };
        let is_alert = self.evidence.lock().is_alert();
        let (of_feeds, of_loads) = match own_probes {
            Some(probes) => probes,
            None if is_alert => endpoints.probe(requested).await,
            None => endpoints.recent_probes().await,
        };
        match self.judge(Some(&server), &of_feeds, of_loads.as_deref()) {
            Verdict::Proven => Ok(Some(outcome)),
            Verdict::Moved => Ok(None),
            Verdict::InDoubt(reason) => Err(reason),
        }
    }

    /// True if the feed follows this server, and the last logins have reached it.
    fn is_agreed_on(&self, endpoints: &Endpoints, server: &ServerId) -> bool {
        let reached = endpoints.of_loads.iter().chain([&endpoints.of_feeds]).map(|endpoint| endpoint.server());
        !self.evidence.lock().is_in_doubt && reached.chain([self.server()]).all(|known| known.as_ref() == Some(server))
    }

    fn judge(&self, server: Option<&ServerId>, of_feeds: &Probe, of_loads: Option<&Probe>) -> Verdict {
        let is_other = |probe: &Probe| matches!(&probe.outcome, ProbeOutcome::Primary(it) if Some(it) != server);
        let is_alert = self.evidence.lock().is_alert();
        let verdict = match &of_feeds.outcome {
            // The feed connects again, and the verdict about its next connection must stand.
            _ if is_other(of_feeds) => {
                if server.is_some() && server == self.server().as_ref() && self.has_other_server() {
                    self.other_server.notify_waiters();
                }
                return Verdict::Moved;
            }
            _ if of_loads.is_some_and(is_other) => Err(SPLIT.to_owned()),
            ProbeOutcome::Primary(_) => Ok(of_loads.map_or(of_feeds.at, |it| it.at.min(of_feeds.at))),
            // Without the cache, a server with too many connections would get even more.
            ProbeOutcome::Full if !is_alert => Ok(of_feeds.at),
            ProbeOutcome::Full => self.proof_by_commit("the server has too many connections"),
            ProbeOutcome::Other => self.proof_by_commit("it reaches a standby"),
            ProbeOutcome::Refused(reason) | ProbeOutcome::Down(reason) => self.proof_by_commit(reason),
        };
        if server == self.server().as_ref() {
            self.conclude(verdict.clone());
        }
        verdict.map_or_else(Verdict::InDoubt, |_| Verdict::Proven)
    }

    fn proof_by_commit(&self, failure: &str) -> Result<Instant, String> {
        let (evidence, interval) = (self.evidence.lock(), self.endpoints.as_ref().map(|it| it.interval));
        let recent = evidence.commit_at.filter(|at| Some(at.elapsed()) < interval && !evidence.is_alert());
        recent.ok_or_else(|| ProbeOutcome::doubt(failure))
    }

    fn conclude(&self, verdict: Result<Instant, String>) {
        let mut evidence = self.evidence.lock();
        evidence.proven_at = evidence.proven_at.max(verdict.as_ref().ok().copied());
        evidence.is_in_doubt = verdict.is_err();
        // An alert outlasts failing logins, because the commits at a former primary may be Forebay's own.
        if evidence.is_in_doubt && evidence.sign_at.is_some_and(|at| at.elapsed() < ALERT_DURATION) {
            evidence.sign_at = Some(Instant::now());
        }
        self.health.set_doubt(verdict.err());
    }
}

impl Evidence {
    fn is_alert(&self) -> bool {
        self.signs.as_ref().is_some_and(|(signs, _)| signs.is_read_only)
            || self.sign_at.is_some_and(|at| at.elapsed() < ALERT_DURATION)
    }

    fn is_urgent(&self) -> bool {
        self.is_in_doubt || self.sign_at.is_some_and(|at| at.elapsed() < ALERT_DURATION)
    }
}
