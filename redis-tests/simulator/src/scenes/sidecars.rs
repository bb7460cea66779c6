//! Scenes in which one guard keeps a sidecar from answering with an outdated result.

use std::time::Duration;

use super::SECOND;
use super::stage::Stage;
use crate::database::{ITEMS, item};
use crate::faults::{Fault, Faults};
use crate::run::fail;
use crate::sidecar::Sidecar;
use crate::system::now;

/// The longest wait of a commit that no sidecar delays.
const QUICK: Duration = Duration::from_millis(100);

impl Stage {
    pub(super) async fn query_after_commit(&self, faults: &mut Faults, lag: Duration) {
        let [reader, writer] = self.warm_sidecars().await;
        self.stall_feed(faults, lag).await;
        self.clients.commit(writer, self.row).await;
        self.clients.query(reader, self.row).await;
    }

    pub(super) async fn query_while_cut_off(&self) {
        let [reader, writer] = self.warm_sidecars().await;
        for node in self.world.members() {
            self.world.links.borrow_mut().cut(node.name, reader.name, 2 * SECOND);
        }
        self.clients.commit(writer, self.row).await;
        self.clients.query(reader, self.row).await;
    }

    pub(super) async fn query_after_sign(&self, faults: &mut Faults) {
        let [reader, _] = self.warm_sidecars().await;
        self.stall_feed(faults, SECOND).await;
        self.update_row();
        self.clients.relay(reader).await;
        self.clients.query(reader, self.row).await;
    }

    pub(super) async fn query_after_load(&self, faults: &mut Faults) {
        let ([reader, _], other_row) = (self.warm_sidecars().await, (self.row + 1) % ITEMS);
        self.stall_feed(faults, SECOND).await;
        self.update_row();
        self.world.database.borrow_mut().update(item(other_row), Duration::ZERO);
        assert!(self.clients.query(reader, other_row).await, "the other row is not loaded");
        self.clients.query(reader, self.row).await;
    }

    /// A lost sidecar delays only the first commit, and one that stops gracefully delays none.
    pub(super) async fn lost_sidecar(&self, faults: &mut Faults) {
        for fault in [Fault::PausedSidecar, Fault::KilledSidecar, Fault::TerminatedSidecar] {
            let [reader, writer] = self.warm_sidecars().await;
            faults.strike_sidecar(fault, reader, 2 * SECOND);
            if fault != Fault::TerminatedSidecar {
                self.clients.commit(writer, self.row).await;
            }
            let began = now();
            self.clients.commit(writer, self.row).await;
            if now() - began > QUICK {
                fail(format!("{fault:?} delays a further commit by {:?}", now() - began));
            }
            self.clients.query(reader, self.row).await;
        }
    }

    /// Both have a local copy of the row, and know which guards are off.
    async fn warm_sidecars(&self) -> [&'static Sidecar; 2] {
        let (sidecars, end) = ([0, 1].map(|index| &self.world.sidecars[index]), now() + 3 * SECOND);
        self.update_row();
        self.sync().await;
        while now() < end {
            for sidecar in sidecars {
                self.clients.await_local_copy(sidecar, self.row).await;
            }
        }
        for sidecar in sidecars.iter().rev() {
            self.clients.await_local_copy(sidecar, self.row).await;
        }
        sidecars
    }
}
