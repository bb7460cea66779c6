//! The configuration of an origin (a primary database and its read replicas), and its limits.
//!
//! | module | content |
//! |---|---|
//! | `text_file`, `document` | reading text files, and parsing TOML |
//! | `duration` | lengths of time |
//! | `diagnostic`, `lines` | an error in a configuration, and its line and column |
//! | `look_alike` | characters that only look like those of TOML and SQL |

pub(crate) mod diagnostic;
pub(crate) mod document;
pub(crate) mod duration;
pub(crate) mod kafka;
pub(crate) mod lines;
pub(crate) mod look_alike;
pub(crate) mod script;
pub(crate) mod text_file;

use std::sync::Arc;
use std::time::Duration;

use crate::config::diagnostic::Diagnostic;
use crate::connect::Database;
use crate::exclusions::Exclusions;
use crate::group::Reads;
use crate::learned::QueriesConfig;
use crate::targets::breaker::BreakerConfig;
use kafka::KafkaConfig;

/// The name of [`OriginConfig::feed_origin`] in errors.
pub const FEED_ORIGIN: &str = "feed origin";

/// The name of [`QueriesConfig::url`] in errors.
pub(crate) const QUERIES_ORIGIN: &str = "queries origin";

/// By default, a value may have this share of `maxmemory`. While it is read, it displaces other
/// keys.
const SHARE_OF_VALUE: u64 = 16;

/// The lowest default for the bytes of a value.
const LEAST_MAX_VALUE: u64 = 1 << 20;

/// Where the origin is, and the limits on querying it.
#[derive(Debug, Clone)]
pub struct OriginConfig {
    /// The primary: `postgres://…` or `sqlite://FILE`. docs/hosted-postgres.md lists the parameters
    /// of a Postgres URL.
    pub url: String,
    /// The primary's URL for change feeds, if `url` leads to a pooler or has another user.
    pub feed_origin: Option<String>,
    /// Read replicas, of the same kind as the primary.
    pub replicas: Vec<String>,
    /// The most connections to each database for loads and writes, including connections that are
    /// being opened. Change feeds and the checks of groups open further connections.
    pub max_connections: u32,
    /// The longest time that a caller waits for a load, and the time limit of a transaction with
    /// writes. Postgres gets it as `statement_timeout`, too.
    pub load_timeout: Duration,
    /// How long the first miss of a batch waits for others to join it, even if the group has no
    /// query under way.
    pub batch_window: Duration,
    /// The most keys of one query.
    pub batch_max: usize,
    /// The most bytes in the rows of one key. `None` for a share of the cache's memory limit.
    pub max_value: Option<u64>,
    /// The most loads that wait at the same time, in all groups together.
    pub max_waiting_loads: usize,
    /// The limits that decide when a database counts as down, and how fast the number of concurrent
    /// queries grows after an outage.
    pub breaker: BreakerConfig,
    /// A connection that was idle for this long is closed.
    pub idle_timeout: Duration,
    /// A connection is closed at this age, so that changes to load balancers and certificates take
    /// effect.
    pub max_lifetime: Duration,
    /// The name of the change feeds' publication, and the first part of the names of their
    /// replication slots and triggers. Two clusters that share a database need two names.
    pub feed_name: String,
    /// The most write-ahead log that a feed may leave unconfirmed, in bytes.
    pub feed_max_retained: u64,
    /// Whether the feed `wal` may alter the replica identity of tables.
    pub replica_identity: ReplicaIdentity,
    /// The longest lifetime of a group's entries while no feed reports its changes. It is also the
    /// time for which a feed may fail before this applies.
    pub feed_down_ttl: Duration,
    /// The `stale_if_error` of the groups that have none.
    pub stale_if_error: Option<Duration>,
    /// True if a node must not start unless its feeds can run.
    pub is_feed_required: bool,
    /// The `read_only` of the groups of `--tables`.
    pub tables_read_only: Option<bool>,
    /// The tables and columns that `--tables` and learned queries leave out.
    pub exclusions: Arc<Exclusions>,
    /// The setting `reads` of the groups of `--tables`.
    pub tables_reads: Reads,
    /// True if all groups that name no feed use `notify`, even in an SQLite file.
    pub tables_use_triggers: bool,
    /// The Kafka topics of the feed `kafka`.
    pub kafka: KafkaConfig,
    /// `None` without `--queries`.
    pub queries: Option<QueriesConfig>,
}

/// The setting `--feed-replica-identity`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaIdentity {
    Full,
    Keep,
}

