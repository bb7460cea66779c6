"""A cache that is down, slow or too old never fails a request, and delays only the first few."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager

from ..agent import Connection
from ..case import case, case_for_each, outage
from ..servers import Node
from ..stage import WRITE, Item, Stage
from ..tap import array

READS_DURING_A_FAULT = 30
# Two failures open the circuit breaker. Each further one needs a pause twice as long as the last.
MOST_FAILURES = 10


@case
def failed_sync_suspends_caching_until_one_succeeds(stage: Stage) -> None:
    item, connection = stage.cached_item()
    changed = stage.new_item()
    item.await_hit(stage.witness)
    with stage.tap.record("FOREBAY.SYNC", b"-ORIGINDOWN the change feed is down\r\n"):
        failures = stage.agent.counters().failures
        connection.run(WRITE, "new", changed.id)
        assert stage.agent.counters().failures > failures
        item.assert_read_from_postgres(connection)
        item.assert_read_from_postgres(stage.witness)
    with stage.tap.record("FOREBAY.SYNC") as syncs:
        changed.await_hit(connection)
    assert syncs, "the adapter has resumed caching without a SYNC"


@case
def write_returns_although_sync_does_not(stage: Stage) -> None:
    item, connection = stage.cached_item()
    released = threading.Event()

    def hold(_: list[str]) -> None:
        released.wait()

    with stage.tap.intercept("FOREBAY.SYNC", hold):
        connection.run(WRITE, "new", item.id)
        item.assert_read_from_postgres(connection, "new")
    released.set()
    item.await_hit(connection)


@case_for_each(
    b"-ERR unknown command 'FOREBAY.QUERY'\r\n",
    b"+OK\r\n",
    array("rows", "#0", "[[", "no JSON"),
)
def unusable_reply_is_a_failure(stage: Stage, reply: bytes) -> None:
    item, connection = stage.cached_item()
    with stage.tap.record("FOREBAY.QUERY", reply):
        assert_reads_survive(item, connection)
    item.await_hit(connection)


@case
def node_without_queries_is_bypassed(stage: Stage) -> None:
    connection = stage.start_agent(stage.servers.node_without_queries.url).connect()
    assert_requests_survive(stage.new_item(), connection)


@outage
def requests_survive_a_paused_node(stages: list[Stage]) -> None:
    assert_outage_is_survived(stages, Node.paused)


@outage
def requests_survive_a_killed_node(stages: list[Stage]) -> None:
    assert_outage_is_survived(stages, Node.killed)


def assert_outage_is_survived(stages: list[Stage], fault: Callable[[Node], AbstractContextManager[None]]) -> None:
    # These connections have no tap, which would accept them in the place of a dead node.
    connections = [stage.other_agent.connect() for stage in stages]
    with ThreadPoolExecutor(len(stages)) as pool:
        items = list(pool.map(Stage.new_item, stages))
        list(pool.map(Item.await_hit, items, connections))
        with fault(stages[0].servers.node):
            list(pool.map(assert_requests_survive, items, connections))
        list(pool.map(Item.await_hit, items, connections))


def assert_requests_survive(item: Item, connection: Connection) -> None:
    assert_reads_survive(item, connection)
    connection.run(WRITE, "new", item.id)
    item.assert_read_from_postgres(connection, "new")
    item.assert_read_from_postgres(connection.agent.connect(), "new")


def assert_reads_survive(item: Item, connection: Connection) -> None:
    before = connection.agent.counters()
    for _ in range(READS_DURING_A_FAULT):
        item.assert_read_from_postgres(connection)
    failures = connection.agent.counters().failures - before.failures
    assert 0 < failures <= MOST_FAILURES, f"{connection.agent.variant} has counted {failures} failures"
