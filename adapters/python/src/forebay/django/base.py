"""Django's PostgreSQL backend, with connections that read through Forebay."""

from dataclasses import dataclass
from functools import lru_cache, partial
from time import monotonic
from typing import Any

import psycopg
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.postgresql import base

from .._cache import Cache
from .._connection import Connection
from .._session import Session, SharedVerdict, Verdict
from ._lazy import LazyConnection


@dataclass
class Profile(SharedVerdict):
    """Describes the new connections that one set of parameters produces."""

    has_assumed_settings: bool = False

    def may_stay_closed(self) -> bool:
        return self.has_assumed_settings and self.verdict.passed and self.verdict.expires_at > monotonic()


class DatabaseWrapper(base.DatabaseWrapper):
    @property
    def forebay_url(self) -> str | None:
        """Without a URL, this is Django's own backend."""
        return None if self.alias == NO_DB_ALIAS else self.settings_dict.get("FOREBAY")

    @property
    def pool(self) -> Any:
        pool: Any = super().pool
        if pool and self.forebay_url:
            pool.kwargs["forebay"] = self.forebay_url
            if pool.connection_class is psycopg.Connection:
                pool.connection_class = Connection
        return pool

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        connect = partial(super().get_new_connection, conn_params)
        if not self.forebay_url or self.pool:
            return connect()

        profile = self._profile(conn_params)
        session = Session(Cache.at(self.forebay_url), profile)
        configure = super()._configure_connection  # type: ignore[misc]
        connection = LazyConnection(session, conn_params, connect, configure)
        if not profile.may_stay_closed():
            self._open(connection)
            profile.has_assumed_settings = connection.has_assumed_settings()
        connection.isolation_level = self.settings_dict["OPTIONS"].get("isolation_level")
        self.isolation_level = connection.isolation_level or psycopg.IsolationLevel.READ_COMMITTED
        return connection

    def ensure_timezone(self) -> bool:
        if isinstance(self.connection, Connection) and self.connection._session:
            self.connection._session.distrust()
        return super().ensure_timezone()

    def is_usable(self) -> bool:
        if isinstance(self.connection, LazyConnection) and not self.connection.is_open:
            return not self.connection.closed
        if not isinstance(self.connection, Connection):
            return super().is_usable()
        with self.connection._untracked():
            return super().is_usable()

    def _configure_connection(self, connection: psycopg.Connection[Any]) -> Any:
        if isinstance(connection, LazyConnection):
            return False  # It sets the time zone and the role when it opens.
        configure = super()._configure_connection  # type: ignore[misc]
        if not isinstance(connection, Connection):
            return configure(connection)
        with connection._untracked():
            return configure(connection)

    def _open(self, connection: LazyConnection) -> None:
        # Django quotes a role's name with `self.connection`, and would otherwise connect again.
        self.connection = connection
        try:
            connection.fileno()
        finally:
            self.connection = None

    def _profile(self, conn_params: dict[str, Any]) -> Profile:
        return _profile_for(repr((self.forebay_url, conn_params, self.settings_dict["OPTIONS"], self.timezone_name)))


@lru_cache
def _profile_for(parameters: str) -> Profile:
    return Profile(Verdict())
