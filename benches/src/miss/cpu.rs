//! The CPU time of the servers during a turn.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use super::database::{Database, role};
use super::plan::Route;
use crate::processor::{CpuTime, ProcessId, running_time};

/// The servers of a route.
pub(super) struct Servers<'s> {
    pub(super) route: Route,
    pub(super) database: &'s Database,
    pub(super) cache: Option<ProcessId>,
    pub(super) pooler: Option<ProcessId>,
}

/// The CPU time of each process since its start.
pub(super) struct Reading {
    cache: Duration,
    pooler: Duration,
    postgres: BTreeMap<ProcessId, Duration>,
}

/// The CPU time between two readings.
pub(super) struct Used {
    pub(super) cache: Duration,
    pub(super) pooler: Duration,
    pub(super) postgres: Duration,
}

impl Servers<'_> {
    pub(super) fn read(&self) -> Reading {
        let total = |process: Option<ProcessId>| process.map(|process| CpuTime::of(process).total).unwrap_or_default();
        let postgres = self.database.processes().into_iter().filter(|&process| !self.serves_another_route(process));
        let postgres = postgres.filter_map(|process| Some((process, running_time(process)?))).collect();
        Reading { cache: total(self.cache), pooler: total(self.pooler), postgres }
    }

    pub(super) fn used_since(&self, before: &Reading) -> Used {
        let after = self.read();
        let ended = before.postgres.keys().filter(|process| !after.postgres.contains_key(process)).count();
        if ended > 0 {
            eprintln!("{}: {ended} backends exited during the turn, so Postgres' CPU time is too low", self.route);
        }
        let earlier = |process| before.postgres.get(process).copied().unwrap_or_default();
        Used {
            cache: after.cache.saturating_sub(before.cache),
            pooler: after.pooler.saturating_sub(before.pooler),
            postgres: after.postgres.iter().map(|(process, time)| time.saturating_sub(earlier(process))).sum(),
        }
    }

    /// True for the backends and the change feed of a node that waits for its turn.
    fn serves_another_route(&self, process: ProcessId) -> bool {
        let title = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
        let title = String::from_utf8_lossy(&title);
        Route::NODES.into_iter().any(|node| node != self.route && title.contains(&role(node)))
    }
}
