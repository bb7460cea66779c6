//! Locks the keys of a request, and decides whether it runs on this node's entries now.

use forebay_cluster::Topology;
use forebay_resp::Reply;
use forebay_store::{Key, Keyspace};

use crate::base::error::CommandError;
use crate::cache::freshness::sweep;
use crate::command::call::AsyncAction;
use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::session::Session;
use crate::core::member::LocalMember;
use crate::engine::remote::forward::Target;
use crate::engine::remote::route::Route;
use crate::engine::remote::{forward, route};
use crate::engine::{Engine, Request, Step, Wait};
use crate::node::Node;
use crate::replication::clocks;

impl Engine {
    /// Locks the keys of a request. A command that may use undeclared keys locks all slots, but
    /// only on a node that owns them all.
    #[inline]
    pub(super) fn lock_for(&self, request: &Request<'_>, session: &Session) -> Keyspace<'_> {
        if request.command.spec.flags.contains(Flags::OTHER_KEYS)
            && has_one_owner(request.topology)
            && self.node.roles.serves_all()
        {
            return self.lock_all(session);
        }
        // If the number of keys is invalid, the handler returns the error.
        self.lock(request.keys.unwrap_or_default(), session)
    }

    /// Returns `None` if the request may run here now. Call it under the locks of
    /// [`Self::lock_for`], because this node's role in a slot cannot change while the slot is
    /// locked.
    #[inline]
    pub(in crate::engine) fn place(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<Option<Step>, CommandError> {
        let (keys, flags) = (request.keys.unwrap_or_default(), request.command.spec.flags);
        let is_plain = keys.iter().all(|key| self.node.roles.is_owned_alone(key.slot()))
            && !(flags.contains(Flags::WRITE) && (self.node.cache.writes_to_origin() || self.node.cache.has_parts()))
            && !self.node.cache.has_current_reads();
        if !is_plain {
            if self.node.cache.groups.foreign.exist() && !flags.contains(Flags::CACHE_ONLY) {
                self.node.cache.refuse_foreign(keys.iter().filter(|key| self.node.roles.get(key.slot()).serves()))?;
            }
            if flags.contains(Flags::READONLY) && self.is_plain_read(session, request, keys, keyspace) {
                return Ok(None);
            }
            if let Some(step) = self.check_place(session, request, keys, keyspace, reply)? {
                return Ok(Some(step));
            }
        }
        if flags.contains(Flags::WRITE)
            && self.node.snapshots.may_delay_writes()
            && waits_for_save(&self.node, request, keyspace)
        {
            return Ok(Some(Step::Wait(Wait::SaveStep)));
        }
        if flags.contains(Flags::OTHER_KEYS)
            && let Some(step) = self.place_other_keys(session, request, keyspace, reply)?
        {
            return Ok(Some(step));
        }
        if flags.contains(Flags::WRITE) && self.node.snapshots.may_hold_writes() {
            return self.check_disk(request);
        }
        Ok(None)
    }

    /// True if a read in a cluster needs no further check: a replica here may answer it, or this
    /// node owns its key, and has checked its lease for an earlier request.
    #[inline(never)]
    fn is_plain_read(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        keyspace: &mut Keyspace<'_>,
    ) -> bool {
        match keys {
            [key] if self.node.roles.is_shared(key.slot()) => {
                session.by_lease
                    && !self.node.cache.has_current_reads()
                    && !request.command.spec.flags.contains(Flags::OTHER_KEYS)
            }
            keys => self.reads_own_replicas(session, request, keys, keyspace),
        }
    }

    /// As [`Self::place`], for the keys that a command does not declare. With the placement
    /// `spread`, the command itself refuses those of other slots.
    #[inline(never)]
    fn place_other_keys(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<Option<Step>, CommandError> {
        let needs_all = has_one_owner(request.topology);
        if request.keys.unwrap_or_default().is_empty() && (needs_all || self.node.is_frontend()) {
            // Any slot leads to the owner of all slots.
            if let Some(step) = self.route_request(session, request, &[self.key(session.db, b"")], keyspace, reply)? {
                return Ok(Some(step));
            }
        }
        // Otherwise all slots are about to have the same owner, or this node has just become the
        // owner.
        let may_run = !needs_all || keyspace.holds_all() && self.node.roles.serves_all();
        Ok((!may_run).then(|| Step::Wait(Wait::Unsettled { epoch: request.topology.epoch() + 1 })))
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
            sweep::look_through_keys(&self.node.cache, keyspace, keys, writes);
        }
        if self.node.cache.has_current_reads() && self.must_await_commits(session, request, keys) {
            return Ok(Some(Step::Wait(Wait::Commits)));
        }
        if writes && self.node.cache.has_parts() && !request.command.spec.flags.contains(Flags::CACHE_ONLY) {
            crate::cache::freshness::parts::enter_written(&self.node.cache, keys);
        }
        if writes && self.node.cache.writes_to_origin() {
            let wait = self.wait_for_origin(session, request, keys)?;
            return Ok(wait.map(Step::Wait));
        }
        Ok(None)
    }

    /// Decides where a request runs if another node may own its keys. If one other node owns them,
    /// forwards the request. `None` if the request runs here.
    /// Call it while the keys are locked: then this node's role in their slots cannot change.
    #[inline(never)]
    pub(in crate::engine) fn route_request(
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
            && !self.node.cache.groups.foreign.exist()
            // A read frees the entries that have expired by this node's clock.
            && self.node.time_of_replicas(session.now) + clocks::TOLERATED >= session.now
            && !command.spec.flags.contains(Flags::OTHER_KEYS)
            && self.missing(keyspace, session, request, keys).is_none()
            && !self.may_have_evicted(keyspace, keys)
            && !sweep::may_be_former(&self.node.cache, keyspace, keys);
        match route::choose(&self.node, topology, session, command, keys, from_replicas)? {
            Route::Here if self.lacks_replicas(command, keys) => {
                Ok(Some(Step::Wait(Wait::NoReplicas { epoch: topology.epoch() + 1 })))
            }
            Route::Here => {
                session.by_lease = true;
                Ok(None)
            }
            Route::To(_) if session.could_overtake(topology) => Ok(Some(Step::Wait(Wait::PendingRevocations))),
            Route::To(_) if request.turn.is_in_pipeline => Ok(Some(Step::Wait(Wait::Ahead))),
            Route::To(owner) => {
                let target = self.replica_for(session, request, keys).unwrap_or(Target::owner(owner));
                self.forward(session, request, keys, target, reply).map(Some)
            }
            Route::Nowhere(step @ Step::Wait(Wait::AsyncAction(AsyncAction::Split(_)))) => {
                match self.replica_for(session, request, keys) {
                    Some(target) => self.forward(session, request, keys, target, reply).map(Some),
                    None => Ok(Some(step)),
                }
            }
            Route::Nowhere(step) => Ok(Some(step)),
        }
    }

    /// True if a key is missing from a replica here that has lost entries which its owner keeps.
    fn may_have_evicted(&self, keyspace: &mut Keyspace<'_>, keys: &[Key<'_>]) -> bool {
        let Some(member) = self.node.member() else { return false };
        keys.iter().any(|key| keyspace.peek(key).is_none() && member.replication.lacks_entries(key.slot()))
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

    fn forward(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        target: Target<'_>,
        reply: &mut Reply,
    ) -> Result<Step, CommandError> {
        let Request { command, args, topology, .. } = *request;
        let mut requests = forward::PackedRequests::of(session, reply.protocol()).to(target);
        requests.add_args(command, args);
        self.remember_elsewhere(session, command, keys, Some(&target.node.peer_address));
        let call = requests.send(&self.node, topology, &target.node.peer_address).ok_or(CommandError::Down)?;
        Ok(Step::Wait(Wait::Forward { call, to: target.node.incarnation }))
    }
}

/// True if a write should let a save or a transfer read its keys first.
#[cold]
fn waits_for_save(node: &Node, request: &Request<'_>, keyspace: &mut Keyspace<'_>) -> bool {
    // No key is skipped, so that the save reads all of them in its next round.
    let keys = request.keys.unwrap_or_default().iter();
    let sending = node.member().filter(|_| node.store.has_lent());
    let is_pressed = |slot| sending.is_some_and(|member| member.replication.is_pressed(slot));
    keys.filter(|key| node.delays_write(keyspace, key) || is_pressed(key.slot())).count() > 0
}

fn has_one_owner(topology: &Topology) -> bool {
    topology.is_alone() || topology.is_together()
}
