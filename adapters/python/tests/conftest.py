import os

import psycopg
import pytest

import forebay
from forebay._cache import Cache

SCHEMA = r"""
DROP TABLE IF EXISTS python_books, python_authors, python_values;
DROP TYPE IF EXISTS python_mood;
CREATE TYPE python_mood AS ENUM ('calm', 'wild');

CREATE TABLE python_authors (id bigint PRIMARY KEY, name text NOT NULL);
INSERT INTO python_authors VALUES (1, 'Ada'), (2, 'O''Brien \ 100%'), (3, 'Writer');

CREATE TABLE python_books (
    id bigint PRIMARY KEY, author_id bigint NOT NULL, title varchar(40) NOT NULL, price numeric(6, 2) NOT NULL,
    published timestamptz NOT NULL, length interval NOT NULL, details jsonb NOT NULL, code uuid NOT NULL);
INSERT INTO python_books VALUES
    (1, 1, 'Notes', 9.5, '2020-01-02 03:04:05.6+02', '1 day 02:00', '{"tags": ["a"]}', md5('1')::uuid),
    (2, 2, 'Straße', 20, '2021-06-07 08:09:10+00', '3 minutes', '{}', md5('2')::uuid);

CREATE TABLE python_values (
    id int PRIMARY KEY, small int2, big int8, exact numeric(30, 2), single float4, double float8, flag bool,
    words text, padded char(4), bytes bytea, day date, clock time, zoned timetz, naive timestamp,
    moment timestamptz, span interval, code uuid, document json, tree jsonb, address inet, numbers int4[],
    grid text[][], period int4range, mood python_mood);
INSERT INTO python_values VALUES (
    1, -7, 9007199254740993, 12345678901234567890.5, 0.1, 0.30000000000000004, true,
    E'it''s \\ "é" \U0001F600\n%s', 'ab', '\x00ff5c27', '2020-02-29', '23:59:58.5', '01:02:03+04',
    '2020-01-02 03:04:05', '2020-01-02 03:04:05.678+02', '-1 day +02:00', md5('1')::uuid, '{"a":  [1, null]}',
    '{"b": 1.5}', '10.1.2.3', '{1,NULL,3}', '{{"a,b",NULL},{"","NULL"}}', '[1,5)', 'wild');
INSERT INTO python_values (id) VALUES (2);
INSERT INTO python_values (id, exact, double, words, bytes, numbers) VALUES (3, 'NaN', '-Infinity', '', '', '{}');
"""


@pytest.fixture(scope="session")
def database_url(forebay_url):
    url = os.environ["DATABASE_URL"]
    with forebay.Connection.connect(url, forebay=forebay_url) as connection:
        connection.execute(SCHEMA)
    return url


@pytest.fixture(scope="session")
def forebay_url():
    return os.environ["FOREBAY_URL"]


@pytest.fixture(scope="session")
def plain(database_url):
    with psycopg.connect(database_url, autocommit=True) as connection:
        yield connection


@pytest.fixture
def syncs(monkeypatch):
    """A list that grows with each SYNC of this process."""
    calls, sync = [], Cache.sync
    monkeypatch.setattr(Cache, "sync", lambda cache: calls.append(cache) or sync(cache))
    return calls
