//! The memory that a command takes from the [reserve] for a large reply or result.

use forebay_resp::{Mark, Reply};

use super::Call;
use super::spec::Flags;
use crate::base::error::CommandError;
use crate::keyspace::upkeep::Upkeep;
use crate::keyspace::upkeep::reserve::{self, MemoryTicket, Reservation};

/// A long reply is kept in pieces of this many bytes. Growing it then copies little, and each piece is
/// freed when it is sent.
pub const PIECE: usize = 256 << 10;

/// Counts the bytes that a command allocates. A write must ask for them before it changes anything.
pub struct Room<'c> {
    upkeep: &'c Upkeep,
    terms: Terms,
    /// All bytes so far, and those of them that the last reservation has not covered.
    total: usize,
    unreserved: usize,
    reservation: Option<Reservation<'c>>,
}

/// What happens if the reserve is short.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Terms {
    /// The run is discarded, and the engine makes room. The next run has a ticket.
    Waits(Option<MemoryTicket>),
    /// The command fails. It is part of a script or a transaction, which cannot run again.
    Fails,
    /// The command goes on.
    Unlimited,
}

impl<'c> Call<'c> {
    /// The room for this command's result.
    #[inline]
    pub fn room(&self) -> Room<'c> {
        // A replica must repeat each write that the owner has accepted.
        let terms = match (self.session.caller.is_replaying, self.session.run.is_nested) {
            (true, _) => Terms::Unlimited,
            (false, true) => Terms::Fails,
            (false, false) => Terms::Waits(self.session.run.reserve_ticket),
        };
        Room { upkeep: &self.node.upkeep, terms, total: 0, unreserved: 0, reservation: None }
    }

    /// The room for this command's reply. The reply of a write is never refused, because the write may
    /// have removed the elements.
    #[inline]
    pub fn reply_room(&self) -> Room<'c> {
        let mut room = self.room();
        if self.command.spec.flags.contains(Flags::WRITE) {
            room.terms = Terms::Unlimited;
        }
        room
    }

    /// Writes a reply for each item.
    ///
    /// # Errors
    /// If the replies don't fit into the reserve.
    #[inline]
    pub fn write_each<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        write: impl FnMut(&mut Reply, T),
    ) -> Result<(), CommandError> {
        self.reply_room().write_each(self.reply, items, write)
    }
}

impl Room<'_> {
    /// Asks for further bytes, which the caller allocates before it asks again or drops the room.
    ///
    /// # Errors
    /// If they don't fit into the reserve.
    #[inline]
    pub fn take(&mut self, bytes: usize) -> Result<(), CommandError> {
        self.unreserved += bytes;
        if self.unreserved < reserve::STEP { Ok(()) } else { self.reserve() }
    }

    /// As [`Call::write_each`].
    ///
    /// # Errors
    /// If the replies don't fit into the reserve.
    #[inline]
    pub fn write_each<T>(
        &mut self,
        reply: &mut Reply,
        mut items: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut Reply, T),
    ) -> Result<(), CommandError> {
        let (start, end) = (reply.mark(), reply.buffered() + PIECE);
        items.try_for_each(|item| {
            write(reply, item);
            if reply.buffered() < end { Ok(()) } else { self.end_piece(reply, start) }
        })
    }

    #[cold]
    fn end_piece(&mut self, reply: &mut Reply, start: Mark) -> Result<(), CommandError> {
        self.take(reply.detach(start))
    }

    #[cold]
    fn reserve(&mut self) -> Result<(), CommandError> {
        let (earlier, bytes) = (self.total, std::mem::take(&mut self.unreserved));
        (self.total, self.reservation) = (earlier + bytes, None);
        self.reservation = Some(match self.terms {
            // A result that has grown so far will probably grow further.
            Terms::Waits(ticket) => reserve::take(self.upkeep, bytes, self.total, ticket)
                .ok_or(CommandError::NoRoom(self.total + earlier / 4))?,
            Terms::Fails => {
                reserve::take_from_loaded(self.upkeep, bytes).ok_or(CommandError::text(CommandError::NO_ROOM))?
            }
            Terms::Unlimited => return Ok(()),
        });
        Ok(())
    }
}
