//! The first byte of a request between nodes. Forwarded commands begin with a byte below 0x80. A
//! node that lacks a topic takes its request for a broken command, and sends an empty answer.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerTopic {
    Tracking = 0x81,
    Meter = 0x82,
    Sync = 0x83,
    PubSub = 0x84,
    Console = 0x85,
    Reads = 0x86,
    Audit = 0x87,
    Processes = 0x88,
    Queries = 0x89,
    Migrations = 0x8a,
}

impl PeerTopic {
    /// `None` for forwarded commands.
    #[inline]
    pub fn of(request: &[u8]) -> Option<PeerTopic> {
        use PeerTopic::*;
        let first = *request.first().filter(|byte| **byte >= Tracking as u8)?;
        [Tracking, Meter, Sync, PubSub, Console, Reads, Audit, Processes, Queries, Migrations]
            .into_iter()
            .find(|topic| *topic as u8 == first)
    }
}
