//! A cluster for tests. All nodes run in one thread, and the test itself changes the cluster state.
//! A *stream* is the connection by which an owner sends its changes to a replica. Here, streams are
//! channels in memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};

use bytes::Bytes;
use forebay_cluster::state::{ClusterId, ClusterState, Description, Incarnation, Placement, StateChange};
use forebay_cluster::{NodeId, NodeNumber, slot_of};
use forebay_resp::Args;
use forebay_store::{Expiry, Garbage, Keyspace, Store, StoreConfig, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::base::changes::{RenameKind, RunChanges};
use crate::replication::read_leases::ReplicaReads;
use crate::replication::{EffectStream, Host, MemoryPressure, Recorded, Replication, SlotRole};

/// The time that all clocks show at first.
pub(super) const START: UnixMillis = 1_000_000_000_000;

pub(super) struct Node {
    pub(super) number: NodeNumber,
    pub(super) incarnation: Incarnation,
    pub(super) store: Store,
    pub(super) replication: Arc<Replication>,
    /// The next command of an owner panics here.
    pub(super) will_panic: AtomicBool,
    now: Arc<AtomicI64>,
    state: Mutex<Option<ClusterState>>,
}

impl Host for Node {
    fn store(&self) -> &Store {
        &self.store
    }

    fn now(&self) -> UnixMillis {
        self.now.load(Relaxed)
    }

    fn run(&self, keyspace: &mut Keyspace<'_>, db: u16, args: Args<'_>) {
        assert!(!self.will_panic.swap(false, Relaxed), "injected");
        run_command(&self.store, keyspace, db, args);
    }

    fn reclaim(&self, garbage: Garbage) {
        drop(garbage);
    }

    fn shortage(&self, _owner: NodeNumber) -> Option<MemoryPressure> {
        None
    }

    fn relieve(&self, _peer: NodeNumber, _shortage: MemoryPressure) {
        unreachable!("these nodes have no memory limit");
    }

    fn lease_left(&self) -> std::time::Duration {
        std::time::Duration::MAX
    }

    fn replica_reads(&self) -> ReplicaReads {
        ReplicaReads::Always
    }

    fn may_hold_leases(&self) -> bool {
        true
    }

    fn is_settled(&self, _slot: u16) -> bool {
        true
    }

    fn has_current_reads(&self) -> bool {
        false
    }
}

/// Runs one of the few commands that these tests use.
fn run_command(store: &Store, keyspace: &mut Keyspace<'_>, db: u16, args: Args<'_>) {
    let name = args[1].to_vec();
    let key = store.key(db, slot_of(&name), &name);
    match &args[0] {
        b"set" => keyspace.set_string(&key, &args[2], Expiry::None),
        b"append" => {
            let _wrong_type = keyspace.update_string(&key, true, |string| string.append(&args[2]));
        }
        b"setrange" => {
            let offset = forebay_store::parse_integer(&args[2]).unwrap() as usize;
            keyspace.set_string(&key, &[&vec![0; offset], &args[3]].concat(), Expiry::None);
        }
        b"hset" => {
            let _wrong_type = keyspace.update_hash(&key, true, |hash| hash.insert(&args[2], &args[3]));
        }
        b"pexpire" => {
            let ttl = forebay_store::parse_integer(&args[2]).unwrap();
            keyspace.set_deadline(&key, Some(keyspace.now() + ttl));
        }
        b"mset" => {
            for at in (1..args.len()).step_by(2) {
                let key = store.key(db, slot_of(&args[at]), &args[at]);
                keyspace.set_string(&key, &args[at + 1], Expiry::None);
            }
        }
        name @ (b"rename" | b"copy") => {
            let entry = if name == b"copy" { keyspace.copy_of(&key) } else { keyspace.take(&key) };
            let entry = entry.expect("the source exists");
            keyspace.put(&store.key(db, slot_of(&args[2]), &args[2]), entry);
        }
        b"del" => args.iter().skip(1).for_each(|name| {
            keyspace.remove(&store.key(db, slot_of(name), name));
        }),
        other => panic!("no such command: {other:?}"),
    }
}

impl Node {
    fn new(number: NodeNumber, incarnation: Incarnation, now: &Arc<AtomicI64>) -> Arc<Node> {
        let replication = Arc::new(Replication::default());
        replication.has_huge_effects.store(true, Relaxed);
        Arc::new(Node {
            number,
            incarnation,
            store: Store::new(StoreConfig { shards: 4, databases: 2, seed: incarnation.0 }),
            replication,
            will_panic: AtomicBool::new(false),
            now: Arc::clone(now),
            state: Mutex::new(None),
        })
    }

    /// Runs a command and sends its changes to the replicas, as the engine does.
    pub(super) fn execute(&self, db: u16, args: &[&[u8]]) -> Recorded {
        self.execute_all(db, &[args])
    }

    /// As [`Self::execute`], for a transaction.
    pub(super) fn execute_all(&self, db: u16, commands: &[&[&[u8]]]) -> Recorded {
        let (mut keyspace, mut changes) = (self.store.lock_all(self.now()), RunChanges::default());
        for args in commands.iter().map(|args| Args::from(*args)) {
            let key = |at: usize| self.store.key(db, slot_of(&args[at]), args.get(at).expect("a key"));
            keyspace.list_changes(None);
            run_command(&self.store, &mut keyspace, db, args);
            match &args[0] {
                b"rename" => changes.note_rename(key(1), key(2), RenameKind::Move),
                b"copy" => changes.note_rename(key(1), key(2), RenameKind::Copy),
                _ => {}
            }
            let has_one_key = !matches!(&args[0], b"mset" | b"del" | b"rename" | b"copy");
            changes.end_command("test", keyspace.take_changed_keys(None), has_one_key.then_some((args, &key(1))));
        }
        self.replication.record(&mut keyspace, &mut changes.list())
    }

    pub(super) fn owns(&self, slot: u16) -> bool {
        matches!(self.replication.status(slot).0, SlotRole::Owner { .. })
    }

    /// Applies a cluster state, unless the node already has this one or a newer one.
    pub(super) fn apply_state(&self, new: &ClusterState) {
        let mut known = self.state.lock();
        if known.as_ref().is_none_or(|known| known.epoch() < new.epoch()) {
            self.replication.is_together.store(new.placement() == Placement::Together, Relaxed);
            self.replication.reconcile(self, self.number, known.as_ref(), new, &mut |_, _, _| ());
            *known = Some(new.clone());
        }
    }

    pub(super) fn known_epoch(&self) -> u64 {
        self.state.lock().as_ref().map_or(0, ClusterState::epoch)
    }

    pub(super) fn digest(&self, slot: u16) -> u64 {
        self.replication.digest(self, slot, self.now()).0
    }
}

/// The tasks at both ends of a stream between two nodes.
struct Link {
    sends: JoinHandle<()>,
    follows: JoinHandle<()>,
}

pub(super) struct TestCluster {
    pub(super) state: ClusterState,
    pub(super) nodes: Vec<Arc<Node>>,
    pub(super) now: Arc<AtomicI64>,
    links: HashMap<(NodeNumber, NodeNumber), Link>,
    lives: u64,
}

impl TestCluster {
    pub(super) fn new(nodes: u8, copies: u8) -> TestCluster {
        let state = ClusterState::new(ClusterId([7; 16]), copies);
        let now = Arc::new(AtomicI64::new(START));
        let mut cluster = TestCluster { state, nodes: Vec::new(), now, links: HashMap::new(), lives: 0 };
        (0..nodes).for_each(|node| cluster.start(node));
        cluster
    }

    /// Starts a node, or restarts it with empty memory.
    pub(super) fn start(&mut self, node: u8) {
        self.lives += 1;
        let (incarnation, id) = (Incarnation(self.lives), NodeId::from_bytes([node; 20]));
        let description = Description {
            id: id.clone(),
            host: format!("node-{node}"),
            open_port: 6379,
            direct_port: 0,
            http_port: 0,
            peer_port: 7000,
            raft_port: 7001,
            zone: None,
            weight: 1000,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        self.state.apply(StateChange::Join { description, incarnation });
        let number = self.state.member_by_id(&id).expect("the node has just joined").number;
        self.nodes.retain(|other| other.number != number);
        self.nodes.push(Node::new(number, incarnation, &self.now));
    }

    /// Kills a node. Its slots go to the replicas with the highest positions.
    pub(super) fn kill(&mut self, number: NodeNumber) {
        let Some(at) = self.nodes.iter().position(|node| node.number == number) else { return };
        let dead = self.nodes.remove(at);
        let of_it: Vec<_> = self.links.keys().filter(|(a, b)| *a == number || *b == number).copied().collect();
        of_it.into_iter().for_each(|link| self.cut(link));
        self.state.apply(StateChange::Down { number, incarnation: dead.incarnation });
        for node in &self.nodes {
            node.apply_state(&self.state);
        }
        self.report();
    }

    /// Declares a node down and lets it join again. The other nodes never see the state in which
    /// that node is down.
    pub(super) fn go_down_and_join(&mut self, node: &Arc<Node>) {
        self.rejoin_after(node, |state| node.apply_state(state));
    }

    /// As [`Self::go_down_and_join`], but the node itself misses that state, too.
    pub(super) fn rejoin(&mut self, node: &Node) {
        self.rejoin_after(node, |_| ());
    }

    fn rejoin_after(&mut self, node: &Node, while_down: impl FnOnce(&ClusterState)) {
        let member = self.state.member(node.number).expect("a member").clone();
        self.state.apply(StateChange::Down { number: node.number, incarnation: member.incarnation });
        while_down(&self.state);
        self.report();
        self.lives += 1;
        self.state.apply(StateChange::Join { description: member.description, incarnation: Incarnation(self.lives) });
    }

    /// Reports the positions of all replicas whose slots have no owner, so that the cluster chooses
    /// new owners.
    fn report(&mut self) {
        for node in &self.nodes {
            let held = |slot: &u16| self.state.slot(*slot).replicas.contains(&node.number);
            let orphaned: Vec<_> = self.state.orphaned().filter(held).collect();
            let positions = node.replication.positions(orphaned);
            let Some(incarnation) = self.state.member(node.number).map(|member| member.incarnation) else { continue };
            let (number, epoch) = (node.number, self.state.epoch());
            self.state.apply(StateChange::Report { number, incarnation, positions, epoch });
        }
    }

    /// Opens the missing streams. Each node needs one to every node that replicates its slots.
    pub(super) fn link(&mut self) {
        self.links.retain(|_, link| !(link.sends.is_finished() && link.follows.is_finished()));
        for from in &self.nodes {
            let wanted: Vec<_> = from.replication.peers.read().keys().copied().collect();
            for to in self.nodes.iter().filter(|to| wanted.contains(&to.number)) {
                let pair = (from.number, to.number);
                self.links.entry(pair).or_insert_with(|| link(from, to));
            }
        }
    }

    pub(super) fn owner(&self, slot: u16) -> Arc<Node> {
        Arc::clone(self.nodes.iter().find(|node| node.owns(slot)).expect("an owner"))
    }

    /// A node that does not own the slot.
    pub(super) fn other(&self, slot: u16) -> Arc<Node> {
        Arc::clone(self.nodes.iter().find(|node| !node.owns(slot)).expect("another node"))
    }

    /// Opens a stream whose frames are held back until the test calls [`Lagging::arrive`].
    pub(super) async fn open_lagging_stream(&mut self, (from, to): (NodeNumber, NodeNumber)) -> Lagging {
        self.links.remove(&(from, to));
        let node = |number| Arc::clone(self.nodes.iter().find(|node| node.number == number).expect("a node"));
        let (owner, replica) = (node(from), node(to));
        let (outgoing, sent) = mpsc::channel(1_000);
        let (arriving, received) = mpsc::channel(1_000);
        // The replica's replies are never read. Neither end notices, because `_ends` keeps the
        // channels open.
        let (replies, unheard) = mpsc::channel(1_000);
        let (silence, incoming) = mpsc::channel(1);
        let stream = EffectStream { outgoing: replies, incoming: received };
        let follows = tokio::spawn(async move { replica.replication.follow(&*replica, from, stream).await });
        // Gives the replica time to register this stream. A replica applies only the records of the
        // stream that it has registered last. So it must register this stream before the test opens
        // another one.
        yield_times(100).await;
        let sends = send(owner, to, EffectStream { outgoing, incoming });
        Lagging { sends: tokio::spawn(sends), follows, sent, arriving, _ends: (silence, unheard) }
    }

    /// Breaks a stream, as a lost connection does.
    pub(super) fn cut(&mut self, pair: (NodeNumber, NodeNumber)) {
        if let Some(link) = self.links.get(&pair) {
            link.follows.abort();
        }
    }

    pub(super) fn linked(&self) -> Vec<(NodeNumber, NodeNumber)> {
        let mut pairs: Vec<_> = self.links.keys().copied().collect();
        pairs.sort();
        pairs
    }

    /// Each owner reports once which of its replicas have become complete, so that the cluster
    /// state lists them as complete. Then it hands over the slots that should move.
    async fn settle_once(&mut self) {
        for node in self.nodes.clone() {
            self.propose_synced(&node);
            self.hand_over(&node).await;
        }
    }

    fn propose_synced(&mut self, node: &Arc<Node>) {
        for (number, slots) in node.replication.complete() {
            let Some(incarnation) = self.state.member(number).map(|member| member.incarnation) else { continue };
            self.state.apply(StateChange::Synced { number, incarnation, slots, epoch: node.known_epoch() });
        }
    }

    async fn hand_over(&mut self, node: &Arc<Node>) {
        node.apply_state(&self.state);
        let epoch = node.known_epoch();
        for (to, slots) in self.state.handovers(node.number) {
            // The slots need not be frozen: the test is the only client, and writes nothing
            // meanwhile.
            let drained = tokio::select! {
                drained = node.replication.drained(&slots, to) => drained == slots,
                () = yield_times(50_000) => false,
            };
            if drained {
                self.state.apply(StateChange::HandOver { from: node.number, to, slots, epoch });
                node.apply_state(&self.state);
            }
        }
    }

    /// Runs the cluster until every slot has its planned owner and replicas. In `slots`, the
    /// replicas must also have their owner's data.
    pub(super) async fn settle(&mut self, slots: &[u16]) {
        for _ in 0..300 {
            self.nodes.iter().for_each(|node| node.apply_state(&self.state));
            self.link();
            yield_times(5_000).await;
            self.settle_once().await;
            let is_settled = self.state.is_settled() && slots.iter().all(|slot| self.difference(*slot).is_none());
            if is_settled && self.nodes.iter().all(|node| node.known_epoch() == self.state.epoch()) {
                return;
            }
        }
        let differences: Vec<_> = slots.iter().filter_map(|slot| self.difference(*slot)).collect();
        panic!("the cluster does not settle (all slots are in place: {}): {differences:#?}", self.state.is_settled());
    }

    /// Describes how the data of a slot's owner and replicas differs. `None` if it is the same.
    fn difference(&self, slot: u16) -> Option<String> {
        let listed = self.state.slot(slot);
        let replicas = self.nodes.iter().filter(|node| listed.holders().any(|number| number == node.number));
        let seen: Vec<_> =
            replicas.map(|node| (node.number, node.replication.status(slot), node.digest(slot))).collect();
        let is_same = |(_, (_, position), digest): &(_, (_, _), _)| (*position, *digest) == (seen[0].1.1, seen[0].2);
        (!seen.iter().all(is_same)).then(|| format!("slot {slot}: {seen:?}"))
    }
}

/// A stream whose frames are delayed.
pub(super) struct Lagging {
    sends: JoinHandle<()>,
    follows: JoinHandle<()>,
    sent: mpsc::Receiver<Bytes>,
    arriving: mpsc::Sender<Bytes>,
    _ends: (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>),
}

impl Lagging {
    /// Makes the sender treat the connection as broken. Frames that it has already sent can still
    /// arrive.
    pub(super) async fn give_up(mut self) -> Self {
        self.sent.close();
        (&mut self.sends).await.expect("no panic");
        self
    }

    /// Delivers the delayed frames.
    pub(super) async fn arrive(mut self) {
        let mut frames = 0;
        while let Some(frame) = self.sent.recv().await {
            frames += 1;
            if self.arriving.send(frame).await.is_err() {
                break;
            }
        }
        drop(self.arriving);
        self.follows.await.expect("no panic");
        assert!(frames > 0, "no frame was under way");
    }
}

fn link(from: &Arc<Node>, to: &Arc<Node>) -> Link {
    let (outgoing, received) = mpsc::channel(1);
    let (replies, incoming) = mpsc::channel(1);
    let (owner, replica) = (Arc::clone(from), Arc::clone(to));
    let (from, to) = (from.number, to.number);
    let sends = send(owner, to, EffectStream { outgoing, incoming });
    let stream = EffectStream { outgoing: replies, incoming: received };
    let follows = async move { replica.replication.follow(&*replica, from, stream).await };
    Link { sends: tokio::spawn(sends), follows: tokio::spawn(follows) }
}

async fn send(owner: Arc<Node>, to: NodeNumber, stream: EffectStream) {
    if let Some(peer) = owner.replication.peer(to) {
        owner.replication.send(&*owner, &peer, stream).await;
    }
}

/// Lets the other tasks run.
pub(super) async fn yield_times(count: usize) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}
