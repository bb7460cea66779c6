//! Slots whose data comes from this node's snapshot ([`crate::keyspace::snapshot`]).
//!
//! Restored data lacks the loaded entries and the records of write-behind. So it continues as a replica
//! only after a partial sync has added these, and has compared the result ([`crate::replication::catch_up`]).

use std::sync::atomic::Ordering::{Relaxed, Release};

use forebay_cluster::state::Position;
use forebay_store::Keyspace;

use crate::replication::Replication;
use crate::replication::replica::state::{Content, Entries, Event, NO_STREAM};

impl Replication {
    /// The position of the slot's data. The default if the data is incomplete, or a mix of two
    /// positions during a full sync.
    pub fn exact_position(&self, slot: u16) -> Position {
        let local = self.slot_state(slot).lock();
        if local.state().content() == Content::Mixed { Position::default() } else { local.position }
    }

    /// True if this node's replica may lack the slot's part of a transaction that other slots have.
    pub fn is_behind(&self, slot: u16) -> bool {
        self.slot_state(slot).lock().state().is_behind()
    }

    /// Empties a slot without an owner, so that a snapshot at position `saved` can fill it. Returns
    /// false if the slot has an owner, or this node's data is at least as new.
    pub fn begin_restore(&self, keyspace: &mut Keyspace<'_>, slot: u16, saved: Position) -> bool {
        let mut local = self.slot_state(slot).lock();
        let is_wanted =
            saved > local.position && local.apply(keyspace, slot, Event::RestoreBegan) == Ok(Entries::Discard);
        if is_wanted {
            self.maybe_unsettled.lock().insert(slot);
        }
        is_wanted
    }

    /// Makes the replicas that are being restored refuse their owners' records, until [`Self::end_loading_copies`].
    pub fn begin_loading_copies(&self) {
        self.is_loading_copies.store(true, Relaxed);
    }

    /// Ends all streams to this node, so that the owners offer their slots again.
    pub fn end_loading_copies(&self) {
        self.is_loading_copies.store(false, Relaxed);
        self.latest_streams.lock().values().for_each(|latest| latest.store(NO_STREAM, Release));
        self.has_request.notify_waiters();
    }

    /// False once this node owns the slot, or has given the restored data up. Call it under the lock of the slot's shard.
    pub fn is_being_restored(&self, slot: u16) -> bool {
        self.slot_state(slot).lock().state().is_restored()
    }

    /// Gives a restored slot its position, or empties it if the snapshot was damaged. `is_logged` is true if
    /// the append-only log can continue from the restored data.
    pub fn end_restore(&self, keyspace: &mut Keyspace<'_>, slot: u16, saved: Option<Position>, is_logged: bool) {
        let mut local = self.slot_state(slot).lock();
        match saved {
            _ if !local.state().is_restored() => {}
            Some(position) => {
                local.note(Event::RestoreEnded { is_logged });
                local.position = position;
            }
            None => keyspace.forget_slot(slot),
        }
    }
}
