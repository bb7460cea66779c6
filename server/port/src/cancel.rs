//! Cancel requests. A client sends one on a new connection, with the key from its login.
//!
//! The port relays it to the server of that login. If the client's read waits for the cache,
//! Postgres has nothing to cancel yet. So the read goes to Postgres first.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;
use std::time::Duration;

use dashmap::DashMap;
use forebay_origin::Hop;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

use crate::Shared;

/// The time that an interrupted read gets to reach Postgres.
const HANDOVER_TIME: Duration = Duration::from_millis(100);

/// The bytes of a cancel request before its key.
const HEAD: usize = 8;

/// The connections, by the bodies of their `BackendKeyData`.
#[derive(Default)]
pub(crate) struct Cancels(DashMap<Vec<u8>, Arc<Target>>);

struct Target {
    /// The index of the connection's host.
    host: usize,
    is_waiting: AtomicBool,
    interrupt: Notify,
}

/// A connection's entry in [`Cancels`].
pub(crate) struct Registration {
    shared: Arc<Shared>,
    key: Vec<u8>,
    target: Arc<Target>,
}

impl Registration {
    pub(crate) fn new(shared: Arc<Shared>, key: Vec<u8>, host: usize) -> Registration {
        let target = Arc::new(Target { host, is_waiting: AtomicBool::new(false), interrupt: Notify::new() });
        shared.cancels.0.insert(key.clone(), Arc::clone(&target));
        Registration { shared, key, target }
    }

    /// `None` if the client cancels its statement first.
    #[inline]
    pub(crate) async fn unless_cancelled<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let mut wait = pin!(wait);
        if let Poll::Ready(done) = poll_fn(|context| Poll::Ready(wait.as_mut().poll(context))).await {
            return Some(done);
        }
        let interrupted = self.target.interrupt.notified();
        self.target.is_waiting.store(true, SeqCst);
        let done = tokio::select! {
            biased;
            done = wait => Some(done),
            () = interrupted => None,
        };
        self.target.is_waiting.store(false, SeqCst);
        done
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.cancels.0.remove(&self.key);
    }
}

/// Relays a whole cancel request. Returns when Postgres has closed its connection, as the client
/// expects.
pub(crate) async fn relay(shared: &Shared, request: &[u8], client: Hop) -> Option<()> {
    // Behind a load balancer, the connection may be one of another port.
    let target = shared.cancels.0.get(request.get(HEAD..)?).map(|target| Arc::clone(&target));
    if let Some(target) = target.as_ref().filter(|target| target.is_waiting.load(SeqCst)) {
        target.interrupt.notify_waiters();
        tokio::time::sleep(HANDOVER_TIME).await;
    }
    let host = target.map_or(shared.hosts.preferred(), |target| target.host);
    let mut socket = shared.upstream.dial(host, client).await.ok()?.socket;
    socket.write_all(request).await.ok()?;
    socket.flush().await.ok()?;
    socket.read(&mut [0]).await.ok().map(drop)
}
