"""The psycopg connection, which reports every statement to its session.

Three methods of psycopg see all traffic, whichever cursor, block or pipeline causes it:
`_start_query` precedes each statement of a cursor, `_exec_command` sends psycopg's own commands,
and `wait` does the I/O of both.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, Self, TypeVar

import psycopg
from psycopg import IsolationLevel, pq, sql
from psycopg.abc import AdaptContext, PQGen
from psycopg.rows import Row

from ._cache import Cache
from ._cursor import with_caching
from ._result import CachedResult
from ._session import Session
from ._sql import Kind, classify

IDLE = pq.TransactionStatus.IDLE
INTRANS = pq.TransactionStatus.INTRANS

# psycopg manages named cursors and prepared statements with these. DECLARE has counted as a write.
_HOUSEKEEPING = ("FETCH", "MOVE", "CLOSE", "DEALLOCATE")

T = TypeVar("T")


class Connection(psycopg.Connection[Row]):
    """A psycopg connection whose reads Forebay answers when it can."""

    _session: Session | None = None
    _announced: Kind | None = None
    _owes_begin = False

    @classmethod
    def connect(cls, conninfo: str = "", *, forebay: str, **options: Any) -> Self:  # type: ignore[override]
        """Takes Forebay's URL in `forebay`, and otherwise the arguments of `psycopg.connect()`."""
        session = Session(Cache.at(forebay))
        connection = super().connect(conninfo, **options)
        connection._session = session
        return connection

    # Type checkers skip this method, so that applications keep the overloads of psycopg's own.
    if not TYPE_CHECKING:

        def cursor(self, name: str = "", *, binary: bool = False, row_factory: Any = None, **options: Any) -> Any:
            """Adds the cache here, so that `cursor_factory` stays the application's class."""
            if name:
                return super().cursor(name, binary=binary, row_factory=row_factory, **options)
            self._check_connection_ok()
            cursor = with_caching(self.cursor_factory)(self, row_factory=row_factory or self.row_factory)
            if binary:
                cursor.format = pq.Format.BINARY
            return cursor

    def commit(self) -> None:
        self._owes_begin = False
        super().commit()

    def rollback(self) -> None:
        self._owes_begin = False
        super().rollback()

    @contextmanager
    def transaction(self, *arguments: Any, **options: Any) -> Iterator[psycopg.Transaction]:
        # After a read from Postgres, this block would be a savepoint. A hit must not change that.
        if self._owes_begin and not self.autocommit:
            with self.lock:
                self.wait(super()._start_query())
                self._owes_begin = False
        with super().transaction(*arguments, **options) as transaction:
            yield transaction

    def wait(self, gen: PQGen[T], *arguments: Any, **options: Any) -> T:
        pgconn = self.pgconn
        try:
            return super().wait(gen, *arguments, **options)
        finally:
            self._announced = None
            if self._session:
                self._session.after_call(pgconn.transaction_status, self._pipeline is not None)

    def _start_query(self) -> PQGen[None]:
        yield from super()._start_query()
        self._owes_begin = False
        if self._session:
            # A named cursor, or a cursor that `cursor()` has not made, announces nothing.
            self._session.before_statement(self._announced or Kind.OTHER)

    def _exec_command(self, command: Any, result_format: pq.Format = pq.Format.TEXT) -> PQGen[pq.abc.PGresult | None]:
        text = self._text_of(command)
        if self._session and text and not text.startswith(_HOUSEKEEPING):
            self._session.before_statement(classify(text))
        return super()._exec_command(command, result_format)

    def _text_of(self, query: object) -> str | None:
        if isinstance(query, str):
            return query
        if isinstance(query, bytes):
            return query.decode(self.info.encoding, "surrogateescape")
        return query.as_string(self) if isinstance(query, sql.Composable) else None

    def _may_use_cache(self) -> bool:
        """The caller holds the lock."""
        return (
            self._session is not None
            and self._pipeline is None
            and self._transaction_status() in (IDLE, INTRANS)
            and (self._autocommit or self._isolation_level in (None, IsolationLevel.READ_COMMITTED))
            and self._session.allows_caching(self._run_check)
        )

    def _after_hit(self) -> None:
        self._owes_begin = not self._autocommit and self._transaction_status() == IDLE

    def _transaction_status(self) -> int:
        return self.pgconn.transaction_status

    def _adapt_context(self, cursor: psycopg.Cursor[Any], result: CachedResult | None = None) -> AdaptContext:
        """Returns the context in which a cursor dumps its parameters, or loads this result."""
        return cursor

    def _run_check(self, check: bytes) -> str | None:
        if self.info.encoding != "utf-8":
            return "its client_encoding is not UTF8"
        # The savepoint keeps an error of the check from aborting the application's transaction.
        in_transaction = self._transaction_status() == INTRANS
        if in_transaction:
            self._run_untracked(b"SAVEPOINT forebay_check")
        try:
            reason = self._run_untracked(check).get_value(0, 0)
        except psycopg.Error as error:
            if self.closed:
                raise
            reason = f"the check failed: {error}".encode()
            if in_transaction:
                self._run_untracked(b"ROLLBACK TO forebay_check")
        if in_transaction:
            self._run_untracked(b"RELEASE forebay_check")
        return None if reason is None else reason.decode()

    def _run_untracked(self, command: bytes) -> pq.abc.PGresult:
        result = super().wait(super()._exec_command(command))
        assert result, "only a pipeline defers results"
        return result

    @contextmanager
    def _untracked(self) -> Iterator[None]:
        """For a framework's own statements, which must reach Postgres but write nothing."""
        session, self._session = self._session, None
        try:
            yield
        finally:
            self._session = session


def dbapi(url: str) -> ModuleType:
    """Returns psycopg with a `connect()` that uses the cache, for SQLAlchemy's `module=`."""
    module = ModuleType(psycopg.__name__)
    vars(module).update(vars(psycopg), connect=partial(Connection[Any].connect, forebay=url))
    return module
