"""The measurements of a whole application."""

import statistics
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial

from harness.servers import Node

from .application import Article, Request
from .client import command
from .comparison import Comparison, Tally, hit_share
from .report import milliseconds, percentile, progress, ratio
from .route import PROCESSES, Route
from .sessions import Sessions

# These reads fill the caches with the article that is about to change.
READS_BEFORE_A_CHANGE = 12
SYNC_LIMIT_MILLISECONDS = 60_000
# Shorter than a request, so that a fault begins in the middle of one.
FAULT_POLL_SECONDS = 0.002

Change = Callable[[Route], object]
Fault = Callable[[Node], AbstractContextManager[None]]


def measure_cost(comparison: Comparison, title: str, requests: list[Request], rate: float = 0) -> None:
    progress(f"measuring {comparison.name}: {title}")
    counters = comparison.sidecar.counters()
    before = {route: route.cpu_seconds() for route in comparison.routes}
    sessions = {route: Sessions(route.postgres) for route in (comparison.reference, comparison.forebay)}
    tallies = comparison.play(requests, rate, [own.sample for own in sessions.values()])
    cpu = {
        route: {name: (seconds - start[name]) / len(requests) for name, seconds in route.cpu_seconds().items()}
        for route, start in before.items()
    }
    hits = hit_share(comparison.sidecar.counters() - counters)
    latency = {route: statistics.mean(tally.seconds) for route, tally in tallies.items()}
    wait = {route: seconds - cpu[route]["busy"] for route, seconds in latency.items()}
    rows: list[dict[str, object]] = [
        {
            "Cache": route.cache,
            "Postgres' CPU": milliseconds(cpu[route]["postgres"]),
            "CPU vs. none": ratio(cpu[route]["postgres"], cpu[comparison.reference]["postgres"]),
            "Wait": milliseconds(wait[route]),
            "Wait vs. none": ratio(wait[route], wait[comparison.reference]),
            "Mean latency": milliseconds(latency[route]),
            "Latency vs. none": ratio(latency[route], latency[comparison.reference]),
            "Median": milliseconds(percentile(tally.seconds, 50)),
            "p99": milliseconds(percentile(tally.seconds, 99)),
            "Application's CPU": milliseconds(cpu[route]["application"]),
            "Cache's CPU": milliseconds(cpu[route]["cache"]),
            "Hits": hits if route is comparison.forebay else "",
            "Failed": tally.failed,
            "Different": tally.different,
        }
        for route, tally in tallies.items()
    ]
    comparison.print(f"{title} (per request, {len(requests):,} requests)", rows)
    rows = []
    for route, own in sessions.items():
        uses = {use: seconds / len(requests) for use, seconds in own.cpu_by_use().items()}
        uses["Short sessions, background work"] = cpu[route]["postgres"] - sum(uses.values())
        rows.append({"Cache": route.cache, **{use: milliseconds(seconds) for use, seconds in uses.items()}})
    comparison.print("Postgres' CPU time by its use", rows)


def measure_freshness(comparison: Comparison, count: int) -> None:
    application = comparison.application

    def edit(article: Article) -> Change:
        request = application.logged_in(application.edit(article))
        return lambda route: comparison.has_succeeded(route, request, route.send(0, request))

    def run_sql(sql: str, article: Article) -> Change:
        def change(route: Route) -> None:
            route.psql(f"--command={sql.format(**article)}")
            if route is comparison.forebay:
                command(comparison.node, "FOREBAY.SYNC", SYNC_LIMIT_MILLISECONDS)

        return change

    kinds: dict[str, Callable[[Article], Change]] = {
        "an edit in another process": edit,
        "a write from psql, and a SYNC": partial(run_sql, application.update),
        "a migration, and a SYNC": partial(run_sql, application.migration),
    }
    rows: list[dict[str, object]] = []
    for name, change_of in kinds.items():
        counters: Counter[str] = Counter()
        stale: Counter[Route] = Counter()
        for article in application.articles[:count]:
            show = application.logged_in(application.show(article))
            counters += fill_caches(comparison, show)
            stale.update(stale_routes(comparison, show, change_of(article)))
        different = {f"Different with {route.cache}": stale[route] for route in comparison.routes[1:]}
        rows.append({"After": name, "Changes": count, "Hits just before": hit_share(counters), **different})
    comparison.print("the first read after a change", rows)


def fill_caches(comparison: Comparison, show: Request) -> Counter[str]:
    """Returns the sidecar's counts for one more read in each process."""
    comparison.play([show] * READS_BEFORE_A_CHANGE)
    before = comparison.sidecar.counters()
    comparison.play([show] * PROCESSES)
    return comparison.sidecar.counters() - before


def stale_routes(comparison: Comparison, show: Request, change: Change) -> list[Route]:
    """Each route's second process reads right after the change."""
    old = comparison.reference.send(1, show)
    responses = {}
    for route in comparison.routes:
        change(route)
        responses[route] = route.send(1, show)
    expected = responses[comparison.reference]
    if expected.body == old.body:
        comparison.note_error(comparison.reference, show, "has not changed")
    return [route for route, own in responses.items() if not comparison.is_equal(route, show, own, expected)]


def measure_outages(comparison: Comparison, make_requests: Callable[[], list[Request]]) -> None:
    rows: list[dict[str, object]] = []
    for name, fault in (("paused", Node.paused), ("killed", Node.killed)):
        requests, before = make_requests(), comparison.sidecar.counters()
        tally = play_with_fault(comparison, requests, fault)
        counters = comparison.sidecar.counters() - before
        rows.append(
            {
                "The node is": name,
                "Requests": len(requests),
                "Failed": tally.failed,
                "Different": tally.different,
                "Median": milliseconds(percentile(tally.seconds, 50)),
                "Slowest": milliseconds(max(tally.seconds)),
                "Hits": hit_share(counters),
            }
        )
    comparison.print("an outage during the middle third of the requests", rows)


def play_with_fault(comparison: Comparison, requests: list[Request], fault: Fault) -> Tally:
    route = comparison.forebay
    first = route.sent
    with ThreadPoolExecutor() as pool:
        playing = pool.submit(comparison.play, requests)

        def await_thirds(thirds: int) -> None:
            while route.sent - first <= len(requests) * thirds // 3 and not playing.done():
                time.sleep(FAULT_POLL_SECONDS)

        await_thirds(1)
        with fault(comparison.node):
            await_thirds(2)
        return playing.result()[route]
