"""Runs commands for the tests, and waits for their effects."""

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis
from launcher import Failure

DEPLOY = Path(__file__).resolve().parents[2]
ENGINE = os.environ["ENGINE"]
IMAGE = os.environ["FOREBAY_IMAGE"]

# Seconds. Only a failing test waits this long.
TIMEOUT = 300
POLL_INTERVAL = 0.5


class CommandError(Exception):
    """A command has exited with an error. The message has its output."""


def run(*command: str | Path, **options: Any) -> str:
    done = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, **options)
    if done.returncode != 0:
        raise CommandError(f"{Path(command[0]).name} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_for(expected: object, observe: Callable[[], object], timeout: float = TIMEOUT) -> None:
    """Calls `observe` until it returns `expected`. Its commands and requests may fail until then."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            found = observe()
        except (CommandError, Failure, OSError, redis.RedisError) as error:
            found = error
        if found == expected:
            return
        assert time.monotonic() < deadline, f"expected {expected!r}, found {found}"
        time.sleep(POLL_INTERVAL)
