"""Measures an unchanged application without a cache, with Forebay, and with django-cachalot."""

import argparse
import signal
import subprocess
import sys
from contextlib import ExitStack

from . import lookups
from .application import Application, Request
from .comparison import Comparison
from .parts import measure_cost, measure_freshness, measure_outages
from .report import progress
from .scale import measure_scale
from .strapi import Strapi
from .wagtail import Wagtail

APPLICATIONS: dict[str, type[Application]] = {"wagtail": Wagtail, "strapi": Strapi}
USUAL_PARTS = {"cold", "warm", "freshness", "outages"}
APPLICATION_PARTS = USUAL_PARTS | {"no-repeats", "writes"}
LOOKUP_PARTS = {"hit", "node", "sync"}
WRITE_SHARE = 0.05
REPORTED_ERRORS = 5


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="whole-application", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parts = sorted(APPLICATION_PARTS | LOOKUP_PARTS | {"scale"})
    parser.add_argument("--only", nargs="+", choices=parts, default=parts, help="the parts to run")
    names = list(APPLICATIONS)
    parser.add_argument("--applications", nargs="+", choices=names, default=names, help="the applications to run")
    parser.add_argument("--articles", type=int, default=1500, help="articles of the site")
    parser.add_argument("--requests", type=int, default=1000, help="measured requests of a part, on each route")
    parser.add_argument("--warm-up", type=int, default=2000, help="requests between the parts cold and warm")
    parser.add_argument("--short-warm-up", type=int, default=500, help="requests before no-repeats and writes")
    parser.add_argument("--changes", type=int, default=10, help="changes of each kind in the part freshness")
    parser.add_argument("--lookups", type=int, default=20_000, help="lookups on each route of the part hit")
    parser.add_argument("--commands", type=int, default=1_000_000, help="commands of each kind in the part node")
    parser.add_argument("--commits", type=int, default=5000, help="commits in the part sync")
    parser.add_argument("--groups", type=int, default=4000, help="groups in the part scale")
    parser.add_argument("--rounds", type=int, default=8, help="changes of each kind in the part scale")
    parser.add_argument("--queries", action="store_true", help="print FOREBAY.QUERIES after the measured requests")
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
        if self.parts & APPLICATION_PARTS:
            for name in self.options.applications:
                self.run_application(APPLICATIONS[name](self.options.articles))
        if self.parts & LOOKUP_PARTS:
            self.run_lookups()
        if "scale" in self.parts:
            measure_scale(self.options.groups, self.options.rounds)

    def run_application(self, application: Application) -> None:
        runs = [(USUAL_PARTS, self.run_usual), ({"no-repeats"}, self.run_no_repeats), ({"writes"}, self.run_writes)]
        for parts, run in runs:
            if self.parts & parts:
                with ExitStack() as stack:
                    run(Comparison(stack, application, self.errors))

    def run_usual(self, comparison: Comparison) -> None:
        mix, requests = comparison.application.mix, self.options.requests
        if "cold" in self.parts:
            self.measure(comparison, "an empty cache", mix(requests, WRITE_SHARE))
        if self.parts & (USUAL_PARTS - {"cold"}):
            comparison.play(mix(self.options.warm_up, WRITE_SHARE))
        if "warm" in self.parts:
            self.measure(comparison, "a warm cache", mix(requests, WRITE_SHARE))
        if "freshness" in self.parts:
            measure_freshness(comparison, self.options.changes)
        if "outages" in self.parts:
            comparison.routes = [comparison.reference, comparison.forebay]
            measure_outages(comparison, lambda: mix(requests, WRITE_SHARE))

    def run_no_repeats(self, comparison: Comparison) -> None:
        pages = list(map(comparison.application.show, comparison.application.articles))
        comparison.play(pages[: self.options.short_warm_up])
        self.measure(comparison, "no page is requested twice", pages[-self.options.requests :])

    def run_writes(self, comparison: Comparison) -> None:
        mix = comparison.application.mix
        comparison.play(mix(self.options.short_warm_up, 0.5))
        self.measure(comparison, "every second request writes", mix(self.options.requests, 0.5))

    def measure(self, comparison: Comparison, title: str, requests: list[Request]) -> None:
        measure_cost(comparison, title, requests)
        if self.options.queries:
            subprocess.run(["redis-cli", "-u", comparison.node.url, "FOREBAY.QUERIES"], stdout=sys.stderr, check=True)

    def run_lookups(self) -> None:
        with lookups.database_with_users() as (postgres, node):
            if "hit" in self.parts:
                lookups.measure_hit(postgres, node, self.options.lookups)
            if "node" in self.parts:
                lookups.measure_node(node, self.options.commands)
            if "sync" in self.parts:
                lookups.measure_sync(postgres, node, self.options.commits)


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
