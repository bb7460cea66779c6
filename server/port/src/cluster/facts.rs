//! Keeps the port's facts about the database up to date, and finds out whether the cluster answers.
//!
//! Without facts, the port answers no read, and counts every statement as a write. A port that
//! nobody uses asks for nothing, and its next statement waits briefly for new facts.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwapOption, Guard};
use forebay_origin::{DatabaseFacts, Hazards};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use super::{Answer, COMMAND, Urgency};
use crate::Shared;
use crate::clock::ServerClock;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The longest time that a statement waits for facts.
const LONGEST_WAIT: Duration = Duration::from_millis(250);

/// The time limit of a request for facts, which may read the whole catalog.
const FACTS_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster that is silent for this long counts as unreachable, and commits stop waiting for it.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The reply to `FOREBAY.PORT FACTS`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterFacts {
    pub database: DatabaseFacts,
    /// The least and the greatest time since Postgres has read its clock for them.
    pub age: [Duration; 2],
    #[serde(default)]
    pub switches: PortSwitches,
}

/// The switches of `DEBUG`, for tests. All are false in production.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortSwitches {
    /// A read waits until its query is admitted or refused.
    pub learns_at_first_sight: bool,
    pub skips_commit_waits: bool,
    pub ignores_signs: bool,
    pub ignores_positions: bool,
    pub ignores_lifetime: bool,
}

/// The facts as the port uses them.
pub(crate) struct Knowledge {
    pub(crate) identity: String,
    /// Postgres has read them after this moment.
    pub(crate) read_after: Instant,
    /// Rises when the defaults of sessions or the hazards may have changed. It is never 0.
    pub(crate) epoch: u64,
    pub(crate) hazards: Arc<Hazards>,
    /// Rises with each change of the hazards. It is never 0.
    pub(crate) hazards_serial: u64,
    pub(crate) clock: ServerClock,
    pub(crate) switches: PortSwitches,
}

#[derive(Default)]
pub(crate) struct Facts {
    knowledge: ArcSwapOption<Knowledge>,
    /// True if a statement has arrived since the last poll.
    is_used: AtomicBool,
    /// False while the port does not poll, because it is idle.
    is_awake: AtomicBool,
    is_unreachable: AtomicBool,
    /// True if the node must not answer the next poll from its memory.
    has_migrated: AtomicBool,
    wanted: Notify,
    /// Signals the end of each poll.
    polled: watch::Sender<()>,
}

/// The state of the task that polls.
#[derive(Default)]
struct Poller {
    last: Option<DatabaseFacts>,
    epoch: u64,
    hazards_serial: u64,
    /// The reason for the last failure, until a poll succeeds.
    problem: Option<String>,
}

impl Facts {
    #[inline]
    pub(crate) fn knowledge(&self) -> Guard<Option<Arc<Knowledge>>> {
        self.knowledge.load()
    }

    pub(crate) fn switches(&self) -> PortSwitches {
        self.knowledge().as_ref().map(|knowledge| knowledge.switches).unwrap_or_default()
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.is_unreachable.load(Relaxed)
    }

    /// Notes that the port is in use. True if the caller should [`Self::refresh`] the facts first.
    #[inline]
    pub(crate) fn note_use(&self) -> bool {
        if !self.is_used.load(Relaxed) {
            self.is_used.store(true, Relaxed);
        }
        !self.is_awake.load(Relaxed)
    }

    /// Asks for new facts, and waits briefly for them.
    pub(crate) async fn refresh(&self, has_migrated: bool) {
        let mut polled = self.polled.subscribe();
        self.has_migrated.fetch_or(has_migrated, Relaxed);
        self.wanted.notify_one();
        let refreshed = async { while polled.changed().await.is_ok() && self.has_migrated.load(Relaxed) {} };
        if tokio::time::timeout(LONGEST_WAIT, refreshed).await.is_err() {
            self.is_awake.store(true, Relaxed);
            self.knowledge.store(None);
        }
    }

    /// Stops the port's hits after a request without an answer, until a poll succeeds.
    pub(crate) fn note_silence(&self) {
        self.knowledge.store(None);
        self.wanted.notify_one();
    }
}

