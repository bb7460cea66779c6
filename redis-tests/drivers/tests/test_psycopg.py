"""The features of psycopg that the scene lacks."""

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, time, timedelta
from functools import partial
from ipaddress import ip_interface

import psycopg
import pytest
from launcher import eventually
from psycopg.types.json import Jsonb
from psycopg_pool import ConnectionPool

NAME = "SELECT name FROM items WHERE id = %s"
RENAME = "UPDATE items SET name = %s WHERE id = 1"
SLEEPERS = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
NAMES = {1: "kettle", 2: "teapot", 3: "Straße"}


def name_of(connection, id=1):
    return connection.execute(NAME, [id]).fetchone()[0]


@pytest.fixture
def reader(port):
    with psycopg.connect(port.url, autocommit=True) as connection:
        port.await_hit(partial(name_of, connection), "kettle")
        yield connection


def test_pool_stores_the_insert_after_a_hit(port, direct_url):
    def read():
        with pool.connection() as connection:
            return name_of(connection)

    with ConnectionPool(port.url, min_size=1) as pool:
        for id in range(100, 120):
            port.await_hit(read, "kettle")
            with pool.connection() as connection:
                connection.execute("INSERT INTO items (id, name) VALUES (%s, 'pooled')", [id])
    with psycopg.connect(direct_url) as direct:
        assert direct.execute("SELECT count(*) FROM items WHERE name = 'pooled'").fetchone() == (20,)


@pytest.mark.parametrize("cursor_factory", [psycopg.Cursor, psycopg.ClientCursor])
def test_parameters_of_rare_types_hit(port, cursor_factory):
    values = {
        "clock": time(12, 34, 56, 789000),
        "local_time": datetime(2024, 2, 29, 12, 34, 56, 789012),
        "binary_document": Jsonb({"a": [None], "b": 1}),
        "feeling": "glad",
        "padded": "ab",
        "amount": 3,
    }
    sql = f"SELECT label FROM samples WHERE {' AND '.join(f'{column} = %({column})s' for column in values)}"
    with psycopg.connect(port.url, autocommit=True, cursor_factory=cursor_factory) as connection:
        port.await_hit(lambda: connection.execute(sql, values).fetchall(), [("everyday",)])


@pytest.mark.parametrize(
    ("column", "value"),
    [("span", timedelta(days=423, hours=4, minutes=5, seconds=6)), ("address", ip_interface("192.0.2.1/24"))],
)
def test_uncommon_type_hits_as_text_and_is_relayed_as_binary(port, reader, column, value):
    def read(placeholder):
        return reader.execute(f"SELECT label FROM samples WHERE {column} = {placeholder}", [value]).fetchall()

    port.await_hit(partial(read, "%t"), [("everyday",)])
    assert [port.counted(partial(read, "%b")) for _ in range(5)] == [([("everyday",)], False)] * 5


def in_block(connection, name):
    with connection.transaction(), connection.transaction():
        connection.execute(RENAME, [name])


def in_pipeline(connection, name):
    with connection.pipeline():
        connection.execute(RENAME, [name])


WRITES = {
    "savepoint": in_block,
    "pipeline": in_pipeline,
    "executemany": lambda connection, name: connection.cursor().executemany(RENAME, [["other"], [name]]),
    "stream": lambda connection, name: list(connection.cursor().stream(RENAME + " RETURNING id", [name])),
}


@pytest.mark.parametrize("way", WRITES)
def test_write_at_any_port_is_visible_when_its_call_returns(port, ports, reader, way):
    for name, writers_port in ports.items():
        with psycopg.connect(writers_port.url, autocommit=True) as writer:
            WRITES[way](writer, name)
            assert name_of(reader) == name
        port.await_hit(partial(name_of, reader), name)


def test_pipeline_reads_its_own_write(reader):
    with reader.pipeline():
        cursors = [reader.execute(NAME, [1]), reader.execute(RENAME, ["piped"]), reader.execute(NAME, [1])]
    assert [cursors[0].fetchall(), cursors[2].fetchall()] == [[("kettle",)], [("piped",)]]


def test_block_after_a_hit_is_a_savepoint(port, reader):
    reader.autocommit = False
    port.await_hit(partial(name_of, reader), "kettle")
    assert reader.info.transaction_status == psycopg.pq.TransactionStatus.INTRANS
    in_block(reader, "undone")
    reader.rollback()
    assert name_of(reader) == "kettle"


def test_named_cursor_scrolls(reader):
    with reader.transaction(), reader.cursor("names", scrollable=True) as cursor:
        cursor.execute("SELECT name FROM items ORDER BY id")
        assert cursor.fetchmany(2) == [("kettle",), ("teapot",)]
        cursor.scroll(0, "absolute")
        assert [name for (name,) in cursor] == list(NAMES.values())


def test_copy_returns_the_rows(reader):
    with reader.cursor().copy("COPY (SELECT name FROM items ORDER BY id) TO STDOUT") as copy:
        assert [name for (name,) in copy.rows()] == list(NAMES.values())


def test_each_time_zone_has_its_own_hits(port, reader):
    def added():
        return reader.execute("SELECT added FROM items WHERE id = %s", [3]).pgresult.get_value(0, 0)

    for zone, text in [("UTC", b"2021-06-07 08:09:10+00"), ("Asia/Tokyo", b"2021-06-07 17:09:10+09")] * 2:
        reader.execute(f"SET TIME ZONE '{zone}'")
        port.await_hit(added, text)


def test_cancel_request_stops_a_statement(port, reader, postgres):
    with ThreadPoolExecutor() as threads:
        sleeping = threads.submit(reader.execute, "SELECT pg_sleep(60)")
        eventually("the statement", lambda: postgres.execute(SLEEPERS))
        reader.cancel_safe()
        with pytest.raises(psycopg.errors.QueryCanceled):
            sleeping.result()
    port.await_hit(partial(name_of, reader), "kettle")


def test_threads_get_their_own_rows(port, reader):
    def read(id):
        with psycopg.connect(port.url, autocommit=True) as own:
            return {name_of(own, id) for _ in range(100)}

    with ThreadPoolExecutor(len(NAMES)) as threads:
        port.await_hit(lambda: list(threads.map(read, NAMES)), [{name} for name in NAMES.values()])


@pytest.mark.parametrize(
    ("option", "message"), [({"dbname": "missing"}, "does not exist"), ({"password": "wrong"}, "authentication failed")]
)
def test_failed_login_has_the_message_of_postgres(port, option, message):
    with pytest.raises(psycopg.OperationalError, match=message):
        psycopg.connect(port.url, **option)
