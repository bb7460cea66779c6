//! The names under which Raft stores the fields of a [member's record](super::records).

use std::fmt;

use super::Fact;
use crate::slots::NodeNumber;
use crate::topology::NODE_ID_DIGITS;

/// The name of a fact about one member. These names are in Raft logs, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim<'n> {
    /// The name of the setting follows the number.
    Setting(NodeNumber, &'n str),
    /// Has the node's id in place of its number.
    SnapshotMark(&'n str),
    /// The epoch at which the member was declared down follows the number.
    KeptCopy(NodeNumber, u64),
    CurrentDisk(NodeNumber),
    JournalReport(NodeNumber),
}

impl<'n> Claim<'n> {
    /// `None` for the fact of a [`Subject`](super::Subject).
    pub(super) fn named(name: &'n str) -> Option<Claim<'n>> {
        let number = |text: &str| text.parse().ok().map(NodeNumber);
        let (kind, rest) = name.split_once('/')?;
        match (kind, rest.split_once('/')) {
            ("settings", Some((member, setting))) => Some(Claim::Setting(number(member)?, setting)),
            ("snapshot", None) if rest.len() == NODE_ID_DIGITS => Some(Claim::SnapshotMark(rest)),
            ("kept", Some((member, epoch))) => Some(Claim::KeptCopy(number(member)?, epoch.parse().ok()?)),
            ("current disk", None) => Some(Claim::CurrentDisk(number(rest)?)),
            ("journal", None) => Some(Claim::JournalReport(number(rest)?)),
            _ => None,
        }
    }

    pub(super) fn fact(self, text: impl Into<String>) -> Fact {
        Fact { name: self.to_string(), text: text.into() }
    }
}

impl fmt::Display for Claim<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Setting(number, setting) => write!(f, "settings/{number}/{setting}"),
            Claim::SnapshotMark(id) => write!(f, "snapshot/{id}"),
            Claim::KeptCopy(number, epoch) => write!(f, "kept/{number}/{epoch}"),
            Claim::CurrentDisk(number) => write!(f, "current disk/{number}"),
            Claim::JournalReport(number) => write!(f, "journal/{number}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Subject;
    use super::*;

    #[test]
    fn recorded_names_are_read_and_written_back() {
        let mark = format!("snapshot/{}", "a".repeat(NODE_ID_DIGITS));
        for name in ["settings/12/min-acks", &mark, "kept/12/345", "current disk/12", "journal/12"] {
            assert_eq!(Claim::named(name).unwrap().to_string(), name);
        }
    }

    #[test]
    fn no_fact_of_a_subject_is_a_claim() {
        for subject in Subject::ALL {
            for item in ["", "1", "1/2"] {
                let name = subject.name(item);
                assert_eq!(Claim::named(&name), None, "{name}");
            }
        }
    }
}