/// Polls for ever.
pub(crate) async fn poll(shared: &Shared) -> ! {
    let (facts, mut poller) = (&shared.facts, Poller::default());
    loop {
        let outcome = poller.poll(shared).await;
        shared.counters.has_cache.store(outcome.is_ok().into(), Relaxed);
        match (&outcome, &poller.problem) {
            (Ok(_), Some(_)) => info!("the Postgres port uses the cache again"),
            (Err(problem), former) if former.as_ref() != Some(problem) => {
                warn!("the Postgres port relays every statement, because it cannot use the cache: {problem}");
            }
            _ => {}
        }
        poller.problem = outcome.as_ref().err().cloned();
        facts.knowledge.store(outcome.ok().map(Arc::new));
        facts.is_awake.store(true, Relaxed);
        facts.polled.send_replace(());
        let pause = if poller.problem.is_some() { RETRY_PAUSE } else { POLL_INTERVAL };
        let is_wanted = tokio::time::timeout(pause, facts.wanted.notified()).await.is_ok();
        if !facts.is_used.swap(false, Relaxed) && !is_wanted && !facts.is_unreachable() {
            facts.is_awake.store(false, Relaxed);
            facts.wanted.notified().await;
        }
    }
}

impl Poller {
    async fn poll(&mut self, shared: &Shared) -> Result<Knowledge, String> {
        let (facts, mut reply) = (&shared.facts, Vec::new());
        if facts.knowledge().is_none() {
            let answer = shared.cluster.call(&[b"PING"], Urgency::Needed, PING_TIMEOUT, &mut reply).await;
            facts.is_unreachable.store(answer.is_err(), Relaxed);
            answer.map_err(|error| format!("no node answers: {error}"))?;
        }
        let version = self.last.as_ref().map(|last| format!("{} {}", last.identity, last.version)).unwrap_or_default();
        let mode: &[u8] = if facts.has_migrated.swap(false, Relaxed) { b"NOW" } else { b"RECENT" };
        let status = serde_json::to_vec(&shared.blank_status.with(&shared.counters)).unwrap_or_default();
        let (request, began) = ([COMMAND, b"FACTS", version.as_bytes(), mode, &status], Instant::now());
        match shared.cluster.call(&request, Urgency::Optional, FACTS_TIMEOUT, &mut reply).await {
            Ok(Answer::Value(json)) => {
                self.take(shared, serde_json::from_slice(json).map_err(|it| it.to_string())?, began)
            }
            Ok(Answer::Error(text)) if text.starts_with(b"ERR unknown command") => {
                Err("the nodes run a release before 0.16".to_owned())
            }
            Ok(Answer::Error(text)) => Err(String::from_utf8_lossy(text).into_owned()),
            Ok(_) => Err("the node's reply has an unknown form".to_owned()),
            Err(error) => Err(format!("no node answers: {error}")),
        }
    }

    fn take(
        &mut self,
        shared: &Shared,
        ClusterFacts { mut database, age, switches }: ClusterFacts,
        asked_at: Instant,
    ) -> Result<Knowledge, String> {
        let read_between = asked_at.checked_sub(age[1]).zip(Instant::now().checked_sub(age[0]));
        let (read_after, read_before) = read_between.ok_or("the node has sent outdated facts")?;
        let clock = ServerClock::new(database.clock, [read_after, read_before]);
        let last = self.last.as_ref().filter(|last| last.identity == database.identity);
        if last.is_none() {
            shared.freshness.set_server(&database.identity);
        }
        if last.is_none_or(|last| last.defaults != database.defaults || last.reloaded_at < database.reloaded_at) {
            self.epoch += 1;
        }
        if let Some(last) = last {
            // Each session of the nodes reads the files at another moment.
            database.reloaded_at = database.reloaded_at.max(last.reloaded_at);
            database.hazards = database.hazards.or_else(|| last.hazards.clone());
        }
        if last.is_none_or(|last| last.hazards != database.hazards) {
            self.hazards_serial += 1;
            // A new function may have changed a session's settings before the port knew it.
            self.epoch += 1;
        }
        let (identity, hazards) = (database.identity.clone(), database.hazards.clone());
        self.last = hazards.is_some().then_some(database);
        let hazards = hazards.ok_or("the node has sent incomplete facts")?;
        Ok(Knowledge {
            identity,
            read_after,
            epoch: self.epoch,
            hazards,
            hazards_serial: self.hazards_serial,
            clock,
            switches,
        })
    }
}

#[cfg(test)]
impl Facts {
    pub(crate) fn assume(&self, knowledge: Knowledge) {
        self.knowledge.store(Some(Arc::new(knowledge)));
    }
}
