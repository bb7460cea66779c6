//! Transactions that append one number to two lists. The append-only log must keep those that it has
//! promised, each once and in both lists.

use std::time::Duration;

use super::Clients;
use super::pool::number;
use crate::faults::Fault;
use crate::run::fail;
use crate::system::now;

const LEDGERS: u32 = 4;

/// After this time without a failure, a write is on the disks of all its nodes. It includes a glitch.
pub(super) const SYNCED_AFTER: Duration = Duration::from_millis(2200);

/// An acknowledged transaction.
pub(super) struct Posting {
    ledger: u32,
    value: u64,
    began: Duration,
    ended: Duration,
}

impl Clients {
    /// Returns true if the transaction was acknowledged.
    pub(crate) async fn post(&self, node: &'static str) -> bool {
        let (ledger, value, began) = (rand::random_range(0..LEDGERS), self.next_value(), now());
        let [one, other] = self.lists_of(ledger);
        let requests = format!("MULTI; RPUSH {one} {value}; RPUSH {other} {value}; EXEC");
        let reply = self.pool.take(node).pipeline(&requests).await.remove(3);
        let is_acknowledged = reply.items().is_some();
        self.refused_postings.borrow_mut().extend(reply.is_error("MISCONF").then_some(value));
        self.postings.borrow_mut().extend(is_acknowledged.then(|| Posting { ledger, value, began, ended: now() }));
        is_acknowledged
    }

    pub(super) async fn check_ledgers(&self, faults: &[Fault]) {
        // A drain gives up the disk of a node that is down.
        if self.world.plan.appendfsync.is_none() || faults.iter().any(|it| matches!(it, Fault::LostDisk | Fault::Drain))
        {
            return;
        }
        for ledger in 0..LEDGERS {
            let mut lists = Vec::new();
            for key in self.lists_of(ledger) {
                let list = self.pool.call(self.world.any_member().name, &format!("LRANGE {key} 0 -1")).await;
                lists.push(Vec::from_iter(list.items().unwrap_or_default().iter().filter_map(number)));
            }
            if lists[0] != lists[1] {
                fail(format!("ledger {ledger} has only a part of a transaction"));
            }
            let mut values = lists.remove(0);
            values.sort_unstable();
            if let Some(pair) = values.windows(2).find(|pair| pair[0] == pair[1]) {
                fail(format!("ledger {ledger} has {} twice", pair[0]));
            }
            if let Some(value) = self.refused_postings.borrow().iter().find(|it| values.binary_search(it).is_ok()) {
                fail(format!("ledger {ledger} has {value}, which was refused because of a bad disk"));
            }
            let postings = self.postings.borrow();
            let mut promised = postings.iter().filter(|posting| posting.ledger == ledger && self.is_promised(posting));
            if let Some(Posting { value, ended, .. }) = promised.find(|it| values.binary_search(&it.value).is_err()) {
                fail(format!("ledger {ledger} has lost {value}, which was acknowledged at {ended:.3?}"));
            }
        }
    }

    fn is_promised(&self, posting: &Posting) -> bool {
        let (plan, failures) = (&self.world.plan, self.world.failures.borrow());
        let is_calm = failures.iter().all(|it| it.end < posting.began || posting.ended + SYNCED_AFTER < it.start);
        plan.appendfsync == Some("always") && (plan.min_acks > 1 || plan.copies == 1) || is_calm
    }

    fn lists_of(&self, ledger: u32) -> [String; 2] {
        ["a", "b"].map(|name| self.beside(&format!("ledger{ledger}"), name))
    }
}
