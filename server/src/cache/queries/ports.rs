//! The Postgres ports that are in use, with their counters. Each sends them with its request for facts.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use forebay_port::PortStatus;

/// A port is forgotten after this time without a request. It may be idle, or gone.
const LIFETIME: Duration = Duration::from_secs(60);

const MAX_PORTS: usize = 1024;

#[derive(Default)]
pub struct KnownPorts {
    /// By their ids, each with the time of its last status.
    ports: HashMap<u64, (PortStatus, Instant)>,
}

impl KnownPorts {
    pub fn note(&mut self, status: PortStatus, now: Instant) {
        if self.ports.len() >= MAX_PORTS {
            self.ports.retain(|_, (_, at)| now - *at < LIFETIME);
        }
        if status.is_plausible() && (self.ports.len() < MAX_PORTS || self.ports.contains_key(&status.id)) {
            self.ports.insert(status.id, (status, now));
        }
    }

    /// Empties the list, for a report to the feed leader.
    pub(super) fn take(&mut self) -> Vec<PortStatus> {
        self.ports.drain().map(|(_, (status, _))| status).collect()
    }

    pub(super) fn list(&self, now: Instant) -> Vec<PortStatus> {
        let recent = self.ports.values().filter(|(_, at)| now - *at < LIFETIME);
        let mut ports = Vec::from_iter(recent.map(|(status, _)| status.clone()));
        ports.sort_by(|one, other| (&one.host, one.id).cmp(&(&other.host, other.id)));
        ports
    }
}
