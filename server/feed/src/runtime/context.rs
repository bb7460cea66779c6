//! The functions that the tasks of all feeds share. They send events, pause between attempts,
//! connect to the database, and report the feed's status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use forebay_origin::internals::{Database, SessionError, session_error};
use forebay_origin::{DerivedGroups, Diagnostic, Feed, GroupConfig, GroupsWatch, without_repeated_fixes};
use forebay_tasks::Backoff;
use futures_util::FutureExt;
use parking_lot::Mutex;
use sqlx::postgres::PgConnection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::address::Address;
use super::barrier::{BarrierRequests, Barriers};
use super::lasting::lasting_diagnostic;
use super::log_once::LogOnce;
use super::verifier::ServerVerifier;
use crate::catalog::derived::{Deriver, is_passing};
use crate::catalog::learned;
use crate::catalog::tables::{CachedCatalog, CatalogSnapshot, Scope, is_of_former_table};
use crate::change::{FeedEvent, FeedPosition};
use crate::config::FeedConfig;
use crate::handle::ChangeFeed;
use crate::objects::identity::Identities;
use crate::objects::ownership::Ownership;
use crate::objects::restores::Restores;
use crate::status::{FeedState, Health, PAUSED, add, count};

/// How long a statement on a table may wait for a lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason for a gap when the feed covers new or altered tables.
pub(crate) const FURTHER_TABLES: &str = "the feed covers new tables, or an object that the groups use was altered";

/// The longest hint in a log line, in bytes. Longer ones, such as the SQL of triggers, are left to
/// `forebay check`.
const LONGEST_HINT: usize = 300;

/// The unit in which the memory of events is counted, in bytes.
const MEMORY_UNIT: usize = 1024;

/// The `application_name` of a feed's connections, without the term at its end. It is the term of
/// the feed leader, the node that reads the feed.
pub(crate) fn connection_prefix(name: &str) -> String {
    format!("{name} feed ")
}

/// True if any group uses `feed`.
pub(crate) fn is_wanted(groups: &[GroupConfig], feed: Feed) -> bool {
    groups.iter().any(|group| group.change_feed() == Some(feed))
}

/// An error for the log.
fn briefly(diagnostic: &Diagnostic) -> String {
    let hint =
        if diagnostic.hint.len() > LONGEST_HINT { "`forebay check --sql` prints the fix" } else { &diagnostic.hint };
    Diagnostic { hint: hint.to_owned(), ..diagnostic.clone() }.as_log_line()
}

/// The sender of a feed's events, with the state that all kinds of feeds need.
#[derive(Debug)]
pub(crate) struct FeedContext {
    pub(crate) config: FeedConfig,
    pub(crate) groups: GroupsWatch,
    pub(crate) aside_changes: watch::Receiver<()>,
    pub(crate) queue: Queue,
    pub(crate) confirmed: watch::Receiver<FeedPosition>,
    pub(crate) barriers: BarrierRequests,
    pub(crate) restores: Restores,
    pub(crate) ownership: Ownership,
    pub(crate) verifier: Arc<ServerVerifier>,
    deriver: Deriver,
    pub(crate) identities: Identities,
    last_catalog: CachedCatalog,
    derived: watch::Sender<Arc<DerivedGroups>>,
    /// The rules of the learned queries that the last catalog snapshot covers.
    learned: DerivedGroups,
    announced: Announced,
    pub(crate) health: Arc<Health>,
    pub(crate) closing: CancellationToken,
    /// The number of failures in a row.
    failures: u32,
    following_since: Option<Instant>,
    logged: Mutex<LogOnce>,
}

/// The two parts of [`ChangeFeed::derived`], which change at different times.
#[derive(Debug, Default)]
struct Announced {
    declared: DerivedGroups,
    learned: DerivedGroups,
}

impl Announced {
    fn joined(&self) -> Arc<DerivedGroups> {
        Arc::new(self.declared.clone().into_iter().chain(self.learned.clone()).collect())
    }
}

