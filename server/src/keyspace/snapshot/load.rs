//! Reads slots from the snapshot file. This blocks, so it runs on a thread of its own.

use std::fs;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use forebay_cluster::state::{ClusterState, Position, SlotSet, SnapshotMark};
use forebay_cluster::{SLOT_COUNT, files, slot_of};
use forebay_origin::shown_key;
use forebay_rdb::{RdbItem, RdbReader};
use tracing::{error, info, warn};

use super::head::{FOREIGN, Unreadable};
use super::{Snapshots, UNUSED, belongs_to_the_database, head, names};
use crate::base::memory;
use crate::redis::scripts;

/// The file of a full node may exceed its memory limit by one part in this many.
const TOLERATED_EXCESS: u64 = 32;

/// Reads the head of the file, if there is one. Call it once, before the node takes part in its
/// cluster.
pub fn open(snapshots: &Snapshots) {
    let Some(path) = &snapshots.path else { return };
    // A crash during a save leaves this file.
    let _missing = fs::remove_file(files::with_suffix(path, "new"));
    match head::read(path) {
        Ok(None) if snapshots.interval.is_some() && path.with_file_name("dump.rdb").exists() => {
            info!("dump.rdb is not loaded: to start with its keys, rename it to {}", path.display());
        }
        Ok(head) => *snapshots.file.lock() = head.map(Arc::new),
        Err(problem) => set_aside_damaged(snapshots, path, &problem),
    }
}

/// Loads the whole file into a node without a cluster.
pub async fn load_alone(snapshots: &Arc<Snapshots>) {
    let Some(head) = snapshots.file.lock().clone() else { return };
    if load(snapshots, (0..SLOT_COUNT).map(|slot| (slot, FOREIGN)).collect()).await {
        scripts::take(&snapshots.scripts, 1, &head.libraries);
    }
}

/// Decides about a file that the cluster does not wait for, such as a backup from another cluster.
/// A node that has no peers loads it, and other nodes keep it aside. Call it before the node's
/// first roles are set.
pub async fn adopt(snapshots: &Arc<Snapshots>, state: &ClusterState, has_no_peers: bool) {
    let (Some(member), Some(head)) = (snapshots.core.member(), snapshots.file.lock().clone()) else { return };
    let is_own = head.cluster == Some(state.cluster());
    if is_own && state.snapshot_mark(&snapshots.core.identity.node_id) != SnapshotMark::None {
        return;
    }
    if !has_no_peers || state.members().nth(1).is_some() {
        return set_aside_unused(snapshots, "this cluster does not know it");
    }
    let slots = (0..SLOT_COUNT).filter(|slot| head.has(*slot)).map(|slot| (slot, FOREIGN));
    if !load(snapshots, slots.collect()).await {
        return;
    }
    if let Some(change) = scripts::agree_on_first(state, &head.libraries)
        && let Err(error) = member.membership.propose(change).await
    {
        error!(%error, "the functions of the snapshot were not loaded: load them again");
    }
    // Once other nodes have joined, only a file of this cluster is used.
    if snapshots.interval.is_some() {
        snapshots.request();
    }
}

/// Loads those of the lost slots for which the file is newer than this node's memory.
pub async fn load_lost(snapshots: &Arc<Snapshots>, lost: &[u16]) {
    let head = snapshots.file.lock().clone();
    if let Some(head) =
        head.filter(|head| snapshots.core.member().is_some_and(|member| member.membership.cluster() == head.cluster))
    {
        load(snapshots, lost.iter().map(|slot| (*slot, head.positions[usize::from(*slot)])).collect()).await;
    }
}

/// Loads slots, which then have these positions. False if the file is damaged.
async fn load(snapshots: &Arc<Snapshots>, slots: Vec<(u16, Position)>) -> bool {
    let snapshots = Arc::clone(snapshots);
    // After a panic, the slots would have only some of their keys.
    let loading = move || forebay_tasks::essential_blocking("restore", || load_here(&snapshots, slots));
    forebay_platform::spawn_blocking(loading).await.unwrap_or_default()
}

fn load_here(snapshots: &Snapshots, mut slots: Vec<(u16, Position)>) -> bool {
    let (Some(path), began) = (&snapshots.path, Instant::now()) else { return false };
    let _alone = snapshots.in_use.lock();
    let replication = snapshots.core.member().map(|member| &member.replication);
    let lock = |slot| snapshots.core.store.lock(slot, snapshots.core.clock.unix_millis());
    slots.retain(|(slot, saved)| replication.is_none_or(|it| it.begin_restore(&mut lock(*slot), *slot, *saved)));
    if slots.is_empty() {
        return true;
    }
    info!(slots = slots.len(), "loading the snapshot {}", path.display());
    snapshots.is_loading.store(true, Relaxed);
    let evicted = snapshots.core.store.counters().evicted_persistent;
    let result = read(snapshots, path, &slots.iter().map(|(slot, _)| *slot).collect());
    for (slot, saved) in slots {
        match replication {
            Some(replication) => replication.end_restore(&mut lock(slot), slot, result.is_ok().then_some(saved)),
            None if result.is_err() => lock(slot).forget_slot(slot),
            None => {}
        }
    }
    snapshots.is_loading.store(false, Relaxed);
    let Ok(Contents { keys, expired, names }) =
        result.inspect_err(|problem| set_aside_damaged(snapshots, path, problem))
    else {
        return false;
    };
    info!(keys, expired, names = names.len(), took = ?began.elapsed(), "loaded the snapshot");
    let is_exceeded = |budget| memory::used() > budget + budget / TOLERATED_EXCESS;
    if snapshots.core.settings.memory_budget().is_some_and(is_exceeded)
        || snapshots.core.store.counters().evicted_persistent > evicted
    {
        keep_oversized(path);
    }
    snapshots.loaded_keys.fetch_add(keys, Relaxed);
    snapshots.expired_keys.fetch_add(expired, Relaxed);
    snapshots.names.lock().extend(names);
    let changes = snapshots.core.store.counters().changes;
    snapshots.status.send_modify(|status| status.changes = changes);
    true
}

