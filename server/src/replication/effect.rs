//! The wire format between an owner and the replicas of its slots: records one way, replies the
//! other way, each in one ordered stream.
//!
//! ```text
//! u32   length of the rest, little endian
//! u8    kind
//! u16   slot, little endian
//!       the kind's fields: numbers as varints (LEB128), times and digests as eight bytes,
//!       little endian, and byte strings after their lengths. An entry comes last, without a
//!       length, and extends to the record's end.
//! ```
//!
//! Frames cut the stream at any byte, so that a large record does not make a large message
//! ([`frames`]).
//!
//! The append-only log stores effects in this format, too ([`super::aof`]).

pub(super) mod frames;
pub(super) mod huge;
pub(super) mod joint;
mod reader;
pub(super) mod renames;

use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::state::Position;
use forebay_store::{EvictionScope, UnixMillis};
use smallvec::SmallVec;

use crate::base::changes::RenameKind;
use frames::whole_records;
use reader::FieldReader;

/// Bytes of the length before each record.
pub(super) const LENGTH: usize = 4;

/// Bytes of a record's kind and slot.
const HEAD: usize = 3;

/// A longer record is neither sent nor accepted. An entry of that size is not replicated.
pub(super) const MAX_RECORD: usize = 1 << 31;

/// A message from an owner to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'r> {
    /// From now on the slot's effects are sent. A replica at `position` has the owner's data. So
    /// does a replica with the same sequence number in epoch `former_epoch`, because the owner took
    /// over from that point. Both continue from `position`. All others request a full sync.
    /// `assigned_at` is the epoch of the cluster state by which the owner has added the replica.
    /// The receiving node waits until it has applied this state.
    Follow { slot: u16, assigned_at: u64, former_epoch: u64, position: Position },
    /// A full sync begins. A replica that was never complete removes its entries. A replica that
    /// was complete keeps each entry until the new one arrives.
    Begin { slot: u16, assigned_at: u64, position: Position },
    /// A partial sync begins at the replica's `position` ([`super::catch_up`]). The owner has taken the
    /// slot over in epoch `since`. This is the answer to [`ReplicaReply::Behind`].
    Continue { slot: u16, since: u64, position: Position },
    /// A part of a value of the next numbered record ([`huge`]).
    Piece { slot: u16, db: u16, key: &'r [u8], piece: &'r [u8] },
    /// One entry of a full sync. `entry` is empty after pieces.
    Entry { slot: u16, db: u16, key: &'r [u8], entry: &'r [u8] },
    /// The full or partial sync is complete: with the effects sent in between, the replica has the
    /// owner's data.
    End { slot: u16, position: Position },
    /// A change of the slot.
    Effect { slot: u16, sequence: u64, effect: Effect<'r> },
    /// The digest of the slot after `sequence` effects, without entries whose deadline is at
    /// `cutoff` or before.
    Digest { slot: u16, sequence: u64, cutoff: UnixMillis, digest: u64 },
    /// One command has changed these slots: each record is a [`Record::Effect`]. The renames come first.
    Joint { renames: Vec<Rename<'r>>, effects: Vec<Record<'r>> },
    /// Only the log has this record by itself, before the other changes of its command.
    Rename(Rename<'r>),
    /// The owner keeps an entry whose removal follows. So the replica's data will be incomplete, as
    /// after an eviction of its own.
    ReplicaIncomplete { slot: u16 },
    /// The replica must forward the slot's reads. This record and the next two are sent only to a
    /// replica that has asked for a read lease ([`super::read_leases`]).
    Suspend { slot: u16 },
    /// The replica may answer the slot's reads while its lease lasts.
    Resume { slot: u16 },
    /// The answer to [`ReplicaReply::Renew`].
    ReadLease { terms: LeaseTerms },
    /// The owner's time of day.
    Clock { now: UnixMillis },
    /// Asks for [`ReplicaReply::Synced`].
    Sync,
}

/// Another key gets an entry ([`renames`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rename<'r> {
    pub from: SlotKey<'r>,
    pub to: SlotKey<'r>,
    pub kind: RenameKind,
    /// The sequence number of the command in the slot of `to`.
    pub sequence: u64,
}

