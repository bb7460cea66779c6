//! Owners regularly send digests of their slots, so that replicas can detect that they have
//! diverged.

use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use forebay_store::{DigestLimits, UnixMillis};

use crate::base::beat;
use crate::replication::effect::Record;
use crate::replication::{Host, Replication};

/// Every slot is compared once in this time.
const FULL_PASS_TIME: Duration = Duration::from_secs(60);

/// The slots of one period are compared together if that is quick, because each message wakes the
/// replicas' nodes.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// After comparing slots for this long, the task lets the same time pass.
const TIME_SLICE: Duration = Duration::from_millis(2);

/// A slot with more than this is not compared, because the digest reads the whole slot under one
/// lock. A digest of this size takes half a millisecond. A slot exceeds the limits if it has large
/// values or many keys with the same hash tag. All slots exceed them if the cluster has far more
/// than 67 million keys or 16 GiB of values. Replicas of such slots still check the sequence
/// numbers of effects, and the size of a value after each command.
pub(in crate::replication) const LIMITS: DigestLimits = DigestLimits { items: 4096, bytes: 1024 * 1024 };

/// Entries that expire within this time, in milliseconds, are not compared. The nodes' clocks
/// differ slightly, so one node may remove such an entry before another.
const MARGIN: UnixMillis = 60_000;

impl Replication {
    /// Sends digests of all slots of this node, a few at a time, and this node's time. Also frees old
    /// effects of the backlog. Never returns.
    pub async fn audit(&self, host: &dyn Host) {
        let at_once = u64::from(SLOT_COUNT).div_ceil(FULL_PASS_TIME.as_secs() / BATCH_INTERVAL.as_secs());
        let (mut ticks, mut slots) = (beat::every(BATCH_INTERVAL), (0..SLOT_COUNT).cycle());
        loop {
            ticks.tick().await;
            for peer in self.peers.read().values() {
                self.clocks.send(peer, host.now());
            }
            let mut began = Instant::now();
            self.backlog.expire(began);
            for slot in slots.by_ref().take(at_once as usize) {
                self.audit_slot(host, slot);
                if began.elapsed() >= TIME_SLICE {
                    tokio::time::sleep(TIME_SLICE).await;
                    began = Instant::now();
                }
            }
        }
    }

    /// Sends the digest of a slot to its replicas, unless the slot is too large. Replicas that have
    /// refused the slot are sent the owner's position (`Follow`) again.
    pub fn audit_slot(&self, host: &dyn Host, slot: u16) {
        let now = host.now();
        if self.slot_state(slot).lock().replicas.is_empty() {
            return;
        }
        let keyspace = host.store().lock(slot, now);
        let mut local = self.slot_state(slot).lock();
        local.offer_again(slot);
        let cutoff = now + MARGIN;
        if let Some(digest) = keyspace.digest_slot(slot, cutoff, LIMITS) {
            let mut record = Record::Digest { slot, sequence: local.position.sequence, cutoff, digest }.encode();
            local.send_digest(&mut record);
        }
    }

    /// The digest of this node's data of the slot, without entries that expire at `cutoff` or
    /// before, and the number of all entries in the slot.
    pub fn digest(&self, host: &dyn Host, slot: u16, cutoff: UnixMillis) -> (u64, usize) {
        let keyspace = host.store().lock(slot, host.now());
        let digest = keyspace.digest_slot(slot, cutoff, DigestLimits::NONE);
        (digest.unwrap_or_default(), keyspace.count_slot(slot))
    }
}
