//! `client-output-buffer-limit`: how many bytes of replies a client may leave unread before its
//! connection is closed.
//!
//! While a client does not read its replies, its requests do not run. So the buffer has the replies
//! of one batch at most. The hard limit closes connections whose replies are too large. The soft
//! limit closes connections whose clients read too slowly.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;
use forebay_store::UnixMillis;

/// The limits of one class of clients: the hard limit and the soft limit in bytes, and the seconds
/// for which the soft limit may be exceeded. A limit of 0 bytes means no limit.
pub type Class = [u64; 3];

/// The names of the classes. The limits of `normal` apply to replies, and those of `pubsub` to
/// messages. Those of `slave` can be set and read with `CONFIG`, but have no effect.
pub const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];

/// Redis' defaults (redis.conf).
const DEFAULTS: [Class; 3] = [[0, 0, 0], [256 << 20, 64 << 20, 60], [32 << 20, 8 << 20, 60]];

/// A connection is closed if its client has read nothing for this time, in milliseconds, and the
/// node has no room for the client's next requests. Some clients read only after they have sent all
/// requests, so both sides could wait for ever.
pub const BLOCKED: UnixMillis = 60_000;

/// The limits of all classes.
pub struct OutputLimits {
    classes: ArcSwap<[Class; 3]>,
    // The limits of the normal class once more, because requests read them faster from here.
    hard: AtomicUsize,
    soft: AtomicUsize,
    soft_seconds: AtomicU64,
}

/// The bytes of replies that a client has not read, and when it stopped reading.
#[derive(Default)]
pub struct Unsent {
    bytes: AtomicUsize,
    /// When the connection last began to stall; 0 if it does not stall.
    since: AtomicI64,
    /// The time at which the node ran out of room for the client's next requests. 0 if it has room,
    /// or if a byte was sent or received after that time. Valid while the connection stalls.
    blocked_since: AtomicI64,
}

impl OutputLimits {
    /// The limits of all classes.
    pub fn all(&self) -> [Class; 3] {
        **self.classes.load()
    }

    /// The limits for messages of channels and for MONITOR.
    pub fn of_subscribers(&self) -> Class {
        self.classes.load()[2]
    }

    /// Replaces the limits of all classes.
    pub fn set(&self, classes: [Class; 3]) {
        let [hard, soft, seconds] = classes[0];
        self.hard.store(hard as usize, Relaxed);
        self.soft.store(soft as usize, Relaxed);
        self.soft_seconds.store(seconds, Relaxed);
        self.classes.store(classes.into());
    }

    /// The hard limit, in bytes. `usize::MAX` if there is none.
    #[inline]
    pub fn allowed(&self) -> usize {
        match self.hard.load(Relaxed) {
            0 => usize::MAX,
            hard => hard,
        }
    }

    /// True if this many unsent bytes are above the hard limit.
    #[inline]
    pub fn forbid(&self, unsent: usize) -> bool {
        unsent > self.allowed()
    }

    /// True if a connection has been above the soft limit for too long.
    pub fn are_exceeded_too_long(&self, unsent: &Unsent, now: UnixMillis) -> bool {
        let (soft, since) = (self.soft.load(Relaxed), unsent.since.load(Relaxed));
        let allowed_millis = self.soft_seconds.load(Relaxed) as i64 * 1000;
        soft > 0 && since > 0 && unsent.bytes() > soft && now - since >= allowed_millis
    }
}

impl Default for OutputLimits {
    fn default() -> OutputLimits {
        let limits = OutputLimits {
            classes: ArcSwap::from_pointee(DEFAULTS),
            hard: AtomicUsize::new(0),
            soft: AtomicUsize::new(0),
            soft_seconds: AtomicU64::new(0),
        };
        limits.set(DEFAULTS);
        limits
    }
}

impl Unsent {
    /// The bytes of replies that are not sent.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Notes that the client does not read its replies, and that this many bytes are not sent yet.
    pub fn stalled(&self, bytes: usize, now: UnixMillis) {
        self.bytes.store(bytes, Relaxed);
        if self.since.load(Relaxed) == 0 {
            self.since.store(now, Relaxed);
            self.moved();
        }
    }

    /// The milliseconds since the connection began to stall. 0 if it does not stall.
    pub fn stalled_for(&self, now: UnixMillis) -> UnixMillis {
        match self.since.load(Relaxed) {
            0 => 0,
            since => now - since,
        }
    }

    /// Notes that there is no room for the client's next requests.
    pub fn blocked(&self, now: UnixMillis) {
        if self.blocked_since.load(Relaxed) == 0 {
            self.blocked_since.store(now, Relaxed);
        }
    }

    /// Notes that the client has read or sent something.
    pub fn moved(&self) {
        self.blocked_since.store(0, Relaxed);
    }

    /// True if nothing could be sent or received for [`BLOCKED`].
    pub fn is_blocked_too_long(&self, now: UnixMillis) -> bool {
        let since = self.blocked_since.load(Relaxed);
        self.bytes() > 0 && since > 0 && now - since >= BLOCKED
    }

    /// Notes that all replies are sent.
    #[inline]
    pub fn sent(&self) {
        self.bytes.store(0, Relaxed);
        self.since.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_limits_no_connection_is_closed() {
        let limits = OutputLimits::default();
        let unsent = Unsent::default();
        unsent.stalled(usize::MAX, 1);
        assert!(!limits.forbid(usize::MAX) && !limits.are_exceeded_too_long(&unsent, i64::MAX));
    }

    #[test]
    fn the_hard_limit_applies_at_once_and_the_soft_limit_after_its_time() {
        let limits = OutputLimits::default();
        limits.set([[1000, 100, 5], DEFAULTS[1], DEFAULTS[2]]);
        assert!(limits.forbid(1001) && !limits.forbid(1000));
        let unsent = Unsent::default();
        unsent.stalled(101, 1_000);
        unsent.stalled(101, 4_000);
        assert!(!limits.are_exceeded_too_long(&unsent, 5_999));
        assert!(limits.are_exceeded_too_long(&unsent, 6_000));
        unsent.sent();
        assert!(!limits.are_exceeded_too_long(&unsent, 60_000));
    }

    #[test]
    fn a_client_is_blocked_until_a_byte_moves() {
        let unsent = Unsent::default();
        unsent.stalled(1, 1);
        assert!(!unsent.is_blocked_too_long(1 + BLOCKED), "there is room for its requests");
        unsent.blocked(5);
        unsent.blocked(9);
        assert!(!unsent.is_blocked_too_long(4 + BLOCKED) && unsent.is_blocked_too_long(5 + BLOCKED));
        unsent.moved();
        assert!(!unsent.is_blocked_too_long(5 + BLOCKED));
        unsent.blocked(9);
        unsent.sent();
        assert!(!unsent.is_blocked_too_long(9 + BLOCKED));
        unsent.stalled(1, 20);
        assert!(!unsent.is_blocked_too_long(20 + BLOCKED), "a new stall starts over");
    }
}
