//! The view with the feeds and the latest commits.

use std::cmp::Reverse;

use forebay_cluster::NodeNumber;
use serde::{Deserialize, Serialize};

use super::{Answers, Question, SilentMember, ask_all};
use crate::base::telemetry::commits::{AppliedCommit, KEPT_COMMITS};
use crate::node::Node;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangesView {
    feeds: Vec<FeedRow>,
    /// The newest first.
    commits: Vec<AppliedCommit>,
    #[serde(skip_deserializing)]
    silent: Vec<SilentMember>,
}

#[derive(Serialize, Deserialize)]
struct FeedRow {
    node: Option<NodeNumber>,
    name: String,
    state: String,
    transactions: u64,
    lag_ms: u64,
}

impl ChangesView {
    /// Asks all members, because former feed leaders have the earlier commits.
    pub async fn gather(node: &Node) -> ChangesView {
        let Answers::<ChangesView> { given, silent } = ask_all(node, Question::Changes).await;
        let mut view = ChangesView { silent, ..ChangesView::default() };
        for (_, own) in given {
            view.feeds.extend(own.feeds);
            view.commits.extend(own.commits);
        }
        view.commits.sort_by_key(|commit| Reverse(commit.at_ms));
        view.commits.truncate(KEPT_COMMITS);
        view
    }

    pub fn hide_keys(&mut self) {
        for commit in &mut self.commits {
            commit.keys.clear();
        }
    }

    /// Removes the reasons for gaps, which may quote keys and values.
    pub fn hide_gaps(&mut self) {
        for commit in &mut self.commits {
            commit.gap = commit.gap.take().map(|_| super::HIDDEN.to_owned());
        }
    }

    /// Removes the names of tables and groups.
    pub fn hide_tables(&mut self) {
        for commit in &mut self.commits {
            commit.tables.clear();
            commit.whole_groups.clear();
            commit.whole_queries.clear();
        }
    }

    pub(super) fn here(node: &Node) -> ChangesView {
        let feeds = node.cache.freshness.feeds().into_iter().map(|(feed, status)| FeedRow {
            node: node.topology.load().number_here(),
            name: feed.as_str().to_owned(),
            state: status.state.as_str().to_owned(),
            transactions: status.counts.transactions,
            lag_ms: status.unconfirmed_for.as_millis() as u64,
        });
        let (mut commits, groups) = (node.telemetry.commits.newest(), node.cache.served_groups());
        for commit in &mut commits {
            let learned = commit.whole_groups.extract_if(.., |name| forebay_origin::is_reserved_name(name));
            commit.whole_queries = learned.map(|name| groups.as_ref()?.digest_of(&name)).collect();
        }
        ChangesView { feeds: feeds.collect(), commits, silent: Vec::new() }
    }
}
