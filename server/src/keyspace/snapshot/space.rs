//! Watches the room on the data directory's disk, so that operators learn of a shortage in time.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::files::DiskSpace;
use tracing::warn;

use super::Snapshots;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The room that a node needs besides that for its next snapshot, in bytes.
const LEAST_FREE: u64 = 16 << 20;

/// Never returns. No scrape asks the disk itself, because a network file system can hang.
pub(super) async fn watch(snapshots: Arc<Snapshots>) -> ! {
    let Some(path) = snapshots.path.clone() else { std::future::pending().await };
    let mut was_short = false;
    loop {
        let path = path.clone();
        let measure = move || Some((DiskSpace::of(path.parent()?).ok()?, path.metadata().map_or(0, |it| it.len())));
        let measured = forebay_platform::spawn_blocking(measure).await.ok().flatten();
        *snapshots.disk_space.lock() = measured.map(|(space, _)| space);
        if let Some((DiskSpace { free, .. }, snapshot)) = measured {
            let needed = LEAST_FREE + if snapshots.outlast_the_process() { snapshot } else { 0 };
            if free < needed && !was_short {
                warn!(free, needed, "the disk of the data directory is nearly full: make room, or enlarge it");
            }
            was_short = free < needed;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
