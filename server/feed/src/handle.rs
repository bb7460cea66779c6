//! The handle of an open feed.

use std::sync::Arc;

use forebay_origin::DerivedGroups;
use forebay_tasks::TaskFailed;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::change::{FeedEvent, FeedPosition};
use super::status::{FeedState, FeedStatus, Health};
use crate::runtime::barrier::{Barrier, BarrierError, Barriers};
use crate::runtime::context::Waiting;

/// An open feed. Dropping it ends the feed. The next feed leader, the node that then reads the
/// feed, gets unconfirmed changes again, or a [`Gap`](super::Gap) in their place.
#[derive(Debug)]
pub struct ChangeFeed {
    pub(super) events: mpsc::Receiver<Waiting>,
    pub(super) confirmed: watch::Sender<FeedPosition>,
    pub(super) barriers: Barriers,
    pub(super) derived: watch::Receiver<Arc<DerivedGroups>>,
    pub(super) health: Arc<Health>,
    pub(super) closing: CancellationToken,
    pub(super) task: JoinHandle<Result<(), TaskFailed>>,
}

/// Reads the status of a feed, and confirms its events, from other tasks.
#[derive(Debug, Clone)]
pub struct FeedView {
    health: Arc<Health>,
    confirmed: watch::Sender<FeedPosition>,
    barriers: Barriers,
}

impl ChangeFeed {
    /// The next event. [`FeedEvent`] describes the order of the events. `None` when the feed's
    /// task has ended or failed. Dropping the future loses no event.
    pub async fn next(&mut self) -> Option<FeedEvent> {
        self.events.recv().await.map(|waiting| waiting.event)
    }

    /// Confirms that all events up to this position are applied. If the feed reads the write-ahead
    /// log, Postgres may then drop the log of their changes.
    pub fn confirm(&self, position: FeedPosition) {
        raise(&self.confirmed, position);
    }

    /// The rules of the feed's groups. It signals each catalog snapshot of the tables, before the first event
    /// that follows the new rules.
    pub fn derived(&self) -> watch::Receiver<Arc<DerivedGroups>> {
        self.derived.clone()
    }

    /// Answers the callers that wait for this barrier. All earlier events must be applied.
    pub fn pass(&self, barrier: Barrier) {
        self.barriers.pass(barrier);
    }

    /// Returns a second handle for status, confirmations and barriers.
    pub fn view(&self) -> FeedView {
        FeedView {
            health: Arc::clone(&self.health),
            confirmed: self.confirmed.clone(),
            barriers: self.barriers.clone(),
        }
    }

    /// The current health and counters.
    pub fn status(&self) -> FeedStatus {
        self.health.status()
    }

    /// Ends the feed and waits for its task. A lasting replication slot stays for the next feed
    /// leader, and a temporary one stays for a few seconds.
    pub async fn close(mut self) {
        self.closing.cancel();
        // Wakes the task if it waits for room in the queue.
        self.events.close();
        let _ended = (&mut self.task).await;
        self.health.update(|status| status.state = FeedState::Closed);
    }
}

impl FeedView {
    /// See [`ChangeFeed::confirm`].
    pub fn confirm(&self, position: FeedPosition) {
        raise(&self.confirmed, position);
    }

    /// Waits until the events of all commits that the primary has acknowledged so far are applied.
    /// The caller sets a time limit. The feed `kafka` has no barriers, and never answers.
    ///
    /// # Errors
    /// When the feed is down or closed, or cannot report the changes of some groups.
    pub async fn barrier(&self) -> Result<(), BarrierError> {
        self.barrier_at(None).await
    }

    /// As [`Self::barrier`]. If the caller knows the server that has its commits, no login has to
    /// show where the primary's URL leads.
    ///
    /// # Errors
    /// As for [`Self::barrier`].
    pub async fn barrier_at(&self, server: Option<&forebay_origin::ServerId>) -> Result<(), BarrierError> {
        self.barriers.wait(server).await
    }

    /// The [position](forebay_origin::Snapshot::position) up to which barriers have covered the
    /// commits.
    pub fn position(&self) -> u64 {
        self.barriers.position()
    }

    /// Shows in the status that the feed has stopped for this reason.
    pub fn fail(&self, reason: &str) {
        self.health.update(|status| status.fail(reason.to_owned()));
    }

    /// See [`ChangeFeed::status`].
    pub fn status(&self) -> FeedStatus {
        self.health.status()
    }
}

impl Drop for ChangeFeed {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

fn raise(confirmed: &watch::Sender<FeedPosition>, position: FeedPosition) {
    confirmed.send_if_modified(|now| {
        let rises = position > *now;
        *now = position.max(*now);
        rises
    });
}
