//! Writes a batch of pending records to the database, and handles the result of each.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_journal::dead_letters;
use forebay_journal::dead_letters::Letter;
use forebay_journal::record::{Changes, KeyRecord, Version};
use forebay_origin::{
    GroupId, NewValue, Obstacle, Origin, Shape, Value, WriteChange, WriteError, WriteStrategy, Written, shown_key,
};
use forebay_store::{Expiry, FillOutcome, KEPT, Key, Keyspace, UnixMillis};
use forebay_tasks::Backoff;
use tracing::{error, warn};

use super::pending::may_flush;
use super::schedule::{Due, KeyRetries};
use super::state::{Logs, record};
use super::{LINGER_TIME, REMEMBERED};
use crate::cache::freshness::fill;
use crate::writes::Writes;

/// The pause after a failure. It doubles with each further failure, up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// If a key cannot be tried now ([`item`]), it is tried again after this pause.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A write above `--write-behind-max` becomes a dead letter after it was too slow this often.
const OVERSIZED_ATTEMPTS: u32 = 3;

/// Margin on top of the former owner's time limits, so that its last statement has ended before the
/// new owner writes.
const HOLD_BACK_MARGIN: Duration = Duration::from_secs(1);

/// The pending changes of a key that is being written.
struct Item {
    key: Bytes,
    /// The group that writes the key. `None` if no group writes the key to the origin any more.
    group: Option<GroupId>,
    /// The name of the key's group, even if that group does not write to the origin. Empty if the
    /// key has no group.
    name: String,
    version: Version,
    changes: Changes,
    retries: KeyRetries,
    /// Fields of a hash that were taken out of `changes` because no column has them, and the error.
    unknown: Option<(Changes, String)>,
}

/// A write, or a part of it, that can never reach the database.
struct Refused {
    item: Item,
    error: String,
    /// The write of the rest, if only [`Item::unknown`] is refused.
    written: Option<(Written, Instant)>,
}

/// The pause after `failures` failures in a row.
pub(super) fn backoff(failures: u32) -> Duration {
    Backoff::new(MIN_BACKOFF, MAX_BACKOFF).after(failures.saturating_sub(1))
}

/// Writes keys that are due. Together, their writes wait for locks for at most `lock_wait`. Returns
/// false if the database or the disk has failed, so that other keys would fail, too.
pub(super) async fn round(writes: &Writes, due: Vec<Due>, lock_wait: Duration) -> bool {
    let mut by_group: HashMap<Option<GroupId>, Vec<Item>> = HashMap::new();
    for due in due {
        match item(writes, &due) {
            Ok(Some(item)) => by_group.entry(item.group).or_default().push(item),
            Ok(None) => {}
            Err(()) => writes.behind.schedule.lock().postpone(due, Instant::now() + RETRY_INTERVAL),
        }
    }
    let mut round = Round { writes, lock_wait, refused: Vec::new(), has_failed: false, is_logged: false };
    for (group, items) in by_group {
        match group.zip(writes.cache.origin.as_deref()) {
            Some((group, origin)) => round.write_group(origin, group, items).await,
            // If the writes stayed pending, reads would get their values for ever.
            None => {
                for item in items {
                    round.refuse(item, "the key has no group any more that writes to the origin");
                }
            }
        }
    }
    round.give_up_refused().await;
    !round.has_failed
}

