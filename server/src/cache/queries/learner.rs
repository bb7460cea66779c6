//! The feed leader's task that admits and drops queries, in rounds.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::state::StateChange;
use forebay_cluster::{Release, levels};
use forebay_feed::{ASIDE, FeedState, FeedStatus, RefusedQuery};
use forebay_origin::{
    Feed, LearnedQuery, MAX_GROUPS, Origin, Profile, QueryDigest, QueryText, Rules, SessionError, feed_for_queries,
};
use tracing::{info, warn};

use super::agreed::{self, Change};
use super::registry::{QueryRegistry, QueryState, RegistryLimits};
use crate::base::{beat, budget};
use crate::cache::Cache;
use crate::core::member::LocalMember;

const LEARN_INTERVAL: Duration = Duration::from_millis(100);

/// The most queries of a round. One change of the cluster's state holds this many facts.
const QUERIES_OF_ROUND: usize = 16;

/// The most learned queries, and the most bytes of their texts. Their rules must fit into one fact.
const MAX_QUERIES: usize = 1500;
const MAX_BYTES: usize = 8 << 20;

const DISPLACEABLE_AFTER: Duration = Duration::from_secs(300);

/// The limits while the node learns at first sight. A test suite has thousands of queries, and each
/// admission takes longer the more of them stay.
const EAGER_LIMITS: RegistryLimits =
    RegistryLimits { queries: 128, bytes: MAX_BYTES, on_trust: usize::MAX, displaceable_after: Duration::from_secs(2) };

/// Learning keeps a session of the database busy for at most one part in this many of the time.
const SHARE_OF_TIME: u32 = 10;

/// The least time between two rounds, so that tables join the feed at a limited rate.
const LEAST_PAUSE: Duration = Duration::from_millis(500);

/// Further queries wait while the feed makes progress with the admitted ones, and for this long
/// without any. The admitted ones stay, because an outage or a lock is not their fault.
const FEED_TIMEOUT: Duration = Duration::from_secs(30);

const LOCKED: &str = "Postgres has not parsed it in time, probably because a table is locked";

struct Learner<'c> {
    cache: &'c Cache,
    origin: &'c Origin,
    last_round: Round,
    /// The fewest queries that the feed has lacked lately, and since when. `None` while it has all.
    waiting: Option<(usize, Instant)>,
    next_feed_choice: Instant,
    /// The time that the feeds had spent at the database at the last step.
    work_of_feeds: Duration,
}

#[derive(Clone, Copy)]
struct Round {
    began: Instant,
    /// The time of its own questions to the database.
    took: Duration,
    /// The time that the feeds had spent on surveys before it.
    surveys_before: Duration,
    /// The earliest start of the next round, once the feed has finished this one.
    next: Option<Instant>,
}

/// The reason why a query is not admitted.
enum Rejection {
    Outage(String),
    Locked,
    Unfit(String),
}

/// Runs as long as this node is the feed leader.
pub(in crate::cache) async fn learn(cache: Arc<Cache>) -> ! {
    let Some(origin) = cache.origin.as_ref().filter(|_| cache.learns_queries()) else { forget_all(&cache).await };
    *cache.queries.registry.lock() = Some(QueryRegistry::default());
    let now = Instant::now();
    let last_round = Round { began: now, took: Duration::ZERO, surveys_before: Duration::ZERO, next: Some(now) };
    let (mut learner, mut ticks) = (
        Learner {
            cache: &cache,
            origin,
            last_round,
            waiting: None,
            next_feed_choice: now,
            work_of_feeds: Duration::ZERO,
        },
        beat::every(LEARN_INTERVAL),
    );
    loop {
        let obstacle = learner.step().await.err();
        if let Some(obstacle) =
            learner.with_registry(|registry| (registry.obstacle != obstacle).then(|| obstacle.clone())).flatten()
        {
            warn!("no query can be learned now: {obstacle}");
        }
        learner.with_registry(|registry| registry.obstacle.clone_from(&obstacle));
        if obstacle.is_some() {
            tokio::time::sleep(SHARE_OF_TIME * LEAST_PAUSE).await;
        }
        cache.queries.pause(&mut ticks).await;
    }
}

/// The limits of the learned queries. Declared groups come first.
pub(super) fn room(cache: &Cache) -> RegistryLimits {
    if cache.queries.is_eager.load(Relaxed) {
        return EAGER_LIMITS;
    }
    let declared = cache.origin.as_ref().map_or(0, |origin| origin.groups().len());
    RegistryLimits {
        queries: MAX_QUERIES.min(MAX_GROUPS.saturating_sub(declared)),
        bytes: budget::QUERIES.up_to(MAX_BYTES),
        on_trust: QUERIES_OF_ROUND,
        displaceable_after: DISPLACEABLE_AFTER,
    }
}

