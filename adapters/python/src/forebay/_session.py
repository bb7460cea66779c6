"""Follows one Postgres session, to know when its reads may be cached and when a SYNC is due."""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from time import monotonic
from typing import NamedTuple

from psycopg.pq import TransactionStatus

from ._cache import Cache
from ._sql import Kind

CHECK_INTERVAL_SECONDS = 10.0

log = logging.getLogger("forebay")


class Verdict(NamedTuple):
    """The outcome of the check that FOREBAY.SESSION returns."""

    passed: bool = False
    expires_at: float = 0.0


@dataclass
class SharedVerdict:
    """The verdict on all new connections that have the same parameters."""

    verdict: Verdict


class Session:
    def __init__(self, cache: Cache, shared: SharedVerdict | None = None) -> None:
        self.cache = cache
        self._shared = shared
        self._verdict = shared.verdict if shared else Verdict()
        self._created_at = monotonic()
        # These two describe the transaction, or the statement outside a transaction.
        self._has_written = False
        self._is_strict = False
        # These two describe the call that is running.
        self._may_commit = False
        self._rolls_back = False

    def allows_caching(self, run_check: Callable[[bytes], str | None]) -> bool:
        """Runs the check if it is due. `run_check` returns the reason for a failure."""
        if self._has_written or self._is_strict or not self.cache.has_own_writes():
            return False
        if self._verdict.expires_at <= monotonic():
            check = self.cache.session_check()
            if check is None:
                return False
            self._record_verdict(run_check(check))
        return self._verdict.passed

    def distrust(self) -> None:
        """Demands a new check. The session no longer resembles a new one, either."""
        self._verdict = Verdict()
        self._shared = None

    def before_statement(self, kind: Kind) -> None:
        if kind in (Kind.OTHER, Kind.SCRIPT):
            self.distrust()
        self._has_written |= kind in (Kind.WRITE, Kind.OTHER, Kind.SCRIPT)
        self._is_strict |= kind is Kind.STRICT_BEGIN
        self._may_commit |= kind in (Kind.COMMIT, Kind.SCRIPT)
        self._rolls_back = kind is Kind.ROLLBACK

    def after_call(self, status: int, in_pipeline: bool) -> None:
        """Sends SYNC if a write may have been committed, even if the call has failed."""
        if status == TransactionStatus.ACTIVE:
            return
        has_ended = status in (TransactionStatus.IDLE, TransactionStatus.UNKNOWN)
        if self._has_written and (self._may_commit or (has_ended and (in_pipeline or not self._rolls_back))):
            self.cache.sync()
        self._rolls_back = False
        # In a pipeline, the status does not tell which statements have run, so the doubt remains.
        if not in_pipeline:
            self._may_commit = False
            if has_ended:
                self._has_written = self._is_strict = False

    def _record_verdict(self, reason: str | None) -> None:
        self._verdict = Verdict(reason is None, monotonic() + CHECK_INTERVAL_SECONDS)
        if reason is not None:
            _log_once(reason)
        # A session keeps the defaults from its start, so only a young one stands for new ones.
        expires_at = self._created_at + CHECK_INTERVAL_SECONDS
        if self._shared and (reason is not None or expires_at > self._shared.verdict.expires_at):
            self._shared.verdict = Verdict(reason is None, expires_at)


@lru_cache
def _log_once(reason: str) -> None:
    log.warning("a connection reads from Postgres and not from Forebay: %s", reason)
