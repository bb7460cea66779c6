//! Partial syncs, and the cases that still need a full one.

use forebay_cluster::state::StateChange;

use super::*;
use crate::replication::effect::{Effect, Record};
use crate::replication::replica::state::{Marks, NO_STREAM, ReplicaState, RestoredData};

const TAG: &str = "{a}";

/// Three nodes with a slot that has some entries.
struct Scene {
    cluster: TestCluster,
    slot: u16,
    owner: Arc<Node>,
    replicas: [Arc<Node>; 2],
    random: Random,
}

impl Scene {
    async fn new(seed: u64) -> Scene {
        let (mut cluster, slot) = (TestCluster::new(3, 3), slot_of(TAG.as_bytes()));
        cluster.settle(&[slot]).await;
        let (owner, mut others) = (cluster.owner(slot), cluster.nodes.iter().filter(|node| !node.owns(slot)).cloned());
        let replicas = [others.next().unwrap(), others.next().unwrap()];
        let mut scene = Scene { cluster, slot, owner, replicas, random: Random(seed) };
        scene.change(30);
        scene.owner.execute(0, &[b"set", b"{a}written", b"v"]);
        scene.cluster.settle(&[slot]).await;
        scene
    }

    fn change(&mut self, times: usize) {
        (0..times).for_each(|_| change_something(&self.owner, TAG, &mut self.random));
    }

    /// The records that the owner has not sent to this replica yet are lost.
    fn cut(&mut self, replica: usize) {
        self.cluster.cut((self.owner.number, self.replicas[replica].number));
    }

    /// Settles the cluster, and returns the partial and full syncs that `owner` has sent meanwhile.
    async fn syncs_until_settled(&mut self, owner: &Node) -> (u64, u64) {
        let counts = owner.replication.counts();
        let (partial, full) = (counts.caught_up.load(Relaxed), counts.slots_sent.load(Relaxed));
        self.cluster.settle(&[self.slot]).await;
        (counts.caught_up.load(Relaxed) - partial, counts.slots_sent.load(Relaxed) - full)
    }

    /// Lets the first replica miss some changes. Returns the syncs that it needs.
    async fn miss_changes(&mut self) -> (u64, u64) {
        self.cut(0);
        self.change(30);
        self.syncs_until_settled(&Arc::clone(&self.owner)).await
    }

    fn remove_unrecorded(&self, node: &Node, key: &[u8]) {
        node.store.lock(self.slot, START).discard(&node.store.key(0, self.slot, key));
    }

    /// Marks the first replica's data as a disk would have it.
    fn restore(&self) {
        let node = &self.replicas[0];
        let mut loaded = Vec::new();
        node.store.lock(self.slot, START).visit_slot(self.slot, Default::default(), &mut |entry| {
            loaded.extend(entry.filled_by().map(|_| entry.key().to_vec()));
            true
        });
        assert!(!loaded.is_empty());
        loaded.iter().for_each(|key| self.remove_unrecorded(node, key));
        let mut local = node.replication.slot_state(self.slot).lock();
        let (owner, since, content) = (self.owner.number, local.position.epoch, local.state().content());
        local.set_state(ReplicaState::Restored { owner, since, content, reported: NO_STREAM });
    }
}

#[test]
fn a_short_cut_needs_no_full_sync() {
    run(async {
        let mut scene = Scene::new(1).await;
        for _ in 0..3 {
            assert_eq!(scene.miss_changes().await, (1, 0));
        }
    });
}

#[test]
fn a_replica_catches_up_from_the_backlog_of_a_promoted_one() {
    run(async {
        let mut scene = Scene::new(2).await;
        scene.cut(0);
        scene.change(30);
        let other = Arc::clone(&scene.replicas[1]);
        while other.replication.status(scene.slot).1 != scene.owner.replication.status(scene.slot).1 {
            yield_times(1).await;
        }
        scene.cluster.kill(scene.owner.number);
        other.apply_state(&scene.cluster.state);
        scene.owner = Arc::clone(&other);
        assert!(other.owns(scene.slot));
        scene.change(10);
        assert_eq!(scene.syncs_until_settled(&other).await, (1, 0));
    });
}