impl Learner<'_> {
    /// # Errors
    /// The reason why no query can be admitted now.
    async fn step(&mut self) -> Result<(), String> {
        let (room, now) = (room(self.cache), Instant::now());
        self.follow_feeds(now);
        let leaving = self.with_registry(|registry| Vec::from_iter(registry.leaving(room, now).take(QUERIES_OF_ROUND)));
        if !leaving.is_empty() {
            return agree(self.cache, Change::Remove(leaving)).await;
        }
        let is_waiting = self.waiting.is_some_and(|(_, since)| now - since < FEED_TIMEOUT);
        if is_waiting || now < self.next_round() && !self.cache.queries.is_eager.load(Relaxed) {
            return Ok(());
        }
        if self.waiting.is_some() && now >= self.next_feed_choice {
            self.next_feed_choice = now + FEED_TIMEOUT;
            self.leave_unusable_feed().await?;
        }
        let wanted = self.with_registry(|registry| {
            Vec::from_iter(
                registry
                    .next(room, now)
                    .into_iter()
                    .take(QUERIES_OF_ROUND)
                    .map(|(digest, sql)| (digest, sql.to_owned())),
            )
        });
        if wanted.is_empty() { Ok(()) } else { self.admit(wanted).await }
    }

    /// Notes which queries the feeds cover, and refuses those that they cannot follow.
    fn follow_feeds(&mut self, now: Instant) {
        let (groups, feeds) = (self.origin.groups(), self.cache.freshness.feeds());
        let status = |feed| feeds.iter().find(|(own, _)| Some(*own) == feed).map(|(_, status)| status);
        let refused: HashMap<_, _> =
            feeds.iter().flat_map(|(_, status)| &status.refused_queries).map(|it| (&it.group, it)).collect();
        let is_followed = |rules| {
            self.cache.is_answered(rules) && status(rules.group.feed).is_some_and(|it| it.state == FeedState::Following)
        };
        let is_aside = |rules: &Rules| status(rules.group.feed).is_some_and(|it| it.aside.contains(&rules.group.name));
        let lacking = Vec::from_iter(groups.learned().filter(|(_, rules)| !is_followed(rules) && !is_aside(rules)));
        self.waiting = match self.waiting {
            _ if lacking.is_empty() => None,
            Some((fewest, since)) if fewest <= lacking.len() => Some((fewest, since)),
            _ => Some((lacking.len(), now)),
        };
        let work = feeds.iter().map(|(_, it)| it.catalog_read_time + Duration::from_micros(it.counts.query_us)).sum();
        let new_work = Duration::saturating_sub(work, std::mem::replace(&mut self.work_of_feeds, work));
        self.with_registry(|registry| {
            let state = |rules| if self.cache.is_answered(rules) { QueryState::Cached } else { QueryState::Admitted };
            registry.set_learned(groups.learned().map(|(digest, rules)| (digest, &*rules.group, state(rules))), now);
            registry.add_shared_work(new_work);
            let feed = groups.learned().next().and_then(|(_, rules)| status(rules.group.feed));
            registry.feed_problem = feed.and_then(problem_of).map(str::to_owned);
            for (digest, rules) in lacking {
                match refused.get(&rules.group.name) {
                    Some(RefusedQuery { reason, inputs: Some(inputs), .. }) => {
                        registry.ask_for_inputs(digest, reason, inputs, now)
                    }
                    Some(RefusedQuery { reason, .. }) => registry.refuse_unfollowed(digest, reason, now),
                    None => {}
                }
            }
        });
    }

    /// Drops all queries if the database allows another feed by now, so that they come back with
    /// that one.
    async fn leave_unusable_feed(&self) -> Result<(), String> {
        let best = feed_for_queries(self.origin.config()).await.map_err(|error| error.to_string())?;
        let (groups, now) = (self.origin.groups(), Instant::now());
        if groups.learned().all(|(_, rules)| rules.group.feed != Some(best) && !self.cache.is_answered(rules)) {
            for (digest, _) in groups.learned() {
                self.with_registry(|registry| registry.postpone(digest, "it moves to another change feed", now));
            }
        }
        Ok(())
    }

    fn next_round(&mut self) -> Instant {
        let Round { began, took, surveys_before, .. } = self.last_round;
        let cost = took + self.catalog_read_time().saturating_sub(surveys_before);
        *self.last_round.next.get_or_insert(began + LEAST_PAUSE.max(SHARE_OF_TIME * cost))
    }

    fn catalog_read_time(&self) -> Duration {
        self.cache.freshness.feeds().iter().map(|(_, status)| status.catalog_read_time).sum()
    }

    async fn admit(&mut self, wanted: Vec<(QueryDigest, String)>) -> Result<(), String> {
        if self.origin.feeds_paused().load(Relaxed) {
            return Err("the change feeds are paused".to_owned());
        }
        if let Some(pattern) = self.origin.config().exclusions.unmatched().first() {
            return Err(format!("the exclusion `{pattern}` has matched no table or column yet, so it may be misspelt"));
        }
        let (began, surveys_before) = (Instant::now(), self.catalog_read_time());
        self.origin.check_login_of_queries().await.map_err(|error| error.to_string())?;
        let (feed, mut admitted) = (self.feed().await?, Vec::new());
        for (digest, sql) in wanted {
            let query = LearnedQuery::new(sql, feed);
            match self.examine(digest, &query).await {
                Ok(()) => admitted.push(query),
                Err(Rejection::Outage(reason)) => return Err(reason),
                Err(Rejection::Locked) => self.with_registry(|it| it.postpone(digest, LOCKED, Instant::now())),
                Err(Rejection::Unfit(reason)) => self.with_registry(|it| it.refuse(digest, &reason, Instant::now())),
            }
        }
        self.last_round = Round { began, took: began.elapsed(), surveys_before, next: None };
        if admitted.is_empty() { Ok(()) } else { agree(self.cache, Change::Add(admitted)).await }
    }

    /// All learned queries have the same feed.
    async fn feed(&self) -> Result<Feed, String> {
        match self.origin.groups().learned().find_map(|(_, rules)| rules.group.feed) {
            Some(feed) => Ok(feed),
            None => feed_for_queries(self.origin.config()).await.map_err(|error| error.to_string()),
        }
    }

    /// Checks the text again, because another process has reported it. Then Postgres parses it.
    async fn examine(&self, digest: QueryDigest, query: &LearnedQuery) -> Result<(), Rejection> {
        let unknown = || Rejection::Unfit("a node has reported it in an unknown form".to_owned());
        let group = query.clone().into_group().ok_or_else(unknown)?;
        let text = QueryText::parse(group.load.as_bytes(), b"").map_err(|error| Rejection::Unfit(error.to_string()))?;
        let is_valid = group.profile.as_ref().is_none_or(|profile| profile.is_valid()) && text.refusal.is_none();
        if !is_valid || text.sql != group.load || QueryDigest::of(&group.definition()) != digest {
            return Err(unknown());
        }
        self.origin.describe_query(&group).await.map_err(Rejection::from)
    }

    fn with_registry<T>(&self, work: impl FnOnce(&mut QueryRegistry) -> T) -> T {
        work(self.cache.queries.registry.lock().get_or_insert_default())
    }
}

