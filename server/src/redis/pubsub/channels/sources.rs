//! The other nodes from which this process fetches messages, and the subscriptions that each of
//! them has yet to learn.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::state::Incarnation;
use parking_lot::Mutex;

use super::wire::{Interest, InterestUpdate};
use super::{ChannelKind, Channels};

/// Another member. It stays one source when it joins again, because a process that was declared
/// down keeps its queues under its new incarnation.
pub struct Source {
    pub number: NodeNumber,
    /// The latest version of this process' subscriptions that it has confirmed, and as which
    /// incarnation.
    pub known: Mutex<Option<(Incarnation, u64)>>,
    /// The names that have changed since the last update. `None` if the next one must be whole.
    changed: Mutex<Option<HashSet<(ChannelKind, Bytes)>>>,
}

impl Channels {
    /// Adds a source. `None` if it is known already.
    pub fn add_source(&self, number: NodeNumber) -> Option<Arc<Source>> {
        let source = Arc::new(Source { number, known: None.into(), changed: None.into() });
        let sources = &mut self.registry.write().sources;
        let is_new = sources.iter().all(|known| known.number != number);
        is_new.then_some(source).inspect(|source| sources.push(Arc::clone(source)))
    }

    pub fn remove_source(&self, number: NodeNumber) {
        self.registry.write().sources.retain(|source| source.number != number);
    }

    /// Removes all sources after the task that listens to them has failed. Subscribers are
    /// disconnected, because they may miss messages.
    pub fn forget_sources(&self) {
        self.registry.write().sources.clear();
        self.cut_off_subscribers();
        // Later subscribers wait for the sources, so they need no backlog.
        self.has_confirmed.store(false, Relaxed);
    }

    /// True if the source has confirmed this version.
    pub fn is_known_to(&self, incarnation: Incarnation, version: u64) -> bool {
        let sources = &self.registry.read().sources;
        sources
            .iter()
            .filter_map(|source| *source.known.lock())
            .any(|(by, known)| by == incarnation && known >= version)
    }

    /// Takes the changes that a source has yet to learn.
    pub fn next_update(&self, source: &Source) -> InterestUpdate {
        let registry = self.registry.read();
        let interest = |kind: ChannelKind, name: &Bytes| {
            let clients = registry.audiences[kind as usize].get(name).map_or(0, |audience| audience.clients.len());
            Interest { kind: kind.into(), name: name.to_vec(), clients: clients as u32 }
        };
        let changed = source.changed.lock().replace(HashSet::new());
        let interests = match &changed {
            Some(changed) => changed.iter().map(|(kind, name)| interest(*kind, name)).collect(),
            None => registry.shared().map(|(kind, name, _)| interest(kind, name)).collect(),
        };
        InterestUpdate { version: *self.version.borrow(), is_whole: changed.is_none(), is_late: false, interests }
    }
}

impl Source {
    /// Makes the next update whole, because the last one may be lost.
    pub fn start_over(&self) {
        *self.changed.lock() = None;
    }

    pub(super) fn note(&self, kind: ChannelKind, name: &Bytes) {
        if let Some(changed) = &mut *self.changed.lock() {
            changed.insert((kind, name.clone()));
        }
    }
}
