//! Decides when a replica acknowledges its records. An acknowledgement costs as much as the frame
//! before it, and with `--min-acks 1`, few requests wait for one.
//!
//! **Invariant.** *No request waits for an acknowledgement that a replica holds back.*
//!
//! 1. When a request begins to wait, the owner sends [`REQUEST`] behind its record.
//! 2. The owner omits that while the replica reports readers. Such a replica holds nothing back.
//! 3. A replica holds nothing back until a stream's first request.
//! 4. Only changes of keys are held back. So leases and full syncs need no requests.

use bytes::Bytes;
use forebay_store::UnixMillis;

/// The frame that asks for an acknowledgement.
pub(in crate::replication) const REQUEST: Bytes = Bytes::new();

/// The milliseconds after an acknowledgement in which further ones are held back. The next frame
/// after that is acknowledged, so that sessions at the owner can forget their writes. Digests come
/// each second.
const ACK_INTERVAL_MS: u64 = 4;

/// The acknowledgements of one stream.
#[derive(Default)]
pub(in crate::replication) struct Pacing {
    was_asked: bool,
    is_wanted: bool,
    /// The content and time of the last acknowledgement.
    records: u64,
    had_readers: bool,
    sent_at: UnixMillis,
}

impl Pacing {
    pub(super) fn note_frame(&mut self, frame: &Bytes) {
        self.is_wanted = frame.is_empty();
        self.was_asked |= self.is_wanted;
    }

    /// Notes that the present frame has a record whose acknowledgement must not wait.
    pub(super) fn hurry(&mut self) {
        self.is_wanted = true;
    }

    /// True if the replica must acknowledge now. It has processed this number of records.
    pub(in crate::replication) fn is_due(&self, records: u64, has_readers: bool, now: UnixMillis) -> bool {
        let may_wait = self.was_asked && !self.is_wanted && !has_readers && !self.had_readers;
        let has_more = records > self.records && (!may_wait || now.abs_diff(self.sent_at) >= ACK_INTERVAL_MS);
        // The first reader is reported at once, so that the owner stops sending batches.
        has_more || has_readers && !self.had_readers
    }

    pub(in crate::replication) fn note_sent(&mut self, records: u64, has_readers: bool, now: UnixMillis) {
        (self.records, self.had_readers, self.sent_at) = (records, has_readers, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGE: Bytes = Bytes::from_static(b"change");

    #[test]
    fn only_an_owner_that_can_ask_gets_fewer_acknowledgements() {
        let mut pacing = Pacing::default();
        let due = [CHANGE, REQUEST, CHANGE, REQUEST].map(|frame| {
            pacing.note_frame(&frame);
            pacing.is_due(1, false, 0)
        });
        assert_eq!(due, [true, true, false, true]);
    }

    #[test]
    fn the_owner_learns_at_once_that_readers_have_come_or_left() {
        let mut pacing = Pacing { was_asked: true, ..Pacing::default() };
        assert!(pacing.is_due(1, true, 0));
        pacing.note_sent(1, true, 0);
        assert!(pacing.is_due(2, false, 0));
        pacing.note_sent(2, false, 0);
        assert!(!pacing.is_due(3, false, 0) && pacing.is_due(3, false, ACK_INTERVAL_MS as i64));
    }
}
