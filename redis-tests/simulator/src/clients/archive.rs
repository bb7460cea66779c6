//! Keys that all replicas had before the first fault. They may be lost only with the memory of
//! nodes, and never without the error that says so.

use std::time::Duration;

use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::Clients;
use super::ledger::SYNCED_AFTER;
use crate::faults::Fault;
use crate::run::fail;
use crate::trace;

const KEYS: usize = 64;

/// Healthy replicas get a write within this time.
pub(super) const REPLICATED: Duration = Duration::from_millis(50);

impl Clients {
    pub(super) async fn write_archive(&self) {
        let pairs = String::from_iter((0..KEYS).map(|key| format!(" archive:{key} {key}")));
        assert_eq!(self.pool.call(self.world.any_member().name, &format!("MSET{pairs}")).await, Reply::ok());
        // A crash may take back unsynced writes without an error.
        sleep(if self.world.plan.appendfsync == Some("everysec") { SYNCED_AFTER } else { REPLICATED }).await;
    }

    pub(super) async fn check_archive(&self, faults: &[Fault]) {
        let keys = String::from_iter((0..KEYS).map(|key| format!(" archive:{key}")));
        let left = self.pool.call(self.world.any_member().name, &format!("EXISTS{keys}")).await;
        let destructive = faults.iter().filter(|fault| Fault::DESTRUCTIVE.contains(fault)).count();
        match left {
            Reply::Integer(left) if left == KEYS as i64 => {}
            _ if destructive == 0 => fail(format!("{left} of {KEYS} old keys are left, although no process has ended")),
            _ if self.lasts(0) => fail(format!("{left} of {KEYS} old keys are left, although few nodes have failed")),
            _ if !trace::has_loss() => {
                fail(format!("{left} of {KEYS} old keys are left, and no node has logged a loss"))
            }
            _ => {}
        }
    }
}