impl OriginConfig {
    /// The defaults, with this primary and no replicas.
    pub fn new(url: impl Into<String>) -> Self {
        OriginConfig {
            url: url.into(),
            feed_origin: None,
            replicas: Vec::new(),
            max_connections: 16,
            load_timeout: Duration::from_secs(2),
            batch_window: Duration::ZERO,
            batch_max: 512,
            max_value: None,
            max_waiting_loads: 100_000,
            breaker: BreakerConfig::default(),
            idle_timeout: Duration::from_secs(300),
            max_lifetime: Duration::from_secs(1800),
            feed_name: "forebay".to_owned(),
            feed_max_retained: 4 << 30,
            replica_identity: ReplicaIdentity::Full,
            feed_down_ttl: Duration::from_secs(10),
            stale_if_error: None,
            is_feed_required: false,
            tables_read_only: None,
            exclusions: Arc::default(),
            tables_reads: Reads::Cached,
            tables_use_triggers: false,
            kafka: KafkaConfig::default(),
            queries: None,
        }
    }

    /// The most bytes in the rows of one key, with this `maxmemory`. `usize::MAX` for no limit.
    pub(crate) fn max_value_with(&self, maxmemory: u64) -> usize {
        let default = (maxmemory > 0).then(|| (maxmemory / SHARE_OF_VALUE).max(LEAST_MAX_VALUE));
        self.max_value.or(default).and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// The URL of every database, the primary first.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.url.as_str()).chain(self.replicas.iter().map(String::as_str))
    }

    pub fn is_sqlite(&self) -> bool {
        self.url.starts_with("sqlite:")
    }

    /// The URL that change feeds connect to.
    pub fn feed_url(&self) -> &str {
        self.feed_origin.as_deref().unwrap_or(&self.url)
    }

    /// The URL with the login for learned queries.
    pub fn queries_url(&self) -> &str {
        self.queries.as_ref().and_then(|queries| queries.url.as_deref()).unwrap_or(&self.url)
    }

    /// A warning for each part of a URL that has no effect.
    pub fn url_warnings(&self) -> Vec<Diagnostic> {
        let targets = self.targets().enumerate().map(|(index, url)| (place_of_target(index), url));
        let urls = targets.chain(self.feed_origin.as_deref().map(|url| (FEED_ORIGIN.to_owned(), url)));
        let of_queries = self.queries.as_ref().and_then(|queries| queries.url.as_deref());
        let urls = urls.chain(of_queries.map(|url| (QUERIES_ORIGIN.to_owned(), url)));
        urls.filter_map(|(place, url)| Some(Database::parse(url).ok()?.warnings(&place))).flatten().collect()
    }

    /// An error for each limit with an invalid value.
    pub(crate) fn diagnostics(&self) -> Vec<Diagnostic> {
        let mut diagnostics = Vec::new();
        let mut require = |holds: bool, place: &str, problem: &str, hint: &str| {
            if !holds {
                diagnostics.push(Diagnostic::unplaced(place, problem, hint));
            }
        };
        require(self.max_connections > 0, "origin.max_connections", "no connection is allowed", "allow at least 1");
        require(self.batch_max > 0, "origin.batch_max", "no key is allowed in a query", "allow at least 1");
        require(
            self.max_waiting_loads > 0,
            "origin.max_waiting_loads",
            "no load is allowed to wait",
            "allow at least 1",
        );
        require(
            self.load_timeout >= Duration::from_millis(1),
            "origin.load_timeout",
            "it is shorter than a millisecond",
            "the default is 2s",
        );
        require(
            self.batch_window < self.load_timeout,
            "origin.batch_window",
            "it is not shorter than the load timeout",
            "the default is 0s",
        );
        diagnostics.extend(self.feed_origin_diagnostic());
        diagnostics.extend(self.queries_diagnostic());
        diagnostics
    }

    fn queries_diagnostic(&self) -> Option<Diagnostic> {
        let url = self.queries.as_ref()?.url.as_deref();
        if self.is_sqlite() {
            return Some(Diagnostic::unplaced(
                "--queries",
                "it needs Postgres as the origin",
                "use --tables or groups with SQLite",
            ));
        }
        let problem = Database::parse(url?).err()?;
        Some(Diagnostic::unplaced(QUERIES_ORIGIN, problem, "write postgres://user:password@host:5432/database"))
    }

    fn feed_origin_diagnostic(&self) -> Option<Diagnostic> {
        let parsed = Database::parse(self.feed_origin.as_deref()?);
        let problem = if self.is_sqlite() { "the origin is not Postgres".to_owned() } else { parsed.err()? };
        Some(Diagnostic::unplaced(
            FEED_ORIGIN,
            problem,
            "write the origin's direct URL: postgres://user@host:5432/database",
        ))
    }
}

/// The name of a database in errors. `index` is its place in [`OriginConfig::targets`].
pub(crate) fn place_of_target(index: usize) -> String {
    if index == 0 { "origin".to_owned() } else { format!("origin replica {index}") }
}
