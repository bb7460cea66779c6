//! The database behind the cache, Postgres or SQLite: groups, loads, writes and change feeds.
//!
//! [`Origin`] finds the group of a key and loads the key. Misses of one group that arrive together
//! become one query. The query goes to a healthy read replica, or to the primary if there is none.
//! A load that must see a change which a replica may lack also goes to the primary. The crate does
//! not depend on the store or on the Redis protocol.
//!
//! | modules | content |
//! |---|---|
//! | `text_file`, `document`, `group_file`, `group_text` | reading and writing groups files |
//! | `config`, `duration` | the configuration of an origin |
//! | `fault`, `group_faults`, `lines`, `look_alike` | the faults of a configuration, and their places |
//! | `group`, `invalidation`, `pattern` | the settings of a group |
//! | `groups`, `dispatch` | the served groups, and finding the group of a key |
//! | `origin`, `group_load`, `batch`, `window`, `waiting`, `request`, `load`, `placeholder` | loads, and their batches |
//! | `preload` | the keys to load in advance |
//! | `results`, `load_memory` | the limits on the bytes of loads |
//! | `write`, `group_writes`, `write_plan` | writes to the primary |
//! | `vanishing`, `saved_fields` | refusing writes whose value no load would return |
//! | `targets`, `breaker`, `latency` | the databases, their health, their connections |
//! | `snapshot` | the transactions that a load has seen |
//! | `feed` | changes of rows in the database |
//! | `connect` | Postgres' URLs, TLS and login |
//! | `session`, `postgres`, `sqlite` | connections for loads and writes |
//! | `tables` | groups for the tables of a database, without a groups file |
//! | `check` | checking a configuration with the databases |
//! | `derived` | the rules of `invalidated_by` that follow from a query, and the check of lists |
//! | `feed_origin` | checking that feeds and loads reach the same tables |
//! | `status`, `failures`, `group_errors`, `log_text` | the status of an origin, and its log lines |
//! | `embedded` | creating an SQLite database |

mod batch;
mod breaker;
mod check;
mod config;
mod connect;
mod derived;
mod dispatch;
mod document;
mod duration;
mod embedded;
mod failures;
mod fault;
mod feed;
mod feed_origin;
mod group;
mod group_errors;
mod group_faults;
mod group_file;
mod group_load;
mod group_text;
mod group_writes;
mod groups;
mod invalidation;
mod latency;
mod lines;
mod load;
mod load_memory;
mod log_text;
mod look_alike;
mod origin;
mod pattern;
mod placeholder;
mod postgres;
mod preload;
mod request;
mod results;
mod saved_fields;
mod session;
mod snapshot;
mod sqlite;
mod status;
mod tables;
mod targets;
mod text_file;
mod vanishing;
mod waiting;
mod window;
mod write;
mod write_plan;

pub use breaker::{BreakerConfig, BreakerState};
pub use check::{Checked, check, examine};
pub use config::OriginConfig;
pub use derived::{Derived, DerivedGroups, Keying};
pub use dispatch::GroupMatch;
pub use document::{Document, parse_document};
pub use duration::parse as parse_duration;
pub use embedded::{EmbeddedDatabase, EmbeddedError};
pub use fault::{Fault, nearest};
pub use feed::{
    Affected, AffectedKeys, Barrier, BarrierError, Change, ChangeFeed, FeedConfig, FeedCounts, FeedEvent, FeedMemory,
    FeedObject, FeedState, FeedStatus, FeedView, FootprintError, Gap, Inventory, KafkaCertificate, KafkaConfig,
    KafkaLogin, KafkaMechanism, KafkaPassword, KafkaTls, KafkaToken, Leftover, ListedSlot, Lookup, Lookups,
    MAX_BYTES_OF_CHANGE, MAX_KEYS_OF_CHANGE, MAX_KEYS_OF_LOOKUP, MAX_KEYS_OF_TRANSACTION, Position, Seen, Visibility,
    feed_sql, is_feed_name, list_feed_objects, remove_feed_objects, try_feeds,
};
pub use group::{Feed, Group, GroupConfig, GroupId, MAX_GROUPS, Reads, Refresh, Shape, WriteStrategy};
pub use group_file::{Abilities, GroupsFile, parse_groups, parse_groups_for, read_groups, read_groups_file};
pub use group_text::{length, to_toml};
pub use groups::{Groups, Rules};
pub use invalidation::{Invalidation, InvalidationError, Open, TableName};
pub use lines::{Lines, Span};
pub use load::{LoadError, Loaded, TargetId, Value};
pub use load_memory::UnsentReply;
pub use log_text::shown_key;
pub use origin::Origin;
pub use pattern::{Captures, KeyPattern, MAX_CAPTURES, Misfit, PatternError};
pub use preload::MAX_PRELOADED;
pub use request::Recipient;
pub use snapshot::{NoSnapshot, Snapshot, Xid};
pub use status::{BATCH_SIZE_BOUNDS, GroupStatus, LastError, OriginStatus, Role, TargetStatus};
pub use tables::{
    Following, SelectionError, ServedTables, TableSelection, TablesError, TablesWatch, UNFOLLOWED_TTL, serve_tables,
};
pub use text_file::{TextFileError, read_text_file};
pub use write::{NewValue, Obstacle, Write, WriteChange, WriteError, Written};
