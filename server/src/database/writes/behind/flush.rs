//! Writes pending records to the database.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::{GroupId, NewValue, Shape, Value, Write, WriteError, WriteStrategy, Written};
use forebay_store::{Expiry, FillOutcome, KEPT, Key, Keyspace};
use tracing::{error, warn};

use super::dead_letters::{self, Letter};
use super::record::{Changes, Record, Version};
use super::{LINGER, REMEMBERED, record, store_key};
use crate::engine::fill;
use crate::node::Node;

/// The most keys that are written together.
const MAX_TOGETHER: usize = 2000;

/// Pause after a round that has failed. It doubles with each further failure, up to
/// [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// If [`item`] returns an error for a key, the key is tried again after this pause.
const UNAVAILABLE: Duration = Duration::from_millis(500);

/// Pause between two rounds, so that more keys are written together.
const BETWEEN: Duration = Duration::from_millis(200);

/// Margin on top of the former owner's time limits, so that its last statement has ended before the
/// new owner writes.
const MARGIN: Duration = Duration::from_secs(1);

/// The longest time that a shutdown waits for the database to accept the pending writes.
const END: Duration = Duration::from_secs(3);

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
}

/// Writes pending records to the database. Never returns.
pub async fn flush(node: Arc<Node>) -> Infallible {
    let behind = &node.writes.behind;
    let mut pause = FIRST_PAUSE;
    loop {
        let next = behind.schedule.lock().next();
        let is_due = async {
            match next {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = behind.due.notified() => {}
            () = is_due => {}
        }
        match round(&node, pause).await {
            Round::Idle => {}
            Round::Done => {
                pause = FIRST_PAUSE;
                // Keys that become due during this pause are written together.
                tokio::time::sleep(BETWEEN).await;
            }
            Round::Failed => {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(LONGEST_PAUSE);
            }
        }
    }
}

/// Writes all pending records to the database. Stops early at the time limit, or when a round fails
/// or can write nothing. The journal keeps the rest.
pub async fn flush_before_the_end(node: &Node) {
    let behind = &node.writes.behind;
    let all = async {
        loop {
            behind.schedule.lock().hurry();
            if behind.schedule.lock().len() == 0 || round(node, FIRST_PAUSE).await != Round::Done {
                return;
            }
        }
    };
    if tokio::time::timeout(END, all).await.is_err() {
        warn!("the database did not accept all pending writes in time; the rest stays in the journal");
    }
}

/// The result of a round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    /// No key was due, or none could be tried.
    Idle,
    Done,
    /// Some writes reached neither the database nor the dead letters, and are tried again.
    Failed,
}

/// Writes the keys that are due.
async fn round(node: &Node, pause: Duration) -> Round {
    let behind = &node.writes.behind;
    let due = behind.schedule.lock().take_due(Instant::now(), MAX_TOGETHER);
    let mut by_group: HashMap<Option<GroupId>, Vec<Item>> = HashMap::new();
    for key in due {
        match item(node, &key) {
            Ok(Some(item)) => by_group.entry(item.group).or_default().push(item),
            Ok(None) => {}
            Err(()) => {
                behind.schedule.lock().again(key, Instant::now() + UNAVAILABLE);
            }
        }
    }
    if by_group.is_empty() {
        return Round::Idle;
    }
    let groups = by_group.into_iter().map(|(group, items)| async move {
        match group {
            Some(group) => write_group(node, group, items, pause).await,
            None => give_up_all(node, items).await,
        }
    });
    match futures_util::future::join_all(groups).await.into_iter().all(|is_over| is_over) {
        true => Round::Done,
        false => Round::Failed,
    }
}

