"""Drives an adapter's agent. README.md specifies the protocol."""

import json
import select
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .servers import WAIT_LIMIT_SECONDS, environment_without_settings, eventually

ADAPTERS = Path(__file__).parent.parent

Answer = dict[str, Any]
Parameter = int | str | None


@dataclass(frozen=True)
class Counters:
    hits: int
    bypasses: int
    failures: int
    comparisons: int
    differences: int


class Agent:
    """One process with an adapter. A variant is a directory of adapters/, or `directory-driver`."""

    def __init__(self, variant: str, database_url: str, forebay_url: str, *, shadow: bool = False) -> None:
        language, *driver = variant.split("-")
        self.variant = variant
        self.connections = 0
        self.stderr = tempfile.TemporaryFile()
        self.process = subprocess.Popen(
            [ADAPTERS / language / "ci", "agent", *driver],
            env=environment(database_url, forebay_url) | ({"FOREBAY_SHADOW": "1"} if shadow else {}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.stderr,
        )

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()
        self.stderr.close()

    def log(self) -> str:
        self.stderr.seek(0)
        return self.stderr.read().decode(errors="replace")

    def connect(self, url: str | None = None, *, plain: bool = False) -> "Connection":
        self.connections += 1
        options: Answer = {"connection": f"c{self.connections}", "url": url, "plain": plain}
        return Connection(self, {name: value for name, value in options.items() if value})

    def counters(self) -> Counters:
        return Counters(**self.ask({"op": "counters"}))

    def ask(self, request: Answer) -> Answer:
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(json.dumps(request).encode() + b"\n")
        self.process.stdin.flush()
        is_ready, _, _ = select.select([self.process.stdout], [], [], WAIT_LIMIT_SECONDS)
        line = self.process.stdout.readline() if is_ready else b""
        assert line, f"the agent of {self.variant} did not answer {request}"
        answer: Answer = json.loads(line)
        return answer


@dataclass(frozen=True)
class Connection:
    """One connection of the agent's driver, in autocommit mode."""

    agent: Agent
    options: Answer

    def uncached(self) -> "Connection":
        """The same connection, inside the adapter's opt-out block."""
        return Connection(self.agent, self.options | {"uncached": True})

    def attempt(self, sql: str, *parameters: Parameter) -> Answer:
        return self.agent.ask({"op": "query", "sql": sql, "parameters": parameters, **self.options})

    def run(self, sql: str, *parameters: Parameter) -> Answer:
        answer = self.attempt(sql, *parameters)
        assert "error" not in answer, f"{self.agent.variant}: {sql}: {answer['error']}"
        return answer

    def copy(self, sql: str, data: str) -> Answer:
        return self.agent.ask({"op": "copy", "sql": sql, "data": data, **self.options})

    def await_hit(self, expected: Answer, sql: str, *parameters: Parameter) -> None:
        """Repeats a read until the cache answers it. Every answer must be the expected one."""

        def is_hit() -> bool:
            before = self.agent.counters()
            answer = self.run(sql, *parameters)
            assert answer == expected, f"{self.agent.variant}: {sql}\n got      {answer}\n expected {expected}"
            return self.agent.counters().hits > before.hits

        eventually(f"a hit of {self.agent.variant}: {sql}", is_hit)


def environment(database_url: str, forebay_url: str) -> dict[str, str]:
    # Without its bytecode, each Python agent takes seconds to start.
    own = {"DATABASE_URL": database_url, "FOREBAY_URL": forebay_url, "PYTHONDONTWRITEBYTECODE": ""}
    return environment_without_settings() | own
