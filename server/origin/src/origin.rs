//! The origin: finds the group of a key, and loads and writes the key.

mod audit_connection;
mod cache_only;
mod change_groups;
mod parsed_config;
mod primary;
mod queries;
pub(crate) mod query_feed;

pub use audit_connection::AuditConnection;
pub use cache_only::CacheOnlyGroup;
pub use parsed_config::ParsedConfig;
pub use queries::DatabaseFacts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use forebay_tasks::Tasks;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{oneshot, watch};

use crate::config::OriginConfig;
use crate::config::diagnostic::Diagnostic;
use crate::endpoint::Endpoint;
use crate::group::dispatch::initials;
use crate::group::key_types::KeyKind;
use crate::group::served::{Groups, Queue, Rules, Served};
use crate::group::usage::GroupUsage;
use crate::group::{GroupConfig, GroupId, WriteStrategy};
use crate::load::memory::{LoadMemory, UnsentReply};
use crate::load::preload::{self, MAX_PRELOADED};
use crate::load::request::{LoadRequest, Recipient, Waiter};
use crate::load::waiting::WaitingLoads;
use crate::load::window::WindowClock;
use crate::load::{LoadError, Loaded, TargetId};
use crate::session::MatchedKey;
use crate::status::OriginStatus;
use crate::targets::{AllowedTargets, Targets};
use crate::write::batch::{GroupWrites, Sending};
use crate::write::{Write, WriteChange, WriteError, Written};
use change_groups::Batchers;

/// The groups, and the databases that answer their loads.
///
/// Dropping the origin aborts its queries. [`Origin::close`] lets them end first.
#[derive(Debug)]
pub struct Origin {
    config: OriginConfig,
    groups: ArcSwap<Groups>,
    /// The same groups, as a channel that change feeds watch for new groups.
    current_groups: watch::Sender<Arc<Vec<GroupConfig>>>,
    /// True if there is a group. For a cache hit, the engine reads nothing else of the origin.
    has_groups: AtomicBool,
    /// True if a group has a write strategy. While it is false, the engine does not look up the
    /// write strategy of a key.
    writes: AtomicBool,
    /// True if a group has `reads = "current"`.
    has_current_reads: AtomicBool,
    /// The first bytes of the keys of all groups that refuse the writes that would hide their rows.
    /// A write of a key with another first byte does not look up its group.
    guarded_initials: AtomicU64,
    /// True if changes can name parts of a group.
    has_parts: AtomicBool,
    /// See [`Origin::set_feed_choices`].
    is_upgraded: Arc<AtomicBool>,
    /// See [`Origin::feeds_paused`].
    are_feeds_paused: Arc<AtomicBool>,
    /// See [`Origin::set_database_left`].
    is_database_left: AtomicBool,
    /// The URL of the feeds. Without `--feed-origin`, it is that of the loads.
    feed_endpoint: Arc<Endpoint>,
    waiting: Arc<WaitingLoads>,
    targets: Arc<Targets>,
    /// The primary with the login of `--queries-origin`.
    query_targets: Option<Arc<Targets>>,
    /// `None` without a batch window.
    window: Option<Arc<WindowClock>>,
    memory: Arc<LoadMemory>,
    batchers: tokio::sync::Mutex<Batchers>,
    /// The tasks that probe the databases, and close idle connections.
    maintenance: tokio::sync::Mutex<Tasks>,
}

/// The current groups of an origin. It changes when groups are replaced.
pub type GroupsWatch = watch::Receiver<Arc<Vec<GroupConfig>>>;

