"""Forebay's three commands, and the state that all connections of a process share."""

import logging
import os
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from json.encoder import encode_basestring
from time import monotonic
from typing import Any, TypeVar

import redis
from redis.connection import parse_url

from ._binding import Request
from ._breaker import CircuitBreaker
from ._client import Client
from ._counters import count
from ._result import CachedResult
from ._sql import MAX_TEXTS, Kind

QUERY_TIMEOUT_SECONDS = 0.25
SYNC_TIMEOUT_SECONDS = 1.0
# A parameter's type follows its value, so a long IN list can have countless combinations of types.
MAX_VARIANTS = 32

T = TypeVar("T")
log = logging.getLogger("forebay")


@dataclass(frozen=True, slots=True)
class Variant:
    """Forebay's last word on a text with one combination of parameter types."""

    is_read: bool
    digest: bytes | None = None
    paused_until: float = 0.0


class Statement:
    """The memory of one SELECT."""

    def __init__(self) -> None:
        self.kind: Kind | None = None
        self.variants: dict[tuple[bytes, tuple[int, ...]], Variant] = {}

    def remember(self, request: Request, variant: Variant) -> None:
        # A copy, because other threads read the dictionary without a lock.
        variants = dict(self.variants) if len(self.variants) < MAX_VARIANTS else {}
        variants[request.sql, request.types] = variant
        self.variants = variants
        self.kind = Kind.READ if all(each.is_read for each in variants.values()) else Kind.OTHER


class Cache:
    """The cache at one URL. No method raises an error when the cache fails."""

    def __init__(self, url: str) -> None:
        options = dict(parse_url(url))
        shadow = options.pop("shadow", "0")
        if shadow not in ("0", "1"):
            raise ValueError(f"shadow must be 0 or 1 in Forebay's URL, not {shadow!r}")
        self.shadow = shadow == "1"
        self.statement: Callable[[str], Statement] = lru_cache(MAX_TEXTS)(lambda text: Statement())
        self._queries = Client(options, QUERY_TIMEOUT_SECONDS)
        self._syncs = Client(options, SYNC_TIMEOUT_SECONDS)
        self._breaker = CircuitBreaker()
        self._lock = threading.Lock()
        self._catching_up = threading.Lock()
        # SYNCs are numbered as they begin, so a success covers the failures with lower numbers.
        self._last_begun = self._last_failed = self._last_succeeded = 0

    @staticmethod
    def at(url: str) -> "Cache":
        return _caches.get(url) or _caches.setdefault(url, Cache(url))

    def query(self, statement: Statement, request: Request) -> CachedResult | None:
        """Offers a read, unless it has a pause. None means that Postgres must answer it."""
        variant = statement.variants.get((request.sql, request.types))
        if variant and variant.paused_until > monotonic():
            return None
        digest = variant.digest if variant else None
        return self._guarded(self._query, statement, request, digest)

    def kind_of(self, text: str) -> Kind:
        """Tells whether a SELECT only reads. Asks Forebay if the text has not been offered."""
        statement = self.statement(text)
        statement.kind = statement.kind or self._guarded(self._ask_kind, text)
        return statement.kind or Kind.OTHER

    def session_check(self) -> bytes | None:
        """Returns the query that compares a connection with Forebay's own."""
        return self._guarded(self._session_check)

    def sync(self) -> bool:
        """Waits until all commits so far have taken effect in the cache."""
        with self._lock:
            number = self._last_begun = self._last_begun + 1
        succeeded = False
        try:
            succeeded = bool(self._guarded(self._sync))
        finally:
            with self._lock:
                if succeeded:
                    self._last_succeeded = max(self._last_succeeded, number)
                else:
                    self._last_failed = max(self._last_failed, number)
        return succeeded

    def has_own_writes(self) -> bool:
        """False after a failed SYNC. One caller at a time repeats it, as no write may follow."""
        if self._last_failed <= self._last_succeeded:
            return True
        if self._catching_up.acquire(blocking=False):
            try:
                self.sync()
            finally:
                self._catching_up.release()
        return self._last_failed <= self._last_succeeded

    def after_fork(self) -> None:
        self._lock = threading.Lock()
        self._catching_up = threading.Lock()
        self._breaker.after_fork()
        self._queries.drop_connections()
        self._syncs.drop_connections()

    def _guarded(self, command: Callable[..., T], *arguments: Any) -> T | None:
        if not self._breaker.allows_call():
            return None
        started_at = monotonic()
        try:
            result = command(*arguments)
        except (redis.RedisError, OSError, ValueError, TypeError) as error:
            count("failures")
            self._breaker.record_failure(started_at, error)
            return None
        self._breaker.record_success()
        return result

    def _query(self, statement: Statement, request: Request, digest: bytes | None) -> CachedResult | None:
        try:
            reply = self._send_query(request, digest)
        except redis.ResponseError as error:
            if digest:
                statement.remember(request, Variant(is_read=True))
            if str(error).startswith("ORIGINERR"):
                return None
            raise
        match reply:
            case [b"rows", bytes(new_digest), bytes(columns), bytes(rows)]:
                result = CachedResult(columns, rows)
                if new_digest != digest:
                    statement.remember(request, Variant(is_read=True, digest=new_digest))
                return result
            case [b"bypass", effect, pause, reason]:
                log.debug("Forebay does not answer %r: %r", request.sql, reason)
                statement.remember(request, Variant(effect == b"read", paused_until=monotonic() + int(pause) / 1000))
                return None
        raise ValueError("the reply to FOREBAY.QUERY is unreadable")

    def _send_query(self, request: Request, digest: bytes | None) -> Any:
        # `json.dumps` would build an encoder for each call.
        items = ",".join(["null" if value is None else encode_basestring(value) for value in request.values])
        values = f"[{items}]".encode()
        if digest or not request.types:
            return self._queries.call(b"FOREBAY.QUERY", digest or request.sql, values)
        types = b",".join([b"%d" % oid for oid in request.types])
        return self._queries.call(b"FOREBAY.QUERY", request.sql, values, types)

    def _ask_kind(self, text: str) -> Kind:
        match self._queries.call(b"FOREBAY.QUERY", text.encode(errors="replace")):
            case [b"bypass", effect, _, _]:
                return Kind.READ if effect == b"read" else Kind.OTHER
        raise ValueError("the reply to FOREBAY.QUERY is unreadable")

    def _session_check(self) -> bytes:
        reply = self._queries.call(b"FOREBAY.SESSION")
        if not isinstance(reply, bytes):
            raise ValueError("the reply to FOREBAY.SESSION is unreadable")
        return reply

    def _sync(self) -> bool:
        if self._syncs.call(b"FOREBAY.SYNC", b"%d" % (SYNC_TIMEOUT_SECONDS * 1000)) != b"OK":
            raise ValueError("the reply to FOREBAY.SYNC is unreadable")
        return True


_caches: dict[str, Cache] = {}


def _after_fork() -> None:
    """A child must not share its parent's sockets, or wait for a lock of a thread that it lacks."""
    for cache in _caches.values():
        cache.after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
