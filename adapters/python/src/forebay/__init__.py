"""Answers an application's Postgres reads from Forebay."""

from ._connection import Connection, dbapi
from ._counters import counters
from ._cursor import uncached

__all__ = ["Connection", "counters", "dbapi", "uncached"]
