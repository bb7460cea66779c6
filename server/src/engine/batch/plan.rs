//! Sends the rest of a batch to other nodes, when its first request must go there. So the whole
//! pipeline is under way at once, in one bundle for each node ([`crate::engine::remote::forward`]).
//!
//! **Invariant.** *A client's requests for one slot take effect in their order. With the placement
//! `together`, all of its requests do.*
//!
//! 1. A node runs a bundle in order, and no bundle is sent while an earlier one is under way.
//! 2. The requests that must stay in order share a *lane*. If one of a lane's requests needs the
//!    owner, all of them go there.
//! 3. Otherwise a replica of this node answers the lane's reads at once, until it cannot answer
//!    one. That read and the later ones leave the node.
//! 4. The reads of a slot that leave all go to the same node, because the routes are read once.
//! 5. Requests for this node's own keys wait for their turn.
//! 6. A transaction is sent only if no read has left for a replica. Later reads go to the owners.
//! 7. With `together`, slots have several owners during a move or after a failover. A request for a
//!    second owner waits for its turn, and for the suspensions of the client's writes here.
//! 8. A request without keys, such as DBSIZE, is sent only if all requests under way are in one
//!    bundle, for the owner of all slots. Later reads go there, too.

mod transactions;

use std::cell::OnceCell;
use std::sync::Arc;

use arc_swap::Guard;
use forebay_cluster::{NodeNumber, TopologyNode};
use forebay_resp::{Protocol, Reply};
use forebay_store::Key;
use smallvec::SmallVec;

use super::{Batch, Prepared};
use crate::base::clock::Instant;
use crate::command::acl::screen;
use crate::command::call::AsyncAction;
use crate::command::call::command::Command;
use crate::command::call::spec::Merge;
use crate::command::session::Session;
use crate::command::session::ahead::{Ahead, RequestState};
use crate::core::member::reads::{ReadRoutes, RemoteReads};
use crate::engine::local::gates;
use crate::engine::remote::forward::{PackedRequests, Target};
use crate::engine::remote::{everywhere, forward};
use crate::engine::{FirstRun, Request, Step, Wait};

/// Slots share this many lanes. A read that shares the lane of an unrelated write is only forwarded
/// without need.
const LANES: u16 = 2048;

/// When the replies of this node's replicas take more bytes, further reads go to the owners, which
/// limit their answers themselves.
const MOST_READ_BYTES: usize = 256 * 1024;

/// The decisions about a batch's requests so far.
struct Plan<'p, 's, 'b> {
    batch: &'p Batch<'s, 'b>,
    protocol: Protocol,
    ahead: Box<Ahead>,
    bundles: SmallVec<(Target<'p>, PackedRequests), 4>,
    /// `None` if no replica answers the session's reads.
    lanes: Option<Lanes<'p>>,
    /// With the placement `together`: the owner of the requests so far.
    owner: Option<NodeNumber>,
    /// The result of [`Batch::sole_owner`], which visits all slots.
    sole_owner: OnceCell<Option<&'p TopologyNode>>,
}

struct Lanes<'p> {
    /// The lanes with a request that needs the owner.
    need_owner: LaneSet,
    /// The lanes of which a read was sent to another node.
    have_left: LaneSet,
    reads: &'p RemoteReads,
    routes: Guard<Arc<ReadRoutes>>,
    /// With the placement `together`: the slot that stands for all others.
    only_slot: Option<u16>,
}

#[derive(Default)]
struct LaneSet([u64; LANES as usize / 64]);