/// A key with its slot and its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotKey<'r> {
    pub slot: u16,
    pub db: u16,
    pub name: &'r [u8],
}

/// The terms of a read lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// Counted from the request. On the wire, this is rounded down to milliseconds.
    pub lasts: Duration,
    /// The time of day at the owner.
    pub owners_time: UnixMillis,
    /// True if the owner has a group with `reads = "current"`. It is sent in the place of the slot.
    pub has_current_reads: bool,
}

/// A change, in a form that has the same result on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<'r> {
    /// The key now has this entry. `entry` is empty after pieces.
    Put { db: u16, key: &'r [u8], entry: &'r [u8] },
    /// The key no longer has an entry.
    Remove { db: u16, key: &'r [u8] },
    /// The owner has run this command. The argument at index `key_at` is the key. `size` describes
    /// the key's value after the command: the bytes of a string, or the number of a collection's
    /// elements. Hash fields with a deadline do not count.
    Run { db: u16, now: UnixMillis, key_at: u64, size: u64, args: SmallVec<&'r [u8], 8> },
    /// One command has made these changes. They become visible together, also if the owner dies.
    Together { effects: Vec<Effect<'r>> },
    /// The database was emptied. `None` stands for all databases that clients can select. The
    /// internal one, which has the pending writes of write-behind, is never flushed.
    Flush { db: Option<u16> },
}

/// A reply of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaReply {
    /// The replica has processed the first `records` records of the owner's stream. `has_readers`
    /// is true if clients read from the replicas on its node. It is sent as the lowest bit in the
    /// place of the slot, and `shortage` as the other bits.
    Processed { records: u64, has_readers: bool, shortage: Option<MemoryPressure> },
    /// The replica's data of the slot differs from the owner's: it requests a full sync.
    Diverged { slot: u16 },
    /// The replica requests a partial sync, after the `Follow` with this record number.
    Behind { slot: u16, record: u64, lag: Lag },
    /// The receiving node has refused the record of this number. The records of a stream are
    /// numbered from 1. As far as the receiving node knows, the sender does not own the slot, or
    /// the receiving node has no replica of it.
    Refused { slot: u16, record: u64 },
    /// The replica wants to answer the slot's reads.
    Want { slot: u16 },
    /// The replica no longer answers the slot's reads.
    Return { slot: u16 },
    /// The replica asks for a longer read lease.
    Renew,
    /// The answer to [`Record::Clock`], with the replica's time of day.
    Clock { now: UnixMillis },
    /// The replica's disk has the first `records` records of the stream. `None` if it has no log, which
    /// is sent as 0 in the place of the slot.
    Synced { records: Option<u64> },
}

/// The data of a replica that requests a partial sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    pub position: Position,
    /// The data comes from a disk, or from before its node was declared down.
    pub is_restored: bool,
}

/// A replica's request to the owner to evict entries, because the replica's node is short of
/// memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPressure {
    /// On the wire, this is rounded up to KiB, and limited to 2 MiB.
    pub bytes: u64,
    /// The replica chooses the scope, because it depends on the node's memory limit.
    pub scope: EvictionScope,
}

impl MemoryPressure {
    const SCOPE_BITS: u32 = 2;
    /// The number in the place of a slot has 14 bits.
    const MOST_KIB: u64 = (1 << 11) - 1;

    /// Thirteen bits, of which at least one is set.
    fn to_bits(self) -> u16 {
        (self.bytes.div_ceil(1024).clamp(1, Self::MOST_KIB) as u16) << Self::SCOPE_BITS | self.scope as u16
    }

