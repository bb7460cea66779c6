"""A commit that has returned in one process is visible in all, because the adapter waits for SYNC."""

import time
from collections.abc import Callable

from ..agent import Connection
from ..case import case, case_for_each
from ..servers import eventually
from ..stage import DATABASE, READ, WRITE, Item, Stage, without_failure

# Long enough for a call that does not wait for its SYNC to return first.
SYNC_DELAY_SECONDS = 0.05


@case_for_each(
    ["UPDATE items SET name = 'new' WHERE id = {id}"],
    ["DELETE FROM items WHERE id = {id}"],
    ["BEGIN", "UPDATE items SET name = 'new' WHERE id = {id}", "COMMIT"],
    ["BEGIN", "SELECT rename_item({id}, 'new')", "END"],
    ["SELECT rename_item({id}, 'new')"],
    ["CALL set_item_name({id}, 'new')"],
    ["WITH changed AS (UPDATE items SET name = 'new' WHERE id = {id} RETURNING id) SELECT id FROM changed"],
    ["DO 'BEGIN UPDATE items SET name = ''new'' WHERE id = {id}; END'"],
)
def commit_is_visible_in_another_process(stage: Stage, statements: list[str]) -> None:
    def write(connection: Connection, item: Item) -> None:
        for statement in statements:
            connection.run(statement.format(id=item.id))

    assert_visible(stage, write)


@case
def write_in_the_opt_out_block_is_visible_in_another_process(stage: Stage) -> None:
    assert_visible(stage, lambda connection, item: connection.uncached().run(WRITE, "new", item.id))


@case
def copy_is_visible_in_another_process(stage: Stage) -> None:
    def write(connection: Connection, item: Item) -> None:
        stage.plain.run("DELETE FROM items WHERE id = $1", item.id)
        assert connection.copy("COPY items FROM STDIN", f"{item.id}\tnew\n") == {}

    # A driver without COPY cannot write by it, either.
    if not stage.agent.connect().copy("COPY items FROM STDIN", "").get("unsupported"):
        assert_visible(stage, write)


@case
def write_without_an_adapter_arrives_by_the_feed(stage: Stage) -> None:
    item, connection = stage.cached_item()
    stage.plain.run(WRITE, "new", item.id)
    eventually("the new name", lambda: connection.run(READ, item.id) == item.committed())
    item.await_hit(connection)


@case
def reads_send_no_sync(stage: Stage) -> None:
    def sends_sync() -> bool:
        item, connection = stage.cached_item()
        with stage.tap.record("FOREBAY.SYNC") as syncs:
            connection.run(READ, item.id)
            connection.run("BEGIN")
            connection.run(READ, item.id)
            connection.run("SHOW search_path")
            connection.run("COMMIT")
        return bool(syncs)

    assert not without_failure(stage.agent, sends_sync)


@case
def reads_that_are_never_offered_send_no_sync(stage: Stage) -> None:
    item, connection = stage.cached_item()

    def sends_sync() -> bool:
        with stage.tap.record("FOREBAY.SYNC") as calls:
            connection.uncached().run(f"SELECT name AS unseen_{item.id} FROM items WHERE id = $1", item.id)
        return bool(calls)

    eventually("a read without a SYNC", lambda: not sends_sync())


def assert_visible(stage: Stage, write: Callable[[Connection, Item], object]) -> None:
    """The feed is usually faster than the next read, so the tap also checks the SYNC itself."""
    reader = stage.other_agent.connect()

    def is_visible() -> bool:
        item, writer = stage.cached_item()
        item.await_hit(reader)
        old = item.committed()
        synced_names = []

        def note_committed_name(_: list[str]) -> None:
            rows = stage.servers.postgres.execute(f"SELECT name FROM items WHERE id = {item.id}", DATABASE)
            time.sleep(SYNC_DELAY_SECONDS)
            synced_names.append(rows)

        with stage.tap.intercept("FOREBAY.SYNC", note_committed_name):
            write(writer, item)
            has_waited_after_commit = any(rows != [("old",)] for rows in synced_names)
        return has_waited_after_commit and reader.run(READ, item.id) == item.committed() != old

    assert without_failure(stage.agent, is_visible), "the call returned before a SYNC that covers its commit"
