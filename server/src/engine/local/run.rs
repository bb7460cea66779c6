//! One run of a request on this node. A run that finds a loadable key missing changes nothing, and
//! is discarded.

use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::SLOT_COUNT;
use forebay_cluster::peer::inline;
use forebay_resp::Reply;
use forebay_store::{Key, Keyspace, ReadOptions};

use super::keys::Keys;
use crate::base::clock::Instant;
use crate::base::error::CommandError;
use crate::cache::freshness::fill;
use crate::cache::freshness::fill::LoadResult;
use crate::command::blocking::ticket_of;
use crate::command::call::spec::{Flags, Load, Run};
use crate::command::call::{AsyncAction, Call, Flow, KeyedRequest};
use crate::command::session::{EntryPort, Session};
use crate::engine::{Engine, Loads, Request, SleepTime, Step, Wait};
use crate::redis::pubsub::channels::Reach;
use crate::redis::tracking::notify::Burst;
use crate::redis::tracking::{Tracks, Writing};
use crate::redis::waiting::WaitingRequest;

/// The end of a run on keys. Only `Answered` and `Failed` can follow a change.
enum Ran<'r> {
    /// The reply is written.
    Answered,
    Failed(CommandError),
    /// These keys must be loaded first.
    Missed(Box<Keys<'r>>),
    /// The request waits for an element.
    Waits(Box<WaitingRequest>),
    /// A script needs its source or a further key.
    Restarts,
}

