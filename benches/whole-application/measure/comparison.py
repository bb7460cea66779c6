"""Plays the same requests on all routes of an application, and compares each with no cache."""

import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from .application import Application, Request
from .report import print_table, progress
from .route import Response, Route

# Short turns spread the machine's changes of speed evenly over the routes.
REQUESTS_IN_A_TURN = 25
EXCERPT_BYTES = 200


@dataclass
class Tally:
    """One route's responses in one part of the benchmark."""

    seconds: list[float] = field(default_factory=list)
    failed: int = 0
    different: int = 0


class Comparison:
    """The first cache is `none`, and the second is `forebay`."""

    def __init__(self, stack: ExitStack, application: Application, errors: list[str]) -> None:
        self.name = type(application).__name__
        progress(f"starting {self.name} with the caches {', '.join(application.caches)}")
        self.application = application
        self.errors = errors
        self.routes = [Route(stack, application, cache) for cache in application.caches]
        self.reference, self.forebay = self.routes[:2]
        assert self.forebay.node and self.forebay.sidecar
        self.node, self.sidecar = self.forebay.node, self.forebay.sidecar

    def warm_up(self, requests: list[Request]) -> None:
        """Each route needs each request, because even a GET can write, as in Redmine."""
        for number, request in enumerate(requests):
            for route in self.routes:
                self.has_succeeded(route, request, route.send(number, request))

    def play(
        self, requests: list[Request], rate: float = 0, samplers: Sequence[Callable[[], None]] = ()
    ) -> dict[Route, Tally]:
        """With `rate`, each route gets that many requests a second. The samplers run after each 25 requests."""
        tallies = {route: Tally() for route in self.routes}
        numbered, began = list(enumerate(requests)), time.monotonic()
        size = 1 if rate else REQUESTS_IN_A_TURN
        for start in range(0, len(requests), size):
            if rate:
                time.sleep(max(0, began + start / rate - time.monotonic()))
            turn = numbered[start : start + size]
            responses = {route: [route.send(*request) for request in turn] for route in self.routes}
            for route, tally in tallies.items():
                for (_, request), own, expected in zip(turn, responses[route], responses[self.reference], strict=True):
                    tally.seconds.append(own.seconds)
                    tally.failed += not self.has_succeeded(route, request, own)
                    tally.different += not self.is_equal(route, request, own, expected)
            for sample in samplers if start % REQUESTS_IN_A_TURN == 0 else ():
                sample()
        return tallies

    def has_succeeded(self, route: Route, request: Request, response: Response) -> bool:
        if response.status != request.status:
            logs = "\n".join(process.end_of_log() for process in route.processes)
            self.note_error(route, request, f"has the status {response.status}\n{logs}")
        return response.status == request.status

    def is_equal(self, route: Route, request: Request, response: Response, expected: Response) -> bool:
        if response.body != expected.body and route is self.forebay:
            start = len(os.path.commonprefix([response.body, expected.body]))
            excerpt = slice(max(0, start - EXCERPT_BYTES // 2), start + EXCERPT_BYTES // 2)
            self.note_error(route, request, f"has {response.body[excerpt]!r}, and not {expected.body[excerpt]!r}")
        return response.body == expected.body

    def note_error(self, route: Route, request: Request, text: str) -> None:
        self.errors.append(f"{self.name} with the cache {route.cache}: {request.method} {request.path} {text}")

    def print(self, title: str, rows: list[dict[str, object]]) -> None:
        print_table(f"{self.name}: {title}", rows)


def hit_share(counters: Counter[str]) -> str:
    statements = counters["hits"] + counters["relayed"]
    hits, local = (counters[name] / max(statements, 1) for name in ("hits", "local_hits"))
    return f"{hits:.0%} of {statements:,} statements, {local:.0%} local"
