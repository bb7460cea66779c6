//! Runs the writes that must also reach the origin, because the key's group has a write strategy
//! ([`crate::writes`]).

use std::sync::Arc;

use forebay_origin::WriteStrategy;
use forebay_resp::{Args, Protocol, Reply};
use forebay_store::{Key, Presence};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use smallvec::SmallVec;

use super::flight::Joined;
use crate::base::error::CommandError;
use crate::cache::freshness::fill::LoadResult;
use crate::cache::freshness::sweep;
use crate::command::call::command::Command;
use crate::command::call::spec::{Flags, KeyUse, Merge};
use crate::command::call::{AsyncAction, KeyedRequest};
use crate::command::session::{EntryPort, Session};
use crate::engine::finish::Wait;
use crate::engine::remote::forward::ForwardOutcome;
use crate::engine::remote::merge::Merged;
use crate::engine::remote::split::{KeyArgs, units};
use crate::engine::remote::{forward, unsure};
use crate::engine::{Engine, MAX_RUNS, Request, Step};
use crate::writes::scratch::Copied;
use crate::writes::store::{AcceptedChange, After, OriginWrite, settle};
use crate::writes::{behind, change, scratch};

/// The most keys of one request that are written at the same time.
const MAX_AT_ONCE: usize = 16;

/// The state of a write before it is sent to the origin.
enum Prepared {
    /// The origin needs no write, and the reply is complete.
    Nothing,
    /// The command or its reply depends on the key's value, which must be loaded first.
    Load(SmallVec<Joined, 1>),
    /// The key is not owned here, or no longer written to the origin.
    Elsewhere(Step),
    Write {
        change: Box<OriginWrite>,
        /// True if the write is sent to the origin later (write-behind).
        is_behind: bool,
    },
}

impl Engine {
    /// Decides whether a request has to write to the origin, and how. `None` if it need not. Called
    /// under the locks of its keys, before the command runs.
    ///
    /// # Errors
    /// When the request changes a key that is written to the origin, and the command is MOVE or
    /// cannot be run key by key, such as RENAME. Also when the arguments do not show the keys.
    #[cold]
    pub(in crate::engine) fn wait_for_origin(
        &self,
        session: &Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
    ) -> Result<Option<Wait>, CommandError> {
        let Request { command, args, .. } = *request;
        let Some(origin) = self.node.cache.origin.as_ref().filter(|_| session.db == 0) else { return Ok(None) };
        // A script may only read its keys, so it checks each write itself.
        if command.spec.flags.contains(Flags::CACHE_ONLY) || command.spec.code.is_some() {
            return Ok(None);
        }
        let has_origin_writes = |key: &Key<'_>| origin.writes_of(key.bytes()).is_some();
        // These cannot run on a copy of one entry: a transaction, an attempt to take an element,
        // and a command that uses further keys.
        let runs_in_place =
            command.spec.flags.intersects(Flags::OTHER_DATABASE | Flags::OTHER_KEYS) || command.is_internal();
        if let ([key], false) = (keys, runs_in_place) {
            // GEORADIUS without STORE is a write command that only reads its key.
            let only_reads = || {
                !command.has_one_key
                    && command
                        .spec
                        .key_uses(args)
                        .is_ok_and(|uses| uses.iter().all(|(_, uses)| uses.contains(KeyUse::RO)))
            };
            return Ok((has_origin_writes(key) && !only_reads()).then_some(Wait::Origin));
        }
        let uses = command.spec.key_uses(args).map_err(|_| CommandError::Syntax)?;
        let is_written = |at: usize| uses.get(at).is_some_and(|(_, uses)| !uses.contains(KeyUse::RO));
        match keys.iter().enumerate().find(|(at, key)| is_written(*at) && has_origin_writes(key)) {
            None => Ok(None),
            Some((_, key)) => match command.spec.split {
                Some(merge) => Ok(Some(Wait::AsyncAction(AsyncAction::KeyByKey(merge)))),
                None => Err(CommandError::from(format!(
                    "ERR {} is not possible with '{}', whose group is written to the origin",
                    match (command.is_internal(), command.spec.flags.contains(Flags::BLOCKING)) {
                        (true, true) => "waiting for an element".to_owned(),
                        (true, false) => "a transaction".to_owned(),
                        (false, _) => format!("'{}'", command.full_name),
                    },
                    String::from_utf8_lossy(key.bytes()),
                ))),
            },
        }
    }