/// The numbers of keys in the wanted slots of a file, and the names of their loaded keys.
#[derive(Default)]
struct Contents {
    keys: u64,
    expired: u64,
    names: Vec<Bytes>,
}

fn read(snapshots: &Snapshots, path: &Path, wanted: &SlotSet) -> Result<Contents, Unreadable> {
    let (mut reader, mut contents) = (RdbReader::new(File::open(path)?)?, Contents::default());
    let (store, now, member) = (&snapshots.core.store, snapshots.core.clock.unix_millis(), snapshots.core.member());
    reader.build_for(store);
    let groups = snapshots.cache.origin.as_ref().map(|origin| origin.groups());
    let cluster = member.and_then(|member| member.membership.cluster());
    let is_own = snapshots.file.lock().as_ref().is_some_and(|head| head.cluster == cluster);
    let may_hold = is_own && snapshots.core.may_hold_tables();
    let mut lacks_functions = snapshots.file.lock().as_ref().is_some_and(|head| head.libraries.is_empty());
    while let Some(item) = reader.next_item()? {
        match item {
            RdbItem::Key { db, .. } if db >= store.databases() => {
                return Err(Unreadable::Database { db, databases: store.databases() });
            }
            RdbItem::Key { db, key, deadline, value } => {
                let slot = slot_of(key);
                if !wanted.contains(slot) {
                    continue;
                }
                if deadline.is_some_and(|deadline| deadline <= now) {
                    contents.expired += 1;
                    continue;
                }
                // The groups may have changed since the save.
                if let Some(groups) = groups.as_ref().filter(|it| belongs_to_the_database(snapshots, it, db, key)) {
                    let Some(table) = groups.rules_of(key).filter(|it| may_hold && it.group.is_of_table) else {
                        continue;
                    };
                    snapshots
                        .cache
                        .groups
                        .contested
                        .lock()
                        .entry(table.group.name.clone())
                        .or_insert_with(|| shown_key(key));
                }
                let mut keyspace = store.lock(slot, now);
                if member.is_none_or(|member| member.replication.is_being_restored(slot)) {
                    value.move_to(&mut keyspace, &store.key(db, slot, key), deadline);
                    contents.keys += 1;
                }
            }
            RdbItem::Aux { name: names::FIELD, value } => {
                let all = names::decode(Bytes::copy_from_slice(value));
                contents.names = all.filter(|name| wanted.contains(slot_of(name))).collect();
            }
            RdbItem::Function(_) if std::mem::take(&mut lacks_functions) => {
                warn!(
                    "the functions in this file are left out, because it is not from a save of a node: `forebay import` loads them"
                );
            }
            RdbItem::Module { type_name, .. } => return Err(Unreadable::Module(type_name)),
            RdbItem::Aux { .. } | RdbItem::Function(_) => {}
        }
    }
    Ok(contents)
}

/// Gives the file a second name, because the next save lacks the keys that are evicted.
fn keep_oversized(path: &Path) {
    let aside = files::with_suffix(path, UNUSED);
    let _missing = fs::remove_file(&aside);
    let linked = fs::hard_link(path, &aside).or_else(|_| fs::copy(path, &aside).map(drop));
    let kept = match linked.and_then(|()| files::sync_directory_of(path)) {
        Ok(()) => format!("The whole file is kept as {}, which `forebay import` can read", aside.display()),
        Err(error) => format!("The file could not be kept ({error}), so copy it before the next save"),
    };
    error!("the snapshot has more data than --maxmemory allows, so keys are evicted or writes refused. {kept}");
}

fn set_aside_damaged(snapshots: &Snapshots, path: &Path, problem: &Unreadable) {
    *snapshots.file.lock() = None;
    snapshots.damaged.fetch_add(1, Relaxed);
    let kept = match files::move_aside(path) {
        Ok(aside) => format!("It is kept as {}", aside.display()),
        Err(error) => format!("It could not be kept aside ({error}), so copy it before the next save"),
    };
    error!("the snapshot {} cannot be used: {problem}. {kept}. This node continues without its keys", path.display());
}

/// Renames the file, so that no save replaces it. It replaces an earlier unused file.
pub(super) fn set_aside_unused(snapshots: &Snapshots, reason: &str) {
    let (Some(path), Some(_)) = (&snapshots.path, snapshots.file.lock().take()) else { return };
    let aside = files::with_suffix(path, UNUSED);
    match fs::rename(path, &aside).and_then(|()| files::sync_directory_of(path)) {
        Ok(()) => warn!(
            "the snapshot is not used, because {reason}. It is kept as {}: if keys are missing, `forebay import` \
             can read it",
            aside.display()
        ),
        Err(error) => error!("{} is not used, because {reason}, and could not be renamed: {error}", path.display()),
    }
}
