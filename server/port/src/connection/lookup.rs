//! The path of a read through the cache. At each step, the read can still go to Postgres.
//!
//! 1. The session must be known and fit, which may need a probe.
//! 2. The cluster must have said that it caches the query. Until then, each read is *offered* to it
//!    in the background, and counts towards the query's admission.
//! 3. Postgres must have run the query once for a client of this port, and shown its columns.
//! 4. A barrier must cover the port's signs.
//! 5. A local copy has the result, or the cluster returns it, after a load if necessary.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::{QueryKey, WireResult, is_relative_time, key_of};
use smallvec::SmallVec;

use super::Connection;
use crate::Shared;
use crate::cluster::facts::{Knowledge, PortSwitches};
use crate::cluster::{Answer, COMMAND, Urgency};
use crate::conversation::read::{MAX_RESULT, ReadRequest};
use crate::local::Holder;
use crate::message::InvalidLength;
use crate::session::{Fitness, KnownSession};
use crate::statement::Read;
use crate::texts::{Text, Variant};

/// The longest wait for a load. The nodes' own limit is usually shorter (`--origin-load-timeout`).
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause of a query after the cluster has returned an error, or a result that the port cannot
/// use.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

/// The time without a probe after one has failed.
const PAUSE_AFTER_PROBE: Duration = Duration::from_secs(10);

/// Postgres ends a session that has been idle for too long, and does not see hits. So a read goes
/// to Postgres if this share of the session's timeout has passed.
const SHARE_OF_IDLE_TIMEOUT: u32 = 16;

/// The longest wait for a query's admission, and the interval of its offers, while the cluster
/// learns at first sight.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);
const ADMISSION_INTERVAL: Duration = Duration::from_millis(2);

/// The buffer for replies is freed if it has grown beyond this size.
const MAX_IDLE_REPLY: usize = 64 << 10;

impl Connection {
    /// Answers the read from the cache, or lets it go to Postgres.
    #[inline]
    pub(super) async fn answer(&mut self, request: ReadRequest) -> Result<(), InvalidLength> {
        let (statement, knowledge) = (Arc::clone(&request.statement), self.shared.facts.knowledge().clone());
        let (Some(read), Some(knowledge)) = (&statement.read, knowledge) else {
            self.conversation.decline(request, None);
            return Ok(());
        };
        let session = self.fit_session(read, &knowledge).await?;
        let Some((variant, key)) = session.and_then(|session| self.key(&request, read, &session)) else {
            self.conversation.decline(request, None);
            return Ok(());
        };
        let switches = knowledge.switches;
        if switches.learns_at_first_sight {
            Box::pin(self.shared.await_admission(&read.lifted.text, &variant, &key)).await;
        }
        let is_verified = variant.verified.load().is_some() || switches.learns_at_first_sight;
        if !variant.is_cached.load(Relaxed) {
            self.shared.offer_later(&read.lifted.text, &variant, key);
        } else if is_verified && self.await_barrier(switches).await {
            let holder = self.shared.local.holder();
            if let Some(copy) = holder.as_ref().and_then(|holder| self.local_copy(holder, &key)) {
                let is_hit = self.deliver(request, variant, &copy, switches);
                self.shared.counters.local_hits.fetch_add(is_hit.into(), Relaxed);
                return Ok(());
            }
            let mut reply = std::mem::take(&mut self.reply);
            match self.fetch(&variant, &key, holder, &mut reply).await {
                Some(result) => drop(self.deliver(request, variant, result, switches)),
                None => self.conversation.decline(request, None),
            }
            if reply.capacity() <= MAX_IDLE_REPLY {
                self.reply = reply;
            }
            return Ok(());
        }
        self.conversation.decline(request, (!is_verified).then_some(variant));
        Ok(())
    }

