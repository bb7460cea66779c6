"""The cost of one hit and of one SYNC, on a table of users."""

import random
import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import psycopg
from harness.servers import Node, Postgres
from launcher import HOST, eventually

from .client import Client, command
from .cpu import cpu_seconds
from .report import microseconds, milliseconds, percentile, print_table, ratio

USERS = 1000
SCHEMA = f"""
    CREATE TABLE users (id int PRIMARY KEY, name text, email text, joined timestamptz, logins int);
    INSERT INTO users SELECT id, 'User ' || id, 'user' || id || '@example.com', now(), 0
        FROM generate_series(1, {USERS}) id;
    ANALYZE users
"""
LOOKUP = "SELECT id, name, email, joined, logins FROM users WHERE id = $1"
DRIVER_LOOKUP = LOOKUP.replace("$1", "%s")
ROUNDS = 5
PIPELINES = (1, 16)
COMMITS_A_SECOND = 250
WRITERS = 5
# The node stops caching a query whose entries die before they are read.
READS_AFTER_A_COMMIT = 4


@contextmanager
def database_with_users() -> Iterator[tuple[Postgres, Node]]:
    with Postgres(wal_level="logical") as postgres:
        postgres.execute(SCHEMA)
        with Node(f"--origin={postgres.url()}", "--queries") as node:
            yield postgres, node


def measure_hit(postgres: Postgres, node: Node, lookups: int) -> None:
    with (
        psycopg.connect(postgres.url(), autocommit=True) as prepared,
        psycopg.connect(postgres.url(), autocommit=True, prepare_threshold=None) as unprepared,
        psycopg.connect(postgres.url(port=node.postgres_port), autocommit=True) as cached,
    ):
        routes = {
            "psycopg, prepared": prepared,
            "psycopg, not prepared": unprepared,
            "a hit at the node's Postgres port": cached,
        }
        eventually("a hit", lambda: bool(time_lookup(cached, 1)) and node.hits() > 0)
        for user in range(1, USERS + 1):
            time_lookup(cached, user)
            time_lookup(cached, user)
        hits = node.hits()
        seconds: dict[str, list[float]] = {name: [] for name in routes}
        for _ in range(ROUNDS):
            for name, connection in routes.items():
                seconds[name] += [time_lookup(connection, random.randint(1, USERS)) for _ in range(lookups // ROUNDS)]
        hits = node.hits() - hits
    reference = statistics.median(seconds["psycopg, prepared"])
    rows: list[dict[str, object]] = [
        {
            "Route": name,
            "Median": microseconds(statistics.median(times)),
            "vs. prepared": ratio(statistics.median(times), reference),
            "p99": microseconds(percentile(times, 99)),
        }
        for name, times in seconds.items()
    ]
    print_table(f"A lookup by primary key in Python ({hits:,} hits in {lookups:,} lookups)", rows)


def time_lookup(connection: psycopg.Connection[Any], user: int) -> float:
    began = time.perf_counter()
    connection.execute(DRIVER_LOOKUP, (user,)).fetchall()
    return time.perf_counter() - began


def measure_node(node: Node, requests: int) -> None:
    _, digest, columns, result = learn(node)
    command(node, "SET", "user", columns + result)
    commands = {"GET": ["GET", "user"], "FOREBAY.QUERY": ["FOREBAY.QUERY", digest, '["1"]']}
    rows: list[dict[str, object]] = []
    for pipeline in PIPELINES:
        seconds = dict.fromkeys(commands, 0.0)
        for _ in range(ROUNDS):
            for name, arguments in commands.items():
                seconds[name] += node_cpu_seconds(node, arguments, requests // ROUNDS, pipeline) / requests
        times = {name: microseconds(each) for name, each in seconds.items()}
        rows.append({"Pipeline": pipeline, **times, "Ratio": ratio(seconds["FOREBAY.QUERY"], seconds["GET"])})
    assert command(node, *commands["FOREBAY.QUERY"])[0] == "rows", "the node has stopped caching the lookup"
    print_table("The node's CPU time for a hit by digest, and for a GET of the same bytes", rows)


def node_cpu_seconds(node: Node, arguments: list[str], requests: int, pipeline: int) -> float:
    options = ["-h", HOST, "-p", str(node.port), "-n", str(requests), "-P", str(pipeline), "-q"]
    before = cpu_seconds(node.process.pid)
    subprocess.run(["redis-benchmark", *options, *arguments], stdout=subprocess.DEVNULL, check=True)
    return cpu_seconds(node.process.pid) - before


def measure_sync(postgres: Postgres, node: Node, commits: int) -> None:
    learn(node)
    with ThreadPoolExecutor(WRITERS) as pool:
        began = time.perf_counter()
        writers = [pool.submit(commit_and_sync, postgres, node, commits // WRITERS) for _ in range(WRITERS)]
        waits = [wait for writer in writers for wait in writer.result()]
        rate = len(waits) / (time.perf_counter() - began)
    assert command(node, "FOREBAY.QUERY", LOOKUP, '["1"]')[0] == "rows", "the node has stopped caching the lookup"
    percentiles = {name: milliseconds(percentile(waits, rank)) for name, rank in (("Median", 50), ("p99", 99))}
    row = {"Commits a second": round(rate), **percentiles, "Slowest": milliseconds(max(waits))}
    print_table(f"The wait for FOREBAY.SYNC after each of {len(waits):,} commits", [row])


def commit_and_sync(postgres: Postgres, node: Node, commits: int) -> list[float]:
    """One writer, whose commits arrive at random times. Returns the wait of each SYNC."""
    waits = []
    with psycopg.connect(postgres.url(), autocommit=True) as connection, Client(node) as client:
        due = time.perf_counter()
        for user in random.choices(range(1, USERS + 1), k=commits):
            due += random.expovariate(COMMITS_A_SECOND / WRITERS)
            time.sleep(max(0, due - time.perf_counter()))
            connection.execute("UPDATE users SET logins = logins + 1 WHERE id = %s", (user,))
            began = time.perf_counter()
            client.call("FOREBAY.SYNC")
            waits.append(time.perf_counter() - began)
            for _ in range(READS_AFTER_A_COMMIT):
                client.call("FOREBAY.QUERY", LOOKUP, f'["{user}"]')
    return waits


def learn(node: Node) -> list[str]:
    lookup = ("FOREBAY.QUERY", LOOKUP, '["1"]')
    eventually("the node to learn the lookup", lambda: command(node, *lookup)[0] == "rows")
    return command(node, *lookup)
