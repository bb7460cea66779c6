//! The messages to the feed leader: each node's reports, and the question for the list of queries.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::membership::groups::ListedQuery;
use forebay_origin::{GroupStatus, Origin, QueryDigest};
use forebay_port::PortStatus;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::learner::room;
use super::registry::{Candidate, Refusal, Usage};
use crate::base::beat;
use crate::base::peer_topic::PeerTopic;
use crate::cache::Cache;
use crate::cache::freshness::sync::call_leader;

const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// One in this many reports has the use of the learned queries.
const REPORTS_PER_USAGE: u64 = 4;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why there is no list of the queries.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    #[error("{}", super::OFF)]
    Off,
    #[error("the feed leader, which learns the queries, cannot be reached or runs without --queries")]
    NoLeader,
}

#[derive(Serialize, Deserialize)]
enum Question {
    Report(Report),
    List,
    Ports,
}

/// One node's news since its last report.
#[derive(Default, Serialize, Deserialize)]
struct Report {
    candidates: Vec<(QueryDigest, Candidate)>,
    usage: Vec<(QueryDigest, Usage)>,
    /// The time of its own requests to the database.
    own_work: Duration,
    ports: Vec<PortStatus>,
}

/// Sends this node's reports. A lost one only delays a decision.
pub(in crate::cache) async fn send(cache: Arc<Cache>) -> ! {
    let Some(origin) = cache.origin.as_ref().filter(|_| cache.learns_queries()) else { std::future::pending().await };
    let (mut ticks, mut reported, mut number) = (beat::every(REPORT_INTERVAL), HashMap::new(), 0_u64);
    loop {
        cache.queries.pause(&mut ticks).await;
        number += 1;
        let mut report = Report { candidates: cache.queries.demand.lock().take_candidates(), ..Report::default() };
        if number.is_multiple_of(REPORTS_PER_USAGE) {
            (report.usage, report.own_work) = (new_usage(origin, &mut reported), origin.take_own_work());
            if cache.queries.registry.lock().is_none() {
                report.ports = cache.queries.ports.lock().take();
            }
        }
        if report.candidates.len() + report.usage.len() + report.ports.len() > 0 || !report.own_work.is_zero() {
            let refusals: Option<Vec<Refusal>> = ask(&cache, Question::Report(report)).await;
            cache.queries.demand.lock().refuse(refusals.unwrap_or_default(), Instant::now());
        }
    }
}

/// All queries that the feed leader knows.
///
/// # Errors
/// Without `--queries`, or without a feed leader.
pub async fn list(cache: &Cache) -> Result<Vec<ListedQuery>, ListError> {
    if !cache.learns_queries() && !cache.core.is_frontend() {
        return Err(ListError::Off);
    }
    ask(cache, Question::List).await.ok_or(ListError::NoLeader)
}

/// The ports that the feed leader knows. Empty if it does not answer.
pub async fn ports(cache: &Cache) -> Vec<PortStatus> {
    ask(cache, Question::Ports).await.unwrap_or_default()
}

/// Answers another process. Only members report, and the list has the clients' texts.
pub fn answer(cache: &Cache, request: &[u8], is_member: bool, is_trusted: bool) -> Vec<u8> {
    match serde_json::from_slice(request.get(1..).unwrap_or_default()) {
        Ok(question @ Question::Report(_)) if is_member => answer_here(cache, question),
        Ok(question @ (Question::List | Question::Ports)) if is_trusted => answer_here(cache, question),
        _ => Vec::new(),
    }
}

/// Empty unless this node is the feed leader.
fn answer_here(cache: &Cache, question: Question) -> Vec<u8> {
    let (mut registry, now) = (cache.queries.registry.lock(), Instant::now());
    let Some(registry) = registry.as_mut() else { return Vec::new() };
    let answer = match question {
        Question::List => serde_json::to_vec(&registry.list(room(cache), now)),
        Question::Ports => serde_json::to_vec(&cache.queries.ports.lock().list(now)),
        Question::Report(Report { candidates, usage, own_work, ports }) => {
            registry.add_shared_work(own_work);
            for status in ports {
                cache.queries.ports.lock().note(status, now);
            }
            for (digest, usage) in &usage {
                registry.add_usage(*digest, usage, now);
            }
            serde_json::to_vec(&registry.add_candidates(candidates, room(cache), now))
        }
    };
    answer.unwrap_or_default()
}

async fn ask<T: DeserializeOwned>(cache: &Cache, question: Question) -> Option<T> {
    if cache.queries.registry.lock().is_some() {
        return serde_json::from_slice(&answer_here(cache, question)).ok();
    }
    let request = [vec![PeerTopic::Queries as u8], serde_json::to_vec(&question).ok()?].concat();
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, call_leader(cache, &request)?).await.ok()?.ok()?;
    serde_json::from_slice(&answer).ok()
}

/// The use of each learned query since the counts in `reported`, which has them by the groups' names.
fn new_usage(origin: &Origin, reported: &mut HashMap<String, Usage>) -> Vec<(QueryDigest, Usage)> {
    let (groups, mut before) = (origin.groups(), std::mem::take(reported));
    let mut all = Vec::new();
    for (digest, rules) in groups.learned() {
        let Some(GroupStatus { name, usage, errors, outage_errors, last_error, .. }) =
            groups.status_of(&rules.group.name)
        else {
            continue;
        };
        let (reads, misses, loads, load_us) = (usage.reads, usage.misses, usage.loads, usage.query_us);
        let (invalidated, emptied) = (usage.invalidated_keys, usage.invalidated_whole);
        let (old, new) = (
            before.remove(&name).unwrap_or_default(),
            Usage { reads, misses, loads, load_us, errors, outage_errors, invalidated, emptied, ..Usage::default() },
        );
        if new != old {
            all.push((digest, Usage { last_error: last_error.map(|error| error.message), ..new.since(&old) }));
        }
        reported.insert(name, new);
    }
    all
}

impl Usage {
    fn since(&self, earlier: &Usage) -> Usage {
        Usage {
            reads: self.reads - earlier.reads,
            misses: self.misses - earlier.misses,
            loads: self.loads - earlier.loads,
            load_us: self.load_us - earlier.load_us,
            errors: self.errors - earlier.errors,
            outage_errors: self.outage_errors - earlier.outage_errors,
            reverse_us: 0,
            last_error: None,
            invalidated: self.invalidated - earlier.invalidated,
            emptied: self.emptied - earlier.emptied,
        }
    }
}
