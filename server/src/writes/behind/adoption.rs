//! Carries pending writes over from one cluster to another.
//!
//! A record's version has an epoch, which means nothing in another cluster. There, the record could
//! seem obsolete ([`forebay_journal::cutoffs`]), or newer than later writes. So the data directory
//! names the cluster of its journal. When the node becomes a member of another cluster, it gives
//! all records the epoch [`Version::FORMER_CLUSTER`]. No cutoff applies to them, and each write of
//! the new cluster is newer.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::files::ReadError;
use forebay_cluster::state::{ClusterId, SlotSet};
use forebay_cluster::{SLOT_COUNT, files};
use forebay_journal::record::{KeyRecord, Version};
use futures_util::{StreamExt, stream};
use tracing::{info, warn};

use super::pending::{TOGETHER, append, visit_pending};
use super::state::{Behind, LeftOver, record};
use crate::writes::Writes;

/// The file with the id of the journal's cluster has this suffix. It has the id twice, so that
/// damage cannot pass for another cluster.
pub const CLUSTER_SUFFIX: &str = "cluster";

/// Adopts the journal's records if they were not written in `cluster`. `of_log` is the cluster that
/// the Raft log named at the start, for directories of releases without the file. Call it before
/// the node takes over a slot.
pub async fn adopt(behind: &Behind, cluster: ClusterId, of_log: Option<ClusterId>) {
    if let Some(directory) = &behind.directory {
        let path = path_in(directory);
        let named = behind.named_cluster;
        let is_same = named.or(of_log) == Some(cluster);
        if (is_same || adopt_records(behind).await) && named != Some(cluster) {
            let storing = forebay_platform::spawn_blocking(move || store(&path, cluster));
            let _shutting_down = storing.await;
        }
    }
    behind.is_adopted.store(true, Relaxed);
    behind.claim_again.notify_one();
}

/// Returns false if the journal could not be written.
async fn adopt_records(behind: &Behind) -> bool {
    let Some(journal) = behind.journal.lock().clone() else { return true };
    let is_saved = journal.adopt().await.is_ok();
    let records = journal.records_outside(SlotSet::new()).await;
    if !records.is_empty() {
        info!(keys = records.len(), "the journal has pending writes from before this cluster, and they are kept");
    }
    let live = records.into_iter().map(|(key, version, record)| (key, (version, record)));
    *behind.left_over.lock() = LeftOver::of(live.collect());
    is_saved
}

/// The cluster that the directory names. `None` if the file is missing or damaged.
pub(super) fn named_cluster(directory: &Path) -> Result<Option<ClusterId>, ReadError> {
    let path = path_in(directory);
    let Some(bytes) = files::read_optional(&path)? else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    let cluster = ClusterId::parse(text.lines().next().unwrap_or_default()).ok().filter(|id| text == content(*id));
    if cluster.is_none() {
        warn!("{} is damaged, and is written again", path.display());
    }
    Ok(cluster)
}

fn path_in(directory: &Path) -> PathBuf {
    files::with_suffix(&directory.join(forebay_journal::FILE), CLUSTER_SUFFIX)
}

fn content(cluster: ClusterId) -> String {
    format!("{cluster}\n{cluster}\n")
}

fn store(path: &Path, cluster: ClusterId) {
    if let Err(error) = files::store(path, content(cluster).as_bytes()) {
        warn!("{} is written at the next start: {error}", path.display());
    }
}

/// Makes the journal complete before this node leaves its cluster for good. It gets the pending
/// records of this node's replicas, and loses the records that the database does not need.
///
/// # Errors
/// When the journal cannot be written.
pub async fn save_all_pending(writes: &Writes) -> Result<(), String> {
    let behind = &writes.behind;
    let mut pending = Vec::new();
    for slot in 0..SLOT_COUNT {
        visit_pending(writes, slot, |_, key, record| pending.push((key, record)));
    }
    let appending = stream::iter(pending).map(|(key, record)| append(writes, key, record.version(), record.encode()));
    if !appending.buffer_unordered(TOGETHER).all(std::future::ready).await {
        return Err(format!("{} cannot be written", forebay_journal::FILE));
    }
    let Some(journal) = behind.journal.lock().clone() else { return Ok(()) };
    for (key, version, _) in journal.records_outside(SlotSet::new()).await {
        if is_written(writes, &key, version) {
            journal.confirm(key, version).await;
        }
    }
    Ok(())
}

/// True if the database has this version of the key, or a later one.
fn is_written(writes: &Writes, key: &[u8], version: Version) -> bool {
    let key = writes.core.key_in_db0(key);
    match record(&mut writes.core.lock_slot(key.slot()), &key) {
        Some(KeyRecord::Pending { .. }) => false,
        Some(KeyRecord::Done { version: done }) if done >= version => true,
        _ => writes.behind.cutoffs.load().is_obsolete(key.slot(), version),
    }
}
