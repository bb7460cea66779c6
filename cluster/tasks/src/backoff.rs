//! Pauses that double, up to a limit.

use std::time::Duration;

/// The pauses between attempts. Each is twice as long as the one before it.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    doublings: u32,
}

impl Backoff {
    pub const fn new(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, doublings: 0 }
    }

    /// The present pause.
    pub fn pause(self) -> Duration {
        self.after(self.doublings)
    }

    /// The pause after this many doublings, for a caller that counts its failures itself.
    pub fn after(self, doublings: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.longest)
    }

    pub fn is_longest(self) -> bool {
        self.pause() == self.longest
    }

    /// Returns the present pause, and doubles it.
    pub fn advance(&mut self) -> Duration {
        let pause = self.pause();
        self.doublings = self.doublings.saturating_add(1);
        pause
    }

    /// Doubles the pause if `is_repeated`, and otherwise begins anew. Returns the new pause.
    pub fn advance_if(&mut self, is_repeated: bool) -> Duration {
        self.doublings = if is_repeated { self.doublings.saturating_add(1) } else { 0 };
        self.pause()
    }

    pub fn reset(&mut self) {
        self.doublings = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_begin_anew() {
        let mut backoff = Backoff::new(Duration::from_millis(3), Duration::from_millis(20));
        assert_eq!([(); 5].map(|()| backoff.advance().as_millis()), [3, 6, 12, 20, 20]);
        assert!(backoff.is_longest());
        assert_eq!([false, true].map(|is_repeated| backoff.advance_if(is_repeated).as_millis()), [3, 6]);
        assert_eq!(backoff.after(u32::MAX).as_millis(), 20);
    }
}
