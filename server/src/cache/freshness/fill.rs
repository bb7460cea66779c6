//! Stores the values that the origin has returned, and gives them to the requests that wait for
//! them.
//!
//! Each load takes a *fence* before it begins. A client's write of the key makes the fence invalid,
//! and the store then rejects the loaded value (`server/store/src/loads.rs`). After the load, the
//! waiting requests run again. By then the store may not hold the value, because it was evicted,
//! because a fence rejected it, or because the database has no row for the key, and the key's group
//! does not cache that (`absent_ttl`). In that case the value is *used once*: it is put into the
//! store for one run, under that run's locks, and removed before they are released.
//!
//! A read may use such a value. If a fence rejected the value, the load must have begun after the
//! read began to wait ([`crate::engine::database::flight`]). A write may use a value only if the store never
//! had it, no fence rejected it, and the load saw all known changes of the key. Otherwise the value
//! may be out of date, and the result that the write computes from it would stay in the store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_origin::{GroupId, LoadError, Loaded, Refresh, Rules as GroupRules, Value, WireResult};
use forebay_store::{Fence, Fill, FillOutcome, FillValue, Key, Keyspace, Presence, ReadOptions, UnixMillis, ValueRef};
use smallvec::SmallVec;

use super::watermark::{LEAST_LIMIT, longest_lifetime};
use crate::base::error::CommandError;
use crate::cache::Cache;

/// The result of the load of one key.
#[derive(Clone)]
pub struct LoadResult {
    pub key: Bytes,
    pub outcome: LoadOutcome,
}

/// The result of a load.
#[derive(Clone)]
pub enum LoadOutcome {
    /// The origin answered.
    Loaded {
        loaded: Arc<Loaded>,
        /// The group whose query loaded the value.
        group: GroupId,
        /// The value's deadline and the other rules under which it is stored.
        fill: Fill,
        /// If a fence rejected the value, the round of the flight in which that happened
        /// ([`crate::engine::database::flight`]).
        voided: Option<u32>,
        /// True if the store has accepted the value.
        is_stored: bool,
        /// True for a key such as `visits:today`. Reads find a row, but a write makes it the
        /// client's own key.
        is_own: bool,
    },
    /// A read replica answered, but may lack a change, and the primary did not answer. The group
    /// has `stale_if_error`, so reads use the value once. Writes get the error.
    OfReplica {
        loaded: Arc<Loaded>,
        group: GroupId,
        fill: Fill,
        error: Arc<LoadError>,
    },
    /// There is no value to use: the store already had one, or the loaded value must not be used.
    Present,
    /// There is no value to use: the group was changed or removed during the load.
    Replaced,
    Failed(Arc<LoadError>),
}

impl LoadOutcome {
    /// The bytes of the value that the outcome holds.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            LoadOutcome::Loaded { loaded, .. } | LoadOutcome::OfReplica { loaded, .. } => {
                loaded.value.as_ref().map_or(0, Value::bytes)
            }
            LoadOutcome::Present | LoadOutcome::Replaced | LoadOutcome::Failed(_) => 0,
        }
    }
}

/// The keys whose loaded values are used once, by one run.
#[derive(Default)]
pub(crate) struct UsedOnce<'k> {
    keys: SmallVec<Key<'k>, 1>,
    allows_stale: bool,
}

