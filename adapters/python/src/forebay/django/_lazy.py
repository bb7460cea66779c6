"""A connection that logs in to Postgres only when a statement has to go there.

Django connects once for each request by default, which costs Postgres more than most queries do.
Every use of `pgconn` opens the connection, so all of psycopg keeps working. The methods here only
keep a request with nothing but hits from using it.
"""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import psycopg
from django.utils.functional import cached_property
from psycopg import IsolationLevel, postgres, pq
from psycopg.abc import AdaptContext
from psycopg.adapt import AdaptersMap

from .._connection import IDLE, Connection
from .._result import CachedResult
from .._session import Session

# Without a connection, psycopg's adapters assume these settings.
_ASSUMED_SETTINGS = {
    "client_encoding": "UTF8",
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "standard_conforming_strings": "on",
}
# The loader of intervals needs a connection, and a type that is not built in may contain intervals.
_INTERVALS = (postgres.types["interval"].oid, postgres.types["interval"].array_oid)
_FIRST_USER_OID = 16384

PlainConnection = psycopg.Connection[Any]


class LazyConnection(Connection[Any]):
    def __init__(
        self,
        session: Session,
        params: dict[str, Any],
        connect: Callable[[], PlainConnection],
        configure: Callable[[PlainConnection], object],
    ) -> None:
        # psycopg stores its notice and notification handlers in this object.
        self._stand_in = SimpleNamespace(status=pq.ConnStatus.OK)
        super().__init__(cast(pq.abc.PGconn, self._stand_in))
        del self.pgconn
        self._session = session
        self._connect = connect
        self._configure = configure
        self._adapters = AdaptersMap(params["context"].adapters)
        self.cursor_factory = params["cursor_factory"]
        self.row_factory = params.get("row_factory") or self.row_factory
        self.prepare_threshold = params["prepare_threshold"]

    def __del__(self, *arguments: Any) -> None:
        if self.is_open:
            super().__del__(*arguments)

    def __repr__(self) -> str:
        return super().__repr__() if self.is_open else object.__repr__(self)

    @cached_property
    def pgconn(self) -> pq.abc.PGconn:  # type: ignore[override]
        if self._closed:
            raise psycopg.OperationalError("the connection is closed")
        plain = self._connect()
        plain.autocommit = True
        # Django quotes the name of a role with this connection, so it must count as open by then.
        pgconn = vars(self)["pgconn"] = plain.pgconn
        try:
            self._configure(plain)
        except BaseException:
            plain.close()
            raise
        del plain.pgconn
        pgconn.notice_handler = self._stand_in.notice_handler
        pgconn.notify_handler = self._stand_in.notify_handler
        return pgconn

    @property
    def is_open(self) -> bool:
        return "pgconn" in vars(self)

    def has_assumed_settings(self) -> bool:
        """True if a connection like this one can dump and load values while it is closed."""
        status = self.info.parameter_status
        return all((status(name) or "").split(",")[0] == value for name, value in _ASSUMED_SETTINGS.items())

    @property
    def closed(self) -> bool:
        return super().closed if self.is_open else self._closed

    def close(self) -> None:
        if self.is_open:
            super().close()
        self._closed = True

    def cursor(self, name: str = "", **options: Any) -> Any:
        if name or self.is_open or self._closed:
            return super().cursor(name, **options)
        vars(self)["pgconn"] = self._stand_in
        try:
            return super().cursor(**options)
        finally:
            del self.pgconn

    def commit(self) -> None:
        self._owes_begin = False
        if self.is_open or self._closed:
            super().commit()

    def rollback(self) -> None:
        self._owes_begin = False
        if self.is_open or self._closed:
            super().rollback()

    def set_autocommit(self, value: bool) -> None:
        if self.is_open or self._closed:
            super().set_autocommit(value)
        self._autocommit = bool(value)

    def set_isolation_level(self, value: IsolationLevel | None) -> None:
        if self.is_open or self._closed:
            super().set_isolation_level(value)
        self._isolation_level = None if value is None else IsolationLevel(value)

    def _transaction_status(self) -> int:
        return super()._transaction_status() if self.is_open or self._closed else IDLE

    def _adapt_context(self, cursor: psycopg.Cursor[Any], result: CachedResult | None = None) -> AdaptContext:
        columns = result.columns if result else ()
        if self.is_open or any(column.type in _INTERVALS or column.type >= _FIRST_USER_OID for column in columns):
            return cursor
        return cursor.adapters
