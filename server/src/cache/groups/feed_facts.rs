//! The facts in the cluster's state that concern all feeds: their groups, their server, and an
//! operator's pause.

use forebay_cluster::levels;
use forebay_cluster::state::{ClusterState, Fact, StateChange, Subject};
use forebay_origin::{FeedChoices, Origin, ServerId};
use serde::{Deserialize, Serialize};

use crate::cache::timelines;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRequest {
    /// Each command counts up, so that it gets a report of its own.
    number: u64,
    pub pauses: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedReport {
    pub request: FeedRequest,
    /// The reason why the request is not fulfilled yet.
    pub obstacle: Option<String>,
    /// Lines for the operator, such as the objects that stay in the database during the pause.
    pub notes: Vec<String>,
}

/// A change of the server that the feeds follow.
#[derive(Debug)]
pub struct ServerChange {
    pub former: Option<ServerId>,
    pub present: ServerId,
}

/// Tells the origin what a state of the cluster means for its feeds and its connections.
pub async fn apply(origin: &Origin, state: &ClusterState) {
    let choices = || FeedChoices::from_text(state.facts().get(Subject::FeedChoices).unwrap_or_default());
    origin.set_feed_choices((state.level() >= levels::CHOSEN_FEEDS).then(choices)).await;
    timelines::follow(origin, state).await;
    origin.set_feeds_paused(FeedRequest::of(state).pauses).await;
}

impl ServerChange {
    pub fn facts(&self) -> impl Iterator<Item = Fact> {
        let former = self.former.as_ref().map(|server| Subject::FormerServer.fact(server.to_string()));
        former.into_iter().chain([Subject::FollowedServer.fact(self.present.to_string())])
    }
}

impl FeedRequest {
    /// The last request in a state of the cluster.
    pub fn of(state: &ClusterState) -> FeedRequest {
        state.facts().get(Subject::FeedRequest).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub fn next(self, pauses: bool) -> FeedRequest {
        FeedRequest { number: self.number + 1, pauses }
    }

    pub fn proposal(self) -> StateChange {
        StateChange::record([Subject::FeedRequest.fact(serde_json::to_string(&self).unwrap_or_default())])
    }

    /// The feed leader's last report on this request.
    pub fn report(self, state: &ClusterState) -> Option<FeedReport> {
        let report: FeedReport = serde_json::from_str(state.facts().get(Subject::FeedReport)?).ok()?;
        (report.request == self).then_some(report)
    }
}

/// Tells the origin the server that the feeds follow. A node that has just started also leaves the one before it.
pub(super) fn follow_server(origin: &Origin, state: &ClusterState) {
    if origin.followed_server().is_none() {
        origin.set_followed_server(state.facts().get(Subject::FormerServer).map(ServerId::from));
    }
    origin.set_followed_server(recorded_server(state));
}

pub fn recorded_server(state: &ClusterState) -> Option<ServerId> {
    state.facts().get(Subject::FollowedServer).map(ServerId::from)
}
