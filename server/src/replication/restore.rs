//! Slots whose data comes from this node's snapshot ([`crate::keyspace::snapshot`]).
//!
//! Restored data lacks the loaded entries and the records of write-behind. So it never continues as a
//! replica: the node either becomes the slot's owner, or drops the data.

use forebay_cluster::state::Position;
use forebay_store::Keyspace;

use super::Replication;
use super::slot_log::Duty;

impl Replication {
    /// The position of the slot's data. The default if the data is incomplete, or a mix of two
    /// positions during a full sync.
    pub fn exact_position(&self, slot: u16) -> Position {
        let log = self.log(slot).lock();
        if log.resync.is_some() { Position::default() } else { log.position }
    }

    /// Empties a slot without an owner, so that a snapshot at position `saved` can fill it. Returns
    /// false if the slot has an owner, or this node's data is at least as new.
    pub fn begin_restore(&self, keyspace: &mut Keyspace<'_>, slot: u16, saved: Position) -> bool {
        let mut log = self.log(slot).lock();
        let is_wanted = saved > log.position && matches!(log.duty, Duty::Away | Duty::Replica { owner: None, .. });
        if is_wanted {
            keyspace.forget_slot(slot);
            (log.position, log.resync, log.is_restored) = (Position::default(), None, true);
            log.is_logged = false;
            self.maybe_unsettled.lock().insert(slot);
        }
        is_wanted
    }

    /// False once the slot has an owner. Call it under the lock of the slot's shard.
    pub fn is_being_restored(&self, slot: u16) -> bool {
        self.log(slot).lock().is_restored
    }

    /// Gives a restored slot its position, or empties it if the snapshot was damaged. `is_logged` is true if
    /// the append-only log can continue from the restored data.
    pub fn end_restore(&self, keyspace: &mut Keyspace<'_>, slot: u16, saved: Option<Position>, is_logged: bool) {
        let mut log = self.log(slot).lock();
        match saved {
            _ if !log.is_restored => {}
            Some(position) => (log.position, log.is_logged) = (position, is_logged),
            None => keyspace.forget_slot(slot),
        }
    }
}
