//! The ids of stream entries.

/// The id of an entry, written as `millis-sequence`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Usually the time at which the entry was added.
    pub millis: u64,
    /// Orders the entries of one millisecond.
    pub sequence: u64,
}

impl StreamId {
    /// The lowest id. No entry has it.
    pub const ZERO: StreamId = StreamId { millis: 0, sequence: 0 };
    /// The highest id.
    pub const MAX: StreamId = StreamId { millis: u64::MAX, sequence: u64::MAX };

    /// The next higher id.
    pub fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    /// The next lower id.
    pub fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }

    fn number(self) -> u128 {
        u128::from(self.millis) << 64 | u128::from(self.sequence)
    }

    fn of_number(number: u128) -> StreamId {
        StreamId { millis: (number >> 64) as u64, sequence: number as u64 }
    }
}

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.millis, self.sequence)
    }
}
