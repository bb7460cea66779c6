//! The replica's end of an [`EffectStream`]: applies the records that an owner of slots sends to this node.

mod applying;
pub(super) mod pacing;
pub(super) mod resync;
pub(super) mod state;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{Duration, Instant};

use arrayvec::ArrayVec;
use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::peer::inline;
use forebay_cluster::state::Position;
use forebay_store::{Keyspace, MAX_PREFETCHED, UnixMillis};
use futures_util::TryFutureExt;
use smallvec::SmallVec;

use super::aof::DiskAcks;
use super::catch_up::backlog::Lane;
use super::effect::frames::{Assembler, whole_records};
use super::effect::huge::Arrivals;
use super::effect::{Effect, Lag, MalformedRecord, Record, ReplicaReply};
use super::owner::outbox::FRAME;
use super::read_leases::{LeaseHolder, ReplicaReads};
use super::slots::state::SlotState;
use super::{EffectStream, Host, Replication};
use crate::base::changes::RenameKind;
use crate::base::stall;
use pacing::Pacing;
use state::{ApplyError, Event};

/// The longest time that a replica waits for the cluster state that the sender has already applied.
/// After that the stream ends, and the owner opens a new one.
const STATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause of a record that waits for a save, or for memory.
const APPLY_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// The interval at which a replica checks whether it still needs a value whose sender is silent.
const REVIEW_INTERVAL: Duration = Duration::from_millis(20);

/// The most flushed slots of a frame that a worker applies. A test suite's FLUSHDB has a few.
const QUICK_FLUSHES: usize = 32;

/// The reason for which a replica ends a stream.
#[derive(Debug, thiserror::Error)]
enum PeerStreamError {
    #[error(transparent)]
    MalformedRecord(#[from] MalformedRecord),
    #[error("the cluster state of epoch {0}, which the peer uses, has not arrived here")]
    Behind(u64),
    #[error(
        "the peer uses database {db}, but this node was started with {here} databases; hint: start all nodes with the same --databases"
    )]
    Databases { db: u16, here: u16 },
    #[error("the peer has disconnected")]
    Disconnected,
    #[error("the peer has opened a newer connection")]
    Superseded,
}

/// The stream that a record comes from.
#[derive(Clone, Copy)]
pub(super) struct Source<'s> {
    pub(super) from: NodeNumber,
    pub(super) stream: u64,
    /// The number of the sender's latest stream.
    latest: &'s AtomicU64,
    lane: &'s Lane,
}

impl Source<'_> {
    fn is_latest(&self) -> bool {
        self.latest.load(Acquire) == self.stream
    }
}

/// The state of one stream at the replica.
struct Follower<'s> {
    replication: &'s Replication,
    host: &'s dyn Host,
    source: Source<'s>,
    holder: LeaseHolder<'s>,
    arrivals: Arrivals,
    pacing: Pacing,
    disk_acks: DiskAcks,
    /// The count of the numbered records so far, which acknowledgements report.
    records: u64,
    replies: Vec<u8>,
}

impl<'s> Follower<'s> {
    fn new(replication: &'s Replication, host: &'s dyn Host, source: Source<'s>) -> Self {
        let (holder, (arrivals, pacing, disk_acks, records, replies)) =
            (LeaseHolder::new(replication, source.stream), Default::default());
        Follower { replication, host, source, holder, arrivals, pacing, disk_acks, records, replies }
    }

    /// Applies a frame's records, and returns the replies if they are due. A timer passes an empty frame.
    async fn on_frame(
        &mut self,
        mut frame: Bytes,
        assembler: &mut Assembler,
    ) -> Result<Option<Vec<u8>>, PeerStreamError> {
        let Follower { replication, host, .. } = *self;
        if !self.source.is_latest() {
            return Err(PeerStreamError::Superseded);
        }
        replication.review(self.source.stream, &mut self.arrivals);
        let (time, has_readers) = (host.now(), replication.has_readers() || self.holder.is_active());
        if frame.len() >= FRAME || stall::is_on() {
            inline::yield_to_runtime().await;
        }
        let (mut prefetched, mut quick_flushes, now) = (0usize, QUICK_FLUSHES, replication.clocks.earliest(time));
        while let Some(bytes) = assembler.next(&mut frame)? {
            prefetched = prefetched.checked_sub(1).unwrap_or_else(|| replication.prefetch(host, &frame));
            let record = Record::read(&bytes)?;
            if self.on_control_record(&record) {
                continue;
            }
            if bytes.len() >= FRAME || !is_quick(&record, &mut quick_flushes) {
                self.pacing.hurry();
                inline::yield_to_runtime().await;
            }
            self.on_record(&record, &bytes, now).await?;
        }
        Ok(self.acknowledge(has_readers, time))
    }

