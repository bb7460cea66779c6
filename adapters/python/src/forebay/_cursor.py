"""The psycopg cursor, which offers each read to Forebay before it asks Postgres."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Self, cast

import psycopg
from psycopg import pq
from psycopg.abc import Params, PQGen
from psycopg.adapt import Transformer
from psycopg.rows import Row

from ._binding import Binding, bind
from ._counters import count
from ._result import CachedResult, RowLoader
from ._sql import MAX_TEXT_BYTES, Kind, classify

if TYPE_CHECKING:
    from ._cache import Cache
    from ._connection import Connection

log = logging.getLogger("forebay")
_opted_out = ContextVar("forebay.uncached", default=False)


@contextmanager
def uncached() -> Iterator[None]:
    """Sends the reads of this block or function to Postgres. Writes still wait for the cache."""
    token = _opted_out.set(True)
    try:
        yield
    finally:
        _opted_out.reset(token)


class CachingCursor(psycopg.Cursor[Row]):
    _conn: "Connection[Any]"
    _binding = Binding.SERVER

    def execute(
        self, query: Any, params: Params | None = None, *, prepare: bool | None = None, binary: bool | None = None
    ) -> Self:
        session = self._conn._session
        text = self._conn._text_of(query)
        if not session or text is None or classify(text) is not Kind.READ:
            return super().execute(query, params, prepare=prepare, binary=binary)

        is_binary = self.format == pq.Format.BINARY if binary is None else binary
        result = None if is_binary else self._offer(session.cache, text, params)
        if result and not session.cache.shadow:
            count("hits")
            self._show(result, text, params)
            return self

        count("bypasses")
        ask_postgres = partial(super().execute, query, params, prepare=prepare, binary=binary)
        ask_postgres()
        if result:
            count("comparisons")
            if self._differs(result) and self._still_differs(session.cache, text, params, ask_postgres):
                count("differences")
                log.warning("Forebay's result differs from Postgres' result: %s", text)
        return self

    def _offer(self, cache: "Cache", text: str, params: Params | None) -> CachedResult | None:
        if _opted_out.get() or self._closed or len(text) > MAX_TEXT_BYTES:
            return None
        with self._conn.lock:
            if not self._conn._may_use_cache():
                return None
            try:
                request = bind(text, params, self._binding, Transformer(self._conn._adapt_context(self)))
            except Exception:
                # If the arguments are wrong, psycopg now raises its own error.
                return None
            return cache.query(cache.statement(text), request)

    def _show(self, result: CachedResult, text: str, params: Params | None) -> None:
        self._reset()
        self._last_query = None
        self._query = cast(Any, _DeferredQuery(self._query_cls, self.adapters, text, params))
        self._results = [cast(pq.abc.PGresult, result)]
        self._select_current_result(0)
        self._conn._after_hit()

    def _differs(self, result: CachedResult) -> bool:
        return self.pgresult is not None and not result.equals(self.pgresult)

    def _still_differs(self, cache: "Cache", text: str, params: Params | None, ask_postgres: Callable[[], Any]) -> bool:
        """Reads both again, because a commit between the first two reads explains a difference."""
        result = self._offer(cache, text, params) if cache.sync() else None
        if not result:
            return False
        ask_postgres()
        return self._differs(result)

    def _start_query(self, query: Any = None) -> PQGen[None]:
        self._conn._announced = self._kind_of(query)
        return super()._start_query(query)

    def _kind_of(self, query: object) -> Kind:
        if query is None:
            return Kind.WRITE  # Only copy() passes no query.
        text = self._conn._text_of(query)
        kind = Kind.OTHER if text is None else classify(text)
        if kind is not Kind.READ:
            return kind
        session = self._conn._session
        return session.cache.kind_of(text) if session and text and len(text) <= MAX_TEXT_BYTES else Kind.OTHER

    def _select_current_result(self, i: int, format: pq.Format | None = None) -> None:
        result: object = self._results[i]
        if not isinstance(result, CachedResult):
            return super()._select_current_result(i, format)
        self._tx = cast(Any, RowLoader(result, Transformer(self._conn._adapt_context(self, result))))
        self.pgresult = self._results[i]
        self._pos = 0
        self._rowcount = result.ntuples
        self._statusmessage = result.command_status
        self._make_row = self._make_row_maker()

    @property
    def _encoding(self) -> str:
        return "utf-8" if isinstance(self.pgresult, CachedResult) else self._pgconn._encoding

    @property
    def _pgconn(self) -> pq.abc.PGconn:
        return self._conn.pgconn

    @_pgconn.setter
    def _pgconn(self, pgconn: pq.abc.PGconn) -> None:
        """Keeps no copy, because a lazy connection may open after it has made the cursor."""


@cache
def with_caching(factory: type[psycopg.Cursor[Any]]) -> type[psycopg.Cursor[Any]]:
    """Puts the cache below a cursor class, so that the class' own `execute()` also sees hits."""
    if issubclass(factory, CachingCursor):
        return factory
    if factory is psycopg.Cursor:
        return CachingCursor
    binding = Binding.SERVER
    if issubclass(factory, psycopg.ClientCursor):
        binding = Binding.CLIENT
    elif issubclass(factory, psycopg.RawCursor):
        binding = Binding.RAW
    return type(factory.__name__, (factory, CachingCursor), {"_binding": binding, "__module__": __name__})


class _DeferredQuery:
    """The query as psycopg would have sent it. Only query logs and debug tools ask for it."""

    def __init__(self, query_class: type[Any], adapters: psycopg.adapt.AdaptersMap, text: str, params: Any) -> None:
        self._arguments = query_class, adapters, text, params

    def __getattr__(self, name: str) -> Any:
        query_class, adapters, text, params = self._arguments
        query = query_class(Transformer(adapters))
        query.convert(text, params)
        return getattr(query, name)
