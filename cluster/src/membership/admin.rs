//! A client of the membership service, for the command line. It works through any node of the
//! cluster.

use std::time::Duration;

use forebay_proto::membership::Reply;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt};
use serde::de::DeserializeOwned;
use tonic::transport::Channel;

use super::channels::dial;
use super::groups::{
    AppliedGroups, ApplyGroups, AuditedGroups, GroupsError, ListedGroups, ListedQuery, VerifyGroups, WarmGroup, Warming,
};
use super::proposing::{AttemptResult, Client, Proposal, ProposeError};
use super::service::{self, Status};
use super::wire;
use crate::release::Release;
use crate::state::{Applied, ClusterState, GroupsText, Member, MemberStatus, Placement, StateChange};
use crate::{Access, refusal};

/// How long a proposal is repeated while the cluster has no leader, or while it is unknown whether
/// the change was made. An election takes half a second.
const RETRY_FOR: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

type RpcResult = Result<tonic::Response<Reply>, tonic::Status>;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error(
        "{address}: {problem}\n  hint: --node must name the peer port of a running node; a node with --peer-port off cannot be asked"
    )]
    Unreachable { address: String, problem: String },
    #[error(transparent)]
    Proposal(#[from] ProposeError),
    #[error(transparent)]
    Groups(#[from] GroupsError),
    #[error("{0}")]
    Refused(String),
}

/// A connection to the peer port of a node.
pub struct Admin {
    address: String,
    has_tls: bool,
    channel: Channel,
}

impl Admin {
    /// A connection to the node at `address`, which is `host:port`. It is opened by the first call.
    ///
    /// # Errors
    /// When `address` or the certificates are invalid.
    pub fn new(address: &str, access: &Access) -> Result<Admin, AdminError> {
        let channel = dial(address, access).map_err(|status| AdminError::Unreachable {
            address: address.to_owned(),
            problem: status.message().to_owned(),
        })?;
        Ok(Admin { address: address.to_owned(), has_tls: access.tls.is_some(), channel })
    }

    /// The node's status, with its view of the cluster.
    ///
    /// # Errors
    /// When the node does not answer, or refuses the call.
    pub fn status(&self) -> BoxFuture<'_, Result<Status, AdminError>> {
        async move { self.decode(self.client().status(service::request(None, &())).await) }.boxed()
    }

    /// Proposes a change to the leader. The proposal is repeated while there is no leader or the
    /// leader does not answer. It is applied only once.
    ///
    /// # Errors
    /// When the change was not made, or its result is unknown.
    pub fn propose(&self, change: StateChange) -> BoxFuture<'_, Result<Applied, AdminError>> {
        async move {
            let proposal = Proposal::new(change);
            let deadline = tokio::time::Instant::now() + RETRY_FOR;
            let mut is_uncertain = false;
            loop {
                let outcome = self.attempt(&proposal).await?;
                is_uncertain |= matches!(outcome, AttemptResult::Unknown(_));
                match outcome {
                    AttemptResult::NotNow(_) | AttemptResult::Unknown(_) if tokio::time::Instant::now() < deadline => {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    // An earlier attempt may still be carried out.
                    AttemptResult::NotNow(why) if is_uncertain => return Err(ProposeError::Unknown(why).into()),
                    outcome => return applied(service::settled(outcome)?),
                }
            }
        }
        .boxed()
    }

    async fn attempt(&self, proposal: &Proposal) -> Result<AttemptResult, AdminError> {
        self.decode(self.client().propose(service::request(None, proposal)).await)
    }

    /// Finds the member that `name` stands for: its number, its id or the beginning of its id, or
    /// the `host:port` of its peer port. If several members have had the address, it stands for
    /// the one that runs.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when no member matches, or several do.
    pub async fn find(&self, name: &str) -> Result<Member, AdminError> {
        self.find_all(name).await?.pop().ok_or_else(|| no_node(name))
    }

    /// The members that `name` stands for, the running one last. They all have the same address.
    async fn find_all(&self, name: &str) -> Result<Vec<Member>, AdminError> {
        let state = self.status().await?.state;
        let mut found: Vec<_> = state.members().filter(|member| is_meant(member, name)).cloned().collect();
        if found.len() > 1 && found.iter().any(|member| member.description.peer_address() != name) {
            return Err(AdminError::Refused(format!("{name} matches several nodes")));
        }
        found.sort_by_key(|member| (member.may_store_slots(), member.status == MemberStatus::Drained));
        Ok(found)
    }

    /// Begins to move all data of a member to other nodes.
    ///
    /// # Errors
    /// As [`Admin::find`] and [`Admin::propose`].
    pub async fn drain(&self, name: &str) -> Result<Applied, AdminError> {
        let number = self.find(name).await?.number;
        self.propose(StateChange::Drain { number }).await
    }

    /// Removes a member, which must be drained, down or lost. If several members have had an
    /// address, it stands for one that does not run.
    ///
    /// # Errors
    /// As [`Admin::find`] and [`Admin::propose`].
    pub async fn remove(&self, name: &str) -> Result<Applied, AdminError> {
        let number = self.find_all(name).await?.first().ok_or_else(|| no_node(name))?.number;
        self.propose(StateChange::Remove { number }).await
    }

    /// Asks the node to give up its cluster, and to form a new one with its data.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when the node's cluster works.
    pub fn recover(&self) -> BoxFuture<'_, Result<(), AdminError>> {
        async move {
            let refusal: Option<String> = self.decode(self.client().recover(service::request(None, &())).await)?;
            refusal.map_or(Ok(()), |why| Err(AdminError::Refused(why)))
        }
        .boxed()
    }

    /// Begins to distribute the slots anew.
    ///
    /// # Errors
    /// As [`Admin::propose`].
    pub async fn rebalance(&self) -> Result<Applied, AdminError> {
        self.propose(StateChange::Rebalance).await
    }

    /// Changes how the slots are placed.
    ///
    /// # Errors
    /// As [`Admin::propose`].
    pub async fn place(&self, placement: Placement) -> Result<Applied, AdminError> {
        self.propose(StateChange::place(placement)).await
    }

    /// During an upgrade, the cluster keeps the old release's formats for messages and for data on
    /// disk. This function lets it use the new release's formats, and returns the new release.
    ///
    /// # Errors
    /// As [`Admin::propose`]. Also when a member is of an older release than another one.
    pub async fn finish_upgrade(&self) -> Result<Release, AdminError> {
        let state = self.status().await?.state;
        let newest = state.members().map(Member::release).max().unwrap_or(Release::OLDEST);
        if let Some(behind) = state.describe_members_before(newest) {
            return Err(AdminError::Refused(format!(
                "{behind}, and other nodes have version {newest}\n  hint: upgrade each older node first, or remove it"
            )));
        }
        if state.level() < newest {
            self.propose(StateChange::raise_level(newest)).await?;
        }
        Ok(newest)
    }

    /// Sends groups to the node. A group defines which keys are loaded from the database, and by
    /// which query. The node checks the groups, and proposes them to the cluster.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when the groups have a fault, or the cluster does not agree on
    /// them.
    pub fn apply_groups(&self, wanted: ApplyGroups) -> BoxFuture<'_, Result<AppliedGroups, AdminError>> {
        async move { self.decode_result(self.client().apply_groups(service::request(None, &wanted)).await) }.boxed()
    }

    /// Compares the cached rows of some slots with the database.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when the node has no such group, or an owner does not answer.
    pub fn verify_groups(&self, wanted: VerifyGroups) -> BoxFuture<'_, Result<AuditedGroups, AdminError>> {
        async move { self.decode_result(self.client().verify_groups(service::request(None, &wanted)).await) }.boxed()
    }

    /// Begins to load a group's keys in advance, or asks for the progress.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when the node has no such group.
    pub fn warm_group(&self, wanted: WarmGroup) -> BoxFuture<'_, Result<Warming, AdminError>> {
        async move { self.decode_result(self.client().warm_group(service::request(None, &wanted)).await) }.boxed()
    }

    /// The groups that the node uses.
    ///
    /// # Errors
    /// As [`Admin::status`].
    pub fn list_groups(&self) -> BoxFuture<'_, Result<ListedGroups, AdminError>> {
        async move {
            let reply = self.client().list_groups(service::request(None, &())).await;
            reply
                .and_then(|reply| wire::decode(&reply.into_inner().content))
                .map_err(|status| self.unreachable(&status))
        }
        .boxed()
    }

    /// The queries that clients have sent by `FOREBAY.QUERY`.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when the node runs without `--queries`.
    pub fn list_queries(&self) -> BoxFuture<'_, Result<Vec<ListedQuery>, AdminError>> {
        async move { self.decode_result(self.client().list_queries(service::request(None, &())).await) }.boxed()
    }

    /// The groups that were applied at run time.
    ///
    /// # Errors
    /// As [`Admin::status`].
    pub fn groups(&self) -> BoxFuture<'_, Result<Option<GroupsText>, AdminError>> {
        async move { Ok(self.status().await?.state.groups().cloned()) }.boxed()
    }

    /// The states of the cluster: the present one first, then newer ones. If states change fast,
    /// some are skipped. The stream ends when the node ends, or loses contact with the other nodes.
    ///
    /// # Errors
    /// As [`Admin::status`]. Also when the node has no contact with the other nodes.
    pub async fn watch(&self) -> Result<impl Stream<Item = Result<ClusterState, AdminError>> + use<>, AdminError> {
        let replies = self.client().watch(service::request(None, &())).await;
        let replies = replies.map_err(|status| self.unreachable(&status))?;
        let (address, has_tls) = (self.address.clone(), self.has_tls);
        Ok(replies.into_inner().map(move |reply| {
            let state = reply.and_then(|reply| wire::decode(&reply.content));
            state.map_err(|status| unreachable(&address, &status, has_tls))
        }))
    }

    fn client(&self) -> Client {
        service::client(self.channel.clone())
    }

    fn decode<T: DeserializeOwned>(&self, reply: RpcResult) -> Result<T, AdminError> {
        reply.and_then(|reply| wire::decode(&reply.into_inner().content)).map_err(|status| self.unreachable(&status))
    }

    /// Decodes the result of a method of the node's [`GroupsHandler`](super::groups::GroupsHandler).
    fn decode_result<T: DeserializeOwned>(&self, reply: RpcResult) -> Result<T, AdminError> {
        Ok(self.decode::<Result<T, GroupsError>>(reply)??)
    }

    fn unreachable(&self, status: &tonic::Status) -> AdminError {
        unreachable(&self.address, status, self.has_tls)
    }
}

fn applied(applied: Applied) -> Result<Applied, AdminError> {
    match applied {
        Applied::Refused(refusal) => Err(AdminError::Refused(refusal.to_string())),
        applied => Ok(applied),
    }
}

fn unreachable(address: &str, status: &tonic::Status, has_tls: bool) -> AdminError {
    let problem = refusal::of(status, has_tls);
    match refusal::of_trust(status) {
        Some(_) => AdminError::Refused(format!("{address}: {problem}")),
        None => AdminError::Unreachable { address: address.to_owned(), problem },
    }
}

fn no_node(name: &str) -> AdminError {
    AdminError::Refused(format!("there is no node {name}"))
}

fn is_meant(member: &Member, name: &str) -> bool {
    /// The fewest digits of an id that are accepted in place of the whole id.
    const ENOUGH: usize = 4;
    let description = &member.description;
    let has_id = name.len() >= ENOUGH && description.id.as_str().starts_with(name);
    has_id || member.number.0.to_string() == name || description.peer_address() == name
}
