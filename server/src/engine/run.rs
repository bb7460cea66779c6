//! One run of a request on this node. A run that finds a loadable key missing changes nothing, and
//! is discarded.

use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::{Node, SLOT_COUNT, Topology};
use forebay_resp::Reply;
use forebay_store::{Access, Key, Keyspace};

use super::fill::{self, LoadResult};
use super::keys::Keys;
use super::route::{self, Route};
use super::{Engine, Loads, Request, SleepTime, Step, Wait, forward, hot};
use crate::client::session::ahead::Sent;
use crate::client::session::{EntryPort, Session};
use crate::client::tracking::{Burst, Tracks, Writing};
use crate::cluster::Member;
use crate::command::blocking::ticket_of;
use crate::command::call::{Call, Flow};
use crate::command::error::CommandError;
use crate::command::spec::{Flags, Load, Run};
use crate::command::table::Command;
use crate::database::groups;
use crate::hot::Found;
use crate::node::clock::Instant;
use crate::replication::Write;

impl Engine {
    /// Runs a request once. `clock` holds its start time, and afterwards its end time.
    #[inline]
    pub(super) fn run(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
        clock: &mut Instant,
    ) -> Step {
        let mark = reply.mark();
        let command = request.command;
        if !session.is_internal {
            session.client.last_command.store(command.id as u32, Relaxed);
        }
        let ran = match command.spec.run {
            Run::Keys(_) => self.run_on_keys(session, request, reply, load_results),
            Run::Node(handler) => match command.spec.everywhere.filter(|_| self.has_others(session, request)) {
                Some(merge) => return Step::Wait(Wait::Everywhere(merge)),
                None => match self.run_on_node(handler, session, request, reply) {
                    // The reply is written, and is sent after the pause.
                    Ok(Flow::Sleep(duration)) => {
                        return Step::Wait(Wait::Sleep(SleepTime { started: *clock, duration }));
                    }
                    flow => self.follow(flow, session, request, reply, load_results),
                },
            },
            Run::Subcommand => unreachable!("the table resolves a container to one of its subcommands"),
        };
        match ran {
            Ok(Step::Done) => {
                self.account(session, command, request.args, clock, false);
                Step::Done
            }
            Ok(Step::Close) => {
                self.account(session, command, request.args, clock, false);
                Step::Close
            }
            Ok(discarded) => {
                reply.rewind(mark);
                discarded
            }
            Err(error) => {
                reply.rewind(mark);
                match command.is_internal() {
                    // Do not count the error here. The client's node counts it for the client's
                    // command.
                    true => reply.error(error.line()),
                    false => self.answer_error(&error, reply),
                }
                self.account(session, command, request.args, clock, true);
                Step::Done
            }
        }
    }

    /// Takes the step that the handler of a command without keys has asked for.
    fn follow(
        &self,
        flow: Result<Flow, CommandError>,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        let step = flow.and_then(|flow| match flow {
            Flow::Continue | Flow::Sleep(_) => Ok(Step::Done),
            Flow::Close => Ok(Step::Close),
            Flow::Replicas(goal) => Ok(Step::Wait(Wait::Replicas(goal))),
            Flow::Sync(limit) => Ok(Step::Wait(Wait::Sync(limit))),
            Flow::TrackingReady => Ok(Step::Wait(Wait::TrackingReady)),
            Flow::Transaction => self.exec_here(session, request.topology, reply, load_results),
            Flow::Element => Ok(Step::Wait(Wait::Element)),
            Flow::Unsettled => Ok(Step::Wait(Wait::Unsettled { epoch: request.topology.epoch() + 1 })),
        });
        if !matches!(step, Ok(Step::Wait(_))) && !session.is_queueing && !request.command.keeps_caching {
            session.end_caching();
        }
        step
    }

    /// True if a command about all keys, such as DBSIZE, must also run on other nodes. At the
    /// cluster port, it does so only at the replica of a node with all slots. Clients that read
    /// from replicas expect the master's keys there.
    fn has_others(&self, session: &Session, request: &Request<'_>) -> bool {
        match session.entry_port {
            EntryPort::Open => !request.topology.is_alone(),
            EntryPort::Direct => {
                request.topology.is_together()
                    && request.command.spec.flags.contains(Flags::READONLY)
                    && (0..SLOT_COUNT).all(|slot| request.topology.holds_whole(slot))
            }
            EntryPort::Peer => false,
        }
    }

