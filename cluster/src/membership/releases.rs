//! Keeps this node apart from processes that use formats before [`Release::OLDEST_PEER`]. These are
//! the processes of earlier releases, and those of that release until its own upgrade is finished.
//!
//! The cluster's state cannot tell whether such a process runs. After all nodes have restarted with
//! this release, it lists each member with its former version until that member has joined again.
//! So this node asks the members themselves.
//!
//! 1. As the leader, this node admits no such process.
//! 2. Before it serves at an outdated level, it greets each member that is listed with an earlier
//!    release. It exits if one answers with such a release, and has then changed nothing that
//!    prevents a rollback.
//! 3. Then it raises the feature level, so that leaders of all releases refuse these processes.
//! 4. The level cannot rise while an outdated member is listed, even if it is down. Such a member
//!    can still become the leader while the nodes restart, and admit itself. So this node goes on
//!    greeting the members that are listed as running.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::node::LocalNode;
use super::proposing::{Proposal, ProposeError};
use crate::release::Release;
use crate::state::{ClusterId, ClusterState, Description, StateChange};

/// The pause between two greetings of a member that is listed with an outdated release.
const GREETING_INTERVAL: Duration = Duration::from_secs(1);

impl LocalNode {
    /// # Errors
    /// When a member of `cluster` answers at one of the addresses with a release that this node cannot
    /// work with.
    pub(super) async fn check_releases(&self, cluster: ClusterId, addresses: &[String]) -> Result<(), String> {
        let greetings = join_all(addresses.iter().map(|address| self.greet(address))).await;
        let mut members = greetings.into_iter().flatten().filter(|it| it.identity.is_some_and(|(of, _)| of == cluster));
        members.find_map(|member| obstacle(&self.state(), &member.description)).map_or(Ok(()), Err)
    }

    /// As [`Self::check_releases`], for the members that are listed with a release before `release`.
    pub(super) async fn check_members(&self, release: Release) -> Result<(), String> {
        let state = self.state();
        let members = state.serving_before(release).filter(|_| state.has_outdated_level());
        self.check_releases(state.cluster(), &Vec::from_iter(members.map(|it| it.description.peer_address()))).await
    }

    /// Ends this node as soon as a member runs an outdated release.
    pub(super) async fn watch_releases(self: Arc<LocalNode>) {
        let mut states = self.state.subscribe();
        while states.wait_for(|state| state.serving_before(Release::OLDEST_PEER).next().is_some()).await.is_ok() {
            if let Err(why) = self.check_members(Release::OLDEST_PEER).await {
                self.fail(why);
                return std::future::pending().await;
            }
            tokio::time::sleep(GREETING_INTERVAL).await;
        }
    }

    /// Raises the level of stored data to the oldest one whose formats this release uses.
    ///
    /// # Errors
    /// When the cluster refuses the change for good.
    pub(super) async fn raise_outdated_level(&self) -> Result<(), String> {
        if self.state().wanted_level() >= Release::OLDEST_PEER {
            return Ok(());
        }
        let proposal = Proposal::new(StateChange::raise_level(Release::OLDEST_PEER));
        loop {
            match self.propose(&proposal, &[], Instant::now() + self.timing.proposal).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::Refused(why)) => return Err(why),
                Err(error) => self.set_phase(format!("waiting to raise the feature level: {error}")),
            }
            tokio::time::sleep(self.timing.greeting).await;
        }
    }
}

/// The reason why this node cannot be in one cluster with a running process, if there is one.
pub(super) fn obstacle(state: &ClusterState, process: &Description) -> Option<String> {
    let release = Release::of(&process.version);
    if release < Release::OLDEST_PEER {
        return Some(too_old(process));
    }
    (release < Release::current() && state.has_outdated_level()).then(|| unfinished(state))
}

fn unfinished(state: &ClusterState) -> String {
    let (last, current) = (Release::OLDEST_PEER, Release::current());
    let outdated =
        state.describe_members_before(last).map(|members| format!("upgrade or remove each older member ({members}), "));
    format!(
        "the cluster has not finished its upgrade to version {last}, so version {current} cannot join it\n  hint: start this \
         node with version {last} again, {}and run `forebay cluster finish-upgrade`",
        outdated.unwrap_or_default()
    )
}

/// Says why this process cannot work with a member.
pub(super) fn too_old(member: &Description) -> String {
    let last = Release::OLDEST_PEER;
    format!(
        "the node at {} has version {}, and version {} works only with {last} or later\n  hint: upgrade all nodes to \
         version {last} first, or stop all of them before you upgrade, which keeps only the keys in their snapshots",
        member.peer_address(),
        member.version,
        Release::current()
    )
}