/// An event that waits to be taken, with its share of the memory.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) event: FeedEvent,
    _memory: OwnedSemaphorePermit,
}

/// The queue of events.
#[derive(Debug, Clone)]
pub(crate) struct Queue {
    events: mpsc::Sender<Waiting>,
    memory: Arc<Semaphore>,
    /// All permits of `memory`.
    units: usize,
}

/// A reserved place in the queue.
pub(crate) struct QueueSlot {
    place: mpsc::OwnedPermit<Waiting>,
    memory: OwnedSemaphorePermit,
}

impl Queue {
    fn new(events: mpsc::Sender<Waiting>, max_bytes: usize) -> Queue {
        let units = max_bytes.div_ceil(MEMORY_UNIT);
        Queue { events, memory: Arc::new(Semaphore::new(units)), units }
    }

    /// Waits for room for an event that needs `weight` bytes. Dropping the future loses nothing.
    ///
    /// # Errors
    /// When the feed is closed.
    pub(crate) async fn room_for(&self, weight: usize) -> Result<QueueSlot, End> {
        let units = weight.div_ceil(MEMORY_UNIT).min(self.units);
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let place = self.events.clone().reserve_owned().await.map_err(|_| End::Closed)?;
        let memory = Arc::clone(&self.memory).acquire_many_owned(units).await.map_err(|_| End::Closed)?;
        Ok(QueueSlot { place, memory })
    }
}

impl QueueSlot {
    pub(crate) fn send(self, event: FeedEvent) {
        self.place.send(Waiting { event, _memory: self.memory });
    }
}

/// The reason why a feed's task stops following its source.
#[derive(Debug)]
pub(crate) enum End {
    /// The feed was closed.
    Closed,
    /// The connection failed, or could not be opened.
    Failed(SessionError),
    /// The feed has to start again, and changes may have been missed.
    Lost(String),
    /// An operator has paused the feed.
    Paused,
    /// New connections differ from those of the feed.
    Moved,
}

/// The earlier feed leaders whose sessions stay open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spared {
    None,
    /// The feed `wal` ends these sessions when it has copied the slot.
    WithTemporarySlot,
}

impl From<SessionError> for End {
    fn from(error: SessionError) -> Self {
        End::Failed(error)
    }
}

