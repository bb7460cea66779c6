"""A connection that could get another result than Forebay's bypasses the cache."""

from ..case import case, case_for_each
from ..stage import DATABASE, OTHER_DATABASE, READ, Stage


@case
def another_database_bypasses(stage: Stage) -> None:
    assert_own_rows(stage, stage.servers.postgres.url(OTHER_DATABASE))


@case
def another_server_with_the_same_database_name_bypasses(stage: Stage) -> None:
    assert_own_rows(stage, stage.servers.other_postgres.url(DATABASE))


@case
def role_without_the_privilege_is_refused(stage: Stage) -> None:
    item, _ = stage.cached_item()
    guest = stage.agent.connect(stage.servers.postgres.url(DATABASE, "guest"))
    assert "permission denied" in guest.attempt(READ, item.id).get("error", "")


@case
def set_role_is_noticed(stage: Stage) -> None:
    item, connection = stage.cached_item()
    connection.run("SET ROLE guest")
    assert "permission denied" in connection.attempt(READ, item.id).get("error", "")
    connection.run("RESET ROLE")
    item.await_hit(connection)


@case
def search_path_of_the_login_bypasses(stage: Stage) -> None:
    tenant = stage.agent.connect(stage.servers.postgres.url(DATABASE, "tenant_admin"))
    stage.new_item().assert_bypass(tenant, "of the tenant")


@case_for_each("SET search_path = tenant", "SELECT set_config('search_path', 'tenant', false)")
def new_search_path_bypasses(stage: Stage, statement: str) -> None:
    item, connection = stage.cached_item()
    connection.run(statement)
    item.assert_bypass(connection, "of the tenant")
    connection.run("RESET search_path")
    item.await_hit(connection)


@case_for_each(("SET LOCAL", "COMMIT"), ("SET", "ROLLBACK"))
def search_path_of_a_transaction_ends_with_it(stage: Stage, statements: tuple[str, str]) -> None:
    set_, end = statements
    item, connection = stage.cached_item()
    connection.run("BEGIN")
    connection.run(f"{set_} search_path = tenant")
    item.assert_bypass(connection, "of the tenant")
    connection.run(end)
    item.await_hit(connection)


@case_for_each(
    ("TimeZone", "Asia/Tokyo"),
    ("IntervalStyle", "iso_8601"),
    ("bytea_output", "escape"),
    ("extra_float_digits", "-3"),
    ("default_transaction_isolation", "repeatable read"),
)
def setting_that_changes_results_bypasses(stage: Stage, setting: tuple[str, str]) -> None:
    name, value = setting
    item, connection = stage.cached_item()
    connection.run(f"SET {name} = '{value}'")
    item.assert_bypass(connection)
    connection.run(f"RESET {name}")
    item.await_hit(connection)


@case
def harmless_setting_keeps_caching(stage: Stage) -> None:
    item, connection = stage.cached_item()
    connection.run("SET statement_timeout = '5min'")
    item.await_hit(connection)


@case
def temporary_table_hides_the_cached_one(stage: Stage) -> None:
    item, connection = stage.cached_item()
    connection.run(f"CREATE TEMPORARY TABLE items AS SELECT {item.id} AS id, text 'temporary' AS name")
    item.assert_bypass(connection, "temporary")


def assert_own_rows(stage: Stage, url: str) -> None:
    item, connection = stage.new_item(), stage.agent.connect(url)
    connection.run("INSERT INTO items VALUES ($1, 'elsewhere')", item.id)
    item.assert_bypass(connection, "elsewhere")
