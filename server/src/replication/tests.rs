//! Tests of nodes that replicate slots to each other. The simulator has the random histories of
//! whole clusters.

mod acknowledgements;
mod catch_up;
mod cluster;
mod expiring;
mod incomplete;
mod joint;
mod read_leases;
mod renames;
mod repair;
mod replay;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_store::{DigestLimits, Expiry, Fill, FillValue, Store, StoreConfig};
use proptest::prelude::*;

use super::*;
use cluster::{Node, START, TestCluster, yield_times};

/// The hash tags of the test keys. There are only a few, so that each slot gets many changes.
const TAGS: [&str; 5] = ["{a}", "{b}", "{c}", "{d}", "{e}"];

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        // xorshift64 (G. Marsaglia, "Xorshift RNGs", Journal of Statistical Software 8, 2003).
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) as usize % limit
    }
}

fn slots() -> Vec<u16> {
    TAGS.iter().map(|tag| slot_of(tag.as_bytes())).collect()
}

fn run<F: Future<Output = ()>>(test: F) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // With this setting, the runtime polls the test's own future after each poll of a spawned task.
    // By default, it does so only after 61 such polls.
    let runtime = builder.event_interval(1).enable_time().build().unwrap();
    runtime.block_on(test);
}

/// Makes one random change on the slot's owner: a command, a load, an eviction or a flush.
fn change_something(node: &Arc<Node>, tag: &str, random: &mut Random) {
    let slot = slot_of(tag.as_bytes());
    let name = |number: usize| format!("{tag}{number}").into_bytes();
    let (key, other, db) = (name(random.below(60)), name(random.below(60)), random.below(2) as u16);
    let value = vec![random.below(256) as u8; random.below(40)];
    match random.below(20) {
        0..6 => drop(node.execute(db, &[b"set", &key, &value])),
        6 => drop(node.execute(db, &[b"set", &key, &vec![7; 500 + random.below(60_000)]])),
        7..10 => drop(node.execute(db, &[b"append", &key, &value])),
        10..13 => {
            for _ in 0..random.below(40) {
                let field = random.below(300).to_string();
                node.execute(db, &[b"hset", &key, field.as_bytes(), &value]);
            }
        }
        13 => drop(node.execute(db, &[b"del", &key, &other])),
        14 => drop(node.execute(db, &[b"pexpire", &key, b"500000"])),
        15..18 => {
            let key = node.store.key(0, slot, &key);
            let mut keyspace = node.store.lock(slot, node.now());
            let fence = keyspace.begin_load(&key);
            let given = (random.below(3) > 0).then_some(FillValue::String(&value));
            let fill = Fill { deadline: Some(START * 2), stale_for_ms: 5, filled_at: START, ..Fill::default() };
            keyspace.fill(&key, given, fill, &fence);
            node.replication.record_fill(&mut keyspace, &key, false);
        }
        18 => {
            let mut keyspace = node.store.lock(slot, node.now());
            let evicted = node.store.key(db, slot, &key);
            keyspace.discard(&evicted);
            node.replication.record_eviction(slot, db, &key);
        }
        _ => {
            if random.below(10) == 0 {
                drop(node.replication.flush(&node.store, Some(db), &mut |_| true));
            }
        }
    }
}

#[test]
fn a_constantly_written_slot_needs_one_full_sync() {
    run(async {
        let (mut cluster, mut random, tag) = (TestCluster::new(1, 2), Random(77), TAGS[0]);
        let owner = Arc::clone(&cluster.nodes[0]);
        owner.apply_state(&cluster.state);
        (0..500).for_each(|_| change_something(&owner, tag, &mut random));
        cluster.start(1);
        cluster.nodes.iter().for_each(|node| node.apply_state(&cluster.state));
        cluster.link();
        let sending = |owner: &Node| {
            let local = owner.replication.slot_state(slot_of(tag.as_bytes())).lock();
            local.replicas.iter().any(|replica| matches!(replica.stage, slots::state::Stage::Syncing { .. }))
        };
        let mut written_meanwhile = 0;
        while owner.replication.complete().iter().all(|(_, slots)| slots.len() < usize::from(SLOT_COUNT)) {
            for _ in 0..500 {
                change_something(&owner, tag, &mut random);
                written_meanwhile += usize::from(sending(&owner));
                yield_times(1).await;
            }
        }
        assert!(written_meanwhile > 3, "{written_meanwhile}");
        assert_eq!(owner.replication.counts().slots_sent.load(Relaxed), u64::from(SLOT_COUNT));
        cluster.settle(&slots()).await;
    });
}