    /// Runs a request with one key that is written to the origin.
    pub(in crate::engine) async fn write_to_origin(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Step {
        let command = self.resolved(args);
        let (mark, mut clock) = (reply.mark(), self.node.clock.instant());
        // This write does not pass the commit of a run, so it inherits no suspensions.
        if let Some(earlier) = session.revocations().cloned() {
            earlier.over().await;
        }
        let done = self.write_in_turn(session, command, args, reply).await;
        session.now = self.node.clock.unix_millis();
        if let (Some(events), Ok(None)) = (session.run.events.take(), &done) {
            self.node.pubsub.channels.notify_all(&events);
        }
        if let Ok(Some(step)) = done {
            reply.rewind(mark);
            return step;
        }
        if let Err(error) = &done {
            reply.rewind(mark);
            self.answer_error(session, error, reply);
        }
        self.account(session, command, args, &mut clock, done.is_err());
        Step::Done
    }

    /// Runs the write when all earlier writes of the key have ended. Returns a step if this node
    /// does not own the key, or if the key is no longer written to the origin.
    async fn write_in_turn(
        &self,
        session: &mut Session,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<Option<Step>, CommandError> {
        let topology = self.node.topology.load_full();
        let keys = self.keys(session.db, command, args).map_err(|_| CommandError::Syntax)?;
        let [key] = keys[..] else { unreachable!("a request of several keys is done key by key") };
        let limit = self.node.cache.load_timeout();
        let turn = self.node.writes.turns.take(key.bytes(), limit).await;
        let turn =
            turn.ok_or(CommandError::text("ORIGINDOWN earlier writes are not finished yet; nothing was changed"))?;
        let request = Request { command, args, keys: Ok(&keys), topology: &topology, turn: Default::default() };
        let mark = reply.mark();
        let mut load_results = SmallVec::<LoadResult, 1>::new();
        for _ in 0..MAX_RUNS {
            session.now = self.node.clock.unix_millis();
            reply.rewind(mark);
            match self.prepare(session, &request, &key, &load_results, reply)? {
                Prepared::Nothing => return Ok(None),
                Prepared::Elsewhere(step) => return Ok(Some(step)),
                Prepared::Load(flights) => load_results.extend(self.flights.wait_for(flights).await),
                Prepared::Write { change, is_behind } => {
                    let writes = Arc::clone(&self.node.writes);
                    let written = self.flights.run_detached(async move {
                        if is_behind {
                            behind::write(&writes, *change, turn).await
                        } else {
                            settle(&writes, *change, turn).await
                        }
                    });
                    let settled = tokio::select! {
                        biased;
                        settled = written => settled,
                        () = self.node.writes.behind.journal_hangs(), if is_behind => {
                            return Err(CommandError::text(unsure::JOURNAL_HANGS));
                        }
                    };
                    let settled = settled.ok_or(CommandError::text(UNSURE))??;
                    if command.spec.for_origin().removes_row {
                        reply.rewind(mark);
                        reply.integer(i64::from(settled.rows > 0));
                    }
                    return self.note_replication(session, key.bytes(), settled).await.map(|()| None);
                }
            }
        }
        Err(CommandError::Unsettled)
    }

    /// Runs the command on a copy of the entry, to find the change that the origin must get.
    fn prepare(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        key: &Key<'_>,
        load_results: &[LoadResult],
        reply: &mut Reply,
    ) -> Result<Prepared, CommandError> {
        let (command, args, keys) = (request.command, request.args, std::slice::from_ref(key));
        let mut keyspace = self.lock(keys, session);
        self.begin_changes(request, &mut keyspace);
        if !self.node.roles.is_owned_alone(key.slot()) {
            match self.route_request(session, request, keys, &mut keyspace, reply)? {
                Some(Step::Done) => return Ok(Prepared::Nothing),
                Some(step) => return Ok(Prepared::Elsewhere(step)),
                None => sweep::look_through_keys(&self.node.cache, &mut keyspace, keys, true),
            }
        }
        let written = self.node.cache.origin.as_ref().and_then(|origin| origin.writes_of(key.bytes()));
        let Some((group, rules)) = written else {
            drop(keyspace);
            return Ok(Prepared::Elsewhere(self.run(session, request, reply, &[], &mut self.node.clock.instant())));
        };
        // If the group was write-behind before, an earlier change of the key may still be pending.
        // It must not reach the database after this one, so both are written together.
        let is_behind =
            rules.group.write == WriteStrategy::Behind || self.node.writes.behind.is_pending(&mut keyspace, key);
        let used_once = (!load_results.is_empty()).then(|| self.use_once(&mut keyspace, request, keys, load_results));
        let presence = keyspace.presence(key);
        let copied = Copied::of(&mut keyspace, key, command.spec.for_origin(), args, is_behind);
        if let Some(used_once) = used_once {
            used_once.remove(&mut keyspace);
        }
        // The reply to a removal says whether the key existed. Without write-behind, the database
        // reports this when it removes the row. With write-behind, the row is removed after the
        // reply, so the key must be loaded first.
        let is_asked = is_behind && command.spec.for_origin().removes_row;
        if presence == Presence::Missing && (is_asked || self.loads(session, command, args)) {
            drop(keyspace);
            return self.flights.join(keys, load_results, session.now).map(Prepared::Load);
        }
        self.commit(session, request, &mut keyspace);
        session.run.events = None;
        let ran = scratch::run(session.now, key, copied.as_ref(), |keys, keyspace| {
            KeyedRequest { command, args, keys }.run_with_events(&self.node, session, keyspace, reply)
        })?;
        let Some(change) = change::of(command.spec.for_origin(), args, &rules.group, &ran)? else {
            return Ok(Prepared::Nothing);
        };
        let change = Box::new(OriginWrite {
            key: bytes::Bytes::copy_from_slice(key.bytes()),
            base: self.node.cache.freshness.recent.seen_by_entry(key.slot(), key.bytes()),
            fence: keyspace.begin_load(key),
            began: std::time::Instant::now(),
            existed: ran.before.is_some(),
            after: match (ran.after, copied.and_then(Copied::into_former)) {
                (Some(_), Some(former)) => After::Changed { former },
                (after, _) => After::Whole(after),
            },
            deadline: ran.deadline,
            group,
            rules,
            change,
        });
        Ok(Prepared::Write { change, is_behind })
    }

    /// Makes the session's reply wait for two conditions. Every replica that can be promoted must
    /// have the write, because otherwise a new owner could serve the old value. And other nodes
    /// must no longer answer reads from an older copy.
    async fn note_replication(
        &self,
        session: &mut Session,
        key: &[u8],
        settled: AcceptedChange,
    ) -> Result<(), CommandError> {
        let AcceptedChange { mut recorded, has_moved, .. } = settled;
        if let Some(member) = self.node.member() {
            // The slot may have lost its replicas while the journal or the origin was written.
            let key = self.key(0, key);
            member.replication.await_missing_replicas(key.slot(), &mut recorded);
            session.await_older_copies(member, &key);
        }
        if let (Some(member), false) = (self.node.member(), recorded.is_empty()) {
            let replicated = session.replicated.get_or_insert_default();
            replicated.unacknowledged.by_all = true;
            replicated.unacknowledged.recorded.absorb(&recorded);
            member.replication.remember(&mut replicated.written, &recorded);
        }
        if has_moved { self.remove_at_owner(session, key).await } else { Ok(()) }
    }

    /// Removes the key at its new owner, because the database has another value now.
    async fn remove_at_owner(&self, session: &mut Session, key: &[u8]) -> Result<(), CommandError> {
        let mut own = session.for_a_part(EntryPort::Open, self.node.clock.unix_millis());
        let (args, mut reply) = ([&b"FOREBAY.INVALIDATE"[..], key], Reply::new());
        // Boxed, because `execute` can call this function, and a future cannot contain itself.
        let step = Box::pin(self.execute(&mut own, Args::from(&args[..]), &mut reply)).await;
        self.absorb(session, own);
        match (step, reply.len()) {
            (Step::Done, 1..) if reply.chunks().next().is_some_and(|reply| reply.first() == Some(&b':')) => Ok(()),
            _ => Err(CommandError::text(UNSURE)),
        }
    }

    /// Runs a request with several keys as one request for each key. Writes of the same key keep
    /// their order.
    pub(in crate::engine) fn key_by_key<'a>(
        &'a self,
        session: &'a mut Session,
        args: Args<'a>,
        reply: &'a mut Reply,
        merge: Merge,
    ) -> BoxFuture<'a, Result<(), CommandError>> {
        // Each part is a request, which can call this function again. The compiler accepts that
        // only if the type of the future is named.
        Box::pin(self.do_key_by_key(session, args, reply, merge))
    }

