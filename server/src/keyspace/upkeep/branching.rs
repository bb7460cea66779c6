//! Builds the branches of large collections whose writes wait for a save ([`BranchJob`]). Another thread
//! copies the index, so that the worker's other clients go on.

use std::collections::VecDeque;

use forebay_store::{BranchJob, Key, Keyspace};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Upkeep, reserve};
use crate::base::memory;

/// At most one job for each collection that a save shares.
#[derive(Default)]
pub(super) struct BranchJobs {
    waiting: Mutex<VecDeque<BranchJob>>,
    added: Notify,
}

/// Call it whenever a write of the key waits for a save.
pub fn request(upkeep: &Upkeep, keyspace: &Keyspace<'_>, key: &Key<'_>) {
    // A write waits for a transfer even with a branch, because its record would queue behind the value.
    if !upkeep.core.store.has_lent()
        && let Some(job) = keyspace.branch_job(key)
    {
        upkeep.branch_jobs.waiting.lock().push_back(job);
        upkeep.branch_jobs.added.notify_one();
    }
}

/// Runs the jobs. If the reserve has no room for one, it is dropped, and the waiting write requests another.
pub async fn build(upkeep: &Upkeep) -> ! {
    let BranchJobs { waiting, added } = &upkeep.branch_jobs;
    loop {
        let next = waiting.lock().pop_front();
        let Some(job) = next else {
            added.notified().await;
            continue;
        };
        if let Some(_reservation) = reserve::take(upkeep, job.bytes(), job.bytes(), None) {
            let run = move || {
                job.run();
                memory::settle_thread();
            };
            let _built_or_logged = forebay_platform::spawn_computation(run).await;
        }
    }
}
