//! Changes of large values that expire soon.

use forebay_store::{ExpiryShare, Garbage};

use super::*;

const KEY: &[u8] = b"{a}1";

/// A cluster of two nodes with a string of 100 KB that expires in a second.
async fn with_expiring_string() -> TestCluster {
    let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(KEY));
    cluster.settle(&[slot]).await;
    let owner = cluster.owner(slot);
    owner.execute(0, &[b"set", KEY, &[b'x'; 100_000]]);
    owner.execute(0, &[b"pexpire", KEY, b"1000"]);
    cluster.settle(&[slot]).await;
    cluster
}

#[test]
fn the_command_is_sent_and_not_the_value() {
    run(async {
        let (mut cluster, slot) = (with_expiring_string().await, slot_of(KEY));
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        owner.execute(0, &[b"append", KEY, b"y"]);
        let queued = owner.replication.peer(replica.number).expect("a peer").outbox.queued();
        assert!((1..1_000).contains(&queued), "{queued} bytes");
        cluster.settle(&[slot]).await;
        assert_eq!(replica.replication.counts().repaired.load(Relaxed), 0);
    });
}

/// The command alone creates a string of the right length, so the replica cannot tell by the size.
#[test]
fn a_replica_on_which_the_key_has_expired_early_gets_a_full_sync() {
    run(async {
        let (mut cluster, slot) = (with_expiring_string().await, slot_of(KEY));
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        replica.store.expire_step(&mut ExpiryShare::whole(), START + 1_000, usize::MAX, &mut Garbage::default());
        owner.execute(0, &[b"setrange", KEY, b"99999", b"y"]);
        cluster.settle(&[slot]).await;
        assert_eq!(replica.replication.counts().repaired.load(Relaxed), 1);
    });
}