#[test]
fn a_digest_finds_a_diverged_replica_and_repairs_it() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let replica = cluster.other(slot);
        owner.execute(0, &[b"set", b"{a}1", b"right"]);
        cluster.settle(&slots()).await;
        let key = replica.store.key(0, slot, b"{a}1");
        replica.store.lock(slot, START).set_string(&key, b"wrong", Expiry::None);
        owner.replication.audit_slot(&*owner, slot);
        while replica.replication.counts().repaired.load(Relaxed) == 0 {
            yield_times(1).await;
        }
        cluster.settle(&slots()).await;
        assert_eq!(replica.store.lock(slot, START).read_string(&key).unwrap().unwrap().to_vec(), b"right");
    });
}

/// If a peer has refused one slot, the other slots can still move to that peer.
#[test]
fn a_slot_that_is_missing_at_the_peer_does_not_block_others() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let to = cluster.other(slot).number;
        let all: forebay_cluster::state::SlotSet = (0..SLOT_COUNT).filter(|slot| owner.owns(*slot)).collect();
        assert!(owner.replication.held_by(&all, to) == all && owner.replication.drained(&all, to).await == all);
        owner.replication.slot_state(slot).lock().replica(to).unwrap().refuse(u64::MAX);
        let mut rest = all.clone();
        rest.remove(slot);
        assert!(owner.replication.held_by(&all, to) == rest && owner.replication.drained(&all, to).await == rest);
        owner.replication.audit_slot(&*owner, slot);
        cluster.settle(&slots()).await;
    });
}

/// One end may give up a connection before the other does. Records that are still under way can
/// then arrive after those of the next connection.
#[test]
fn late_records_of_a_former_stream_are_ignored() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let replica = cluster.other(slot);
        let pair = (owner.number, replica.number);
        cluster.cut(pair);
        yield_times(3_000).await;

        let late = cluster.open_lagging_stream(pair).await;
        owner.execute(0, &[b"set", b"{a}1", b"one"]);
        yield_times(3_000).await;
        let held_up = late.give_up().await;
        owner.execute(0, &[b"set", b"{a}1", b"two"]);
        cluster.settle(&slots()).await;
        held_up.arrive().await;
        yield_times(3_000).await;

        owner.execute(0, &[b"set", b"{a}1", b"three"]);
        yield_times(3_000).await;
        cluster.settle(&slots()).await;
        let key = replica.store.key(0, slot, b"{a}1");
        assert_eq!(replica.store.lock(slot, START).read_string(&key).unwrap().unwrap().to_vec(), b"three");
    });
}

/// Connects only when the test allows it.
struct SlowOpener {
    from: NodeNumber,
    replica: Mutex<Arc<Node>>,
    begun: AtomicU64,
    allowed: tokio::sync::Semaphore,
}

impl Opener for SlowOpener {
    async fn open(&self, _to: NodeNumber) -> Option<EffectStream> {
        self.begun.fetch_add(1, Relaxed);
        self.allowed.acquire().await.unwrap().forget();
        let (outgoing, received) = mpsc::channel(1);
        let (replies, incoming) = mpsc::channel(1);
        let (replica, from) = (Arc::clone(&self.replica.lock()), self.from);
        let stream = EffectStream { outgoing: replies, incoming: received };
        tokio::spawn(async move { replica.replication.follow(&*replica, from, stream).await });
        Some(EffectStream { outgoing, incoming })
    }
}