/// The pending record of a key that this node owns. `None` if the slot has another owner or the
/// record is done; then the key is not planned any more.
///
/// # Errors
/// When the record cannot be written now: this node is handing the slot over, has not claimed the
/// slot's pending writes yet ([`super::claims`]), has no valid lease from the cluster's leader, or
/// does not use the cluster's latest groups yet.
fn item(node: &Node, key: &Bytes) -> Result<Option<Item>, ()> {
    let store_key = store_key(node, key);
    let mut keyspace = node.store.lock(store_key.slot(), node.clock.unix_millis());
    let role = node.roles.get(store_key.slot());
    let may_flush = role.serves() && node.has_lease() && node.writes.behind.may_flush(node, store_key.slot());
    if role.owns() && !may_flush {
        // The node may be allowed to write the record in a moment, so the key stays planned.
        return Err(());
    }
    let pending = if role.owns() { record(&mut keyspace, &store_key) } else { None };
    let Some(Record::Pending { version, changes, .. }) = pending else {
        node.writes.behind.schedule.lock().done(&mut keyspace, key);
        return Ok(None);
    };
    let origin = node.origin.as_ref().ok_or(())?;
    let item = |group, name| Ok(Some(Item { key: key.clone(), group, name, version, changes }));
    if let Some((group, rules)) = origin.writes_of(key) {
        return item(Some(group), rules.group.name.clone());
    }
    let groups = origin.groups();
    match groups.version() == node.groups.agreed().version {
        true => item(None, groups.rules_of(key).map(|rules| rules.group.name.clone()).unwrap_or_default()),
        false => Err(()),
    }
}

/// Writes the changes of these keys, which belong to one group. Returns true if each change has
/// reached the database or the dead letters.
async fn write_group(node: &Node, group: GroupId, items: Vec<Item>, pause: Duration) -> bool {
    let Some(origin) = &node.origin else { unreachable!("groups belong to an origin") };
    let began = Instant::now();
    let writes: Vec<Write> = items.iter().flat_map(|item| item.changes.writes(&item.key)).collect();
    // The next owner of a slot waits only for batches that begin while this node still serves the
    // slot. So no batch may begin later.
    let serves = |item: &Item| node.roles.get(forebay_cluster::slot_of(&item.key)).serves();
    let may_begin = || node.has_lease() && items.iter().all(serves);
    let mut outcomes = origin.write_all(group, writes, &may_begin).await.into_iter();
    let mut all_over = true;
    let mut is_logged = false;
    for item in items {
        let steps = usize::from(item.changes.removes) + usize::from(item.changes.saves.is_some());
        let outcome = outcomes.by_ref().take(steps).reduce(|first, second| first.and(second));
        let outcome = outcome.unwrap_or(Err(WriteError::NoStatement));
        let is_over = match outcome {
            Ok(written) => {
                node.writes.behind.counts.flushed.fetch_add(1, Relaxed);
                end(node, &item, Some((&written, began))).await;
                true
            }
            Err(refused @ WriteError::Refused { .. }) => give_up(node, &item, &refused.to_string()).await,
            // A group that was replaced meanwhile has no rules any more. Its writes are tried again
            // with the new groups.
            Err(WriteError::NoStatement) if origin.rules(group, &item.key).is_some() => {
                give_up(node, &item, "the group has no statement for this write any more").await
            }
            Err(error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    warn!(group = %item.name, "pending writes are tried again in {pause:?}: {error}");
                }
                false
            }
        };
        if !is_over {
            all_over = false;
            node.writes.behind.counts.retried.fetch_add(1, Relaxed);
            node.writes.behind.schedule.lock().again(item.key, Instant::now());
        }
    }
    all_over
}

/// Moves writes to the dead letters, because no group writes their keys any more. If the writes
/// stayed pending, reads would get their values for ever. Returns true if all were moved.
async fn give_up_all(node: &Node, items: Vec<Item>) -> bool {
    let mut all_over = true;
    for item in items {
        if !give_up(node, &item, "the key has no group any more that writes to the origin").await {
            all_over = false;
            node.writes.behind.schedule.lock().again(item.key, Instant::now());
        }
    }
    all_over
}

/// Moves a write to the dead letters. Returns true if that was possible.
async fn give_up(node: &Node, item: &Item, error: &str) -> bool {
    let behind = &node.writes.behind;
    let Some(directory) = behind.directory.clone() else { return false };
    let (at, key, changes) = (node.clock.unix_millis(), item.key.clone(), item.changes.clone());
    let (group, words) = (item.name.clone(), error.to_owned());
    let written = tokio::task::spawn_blocking(move || {
        dead_letters::add(&directory, &[Letter { at, group: &group, key: &key, changes: &changes, error: &words }])
    });
    match written.await {
        Ok(Ok(())) => {
            warn!(group = %item.name, key = %String::from_utf8_lossy(&item.key), "a pending write was moved to the dead letters: {error}");
            behind.counts.dead_letters.fetch_add(1, Relaxed);
            end(node, item, None).await;
            true
        }
        Ok(Err(error)) => {
            error!("a dead letter cannot be added to {}, so its write stays pending: {error}", dead_letters::FILE);
            false
        }
        Err(_) => false,
    }
}