    /// Handles a record about clocks, disks or read leases. False for any other record.
    fn on_control_record(&mut self, record: &Record<'_>) -> bool {
        match *record {
            Record::Clock { now } => {
                self.replication.clocks.note(self.source.from, now, self.host.now());
                ReplicaReply::Clock { now: self.host.now() }.write(&mut self.replies);
            }
            Record::Sync => self.disk_acks.is_requested = true,
            _ if self.holder.take(self.host, record) => {
                self.records += u64::from(record.is_numbered());
                self.pacing.hurry();
            }
            _ => return false,
        }
        true
    }

    /// Applies a record about a slot's data, once memory and a running save allow it.
    async fn on_record(&mut self, record: &Record<'_>, bytes: &Bytes, now: UnixMillis) -> Result<(), PeerStreamError> {
        let Follower { replication, host, source, .. } = *self;
        // Checked first, so that the replica does not confirm a record that it cannot store.
        if let Some(db) = record.unknown_db(&|db| host.store().has_database(db)) {
            return Err(PeerStreamError::Databases { db, here: host.store().databases() });
        }
        while host.awaits_memory() {
            inline::yield_to_runtime().await;
            tokio::time::sleep(APPLY_RETRY_INTERVAL).await;
        }
        if matches!(record, Record::Entry { .. } | Record::Continue { .. }) {
            host.note_sync();
        }
        if let Record::Piece { slot, db, key, piece } = *record {
            let key = host.store().key(db, slot, key);
            return Ok(replication
                .take_piece(host, source.stream, &mut self.arrivals, &key, &bytes.slice_ref(piece))
                .or(Err(MalformedRecord))?);
        }
        replication.catch_up_with(record).await?;
        self.records += 1;
        loop {
            if let Some(keyspace) = lock_unless_saving(host, record, now) {
                let numbered = (self.records, record, bytes);
                for reply in
                    replication.apply_record(host, keyspace, &source, numbered, std::mem::take(&mut self.arrivals))?
                {
                    reply.write(&mut self.replies);
                }
                return Ok(());
            }
            inline::yield_to_runtime().await;
            tokio::time::sleep(APPLY_RETRY_INTERVAL).await;
        }
    }

    fn acknowledge(&mut self, has_readers: bool, time: UnixMillis) -> Option<Vec<u8>> {
        let (records, shortage) = (self.records, self.host.shortage(self.source.from));
        self.disk_acks.reply(self.replication.aof(), records, &mut self.replies);
        if !self.pacing.is_due(records, has_readers, time) && shortage.is_none() && self.replies.is_empty() {
            return None;
        }
        self.pacing.note_sent(records, has_readers, time);
        // This reply comes last, so that the owner learns of failed records before it counts them as
        // processed.
        ReplicaReply::Processed { records, has_readers, shortage }.write(&mut self.replies);
        Some(std::mem::take(&mut self.replies))
    }
}

impl Replication {
    /// Applies the records that a peer sends, until the stream ends. Called for each stream that a
    /// peer opens to this node.
    pub async fn follow(&self, host: &dyn Host, from: NodeNumber, stream: EffectStream) {
        // A panic ends the stream as a broken connection does, and the owner opens another one.
        let error = match forebay_tasks::attempt("replica", self.follow_to_end(host, from, stream)).await {
            Ok(Ok(()) | Err(PeerStreamError::Disconnected | PeerStreamError::Superseded)) | Err(_) => return,
            Ok(Err(error)) => error,
        };
        tracing::warn!(peer = from.0, %error, "replication with a peer was interrupted, and starts again");
    }