/// The rules for a value that is stored at `now`, or for a missing row if `exists` is false. `took`
/// is the time since the load began, including its wait for replicas.
pub(crate) fn rules(cache: &Cache, rules: &GroupRules, exists: bool, took: Duration, now: UnixMillis) -> Rules {
    let GroupRules { group, definition, stale_if_error, .. } = rules;
    let definition = *definition;
    // The row may have changed at the start of the load.
    let longest = longest_lifetime(cache, rules).map(|longest| {
        longest.saturating_sub(took).max(longest / 2).min(longest.max(LEAST_LIMIT).saturating_sub(took))
    });
    let lifetime = |ttl: Duration| {
        let drawn = jittered(ttl.min(longest.unwrap_or(ttl)).as_millis() as f64, group.ttl_jitter);
        longest.map_or(drawn, |longest| drawn.min(longest.as_millis().max(1) as UnixMillis))
    };
    if !exists {
        let kept = rules.absent_ttl().map(lifetime);
        return Rules {
            keep: kept.is_some(),
            fill: Fill { deadline: kept.map(|ttl| now + ttl), filled_at: now, group: definition, ..Fill::default() },
        };
    }
    let ttl = group.ttl.or(longest).map(lifetime);
    let refresh_at = match (ttl, group.refresh) {
        (Some(ttl), Refresh::Early) => Some(now + ttl - refresh_lead(ttl, took.as_secs_f64() * 1000.0)),
        _ => None,
    };
    let stale = stale_if_error.map_or(0, |stale| u32::try_from(stale.as_millis()).unwrap_or(u32::MAX));
    let deadline = ttl.map(|ttl| now + ttl);
    let fill = Fill { deadline, stale_for_ms: stale, refresh_at, filled_at: now, group: definition };
    Rules { keep: true, fill }
}

/// The rules by which a loaded value is stored.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    /// False if the result of the load is not stored. For example, the database has no row for the
    /// key, and the key's group does not cache that.
    keep: bool,
    pub(crate) fill: Fill,
}

impl Rules {
    /// The same rules, but the value is stored only if there is `room`.
    pub(crate) fn kept_if(self, room: bool) -> Rules {
        Rules { keep: self.keep && room, ..self }
    }

    /// The same rules with another deadline, if one is given.
    pub(crate) fn until(self, deadline: Option<UnixMillis>) -> Rules {
        match deadline {
            None => self,
            Some(_) => Rules { fill: Fill { deadline, refresh_at: None, ..self.fill }, ..self },
        }
    }

    /// The same rules, but a result of the Postgres port ends with the interval in which it is exact.
    pub(crate) fn while_exact(self, rules: &GroupRules, value: Option<&Value>, took: Duration) -> Rules {
        let has_clock = rules.group.profile.as_ref().is_some_and(|profile| !profile.clocks.is_empty());
        let Some(Value::String(result)) = value.filter(|_| has_clock) else { return self };
        let Some(lifetime) = WireResult::split(result).and_then(|result| result.interval?.lifetime()) else {
            return self;
        };
        let end = self.fill.filled_at + lifetime.saturating_sub(took).as_millis() as UnixMillis;
        let deadline = self.fill.deadline.map_or(end, |deadline| deadline.min(end));
        self.until(Some(deadline)).kept_if(end > self.fill.filled_at)
    }

    pub(crate) fn keeps(self) -> bool {
        self.keep
    }
}

/// Ends a load. Puts the loaded value into the store if `rules` keep it and the fence is still
/// valid. `value` is `None` if the row is missing.
pub(crate) fn store(
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    value: Option<&Value>,
    rules: Rules,
    fence: &Fence,
) -> FillOutcome {
    if rules.keep {
        with_value(value, |value| keyspace.fill(key, value, rules.fill, fence))
    } else {
        keyspace.end_load(key, fence)
    }
}

