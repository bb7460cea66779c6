//! Transactions: queues the commands between MULTI and EXEC, and runs them together.
//!
//! All commands that run on keys go to the owner of their keys as one request (`FOREBAY.EXEC`). It
//! is routed, loaded and replicated like any other. So all keys are loaded before the first command
//! runs, no other command runs in between, and replicas get all changes in one record. The other
//! commands, such as PING, run on this node, and their replies are put in their places.
//!
//! Most transactions have only commands on keys. If this node owns the keys, EXEC runs them at once
//! ([`Engine::exec_here`]), and like any other request it awaits nothing but loads. Otherwise it
//! is forwarded with the rest of its pipeline ([`Engine::conclude_exec`]).

use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, Bytes};
use forebay_cluster::state::Incarnation;
use forebay_cluster::{Topology, slot_of};
use forebay_resp::{Args, Reply, take_number, take_reply};

use crate::base::clock::Instant;
use crate::base::error::CommandError;
use crate::cache::freshness::fill::LoadResult;
use crate::command::acl::screen;
use crate::command::blocking::{BlockingRequest, Phase};
use crate::command::call::AsyncAction;
use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::server::monitor;
use crate::command::session::ahead::SentTransaction;
use crate::command::session::transaction::{Transaction, WatchedKey};
use crate::command::session::{EntryPort, Session};
use crate::command::transaction::packed::{PackedTransaction, QueuedCommand, QueuedCommands};
use crate::command::{scripting, statistics};
use crate::engine::local::gates;
use crate::engine::local::keys::Keys;
use crate::engine::remote::forward::ForwardOutcome;
use crate::engine::remote::merge::unexpected_reply;
use crate::engine::remote::retries::RetryBudget;
use crate::engine::remote::{forward, route};
use crate::engine::{Engine, Request, Step, Wait};

pub(in crate::engine) const QUEUED: &[u8] = b"+QUEUED\r\n";

/// Checks the client's commands by the present rules of its user.
type Screening<'s> = &'s (dyn Fn(&Session) -> Result<(), CommandError> + Sync);

impl Engine {
    /// Queues a request of a transaction, or runs it if it is about the transaction itself.
    #[inline(never)]
    pub(in crate::engine) fn queue(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply: &mut Reply,
        clock: &mut Instant,
    ) -> Step {
        let Request { command, args, topology, .. } = *request;
        if command.spec.flags.contains(Flags::IN_TRANSACTION) {
            return self.run(session, request, reply, &[], clock);
        }
        session.client.last_command.store(command.id as u32, Relaxed);
        if command.spec.flags.contains(Flags::NO_MULTI) {
            session.abort_transaction();
            self.answer_error(session, &CommandError::text("ERR Command not allowed inside a transaction"), reply);
            return Step::Done;
        }
        // A cluster client has to learn now that the keys are elsewhere.
        let keys = request.keys.unwrap_or_default();
        let refused = match session.entry_port {
            EntryPort::Direct if !keys.is_empty() => {
                route::choose(&self.node, topology, session, command, keys, false).err()
            }
            _ => None,
        };
        let is_refused = gates::refusal_in_cluster(session, command, args).is_some();
        let transaction = session.transaction.get_or_insert_default();
        transaction.has_refused |= is_refused;
        // A transaction does not wait for elements.
        let attempt = if command.spec.flags.contains(Flags::BLOCKING) && command.spec.waits.is_none() {
            BlockingRequest::parse(args).ok().map(|request| request.attempt(None, Phase::First))
        } else {
            None
        };
        if attempt.is_some() {
            transaction.note_blocking(session.client.queued.load(Relaxed) as usize, args.iter());
        }
        let queue = |transaction: &mut Transaction| match &attempt {
            Some(attempt) => transaction.queue(attempt.iter().map(Vec::as_slice)),
            None => transaction.queue(args.iter()),
        };
        if let Some(error) = refused {
            transaction.is_aborted = true;
            self.answer_error(session, &error, reply);
        } else if queue(transaction) {
            session.client.queued.store(session.client.queued.load(Relaxed) + 1, Relaxed);
            reply.raw(QUEUED);
        } else {
            self.answer_error(session, &CommandError::text("ERR the transaction is too large"), reply);
        }
        Step::Done
    }

