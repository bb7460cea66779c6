//! Waits for a data directory that another process still uses. A supervisor such as ECS can start
//! a node's new process while the old one drains.

use std::time::Duration;

use forebay_cluster::membership::log_is_in_use;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::listeners::Listeners;
use crate::app::config::Config;

/// ECS kills a draining task after at most 120 s, and EFS keeps a vanished host's lock for 90 s.
const LONGEST_WAIT: Duration = Duration::from_secs(120);

/// The pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Waits up to [`LONGEST_WAIT`] until no other process has the Raft log open. This takes no lock and
/// returns no error: opening the log does both. A node closes its Raft log after its journal, so the
/// log's lock stands for the directory.
pub(crate) async fn wait_until_free(config: &Config) {
    let (Some(directory), Some(_)) = (&config.identity.data_dir, config.role.member()) else { return };
    // If the ports are taken too, the same command was probably run twice. That must fail at once.
    if !log_is_in_use(directory) || Listeners::bind(config).is_err() {
        return;
    }
    warn!(
        "the data directory {} is in use by another Forebay process: waiting up to {LONGEST_WAIT:?} for it to exit. \
         To run a second node, give it a --data-dir of its own",
        directory.display()
    );
    let deadline = Instant::now() + LONGEST_WAIT;
    while log_is_in_use(directory) && Instant::now() < deadline {
        sleep(RETRY_INTERVAL).await;
    }
}
