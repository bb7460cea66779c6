"""Reads are cached outside transactions, and in READ COMMITTED ones until their first write or lock."""

from ..case import case, case_for_each
from ..stage import READ, WRITE, Stage


@case_for_each("BEGIN", "START TRANSACTION ISOLATION LEVEL READ COMMITTED", "begin read only")
def read_committed_transaction_hits(stage: Stage, begin: str) -> None:
    item, connection = stage.cached_item()
    connection.run(begin)
    item.await_hit(connection)
    connection.run("SAVEPOINT before_more_reads")
    item.await_hit(connection)
    connection.run("COMMIT")


@case_for_each(
    "UPDATE items SET name = 'new' WHERE id = $1",
    "WITH changed AS (UPDATE items SET name = 'new' WHERE id = $1 RETURNING id) SELECT id FROM changed",
    "SELECT rename_item($1, 'new')",
    "CALL set_item_name($1, 'new')",
)
def transaction_reads_its_own_write(stage: Stage, write: str) -> None:
    item, connection = stage.cached_item()
    connection.run("BEGIN")
    item.await_hit(connection)
    connection.run(write, item.id)
    item.assert_bypass(connection, "new")
    connection.run("ROLLBACK")
    item.await_hit(connection)


@case
def rollback_to_a_savepoint_keeps_the_earlier_write(stage: Stage) -> None:
    item, connection = stage.cached_item()
    connection.run("BEGIN")
    connection.run(WRITE, "new", item.id)
    connection.run("SAVEPOINT after_the_write")
    connection.run("ROLLBACK TO SAVEPOINT after_the_write")
    item.assert_bypass(connection, "new")
    connection.run("ROLLBACK")


@case_for_each(
    "SELECT id FROM items WHERE id = {id} FOR UPDATE",
    "SELECT id FROM items WHERE id = {id} FOR SHARE",
    "SELECT pg_advisory_xact_lock({id})",
    "LOCK TABLE items IN ACCESS SHARE MODE",
)
def lock_ends_caching_for_the_transaction(stage: Stage, lock: str) -> None:
    item, connection = stage.cached_item()
    connection.run("BEGIN")
    connection.run(lock.format(id=item.id))
    item.assert_bypass(connection)
    connection.run("COMMIT")
    item.await_hit(connection)


@case_for_each(
    ["BEGIN ISOLATION LEVEL REPEATABLE READ"],
    ["START TRANSACTION READ ONLY, ISOLATION LEVEL SERIALIZABLE"],
    ["BEGIN", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"],
    ["BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT AND CHAIN"],
)
def stricter_transaction_keeps_its_snapshot(stage: Stage, statements: list[str]) -> None:
    item, connection = stage.cached_item()
    for statement in statements:
        connection.run(statement)
    item.assert_bypass(connection)
    stage.witness.run(WRITE, "new", item.id)
    item.assert_bypass(connection, "old")
    connection.run("COMMIT")
    item.await_hit(connection)


@case
def failed_transaction_refuses_a_cached_read(stage: Stage) -> None:
    item, connection = stage.cached_item()
    connection.run("BEGIN")
    assert "error" in connection.attempt("SHOW no_such_setting")
    assert "current transaction is aborted" in connection.attempt(READ, item.id).get("error", "")
    connection.run("ROLLBACK")
    item.await_hit(connection)


@case
def advisory_lock_of_the_session_suspends_caching(stage: Stage) -> None:
    item, connection = stage.cached_item()
    connection.run(f"SELECT pg_advisory_lock({item.id})")
    item.assert_bypass(connection)
    connection.run("BEGIN")
    item.assert_bypass(connection)
    connection.run("COMMIT")
    connection.run(f"SELECT pg_advisory_unlock({item.id})")
    item.await_hit(connection)
