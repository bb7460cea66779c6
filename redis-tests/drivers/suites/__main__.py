"""Runs the test suites of other projects directly and through the Postgres port, and compares each test's outcome."""

import argparse
import signal
import sys
import tomllib
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from harness.servers import Node, Postgres
from launcher import HOST, environment_without_settings

from .projects import KEPT, SUITES, Outcomes, Run, Suite

SETTINGS = {
    "wal_level": "logical",
    "fsync": "off",
    "max_prepared_transactions": "10",
    "max_locks_per_transaction": "1024",
}
EXCEPTIONS = tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text())


def run(suite: Suite, tests: list[str], *, has_port: bool) -> tuple[Outcomes, int]:
    """Runs the tests in a new Postgres. Returns their outcomes, and the number of hits."""
    log = KEPT / f"{suite.name}-{'port' if has_port else 'direct'}.log"
    print(f"{suite.name}: the progress is in {log}", flush=True)
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres(**SETTINGS))
        if suite.database != "postgres":
            postgres.execute(f"CREATE DATABASE {suite.database}")
        postgres.execute(suite.schema, suite.database)
        node = start_node(stack, postgres.url(suite.database), log) if has_port else None
        address = {"PGHOST": HOST, "PGPORT": str(node.postgres_port if node else postgres.port), "PGUSER": "postgres"}
        environment = environment_without_settings() | address | {"PGDATABASE": suite.database, "PYTHONUNBUFFERED": "1"}
        outcomes = suite.run(Run(tests, environment, log, postgres.directory))
        hits = node.hits() if node else 0
    if not outcomes:
        sys.exit(f"{suite.name}: no test has run")
    counts = Counter(outcome.split()[0] for outcome in outcomes.values())
    print(f"{suite.name}:", ", ".join(f"{count} {name}" for name, count in counts.most_common()), flush=True)
    return outcomes, hits


def start_node(stack: ExitStack, origin: str, log: Path) -> Node:
    node = stack.enter_context(Node(f"--origin={origin}", "--enable-debug-command=yes"))
    stack.callback(lambda: log.with_suffix(".node.log").write_text(node.log()))
    if not node.accepts("DEBUG LEARN-AT-FIRST-SIGHT"):
        sys.exit("the node has refused DEBUG LEARN-AT-FIRST-SIGHT")
    return node


def compare(suite: Suite, tests: list[str]) -> Counter[str]:
    """A test passes if it has the same outcome on both routes. A listed exception counts as skipped."""
    suite.fetch()
    direct, _ = run(suite, tests, has_port=False)
    through_port, hits = run(suite, tests, has_port=True)
    results: Counter[str] = Counter()
    for name in sorted(direct | through_port):
        expected, outcome = direct.get(name, "absent"), through_port.get(name, "absent")
        if outcome == expected:
            results["skipped" if outcome == "skipped" else "passed"] += 1
            continue
        reason = EXCEPTIONS.get(suite.name, {}).get(name)
        print(f"  {name}: {expected} directly, {outcome} through the port. {reason or 'This is unexpected.'}")
        results["skipped" if reason else "failed"] += 1
    print(f"{suite.name}: {hits} hits, and {results['failed']} unexpected differences", flush=True)
    if suite.must_hit and not tests and hits == 0:
        results["failed"] += 1
    return results


def main() -> int:
    parser = argparse.ArgumentParser(prog="redis-tests/drivers/suites/run", description=__doc__)
    parser.add_argument("suite", nargs="?", choices=SUITES, help="the suite to run (default: all)")
    parser.add_argument("tests", nargs="*", help="the tests to run, as the suite names them (default: all)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    results: Counter[str] = Counter()
    for name in [options.suite] if options.suite else SUITES:
        results += compare(SUITES[name], options.tests)
    print(", ".join(f"{results[name]} {name}" for name in ("passed", "failed", "skipped")))
    return 1 if results["failed"] else 0


sys.exit(main())
