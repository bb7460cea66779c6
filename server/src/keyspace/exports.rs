//! The huge values that `forebay export` is reading in pieces.

use forebay_rdb::payload;
use forebay_store::{Key, LentEntry, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::mpsc::Receiver;
use tokio::sync::mpsc::error::TryRecvError;

use crate::base::error::CommandError;
use crate::base::pieces;
use crate::base::pieces::Piece;

/// The most values at a time. Each takes a thread, and half a megabyte. A further one ends the oldest.
const MAX_TRANSFERS: usize = 4;

#[derive(Default)]
pub struct Exports(Mutex<Vec<Transfer>>);

struct Transfer {
    /// The client's number for the transfer, the database and the key. The key is part of it, because
    /// users' rules are about keys.
    name: (i64, u16, Vec<u8>),
    deadline: Option<UnixMillis>,
    sent: i64,
    pieces: Receiver<Piece>,
}

impl Exports {
    /// # Errors
    /// If the system cannot create a thread.
    pub fn begin(&self, id: i64, key: &Key<'_>, lent: LentEntry) -> Result<(), CommandError> {
        let (name, deadline) = ((id, key.db(), key.bytes().to_vec()), lent.deadline());
        let pieces = pieces::produce(move |out, goes_on| {
            if let Some(value) = lent.value() {
                payload::in_pieces(value, out, goes_on);
            }
        });
        let pieces = pieces.map_err(|error| format!("ERR no thread can be started: {error}"))?;
        let mut transfers = self.0.lock();
        transfers.retain(|transfer| transfer.name != name);
        transfers.truncate(MAX_TRANSFERS - 1);
        transfers.insert(0, Transfer { name, deadline, sent: 0, pieces });
        Ok(())
    }

    /// The piece at `offset`, and the key's deadline. The piece is empty if it is not encoded yet.
    ///
    /// # Errors
    /// If the transfer has ended, or is at another offset.
    pub fn next(&self, id: i64, key: &Key<'_>, offset: i64) -> Result<(Piece, Option<UnixMillis>), CommandError> {
        let ended =
            || CommandError::text("ERR the transfer of this value has ended: it was too slow, or its slot has moved");
        let (mut transfers, name) = (self.0.lock(), (id, key.db(), key.bytes().to_vec()));
        let at = transfers.iter().position(|it| it.name == name && it.sent == offset).ok_or_else(ended)?;
        let mut transfer = transfers.remove(at);
        let piece = match transfer.pieces.try_recv() {
            Ok(piece) => piece,
            Err(TryRecvError::Empty) => Piece { bytes: Vec::new(), is_last: false },
            Err(TryRecvError::Disconnected) => return Err(ended()),
        };
        let deadline = transfer.deadline;
        if !piece.is_last {
            transfer.sent += piece.bytes.len() as i64;
            transfers.insert(0, transfer);
        }
        Ok((piece, deadline))
    }
}
