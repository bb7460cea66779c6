//! The facts in the cluster's state that concern all feeds: their server, and an operator's pause.

use forebay_cluster::levels;
use forebay_cluster::state::{ClusterState, StateChange, Subject};
use forebay_origin::ServerId;
use serde::{Deserialize, Serialize};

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
    /// The objects that stay in the database during the pause.
    pub kept: Vec<String>,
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

/// The server that the feeds follow. A feed leader of an earlier release would not update it.
pub(super) fn agreed_server(state: &ClusterState) -> Option<ServerId> {
    let is_kept_up = state.oldest_member().is_some_and(|member| member.release() >= levels::FOLLOWED_SERVER);
    recorded_server(state).filter(|_| is_kept_up)
}

pub fn recorded_server(state: &ClusterState) -> Option<ServerId> {
    state.facts().get(Subject::FollowedServer).map(ServerId::from)
}
