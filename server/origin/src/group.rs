//! A group: a key pattern with its query, and the rules for the loaded entries.
//!
//! | module | content |
//! |---|---|
//! | `pattern`, `key_types`, `invalidation` | a group's keys, and the tables whose changes invalidate them |
//! | `kind` | written groups, groups of tables and learned queries |
//! | `feed_choice` | the feed of a group that names none |
//! | `file`, `text` | reading and writing groups files |
//! | `diagnostics` | checking groups without the databases |
//! | `served`, `dispatch` | the served groups, and finding the group of a key |
//! | `near_miss`, `words`, `usage` | explanations and counters for operators |

pub(crate) mod diagnostics;
pub(crate) mod dispatch;
pub(crate) mod feed_choice;
pub(crate) mod file;
pub(crate) mod invalidation;
pub(crate) mod key_types;
pub(crate) mod kind;
pub(crate) mod near_miss;
pub(crate) mod pattern;
pub(crate) mod served;
pub(crate) mod text;
pub(crate) mod usage;
mod words;

use std::sync::Arc;
use std::time::Duration;

use crate::config::diagnostic::{Diagnostic, GroupSubject};
use crate::group::feed_choice::ChosenFeed;
use crate::group::invalidation::{Invalidation, TableName};
use crate::group::kind::GroupKind;
use crate::group::pattern::KeyPattern;
use crate::learned::profile::Profile;
use crate::sql::placeholder::Query;
use crate::write::saved_fields::may_assign;

/// Identifies one definition of a group within an [`crate::Origin`]. Ids are never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupId(pub u32);

/// The most groups that one origin serves.
pub const MAX_GROUPS: usize = 4096;

/// The type of the Redis value that a key's rows become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The text of the row's only column. `bytea` and SQLite's blobs keep their bytes.
    String,
    /// The row as a JSON object. If its only column is `json` or `jsonb`, the value is that
    /// document.
    Json,
    /// A JSON array with an element for each row, as for `Json`. It is `[]` if there is no row.
    JsonArray,
    /// A JSON array of rows. Each row is an array of its columns' texts, as a driver receives them.
    Rows,
    /// A hash whose fields are the row's columns. Columns that are NULL are left out.
    Hash,
    /// A list of the only column of each row, in the order of the rows.
    List,
    /// A set of the only column of each row.
    Set,
    /// A sorted set. Each row has a member and its score.
    SortedSet,
}

impl Shape {
    /// The name in a groups file.
    pub fn as_str(self) -> &'static str {
        match self {
            Shape::String => "string",
            Shape::Json => "json",
            Shape::JsonArray => "json_array",
            Shape::Rows => "rows",
            Shape::Hash => "hash",
            Shape::List => "list",
            Shape::Set => "set",
            Shape::SortedSet => "zset",
        }
    }

    /// The shape with this name in a groups file.
    pub(crate) fn of(name: &str) -> Option<Shape> {
        let all = [
            Shape::String,
            Shape::Json,
            Shape::JsonArray,
            Shape::Rows,
            Shape::Hash,
            Shape::List,
            Shape::Set,
            Shape::SortedSet,
        ];
        all.into_iter().find(|shape| shape.as_str() == name)
    }

    /// True if each row of the key becomes an element of its value. The values of the other shapes
    /// have one row.
    pub fn has_many_rows(self) -> bool {
        self.is_array() || matches!(self, Shape::List | Shape::Set | Shape::SortedSet)
    }

    /// True if the value is a JSON array, which also exists without rows.
    pub(crate) fn is_array(self) -> bool {
        matches!(self, Shape::JsonArray | Shape::Rows)
    }

    /// True if the value is a JSON document.
    pub fn is_json(self) -> bool {
        self == Shape::Json || self.is_array()
    }

    /// The number of columns that a row must have. `None` for any number.
    pub(crate) fn columns(self) -> Option<usize> {
        match self {
            Shape::String | Shape::List | Shape::Set => Some(1),
            Shape::SortedSet => Some(2),
            Shape::Json | Shape::JsonArray | Shape::Rows | Shape::Hash => None,
        }
    }
}

/// The setting `refresh`: loading an entry again before a client asks for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Refresh {
    /// The entry expires, and the next read loads it.
    #[default]
    Off,
    /// A read shortly before the entry expires may start a load. The probability rises towards that
    /// moment, and with the duration of a load.
    Early,
    /// An entry that was read lately is loaded again when a change of the database has removed it.
    OnChange,
}