/// The pending record of a key that this node owns. `None` if the slot has another owner or the
/// record is done; then the key is not planned any more.
///
/// # Errors
/// When the record cannot be written now: this node is handing the slot over, has not claimed the
/// slot's pending writes yet ([`crate::writes::behind::claims`]), has no valid lease from the
/// cluster's leader, or does not use the cluster's latest groups yet. Also while the slot is held
/// back.
fn item(writes: &Writes, Due { key, retries }: &Due) -> Result<Option<Item>, ()> {
    let store_key = writes.core.key_in_db0(key);
    let mut keyspace = writes.core.lock_slot(store_key.slot());
    let role = writes.core.roles.get(store_key.slot());
    let may_flush = role.serves() && writes.core.has_lease() && may_flush(writes, store_key.slot());
    let is_held_back = writes.behind.schedule.lock().held_until(key, Instant::now()).is_some();
    if role.owns() && (!may_flush || is_held_back) {
        // The node may be allowed to write the record in a moment, so the key stays planned.
        return Err(());
    }
    let pending = if role.owns() { record(&mut keyspace, &store_key) } else { None };
    let Some(KeyRecord::Pending { version, changes, .. }) = pending else {
        writes.behind.schedule.lock().done(&mut keyspace, key);
        return Ok(None);
    };
    let origin = writes.cache.origin.as_ref().ok_or(())?;
    let item = |group, name| {
        Ok(Some(Item { key: key.clone(), group, name, version, changes, retries: *retries, unknown: None }))
    };
    if let Some((group, rules)) = origin.writes_of(key) {
        return item(Some(group), rules.group.name.clone());
    }
    let groups = origin.groups();
    if groups.version() == writes.cache.groups.agreed().version {
        item(None, groups.rules_of(key).map(|rules| rules.group.name.clone()).unwrap_or_default())
    } else {
        Err(())
    }
}

/// The state of a call of [`round`].
struct Round<'n> {
    writes: &'n Writes,
    lock_wait: Duration,
    refused: Vec<Refused>,
    has_failed: bool,
    is_logged: bool,
}

impl Round<'_> {
    /// Writes the changes of these keys, which belong to one group.
    async fn write_group(&mut self, origin: &Origin, group: GroupId, mut items: Vec<Item>) {
        let writes = self.writes;
        // The second pass writes the known fields of hashes.
        while !items.is_empty() {
            let (began, keys) = (Instant::now(), items.len());
            let batch = items.iter().flat_map(|item| item.changes.writes(&item.key)).collect();
            // The next owner of a slot waits only for batches that begin while this node still
            // serves the slot. So no batch may begin later.
            let serves = |item: &Item| writes.core.roles.get(forebay_cluster::slot_of(&item.key)).serves();
            let may_begin = || writes.core.has_lease() && items.iter().all(serves);
            let mut outcomes = origin.write_all(group, batch, self.lock_wait, &may_begin).await.into_iter();
            forebay_tasks::fail_point("write-result");
            for mut item in std::mem::take(&mut items) {
                let steps = usize::from(item.changes.removes) + usize::from(item.changes.saves.is_some());
                let outcome = outcomes.by_ref().take(steps).reduce(|first, second| first.and(second));
                match outcome.unwrap_or(Err(WriteError::NoStatement)) {
                    Ok(written) => self.accept(item, written, began).await,
                    Err(error @ WriteError::Refused { .. }) if item.set_unknown_fields_aside(origin, group, &error) => {
                        items.push(item)
                    }
                    Err(error @ WriteError::Refused { .. }) => self.refuse(item, &error.to_string()),
                    // A group that was replaced meanwhile has no rules any more. Its writes are
                    // tried again with the new groups.
                    Err(WriteError::NoStatement) if origin.rules(group, &item.key).is_some() => {
                        self.refuse(item, "the group has no statement for this write any more");
                    }
                    Err(error) => self.retry(item, &error, keys),
                }
            }
        }
    }

    async fn accept(&mut self, mut item: Item, written: Written, began: Instant) {
        self.writes.behind.counts.flushed.fetch_add(1, Relaxed);
        match item.unknown.take() {
            None => end(self.writes, &item, Some((&written, began))).await,
            Some((changes, error)) => {
                self.refused.push(Refused { item: Item { changes, ..item }, error, written: Some((written, began)) });
            }
        }
    }

    fn refuse(&mut self, mut item: Item, error: &str) {
        if let Some((Changes { saves: Some(unknown), .. }, _)) = item.unknown.take() {
            item.changes = item.changes.and(WriteChange::Save(unknown));
        }
        self.refused.push(Refused { item, error: error.to_owned(), written: None });
    }

    /// Plans a key again whose batch of `keys` keys has failed.
    fn retry(&mut self, item: Item, error: &WriteError, keys: usize) {
        let behind = &self.writes.behind;
        let (retries, backoff) = match error {
            WriteError::TryAgain { obstacle: Obstacle::Lock, .. } => {
                (item.retries.locked(), backoff(item.retries.count + 1))
            }
            WriteError::TryAgain { obstacle: Obstacle::Batch, .. } | WriteError::Unknown { .. } => {
                let retries = item.retries.too_slow(keys);
                (retries, backoff(retries.too_slow_alone))
            }
            _ => {
                self.has_failed = true;
                (item.retries, Duration::ZERO)
            }
        };
        if retries.too_slow_alone >= OVERSIZED_ATTEMPTS
            && behind.schedule.lock().is_oversized(item.changes.bytes() as u64)
        {
            let problem = "the write exceeds --write-behind-max, and the database is too slow for it";
            return self.refuse(item, &format!("{problem}: {error}"));
        }
        if !std::mem::replace(&mut self.is_logged, true) && behind.logs.retries.allows(Instant::now()) {
            warn!(group = %item.name, key = %shown_key(&item.key), "pending writes are tried again: {error}");
        }
        behind.counts.retried.fetch_add(1, Relaxed);
        behind.schedule.lock().postpone(Due { key: item.key, retries }, Instant::now() + backoff);
    }

    /// Moves the refused writes to the dead letters, with one sync of the file.
    async fn give_up_refused(&mut self) {
        let (writes, refused) = (self.writes, std::mem::take(&mut self.refused));
        if refused.is_empty() {
            return;
        }
        let (behind, at) = (&writes.behind, writes.core.clock.unix_millis());
        let directory = behind.directory.clone();
        let adding = forebay_platform::spawn_blocking(move || {
            let letters: Vec<_> = refused.iter().map(|refused| refused.letter(at)).collect();
            let directory = directory.ok_or_else(|| std::io::Error::other("there is no --data-dir"));
            let added = directory.and_then(|directory| dead_letters::add(&directory, &letters));
            (refused, added)
        });
        let (refused, added) = match adding.await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_runtime_ends) => return,
        };
        if let Err(error) = added {
            error!("a dead letter cannot be added to {}, so its write stays pending: {error}", dead_letters::FILE);
            self.has_failed = true;
            for Refused { item: Item { key, retries, .. }, .. } in refused {
                behind.counts.retried.fetch_add(1, Relaxed);
                behind.schedule.lock().postpone(Due { key, retries }, Instant::now());
            }
            return;
        }
        for refused in refused {
            refused.log(&behind.logs);
            behind.counts.dead_letters.fetch_add(1, Relaxed);
            end(writes, &refused.item, refused.written.as_ref().map(|(written, began)| (written, *began))).await;
        }
    }
}

