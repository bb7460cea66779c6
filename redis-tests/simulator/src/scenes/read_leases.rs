//! Scenes in which one guard keeps a replica with a read lease from answering with an older value
//! than a client has seen.

use std::time::Duration;

use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::SECOND;
use super::stage::{Stage, owns};
use crate::clients::{CLUSTER_PORT, OPEN_PORT, Session};
use crate::faults::{Fault, Faults};
use crate::run::fail;
use crate::system::{TICK, now};

/// The difference between the clocks of an owner and its replica.
const CLOCK_OFFSET_MS: i64 = 30_000;

impl Stage {
    pub(super) async fn read_after_write(&self) {
        let key = self.leased_key().await;
        self.delay_changes();
        self.write(self.owner, &key, "new").await;
        self.expect_change(self.replica, &key).await;
    }

    pub(super) async fn read_after_message(&self) {
        let key = self.leased_key().await;
        let mut subscriber = Session::open(self.owner.name, OPEN_PORT).await;
        subscriber.call(&format!("SSUBSCRIBE {key}")).await;
        self.delay_changes();
        let requests = format!("SET {key} new; SPUBLISH {key} new");
        self.read_after(&requests, subscriber.next_reply(), &key).await;
    }

    pub(super) async fn read_after_listing(&self) {
        let key = self.leased_key().await;
        let mut lister = Session::open(self.owner.name, CLUSTER_PORT).await;
        self.delay_changes();
        let is_gone = async { while lister.call(&format!("KEYS {key}")).await != Reply::Array(Vec::new()) {} };
        self.read_after(&format!("DEL {key}"), is_gone, &key).await;
    }

    pub(super) async fn read_after_read(&self) {
        let key = self.leased_key().await;
        self.await_lease(self.leader, &key).await;
        self.delay_changes();
        let is_shown = async {
            // A forwarded read would return only when the slow replica has the change.
            sleep(20 * TICK).await;
            self.await_new(self.leader, &key).await;
        };
        self.read_after(&format!("SET {key} new"), is_shown, &key).await;
    }

    /// `requests` set KEY, and then FLAG. No replica answers the reads of the flag.
    pub(super) async fn read_after_flag(&self, requests: &str) {
        let (flag, key) = (self.old_key("flag").await, self.leased_key().await);
        self.delay_changes();
        let requests = requests.replace("KEY", &key).replace("FLAG", &flag);
        self.read_after(&requests, self.await_new(self.owner, &flag), &key).await;
    }

    /// Sends a pipeline to the owner, and reads `key` at the replica as soon as `effect` has ended.
    async fn read_after(&self, requests: &str, effect: impl Future, key: &str) {
        let read = async {
            effect.await;
            self.expect_change(self.replica, key).await;
        };
        tokio::join!(self.clients.call(self.owner.name, requests), read);
    }

    pub(super) async fn read_while_cut_off(&self) {
        let key = self.leased_key().await;
        self.cut(self.owner, self.replica, 2 * SECOND);
        self.write(self.owner, &key, "new").await;
        self.expect_change(self.replica, &key).await;
    }

    /// The replica hears neither of the handover, nor of the new owner's write.
    pub(super) async fn read_after_handover(&self, faults: &mut Faults) {
        let keys = Vec::from_iter(self.keys("key").take(12));
        for key in &keys {
            self.write(self.owner, key, "old").await;
        }
        for key in &keys {
            self.await_lease(self.replica, key).await;
        }
        for machine in [self.owner, self.leader] {
            self.cut(machine, self.replica, SECOND * 2 / 5);
        }
        faults.strike(Fault::Terminate, self.owner, SECOND);
        let end = now() + 5 * SECOND;
        let key = loop {
            if let Some(key) = keys.iter().find(|key| owns(self.leader, key)) {
                break key;
            }
            assert!(now() < end, "the leader takes none of the slots over");
            sleep(TICK).await;
        };
        self.write(self.leader, key, "new").await;
        self.expect_change(self.replica, key).await;
    }

    /// The owner drops the entries of the invalidated group only when they are used.
    pub(super) async fn read_after_truncate(&self, faults: &mut Faults) {
        self.cache_row().await;
        self.await_lease(self.replica, &self.row_key()).await;
        faults.strike(Fault::Truncate, self.owner, SECOND);
        self.sync().await;
        self.read_row(self.replica).await;
    }

    pub(super) async fn read_after_expiry(&self) {
        let key = self.key_of_replica_with_clock(-CLOCK_OFFSET_MS).await;
        self.write(self.owner, &key, "new PX 100").await;
        sleep(Duration::from_millis(110)).await;
        assert!(self.read(self.owner, &key).await.is_nil(), "the key does not expire");
        if !self.read(self.replica, &key).await.is_nil() {
            fail(format!("{} has {key} after its expiry", self.replica.name));
        }
    }

    /// By the replica's clock, the entry has expired when it arrives.
    pub(super) async fn read_of_a_lost_entry(&self) {
        let key = self.key_of_replica_with_clock(CLOCK_OFFSET_MS).await;
        self.write(self.owner, &key, "new EX 25").await;
        self.await_lease(self.replica, &key).await;
        if self.read(self.replica, &key).await.is_nil() {
            fail(format!("{key} is missing at {} before its expiry", self.replica.name));
        }
    }

    async fn key_of_replica_with_clock(&self, offset_ms: i64) -> String {
        self.world.set_clock(self.replica, offset_ms);
        sleep(SECOND).await;
        self.leased_key().await
    }
}
