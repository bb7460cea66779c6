//! This process's reads of other nodes' slots: where it sends them, and the counts and samples that
//! it reports ([`crate::core::reads`]).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize};

use arc_swap::{ArcSwap, Guard};
use forebay_cluster::{MemberStatus, NodeNumber, Topology, TopologyNode};
use forebay_store::Key;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::slot_array::SlotArray;

/// The uses of longer keys are not reported, so that a report stays small.
const LONGEST_REPORTED_KEY: usize = 1024;

/// The state that requests share with the task that reports their reads.
#[derive(Default)]
pub struct RemoteReads {
    routes: ArcSwap<ReadRoutes>,
    /// For each slot, the forwarded reads since the last report. Threads may lose each other's
    /// counts.
    forwarded: SlotArray<AtomicU16>,
    uses: Mutex<Uses>,
    /// The uses that the next report still has room for.
    room: AtomicUsize,
    has_reads: AtomicBool,
    first_read: Notify,
}

/// For each slot, the node with a read lease that this process sends its reads to.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ReadRoutes {
    /// Empty if all reads go to the owners.
    pub by_slot: Vec<Option<NodeNumber>>,
}

/// Keys that this node's replicas have read.
#[derive(Default)]
pub struct Uses {
    /// The slot, the database, and the end of the name in `names`.
    keys: Vec<(u16, u16, usize)>,
    names: Vec<u8>,
}

impl RemoteReads {
    /// The present routes.
    #[inline]
    pub fn routes(&self) -> Guard<Arc<ReadRoutes>> {
        self.routes.load()
    }

    /// Replaces the routes.
    pub fn set_routes(&self, routes: ReadRoutes) {
        self.routes.store(Arc::new(routes));
    }

    /// Counts a read that is forwarded, and that a replica could answer.
    #[inline]
    pub fn count(&self, slot: u16) {
        let count = &self.forwarded[usize::from(slot)];
        count.store(count.load(Relaxed).saturating_add(1), Relaxed);
        self.note_read();
    }

    /// Notes that a replica of this node has answered a read of the key. Only the first reads after
    /// each report are noted.
    #[inline]
    pub fn note_use(&self, key: &Key<'_>) {
        if self.room.load(Relaxed) > 0 {
            self.add_use(key);
        }
    }

    #[cold]
    fn add_use(&self, key: &Key<'_>) {
        let mut uses = self.uses.lock();
        let Some(room) = self.room.load(Relaxed).checked_sub(1) else { return };
        if key.bytes().len() <= LONGEST_REPORTED_KEY {
            self.room.store(room, Relaxed);
            uses.names.extend_from_slice(key.bytes());
            let end = uses.names.len();
            uses.keys.push((key.slot(), key.db(), end));
            self.note_read();
        }
    }

    #[inline]
    fn note_read(&self) {
        if !self.has_reads.load(Relaxed) {
            self.has_reads.store(true, Relaxed);
            self.first_read.notify_one();
        }
    }

    /// Waits until there is something to report.
    pub async fn wait_for_reads(&self) {
        while !self.has_reads.load(Relaxed) {
            self.first_read.notified().await;
        }
    }

    /// Takes the counts of the slots with forwarded reads, and the uses. From now on, up to `room`
    /// uses are noted.
    pub fn take(&self, room: usize) -> (Vec<(u16, u16)>, Uses) {
        self.has_reads.store(false, Relaxed);
        let counted = (0..).zip(self.forwarded.iter()).filter(|(_, count)| count.load(Relaxed) > 0);
        let counts = counted.map(|(slot, count)| (slot, count.swap(0, Relaxed))).collect();
        let mut uses = self.uses.lock();
        self.room.store(room, Relaxed);
        (counts, std::mem::take(&mut uses))
    }
}

impl ReadRoutes {
    /// The node that gets the reads of all these slots, if there is one. Never this node.
    #[inline]
    pub fn node_for<'t>(
        &self,
        topology: &'t Topology,
        slots: impl IntoIterator<Item = u16>,
    ) -> Option<&'t TopologyNode> {
        let mut numbers = slots.into_iter().map(|slot| self.by_slot.get(usize::from(slot)).copied().flatten());
        let number = numbers.next()??;
        topology
            .node(number)
            .filter(|node| node.status == MemberStatus::Up && numbers.all(|other| other == Some(number)))
    }
}

impl Uses {
    /// The slot, database and name of each key.
    pub fn iter(&self) -> impl Iterator<Item = (u16, u16, &[u8])> {
        let mut start = 0;
        self.keys.iter().map(move |&(slot, db, end)| (slot, db, &self.names[std::mem::replace(&mut start, end)..end]))
    }
}
