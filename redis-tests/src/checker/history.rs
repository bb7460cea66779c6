//! The calls of all clients with their results and times, as input for the consistency checks.

use std::fmt;
use std::time::Duration;

/// One read or write of a key by a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub client: u32,
    pub key: u32,
    pub call: Call,
    pub outcome: Outcome,
    /// When the call was sent, on the test's monotonic clock, since the start of the history.
    pub began: Duration,
    /// When the outcome was known.
    pub ended: Duration,
}

/// The operation of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Read,
    /// No value is written twice, so a read identifies the write that it saw.
    Write(u64),
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The value of a read; `None` for a missing key.
    Seen(Option<u64>),
    /// The write was acknowledged.
    Written,
    /// The server replied that it did not execute the call.
    Refused(String),
    /// There was no reply, or the reply does not show the outcome. A write may take effect at any
    /// later time, or never.
    Unknown(String),
}

impl Outcome {
    /// Classifies an error reply. Only errors that the server sends before it executes anything are
    /// refusals. Release 0.1 also sends other errors with the same codes, but their texts contain
    /// "carried out".
    pub fn of_error(words: &str) -> Self {
        let code = words.split(' ').next().unwrap_or_default();
        let is_refusal = matches!(code, "CLUSTERDOWN" | "MOVED" | "TRYAGAIN" | "LOADING" | "MASTERDOWN" | "MISCONF");
        if is_refusal && !words.contains("carried out") {
            Self::Refused(words.to_owned())
        } else {
            Self::Unknown(words.to_owned())
        }
    }
}

/// All events of a test, in no particular order.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub events: Vec<Event>,
}

impl History {
    /// The keys that occur, sorted.
    pub fn keys(&self) -> Vec<u32> {
        let mut keys: Vec<u32> = self.events.iter().map(|event| event.key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// The events of one key.
    pub fn of_key(&self, key: u32) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(move |event| event.key == key)
    }

    /// The number of events whose outcome matches.
    pub fn count(&self, is_meant: impl Fn(&Outcome) -> bool) -> usize {
        self.events.iter().filter(|event| is_meant(&event.outcome)).count()
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, key, call, outcome, began, ended } = self;
        write!(f, "{:>12.6} – {:>12.6} s  client {client}, key {key}: ", began.as_secs_f64(), ended.as_secs_f64())?;
        match call {
            Call::Read => f.write_str("read")?,
            Call::Write(value) => write!(f, "write {}", Shown(*value))?,
        }
        match outcome {
            Outcome::Seen(Some(value)) => write!(f, " {}", Shown(*value)),
            Outcome::Seen(None) => f.write_str(" nothing"),
            Outcome::Written => f.write_str(", acknowledged"),
            Outcome::Refused(words) => write!(f, ", refused: {words}"),
            Outcome::Unknown(words) => write!(f, ", outcome unknown: {words}"),
        }
    }
}

/// Prints a summary.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reads = self.count(|outcome| matches!(outcome, Outcome::Seen(_)));
        let writes = self.count(|outcome| matches!(outcome, Outcome::Written));
        let refused = self.count(|outcome| matches!(outcome, Outcome::Refused(_)));
        let unknown = self.count(|outcome| matches!(outcome, Outcome::Unknown(_)));
        let keys = self.keys().len();
        write!(f, "{reads} reads and {writes} writes of {keys} keys, {refused} refused, {unknown} of unknown outcome")
    }
}

/// Prints a value as `client.n`: the client wrote it in its `n`th write (see
/// [`registers`](super::registers)).
struct Shown(u64);

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> 32, self.0 & u64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_sent_before_execution_are_refusals() {
        let refused = |words: &str| matches!(Outcome::of_error(words), Outcome::Refused(_));
        assert!(refused("CLUSTERDOWN this node has no lease"));
        assert!(refused("MOVED 7 127.0.0.1:6380"));
        assert!(!refused("CLUSTERDOWN the owner died: the write may or may not have been carried out"));
        assert!(!refused("CLUSTERDOWN no owner: the command was carried out for the other keys only"));
        assert!(!refused("UNSURE the owner died"));
        assert!(!refused("NOREPLICAS 1 of 2 acknowledged"));
        assert!(!refused(""));
    }
}
