//! Loads the keys whose names a snapshot had, so that a restart is warm.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::slot_of;
use tokio::sync::watch;
use tracing::{info, warn};

use super::Snapshots;
use crate::cache::CacheDriver;
use crate::cache::groups::warm::load_slowly;

/// The interval at which a node looks for names.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The start of a feed invalidates its groups, so the loads wait for it, but no longer than this.
const FEED_WAIT: Duration = Duration::from_secs(10);

/// Loads the names of each snapshot that this node has read.
pub async fn load_restored((snapshots, driver): (Arc<Snapshots>, CacheDriver)) -> ! {
    let mut checks = crate::base::beat::every(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        if !have_owners(&snapshots) {
            continue;
        }
        let mut names = std::mem::take(&mut *snapshots.names.lock());
        names.retain(|name| snapshots.cache.is_in_group(name));
        let _no_feed = driver.requests.read(&[b"FOREBAY.SYNC", FEED_WAIT.as_millis().to_string().as_bytes()]).await;
        let progress = watch::Sender::default();
        let outcome = load_slowly(&driver, &names, &progress).await;
        let (keys, error) = {
            let progress = progress.borrow();
            (progress.loaded, outcome.err().or(progress.error.clone()))
        };
        match error {
            Some(error) => warn!(keys, error, "not all keys of the snapshot were loaded again"),
            None => info!(keys, "the most used keys of the snapshot were loaded again"),
        }
    }
}

/// True if there are names, and the cluster serves all their slots.
fn have_owners(snapshots: &Snapshots) -> bool {
    let (names, topology) = (snapshots.names.lock(), snapshots.core.topology.load());
    !names.is_empty()
        && snapshots.core.is_taking_part()
        && !snapshots.is_loading()
        && names.iter().all(|name| topology.owner_of(slot_of(name)).is_some())
}
