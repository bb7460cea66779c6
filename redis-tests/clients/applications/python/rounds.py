"""Workers that repeat a round until the test ends, and checks of their steps.

Each application is started with `HOST PORT DIRECTORY`. It appends a byte to DIRECTORY/rounds for
each round, and ends when the test creates DIRECTORY/stop.
"""

import collections
import enum
import logging
import pathlib
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

import redis

HOST, PORT, DIRECTORY = sys.argv[1], int(sys.argv[2]), pathlib.Path(sys.argv[3])

finished_rounds = open(DIRECTORY / "rounds", "ab", buffering=0)


def is_over() -> bool:
    return (DIRECTORY / "stop").exists()


def finish_round() -> None:
    finished_rounds.write(b".")


def repeat(workers: Sequence[Callable[[int], None]]) -> None:
    """Calls each worker in a thread of its own, with 1, 2, 3 … until the test ends."""
    with ThreadPoolExecutor(len(workers)) as threads:
        for result in [threads.submit(_repeat, worker) for worker in workers]:
            result.result()


def _repeat(worker: Callable[[int], None]) -> None:
    number = 0
    while not is_over():
        number += 1
        worker(number)
        finish_round()


class FailedSends(logging.Handler):
    """Counts the failures after which redis-py sends a command again.

    The application does not see them.
    """

    def __init__(self) -> None:
        super().__init__()
        self._by_thread: collections.Counter[int] = collections.Counter()
        logger = logging.getLogger("redis.client")
        logger.setLevel(logging.DEBUG)
        logger.addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        if record.getMessage().startswith("Operation failed"):
            self._by_thread[threading.get_ident()] += 1

    def of_this_thread(self) -> int:
        return self._by_thread[threading.get_ident()]


failed_sends = FailedSends()


class Outcome(enum.IntEnum):
    """How often the server has carried out a step, as far as the application knows."""

    ONCE = 0
    AT_LEAST_ONCE = 1
    UNKNOWN = 2


def is_failure_of_the_server(error: redis.RedisError) -> bool:
    """False for errors that no failure of a server explains, such as a wrong type."""
    without_reply = (redis.ConnectionError, redis.TimeoutError)
    of_a_cluster = (redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError)
    codes = ("UNSURE", "NOREPLICAS")
    return isinstance(error, without_reply + of_a_cluster) or any(code in str(error) for code in codes)


class Steps:
    """Steps with names, and how often the server must have carried out each of them."""

    def __init__(self) -> None:
        self.outcomes: dict[str, Outcome] = {}
        self.errors: collections.Counter[str] = collections.Counter()
        # Failed attempts of each step, also those after which redis-py has sent the step again.
        self.failures: collections.Counter[str] = collections.Counter()

    def attempt(self, name: str, step: Callable[[], object]) -> Outcome:
        """Runs a step, which may fail because of a fault."""
        before = failed_sends.of_this_thread()
        try:
            step()
            failures = failed_sends.of_this_thread() - before
            outcome = Outcome.AT_LEAST_ONCE if failures else Outcome.ONCE
        except redis.RedisError as error:
            if not is_failure_of_the_server(error):
                raise
            self.errors[f"{type(error).__name__}: {error}"] += 1
            failures = max(1, failed_sends.of_this_thread() - before)
            outcome = Outcome.UNKNOWN
        self.failures[name] += failures
        self.outcomes[name] = max(outcome, self.outcomes.get(name, outcome))
        return outcome

    def check(self, counts: Mapping[str, int]) -> None:
        """Compares the outcomes with how often the server has carried out each step."""
        for name, outcome in self.outcomes.items():
            count = counts.get(name, 0)
            assert count >= 1 or outcome is Outcome.UNKNOWN, f"{name} is lost"
            assert count <= 1 or outcome is not Outcome.ONCE, f"{name} was carried out {count} times"
        unexpected = counts.keys() - self.outcomes.keys()
        assert not unexpected, f"unexpected: {sorted(unexpected)[:5]}"

    def __str__(self) -> str:
        outcomes = collections.Counter(self.outcomes.values())
        parts = [f"{outcomes[Outcome.ONCE]} once", f"{outcomes[Outcome.AT_LEAST_ONCE]} at least once"]
        parts.append(f"{outcomes[Outcome.UNKNOWN]} with an error")
        return ", ".join(parts) + "".join(f"\n    {count} × {error}" for error, count in self.errors.most_common(5))
