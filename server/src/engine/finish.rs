//! Resumes requests that had to wait for loads, for other nodes, or for a change of the topology.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::peer::{CallError, PeerCall};
use forebay_cluster::state::Incarnation;
use forebay_resp::{Args, Reply};
use smallvec::SmallVec;

use super::database::flight::Joined;
use super::local::{bad_disk, gates};
use super::remote::forward::ForwardOutcome;
use super::remote::retries::RetryBudget;
use super::remote::{ahead, forward};
use super::{Engine, FirstRun, Request, Step};
use crate::base::clock::Instant;
use crate::base::error::CommandError;
use crate::cache::freshness::fill;
use crate::cache::freshness::fill::LoadResult;
use crate::command::acl::screen;
use crate::command::blocking;
use crate::command::call::AsyncAction;
use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::server::monitor;
use crate::command::session::{EntryPort, Session};
use crate::keyspace::upkeep::reserve::MemoryTurn;
use crate::redis::tracking;
use crate::redis::waiting::WaitingRequest;

/// Begins as Redis' reply does.
const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write. Fewer than --min-acks nodes have the key's slot; nothing was changed";

/// Client libraries retry after this reply of Redis.
const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// The event that a request waits for.
pub enum Wait {
    /// Loads of its keys.
    Loads(Loads),
    /// The end of `CLIENT PAUSE` or of a long script, or memory that is about to be freed
    /// ([`gates`]). The request then starts over.
    Gate,
    /// The reply of the keys' owner, which the request was forwarded to.
    Forward {
        call: PeerCall,
        to: Incarnation,
    },
    /// The replies to all requests that were sent ahead; this request is one of them.
    Ahead,
    /// The write of its key to the origin, or to the journal if the group is write-behind. The
    /// cache changes after that.
    Origin,
    AsyncAction(AsyncAction),
    /// The effect of the database's commits, for `reads = "current"`. The request then runs again.
    Commits,
    /// A change of a key, at the owner of the keys: then an attempt to take an element is made
    /// again, unless the users are no longer of this version.
    Attempt {
        waiting: Box<WaitingRequest>,
        users: u16,
    },
    /// The session's task about scripts, if it has one. A request that runs a script then runs
    /// again.
    Scripts,
    /// A change in the cluster. For example, a slot is moving, its owner cannot be reached, or
    /// another node has forwarded the request by a newer topology than this node's. The request is
    /// routed again when the topology reaches this epoch, or after a short time.
    Unsettled {
        epoch: u64,
    },
    /// Replicas, because a write's slot has too few for `--min-acks`. Otherwise as
    /// [`Wait::Unsettled`].
    NoReplicas {
        epoch: u64,
    },
    /// A disk that works again, or the move of the write's slot to another one. Otherwise as
    /// [`Wait::Unsettled`].
    BadDisk {
        epoch: u64,
    },
    /// A save or a transfer that has yet to read the keys of this write. The request then runs again.
    SaveStep,
    /// This many bytes of the reserve, for the reply or the result. The request then runs again.
    Room(usize),
    /// The end of the session's suspensions, because the request could overtake its earlier writes
    /// at another owner. It then runs again.
    PendingRevocations,
    /// A pause before the reply is sent. The reply is already written. The pause counts as part of
    /// the command's time.
    Sleep(SleepTime),
}

/// The start and the length of a `DEBUG SLEEP`.
pub struct SleepTime {
    pub(super) started: Instant,
    pub(super) duration: std::time::Duration,
}

/// The loads that a request waits for.
pub struct Loads {
    pub(super) flights: SmallVec<Joined, 1>,
}

/// The results of a request's loads. The next run can use them even if the store did not keep them.
type LoadResults = SmallVec<LoadResult, 1>;

impl Engine {
    /// Resumes a request that had to wait. Returns when the reply is written. Returns
    /// [`Step::Misplaced`] if another node has forwarded the request to this one, and must route it
    /// again.
    pub async fn finish(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply, wait: Wait) -> Step {
        let step = self.finish_waits(session, args, reply, wait).await;
        session.commits.are_awaited = false;
        session.run.script = None;
        step
    }