/// Puts each loaded value that the store lacks into the store, for one run. If the origin did not
/// answer a load, a read may also use entries past their deadline, as far as `stale_if_error`
/// allows it. A write must not. `is_served` is true if the group that loaded the value still serves
/// the key. `is_latest` is true if the load has seen every known change of the key.
#[inline]
pub(crate) fn use_once<'k>(
    keyspace: &mut Keyspace<'_>,
    keys: &[Key<'k>],
    load_results: &[LoadResult],
    reads: bool,
    is_served: impl Fn(&Key<'_>, GroupId) -> bool,
    is_latest: impl Fn(&Key<'_>, &Loaded) -> bool,
) -> UsedOnce<'k> {
    let mut used_once = UsedOnce::default();
    let keys = KeysByName::new(keys);
    for landed in load_results {
        for key in keys.named(&landed.key) {
            match &landed.outcome {
                LoadOutcome::Loaded { fill, is_own: true, .. }
                    if !reads && keyspace.presence(key) == Presence::Missing =>
                {
                    used_once.put(keyspace, key, &Loaded::absent_without_query(), *fill);
                }
                LoadOutcome::Loaded { loaded, group, fill, voided, is_stored, .. }
                    if keyspace.presence(key) == Presence::Missing
                        && is_served(key, *group)
                        && (reads || voided.is_none() && !is_stored && is_latest(key, loaded)) =>
                {
                    used_once.put(keyspace, key, loaded, *fill);
                }
                LoadOutcome::OfReplica { loaded, group, fill, .. }
                    if reads && keyspace.presence(key) == Presence::Missing && is_served(key, *group) =>
                {
                    used_once.put(keyspace, key, loaded, *fill);
                    keyspace.count_stale(key);
                }
                LoadOutcome::Failed(error) if reads && error.is_unanswered() => used_once.allow_stale(keyspace),
                LoadOutcome::Loaded { .. }
                | LoadOutcome::OfReplica { .. }
                | LoadOutcome::Present
                | LoadOutcome::Replaced
                | LoadOutcome::Failed(_) => {}
            }
        }
    }
    used_once
}

/// The error of a failed load of one of these keys, if there is one.
pub(crate) fn failure<'b>(keys: &[Key<'_>], load_results: &'b [LoadResult]) -> Option<&'b LoadError> {
    if load_results.is_empty() {
        return None;
    }
    let keys = KeysByName::new(keys);
    load_results.iter().find_map(|landed| match &landed.outcome {
        LoadOutcome::Failed(error) | LoadOutcome::OfReplica { error, .. } if !keys.named(&landed.key).is_empty() => {
            Some(&**error)
        }
        _ => None,
    })
}

/// The error of a request that could use none of its loads.
pub(crate) fn unsettled(load_results: &[LoadResult]) -> CommandError {
    let is_other_spelling =
        |result: &LoadResult| matches!(&result.outcome, LoadOutcome::Loaded { loaded, .. } if loaded.is_other_spelling);
    if load_results.iter().any(is_other_spelling) {
        CommandError::text(
            "ERR this spelling of the key is not cached, so it can only be read: spell the key as its row does, or \
             mark a script as read-only. A suspended group caches no spelling: see the log",
        )
    } else {
        CommandError::Unsettled
    }
}

/// The keys of a request, sorted by name. A request can have 100,000 keys and as many load results,
/// so not every key can be compared with every result.
struct KeysByName<'s, 'k>(SmallVec<&'s Key<'k>, 1>);

impl<'s, 'k> KeysByName<'s, 'k> {
    fn new(keys: &'s [Key<'k>]) -> KeysByName<'s, 'k> {
        let mut sorted: SmallVec<&Key<'_>, 1> = keys.iter().collect();
        sorted.sort_unstable_by(|one, other| one.bytes().cmp(other.bytes()));
        KeysByName(sorted)
    }

    /// All keys of this name. There are several if the request repeats a key.
    fn named(&self, name: &[u8]) -> &[&'s Key<'k>] {
        let from = self.0.partition_point(|key| key.bytes() < name);
        let count = self.0[from..].iter().take_while(|key| key.bytes() == name).count();
        &self.0[from..from + count]
    }
}

impl<'k> UsedOnce<'k> {
    fn put(&mut self, keyspace: &mut Keyspace<'_>, key: &Key<'k>, loaded: &Loaded, fill: Fill) {
        let fence = keyspace.begin_load(key);
        with_value(loaded.value.as_ref(), |value| keyspace.fill(key, value, fill, &fence));
        self.keys.push(*key);
    }

    fn allow_stale(&mut self, keyspace: &mut Keyspace<'_>) {
        keyspace.set_access(ReadOptions { allow_stale: true, ..keyspace.access() });
        self.allows_stale = true;
    }

    /// True if the run can see a value that other reads do not get from the store.
    pub(crate) fn has_uncached_value(&self) -> bool {
        self.allows_stale || !self.keys.is_empty()
    }

