//! A single node does not start without the keys that it has saved, because its clients would take
//! the missing keys for deleted ones, and its next save would make that final.
//!
//! An empty file beside the snapshot records that the directory has the only copy. It exists only
//! after the snapshot was saved or loaded whole. An operator removes it to go on without the keys.

use std::fmt::Display;
use std::fs;
use std::path::PathBuf;

use forebay_cluster::files;
use tracing::{error, warn};

use super::{ONLY_COPY, Snapshots};

/// Writes or removes the record, after the snapshot or the cluster's members have changed.
pub(super) fn update(snapshots: &Snapshots) {
    let Some(record) = record(snapshots) else { return };
    let has_peers = snapshots.core.member().is_some_and(|member| member.state().members().nth(1).is_some());
    let updated = match (snapshots.has_file() && !has_peers, record.exists()) {
        (true, false) => files::store(&record, b""),
        (false, true) => fs::remove_file(&record).and_then(|()| files::sync_directory_of(&record)),
        _ => Ok(()),
    };
    if let Err(error) = updated {
        warn!("{} cannot be updated: {error}", record.display());
    }
}

/// True if the record exists.
pub(super) fn is_recorded(snapshots: &Snapshots) -> bool {
    record(snapshots).is_some_and(|record| record.exists())
}

/// Ends the process if the directory has the only copy. It does not drain, because a drain would
/// save.
pub(super) fn refuse_to_go_on(snapshots: &Snapshots, problem: impl Display) {
    if let Some(record) = record(snapshots).filter(|record| record.try_exists().unwrap_or(true)) {
        error!(
            "{problem}. No other node has these keys, so this node exits, and has left its snapshot and log as they are. Fix \
             the cause, or restore the files from a backup. To start without the missing keys, remove {}",
            record.display()
        );
        std::process::exit(1);
    }
}

fn record(snapshots: &Snapshots) -> Option<PathBuf> {
    snapshots.path.as_ref().map(|path| files::with_suffix(path, ONLY_COPY))
}
