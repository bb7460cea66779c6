//! The database behind the cache, Postgres or SQLite: groups, loads and writes.
//!
//! [`Origin`] finds the group of a key and loads the key. Misses of one group that arrive together
//! become one query. The query goes to a healthy read replica, or to the primary if there is none.
//! A load that must see a change which a replica may lack also goes to the primary. The crate does
//! not depend on the store or on the Redis protocol.
//!
//! | module | content |
//! |---|---|
//! | `origin` | the entry point for loads, writes and changes of groups |
//! | `config` | the configuration of an origin, reading TOML files, and the errors in them |
//! | `group` | groups, their file, and finding the group of a key |
//! | `exclusions` | the tables and columns that must not be served |
//! | `learned` | the groups behind the Postgres port and `FOREBAY.QUERY` |
//! | `load` | loads, their batches and their limits |
//! | `write` | writes to the primary |
//! | `rule` | applies the rules of `invalidated_by` to rows and keys |
//! | `internals` | the items that the feeds and the advisor share with loads |
//! | `targets` | the databases, their health, their connections |
//! | `session`, `postgres`, `sqlite` | connections for loads and writes |
//! | `model` | the same for the simulator's database |
//! | `connect` | Postgres' URLs, TLS and login |
//! | `endpoint` | the server that the primary's URL leads to |
//! | `snapshot` | the transactions that a load has seen |
//! | `sql` | scanning and quoting SQL |
//! | `status`, `logging` | the status of an origin, and its log lines |

#![forbid(unsafe_code)]

mod config;
mod connect;
mod endpoint;
mod exclusions;
mod group;
pub mod internals;
mod json_text;
mod learned;
mod load;
mod logging;
pub mod model;
mod origin;
mod postgres;
mod rule;
mod sasl;
mod session;
mod snapshot;
mod sql;
mod sqlite;
mod status;
mod targets;
mod write;

pub use config::diagnostic::{Cause, Diagnostic, GroupSubject, nearest};
pub use config::document::{Document, parse_document};
pub use config::duration::parse as parse_duration;
pub use config::kafka::{KafkaCertificate, KafkaConfig, KafkaLogin, KafkaPassword, KafkaTls, KafkaToken};
pub use config::lines::{Lines, Span};
pub use config::script::{script_of, without_repeated_fixes};
pub use config::text_file::{TextFileError, read_password_file, read_text_file, secret_lines};
pub use config::{OriginConfig, ReplicaIdentity};
pub use connect::{ByteStream, Hop, Timelines, URL_FILE, Upstream, UpstreamSocket};
pub use endpoint::ServerId;
pub use exclusions::pattern::{NamePattern, NamePatternError};
pub use exclusions::{Exclusions, Traces};
pub use group::diagnostics::conflicts_among;
pub use group::dispatch::GroupMatch;
pub use group::feed_choice::{ChosenFeed, FeedChoices};
pub use group::file::{GroupsFile, parse_groups, read_groups, read_groups_file};
pub use group::invalidation::{Invalidation, InvalidationError, Open, TableName};
pub use group::key_types::{KeyKind, KeyTypes};
pub use group::kind::GroupKind;
pub use group::near_miss::NearMiss;
pub use group::pattern::{Captures, KeyPattern, MAX_CAPTURES, Mismatch, PatternError, PatternIndex};
pub use group::served::{Groups, Rules, Unfollowed};
pub use group::text::{length, to_toml};
pub use group::usage::{GroupUsage, UsageCounts};
pub use group::{Feed, Group, GroupConfig, GroupId, MAX_GROUPS, Reads, Refresh, Shape, WriteStrategy};
pub use json_text::JsonText;
pub use learned::clock::{ClockComparisons, ClockType};
pub use learned::digest::{KeyError, QueryDigest, QueryKey, is_handle, is_query_key, key_of};
pub use learned::effect::{Hazards, is_select};
pub use learned::inputs::{MAX_INPUTS, SessionInputs};
pub use learned::profile::Profile;
pub use learned::session::{SERVER_QUERY, SessionFacts};
pub use learned::text::{MAX_TEXT, QueryText, TextError};
pub use learned::tokens::{Token, TokenError, TokenKind, tokens};
pub use learned::types::{element_type, is_common_type};
pub use learned::wire_result::{ExactInterval, WireResult};
pub use learned::{LearnedQuery, QueriesConfig, is_reserved_name, split_result};
pub use load::memory::UnsentReply;
pub use load::preload::MAX_PRELOADED;
pub use load::request::Recipient;
pub use load::{LoadError, Loaded, TargetId, Value};
pub use logging::text::shown_key;
pub use origin::query_feed::feed_for_queries;
pub use origin::{AuditConnection, CacheOnlyGroup, DatabaseFacts, GroupsWatch, Origin};
pub use postgres::is_relative_time;
pub use rule::Lookup;
pub use rule::keying::{Derived, DerivedGroups, Keying, group_index, group_index_of, is_wide_part};
pub use sasl::SaslMechanism;
pub use session::SessionError;
pub use snapshot::{NoSnapshot, Snapshot, Xid};
pub use sql::migration::{AsideRequest, Conflict, ConflictKind, ConflictScanner};
pub use sqlite::embedded::{EmbeddedDatabase, EmbeddedError};
pub use status::{BATCH_SIZE_BOUNDS, GroupStatus, LastError, OriginStatus, TargetRole, TargetStatus};
pub use targets::breaker::{BreakerConfig, BreakerState};
pub use write::{NewValue, Obstacle, Write, WriteChange, WriteError, Written};
