//! The view with the queries that clients send by `FOREBAY.QUERY`.

use forebay_cluster::membership::groups::ListedQuery;
use serde::Serialize;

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
}

impl QueriesView {
    /// Empty without `--queries`.
    ///
    /// # Errors
    /// If the feed leader does not answer.
    pub async fn gather(node: &Node) -> Result<QueriesView, ListError> {
        let queries = match report::list(&node.cache).await {
            Err(ListError::Off) => Vec::new(),
            listed => listed?,
        };
        let mut view = QueriesView::default();
        for query in queries {
            match if query.reason.is_none() { &mut view.cached } else { &mut view.uncached } {
                list if list.len() < LISTED => list.push(query),
                _ => view.omitted += 1,
            }
        }
        Ok(view)
    }
}