/// The replica's position has the sequence number of another change of the new owner.
#[test]
fn a_replica_with_a_change_that_the_new_owner_never_had_gets_a_full_sync() {
    run(async {
        let mut scene = Scene::new(3).await;
        scene.cluster.kill(scene.owner.number);
        scene.cluster.nodes.iter().for_each(|node| node.apply_state(&scene.cluster.state));
        let (owner, ahead) = (scene.cluster.owner(scene.slot), scene.cluster.other(scene.slot));
        scene.remove_unrecorded(&ahead, b"{a}written");
        ahead.replication.slot_state(scene.slot).lock().position.sequence += 1;
        owner.execute(0, &[b"set", b"{a}first", b"v"]);
        owner.execute(0, &[b"set", b"{a}second", b"v"]);
        assert_eq!(scene.syncs_until_settled(&owner).await, (0, 1));
    });
}

#[test]
fn a_replica_that_has_evicted_gets_a_full_sync() {
    run(async {
        let mut scene = Scene::new(4).await;
        scene.remove_unrecorded(&scene.replicas[0], b"{a}written");
        scene.replicas[0].replication.record_eviction(scene.slot, 0, b"{a}written");
        assert_eq!(scene.miss_changes().await, (0, 1));
    });
}

#[test]
fn a_replica_whose_digest_has_differed_gets_a_full_sync_even_if_its_report_is_lost() {
    run(async {
        let mut scene = Scene::new(5).await;
        scene.remove_unrecorded(&scene.replicas[0], b"{a}written");
        scene.cut(0);
        yield_times(100).await;
        let lagging = scene.cluster.open_lagging_stream((scene.owner.number, scene.replicas[0].number)).await;
        scene.owner.replication.audit_slot(&*scene.owner, scene.slot);
        yield_times(1_000).await;
        lagging.give_up().await.arrive().await;
        assert_eq!(scene.replicas[0].replication.counts().repaired.load(Relaxed), 1);
        assert_eq!(scene.syncs_until_settled(&Arc::clone(&scene.owner)).await, (0, 1));
    });
}

#[test]
fn a_replica_that_is_further_behind_than_the_backlog_gets_a_full_sync() {
    run(async {
        let mut scene = Scene::new(6).await;
        scene.cut(0);
        (0..40).for_each(|_| drop(scene.owner.execute(0, &[b"set", b"{a}large", &vec![7; 500_000]])));
        assert_eq!(scene.syncs_until_settled(&Arc::clone(&scene.owner)).await, (0, 1));
    });
}

#[test]
fn restored_data_gets_the_missed_changes_and_the_loaded_entries() {
    run(async {
        let mut scene = Scene::new(7).await;
        scene.restore();
        assert_eq!(scene.miss_changes().await, (1, 0));
        assert!(!scene.replicas[0].replication.is_being_restored(scene.slot));
    });
}

#[test]
fn restored_data_that_differs_from_its_position_gets_a_full_sync() {
    run(async {
        let mut scene = Scene::new(7).await;
        scene.restore();
        scene.remove_unrecorded(&scene.replicas[0], b"{a}written");
        assert_eq!(scene.miss_changes().await, (1, 1));
        assert_eq!(scene.replicas[0].replication.counts().repaired.load(Relaxed), 0);
    });
}