    /// The facts of the session, if the cache may answer it.
    #[inline]
    async fn fit_session(
        &mut self,
        read: &Read,
        knowledge: &Knowledge,
    ) -> Result<Option<Arc<KnownSession>>, InvalidLength> {
        let mut fitness = self.conversation.session.fitness(&self.shared.sessions, knowledge.epoch);
        let has_failed = self.failed_probe_at.is_some_and(|at| at.elapsed() < PAUSE_AFTER_PROBE);
        let is_promising = || read.lifted.text.was_cached.load(Relaxed) || !read.lifted.text.pause.is_on();
        if matches!(fitness, Fitness::NeedsProbe) && is_promising() && !has_failed {
            Box::pin(self.probe()).await?;
            fitness = self.conversation.session.fitness(&self.shared.sessions, knowledge.epoch);
            self.failed_probe_at = matches!(fitness, Fitness::NeedsProbe).then(Instant::now);
        }
        let Fitness::Known(session) = fitness else { return Ok(None) };
        let is_idle = |timeout| self.replied_at.elapsed() > timeout / SHARE_OF_IDLE_TIMEOUT;
        let is_fit = session.facts.identity == knowledge.identity && !session.facts.idle_timeout.is_some_and(is_idle);
        Ok((is_fit && self.conversation.is_quiet() && self.conversation.session.may_hit()).then_some(session))
    }

    async fn probe(&mut self) -> Result<(), InvalidLength> {
        self.shared.counters.probes.fetch_add(1, Relaxed);
        self.begin_at_postgres().await?;
        self.conversation.probe(&mut self.server.output);
        self.await_probe().await
    }

    /// The query and the key of a read. `None` if it cannot be cached now.
    #[inline]
    fn key(&mut self, request: &ReadRequest, read: &Read, session: &KnownSession) -> Option<(Arc<Variant>, QueryKey)> {
        let binding = request.binding(&self.client.input).filter(|binding| binding.count == read.lifted.parameters)?;
        if read.lifted.depends_on_parse && !request.has_text() {
            let at_parse = self.shared.sessions.get(&read.parsed_in?)?;
            (at_parse.profile_digest == session.profile_digest).then_some(())?;
        }
        let formats: SmallVec<i16, 32> = binding.result_formats().collect();
        let description = request.statement.description.lock();
        let variant = self.shared.texts.variant(&read.lifted.text, session, &description.parameters, &formats);
        // Postgres refuses a list of formats that does not fit the columns.
        let fits = |columns: &[u8]| columns.starts_with(&(binding.result_format_count() as u16).to_be_bytes());
        let is_unfit = || variant.verified.load().as_ref().is_some_and(|verified| !fits(&verified.columns));
        if variant.pause.is_on() || binding.result_format_count() > 1 && is_unfit() {
            return None;
        }
        let json = &mut self.parameters;
        json.clear();
        json.push(b'[');
        binding.write_values(&variant.types, json)?;
        json.extend_from_slice(&read.lifted.values);
        json.pop_if(|last| *last == b',');
        json.push(b']');
        // `now` means the start of the client's transaction.
        if str::from_utf8(json).is_ok_and(is_relative_time) {
            return None;
        }
        let key = key_of(variant.handle.as_bytes(), json).ok()?;
        Some((variant, key))
    }

    /// False if the read must go to Postgres.
    #[inline]
    async fn await_barrier(&mut self, switches: PortSwitches) -> bool {
        self.shared.is_current(switches) || Box::pin(self.shared.await_signs(switches.learns_at_first_sight)).await
    }

    #[inline]
    fn local_copy(&self, holder: &Holder, key: &[u8]) -> Option<Bytes> {
        if holder.needs_renewal() {
            self.shared.request_barrier(0);
        }
        holder.has_lease().then(|| holder.copies.lock().get(key))?
    }

