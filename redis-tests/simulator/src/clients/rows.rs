//! Rows that the application changes in the database. Under any faults, a read returns no older
//! version than an earlier read, than the last `FOREBAY.SYNC`, or than the [`LIMIT`] allows.

use std::time::Duration;

use forebay_redis_tests::checker::history::Outcome;
use forebay_redis_tests::reply::Reply;

use super::Clients;
use super::pool::outcome;
use crate::database::{ITEMS, LIMIT, item};
use crate::run::fail;
use crate::system::{millis, now};

/// A feed that has failed tries again within this time.
const FEED_PAUSE: Duration = Duration::from_secs(10);

/// A node notices within half a second that its clock has stepped back, and drops the entries. It
/// ignores the small steps.
const AFTER_JUMPS: Duration = Duration::from_millis(600);

impl Clients {
    /// The last rows change rarely, so that the next change does not hide a stale value.
    pub(super) async fn use_row(&self, node: &'static str) {
        let row = rand::random_range(0..ITEMS);
        if rand::random_ratio(1, 3 << row) {
            let invisible_for = if rand::random_bool(0.1) { millis(0..100) } else { Duration::ZERO };
            self.world.database.borrow_mut().update(item(row), invisible_for);
        }
        self.read_row(node, row).await;
    }

    pub(crate) async fn sync_and_read(&self, node: &'static str) {
        if self.sync(node).await {
            self.read_row(self.world.any_member().name, rand::random_range(0..ITEMS)).await;
        }
    }

    /// True if `FOREBAY.SYNC` has succeeded.
    pub(crate) async fn sync(&self, node: &'static str) -> bool {
        let committed = Vec::from_iter((0..ITEMS).map(|row| self.world.database.borrow().present(&item(row))));
        if self.pool.call(node, "FOREBAY.SYNC").await != Reply::ok() {
            return false;
        }
        for (floor, version) in self.floors.iter().zip(committed) {
            floor.set(floor.get().max(version));
        }
        true
    }

    pub(super) async fn await_feed(&self) {
        let end = now() + FEED_PAUSE;
        while self.pool.call(self.world.any_member().name, "FOREBAY.SYNC").await != Reply::ok() && now() < end {
            tokio::time::sleep(millis(50..150)).await;
        }
    }

    pub(super) async fn check_rows(&self) {
        for machine in self.world.members() {
            self.sync_and_read(machine.name).await;
            for row in 0..ITEMS {
                self.read_row(machine.name, row).await;
            }
        }
    }

    pub(crate) async fn read_row(&self, node: &'static str, row: usize) {
        let (key, floor, began) = (item(row), self.floors[row].get(), now());
        let Outcome::Seen(version) = outcome(&self.pool.call(node, &format!("GET {key}")).await) else { return };
        let database = self.world.database.borrow();
        let limit = if self.world.clock_jumped_at.get().is_zero() { LIMIT } else { LIMIT + AFTER_JUMPS };
        let wrong =
            |why: String| fail(format!("a read of {key} at {node} since {began:.3?} returns {version:?}, {why}"));
        if version.is_some_and(|xid| !database.has_version(&key, xid)) {
            wrong("which was never committed".to_owned());
        }
        if version < floor {
            wrong(format!("after a read or a FOREBAY.SYNC has shown {floor:?}"));
        }
        if let Some(at) =
            database.replaced_at(&key, version).filter(|at| database.reachable_since.max(*at) + limit < began)
        {
            wrong(format!("which was replaced at {at:.3?}"));
        }
        self.floors[row].set(self.floors[row].get().max(version));
    }
}