impl Item {
    /// Moves the fields that no column has from `changes` to `unknown`, so that the other fields
    /// can be saved. Returns false if there are no fields of both kinds.
    fn set_unknown_fields_aside(&mut self, origin: &Origin, group: GroupId, error: &WriteError) -> bool {
        let (Some(NewValue::Fields(fields)), None) = (&self.changes.saves, &self.unknown) else { return false };
        let is_unknown = |(field, value): &(Bytes, Option<Bytes>)| {
            value.is_some() && origin.is_unknown_field(group, &self.key, field)
        };
        let (unknown, known): (Vec<_>, Vec<_>) = fields.iter().cloned().partition(is_unknown);
        if unknown.is_empty() || known.is_empty() {
            return false;
        }
        self.changes.saves = Some(NewValue::Fields(known));
        let unknown = Changes { removes: false, saves: Some(NewValue::Fields(unknown)) };
        self.unknown = Some((unknown, format!("{error}. The other fields were saved")));
        true
    }
}

impl Refused {
    fn letter(&self, at: UnixMillis) -> Letter<'_> {
        let Item { name, key, changes, .. } = &self.item;
        Letter { at, group: name, key, changes, error: &self.error }
    }

    fn log(&self, logs: &Logs) {
        let (Refused { item, error, .. }, now) = (self, Instant::now());
        if logs.dead_letters.allows(now) {
            warn!(group = %item.name, key = %shown_key(&item.key), "a pending write was moved to the dead letters: {error}");
        } else if logs.more_dead_letters.allows(now) {
            warn!("more pending writes were moved to the dead letters than are logged: {} has all", dead_letters::FILE);
        }
    }
}

