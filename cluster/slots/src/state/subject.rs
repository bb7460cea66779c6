//! The subjects on which a cluster agrees besides its members, their [records](super::records),
//! its slots and its groups. A new subject needs no new format, because nodes store facts that they
//! do not know.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// What becomes of a fact when `forebay cluster recover` forms a new cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InSuccessor {
    Kept,
    /// The fact is about this cluster's members or epochs.
    Dropped,
}

/// Declares each subject once. The prefixes are in Raft logs, so they never change.
macro_rules! subjects {
    ($($(#[$doc:meta])* $variant:ident = $prefix:literal, $in_successor:ident;)*) => {
        /// The meaning of a [`Fact`]. Some subjects have one fact, and others one for each *item*.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Subject {
            $($(#[$doc])* $variant,)*
        }

        impl Subject {
            pub(super) const ALL: &[Subject] = &[$(Subject::$variant,)*];

            pub(super) fn prefix(self) -> &'static str {
                match self {
                    $(Subject::$variant => $prefix,)*
                }
            }

            pub(super) fn in_successor(self) -> InSuccessor {
                match self {
                    $(Subject::$variant => InSuccessor::$in_successor,)*
                }
            }
        }
    };
}

subjects! {
    /// For each change feed: a text by which another node can continue to read it.
    Checkpoint = "", Kept;
    /// For each change feed: the rules that it has derived.
    Rules = "rules of ", Kept;
    /// The groups whose changes no feed reports.
    Unfollowed = "unfollowed", Kept;
    /// The feeds that the feed leader has chosen for the groups that name none.
    FeedChoices = "feed choices", Kept;
    /// The groups that cache nothing for the sake of `FOREBAY.SYNC`.
    Suspended = "suspended", Kept;
    /// The database server that the feed leader reaches.
    FollowedServer = "followed server", Kept;
    /// The one before it, which a restarted node must avoid, too.
    FormerServer = "former server", Kept;
    /// The latest timeline of the database that a node has seen.
    Timelines = "timelines", Kept;
    /// The last `forebay feed pause` or `forebay feed resume`.
    FeedRequest = "feed request", Kept;
    /// The feed leader's progress with that request.
    FeedReport = "feed report", Kept;
    /// The groups of `--tables`, as the feed leader has announced them.
    Tables = "tables", Kept;
    /// For each group of a table that is held back: a key that it would delete, or nothing once it
    /// is released.
    HeldTable = "held table/", Kept;
    /// The tables and columns that exclusions have matched, so that they stay left out under new
    /// names.
    Excluded = "excluded", Kept;
    GroupHistory = "history of groups", Kept;
    /// For each of a limited number of places: a learned query, or nothing.
    LearnedQuery = "learned query/", Kept;
    /// The groups whose counters are removed, with zero bytes between them. Only states of
    /// formats before 0.5 store it.
    ForgottenGroups = "forgotten groups", Kept;
    /// The classes that `CONFIG SET` has chosen.
    KeyspaceEvents = "setting/notify-keyspace-events", Kept;
    Users = "versioned/users", Kept;
    Functions = "versioned/functions", Kept;
    /// An empty fact for each release to which the feature level was raised.
    Level = "level/", Kept;
    Placement = "placement", Kept;
    Losses = "kept/losses", Dropped;
    GroupsFile = "settings/groups", Dropped;
    /// One journal report for all removed members, with the latest claim of each slot.
    RemovedClaims = "removed claims", Dropped;
}

/// A text about a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    pub(super) name: String,
    pub text: String,
}

impl Subject {
    pub fn fact(self, text: impl Into<String>) -> Fact {
        self.fact_about("", text)
    }

    pub fn fact_about(self, item: impl Display, text: impl Into<String>) -> Fact {
        Fact { name: self.name(item), text: text.into() }
    }

    pub(super) fn name(self, item: impl Display) -> String {
        format!("{}{item}", self.prefix())
    }
}

impl Fact {
    pub fn is_about(&self, subject: Subject) -> bool {
        debug_assert_ne!(subject, Subject::Checkpoint, "checkpoints have no prefix");
        self.name.starts_with(subject.prefix())
    }
}
