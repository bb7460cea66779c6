//! Decides when a node saves: at its interval, on request, and at its shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use forebay_cluster::files::HANGS_AFTER;
use forebay_cluster::state::{MemberStatus, SnapshotMark, StateChange};
use forebay_tasks::Tasks;
use tracing::{debug, error, info};

use super::Snapshots;
use super::save::{SaveError, SaveTerms, Saved, save};
use crate::replication::aof::AppendOnlyLog;
use crate::replication::{Host, SlotRole};

/// A save waits this long for slots that the node is being sent. Then it leaves them out, because
/// their owners save them, too.
const SLOTS_WAIT: Duration = Duration::from_secs(10);

/// The pause between two attempts during [`SLOTS_WAIT`].
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

/// After a failure, the next save begins after this time, unless the interval is shorter.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The pause after a failed compaction. Writes may be refused meanwhile, so it is short.
const REWRITE_PAUSE: Duration = Duration::from_secs(1);

/// The longest wait for the cluster to mark this node's snapshot.
const MARK_WAIT: Duration = Duration::from_secs(3);

/// The longest wait of a shutdown until the replicas have the last changes.
const REPLICAS_WAIT: Duration = Duration::from_secs(1);

/// Starts the tasks that save, and that write the append-only log.
pub fn start(snapshots: &Arc<Snapshots>, tasks: &mut Tasks) {
    tasks.keep("disk-space", snapshots, super::space::watch);
    if let Some(log) = snapshots.active_log() {
        tasks.keep("append-only-log", log, AppendOnlyLog::keep_writing);
        tasks.keep("log-compaction", &(Arc::clone(snapshots), Arc::clone(log)), keep_compacting);
    }
    tasks.keep_with("save-schedule", snapshots, keep_saving, |snapshots| {
        snapshots.status.send_modify(|status| {
            if status.began_at.take().is_some() {
                (status.error, status.failures) = (Some(SaveError::Internal.to_string()), status.failures + 1);
            }
        });
    });
}

/// Saves whenever the log is too long or lacks changes.
async fn keep_compacting((snapshots, log): (Arc<Snapshots>, Arc<AppendOnlyLog>)) -> ! {
    loop {
        log.rewrite_due().await;
        if !snapshots.can_save() {
            tokio::time::sleep(ATTEMPT_PAUSE).await;
            continue;
        }
        let saves = snapshots.status().saves;
        let saved = tokio::select! {
            saved = snapshots.save() => saved,
            never = report_hanging_save(&snapshots, &log) => match never {},
        };
        if let Err(reason) = saved {
            log.note_failed_snapshot(&reason);
        }
        // A disk that takes a snapshot may still refuse the log.
        if snapshots.status().saves == saves || log.is_failing() {
            tokio::time::sleep(REWRITE_PAUSE).await;
        }
    }
}

/// Behind a gap, the log waits for the save and writes nothing itself. So only the save notices a disk that hangs.
async fn report_hanging_save(snapshots: &Snapshots, log: &AppendOnlyLog) -> ! {
    let (mut step, mut waited) = (None, Duration::ZERO);
    loop {
        tokio::time::sleep(ATTEMPT_PAUSE).await;
        let present = snapshots.is_saving().then(|| snapshots.step_began.load(Relaxed));
        waited = if present.is_some() && present == step { waited + ATTEMPT_PAUSE } else { Duration::ZERO };
        step = present;
        if waited >= HANGS_AFTER {
            log.note_failed_snapshot("the disk hangs");
        }
    }
}