impl<'b> Batch<'_, 'b> {
    /// Sends the later requests ahead, if request `at` must be forwarded or waits for loads.
    #[inline(never)]
    pub(super) fn wait_in_pipeline(
        &self,
        at: usize,
        mut request: Request<'_>,
        wait: Wait,
        session: &mut Session,
        reply: &mut Reply,
        clock: &mut Instant,
    ) -> Step {
        let is_here = |key: &Key<'_>| self.topology.is_here(key.slot());
        let is_spread = !self.topology.is_alone() && !self.topology.is_together();
        let is_for_sole_owner = matches!(wait, Wait::AsyncAction(AsyncAction::Everywhere(_)))
            && self.is_about_any_key(at)
            && self.sole_owner().is_some()
            && !session.could_overtake(&self.topology);
        let wait = if is_for_sole_owner { Wait::Ahead } else { wait };
        match wait {
            Wait::Ahead => {
                self.send_ahead(at, session, reply.protocol());
                request.turn.is_in_pipeline = false;
                let taken = self.engine.take_ahead(session, request.command, request.args, reply, clock);
                taken.unwrap_or_else(|| self.engine.admit(session, &request, reply, clock))
            }
            Wait::Loads(_) if request.keys.unwrap_or_default().iter().all(is_here) && is_spread => {
                self.send_ahead(at + 1, session, reply.protocol());
                Step::Wait(wait)
            }
            wait => Step::Wait(wait),
        }
    }

    /// Stops at the first request that must wait for its turn, because later requests might
    /// overtake it. A request must wait if it runs on this node without keys, if a check such as
    /// that for `CLIENT PAUSE` stops it ([`gates`]), or if no single node owns its keys.
    fn send_ahead(&self, first: usize, session: &mut Session, protocol: Protocol) {
        let lanes = Lanes::new(self, first, session);
        let (ahead, bundles, sole_owner) = (Box::default(), SmallVec::new(), OnceCell::new());
        let mut plan = Plan { batch: self, protocol, ahead, bundles, owner: None, sole_owner, lanes };
        plan.ahead.order.reserve(self.requests.len() - first);
        plan.ahead.read.set_protocol(protocol);
        while let Some(at) = Some(first + plan.ahead.order.len()).filter(|at| *at < self.requests.len()) {
            let state = plan.place(at, session).or_else(|| plan.place_transaction(at, session));
            let Some(state) = state.or_else(|| plan.place_without_keys(at, session)) else { break };
            plan.ahead.order.push_back(state);
        }
        let Plan { mut ahead, bundles, .. } = plan;
        for (Target { node, .. }, requests) in bundles {
            ahead.add_bundle(requests.send(&self.engine.node, &self.topology, &node.peer_address), node.incarnation);
        }
        session.ahead = (!ahead.is_empty()).then_some(ahead);
    }

    /// True if request `at` may use any key and names none, so that the owner of all slots can run
    /// it alone. A scan is left out, because its cursor has another form in a cluster.
    fn is_about_any_key(&self, at: usize) -> bool {
        let Prepared { command: Some(command), keys, .. } = self.requests[at] else { return false };
        if command.spec.code.is_none() {
            return command.is_for_owners() && command.spec.everywhere != Some(Merge::Scan);
        }
        // With `spread`, a member runs such a script itself.
        (self.topology.is_together() || self.engine.node.is_frontend())
            && keys.is_ok_and(|keys| self.keys_at(keys).is_empty())
    }

    /// The other node that owns all slots.
    fn sole_owner(&self) -> Option<&TopologyNode> {
        let owner = self.topology.owner_of(0)?;
        // Until a restarted node has joined, the topology may name its former run as the owner.
        let is_other = owner.id != self.engine.node.identity.node_id && everywhere::may_own(owner);
        (is_other && self.topology.are_all_owners(|it| it.number == owner.number)).then_some(owner)
    }

    /// True if no rule or gate stops request `at`.
    #[inline]
    fn may_run(&self, at: usize, session: &Session) -> bool {
        let (node, Prepared { command, args, .. }) = (&self.engine.node, self.requests[at]);
        command.is_some_and(|command| {
            screen::would_pass(node, session, command, args) && gates::pass(node, session, command) == Ok(true)
        })
    }

    /// The command and keys of request `at`. `None` unless it can be sent ahead.
    #[inline]
    fn keyed(&self, at: usize) -> Option<(&'static Command, &[Key<'b>])> {
        self.requests[at].command.zip(self.keys_of(&self.requests[at]))
    }
}

impl<'p> Plan<'p, '_, '_> {
    /// Decides where request `at` runs. `None` if it must wait for its turn.
    #[inline]
    fn place(&mut self, at: usize, session: &mut Session) -> Option<RequestState> {
        let batch = self.batch;
        let ((command, keys), args) = (batch.keyed(at)?, batch.requests[at].args);
        if !batch.may_run(at, session) || session.caller.is_relayed && !command.reads_replicas {
            return None;
        }
        if keys.iter().all(|key| batch.topology.is_here(key.slot())) {
            return batch
                .topology
                .number_here()
                .is_none_or(|here| self.stays_in_order(here))
                .then_some(RequestState::Local);
        }
        let mut target =
            Target::owner(forward::owner(&batch.topology, keys).filter(|it| self.stays_in_order(it.number))?);
        if let Some(lanes) = self.lanes.as_ref().filter(|lanes| !lanes.need_owner.contains(lanes.of(&keys[0]))) {
            if !lanes.have_left.contains(lanes.of(&keys[0]))
                && let Some(length) = self.read_here(at, session)
            {
                return Some(RequestState::Read(length));
            }
            target = self.lanes.as_mut()?.leave(batch, &keys[0], session).unwrap_or(target);
        }
        let bundle = self.bundle_to(target, session);
        self.bundles[bundle].1.add_args(command, args);
        batch.engine.remember_elsewhere(session, command, keys, Some(&target.node.peer_address));
        Some(RequestState::Sent(bundle))
    }

