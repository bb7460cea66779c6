"""The throughput of hits and the wait of commits at sidecars, under pgbench."""

import itertools
import random
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event

import psycopg
from harness.servers import Node, Postgres, Sidecar
from launcher import eventually, postgres_program

from .lookups import COMMITS_A_SECOND, DRIVER_LOOKUP, SCHEMA, USERS, WRITERS
from .report import milliseconds, percentile, print_table, ratio

ORDERS = f"""
    CREATE TABLE orders (id int PRIMARY KEY, buyer int REFERENCES users, total numeric, placed timestamptz);
    INSERT INTO orders SELECT id, id % {USERS} + 1, id / 100.0, now() FROM generate_series(1, {10 * USERS}) id;
    CREATE INDEX ON orders (buyer);
    ANALYZE orders
"""
READS = {
    "a join of ten rows": "SELECT u.name, o.id, o.total, o.placed FROM users u JOIN orders o ON o.buyer = u.id"
    " WHERE u.id = :id ORDER BY o.id",
    "a row by its key": "SELECT * FROM users WHERE id = :id",
}
UPDATE = "UPDATE users SET logins = logins + 1 WHERE id = :id"
CLIENTS = 8
ROUNDS = 5
SIDECARS = (1, 100)
# Of all sidecars together. Each of 100 then reads often enough to keep its lease.
READS_A_SECOND = 500
MICROSECOND = 1e-6


@contextmanager
def database_with_orders() -> Iterator[tuple[Postgres, Node]]:
    with Postgres(wal_level="logical", max_connections=str(2 * max(SIDECARS))) as postgres:
        postgres.execute(f"{SCHEMA}; {ORDERS}")
        with Node(f"--origin={postgres.url()}", "--queries") as node:
            yield postgres, node


def measure_throughput(postgres: Postgres, node: Node, seconds: int) -> None:
    rows: list[dict[str, object]] = []
    with node.sidecar(postgres.url()) as sidecar:
        urls = [postgres.url(), postgres.url(port=sidecar.postgres_port)]
        for (name, sql), protocol in itertools.product(READS.items(), ("simple", "prepared")):
            options = [f"--client={CLIENTS}", f"--protocol={protocol}", f"--time={seconds}"]
            throughput(urls[1], sql, [*options, "--time=3"])
            direct, cached = zip(*([throughput(url, sql, options) for url in urls] for _ in range(ROUNDS)), strict=True)
            ratios = sorted(own / reference for own, reference in zip(cached, direct, strict=True))
            rows.append(
                {
                    "Read": name,
                    "Protocol": protocol,
                    "Postgres": f"{statistics.median(direct):,.0f}",
                    "A sidecar": f"{statistics.median(cached):,.0f}",
                    "Ratio": f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})",
                }
            )
    print_table(f"Reads a second of pgbench with {CLIENTS} clients", rows)


def measure_commits(postgres: Postgres, node: Node, commits: int) -> None:
    rows: list[dict[str, object]] = []
    for count in SIDECARS:
        with ExitStack() as stack:
            sidecars = [stack.enter_context(node.sidecar(postgres.url())) for _ in range(count)]
            stack.enter_context(readers(postgres, sidecars))
            direct: list[float] = []
            held: list[float] = []
            for _ in range(ROUNDS):
                direct += commit_seconds(postgres.url(), commits // ROUNDS)
                held += commit_seconds(postgres.url(port=sidecars[0].postgres_port), commits // ROUNDS)
            counters = [sidecar.counters() for sidecar in sidecars]
        row: dict[str, object] = {"Sidecars": count}
        for name, rank in (("Median", 50), ("p99", 99)):
            row[f"{name}, direct"] = milliseconds(percentile(direct, rank))
            row[f"{name}, added"] = milliseconds(percentile(held, rank) - percentile(direct, rank))
        row["Local share of hits"] = ratio(*(sum(it[name] for it in counters) for name in ("local_hits", "hits")))
        rows.append(row)
    print_table(f"The latency of {commits:,} commits, at {COMMITS_A_SECOND} a second", rows)


@contextmanager
def readers(postgres: Postgres, sidecars: list[Sidecar]) -> Iterator[None]:
    """Reads the rows that the commits change, through each sidecar in turn."""
    with ExitStack() as stack:
        urls = (postgres.url(port=sidecar.postgres_port) for sidecar in sidecars)
        connections = [stack.enter_context(psycopg.connect(url, autocommit=True)) for url in urls]
        done = Event()

        def read() -> None:
            began = time.monotonic()
            for number, connection in enumerate(itertools.cycle(connections)):
                if done.wait(max(0, began + number / READS_A_SECOND - time.monotonic())):
                    return
                connection.execute(DRIVER_LOOKUP, (random.randint(1, USERS),))

        reading = stack.enter_context(ThreadPoolExecutor(1)).submit(read)
        stack.callback(done.set)
        eventually("hits at all sidecars", lambda: all(sidecar.hits() for sidecar in sidecars))
        yield
    reading.result()


def throughput(url: str, sql: str, options: list[str]) -> float:
    return float(re.findall(r"tps = ([\d.]+)", pgbench(url, sql, options))[0])


def commit_seconds(url: str, commits: int) -> list[float]:
    """The latencies, without the time for which a commit was behind its schedule."""
    with tempfile.TemporaryDirectory() as directory:
        load = [f"--client={WRITERS}", f"--rate={COMMITS_A_SECOND}", f"--transactions={commits // WRITERS}"]
        pgbench(url, UPDATE, [*load, "--log", f"--log-prefix={directory}/log"])
        lines = [line.split() for log in Path(directory).iterdir() for line in log.read_text().splitlines()]
    return [(int(latency) - int(lag)) * MICROSECOND for _, _, latency, *_, lag in lines]


def pgbench(url: str, sql: str, options: list[str]) -> str:
    command = [postgres_program("pgbench"), "--no-vacuum", "--file=-", *options, url]
    script = f"\\set id random(1, {USERS})\n{sql};\n"
    return subprocess.run(command, input=script, stdout=subprocess.PIPE, text=True, check=True).stdout
