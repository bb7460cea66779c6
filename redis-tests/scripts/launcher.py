"""Runs Postgres, Forebay nodes and other temporary servers for the Python tests, trials, benchmarks and examples.

It imports only the standard library, because `examples/run` uses it before any package is installed.
"""

import ctypes
import os
import pwd
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Self

HOST = "127.0.0.1"
# Below the ports of outgoing connections, so that none of them takes the port of a restarting node.
PORTS = range(20_000, 32_000)
# Each reservation is an open file. The servers of older ones have long opened their ports.
MAX_RESERVED_PORTS = 100
# Only a failure waits this long, so the limit can suit a slow and busy machine.
WAIT_LIMIT_SECONDS = 60
POLL_SECONDS = 0.05
LOG_LINES = 60
# See prctl(2): the kernel sends the child a signal when its parent dies, even by SIGKILL.
PR_SET_PDEATHSIG = 1

reserved_ports: list[socket.socket] = []


class Failure(Exception):
    """A problem that the user can fix. Its text says how, or has the output of the failed program."""


@dataclass(eq=False)
class Server:
    """A process with a port and a directory. A `with` block starts it, and removes both at the end."""

    command: list[str | Path] = field(default_factory=list)
    _: KW_ONLY
    name: str = ""
    port: int = field(default_factory=lambda: free_port())
    directory: Path = field(default_factory=lambda: Path(tempfile.mkdtemp(prefix="forebay-server-")))
    environment: dict[str, str] = field(default_factory=lambda: environment_without_settings())
    # The server is ready when its log has this text. Without a text, `start` doesn't wait.
    ready_line: str = ""
    stop_signal: signal.Signals = signal.SIGKILL
    limit_seconds: float = WAIT_LIMIT_SECONDS
    # Ctrl-C doesn't reach a detached server, so that the caller can stop its servers in order.
    # On Linux, the server still stops if the caller is killed. The caller must have only one thread.
    is_detached: bool = False

    def __post_init__(self) -> None:
        self.directory.mkdir(exist_ok=True)
        self.log_file = self.directory / "log"
        # The options for Popen that select another user.
        self.user: dict[str, Any] = {}

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if hasattr(self, "process"):
                self.stop()
        finally:
            shutil.rmtree(self.directory)

    def start(self) -> None:
        self.name = self.name or Path(self.command[0]).name
        options = {"cwd": self.directory, "env": self.environment, "start_new_session": self.is_detached, **self.user}
        if self.is_detached and sys.platform == "linux":
            options["preexec_fn"] = partial(ctypes.CDLL(None).prctl, PR_SET_PDEATHSIG, int(self.stop_signal))
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
        self.wait_until("its start", self.is_ready)

    def is_ready(self) -> bool:
        return self.ready_line in self.log()

    def wait_until(self, event: str, has_happened: Callable[[], bool], others: Iterable[Server] = ()) -> None:
        """Fails at once if this server or one of the others exits."""
        servers = [self, *others]

        def check() -> bool:
            for server in servers:
                if server.process.poll() is not None:
                    raise Failure(f"{server.name} has exited. Its log:\n{server.end_of_log()}")
            return has_happened()

        try:
            eventually(event, check, self.limit_seconds)
        except TimeoutError as error:
            raise Failure(f"{self.name}: {error}. Its log:\n{self.end_of_log()}") from error

    def stop(self) -> None:
        self.process.send_signal(self.stop_signal)
        try:
            self.process.wait(self.limit_seconds)
        finally:
            self.process.kill()

    def log(self) -> str:
        return self.log_file.read_text(errors="replace")

    def end_of_log(self) -> str:
        return "\n".join(self.log().splitlines()[-LOG_LINES:])


class Listener(Server):
    """A server that is ready when it accepts connections."""

    def is_ready(self) -> bool:
        return is_listening(self.port)


class Node(Server):
    """A Forebay node. It opens its other ports only if the command has them, such as `--http-port=PORT`."""

    def __post_init__(self) -> None:
        super().__post_init__()
        given = {str(flag).partition("=")[0] for flag in self.command}
        ports = (f"--{name}-port" for name in ("direct", "http", "metrics", "peer"))
        unused_ports = [f"{flag}=off" for flag in ports if flag not in given]
        self.command = [*self.command, f"--bind={HOST}", f"--port={self.port}", *unused_ports]
        self.url = f"redis://{HOST}:{self.port}"

    def is_ready(self) -> bool:
        return self.accepts("PING")

    def accepts(self, command: str) -> bool:
        """Sends an inline command. True if the reply is a status, such as OK."""
        try:
            with socket.create_connection((HOST, self.port), self.limit_seconds) as connection:
                connection.sendall(f"{command}\r\n".encode())
                return connection.recv(1024).startswith(b"+")
        except OSError:
            return False


