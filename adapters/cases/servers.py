"""Runs Postgres and Forebay on free ports, in temporary directories."""

import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

import psycopg

HOST = "127.0.0.1"
# Below the ports of outgoing connections, so that none of them takes the port of a restarting node.
PORTS = range(20_000, 32_000)
# Only a failure waits this long, so the limit can suit a slow and busy machine.
WAIT_LIMIT_SECONDS = 60
POLL_SECONDS = 0.05
LOG_LINES = 60


class Server:
    """A process with a port and a directory. A `with` block starts it, and removes it at the end."""

    process: subprocess.Popen[bytes]
    stop_signal = signal.SIGKILL

    def __init__(self) -> None:
        self.port = free_port()
        self.directory = Path(tempfile.mkdtemp(prefix="forebay-adapters-"))

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if hasattr(self, "process"):
            self.stop()
        shutil.rmtree(self.directory)

    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        raise NotImplementedError

    def is_ready(self) -> bool:
        raise NotImplementedError

    def start(self) -> None:
        with (self.directory / "log").open("ab") as log:
            self.process = self.spawn(cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually("the server to start", lambda: self.process.poll() is not None or self.is_ready())
        if self.process.poll() is not None:
            raise RuntimeError(f"{type(self).__name__} has exited:\n{self.end_of_log()}")

    def stop(self) -> None:
        self.process.send_signal(self.stop_signal)
        self.process.wait()

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def end_of_log(self) -> str:
        return "\n".join(self.log().splitlines()[-LOG_LINES:])


class Postgres(Server):
    """A new database cluster, which trusts local logins."""

    # Postgres' immediate shutdown, which also ends the backends.
    stop_signal = signal.SIGQUIT

    def __init__(self, **settings: str) -> None:
        super().__init__()
        self.settings = {"listen_addresses": HOST, "unix_socket_directories": "", "timezone": "UTC", **settings}

    def url(self, database: str = "postgres", user: str = "postgres") -> str:
        return f"postgres://{user}@{HOST}:{self.port}/{database}?sslmode=disable"

    def connect(self, database: str = "postgres") -> psycopg.Connection[tuple[Any, ...]]:
        return psycopg.connect(self.url(database), autocommit=True)

    def execute(self, sql: str, database: str = "postgres") -> list[tuple[Any, ...]]:
        with self.connect(database) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []

    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        # Postgres refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(self.directory, "nobody")
            options["user"] = "nobody"
        initdb = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync", "data"]
        subprocess.run([postgres_program("initdb"), *initdb], check=True, **options)
        settings = [f"--{name}={value}" for name, value in self.settings.items()]
        return subprocess.Popen(
            [postgres_program("postgres"), "-D", "data", f"--port={self.port}", *settings], **options
        )

    def is_ready(self) -> bool:
        try:
            return bool(self.execute("SELECT 1"))
        except psycopg.OperationalError:
            return False


class Node(Server):
    """A single node of the binary that FOREBAY_BIN names. `stop` kills it."""

    def __init__(self, *flags: str) -> None:
        super().__init__()
        self.flags = flags
        self.url = f"redis://{HOST}:{self.port}"

    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        given = {flag.partition("=")[0] for flag in self.flags}
        ports = (f"--{name}-port" for name in ("direct", "http", "metrics", "peer"))
        unused_ports = [f"{flag}=off" for flag in ports if flag not in given]
        command = [os.environ["FOREBAY_BIN"], f"--bind={HOST}", f"--port={self.port}", *unused_ports, *self.flags]
        return subprocess.Popen(command, env=environment_without_settings(), **options)

    def is_ready(self) -> bool:
        try:
            with socket.create_connection((HOST, self.port), WAIT_LIMIT_SECONDS) as connection:
                connection.sendall(b"PING\r\n")
                return connection.recv(64).startswith(b"+PONG")
        except OSError:
            return False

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


def eventually(event: str, has_happened: Callable[[], bool], limit_seconds: float = WAIT_LIMIT_SECONDS) -> None:
    deadline = time.monotonic() + limit_seconds
    while not has_happened():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {limit_seconds} s for {event}")
        time.sleep(POLL_SECONDS)


def environment_without_settings() -> dict[str, str]:
    """This process' variables, except those that would configure a node, an adapter or a driver."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("FOREBAY_", "PG"))}


def free_port() -> int:
    while True:
        port = random.choice(PORTS)
        try:
            socket.create_server((HOST, port)).close()
        except OSError:
            continue
        return port


def postgres_program(name: str) -> str:
    """Looks in POSTGRES_BIN, the PATH, and the folders of Debian, with the newest version first."""
    debian = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
    folders = os.environ.get("POSTGRES_BIN") or os.pathsep.join([os.environ["PATH"], *debian])
    initdb = shutil.which("initdb", path=folders)
    if initdb is None:
        raise FileNotFoundError("PostgreSQL is missing: run `make setup`, or set POSTGRES_BIN")
    return str(Path(initdb).resolve().with_name(name))
