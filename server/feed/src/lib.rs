//! Change feeds: report which keys are outdated because rows in the database have changed.
//!
//! A change takes this way:
//!
//! 1. [`catalog`] finds the tables and rules of the groups, and [`objects`] prepares the database.
//! 2. One of the [`sources`] reads a changed row.
//! 3. [`forebay_rows`] maps the row to keys, with the reverse queries of [`runtime`] for joins.
//! 4. The caller gets a [`FeedEvent`] from its [`ChangeFeed`].

#![forbid(unsafe_code)]

mod catalog;
mod change;
mod config;
mod handle;
mod objects;
mod runtime;
mod sources;
mod status;

pub use catalog::derived::{QueryAnalyzer, RuleKind, review};
pub use change::{Checkpoint, FeedChange, FeedEvent, FeedPosition, Gap};
pub use config::FeedConfig;
pub use forebay_rows::gathered::{
    Affected, AffectedKeys, MAX_BYTES_OF_CHANGE, MAX_KEYS_OF_CHANGE, MAX_KEYS_OF_TRANSACTION,
};
pub use handle::{ChangeFeed, FeedView};
pub use objects::aside::{AsideSession, AsideTables, Threatened};
pub use objects::footprint::{FootprintError, Leftover};
pub use runtime::barrier::{Barrier, BarrierError};
pub use runtime::lookup::{Lookups, MAX_KEYS_OF_LOOKUP};
pub use runtime::verifier::Endpoints;
pub use runtime::visibility::{Seen, Visibility};
pub use sources::wal::slot::ListedSlot;
pub use sources::wal::temporary::TemporarySlots;
pub use status::{ASIDE, FeedCounts, FeedState, FeedStatus, PAUSED, RefusedQuery};

pub use objects::examine::{examine, try_feeds};
pub use objects::inventory::{FeedObject, Inventory, RemovalError, list_feed_objects, remove_feed_objects};
pub use objects::leaving::leave_database;

use forebay_origin::{Diagnostic, Feed, Origin};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

/// The longest name of a feed, in bytes. The names of replication slots and of connections add a
/// suffix to it, and Postgres cuts names after 63 bytes.
const LONGEST_NAME: usize = 40;

/// True if a feed can have this name: lower case letters, digits and `_`, at most 40 of them, and
/// no digit at the start.
pub fn is_feed_name(name: &str) -> bool {
    let is_sign = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let begins = name.as_bytes().first().is_some_and(|first| !first.is_ascii_digit());
    begins && name.len() <= LONGEST_NAME && name.bytes().all(is_sign)
}

/// Starts a change feed for the groups that use `feed`. It follows the tables in their
/// `invalidated_by`. After [`Origin::replace`], it follows the tables of the new groups at
/// once. In a cluster, only one node follows the feeds, the feed leader. The next feed leader
/// has a higher term, and takes the feeds over from this one.
///
/// Must be called within a tokio runtime.
///
/// # Errors
/// When the feed's name or the primary's URL is invalid, or SQLite lacks the feed. Later
/// problems are in [`ChangeFeed::status`].
pub fn follow(origin: &Origin, feed: Feed, config: FeedConfig) -> Result<ChangeFeed, Diagnostic> {
    let endpoints = (feed != Feed::Kafka && !origin.config().is_sqlite()).then(|| Endpoints::of(origin));
    let (origin, groups) = (origin.config(), origin.watch_groups());
    let queries = origin.queries.clone().unwrap_or_default();
    let config = FeedConfig { url_of_loads: origin.url.clone(), queries, endpoints, ..config };
    let refuse = |problem: String, hint: &str| Err(Diagnostic::unplaced("feed", problem, hint));
    let (name, url) = (&config.name, origin.feed_url());
    if !is_feed_name(name) {
        return refuse(
            format!("`{name}` cannot be the name of a replication slot"),
            "write lower case letters, digits and `_`, at most 40 of them, beginning with a letter or `_`",
        );
    }
    if let Some(address) = forebay_origin::model::address(url) {
        return Ok(sources::model::follow(address, config, groups));
    }
    if origin.is_sqlite() {
        return sources::sqlite::obstacle(origin, feed)
            .map_or_else(|| Ok(sources::sqlite::follow(url, config, groups)), Err);
    }
    let followed = match feed {
        Feed::Wal => sources::wal::follow(url, config, groups),
        Feed::Notify => sources::notify::follow(url, config, groups),
        Feed::Kafka => sources::kafka::follow(url, config, groups),
    };
    followed.or_else(|problem| refuse(problem, "write postgres://user:password@host:5432/database"))
}

/// Removes the replication slots, publications, triggers and functions of feeds that no group
/// needs. Former nodes may have left them in the primary. `checkpoint` is the checkpoint of the
/// feed `wal`.
///
/// # Errors
/// When the primary does not respond, or refuses a statement.
pub fn remove_unwanted_feeds(
    origin: &Origin,
    checkpoint: Option<Checkpoint>,
) -> BoxFuture<'_, Result<Leftover, FootprintError>> {
    objects::footprint::remove_unwanted(origin.config(), origin.watch_groups(), checkpoint.unwrap_or_default().slot)
        .boxed()
}

/// Removes all objects that feeds with the origin's feed name have created in the
/// primary. The function waits until no node uses them. The caller must set a time limit.
///
/// # Errors
/// When the primary does not respond, or refuses a statement.
pub fn remove_feeds(origin: &Origin) -> BoxFuture<'_, Result<(), FootprintError>> {
    objects::footprint::remove_all(origin.config()).boxed()
}
