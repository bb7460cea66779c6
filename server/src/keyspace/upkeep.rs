//! Background work that keeps memory small: expiry, compression, eviction, compaction and freeing.

pub mod branching;
mod buffers;
pub mod compaction;
pub mod compression;
pub mod eviction;
pub mod expiry;
pub mod flush;
mod history;
pub mod housekeeping;
pub mod reserve;
mod resident;
pub mod room;
mod starvation;

use std::sync::Arc;

use forebay_store::UnixMillis;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cache::Cache;
use crate::core::Core;
use crate::redis::clients::Clients;
use crate::redis::pubsub::PubSub;
use crate::redis::tracking::Tracking;

pub struct Upkeep {
    core: Arc<Core>,
    clients: Arc<Clients>,
    pubsub: Arc<PubSub>,
    tracking: Arc<Tracking>,
    cache: Arc<Cache>,
    pub compactions: compaction::Compactions,
    pub evictions: eviction::Evictions,
    reserve: reserve::Reserve,
    buffers_cut_at: Mutex<UnixMillis>,
    /// Notified when an entry will expire soon.
    expiry_due: Notify,
    /// Notified when there may be entries to compress, or dictionaries to free.
    compression_due: Notify,
    branch_jobs: branching::BranchJobs,
}

impl Upkeep {
    pub fn new(
        core: Arc<Core>,
        clients: Arc<Clients>,
        pubsub: Arc<PubSub>,
        tracking: Arc<Tracking>,
        cache: Arc<Cache>,
    ) -> Upkeep {
        let (compactions, evictions, reserve, buffers_cut_at, expiry_due, compression_due) = Default::default();
        Upkeep {
            core,
            clients,
            pubsub,
            tracking,
            cache,
            compactions,
            evictions,
            reserve,
            buffers_cut_at,
            expiry_due,
            compression_due,
            branch_jobs: Default::default(),
        }
    }
}
