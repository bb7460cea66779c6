//! Reads slots from the snapshot file. This blocks, so it runs on a thread of its own.

use std::fs::{self, File};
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

use super::head::{self, FOREIGN, Unreadable};
use super::{UNUSED, belongs_to_the_database, names};
use crate::node::Node;
use crate::scripting;
use crate::system::memory;

/// The file of a full node may exceed its memory limit by one part in this many.
const TOLERATED_EXCESS: u64 = 32;

/// Reads the head of the file, if there is one. Call it once, before the node takes part in its
/// cluster.
pub fn open(node: &Node) {
    let Some(path) = &node.snapshots.path else { return };
    // A crash during a save leaves this file.
    let _missing = fs::remove_file(files::with_suffix(path, "new"));
    match head::read(path) {
        Ok(None) if node.snapshots.interval.is_some() && path.with_file_name("dump.rdb").exists() => {
            info!("dump.rdb is not loaded: to start with its keys, rename it to {}", path.display());
        }
        Ok(head) => *node.snapshots.file.lock() = head.map(Arc::new),
        Err(problem) => set_aside_damaged(node, path, &problem),
    }
}

/// Loads the whole file into a node without a cluster.
pub async fn load_alone(node: &Arc<Node>) {
    let Some(head) = node.snapshots.file.lock().clone() else { return };
    if load(node, (0..SLOT_COUNT).map(|slot| (slot, FOREIGN)).collect()).await {
        scripting::take(node, 1, &head.libraries);
    }
}

/// Decides about a file that the cluster does not wait for, such as a backup from another cluster.
/// A node that has no peers loads it, and other nodes keep it aside. Call it before the node's
/// first roles are set.
pub async fn adopt(node: &Arc<Node>, state: &ClusterState, has_no_peers: bool) {
    let (Some(member), Some(head)) = (node.member(), node.snapshots.file.lock().clone()) else { return };
    let is_own = head.cluster == Some(state.cluster());
    if is_own && state.snapshot_mark(&node.identity.node_id) != SnapshotMark::None {
        return;
    }
    if !has_no_peers || state.members().nth(1).is_some() {
        return set_aside_unused(node, "this cluster does not know it");
    }
    let slots = (0..SLOT_COUNT).filter(|slot| head.has(*slot)).map(|slot| (slot, FOREIGN));
    if !load(node, slots.collect()).await {
        return;
    }
    if let Some(change) = scripting::agree_on_first(state, &head.libraries)
        && let Err(error) = member.membership.propose(change).await
    {
        error!(%error, "the functions of the snapshot were not loaded: load them again");
    }
    // Once other nodes have joined, only a file of this cluster is used.
    if node.snapshots.interval.is_some() {
        node.snapshots.request();
    }
}

/// Loads those of the lost slots for which the file is newer than this node's memory.
pub async fn load_lost(node: &Arc<Node>, lost: &[u16]) {
    let head = node.snapshots.file.lock().clone();
    if let Some(head) =
        head.filter(|head| node.member().is_some_and(|member| member.membership.cluster() == head.cluster))
    {
        load(node, lost.iter().map(|slot| (*slot, head.positions[usize::from(*slot)])).collect()).await;
    }
}

/// Loads slots, which then have these positions. False if the file is damaged.
async fn load(node: &Arc<Node>, slots: Vec<(u16, Position)>) -> bool {
    let node = Arc::clone(node);
    // After a panic, the slots would have only some of their keys.
    let loading = move || forebay_tasks::essential_blocking("restore", || load_here(&node, slots));
    forebay_platform::spawn_blocking(loading).await.unwrap_or_default()
}

fn load_here(node: &Node, mut slots: Vec<(u16, Position)>) -> bool {
    let (Some(path), began) = (&node.snapshots.path, Instant::now()) else { return false };
    let _alone = node.snapshots.in_use.lock();
    let replication = node.member().map(|member| &member.replication);
    let lock = |slot| node.store.lock(slot, node.clock.unix_millis());
    slots.retain(|(slot, saved)| replication.is_none_or(|it| it.begin_restore(&mut lock(*slot), *slot, *saved)));
    if slots.is_empty() {
        return true;
    }
    info!(slots = slots.len(), "loading the snapshot {}", path.display());
    node.snapshots.is_loading.store(true, Relaxed);
    let evicted = node.store.counters().evicted_persistent;
    let result = read(node, path, &slots.iter().map(|(slot, _)| *slot).collect());
    for (slot, saved) in slots {
        match replication {
            Some(replication) => replication.end_restore(&mut lock(slot), slot, result.is_ok().then_some(saved)),
            None if result.is_err() => lock(slot).forget_slot(slot),
            None => {}
        }
    }
    node.snapshots.is_loading.store(false, Relaxed);
    let Ok(Contents { keys, expired, names }) = result.inspect_err(|problem| set_aside_damaged(node, path, problem))
    else {
        return false;
    };
    info!(keys, expired, names = names.len(), took = ?began.elapsed(), "loaded the snapshot");
    let is_exceeded = |budget| memory::used() > budget + budget / TOLERATED_EXCESS;
    if node.settings.memory_budget().is_some_and(is_exceeded) || node.store.counters().evicted_persistent > evicted {
        keep_oversized(path);
    }
    node.snapshots.loaded_keys.fetch_add(keys, Relaxed);
    node.snapshots.expired_keys.fetch_add(expired, Relaxed);
    node.snapshots.names.lock().extend(names);
    let changes = node.store.counters().changes;
    node.snapshots.status.send_modify(|status| status.changes = changes);
    true
}

/// The numbers of keys in the wanted slots of a file, and the names of their loaded keys.
#[derive(Default)]
struct Contents {
    keys: u64,
    expired: u64,
    names: Vec<Bytes>,
}

fn read(node: &Node, path: &Path, wanted: &SlotSet) -> Result<Contents, Unreadable> {
    let (mut reader, mut contents) = (RdbReader::new(File::open(path)?)?, Contents::default());
    let (store, now, member) = (&node.store, node.clock.unix_millis(), node.member());
    reader.build_for(store);
    let groups = node.origin.as_ref().map(|origin| origin.groups());
    let cluster = member.and_then(|member| member.membership.cluster());
    let is_own = node.snapshots.file.lock().as_ref().is_some_and(|head| head.cluster == cluster);
    let may_hold = is_own && node.may_hold_tables();
    let mut lacks_functions = node.snapshots.file.lock().as_ref().is_some_and(|head| head.libraries.is_empty());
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
                if let Some(groups) = groups.as_ref().filter(|it| belongs_to_the_database(node, it, db, key)) {
                    let Some(table) = groups.rules_of(key).filter(|it| may_hold && it.group.is_of_table) else {
                        continue;
                    };
                    node.groups.contested.lock().entry(table.group.name.clone()).or_insert_with(|| shown_key(key));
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

fn set_aside_damaged(node: &Node, path: &Path, problem: &Unreadable) {
    *node.snapshots.file.lock() = None;
    node.snapshots.damaged.fetch_add(1, Relaxed);
    let kept = match files::move_aside(path) {
        Ok(aside) => format!("It is kept as {}", aside.display()),
        Err(error) => format!("It could not be kept aside ({error}), so copy it before the next save"),
    };
    error!("the snapshot {} cannot be used: {problem}. {kept}. This node continues without its keys", path.display());
}

/// Renames the file, so that no save replaces it. It replaces an earlier unused file.
pub(super) fn set_aside_unused(node: &Node, reason: &str) {
    let (Some(path), Some(_)) = (&node.snapshots.path, node.snapshots.file.lock().take()) else { return };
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
