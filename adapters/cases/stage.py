"""The servers that all cases share, and the agents and rows with which one case works."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from .agent import Agent, Answer, Connection
from .servers import Node, Postgres, eventually
from .tap import Tap

DATABASE = "shop"
OTHER_DATABASE = "other_shop"
READ = "SELECT id, name FROM items WHERE id = $1"
WRITE = "UPDATE items SET name = $1 WHERE id = $2"

ROLES = """
    CREATE ROLE guest LOGIN;
    CREATE ROLE tenant_admin LOGIN SUPERUSER;
    ALTER ROLE tenant_admin SET search_path = tenant, public
"""

item_ids = itertools.count(1)


@dataclass(frozen=True)
class Servers:
    postgres: Postgres
    # Has a database with the same name and the same tables.
    other_postgres: Postgres
    node: Node
    node_without_queries: Node


@contextmanager
def running_servers() -> Iterator[Servers]:
    with (
        Postgres(wal_level="logical", fsync="off", max_connections="300") as postgres,
        Postgres(fsync="off") as other_postgres,
    ):
        create_database(postgres)
        create_database(other_postgres)
        postgres.execute(f"CREATE DATABASE {OTHER_DATABASE} TEMPLATE {DATABASE}")
        origin = f"--origin={postgres.url(DATABASE)}"
        # The audit would repair the stale entry that shadow mode must find.
        with Node(origin, "--queries", "--audit-interval=off") as node, Node(origin) as node_without_queries:
            yield Servers(postgres, other_postgres, node, node_without_queries)


def create_database(postgres: Postgres) -> None:
    postgres.execute(ROLES)
    postgres.execute(f"CREATE DATABASE {DATABASE}")
    postgres.execute(Path(__file__).with_name("schema.sql").read_text(), DATABASE)


class Stage(ExitStack):
    """The agents of one variant. The cases of one rule run on it, one after the other."""

    def __init__(self, servers: Servers, variant: str) -> None:
        super().__init__()
        self.servers = servers
        self.variant = variant
        self.agents: list[Agent] = []
        self.tap = self.enter_context(Tap(servers.node.port))

    @cached_property
    def agent(self) -> Agent:
        """The process under test. It reaches the node through the tap."""
        return self.start_agent(self.tap.url)

    @cached_property
    def other_agent(self) -> Agent:
        return self.start_agent(self.servers.node.url)

    @cached_property
    def plain(self) -> Connection:
        """A connection without the adapter, whose answers are the reference."""
        return self.agent.connect(plain=True)

    @cached_property
    def witness(self) -> Connection:
        """A connection of the process under test that has no reason to bypass the cache."""
        return self.agent.connect()

    def start_agent(self, forebay_url: str, *, shadow: bool = False) -> Agent:
        agent = Agent(self.variant, self.servers.postgres.url(DATABASE), forebay_url, shadow=shadow)
        self.agents.append(agent)
        self.callback(agent.close)
        return agent

    def new_item(self) -> "Item":
        item = Item(self, next(item_ids))
        self.plain.run("INSERT INTO items VALUES ($1, 'old')", item.id)
        return item

    def cached_item(self) -> tuple["Item", Connection]:
        """A new row, and a new connection that has got it from the cache."""
        item, connection = self.new_item(), self.agent.connect()
        item.await_hit(connection)
        return item, connection


@dataclass(frozen=True)
class Item:
    """A row of `items` that belongs to one case."""

    stage: Stage
    id: int

    def committed(self) -> Answer:
        return self.stage.plain.run(READ, self.id)

    def await_hit(self, connection: Connection) -> None:
        connection.await_hit(self.committed(), READ, self.id)

    def assert_bypass(self, connection: Connection, name: str = "old") -> None:
        """The connection reads this name from Postgres, although the cache has the row."""
        self.await_hit(self.stage.witness)
        self.assert_read_from_postgres(connection, name)

    def assert_read_from_postgres(self, connection: Connection, name: str = "old") -> None:
        variant, before = connection.agent.variant, connection.agent.counters()
        answer = connection.run(READ, self.id)
        after = connection.agent.counters()
        assert name in str(answer["rows"]), f"{variant}: expected {name!r} in {answer}"
        assert after.hits == before.hits, f"{variant}: the cache has answered"
        assert after.bypasses > before.bypasses, f"{variant}: the bypass was not counted"


def without_failure(agent: Agent, trial: Callable[[], bool]) -> bool:
    """The result of the first trial in which the adapter counts no failure.

    A busy machine can exceed the adapter's time limits, and then the adapter promises less.
    """
    results = []

    def is_undisturbed() -> bool:
        before = agent.counters().failures
        results.append(trial())
        return agent.counters().failures == before

    eventually("a trial without a failure of the cache", is_undisturbed)
    return results[-1]
