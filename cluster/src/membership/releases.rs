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
//! 4. The level cannot rise while such a member is down, and a leader of an earlier release admits it
//!    again. So this node goes on greeting the members of step 2.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::node::LocalNode;
use super::proposing::{Proposal, ProposeError};
use crate::release::Release;
use crate::state::{ClusterId, Description, StateChange};

/// The pause between two greetings of a member that is listed with an outdated release.
const GREETING_INTERVAL: Duration = Duration::from_secs(1);

impl LocalNode {
    /// # Errors
    /// When a member of `cluster` answers at one of the addresses with an outdated release.
    pub(super) async fn check_releases(&self, cluster: ClusterId, addresses: &[String]) -> Result<(), String> {
        let greetings = join_all(addresses.iter().map(|address| self.greet(address))).await;
        let members = greetings.into_iter().flatten().filter(|it| it.identity.is_some_and(|(of, _)| of == cluster));
        let outdated = members.map(|it| it.description).find(|it| Release::of(&it.version) < Release::OLDEST_PEER);
        outdated.map_or(Ok(()), |member| Err(too_old(&member)))
    }

    /// # Errors
    /// When a member runs an outdated release.
    pub(super) async fn check_members(&self) -> Result<(), String> {
        let state = self.state();
        let addresses = Vec::from_iter(state.outdated_members().map(|member| member.description.peer_address()));
        self.check_releases(state.cluster(), &addresses).await
    }

    /// Ends this node as soon as a member runs an outdated release.
    pub(super) async fn watch_releases(self: Arc<LocalNode>) {
        let mut states = self.state.subscribe();
        while states.wait_for(|state| state.outdated_members().next().is_some()).await.is_ok() {
            if let Err(why) = self.check_members().await {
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
        let level = self.state().level();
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

/// Says why this process cannot work with a member.
pub(super) fn too_old(member: &Description) -> String {
    let [earlier, later] = Release::UPGRADE_SOURCES;
    // Release 0.14 works with 0.4.1, but not with the releases before it.
    let is_before_0_4 = Release::of(&member.version) < Release::new(0, 4);
    let by_way_of = if is_before_0_4 { earlier.to_string() } else { format!("{earlier} or {later}") };
    format!(
        "the node at {} has version {}, and version {} works only with {earlier} or later\n  hint: upgrade all nodes to \
         version {by_way_of} first, or stop all of them before you upgrade",
        member.peer_address(),
        member.version,
        Release::current()
    )
}