/// The setting `reads`: which commits a read may miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reads {
    /// A read misses the commits that the feed has not reported yet.
    #[default]
    Cached,
    /// A read first waits until all acknowledged commits have taken effect.
    Current,
}

/// The effect of a client's write on the origin, which is the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WriteStrategy {
    /// Nothing: only the cache changes.
    #[default]
    None,
    /// The write is committed in the origin before the reply.
    Through,
    /// The write is in a journal on the node's disk before the reply, and in the origin later.
    Behind,
    /// The write is committed in the origin before the reply, and the cache drops the key.
    Around,
}

/// The change feed that reports changes of a group's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feed {
    /// The write-ahead log, read through a logical replication slot.
    Wal,
    /// Triggers that call NOTIFY.
    Notify,
    /// A Kafka topic of changes.
    Kafka,
}

impl Feed {
    /// The name in a groups file.
    pub fn as_str(self) -> &'static str {
        match self {
            Feed::Wal => "wal",
            Feed::Notify => "notify",
            Feed::Kafka => "kafka",
        }
    }
}

impl WriteStrategy {
    /// The name in a groups file.
    pub fn as_str(self) -> &'static str {
        match self {
            WriteStrategy::None => "none",
            WriteStrategy::Through => "through",
            WriteStrategy::Behind => "behind",
            WriteStrategy::Around => "around",
        }
    }
}

/// One `[[group]]` of a configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupConfig {
    /// The name, unique among the groups.
    pub name: String,
    pub kind: GroupKind,
    /// The pattern of the keys, such as `product:{id}`. The variable parts, such as `id`, are the
    /// captures.
    pub key: KeyPattern,
    /// The query; the captures are `$1`, `$2` … in order.
    pub load: String,
    /// The query for many keys, in which `$1`, `$2` … are arrays of captures. Without it, Postgres
    /// runs `load` for each key of a list, in one statement (`CROSS JOIN LATERAL`).
    pub load_many: Option<String>,
    /// The type of the value that a row becomes.
    pub as_: Shape,
    /// The lifetime of an entry; `None`: until it is evicted or invalidated.
    pub ttl: Option<Duration>,
    /// `ttl` and `absent_ttl` are lengthened or shortened at random by up to this share of their
    /// value; 0 ≤ share < 1.
    pub ttl_jitter: f64,
    /// How long the cache remembers that a key has no row; `None`: not at all.
    pub absent_ttl: Option<Duration>,
    /// Loading an entry again before a client asks for it.
    pub refresh: Refresh,
    /// The query for the captures of the keys that are loaded in advance.
    pub preload: Option<String>,
    /// How long an old value is served while the origin does not answer; `None`: as the node says.
    pub stale_if_error: Option<Duration>,
    /// The effect of a client's write on the origin.
    pub write: WriteStrategy,
    /// For a group without `write`: false if a client may hide a row by writing its key, and true
    /// if no key of the pattern may be written. `None` refuses only the keys that a row can have.
    pub read_only: Option<bool>,
    /// True if long values are stored compressed.
    pub compresses: bool,
    /// The statement that writes a value, which is the parameter after the captures.
    pub save: Option<String>,
    /// The statement that deletes a row.
    pub remove: Option<String>,
    /// The tables whose changes invalidate keys of this group.
    pub invalidated_by: Vec<Invalidation>,
    /// True for `invalidated_by = "auto"`: the feed derives the list from `load`.
    pub is_auto: bool,
    /// True if `is_auto` holds only because the group has no `invalidated_by`.
    pub is_implied: bool,
    /// True if `--tables` has found that row-level security applies to the group's table.
    pub is_secured: bool,
    /// For the group of a table: `load` with the schema of each operator. It runs in place of `load`,
    /// so that no role can put its own operator there.
    pub qualified_load: Option<String>,
    /// The types of a table's key. For other groups, the database describes the query.
    pub key_types: Option<key_types::KeyTypes>,
    /// The feed that reports these changes; `None` leaves it to `chosen`.
    pub feed: Option<Feed>,
    pub chosen: ChosenFeed,
    /// For a query from the Postgres port: the role and the settings of its clients.
    pub profile: Option<Arc<Profile>>,
    /// Which commits a read may miss.
    pub reads: Reads,
    /// The places of the settings in their file.
    pub places: Places,
}

/// A group that an [`crate::Origin`] serves.
pub type Group = GroupConfig;

impl GroupConfig {
    /// The default of `ttl_jitter`.
    pub const DEFAULT_TTL_JITTER: f64 = 0.1;
    /// The default of `absent_ttl`.
    pub const DEFAULT_ABSENT_TTL: Duration = Duration::from_secs(30);

