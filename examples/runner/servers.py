"""Temporary servers. Each has its own folder, and is stopped and removed at the end of its `with`."""

import secrets
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import launcher
from launcher import HOST, Postgres, Server, free_port, psql

from . import programs
from .programs import Command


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
    server = Postgres(port=5432, password=secrets.token_hex(8), is_detached=True)
    folder = str(server.directory)
    server.settings = {"listen_addresses": "", "unix_socket_directories": folder}
    server.settings |= {"wal_level": "logical", "fsync": "off"}
    address, login = f"host={quote(folder)}&port={server.port}", f"user=postgres&password={server.password}"
    url = f"postgres:///{name}?{address}"
    with server:
        psql(f"postgres:///postgres?{address}&{login}", "--command", f"CREATE DATABASE {name}")
        psql(f"{url}&{login}", "--file", schema)
        variables = {"PGHOST": folder, "PGPORT": str(server.port), "PGUSER": "postgres", "PGDATABASE": name}
        yield Database(f"{url}&{login}", url, variables | {"PGPASSWORD": server.password})


@contextmanager
def forebay(binary: Path, database: Database, *settings: str | Path) -> Iterator[Node]:
    http_port = free_port()
    command: Command = [binary, "--origin", database.url, *settings, "--grace=1s", f"--http-port={http_port}"]
    with launcher.Node(command, stop_signal=signal.SIGINT, is_detached=True) as node:
        # SYNC succeeds once the change feed runs.
        node.wait_until("the change feed", lambda: node.accepts("FOREBAY.SYNC"))
        yield Node(node.url, f"http://{HOST}:{http_port}/")


@contextmanager
def sidecar(binary: Path, database: Database, node: Node) -> Iterator[dict[str, str]]:
    """Returns the variables that lead psql and the libraries to the sidecar, and the URL of its metrics."""
    port, metrics_port = free_port(), free_port()
    command: Command = [binary, "sidecar", "--origin", database.url_without_login, "--cache", node.url]
    command += [f"--postgres-port={port}", f"--metrics-port={metrics_port}"]
    with Server(command, port=port, ready_line="accepting connections", stop_signal=signal.SIGINT, is_detached=True):
        yield {"PGHOST": HOST, "PGPORT": str(port), "METRICS_URL": f"http://{HOST}:{metrics_port}/metrics"}


@contextmanager
def redis() -> Iterator[str]:
    binary = programs.find("redis-server", "install it (apt install redis-server)")
    port = free_port()
    command: Command = [binary, "--bind", HOST, "--port", str(port), "--save", ""]
    with Server(command, port=port, ready_line="Ready to accept connections", is_detached=True):
        yield f"redis://{HOST}:{port}"
