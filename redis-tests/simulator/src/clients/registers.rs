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

    /// The same pipeline sets a marker. If a client sees the marker, the write has ended, too.
    async fn write_register(&self, node: &'static str, key: u32) {
        let (began, value) = (now(), self.next_value());
        let marker = self.beside(&format!("r{key}"), &format!("marker{value}"));
        let writing = async {
            let replies = self.pool.take(node).pipeline(&format!("SET r{key} {value}; SET {marker} {value}")).await;
            (outcome(&replies[0]), now())
        };
        let ((outcome, ended), marked) = tokio::join!(writing, self.look_for_marker(node, &marker, key));
        let ended = marked.map_or(ended, |marked| marked.min(ended));
        self.record(Event { client: 0, key, call: Call::Write(value), outcome, began, ended });
    }

    async fn look_for_marker(&self, node: &'static str, marker: &str, key: u32) -> Option<Duration> {
        sleep(millis(0..8)).await;
        let Outcome::Seen(Some(_)) = outcome(&self.pool.call(node, &format!("GET {marker}")).await) else {
            return None;
        };
        let seen_at = now();
        self.read_register(self.world.any_member().name, key).await;
        Some(seen_at)
    }

    fn record(&self, mut event: Event) {
        if !self.lasts(event.key / KEYS) {
            event.outcome = Outcome::Unknown("its era has ended".to_owned());
        }
        self.registers.borrow_mut().events.push(event);
    }
}
