//! Keeps this node apart from processes of releases before [`Release::OLDEST_PEER`], because it uses
//! formats that they cannot read.
//!
//! The cluster's state cannot tell whether such a process runs. After all nodes have restarted with
//! this release, it lists each member with its former version until that member has joined again.
//! So this node asks the members themselves.
//!
//! 1. As the leader, this node admits no such process.
//! 2. Before it serves, it greets each member that is listed with such a release. It exits if one
//!    answers with that release, and has then changed nothing that prevents a rollback.
//! 3. Then it raises the feature level, so that leaders of all releases refuse these processes.
//! 4. The level cannot rise while such a member is listed, even if it is down. Nodes of the upgrade
//!    sources then keep to that member's formats, and admit it again. So steps 1 and 2 then apply to
//!    all earlier releases.
//! 5. Such a member can still become the leader while the nodes restart, and admit itself. So this
//!    node goes on greeting those that are listed as running.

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
        let members = state.serving_before(release).filter(|_| state.outdated_member().is_some());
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

    /// Raises the level of an earlier format to that of the next upgrade source.
    ///
    /// # Errors
    /// When the cluster refuses the change for good.
    pub(super) async fn round_level_up(&self) -> Result<(), String> {
        let level = self.state().wanted_level();
        if level == level.rounded_up() {
            return Ok(());
        }
        let proposal = Proposal::new(StateChange::raise_level(level.rounded_up()));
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
    let outdated = state.outdated_member().filter(|_| release < Release::current())?;
    Some(format!(
        "versions {release} and {} cannot run together while node {} is a member with version {}\n  hint: upgrade this \
         member to version {release} first, or take it out with `forebay cluster remove {1}`",
        Release::current(),
        outdated.number,
        outdated.description.version
    ))
}

/// Says why this process cannot work with a member.
pub(super) fn too_old(member: &Description) -> String {
    let [earlier, later] = Release::UPGRADE_SOURCES;
    // Release 0.14 works with 0.4.1, but not with the releases before it.
    let is_before_0_4 = Release::of(&member.version) < Release::new(0, 4);
    let by_way_of = if is_before_0_4 { earlier.to_string() } else { format!("{earlier} or {later}") };
    format!(
        "the node at {} has version {}, and version {} works only with {earlier} or later\n  hint: upgrade all nodes to \
         version {by_way_of} first, or stop all of them before you upgrade, which loses their keys",
        member.peer_address(),
        member.version,
        Release::current()
    )
}
