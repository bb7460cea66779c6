"""Presents Forebay's rows to a psycopg cursor.

psycopg cannot put values into a real PGresult. These two classes stand in for the result and for
the transformer that reads it, so that the cursor's own methods, loaders and row factory do the rest.
"""

import json
from functools import lru_cache
from typing import NamedTuple

from psycopg import pq
from psycopg.abc import Transformer
from psycopg.rows import Row, RowMaker

from ._sql import MAX_TEXTS

TEXT = pq.Format.TEXT

_decode_json = json.JSONDecoder().raw_decode


class Column(NamedTuple):
    name: bytes
    table: int
    number: int
    type: int
    size: int
    modifier: int


class CachedResult:
    """Has the methods of `psycopg.pq.PGresult` that describe and return rows."""

    status = pq.ExecStatus.TUPLES_OK

    def __init__(self, columns: bytes, rows: bytes) -> None:
        self.columns = _parse_columns(columns)
        self.rows: list[list[str | None]] = _decode_json(rows.decode())[0]
        self.nfields = len(self.columns)
        self.ntuples = self.command_tuples = len(self.rows)
        self.command_status = b"SELECT %d" % self.ntuples
        if not isinstance(self.rows, list) or not {self.nfields}.issuperset(map(len, self.rows)):
            raise ValueError("the rows from FOREBAY.QUERY do not match the columns")

    def fname(self, column: int) -> bytes:
        return self.columns[column].name

    def ftable(self, column: int) -> int:
        return self.columns[column].table

    def ftablecol(self, column: int) -> int:
        return self.columns[column].number

    def ftype(self, column: int) -> int:
        return self.columns[column].type

    def fsize(self, column: int) -> int:
        return self.columns[column].size

    def fmod(self, column: int) -> int:
        return self.columns[column].modifier

    def fformat(self, column: int) -> int:
        return TEXT

    def get_value(self, row: int, column: int) -> bytes | None:
        value = self.rows[row][column]
        return None if value is None else value.encode()

    def equals(self, other: pq.abc.PGresult) -> bool:
        return _contents(self) == _contents(other)


class RowLoader:
    """Has the methods of `psycopg.adapt.Transformer` that a cursor calls after `execute()`."""

    def __init__(self, result: CachedResult, transformer: Transformer) -> None:
        self._rows = result.rows
        self._loaders = [transformer.get_loader(column.type, TEXT).load for column in result.columns]

    def load_row(self, row: int, make_row: RowMaker[Row]) -> Row:
        pairs = zip(self._loaders, self._rows[row])  # noqa: B905 (CachedResult has checked the lengths)
        return make_row([None if value is None else load(value.encode()) for load, value in pairs])

    def load_rows(self, start: int, end: int, make_row: RowMaker[Row]) -> list[Row]:
        return [self.load_row(row, make_row) for row in range(start, end)]

    def set_pgresult(self, result: None, *, set_loaders: bool = True) -> None:
        self._rows = []


@lru_cache(MAX_TEXTS)
def _parse_columns(columns: bytes) -> tuple[Column, ...]:
    return tuple(Column(str.encode(name), *map(int, numbers)) for name, *numbers in json.loads(columns))


def _contents(result: CachedResult | pq.abc.PGresult) -> object:
    columns = range(result.nfields)
    description = [(result.fname(c), result.ftype(c), result.fsize(c), result.fmod(c)) for c in columns]
    return description, [[result.get_value(row, c) for c in columns] for row in range(result.ntuples)]
