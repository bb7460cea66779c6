"""The programs of the matrix: how to start each, and what its driver can do."""

import os
import re
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

from launcher import WAIT_LIMIT_SECONDS, environment_without_settings, postgres_program

from .scenes import COPY_SCENE, DRIVER_SCENE, ORM_SCENE, Source, Step

SOURCES = Path(__file__).parent.parent / "programs"
TARGET = Path(os.environ["CARGO_TARGET_DIR"])
CLIENTS = TARGET / "clients"


@dataclass(frozen=True)
class Program:
    command: list[str | Path]
    scene: list[Step]
    # The driver's placeholder, if it is not $1.
    placeholder: str | None = None
    # Node's programs find their packages from the working directory.
    directory: Path = CLIENTS
    is_quick: bool = True

    @contextmanager
    def connect(self, url: str) -> Iterator[Session]:
        with subprocess.Popen(
            self.command,
            cwd=self.directory,
            env=environment(url),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        ) as process:
            try:
                yield Session(self, process)
            finally:
                process.kill()


@dataclass(frozen=True)
class Session:
    program: Program
    process: subprocess.Popen[str]

    def ask(self, step: Step) -> str:
        assert self.process.stdin and self.process.stdout
        fields = list(step.request)
        if self.program.placeholder and fields[0] in ("query", "execute"):
            fields[1] = with_placeholders(fields[1], self.program.placeholder)
        print(*fields, sep="\t", file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], WAIT_LIMIT_SECONDS)[0]:
            raise TimeoutError(f"no answer to {step.request}")
        if not (answer := self.process.stdout.readline()):
            raise EOFError(f"the program has exited at {step.request}")
        return str(answer).rstrip("\n")


def with_placeholders(sql: str, placeholder: str) -> str:
    numbers = count(1)
    return re.sub(r"\$\d+", lambda _: placeholder.format(next(numbers)), sql)


def environment(url: str) -> dict[str, str]:
    """The time zone is not that of Postgres, and pgjdbc passes it on to its sessions."""
    own = {"DATABASE_URL": url, "TZ": "Asia/Tokyo", "LC_ALL": "C.UTF-8", "PSQL": postgres_program("psql")}
    return environment_without_settings() | own


def without(scene: list[Step], *types: str) -> list[Step]:
    """Leaves out the steps with parameters of these types."""
    return [step for step in scene if not any(field.partition(":")[0] in types for field in step.request[2:])]


def untyped_bytes(scene: list[Step]) -> list[Step]:
    """The port relays a binary parameter without a type, so only its result is compared."""
    cached = without(scene, "bytes")
    others = [replace(step, source=Source.POSTGRES) for step in scene if step not in cached]
    return cached + others


def described_numbers(scene: list[Step]) -> list[Step]:
    """For numbers and NULLs, postgres.js describes its statement within the read's batch, which the port relays."""

    def is_relayed(step: Step) -> bool:
        types = {field.partition(":")[0] for field in step.request[2:]}
        return step.source is Source.CACHE and bool(types) and types <= {"int", "float", "null"}

    return [replace(step, source=Source.ANY) if is_relayed(step) else step for step in scene]


def python(name: str, *arguments: str) -> list[str | Path]:
    return [sys.executable, SOURCES / "python" / name, *arguments]


def node(name: str, mode: str, scene: list[Step]) -> Program:
    return Program(["node", SOURCES / "node" / name, mode], scene, directory=CLIENTS / "drivers-node")


def long(program: Program) -> Program:
    return replace(program, is_quick=False)


WITH_COPY = DRIVER_SCENE + COPY_SCENE
JAVA: list[str | Path] = ["java", "-cp", f"{CLIENTS}/drivers-java/classes:{CLIENTS}/drivers-java/libraries/*"]

PROGRAMS = {
    "psql": Program(python("with_psql.py"), WITH_COPY, ":p{}"),
    "psycopg2": Program(python("with_psycopg2.py"), WITH_COPY, "%s"),
    **{
        f"psycopg-{mode}": Program(python("with_psycopg.py", mode), WITH_COPY, "%s")
        for mode in ("unprepared", "prepared", "binary", "literals")
    },
    **{f"asyncpg-{mode}": Program(python("with_asyncpg.py", mode), WITH_COPY) for mode in ("prepared", "unprepared")},
    **{
        f"django-{mode}": Program(python("with_django.py", mode), ORM_SCENE)
        for mode in ("literals", "parameters", "pool", "role")
    },
    **{
        f"sqlalchemy-{mode}": Program(python("with_sqlalchemy.py", mode), ORM_SCENE)
        for mode in ("psycopg", "psycopg2", "psycopg_async", "asyncpg")
    },
    **{
        f"node-postgres-{mode}": node("node_postgres.mjs", mode, untyped_bytes(WITH_COPY))
        for mode in ("unprepared", "prepared")
    },
    "postgres.js-prepared": node("postgres_js.mjs", "prepared", WITH_COPY),
    "postgres.js-unprepared": node("postgres_js.mjs", "unprepared", described_numbers(WITH_COPY)),
    **{name: long(node("orms.mjs", name, ORM_SCENE)) for name in ("knex", "drizzle", "typeorm", "sequelize")},
    "prisma": long(replace(node("orms.mjs", "prisma", ORM_SCENE), directory=CLIENTS / "drivers-prisma")),
    **{
        f"pgx-{mode}": Program([CLIENTS / "drivers-go", "pgx", mode], WITH_COPY)
        for mode in ("cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol")
    },
    **{f"pq-{mode}": Program([CLIENTS / "drivers-go", "pq", mode], WITH_COPY) for mode in ("unprepared", "prepared")},
    **{
        f"pgjdbc-{mode}": long(Program([*JAVA, "drivers.Jdbc", option], WITH_COPY, "?"))
        for mode, option in {
            "default": "prepareThreshold=5",
            "binary": "prepareThreshold=-1",
            "simple": "preferQueryMode=simple",
        }.items()
    },
    **{
        f"activerecord-{mode}": long(Program(["ruby", SOURCES / "ruby/with_active_record.rb", mode], ORM_SCENE))
        for mode in ("prepared", "unprepared")
    },
    **{
        f"pdo-{mode}": long(Program(["php", SOURCES / "php/pdo.php", mode], scene, "?"))
        for mode, scene in {
            "prepared": untyped_bytes(WITH_COPY),
            "unprepared": untyped_bytes(WITH_COPY),
            "emulated": WITH_COPY,
        }.items()
    },
    # The workspace builds sqlx without the crates for these types.
    "sqlx": long(Program([TARGET / "debug/with-sqlx"], without(WITH_COPY, "decimal", "uuid", "date", "time"))),
}
