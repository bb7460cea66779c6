//! A replica that was complete still counts as in sync during a later full sync. So acknowledged
//! writes must survive the owner's death at that time.

use super::*;

/// A write. `is_held` is true once a replica has it, because a client may then have got an
/// acknowledgement.
struct Write {
    key: Vec<u8>,
    recorded: Recorded,
    is_held: bool,
}

/// One slot with its owner and replicas.
struct Scene {
    cluster: TestCluster,
    slot: u16,
    owner: Arc<Node>,
    replicas: Vec<Arc<Node>>,
    written: Vec<Write>,
}

impl Scene {
    async fn new(copies: u8) -> Scene {
        let (mut cluster, slot) = (TestCluster::new(copies, copies), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let replicas = cluster.nodes.iter().filter(|node| !node.owns(slot)).map(Arc::clone).collect();
        Scene { cluster, slot, owner, replicas, written: Vec::new() }
    }

    fn write(&mut self, value: &[u8]) {
        self.execute("set", &[value]);
    }

    /// Creates a large value by a short command, which the replicas run as well.
    fn write_by_command(&mut self) {
        self.execute("setrange", &[b"5000", b"v"]);
    }

    /// Runs a command on a new key.
    fn execute(&mut self, command: &str, rest: &[&[u8]]) {
        let key = format!("{{a}}{}", self.written.len()).into_bytes();
        let recorded = self.owner.execute(0, &[&[command.as_bytes(), &key], rest].concat());
        self.written.push(Write { key, recorded, is_held: false });
    }

    /// Marks the writes that replicas have by now, because a client may have got an
    /// acknowledgement.
    fn mark_held(&mut self) {
        for write in self.written.iter_mut().filter(|write| !write.is_held) {
            write.is_held = self.owner.replication.replicas_with(&write.recorded) > 0;
        }
    }

    async fn pass(&mut self, most: usize) {
        for _ in 0..most {
            yield_times(1).await;
            self.mark_held();
        }
    }

    /// Makes all replicas diverge at once, and sends them the digest that shows it.
    fn make_replicas_diverge(&self) {
        for replica in &self.replicas {
            let key = replica.store.key(0, self.slot, b"{a}extra");
            replica.store.lock(self.slot, START).set_string(&key, b"x", Expiry::None);
        }
        self.owner.replication.audit_slot(&*self.owner, self.slot);
    }

    fn has(&self, node: &Node, key: &[u8]) -> bool {
        node.store.lock(self.slot, START).read(&node.store.key(0, self.slot, key)).is_some()
    }

    /// Kills the owner, and checks that its successor has every acknowledged write.
    async fn die(mut self) {
        self.mark_held();
        self.cluster.kill(self.owner.number);
        self.cluster.settle(&slots()).await;
        let successor = self.cluster.owner(self.slot);
        let held = self.written.iter().filter(|write| write.is_held);
        let lost: Vec<_> = held.filter(|write| !self.has(&successor, &write.key)).map(|write| &write.key).collect();
        assert!(lost.is_empty(), "{} of {} are lost: {lost:?}", lost.len(), self.written.len());
    }
}

/// In most runs, all replicas diverge at once. Then connections between nodes break, writes go on,
/// and the owner dies.
async fn live_and_die(seed: u64) {
    let mut random = Random(seed);
    let mut scene = Scene::new(2 + random.below(2) as u8).await;
    (0..random.below(60)).for_each(|_| scene.write(b"v"));
    scene.pass(2_000).await;
    if random.below(3) > 0 {
        scene.make_replicas_diverge();
    }
    for _ in 0..random.below(30) {
        match random.below(10) {
            0..3 => scene.write(&vec![b'w'; random.below(40_000)]),
            3..5 => scene.write_by_command(),
            5..8 => scene.pass(random.below(60)).await,
            8 => scene.cluster.link(),
            _ => {
                let links = scene.cluster.linked();
                scene.cluster.cut(links[random.below(links.len())]);
            }
        }
    }
    scene.die().await;
}

#[test]
fn acknowledged_writes_survive_the_owner_during_full_syncs() {
    // For more runs, set FOREBAY_SEEDS=1000.
    let seeds = std::env::var("FOREBAY_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(10);
    for seed in 1..=seeds {
        println!("seed {seed}");
        run(live_and_die(0x9e37_79b9_7f4a_7c15u64.wrapping_mul(seed)));
    }
}

/// During a full sync, a replica still has the entries that it had before. At the end, entries that
/// the owner lacks are gone.
#[test]
fn a_replica_keeps_its_entries_during_a_full_sync() {
    run(async {
        let mut scene = Scene::new(3).await;
        (0..60).for_each(|_| scene.write(b"v"));
        scene.cluster.settle(&slots()).await;
        scene.make_replicas_diverge();
        let sent = || scene.owner.replication.counts().slots_sent.load(Relaxed);
        let (before, mut meanwhile) = (sent(), 0);
        while scene.replicas.iter().any(|replica| scene.has(replica, b"{a}extra")) {
            yield_times(1).await;
            meanwhile += usize::from(sent() > before);
            for replica in &scene.replicas {
                assert!(replica.replication.has_complete_data(scene.slot));
                assert!(scene.written.iter().all(|write| scene.has(replica, &write.key)));
            }
        }
        assert!(sent() == before + 2 && meanwhile > 3, "{meanwhile}");
        scene.cluster.settle(&slots()).await;
    });
}

/// During a full sync, commands create keys in the part of the slot that the owner has already
/// sent.
#[test]
fn keys_that_commands_create_during_a_full_sync_reach_the_replicas() {
    run(async {
        let mut scene = Scene::new(3).await;
        (0..200).for_each(|_| scene.write(b"v"));
        scene.cluster.settle(&slots()).await;
        scene.make_replicas_diverge();
        let is_syncing = |scene: &Scene| {
            scene.replicas.iter().any(|replica| replica.replication.slot_state(scene.slot).lock().resync.is_some())
        };
        while !is_syncing(&scene) {
            yield_times(1).await;
        }
        while is_syncing(&scene) && scene.written.len() < 300 {
            scene.write_by_command();
            yield_times(1).await;
        }
        assert!(scene.written.len() > 205, "the full sync ended too early");
        while !scene.written.iter().all(|write| scene.owner.replication.replicas_with(&write.recorded) == 2) {
            yield_times(1).await;
        }
        for replica in &scene.replicas {
            assert!(scene.written.iter().all(|write| scene.has(replica, &write.key)));
        }
        scene.die().await;
    });
}

/// During a full sync, commands create keys that the replica does not get, because a flush removes
/// them before.
#[test]
fn a_flush_during_a_full_sync_does_not_cause_another_one() {
    run(async {
        for db in [Some(0), None] {
            let mut scene = Scene::new(2).await;
            (0..200).for_each(|_| scene.write(b"v"));
            scene.cluster.settle(&slots()).await;
            let (replica, slot) = (Arc::clone(&scene.replicas[0]), scene.slot);
            let before = scene.owner.replication.counts().slots_sent.load(Relaxed);
            scene.make_replicas_diverge();
            let has_skipped = || {
                let local = replica.replication.slot_state(slot).lock();
                local.resync.as_ref().is_some_and(|resync| !resync.is_complete())
            };
            while !has_skipped() {
                scene.write_by_command();
                yield_times(1).await;
            }
            let _garbage = scene.owner.replication.flush(&scene.owner.store, db, &mut |_| true);
            scene.write_by_command();
            scene.cluster.settle(&slots()).await;
            assert_eq!(scene.owner.replication.counts().slots_sent.load(Relaxed), before + 1, "{db:?}");
        }
    });
}

/// During a full sync, a replica has old entries beside new ones, so its data may differ from that
/// of every other replica. So after its promotion, it must send the whole slot to all replicas.
#[test]
fn a_replica_promoted_during_a_full_sync_sends_the_slot_to_all() {
    run(async {
        let mut scene = Scene::new(3).await;
        (0..60).for_each(|_| scene.write(b"v"));
        scene.cluster.settle(&slots()).await;
        scene.make_replicas_diverge();
        while !scene.replicas.iter().all(|replica| replica.replication.slot_state(scene.slot).lock().resync.is_some()) {
            yield_times(1).await;
        }
        scene.mark_held();
        scene.die().await;
    });
}

/// While a replica is far behind, the owner does not replicate the value of a loaded key, because
/// the value can be loaded again. It sends a removal of the key instead, so the replicas lack the
/// value. A digest of the slot would show this difference, and cause a full sync. So the replicas
/// get no digests until their next full sync.
#[test]
fn a_load_while_a_replica_is_far_behind_causes_no_full_sync() {
    run(async {
        let scene = Scene::new(3).await;
        let (owner, slot) = (Arc::clone(&scene.owner), scene.slot);
        // The first write makes the replicas fall far behind. The second makes the entry small
        // again, because slots with large values get no digest.
        owner.execute(0, &[b"set", b"{a}large", &vec![b'v'; 9 << 20]]);
        owner.execute(0, &[b"set", b"{a}large", b"v"]);
        let key = owner.store.key(0, slot, b"{a}filled");
        let mut keyspace = owner.store.lock(slot, START);
        assert!(owner.replication.slot_state(slot).lock().is_pressed());
        let fence = keyspace.begin_load(&key);
        keyspace.fill(&key, Some(FillValue::String(b"v")), Fill { filled_at: START, ..Fill::default() }, &fence);
        owner.replication.record_fill(&mut keyspace, &key, true);
        drop(keyspace);
        let wait = async |scene: &Scene| {
            let mut seen = Recorded::default();
            scene.owner.replication.seen(slot, &mut seen);
            scene.owner.replication.acknowledged(&seen, 2).await;
        };
        wait(&scene).await;
        owner.replication.audit_slot(&*owner, slot);
        wait(&scene).await;
        let repaired = |scene: &Scene| -> u64 {
            scene.replicas.iter().map(|replica| replica.replication.counts().repaired.load(Relaxed)).sum()
        };
        assert_eq!((repaired(&scene), scene.has(&owner, b"{a}filled")), (0, true));
        // After a full sync of one replica, this replica alone gets digests again.
        let replica = Arc::clone(&scene.replicas[0]);
        owner.replication.slot_state(slot).lock().replica(replica.number).unwrap().request_sync(slot);
        while !scene.has(&replica, b"{a}filled") {
            yield_times(1).await;
        }
        wait(&scene).await;
        scene.make_replicas_diverge();
        wait(&scene).await;
        assert_eq!(repaired(&scene), 1);
    });
}

/// No digests are sent here, so only the new stream can start the repair.
#[test]
fn a_replica_that_panics_in_an_effect_gets_a_full_sync() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"k"));
        cluster.settle(&[slot]).await;
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        owner.execute(0, &[b"set", b"k", &[b'x'; 100_000]]);
        cluster.settle(&[slot]).await;

        replica.will_panic.store(true, Relaxed);
        owner.execute(0, &[b"append", b"k", b"y"]);
        cluster.settle(&[slot]).await;
        assert!(!replica.will_panic.load(Relaxed), "the replica ran no command");
        assert_eq!(replica.digest(slot), owner.digest(slot));
    });
}
