//! The subjects on which a cluster agrees besides its members, slots and groups. A new subject
//! needs no new format, because nodes store facts that they do not know.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// The meaning of a [`Fact`]. Some subjects have one fact, and others one for each *item*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// For each change feed: a text by which another node can continue to read it.
    Checkpoint,
    /// For each change feed: the rules that it has derived.
    Rules,
    /// The groups whose changes no feed reports.
    Unfollowed,
    /// The feeds that the feed leader has chosen for the groups that name none.
    FeedChoices,
    /// The groups that cache nothing for the sake of `FOREBAY.SYNC`.
    Suspended,
    /// The database server that the feed leader reaches.
    FollowedServer,
    /// The one before it, which a restarted node must avoid, too.
    FormerServer,
    /// The latest timeline of the database that a node has seen.
    Timelines,
    /// The last `forebay feed pause` or `forebay feed resume`.
    FeedRequest,
    /// The feed leader's progress with that request.
    FeedReport,
    /// The groups of `--tables`, as the feed leader has announced them.
    Tables,
    /// For each group of a table that is held back: a key that it would delete, or nothing once it
    /// is released.
    HeldTable,
    /// The tables and columns that exclusions have matched, so that they stay left out under new
    /// names.
    Excluded,
    GroupHistory,
    /// For each of a limited number of places: a learned query, or nothing.
    LearnedQuery,
    /// The groups whose counters are removed, with zero bytes between them. Only states of
    /// formats before 0.5 store it.
    ForgottenGroups,
    /// For each node: its report on pending writes.
    JournalReport,
    /// The classes that `CONFIG SET` has chosen.
    KeyspaceEvents,
    Users,
    Functions,
    /// An empty fact for each release to which the feature level was raised.
    Level,
    Placement,
    /// For each node: the state of its snapshot.
    SnapshotMark,
    /// For each member and epoch: the slots of which it has the last copy.
    KeptCopy,
    Losses,
    /// For each member: the slots whose latest data is on its disk, while they accept no writes.
    CurrentDisk,
    /// For each member and setting: its value.
    Setting,
    GroupsFile,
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

    /// False for the rest of another subject's name that begins with this subject's prefix.
    pub(super) fn has_item(self, item: &str) -> bool {
        debug_assert_ne!(self, Subject::Checkpoint, "checkpoints have no prefix");
        !matches!((self, item), (Subject::KeptCopy, "losses") | (Subject::Setting, "groups"))
    }

    /// These texts are in Raft logs, so they never change.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Subject::Checkpoint => "",
            Subject::Rules => "rules of ",
            Subject::Unfollowed => "unfollowed",
            Subject::FeedChoices => "feed choices",
            Subject::Suspended => "suspended",
            Subject::FollowedServer => "followed server",
            Subject::FormerServer => "former server",
            Subject::Timelines => "timelines",
            Subject::FeedRequest => "feed request",
            Subject::FeedReport => "feed report",
            Subject::Tables => "tables",
            Subject::HeldTable => "held table/",
            Subject::Excluded => "excluded",
            Subject::GroupHistory => "history of groups",
            Subject::LearnedQuery => "learned query/",
            Subject::ForgottenGroups => "forgotten groups",
            Subject::JournalReport => "journal/",
            Subject::KeyspaceEvents => "setting/notify-keyspace-events",
            Subject::Users => "versioned/users",
            Subject::Functions => "versioned/functions",
            Subject::Level => "level/",
            Subject::Placement => "placement",
            Subject::SnapshotMark => "snapshot/",
            Subject::KeptCopy => "kept/",
            Subject::Losses => "kept/losses",
            Subject::CurrentDisk => "current disk/",
            Subject::Setting => "settings/",
            Subject::GroupsFile => "settings/groups",
        }
    }
}

impl Fact {
    pub fn is_about(&self, subject: Subject) -> bool {
        debug_assert_ne!(subject, Subject::Checkpoint, "checkpoints have no prefix");
        self.name.starts_with(subject.prefix())
    }
}