/// Saves at each interval and on request.
async fn keep_saving(snapshots: Arc<Snapshots>) -> ! {
    let (mut requests, mut intervals) = (snapshots.requests.subscribe(), snapshots.interval.subscribe());
    loop {
        let (served, has_failed) = {
            let status = snapshots.status.borrow();
            (status.served, status.error.is_some())
        };
        let interval = *intervals.borrow_and_update();
        let pause = interval.map(|interval| if has_failed { interval.min(RETRY_PAUSE) } else { interval });
        let requested = async { requests.wait_for(|requests| *requests > served).await.is_ok() };
        let is_requested = tokio::select! {
            waited = tokio::time::timeout(pause.unwrap_or(Duration::MAX), requested) => waited.is_ok(),
            _never_closed = intervals.changed() => {
                // The file may have been set aside while saves were off.
                if snapshots.has_file() || snapshots.interval().is_none() {
                    continue;
                }
                false
            }
            never = retire_former_file(&snapshots) => match never {},
        };
        let (serves, began_at) = (*requests.borrow(), snapshots.core.clock.unix_millis());
        snapshots.status.send_modify(|status| status.began_at = Some(began_at));
        // After a failure, the store's last snapshot is not the one in the file.
        let skips_unchanged = !is_requested && serves == served && !has_failed;
        let began = Instant::now();
        let result = save_when_complete(&snapshots, skips_unchanged).await;
        match &result {
            Ok(Saved::Written { keys, bytes, .. }) => debug!(keys, bytes, took = ?began.elapsed(), "saved a snapshot"),
            Ok(Saved::Unchanged) => {}
            Err(error) if snapshots.status.borrow().error.as_ref() == Some(error) => {}
            Err(error) => error!("no snapshot was saved, so the former one stays: {error}"),
        }
        snapshots.status.send_modify(|status| {
            (status.served, status.began_at, status.error) = (serves, None, result.as_ref().err().cloned());
            status.failures += u64::from(result.is_err());
            status.failures_in_a_row = if result.is_err() { status.failures_in_a_row + 1 } else { 0 };
            if result.is_ok() {
                status.current_at = began_at;
            }
            if let Ok(Saved::Written { changes, .. }) = result {
                (status.changes, status.took, status.saves) = (changes, Some(began.elapsed()), status.saves + 1);
            }
            if matches!(result, Ok(Saved::Written { .. })) || result.is_ok() && serves > served {
                status.saved_at = snapshots.core.clock.unix_millis();
            }
        });
    }
}

/// If this process saves nothing, sets the file aside as soon as the cluster has its keys.
/// Otherwise they would return at each later start, however old they are.
async fn retire_former_file(snapshots: &Arc<Snapshots>) -> ! {
    let has_saved = || snapshots.requests() > 0 || snapshots.status.borrow().saves > 0;
    while !snapshots.outlast_the_process() && snapshots.interval().is_none() && !has_saved() && snapshots.has_file() {
        if let Some(_alone) = snapshots.in_use.try_lock().filter(|_| has_all_data(snapshots)) {
            super::load::set_aside_unused(
                snapshots,
                "--save and --appendonly are off, so the next start would get old keys",
            );
        }
        tokio::time::sleep(ATTEMPT_PAUSE).await;
    }
    std::future::pending().await
}

/// True if no slot needs this node's file any more. An owner is not enough, because a dead one may
/// still be listed. So this node must also have the data of its own slots.
fn has_all_data(snapshots: &Snapshots) -> bool {
    let Some(member) = snapshots.core.member() else { return true };
    let topology = snapshots.core.topology.load();
    let mut own = (0..SLOT_COUNT).filter(|slot| member.replication.status(*slot).0 != SlotRole::Away).peekable();
    snapshots.core.is_taking_part()
        && (0..SLOT_COUNT).all(|slot| topology.owner_of(slot).is_some())
        && own.peek().is_some()
        && own.all(|slot| member.replication.has_complete_data(slot))
}

async fn save_when_complete(snapshots: &Arc<Snapshots>, skips_unchanged: bool) -> Result<Saved, String> {
    mark_as_awaited(snapshots).await?;
    let (began, mut terms) = (Instant::now(), SaveTerms { skips_unchanged, keeps_all_slots: true });
    loop {
        match save_on_a_thread(snapshots, terms).await {
            Err(SaveError::Incomplete) if terms.keeps_all_slots => tokio::time::sleep(ATTEMPT_PAUSE).await,
            result => return result.map_err(|error| error.to_string()),
        }
        terms = SaveTerms { skips_unchanged: false, keeps_all_slots: began.elapsed() < SLOTS_WAIT };
    }
}

async fn save_on_a_thread(snapshots: &Arc<Snapshots>, terms: SaveTerms) -> Result<Saved, SaveError> {
    let snapshots = Arc::clone(snapshots);
    forebay_platform::spawn_blocking(move || save(&snapshots, terms)).await.map_err(std::io::Error::other)?
}