    async fn finish_waits(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply, wait: Wait) -> Step {
        let mut wait = wait;
        let mut load_results = LoadResults::new();
        let mut retries = RetryBudget::new(session.entry_port);
        loop {
            let step = match wait {
                Wait::Sleep(SleepTime { started, duration }) => {
                    tokio::time::sleep(duration).await;
                    session.now = self.node.clock.unix_millis();
                    let mut clock = started;
                    self.account(session, self.resolved(args), args, &mut clock, false);
                    return Step::Done;
                }
                Wait::Gate => {
                    session.client.blocked.store(true, Relaxed);
                    let may_run = Box::pin(gates::wait(&self.node, session, self.resolved(args), args)).await;
                    session.client.blocked.store(false, Relaxed);
                    if !may_run {
                        return Step::Close;
                    }
                    session.now = self.node.clock.unix_millis();
                    self.begin(session, args, reply)
                }
                Wait::Loads(loads)
                    if !retries.another_run() && !self.flights.load_new_key(&loads.flights, &load_results) =>
                {
                    // Between MULTI and EXEC, only EXEC waits for loads.
                    if session.is_queueing {
                        session.end_transaction();
                        session.end_caching();
                    }
                    self.answer_error(session, &fill::unsettled(&load_results), reply);
                    return Step::Done;
                }
                Wait::Loads(loads) => {
                    session.client.has_loaded.store(true, Relaxed);
                    load_results.extend(self.flights.wait_for(loads.flights).await);
                    self.run_again(session, args, reply, &load_results)
                }
                elsewhere => self.finish_remote(session, args, reply, elsewhere, &load_results, &mut retries).await,
            };
            match step {
                Step::Wait(next) => wait = next,
                done => return done,
            }
        }
    }

    /// Resumes a request that waits for other nodes, or for the origin.
    async fn finish_remote(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        wait: Wait,
        load_results: &[LoadResult],
        retries: &mut RetryBudget,
    ) -> Step {
        let command = self.resolved(args);
        let mut clock = self.node.clock.instant();
        match wait {
            Wait::Unsettled { epoch } | Wait::NoReplicas { epoch } | Wait::BadDisk { epoch } => {
                if let Some(done) = Box::pin(self.read_without_owner(session, args, reply, retries)).await {
                    return self.end(session, command, args, reply, done, &mut clock);
                }
                let is_settled = self.wait_for_epoch(epoch, retries).await;
                session.now = self.node.clock.unix_millis();
                match (is_settled, session.entry_port) {
                    // The attempt has taken nothing yet, and no client would get its element.
                    _ if session.client.has_left_its_wait() && blocking::may_take(args) => {
                        reply.error(CommandError::NoElement.line());
                        Step::Done
                    }
                    // The client's own process screens the read again, and asks the owner.
                    (true, _) if session.caller.is_relayed => Step::Misplaced { epoch: 0 },
                    (true, _) => self.run_again(session, args, reply, load_results),
                    (false, _) if !matches!(wait, Wait::Unsettled { .. }) => {
                        self.keep_script(command, args);
                        let error =
                            if matches!(wait, Wait::BadDisk { .. }) { bad_disk::STILL_BAD } else { NO_REPLICAS };
                        self.answer_error(session, &CommandError::text(error), reply);
                        Step::Done
                    }
                    (false, EntryPort::Peer) => Step::Misplaced { epoch: self.node.topology.load().epoch() },
                    (false, EntryPort::Open | EntryPort::Direct) => {
                        self.keep_script(command, args);
                        let is_loading = self.node.snapshots.is_loading();
                        let error = if is_loading { CommandError::text(LOADING) } else { CommandError::Down };
                        self.answer_error(session, &error, reply);
                        Step::Done
                    }
                }
            }
            Wait::Ahead => {
                self.answered_ahead(session).await;
                match self.take_ahead(session, command, args, reply, &mut clock) {
                    Some(step) => step,
                    None => self.run_again(session, args, reply, load_results),
                }
            }
            Wait::Forward { call, to } => self.forwarded(session, args, reply, call.await, to),
            Wait::AsyncAction(action) => self.run_action(session, args, reply, action, retries).await,
            Wait::Origin => {
                session.commits.forget();
                Box::pin(self.write_to_origin(session, args, reply)).await
            }
            Wait::Commits => match Box::pin(self.await_commits(session, args)).await {
                Ok(()) => self.run_again(session, args, reply, load_results),
                failed => self.end(session, command, args, reply, failed, &mut clock),
            },
            Wait::Scripts => match Box::pin(self.do_script_task(session, reply, retries)).await {
                Ok(true) => {
                    // A further key needs its own wait for commits, and its own loads.
                    session.commits.are_awaited = false;
                    retries.reset_runs();
                    self.run_again(session, args, reply, load_results)
                }
                done => self.end(session, command, args, reply, done.map(drop), &mut clock),
            },
            Wait::Attempt { waiting, users } => {
                let may_take = Box::pin(self.hold_attempt(*waiting, retries.attempt_ends())).await;
                session.now = self.node.clock.unix_millis();
                // After a change of the users, the client's node must screen the request again.
                if may_take && users == self.node.users.short_version() {
                    return self.run_again(session, args, reply, load_results);
                }
                reply.error(CommandError::NoElement.line());
                Step::Done
            }
            Wait::PendingRevocations => {
                Box::pin(session.outwait_revocations()).await;
                self.run_again(session, args, reply, load_results)
            }
            Wait::SaveStep => {
                Box::pin(tokio::time::sleep(crate::keyspace::snapshot::WRITE_PAUSE)).await;
                self.run_again(session, args, reply, load_results)
            }
            Wait::Room(bytes) => match Box::pin(self.run_with_room(session, args, reply, load_results, bytes)).await {
                Ok(step) => step,
                Err(refusal) => self.end(session, command, args, reply, Err(refusal), &mut clock),
            },
            here @ (Wait::Sleep(_) | Wait::Gate | Wait::Loads(_)) => Step::Wait(here),
        }
    }

