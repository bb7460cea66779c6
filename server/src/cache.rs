//! The cache in front of the database: which keys are loaded ([`groups`]), how changes arrive
//! ([`feed`]), why no old value is served ([`freshness`]), and which queries are learned ([`queries`]).
//! The feed steps aside for [`migrations`].

pub mod feed;
pub mod freshness;
pub mod groups;
pub mod migrations;
pub mod origins;
pub mod queries;
pub(crate) mod timelines;

use std::sync::Arc;
use std::time::Duration;

use forebay_advisor::Warnings;
use forebay_origin::{Feed, Group, GroupKind, Reads, is_query_key};
use forebay_origin::{Groups, KeyKind, Origin};
use forebay_store::{Key, Keyspace, OwnedEntry};
use forebay_tasks::Tasks;

use crate::core::Core;
use crate::core::requests::OwnRequests;
use crate::redis::pubsub::PubSub;
use freshness::Freshness;
use groups::Agreement;

pub struct Cache {
    pub(crate) core: Arc<Core>,
    pubsub: Arc<PubSub>,
    unfinished: Box<dyn UnfinishedWrites>,
    /// `None` without a database.
    pub origin: Option<Arc<Origin>>,
    pub groups: Agreement,
    pub freshness: Freshness,
    pub warnings: Warnings,
    pub queries: queries::LearnedQueries,
    migrations: migrations::Migrations,
}

/// An invalidation's view of the writes that are on their way to the database. Both methods are
/// called with the key's shard locked.
pub trait UnfinishedWrites: Send + Sync {
    /// True if the cached value is newer than the row.
    fn is_pending(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool;

    /// Calls `take` if a running write wants to build on the entry that is about to be removed.
    fn offer_entry(&self, key: &[u8], take: &mut dyn FnMut() -> Option<OwnedEntry>);
}

/// The cache, for its tasks that also run commands.
#[derive(Clone)]
pub struct CacheDriver {
    pub cache: Arc<Cache>,
    pub requests: Arc<dyn OwnRequests>,
}

impl Cache {
    pub fn new(
        core: Arc<Core>,
        pubsub: Arc<PubSub>,
        unfinished: Box<dyn UnfinishedWrites>,
        origin: Option<Arc<Origin>>,
        groups: Agreement,
    ) -> Cache {
        let freshness = Freshness::new(origin.is_some());
        Cache {
            core,
            pubsub,
            unfinished,
            origin,
            groups,
            freshness,
            warnings: Warnings::default(),
            queries: queries::LearnedQueries::default(),
            migrations: migrations::Migrations::default(),
        }
    }

    /// True if there is a group, so that missing keys may be loaded.
    #[inline]
    pub fn reads_through(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| !origin.is_empty())
    }

    /// True if some group writes its keys to the origin.
    #[inline]
    pub fn writes_to_origin(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.writes())
    }

    /// True if some group has `reads = "current"`, or this node bypasses its entries.
    #[inline]
    pub fn has_current_reads(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.has_current_reads() || self.freshness.bypass.is_on())
    }

    /// True if a read must not rely on an entry of this group without further ado.
    pub fn needs_current_reads(&self, group: &Group) -> bool {
        let has_barriers = || matches!(group.change_feed(), Some(Feed::Wal | Feed::Notify)) && group.kind.is_declared();
        group.reads == Reads::Current || self.freshness.bypass.is_on() && has_barriers()
    }

    /// True if changes can name parts of some group.
    #[inline]
    pub fn has_parts(&self) -> bool {
        self.origin.as_ref().is_some_and(|origin| origin.has_parts())
    }

    /// True if the key belongs to a declared group.
    pub fn is_in_group(&self, key: &[u8]) -> bool {
        !is_query_key(key) && self.origin.as_ref().is_some_and(|origin| origin.group_of(key).is_some())
    }

    /// True if the key belongs to a group, unless it is known that no row can have it.
    pub fn may_be_row(&self, key: &[u8]) -> bool {
        matches!(self.kind_of(key), Some(KeyKind::Row | KeyKind::Unknown))
    }

    /// `None` if the key belongs to no group.
    pub fn kind_of(&self, key: &[u8]) -> Option<KeyKind> {
        self.origin.as_ref()?.kind_of(key)
    }

    /// The groups that this node serves now. `None` without an origin.
    pub fn served_groups(&self) -> Option<Arc<Groups>> {
        self.origin.as_ref().map(|origin| origin.groups())
    }

    /// The kind of the group with this name. `None` if this node does not serve it.
    pub fn kind_of_group(&self, name: &str) -> Option<GroupKind> {
        Some(self.served_groups()?.rules_named(name)?.group.kind)
    }

    /// True if this node serves the group, and an operator has asked for it.
    pub fn is_declared(&self, name: &str) -> bool {
        self.kind_of_group(name).is_some_and(GroupKind::is_declared)
    }

    /// The time limit of a load. Zero without an origin.
    pub fn load_timeout(&self) -> Duration {
        self.origin.as_ref().map_or(Duration::ZERO, |origin| origin.load_timeout())
    }
}

impl CacheDriver {
    /// Starts the permanent tasks of a node with a database.
    pub(crate) fn start(&self, tasks: &mut Tasks) -> std::io::Result<feed::FeedThread> {
        tasks.keep("preload", self, groups::warm::preload);
        tasks.keep("refresh", self, groups::warm::refresh);
        tasks.keep("tables", self, |driver| async move { groups::tables::follow(&driver).await });
        tasks.keep("key-types", &self.cache, groups::key_types::find);
        tasks.keep("horizon", &self.cache, freshness::watermark::watch);
        tasks.keep("bypass", &self.cache, freshness::bypass::end_when_caught_up);
        tasks.keep("origin-settings", &self.cache, feed::server::watch_settings);
        tasks.keep("freshness-audit", &self.cache, freshness::audit::sample);
        tasks.keep("query-reports", &self.cache, queries::report::send);
        tasks.keep("migration-leases", &self.cache, migrations::expire);
        feed::start(self, tasks)
    }
}
