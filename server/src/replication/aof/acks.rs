//! The syncs of replicas. An owner asks for one with [`Record::Sync`]. The replica answers when its
//! disk has all records before that, and meanwhile acknowledges further records as usual. So no read
//! waits for a disk.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::{AppendOnlyLog, LogTicket};
use crate::base::guards::Guard;
use crate::replication::Replication;
use crate::replication::effect::{Record, ReplicaReply};
use crate::replication::owner::ack::RECHECK_INTERVAL;
use crate::replication::owner::outbox::Shared;
use crate::replication::owner::peer::Peer;
use crate::replication::slots::state::Replica;

/// The most requests that a replica remembers while its disk is slow. A further one replaces the last.
const MAX_AWAITED: usize = 64;

/// An owner's view of a peer's disk. All numbers count the records of the peer's outbox.
#[derive(Default)]
pub(in crate::replication) struct PeerDisk {
    requested: AtomicU64,
    synced: AtomicU64,
    /// A replica becomes complete when this record is on disk.
    completion: AtomicU64,
    /// True if the peer has answered in this stream that it has no log.
    lacks_log: AtomicBool,
}

/// The requests of one stream that a replica has not answered yet.
#[derive(Default)]
pub(in crate::replication) struct DiskAcks {
    pub(in crate::replication) is_requested: bool,
    /// The number of processed records at each request.
    awaited: VecDeque<(u64, LogTicket)>,
}

impl PeerDisk {
    /// Call it when a stream ends, because the next one may lead to a restarted process.
    pub(in crate::replication) fn forget(&self) {
        self.lacks_log.store(false, Relaxed);
    }
}

impl DiskAcks {
    /// Waits until there is a sync to acknowledge.
    pub(in crate::replication) async fn due(&self, aof: Option<&AppendOnlyLog>) {
        match aof.zip(self.awaited.front()) {
            Some((aof, (_, ticket))) => aof.durable(*ticket).await,
            None => std::future::pending().await,
        }
    }

    /// Writes the reply that is due after this number of records, if any.
    #[inline]
    pub(in crate::replication) fn reply(&mut self, aof: Option<&AppendOnlyLog>, records: u64, out: &mut Vec<u8>) {
        let is_requested = std::mem::take(&mut self.is_requested);
        let Some(aof) = aof else {
            if is_requested {
                ReplicaReply::Synced { records: None }.write(out);
            }
            return;
        };
        if is_requested {
            let ticket = aof.buffer.lock().ticket(true);
            aof.request_fsync(ticket);
            self.awaited.truncate(MAX_AWAITED - 1);
            self.awaited.push_back((records, ticket));
        }
        let durable = self.awaited.iter().take_while(|(_, ticket)| aof.is_durable(*ticket)).count();
        if let Some((records, _)) = self.awaited.drain(..durable).next_back() {
            ReplicaReply::Synced { records: Some(records) }.write(out);
        }
    }
}

impl Replication {
    /// False if the peer has no log.
    pub(in crate::replication) fn may_have_log(&self, peer: &Peer) -> bool {
        !peer.disk.lacks_log.load(Relaxed)
    }

    /// Asks the peer to sync, unless an earlier request covers the record `ticket`.
    pub(in crate::replication) fn request_fsync(&self, peer: &Peer, ticket: u64) {
        if self.may_have_log(peer) && peer.disk.requested.load(Relaxed) < ticket {
            peer.disk.requested.fetch_max(peer.outbox.pushed(), Relaxed);
            let mut record = Record::Sync.encode();
            peer.outbox.push(peer.outbox.generation(), &Shared::new(&mut record, 0));
        }
    }

    /// True if the replica is complete on its disk, with the record `ticket`. Otherwise asks for a sync.
    pub(in crate::replication) fn has_synced(&self, replica: &Replica, ticket: u64) -> bool {
        replica.complete_after(ticket).is_some_and(|record| self.peer_has_synced(&replica.peer, record))
    }

    pub(in crate::replication) fn peer_has_synced(&self, peer: &Peer, record: u64) -> bool {
        self.request_fsync(peer, record);
        peer.disk.synced.load(Acquire) >= record
    }

    /// True if a complete replica may count as in sync. If both nodes have logs, its disk must have the
    /// slot first, because other nodes may drop theirs afterwards.
    pub(in crate::replication) fn may_count(&self, replica: &Replica) -> bool {
        let Some(record) = replica.complete_after(0).filter(|_| replica.has_processed(0)) else { return false };
        if self.aof().is_none() || !self.guards.has(Guard::Syncs) {
            return true;
        }
        // This comes first, so that an answer after the check below wakes the task that proposes.
        replica.peer.disk.completion.fetch_max(record, AcqRel);
        !self.may_have_log(&replica.peer) || self.has_synced(replica, 0)
    }

    /// Takes a peer's answer: the last record on its disk, or `None` if it has no log.
    pub(in crate::replication) fn note_synced(&self, peer: &Peer, through: Option<u64>) {
        peer.disk.lacks_log.store(through.is_none(), Relaxed);
        let before = peer.disk.synced.fetch_max(through.unwrap_or_default().min(peer.outbox.pushed()), AcqRel);
        if before < peer.disk.completion.fetch_add(0, AcqRel) {
            self.completed.notify_one();
        }
        self.has_synced_more.notify_waiters();
    }

    /// Calls `check` after each sync of a peer, until it has a result.
    pub(in crate::replication) async fn await_syncs<T>(&self, check: impl Fn() -> Option<T>) -> T {
        loop {
            let synced = pin!(self.has_synced_more.notified());
            if let Some(result) = check() {
                return result;
            }
            // A change of the cluster state does not wake this task.
            let _heard = tokio::time::timeout(RECHECK_INTERVAL, synced).await;
        }
    }
}
