"""Starts the servers of a trial, and makes sure that none outlives it."""

import ctypes
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from failure import Failure

# See prctl(2): the kernel sends the child a signal when its parent dies, even by SIGKILL.
PR_SET_PDEATHSIG = 1

# The longest wait for a server. A build without optimization on a busy machine is slow.
DEADLINE_SECONDS = 300


class Processes:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.running: dict[str, tuple[subprocess.Popen[bytes], signal.Signals]] = {}
        self.ports: set[int] = set()

    def start(
        self,
        name: str,
        command: Sequence[str | Path],
        environment: dict[str, str] | None = None,
        user: str | None = None,
        end_by: signal.Signals = signal.SIGKILL,
    ) -> None:
        """Starts a server with only this environment, so that none of the user's keys or settings reach it."""
        prctl = ctypes.CDLL(None).prctl
        with (self.folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env={"HOME": str(self.folder), **(environment or {})},
                user=user,
                start_new_session=True,
                preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, int(end_by)),  # noqa: PLW1509 (there is one thread)
            )
        self.running[name] = (process, end_by)

    def wait_until(self, name: str, event: str, has_happened: Callable[[], bool]) -> None:
        """Waits for an event of the server `name`."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not has_happened():
            for other, (process, _) in self.running.items():
                if process.poll() is not None:
                    raise Failure(f"{other} has ended. Its log says why:\n{self.end_of_log(other)}")
            if time.monotonic() > deadline:
                raise Failure(f"{name} did not {event} in {DEADLINE_SECONDS} s. Its log:\n{self.end_of_log(name)}")
            time.sleep(0.5)

    def end_of_log(self, name: str) -> str:
        return "\n".join(self.log(name).splitlines()[-10:])

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def free_port(self) -> int:
        """A port that is free on 127.0.0.1, and that this trial has not used."""
        while True:
            with socket.create_server(("127.0.0.1", 0)) as server:
                port: int = server.getsockname()[1]
            if port not in self.ports:
                self.ports.add(port)
                return port

    def close(self) -> None:
        for process, end_by in self.running.values():
            process.send_signal(end_by)
        for process, _ in self.running.values():
            process.wait()
