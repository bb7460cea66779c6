//! Keys whose reads and writes must be linearizable within an era.

use std::time::Duration;

use forebay_redis_tests::checker::history::{Call, Event, Outcome};
use forebay_redis_tests::checker::linearizability;
use tokio::time::sleep;

use super::Clients;
use super::pool::outcome;
use crate::run::fail;
use crate::system::{millis, now};

/// The keys of one era. They are few, so that they become hot, and replicas take leases.
const KEYS: u32 = 3;

impl Clients {
    pub(super) async fn use_register(&self, node: &'static str) {
        let key = self.era() * KEYS + rand::random_range(0..KEYS);
        if rand::random_bool(0.88) { self.read_register(node, key).await } else { self.write_register(node, key).await }
    }

    pub(super) async fn check_registers(&self) {
        for machine in self.world.members() {
            for key in self.era() * KEYS..(self.era() + 1) * KEYS {
                self.read_register(machine.name, key).await;
            }
        }
        if let Some(violation) = linearizability::violations(&self.registers.borrow()).first() {
            fail(format!("a history is not linearizable. {violation}"));
        }
    }

    async fn read_register(&self, node: &'static str, key: u32) {
        let began = now();
        let outcome = outcome(&self.pool.call(node, &format!("GET r{key}")).await);
        self.record(Event { client: 0, key, call: Call::Read, outcome, began, ended: now() });
    }

    async fn write_register(&self, node: &'static str, key: u32) {
        let marker = self.beside(&format!("r{key}"), &format!("marker{}", self.next_value()));
        self.write_and_watch([node, node, self.world.any_member().name], key, &marker, millis(0..8)).await;
    }

    /// The same pipeline sets a marker. If a client sees the marker after `pause`, the write has
    /// ended, too, and a read follows. Each of the three requests has its node.
    pub(crate) async fn write_and_watch(&self, nodes: [&'static str; 3], key: u32, marker: &str, pause: Duration) {
        let (began, value, [writer, watcher, reader]) = (now(), self.next_value(), nodes);
        let writing = async {
            let replies = self.pool.take(writer).pipeline(&format!("SET r{key} {value}; SET {marker} {value}")).await;
            (outcome(&replies[0]), now())
        };
        let watching = async {
            sleep(pause).await;
            let Outcome::Seen(Some(_)) = outcome(&self.pool.call(watcher, &format!("GET {marker}")).await) else {
                return None;
            };
            let seen_at = now();
            self.read_register(reader, key).await;
            Some(seen_at)
        };
        let ((outcome, ended), marked) = tokio::join!(writing, watching);
        let ended = marked.map_or(ended, |marked| marked.min(ended));
        self.record(Event { client: 0, key, call: Call::Write(value), outcome, began, ended });
    }

    fn record(&self, mut event: Event) {
        if !self.lasts(event.key / KEYS) {
            event.outcome = Outcome::Unknown("its era has ended".to_owned());
        }
        self.registers.borrow_mut().events.push(event);
    }
}