    fn from_bits(bits: u16) -> Option<MemoryPressure> {
        let scope = *EvictionScope::ALL.get(usize::from(bits & ((1 << Self::SCOPE_BITS) - 1)))?;
        let bytes = u64::from(bits >> Self::SCOPE_BITS) * 1024;
        (bytes > 0).then_some(MemoryPressure { bytes, scope })
    }
}

/// The bytes are not a valid record or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a peer has sent an invalid replication message")]
pub struct MalformedRecord;

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(u8)]
enum Kind {
    Follow = 0,
    Begin = 1,
    Entry = 2,
    End = 3,
    Put = 4,
    Remove = 5,
    Run = 6,
    Flush = 7,
    Digest = 8,
    Processed = 9,
    Diverged = 10,
    Refused = 11,
    Together = 12,
    Joint = 13,
    Suspend = 14,
    Resume = 15,
    ReadLease = 16,
    Want = 17,
    Return = 18,
    Renew = 19,
    ReplicaIncomplete = 20,
    Clock = 21,
    Piece = 22,
    Sync = 23,
    Continue = 24,
    Behind = 25,
    Rename = 26,
    Copy = 27,
}

/// Writes one record at the end of a buffer. It is separate from [`Record::write`] so that entries
/// are encoded directly into the buffer.
pub(super) struct Writer<'w> {
    out: &'w mut Vec<u8>,
    start: usize,
}

impl<'w> Writer<'w> {
    fn new(out: &'w mut Vec<u8>, kind: Kind, slot: u16) -> Self {
        let start = out.len();
        out.extend_from_slice(&[0; LENGTH]);
        out.push(kind as u8);
        out.extend_from_slice(&slot.to_le_bytes());
        Writer { out, start }
    }

    /// Writes the changes of one command. `effects` adds them to `out` as records of their own, all
    /// with the same slot and sequence number.
    pub(super) fn together(out: &'w mut Vec<u8>, slot: u16, sequence: u64, effects: impl FnOnce(&mut Vec<u8>)) {
        let writer = Writer::new(out, Kind::Together, slot).number(sequence);
        effects(writer.out);
        writer.finish();
    }

    /// Writes the changes of several slots. `parts` has the records of the renames, and one for each slot.
    pub(super) fn joint<'p>(out: &'w mut Vec<u8>, parts: impl Iterator<Item = &'p [u8]>) {
        parts.fold(Writer::new(out, Kind::Joint, 0), Writer::rest).finish();
    }

    /// Begins a put, which [`Self::value`] ends.
    pub(super) fn put(out: &'w mut Vec<u8>, slot: u16, sequence: u64, db: u16, key: &[u8]) -> Self {
        Writer::new(out, Kind::Put, slot).number(sequence).number(u64::from(db)).bytes(key)
    }

    /// Begins an entry of a full sync, which [`Self::value`] ends.
    pub(super) fn entry(out: &'w mut Vec<u8>, slot: u16, db: u16, key: &[u8]) -> Self {
        Writer::new(out, Kind::Entry, slot).number(u64::from(db)).bytes(key)
    }

    /// Begins a piece, which [`Self::value`] ends.
    pub(super) fn piece(out: &'w mut Vec<u8>, slot: u16, db: u16, key: &[u8]) -> Self {
        Writer::new(out, Kind::Piece, slot).number(u64::from(db)).bytes(key)
    }

    /// Ends the record with a value. `encode` adds the entry to the buffer, except the bytes of a
    /// large string, which it returns. The caller must send these bytes after the buffer.
    pub(super) fn value(self, encode: impl FnOnce(&mut Vec<u8>) -> Option<Bytes>) -> Option<Bytes> {
        let large = encode(self.out);
        self.finish_before(large.as_ref().map_or(0, Bytes::len));
        large
    }

    fn number(self, number: u64) -> Self {
        prost::encoding::encode_varint(number, self.out);
        self
    }

    fn position(self, position: Position) -> Self {
        self.number(position.epoch).number(position.sequence)
    }

    fn time(self, at: UnixMillis) -> Self {
        self.out.extend_from_slice(&at.to_le_bytes());
        self
    }

    fn bytes(self, bytes: &[u8]) -> Self {
        let writer = self.number(bytes.len() as u64);
        writer.out.extend_from_slice(bytes);
        writer
    }

    fn rest(self, bytes: &[u8]) -> Self {
        self.out.extend_from_slice(bytes);
        self
    }

    /// Writes the length. A length that does not fit into 32 bits is truncated here. The callers
    /// check the real length: `send_entries` drops such a record, and `write_effect` replaces it by
    /// a removal of the key.
    fn finish(self) {
        self.finish_before(0);
    }

    /// As [`Self::finish`], for a record that continues behind `out` with this many bytes.
    fn finish_before(self, more: usize) {
        let length = (self.out.len() - self.start - LENGTH + more) as u32;
        self.out[self.start..self.start + LENGTH].copy_from_slice(&length.to_le_bytes());
    }
}

