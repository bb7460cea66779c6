//! The replica's end of a [`EffectStream`]: applies the records that an owner of slots sends to this node.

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
use forebay_resp::Args;
use forebay_store::{ArrivingEntry, DigestLimits, Key, Keyspace, MAX_PREFETCHED, UnixMillis};
use smallvec::SmallVec;

use super::aof::DiskAcks;
use super::effect::{Effect, MalformedRecord, Record, ReplicaReply};
use super::frames::{Assembler, whole_records};
use super::huge::Arrival;
use super::outbox::FRAME;
use super::pacing::Pacing;
use super::read_leases::{LeaseHolder, ReplicaReads};
use super::slot_log::{Duty, ReplicaState, SlotLog};
use super::{EffectStream, Host, Replication};
use crate::base::{budget, stall};

/// The longest time that a replica waits for the cluster state that the sender has already applied.
/// After that the stream ends, and the owner opens a new one.
const STATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause of a record that waits for a save.
const SAVE_PAUSE: Duration = Duration::from_millis(1);

/// The interval at which a replica checks whether it still needs a value whose sender is silent.
const REVIEW_INTERVAL: Duration = Duration::from_millis(20);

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

/// The reason for which a replica did not apply a record, as it is reported to the owner.
enum Fault {
    /// The replica's data of the slot differs from the owner's.
    Diverged,
    /// The sender does not own the slot, or this node has no replica of it.
    Refused,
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
        let EffectStream { outgoing, mut incoming } = stream;
        let (mut assembler, mut records, (stream, latest)) = (Assembler::default(), 0, self.begin_stream(from));
        let (mut holder, mut arrival, mut pacing) = (LeaseHolder::new(self, stream), None, Pacing::default());
        let mut disk_acks = DiskAcks::default();
        let mut renewal = pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            let next_renewal = holder.next_renewal();
            if let Some(at) = next_renewal.filter(|at| renewal.deadline().into_std() != *at) {
                renewal.as_mut().reset(at.into());
            }
            let mut frame = tokio::select! {
                biased;
                frame = incoming.recv() => match frame.inspect(|frame| pacing.note_frame(frame)) {
                    Some(frame) => frame,
                    None => return Ok(()),
                },
                () = self.has_request.notified() => Bytes::new(),
                () = disk_acks.due(self.aof()), if self.aof().is_some() => Bytes::new(),
                () = &mut renewal, if next_renewal.is_some() => Bytes::new(),
                () = async { tokio::time::sleep(REVIEW_INTERVAL).await }, if arrival.is_some() => Bytes::new(),
            };
            if let Some(arrival) = &mut arrival {
                self.review(stream, arrival);
            }
            let (mut replies, time) = (Vec::new(), host.now());
            let has_readers = self.has_readers() || holder.is_active();
            if frame.len() >= FRAME || stall::is_on() {
                inline::go_home().await;
            }
            let (mut prefetched, now) = (0usize, self.clocks.earliest(time));
            while let Some(bytes) = assembler.next(&mut frame)? {
                prefetched = prefetched.checked_sub(1).unwrap_or_else(|| self.prefetch(host, &frame));
                let record = Record::read(&bytes)?;
                if let Record::Clock { now } = record {
                    self.clocks.note(from, now, host.now());
                    ReplicaReply::Clock { now: host.now() }.write(&mut replies);
                    continue;
                }
                if matches!(record, Record::Sync) {
                    disk_acks.is_requested = true;
                    continue;
                }
                if holder.take(host, &record) {
                    records += u64::from(record.is_numbered());
                    pacing.hurry();
                    continue;
                }
                if bytes.len() >= FRAME || !is_quick(&record) {
                    pacing.hurry();
                    inline::go_home().await;
                }
                // Checked first, so that the replica does not confirm a record that it cannot store.
                if let Some(db) = record.unknown_db(&|db| host.store().has_database(db)) {
                    return Err(PeerStreamError::Databases { db, here: host.store().databases() });
                }
                while matches!(record, Record::Entry { .. } | Record::Piece { .. })
                    && host.awaits_memory(arrival.is_some())
                {
                    budget::note_transfer();
                    tokio::time::sleep(SAVE_PAUSE).await;
                }
                if let Record::Piece { slot, db, key, piece } = record {
                    let key = host.store().key(db, slot, key);
                    self.take_piece(host, (stream, &mut arrival), &key, piece).or(Err(MalformedRecord))?;
                    continue;
                }
                self.catch_up_with(&record).await?;
                records += 1;
                let is_latest = || latest.load(Acquire) == stream;
                loop {
                    if let Some(keyspace) = lock_unless_saving(host, &record, now) {
                        let (stream, record) = ((from, stream, &is_latest as _), (records, &record, &bytes));
                        for reply in self.apply_record(host, keyspace, stream, record, &mut arrival)? {
                            reply.write(&mut replies);
                        }
                        break;
                    }
                    inline::go_home().await;
                    tokio::time::sleep(SAVE_PAUSE).await;
                }
            }
            disk_acks.reply(self.aof(), records, &mut replies);
            let shortage = host.shortage(from);
            if pacing.is_due(records, has_readers, time) || shortage.is_some() || !replies.is_empty() {
                pacing.note_sent(records, has_readers, time);
                // This reply comes last, so that the owner learns of failed records before it
                // counts them as processed.
                ReplicaReply::Processed { records, has_readers, shortage }.write(&mut replies);
                outgoing.send(Bytes::from(replies)).await.map_err(|_| PeerStreamError::Disconnected)?;
            }
            if holder.next_renewal().is_some_and(|at| at <= Instant::now()) {
                inline::go_home().await;
                let requests = holder.renew(host);
                if !requests.is_empty() {
                    outgoing.send(Bytes::from(requests)).await.map_err(|_| PeerStreamError::Disconnected)?;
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
        (from, stream, is_latest): (NodeNumber, u64, &dyn Fn() -> bool),
        (number, record, bytes): (u64, &Record<'_>, &Bytes),
        arrival: &mut Option<Arrival<'_>>,
    ) -> Result<SmallVec<[ReplicaReply; 1]>, PeerStreamError> {
        let (arrived, superseded) = arrival.take().map(Arrival::into_parts).unzip();
        let mut arrived = arrived.flatten();
        let records = records_of_slots(record);
        // Checked under the locks: if a newer stream begins after this check, its records of the
        // slots are applied after this record.
        if !is_latest() {
            return Err(PeerStreamError::Superseded);
        }
        let has_other_owner = |record: &Record<'_>| self.log(record.slot()).lock().has_other_owner(from);
        let is_refused = records.len() > 1 && records.iter().any(has_other_owner);
        let (mut replies, mut logged) = (SmallVec::new(), SmallVec::<[_; 4]>::new());
        for record in records {
            let (slot, mut log) = (record.slot(), self.log(record.slot()).lock());
            let before = log.position;
            let done = match is_refused {
                true if log.has_other_owner(from) => Err(REFUSED),
                // If the sender still owns this slot, the replica needs a full sync, because it skips
                // a change.
                true => log.state_in(stream).and(Err(DIVERGED)),
                false => apply_to_slot(host, &mut keyspace, &mut log, (from, stream), record, bytes, &mut arrived),
            };
            match record {
                Record::Effect { effect, .. } if done.is_ok() => self.count_writes(host, slot, effect),
                Record::Digest { .. } | Record::Thinned { .. } if done.is_ok() => {}
                _ => self.readable.forget(slot),
            }
            if self.aof().is_some() && self.update_aof(&keyspace, &mut log, record, (&done, before)) {
                logged.push(record);
            }
            let fault = match done {
                Ok(()) => None,
                Err(ApplyError::Malformed) => return Err(MalformedRecord.into()),
                Err(ApplyError::Fault(fault)) => {
                    log.detach_from(stream);
                    Some(fault)
                }
                Err(ApplyError::Reported) => continue,
            };
            self.count(record, &fault);
            replies.extend(fault.map(|fault| match fault {
                Fault::Diverged => ReplicaReply::Diverged { slot },
                Fault::Refused => ReplicaReply::Refused { slot, record: number },
            }));
        }
        if let Some(aof) = self.aof().filter(|_| !logged.is_empty()) {
            aof.append_records(&logged, false);
        }
        let garbage = std::mem::take(keyspace.garbage());
        drop(keyspace);
        if !garbage.is_empty() && superseded.is_none() {
            host.reclaim(garbage);
        }
        Ok(replies)
    }

    /// Tells the append-only log the result of a record, which has found its slot at the position `before`.
    /// Returns true for an effect that the caller must append.
    fn update_aof(
        &self,
        keyspace: &Keyspace<'_>,
        log: &mut SlotLog,
        record: &Record<'_>,
        (done, before): (&Result<(), ApplyError>, Position),
    ) -> bool {
        let (slot, is_following) = (record.slot(), matches!(log.state, ReplicaState::Following { .. }));
        match (record, done) {
            (_, Err(ApplyError::Fault(Fault::Diverged) | ApplyError::Malformed)) | (Record::Begin { .. }, Ok(())) => {
                self.stop_logging(log, slot);
            }
            (Record::Follow { .. }, Ok(())) if log.is_logged && log.position == before => {}
            (Record::Follow { .. } | Record::End { .. }, Ok(())) => {
                log.is_logged &= matches!(record, Record::Follow { .. });
                self.log_position(keyspace, log, slot);
            }
            (Record::Effect { .. }, Ok(())) if is_following && log.is_logged => return true,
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

    fn count(&self, record: &Record<'_>, fault: &Option<Fault>) {
        match (record, fault) {
            (_, None) => self.counts.carried_out.fetch_add(1, Relaxed),
            (Record::Digest { .. } | Record::Effect { .. }, Some(Fault::Diverged)) => {
                self.counts.repaired.fetch_add(1, Relaxed)
            }
            (_, Some(_)) => return,
        };
        if matches!(record, Record::Digest { .. }) {
            self.counts.compared.fetch_add(1, Relaxed);
        }
    }
}

/// The error for a record that was not applied.
enum ApplyError {
    Fault(Fault),
    /// The replica has already reported to the sender that it ignores the stream's records of this
    /// slot.
    Reported,
    Malformed,
}

const DIVERGED: ApplyError = ApplyError::Fault(Fault::Diverged);
const REFUSED: ApplyError = ApplyError::Fault(Fault::Refused);

impl From<forebay_store::Malformed> for ApplyError {
    fn from(_: forebay_store::Malformed) -> Self {
        ApplyError::Malformed
    }
}

/// True if a worker thread may apply the record between its clients' requests, because it takes no
/// longer than a request.
fn is_quick(record: &Record<'_>) -> bool {
    match record {
        Record::Effect { effect, .. } => !matches!(effect, Effect::Flush { .. }),
        record => matches!(record, Record::Joint { .. }),
    }
}

fn records_of_slots<'a, 'r>(record: &'a Record<'r>) -> &'a [Record<'r>] {
    match record {
        Record::Joint { effects } => effects,
        record => std::slice::from_ref(record),
    }
}

/// Locks the record's slots. `None` if the save under way should read one of its keys first.
fn lock_unless_saving<'h>(host: &'h dyn Host, record: &Record<'_>, now: UnixMillis) -> Option<Keyspace<'h>> {
    // A command runs with the time of the owner's clock, so that both nodes treat the same entries
    // as expired.
    let now = record.time().unwrap_or(now);
    let mut keyspace = match record {
        Record::Joint { effects } => host.store().lock_slots(effects.iter().map(Record::slot), now),
        record => host.store().lock(record.slot(), now),
    };
    let waits = |record: &Record<'_>| match record {
        Record::Effect { slot, effect, .. } => waits_for_save(host, &mut keyspace, *slot, effect),
        _ => false,
    };
    (!(host.is_saving() && records_of_slots(record).iter().any(waits))).then_some(keyspace)
}

fn waits_for_save(host: &dyn Host, keyspace: &mut Keyspace<'_>, slot: u16, effect: &Effect<'_>) -> bool {
    if let Effect::Together { effects } = effect {
        return effects.iter().any(|it| waits_for_save(host, keyspace, slot, it));
    }
    effect.key().is_some_and(|(db, key)| host.delays_write(keyspace, &host.store().key(db, slot, key)))
}

fn apply_to_slot(
    host: &dyn Host,
    keyspace: &mut Keyspace<'_>,
    log: &mut SlotLog,
    (from, stream): (NodeNumber, u64),
    record: &Record<'_>,
    bytes: &Bytes,
    arrived: &mut Option<ArrivingEntry>,
) -> Result<(), ApplyError> {
    let slot = record.slot();
    match record {
        Record::Follow { former_epoch, position, .. } => {
            log.expect_owner(from, position.epoch)?;
            // From here on, the replica ignores the slot's records from earlier streams, even if
            // the check below finds that it needs a full sync.
            log.state = ReplicaState::default();
            let inherited = Position { epoch: *former_epoch, ..*position };
            if log.resync.is_some() || log.lacks_effect || (log.position != *position && log.position != inherited) {
                return Err(DIVERGED);
            }
            log.position = *position;
            log.state = ReplicaState::Following { stream };
        }
        Record::Begin { position, .. } => {
            log.expect_owner(from, position.epoch)?;
            if log.position == Position::default() {
                keyspace.forget_slot(slot);
            } else {
                log.resync = Some(Box::default());
            }
            log.skips_digests = false;
            log.state = ReplicaState::Receiving { stream, at: *position };
        }
        Record::Entry { db, key, entry, .. } => {
            let ReplicaState::Receiving { .. } = log.state_in(stream)? else { return Err(DIVERGED) };
            let key = host.store().key(*db, slot, key);
            match arrived.take() {
                Some(arrived) => keyspace.install_arrived(&key, arrived)?,
                None => keyspace.install_shared(&key, &bytes.slice_ref(entry))?,
            }
            log.received(&key);
            budget::note_transfer();
        }
        Record::End { position, .. } => {
            let ReplicaState::Receiving { at, .. } = log.state_in(stream)? else { return Err(DIVERGED) };
            let is_complete = log.resync.as_ref().is_none_or(|resync| resync.is_complete());
            if at != *position || !is_complete {
                return Err(DIVERGED);
            }
            if let Some(resync) = log.resync.take() {
                resync.finish(host.store(), keyspace, slot);
            }
            log.position = at;
            log.lacks_effect = false;
            log.state = ReplicaState::Following { stream };
        }
        Record::Effect { sequence, effect, .. } => {
            log.advance(stream, *sequence)?;
            // The mark stays after an error, and after a panic.
            let lacked_effect = std::mem::replace(&mut log.lacks_effect, true);
            apply_effect(host, keyspace, log, slot, effect, bytes)?;
            log.lacks_effect = lacked_effect;
        }
        Record::Digest { sequence, horizon, digest, .. } => {
            let ReplicaState::Following { .. } = log.state_in(stream)? else { return Err(DIVERGED) };
            if log.position.sequence != *sequence {
                return Err(DIVERGED);
            }
            let own = keyspace.digest_slot(slot, *horizon, DigestLimits::NONE);
            if own != Some(*digest) && !log.skips_digests {
                return Err(DIVERGED);
            }
        }
        Record::Thinned { .. } => {
            log.state_in(stream)?;
            log.skips_digests = true;
        }
        // The caller applies the record of each slot, and those that change no slot.
        Record::Joint { .. }
        | Record::Suspend { .. }
        | Record::Resume { .. }
        | Record::Lease { .. }
        | Record::Clock { .. }
        | Record::Sync
        | Record::Piece { .. } => {
            return Err(ApplyError::Malformed);
        }
    }
    Ok(())
}

/// Applies a change. After a command, the key's value must have the same size as at the owner.
/// During a full sync, the size is not checked, because the key's entry may not have arrived yet.
/// The entry includes the change when it arrives. Until then, a replica that was complete before
/// skips the command and keeps its old entry. If the entry never arrives, the replica requests
/// another full sync.
fn apply_effect(
    host: &dyn Host,
    keyspace: &mut Keyspace<'_>,
    log: &mut SlotLog,
    slot: u16,
    effect: &Effect<'_>,
    bytes: &Bytes,
) -> Result<(), ApplyError> {
    match effect {
        Effect::Put { db, key, entry } => {
            let key = host.store().key(*db, slot, key);
            keyspace.install_shared(&key, &bytes.slice_ref(entry))?;
            log.received(&key);
        }
        Effect::Remove { db, key } => {
            let key = host.store().key(*db, slot, key);
            keyspace.uninstall(&key);
            log.received(&key);
        }
        Effect::Flush { db } => {
            keyspace.clear_slot(slot, *db);
            if let Some(resync) = &mut log.resync {
                let flushed = db.map_or(0..host.store().databases(), |db| db..db.saturating_add(1));
                flushed.for_each(|db| resync.flush(db));
            }
        }
        Effect::Together { effects } => {
            for effect in effects {
                apply_effect(host, keyspace, log, slot, effect, bytes)?;
            }
        }
        Effect::Run { db, key_at, size, args, .. } => {
            let Some(key) = args.get(*key_at as usize) else { return Err(ApplyError::Malformed) };
            let key = host.store().key(*db, slot, key);
            if let Some(resync) = log.resync.as_mut().filter(|resync| !resync.contains(&key)) {
                resync.skip(&key);
                return Ok(());
            }
            // The command has the owner's time, at which the key may still have been live. Or the
            // replica may lack an entry that the owner has.
            let is_lost = keyspace.may_have_expired_since(&key) || log.skips_digests && keyspace.peek(&key).is_none();
            host.run(keyspace, *db, Args::from(&args[..]));
            let left = keyspace.peek(&key).map(|entry| entry.value().lasting_size() as u64);
            if matches!(log.state, ReplicaState::Following { .. }) && (is_lost || left != Some(*size)) {
                return Err(DIVERGED);
            }
        }
    }
    Ok(())
}

impl SlotLog {
    /// Fails unless the sender owns the slot and took it over at `epoch`, as far as this node
    /// knows.
    fn expect_owner(&self, from: NodeNumber, epoch: u64) -> Result<(), ApplyError> {
        match self.duty {
            Duty::Replica { owner: Some(owner), since } if (owner, since) == (from, epoch) => Ok(()),
            Duty::Replica { .. } | Duty::Owner { .. } | Duty::Away => Err(REFUSED),
        }
    }

    /// True if the cluster has removed `node` as the owner of the slot, as far as this node knows.
    fn has_other_owner(&self, node: NodeNumber) -> bool {
        match self.duty {
            Duty::Replica { owner, .. } => owner != Some(node),
            Duty::Owner { .. } => true,
            Duty::Away => false,
        }
    }

    /// Returns the replica's state if the replica gets its records by this stream. After a change
    /// of the slot's owner, this fails for every stream until the new owner sends `Follow` or
    /// `Begin`.
    fn state_in(&self, stream: u64) -> Result<ReplicaState, ApplyError> {
        match self.state {
            ReplicaState::Following { stream: known } | ReplicaState::Receiving { stream: known, .. }
                if known == stream =>
            {
                Ok(self.state)
            }
            ReplicaState::Detached { reported } if reported == stream => Err(ApplyError::Reported),
            ReplicaState::Detached { .. } | ReplicaState::Following { .. } | ReplicaState::Receiving { .. } => {
                Err(REFUSED)
            }
        }
    }

    /// Notes that the replica now has the owner's entry of this key, or none if the owner has none.
    fn received(&mut self, key: &Key<'_>) {
        if let Some(resync) = &mut self.resync {
            resync.add(key);
        }
    }

    /// Notes that a record of this stream was not applied. The stream's next records of the slot
    /// are then ignored until a `Follow` or `Begin`. A replica that follows another stream
    /// continues with it, because this stream may belong to a former owner.
    fn detach_from(&mut self, stream: u64) {
        match self.state {
            ReplicaState::Following { stream: other } | ReplicaState::Receiving { stream: other, .. }
                if other != stream => {}
            ReplicaState::Detached { .. } | ReplicaState::Following { .. } | ReplicaState::Receiving { .. } => {
                self.state = ReplicaState::Detached { reported: stream }
            }
        }
    }

    /// Advances the replica's position by one effect, which must be the next one.
    fn advance(&mut self, stream: u64, sequence: u64) -> Result<(), ApplyError> {
        let state = self.state_in(stream)?;
        let at = match (&mut self.state, state) {
            (ReplicaState::Receiving { at, .. }, _) => at,
            (ReplicaState::Following { .. } | ReplicaState::Detached { .. }, _) => &mut self.position,
        };
        if sequence != at.sequence + 1 {
            return Err(DIVERGED);
        }
        at.sequence = sequence;
        Ok(())
    }
}
