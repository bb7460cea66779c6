//! The messages to the feed leader: each node's reports, and the question for the list of queries.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::membership::groups::ListedQuery;
use forebay_origin::{GroupStatus, Origin, QueryDigest};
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
    Report { candidates: Vec<(QueryDigest, Candidate)>, usage: Vec<(QueryDigest, Usage)> },
    List,
}

/// Sends this node's reports. A lost one only delays a decision.
pub(in crate::cache) async fn send(cache: Arc<Cache>) -> ! {
    let Some(origin) = cache.origin.as_ref().filter(|_| cache.learns_queries()) else { std::future::pending().await };
    let (mut ticks, mut reported, mut number) = (beat::every(REPORT_INTERVAL), HashMap::new(), 0_u64);
    loop {
        cache.queries.pause(&mut ticks).await;
        number += 1;
        let candidates = cache.queries.demand.lock().take_candidates();
        let usage =
            if number.is_multiple_of(REPORTS_PER_USAGE) { new_usage(origin, &mut reported) } else { Vec::new() };
        if !candidates.is_empty() || !usage.is_empty() {
            let refusals: Option<Vec<Refusal>> = ask(&cache, Question::Report { candidates, usage }).await;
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

/// Answers another process. Only members report, and the list has the clients' texts.
pub fn answer(cache: &Cache, request: &[u8], is_member: bool, is_trusted: bool) -> Vec<u8> {
    match serde_json::from_slice(request.get(1..).unwrap_or_default()) {
        Ok(question @ Question::Report { .. }) if is_member => answer_here(cache, question),
        Ok(Question::List) if is_trusted => answer_here(cache, Question::List),
        _ => Vec::new(),
    }
}

/// Empty unless this node is the feed leader.
fn answer_here(cache: &Cache, question: Question) -> Vec<u8> {
    let (mut registry, now) = (cache.queries.registry.lock(), Instant::now());
    let Some(registry) = registry.as_mut() else { return Vec::new() };
    let answer = match question {
        Question::List => serde_json::to_vec(&registry.list(room(cache), now)),
        Question::Report { candidates, usage } => {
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
            Usage { reads, misses, loads, load_us, errors, outage_errors, last_error: None, invalidated, emptied },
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
            last_error: None,
            invalidated: self.invalidated - earlier.invalidated,
            emptied: self.emptied - earlier.emptied,
        }
    }
}
