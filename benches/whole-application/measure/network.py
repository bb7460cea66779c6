"""The network between an application's host and its servers."""

import statistics
import sys
import time
from functools import cache

import psycopg
from harness.servers import Postgres
from launcher import Listener

from . import delay_line
from .report import milliseconds, progress

ROUND_TRIP_SECONDS = 0.0005
CALIBRATIONS = 2
SAMPLES = 500


class DelayLine(Listener):
    def __init__(self, target: int, sleep: float | None = None) -> None:
        super().__init__()
        arguments = [self.port, target, calibrated_sleep() if sleep is None else sleep]
        self.command = [sys.executable, "-P", delay_line.__file__, *map(str, arguments)]


@cache
def calibrated_sleep() -> float:
    """The sleep with which a line adds one round trip, including the time of its own work."""
    sleep = ROUND_TRIP_SECONDS / 2
    with Postgres() as postgres:
        for _ in range(CALIBRATIONS):
            sleep = max(0, sleep + ROUND_TRIP_SECONDS - added_seconds(postgres, sleep))
        progress(f"the network adds {milliseconds(added_seconds(postgres, sleep))} to a round trip")
    return sleep


def added_seconds(postgres: Postgres, sleep: float) -> float:
    with DelayLine(postgres.port, sleep) as line:
        return round_trip(postgres.url(port=line.port)) - round_trip(postgres.url())


def round_trip(url: str) -> float:
    with psycopg.connect(url, autocommit=True) as connection:

        def sample() -> float:
            began = time.perf_counter()
            connection.execute("")
            return time.perf_counter() - began

        return statistics.median(sample() for _ in range(SAMPLES))