    /// Runs EXEC on this node, if the transaction can be one request and this node serves its keys.
    /// Returns [`AsyncAction::Transaction`] otherwise. WATCH also comes here, and always gets that
    /// result. If the result is a wait, nothing has run, and the session still has its transaction.
    #[inline(never)]
    pub(in crate::engine) fn exec_here(
        &self,
        session: &mut Session,
        topology: &Topology,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Result<Step, CommandError> {
        let Some(transaction) = session.transaction.as_deref().filter(|_| session.is_queueing) else {
            return Ok(Step::Wait(Wait::AsyncAction(AsyncAction::Transaction)));
        };
        // Run as a peer's request, because such a request is never forwarded. If the slot has
        // moved, `exec` takes over.
        let mut own = session.for_a_part(EntryPort::Peer, session.now);
        match self.run_as_one(&mut own, transaction, topology, reply, load_results) {
            Some(ended @ (Ok(Step::Done) | Err(_))) => {
                session.end_transaction();
                self.absorb(session, own);
                ended
            }
            Some(Ok(loads @ Step::Wait(Wait::Loads(_)))) => Ok(loads),
            Some(Ok(_)) | None => Ok(Step::Wait(Wait::AsyncAction(AsyncAction::Transaction))),
        }
    }

    /// One run of the transaction as a single request. `None` if [`Engine::exec`] has to run it, or
    /// to refuse it.
    fn run_as_one(
        &self,
        own: &mut Session,
        transaction: &Transaction,
        topology: &Topology,
        reply: &mut Reply,
        load_results: &[LoadResult],
    ) -> Option<Result<Step, CommandError>> {
        let arguments = transaction.arguments();
        let queued = QueuedCommand::all_in(&arguments);
        let mut packed = self.pack(own, transaction, &queued, topology)?;
        let keys: Keys<'_> = packed.keys().iter().map(|key| self.key(own.db, key)).collect();
        let args = packed.args();
        let args = Args::from(&args[..]);
        let command = self.resolved(args);
        gates::pass(&self.node, own, command).ok().filter(|may_run| *may_run)?;
        Some(self.run_on_keys(
            own,
            &Request { command, args, keys: Ok(&keys), topology, turn: Default::default() },
            reply,
            load_results,
        ))
    }

    /// The transaction as a single request. `None` if it needs several, must wait, or is refused.
    #[inline]
    pub(in crate::engine) fn pack<'t>(
        &self,
        session: &Session,
        transaction: &'t Transaction,
        queued: &'t [QueuedCommand<'t>],
        topology: &Topology,
    ) -> Option<PackedTransaction<'t>> {
        let is_one_request = queued.iter().all(|queued| queued.uses_keys() && !queued.is_about_all_keys())
            && transaction.watched.iter().all(|key| key.db == session.db);
        if transaction.is_aborted
            || transaction.has_refused
            || queued.is_empty()
            || !is_one_request
            || self.is_paused(queued, session)
            || self.has_denied(session, transaction, queued)
        {
            return None;
        }
        let packed = PackedTransaction::new(queued, &transaction.watched);
        check_slots(topology, packed.keys()).ok().map(|()| packed)
    }

    /// Answers the EXEC of a transaction that was sent ahead. `None` if it must be sent again. The
    /// session then has the transaction.
    #[inline(never)]
    pub(in crate::engine) fn conclude_exec(
        &self,
        session: &mut Session,
        SentTransaction { transaction, only_reads, .. }: SentTransaction,
        (outcome, by): (ForwardOutcome, Incarnation),
        reply: &mut Reply,
    ) -> Option<Result<(), CommandError>> {
        let content = match outcome {
            ForwardOutcome::Replied(content) => content,
            ForwardOutcome::Refused(error) => return Some(Err(self.failed(&transaction, error))),
            ForwardOutcome::Uncertain if !only_reads => {
                return Some(Err(self.failed(&transaction, forward::uncertain())));
            }
            ForwardOutcome::Uncertain | ForwardOutcome::Again { .. } => {
                (session.transaction, session.is_queueing) = (Some(transaction), true);
                return None;
            }
        };
        if !only_reads {
            session.wrote_at(by);
        }
        if let Err(error) = forward::error_in(&content) {
            return Some(Err(self.failed(&transaction, of_exec(error))));
        }
        let mut rest = content.clone();
        let _count = take_number(&mut rest, b'*');
        let (arguments, replies) = (transaction.arguments(), std::iter::from_fn(|| take_reply(&mut rest)));
        self.count_together(session, &QueuedCommand::all_in(&arguments), replies, 0);
        forward::conclude(reply, content);
        Some(Ok(()))
    }

    /// Passes on the error of a transaction that its owner may not have run.
    #[cold]
    fn failed(&self, transaction: &Transaction, error: CommandError) -> CommandError {
        for queued in QueuedCommand::all_in(&transaction.arguments()) {
            self.keep_script(queued.command, queued.args());
        }
        error
    }

    /// True if the user may no longer call one of the commands.
    fn has_denied(&self, session: &Session, transaction: &Transaction, queued: &[QueuedCommand<'_>]) -> bool {
        let is_denied = |(at, queued)| {
            let (command, args) = self.as_sent(transaction, at, queued);
            screen::denial(&self.node, session, command, args).is_some()
        };
        self.node.users.restricts(session.account.as_deref()) && queued.iter().enumerate().any(is_denied)
    }

    /// The command at this place of a transaction, as the client has sent it.
    fn as_sent<'t>(
        &self,
        transaction: &'t Transaction,
        at: usize,
        queued: &QueuedCommand<'t>,
    ) -> (&'static Command, Args<'t>) {
        match transaction.blocking.binary_search_by_key(&at, |(place, _)| *place) {
            Ok(found) => {
                let args = Args::from(&transaction.blocking[found].1);
                (self.resolved(args), args)
            }
            Err(_) => (queued.command, queued.args()),
        }
    }

    /// True if `CLIENT PAUSE` holds back one of the commands.
    fn is_paused(&self, queued: &[QueuedCommand<'_>], session: &Session) -> bool {
        let only_reads = |queued: &QueuedCommand<'_>| {
            queued.is_script() && scripting::only_reads(&self.node, queued.command, queued.args())
        };
        let writes = queued.iter().any(|queued| gates::writes(queued.command.spec.flags) && !only_reads(queued));
        self.node.gates.holds(writes, session.now)
    }

    /// Runs EXEC or WATCH.
    pub(super) async fn finish_transaction(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        if !session.is_queueing {
            return self.watch(session, args, reply).await;
        }
        session.stop_queueing();
        let transaction = session.transaction.take().map(|transaction| *transaction).unwrap_or_default();
        if transaction.is_aborted {
            return Err(CommandError::text("EXECABORT Transaction discarded because of previous errors."));
        }
        self.exec(session, &transaction, reply).await.map_err(|error| self.failed(&transaction, error))
    }

    /// Stores the present versions of the keys.
    async fn watch(&self, session: &mut Session, args: Args<'_>, reply: &mut Reply) -> Result<(), CommandError> {
        let screening = |session: &Session| screen::request(&self.node, session, self.resolved(args), args);
        for key in args.skip(1).iter() {
            let request = [&b"forebay.version"[..], key];
            let mut content = self.run_screened(session, &request, reply, &screening).await?;
            let version = (take_number(&mut content, b'$') == Some(8)).then(|| content.first_chunk()).flatten();
            let version = u64::from_le_bytes(*version.ok_or_else(unexpected_reply)?);
            let watched = WatchedKey { db: session.db, key: key.to_vec(), version };
            session.transaction.get_or_insert_default().watched.push(watched);
        }
        reply.ok();
        Ok(())
    }

    async fn exec(
        &self,
        session: &mut Session,
        transaction: &Transaction,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let arguments = transaction.arguments();
        let mut queued = QueuedCommand::all_in(&arguments);
        if self.is_paused(&queued, session) {
            session.client.blocked.store(true, Relaxed);
            self.node.gates.unpaused(&self.node.clock).await;
            session.client.blocked.store(false, Relaxed);
        }
        let refused = take_refused(&mut queued, |at, queued| {
            let (command, args) = self.as_sent(transaction, at, queued);
            screen::at_exec(&self.node, session, command, args)
                .or_else(|| gates::refusal_in_cluster(session, command, args))
        });
        let mut replies = vec![Bytes::new(); queued.len()];
        let mut watched: Vec<&WatchedKey> = transaction.watched.iter().collect();
        // EXEC can fail as a whole until a command has had an effect.
        let (mut begin, mut may_fail, db) = (0, true, session.db);
        loop {
            let (together, alone) = next_part(&queued[begin..]);
            let end = begin + together.len();
            let screening = |session: &Session| {
                let places =
                    (0..).filter(|at| refused.binary_search_by_key(at, |(place, _)| *place).is_err()).skip(begin);
                self.screen_part(session, transaction, places.zip(together))
            };
            match self.run_together(session, together, &watched, &mut replies[begin..end], reply, &screening).await {
                Ok(true) => {}
                Ok(false) => {
                    // A SELECT at the start of the transaction may have run.
                    session.select(db);
                    reply.null_array();
                    return Ok(());
                }
                Err(error) if may_fail => return Err(of_exec(error)),
                Err(error) => {
                    let line = error.line();
                    session.note_error(&line);
                    for at in (begin..end).filter(|at| queued[*at].uses_keys()) {
                        statistics::count_error(&self.node, &line);
                        replies[at] = Bytes::from([b"-", &line[..], b"\r\n"].concat());
                    }
                }
            }
            let others = (begin..end).filter(|at| !queued[*at].uses_keys());
            for at in others.chain(alone.map(|_| end)) {
                replies[at] = self.run_alone(session, &queued[at], reply).await;
            }
            begin = end + 1;
            if begin >= queued.len() {
                break;
            }
            let divider = alone.filter(|alone| alone.is_about_all_keys());
            may_fail &= together.is_empty() && divider.is_none();
            // The watched keys are checked in each request up to the first that can change keys.
            if !together.is_empty() || divider.is_some_and(|divider| gates::writes(divider.command.spec.flags)) {
                watched.clear();
            }
        }
        self.write_replies(replies, refused, reply);
        Ok(())
    }

    /// Refuses a part of a transaction as a whole, if the rules have changed since EXEC has begun.
    fn screen_part<'q, 't: 'q>(
        &self,
        session: &Session,
        transaction: &'t Transaction,
        mut part: impl Iterator<Item = (usize, &'q QueuedCommand<'t>)>,
    ) -> Result<(), CommandError> {
        if !self.node.users.restricts(session.account.as_deref()) {
            return Ok(());
        }
        let refusal = part.find_map(|(at, queued)| {
            let (command, args) = self.as_sent(transaction, at, queued);
            queued.uses_keys().then(|| screen::at_exec(&self.node, session, command, args))?
        });
        refusal.map_or(Ok(()), Err)
    }

    /// Writes the reply to EXEC, with the errors of refused commands at their places.
    fn write_replies(&self, replies: Vec<Bytes>, refused: Vec<(usize, CommandError)>, reply: &mut Reply) {
        reply.array(replies.len() + refused.len());
        let (mut replies, mut next) = (replies.into_iter(), 0);
        for (at, error) in refused {
            replies.by_ref().take(at - next).for_each(|content| forward::conclude(reply, content));
            statistics::answer_error(&self.node, &error, reply);
            next = at + 1;
        }
        replies.for_each(|content| forward::conclude(reply, content));
    }

    /// Runs the commands that use keys as one request, and checks the watched keys. Returns false
    /// if a watched key has changed. Then nothing has run.
    async fn run_together(
        &self,
        session: &mut Session,
        queued: &[QueuedCommand<'_>],
        watched: &[&WatchedKey],
        replies: &mut [Bytes],
        reply: &Reply,
        screening: Screening<'_>,
    ) -> Result<bool, CommandError> {
        // Keys of other databases are checked first, each by a request of its own.
        let (here, elsewhere): (Vec<_>, Vec<_>) = watched.iter().copied().partition(|key| key.db == session.db);
        for key in elsewhere {
            let db = std::mem::replace(&mut session.db, key.db);
            let unchanged = self.run_packed(session, &[], &[key], reply, screening).await;
            session.db = db;
            if unchanged?.is_none() {
                return Ok(false);
            }
        }
        let (places, commands): (Vec<usize>, Vec<QueuedCommand<'_>>) =
            queued.iter().copied().enumerate().filter(|(_, queued)| queued.uses_keys()).unzip();
        match self.run_packed(session, &commands, &here, reply, screening).await? {
            None => Ok(false),
            Some(parts) => {
                places.into_iter().zip(parts).for_each(|(place, part)| replies[place] = part);
                Ok(true)
            }
        }
    }

    /// Returns the replies of the commands. `None` if a watched key has changed.
    async fn run_packed(
        &self,
        session: &mut Session,
        commands: &[QueuedCommand<'_>],
        watched: &[&WatchedKey],
        reply: &Reply,
        screening: Screening<'_>,
    ) -> Result<Option<Vec<Bytes>>, CommandError> {
        let mut packed = PackedTransaction::new(commands, watched.iter().copied());
        if packed.keys().is_empty() && commands.is_empty() {
            return Ok(Some(Vec::new()));
        }
        // A process that is starting does not know the placement yet.
        let mut retries = RetryBudget::new(session.entry_port);
        while self.node.cluster.is_some() && self.node.topology.load().epoch() == 0 && packed.keys().len() > 1 {
            self.wait_for_epoch_or_fail(1, &mut retries).await?;
        }
        check_slots(&self.node.topology.load(), packed.keys())?;
        let began = self.node.clock.instant();
        let mut content = self.run_screened(session, &packed.args(), reply, screening).await?;
        match take_number(&mut content, b'*') {
            Some(count) if count == commands.len() as i64 => {
                let parts: Option<Vec<Bytes>> = (0..count).map(|_| take_reply(&mut content)).collect();
                let parts = parts.ok_or_else(unexpected_reply)?;
                let nanos = self.node.clock.nanos_between(began, self.node.clock.instant());
                self.count_together(session, commands, parts.iter().cloned(), nanos);
                Ok(Some(parts))
            }
            _ => Ok(None),
        }
    }

    /// Counts commands that have run as one request. Each gets the same share of its time.
    fn count_together(
        &self,
        session: &Session,
        commands: &[QueuedCommand<'_>],
        replies: impl Iterator<Item = Bytes>,
        nanos: u64,
    ) {
        for (queued, reply) in commands.iter().zip(replies).filter(|(queued, _)| !queued.command.is_internal()) {
            let counters = self.node.telemetry.workers.of(session.worker);
            counters.ran(queued.command.id, nanos / commands.len() as u64, reply.starts_with(b"-"));
            let show = if queued.is_script() { monitor::show_script } else { monitor::show };
            show(&self.node, session, queued.command, queued.args());
        }
    }

    /// Runs an internal request in a session of its own, and returns its reply.
    pub(in crate::engine) async fn run_for_transaction(
        &self,
        session: &mut Session,
        request: &[&[u8]],
        reply: &Reply,
    ) -> Result<Bytes, CommandError> {
        let mut own = self.session_for_reads(session);
        let outcome = self.run_part(&mut own, Args::from(request), reply.protocol()).await;
        self.absorb(session, own);
        content_of(outcome)
    }

    /// As [`Self::run_for_transaction`], and screens again if the users change before the run.
    async fn run_screened(
        &self,
        session: &mut Session,
        request: &[&[u8]],
        reply: &Reply,
        screening: Screening<'_>,
    ) -> Result<Bytes, CommandError> {
        loop {
            let mut own = self.session_for_reads(session);
            own.run.allowed_by = Some(self.node.users.short_version());
            screening(session)?;
            let outcome = self.run_part(&mut own, Args::from(request), reply.protocol()).await;
            self.absorb(session, own);
            match content_of(outcome) {
                Err(CommandError::Other(text)) if text.starts_with(CommandError::NO_ELEMENT) => {}
                done => return done,
            }
        }
    }

    /// After READONLY, a replica has accepted the client's reads. So it forwards them, and does not
    /// redirect the client.
    pub(super) fn session_for_reads(&self, session: &Session) -> Session {
        let mut own = self.internal_session(session);
        if session.readonly && own.entry_port == EntryPort::Direct {
            own.entry_port = EntryPort::Open;
        }
        own
    }

    /// A session for one internal request.
    pub(super) fn internal_session(&self, session: &Session) -> Session {
        let mut own = session.for_a_part(session.entry_port, self.node.clock.unix_millis());
        own.caller.is_internal = true;
        own
    }

    /// Runs a command that uses no keys, or all of them.
    async fn run_alone(&self, session: &mut Session, queued: &QueuedCommand<'_>, reply: &mut Reply) -> Bytes {
        let mut own = Reply::new();
        own.set_protocol(reply.protocol());
        let was_caching = session.tracks().is_some_and(|tracks| tracks.caching);
        session.run.is_in_exec = true;
        let _step = Box::pin(self.execute(session, queued.args(), &mut own)).await;
        session.run.is_in_exec = false;
        // CLIENT CACHING lasts until the end of the transaction.
        session.tracks.iter_mut().for_each(|tracks| tracks.caching |= was_caching);
        // HELLO changes the protocol.
        reply.set_protocol(own.protocol());
        let len = own.remaining();
        own.copy_to_bytes(len)
    }
}

/// Removes the commands that the user's rules or the cluster port refuse, and returns their places
/// and errors. As in Redis, the other commands run.
fn take_refused<'t>(
    queued: &mut QueuedCommands<'t>,
    refusal: impl Fn(usize, &QueuedCommand<'t>) -> Option<CommandError>,
) -> Vec<(usize, CommandError)> {
    let (mut refused, mut at) = (Vec::new(), 0);
    queued.retain(|queued| {
        let refusal = refusal(at, queued);
        let runs = refusal.is_none();
        refused.extend(refusal.map(|error| (at, error)));
        at += 1;
        runs
    });
    refused
}

/// Splits off the next commands that run as one request, and the following command, which runs
/// alone. A leading command without keys runs alone, so that it keeps its place in the order.
/// PUBLISH does not, because a message must not leave before the changes that it announces.
fn next_part<'q, 't>(queued: &'q [QueuedCommand<'t>]) -> (&'q [QueuedCommand<'t>], Option<&'q QueuedCommand<'t>>) {
    let publishes =
        |queued: &QueuedCommand<'_>| queued.command.spec.flags.contains(Flags::PUBSUB | Flags::MAY_REPLICATE);
    let len = if queued.first().is_some_and(|first| first.uses_keys() || publishes(first)) {
        queued.iter().position(QueuedCommand::is_about_all_keys).unwrap_or(queued.len())
    } else {
        0
    };
    (&queued[..len], queued.get(len))
}

/// The error of EXEC, if the owner has refused the whole transaction.
fn of_exec(error: CommandError) -> CommandError {
    match error {
        CommandError::Other(text) if text.starts_with("OOM") => CommandError::discarded(&text),
        error => error,
    }
}

/// The reply of an internal request.
pub(in crate::engine) fn content_of(outcome: ForwardOutcome) -> Result<Bytes, CommandError> {
    let ForwardOutcome::Replied(content) = outcome else { return Err(CommandError::Down) };
    forward::error_in(&content)?;
    Ok(content)
}

/// The keys of a transaction must share a slot, unless one node owns all slots. Otherwise their
/// owners could differ after a failure, and only some of the changes might survive it.
fn check_slots(topology: &Topology, keys: &[&[u8]]) -> Result<(), CommandError> {
    if topology.is_alone() || topology.is_together() {
        return Ok(());
    }
    match keys.windows(2).find(|pair| slot_of(pair[0]) != slot_of(pair[1])) {
        None => Ok(()),
        Some(pair) => Err(CommandError::cross_slot(keys[0], pair[1])),
    }
}
