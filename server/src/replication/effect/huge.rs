//! Huge values in full syncs and in effects. A whole record would take as much memory again on both
//! nodes.
//!
//! The owner borrows the value under the slot's lock, and leaves a gap in the outbox. When the
//! stream reaches the gap, it sends the value in pieces. The record behind the gap has an empty entry in
//! its place. So the replica gets the value as it was at that place among the effects, and together with
//! the other changes of its command. Writes of the key wait meanwhile, and so do others before the
//! outbox overflows.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::peer::MAX_PIECE;
use forebay_store::{ArrivingEntry, Key, Keyspace, LentEntry, Malformed, ObjectType, VisitedEntry};
use tokio::sync::mpsc;

use crate::base::pieces;
use crate::base::pieces::{LONGEST_WAIT, Piece};
use crate::replication::effect::Writer;
use crate::replication::owner::peer::Peer;
use crate::replication::{Host, Replication};

/// An effect has a copy of a value below this many bytes, so that the next write of its key need not wait.
const COPIED_BELOW: usize = 2 * LentEntry::HUGE;

/// A value that waits for its gaps in the outboxes.
pub(in crate::replication) struct OutgoingValue {
    name: ValueName,
    lent: LentEntry,
}

/// The values whose pieces a stream has received for its next record.
#[derive(Default)]
pub(in crate::replication) struct Arrivals {
    /// The entry is `None` once its slot has stopped taking this stream's records. Another stream may be
    /// sending the value again.
    values: Vec<(ValueName, Option<ArrivingEntry>)>,
}

struct ValueName {
    slot: u16,
    db: u16,
    key: Vec<u8>,
}

/// Strings are shared with the outbox, so they need no pieces.
pub(in crate::replication) fn is_huge(entry: &VisitedEntry<'_>) -> bool {
    entry.object_type().is_some_and(|it| it != ObjectType::String) && entry.allocated() >= LentEntry::HUGE
}

impl OutgoingValue {
    /// `None` if the key has no entry.
    pub(in crate::replication) fn begin(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<Arc<OutgoingValue>> {
        Some(Arc::new(OutgoingValue { name: ValueName::of(key), lent: keyspace.lend_entry(key)? }))
    }

    /// Calls `sent` after each piece. `None` if the peer has not taken the whole value in time.
    async fn send(self: Arc<Self>, outgoing: &mpsc::Sender<Bytes>, sent: impl Fn()) -> Option<()> {
        let send = async |parts: [Bytes; 2]| {
            for mut rest in parts {
                while !rest.is_empty() {
                    outgoing.send_timeout(rest.split_to(rest.len().min(MAX_PIECE)), LONGEST_WAIT).await.ok()?;
                    sent();
                }
            }
            Some(())
        };
        if let Some((head, string)) = self.lent.string_parts() {
            return send([self.name.piece(&head, Some(&string)), string]).await;
        }
        let value = Arc::clone(&self);
        let mut pieces = pieces::produce(move |out, goes_on| value.lent.encode(out, goes_on)).ok()?;
        loop {
            let Piece { bytes, is_last } = pieces.recv().await?;
            send([self.name.piece(&bytes, None), Bytes::new()]).await?;
            if is_last {
                return Some(());
            }
        }
    }
}

impl ValueName {
    fn of(key: &Key<'_>) -> ValueName {
        ValueName { slot: key.slot(), db: key.db(), key: key.bytes().to_vec() }
    }

    fn is(&self, key: &Key<'_>) -> bool {
        (self.db, &self.key[..]) == (key.db(), key.bytes())
    }

    /// The record of a piece that begins with `bytes`, without the `rest`.
    fn piece(&self, bytes: &[u8], rest: Option<&Bytes>) -> Bytes {
        let mut record = Vec::with_capacity(bytes.len() + self.key.len() + 32);
        Writer::piece(&mut record, self.slot, self.db, &self.key).value(|out| {
            out.extend_from_slice(bytes);
            rest.cloned()
        });
        record.into()
    }
}

impl Arrivals {
    #[inline]
    pub(in crate::replication) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Stores the key's entry, which a record has as `entry`, or which has arrived before it.
    #[inline]
    pub(in crate::replication) fn install(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        key: &Key<'_>,
        entry: &Bytes,
    ) -> Result<(), Malformed> {
        if !entry.is_empty() {
            return keyspace.install_shared(key, entry);
        }
        let arrived = self.values.iter_mut().find(|(name, _)| name.is(key)).and_then(|(_, entry)| entry.take());
        keyspace.install_arrived(key, arrived.ok_or(Malformed)?)
    }
}

impl Replication {
    /// True if a replica of the slot is far behind.
    pub fn is_pressed(&self, slot: u16) -> bool {
        self.slot_state(slot).lock().is_pressed()
    }

    /// The size from which an effect has no copy of its value.
    #[inline]
    pub(in crate::replication) fn pieces_from(&self) -> usize {
        if self.has_huge_effects.load(Relaxed) { COPIED_BELOW } else { usize::MAX }
    }

    /// Returns false if the value was not sent completely, so that the stream must end.
    pub(in crate::replication) async fn send_value(
        &self,
        peer: &Peer,
        value: Arc<OutgoingValue>,
        outgoing: &mpsc::Sender<Bytes>,
    ) -> bool {
        let sent = || {
            self.counts.sync_steps.fetch_add(1, Relaxed);
            peer.outbox.note_piece();
        };
        let retired = async {
            while !peer.is_retired() {
                peer.outbox.woken().await;
            }
        };
        let is_sent = tokio::select! {
            biased;
            sent = value.send(outgoing, sent) => sent.is_some(),
            () = retired => return false,
        };
        if !is_sent {
            tracing::warn!(peer = peer.number.0, "a peer has not taken a large value in time, and gets it again");
        }
        is_sent
    }

    /// Adds a piece to the value that is arriving in a stream, or begins one.
    pub(in crate::replication) fn take_piece(
        &self,
        host: &dyn Host,
        stream: u64,
        arrivals: &mut Arrivals,
        key: &Key<'_>,
        piece: &Bytes,
    ) -> Result<(), Malformed> {
        match arrivals.values.last_mut().filter(|(name, _)| name.is(key)) {
            Some((_, Some(entry))) => entry.add(host.store(), piece)?,
            Some((_, None)) => {}
            None => {
                self.supersede(host, stream, key);
                arrivals.values.push((ValueName::of(key), Some(ArrivingEntry::begin(host.store(), piece)?)));
            }
        }
        Ok(())
    }

    /// Frees the pieces so far of the values that the replica will refuse.
    pub(in crate::replication) fn review(&self, stream: u64, arrivals: &mut Arrivals) {
        for (name, entry) in &mut arrivals.values {
            if !self.slot_state(name.slot).lock().state().takes(stream) {
                *entry = None;
            }
        }
    }

    /// Makes room for a new value. A replica that can be promoted must keep the old one meanwhile.
    fn supersede(&self, host: &dyn Host, stream: u64, key: &Key<'_>) {
        let mut keyspace = host.store().lock(key.slot(), host.now());
        let local = self.slot_state(key.slot()).lock();
        if !local.is_in_sync && local.state().is_receiving() && local.state().takes(stream) {
            keyspace.uninstall(key);
        }
    }
}
