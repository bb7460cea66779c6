//! A write counts as held only by replicas that have it, and that can replace its owner.

use super::*;

#[test]
fn a_write_is_acknowledged_by_each_replica_that_has_it() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(3, 3), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let recorded = owner.execute(0, &[b"set", b"{a}1", b"v"]);
        assert_eq!(owner.replication.replicas_with(&recorded), 0, "a replica counts before it has replied");
        owner.replication.acknowledged(&recorded, 2).await;
        assert_eq!(owner.replication.replicas_with(&recorded), 2);
        let one = cluster.linked().into_iter().find(|(from, _)| *from == owner.number).unwrap();
        cluster.cut(one);
        yield_times(3_000).await;
        let later = owner.execute(0, &[b"set", b"{a}1", b"w"]);
        let mut both = recorded.clone();
        both.absorb(&later);
        owner.replication.acknowledged(&later, 1).await;
        assert_eq!((owner.replication.replicas_with(&later), owner.replication.replicas_with(&both)), (1, 1));
        cluster.link();
        owner.replication.acknowledged(&both, 2).await;
        assert!(owner.execute(0, &[b"del", b"{a}none"]).is_empty(), "a DEL that changes nothing was recorded");
    });
}

#[test]
fn a_write_waits_for_promotable_replicas_only() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(3, 3), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let ill = cluster.other(slot);
        cluster.cut((owner.number, ill.number));
        yield_times(3_000).await;
        let recorded = owner.execute(0, &[b"set", b"{a}1", b"v"]);
        let waits = tokio::select! {
            _ = owner.replication.held_by_all(&recorded) => false,
            () = yield_times(20_000) => true,
        };
        assert!(waits, "the write did not wait for a disconnected replica that still counts as in sync");
        let down = |number: NodeNumber, incarnation| forebay_cluster::state::StateChange::Down { number, incarnation };
        cluster.state.apply(down(ill.number, ill.incarnation));
        owner.apply_state(&cluster.state);
        assert!(owner.replication.held_by_all(&recorded).await, "the owner counts the write as lost");
        cluster.state.apply(down(owner.number, owner.incarnation));
        owner.apply_state(&cluster.state);
        assert!(
            !owner.replication.held_by_all(&recorded).await,
            "a former owner reports that all replicas have the write"
        );
    });
}

/// A waker that notes whether the task was woken.
#[derive(Default)]
struct Woken(std::sync::atomic::AtomicBool);

impl std::task::Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// The cluster may count a replica as in sync, and promote it, before the owner learns of this. So
/// writes wait for the replica as soon as the owner has proposed it. WAIT does not count it yet.
#[test]
fn a_replica_proposed_as_complete_is_waited_for_but_does_not_count() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(1, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        owner.execute(0, &[b"set", b"{a}1", b"v"]);
        cluster.start(1);
        let replica = loop {
            cluster.nodes.iter().for_each(|node| node.apply_state(&cluster.state));
            cluster.link();
            yield_times(1_000).await;
            if owner.replication.complete().iter().any(|(_, slots)| slots.contains(slot)) {
                break cluster.other(slot);
            }
        };
        let written = owner.execute(0, &[b"set", b"{a}1", b"w"]);
        yield_times(3_000).await;
        let woken = Arc::<Woken>::default();
        let mut acknowledged = std::pin::pin!(owner.replication.acknowledged(&written, 1));
        let waker = Arc::clone(&woken).into();
        assert!(acknowledged.as_mut().poll(&mut std::task::Context::from_waker(&waker)).is_pending());
        assert!(!woken.0.load(Relaxed), "the waiting task must not spin");
        cluster.cut((owner.number, replica.number));
        yield_times(3_000).await;
        let removed = owner.execute(0, &[b"del", b"{a}1"]);
        let waits = tokio::select! {
            _ = owner.replication.held_by_all(&removed) => false,
            () = yield_times(20_000) => true,
        };
        assert!(waits, "the removal did not wait for a replica that can be promoted");
        cluster.link();
        assert!(owner.replication.held_by_all(&removed).await);
        assert_eq!(
            owner.replication.replicas_with(&removed),
            0,
            "a replica counts before the owner knows that it is in sync"
        );
    });
}

/// Replicas acknowledge a flush like any other write.
#[test]
fn a_flush_waits_for_replicas() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        owner.execute(0, &[b"set", b"{a}1", b"v"]);
        cluster.settle(&slots()).await;
        cluster.cut((owner.number, replica.number));
        yield_times(3_000).await;
        let (garbage, left_alone) = owner.replication.flush(&owner.store, None, &mut |other| other != slot);
        drop(garbage);
        assert_eq!(owner.digest(slot), replica.digest(slot), "the slot must not be flushed");
        let (_garbage, recorded) = owner.replication.flush(&owner.store, None, &mut |_| true);
        assert!(!left_alone.is_empty() && owner.replication.replicas_with(&recorded) == 0);
        cluster.link();
        owner.replication.acknowledged(&recorded, 1).await;
        assert_ne!(owner.replication.replicas_with(&recorded), 0);
        assert_eq!(owner.digest(slot), replica.digest(slot));
    });
}