@dataclass(eq=False, kw_only=True)
class Postgres(Server):
    """A new database cluster. With a password, logins need SCRAM. Without one, it trusts them."""

    superuser: str = "postgres"
    password: str = ""
    settings: dict[str, str] = field(default_factory=dict)
    # Replaces pg_hba.conf.
    hba: str = ""
    ready_line: str = "ready to accept connections"
    # Postgres' immediate shutdown, which also ends the backends.
    stop_signal: signal.Signals = signal.SIGQUIT

    def __post_init__(self) -> None:
        super().__post_init__()
        # Postgres refuses to run as root.
        if os.geteuid() == 0:
            user = unprivileged_user()
            os.chown(self.directory, user.pw_uid, user.pw_gid)
            self.user = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}

    def start(self) -> None:
        (self.directory / "password").write_text(self.password)
        logins = ["--auth=scram-sha-256", "--pwfile=password"] if self.password else ["--auth=trust"]
        initdb = [f"--username={self.superuser}", *logins, "--encoding=UTF8", "--locale=C", "--no-sync", "data"]
        self.run(postgres_program("initdb"), *initdb)
        if self.hba:
            (self.directory / "data/pg_hba.conf").write_text(self.hba)
        # Results must not depend on the machine's time zone, and the log must have the ready line.
        settings = {"timezone": "UTC", "logging_collector": "off"}
        settings |= {"listen_addresses": HOST, "port": str(self.port), "unix_socket_directories": ""} | self.settings
        flags = [f"--{name}={value}" for name, value in settings.items()]
        self.command = [postgres_program("postgres"), "-D", "data", *flags]
        super().start()

    def run(self, *command: str | Path) -> None:
        """Runs a program in the server's directory, as the server's user."""
        output_of(*command, cwd=self.directory, env=self.environment, **self.user)


def psql(database: str, *arguments: str | Path) -> str:
    """Returns the rows, without headers. `database` is a URL or a connection string."""
    options = ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
    return output_of(postgres_program("psql"), *options, *arguments, database, env=environment_without_settings())


def postgres_program(name: str) -> str:
    """Looks in POSTGRES_BIN, the PATH, and the folders of Debian, with the newest version first."""
    debian = sorted(map(str, Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin")), reverse=True)
    folders = os.pathsep.join([*os.get_exec_path(), *debian])
    initdb = shutil.which("initdb", path=os.environ.get("POSTGRES_BIN") or folders)
    # Prefers the server's own version, but some builds of the server have no clients.
    if initdb and (found := shutil.which(name, path=f"{Path(initdb).resolve().parent}{os.pathsep}{folders}")):
        return found
    hint = "install the PostgreSQL server (apt install postgresql), or set POSTGRES_BIN to its bin folder"
    raise Failure(f"{name if initdb else 'initdb'} is missing: {hint}")


def unprivileged_user() -> pwd.struct_passwd:
    try:
        return pwd.getpwnam("postgres")
    except KeyError:
        return pwd.getpwnam("nobody")


def output_of(*command: str | Path, **options: Any) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise Failure(f"{Path(command[0]).name} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return str(done.stdout)


def environment_without_settings(**variables: str) -> dict[str, str]:
    """Leaves out the user's own settings, which could lead to a real database or cluster."""
    own = ("PG", "FOREBAY_", "REDIS")
    return {name: value for name, value in os.environ.items() if not name.startswith(own)} | variables


def eventually(event: str, has_happened: Callable[[], bool], limit_seconds: float = WAIT_LIMIT_SECONDS) -> None:
    deadline = time.monotonic() + limit_seconds
    while not has_happened():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {limit_seconds} s for {event}")
        time.sleep(POLL_SECONDS)


def is_listening(port: int) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((HOST, port)) == 0


def free_port() -> int:
    """Reserves the port by binding the UDP port with the same number, as redis-tests/postgres/src/ports.rs does."""
    if len(reserved_ports) >= MAX_RESERVED_PORTS:
        reserved_ports.pop(0).close()
    for port in random.sample(PORTS, len(PORTS)):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind((HOST, port))
            socket.create_server((HOST, port)).close()
        except OSError:
            reservation.close()
        else:
            reserved_ports.append(reservation)
            return port
    raise Failure(f"no port from {PORTS.start} to {PORTS.stop} is free on {HOST}")
