"""Clients of a queue and of rows. They record each acknowledged write, and never repeat a request."""

import itertools
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from shell import wait_for

PRODUCTS = 10_000
# Seconds between two requests of a client. The nodes share the machine with the clients.
PAUSE = 0.01
# Longer than any wait in a node, so that a client gets the node's own error.
SOCKET_TIMEOUT = 30

TABLE = "CREATE TABLE events (id bigint PRIMARY KEY, body text NOT NULL)"
GROUP = """
[[group]]
name = "event"
key = "event:{id}"
load = "SELECT body FROM events WHERE id = $1"
as = "string"
write = "behind"
save = "INSERT INTO events VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = excluded.body"
invalidated_by = ["events(id)"]
"""


@dataclass
class Failure:
    request: str
    text: str
    node: str
    ended: datetime
    seconds: float

    def __str__(self) -> str:
        """The time is in UTC, as in the nodes' logs."""
        return f"{self.ended:%H:%M:%S.%f} {self.request} at {self.node}, after {self.seconds:.3f} s: {self.text}"


class Load:
    def __init__(self, address: Callable[[], str], password: str) -> None:
        self.address, self.password = address, password
        self.requests = [self.push, self.take, self.read, self.write]
        self.acknowledged: dict[str, list[int]] = {request.__name__: [] for request in self.requests}
        self.taken: list[int] = []
        self.wrong_rows: list[str] = []
        self.failures: list[Failure] = []
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=self.repeat, args=[request]) for request in self.requests]

    def __enter__(self) -> Load:
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def connect(self) -> redis.Redis:
        options = {"socket_timeout": SOCKET_TIMEOUT, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(self.address(), password=self.password, decode_responses=True, **options)

    def repeat(self, request: Callable[[redis.Redis, int], None]) -> None:
        client = None
        for number in itertools.count():
            if self.stopping.wait(PAUSE):
                return
            began = time.monotonic()
            try:
                client = client or self.connect()
                request(client, number)
                self.acknowledged[request.__name__].append(number)
            except (redis.RedisError, ConnectionError) as error:
                node = client.get_connection_kwargs()["host"] if client else "no node"
                ended, seconds = datetime.now(UTC), time.monotonic() - began
                self.failures.append(Failure(request.__name__, text_of(error), node, ended, seconds))
                client = None

    def push(self, client: redis.Redis, number: int) -> None:
        client.rpush("jobs", number)

    def take(self, client: redis.Redis, _: int) -> None:
        if job := client.blmove("jobs", "done", 1):
            self.taken.append(int(job))

    def read(self, client: redis.Redis, _: int) -> None:
        product = random.randint(1, PRODUCTS)
        row = client.get(f"product:{product}")
        if not row or json.loads(row)["name"] != f"Product {product}":
            self.wrong_rows.append(f"product:{product} is {row}")

    def write(self, client: redis.Redis, number: int) -> None:
        client.set(f"event:{number}", number)

    def wait_for_progress(self) -> None:
        """Waits until each client has had some more requests acknowledged."""
        goals = {name: len(numbers) + 20 for name, numbers in self.acknowledged.items()}
        wait_for([], lambda: [name for name, goal in goals.items() if len(self.acknowledged[name]) < goal])

    def summary(self) -> str:
        counts = {name: len(numbers) for name, numbers in self.acknowledged.items()}
        texts = Counter(f"{failure.request}: {failure.text}" for failure in self.failures)
        totals = [f"{count:6} {text}" for text, count in sorted(texts.items())]
        head = [f"acknowledged: {counts}", f"failed: {len(self.failures)}"]
        return "\n".join([*head, *totals, *map(str, self.failures)])


def text_of(error: Exception) -> str:
    """redis-py removes the first word from the replies that have an exception class of their own."""
    return str(error) if type(error) is redis.ResponseError else f"{type(error).__name__}: {error}"