    /// Adds request `at` to the bundle for the [owner of all slots](Batch::sole_owner), which saves
    /// its own round trip.
    fn place_without_keys(&mut self, at: usize, session: &Session) -> Option<RequestState> {
        let batch = self.batch;
        let command = batch.command(at).filter(|_| batch.is_about_any_key(at))?;
        let target = Target::owner((*self.sole_owner.get_or_init(|| batch.sole_owner()))?);
        let has_others = self.bundles.iter().any(|(known, _)| !known.is_same(&target));
        if has_others || session.caller.is_relayed || !batch.may_run(at, session) {
            return None;
        }
        self.lanes = None;
        let bundle = self.bundle_to(target, session);
        self.bundles[bundle].1.add_args(command, batch.requests[at].args);
        Some(RequestState::Sent(bundle))
    }

    /// False if the next request could overtake an earlier one at another owner.
    fn stays_in_order(&mut self, owner: NodeNumber) -> bool {
        !self.batch.topology.is_together() || *self.owner.get_or_insert(owner) == owner
    }

    /// Lets a replica of this node answer read `at`, and returns the length of the reply.
    fn read_here(&mut self, at: usize, session: &mut Session) -> Option<usize> {
        let Batch { engine, topology, began, .. } = self.batch;
        let ((command, keys), read) = (self.batch.keyed(at)?, &mut self.ahead.read);
        let (replication, slot, now) = (&engine.node.member()?.replication, keys[0].slot(), (*began)?);
        if !replication.readable.is_readable(slot, now) || read.len() > MOST_READ_BYTES {
            if topology.holds_whole(slot) {
                replication.readable.count_reads(slot, 1);
                replication.note_demand(slot, now);
            }
            return None;
        }
        let turn = FirstRun { began: *began, is_in_pipeline: true };
        let request = Request { command, args: self.batch.requests[at].args, keys: Ok(keys), topology, turn };
        let (mark, before) = (read.mark(), read.len());
        if matches!(engine.run_on_keys(session, &request, read, &[]), Ok(Step::Done)) {
            return Some(read.len() - before);
        }
        read.rewind(mark);
        None
    }

    fn bundle_to(&mut self, target: Target<'p>, session: &Session) -> usize {
        self.bundles.iter().position(|(known, _)| known.is_same(&target)).unwrap_or_else(|| {
            self.bundles.push((target, PackedRequests::of(session, self.protocol).to(target)));
            self.bundles.len() - 1
        })
    }
}

impl<'p> Lanes<'p> {
    /// Finds the lanes that have a write, or another request that needs the owner.
    fn new(batch: &'p Batch<'_, '_>, first: usize, session: &Session) -> Option<Lanes<'p>> {
        let cluster =
            batch.engine.node.cluster.as_ref().filter(|_| batch.began.is_some() && session.reads_replicas())?;
        let requests = || (first..batch.requests.len()).map_while(|at| batch.keyed(at));
        let is_read = |(command, keys): &(&Command, &[Key<'_>])| command.reads_replicas && keys.len() == 1;
        let (_, keys) = requests().find(is_read)?;
        let only_slot = batch.topology.is_together().then(|| keys[0].slot());
        let reads = &cluster.reads;
        let (need_owner, have_left) = Default::default();
        let mut lanes = Lanes { need_owner, have_left, reads, routes: reads.routes(), only_slot };
        for key in requests().filter(|request| !is_read(request)).flat_map(|(_, keys)| keys) {
            lanes.need_owner.insert(lanes.of(key));
        }
        Some(lanes)
    }

    /// Notes that a read leaves this node, and returns the replica that gets it, if any.
    fn leave(&mut self, batch: &'p Batch<'_, '_>, key: &Key<'_>, session: &Session) -> Option<Target<'p>> {
        self.have_left.insert(self.of(key));
        // A request is forwarded twice at most.
        if session.caller.is_relayed {
            return None;
        }
        self.reads.count(key.slot());
        Some(Target { node: self.routes.node_for(&batch.topology, [self.of(key)])?, has_replicas: true })
    }

    /// The slot that decides the key's lane.
    fn of(&self, key: &Key<'_>) -> u16 {
        self.only_slot.unwrap_or(key.slot())
    }
}

impl LaneSet {
    fn contains(&self, slot: u16) -> bool {
        self.0[usize::from(slot % LANES / 64)] & 1 << (slot % 64) != 0
    }

    fn insert(&mut self, slot: u16) {
        self.0[usize::from(slot % LANES / 64)] |= 1 << (slot % 64);
    }
}
