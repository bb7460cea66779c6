//! Finds out whether the cluster has removed this node. The leader refuses a removed node only with
//! a text, and Raft sends it no further state. So the node looks at the states of other members.

use std::time::Duration;

use futures_util::future::join_all;

use super::node::LocalNode;
use super::service::{self, Status};
use super::wire;
use crate::slots::NodeNumber;

/// How long each member may take to send its state.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

impl LocalNode {
    /// True if the state of a seed or of a known member shows the removal of `number`. Any member
    /// can prove it, because each applies only committed changes.
    pub(super) async fn is_removal_proven(&self, number: NodeNumber) -> bool {
        let addresses = self.seeds.addresses().await.into_iter().chain(self.other_members());
        let statuses = join_all(addresses.map(|address| self.status_at(address))).await;
        let is_of_own_cluster = |status: &Status| Some(status.state.cluster()) == self.cluster();
        statuses.into_iter().flatten().filter(is_of_own_cluster).any(|status| status.state.has_removed(number))
    }

    async fn status_at(&self, address: String) -> Option<Status> {
        let mut client = service::client(self.channels.to(&address).ok()?);
        let reply = tokio::time::timeout(STATUS_TIMEOUT, client.status(service::request(self.cluster(), &()))).await;
        wire::decode(&reply.ok()?.ok()?.into_inner().content).ok()
    }
}
