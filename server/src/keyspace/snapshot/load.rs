//! Decides which slots come from the snapshot and its append-only log, and what becomes of files that
//! cannot be used. Reading blocks, so it runs on a thread of its own.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{fs, io};

use forebay_cluster::files::ReadError;
use forebay_cluster::state::{ClusterState, Position, SlotSet, SnapshotMark};
use forebay_cluster::{SLOT_COUNT, files};
use forebay_journal::segments;
use tracing::{error, info, warn};

use super::head::{FOREIGN, Unreadable};
use super::only_copy;
use super::reader::{Contents, Reader};
use super::{FILE, FileHead, Snapshots, UNUSED, head};
use crate::redis::scripts;
use crate::replication::Host;

/// The pause before a running node reads its files again after an error of the disk.
const READ_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Reads the head of the file, if there is one. Call it once, before the node takes part in its
/// cluster.
///
/// # Errors
/// When the snapshot or its log cannot be read. Both are then unchanged.
pub fn open(snapshots: &Snapshots) -> Result<(), ReadError> {
    let Some(path) = &snapshots.path else { return Ok(()) };
    // A crash during a save leaves this file.
    let _missing = fs::remove_file(files::with_suffix(path, "new"));
    match head::read(path) {
        Ok(None) => {
            only_copy::refuse_to_go_on(snapshots, format_args!("the snapshot {} is missing", path.display()));
            if snapshots.interval().is_some() && path.with_file_name("dump.rdb").exists() {
                info!("dump.rdb is not loaded: to start with its keys, rename it to {}", path.display());
            }
        }
        Ok(head) => *snapshots.file.lock() = head.map(Arc::new),
        Err(problem) => set_aside_damaged(snapshots, path, &problem.of_content(path)?),
    }
    open_log(snapshots, path)
}

/// Checks the append-only log that continues the snapshot, and keeps any other aside.
fn open_log(snapshots: &Snapshots, path: &Path) -> Result<(), ReadError> {
    let (Some(log), head) = (&snapshots.log, snapshots.file.lock().clone()) else { return Ok(()) };
    let Some(start) = head.and_then(|head| head.log) else {
        if set_aside_log(snapshots, path) {
            error!(
                "the snapshot of the append-only log is missing, so this node starts without the log's keys. The log is \
                 kept as {}.*.{UNUSED}",
                segments::FILE
            );
        }
        return Ok(());
    };
    let on_damage = || only_copy::refuse_to_go_on(snapshots, "the append-only log is damaged or incomplete");
    if log.recover(start.segment, path.metadata().map_or(0, |it| it.len()), on_damage)? {
        snapshots.damaged.fetch_add(1, Relaxed);
    }
    Ok(())
}

/// Loads the whole file into a node without a cluster.
pub async fn load_alone(snapshots: &Arc<Snapshots>, host: &Arc<dyn Host>) {
    let Some(head) = snapshots.file.lock().clone() else { return };
    if load(snapshots, host, (0..SLOT_COUNT).collect(), Source::Foreign).await {
        scripts::take(&snapshots.scripts, 1, &head.libraries);
    }
}

/// Decides about a file that the cluster does not wait for, such as a backup from another cluster.
/// A node that has no peers loads it, and other nodes keep it aside. Call it before the node's
/// first roles are set.
pub async fn adopt(snapshots: &Arc<Snapshots>, host: &Arc<dyn Host>, state: &ClusterState, has_no_peers: bool) {
    let (Some(member), Some(head)) = (snapshots.core.member(), snapshots.file.lock().clone()) else { return };
    let is_own = head.cluster == Some(state.cluster());
    if is_own && state.snapshot_mark(&snapshots.core.identity.node_id) != SnapshotMark::None {
        return reserve_copies(snapshots, &head, state);
    }
    if !has_no_peers || state.members().nth(1).is_some() {
        return set_aside_unused(snapshots, "this cluster does not know it");
    }
    if !load(snapshots, host, (0..SLOT_COUNT).collect(), Source::Foreign).await {
        return;
    }
    if let Some(change) = scripts::agree_on_first(state, &head.libraries)
        && let Err(error) = member.membership.propose(change).await
    {
        error!(%error, "the functions of the snapshot were not loaded: load them again");
    }
    // Once other nodes have joined, only a file of this cluster is used.
    if let Some(log) = snapshots.active_log() {
        log.note_gap();
    } else if snapshots.interval().is_some() {
        snapshots.request();
    }
}

