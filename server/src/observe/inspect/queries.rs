//! The view with the queries that clients send to a Postgres port, or by `FOREBAY.QUERY`.

use forebay_cluster::membership::groups::ListedQuery;
use forebay_origin::{QueryDigest, TableName};
use forebay_port::PortStatus;
use serde::{Deserialize, Serialize};

use super::{Question, ask_all};
use crate::cache::groups::warnings;
use crate::cache::queries::report;
use crate::cache::queries::report::ListError;
use crate::node::Node;

/// The most queries of each list. The page asks for them every two seconds.
const LISTED: usize = 100;

#[derive(Default, Serialize)]
pub struct QueriesView {
    cached: Vec<ListedQuery>,
    uncached: Vec<ListedQuery>,
    /// The queries that are in neither list.
    omitted: usize,
    /// The query that the request names, whether or not a list has it.
    chosen: Option<ListedQuery>,
    details: Option<QueryDetails>,
    /// The sidecars, and the Postgres ports of nodes.
    ports: Vec<PortStatus>,
}

/// The feed leader's knowledge of a learned query.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct QueryDetails {
    rules: Vec<String>,
    advice: Vec<String>,
}

impl QueriesView {
    /// Empty without `--queries`.
    ///
    /// # Errors
    /// If the feed leader does not answer.
    pub async fn gather(node: &Node, chosen: Option<QueryDigest>) -> Result<QueriesView, ListError> {
        let queries = match report::list(&node.cache).await {
            Err(ListError::Off) => Vec::new(),
            listed => listed?,
        };
        let mut view = QueriesView { ports: report::ports(&node.cache).await, ..QueriesView::default() };
        if let Some(digest) = chosen {
            let name = digest.to_string();
            view.chosen = queries.iter().find(|query| query.digest == name).cloned();
            view.details = ask_all(node, Question::Query(digest)).await.given.into_iter().find_map(|(_, own)| own);
        }
        for query in queries {
            match if query.reason.is_none() { &mut view.cached } else { &mut view.uncached } {
                list if list.len() < LISTED => list.push(query),
                _ => view.omitted += 1,
            }
        }
        Ok(view)
    }
}

impl QueryDetails {
    /// `None` unless a feed of this node follows the query.
    pub(super) fn here(node: &Node, digest: QueryDigest) -> Option<QueryDetails> {
        let (groups, feeds) = (node.cache.served_groups()?, node.cache.freshness.feeds());
        let rules = groups.query_of(&digest.key_prefix())?;
        let name = &rules.group.name;
        let (_, status) = feeds.iter().find(|(_, status)| status.query_rules.contains_key(name))?;
        let mut advice = warnings(&node.cache, rules);
        let own = status.diagnostics.iter().filter(|diagnostic| diagnostic.group() == Some(name));
        advice.extend(own.map(|diagnostic| format!("{}; {}", diagnostic.problem, diagnostic.hint)));
        advice.extend(status.wide_rules.get(name).into_iter().flatten().map(|(table, _)| narrowing(table)));
        advice.dedup();
        Some(QueryDetails { rules: status.query_rules[name].clone(), advice })
    }
}

/// The advice for a query that each change of this table empties.
pub(super) fn narrowing(table: &TableName) -> String {
    format!("Commits remove fewer results if the query selects the rows of `{table}` by `=` with a parameter")
}
