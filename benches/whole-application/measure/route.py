"""A route is one way to run an application: its own Postgres, a cache or none, and two processes."""

import http.client
import json
import signal
import socket
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from cases.servers import HOST, WAIT_LIMIT_SECONDS, Node, Postgres, Server, postgres_program

from .application import Application, Request
from .cpu import cpu_seconds

PROCESSES = 2


@dataclass(frozen=True)
class Response:
    # The status is 0 if the application has not answered.
    status: int
    body: bytes
    seconds: float


class Listener(Server):
    """A server that is ready when it accepts connections."""

    def is_ready(self) -> bool:
        with socket.socket() as connection:
            return connection.connect_ex((HOST, self.port)) == 0


class Redis(Listener):
    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        return subprocess.Popen(["redis-server", "--bind", HOST, "--port", str(self.port), "--save", ""], **options)


class WebProcess(Listener):
    # After SIGKILL, gunicorn's worker would stay.
    stop_signal = signal.SIGTERM

    def __init__(self, application: Application, environment: dict[str, str]) -> None:
        super().__init__()
        self.application = application
        self.environment = environment

    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        return subprocess.Popen(self.application.command(self.port), env=self.environment, **options)

    def send(self, request: Request) -> Response:
        connection = http.client.HTTPConnection(HOST, self.port, timeout=WAIT_LIMIT_SECONDS)
        began = time.perf_counter()
        try:
            # Responses contain the host, which must be the same on all routes.
            connection.request(request.method, request.path, request.body, request.headers | {"Host": "localhost"})
            response = connection.getresponse()
            status, body = response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            status, body = 0, repr(error).encode()
        seconds = time.perf_counter() - began
        connection.close()
        return Response(status, self.application.unstable.sub(b"", body), seconds)


class Route:
    node: Node | None = None

    def __init__(self, stack: ExitStack, application: Application, cache: str) -> None:
        self.cache = cache
        self.sent = 0
        self.postgres = stack.enter_context(Postgres(wal_level="logical" if cache == "forebay" else "replica"))
        self.psql(f"--file={application.dump}", "--command=VACUUM ANALYZE", "--command=CHECKPOINT")
        self.cache_server: Server | None = None
        if cache == "forebay":
            self.cache_server = self.node = stack.enter_context(Node(f"--origin={self.postgres.url()}", "--queries"))
        elif cache == "cachalot":
            self.cache_server = stack.enter_context(Redis())
        cache_url = f"redis://{HOST}:{self.cache_server.port}" if self.cache_server else ""
        environment = application.environment(self.postgres.url(), cache, cache_url)
        self.processes = [stack.enter_context(WebProcess(application, environment)) for _ in range(PROCESSES)]
        # The first request loads the application's code, which is no cost of a cache.
        self.counters()

    def send(self, number: int, request: Request) -> Response:
        self.sent += 1
        return self.processes[number % PROCESSES].send(request)

    def psql(self, *arguments: str) -> None:
        command = [postgres_program("psql"), "--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", self.postgres.url()]
        subprocess.run([*command, *arguments], stdout=subprocess.DEVNULL, check=True)

    def counters(self) -> Counter[str]:
        """The adapter's counters, summed over the processes."""
        total: Counter[str] = Counter()
        for process in self.processes:
            response = process.send(Request("/counters"))
            if response.status != 200:
                raise RuntimeError(f"the application has failed:\n{process.end_of_log()}")
            total.update(json.loads(response.body))
        return total

    def cpu_seconds(self) -> dict[str, float]:
        return {
            "postgres": cpu_seconds(self.postgres.process.pid),
            "application": sum(cpu_seconds(web.process.pid) for web in self.processes),
            "cache": cpu_seconds(self.cache_server.process.pid) if self.cache_server else 0,
        }