/// Otherwise the restored data would need a full sync.
#[test]
fn a_restore_forgets_the_evictions_of_the_data_that_it_replaces() {
    let (cluster, slot) = (TestCluster::new(1, 1), slot_of(TAG.as_bytes()));
    let Node { store, replication, .. } = &*cluster.nodes[0];
    let restore = |sequence| {
        let (mut keyspace, saved) = (store.lock(slot, START), Position { epoch: 1, sequence });
        assert!(replication.begin_restore(&mut keyspace, slot, saved));
        replication.end_restore(&mut keyspace, slot, Some(saved), false);
    };
    restore(1);
    replication.record_eviction(slot, 0, b"{a}evicted");
    assert!(replication.lacks_entries(slot));
    restore(2);
    assert!(!replication.lacks_entries(slot));
}

/// If the replica takes over a lost slot before it has caught up, it must not send its older
/// pending writes to the database.
#[test]
fn data_that_waits_for_a_partial_sync_counts_as_lacking_the_owners_writes() {
    run(async {
        let mut scene = Scene::new(9).await;
        let (replica, slot) = (Arc::clone(&scene.replicas[0]), scene.slot);
        scene.restore();
        scene.cluster.rejoin(&replica);
        // As in a new process, which cannot tell that it was declared down.
        *replica.replication.incarnation.lock() = None;
        let data = RestoredData::Loaded(Marks::default());
        replica.replication.slot_state(slot).lock().set_state(ReplicaState::Kept { data, reported: NO_STREAM });
        replica.apply_state(&scene.cluster.state);
        assert!(replica.replication.is_being_restored(slot), "the data is kept");
        assert_eq!(replica.replication.slot_state(slot).lock().state().missed(), Some(Missed::Writes));
        scene.cluster.settle(&[slot]).await;
        assert_eq!(replica.replication.slot_state(slot).lock().state().missed(), None);
    });
}

/// The replica skips the state that drops it while the slot still has its owner.
#[test]
fn restored_data_takes_no_records_after_its_node_has_lost_the_role() {
    run(async {
        let mut scene = Scene::new(10).await;
        let (owner, replica, slot) = (Arc::clone(&scene.owner), Arc::clone(&scene.replicas[0]), scene.slot);
        scene.cluster.rejoin(&replica);
        replica.apply_state(&scene.cluster.state);
        let ((records, incoming), (outgoing, _replies)) = (mpsc::channel(1), mpsc::channel(100));
        let (node, from) = (Arc::clone(&replica), owner.number);
        tokio::spawn(async move { node.replication.follow(&*node, from, EffectStream { outgoing, incoming }).await });
        let position = replica.replication.status(slot).1;
        let applied_after = async |record: Record<'_>| {
            records.send(record.encode().into()).await.unwrap();
            yield_times(100).await;
            replica.replication.status(slot).1.sequence - position.sequence
        };
        let effect = |number| Record::Effect {
            slot,
            sequence: position.sequence + number,
            effect: Effect::Remove { db: 0, key: b"{a}written" },
        };
        applied_after(Record::Continue { slot, since: position.epoch, position }).await;
        assert_eq!(applied_after(effect(1)).await, 1);

        scene.cluster.state.apply(StateChange::Drain { number: replica.number });
        scene.cluster.state.apply(StateChange::Down { number: owner.number, incarnation: owner.incarnation });
        replica.apply_state(&scene.cluster.state);
        assert_eq!(replica.replication.status(slot).0, SlotRole::Away);
        assert!(replica.replication.is_being_restored(slot), "the data is kept");
        assert_eq!(applied_after(effect(2)).await, 1);
    });
}

#[test]
fn a_late_prompt_replica_is_replaced_by_the_other() {
    run(async {
        let mut scene = Scene::new(8).await;
        let (replication, slot) = (Arc::clone(&scene.owner.replication), scene.slot);
        let prompt = || replication.slot_state(slot).lock().prompt_replica().unwrap();
        let first = prompt();
        scene.cluster.cut((scene.owner.number, first));
        let recorded = scene.owner.execute(0, &[b"set", b"{a}key", b"v"]);
        assert!(replication.acknowledged(&recorded, 1).await);
        assert_ne!(prompt(), first);
    });
}
