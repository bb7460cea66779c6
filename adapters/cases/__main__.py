"""Runs the shared cases and each language's own tests against a real Postgres and a real node."""

import argparse
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from . import rules  # noqa: F401 (the import adds the cases to the list)
from .agent import ADAPTERS, environment
from .case import CASES, OUTAGES, Case, Outage
from .servers import Node, Postgres
from .stage import Servers, Stage, running_servers

VARIANTS = ["python", "python-django", "node", "go-pgx", "go-pq"]
# The cases mostly wait, for the node to learn a query or for a circuit breaker to close.
PARALLEL_STAGES = 10
OWN_TESTS_LIMIT_SECONDS = 600
LOG_CHARACTERS = 2000


class Run:
    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.passed: list[str] = []
        self.failed: list[str] = []

    def own_tests(self, language: str) -> None:
        self.check(name_of_own_tests(language), partial(run_own_tests, language), [])

    def first_hit(self, variant: str) -> None:
        """Nearly all cases need this query, so the node learns it before any other."""
        with Stage(self.servers, variant) as stage:
            self.check(f"{variant}::first_hit", stage.cached_item, [stage])

    def rule(self, variant: str, cases: list[Case]) -> None:
        """Stops at a failure, because the agent may then have an open transaction or no process."""
        with Stage(self.servers, variant) as stage:
            for case in cases:
                if not self.check(name_of(variant, case), partial(case.run, stage), [stage]):
                    return

    def outage(self, variants: list[str], outage: Outage) -> None:
        with ExitStack() as stack:
            stages = [stack.enter_context(Stage(self.servers, variant)) for variant in variants]
            self.check(name_of_outage(outage), partial(outage, stages), stages)

    def check(self, name: str, run: Callable[[], object], stages: list[Stage]) -> bool:
        began = time.monotonic()
        try:
            run()
        except Exception:
            logs = (agent.log()[-LOG_CHARACTERS:] for stage in stages for agent in stage.agents)
            say(f"FAIL {time.monotonic() - began:5.1f} s  {name}\n{traceback.format_exc()}{''.join(logs)}")
            self.failed.append(name)
            return False
        say(f"pass {time.monotonic() - began:5.1f} s  {name}")
        self.passed.append(name)
        return True

    def select(self, variants: list[str], only: str) -> list[Callable[[], None]]:
        """The jobs that can run side by side."""
        jobs: list[Callable[[], None]] = []
        for rule in dict.fromkeys(case.rule for case in CASES):
            for variant in variants:
                if cases := [case for case in CASES if case.rule == rule and only in name_of(variant, case)]:
                    jobs.append(partial(self.rule, variant, cases))
        return jobs

    def all(self, variants: list[str], only: str) -> None:
        languages = dict.fromkeys(variant.partition("-")[0] for variant in variants)
        with ThreadPoolExecutor() as pool:
            pool.map(self.own_tests, [language for language in languages if only in name_of_own_tests(language)])
            self.shared_cases(variants, only)

    def shared_cases(self, variants: list[str], only: str) -> None:
        with ThreadPoolExecutor(PARALLEL_STAGES) as pool:
            if not only:
                list(pool.map(self.first_hit, variants))
            list(pool.map(lambda job: job(), self.select(variants, only)))
        for outage in OUTAGES:
            if only in name_of_outage(outage):
                self.outage(variants, outage)


def run_own_tests(language: str) -> None:
    """They get their own servers, so that their queries don't wait for the cases' to be learned."""
    with (
        Postgres(wal_level="logical", fsync="off") as postgres,
        Node(f"--origin={postgres.url()}", "--queries") as node,
    ):
        result = subprocess.run(
            [ADAPTERS / language / "ci", "test"],
            env=environment(postgres.url(), node.url),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=OWN_TESTS_LIMIT_SECONDS,
        )
        assert result.returncode == 0, f"{result.stdout}\n{node.end_of_log()}"


def name_of_own_tests(language: str) -> str:
    return f"{language}::own_tests"


def name_of(variant: str, case: Case) -> str:
    return f"{variant}::{case.rule}::{case.name}"


def name_of_outage(outage: Outage) -> str:
    return f"outages::{outage.__name__}"


def say(text: str) -> None:
    """One write for each text, so that threads don't mix their lines."""
    print(f"{text}\n", end="", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="adapters/cases/ci run", description=__doc__)
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)
    parser.add_argument("--only", default="", metavar="TEXT", help="run the cases with this text in their name")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    began = time.monotonic()
    with running_servers() as servers:
        run = Run(servers)
        run.all(options.variants, options.only)
        if "panicked" in servers.node.log():
            run.failed.append("the node has panicked")
        if run.failed:
            say(f"== the end of the node's log\n{servers.node.end_of_log()}\n== failed\n" + "\n".join(run.failed))
    say(f"{len(run.passed)} cases passed and {len(run.failed)} failed in {time.monotonic() - began:.0f} s")
    return 0 if run.passed and not run.failed else 1


sys.exit(main())