impl<'r> Record<'r> {
    /// The slot of the record. For several slots, the first one.
    pub fn slot(&self) -> u16 {
        match self {
            Record::Joint { effects, .. } => effects.first().map_or(0, Record::slot),
            Record::Rename(rename) => rename.to.slot,
            Record::ReadLease { .. } | Record::Clock { .. } | Record::Sync => 0,
            Record::ReplicaIncomplete { slot }
            | Record::Suspend { slot }
            | Record::Resume { slot }
            | Record::Follow { slot, .. }
            | Record::Begin { slot, .. }
            | Record::Continue { slot, .. }
            | Record::Entry { slot, .. }
            | Record::Piece { slot, .. }
            | Record::End { slot, .. }
            | Record::Effect { slot, .. }
            | Record::Digest { slot, .. } => *slot,
        }
    }

    /// False for the records that are neither counted nor acknowledged, because nothing waits for
    /// them.
    pub(super) fn is_numbered(&self) -> bool {
        !matches!(
            self,
            Record::Resume { .. }
                | Record::ReadLease { .. }
                | Record::Clock { .. }
                | Record::Piece { .. }
                | Record::Sync
        )
    }

    /// A database that the record names, and for which `exists` returns false.
    pub fn unknown_db(&self, exists: &dyn Fn(u16) -> bool) -> Option<u16> {
        match self {
            Record::Entry { db, .. } | Record::Piece { db, .. } => Some(*db).filter(|db| !exists(*db)),
            Record::Effect { effect, .. } => effect.unknown_db(exists),
            Record::Joint { renames, effects } => {
                let of_renames = renames.iter().find_map(|rename| rename.unknown_db(exists));
                of_renames.or_else(|| effects.iter().find_map(|effect| effect.unknown_db(exists)))
            }
            Record::Rename(rename) => rename.unknown_db(exists),
            _ => None,
        }
    }

    /// The time at which the owner has run the command, if replicas run it again.
    pub(super) fn time(&self) -> Option<UnixMillis> {
        match self {
            Record::Effect { effect, .. } => effect.time(),
            Record::Joint { effects, .. } => effects.iter().find_map(Record::time),
            _ => None,
        }
    }

