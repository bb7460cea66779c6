"""`forebay.Connection`, compared with psycopg's own."""

import os
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from hashlib import md5
from ipaddress import ip_address
from uuid import UUID

import psycopg
import pytest
from psycopg import sql
from psycopg.rows import dict_row, namedtuple_row
from psycopg.types.json import Jsonb
from psycopg.types.string import TextLoader
from support import cached, hit, warm_up

import forebay

NAME = "SELECT name FROM python_authors WHERE id = %s"
AUTHORS = "SELECT id, name FROM python_authors WHERE id < 3 ORDER BY id"
RENAME = "UPDATE python_authors SET name = %s WHERE id = 3"
VALUES = {
    "small": -7,
    "big": 9007199254740993,
    "exact": Decimal("12345678901234567890.5"),
    "double": 0.30000000000000004,
    "flag": True,
    "words": 'it\'s \\ "é" \U0001f600\n%s',
    "bytes": b"\x00\xff\\'",
    "day": date(2020, 2, 29),
    "clock": time(23, 59, 58, 500000),
    "naive": datetime(2020, 1, 2, 3, 4, 5),
    "moment": datetime(2020, 1, 2, 1, 4, 5, 678000, UTC),
    "span": timedelta(days=-1, hours=2),
    "code": UUID(md5(b"1").hexdigest()),
    "tree": Jsonb({"b": 1.5}),
    "address": ip_address("10.1.2.3"),
    "mood": "wild",
}
QUERIES = {
    "all types": ("SELECT * FROM python_values ORDER BY id", None),
    "all parameters": (f"SELECT id FROM python_values WHERE {' AND '.join(f'{c} = %({c})s' for c in VALUES)}", VALUES),
    "array": ("SELECT id, id + %s AS sum FROM python_values WHERE id = ANY(%s) ORDER BY id", [1.5, [1, 3]]),
    "repeated name": ("SELECT id %% 2 AS odd FROM python_values WHERE id = %(a)s AND big > %(a)s", {"a": 1}),
    "composed": (sql.SQL("SELECT {} FROM python_authors WHERE id = %s").format(sql.Identifier("name")), [1]),
}
CASES = [(factory, name) for factory in (psycopg.Cursor, psycopg.ClientCursor) for name in QUERIES]


def outcome(connection, factory, name):
    connection.cursor_factory = factory
    cursor = connection.execute(*QUERIES[name])
    columns = [(*column, column.type_display) for column in cursor.description]
    return columns, cursor.rowcount, cursor.statusmessage, repr(cursor.fetchall())


def name_of(connection, id):
    return connection.execute(NAME, [id]).fetchone()[0]


@pytest.fixture(scope="module")
def connect(database_url, forebay_url):
    return partial(forebay.Connection.connect, database_url, forebay=forebay_url)


@pytest.fixture(scope="module")
def outcomes(connect):
    with connect(autocommit=True) as connection:
        reads = {case: partial(outcome, connection, *case) for case in CASES}
        return warm_up(reads | {"name": lambda: name_of(connection, 1), "authors": lambda: connection.execute(AUTHORS)})


@pytest.fixture
def connection(connect, outcomes):
    with connect(autocommit=True) as connection:
        cached(lambda: name_of(connection, 3))
        yield connection


@pytest.mark.parametrize(("factory", "name"), CASES)
def test_hit_equals_the_result_from_postgres(outcomes, database_url, factory, name):
    with psycopg.connect(database_url) as plain:
        expected = outcome(plain, factory, name)
    assert expected[1] > 0
    assert outcomes[factory, name] == expected


@pytest.mark.parametrize("row_factory", [dict_row, namedtuple_row])
def test_cursor_moves_through_a_hit_as_through_any_result(connection, plain, row_factory):
    def walk(connection):
        cursor = connection.cursor(row_factory=row_factory).execute(AUTHORS)
        steps = [cursor.fetchone(), cursor.rownumber, cursor.fetchmany(5), cursor.fetchone(), cursor.nextset()]
        cursor.scroll(0, "absolute")
        cursor.adapters.register_loader("int8", TextLoader)
        return steps, list(cursor)

    assert cached(lambda: walk(connection)) == walk(plain)


