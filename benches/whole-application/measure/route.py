"""A route is one way to run an application: its own Postgres, a cache or none, and two processes."""

import http.client
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass

from harness.servers import Node, Postgres, Sidecar
from launcher import HOST, WAIT_LIMIT_SECONDS, Listener, Server, free_port, psql

from .application import Application, Request
from .cpu import busy_seconds, cpu_seconds
from .network import DelayLine

PROCESSES = 2


@dataclass(frozen=True)
class Response:
    # The status is 0 if the application has not answered.
    status: int
    body: bytes
    seconds: float


class Redis(Listener):
    def __init__(self) -> None:
        super().__init__()
        self.command = ["redis-server", "--bind", HOST, "--port", str(self.port), "--save", ""]


class AdministeredNode(Node):
    """A node that commands such as `forebay queries` can reach."""

    def __init__(self, *flags: str) -> None:
        self.peer_port = free_port()
        super().__init__(*flags, f"--peer-port={self.peer_port}", f"--raft-port={free_port()}")

    def print_queries(self) -> None:
        command = [os.environ["FOREBAY_BIN"], "queries", f"--node={HOST}:{self.peer_port}"]
        subprocess.run(command, stdout=sys.stderr, check=True)


class WebProcess(Listener):
    def __init__(self, application: Application, environment: dict[str, str]) -> None:
        # After SIGKILL, gunicorn's worker would stay.
        super().__init__(environment=environment, stop_signal=signal.SIGTERM)
        self.application = application
        self.command = [*application.command(self.port)]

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
    node: AdministeredNode | None = None
    sidecar: Sidecar | None = None

    def __init__(self, stack: ExitStack, application: Application, cache: str) -> None:
        self.cache = cache
        self.sent = 0
        self.postgres = stack.enter_context(Postgres(wal_level="logical" if cache == "forebay" else "replica"))
        self.psql(f"--file={application.dump}", "--command=VACUUM ANALYZE", "--command=CHECKPOINT")
        self.cache_servers: list[Server] = []
        environment = self.start_cache(stack, application)
        self.processes = [stack.enter_context(WebProcess(application, environment)) for _ in range(PROCESSES)]
        # The first request loads the application's code, which is no cost of a cache.
        for process in self.processes:
            if process.send(Request("/first-request/")).status != 404:
                raise RuntimeError(f"the application has failed:\n{process.end_of_log()}")

    def start_cache(self, stack: ExitStack, application: Application) -> dict[str, str]:
        """Returns the application's environment."""

        def distant(server: Server) -> int:
            return stack.enter_context(DelayLine(server.port)).port

        url = self.postgres.url(port=distant(self.postgres))
        if self.cache == "forebay":
            self.node = stack.enter_context(AdministeredNode(f"--origin={self.postgres.url()}", "--queries"))
            self.sidecar = stack.enter_context(self.node.sidecar(url, distant(self.node)))
            self.cache_servers = [self.node, self.sidecar]
            return application.environment(self.postgres.url(port=self.sidecar.postgres_port))
        if self.cache == "cachalot":
            self.cache_servers = [stack.enter_context(Redis())]
            return application.environment(url, f"redis://{HOST}:{distant(self.cache_servers[0])}")
        return application.environment(url)

    def send(self, number: int, request: Request) -> Response:
        self.sent += 1
        return self.processes[number % PROCESSES].send(request)

    def psql(self, *arguments: str) -> None:
        psql(self.postgres.url(), *arguments)

    def cpu_seconds(self) -> dict[str, float]:
        return {
            "postgres": cpu_seconds(self.postgres.process.pid),
            "application": sum(cpu_seconds(web.process.pid) for web in self.processes),
            "cache": sum(cpu_seconds(server.process.pid) for server in self.cache_servers),
            "busy": sum(busy_seconds(web.process.pid, web.application.serves_in_main_thread) for web in self.processes),
        }
