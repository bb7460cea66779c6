//! Compares cached entries with the database, independently of rules and feeds.
//!
//! **Invariant.** *An entry counts as stale only if it has outlasted a change that should have
//! removed it.*
//!
//! 1. The owner notes an entry, and loads its key again.
//! 2. If the values differ, it waits for a barrier. Every commit that the load has seen has then
//!    taken effect.
//! 3. If the same entry is still there, it is removed. It counts as stale, unless the query does
//!    not define its result: a further load differs again, or another order of the rows explains
//!    the difference.

mod difference;
pub(super) mod results;
mod sampling;
pub mod verify;

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::membership::groups::{Audited, AuditedGroups};
use forebay_origin::{AuditConnection, Feed, Origin, Rules, Value, WireResult, shown_key};
use forebay_store::{Key, Keyspace, Presence, UnixMillis};
use tracing::warn;

use super::sweep::drop_entry;
use super::sync::{Scope, SyncError, sync};
use crate::cache::Cache;

pub use sampling::sample;

const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// After this many failures, a group's further entries fail without a query.
const MOST_FAILURES: u64 = 3;

/// One round of comparisons.
struct Audit<'n> {
    cache: &'n Cache,
    origin: &'n Origin,
    look: AuditConnection,
    groups: AuditedGroups,
}

enum Verdict {
    Fresh,
    Stale,
    Undefined,
    /// The entry was removed or replaced before the comparison.
    Gone,
}

impl<'n> Audit<'n> {
    fn new(cache: &'n Cache, origin: &'n Origin) -> Audit<'n> {
        Audit { cache, origin, look: AuditConnection::default(), groups: AuditedGroups::new() }
    }

    async fn check(&mut self, key: &Bytes) {
        let Some(rules) = self.origin.groups().rules_of(key).cloned() else { return };
        let (group, mut audited) = (&rules.group.name, Audited::default());
        let has_given_up = self.groups.get(group).is_some_and(|it| it.failed >= MOST_FAILURES);
        match feed_of(&rules) {
            None => audited.skipped = 1,
            Some(_) if has_given_up => audited.failed = 1,
            Some(feed) => match self.judge(key, &rules, feed).await {
                Ok(Verdict::Gone) => return,
                Ok(Verdict::Fresh) => audited.fresh = 1,
                Ok(Verdict::Undefined) => audited.undefined = 1,
                Ok(Verdict::Stale) => (audited.stale, audited.stale_key) = (1, Some(shown_key(key).to_string())),
                Err(error) => (audited.failed, audited.error) = (1, Some(error)),
            },
        }
        let audits = &self.cache.freshness.audits;
        if let Some(key) = audited.stale_key.as_ref().filter(|_| audits.warnings.allows(Instant::now())) {
            warn!(
                group,
                %key, "the audit has removed an old value that the group's rules have missed: see `forebay check`"
            );
        }
        audits.add(group, &audited);
        self.groups.entry(group.clone()).or_default().add(&audited);
    }

    async fn judge(&mut self, name: &Bytes, rules: &Rules, feed: Feed) -> Result<Verdict, String> {
        let key = self.cache.core.key_in_db0(name);
        let Some((filled_at, cached)) = self.read(&key) else { return Ok(Verdict::Gone) };
        let (cached, loaded) = (comparable(rules, cached), self.load(name, rules).await?);
        if loaded == cached {
            return Ok(Verdict::Fresh);
        }
        let query = self.without_idle_limit(name, &rules.group.load).await;
        match sync(self.cache, Scope::Only(feed), BARRIER_TIMEOUT).await {
            Err(SyncError::Unfollowed { groups, .. }) if !groups.contains(&rules.group.name) => {}
            synced => synced.map_err(|error| error.to_string())?,
        }
        if !self.remove(&key, filled_at) {
            return Ok(Verdict::Fresh);
        }
        let is_undefined = difference::may_be_order(query, cached.as_ref(), loaded.as_ref());
        Ok(if is_undefined || self.load(name, rules).await? != loaded { Verdict::Undefined } else { Verdict::Stale })
    }

    /// ORMs add a LIMIT even where only one row can match. If it cuts no row, it explains no
    /// difference.
    async fn without_idle_limit<'q>(&mut self, key: &Bytes, query: &'q str) -> &'q str {
        match difference::split_limit(query) {
            Some((rest, rows)) if self.look.exceeds(self.origin, key, rest, &rows).await == Ok(false) => rest,
            _ => query,
        }
    }

    async fn load(&mut self, key: &Bytes, rules: &Rules) -> Result<Option<Value>, String> {
        Ok(comparable(rules, self.look.load(self.origin, key).await?))
    }

    fn read(&self, key: &Key<'_>) -> Option<(UnixMillis, Option<Value>)> {
        let mut keyspace = self.cache.core.lock_slot(key.slot());
        let filled_at = self.filled_at(&mut keyspace, key)?;
        let value = keyspace.peek(key).and_then(|entry| super::fill::copy_value(entry.value()));
        drop(keyspace);
        Some((filled_at, value))
    }

    /// False if the key has another entry by now, or none.
    fn remove(&self, key: &Key<'_>, filled_at: UnixMillis) -> bool {
        let mut keyspace = self.cache.core.lock_slot(key.slot());
        let is_same = self.filled_at(&mut keyspace, key) == Some(filled_at);
        if is_same {
            // A read replica must not bring the old value back.
            self.cache.freshness.recent.changed_by_unknown(key.slot(), Instant::now());
            drop_entry(self.cache, &mut keyspace, key);
        }
        is_same
    }

    /// The time of the load, if this node owns the key, and would answer a read with a loaded
    /// entry.
    fn filled_at(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<UnixMillis> {
        let is_served = self.cache.core.roles.get(key.slot()).serves()
            && self.cache.core.is_in_touch()
            && keyspace.presence(key) != Presence::Missing
            && keyspace.filled_by(key) == Some(self.origin.groups().rules_of(key.bytes())?.definition)
            && !self.cache.unfinished.is_pending(keyspace, key);
        keyspace.times(key).filled_at.filter(|_| is_served)
    }
}

/// The form of a value that is the same for each load of the same rows.
fn comparable(rules: &Rules, value: Option<Value>) -> Option<Value> {
    match value? {
        Value::String(result) if rules.group.profile.is_some() => {
            Some(Value::String(WireResult::split(&result)?.to_json().into()))
        }
        value => Some(difference::normalized(value)),
    }
}

/// The feed that promises to keep a group fresh. `None` if the group may rely on its TTL, or has no
/// barriers.
fn feed_of(rules: &Rules) -> Option<Feed> {
    let has_no_ttl = rules.group.ttl.is_none() && !rules.lacks_ttl();
    let is_complete = has_no_ttl || rules.derived.as_ref().is_some_and(|derived| derived.is_complete);
    let is_refused = rules.group.kind.needs_coverage() && !rules.is_covered();
    rules.group.change_feed().filter(|feed| *feed != Feed::Kafka && is_complete && !is_refused)
}