    /// Runs a request again when the reserve has `bytes` for it. A run only learns that it needs more than it
    /// has got, so the request keeps its turn, and asks for more each time.
    async fn run_with_room(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        load_results: &[LoadResult],
        mut bytes: usize,
    ) -> Result<Step, CommandError> {
        let mut turn = MemoryTurn::last(&self.node.upkeep);
        loop {
            let has_room = turn.wait_for(bytes).await.is_some();
            session.run.reserve_ticket = Some(turn.ticket());
            let step = self.run_again(session, args, reply, load_results);
            session.run.reserve_ticket = None;
            match step {
                Step::Wait(Wait::Room(more)) if has_room => bytes = more.max(bytes + bytes / 8),
                Step::Wait(Wait::Room(_)) => return Err(CommandError::NoRoom(bytes)),
                step => return Ok(step),
            }
        }
    }

    /// Resumes a request that was forwarded ([`Wait::Forward`]), with the owner's answer.
    pub fn forwarded(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        answer: Result<Bytes, CallError>,
        to: Incarnation,
    ) -> Step {
        let (command, mut clock) = (self.resolved(args), self.node.clock.instant());
        session.now = self.node.clock.unix_millis();
        let outcome = match answer {
            Ok(mut answers) => match forward::take_plain(&mut answers, reply) {
                Some(failed) => {
                    self.replied(session, command, args, Some(to), &mut clock, failed);
                    return Step::Done;
                }
                None => forward::take(&mut answers).unwrap_or(ForwardOutcome::Uncertain),
            },
            Err(error) => forward::unanswered(&error, command, self.node.topology.load().epoch()),
        };
        self.conclude(session, command, args, reply, (outcome, to), &mut clock)
    }

    /// Updates the session and the statistics after the owner's reply has been written.
    fn replied(
        &self,
        session: &mut Session,
        command: &'static Command,
        args: Args<'_>,
        by: Option<Incarnation>,
        clock: &mut Instant,
        failed: bool,
    ) {
        if let Some(writer) = by.filter(|_| command.spec.flags.contains(Flags::WRITE)) {
            session.wrote_at(writer);
            if command.is_flush() && !failed {
                tracking::flushed(&self.node.tracking);
            }
        }
        session.end_caching();
        if command.spec.code.is_some() && !session.caller.is_internal {
            monitor::show_script(&self.node, session, command, args);
            if failed {
                self.keep_script(command, args);
            }
        }
        self.account(session, command, args, clock, failed);
    }