    /// A group with the default rules.
    pub fn new(name: impl Into<String>, key: KeyPattern, load: impl Into<String>, as_: Shape) -> Self {
        GroupConfig {
            name: name.into(),
            kind: GroupKind::Written,
            key,
            load: load.into(),
            load_many: None,
            as_,
            ttl: None,
            ttl_jitter: Self::DEFAULT_TTL_JITTER,
            absent_ttl: Some(Self::DEFAULT_ABSENT_TTL),
            refresh: Refresh::Off,
            preload: None,
            stale_if_error: None,
            write: WriteStrategy::None,
            read_only: None,
            compresses: false,
            save: None,
            remove: None,
            invalidated_by: Vec::new(),
            is_auto: false,
            is_implied: false,
            is_secured: false,
            qualified_load: None,
            key_types: None,
            feed: None,
            chosen: ChosenFeed(Some(Feed::Wal)),
            profile: None,
            reads: Reads::Cached,
            places: Places::default(),
        }
    }

    /// The feed that reports changes of the group's rows, if it has one.
    pub fn change_feed(&self) -> Option<Feed> {
        self.feed.or(self.chosen.0).filter(|_| self.has_rules())
    }

    /// False for `invalidated_by = []`.
    pub(crate) fn has_rules(&self) -> bool {
        self.is_auto || !self.invalidated_by.is_empty()
    }

    /// The table of `invalidated_by`, if each of its rows belongs to one key for good. That needs a list
    /// of one rule, whose columns `save` does not assign.
    pub fn only_table(&self) -> Option<&TableName> {
        let [rule] = &self.invalidated_by[..] else { return None };
        let names_one_key = !rule.columns.is_empty() && rule.open.is_empty() && !rule.accepts_loose_texts();
        let keeps_key = |sql: &String| Query::parse(sql).is_ok_and(|query| !may_assign(&query, &rule.columns));
        (names_one_key && [&self.save, &self.remove].into_iter().flatten().all(keeps_key)).then_some(&rule.table)
    }

    /// True if the group refuses the writes that would hide its rows.
    pub fn guards_rows(&self) -> bool {
        self.write == WriteStrategy::None && self.read_only != Some(false) && self.kind.is_declared()
    }

    /// True if both load the same values for the same keys.
    pub fn is_defined_as(&self, other: &GroupConfig) -> bool {
        self.key == other.key && self.load == other.load && self.load_many == other.load_many && self.as_ == other.as_
    }

    /// A hash of the definition. It marks the entries that the group has loaded, and is the same on
    /// every node. Two definitions have the same hash with a probability of one in 65,536.
    pub fn fingerprint(&self) -> u16 {
        let key = self.key.to_string();
        // No part contains a zero byte, so the joined text is unique.
        let mut parts = vec![key.as_str(), &self.load, self.as_.as_str()];
        parts.extend(self.load_many.as_deref());
        parts.extend(self.kind.has_unique_name().then_some(&*self.name));
        let text = parts.join("\0");
        // FNV-1a, because the standard library's hash can differ between two builds.
        let hash = text
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
        let folded = hash ^ hash >> 32;
        (folded ^ folded >> 16) as u16
    }

    /// True if the error is about one of this group's settings.
    pub fn has_diagnostic(&self, diagnostic: &Diagnostic) -> bool {
        diagnostic.group() == Some(&self.name)
    }

    /// An error of this group's `setting`, with its place if the group comes from a file.
    pub fn diagnostic(&self, setting: &'static str, problem: impl Into<String>, hint: impl Into<String>) -> Diagnostic {
        let (line, column) = self.places.of(setting);
        let place = format!("group \"{}\".{setting}", self.name);
        let diagnostic =
            Diagnostic { file: self.places.file.clone(), line, column, ..Diagnostic::unplaced(place, problem, hint) };
        diagnostic.about(GroupSubject::new(&self.name, self.kind, setting))
    }
}

/// The lines and columns of a group's settings.
#[derive(Debug, Clone, Default)]
pub struct Places {
    pub(crate) file: String,
    pub(crate) table: (u32, u32),
    pub(crate) settings: Vec<(&'static str, (u32, u32))>,
}

/// A group stays the same when it moves within its file.
impl PartialEq for Places {
    fn eq(&self, _: &Places) -> bool {
        true
    }
}

impl Places {
    /// The line and column of `setting`, or of the group if the file does not have the setting.
    fn of(&self, setting: &str) -> (u32, u32) {
        self.settings.iter().find(|(name, _)| *name == setting).map_or(self.table, |(_, place)| *place)
    }
}
