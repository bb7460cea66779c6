//! The options of a connection that uses CLIENT TRACKING.

use bytes::Bytes;

use super::{ReaderId, Writer};
use crate::redis::clients::id::ClientId;

/// The options of CLIENT TRACKING ON that other tasks read when they send invalidations to the
/// connection.
#[derive(Debug, Clone, Default)]
pub struct Terms {
    /// Another connection, which gets the invalidations instead of this one (REDIRECT); 0 for none.
    pub redirect: ClientId,
    pub is_broadcasting: bool,
    /// The connection in `redirect` has ended.
    pub is_broken: bool,
    /// The prefixes of the keys for which the connection gets invalidations (BCAST), sorted.
    pub prefixes: Vec<Bytes>,
}

/// Decides which keys are remembered when a session reads them. The client gets an invalidation
/// when a remembered key changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tracks {
    pub reader: ReaderId,
    pub mode: Mode,
    /// CLIENT CACHING was called for the next command.
    pub caching: bool,
    /// With NOLOOP, the client's id: it gets no invalidations for its own changes. Otherwise 0.
    pub quiet: ClientId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Every key that is read is remembered.
    All,
    /// Only keys that are read right after CLIENT CACHING YES are remembered (OPTIN).
    OptIn,
    /// All keys are remembered, except keys that are read right after CLIENT CACHING NO (OPTOUT).
    OptOut,
    /// No keys are remembered, because the connection gets invalidations by prefix (BCAST).
    Broadcast,
}

impl Tracks {
    /// True if the keys that the next command reads are remembered.
    pub fn remembers(&self) -> bool {
        match self.mode {
            Mode::All => true,
            Mode::OptIn => self.caching,
            Mode::OptOut => !self.caching,
            Mode::Broadcast => false,
        }
    }

    /// Identifies the client as the writer of its changes, so that it gets no invalidations for
    /// them. `None` without the option NOLOOP.
    pub fn writer(&self) -> Option<Writer> {
        (self.quiet != 0).then_some(Writer { reader: self.reader, client: self.quiet })
    }
}