    /// Appends the record with its length.
    pub fn write(&self, out: &mut Vec<u8>) {
        let writer = match self {
            Record::Follow { slot, assigned_at, former_epoch, position } => {
                Writer::new(out, Kind::Follow, *slot).number(*assigned_at).number(*former_epoch).position(*position)
            }
            Record::Begin { slot, assigned_at, position } => {
                Writer::new(out, Kind::Begin, *slot).number(*assigned_at).position(*position)
            }
            Record::Continue { slot, since, position } => {
                Writer::new(out, Kind::Continue, *slot).number(*since).position(*position)
            }
            Record::Entry { slot, db, key, entry } => {
                Writer::new(out, Kind::Entry, *slot).number(u64::from(*db)).bytes(key).rest(entry)
            }
            Record::Piece { slot, db, key, piece } => Writer::piece(out, *slot, *db, key).rest(piece),
            Record::End { slot, position } => Writer::new(out, Kind::End, *slot).position(*position),
            Record::Effect { slot, sequence, effect } => effect.write(*slot, *sequence, out),
            Record::Digest { slot, sequence, cutoff, digest } => {
                let writer = Writer::new(out, Kind::Digest, *slot).number(*sequence).time(*cutoff);
                writer.rest(&digest.to_le_bytes())
            }
            Record::Rename(Rename { from, to, kind, sequence }) => {
                let kind = if *kind == RenameKind::Copy { Kind::Copy } else { Kind::Rename };
                let target = Writer::new(out, kind, to.slot).number(*sequence).number(to.db.into()).bytes(to.name);
                target.rest(&from.slot.to_le_bytes()).number(from.db.into()).bytes(from.name)
            }
            Record::Joint { renames, effects } => {
                let writer = Writer::new(out, Kind::Joint, 0);
                renames.iter().for_each(|rename| Record::Rename(*rename).write(writer.out));
                effects.iter().for_each(|effect| effect.write(writer.out));
                writer
            }
            Record::Clock { now } => Writer::new(out, Kind::Clock, 0).time(*now),
            Record::Sync => Writer::new(out, Kind::Sync, 0),
            Record::ReplicaIncomplete { slot } => Writer::new(out, Kind::ReplicaIncomplete, *slot),
            Record::Suspend { slot } => Writer::new(out, Kind::Suspend, *slot),
            Record::Resume { slot } => Writer::new(out, Kind::Resume, *slot),
            Record::ReadLease { terms: LeaseTerms { lasts, owners_time, has_current_reads } } => {
                let writer = Writer::new(out, Kind::ReadLease, u16::from(*has_current_reads));
                writer.number(lasts.as_millis() as u64).time(*owners_time)
            }
        };
        writer.finish();
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        // Most records fit.
        let mut out = Vec::with_capacity(64);
        self.write(&mut out);
        out
    }