impl Engine {
    /// Runs a request once. `clock` holds its start time, and afterwards its end time.
    #[inline(always)]
    pub(in crate::engine) fn run(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
        clock: &mut Instant,
    ) -> Step {
        let mark = reply.mark();
        let command = request.command;
        if !session.caller.is_internal {
            session.client.last_command.store(command.id as u32, Relaxed);
        }
        let ran = match command.spec.run {
            Run::Keys(_) if command.spec.is_waiting(request.args) => {
                return Step::Wait(Wait::AsyncAction(AsyncAction::Element));
            }
            Run::Keys(_) => self.run_on_keys(session, request, reply, load_results),
            Run::Node(handler) => match command.spec.everywhere.filter(|_| self.has_others(session, request)) {
                Some(merge) => return Step::Wait(Wait::AsyncAction(AsyncAction::Everywhere(merge))),
                None if command.spec.flags.contains(Flags::ALL_PROCESSES)
                    && session.reach(&self.node) == Reach::Cluster =>
                {
                    return Step::Wait(Wait::AsyncAction(AsyncAction::Processes));
                }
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
            Err(CommandError::NoRoom(bytes)) => {
                reply.rewind(mark);
                Step::Wait(Wait::Room(bytes))
            }
            Err(error) => {
                reply.rewind(mark);
                if command.is_internal() {
                    // The client's node counts the error, for the client's command.
                    reply.error(error.line());
                } else {
                    self.answer_error(session, &error, reply);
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
            Flow::Continue | Flow::Sleep(_) | Flow::Transcripts => Ok(Step::Done),
            Flow::Close => Ok(Step::Close),
            Flow::Transaction => self.exec_here(session, request.topology, reply, load_results),
            Flow::PortRead => self.run_port_read(session, request, reply, load_results),
            Flow::Query => self.run_query(session, request, reply, load_results),
            Flow::AsyncAction(action) => Ok(Step::Wait(Wait::AsyncAction(action))),
            Flow::Scripts => Ok(Step::Wait(Wait::Scripts)),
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
        if self.node.snapshots.may_hold_writes() && command.spec.replaces_databases() && !self.node.roles.serves_none()
        {
            self.node.snapshots.check_log(&[])?;
        }
        if session.entry_port == EntryPort::Peer && command.is_for_owners() {
            // Without a lease, other nodes may own the slots of this part by now.
            if !self.node.has_lease() {
                return Ok(Flow::Unsettled);
            }
            session.by_lease = true;
        }
        if command.spec.everywhere.is_some() {
            // A command about all keys can take seconds. The round's changes so far must not wait.
            inline::flush();
        }
        let flow = handler(&mut Call { command, args, keys: &[], session, reply, node: &self.node, now });
        // A read without keys, such as SCAN, may show the change of any key.
        if let Some(member) = self.node.member().filter(|_| command.spec.flags.contains(Flags::READONLY)) {
            session.await_all_older_copies(member);
        }
        flow
    }

    /// Runs a request under the locks of its keys, if this node serves them. If the result is not
    /// [`Step::Done`], the run is discarded, and has changed nothing.
    #[inline]
    pub(in crate::engine) fn run_on_keys(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        let is_loadable = |key: &Key<'_>| self.node.cache.is_in_group(key.bytes());
        let mut keyspace = self.lock_for(request, session);
        if let Some(elsewhere) = self.place(session, request, &mut keyspace, reply)? {
            return Ok(elsewhere);
        }
        if self.must_load_first(session, request) {
            keyspace.load_first(&is_loadable);
        }
        self.begin_changes(request, &mut keyspace);
        let ran = self.run_locked(session, request, &mut keyspace, reply, load_results);
        self.commit(session, request, &mut keyspace);
        self.unlock(keyspace, request, session);
        match ran {
            Ran::Answered => {
                self.sample_usage(session, request);
                Ok(Step::Done)
            }
            Ran::Failed(error) => Err(error),
            Ran::Waits(waiting) => Ok(Step::Wait(Wait::Attempt { waiting, users: self.node.users.short_version() })),
            Ran::Restarts => Ok(Step::Wait(Wait::Scripts)),
            Ran::Missed(missing) => {
                let joined = self.flights.join(&missing, load_results, session.now);
                let flights = joined.inspect_err(|_| self.sample_usage(session, request))?;
                Ok(Step::Wait(Wait::Loads(Loads { flights })))
            }
        }
    }

    /// Runs the handler, with the values that were loaded for this request.
    #[inline]
    fn run_locked<'r>(
        &self,
        session: &mut Session,
        request: &Request<'r>,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Ran<'r> {
        let keys = request.keys.unwrap_or_default();
        let used_once = (!load_results.is_empty()).then(|| {
            let used_once = self.use_once(keyspace, request, keys, load_results);
            session.run.has_uncached_value = used_once.has_uncached_value();
            used_once
        });
        let ran = self.call_handler(session, request, keyspace, reply);
        if session.tracks.is_some() && !matches!(ran, Ran::Missed(_) | Ran::Restarts) {
            self.remember(session, request.command, keys);
        }
        // After `remember`, so that a client that has just read the value is sent an invalidation.
        if let Some(used_once) = used_once {
            session.run.has_uncached_value = false;
            used_once.remove(keyspace);
        }
        ran
    }

    #[inline]
    fn call_handler<'r>(
        &self,
        session: &mut Session,
        request: &Request<'r>,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Ran<'r> {
        let (command, args, keys) = (request.command, request.args, request.keys.unwrap_or_default());
        let loads_all_before = matches!(command.spec.load, Load::AllBefore | Load::AllBeforeWhen(_));
        if loads_all_before && let Some(missing) = self.missing(keyspace, session, request, keys) {
            return Ran::Missed(Box::new(missing));
        }
        let _writing = session.tracks.as_deref().and_then(Tracks::writer).map(Writing::by);
        let _burst = (keys.len() > 1 && self.node.store.is_watched()).then(Burst::begin);
        let result = KeyedRequest { command, args, keys }.run_guarded(&self.node, session, keyspace, reply);
        // If all keys were loaded above, the command itself has removed the missing one.
        if keyspace.missed()
            && !loads_all_before
            && let Some(missing) = self.missing(keyspace, session, request, keys)
        {
            session.run.events = None;
            debug_assert!(keyspace.changes() == 0, "{command:?} has changed something in a run that is discarded");
            return Ran::Missed(Box::new(missing));
        }
        match result {
            Ok(()) => Ran::Answered,
            Err(error) => self.after_error(error, session, request),
        }
    }

    /// An attempt that has found no element gets its places in the queues, while its keys are
    /// locked.
    #[cold]
    fn after_error<'r>(&self, error: CommandError, session: &mut Session, request: &Request<'r>) -> Ran<'r> {
        if matches!(error, CommandError::Restart) {
            session.run.events = None;
            return Ran::Restarts;
        }
        let attempt = matches!(error, CommandError::NoElement).then(|| ticket_of(request.args)).flatten();
        let Some((ticket, sources)) = attempt else { return Ran::Failed(error) };
        Ran::Waits(Box::new(self.node.waiting.enter(ticket, &request.keys.unwrap_or_default()[..sources])))
    }

    /// Releases the locks, and starts the work that must not happen under them.
    #[inline(always)]
    fn unlock(&self, mut keyspace: Keyspace<'_>, request: &Request<'_>, session: &Session) {
        let (refresh, mut garbage) = (keyspace.refresh_due(), std::mem::take(keyspace.garbage()));
        drop(keyspace);
        if garbage.is_heavy() {
            self.node.reclaimer.take_over(&mut garbage);
        }
        if refresh {
            self.flights.refresh(request.keys.unwrap_or_default(), session.now);
        }
    }

    /// True if the command builds on the current value of its key, which must be loaded if the
    /// store lacks it.
    #[inline]
    fn must_load_first(&self, session: &Session, request: &Request<'_>) -> bool {
        let Request { command, args, .. } = *request;
        matches!(command.spec.load, Load::Before | Load::BeforeWhen(_)) && self.loads(session, command, args)
    }

    /// Puts the loaded values into the store for this run only, if the store lacks them. The reads
    /// are not counted again, because the first run has counted them.
    #[cold]
    pub(in crate::engine) fn use_once<'k>(
        &self,
        keyspace: &mut Keyspace<'_>,
        request: &Request<'_>,
        keys: &[Key<'k>],
        load_results: &[LoadResult],
    ) -> fill::UsedOnce<'k> {
        keyspace.set_access(ReadOptions { count: false, ..keyspace.access() });
        // If a key has a pending write-behind entry, the loaded values may be older than that
        // entry.
        let is_old = keys.iter().any(|key| self.node.writes.behind.is_pending(keyspace, key));
        let load_results = if is_old { &[] } else { load_results };
        let is_served = |key: &Key<'_>, group| {
            self.node.cache.origin.as_ref().is_some_and(|origin| origin.group_of(key.bytes()) == Some(group))
        };
        let is_latest = |key: &Key<'_>, loaded: &forebay_origin::Loaded| {
            let snapshot = loaded.snapshot.as_deref();
            snapshot
                .is_none_or(|snapshot| self.node.cache.freshness.recent.sees_changes(key.slot(), key.bytes(), snapshot))
        };
        let reads = request.command.spec.flags.contains(Flags::READONLY);
        fill::use_once(keyspace, keys, load_results, reads, is_served, is_latest)
    }
}
