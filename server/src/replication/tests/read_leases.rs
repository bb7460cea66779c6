//! Read leases, where a test needs to stop in the middle of a change.

use std::time::Duration;

use super::*;

/// The store reports a change to tracking clients before the command records it.
#[test]
fn a_message_about_an_unrecorded_change_waits_until_no_replica_answers() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&[slot]).await;
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        let slots = &replica.replication.readable;
        while !slots.is_readable(slot, slots.now()) {
            slots.count_reads(slot, 8);
            replica.replication.note_demand(slot, slots.now());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(owner.replication.all_suspensions().is_empty());
        owner.replication.announce_change(slot);
        let suspensions = owner.replication.all_suspensions();
        // A lease that has just ended needs no suspension.
        assert!(!suspensions.is_empty() || !slots.is_readable(slot, slots.now()));
        suspensions.over().await;
    });
}