    async fn do_key_by_key(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        merge: Merge,
    ) -> Result<(), CommandError> {
        let command = self.resolved(args);
        let units = units(command, args).ok_or(CommandError::Arity(command.full_name))?;
        let mut merged = Merged::of(merge, units.len());
        let (protocol, before) = (reply.protocol(), units.first().map_or(1, KeyArgs::first));
        let requests: Vec<_> = units.iter().map(|unit| unit.request(args, before)).collect();
        let mut parts: Vec<BoxFuture<'_, (Session, ForwardOutcome)>> = Vec::with_capacity(units.len());
        for request in &requests {
            let own = session.for_a_part(EntryPort::Open, self.node.clock.unix_millis());
            parts.push(Box::pin(self.run_one(own, request, protocol)));
        }
        // The futures start in order, and each one joins the queue of its key when it starts. So
        // two writes of one key are made in their order.
        let done: Vec<(Session, ForwardOutcome)> =
            futures_util::stream::iter(parts).buffered(MAX_AT_ONCE).collect().await;
        let (mut result, mut is_begun) = (Ok(()), false);
        for (at, (own, outcome)) in done.into_iter().enumerate() {
            self.absorb(session, own);
            let added = match outcome {
                ForwardOutcome::Replied(content) => merged.add(&[at], content),
                ForwardOutcome::Again { .. } => Err(CommandError::Down),
                ForwardOutcome::Uncertain => Err(forward::uncertain()),
                ForwardOutcome::Refused(error) => Err(error),
            };
            is_begun |= added.is_ok();
            result = result.and(added);
        }
        result.map_err(|error| if is_begun { unsure::after_a_part(error, unsure::PARTLY_DONE) } else { error })?;
        merged.write(reply);
        Ok(())
    }

    async fn run_one(&self, mut own: Session, request: &[&[u8]], protocol: Protocol) -> (Session, ForwardOutcome) {
        let outcome = self.run_part(&mut own, Args::from(request), protocol).await;
        (own, outcome)
    }
}

/// The error for a write that the database may have made, or that it has made while the new owner
/// of the key could not be notified.
const UNSURE: &str = "ORIGINUNSURE the write may have been made, and the cache may have the old value for a while";

#[cfg(test)]
mod tests;