/// Reserves the slots that other nodes still have for [`load_copies`], if the log has them. A snapshot alone is
/// usually older than the owners' backlogs.
fn reserve_copies(snapshots: &Snapshots, head: &FileHead, state: &ClusterState) {
    let (core, has_log) = (&snapshots.core, head.log.is_some() && snapshots.active_log().is_some());
    let Some((member, here)) = core.member().zip(state.member_by_id(&core.identity.node_id)) else { return };
    let is_only_replica = state.awaits(here.number) && state.slots_waiting_for(here.number).is_empty();
    if !has_log || !is_only_replica {
        return;
    }
    let is_wanted = |slot: &u16| {
        let listed = state.slot(*slot);
        (listed.owner.is_none() || listed.syncing.contains(&here.number)) && snapshots.may_have(head, *slot)
    };
    let lock = |slot| core.lock_slot(slot);
    let begins = |slot: &u16| member.replication.begin_restore(&mut lock(*slot), *slot, FOREIGN);
    let slots: SlotSet = (0..SLOT_COUNT).filter(is_wanted).filter(begins).collect();
    if !slots.is_empty() {
        member.replication.begin_loading_copies();
        *snapshots.reserved_copies.lock() = Some(slots);
    }
}

/// Loads the reserved slots, so that they need only the changes that they have missed. Meanwhile the node
/// forwards requests.
pub async fn load_copies(snapshots: &Arc<Snapshots>, host: &Arc<dyn Host>) {
    let (slots, member) = (snapshots.reserved_copies.lock().clone(), snapshots.core.member());
    if let Some((slots, member)) = slots.zip(member) {
        load(snapshots, host, slots, Source::Copies).await;
        *snapshots.reserved_copies.lock() = None;
        member.replication.end_loading_copies();
    }
}

/// Loads those of the lost slots for which the disk is newer than this node's memory.
pub async fn load_lost(snapshots: &Arc<Snapshots>, host: &Arc<dyn Host>, lost: &[u16]) {
    let (head, member) = (snapshots.file.lock().clone(), snapshots.core.member());
    if head.zip(member).is_some_and(|(head, member)| member.membership.cluster() == head.cluster) {
        load(snapshots, host, lost.iter().copied().collect(), Source::Own).await;
    }
}

/// Tells whether the positions in the files count in this cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Own,
    /// As `Own`, for slots that are reserved already, and that other nodes have, too.
    Copies,
    Foreign,
}

/// Loads those of the slots that the files have. False if they are damaged, or were not read.
///
/// After an error of the disk, a starting node exits. A node that has slots in its memory keeps them,
/// and reads again while lost slots wait for it.
async fn load(snapshots: &Arc<Snapshots>, host: &Arc<dyn Host>, slots: SlotSet, source: Source) -> bool {
    loop {
        let (files, host, slots) = (Arc::clone(snapshots), Arc::clone(host), slots.clone());
        // After a panic, the slots would have only some of their keys.
        let loading =
            move || forebay_tasks::essential_blocking("restore", || load_here(&files, &*host, &slots, source));
        let error = match forebay_platform::spawn_blocking(loading).await.unwrap_or(Ok(false)) {
            Ok(is_loaded) => return is_loaded,
            Err(error) => error,
        };
        let has_slots = snapshots.core.member().is_some_and(|member| {
            source != Source::Foreign && (0..SLOT_COUNT).any(|slot| member.replication.has_complete_data(slot))
        });
        if !has_slots {
            error!("this node exits, because {error}");
            forebay_platform::exit_with_failure().await;
        }
        error!("{} cannot be read, and stays as it is: {}", error.path.display(), error.source);
        if source == Source::Copies || snapshots.is_final() {
            return false;
        }
        tokio::time::sleep(READ_RETRY_PAUSE).await;
    }
}

fn load_here(snapshots: &Snapshots, host: &dyn Host, slots: &SlotSet, source: Source) -> Result<bool, ReadError> {
    let (_alone, began) = (snapshots.in_use.lock(), Instant::now());
    let (Some(path), Some(head)) = (&snapshots.path, snapshots.file.lock().clone()) else { return Ok(false) };
    let replication = snapshots.core.member().map(|member| &member.replication);
    let lock = |slot| snapshots.core.lock_slot(slot);
    let in_cluster = |position: Position| if source == Source::Foreign { FOREIGN } else { position.max(FOREIGN) };
    // The log follows this node's memory, so it is never newer than a slot that is still there.
    let saved = |slot: u16| in_cluster(head.positions[usize::from(slot)]);
    let begins = |slot: &u16| {
        source == Source::Copies || replication.is_none_or(|it| it.begin_restore(&mut lock(*slot), *slot, saved(*slot)))
    };
    let slots: SlotSet = slots.iter().filter(|slot| snapshots.may_have(&head, *slot)).filter(begins).collect();
    if slots.is_empty() {
        return Ok(true);
    }
    info!(slots = slots.len(), "loading the snapshot {}", path.display());
    snapshots.core.gates.is_restoring.store(true, Relaxed);
    snapshots.core.settings.key_limit.note_sync();
    let before = snapshots.core.store.counters();
    let result = Reader::new(snapshots, &head, &slots, source == Source::Copies).read(path, host);
    let after = snapshots.core.store.counters();
    for slot in slots.iter() {
        let contents = result.as_ref().ok().filter(|it| it.positions[usize::from(slot)] != Position::default());
        let position = contents.map(|contents| in_cluster(contents.positions[usize::from(slot)]));
        let is_logged = after.evicted == before.evicted && contents.is_some_and(|it| it.logged.contains(slot));
        match replication {
            Some(replication) => replication.end_restore(&mut lock(slot), slot, position, is_logged),
            None if position.is_none() => lock(slot).forget_slot(slot),
            None => {}
        }
    }
    snapshots.core.gates.is_restoring.store(false, Relaxed);
    let Contents { keys, expired, changes, names, .. } = match result {
        Ok(contents) => contents,
        Err(problem) => {
            set_aside_damaged(snapshots, path, &problem.of_content(path)?);
            return Ok(false);
        }
    };
    let (names_count, took) = (names.len(), began.elapsed());
    if head.log.is_some() {
        let (snapshot_keys, logged_changes) = (keys, changes);
        info!(snapshot_keys, logged_changes, names = names_count, ?took, "loaded the snapshot and its append-only log");
    } else {
        info!(keys, expired, names = names_count, ?took, "loaded the snapshot");
    }
    only_copy::update(snapshots);
    snapshots.loaded_keys.fetch_add(keys, Relaxed);
    snapshots.expired_keys.fetch_add(expired, Relaxed);
    if source == Source::Copies {
        return Ok(true);
    }
    if snapshots.core.key_bytes() > snapshots.core.settings.key_limit.bytes()
        || after.evicted_of_clients > before.evicted_of_clients
    {
        keep_oversized(snapshots, path, &head);
    }
    snapshots.names.lock().extend(names);
    snapshots.status.send_modify(|status| status.changes = after.changes);
    Ok(true)
}