impl Drop for Learner<'_> {
    fn drop(&mut self) {
        *self.cache.queries.registry.lock() = None;
    }
}

impl From<SessionError> for Rejection {
    fn from(error: SessionError) -> Rejection {
        match error {
            SessionError::Unreachable(reason) => Rejection::Outage(reason),
            error if error.is_of_lock() => Rejection::Locked,
            error => Rejection::Unfit(format!("Postgres does not accept it: {error}")),
        }
    }
}

fn problem_of(status: &FeedStatus) -> Option<&str> {
    let diagnostic = status.diagnostics.iter().find(|diagnostic| diagnostic.group().is_none());
    let error = Some(&*status.last_error).filter(|error| !error.is_empty());
    error.or((!status.aside.is_empty()).then_some(ASIDE)).or(diagnostic.map(|diagnostic| &*diagnostic.problem))
}

/// A feed leader without `--queries` follows no learned query, so it removes them all.
async fn forget_all(cache: &Cache) -> ! {
    let Some(member) = cache.core.member() else { std::future::pending().await };
    let mut states = member.membership.state();
    loop {
        let texts = Vec::from_iter(agreed::texts(&states.borrow_and_update()).take(QUERIES_OF_ROUND));
        if texts.is_empty() {
            let _never_closed = states.changed().await;
        } else if agree(cache, Change::Remove(texts)).await.is_err() {
            tokio::time::sleep(LEAST_PAUSE).await;
        }
    }
}

/// Returns when this node uses the change.
async fn agree(cache: &Cache, change: Change) -> Result<(), String> {
    let Some(member) = cache.core.member() else { return change.apply_alone(cache).await };
    let has_profile = |query: &LearnedQuery| Profile::split(&query.sql).0.is_some();
    let is_of_port = matches!(&change, Change::Add(queries) if queries.iter().any(has_profile));
    if is_of_port {
        raise_level(member, levels::POSTGRES_PORT).await?;
    }
    let facts = change.facts(&member.membership.state().borrow());
    let epoch = member.agree(StateChange::record(facts)).await.ok().flatten().ok_or("the cluster has no majority")?;
    let _never_closed = cache.core.changes.subscribe().wait_for(|applied| *applied >= epoch).await.is_ok();
    Ok(())
}

/// A feed leader of an earlier release would not follow the queries.
async fn raise_level(member: &LocalMember, level: Release) -> Result<(), String> {
    let state = member.state();
    if state.level() >= level {
        return Ok(());
    }
    if let Some(behind) = state.describe_members_before(level) {
        return Err(format!("all nodes need version {level}, and {behind}"));
    }
    let epoch = member.agree(StateChange::raise_level(level)).await.ok().flatten();
    epoch.ok_or("the cluster has not finished its upgrade")?;
    info!("the first learned query has finished the cluster's upgrade, so nodes before {level} cannot join it");
    Ok(())
}
