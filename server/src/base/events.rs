//! Keyspace events, and the classes by which `notify-keyspace-events` selects them.

use std::fmt;
use std::fmt::Write;

bitflags::bitflags! {
    /// Classes of events, and the two kinds of channels for them.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct Classes: u16 {
        const GENERIC = 1 << 0;
        const STRING = 1 << 1;
        const LIST = 1 << 2;
        const SET = 1 << 3;
        const HASH = 1 << 4;
        const SORTED_SET = 1 << 5;
        const EXPIRED = 1 << 6;
        const EVICTED = 1 << 7;
        const STREAM = 1 << 8;
        /// Accepted, but there are no modules.
        const MODULE = 1 << 9;
        const NEW = 1 << 10;
        /// A channel for each key.
        const BY_KEY = 1 << 11;
        /// A channel for each name of an event.
        const BY_EVENT = 1 << 12;
        const MISS = 1 << 13;
    }
}

/// The letters of the classes, in the order of their bits.
const LETTERS: &str = "g$lshzxetdnKEm";

/// The classes that `A` stands for.
const USUAL: Classes = Classes::from_bits_retain(Classes::NEW.bits() - 1);

impl Classes {
    /// Reads letters such as `KEA`. `None` if one of them is unknown.
    pub fn parse(letters: &str) -> Option<Classes> {
        let class = |letter| LETTERS.find(letter).map(|bit| Classes::from_bits_retain(1 << bit));
        letters.chars().map(|letter| if letter == 'A' { Some(USUAL) } else { class(letter) }).collect()
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = *self;
        if rest.contains(USUAL) {
            f.write_char('A')?;
            rest -= USUAL;
        }
        let mut letters = LETTERS.char_indices().filter(|(bit, _)| rest.bits() & 1 << bit != 0);
        letters.try_for_each(|(_, letter)| f.write_char(letter))
    }
}

/// The events and messages of a run, in order. They are published when it commits.
#[derive(Default)]
pub struct RunEvents {
    pub of_keys: Vec<KeyEvent>,
    pub messages: Vec<HeldMessage>,
}

/// A message that a script has published.
pub struct HeldMessage {
    pub is_sharded: bool,
    pub channel: Box<[u8]>,
    pub payload: Box<[u8]>,
}

/// An event of a key, such as `lpush` or `expired`.
pub struct KeyEvent {
    pub class: Classes,
    pub name: &'static str,
    pub db: u16,
    pub key: Box<[u8]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_written_in_one_order() {
        for (given, written) in [("", ""), ("KA", "AK"), ("EgxK", "gxKE"), ("$lshzxeKEgtd", "AKE"), ("mnA", "Anm")] {
            assert_eq!(Classes::parse(given).unwrap().to_string(), written);
        }
        assert_eq!(Classes::parse("Ky"), None);
    }
}