    /// Waits for the answers to the requests that were sent ahead ([`Wait::Ahead`]). After that,
    /// begin the next request again: it takes its result from its answer, and does not run twice.
    pub async fn answered_ahead(&self, session: &mut Session) {
        if let Some(ahead) = &mut session.ahead {
            ahead.answered().await;
        }
        session.now = self.node.clock.unix_millis();
    }

    /// Ends a request that involved other nodes or the origin, and writes its error if it failed.
    pub(super) fn end(
        &self,
        session: &mut Session,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply,
        done: Result<(), CommandError>,
        clock: &mut Instant,
    ) -> Step {
        session.now = self.node.clock.unix_millis();
        if let Err(error) = &done {
            self.answer_error(session, error, reply);
        }
        if !command.keeps_caching {
            session.end_caching();
        }
        self.account(session, command, args, clock, done.is_err());
        Step::Done
    }

    /// Writes the reply to a forwarded request, or lets the request be routed again.
    fn conclude(
        &self,
        session: &mut Session,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply,
        (outcome, by): (ForwardOutcome, Incarnation),
        clock: &mut Instant,
    ) -> Step {
        let error = match outcome {
            ForwardOutcome::Again { .. } if command.is_flush() => {
                return Step::Wait(Wait::AsyncAction(AsyncAction::RepeatFlush));
            }
            ForwardOutcome::Again { epoch } => return Step::Wait(Wait::Unsettled { epoch }),
            ForwardOutcome::Uncertain => forward::uncertain(),
            ForwardOutcome::Refused(error) => error,
            ForwardOutcome::Replied(content) => {
                let failed = content.first() == Some(&b'-');
                forward::conclude(reply, content);
                self.replied(session, command, args, Some(by), clock, failed);
                return Step::Done;
            }
        };
        self.keep_script(command, args);
        self.answer_error(session, &error, reply);
        self.account(session, command, args, clock, true);
        Step::Done
    }

    /// Takes the result of the next request, if it was sent ahead. `None` if it has to run now.
    pub(super) fn take_ahead(
        &self,
        session: &mut Session,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply,
        clock: &mut Instant,
    ) -> Option<Step> {
        let ahead = session.ahead.as_mut()?;
        let next = super::remote::ahead::next(ahead, command, || self.node.topology.load().epoch(), reply);
        if ahead.is_empty() {
            session.ahead = None;
        }
        match next {
            ahead::Next::Run => None,
            ahead::Next::Queued => Some(Step::Done),
            ahead::Next::Executed(sent, outcome, by) => match self.conclude_exec(session, sent, (outcome, by), reply) {
                Some(done) => Some(self.end(session, command, args, reply, done, clock)),
                None => Some(Step::Wait(Wait::AsyncAction(AsyncAction::Transaction))),
            },
            ahead::Next::Wait => Some(Step::Wait(Wait::Ahead)),
            ahead::Next::Replied { by, failed } => {
                self.replied(session, command, args, by, clock, failed);
                Some(Step::Done)
            }
            ahead::Next::Ended(outcome, by) => Some(self.conclude(session, command, args, reply, (outcome, by), clock)),
        }
    }

    /// The command of a request that was resolved before.
    pub(super) fn resolved(&self, args: Args<'_>) -> &'static Command {
        match self.table.resolve(args) {
            Ok(command) => command,
            Err(unresolved) => unreachable!("the command was resolved before: {unresolved:?}"),
        }
    }

    /// Runs a request again after it has waited.
    fn run_again(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply, load_results: &[LoadResult]) -> Step {
        let command = self.resolved(args);
        session.now = self.node.clock.unix_millis();
        let further = session.further_keys();
        let keys = self.keys_with(session.db, args, &further);
        let topology = self.node.topology.load();
        // After the topology, so that the rules are at least as new as the request's epoch.
        if let Err(error) = screen::request(&self.node, session, command, args) {
            self.reject(session, command, &error, reply);
            return Step::Done;
        }
        let keys = keys.as_deref().map_err(|error| *error);
        let request = Request { command, args, keys, topology: &topology, turn: FirstRun::default() };
        self.run(session, &request, reply, load_results, &mut self.node.clock.instant())
    }
}
