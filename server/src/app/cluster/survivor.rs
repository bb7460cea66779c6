//! `forebay cluster recover`: a member whose cluster has lost its majority forms a new cluster with
//! its data.
//!
//! The node restarts within its process. First the journal gets all pending writes, so that they
//! survive a crash at any later moment. Then the old node ends, and its entries move to the new one
//! slot by slot, which needs hardly any further memory.

use std::sync::Arc;

use forebay_cluster::membership::Succession;
use forebay_cluster::{ClusterState, SLOT_COUNT};
use forebay_journal::record::KeyRecord;
use forebay_store::{Expiry, KEPT, Keyspace, SlotCursor, Store, ValueRef};
use tracing::{error, info, warn};

use crate::command::server::config::copy_parameters;
use crate::node::Node;
use crate::writes::behind;

/// A node that has given up its cluster.
pub struct Survivor {
    node: Node,
    state: Arc<ClusterState>,
}

impl Survivor {
    /// Waits until an operator asks for a recovery, and the journal has all pending writes.
    pub async fn when_requested(node: &Node) -> Survivor {
        let Some(member) = node.member() else { return std::future::pending().await };
        loop {
            member.membership.recovery_requested().await;
            match behind::save_all_pending(&node.writes).await {
                Ok(()) => break,
                Err(problem) => error!("this node stays in its cluster, because {problem}"),
            }
        }
        let state = Arc::clone(&member.membership.state().borrow());
        warn!(cluster = %state.cluster(), "this node gives up its cluster, and forms a new one with its data");
        Survivor { node: node.clone(), state }
    }

    pub fn succession(&self) -> Succession {
        let kept = self.state.facts().for_successor();
        Succession { former: Arc::clone(&self.state), facts: kept.collect() }
    }

    /// Moves the run-time settings and the entries of all complete slots to `heir`, which must not
    /// have begun to take part in its cluster.
    pub fn hand_over(self, heir: &Node) {
        let (Some(old), Some(new)) = (self.node.member(), heir.member()) else { return };
        copy_parameters(&self.node, heir);
        let (now, mut slots, mut entries) = (heir.clock.unix_millis(), 0, 0);
        for slot in 0..SLOT_COUNT {
            let mut from = self.node.store.lock(slot, now);
            if old.replication.has_complete_data(slot) {
                entries += copy_slot(&from, &heir.store, slot);
                new.replication.vouch_for(slot);
                slots += 1;
            }
            from.forget_slot(slot);
        }
        info!(slots, entries, "the new cluster begins with this node's entries");
    }
}

/// Copies the entries of a slot, and returns their number. Loaded entries are left out, because
/// their rows may have changed while the cluster followed no feed.
fn copy_slot(from: &Keyspace<'_>, store: &Store, slot: u16) -> usize {
    let to = &mut store.lock(slot, from.now());
    let (mut encoded, mut entries) = (Vec::new(), 0);
    from.visit_slot(slot, SlotCursor::default(), &mut |entry| {
        if entry.filled_by().is_none() {
            let key = store.key(entry.db(), slot, entry.key());
            encoded.clear();
            entry.encode(&mut encoded);
            let installed = to.install(&key, &encoded);
            debug_assert!(installed.is_ok(), "the store can decode an entry that it has encoded");
            match entry.db() {
                KEPT => adopt_record(to, &key),
                _ => entries += 1,
            }
        }
        true
    });
    entries
}

/// A pending record comes from the journal instead. One that is done stays, so that the journal of
/// a returning node cannot repeat the write.
fn adopt_record(keyspace: &mut Keyspace<'_>, key: &forebay_store::Key<'_>) {
    let stored = keyspace.peek(key).and_then(|entry| match entry.value() {
        ValueRef::String(text) => KeyRecord::decode(text.to_vec()),
        _ => None,
    });
    match stored {
        Some(done @ KeyRecord::Done { .. }) => {
            keyspace.set_string(key, &done.of_former_cluster().encode(), Expiry::Keep)
        }
        _ => keyspace.discard(key),
    }
}
