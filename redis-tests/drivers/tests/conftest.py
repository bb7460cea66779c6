from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from harness.servers import Forebay, Node, Postgres
from launcher import eventually

DATABASE = USER = "shop"
PASSWORD = "secret"
RESET = "UPDATE items SET name = 'kettle' WHERE id = 1; DELETE FROM items WHERE id > 3"


@dataclass(frozen=True)
class Port:
    """The Postgres port of a node or a sidecar."""

    url: str
    server: Forebay

    def reset(self):
        """Restores the rows that tests change. The commit goes through the port, so all later reads see it."""
        with psycopg.connect(self.url) as connection:
            connection.execute(RESET)

    def counted(self, read):
        """The result of the read, and whether it has hit."""
        before = self.server.hits()
        return read(), self.server.hits() > before

    def await_hit(self, read, expected):
        """Repeats the read until it hits. Each result must be the expected one."""

        def hits():
            result, is_hit = self.counted(read)
            assert result == expected, f"from {'the cache' if is_hit else 'Postgres'}"
            return is_hit

        eventually("a hit", hits)


def pytest_addoption(parser):
    parser.addoption("--all", action="store_true", help="also test the drivers that are slow to install or start")
    parser.addoption("--usual-learning", action="store_true", help="run without DEBUG LEARN-AT-FIRST-SIGHT")


def pytest_collection_modifyitems(config, items):
    if not config.getoption("--all"):
        items[:] = [item for item in items if not item.get_closest_marker("long")]


def pytest_unconfigure(config):
    stats = config.pluginmanager.get_plugin("terminalreporter").stats
    passed, failed, errors, skipped = (len(stats.get(name, [])) for name in ("passed", "failed", "error", "skipped"))
    print(f"{passed} passed, {failed + errors} failed, {skipped} skipped")


@pytest.fixture(scope="session")
def postgres():
    with Postgres(PASSWORD, wal_level="logical", fsync="off") as postgres:
        postgres.execute(f"CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'")
        postgres.execute(f"CREATE DATABASE {DATABASE} OWNER {USER}")
        postgres.execute(f"SET ROLE {USER}; {(Path(__file__).parent.parent / 'schema.sql').read_text()}", DATABASE)
        yield postgres


@pytest.fixture(scope="session")
def direct_url(postgres):
    return postgres.url(DATABASE, USER)


@pytest.fixture(scope="session")
def ports(postgres, pytestconfig):
    origin = postgres.url(DATABASE)
    with ExitStack() as stack:
        node = stack.enter_context(Node(f"--origin={origin}", "--queries", "--enable-debug-command=yes"))
        # A node learns for a tenth of the time, so the hundreds of queries would take minutes.
        if not pytestconfig.getoption("--usual-learning"):
            assert node.accepts("DEBUG LEARN-AT-FIRST-SIGHT")
        servers = {"node": node, "sidecar": stack.enter_context(node.sidecar(origin))}
        yield {name: Port(postgres.url(DATABASE, USER, each.postgres_port), each) for name, each in servers.items()}


@pytest.fixture(params=["node", "sidecar"])
def port(request, ports):
    port = ports[request.param]
    port.reset()
    yield port
    # pytest shows this only for a failed test.
    print(port.server.end_of_log())
    assert "panicked" not in port.server.log()