    async fn follow_to_end(
        &self,
        host: &dyn Host,
        from: NodeNumber,
        stream: EffectStream,
    ) -> Result<(), PeerStreamError> {
        let (EffectStream { outgoing, mut incoming }, (stream, latest)) = (stream, self.begin_stream(from));
        let lane = self.backlog.lane_of(from);
        let mut follower = Follower::new(self, host, Source { from, stream, latest: &latest, lane: &lane });
        let (mut assembler, mut renewal) = (Assembler::default(), pin!(tokio::time::sleep(Duration::ZERO)));
        let send = |replies: Vec<u8>| outgoing.send(Bytes::from(replies)).map_err(|_| PeerStreamError::Disconnected);
        loop {
            let next_renewal = follower.holder.next_renewal();
            if let Some(at) = next_renewal.filter(|at| renewal.deadline().into_std() != *at) {
                renewal.as_mut().reset(at.into());
            }
            let frame = tokio::select! {
                biased;
                frame = incoming.recv() => match frame.inspect(|frame| follower.pacing.note_frame(frame)) {
                    Some(frame) => frame,
                    None => return Ok(()),
                },
                () = self.has_request.notified() => Bytes::new(),
                () = follower.disk_acks.due(self.aof()), if self.aof().is_some() => Bytes::new(),
                () = &mut renewal, if next_renewal.is_some() => Bytes::new(),
                () = async { tokio::time::sleep(REVIEW_INTERVAL).await }, if !follower.arrivals.is_empty() => Bytes::new(),
            };
            if let Some(replies) = follower.on_frame(frame, &mut assembler).await? {
                send(replies).await?;
            }
            if follower.holder.next_renewal().is_some_and(|at| at <= Instant::now()) {
                inline::yield_to_runtime().await;
                let requests = follower.holder.renew(host);
                if !requests.is_empty() {
                    send(requests).await?;
                }
            }
        }
    }

    /// Prefetches the entries and logs that the next records of a frame change, so that their cache
    /// misses overlap. Returns the number of these records.
    fn prefetch(&self, host: &dyn Host, frame: &[u8]) -> usize {
        let (store, records) = (host.store(), || whole_records(frame).take(MAX_PREFETCHED));
        let named = records().filter_map(Record::key_of).filter(|(_, db, _)| store.has_database(*db));
        let keys: ArrayVec<_, MAX_PREFETCHED> = named.map(|(slot, db, name)| store.key(db, slot, name)).collect();
        self.prefetch_logs(&keys);
        store.prefetch(&keys);
        records().count()
    }

    /// Before a `Follow` or `Begin`, waits until this node has applied the cluster state by which
    /// the sender added the replica here.
    async fn catch_up_with(&self, record: &Record<'_>) -> Result<(), PeerStreamError> {
        let (Record::Follow { assigned_at, .. } | Record::Begin { assigned_at, .. }) = record else {
            return Ok(());
        };
        if *self.applied.borrow() >= *assigned_at {
            return Ok(());
        }
        let mut applied = self.applied.subscribe();
        let known = tokio::time::timeout(STATE_TIMEOUT, applied.wait_for(|epoch| epoch >= assigned_at)).await;
        match known {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(PeerStreamError::Behind(*assigned_at)),
        }
    }

    /// Returns a number for a new stream of peer `from`, and a shared cell that always has the
    /// number of the peer's latest stream. The owner may open a new stream before this node has
    /// noticed the end of the old one. Late records of the old stream must not be applied after
    /// records of the new one. So each stream compares its own number with the cell.
    fn begin_stream(&self, from: NodeNumber) -> (u64, Arc<AtomicU64>) {
        let mut latest_streams = self.latest_streams.lock();
        let latest = Arc::clone(latest_streams.entry(from).or_default());
        let stream = self.next_stream();
        latest.store(stream, Release);
        (stream, latest)
    }