/// A node may leave and return while the owner is still connecting to it. That connection belongs
/// to the removed `Peer`. It must not take records from the outbox of the node's new `Peer`.
#[test]
fn a_connection_to_a_removed_peer_takes_no_records() {
    run(async {
        let mut cluster = TestCluster::new(1, 2);
        let owner = Arc::clone(&cluster.nodes[0]);
        owner.apply_state(&cluster.state);
        cluster.start(1);
        let apply_state =
            |cluster: &TestCluster| cluster.nodes.iter().for_each(|node| node.apply_state(&cluster.state));
        apply_state(&cluster);
        let opener = Arc::new(SlowOpener {
            from: owner.number,
            replica: Mutex::new(cluster.other(slot_of(b"{a}"))),
            begun: AtomicU64::new(0),
            allowed: tokio::sync::Semaphore::new(0),
        });
        let host = Arc::clone(&owner) as Arc<dyn Host>;
        tokio::spawn(Arc::clone(&owner.replication).keep_streams(host, Arc::clone(&opener)));
        for begun in [1, 2] {
            while opener.begun.load(Relaxed) < begun {
                yield_times(1).await;
            }
            if begun == 1 {
                let number = opener.replica.lock().number;
                cluster.kill(number);
                cluster.start(1);
                apply_state(&cluster);
                *opener.replica.lock() = cluster.other(slot_of(b"{a}"));
            }
        }
        opener.allowed.add_permits(100);
        let completion = async {
            while owner.replication.complete().iter().all(|(_, slots)| slots.len() < usize::from(SLOT_COUNT)) {
                owner.execute(0, &[b"set", b"{a}1", b"v"]);
                yield_times(1_000).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(20), completion)
            .await
            .expect("the replicas do not become complete");
    });
}

/// A replica refuses records of a node that does not own the slot. It keeps following the real
/// owner.
#[test]
fn records_of_a_node_that_is_not_the_owner_are_refused() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(3, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let listed = cluster.state.slot(slot).clone();
        let find = |wanted: &dyn Fn(NodeNumber) -> bool| {
            Arc::clone(cluster.nodes.iter().find(|node| wanted(node.number)).unwrap())
        };
        let replica = find(&|number| listed.replicas.contains(&number));
        let stranger = find(&|number| !listed.is_stored_by(number));

        let (outgoing, mut replies) = mpsc::channel(8);
        let (records, incoming) = mpsc::channel(8);
        let mut record = Vec::new();
        let effect = effect::Effect::Remove { db: 0, key: b"{a}1" };
        effect::Record::Effect { slot, sequence: 1_000, effect }.write(&mut record);
        records.send(record.into()).await.unwrap();
        drop(records);
        replica.replication.follow(&*replica, stranger.number, EffectStream { outgoing, incoming }).await;
        assert!(replies.recv().await.is_some(), "the sender gets no refusal");

        owner.execute(0, &[b"set", b"{a}1", b"v"]);
        cluster.settle(&slots()).await;
    });
}

/// With each round of digests, `Follow` is sent again to replicas that refused a slot.
#[test]
fn a_replica_that_refused_a_slot_is_offered_it_again() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let replica = cluster.other(slot);
        owner.replication.slot_state(slot).lock().replica(replica.number).unwrap().refuse(u64::MAX);
        owner.execute(0, &[b"set", b"{a}1", b"v"]);
        yield_times(3_000).await;
        assert_ne!(owner.digest(slot), replica.digest(slot), "the write was sent to a replica that refused the slot");
        owner.replication.audit_slot(&*owner, slot);
        cluster.settle(&slots()).await;
    });
}

/// A node sees only the latest cluster state, and may miss earlier ones. So an owner may never see
/// the state in which a replica was down.
#[test]
fn a_replica_that_was_down_for_a_moment_gets_its_data_again() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(3, 3), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        owner.execute(0, &[b"set", b"{a}1", b"v"]);
        cluster.settle(&slots()).await;
        let replica = cluster.other(slot);
        cluster.go_down_and_join(&replica);
        cluster.settle(&slots()).await;
        let mut keyspace = replica.store.lock(slot, START);
        assert!(keyspace.read(&replica.store.key(0, slot, b"{a}1")).is_some());
    });
}

