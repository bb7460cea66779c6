//! Huge collections in full syncs. A whole record would take as much memory again on both nodes, and
//! so evict other keys.
//!
//! The owner borrows the value under the slot's lock, and leaves a gap in the outbox. When the
//! stream reaches the gap, it sends the value in pieces. So the replica gets the value as it was at
//! that place among the effects. Writes of the key wait meanwhile, and so do others before the
//! outbox overflows.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::peer::MAX_PIECE;
use forebay_store::{ArrivingEntry, Key, Keyspace, LentEntry, Malformed, ObjectType, VisitedEntry};
use tokio::sync::mpsc;

use super::effect::Record;
use super::{Host, Replication};
use crate::base::pieces;
use crate::base::pieces::{LONGEST_WAIT, Piece};

/// A value that waits for its gap.
pub(super) struct OutgoingValue {
    slot: u16,
    db: u16,
    key: Vec<u8>,
    lent: LentEntry,
}

/// The value whose pieces a stream is receiving.
pub(super) struct IncomingValue {
    slot: u16,
    /// `None` once the slot has stopped taking this stream's records. Another stream may be sending
    /// the value again.
    pub(super) entry: Option<ArrivingEntry>,
}

/// Strings are shared with the outbox, so they need no pieces.
pub(super) fn is_huge(entry: &VisitedEntry<'_>) -> bool {
    entry.object_type().is_some_and(|it| it != ObjectType::String) && entry.allocated() >= LentEntry::HUGE
}

impl OutgoingValue {
    /// `None` if the key has no entry.
    pub(super) fn begin(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<OutgoingValue> {
        Some(OutgoingValue {
            slot: key.slot(),
            db: key.db(),
            key: key.bytes().to_vec(),
            lent: keyspace.lend_entry(key)?,
        })
    }

    /// Returns false if the value was not sent completely, so that the stream must end.
    pub(super) async fn send(self, outgoing: &mpsc::Sender<Bytes>, steps: &AtomicU64) -> bool {
        let Ok(mut pieces) = pieces::produce(move |out, goes_on| self.lent.encode(out, goes_on)) else { return false };
        while let Some(Piece { bytes, is_last }) = pieces.recv().await {
            let record = Record::Piece { slot: self.slot, db: self.db, key: &self.key, piece: &bytes };
            let mut rest = Bytes::from(record.encode());
            while !rest.is_empty() {
                if outgoing.send_timeout(rest.split_to(rest.len().min(MAX_PIECE)), LONGEST_WAIT).await.is_err() {
                    return false;
                }
            }
            steps.fetch_add(1, Relaxed);
            if is_last {
                return true;
            }
        }
        false
    }
}

impl Replication {
    /// True if a replica of the slot is far behind.
    pub fn is_pressed(&self, slot: u16) -> bool {
        self.log(slot).lock().is_pressed()
    }

    /// Adds a piece to the value that is arriving in a stream, or begins one.
    pub(super) fn take_piece(
        &self,
        host: &dyn Host,
        stream: u64,
        arrival: &mut Option<IncomingValue>,
        key: &Key<'_>,
        piece: &[u8],
    ) -> Result<(), Malformed> {
        match arrival {
            Some(IncomingValue { entry: Some(entry), .. }) => entry.add(host.store(), piece)?,
            Some(_) => {}
            None => {
                self.supersede(host, stream, key);
                let entry = Some(ArrivingEntry::begin(host.store(), piece)?);
                *arrival = Some(IncomingValue { slot: key.slot(), entry });
            }
        }
        Ok(())
    }

    /// Frees the pieces so far if the replica will refuse the value.
    pub(super) fn review(&self, stream: u64, arrival: &mut IncomingValue) {
        let state = *self.log(arrival.slot).lock().state();
        if !(state.is_receiving() && state.takes(stream)) {
            arrival.entry = None;
        }
    }

    /// Makes room for a new value. A replica that can be promoted must keep the old one meanwhile.
    fn supersede(&self, host: &dyn Host, stream: u64, key: &Key<'_>) {
        let mut keyspace = host.store().lock(key.slot(), host.now());
        let log = self.log(key.slot()).lock();
        if !log.is_in_sync && log.state().is_receiving() && log.state().takes(stream) {
            keyspace.uninstall(key);
        }
    }
}
