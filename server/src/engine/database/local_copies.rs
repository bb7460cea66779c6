//! Serves the sidecars' local copies, and ends the outdated ones before a commit counts as visible.
//!
//! **Invariant.** *After [`Engine::revoke_local_copies`] has returned, no sidecar answers from a copy that
//! lacks a commit for which the caller has waited.*
//!
//! 1. Each member that is not down [revokes](holders::revoke) the copies of its own holders.
//! 2. If a member is silent, the caller outlasts all leases that were requested before its own wait began.
//!    A later lease has a barrier of its own, which covers these commits.

use std::time::Duration;

use forebay_origin::{GroupId, QueryDigest};
use forebay_resp::{Args, Reply};
use forebay_store::parse_integer;
use futures_util::future::{join, try_join_all};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::base::error::CommandError;
use crate::base::guards::Guard;
use crate::base::peer_topic::PeerTopic;
use crate::command::query::HolderRequest;
use crate::command::session::Session;
use crate::engine::Engine;
use crate::redis::tracking::holders::{self, HolderRenewal, LONGEST_LEASE, Revocation};
use crate::redis::tracking::{Mode, Tracks};

impl Engine {
    /// Call it after a wait for commits that has begun at `began`.
    pub(in crate::engine) async fn revoke_local_copies(&self, began: Instant, revocation: Revocation) {
        let has_queries = self.node.cache.learns_queries() || self.node.cache.queries.are_lacking();
        if !has_queries || !self.node.guards.has(Guard::LocalCopies) {
            return;
        }
        let (topology, request) = (self.node.topology.load_full(), request_for(revocation));
        let others = topology.nodes().iter().filter(|it| Some(it.number) != topology.number_here());
        let others = others.filter(|it| self.node.tracking.holders.may_be_at(it.number, it.status));
        let calls = others.filter_map(|other| {
            Some(self.node.cluster.as_ref()?.peers.call(&other.peer_address, topology.epoch(), &request, true))
        });
        let revoking = join(try_join_all(Vec::from_iter(calls)), self.revoke_own_copies(revocation, 0));
        if !matches!(timeout_at(began + LONGEST_LEASE, revoking).await, Ok((Ok(_), ()))) {
            sleep_until(began + LONGEST_LEASE).await;
        }
    }

    /// This node's part, for a caller with the topology of `epoch`.
    pub(in crate::engine) async fn revoke_own_copies(&self, revocation: Revocation, epoch: u64) {
        if self.node.cache.opens_queries() {
            let _never_closed = self.node.changes.subscribe().wait_for(|own| *own >= epoch).await.is_ok();
            holders::revoke(&self.node.tracking, revocation, &|key| self.answering_group(key)).await;
        }
    }

    /// Lets the session's next read of `key` count for the holder of this name, or for none.
    #[inline]
    pub(super) fn read_for_holder(
        &self,
        session: &mut Session,
        key: &[u8],
        name: Option<&[u8]>,
    ) -> Result<(), CommandError> {
        session.tracks.take_if(|tracks| tracks.reader.is_holder());
        if let Some(name) = name {
            let reader = holders::find(&self.node.tracking, name)?.reader;
            self.node.tracking.holders.note_read(key);
            session.tracks = Some(Box::new(Tracks { reader, mode: Mode::All, caching: false, quiet: 0 }));
        }
        Ok(())
    }

    /// Call it after the renewal's barrier.
    pub(super) async fn grant_lease(
        &self,
        renewal: HolderRenewal,
        deadline: Instant,
    ) -> Result<Duration, CommandError> {
        let late = CommandError::text("TRYAGAIN the sidecar has not confirmed its invalidations");
        let group_of = |key: &[u8]| self.answering_group(key);
        Ok(timeout_at(deadline, renewal.grant(&self.node.tracking, &group_of)).await.or(Err(late))??)
    }

    pub(super) async fn serve_holder(
        &self,
        request: HolderRequest,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let (tracking, arg) = (&self.node.tracking, |at| args.get(at).unwrap_or_default());
        match request {
            HolderRequest::Hold => reply.bulk(holders::begin(tracking)?.as_bytes()),
            HolderRequest::Changes => {
                let holder = holders::find(tracking, arg(2))?;
                let confirmed =
                    parse_integer(arg(3)).and_then(|count| count.try_into().ok()).ok_or(CommandError::Syntax)?;
                self.count_local_hits(serde_json::from_slice(arg(4)).or(Err(CommandError::Syntax))?);
                reply.bulk_array(holder.fetch(confirmed).await?);
            }
            HolderRequest::Release => {
                holders::find(tracking, arg(2))?.release();
                reply.ok();
            }
        }
        Ok(())
    }

    /// Without these reads, a query would seem unused, or to have only misses.
    fn count_local_hits(&self, hits: Vec<(QueryDigest, u32)>) {
        for (digest, count) in hits {
            if let Some((origin, key)) = self.node.cache.origin.as_ref().zip(self.node.tracking.holders.key_of(digest))
            {
                origin.count_usage(&key, |usage| &usage.reads, count.into());
            }
        }
    }

    fn answering_group(&self, key: &[u8]) -> Option<GroupId> {
        self.node.cache.origin.as_ref()?.group_of(key).filter(|_| self.node.cache.answers_query(key))
    }
}

/// The revocation that another member asks for. Earlier releases answer such a request with nothing.
pub(in crate::engine) fn revocation_in(request: &[u8]) -> Option<Revocation> {
    [Revocation::Changed, Revocation::All].into_iter().find(|revocation| request_for(*revocation) == request)
}

fn request_for(revocation: Revocation) -> [u8; 3] {
    [PeerTopic::Sync as u8, u8::MAX - 3, revocation as u8]
}
