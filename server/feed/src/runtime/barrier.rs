//! Barriers tell when the commits up to a moment have taken effect.
//!
//! **Invariant.** *A feed sends a [`Barrier`] after the events of all commits that the primary had
//! acknowledged when the barrier was requested.* That includes the gaps of migrations. The receiver
//! *passes* the barrier when it has applied all earlier events.
//!
//! Requests are numbered. A feed works on one barrier at a time, and that barrier answers all
//! requests up to its start. So any number of concurrent callers cause two barriers at most.

use std::sync::Arc;
use std::time::Duration;

use forebay_origin::ServerId;
use forebay_origin::internals::SessionError;
use tokio::sync::watch;

use super::verifier::ServerVerifier;
use crate::status::{Health, count};

/// The interval at which a waiting caller checks whether the feed has failed.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// A mark among the events of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Barrier {
    /// The last request that it answers.
    number: u64,
    /// The server whose commits it covers.
    server: Option<ServerId>,
    /// The [position](forebay_origin::Snapshot::position) of a snapshot whose commits it covers, or
    /// 0.
    position: u64,
    outcome: Result<(), BarrierError>,
}

/// The reason why a commit may not have taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BarrierError {
    /// The feed cannot report the changes of these groups. The barrier holds for the other groups.
    Excluded { groups: Vec<String>, reason: String },
    /// The feed has failed, or the database has refused the barrier's query.
    Down(String),
    /// The feed was closed.
    Closed,
}

/// The callers' side of a feed's barriers.
#[derive(Debug, Clone)]
pub(crate) struct Barriers {
    requested: watch::Sender<u64>,
    passed: watch::Sender<Barrier>,
    verifier: Arc<ServerVerifier>,
    health: Arc<Health>,
}

/// The feed's side of its barriers.
#[derive(Debug)]
pub(crate) struct BarrierRequests {
    requested: watch::Receiver<u64>,
    /// The number of the last barrier that was sent. If the feed starts again before it has sent a
    /// barrier, the requests of that barrier are still open.
    answered: u64,
    verifier: Arc<ServerVerifier>,
    health: Arc<Health>,
}

impl Barriers {
    pub(crate) fn new(health: &Arc<Health>, verifier: &Arc<ServerVerifier>) -> (Barriers, BarrierRequests) {
        let (requested, received) = watch::channel(0);
        let passed = watch::Sender::new(Barrier { number: 0, server: None, position: 0, outcome: Ok(()) });
        let (health, verifier) = (Arc::clone(health), Arc::clone(verifier));
        let requests = BarrierRequests {
            requested: received,
            answered: 0,
            verifier: Arc::clone(&verifier),
            health: Arc::clone(&health),
        };
        (Barriers { requested, passed, verifier, health }, requests)
    }

    /// Waits until a new barrier is passed on the server that the primary's URL leads to, or on
    /// the `wanted` one.
    pub(crate) async fn wait(&self, wanted: Option<&ServerId>) -> Result<(), BarrierError> {
        loop {
            match self.verifier.confirm(wanted, self.request()).await.map_err(BarrierError::Down)? {
                Some(outcome) => return outcome,
                None => tokio::time::sleep(CHECK_INTERVAL).await,
            }
        }
    }

    /// Requests a barrier, and waits until it is passed. Also returns its server.
    async fn request(&self) -> (Option<ServerId>, Result<(), BarrierError>) {
        let mut number = 0;
        self.requested.send_modify(|last| {
            *last += 1;
            number = *last;
        });
        let mut passed = self.passed.subscribe();
        loop {
            if self.requested.is_closed() {
                return (None, Err(BarrierError::Closed));
            }
            if let Some(failure) = self.health.failure() {
                return (None, Err(BarrierError::Down(failure)));
            }
            let passing = passed.wait_for(|barrier| barrier.number >= number);
            if let Ok(Ok(barrier)) = tokio::time::timeout(CHECK_INTERVAL, passing).await {
                return (barrier.server.clone(), barrier.outcome.clone());
            }
        }
    }

    /// The position of the last barrier that was passed.
    pub(crate) fn position(&self) -> u64 {
        self.passed.borrow().position
    }

    pub(crate) fn pass(&self, barrier: Barrier) {
        self.passed.send_replace(barrier);
    }
}

impl BarrierRequests {
    pub(crate) fn has_open(&self) -> bool {
        *self.requested.borrow() > self.answered
    }

    /// Waits for an open request, and returns the number of the latest one. Dropping the future
    /// loses nothing.
    pub(crate) async fn next(&mut self) -> u64 {
        let answered = self.answered;
        match self.requested.wait_for(|last| *last > answered).await.map(|last| *last).ok() {
            Some(number) => number,
            None => std::future::pending().await,
        }
    }

    /// Returns the barrier for the requests up to `number`. The feed must send it as its next event.
    pub(crate) fn answer(&mut self, number: u64, position: u64, refusal: Option<SessionError>) -> Barrier {
        let position = if refusal.is_some() { 0 } else { position };
        self.answered = number;
        count(&self.health.counters.barriers);
        let outcome = match (refusal, self.health.exclusion()) {
            (Some(error), _) => Err(BarrierError::Down(error.to_string())),
            (None, Some((groups, reason))) => Err(BarrierError::Excluded { groups, reason }),
            (None, None) => Ok(()),
        };
        Barrier { number, server: self.verifier.server(), position, outcome }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn a_barrier_answers_only_the_requests_before_its_start() {
        let (barriers, mut requests) =
            Barriers::new(&Arc::default(), &Arc::new(ServerVerifier::new(None, &Arc::default())));
        let [mut first, mut second, mut late] = [(); 3].map(|()| barriers.wait(None).boxed());
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        let begun = requests.next().await;
        assert!(poll!(&mut late).is_pending());
        barriers.pass(requests.answer(begun, 0, None));
        assert_eq!((first.await, second.await), (Ok(()), Ok(())));
        assert!(poll!(&mut late).is_pending());
        assert_eq!(requests.next().await, begun + 1);
        drop(requests);
        assert_eq!(late.await, Err(BarrierError::Closed));
    }
}
