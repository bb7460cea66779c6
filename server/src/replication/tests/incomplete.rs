//! Replicas that lack entries of their owner.

use super::*;

/// The new owner would never send the removal of such an entry, so a replica with a read lease
/// could answer with it for ever.
#[test]
fn no_replica_keeps_an_entry_that_its_new_owner_has_evicted() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(3, 3), slot_of(b"{a}"));
        let keys: [&[u8]; 2] = [b"{a}1", b"{a}2"];
        cluster.settle(&[slot]).await;
        let owner = cluster.owner(slot);
        owner.execute(0, &[b"mset", keys[0], b"x", keys[1], b"x"]);
        cluster.settle(&[slot]).await;
        for (replica, key) in cluster.nodes.iter().filter(|node| !node.owns(slot)).zip(keys) {
            let mut keyspace = replica.store.lock(slot, START);
            keyspace.discard(&replica.store.key(0, slot, key));
            replica.replication.record_eviction(slot, 0, key);
        }
        cluster.kill(owner.number);
        cluster.settle(&[slot]).await;
        assert!(cluster.nodes.iter().all(|node| node.store.count_in_slot(0, slot) == 1));
    });
}

#[test]
fn a_replica_that_is_far_behind_learns_that_it_lacks_a_loaded_value() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&[slot]).await;
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        owner.execute(0, &[b"set", b"{a}large", &vec![7; 9 << 20]]);
        let (mut keyspace, key) = (owner.store.lock(slot, START), owner.store.key(0, slot, b"{a}loaded"));
        let fence = keyspace.begin_load(&key);
        keyspace.fill(&key, Some(FillValue::String(b"x")), Fill::default(), &fence);
        owner.replication.record_fill(&mut keyspace, &key, true);
        drop(keyspace);
        while replica.replication.status(slot).1 != owner.replication.status(slot).1 {
            yield_times(100).await;
        }
        assert_eq!(replica.store.count_in_slot(0, slot), 1);
        assert!(replica.replication.lacks_entries(slot));
    });
}
