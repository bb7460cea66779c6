//! Reads and commits through sidecars. Under any faults, a hit has each commit that has returned through any
//! sidecar, that its own sidecar has shown, or that is older than a barrier's lifetime.

use std::sync::LazyLock;
use std::time::Duration;

use forebay_origin::{Profile, QueryText};
use forebay_port::BARRIER_LIFETIME;
use tokio::time::sleep;

use super::Clients;
use crate::database::{ITEMS, item};
use crate::run::{REPORT, fail};
use crate::sidecar::Sidecar;
use crate::system::{TICK, millis, now};
use crate::trace;

/// The model ignores the SQL.
static DEFINITION: LazyLock<String> = LazyLock::new(|| {
    let text = QueryText::parse(b"SELECT v FROM items WHERE key = $1", b"").expect("a valid query");
    Profile::default().definition_of(&text.sql)
});

/// The longest wait of a commit at a sidecar that is not paused.
const LONGEST_COMMIT: Duration = Duration::from_millis(1010);

/// A cluster without faults gives a sidecar hits within this time.
const WARM_UP: Duration = Duration::from_secs(30);

impl Clients {
    /// Misses go to the database only at times, because each relayed read would hide a stale copy.
    pub(super) async fn use_sidecar(&self) {
        let sidecar = &self.world.sidecars[rand::random_range(0..self.world.sidecars.len())];
        let row = rand::random_range(0..ITEMS);
        if rand::random_ratio(1, 8 << row) {
            self.commit(sidecar, row).await;
        } else if !self.query(sidecar, row).await && rand::random_bool(0.1) {
            self.relay(sidecar).await;
        }
    }

    /// Changes a row, and waits for the sidecar's reply.
    pub(crate) async fn commit(&self, sidecar: &Sidecar, row: usize) {
        self.world.database.borrow_mut().update(item(row), Duration::ZERO);
        let (server, began) = (self.world.database.borrow().primary(), now());
        let is_confirmed = sidecar.call(async move |port| port.commit(&server).await).await;
        trace::request(format_args!("COMMIT through {} since {began:.3?} -> {is_confirmed:?}", sidecar.name));
        if sidecar.paused_until.get() < began && now() - began > LONGEST_COMMIT {
            fail(format!("a commit through {} has waited for {:?}", sidecar.name, now() - began));
        }
        if is_confirmed == Some(true) {
            self.committed_at.set(self.committed_at.get().max(began));
        }
    }

    /// Lets a client read the present rows from the database.
    pub(crate) async fn relay(&self, sidecar: &Sidecar) {
        let read_at = now();
        if sidecar.call(async |port| port.relay()).await.is_some() {
            sidecar.has_shown.set(sidecar.has_shown.get().max(read_at));
        }
    }

    /// True for a hit.
    pub(crate) async fn query(&self, sidecar: &Sidecar, row: usize) -> bool {
        let (key, name, began) = (item(row), sidecar.name, now());
        let floors = [
            (self.committed_at.get(), "a commit has returned"),
            (sidecar.has_shown.get(), "the sidecar has shown a later state"),
            (began.saturating_sub(BARRIER_LIFETIME), "each barrier has expired"),
        ];
        let parameters = format!("[{key:?}]");
        let rows = sidecar.call(async move |port| port.read(&DEFINITION, &parameters).await).await.flatten();
        trace::request(format_args!("SELECT {key} through {name} since {began:.3?} -> {rows:?}"));
        let Some(rows) = rows else { return false };
        REPORT.with_borrow_mut(|report| report.requests += 1);
        let (database, version) = (self.world.database.borrow(), String::from_utf8_lossy(&rows).parse().ok());
        let wrong =
            |why: &str| fail(format!("a query of {key} through {name} since {began:.3?} returns {version:?}{why}"));
        if version.is_some_and(|xid| !database.has_version(&key, xid)) {
            wrong(", which was never committed");
        }
        let replaced_at = database.replaced_at(&key, version);
        if let Some((_, event)) = floors.iter().find(|(floor, _)| replaced_at.is_some_and(|at| at < *floor)) {
            wrong(&format!(" after {event}"));
        }
        sidecar
            .has_shown
            .set(sidecar.has_shown.get().max(version.map(|xid| database.visible_at(xid)).unwrap_or_default()));
        true
    }

    /// Reads the row until the sidecar answers from a local copy.
    pub(crate) async fn await_local_copy(&self, sidecar: &Sidecar, row: usize) {
        let local_hits = || sidecar.counters.local_hits.load(std::sync::atomic::Ordering::Relaxed);
        let (before, end) = (local_hits(), now() + WARM_UP);
        while !self.query(sidecar, row).await || local_hits() == before {
            if now() > end {
                fail(format!("{} keeps no local copy", sidecar.name));
            }
            sleep(TICK + millis(0..20)).await;
        }
    }

    pub(super) async fn check_sidecars(&self) {
        for sidecar in &self.world.sidecars {
            for row in 0..ITEMS {
                self.await_local_copy(sidecar, row).await;
            }
        }
    }
}