impl FeedContext {
    /// Opens a feed. `run` is its task.
    pub(crate) fn open<F>(config: FeedConfig, groups: GroupsWatch, run: impl FnOnce(FeedContext) -> F) -> ChangeFeed
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (events, received) = mpsc::channel(config.max_events.max(1));
        let (confirming, confirmed) = watch::channel(FeedPosition::default());
        let (health, closing) = (Arc::new(Health::default()), CancellationToken::new());
        let verifier = Arc::new(ServerVerifier::new(config.endpoints.clone(), &health));
        let (barriers, requests) = Barriers::new(&health, &verifier);
        let (deriving, derived) = watch::channel(Arc::default());
        let context = FeedContext {
            deriver: Deriver::new(&config.url_of_loads).with_queries(config.queries.clone()),
            learned: DerivedGroups::new(),
            identities: Identities::new(&config.name, config.replica_identity),
            last_catalog: CachedCatalog::default(),
            restores: Restores::new(config.check_interval),
            ownership: Ownership::default(),
            verifier: Arc::clone(&verifier),
            derived: deriving,
            announced: Announced::default(),
            aside_changes: config.aside.watch(),
            queue: Queue::new(events, config.max_bytes),
            config,
            groups,
            confirmed,
            barriers: requests,
            health: Arc::clone(&health),
            closing: closing.clone(),
            failures: 0,
            following_since: None,
            logged: Mutex::default(),
        };
        let following = run(context);
        let task = async move {
            tokio::select! {
                () = following => {}
                never = verifier.watch() => match never {},
            }
        };
        ChangeFeed {
            events: received,
            confirmed: confirming,
            derived,
            barriers,
            health,
            closing,
            task: tokio::spawn(forebay_tasks::attempt("feed-reader", task.boxed())),
        }
    }

    /// Looks up the groups' tables, prepares their replica identities, and announces their rules
    /// ([`ChangeFeed::derived`]).
    pub(crate) async fn read_catalog(
        &mut self,
        control: &mut PgConnection,
        groups: &Arc<Vec<GroupConfig>>,
        feed: Feed,
        scope: Scope,
    ) -> Result<CatalogSnapshot, SessionError> {
        let (began, last) = (Instant::now(), std::mem::take(&mut self.last_catalog));
        self.deriver.begin_catalog_read();
        self.deriver.retain(groups, feed);
        let is_unharmed = (feed, scope) != (Feed::Wal, Scope::AllGroups) || self.identities.undo_harm(control).await?;
        let mut catalog = match scope {
            Scope::AllGroups => self.look_up(control, groups.iter().collect(), feed).await?,
            Scope::ChangedGroups => {
                let (mut catalog, lacking) = last.reuse_for(groups);
                catalog.extend(self.look_up(control, lacking, feed).await?);
                catalog
            }
        };
        if !catalog.to_alter.is_empty() && !self.restores.may_alter(control).await? {
            catalog.is_unfinished = true;
        } else if !catalog.to_alter.is_empty() {
            let pause = self.identities.alter(control, &catalog.to_alter).await?;
            catalog = self.look_up(control, groups.iter().collect(), feed).await?;
            catalog.retry_after = (!catalog.to_alter.is_empty()).then_some(pause);
        }
        catalog.is_unfinished |= !is_unharmed;
        self.last_catalog = CachedCatalog { groups: Arc::clone(groups), catalog: catalog.clone() };
        self.announce_rules(&mut catalog);
        self.health.update(|status| status.catalog_read_time += began.elapsed());
        Ok(catalog)
    }

    async fn look_up(
        &mut self,
        control: &mut PgConnection,
        groups: Vec<&GroupConfig>,
        feed: Feed,
    ) -> Result<CatalogSnapshot, SessionError> {
        CatalogSnapshot::make(control, groups, feed, &mut self.deriver, &self.identities).await
    }

    /// Moves the rules of a catalog snapshot's declared groups to [`ChangeFeed::derived`].
    pub(crate) fn announce_rules(&mut self, catalog: &mut CatalogSnapshot) {
        self.announced.declared = std::mem::take(&mut catalog.derived);
        self.derived.send_replace(self.announced.joined());
    }

    /// Notes the rules of the learned queries that the feed covers.
    pub(crate) fn cover_queries(&mut self, learned: DerivedGroups) {
        self.learned = learned;
        // A feed that starts may wait for its slot, and no barrier must wait for that.
        if self.following_since.is_some() || self.learned.is_empty() {
            self.announce_learned();
        }
    }

    fn announce_learned(&mut self) {
        if self.announced.learned != self.learned {
            self.announced.learned = self.learned.clone();
            self.derived.send_replace(self.announced.joined());
        }
    }

    /// Counts a gap. The receiver of the event logs it.
    pub(crate) fn count_gap(&self) {
        count(&self.health.counters.gaps);
    }

    /// Waits before the next attempt. The pause doubles with each failure.
    ///
    /// # Errors
    /// When the feed is closed meanwhile.
    pub(crate) async fn pause(&mut self) -> Result<(), End> {
        count(&self.health.counters.interruptions);
        // A connection that is lost soon after its start counts as a further failure.
        if self.following_since.take().is_some_and(|since| since.elapsed() > self.config.longest_pause) {
            self.failures = 0;
        }
        let doubled = Backoff::new(self.config.first_pause, self.config.longest_pause).after(self.failures);
        self.failures = self.failures.saturating_add(1);
        let pause = doubled.mul_f64(0.5 + 0.5 * rand::random::<f64>());
        // The attempt may have ended because the former queries had no table to follow.
        let mut groups = self.groups.clone();
        let has_new_queries = async {
            while groups.changed().await.is_ok() {
                if groups.borrow().iter().any(|group| group.kind.needs_coverage()) {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            () = self.closing.cancelled() => Err(End::Closed),
            () = tokio::time::sleep(pause) => Ok(()),
            true = has_new_queries => Ok(()),
        }
    }

    /// Notes that the feed reports changes from now on.
    pub(crate) fn follows(&mut self) {
        self.following_since = Some(Instant::now());
        self.announce_learned();
        self.health.update(|status| {
            status.state = FeedState::Following;
            status.last_error.clear();
        });
    }

    /// Notes the delay of a change that was just read.
    pub(crate) fn note_delay(&self, committed_at: Option<SystemTime>) {
        if let Some(delay) = committed_at.and_then(|at| SystemTime::now().duration_since(at).ok()) {
            self.health.update(|status| status.delay = delay);
        }
    }

    /// True if the feed has no groups because of a pause. Its objects are left to [`crate::leave_database`] then.
    pub(crate) fn is_paused(&self, feed: Feed) -> bool {
        self.config.is_paused() && !is_wanted(&self.groups.borrow(), feed)
    }

    /// Ends an attempt whose feed has no groups any more.
    pub(crate) fn end_unwanted(&self) -> End {
        if self.config.is_paused() { End::Paused } else { End::Lost("no group needs the feed".to_owned()) }
    }

    /// Waits until a group uses `feed`.
    pub(crate) async fn wait_until_wanted(&mut self, feed: Feed) -> Result<(), End> {
        loop {
            if is_wanted(&self.groups.borrow_and_update(), feed) {
                self.health.update(|status| {
                    if status.state == FeedState::Paused {
                        (status.state, status.last_error) = Default::default();
                    }
                });
                return Ok(());
            }
            self.verifier.leave();
            self.learned.clear();
            self.announce_learned();
            self.restores = Restores::new(self.config.check_interval);
            let (state, reason) =
                if self.config.is_paused() { (FeedState::Paused, PAUSED) } else { (FeedState::Starting, "") };
            self.health.update(|status| {
                (status.state, status.last_error) = (state, reason.to_owned());
                (status.diagnostics, status.excluded, status.broken, status.refused_queries) = Default::default();
                status.aside.clear();
            });
            self.groups.changed().await.map_err(|_| End::Closed)?;
        }
    }

    /// The `application_name` of the feed's connections. It ends with the term of this feed leader.
    /// By the term, another feed leader decides if it may take over the database's replication
    /// slot.
    pub(crate) fn connection_name(&self) -> String {
        format!("{}{}", connection_prefix(&self.config.name), self.config.term)
    }

    /// Opens an ordinary connection, in addition to the connection that delivers changes.
    pub(crate) async fn connect(&self, address: &Address) -> Result<PgConnection, SessionError> {
        let millis = |time: Duration| time.as_millis().to_string();
        let timeout = self.config.timeout;
        let role = |url: &str| Database::parse(url).map_or_else(|_| String::new(), |it| it.user().into());
        let settings = [
            ("statement_timeout", millis(timeout)),
            ("lock_timeout", millis(LOCK_TIMEOUT.min(timeout))),
            ("forebay.role_of_loads", role(&self.config.url_of_loads)),
            ("forebay.role_of_queries", self.config.queries.url.as_deref().map(role).unwrap_or_default()),
        ];
        let (mut control, followed) = self.ask(address.connect_as(&self.connection_name(), &settings)).await?;
        self.verifier.follow(followed);
        self.end_earlier_terms(&mut control, Spared::WithTemporarySlot).await?;
        Ok(control)
    }

    /// The session of a feed leader that hangs can hold a snapshot, which stops VACUUM in the whole
    /// database. With alternating users, that leader may have logged in as a member of this role.
    pub(crate) async fn end_earlier_terms(
        &self,
        control: &mut PgConnection,
        spared: Spared,
    ) -> Result<(), SessionError> {
        let sql = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity \
                   WHERE datname = current_database() AND (usename IN (session_user, current_user) OR usesysid IN ( \
                   SELECT member FROM pg_catalog.pg_auth_members WHERE pg_catalog.pg_get_userbyid(roleid) = current_user)) \
                   AND substring(application_name FROM '^' || $1 || '([0-9]+)$')::numeric < $2::text::numeric \
                   AND NOT ($3 AND application_name IN (SELECT holder.application_name FROM pg_catalog.pg_stat_activity holder \
                   JOIN pg_catalog.pg_replication_slots slot ON slot.active_pid = holder.pid AND slot.temporary))";
        let query = sqlx::query(sql).bind(connection_prefix(&self.config.name)).bind(self.config.term.to_string());
        let query = query.bind(spared == Spared::WithTemporarySlot);
        match self.ask(async { query.execute(control).await.map_err(session_error) }).await {
            Err(error @ SessionError::Statement { .. }) => {
                tracing::warn!(%error, "the sessions of a former feed leader cannot be ended")
            }
            ended => return ended.map(drop),
        }
        Ok(())
    }

    /// Waits for room in the queue. After the time limit, the feed starts again and reports a gap.
    pub(crate) async fn room_in_time(&self, weight: usize) -> Result<QueueSlot, End> {
        let timeout = self.config.timeout;
        let Ok(room) = tokio::time::timeout(timeout, self.queue.room_for(weight)).await else {
            return Err(SessionError::Unreachable(format!("the queue of events was full for {timeout:?}")).into());
        };
        room
    }

    pub(crate) fn send_mark(&self, room: QueueSlot, at: Instant) {
        if self.config.sends_marks {
            room.send(FeedEvent::Mark(self.verifier.bound(at)));
        }
    }

    /// Ends a poll that has reported all commits before `began`. Sends a mark if one is due, and
    /// answers the barrier that has caused the poll.
    pub(crate) async fn finish_poll(
        &mut self,
        began: Instant,
        next_mark: &mut Instant,
        barrier: Option<u64>,
        position: u64,
    ) -> Result<(), End> {
        if began >= *next_mark {
            self.send_mark(self.queue.room_for(0).await?, began);
            *next_mark = began + self.config.check_interval;
        }
        if let Some(number) = barrier {
            let room = self.queue.room_for(0).await?;
            room.send(FeedEvent::Barrier(self.barriers.answer(number, position, None)));
        }
        Ok(())
    }

    /// Shows these problems of the groups' tables in the feed's status, instead of the former ones.
    /// Logs the new ones.
    pub(crate) fn report_diagnostics(&self, mut diagnostics: Vec<Diagnostic>) {
        diagnostics.retain(|diagnostic| !learned::is_about_query(diagnostic));
        let (mut logged, groups) = (self.logged.lock(), Arc::clone(&self.groups.borrow()));
        for diagnostic in without_repeated_fixes(diagnostics.clone())
            .iter()
            .filter(|diagnostic| !is_of_former_table(diagnostic, &groups) && logged.is_new("fault", diagnostic))
        {
            tracing::warn!("{}", briefly(diagnostic));
        }
        self.health.update(|status| status.diagnostics = diagnostics);
    }

    /// Shows in the feed's status which of its groups it does not cover.
    pub(crate) fn note_coverage(&mut self, groups: &[GroupConfig], feed: Feed, catalog: &CatalogSnapshot) {
        self.cover_queries(learned::covered(catalog));
        let is_delayed = |group: &&GroupConfig| self.deriver.failure(group).is_some_and(is_passing);
        let delayed = groups.iter().filter(is_delayed).map(|group| &*group.name).collect();
        let refused = learned::refused(catalog, &self.learned, &delayed);
        self.health.update(|status| status.refused_queries = refused);
        let own = groups.iter().filter(|group| group.change_feed() == Some(feed));
        let wide_rules = own.clone().map(|group| (group.name.clone(), self.deriver.wide_rules(group).to_vec()));
        let wide_rules = Arc::new(wide_rules.filter(|(_, rules)| !rules.is_empty()).collect());
        let queries = own.clone().filter(|group| !group.kind.is_declared());
        let sentences = |group: &GroupConfig| (group.name.clone(), self.deriver.sentences(group).to_vec());
        let query_rules = Arc::new(queries.map(sentences).collect());
        self.health.update(|status| (status.wide_rules, status.query_rules) = (wide_rules, query_rules));
        let excluded = own.filter(|group| group.kind.is_declared() && !catalog.covered.contains_key(&group.name));
        let faulty = BTreeSet::from_iter(catalog.diagnostics.iter().filter_map(Diagnostic::group));
        let broken = excluded.clone().filter(|group| faulty.contains(&*group.name));
        let name = |group: &GroupConfig| group.name.clone();
        let names = (excluded.map(name).collect(), broken.map(name).collect());
        self.health.update(|status| (status.excluded, status.broken) = names);
    }

    /// Reports a problem that an administrator has to solve.
    pub(crate) fn refuse(&self, diagnostic: Diagnostic) -> End {
        let in_words = diagnostic.problem.clone();
        self.report_diagnostic(diagnostic);
        End::Failed(SessionError::unfit(in_words, ""))
    }

    /// Ends an attempt that has found none of its tables.
    pub(crate) fn refuse_without_tables(&self, catalog: &CatalogSnapshot) -> End {
        let (problem, groups) = ("there is no table that the feed can follow", Arc::clone(&self.groups.borrow()));
        let is_quiet = |diagnostic| learned::is_about_query(diagnostic) || is_of_former_table(diagnostic, &groups);
        let has_declared = catalog.kinds.values().any(|kind| kind.is_declared());
        if has_declared && (catalog.diagnostics.is_empty() || !catalog.diagnostics.iter().all(is_quiet)) {
            return self.refuse(Diagnostic::unplaced("feed", problem, "see the errors of the groups"));
        }
        self.health.update(|status| status.fail(problem.to_owned()));
        End::Lost(problem.to_owned())
    }

    fn report_diagnostic(&self, diagnostic: Diagnostic) {
        if self.logged.lock().is_new("fault", &diagnostic) {
            tracing::error!("the change feed cannot start: {}", diagnostic.as_log_line());
        }
        self.health.update(|status| {
            if !status.diagnostics.contains(&diagnostic) {
                status.diagnostics.push(diagnostic);
            }
        });
    }

    /// Notes the error that has stopped the feed. The feed will try again.
    pub(crate) fn note_failure(&self, error: &SessionError, feed: Feed, user: &str) {
        if let Some(diagnostic) = lasting_diagnostic(error, feed, user) {
            self.report_diagnostic(diagnostic);
        }
        let words = error.to_string();
        self.health.update(|status| {
            if status.last_error != words {
                tracing::warn!(error = words, "the change feed has failed and tries again");
            }
            status.fail(words);
        });
    }

    /// Runs a request with the feed's time limit. It is boxed, because sqlx's futures would overflow
    /// the stack of an unoptimized build.
    pub(crate) fn ask<T>(
        &self,
        asking: impl Future<Output = Result<T, SessionError>>,
    ) -> impl Future<Output = Result<T, SessionError>> {
        let (limit, began, health) = (self.config.timeout, Instant::now(), Arc::clone(&self.health));
        let late = move |_| Err(SessionError::Unreachable(format!("the origin did not answer within {limit:?}")));
        let timed = move |_: &T| add(&health.counters.query_us, began.elapsed().as_micros() as u64);
        tokio::time::timeout(limit, Box::pin(asking)).map(move |result| result.unwrap_or_else(late).inspect(timed))
    }
}