    /// # Errors
    /// When the bytes are not a valid record. `bytes` does not include the length.
    pub fn read(bytes: &'r [u8]) -> Result<Record<'r>, MalformedRecord> {
        let (kind, mut reader) = FieldReader::new(bytes)?;
        let slot = reader.slot()?;
        let record = match kind {
            Kind::Joint => Record::joint_of(reader.parts(Record::read_part)?)?,
            Kind::Rename | Kind::Copy => {
                let kind = if kind == Kind::Copy { RenameKind::Copy } else { RenameKind::Move };
                let sequence = reader.number()?;
                let to = SlotKey { slot, db: reader.db()?, name: reader.bytes()? };
                let from = SlotKey { slot: reader.slot()?, db: reader.db()?, name: reader.bytes()? };
                Record::Rename(Rename { from, to, kind, sequence })
            }
            Kind::Follow => Record::Follow {
                slot,
                assigned_at: reader.number()?,
                former_epoch: reader.number()?,
                position: reader.position()?,
            },
            Kind::Begin => Record::Begin { slot, assigned_at: reader.number()?, position: reader.position()? },
            Kind::Continue => Record::Continue { slot, since: reader.number()?, position: reader.position()? },
            Kind::Entry => Record::Entry { slot, db: reader.db()?, key: reader.bytes()?, entry: reader.rest() },
            Kind::Piece => Record::Piece { slot, db: reader.db()?, key: reader.bytes()?, piece: reader.rest() },
            Kind::End => Record::End { slot, position: reader.position()? },
            Kind::Put | Kind::Remove | Kind::Run | Kind::Flush | Kind::Together => {
                let sequence = reader.number()?;
                Record::Effect { slot, sequence, effect: Effect::read(kind, (slot, sequence), &mut reader)? }
            }
            Kind::Digest => Record::Digest {
                slot,
                sequence: reader.number()?,
                cutoff: reader.time()?,
                digest: u64::from_le_bytes(reader.array()?),
            },
            Kind::Clock => Record::Clock { now: reader.time()? },
            Kind::Sync => Record::Sync,
            Kind::ReplicaIncomplete => Record::ReplicaIncomplete { slot },
            Kind::Suspend => Record::Suspend { slot },
            Kind::Resume => Record::Resume { slot },
            Kind::ReadLease => {
                let (lasts, owners_time) = (Duration::from_millis(reader.number()?), reader.time()?);
                Record::ReadLease { terms: LeaseTerms { lasts, owners_time, has_current_reads: slot != 0 } }
            }
            Kind::Processed
            | Kind::Diverged
            | Kind::Behind
            | Kind::Refused
            | Kind::Want
            | Kind::Return
            | Kind::Renew => {
                return Err(MalformedRecord);
            }
        };
        reader.end(record)
    }

    /// Reads records that this node has encoded, each with its length.
    pub(super) fn read_own(records: impl IntoIterator<Item = &'r [u8]>) -> Vec<Record<'r>> {
        records.into_iter().map(|it| Record::read(&it[LENGTH..]).expect("this node has written it")).collect()
    }

    /// The slot, database and key of a record that puts or removes one entry.
    pub(super) fn key_of(bytes: &'r [u8]) -> Option<(u16, u16, &'r [u8])> {
        let (Kind::Put | Kind::Remove, mut reader) = FieldReader::new(bytes).ok()? else { return None };
        let (slot, _sequence) = (reader.slot().ok()?, reader.number().ok()?);
        Some((slot, reader.db().ok()?, reader.bytes().ok()?))
    }

    /// The slot and the sequence number of a [`Record::Effect`].
    pub(super) fn place_of(bytes: &[u8]) -> Option<(u16, u64)> {
        let (_, mut reader) = FieldReader::new(bytes).ok()?;
        Some((reader.slot().ok()?, reader.number().ok()?))
    }

    /// The encoded record of each slot. `bytes` is this record.
    pub(super) fn encoded_parts<'b>(&self, bytes: &'b [u8]) -> impl Iterator<Item = &'b [u8]> + use<'b> {
        let (whole, parts, renames) = match self {
            Record::Joint { renames, .. } => (None, &bytes[HEAD..], renames.len()),
            _ => (Some(bytes), &[][..], 0),
        };
        whole.into_iter().chain(whole_records(parts).skip(renames))
    }

    /// The renames of a [`Record::Joint`].
    #[inline]
    pub(super) fn renames(&self) -> &[Rename<'r>] {
        if let Record::Joint { renames, .. } = self { renames } else { &[] }
    }

    /// Each slot of a rename must have an effect, so that a replica locks it.
    fn joint_of(mut effects: Vec<Record<'r>>) -> Result<Record<'r>, MalformedRecord> {
        let rename = |part: &Record<'r>| if let Record::Rename(rename) = part { Some(*rename) } else { None };
        let renames: Vec<_> = effects.iter().map_while(rename).collect();
        effects.drain(..renames.len());
        let has_effect = |slot| effects.iter().any(|effect| effect.slot() == slot);
        let is_valid =
            effects.iter().all(|part| rename(part).is_none()) && renames.iter().flat_map(Rename::slots).all(has_effect);
        if is_valid && !effects.is_empty() { Ok(Record::Joint { renames, effects }) } else { Err(MalformedRecord) }
    }

    /// The slot of a record, if it is a [`Record::Begin`].
    pub(super) fn slot_of_begin(bytes: &[u8]) -> Option<u16> {
        let (Kind::Begin, mut reader) = FieldReader::new(bytes).ok()? else { return None };
        reader.slot().ok()
    }

    /// Reads one of the changes of several slots.
    fn read_part(bytes: &'r [u8]) -> Result<Record<'r>, MalformedRecord> {
        match FieldReader::new(bytes)?.0 {
            Kind::Put | Kind::Remove | Kind::Run | Kind::Together | Kind::Rename | Kind::Copy => Record::read(bytes),
            _ => Err(MalformedRecord),
        }
    }
}

impl Rename<'_> {
    pub(super) fn slots(&self) -> [u16; 2] {
        [self.from.slot, self.to.slot]
    }

    fn unknown_db(&self, exists: &dyn Fn(u16) -> bool) -> Option<u16> {
        [self.from.db, self.to.db].into_iter().find(|db| !exists(*db))
    }
}

impl<'r> Effect<'r> {
    /// The effects on single keys or databases of which this one consists.
    pub(super) fn parts(&self) -> &[Effect<'r>] {
        if let Effect::Together { effects } = self { effects } else { std::slice::from_ref(self) }
    }

    /// The database and the key, if the effect has exactly one.
    pub(super) fn key(&self) -> Option<(u16, &'r [u8])> {
        match self {
            Effect::Put { db, key, .. } | Effect::Remove { db, key } => Some((*db, key)),
            Effect::Run { db, key_at, args, .. } => Some((*db, args.get(*key_at as usize)?)),
            Effect::Together { .. } | Effect::Flush { .. } => None,
        }
    }

    /// Appends the effect as a record.
    pub(super) fn write_record(&self, slot: u16, sequence: u64, out: &mut Vec<u8>) {
        self.write(slot, sequence, out).finish();
    }

    fn write<'w>(&self, slot: u16, sequence: u64, out: &'w mut Vec<u8>) -> Writer<'w> {
        let kind = match self {
            Effect::Put { .. } => Kind::Put,
            Effect::Remove { .. } => Kind::Remove,
            Effect::Run { .. } => Kind::Run,
            Effect::Flush { .. } => Kind::Flush,
            Effect::Together { .. } => Kind::Together,
        };
        let writer = Writer::new(out, kind, slot).number(sequence);
        match self {
            Effect::Put { db, key, entry } => writer.number(u64::from(*db)).bytes(key).rest(entry),
            Effect::Remove { db, key } => writer.number(u64::from(*db)).bytes(key),
            Effect::Run { db, now, key_at, size, args } => {
                let head = writer.number(u64::from(*db)).time(*now).number(*key_at).number(*size);
                args.iter().fold(head.number(args.len() as u64), |writer, arg| writer.bytes(arg))
            }
            Effect::Flush { db } => writer.number(db.map_or(0, |db| u64::from(db) + 1)),
            Effect::Together { effects } => {
                for effect in effects {
                    effect.write(slot, sequence, writer.out).finish();
                }
                writer
            }
        }
    }