/// Makes the cluster wait for this node's snapshot. Without that, the file would never be read.
///
/// # Errors
/// When the cluster does not agree in time.
pub async fn mark_as_awaited(snapshots: &Snapshots) -> Result<(), String> {
    let Some(member) = snapshots.core.member().filter(|_| snapshots.path.is_some()) else { return Ok(()) };
    let id = &snapshots.core.identity.node_id;
    let state = member.state();
    match state.snapshot_mark(id) {
        // Such a node has no slots to save.
        _ if state.member_by_id(id).is_none_or(|own| own.status == MemberStatus::Drained) => return Ok(()),
        SnapshotMark::Awaited => return Ok(()),
        SnapshotMark::GivenUp => {
            super::load::set_aside_unused(snapshots, "this node was away for longer than --restore-wait")
        }
        SnapshotMark::None => {}
    }
    let marking = async {
        let marked = member.membership.propose(StateChange::mark_snapshot(id, SnapshotMark::Awaited)).await;
        marked.map_err(|error| error.to_string())?;
        let mut states = member.membership.state();
        let known = states.wait_for(|state| state.snapshot_mark(id) == SnapshotMark::Awaited).await;
        known.map(drop).map_err(|error| error.to_string())
    };
    tokio::time::timeout(MARK_WAIT, marking).await.map_err(|_| "the cluster has no majority".to_owned())?
}

/// If the keys outlast the process, ends this node's service for other nodes, and waits until the replicas
/// have its last changes. A replica that takes over without them would save a snapshot that counts
/// as newer.
pub async fn before_the_end(snapshots: &Snapshots) {
    let Some(member) = snapshots.core.member().filter(|_| snapshots.outlast_the_process()) else { return };
    if let Err(error) = mark_as_awaited(snapshots).await {
        error!("the cluster will not wait for this node's snapshot: {error}");
    }
    snapshots.is_final.store(true, Relaxed);
    member.membership.end_lease();
    // A request that has checked the lease holds its locks until it has sent its changes.
    drop(snapshots.core.store.lock_all(snapshots.core.clock.unix_millis()));
    let _late = tokio::time::timeout(REPLICAS_WAIT, member.replication.drained_everywhere()).await;
}

/// Ends a save under way, syncs the append-only log, and saves for the last time if the shutdown should or
/// the log lacks changes. Call it when the data no longer changes. Returns false if the save has failed.
pub async fn save_at_the_end(snapshots: &Arc<Snapshots>, host: &Arc<dyn Host>) -> bool {
    cancel(snapshots).await;
    sync_log(snapshots).await;
    if !snapshots.saves_at_the_end.load(Relaxed) && !snapshots.active_log().is_some_and(|log| log.lacks_changes()) {
        return true;
    }
    snapshots.is_cancelled.store(false, Relaxed);
    let began = Instant::now();
    if snapshots
        .core
        .member()
        .is_some_and(|member| (0..SLOT_COUNT).any(|slot| member.replication.has_complete_data(slot)))
    {
        // The former file may have the only copy of these slots, so the new one gets them, too.
        let topology = snapshots.core.topology.load_full();
        let ownerless: Vec<u16> = (0..SLOT_COUNT).filter(|slot| topology.owner_of(*slot).is_none()).collect();
        super::load::load_lost(snapshots, host, &ownerless).await;
    }
    let terms = SaveTerms { skips_unchanged: false, keeps_all_slots: false };
    let saved = match save_on_a_thread(snapshots, terms).await {
        // No later save would make up for a panic in this one.
        Err(SaveError::Internal) => save_on_a_thread(snapshots, terms).await,
        saved => saved,
    };
    match saved {
        Ok(Saved::Written { keys, bytes, .. }) => info!(keys, bytes, took = ?began.elapsed(), "saved a snapshot"),
        Ok(Saved::Unchanged) | Err(SaveError::Incomplete) => {
            info!("the former snapshot stays, as this node lacks slots")
        }
        Err(error) => {
            error!("no snapshot was saved, so the changes since the former one are lost here: {error}");
            return false;
        }
    }
    true
}

/// After a failure, the log lacks changes.
async fn sync_log(snapshots: &Snapshots) {
    if let Some(log) = snapshots.active_log().cloned() {
        let _cancelled = forebay_platform::spawn_blocking(move || log.write(true)).await;
    }
}

/// Reports that a script's locks prevent the last save. Returns false if there should be one.
pub async fn give_up_the_last_save(snapshots: &Snapshots) -> bool {
    sync_log(snapshots).await;
    let saves = snapshots.active_log().map_or(snapshots.saves_at_the_end.load(Relaxed), |log| log.lacks_changes());
    if saves {
        error!("a script is still running, so the changes since the last snapshot are lost here");
    }
    !saves
}

/// Ends a save under way, and waits until it has removed its file.
pub async fn cancel(snapshots: &Arc<Snapshots>) {
    snapshots.is_cancelled.store(true, Relaxed);
    let snapshots = Arc::clone(snapshots);
    let _panicked = forebay_platform::spawn_blocking(move || drop(snapshots.in_use.lock())).await;
}