impl Origin {
    /// Starts the origin. A database that is down is no error, and is used as soon as it is up.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// When the configuration has errors, or the system cannot start a thread.
    pub fn start(
        config: OriginConfig,
        groups: Vec<GroupConfig>,
    ) -> BoxFuture<'static, Result<Origin, Vec<Diagnostic>>> {
        async move {
            let ParsedConfig { targets, .. } = ParsedConfig::parse(&config, &groups)?;
            config.url_warnings().iter().for_each(|warning| tracing::warn!("{}", warning.as_log_line()));
            let window =
                (!config.batch_window.is_zero()).then(|| WindowClock::start(config.batch_window)).transpose().map_err(
                    |error| vec![Diagnostic::unplaced("origin", format!("no thread can be started: {error}"), "")],
                )?;
            let targets = Arc::new(targets);
            let mut maintenance = Tasks::on(&tokio::runtime::Handle::current());
            for id in 0..targets.len() as u16 {
                maintenance
                    .keep("origin-probes", &(Arc::clone(&targets), TargetId(id)), |(targets, id)| targets.maintain(id));
            }
            let feed_endpoint = primary::of_feeds(&config).unwrap_or_else(|| Arc::clone(targets.primary()));
            for endpoint in
                [targets.primary(), &feed_endpoint].into_iter().take(1 + usize::from(config.feed_origin.is_some()))
            {
                maintenance.keep("origin-probes", endpoint, Endpoint::probe_in_advance);
            }
            let query_targets = queries::targets(&config)?.map(Arc::new);
            if let Some(targets) = &query_targets {
                maintenance.keep("origin-probes", targets, |targets| targets.maintain(TargetId(0)));
                maintenance.keep("origin-probes", targets.primary(), Endpoint::probe_in_advance);
            }
            let origin = Origin {
                query_targets,
                is_upgraded: Arc::default(),
                are_feeds_paused: Arc::default(),
                is_database_left: AtomicBool::new(false),
                feed_endpoint,
                groups: ArcSwap::default(),
                current_groups: watch::Sender::default(),
                has_groups: AtomicBool::new(false),
                writes: AtomicBool::new(false),
                has_current_reads: AtomicBool::new(false),
                guarded_initials: AtomicU64::new(0),
                has_parts: AtomicBool::new(false),
                waiting: Arc::new(WaitingLoads::new(config.max_waiting_loads)),
                window: window.map(Arc::new),
                memory: Arc::new(LoadMemory::new(config.max_value_with(0))),
                batchers: tokio::sync::Mutex::new(Batchers::default()),
                maintenance: tokio::sync::Mutex::new(maintenance),
                config,
                targets,
            };
            origin.replace(groups, 0).await?;
            Ok(origin)
        }
        .boxed()
    }

    pub fn config(&self) -> &OriginConfig {
        &self.config
    }

    /// Signals each [`Origin::replace`].
    pub fn watch_groups(&self) -> GroupsWatch {
        self.current_groups.subscribe()
    }

    /// The longest lifetime of an entry whose changes no feed reports.
    pub fn unfollowed_ttl(&self) -> std::time::Duration {
        self.config.feed_down_ttl
    }

    /// The number of queries that the primary has answered.
    pub fn queries_of_primary(&self) -> u64 {
        self.targets.status().first().map_or(0, |primary| primary.queries)
    }

    /// The keys that the group's `preload` names.
    ///
    /// # Errors
    /// When the group has no `preload`, or its query fails.
    pub fn preloaded_keys<'a>(&'a self, group: &'a GroupConfig) -> BoxFuture<'a, Result<Vec<Bytes>, Diagnostic>> {
        preload::keys(&self.config.url, group, MAX_PRELOADED).boxed()
    }

    /// Adds to a counter of the group of `key`, if there is one.
    #[inline]
    pub fn count_usage(&self, key: &[u8], counter: fn(&GroupUsage) -> &AtomicU64, more: u64) {
        let groups = self.groups.load();
        if let Some(served) = groups.matches(key).and_then(|found| groups.served(found.group)) {
            counter(&served.load.counters.usage).fetch_add(more, Relaxed);
        }
    }

    /// The current group of `key`.
    pub fn group_of(&self, key: &[u8]) -> Option<GroupId> {
        self.groups.load().matches(key).map(|found| found.group)
    }

    /// The kind of `key`, if it matches a group.
    pub fn kind_of(&self, key: &[u8]) -> Option<KeyKind> {
        self.groups.load().classify(key).map(|(_, kind)| kind)
    }

    /// Asks the primary for the types of all groups' keys that are unknown. False if some still are.
    pub fn find_key_types(&self) -> BoxFuture<'_, bool> {
        async move {
            let groups = self.groups();
            let unknown: Vec<_> = groups.all().iter().filter(|served| served.key_types().is_none()).collect();
            if unknown.is_empty() {
                return true;
            }
            let Ok(mut session) = self.targets.target(TargetId(0)).connect().await else { return false };
            let mut has_all = true;
            for served in unknown {
                let finding = tokio::time::timeout(2 * self.load_timeout(), served.load.find_key_types(&mut session));
                let Ok(is_found) = finding.await else { return false };
                has_all &= is_found;
            }
            session.close().await;
            has_all
        }
        .boxed()
    }

    /// The rules of a group, if it is still the group of `key`.
    pub fn rules(&self, id: GroupId, key: &[u8]) -> Option<Rules> {
        let groups = self.groups.load();
        let is_still = groups.matches(key).is_some_and(|found| found.group == id);
        groups.served(id).filter(|_| is_still).map(|served| served.rules.clone())
    }

    /// The current groups.
    pub fn groups(&self) -> Arc<Groups> {
        self.groups.load_full()
    }

    /// As [`Self::groups`], but threads share no counter for it.
    #[inline]
    pub fn with_groups<T>(&self, read: impl FnOnce(&Groups) -> T) -> T {
        read(&self.groups.load())
    }

    /// How long a load may take.
    pub fn load_timeout(&self) -> std::time::Duration {
        self.config.load_timeout
    }

    /// Sets the cache's memory limit, or 0 for none. The default of [`OriginConfig::max_value`]
    /// follows it.
    pub fn set_maxmemory(&self, bytes: u64) {
        self.memory.set_max_value(self.config.max_value_with(bytes));
    }

    /// Counts a large reply with loaded values while it is being sent. Loads of large rows wait
    /// while there are many such bytes, because the database can deliver them faster than clients
    /// read.
    pub fn count_unsent(&self, bytes: usize) -> UnsentReply {
        self.memory.count_unsent(bytes)
    }

    /// True if there are no groups, so that no key can be loaded.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.has_groups.load(Relaxed)
    }

    /// True if a group has a write strategy.
    #[inline]
    pub fn writes(&self) -> bool {
        self.writes.load(Relaxed)
    }

    /// True if any group has `reads = "current"`.
    #[inline]
    pub fn has_current_reads(&self) -> bool {
        self.has_current_reads.load(Relaxed)
    }

    /// True if any group refuses the writes that would hide its rows.
    #[inline]
    pub fn has_read_only(&self) -> bool {
        self.guarded_initials.load(Relaxed) != 0
    }

    /// True if the group of `key` refuses the writes that would hide its rows.
    #[inline]
    pub fn guards(&self, key: &[u8]) -> bool {
        self.guarded_initials.load(Relaxed) & initials(key) != 0
            && self.groups.load().rules_of(key).is_some_and(|rules| rules.group.guards_rows())
    }

    /// True if changes can name parts of any group ([`crate::Keying`]).
    #[inline]
    pub fn has_parts(&self) -> bool {
        self.has_parts.load(Relaxed)
    }

    /// True if the group of `key` has `compress = true`.
    pub fn compresses(&self, key: &[u8]) -> bool {
        self.groups.load().rules_of(key).is_some_and(|rules| rules.group.compresses)
    }

    /// The group of `key` and its rules, if it has a write strategy.
    pub fn writes_of(&self, key: &[u8]) -> Option<(GroupId, Rules)> {
        let groups = self.groups.load();
        let id = groups.matches(key)?.group;
        let rules = &groups.served(id)?.rules;
        (rules.group.write != WriteStrategy::None).then(|| (id, rules.clone()))
    }

    /// Loads one key, in a batch with other keys of its group that are missing at the same time. A
    /// key that does not match the group's pattern is absent.
    ///
    /// # Errors
    /// When no database answered within the load timeout, too many loads were waiting, the group's
    /// query or its result is wrong, the group was replaced, or the origin was closed.
    pub async fn load(&self, group: GroupId, key: Bytes) -> Result<Loaded, LoadError> {
        self.load_from(AllowedTargets::All, group, key).await
    }

    /// As [`Origin::load`], but only the primary may answer.
    pub async fn load_at_primary(&self, group: GroupId, key: Bytes) -> Result<Loaded, LoadError> {
        self.load_from(AllowedTargets::Primary, group, key).await
    }

    /// Begins loads together, such as those of an MGET. Keys of one group share a query, up to
    /// [`OriginConfig::batch_max`] keys.
    ///
    /// A recipient may be called before this function returns. A load can wait for its query until
    /// the load timeout, and the query can take as long again. So a caller needs its own timer.
    pub fn begin(&self, loads: impl IntoIterator<Item = (GroupId, Bytes, Recipient)>) {
        self.send(AllowedTargets::All, loads);
    }

    async fn load_from(&self, allowed: AllowedTargets, group: GroupId, key: Bytes) -> Result<Loaded, LoadError> {
        let (reply, answer) = oneshot::channel();
        // Sending fails if the caller has given up.
        self.send(allowed, [(group, key, Box::new(|result| drop(reply.send(result))) as Recipient)]);
        let limit = self.config.load_timeout;
        let answer = tokio::time::timeout(limit, answer).await.map_err(|_| LoadError::Timeout { limit })?;
        answer.unwrap_or(Err(LoadError::Closed))
    }

    /// Sends each group's batcher one message. A worker with time runs the batchers itself.
    fn send(&self, allowed: AllowedTargets, loads: impl IntoIterator<Item = (GroupId, Bytes, Recipient)>) {
        let (groups, deadline) = (self.groups.load(), Instant::now() + self.config.load_timeout);
        let mut messages: BTreeMap<GroupId, (&Queue, Vec<LoadRequest>)> = BTreeMap::new();
        for (group, key, recipient) in loads {
            let Some(served) = groups.served(group) else {
                recipient(Err(LoadError::Replaced));
                continue;
            };
            if let Some(request) = self.request(served, key, recipient, deadline) {
                messages.entry(group).or_insert_with(|| (served.queue_for(allowed), Vec::new())).1.push(request);
            }
        }
        forebay_inline::collect(|| {
            for (queue, message) in messages.into_values() {
                queue.send(message);
            }
        });
    }

    /// `None` if the result is known without a query. Then the recipient has got it.
    fn request(&self, served: &Served, key: Bytes, recipient: Recipient, deadline: Instant) -> Option<LoadRequest> {
        let load = &served.load;
        load.counters.count_load();
        let Some(captures) = served.rules.group.key.matches(&key) else {
            recipient(Ok(Loaded::absent_without_query()));
            return None;
        };
        let Some(waiting) = self.waiting.enter(&load.waiting) else {
            let error = LoadError::TooManyWaiting { limit: self.waiting.cap() };
            load.note_error(&error);
            recipient(Err(error));
            return None;
        };
        Some(LoadRequest { matched: MatchedKey { key, captures }, waiter: Waiter::new(recipient, waiting, deadline) })
    }

    /// Writes a key to the primary. Concurrent writes of a group may share a transaction, so the caller
    /// must not begin a write of this key before this one has ended.
    ///
    /// # Errors
    /// The error says whether the write may have been committed, and whether a retry can help.
    pub fn write(&self, group: GroupId, write: Write) -> BoxFuture<'_, Result<Written, WriteError>> {
        async move {
            let (writing, served) = self.writing(group, &write.key).ok_or(WriteError::NoStatement)?;
            let write = writing.prepare(&served.rules.group, write)?;
            writing.write_one(self.sending(&served), &served.rules, write).await
        }
        .boxed()
    }

    /// Writes many keys of one group to the primary, in their order, and returns a result for each.
    ///
    /// Hundreds of writes share a transaction, and together wait for locks for at most `lock_wait`. If
    /// the database refuses a write, or a write gets no lock, the others are still made, even later
    /// writes of the same key. After any other failure, the remaining writes are not tried.
    ///
    /// `may_begin` is called before each batch, when a connection is free. If it returns false,
    /// this batch and the later ones are not sent. Otherwise the last statement of the batch begins
    /// within about [`Origin::load_timeout`].
    pub fn write_all<'w>(
        &'w self,
        group: GroupId,
        writes: Vec<Write>,
        lock_wait: Duration,
        may_begin: &'w (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'w, Vec<Result<Written, WriteError>>> {
        async move {
            let Some((writing, served)) = self.writing(group, writes.first().map_or(&[], |write| &write.key)) else {
                return vec![Err(WriteError::NoStatement); writes.len()];
            };
            let sending = Sending { lock_wait: Some(lock_wait), may_begin, ..self.sending(&served) };
            writing.write(sending, &served.rules.group, writes).await
        }
        .boxed()
    }

    fn sending<'s>(&'s self, served: &'s Served) -> Sending<'s> {
        let (targets, limit) = (&self.targets, self.config.load_timeout);
        Sending { targets, limit, permit_wait: limit, load: &served.load, lock_wait: None, may_begin: &|| true }
    }

    /// The error of a change of a hash that the database would drop entirely, because it sets only
    /// fields that no column has. `None` also if the database cannot be asked now.
    pub fn refusal_of_all_fields<'a>(
        &'a self,
        group: GroupId,
        key: &'a [u8],
        change: &'a WriteChange,
    ) -> BoxFuture<'a, Option<WriteError>> {
        async move {
            let (writing, served) = self.writing(group, key)?;
            writing.refusal_of_all_fields(self.sending(&served), change).await
        }
        .boxed()
    }

    /// True if no column has this field of the key's hash. Call it after a write was refused,
    /// because the columns are up to date then.
    pub fn is_unknown_field(&self, group: GroupId, key: &[u8], field: &[u8]) -> bool {
        self.writing(group, key).is_some_and(|(writing, _)| writing.fields.is_unknown(field))
    }

    /// The write side of the key's group, and the group.
    fn writing(&self, group: GroupId, key: &[u8]) -> Option<(Arc<GroupWrites>, Arc<Served>)> {
        // An invalidation gives the group a new id, but must not make its writes fail.
        let served = self.groups.load().successor(group, key).map(Arc::clone)?;
        Some((served.writes.clone()?, served))
    }

    /// The current health and counters.
    pub fn status(&self) -> OriginStatus {
        OriginStatus {
            targets: self.targets.status(),
            groups: self.groups.load().with_status().map(|(_, status)| status).collect(),
            waiting_loads: self.waiting.now(),
            refused_loads: self.waiting.refused(),
        }
    }

    /// Waits for the queries under way and closes the connections. Later loads fail with
    /// [`LoadError::Closed`].
    pub fn close(&self) -> BoxFuture<'_, ()> {
        async move {
            let mut batchers = self.batchers.lock().await;
            batchers.is_closed = true;
            self.groups.load().all().iter().for_each(|served| served.close());
            while batchers.tasks.join_next().await.is_some() {}
            self.maintenance.lock().await.shutdown().await;
            for targets in [&self.targets].into_iter().chain(&self.query_targets) {
                targets.close().await;
            }
        }
        .boxed()
    }
}