#[test]
fn a_deposed_owner_gets_no_acknowledgement() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(3, 3), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let mut later = cluster.state.clone();
        let (number, incarnation) = (owner.number, owner.incarnation);
        later.apply(forebay_cluster::state::StateChange::Down { number, incarnation });
        cluster.nodes.iter().filter(|node| !Arc::ptr_eq(node, &owner)).for_each(|node| node.apply_state(&later));
        let before = cluster.nodes.iter().map(|node| node.replication.status(slot).1).max();
        let recorded = owner.execute(0, &[b"set", b"{a}1", b"late"]);
        let is_acknowledged = tokio::select! {
            is_acknowledged = owner.replication.acknowledged(&recorded, 1) => is_acknowledged,
            () = yield_times(20_000) => false,
        };
        assert!(!is_acknowledged && owner.replication.replicas_with(&recorded) == 0);
        for node in cluster.nodes.iter().filter(|node| !Arc::ptr_eq(node, &owner)) {
            assert_eq!(Some(node.replication.status(slot).1), before);
        }
    });
}

/// Large strings are sent and stored without a copy, beside small entries of the same slot.
#[test]
fn large_strings_reach_replicas_by_effects_and_by_full_syncs() {
    const LARGE: usize = 1 << 20;
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        let sizes = [LARGE - 1, 5, LARGE, LARGE + 1, 3 * LARGE, 7];
        let value = |number: usize| vec![number as u8; sizes[number]];
        let write = |owner: &Arc<Node>, round: &str| {
            for number in 0..sizes.len() {
                owner.execute(0, &[b"set", format!("{{a}}{round}{number}").as_bytes(), &value(number)]);
            }
        };
        write(&owner, "effect");
        cluster.settle(&slots()).await;
        let link = cluster.linked().into_iter().find(|(from, _)| *from == owner.number).unwrap();
        cluster.cut(link);
        yield_times(3_000).await;
        write(&owner, "sync");
        owner.replication.slot_state(slot).lock().replica(replica.number).unwrap().request_sync(slot);
        cluster.settle(&slots()).await;
        let mut keyspace = replica.store.lock(slot, START);
        for (round, number) in
            ["effect", "sync"].into_iter().flat_map(|round| (0..sizes.len()).map(move |number| (round, number)))
        {
            let name = format!("{{a}}{round}{number}").into_bytes();
            let stored = keyspace.read_string(&replica.store.key(0, slot, &name)).unwrap().unwrap().to_vec();
            assert!(stored == value(number), "{round} {number}");
        }
    });
}

#[test]
fn a_large_hash_is_replicated_by_commands() {
    run(async {
        let (mut cluster, slot) = (TestCluster::new(2, 2), slot_of(b"{a}"));
        cluster.settle(&slots()).await;
        let owner = cluster.owner(slot);
        let peer = Arc::clone(owner.replication.peers.read().values().next().unwrap());
        for field in 0..1_000 {
            owner.execute(0, &[b"hset", b"{a}h", field.to_string().as_bytes(), &[b'v'; 50]]);
        }
        let queued = peer.outbox.queued();
        assert!(queued < 1_000 * 200, "{queued} bytes for a thousand fields");
        cluster.settle(&slots()).await;
        let replica = cluster.nodes.iter().find(|node| !node.owns(slot)).unwrap();
        let mut keyspace = replica.store.lock(slot, START);
        let hash = keyspace.read_hash(&replica.store.key(0, slot, b"{a}h")).unwrap().unwrap();
        assert_eq!(hash.len(), 1_000);
    });
}

proptest! {
    /// One store gets all changes. In the other, one change is missing, or two changes are swapped.
    /// The digests must be equal if the data is equal, and only then.
    #[test]
    fn a_digest_shows_every_difference_of_the_data(
        puts in prop::collection::vec((0..6u8, 0..4u8), 2..30),
        pick: prop::sample::Index,
        omit: bool,
    ) {
        let mut others = puts.clone();
        let at = pick.index(puts.len() - 1);
        if omit { drop(others.drain(at..=at)) } else { others.swap(at, at + 1) }
        let left = |puts: &[(u8, u8)]| {
            let store = Store::new(StoreConfig { shards: 1, ..StoreConfig::default() });
            let mut keyspace = store.lock(1, START);
            for (key, value) in puts {
                keyspace.set_string(&store.key(0, 1, &[*key]), &[*value], Expiry::None);
            }
            let last: std::collections::BTreeMap<_, _> = puts.iter().copied().collect();
            (keyspace.digest_slot(1, START, DigestLimits::NONE), last)
        };
        let ((digest, last), (other, other_last)) = (left(&puts), left(&others));
        prop_assert_eq!(digest == other, last == other_last);
    }
}
