"""Measures an unchanged application without a cache, with Forebay, and with django-cachalot."""

import argparse
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from . import lookups, sidecars
from .application import Application, Request
from .comparison import Comparison
from .parts import measure_cost, measure_freshness, measure_outages
from .redmine import Redmine
from .report import progress
from .scale import measure_scale
from .strapi import Strapi
from .wagtail import Wagtail

APPLICATIONS: dict[str, type[Application]] = {"wagtail": Wagtail, "strapi": Strapi, "redmine": Redmine}
WARM_PARTS = {"warm", "freshness", "outages"}
APPLICATION_PARTS = WARM_PARTS | {"cold", "no-repeats", "writes"}
LOOKUP_PARTS = {"hit", "node", "sync"}
SIDECAR_PARTS = {"pgbench", "commits"}
WRITE_SHARE = 0.05
REPORTED_ERRORS = 5


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="whole-application", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parts = sorted(APPLICATION_PARTS | LOOKUP_PARTS | SIDECAR_PARTS | {"scale"})
    parser.add_argument("--only", nargs="+", choices=parts, default=parts, help="the parts to run")
    names = list(APPLICATIONS)
    parser.add_argument("--applications", nargs="+", choices=names, default=names, help="the applications to run")
    parser.add_argument("--articles", type=int, default=1500, help="articles of the site")
    parser.add_argument("--requests", type=int, default=1000, help="measured requests of a part, on each route")
    parser.add_argument("--cold-requests", type=int, default=1500, help="requests of the part cold")
    parser.add_argument("--cold-rate", type=float, default=2, help="requests a second in the part cold")
    parser.add_argument("--warm-up", type=int, default=3000, help="requests before the part warm")
    parser.add_argument("--short-warm-up", type=int, default=500, help="requests before no-repeats and writes")
    parser.add_argument("--changes", type=int, default=10, help="changes of each kind in the part freshness")
    parser.add_argument("--lookups", type=int, default=20_000, help="lookups on each route of the part hit")
    parser.add_argument("--commands", type=int, default=1_000_000, help="commands of each kind in the part node")
    parser.add_argument("--commits", type=int, default=5000, help="commits in the parts sync and commits")
    parser.add_argument("--seconds", type=int, default=3, help="the length of a round in the part pgbench")
    parser.add_argument("--groups", type=int, default=4000, help="groups in the part scale")
    parser.add_argument("--rounds", type=int, default=8, help="changes of each kind in the part scale")
    parser.add_argument("--queries", action="store_true", help="run `forebay queries` after the measured requests")
    options = parser.parse_args()
    if "no-repeats" in options.only and options.articles < options.short_warm_up + options.requests:
        parser.error("no-repeats needs an article for each request of --short-warm-up and --requests")
    return options


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.parts = set(options.only)
        self.errors: list[str] = []

    def run(self) -> None:
        names = self.options.applications if self.parts & APPLICATION_PARTS else []
        applications = [APPLICATIONS[name](self.options.articles) for name in names]
        if "cold" in self.parts:
            self.run_cold(applications)
        for application in applications:
            self.run_application(application)
        if self.parts & LOOKUP_PARTS:
            self.run_lookups()
        if self.parts & SIDECAR_PARTS:
            self.run_sidecars()
        if "scale" in self.parts:
            measure_scale(self.options.groups, self.options.rounds)

    def run_cold(self, applications: list[Application]) -> None:
        """The applications run side by side, because each is idle for most of the time."""
        count, rate = self.options.cold_requests, self.options.cold_rate

        def measure(comparison: Comparison) -> None:
            requests = comparison.application.mix(count, WRITE_SHARE)
            self.measure(comparison, f"an empty cache, {rate:g} requests a second", requests, rate)

        with ExitStack() as stack, ThreadPoolExecutor() as pool:
            list(pool.map(measure, [Comparison(stack, application, self.errors) for application in applications]))

    def run_application(self, application: Application) -> None:
        runs = [(WARM_PARTS, self.run_warm), ({"no-repeats"}, self.run_no_repeats), ({"writes"}, self.run_writes)]
        for parts, run in runs:
            if self.parts & parts:
                with ExitStack() as stack:
                    run(Comparison(stack, application, self.errors))

    def run_warm(self, comparison: Comparison) -> None:
        mix, requests = comparison.application.mix, self.options.requests
        comparison.warm_up(mix(self.options.warm_up, WRITE_SHARE))
        if "warm" in self.parts:
            self.measure(comparison, "a warm cache", mix(requests, WRITE_SHARE))
        if "freshness" in self.parts:
            measure_freshness(comparison, self.options.changes)
        if "outages" in self.parts:
            comparison.routes = [comparison.reference, comparison.forebay]
            measure_outages(comparison, lambda: mix(requests, WRITE_SHARE))

    def run_no_repeats(self, comparison: Comparison) -> None:
        application = comparison.application
        pages = [application.logged_in(application.show(article)) for article in application.articles]
        comparison.warm_up(pages[: self.options.short_warm_up])
        self.measure(comparison, "no page is requested twice", pages[-self.options.requests :])

    def run_writes(self, comparison: Comparison) -> None:
        mix = comparison.application.mix
        comparison.warm_up(mix(self.options.short_warm_up, 0.5))
        self.measure(comparison, "every second request writes", mix(self.options.requests, 0.5))

    def measure(self, comparison: Comparison, title: str, requests: list[Request], rate: float = 0) -> None:
        measure_cost(comparison, title, requests, rate)
        if self.options.queries:
            comparison.node.print_queries()

    def run_lookups(self) -> None:
        with lookups.database_with_users() as (postgres, node):
            if "hit" in self.parts:
                lookups.measure_hit(postgres, node, self.options.lookups)
            if "node" in self.parts:
                lookups.measure_node(node, self.options.commands)
            if "sync" in self.parts:
                lookups.measure_sync(postgres, node, self.options.commits)

    def run_sidecars(self) -> None:
        with sidecars.database_with_orders() as (postgres, node):
            if "pgbench" in self.parts:
                sidecars.measure_throughput(postgres, node, self.options.seconds)
            if "commits" in self.parts:
                sidecars.measure_commits(postgres, node, self.options.commits)


def main() -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    benchmark = Benchmark(parse_options())
    benchmark.run()
    for error in benchmark.errors[:REPORTED_ERRORS]:
        progress(error)
    if benchmark.errors:
        progress(f"{len(benchmark.errors)} responses have failed, or were different with Forebay")
    return 1 if benchmark.errors else 0


sys.exit(main())