/// Ends a pending write, because the database has accepted it, or because it never will (`None`).
async fn end(writes: &Writes, item: &Item, written: Option<(&Written, Instant)>) {
    let behind = &writes.behind;
    let store_key = writes.core.key_in_db0(&item.key);
    let is_latest = {
        let mut keyspace = writes.core.lock_slot(store_key.slot());
        if let Some(xid) = written.and_then(|(written, _)| written.xid) {
            writes.cache.freshness.recent.wrote(store_key.slot(), store_key.bytes(), xid, Instant::now());
        }
        let is_latest = record(&mut keyspace, &store_key).is_none_or(|record| record.version() <= item.version);
        if is_latest && writes.core.roles.get(store_key.slot()).serves() {
            settle(writes, &mut keyspace, &store_key, item, written);
        }
        let mut schedule = behind.schedule.lock();
        if is_latest {
            schedule.done(&mut keyspace, &item.key);
        } else {
            schedule.again(item.key.clone(), Instant::now() + LINGER_TIME);
        }
        is_latest
    };
    if let (Ok(journal), true) = (behind.journal(), is_latest) {
        journal.confirm(item.key.clone(), item.version).await;
    }
}

/// Marks the record as done. The cached entry either stays, as if it had been loaded, or is
/// removed.
fn settle(
    writes: &Writes,
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    item: &Item,
    written: Option<(&Written, Instant)>,
) {
    let kept = key.in_database(KEPT);
    let done = KeyRecord::Done { version: item.version }.encode();
    let until = keyspace.now() + REMEMBERED;
    keyspace.set_string_shared(&kept, &done, Expiry::At(until));
    keyspace.void_loads(key);
    let is_kept = written.is_some_and(|(written, began)| keep(writes, keyspace, key, item, written, began));
    if !is_kept {
        keyspace.discard(key);
    }
    writes.core.replicate(keyspace, key);
    writes.core.replicate(keyspace, &kept);
}

/// Stores a written value as if it had been loaded, by the key's present rules. `began` is a time
/// before the write's statement. Returns false if the value was not stored: it is not a string, the
/// write has changed no row, the group no longer has `write = "behind"`, or the row may have
/// changed again since.
fn keep(
    writes: &Writes,
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    item: &Item,
    written: &Written,
    began: Instant,
) -> bool {
    let Some(NewValue::Whole(value)) = &item.changes.saves else { return false };
    let rules_now =
        writes.cache.origin.as_ref().zip(item.group).and_then(|(origin, group)| origin.rules(group, key.bytes()));
    let Some(rules_now) = rules_now.filter(|rules| rules.group.write == WriteStrategy::Behind) else { return false };
    let deadline = keyspace.deadline(key);
    let has_seen_all = rules_now.group.change_feed().is_none()
        || written.snapshot.as_ref().is_some_and(|snapshot| {
            writes.cache.freshness.recent.admits_written(key.slot(), key.bytes(), snapshot, began, Instant::now())
        });
    let has_row = written.rows > 0;
    // Only loads pass the fences of parts and spellings.
    if !has_row || !has_seen_all || rules_now.keying().is_some() || rules_now.group.as_ == Shape::List {
        return false;
    }
    let rules = fill::rules(&writes.cache, &rules_now, true, Duration::ZERO, keyspace.now()).until(deadline.flatten());
    // The value is stored even if the entry is missing, because the change feed may already have
    // reported this write and removed the entry. No newer value can have been loaded, because a key
    // with a pending record is not loaded.
    let fence = keyspace.begin_load(key);
    fill::store(keyspace, key, Some(&Value::String(value.clone())), rules, &fence) == FillOutcome::Stored
}

/// The time at which the last statement of a slot's former owner has ended for certain, if this
/// node takes the slot over now. The former owner begins its last statement within the load timeout
/// from now, and the database ends each statement after the same time.
pub(crate) fn former_owner_has_ended_by(writes: &Writes) -> Instant {
    Instant::now() + 2 * writes.cache.load_timeout() + HOLD_BACK_MARGIN
}