#[test]
fn a_flush_skips_an_empty_slot_only_if_its_replicas_have_all_removals() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let flush = || owner.replication.flush(&owner.store, None, &mut |_| true).1;
        assert!(flush().is_empty());
        owner.replication.acknowledged(&owner.execute(0, &[b"set", b"{a}1", b"v"]), 1).await;
        owner.execute(0, &[b"del", b"{a}1"]);
        let (position, recorded) = (owner.replication.status(slot), flush());
        assert_eq!((recorded.marks.len(), owner.replication.replicas_with(&recorded)), (1, 0));
        assert_eq!(owner.replication.status(slot), position, "the removal under way is enough");
        owner.replication.acknowledged(&recorded, 1).await;
        assert!(flush().is_empty());
    });
}

#[test]
fn a_flush_of_an_empty_slot_waits_for_a_new_replica() {
    run(async {
        let mut cluster = TestCluster::new(1, 2);
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot_of(b"{a}"));
        let flush = || owner.replication.flush(&owner.store, None, &mut |_| true).1;
        assert!(flush().is_empty());
        cluster.start(1);
        owner.apply_state(&cluster.state);
        assert!(!flush().is_empty());
    });
}

#[test]
fn a_wait_that_times_out_has_asked_the_replicas_of_all_its_slots() {
    run(async {
        let mut cluster = TestCluster::new(3, 2);
        cluster.settle(&slots()).await;
        let (owner, mut written) = (cluster.owner(0), Recorded::default());
        for key in (0..100).map(|key| key.to_string()).filter(|key| owner.owns(slot_of(key.as_bytes()))) {
            written.absorb(&owner.execute(0, &[b"set", key.as_bytes(), b"v"]));
        }
        tokio::select! {
            _ = owner.replication.acknowledged(&written, 2) => panic!("a slot has one replica"),
            () = yield_times(3_000) => assert_eq!(owner.replication.replicas_with(&written), 1),
        }
    });
}

#[test]
fn a_read_waits_only_for_the_unacknowledged_changes_of_its_own_slot() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        owner.replication.needed_replicas.store(1, Relaxed);
        let read = |slot| {
            let mut recorded = Recorded::default();
            owner.replication.seen_unless_safe(slot, &mut recorded);
            recorded
        };
        owner.execute(0, &[b"set", b"{a}1", b"v"]);
        let other = (0..slot).find(|other| owner.owns(*other)).expect("it owns half of the slots");
        assert!(read(other).is_empty() && !read(slot).is_empty());
        owner.replication.acknowledged(&read(slot), 1).await;
        assert!(read(slot).is_empty() && owner.digest(slot) == cluster.other(slot).digest(slot));
        assert!(read(slot).is_empty());
        owner.execute(0, &[b"set", b"{a}2", b"v"]);
        assert!(!read(slot).is_empty(), "the answer for the earlier read is outdated");
    });
}

/// A node that was started with fewer databases than the owner cannot store every change. It must
/// not acknowledge a change that it cannot store.
#[test]
fn a_change_in_a_database_that_a_replica_lacks_is_not_acknowledged() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let replica = cluster.other(slot);
        let (outgoing, mut replies) = mpsc::channel(8);
        let (records, incoming) = mpsc::channel(8);
        let mut record = Vec::new();
        let effect = effect::Effect::Remove { db: 16, key: b"{a}1" };
        effect::Record::Effect { slot, sequence: 1, effect }.write(&mut record);
        records.send(record.into()).await.unwrap();
        drop(records);
        let before = replica.replication.status(slot);
        replica.replication.follow(&*replica, owner.number, EffectStream { outgoing, incoming }).await;
        assert!(replies.recv().await.is_none(), "the replica acknowledged the record");
        assert_eq!(replica.replication.status(slot), before);
    });
}

