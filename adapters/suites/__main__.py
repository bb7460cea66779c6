"""Runs Django's and SQLAlchemy's own tests with the adapter, and then those that have failed without it."""

import argparse
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from cases.servers import Node, Postgres, environment_without_settings

SOURCES = Path(os.environ["CARGO_TARGET_DIR"]) / "adapters/suites"
SETTINGS = {
    "wal_level": "logical",
    "fsync": "off",
    "max_prepared_transactions": "10",
    "max_locks_per_transaction": "1024",
}
COUNTERS = re.compile(r"^counters: .*", re.MULTILINE)


@dataclass(frozen=True)
class Suite:
    name: str
    # The database that the node caches, and the SQL that prepares it.
    database: str
    schema: str
    # The time zone of the tests' connections. With another one at the node, they would bypass it.
    time_zone: str
    # The arguments of Python for a database's URL. The names of tests can follow them.
    arguments: Callable[[str], list[str]]
    # These match the parts of a failed test's name, and the last lines of a complete run.
    failure: re.Pattern[str]
    summary: re.Pattern[str]


DJANGO = Suite(
    name="django",
    database="test_default",
    schema="",
    time_zone="America/Chicago",
    arguments=lambda _: ["tests/runtests.py", "--settings=suites.django_settings", "--keepdb", "--parallel=1", "-v2"],
    failure=re.compile(r"^(?:FAIL|ERROR|UNEXPECTED SUCCESS): \S+ \(([\w.]+)\)", re.MULTILINE),
    summary=re.compile(r"^Ran \d+ tests? in .*\n\n.*", re.MULTILINE),
)
SQLALCHEMY = Suite(
    name="sqlalchemy",
    database="test",
    schema="""CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2;
        CREATE EXTENSION btree_gist; CREATE EXTENSION citext; CREATE EXTENSION hstore""",
    time_zone="UTC",
    arguments=lambda url: [
        *("-s", "-m", "pytest", "-p", "suites.sqlalchemy_plugin", "-rfE"),
        *("-m", "backend and not memory_intensive and not timing_intensive"),
        f"--dburi={url.replace('postgres:', 'postgresql+psycopg:')}",
    ],
    # The output adds the database to the name of each class, and the command line must leave it out.
    failure=re.compile(r"^(?:FAILED|ERROR) (test/\S+?\.py)(?:(::\w+?)(?:_postgresql\+\w+)?\b(::\w+)?)?", re.MULTILINE),
    summary=re.compile(r"^=+ .*\d+ (?:passed|failed).* in .*", re.MULTILINE),
)
SUITES = {suite.name: suite for suite in (DJANGO, SQLALCHEMY)}


def failures(suite: Suite, tests: list[str], *, has_adapter: bool) -> set[str]:
    """Runs the tests in a new Postgres."""
    log = SOURCES / f"{suite.name}-{'with' if has_adapter else 'without'}-adapter.log"
    print(f"{suite.name}: the progress is in {log}", flush=True)
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(**SETTINGS))
        postgres.execute(f"CREATE DATABASE {suite.database}")
        postgres.execute(suite.schema, suite.database)
        url = postgres.url(suite.database)
        environment = environment_without_settings() | {"DATABASE_URL": url, "PYTHONUNBUFFERED": "1"}
        if has_adapter:
            node = stack.enter_context(Node(f"--origin={url}&timezone={suite.time_zone}", "--queries"))
            environment["FOREBAY_URL"] = node.url
        file = stack.enter_context(log.open("w"))
        command = [sys.executable, *suite.arguments(url), *tests]
        subprocess.run(command, cwd=SOURCES / suite.name, env=environment, stdout=file, stderr=file, check=False)
    output = log.read_text(errors="replace")
    summaries = suite.summary.findall(output)
    if not summaries:
        sys.exit(f"{suite.name}: the tests have not run to their end")
    print(f"{suite.name}:", *summaries[-1].strip("= ").split(), *COUNTERS.findall(output)[-1:], flush=True)
    if has_adapter and not tests and "'hits': 0," in output:
        sys.exit(f"{suite.name}: the node has answered no read")
    return {"".join(match.groups("")) for match in suite.failure.finditer(output)}


def passes(suite: Suite, tests: list[str]) -> bool:
    """True if no test fails only with the adapter."""
    failed = failures(suite, tests, has_adapter=True)
    if failed:
        failed -= failures(suite, sorted(failed), has_adapter=False)
    print(f"{suite.name}: {len(failed)} tests fail only with the adapter", *sorted(failed), sep="\n  ")
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(prog="adapters/suites/run", description=__doc__)
    parser.add_argument("suite", nargs="?", choices=SUITES, help="the suite to run (default: both)")
    parser.add_argument("tests", nargs="*", help="the tests to run, as the suite names them (default: all)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    results = [passes(suite, options.tests) for name, suite in SUITES.items() if options.suite in (None, name)]
    return 0 if all(results) else 1


sys.exit(main())
