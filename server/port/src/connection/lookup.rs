//! The path of a read through the cache. At each step, the read can still go to Postgres.
//!
//! 1. The session must be known and fit, which may need a probe.
//! 2. The cluster must have said that it caches the query. Until then, each read is *offered* to it
//!    in the background, and counts towards the query's admission.
//! 3. Postgres must have run the query once for a client of this port, and shown its columns.
//! 4. A barrier must cover the port's signs.
//! 5. A local copy has the result, or the cluster returns it, after a load if necessary.
//! 6. If the read compares columns with the clock, the result must be exact at its times.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::WireResult;

use super::Connection;
use super::key::ReadKey;
use crate::clock::Coverage;
use crate::cluster::facts::{Knowledge, PortSwitches};
use crate::conversation::read::{MAX_RESULT, ReadRequest};
use crate::conversation::unprepared::Preparation;
use crate::local::Holder;
use crate::message::InvalidLength;
use crate::results::NoResult;
use crate::session::{Fitness, KnownSession};
use crate::statement::{Description, Read};
use crate::status::BypassReason;
use crate::texts::{Variant, Witness};

/// The pause of a query after the cluster has returned an error, or a result that the port cannot
/// use.
pub(super) const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

/// The time without a probe after one has failed.
const PAUSE_AFTER_PROBE: Duration = Duration::from_secs(10);

/// Postgres ends a session that has been idle for too long, and does not see hits. So a read goes
/// to Postgres if this share of the session's timeout has passed.
const SHARE_OF_IDLE_TIMEOUT: u32 = 16;

/// The buffer for replies is freed if it has grown beyond this size.
const MAX_IDLE_REPLY: usize = 64 << 10;

impl Connection {
    /// Answers the read from the cache, or lets it go to Postgres.
    #[inline]
    pub(super) async fn answer(&mut self, request: ReadRequest) -> Result<(), InvalidLength> {
        let (statement, knowledge) = (Arc::clone(&request.statement), self.shared.facts.knowledge().clone());
        let (Some(read), Some(knowledge)) = (&statement.read, knowledge) else {
            self.bypass(request, BypassReason::NoAnswer, None);
            return Ok(());
        };
        let switches = knowledge.switches;
        let (session, found, is_cached) = loop {
            let Some(session) = self.fit_session(read, &knowledge).await? else {
                self.bypass(request, BypassReason::Session, None);
                return Ok(());
            };
            let found = match self.key(&request, read, (&session, &knowledge)) {
                Ok(found) => found,
                Err(reason) => {
                    self.bypass(request, reason, None);
                    return Ok(());
                }
            };
            if switches.learns_at_first_sight {
                Box::pin(self.shared.await_admission(&read.lifted.text, &found.variant, &found.key)).await;
            }
            let is_cached = found.variant.is_cached.load(Relaxed);
            let is_replaced = switches.learns_at_first_sight && found.variant.successor.load().is_some();
            if is_cached && found.times.has_now() && self.conversation.has_deferred_begin() {
                // Later statements of the transaction must get the same `now()`.
                Box::pin(self.catch_up()).await?;
            } else if !is_replaced
                && !(is_cached && found.variant.profile.inputs.is_some() && self.conversation.session.end_doubt())
            {
                break (session, found, is_cached);
            }
        };
        let is_verified = found.variant.verified.load().is_some() || switches.learns_at_first_sight;
        if !is_cached {
            self.shared.offer_later(&read.lifted.text, &found.variant, found.key);
            self.timed = Some((Arc::clone(&found.variant), Instant::now()));
            self.bypass(request, BypassReason::NotCached, (!is_verified).then_some(found.variant));
        } else if !is_verified {
            self.bypass(request, BypassReason::Unverified, Some(found.variant));
        } else if self.shared.await_barrier(switches).await {
            self.look_up(request, found, (&session, switches)).await;
        } else {
            self.bypass(request, BypassReason::FeedBehind, None);
        }
        Ok(())
    }

    /// Answers a `Parse` with the description of its text's witness, or lets it go to Postgres.
    pub(super) async fn prepare(&mut self, preparation: Preparation) -> Result<(), InvalidLength> {
        match self.known_description(&preparation).await? {
            Some(known) => self.conversation.answer_preparation(
                preparation,
                known,
                &mut self.client.input,
                &mut self.client.output,
            ),
            None => self.conversation.decline_preparation(preparation),
        }
        Ok(())
    }