    /// Removes the values that were used once. A value that the run has changed stays, because it
    /// is now a client's write.
    #[inline]
    pub(crate) fn remove(self, keyspace: &mut Keyspace<'_>) {
        for key in &self.keys {
            let is_client_write = keyspace.peek(key).is_some_and(|entry| entry.fill().is_none());
            if !is_client_write {
                keyspace.take_back(key);
            }
        }
    }
}

/// Copies a stored value into the form that a load returns. `None` for a stream, which no group loads.
pub(crate) fn copy_value(value: ValueRef<'_>) -> Option<Value> {
    let (own, mut digits) = (Bytes::copy_from_slice, itoa::Buffer::new());
    Some(match value {
        ValueRef::String(text) => Value::String(text.to_vec().into()),
        ValueRef::Hash(hash) => Value::Hash(hash.iter().map(|(field, value)| (own(field), own(value))).collect()),
        ValueRef::List(list) => Value::List(list.iter().map(own).collect()),
        ValueRef::Set(set) => Value::Set(set.iter().map(|member| own(member.as_bytes(&mut digits))).collect()),
        ValueRef::SortedSet(set) => Value::SortedSet(set.iter().map(|(member, score)| (own(member), score)).collect()),
        ValueRef::Stream(_) => return None,
    })
}

fn with_value<R>(value: Option<&Value>, put: impl FnOnce(Option<FillValue<'_>>) -> R) -> R {
    match value {
        None => put(None),
        Some(Value::String(bytes)) => put(Some(FillValue::SharedString(bytes))),
        Some(Value::Hash(pairs)) => {
            let mut pairs = pairs.iter().map(|(field, value)| (&field[..], &value[..]));
            put(Some(FillValue::Hash(&mut pairs)))
        }
        Some(Value::List(elements)) => put(Some(FillValue::List(&mut elements.iter().map(|element| &element[..])))),
        Some(Value::Set(members)) => put(Some(FillValue::Set(&mut members.iter().map(|member| &member[..])))),
        Some(Value::SortedSet(members)) => {
            put(Some(FillValue::SortedSet(&mut members.iter().map(|(member, score)| (&member[..], *score)))))
        }
    }
}

/// `ttl` milliseconds, changed at random by up to `share` of it, and at least 1.
fn jittered(ttl: f64, share: f64) -> UnixMillis {
    let factor = 1.0 + share * (rand::random::<f64>() * 2.0 - 1.0);
    ((ttl * factor) as UnixMillis).max(1)
}

/// The time between the early refresh of an entry and its deadline, in milliseconds. It is longer
/// if the load is slow. It is random, so that entries are not refreshed together (XFetch with β =
/// 1: Vattani, Chierichetti, Lowenstein, "Optimal Probabilistic Cache Stampede Prevention", VLDB
/// 2015). XFetch draws a random number at each read. Here, one number is drawn when the entry is
/// stored, because all readers of a key share one load anyway. The time is at most half of the ttl.
fn refresh_lead(ttl: UnixMillis, load: f64) -> UnixMillis {
    let draw = -(1.0 - rand::random::<f64>()).ln();
    let lead = (load * draw).max(1.0) as UnixMillis;
    lead.min(ttl / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_changed_at_random_by_up_to_the_given_share() {
        let drawn: Vec<_> = (0..1000).map(|_| jittered(10_000.0, 0.1)).collect();
        assert!(drawn.iter().all(|ttl| (9_000..=11_000).contains(ttl)));
        assert!(drawn.iter().any(|ttl| *ttl < 9_500) && drawn.iter().any(|ttl| *ttl > 10_500));
    }

    #[test]
    fn a_refresh_is_due_within_the_second_half_of_the_ttl() {
        for load in [0.0, 1.0, 1_000.0, 1e9] {
            let lead = refresh_lead(60_000, load);
            assert!((1..=30_000).contains(&lead), "{lead} ms for a load of {load} ms");
        }
    }
}