    /// Applies a record under the locks of its slots. `number` is the record's number in its
    /// stream. `bytes` is the memory of the record. The store keeps this memory for a large value,
    /// instead of copying the value. Returns a reply for each slot in which the record was not
    /// applied, if the owner must learn of it.
    fn apply_record(
        &self,
        host: &dyn Host,
        mut keyspace: Keyspace<'_>,
        source: &Source<'_>,
        (number, record, bytes): (u64, &Record<'_>, &Bytes),
        mut arrived: Arrivals,
    ) -> Result<SmallVec<ReplicaReply, 1>, PeerStreamError> {
        let (Source { from, stream, lane, .. }, records) = (*source, records_of_slots(record));
        // Checked under the locks: if a newer stream begins after this check, its records of the
        // slots are applied after this record.
        if !source.is_latest() {
            return Err(PeerStreamError::Superseded);
        }
        let has_other_owner = |record: &Record<'_>| self.slot_state(record.slot()).lock().has_other_owner(from);
        let (renames, has_values) = (record.renames(), !arrived.is_empty());
        let is_refused = records.len() > 1 && records.iter().any(has_other_owner)
            || !renames.is_empty() && !self.apply_renames(&mut keyspace, stream, renames, records);
        let (mut replies, mut logged) = (SmallVec::new(), SmallVec::<_, 4>::new());
        for (record, encoded) in records.iter().zip(record.encoded_parts(bytes)) {
            let (slot, mut local) = (record.slot(), self.slot_state(record.slot()).lock());
            let (before, is_catching_up) = (local.position, local.state().is_catching_up_by(stream));
            let done = if !is_refused {
                self.apply_to_slot(host, &mut keyspace, &mut local, source, (record, bytes), &mut arrived)
            } else if local.has_other_owner(from) {
                local.apply(&mut keyspace, slot, Event::Refused { stream }).map(drop)
            } else {
                // If the sender still owns this slot, the replica needs a full sync, because it skips
                // a change.
                local.apply(&mut keyspace, slot, Event::Mismatch { stream }).map(drop)
            };
            match record {
                Record::Effect { effect, .. } if done.is_ok() => {
                    // A partial sync has neither pieces nor other slots.
                    if local.state().is_advancing() && !has_values && renames.iter().all(|it| it.to.slot != slot) {
                        self.backlog.keep_applied(lane, &mut local.last_effect, encoded);
                    }
                    self.count_writes(host, slot, effect);
                }
                Record::Digest { .. } | Record::ReplicaIncomplete { .. } if done.is_ok() => {}
                _ => self.readable.forget(slot),
            }
            if self.aof().is_some() && self.update_aof(&keyspace, &mut local, record, &done, before) {
                logged.push(record);
            }
            let failure = match done {
                Ok(()) => None,
                Err(ApplyError::Malformed) => return Err(MalformedRecord.into()),
                Err(ApplyError::Reported) => continue,
                Err(ApplyError::Diverged) => Some(ReplicaReply::Diverged { slot }),
                Err(ApplyError::Behind) => {
                    let lag = Lag { position: local.position, is_restored: local.state().is_restored() };
                    Some(ReplicaReply::Behind { slot, record: number, lag })
                }
                Err(ApplyError::Refused) => Some(ReplicaReply::Refused { slot, record: number }),
            };
            self.count(record, failure, is_catching_up);
            replies.extend(failure);
        }
        if let Some(aof) = self.aof().filter(|_| !logged.is_empty()) {
            if renames.is_empty() && !has_values {
                aof.append_records(&logged, false);
            } else {
                aof.append_huge(&mut keyspace, renames, &logged.into_iter().cloned().collect::<Vec<_>>(), false);
            }
        }
        let garbage = std::mem::take(keyspace.garbage());
        drop(keyspace);
        // Waking the thread that frees garbage takes longer than freeing a few entries.
        if garbage.is_worth_a_thread() {
            host.reclaim(garbage);
        }
        Ok(replies)
    }

    /// Tells the append-only log the result of a record, which has found its slot at the position `before`.
    /// Returns true for an effect that the caller must append.
    fn update_aof(
        &self,
        keyspace: &Keyspace<'_>,
        local: &mut SlotState,
        record: &Record<'_>,
        done: &Result<(), ApplyError>,
        before: Position,
    ) -> bool {
        let (slot, is_following) = (record.slot(), local.state().is_advancing());
        match (record, done) {
            (_, Err(ApplyError::Diverged | ApplyError::Malformed)) | (Record::Begin { .. }, Ok(())) => {
                self.stop_logging(local, slot);
            }
            (_, Err(ApplyError::Behind)) => self.log_completeness(local, slot),
            (Record::Follow { .. }, Ok(())) if local.state().is_logged() && local.position == before => {
                self.log_completeness(local, slot);
            }
            (Record::Follow { .. } | Record::End { .. }, Ok(())) => self.log_position(keyspace, local, slot),
            (Record::Effect { .. }, Ok(())) if is_following && local.state().is_logged() => return true,
            (Record::Effect { .. }, Ok(())) if is_following => self.aof().into_iter().for_each(|aof| aof.leave_out()),
            _ => {}
        }
        false
    }

    /// Counts the clients' writes in an effect. Fills and removals do not count: most come from the
    /// database or from eviction, so no client's write waits for them.
    fn count_writes(&self, host: &dyn Host, slot: u16, effect: &Effect<'_>) {
        match effect {
            Effect::Put { entry, .. } if forebay_store::is_loaded_entry(entry) => {}
            Effect::Put { .. } | Effect::Run { .. } | Effect::Together { .. } => {
                self.readable.count_write(slot, || host.replica_reads() == ReplicaReads::Auto)
            }
            Effect::Remove { .. } | Effect::Flush { .. } => {}
        }
    }

    fn count(&self, record: &Record<'_>, failure: Option<ReplicaReply>, is_catching_up: bool) {
        match (record, failure) {
            // A partial sync can fail although nothing is wrong, for example after a key has expired.
            (_, Some(_)) if is_catching_up => return,
            (_, None) => self.counts.carried_out.fetch_add(1, Relaxed),
            (Record::Digest { .. } | Record::Effect { .. }, Some(ReplicaReply::Diverged { .. })) => {
                self.counts.repaired.fetch_add(1, Relaxed)
            }
            (_, Some(_)) => return,
        };
        if matches!(record, Record::Digest { .. }) {
            self.counts.compared.fetch_add(1, Relaxed);
        }
    }
}

/// True if a worker thread may apply the record between its clients' requests, because it takes no
/// longer than a request. `flushes` is the number of flushed slots that the frame may still have.
fn is_quick(record: &Record<'_>, flushes: &mut usize) -> bool {
    match record {
        Record::Effect { effect: Effect::Flush { .. }, .. } => {
            flushes.checked_sub(1).map(|left| *flushes = left).is_some()
        }
        Record::Joint { renames, .. } => renames.iter().all(|rename| rename.kind == RenameKind::Move),
        record => matches!(record, Record::Effect { .. }),
    }
}

fn records_of_slots<'a, 'r>(record: &'a Record<'r>) -> &'a [Record<'r>] {
    match record {
        Record::Joint { effects, .. } => effects,
        record => std::slice::from_ref(record),
    }
}