    async fn known_description(&mut self, preparation: &Preparation) -> Result<Option<Description>, InvalidLength> {
        let read = preparation.statement.read.as_ref().filter(|read| read.lifted.text.has_witnesses());
        let Some((read, knowledge)) = read.zip(self.shared.facts.knowledge().clone()) else { return Ok(None) };
        let (session, lifted) = (self.fit_session(read, &knowledge).await?, &read.lifted);
        let fits = |witness: &Arc<Witness>| {
            let has_types = !preparation.describes || witness.description.parameters.len() == lifted.parameters;
            has_types && (witness.parameters, &witness.values) == (lifted.parameters, &lifted.values)
        };
        let Some(witness) = session.and_then(|it| lifted.text.witness(&it.profile_digest)).filter(fits) else {
            return Ok(None);
        };
        if !self.shared.await_barrier(knowledge.switches).await {
            return Ok(None);
        }
        let (holder, mut reply) = (self.shared.local.holder(), Vec::new());
        let copy = holder
            .as_ref()
            .filter(|holder| self.shared.has_lease(holder))
            .and_then(|it| it.copies.lock().peek(&witness.key));
        let result = match &copy {
            Some(copy) => Some(&copy[..]),
            None => self.fetch(&witness.variant, &witness.key, holder, &mut reply).await.ok(),
        };
        if result.and_then(WireResult::split).is_some_and(|result| result.position <= witness.position) {
            return Ok(Some(witness.description.clone()));
        }
        lifted.text.remove_witness(&witness);
        Ok(None)
    }

    /// If the read succeeds at Postgres, `verifies` gets its columns.
    fn bypass(&mut self, request: ReadRequest, reason: BypassReason, verifies: Option<Arc<Variant>>) {
        self.shared.counters.count_bypass(reason);
        self.conversation.decline(request, verifies);
    }

    /// The facts of the session, if the cache may answer it.
    #[inline]
    async fn fit_session(
        &mut self,
        read: &Read,
        knowledge: &Knowledge,
    ) -> Result<Option<Arc<KnownSession>>, InvalidLength> {
        let mut fitness = self.conversation.session.fitness(&self.shared.sessions, knowledge);
        let has_failed = self.failed_probe_at.is_some_and(|at| at.elapsed() < PAUSE_AFTER_PROBE);
        let is_promising = || read.lifted.text.was_cached.load(Relaxed) || !read.lifted.text.pause.is_on();
        if matches!(fitness, Fitness::NeedsProbe) && is_promising() && !has_failed {
            Box::pin(self.probe()).await?;
            fitness = self.conversation.session.fitness(&self.shared.sessions, knowledge);
            self.failed_probe_at = matches!(fitness, Fitness::NeedsProbe).then(Instant::now);
        }
        let Fitness::Known(session) = fitness else { return Ok(None) };
        let is_idle = |timeout| self.replied_at.elapsed() > timeout / SHARE_OF_IDLE_TIMEOUT;
        let is_fit = *self.conversation.server.as_ref().unwrap_or(&session.facts.identity) == knowledge.identity
            && !session.facts.idle_timeout.is_some_and(is_idle);
        Ok((is_fit && self.conversation.is_quiet() && self.conversation.session.may_hit()).then_some(session))
    }

    /// A session whose reads all follow a `SET LOCAL` would otherwise need a probe in each transaction.
    pub(super) async fn probe_if_unknown(&mut self) -> Result<(), InvalidLength> {
        let knowledge = self.shared.facts.knowledge().clone();
        match knowledge.map(|knowledge| self.conversation.session.fitness(&self.shared.sessions, &knowledge)) {
            Some(Fitness::NeedsProbe) => self.probe().await,
            _ => Ok(()),
        }
    }

    async fn probe(&mut self) -> Result<(), InvalidLength> {
        self.shared.counters.probes.fetch_add(1, Relaxed);
        self.needs_idle_probe = !self.conversation.session.is_idle();
        if self.conversation.has_deferred_begin() {
            self.catch_up().await?;
        }
        self.conversation.probe(&mut self.server.output);
        self.await_probe().await
    }