/// Gives the files a second name, because the next save lacks the keys that are evicted.
fn keep_oversized(snapshots: &Snapshots, path: &Path, head: &FileHead) {
    let aside = files::with_suffix(path, UNUSED);
    let link = |()| fs::hard_link(path, &aside).or_else(|_| fs::copy(path, &aside).map(drop));
    let linked = date_unused_files(path).and_then(link);
    let log = snapshots.log.as_ref().zip(head.log);
    let keep_log = |()| log.map_or(Ok(()), |(log, start)| log.keep_copy(start.segment, UNUSED));
    let kept = match linked.and_then(keep_log).and_then(|()| files::sync_directory_of(path)) {
        Ok(()) => format!("All of it is kept as {}{}", aside.display(), way_to_the_keys(log.is_some())),
        Err(error) => format!("It could not be kept ({error}), so copy the data directory before the next save"),
    };
    error!("the snapshot has more data than --maxmemory allows, so keys are evicted or writes refused. {kept}");
}

fn set_aside_damaged(snapshots: &Snapshots, path: &Path, problem: &Unreadable) {
    only_copy::refuse_to_go_on(snapshots, format_args!("the snapshot {} cannot be used: {problem}", path.display()));
    *snapshots.file.lock() = None;
    snapshots.damaged.fetch_add(1, Relaxed);
    let log = set_aside_log(snapshots, path).then(|| format!(", and its log as {}.*.{UNUSED}", segments::FILE));
    let kept = match files::move_aside(path) {
        Ok(aside) => format!("It is kept as {}{}", aside.display(), log.unwrap_or_default()),
        Err(error) => format!("It could not be kept aside ({error}), so copy it before the next save"),
    };
    error!("the snapshot {} cannot be used: {problem}. {kept}. This node continues without its keys", path.display());
}

/// True if there was a log beside the snapshot at `path`.
fn set_aside_log(snapshots: &Snapshots, path: &Path) -> bool {
    if path.parent().is_some_and(segments::exist)
        && let Err(error) = date_unused_files(path)
    {
        error!("the files *.{UNUSED} beside {} could not be renamed: {error}", path.display());
    }
    snapshots.log.as_ref().is_some_and(|log| log.set_aside(UNUSED))
}

/// Frees the names of the files that were set aside before. They may have the only copy of a key.
fn date_unused_files(path: &Path) -> io::Result<()> {
    files::date_files_beside(path, UNUSED, |name| name.starts_with(FILE) || name.starts_with(segments::FILE))
}

/// The end of a sentence that names an unused snapshot.
fn way_to_the_keys(has_log: bool) -> String {
    if !has_log {
        return ": if keys are missing, `forebay import` can read it".to_owned();
    }
    format!(
        " and {}.*.{UNUSED}: if keys are missing, copy these files into an empty directory without their suffix, start \
         a node on it, and import from that node",
        segments::FILE
    )
}

/// Renames the file, so that no save replaces it.
pub(super) fn set_aside_unused(snapshots: &Snapshots, reason: &str) {
    let (Some(path), Some(_)) = (&snapshots.path, snapshots.file.lock().take()) else { return };
    only_copy::update(snapshots);
    let aside = files::with_suffix(path, UNUSED);
    let dated = date_unused_files(path);
    let way = way_to_the_keys(set_aside_log(snapshots, path));
    match dated.and_then(|()| fs::rename(path, &aside)).and_then(|()| files::sync_directory_of(path)) {
        Ok(()) => warn!("the snapshot is set aside, because {reason}. It is kept as {}{way}", aside.display()),
        Err(error) => error!("{} is not used, because {reason}, and could not be renamed: {error}", path.display()),
    }
}
