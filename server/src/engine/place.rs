//! Locks the keys of a request, and decides whether it runs on this node's entries now.

use forebay_cluster::{SLOT_COUNT, Topology, TopologyNode};
use forebay_resp::Reply;
use forebay_store::{Key, Keyspace};

use super::route::{self, Route};
use super::{Engine, Request, Step, Wait, forward};
use crate::call::command::Command;
use crate::call::spec::Flags;
use crate::client::session::Session;
use crate::client::session::ahead::Sent;
use crate::error::CommandError;
use crate::freshness::sweep;
use crate::hot::Found;
use crate::member::LocalMember;

impl Engine {
    /// Locks the keys of a request. A command that may use undeclared keys locks all slots, but only
    /// on the node that runs it.
    #[inline]
    pub(super) fn lock_for(&self, request: &Request<'_>, session: &Session) -> Keyspace<'_> {
        // If the number of keys is invalid, the handler returns the error.
        let keys = request.keys.unwrap_or_default();
        let is_served = |key: &Key<'_>| self.node.roles.get(key.slot()).serves();
        let needs_all = request.command.spec.flags.contains(Flags::OTHER_KEYS) && keys.iter().all(is_served);
        if needs_all { self.node.store.lock_all(session.now) } else { self.lock(keys, session) }
    }

    /// Returns `None` if the request may run here now. Call it under the locks of [`Self::lock_for`],
    /// because this node's role in a slot cannot change while the slot is locked.
    #[inline]
    pub(super) fn place(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<Option<Step>, CommandError> {
        let (keys, flags) = (request.keys.unwrap_or_default(), request.command.spec.flags);
        let is_plain = keys.iter().all(|key| self.node.roles.is_owned_alone(key.slot()))
            && !(flags.contains(Flags::WRITE) && (self.node.writes_to_origin() || self.node.has_parts()))
            && !self.node.has_current_reads();
        if !is_plain && let Some(step) = self.check_place(session, request, keys, keyspace, reply)? {
            return Ok(Some(step));
        }
        if flags.contains(Flags::OTHER_KEYS) && !self.holds_other_keys(request.topology, keyspace) {
            // All slots are about to have the same owner, or this node has just become the owner.
            return Ok(Some(Step::Wait(Wait::Unsettled { epoch: request.topology.epoch() + 1 })));
        }
        Ok(None)
    }

    /// True if a command may use keys that it does not declare. With the placement `spread`, the
    /// command itself refuses those of other nodes.
    #[cold]
    fn holds_other_keys(&self, topology: &Topology, keyspace: &Keyspace<'_>) -> bool {
        let serves_all = || (0..SLOT_COUNT).all(|slot| self.node.roles.get(slot).serves());
        keyspace.holds_all() && (!topology.is_together() || serves_all())
    }

    /// Decides whether a request may run on this node's entries now. Returns `None` if it may.
    /// Otherwise another node has to run it, or it has to wait for the origin first.
    fn check_place(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<Option<Step>, CommandError> {
        let writes = request.command.spec.flags.contains(Flags::WRITE);
        if !keys.iter().all(|key| self.node.roles.is_owned_alone(key.slot())) {
            if let Some(step) = self.route_request(session, request, keys, keyspace, reply)? {
                return Ok(Some(step));
            }
            sweep::look_through_keys(&self.node, keyspace, keys, writes);
        }
        if self.node.has_current_reads() && self.must_await_commits(session, request, keys) {
            return Ok(Some(Step::Wait(Wait::Commits)));
        }
        if writes && self.node.has_parts() && !request.command.spec.flags.contains(Flags::CACHE_ONLY) {
            crate::freshness::parts::enter_written(&self.node, keys);
        }
        if writes && self.node.writes_to_origin() {
            let wait = self.wait_for_origin(session, request, keys)?;
            return Ok(wait.map(Step::Wait));
        }
        Ok(None)
    }

    /// Decides where a request runs if another node may own its keys. If one other node owns them,
    /// forwards the request, or answers it from a cached reply. `None` if the request runs here.
    /// Call it while the keys are locked: then this node's role in their slots cannot change.
    #[inline(never)]
    pub(super) fn route_request(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<Option<Step>, CommandError> {
        let Request { command, topology, .. } = *request;
        // Only owners query the database. So a read is forwarded to the owner if this node's
        // replica lacks the key, or if a replaced group may have loaded the entry.
        let from_replicas = session.readonly
            && !command.spec.flags.contains(Flags::OTHER_KEYS)
            && self.missing(keyspace, session, request, keys).is_none()
            && !sweep::may_be_former(&self.node, keyspace, keys);
        match route::choose(&self.node, topology, session, command, keys, from_replicas)? {
            Route::Here if self.lacks_replicas(command, keys) => {
                Ok(Some(Step::Wait(Wait::NoReplicas { epoch: topology.epoch() + 1 })))
            }
            Route::Here => {
                session.by_lease = true;
                Ok(None)
            }
            Route::Nowhere(step) => Ok(Some(step)),
            Route::To(owner) => self.forward(session, request, keys, owner, reply).map(Some),
        }
    }

    /// True if the command writes, and fewer than `--min-acks` nodes would get the write.
    /// Invalidations run even so, because stale values must not stay.
    fn lacks_replicas(&self, command: &Command, keys: &[Key<'_>]) -> bool {
        let flags = command.spec.flags;
        let must_be_replicated =
            flags.contains(Flags::WRITE) && !flags.intersects(Flags::ON_ALL_REPLICAS | Flags::INVALIDATES);
        let lacks = |member: &LocalMember| keys.iter().any(|key| member.replication.lacks_replicas(key.slot()));
        must_be_replicated && self.node.member().is_some_and(lacks)
    }

    /// Forwards a request to the owner of its keys, or answers it from a cached reply.
    fn forward(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        owner: &TopologyNode,
        reply: &mut Reply,
    ) -> Result<Step, CommandError> {
        let Request { command, args, topology, .. } = *request;
        let mut requests = forward::PackedRequests::of(session, reply.protocol()).allowing_cache();
        requests.add_args(command, args);
        self.remember_elsewhere(session, command, keys, Some(&owner.peer_address));
        match self.find_cached_reply(session, command, args, reply.protocol()) {
            // A cached reply is used only if no other request of this client was sent ahead of its
            // turn.
            Found::Reply(copied) if session.ahead.is_none() => {
                forward::conclude(reply, copied);
                return Ok(Step::Done);
            }
            Found::Ended { served } => drop(requests.report_served(served)),
            Found::Reply(_) | Found::Nothing => {}
        }
        let sent = Sent::now_to(owner);
        let call = requests.send(&self.node, topology, &owner.peer_address).ok_or(CommandError::Down)?;
        Ok(Step::Wait(Wait::Forward { call, sent }))
    }
}