    /// Gets the result from the cluster, and lets the holder keep it.
    #[inline]
    async fn fetch<'r>(
        &mut self,
        variant: &Variant,
        key: &[u8],
        mut holder: Option<Arc<Holder>>,
        reply: &'r mut Vec<u8>,
    ) -> Option<&'r [u8]> {
        let (shared, claim) = (&self.shared, holder.as_ref().and_then(|holder| holder.copies.lock().claim(key)));
        loop {
            let request = [COMMAND, b"READ", key, holder.as_ref().map_or(&[], |holder| &holder.name)];
            let request = &request[..3 + usize::from(holder.is_some())];
            let reading = shared.cluster.call(request, Urgency::Optional, READ_TIMEOUT, reply);
            let answer =
                self.cancel.unless_cancelled(reading).await?.inspect_err(|_| shared.facts.note_silence()).ok()?;
            let has_lost_holder = answer == Answer::NoHolder;
            match holder.take_if(|_| has_lost_holder) {
                Some(lost) => lost.fail(),
                None => break,
            }
        }
        match Answer::read(reply)? {
            Answer::Value(result) => {
                if let Some((holder, claim)) = holder.zip(claim) {
                    holder.copies.lock().store(key, claim, result);
                }
                return Some(result);
            }
            Answer::Strings(mut passing) => return passing.next(),
            Answer::Bypass(_) => variant.is_cached.store(false, Relaxed),
            // The load has failed for this key. Postgres gives the client its own error.
            Answer::Error(text) if text.starts_with(b"ORIGINERR") => {}
            _ => variant.pause.begin(PAUSE_AFTER_FAILURE),
        }
        None
    }

    /// Answers with the result, if it has the columns that the client expects. False if Postgres answers.
    #[inline]
    fn deliver(&mut self, request: ReadRequest, variant: Arc<Variant>, result: &[u8], switches: PortSwitches) -> bool {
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
            Some(result) if is_as_prepared(&result) && self.conversation.can_answer(&request, &result) => {
                if !self.shared.freshness.has_reached(result.position) && !switches.ignores_positions {
                    self.shared.note_sign(true);
                }
                self.shared.counters.hits.fetch_add(1, Relaxed);
                let (input, outputs) = (&mut self.client.input, [&mut self.client.output, &mut self.server.output]);
                self.conversation.answered(request, (result, &variant.profile), input, outputs);
                return true;
            }
            Some(_) => self.conversation.decline(request, verified.is_none().then_some(variant)),
            None => {
                variant.verified.store(None);
                self.conversation.decline(request, Some(variant));
            }
        }
        false
    }
}

impl Shared {
    /// Offers a read without delaying it. While too many offers wait, it is not counted.
    fn offer_later(self: &Arc<Self>, text: &Arc<Text>, variant: &Arc<Variant>, key: QueryKey) {
        let Ok(permit) = Arc::clone(&self.cluster.offers).try_acquire_owned() else { return };
        let (shared, text, variant) = (Arc::clone(self), Arc::clone(text), Arc::clone(variant));
        tokio::spawn(async move {
            shared.offer(&text, &variant, &key).await;
            drop(permit);
        });
    }

    async fn await_admission(&self, text: &Text, variant: &Variant, key: &[u8]) {
        let began = Instant::now();
        while !variant.is_cached.load(Relaxed) && !variant.pause.is_on() {
            self.offer(text, variant, key).await;
            if began.elapsed() > ADMISSION_TIMEOUT {
                variant.pause.begin(ADMISSION_TIMEOUT);
            }
            tokio::time::sleep(ADMISSION_INTERVAL).await;
        }
    }

    async fn offer(&self, text: &Text, variant: &Variant, key: &[u8]) {
        let request = [COMMAND, b"OFFER", key, variant.definition.as_bytes(), variant.refusal.as_bytes()];
        let pause = match self.cluster.call(&request, Urgency::Optional, OFFER_TIMEOUT, &mut Vec::new()).await {
            Ok(Answer::Ok) => {
                text.was_cached.store(true, Relaxed);
                return variant.is_cached.store(true, Relaxed);
            }
            Ok(Answer::Bypass(pause)) => pause,
            _ => PAUSE_AFTER_FAILURE,
        };
        variant.pause.begin(pause);
        text.pause.begin(pause);
    }
}
