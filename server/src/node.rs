//! The topics of one node. Commands, the engine and the listeners see them all. A topic itself
//! holds only the topics that it needs.

use std::ops::Deref;
use std::sync::Arc;

use forebay_cluster::SLOT_COUNT;
use forebay_store::{Key, Keyspace};
use parking_lot::Mutex;

use crate::cache::Cache;
use crate::core::Core;
use crate::keyspace::census::Census;
use crate::keyspace::exports::Exports;
use crate::keyspace::snapshot::Snapshots;
use crate::keyspace::upkeep::{Upkeep, branching};
use crate::redis::clients::Clients;
use crate::redis::pubsub::PubSub;
use crate::redis::scripts::Scripts;
use crate::redis::tracking::Tracking;
use crate::redis::users::Users;
use crate::redis::waiting::Waiting;
use crate::writes::Writes;

/// A handle: all clones share their state.
#[derive(Clone)]
pub struct Node {
    pub core: Arc<Core>,
    pub clients: Arc<Clients>,
    pub users: Arc<Users>,
    pub waiting: Arc<Waiting>,
    pub pubsub: Arc<PubSub>,
    pub tracking: Arc<Tracking>,
    pub scripts: Arc<Scripts>,
    pub cache: Arc<Cache>,
    pub upkeep: Arc<Upkeep>,
    pub snapshots: Arc<Snapshots>,
    pub exports: Arc<Exports>,
    pub writes: Arc<Writes>,
    pub census: Arc<Mutex<Census>>,
}

impl Node {
    /// True if this process can answer requests. A frontend must receive the cluster's states, and
    /// know an owner of some slot.
    pub fn is_ready(&self) -> bool {
        if !self.is_frontend() {
            return self.is_taking_part() && !self.snapshots.is_loading();
        }
        let topology = self.topology.load();
        self.is_in_touch() && (0..SLOT_COUNT).any(|slot| topology.owner_of(slot).is_some())
    }

    /// True if a write must wait for a save or a transfer. It also starts the work that can end the wait sooner.
    pub fn delays_write(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> bool {
        let is_delayed = self.snapshots.delays_write(keyspace, key);
        if is_delayed {
            branching::request(&self.upkeep, keyspace, key);
        }
        is_delayed
    }
}

/// Nearly every command needs the store or the settings.
impl Deref for Node {
    type Target = Core;

    #[inline]
    fn deref(&self) -> &Core {
        &self.core
    }
}
