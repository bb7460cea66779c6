"""Temporary servers. Each has its own folder, and is stopped and removed at the end of its `with`."""

import json
import os
import pwd
import secrets
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

from . import programs
from .programs import Command, Failure

# The longest time for a start or a stop. It is generous, because tests run on busy machines.
PATIENCE_SECONDS = 60
POLL_SECONDS = 0.05


@dataclass
class Database:
    url: str
    url_without_login: str
    # The same address for psql and for the libraries.
    variables: dict[str, str]


@dataclass
class Node:
    url: str
    console: str


@contextmanager
def postgres(name: str, schema: Path) -> Iterator[Database]:
    """Postgres listens only on a socket in its private folder. A sidecar relays only logins with a password."""
    with temporary_folder() as folder:
        variables = {"PGHOST": str(folder), "PGPORT": "5432", "PGUSER": "postgres", "PGDATABASE": name}
        password = variables["PGPASSWORD"] = secrets.token_hex(8)
        (folder / "password").write_text(password)
        user = unprivileged_user(folder)

        def call(program: str, *arguments: str | Path, **options: Any) -> None:
            command, env = [programs.postgres(program), *arguments], environment(**variables)
            subprocess.check_output(command, cwd=folder, env=env, stderr=subprocess.STDOUT, text=True, **options)

        login = ["--username=postgres", "--auth=scram-sha-256", "--pwfile=password"]
        call("initdb", *login, "-EUTF8", "--no-locale", "--no-sync", "data", **user)
        command: Command = [programs.postgres("postgres"), "-D", "data", "-k", folder, "-p", variables["PGPORT"]]
        command += ["--listen_addresses=", "--wal_level=logical", "--fsync=off", "--logging_collector=off"]
        # The examples' output must not depend on the machine's time zone.
        command += ["--timezone=UTC"]
        with Server(command, folder, **user) as server:
            server.wait_until(lambda: "ready to accept connections" in server.log())
            call("createdb", name)
            call("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", "--file", schema)
            url = f"postgres:///{name}?host={quote(str(folder))}&port={variables['PGPORT']}"
            yield Database(f"{url}&user=postgres&password={password}", url, variables)


@contextmanager
def forebay(binary: Path, database: Database, *settings: str | Path) -> Iterator[Node]:
    command: Command = [binary, "--origin", database.url, *settings, "--log-format=json", "--grace=1s"]
    command += ["--port=0", "--http-port=0", "--direct-port=off", "--metrics-port=off", "--peer-port=off"]
    with temporary_folder() as folder, Server(command, folder) as server:
        server.wait_until(lambda: logged_ports(server.log()))
        ports = logged_ports(server.log())
        # SYNC succeeds once the change feed runs.
        server.wait_until(lambda: succeeds(ports["port"], "FOREBAY.SYNC"))
        yield Node(f"redis://127.0.0.1:{ports['port']}", f"http://127.0.0.1:{ports['http_port']}/")


@contextmanager
def sidecar(binary: Path, database: Database, node: Node) -> Iterator[dict[str, str]]:
    """Returns the variables that lead psql and the libraries to the sidecar, and the URL of its metrics."""
    metrics_port = free_port()
    command: Command = [binary, "sidecar", "--origin", database.url_without_login, "--cache", node.url]
    command += ["--postgres-port=0", f"--metrics-port={metrics_port}", "--log-format=json"]
    with temporary_folder() as folder, Server(command, folder) as server:
        server.wait_until(lambda: logged_ports(server.log()))
        address = {"PGHOST": "127.0.0.1", "PGPORT": str(logged_ports(server.log())["postgres_port"])}
        yield address | {"METRICS_URL": f"http://127.0.0.1:{metrics_port}/metrics"}


@contextmanager
def redis() -> Iterator[str]:
    binary = programs.find("redis-server", "install it (apt install redis-server)")
    port = free_port()
    command: Command = [binary, "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with temporary_folder() as folder, Server(command, folder) as server:
        server.wait_until(lambda: "Ready to accept connections" in server.log())
        yield f"redis://127.0.0.1:{port}"


def environment(**variables: str) -> dict[str, str]:
    """Leaves out the user's own settings, which could lead to a real database or cluster."""
    own = ("PG", "FOREBAY_", "REDIS")
    return {name: value for name, value in os.environ.items() if not name.startswith(own)} | variables


class Server:
    """A process in a session of its own, so that Ctrl-C stops the servers one after another."""

    def __init__(self, command: Command, folder: Path, **user: Any) -> None:
        self.name, self.log_file = Path(command[0]).name, folder / "log"
        with self.log_file.open("w") as log:
            self.process = subprocess.Popen(
                command, cwd=folder, env=environment(), stdout=log, stderr=log, start_new_session=True, **user
            )

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        # After SIGTERM, Postgres would wait for its clients.
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.wait(PATIENCE_SECONDS)
        finally:
            self.process.kill()

    def log(self) -> str:
        return self.log_file.read_text(errors="replace")

    def wait_until(self, is_ready: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not is_ready():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise Failure(f"{self.name} did not become ready:\n{self.log()}")
            time.sleep(POLL_SECONDS)


@contextmanager
def temporary_folder() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="forebay-example-") as folder:
        yield Path(folder)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def unprivileged_user(folder: Path) -> dict[str, Any]:
    """Postgres refuses to run as root. For root, gives the folder to another user, and returns Popen's options."""
    if os.geteuid() != 0:
        return {}
    try:
        user = pwd.getpwnam("postgres")
    except KeyError:
        user = pwd.getpwnam("nobody")
    os.chown(folder, user.pw_uid, user.pw_gid)
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def logged_ports(log: str) -> dict[str, int]:
    """The ports that a node or a sidecar has taken. Empty until it has logged them."""
    complete_lines = log.split("\n")[:-1]
    return next((json.loads(line) for line in complete_lines if "accepting connections" in line), {})


def succeeds(port: int, command: str) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS) as connection:
            connection.sendall(f"{command}\r\n".encode())
            return connection.recv(1024).startswith(b"+")
    except OSError:
        return False
