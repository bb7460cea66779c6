//! Scenes in which one guard stands between a changed row and a stale read.

use std::time::Duration;

use tokio::time::sleep;

use super::stage::Stage;
use super::{SECOND, hand_over};
use crate::database::LIMIT;
use crate::faults::{Fault, Faults};
use crate::system::now;

/// The pause between two reads of a row.
const READ_INTERVAL: Duration = Duration::from_millis(20);

impl Stage {
    pub(super) async fn changed_row(&self) {
        self.cache_row().await;
        self.update_row();
        self.sync().await;
        self.read_row(self.owner).await;
    }

    pub(super) async fn overtaken_load(&self) {
        self.update_row();
        self.sync().await;
        self.world.database.borrow_mut().loads_held_until = now() + SECOND / 2;
        let change = async {
            sleep(SECOND / 10).await;
            self.update_row();
            self.sync().await;
        };
        tokio::join!(self.read_row(self.owner), change);
        self.read_row(self.owner).await;
    }

    pub(super) async fn forgotten_change(&self) {
        self.cache_row().await;
        self.world.database.borrow_mut().stall_replica(now() + 2 * SECOND);
        self.update_row();
        self.sync().await;
        hand_over(self.world, &self.row_key(), self.owner, self.leader).await;
        self.read_row(self.leader).await;
    }

    pub(super) async fn lagging_read_replica(&self, faults: &mut Faults) {
        self.cache_row().await;
        self.world.database.borrow_mut().stall_replica(now() + 3 * SECOND);
        self.stall_feed(faults, 3 * SECOND).await;
        self.update_row();
        // A load goes to the replica with the lower latency, so ever slower loads alternate between the two.
        for latency in [SECOND / 10, SECOND / 5, SECOND * 2 / 5] {
            self.world.database.borrow_mut().loads_held_until = now() + latency;
            self.read_row(self.owner).await;
            sleep(SECOND / 5).await;
        }
        self.read_row_for(SECOND).await;
    }

    pub(super) async fn missed_removal(&self) {
        self.cache_row().await;
        self.delay_changes();
        self.update_row();
        self.sync().await;
        hand_over(self.world, &self.row_key(), self.owner, self.replica).await;
        self.read_row(self.replica).await;
    }

    pub(super) async fn failed_report(&self, faults: &mut Faults) {
        self.cache_row().await;
        faults.strike(Fault::Pause, self.owner, 8 * SECOND);
        self.update_row();
        self.sync().await;
        self.read_row(self.leader).await;
    }

    pub(super) async fn dropped_slot(&self, faults: &mut Faults) {
        self.cache_row().await;
        self.stall_feed(faults, SECOND / 2).await;
        self.update_row();
        faults.strike(Fault::DroppedSlot, self.owner, Duration::ZERO);
        self.sync().await;
        self.read_row(self.owner).await;
    }

    pub(super) async fn stalled_feed(&self, faults: &mut Faults) {
        self.cache_row().await;
        self.stall_feed(faults, LIMIT + SECOND).await;
        self.update_row();
        self.read_row_for(LIMIT + SECOND / 2).await;
    }

    pub(super) async fn switchover(&self) {
        self.cache_row().await;
        self.sync().await;
        self.world.database.borrow_mut().switch_over();
        self.update_row();
        self.sync().await;
        self.read_row(self.owner).await;
    }

    pub(super) async fn quiet_switchover(&self) {
        self.cache_row().await;
        self.world.database.borrow_mut().switch_over();
        self.update_row();
        self.read_row_for(LIMIT + SECOND / 2).await;
    }

    /// Returns when the feed's present poll has ended.
    pub(super) async fn stall_feed(&self, faults: &mut Faults, length: Duration) {
        faults.strike(Fault::LaggingFeed, self.owner, length);
        sleep(SECOND / 10).await;
    }

    async fn read_row_for(&self, length: Duration) {
        let end = now() + length;
        while now() < end {
            self.read_row(self.owner).await;
            sleep(READ_INTERVAL).await;
        }
    }
}