    pub(super) fn run_on_node(
        &self,
        handler: fn(&mut Call<'_>) -> Result<Flow, CommandError>,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
    ) -> Result<Flow, CommandError> {
        let now = session.now;
        let Request { command, args, .. } = *request;
        handler(&mut Call { command, args, keys: &[], session, reply, node: &self.node, now })
    }

    /// Runs a request under the locks of its keys, if this node serves them. If the result is not
    /// [`Step::Done`], the run is discarded, and has changed nothing.
    #[inline]
    pub(super) fn run_on_keys(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        // If the number of keys is invalid, the handler returns the error.
        let keys = request.keys.unwrap_or_default();
        let is_loadable = |key: &Key<'_>| self.node.is_in_group(key.bytes());
        let flags = request.command.spec.flags;
        let mut keyspace = match flags.contains(Flags::OTHER_KEYS) {
            false => self.lock(keys, session),
            true => self.node.store.lock_all(session.now),
        };
        let writes = flags.contains(Flags::WRITE);
        let is_owned_alone = keys.iter().all(|key| self.node.roles.is_owned_alone(key.slot()));
        if (!is_owned_alone
            || (writes && (self.node.writes_to_origin() || self.node.has_parts()))
            || self.node.has_current_reads())
            && let Some(step) = self.check_place(session, request, keys, &mut keyspace, reply)?
        {
            return Ok(step);
        }
        if flags.contains(Flags::OTHER_KEYS) && !self.owns_other_keys(request.topology) {
            // All slots are about to have the same owner.
            return Ok(Step::Wait(Wait::Unsettled { epoch: request.topology.epoch() + 1 }));
        }
        let used_once = match load_results {
            [] => None,
            load_results => Some(self.use_once(&mut keyspace, request, keys, load_results)),
        };
        if self.must_load_first(session, request) {
            keyspace.load_first(&is_loadable);
        }
        let mut missing = None;
        let result = self.run_locked(session, request, keys, (&mut keyspace, &mut missing), reply);
        if writes && keyspace.has_changed() && self.node.waiting.is_any() {
            self.node.waiting.changed(&mut keyspace, keys);
        }
        let waiting = match result {
            Err(CommandError::NoElement) if missing.is_none() => {
                ticket_of(request.args).map(|(ticket, sources)| self.node.waiting.enter(ticket, &keys[..sources]))
            }
            _ => None,
        };
        let refresh = keyspace.refresh_due();
        if session.tracks.is_some() && missing.is_none() {
            self.remember(session, request.command, keys);
        }
        // After `remember`: the removal counts as a change, so a client that has just read the
        // value is sent an invalidation.
        if let Some(used_once) = used_once {
            used_once.remove(&mut keyspace);
        }
        if let Some(member) = self.node.member() {
            record(member, session, request, keys, &mut keyspace);
            let is_final = missing.is_none() && load_results.is_empty() && result.is_ok();
            hot::after_run(&self.node, member, session, request, &mut keyspace, is_final.then_some(&*reply));
        }
        let mut garbage = std::mem::take(keyspace.garbage());
        drop(keyspace);
        if garbage.is_heavy() {
            self.node.reclaimer.take_over(&mut garbage);
        }
        if refresh {
            self.flights.refresh(keys, session.now);
        }
        if let Some(waiting) = waiting {
            return Ok(Step::Wait(Wait::Attempt(Box::new(waiting))));
        }
        match missing {
            Some(missing) => {
                let flights = self.flights.join(&missing, load_results, session.now)?;
                Ok(Step::Wait(Wait::Loads(Loads { flights })))
            }
            None => result.map(|()| Step::Done),
        }
    }

    /// True if a command may use keys that it does not declare. Call it while all slots are locked.
    /// With the placement `spread`, the command itself refuses to use such keys.
    #[cold]
    fn owns_other_keys(&self, topology: &Topology) -> bool {
        !topology.is_together() || (0..SLOT_COUNT).all(|slot| self.node.roles.get(slot).serves())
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
            groups::look_through_keys(&self.node, keyspace, keys, writes);
        }
        if self.node.has_current_reads() && self.must_await_commits(session, request, keys) {
            return Ok(Some(Step::Wait(Wait::Commits)));
        }
        if writes && self.node.has_parts() && !request.command.spec.flags.contains(Flags::CACHE_ONLY) {
            crate::database::freshness::parts::enter_written(&self.node, keys);
        }
        if writes && self.node.writes_to_origin() {
            let wait = self.wait_for_origin(session, request, keys)?;
            return Ok(wait.map(Step::Wait));
        }
        Ok(None)
    }