    fn unknown_db(&self, exists: &dyn Fn(u16) -> bool) -> Option<u16> {
        match self {
            Effect::Put { db, .. } | Effect::Remove { db, .. } | Effect::Run { db, .. } => Some(*db),
            Effect::Flush { db } => *db,
            Effect::Together { effects } => return effects.iter().find_map(|effect| effect.unknown_db(exists)),
        }
        .filter(|db| !exists(*db))
    }

    /// The time at which the owner has run the command, if replicas run it again.
    fn time(&self) -> Option<UnixMillis> {
        match self {
            Effect::Run { now, .. } => Some(*now),
            Effect::Together { effects } => effects.iter().find_map(Effect::time),
            Effect::Put { .. } | Effect::Remove { .. } | Effect::Flush { .. } => None,
        }
    }

    fn read(kind: Kind, place: (u16, u64), reader: &mut FieldReader<'r>) -> Result<Effect<'r>, MalformedRecord> {
        Ok(match kind {
            Kind::Put => Effect::Put { db: reader.db()?, key: reader.bytes()?, entry: reader.rest() },
            Kind::Remove => Effect::Remove { db: reader.db()?, key: reader.bytes()? },
            Kind::Run => {
                let (db, now, key_at, size) = (reader.db()?, reader.time()?, reader.number()?, reader.number()?);
                let count = reader.number()?;
                // The capacity is not reserved, because the count comes from the peer and may be
                // wrong.
                let mut args = SmallVec::new();
                for _ in 0..count {
                    args.push(reader.bytes()?);
                }
                if key_at >= count {
                    return Err(MalformedRecord);
                }
                Effect::Run { db, now, key_at, size, args }
            }
            Kind::Flush => {
                let db = reader.number()?.checked_sub(1);
                Effect::Flush { db: db.map(u16::try_from).transpose().map_err(|_| MalformedRecord)? }
            }
            Kind::Together => Effect::Together { effects: reader.parts(|bytes| Effect::read_part(bytes, place))? },
            _ => return Err(MalformedRecord),
        })
    }

    /// Reads one of several changes that were written together. They must not be nested, so that
    /// the depth of recursion is limited.
    fn read_part(bytes: &'r [u8], place: (u16, u64)) -> Result<Effect<'r>, MalformedRecord> {
        let (kind, mut reader) = FieldReader::new(bytes)?;
        if kind == Kind::Together || place != (reader.slot()?, reader.number()?) {
            return Err(MalformedRecord);
        }
        let effect = Effect::read(kind, place, &mut reader)?;
        reader.end(effect)
    }
}

impl ReplicaReply {
    /// Appends the reply with its length.
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            ReplicaReply::Processed { records, has_readers, shortage } => {
                let bits = shortage.map_or(0, MemoryPressure::to_bits) << 1 | u16::from(has_readers);
                Writer::new(out, Kind::Processed, bits).number(records)
            }
            ReplicaReply::Diverged { slot } => Writer::new(out, Kind::Diverged, slot),
            ReplicaReply::Behind { slot, record, lag } => Writer::new(out, Kind::Behind, slot)
                .number(record)
                .position(lag.position)
                .number(lag.is_restored.into()),
            ReplicaReply::Refused { slot, record } => Writer::new(out, Kind::Refused, slot).number(record),
            ReplicaReply::Want { slot } => Writer::new(out, Kind::Want, slot),
            ReplicaReply::Return { slot } => Writer::new(out, Kind::Return, slot),
            ReplicaReply::Clock { now } => Writer::new(out, Kind::Clock, 0).time(now),
            ReplicaReply::Renew => Writer::new(out, Kind::Renew, 0),
            ReplicaReply::Synced { records } => {
                Writer::new(out, Kind::Sync, u16::from(records.is_some())).number(records.unwrap_or_default())
            }
        }
        .finish();
    }

