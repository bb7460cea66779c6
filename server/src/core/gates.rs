//! The node's shutdown, and `CLIENT PAUSE`. Requests wait or are refused meanwhile.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8};

use forebay_store::UnixMillis;
use tokio::sync::Notify;

use crate::base::clock::Clock;

/// The node's shutdown and `CLIENT PAUSE`, which affect all connections.
#[derive(Default)]
pub struct Gates {
    /// True once the process has begun to shut down.
    draining: AtomicBool,
    /// True while the node reads its snapshot and its log.
    pub is_restoring: AtomicBool,
    shutdown: Notify,
    pause: Pause,
}

/// `CLIENT PAUSE`.
#[derive(Default)]
struct Pause {
    mode: AtomicU8,
    until: AtomicI64,
    over: Notify,
}

/// The requests that `CLIENT PAUSE` delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum PauseMode {
    Off = 0,
    Writes = 1,
    All = 2,
}

impl Gates {
    /// Marks the node as draining, until the process ends. `/health` reports this.
    pub fn drain(&self) {
        self.draining.store(true, Relaxed);
    }

    /// Asks the process for an orderly shutdown, as SIGTERM does.
    pub fn request_shutdown(&self) {
        self.shutdown.notify_one();
    }

    /// Waits for [`Gates::request_shutdown`].
    pub async fn shutdown_requested(&self) {
        self.shutdown.notified().await;
    }

    /// True if the process is shutting down.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Relaxed)
    }

    /// Delays requests until `until`. During a pause, another call can only extend it or delay more
    /// requests, as in Redis.
    pub fn pause(&self, mode: PauseMode, until: UnixMillis, now: UnixMillis) {
        if self.pause.until.load(Relaxed) > now {
            self.pause.until.fetch_max(until, Relaxed);
            self.pause.mode.fetch_max(mode as u8, Relaxed);
        } else {
            self.pause.until.store(until, Relaxed);
            self.pause.mode.store(mode as u8, Relaxed);
        }
    }

    /// Ends a pause.
    pub fn unpause(&self) {
        self.pause.mode.store(PauseMode::Off as u8, Relaxed);
        self.pause.until.store(0, Relaxed);
        self.pause.over.notify_waiters();
    }

    /// The pause under way, and when it ends.
    pub fn paused(&self, now: UnixMillis) -> Option<(PauseMode, UnixMillis)> {
        let until = self.pause.until.load(Relaxed);
        match (self.pause.mode.load(Relaxed), until > now) {
            (1, true) => Some((PauseMode::Writes, until)),
            (2, true) => Some((PauseMode::All, until)),
            _ => None,
        }
    }

    /// Waits for the end of the pause.
    pub(crate) async fn unpaused(&self, clock: &Clock) {
        loop {
            let over = self.pause.over.notified();
            let now = clock.unix_millis();
            let Some((_, until)) = self.paused(now) else {
                return;
            };
            let left = std::time::Duration::from_millis((until - now) as u64);
            // Look again even if the time is over, because the pause may have been extended.
            let _elapsed = tokio::time::timeout(left, over).await;
        }
    }

    /// True if a pause holds back requests that write, or all requests.
    #[inline]
    pub(crate) fn holds(&self, writes: bool, now: UnixMillis) -> bool {
        match self.pause.mode.load(Relaxed) {
            0 => false,
            mode => (writes || mode == PauseMode::All as u8) && self.pause.until.load(Relaxed) > now,
        }
    }
}