/// Locks the record's slots. `None` if the save under way should read one of its keys first.
fn lock_unless_saving<'h>(host: &'h dyn Host, record: &Record<'_>, now: UnixMillis) -> Option<Keyspace<'h>> {
    // A command runs with the time of the owner's clock, so that both nodes treat the same entries
    // as expired.
    let now = record.time().unwrap_or(now);
    let mut keyspace = match record {
        Record::Joint { effects, .. } => host.store().lock_slots(effects.iter().map(Record::slot), now),
        record => host.store().lock(record.slot(), now),
    };
    let waits = |record: &Record<'_>| match record {
        Record::Effect { slot, effect, .. } => waits_for_save(host, &mut keyspace, *slot, effect),
        _ => false,
    };
    // A rename changes no value, so it need not wait, and neither need the removal of its source.
    (!(host.is_saving() && record.renames().is_empty() && records_of_slots(record).iter().any(waits)))
        .then_some(keyspace)
}

fn waits_for_save(host: &dyn Host, keyspace: &mut Keyspace<'_>, slot: u16, effect: &Effect<'_>) -> bool {
    if let Effect::Together { effects } = effect {
        return effects.iter().any(|it| waits_for_save(host, keyspace, slot, it));
    }
    effect.key().is_some_and(|(db, key)| host.delays_write(keyspace, &host.store().key(db, slot, key)))
}