    /// True if the command builds on the current value of its key, which must be loaded if the
    /// store lacks it.
    #[inline]
    fn must_load_first(&self, session: &Session, request: &Request<'_>) -> bool {
        let Request { command, args, .. } = *request;
        matches!(command.spec.load, Load::Before | Load::BeforeWhen(_)) && self.loads(session, command, args)
    }

    /// Runs the command's handler. Sets `missing` to the keys that must be loaded first, if there
    /// are any. Then the run has changed nothing, and its result does not count.
    #[inline]
    fn run_locked<'k>(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'k>],
        (keyspace, missing): (&mut Keyspace<'_>, &mut Option<Keys<'k>>),
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let Request { command, args, .. } = *request;
        if matches!(command.spec.load, Load::AllBefore) {
            *missing = self.missing(keyspace, session, request, keys);
            if missing.is_some() {
                return Ok(());
            }
        }
        let _writing = session.tracks.as_deref().and_then(Tracks::writer).map(Writing::by);
        let _burst = (keys.len() > 1 && self.node.store.is_watched()).then(Burst::begin);
        let now = session.now;
        let result = Call { command, args, keys, session, reply, node: &self.node, now }.run(keyspace);
        // With `AllBefore`, all keys were loaded above. The command itself may have removed one
        // since.
        if keyspace.missed() && !matches!(command.spec.load, Load::AllBefore) {
            *missing = self.missing(keyspace, session, request, keys);
            debug_assert!(
                missing.is_none() || keyspace.changes() == 0,
                "{} has changed something in a run that is discarded",
                command.full_name
            );
        }
        result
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
            && !groups::may_be_former(&self.node, keyspace, keys);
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
        let lacks = |member: &Member| keys.iter().any(|key| member.replication.lacks_replicas(key.slot()));
        must_be_replicated && self.node.member().is_some_and(lacks)
    }

    /// Forwards a request to the owner of its keys, or answers it from a cached reply.
    fn forward(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        owner: &Node,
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

    /// Puts the loaded values into the store for this run only, if the store lacks them. The reads
    /// are not counted again, because the first run has counted them.
    #[cold]
    pub(super) fn use_once<'k>(
        &self,
        keyspace: &mut Keyspace<'_>,
        request: &Request<'_>,
        keys: &[Key<'k>],
        load_results: &[LoadResult],
    ) -> fill::UsedOnce<'k> {
        keyspace.set_access(Access { count: false, ..keyspace.access() });
        // If a key has a pending write-behind entry, the loaded values may be older than that
        // entry.
        let is_old = keys.iter().any(|key| self.node.writes.behind.is_pending(keyspace, key));
        let load_results = if is_old { &[] } else { load_results };
        let is_served = |key: &Key<'_>, group| {
            self.node.origin.as_ref().is_some_and(|origin| origin.group_of(key.bytes()) == Some(group))
        };
        let is_latest = |key: &Key<'_>, loaded: &forebay_origin::Loaded| {
            let snapshot = loaded.snapshot.as_deref();
            snapshot.is_none_or(|snapshot| self.node.freshness.memory.sees_changes(key.slot(), key.bytes(), snapshot))
        };
        let reads = request.command.spec.flags.contains(Flags::READONLY);
        fill::use_once(keyspace, keys, load_results, reads, is_served, is_latest)
    }
}

/// Sends the changes of a run to the replicas, while its keys are still locked, and notes which
/// acknowledgements the reply has to wait for.
pub(super) fn record(
    member: &Member,
    session: &mut Session,
    request: &Request<'_>,
    keys: &[Key<'_>],
    keyspace: &mut Keyspace<'_>,
) {
    let by_all = request.command.spec.flags.contains(Flags::ON_ALL_REPLICAS);
    if by_all {
        session.replicated.get_or_insert_default().unacknowledged.by_all = true;
    }
    if keyspace.has_changed() {
        let replayed = session.replicated.as_mut().map(|work| std::mem::take(&mut work.replayed)).unwrap_or_default();
        let write = Write { spec: request.command.spec, args: request.args, keys, replayed: &replayed };
        let recorded = member.replication.record(keyspace, &write);
        if recorded.is_empty() {
            return;
        }
        session.wrote_here(member, &recorded, by_all);
    } else if member.min_acks > 1 || by_all {
        // Reads wait, too. If too few replicas held the value, it could be lost with its owner
        // after a client has read it. But a slot that lacks replicas accepts no writes, so reads
        // need not wait until a new replica is filled.
        let replicated = session.replicated.get_or_insert_default();
        for key in keys.iter().filter(|key| by_all || !member.replication.lacks_replicas(key.slot())) {
            member.replication.seen(key.slot(), &mut replicated.unacknowledged.recorded);
        }
    }
}
