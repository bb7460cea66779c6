//! The messages of `forebay groups`, which a node receives on its peer port. A group defines which
//! keys are loaded from the database, and by which query. This crate only carries the messages. The
//! server's [`GroupsHandler`] checks the groups and has the cluster agree on them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// Groups to be applied to the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ApplyGroups {
    /// The text of a groups file.
    pub text: String,
    /// The file's name in error messages.
    pub file: String,
    /// Skips the checks that query the databases.
    pub unchecked: bool,
    /// Allows a file without any group, which removes all groups that it replaces.
    pub may_be_empty: bool,
    /// The set whose groups are replaced. `None` for the groups that are in no set.
    pub set: Option<String>,
    pub is_dry_run: bool,
    /// Takes the groups of this former version instead of `text`.
    pub restores: Option<u64>,
}

/// The result of a successful change: the new version of the groups, and the names of the groups
/// that differ from the previous version.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AppliedGroups {
    pub version: u64,
    pub added: Vec<String>,
    pub changed: Vec<String>,
    pub removed: Vec<String>,
    pub unchanged: usize,
    /// Hints for the user. They did not prevent the change.
    pub notes: Vec<String>,
}

/// Why the groups were not changed, or why the result is unknown.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum GroupsError {
    /// All errors of the groups.
    #[error("{}", .0.join("\n"))]
    Diagnostics(Vec<String>),
    #[error("{0}")]
    Refused(String),
}

/// The groups of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ListedGroups {
    /// The version that the cluster has agreed on. 0: none was applied.
    pub agreed: u64,
    /// The version that the node uses. 0: the groups of its own configuration.
    pub used: u64,
    pub groups: Vec<ListedGroup>,
    /// Why the node cannot use the agreed version.
    pub diagnostics: Vec<String>,
    /// Always true. The command line of the last release reads it.
    pub knows_sets: bool,
    /// The names of each set's groups.
    pub sets: BTreeMap<String, BTreeSet<String>>,
}

/// A query of `FOREBAY.QUERY`. Its counts begin when the feed leader changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedQuery {
    pub digest: String,
    pub sql: String,
    pub hits: u64,
    pub misses: u64,
    /// The database's time that the hits have saved, without Forebay's own work. A loss is negative.
    pub saved_ms: i64,
    /// The reason why it is not cached. `None` if it is.
    pub reason: Option<String>,
}

/// A group, as a node lists it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedGroup {
    pub name: String,
    /// The pattern of its keys.
    pub key: String,
    /// The type that its rows become, such as `json`.
    pub shape: String,
    /// The lifetime of an entry, as a text.
    pub ttl: String,
    /// The group as a groups file writes it.
    pub toml: String,
    /// True if `--tables` has made it.
    #[serde(default)]
    pub is_of_table: bool,
}

/// A question about loading a group's keys in advance.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WarmGroup {
    pub name: String,
    /// True to begin, unless the node is already at it.
    pub begins: bool,
}

/// The progress of loading a group's keys in advance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Warming {
    /// The number of keys. 0 until the database has listed them.
    pub keys: usize,
    pub loaded: usize,
    /// The loaded keys that have no row.
    pub absent: usize,
    pub is_over: bool,
    /// True if the node has stopped because its memory is nearly full.
    pub is_full: bool,
    /// The last error.
    pub error: Option<String>,
}

/// A request to compare the loaded entries of some slots with the database.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VerifyGroups {
    /// `None` for all groups.
    pub name: Option<String>,
    pub slots: Range<u16>,
}

/// The results by the names of the groups.
pub type AuditedGroups = BTreeMap<String, Audited>;

/// The numbers of entries that were compared with the database.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Audited {
    pub fresh: u64,
    pub stale: u64,
    /// They differed, but their query may return both values for the same rows.
    pub undefined: u64,
    /// No feed promises to keep them fresh.
    pub skipped: u64,
    pub failed: u64,
    /// The first stale key, and the first error.
    pub stale_key: Option<String>,
    pub error: Option<String>,
}

impl Audited {
    pub fn add(&mut self, other: &Audited) {
        self.fresh += other.fresh;
        self.stale += other.stale;
        self.undefined += other.undefined;
        self.skipped += other.skipped;
        self.failed += other.failed;
        self.stale_key = self.stale_key.take().or_else(|| other.stale_key.clone());
        self.error = self.error.take().or_else(|| other.error.clone());
    }
}

/// The part of a node that handles calls about groups.
pub trait GroupsHandler: Send + Sync + 'static {
    /// Checks the groups and has the cluster agree on them.
    fn apply(&self, wanted: ApplyGroups) -> BoxFuture<'_, Result<AppliedGroups, GroupsError>>;

    /// Begins to load a group's keys, or reports the progress.
    ///
    /// # Errors
    /// When the node has no such group.
    fn warm(&self, wanted: WarmGroup) -> Result<Warming, GroupsError>;

    /// Lets the owners of the slots compare their entries, and remove old ones.
    fn verify(&self, wanted: VerifyGroups) -> BoxFuture<'_, Result<AuditedGroups, GroupsError>>;

    /// The groups that the node uses.
    fn list(&self) -> ListedGroups;

    /// The queries that clients have sent, those that have saved the most time first.
    fn list_queries(&self) -> BoxFuture<'_, Result<Vec<ListedQuery>, GroupsError>>;
}