/// Ends a pending write, because the database has accepted it, or because it never will (`None`).
async fn end(node: &Node, item: &Item, written: Option<(&Written, Instant)>) {
    let behind = &node.writes.behind;
    let store_key = store_key(node, &item.key);
    let is_latest = {
        let mut keyspace = node.store.lock(store_key.slot(), node.clock.unix_millis());
        if let Some(xid) = written.and_then(|(written, _)| written.xid) {
            node.freshness.memory.wrote(store_key.slot(), store_key.bytes(), xid, Instant::now());
        }
        let is_latest = record(&mut keyspace, &store_key).is_none_or(|record| record.version() <= item.version);
        if is_latest && node.roles.get(store_key.slot()).serves() {
            settle(node, &mut keyspace, &store_key, item, written);
        }
        let mut schedule = behind.schedule.lock();
        match is_latest {
            true => schedule.done(&mut keyspace, &item.key),
            false => schedule.again(item.key.clone(), Instant::now() + LINGER),
        }
        is_latest
    };
    if let (Ok(journal), true) = (behind.journal(), is_latest) {
        journal.confirm(item.key.clone(), item.version).await;
    }
}

/// Marks the record as done. The cached entry either stays, as if it had been loaded, or is
/// removed.
fn settle(node: &Node, keyspace: &mut Keyspace<'_>, key: &Key<'_>, item: &Item, written: Option<(&Written, Instant)>) {
    let kept = key.in_database(KEPT);
    let done = Record::Done { version: item.version }.encode();
    let until = keyspace.now() + REMEMBERED;
    keyspace.set_string_shared(&kept, &done, Expiry::At(until));
    keyspace.void_loads(key);
    let is_kept = written.is_some_and(|written| keep(node, keyspace, key, item, written));
    if !is_kept {
        keyspace.discard(key);
    }
    if let Some(member) = node.member() {
        member.replication.record_entry(keyspace, key);
        member.replication.record_entry(keyspace, &kept);
    }
}

/// Stores a written value as if it had been loaded, by the key's present rules. `began` is a time
/// before the write's statement. Returns false if the value was not stored: it is not a string, the
/// write has changed no row, the group no longer has `write = "behind"`, or the row may have
/// changed again since.
fn keep(
    node: &Node,
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    item: &Item,
    (written, began): (&Written, Instant),
) -> bool {
    let Some(NewValue::Whole(value)) = &item.changes.saves else { return false };
    let rules_now = node.origin.as_ref().zip(item.group).and_then(|(origin, group)| origin.rules(group, key.bytes()));
    let Some(rules_now) = rules_now.filter(|rules| rules.group.write == WriteStrategy::Behind) else { return false };
    let deadline = keyspace.deadline(key);
    let has_seen_all = rules_now.group.invalidated_by.is_empty()
        || written.snapshot.as_ref().is_some_and(|snapshot| {
            node.freshness.memory.admits_written(key.slot(), key.bytes(), snapshot, began, Instant::now())
        });
    let has_row = written.rows > 0;
    if !has_row || !has_seen_all || rules_now.group.as_ == Shape::List {
        return false;
    }
    let rules = fill::rules(&rules_now, true, Duration::ZERO, keyspace.now()).until(deadline.flatten());
    // The value is stored even if the entry is missing, because the change feed may already have
    // reported this write and removed the entry. No newer value can have been loaded, because a key
    // with a pending record is not loaded.
    let fence = keyspace.begin_load(key);
    fill::store(keyspace, key, Some(&Value::String(value.clone())), rules, &fence) == FillOutcome::Stored
}

/// The time at which the last statement of a slot's former owner has ended for certain, if this
/// node takes the slot over now. The former owner begins its last statement within the load timeout
/// from now, and the database ends each statement after the same time.
pub(super) fn former_owner_has_ended_by(node: &Node) -> Instant {
    let limit = node.origin.as_ref().map(|origin| origin.load_timeout()).unwrap_or_default();
    Instant::now() + 2 * limit + MARGIN
}
