//! Limits the connections of a listener, so that silent ones cannot keep others out.
//!
//! A listener that only stops accepting at its limit can be filled by any stranger, and then fails
//! its health checks. Here a new connection takes the place of a waiting connection. The address
//! with the most connections loses the connection that has waited longest for its client. So no
//! address can keep more than its share while another address needs room.
//!
//! A connection whose request runs needs no place. So slow requests leave room for health checks.

use std::collections::HashMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A connection keeps its place for at least this long, so that its client can send a request.
const MIN_CONNECTION_AGE: Duration = Duration::from_millis(100);

/// The time between two looks for room while no connection can be closed.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The connections of one listener.
pub struct ConnectionLimit {
    most: usize,
    /// The number of connections whose request runs.
    busy: AtomicUsize,
    open: Mutex<OpenConnections>,
}

#[derive(Default)]
struct OpenConnections {
    last_id: u64,
    by_id: HashMap<u64, Arc<State>>,
    by_source: HashMap<IpAddr, usize>,
}

struct State {
    source: IpAddr,
    /// Since when the connection waits for its client. `None` while a request runs.
    waits_since: Mutex<Option<Instant>>,
    is_displaced: AtomicBool,
    task: AtomicWaker,
}

/// A connection's place. Dropping it frees the place.
pub struct Admitted {
    limit: Arc<ConnectionLimit>,
    id: u64,
    state: Arc<State>,
}

/// While this value exists, the connection is not closed to make room.
pub struct Busy(Arc<Admitted>);

impl ConnectionLimit {
    pub fn new(most: usize) -> Arc<ConnectionLimit> {
        Arc::new(ConnectionLimit { most, busy: AtomicUsize::new(0), open: Mutex::default() })
    }

    /// Finds a place for a connection that was just accepted. Waits while all places are taken by
    /// new connections.
    pub async fn admit(self: &Arc<Self>, client: IpAddr) -> Admitted {
        while self.count() >= self.most && !self.make_room() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let (source, waits_since) = (source_of(client), Mutex::new(Some(Instant::now())));
        let state = Arc::new(State { source, waits_since, is_displaced: false.into(), task: AtomicWaker::new() });
        let id = self.open.lock().insert(Arc::clone(&state));
        Admitted { limit: Arc::clone(self), id, state }
    }

    /// Displaces a waiting connection. Returns false if none has waited long enough.
    pub fn make_room(&self) -> bool {
        let mut open = self.open.lock();
        let waiting = open.by_id.iter().filter_map(|(id, state)| {
            Some((open.by_source[&state.source], std::cmp::Reverse((*state.waits_since.lock())?), *id))
        });
        let chosen = waiting.max().filter(|(_, since, _)| since.0.elapsed() >= MIN_CONNECTION_AGE);
        let Some(state) = chosen.and_then(|(.., id)| open.remove(id)) else { return false };
        state.is_displaced.store(true, Relaxed);
        state.task.wake();
        true
    }

    /// The number of places that are taken.
    pub fn count(&self) -> usize {
        self.open.lock().by_id.len().saturating_sub(self.busy.load(Relaxed))
    }
}

impl OpenConnections {
    fn insert(&mut self, state: Arc<State>) -> u64 {
        self.last_id += 1;
        *self.by_source.entry(state.source).or_default() += 1;
        self.by_id.insert(self.last_id, state);
        self.last_id
    }

    fn remove(&mut self, id: u64) -> Option<Arc<State>> {
        let state = self.by_id.remove(&id)?;
        match self.by_source.get_mut(&state.source) {
            Some(count @ 2..) => *count -= 1,
            _ => _ = self.by_source.remove(&state.source),
        }
        Some(state)
    }
}

impl Admitted {
    /// Waits until the connection must close, because another one has taken its place. A request
    /// that began in the meantime ends first.
    pub async fn displaced(&self) {
        poll_fn(|context| {
            self.state.task.register(context.waker());
            let must_close = self.state.is_displaced.load(Relaxed) && self.state.waits_since.lock().is_some();
            if must_close { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Notes that a request runs. `None` if `most` requests run already.
    pub fn busy(self: &Arc<Self>, most: usize) -> Option<Busy> {
        self.limit.busy.try_update(Relaxed, Relaxed, |busy| (busy < most).then_some(busy + 1)).ok()?;
        *self.state.waits_since.lock() = None;
        Some(Busy(Arc::clone(self)))
    }

    /// Frees the place of a connection that stays open, because its caller is now known.
    pub fn release(&self) {
        self.limit.open.lock().remove(self.id);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.release();
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Admitted { limit, state, .. } = &*self.0;
        limit.busy.fetch_sub(1, Relaxed);
        *state.waits_since.lock() = Some(Instant::now());
        if state.is_displaced.load(Relaxed) {
            state.task.wake();
        }
    }
}

/// One machine can use all addresses of an IPv6 network, so these count as one.
fn source_of(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    async fn admit(limit: &Arc<ConnectionLimit>, client: &str) -> Arc<Admitted> {
        limit.admit(client.parse().expect("an address")).await.into()
    }

    fn displaced<const N: usize>(connections: [&Admitted; N]) -> [bool; N] {
        connections.map(|connection| connection.displaced().now_or_never().is_some())
    }

    #[tokio::test]
    async fn the_oldest_connection_of_the_address_with_the_most_makes_room() {
        let limit = ConnectionLimit::new(3);
        let single = admit(&limit, "10.0.0.1").await;
        let (older, newer) = (admit(&limit, "2001:db8::1").await, admit(&limit, "2001:db8::2").await);
        let _new = admit(&limit, "10.0.0.2").await;
        assert_eq!(displaced([&single, &older, &newer]), [false, true, false]);
        assert_eq!(limit.count(), 3);
    }

    #[tokio::test]
    async fn a_connection_with_a_running_request_stays_and_needs_no_place() {
        let limit = ConnectionLimit::new(1);
        let running = admit(&limit, "10.0.0.1").await;
        let _request = running.busy(2);
        let idle = admit(&limit, "10.0.0.1").await;
        let _new = admit(&limit, "10.0.0.1").await;
        assert_eq!(displaced([&running, &idle]), [false, true]);
        assert!(idle.busy(1).is_none());
        let late_request = idle.busy(2);
        assert_eq!(displaced([&idle]), [false]);
        drop(late_request);
        assert_eq!(displaced([&idle]), [true]);
    }

    #[tokio::test]
    async fn an_ended_connection_leaves_nothing_behind() {
        let limit = ConnectionLimit::new(1);
        drop(admit(&limit, "10.0.0.1").await);
        assert!(limit.count() == 0 && limit.open.lock().by_source.is_empty());
    }
}