def test_cursor_alternates_between_hits_and_postgres(connection):
    with connection.cursor() as cursor:
        assert cached(lambda: cursor.execute(NAME, [1]).fetchall()) == [("Ada",)]
        assert hit(lambda: cursor.execute(NAME, [1], binary=True).fetchall()) == ([("Ada",)], False)
        assert cached(lambda: cursor.execute(NAME, [1]).fetchall()) == [("Ada",)]
    with pytest.raises(psycopg.InterfaceError):
        cursor.execute(NAME, [1])


def test_raw_cursor_hits(connection):
    connection.cursor_factory = psycopg.RawCursor
    assert cached(lambda: connection.execute(NAME.replace("%s", "$1"), [1]).fetchall()) == [("Ada",)]


def test_cursor_factory_stays_the_class_that_was_set(connection):
    connection.cursor_factory = psycopg.ClientCursor
    assert connection.cursor_factory is psycopg.ClientCursor
    assert isinstance(connection.cursor(), psycopg.ClientCursor)


def test_wrong_arguments_raise_the_error_of_psycopg(connection):
    with pytest.raises(psycopg.ProgrammingError, match="1 placeholders but 2 parameters"):
        connection.execute(NAME, [1, 2])


def in_block(connection, name):
    with connection.transaction():
        connection.execute(RENAME, [name])


def in_pipeline(connection, name):
    with connection.pipeline():
        connection.execute(RENAME, [name])


WRITES = {
    "block": in_block,
    "pipeline": in_pipeline,
    "executemany": lambda connection, name: connection.cursor().executemany(RENAME, [["x"], [name]]),
    "stream": lambda connection, name: list(connection.cursor().stream(RENAME + " RETURNING id", [name])),
    "own cursor": lambda connection, name: psycopg.ClientCursor(connection).execute(RENAME, [name]),
}


@pytest.mark.parametrize("way", WRITES)
def test_write_is_visible_when_its_call_returns(connect, connection, syncs, way):
    with connect(autocommit=True) as writer:
        syncs.clear()
        WRITES[way](writer, way)
        assert syncs
        assert name_of(connection, 3) == way


def test_hit_begins_no_transaction(connection):
    def status_after_read():
        connection.rollback()
        name_of(connection, 1)
        return connection.info.transaction_status

    connection.autocommit = False
    assert cached(status_after_read) == psycopg.pq.TransactionStatus.IDLE


def test_block_after_a_hit_is_a_savepoint(connection, plain, syncs):
    connection.autocommit = False
    before = cached(lambda: connection.rollback() or name_of(connection, 3))
    syncs.clear()
    in_block(connection, "undone")
    connection.rollback()
    assert name_of(plain, 3) == before
    assert not syncs


def test_block_after_a_block_of_hits_commits(connection, plain):
    connection.autocommit = False
    with connection.transaction():
        cached(lambda: name_of(connection, 3))
    in_block(connection, "committed")
    assert name_of(plain, 3) == "committed"


def test_stricter_isolation_level_is_not_cached(connection):
    connection.autocommit = False
    connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    assert hit(lambda: name_of(connection, 1)) == ("Ada", False)


def test_threads_get_their_own_rows(connect, connection, plain):
    def read(id):
        with connect(autocommit=True) as own:
            return {name_of(own, id) for _ in range(100)}

    with ThreadPoolExecutor(3) as threads:
        assert list(threads.map(read, [1, 2, 3])) == [{name_of(plain, id)} for id in (1, 2, 3)]


def test_parent_and_child_get_their_own_rows_after_a_fork(connect, connection):
    def reads_only(id, name):
        with connect(autocommit=True) as own:
            return cached(lambda: name_of(own, id)) and all(name_of(own, id) == name for _ in range(200))

    if (child := os.fork()) == 0:
        succeeded = False
        try:
            succeeded = reads_only(2, "O'Brien \\ 100%")
        finally:
            os._exit(0 if succeeded else 1)
    assert reads_only(1, "Ada")
    assert os.waitpid(child, 0)[1] == 0
