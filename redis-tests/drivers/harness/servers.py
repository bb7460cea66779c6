"""Postgres with a client, and nodes and sidecars with a Postgres port."""

import http.client
import os
import re
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import launcher
import psycopg
from launcher import HOST, WAIT_LIMIT_SECONDS, Server, free_port, is_listening

PORT_COUNTER = re.compile(r"^forebay_port_(hits|local_hits|relayed)_total(?:\{.*\})? (\d+)", re.MULTILINE)


class Postgres(launcher.Postgres):
    def __init__(self, password: str = "", **settings: str) -> None:
        super().__init__(password=password, settings=settings)

    def url(self, database: str = "postgres", user: str = "postgres", port: int | None = None) -> str:
        """With `port`, the URL leads through that Postgres port of Forebay."""
        login = f"{user}:{self.password}" if self.password else user
        return f"postgres://{login}@{HOST}:{port or self.port}/{database}"

    def connect(self, database: str = "postgres") -> psycopg.Connection[tuple[Any, ...]]:
        return psycopg.connect(self.url(database), autocommit=True)

    def execute(self, sql: str, database: str = "postgres") -> list[tuple[Any, ...]]:
        with self.connect(database) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []


class Forebay(Server):
    """A process of the binary that FOREBAY_BIN names, with a Postgres port. `stop` kills it."""

    def __init__(self, *flags: str) -> None:
        self.postgres_port = free_port()
        self.metrics_port = free_port()
        ports = [f"--postgres-port={self.postgres_port}", f"--metrics-port={self.metrics_port}"]
        super().__init__([os.environ["FOREBAY_BIN"], *flags, *ports])

    def counters(self) -> Counter[str]:
        """The numbers of reads that the cache has answered, and of statements that went to Postgres."""
        with closing(http.client.HTTPConnection(HOST, self.metrics_port, timeout=WAIT_LIMIT_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return Counter({name: int(value) for name, value in PORT_COUNTER.findall(metrics)})

    def hits(self) -> int:
        return self.counters()["hits"]


class Sidecar(Forebay):
    def __init__(self, *flags: str) -> None:
        super().__init__("sidecar", *flags)

    def is_ready(self) -> bool:
        return is_listening(self.postgres_port) and is_listening(self.metrics_port)


class Node(Forebay, launcher.Node):
    def is_ready(self) -> bool:
        return super().is_ready() and is_listening(self.postgres_port)

    @contextmanager
    def sidecar(self, origin: str, port: int | None = None) -> Iterator[Sidecar]:
        """A sidecar in front of this node, with the fewest permissions. It gets no login of `origin`.

        With `port`, it reaches the node through a proxy there.
        """
        if not self.accepts("ACL SETUSER sidecar on >secret +forebay.port +@connection"):
            raise RuntimeError(f"the node has refused the sidecar's user:\n{self.end_of_log()}")
        origin = re.sub("//.*@", "//", origin)
        with Sidecar(f"--origin={origin}", f"--cache=redis://sidecar:secret@{HOST}:{port or self.port}") as sidecar:
            yield sidecar

    @contextmanager
    def killed(self) -> Iterator[None]:
        self.stop()
        try:
            yield
        finally:
            self.start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)