/// A slot leaves its owner and returns later. The owner in between may have lacked earlier writes,
/// so these must not count as acknowledged.
#[test]
fn a_write_from_before_a_change_of_owner_stays_unacknowledged() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let (other, link) = (cluster.other(slot), cluster.linked());
        link.into_iter().filter(|(from, _)| *from == owner.number).for_each(|pair| cluster.cut(pair));
        yield_times(3_000).await;
        let lost = owner.execute(0, &[b"set", b"{a}1", b"v"]);
        cluster.go_down_and_join(&owner);
        cluster.settle(&slots()).await;
        let (from, to) = (other.number, owner.number);
        if !owner.owns(slot) {
            let (slots, epoch) = ([slot].into_iter().collect(), cluster.state.epoch());
            cluster.state.apply(forebay_cluster::state::StateChange::HandOver { from, to, slots, epoch });
            cluster.nodes.iter().for_each(|node| node.apply_state(&cluster.state));
        }
        assert!(owner.owns(slot), "the slot did not return to this node");
        let mut both = lost.clone();
        // After so many writes, new records have higher numbers than the lost write's record. So
        // the numbers alone would make the lost write seem acknowledged.
        (0..50_000).for_each(|_| drop(owner.execute(0, &[b"set", b"{a}2", b"v"])));
        both.absorb(&owner.execute(0, &[b"set", b"{a}2", b"v"]));
        cluster.settle(&slots()).await;
        assert_eq!((owner.replication.replicas_with(&lost), owner.replication.replicas_with(&both)), (0, 0));
        assert!(!owner.replication.held_by_all(&lost).await && !owner.replication.held_by_all(&both).await);
    });
}

/// A connection may write for weeks, so the list of its writes (`marks`) must stay short.
#[test]
fn a_session_forgets_writes_that_replicas_have() {
    run(async {
        let mut cluster = TestCluster::new(3, 3);
        cluster.settle(&slots()).await;
        let node = Arc::clone(&cluster.nodes[0]);
        let (mut written, mut key) = (Recorded::default(), 0_u64);
        let mut write = |written: &mut Recorded, times| {
            for _ in 0..times {
                let name = loop {
                    key += 1;
                    let name = key.to_string().into_bytes();
                    if node.owns(slot_of(&name)) {
                        break name;
                    }
                };
                node.replication.remember(written, &node.execute(0, &[b"set", &name, b"v"]));
            }
        };
        let mut most = 0;
        for _ in 0..500 {
            write(&mut written, 20);
            node.replication.acknowledged(&written, 2).await;
            most = most.max(written.marks.len());
        }
        assert!(most < 300, "{most} marks for 20 writes under way");
        assert_eq!(node.replication.replicas_with(&written), 2);

        // While the two replicas are disconnected, there are at most two marks for each slot and
        // replica.
        let replicas: Vec<_> = cluster.linked().into_iter().filter(|(from, _)| *from == node.number).collect();
        replicas.iter().for_each(|pair| cluster.cut(*pair));
        yield_times(3_000).await;
        write(&mut written, 60_000);
        let owned = (0..SLOT_COUNT).filter(|slot| node.owns(*slot)).count();
        assert!(written.marks.len() <= 4 * owned, "{} marks for {owned} slots", written.marks.len());
        assert_eq!(node.replication.replicas_with(&written), 0);
        cluster.settle(&slots()).await;
        node.replication.acknowledged(&written, 2).await;
    });
}

/// A peer that has processed all records may still lack a slot. So replicas are counted separately
/// for each slot.
#[test]
fn replicas_are_counted_for_each_slot() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(6, 3), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let up_to_date = async || {
            let sent = owner.replication.sent_records();
            sent.processed().await;
            sent.up_to_date()
        };
        assert_eq!(up_to_date().await, 2);
        let replicas = cluster.state.slot(slot).replicas.to_vec();
        for (number, left) in replicas.into_iter().filter(|number| *number != owner.number).zip([1, 0]) {
            owner.replication.slot_state(slot).lock().replica(number).unwrap().refuse(u64::MAX);
            assert_eq!(up_to_date().await, left);
        }
    });
}

/// A peer may have the write to one slot, and have refused the other slot.
#[test]
fn a_write_to_several_slots_needs_each_of_them_acknowledged() {
    run(async {
        let (mut cluster, slots) = (TestCluster::new(2, 2), [slot_of(b"{a}"), slot_of(b"{b}")]);
        cluster.settle(&slots).await;
        let [first, second] = slots;
        let owner = cluster.owner(first);
        let peer = cluster.other(first).number;
        let seen = |slot, ticket| {
            let mut recorded = Recorded::default();
            recorded.note(slot, &owner.replication.slot_state(slot).lock(), [ticket]);
            recorded
        };
        let mut recorded = seen(first, None);
        owner.replication.slot_state(first).lock().replica(peer).unwrap().refuse(u64::MAX);
        recorded.absorb(&seen(second, Some(0)));
        assert_eq!(
            owner.replication.replicas_with(&recorded),
            0,
            "the write counts, but the peer has refused slot {first}"
        );
    });
}
