//! The parts that the nodes play in the scene of a guard, and the requests of its client.

use std::time::Duration;

use forebay_cluster::slot_of;
use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::{SECOND, is_leader};
use crate::clients::Clients;
use crate::database::{self, ITEMS};
use crate::machine::Machine;
use crate::run::{World, fail};
use crate::system::{TICK, now};

/// The time for which a scene holds up the changes for one replica. It is shorter than any lease.
const DELAY: Duration = Duration::from_millis(200);

/// Three nodes that each own some slots. Faults between `owner` and `replica` end no node's lease,
/// because the third node is the Raft leader, and so the feed leader.
pub(super) struct Stage {
    pub(super) world: &'static World,
    pub(super) clients: &'static Clients,
    pub(super) owner: &'static Machine,
    pub(super) replica: &'static Machine,
    pub(super) leader: &'static Machine,
    /// A row whose key belongs to `owner`.
    pub(super) row: usize,
}

impl Stage {
    pub(super) fn new(world: &'static World, clients: &'static Clients) -> Stage {
        let mut machines = [0, 1, 2].map(|index| &world.machines[index]);
        let row_of = |machine| (0..ITEMS).find(|row| owns(machine, &database::item(*row)));
        machines.sort_by_key(|machine| (is_leader(machine), row_of(machine).is_none()));
        let [owner, replica, leader] = machines;
        Stage { world, clients, owner, replica, leader, row: row_of(owner).expect("the leader does not own all rows") }
    }

    /// The names with this prefix that belong to `owner`.
    pub(super) fn keys(&self, prefix: &str) -> impl Iterator<Item = String> {
        (0..).map(move |number| format!("{prefix}{number}")).filter(|key| owns(self.owner, key))
    }

    /// A key of `owner` that has the value `old` at all nodes.
    pub(super) async fn old_key(&self, prefix: &str) -> String {
        let key = self.keys(prefix).next().expect("the names do not end");
        self.write(self.owner, &key, "old").await;
        sleep(DELAY).await;
        key
    }

    /// As [`Self::old_key`], for a key whose reads `replica` answers.
    pub(super) async fn leased_key(&self) -> String {
        let key = self.old_key("key").await;
        self.await_lease(self.replica, &key).await;
        key
    }

    pub(super) async fn await_lease(&self, holder: &Machine, key: &str) {
        let node = holder.node().expect("the cluster is whole");
        let (readable, end) = (&node.member().expect("a member").replication.readable, now() + 5 * SECOND);
        while !readable.is_readable(slot_of(key.as_bytes()), readable.now()) {
            assert!(now() < end, "{} takes no read lease for {key}", holder.name);
            self.read(holder, key).await;
        }
    }

    pub(super) fn delay_changes(&self) {
        self.cut(self.owner, self.replica, DELAY);
    }

    pub(super) fn cut(&self, from: &Machine, to: &Machine, length: Duration) {
        self.world.links.borrow_mut().cut(from.name, to.name, length);
    }

    pub(super) async fn write(&self, machine: &Machine, key: &str, value: &str) {
        assert_eq!(self.clients.call(machine.name, &format!("SET {key} {value}")).await, Reply::ok());
    }

    pub(super) async fn read(&self, machine: &Machine, key: &str) -> Reply {
        self.clients.call(machine.name, &format!("GET {key}")).await
    }

    /// Waits until a node shows the value `new`.
    pub(super) async fn await_new(&self, machine: &Machine, key: &str) {
        let end = now() + 5 * SECOND;
        while self.read(machine, key).await != Reply::bulk("new") {
            assert!(now() < end, "{} does not show the new value of {key}", machine.name);
            sleep(TICK).await;
        }
    }

    /// Call it when a client has seen the key change.
    pub(super) async fn expect_change(&self, machine: &Machine, key: &str) {
        if self.read(machine, key).await == Reply::bulk("old") {
            fail(format!("a read of {key} at {} is not linearizable: a client has seen it change", machine.name));
        }
    }

    pub(super) fn row_key(&self) -> String {
        database::item(self.row)
    }

    pub(super) fn update_row(&self) {
        self.world.database.borrow_mut().update(self.row_key(), Duration::ZERO);
    }

    /// Gives the row a version, which all nodes then have in their cache.
    pub(super) async fn cache_row(&self) {
        self.update_row();
        self.sync().await;
        self.read_row(self.owner).await;
        sleep(DELAY).await;
    }

    pub(super) async fn read_row(&self, machine: &Machine) {
        self.clients.read_row(machine.name, self.row).await;
    }

    /// Waits until `FOREBAY.SYNC` succeeds. Later reads must then return the present rows.
    pub(super) async fn sync(&self) {
        let end = now() + 20 * SECOND;
        while !self.clients.sync(self.leader.name).await {
            assert!(now() < end, "FOREBAY.SYNC does not succeed");
            sleep(DELAY).await;
        }
    }
}

pub(super) fn owns(machine: &Machine, key: &str) -> bool {
    machine.node().is_some_and(|node| node.roles.get(slot_of(key.as_bytes())).serves())
}
