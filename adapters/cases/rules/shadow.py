"""A block of code can opt out, and shadow mode compares the cache with Postgres."""

import threading

from ..agent import Connection
from ..case import case
from ..servers import eventually
from ..stage import DATABASE, READ, Item, Stage
from ..tap import array

# Postgres lets only one backend wait for exclusive use of a page, and fails the others.
SURGERY = threading.Lock()


@case
def opt_out_lasts_for_its_block(stage: Stage) -> None:
    item, connection = stage.cached_item()
    item.assert_bypass(connection.uncached())
    item.await_hit(connection)


@case
def equal_results_are_compared_and_make_no_difference(stage: Stage) -> None:
    shadow = stage.start_agent(stage.tap.url, shadow=True)
    await_comparison(stage.new_item(), shadow.connect())
    assert shadow.counters().differences == 0


@case
def commit_between_the_two_reads_makes_no_difference(stage: Stage) -> None:
    item, connection = stage.new_item(), stage.start_agent(stage.tap.url, shadow=True).connect()
    await_comparison(item, connection)
    columns = columns_of_read(stage)

    def lag_until_sync(_: list[str]) -> bytes:
        return array("rows", "#0", columns, f'[["{item.id}","{"old" if syncs else "older"}"]]')

    with stage.tap.record("FOREBAY.SYNC") as syncs, stage.tap.intercept("FOREBAY.QUERY", lag_until_sync):
        eventually("a SYNC", lambda: is_compared(item, connection) and bool(syncs))
    assert connection.agent.counters().differences == 0


@case
def change_that_the_feed_cannot_see_is_a_difference(stage: Stage) -> None:
    shadow = stage.start_agent(stage.tap.url, shadow=True)
    connection = shadow.connect()

    # DDL of another case can remove the stale entry, and then the next row has its turn.
    def finds_difference() -> bool:
        item = stage.new_item()
        await_comparison(item, connection)
        remove_unnoticed(item)
        assert connection.run(READ, item.id)["rows"] == []
        return shadow.counters().differences > 0

    eventually("a difference", finds_difference)
    eventually("the text in the log", lambda: "FROM items" in shadow.log())


def await_comparison(item: Item, connection: Connection) -> None:
    eventually("a comparison", lambda: is_compared(item, connection))


def is_compared(item: Item, connection: Connection) -> bool:
    before = connection.agent.counters()
    assert connection.run(READ, item.id) == item.committed()
    return connection.agent.counters().comparisons > before.comparisons


def remove_unnoticed(item: Item) -> None:
    postgres = item.stage.servers.postgres
    [(position,)] = postgres.execute(f"SELECT ctid FROM items WHERE id = {item.id}", DATABASE)
    with SURGERY:
        postgres.execute(f"SELECT heap_force_kill('items', ARRAY[tid '{position}'])", DATABASE)


def columns_of_read(stage: Stage) -> str:
    [(table,)] = stage.servers.postgres.execute("SELECT 'items'::regclass::oid", DATABASE)
    return f'[["id",{table},1,23,4,-1],["name",{table},2,25,-1,-1]]'