    /// # Errors
    /// As for [`Record::read`].
    pub fn read(bytes: &Bytes) -> Result<ReplicaReply, MalformedRecord> {
        let (kind, mut reader) = FieldReader::new(bytes)?;
        let slot = reader.slot()?;
        let reply = match kind {
            Kind::Processed => ReplicaReply::Processed {
                records: reader.number()?,
                has_readers: slot & 1 != 0,
                shortage: MemoryPressure::from_bits(slot >> 1),
            },
            Kind::Diverged => ReplicaReply::Diverged { slot },
            Kind::Behind => ReplicaReply::Behind {
                slot,
                record: reader.number()?,
                lag: Lag { position: reader.position()?, is_restored: reader.number()? != 0 },
            },
            Kind::Refused => ReplicaReply::Refused { slot, record: reader.number()? },
            Kind::Want => ReplicaReply::Want { slot },
            Kind::Return => ReplicaReply::Return { slot },
            Kind::Clock => ReplicaReply::Clock { now: reader.time()? },
            Kind::Renew => ReplicaReply::Renew,
            Kind::Sync => ReplicaReply::Synced { records: (slot != 0).then_some(reader.number()?) },
            _ => return Err(MalformedRecord),
        };
        reader.end(reply)
    }
}

#[cfg(test)]
mod tests;
