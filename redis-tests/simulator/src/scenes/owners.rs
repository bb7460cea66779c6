//! Scenes in which one guard keeps a former owner from answering, or a transaction whole.

use std::time::Duration;

use forebay_cluster::slot_of;
use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::SECOND;
use super::stage::{Stage, owns};
use crate::clients::{OPEN_PORT, PADDED, Session};
use crate::faults::{Fault, Faults};
use crate::network;
use crate::run::fail;
use crate::system::{TICK, now};

/// A congested link has carried the first of two padded values after this time, but not the second.
const FIRST_VALUE_SENT: Duration = Duration::from_millis(105);

impl Stage {
    pub(super) async fn isolated_owner(&self, faults: &mut Faults) {
        let key = self.old_key("key").await;
        self.fail_over(faults, &key).await;
        self.write(self.leader, &key, "new").await;
        self.expect_change(self.owner, &key).await;
    }

    pub(super) async fn torn_transaction(&self, faults: &mut Faults) {
        let tag = self.old_key("tag").await;
        let [one, other] = ["a", "b"].map(|name| format!("{{{tag}}}:{name}"));
        network::congest(self.owner.name, SECOND);
        let requests = format!("MULTI; SET {one} {PADDED}1; SET {other} {PADDED}1; EXEC");
        let isolation = async {
            sleep(FIRST_VALUE_SENT).await;
            self.fail_over(faults, &tag).await;
        };
        tokio::join!(self.clients.call(self.owner.name, &requests), isolation);
        if self.clients.call(self.leader.name, &format!("EXISTS {one} {other}")).await == Reply::Integer(1) {
            fail("the new owner has only a part of a transaction");
        }
    }

    pub(super) async fn watched_key(&self) {
        let key = self.old_key("key").await;
        let mut watcher = Session::open(self.owner.name, OPEN_PORT).await;
        watcher.call(&format!("WATCH {key}")).await;
        self.write(self.replica, &key, "new").await;
        watcher.call("MULTI").await;
        watcher.call(&format!("SET {key} other")).await;
        if !watcher.call("EXEC").await.is_nil() {
            fail(format!("two writes have replaced the same number in {key}"));
        }
    }

    pub(super) async fn read_after_eviction(&self) {
        let (name, node) = (self.old_key("key").await, self.replica.node().expect("the cluster is whole"));
        let key = node.store.key(0, slot_of(name.as_bytes()), name.as_bytes());
        node.store.lock(key.slot(), node.clock.unix_millis()).discard(&key);
        node.member().expect("a member").replication.record_eviction(key.slot(), key.db(), key.bytes());
        let mut reader = Session::open(self.replica.name, OPEN_PORT).await;
        reader.call("READONLY").await;
        if reader.call(&format!("GET {name}")).await != Reply::bulk("old") {
            fail(format!("{name} exists, but a replica that has evicted it says otherwise"));
        }
        self.write(self.owner, &name, "new").await;
    }

    /// Isolates the owner, and waits until another node serves the key.
    async fn fail_over(&self, faults: &mut Faults, key: &str) {
        faults.strike(Fault::Isolation, self.owner, 2 * SECOND);
        let end = now() + 5 * SECOND;
        while !owns(self.replica, key) && !owns(self.leader, key) {
            assert!(now() < end, "no node takes the slot over");
            sleep(TICK).await;
        }
    }
}
