"""Runs Postgres and Forebay on free ports, in temporary directories."""

import http.client
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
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
PORT_COUNTER = re.compile(r"^forebay_port_(hits|local_hits|relayed)_total(?:\{.*\})? (\d+)", re.MULTILINE)


class Server:
    """A process with a port and a directory. A `with` block starts it, and removes it at the end."""

    process: subprocess.Popen[bytes]
    stop_signal = signal.SIGKILL

    def __init__(self) -> None:
        self.port = free_port()
        self.directory = Path(tempfile.mkdtemp(prefix="forebay-drivers-"))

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
    """A new database cluster. With a password, logins need SCRAM. Without one, it trusts them."""

    # Postgres' immediate shutdown, which also ends the backends.
    stop_signal = signal.SIGQUIT

    def __init__(self, password: str = "", **settings: str) -> None:
        super().__init__()
        self.password = password
        self.settings = {"listen_addresses": HOST, "unix_socket_directories": "", "timezone": "UTC", **settings}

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

    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        # Postgres refuses to run as root.
        if os.geteuid() == 0:
            shutil.chown(self.directory, "nobody")
            options["user"] = "nobody"
        (self.directory / "password").write_text(self.password)
        logins = ["--auth=scram-sha-256", "--pwfile=password"] if self.password else ["--auth=trust"]
        initdb = ["--username=postgres", *logins, "--encoding=UTF8", "--locale=C", "--no-sync", "data"]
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


class Forebay(Server):
    """A process of the binary that FOREBAY_BIN names, with a Postgres port. `stop` kills it."""

    def __init__(self, *flags: str) -> None:
        super().__init__()
        self.flags = flags
        self.postgres_port = free_port()
        self.metrics_port = free_port()

    def spawn_with(self, arguments: list[str], **options: Any) -> subprocess.Popen[bytes]:
        ports = [f"--postgres-port={self.postgres_port}", f"--metrics-port={self.metrics_port}"]
        command = [os.environ["FOREBAY_BIN"], *arguments, *ports, *self.flags]
        return subprocess.Popen(command, env=environment_without_settings(), **options)

    def counters(self) -> Counter[str]:
        """The numbers of reads that the cache has answered, and of statements that went to Postgres."""
        with closing(http.client.HTTPConnection(HOST, self.metrics_port, timeout=WAIT_LIMIT_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return Counter({name: int(value) for name, value in PORT_COUNTER.findall(metrics)})

    def hits(self) -> int:
        return self.counters()["hits"]


class Sidecar(Forebay):
    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        return self.spawn_with(["sidecar"], **options)

    def is_ready(self) -> bool:
        return is_listening(self.postgres_port) and is_listening(self.metrics_port)


class Node(Forebay):
    @property
    def url(self) -> str:
        return f"redis://{HOST}:{self.port}"

    def spawn(self, **options: Any) -> subprocess.Popen[bytes]:
        given = {flag.partition("=")[0] for flag in self.flags}
        ports = (f"--{name}-port" for name in ("direct", "http", "peer"))
        unused_ports = [f"{flag}=off" for flag in ports if flag not in given]
        return self.spawn_with([f"--bind={HOST}", f"--port={self.port}", *unused_ports], **options)

    def is_ready(self) -> bool:
        return self.accepts("PING") and is_listening(self.postgres_port)

    def accepts(self, command: str) -> bool:
        """Sends an inline command. True if the reply is a status, such as OK."""
        try:
            with socket.create_connection((HOST, self.port), WAIT_LIMIT_SECONDS) as connection:
                connection.sendall(f"{command}\r\n".encode())
                return connection.recv(1024).startswith(b"+")
        except OSError:
            return False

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


class Listener(Server):
    """A server that is ready when it accepts connections."""

    def is_ready(self) -> bool:
        return is_listening(self.port)


def eventually(event: str, has_happened: Callable[[], bool], limit_seconds: float = WAIT_LIMIT_SECONDS) -> None:
    deadline = time.monotonic() + limit_seconds
    while not has_happened():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {limit_seconds} s for {event}")
        time.sleep(POLL_SECONDS)


def environment_without_settings() -> dict[str, str]:
    """This process' variables, except those that would configure a node or a driver."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("FOREBAY_", "PG"))}


def is_listening(port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((HOST, port)) == 0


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