    /// Answers with a local copy or with the cluster's result, if there is one.
    #[inline]
    async fn look_up(&mut self, request: ReadRequest, found: ReadKey, context: (&KnownSession, PortSwitches)) {
        let holder = self.shared.local.holder();
        if let Some(copy) = holder.as_ref().and_then(|holder| self.shared.local_copy(holder, &found.key, &found.times))
        {
            let is_hit = self.deliver(request, found, &copy, context);
            self.shared.counters.local_hits.fetch_add(is_hit.into(), Relaxed);
            return;
        }
        let mut reply = std::mem::take(&mut self.reply);
        match self.fetch(&found.variant, &found.key, holder, &mut reply).await {
            Ok(result) => drop(self.deliver(request, found, result, context)),
            Err(reason) => self.bypass(request, reason, None),
        }
        if reply.capacity() <= MAX_IDLE_REPLY {
            self.reply = reply;
        }
    }

    /// Gets the result from the cluster, unless the client cancels its read.
    #[inline]
    async fn fetch<'r>(
        &mut self,
        variant: &Variant,
        key: &[u8],
        holder: Option<Arc<Holder>>,
        reply: &'r mut Vec<u8>,
    ) -> Result<&'r [u8], BypassReason> {
        match self.cancel.unless_cancelled(self.shared.fetch(key, holder, reply)).await {
            Some(Ok(result)) => return Ok(result),
            Some(Err(NoResult::NotCached)) => {
                variant.is_cached.store(false, Relaxed);
                return Err(BypassReason::NotCached);
            }
            Some(Err(NoResult::Refused)) => variant.pause.begin(PAUSE_AFTER_FAILURE),
            Some(Err(NoResult::Failed)) | None => {}
        }
        Err(BypassReason::NoAnswer)
    }

    /// Answers with the result, if it has the columns that the client expects. False if Postgres answers.
    #[inline]
    fn deliver(
        &mut self,
        request: ReadRequest,
        ReadKey { variant, key, times }: ReadKey,
        result: &[u8],
        (session, switches): (&KnownSession, PortSwitches),
    ) -> bool {
        let result = WireResult::split(result);
        let verified = variant.verified.load();
        let is_verified = |result: &WireResult<'_>| match verified.as_deref() {
            Some(verified) => verified.columns == result.columns,
            None => switches.learns_at_first_sight,
        };
        // Postgres refuses a prepared statement whose columns have changed since its `Parse`.
        let statement = &request.statement;
        let is_as_prepared = |result: &WireResult<'_>| match statement.description.lock().columns.as_deref() {
            _ if request.has_text() => true,
            Some(columns) => columns == result.columns,
            None => verified.as_ref().zip(statement.read.as_ref()).is_some_and(|(it, read)| it.at <= read.parsed_at),
        };
        match result.filter(|result| result.rows.len() <= MAX_RESULT).filter(is_verified) {
            Some(result) if times.coverage(result.interval) != Coverage::Exact => {
                self.bypass(request, BypassReason::Clock, None)
            }
            Some(result) if is_as_prepared(&result) && self.conversation.can_answer(&request, &result) => {
                self.shared.note_hit(&result, switches);
                let is_witness = |read: &&Read| !read.has_witness.load(Relaxed) && result.position <= read.parsed_after;
                if let Some(read) = statement.read.as_ref().filter(|read| request.was_prepared() && is_witness(read)) {
                    let parameters = statement.description.lock().parameters.clone();
                    read.has_witness.store(true, Relaxed);
                    read.lifted.text.add_witness(Witness {
                        profile_digest: session.profile_digest,
                        parameters: read.lifted.parameters,
                        values: read.lifted.values.clone(),
                        description: Description { parameters, columns: Some(Bytes::copy_from_slice(result.columns)) },
                        position: read.parsed_after,
                        variant: Arc::clone(&variant),
                        key,
                    });
                }
                let (input, outputs) = (&mut self.client.input, [&mut self.client.output, &mut self.server.output]);
                self.conversation.answered(request, (result, &variant.profile), input, outputs);
                return true;
            }
            Some(_) => self.bypass(request, BypassReason::Unverified, verified.is_none().then_some(variant)),
            None => {
                variant.verified.store(None);
                self.bypass(request, BypassReason::Unverified, Some(variant));
            }
        }
        false
    }
}
