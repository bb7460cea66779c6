"""The circuit breaker, which keeps a cache that is down from delaying every request."""

import logging
import threading
from time import monotonic

FAILURES_TO_OPEN = 2
FIRST_PAUSE_SECONDS = 1.0
LONGEST_PAUSE_SECONDS = 30.0

log = logging.getLogger("forebay")


class CircuitBreaker:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._failures = 0
        self._pause = FIRST_PAUSE_SECONDS
        self._opened_at = 0.0
        self._retry_at = 0.0

    def allows_call(self) -> bool:
        if self._failures < FAILURES_TO_OPEN:
            return True
        with self._lock:
            if monotonic() < self._retry_at:
                return False
            # The other threads keep away while this call tries the cache.
            self._retry_at = monotonic() + self._pause
            return True

    def record_success(self) -> None:
        if not self._failures:
            return
        with self._lock:
            failures, self._failures = self._failures, 0
        if failures >= FAILURES_TO_OPEN:
            log.warning("Forebay answers again, so the circuit breaker is closed")

    def record_failure(self, started_at: float, error: Exception) -> None:
        with self._lock:
            self._failures += 1
            # Calls that were under way when the breaker opened do not lengthen the pause.
            if self._failures < FAILURES_TO_OPEN or started_at < self._opened_at:
                return
            opens = self._failures == FAILURES_TO_OPEN
            self._pause = FIRST_PAUSE_SECONDS if opens else min(2 * self._pause, LONGEST_PAUSE_SECONDS)
            self._opened_at = monotonic()
            self._retry_at = self._opened_at + self._pause
        log.warning("Forebay failed, so the circuit breaker is open for %.0f s: %s", self._pause, error)

    def after_fork(self) -> None:
        self._lock = threading.Lock()
