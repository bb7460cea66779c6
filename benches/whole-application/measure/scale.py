"""The cost of one more query or group, beside few groups and beside many."""

import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from harness.servers import Node, Postgres
from launcher import HOST, environment_without_settings, eventually, free_port

from .client import Client, command
from .cpu import cpu_seconds
from .report import milliseconds, print_table, progress, ratio

FEW = 4
# With 4,000 groups, each table has 20.
TABLES = 200
TABLE = """
    CREATE TABLE t{0} (id int PRIMARY KEY, owner int, status int, name text);
    CREATE INDEX ON t{0} (owner);
    INSERT INTO t{0} SELECT id, id % 10, id % 20, 'row ' || id FROM generate_series(1, 100) id;
    ANALYZE t{0}
"""
# The feed checks its tables each second, and may look them up again after a change.
SETTLE_SECONDS = 2.5
IDLE_SHARE = 0.02
SYNCS = 100
SYNC_LIMIT_MILLISECONDS = 600_000


class Site:
    """A Postgres, and a node whose groups have derived rules."""

    def __init__(self, stack: ExitStack, groups: int, tables: int) -> None:
        progress(f"starting a node with {groups:,} groups")
        self.postgres = stack.enter_context(Postgres(wal_level="logical"))
        for table in range(tables):
            self.postgres.execute(TABLE.format(table))
        file = self.postgres.directory / "groups.toml"
        file.write_text("".join(group(f"g{n}", query(n % TABLES, n // TABLES)) for n in range(groups)))
        self.peer_port = free_port()
        flags = [f"--origin={self.postgres.url()}", "--queries", f"--groups={file}", f"--peer-port={self.peer_port}"]
        self.node = stack.enter_context(Node(*flags, f"--raft-port={free_port()}"))
        eventually("the feed", self.is_following, limit_seconds=SYNC_LIMIT_MILLISECONDS / 1000)
        # The first change of either kind has costs of its own.
        self.learn(query(0, -1))
        self.apply("first", group("first", query(0, -1)))
        # After its first `groups apply`, a node checks all groups once.
        eventually("the checks to end", self.is_idle, limit_seconds=SYNC_LIMIT_MILLISECONDS / 1000)

    def is_following(self) -> bool:
        try:
            command(self.node, "FOREBAY.SYNC", SYNC_LIMIT_MILLISECONDS)
        except RuntimeError:
            return False
        return True

    def is_idle(self) -> bool:
        return cost_of(lambda: None, self)["Postgres"] < IDLE_SHARE * SETTLE_SECONDS

    def learn(self, sql: str) -> None:
        with Client(self.node) as client:
            eventually("the node to learn a query", lambda: client.call("FOREBAY.QUERY", sql, '["1"]')[0] == "rows")

    def apply(self, name: str, text: str) -> None:
        """Replaces the groups of one set."""
        options = [f"--set={name}", "--allow-empty", f"--node={HOST}:{self.peer_port}"]
        arguments = [os.environ["FOREBAY_BIN"], "groups", "apply", "/dev/stdin", *options]
        subprocess.run(
            arguments, input=text.encode(), stdout=subprocess.DEVNULL, env=environment_without_settings(), check=True
        )
        eventually("the feed", self.is_following)

    def commit_and_sync(self) -> None:
        with self.postgres.connect() as connection, Client(self.node) as client:
            for _ in range(SYNCS):
                connection.execute("UPDATE t1 SET name = md5(name) WHERE id = 1")
                client.call("FOREBAY.SYNC")

    def cpu_seconds(self) -> dict[str, float]:
        return {"Postgres": cpu_seconds(self.postgres.process.pid), "Node": cpu_seconds(self.node.process.pid)}


def query(table: int, status: int) -> str:
    return f"SELECT id, name FROM t{table} WHERE owner = $1 AND status = {status}"


def group(name: str, sql: str) -> str:
    settings = {"name": name, "key": f"{name}:{{owner}}", "load": sql, "as": "json_array", "invalidated_by": "auto"}
    return "[[group]]\n" + "".join(f'{setting} = "{value}"\n' for setting, value in settings.items())


def measure_scale(many: int, rounds: int) -> None:
    steps: dict[str, Callable[[int, Site], None]] = {
        "a learned query": lambda n, site: site.learn(query(0, 100 + n)),
        "a learned query of a new table": lambda n, site: site.learn(query(TABLES + n, 0)),
        "a new group": lambda n, site: site.apply("one", group(f"one{n}", query(0, 200))),
        "a changed group": lambda n, site: site.apply("one", group(f"one{n}", query(0, 201))),
        "a removed group": lambda _, site: site.apply("one", ""),
        f"{SYNCS} commits with SYNC": lambda _, site: site.commit_and_sync(),
        "nothing": lambda _, __: None,
    }
    with ExitStack() as stack:
        sites = {count: Site(stack, count, TABLES + rounds) for count in (FEW, many)}
        costs = {(name, count): Counter[str]() for name in steps for count in sites}
        for number in range(rounds):
            for name, step in steps.items():
                for count, site in sites.items():
                    costs[name, count].update(cost_of(partial(step, number, site), site))
    rows: list[dict[str, object]] = []
    for name in steps:
        rows.append({"Change": name})
        for server, few in costs[name, FEW].items():
            rows[-1] |= {
                f"{server}, beside {FEW}": milliseconds(few / rounds),
                f"{server}, beside {many:,}": milliseconds(costs[name, many][server] / rounds),
                f"{server}'s ratio": ratio(costs[name, many][server], few),
            }
    print_table(f"The CPU time of one change, until {SETTLE_SECONDS} s after it (means of {rounds} rounds)", rows)


def cost_of(step: Callable[[], None], site: Site) -> dict[str, float]:
    before = site.cpu_seconds()
    step()
    time.sleep(SETTLE_SECONDS)
    return {server: seconds - before[server] for server, seconds in site.cpu_seconds().items()}
