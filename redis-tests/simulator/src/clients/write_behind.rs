//! Each acknowledged write of a group with `write = "behind"` reaches the database, in its order.

use std::time::Duration;

use forebay_redis_tests::checker::durability;
use forebay_redis_tests::checker::history::{Call, Event};
use forebay_redis_tests::reply::Reply;
use tokio::time::sleep;

use super::Clients;
use super::pool::outcome;
use crate::database::CARD;
use crate::faults::Fault;
use crate::run::fail;
use crate::system::now;

/// A slot that has moved holds its writes back for 5 s.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// The keys in use at one time. Each is given up after three seconds, so that later writes do not
/// hide a loss.
const KEYS: u32 = 12;
const NEXT_KEY: Duration = Duration::from_millis(250);

impl Clients {
    pub(super) async fn write_behind(&self, node: &'static str) {
        let key = rand::random_range(0..KEYS);
        if rand::random_bool(0.6) {
            self.write_note(node, now().div_duration_f64(NEXT_KEY) as u32 + key).await;
        } else {
            self.add_field(node, key).await;
        }
    }

    pub(crate) async fn write_note(&self, node: &'static str, key: u32) {
        let (began, value) = (now(), self.next_value());
        let outcome = outcome(&self.pool.call(node, &format!("SET note:{key} {value}")).await);
        let event = Event { client: 0, key, call: Call::Write(value), outcome, began, ended: now() };
        self.notes.borrow_mut().events.push(event);
    }

    /// No field is written twice, so the pending writes of all owners must be merged.
    pub(crate) async fn add_field(&self, node: &'static str, key: u32) {
        let (key, field) = (format!("{CARD}{key}"), format!("f{}", self.next_value()));
        if let Reply::Integer(_) = self.pool.call(node, &format!("HSET {key} {field} 1")).await {
            self.fields.borrow_mut().push((key, field));
        }
    }

    /// A write is lost with its journal if its replicas have failed, too.
    pub(super) async fn check_write_behind(&self, faults: &[Fault]) {
        if faults.contains(&Fault::LostDisk) && !self.lasts(0) {
            return;
        }
        let (history, end) = (self.notes.take(), now() + PATIENCE);
        let row = |key| (key, self.world.database.borrow().present(&format!("note:{key}")));
        let loss = || {
            let note = durability::losses(&history, &Vec::from_iter(history.keys().into_iter().map(row))).pop();
            let mut fields = self.fields.borrow_mut();
            fields.retain(|(key, field)| !self.world.database.borrow().has_field(key, field));
            note.map(|loss| loss.to_string()).or(fields.first().map(|(key, field)| format!("{key} lacks {field}")))
        };
        while let Some(loss) = loss() {
            if now() > end {
                fail(format!("a pending write has not reached the database: {loss}"));
            }
            sleep(PAUSE).await;
        }
    }
}
