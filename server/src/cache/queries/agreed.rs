//! The learned queries in the cluster's state.
//!
//! Each has a fact of its own, so an admission adds only its own text to the Raft log. Facts cannot
//! be removed, so they are numbered places, and an empty one is used again.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::state::{ClusterState, Fact, Subject};
use forebay_origin::{Diagnostic, Feed, GroupConfig, LearnedQuery, Origin};
use tracing::error;

use crate::cache::Cache;
use crate::cache::groups::{Sources, one_line, replace};

/// A change of the learned queries.
pub(super) enum Change {
    Add(Vec<LearnedQuery>),
    /// Removes the queries with these texts.
    Remove(Vec<String>),
}

/// Uses the learned queries of a state.
pub async fn follow(cache: &Cache, state: &ClusterState) {
    cache.queries.are_lacking.store(!cache.learns_queries() && places(state).next().is_some(), Relaxed);
    let Some(origin) = cache.origin.as_ref().filter(|_| cache.learns_queries()) else { return };
    let mut sources = cache.groups.sources.lock().await;
    if places(state).map(|(_, [name, ..])| name).eq(sources.learned.iter().map(|group| &group.name)) {
        return;
    }
    let mut known: HashMap<String, GroupConfig> = sources.learned.drain(..).map(|it| (it.name.clone(), it)).collect();
    let group = |(_, [name, feed, sql]): (&str, [&str; 3])| {
        let feed = if feed == Feed::Notify.as_str() { Feed::Notify } else { Feed::Wal };
        known.remove(name).or_else(|| LearnedQuery { name: name.to_owned(), feed, sql: sql.to_owned() }.into_group())
    };
    sources.learned = places(state).filter_map(group).collect();
    if let Err(diagnostics) = use_sources(cache, origin, &sources, !known.is_empty()).await {
        error!("the learned queries cannot be used: {}", one_line(&diagnostics[0]));
    }
}

/// No entry belongs to a new query, and those of an earlier one with its text are being removed. So
/// only a removal needs a search of the store.
async fn use_sources(
    cache: &Cache,
    origin: &Origin,
    sources: &Sources,
    has_removals: bool,
) -> Result<(), Vec<Diagnostic>> {
    if has_removals {
        replace(cache, origin, sources).await
    } else {
        origin.replace(sources.groups(), sources.version).await
    }
}

/// The texts of the queries in a state.
pub(super) fn texts(state: &ClusterState) -> impl Iterator<Item = String> {
    places(state).map(|(_, [.., sql])| sql.to_owned())
}

/// Each place that is in use, with the name, the feed and the text of its query.
fn places(state: &ClusterState) -> impl Iterator<Item = (&str, [&str; 3])> {
    state.facts().items(Subject::LearnedQuery).filter_map(|(place, text)| {
        let mut lines = text.splitn(3, '\n');
        Some((place, [lines.next()?, lines.next()?, lines.next()?]))
    })
}

impl Change {
    pub(super) fn facts(&self, state: &ClusterState) -> Vec<Fact> {
        match self {
            Change::Add(queries) => {
                let used: HashSet<&str> = places(state).map(|(place, _)| place).collect();
                let free = (0_usize..).map(|place| place.to_string()).filter(|place| !used.contains(&**place));
                let text =
                    |LearnedQuery { name, feed, sql }: &LearnedQuery| format!("{name}\n{}\n{sql}", feed.as_str());
                free.zip(queries).map(|(place, query)| Subject::LearnedQuery.fact_about(place, text(query))).collect()
            }
            Change::Remove(texts) => {
                let removed = places(state).filter(|(_, [.., sql])| texts.iter().any(|text| text == sql));
                removed.take(texts.len()).map(|(place, _)| Subject::LearnedQuery.fact_about(place, "")).collect()
            }
        }
    }

    /// Makes the change on a node without a cluster.
    pub(super) async fn apply_alone(self, cache: &Cache) -> Result<(), String> {
        let (Some(origin), mut sources) = (&cache.origin, cache.groups.sources.lock().await) else { return Ok(()) };
        let has_removals = matches!(self, Change::Remove(_));
        match self {
            Change::Add(queries) => sources.learned.extend(queries.into_iter().filter_map(LearnedQuery::into_group)),
            Change::Remove(texts) => {
                sources.learned.retain(|group| !texts.iter().any(|text| *text == group.definition()))
            }
        }
        use_sources(cache, origin, &sources, has_removals).await.map_err(|diagnostics| one_line(&diagnostics[0]))
    }
}
