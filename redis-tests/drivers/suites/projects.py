"""How to run the suite of each project, and how to read its outcomes."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from launcher import postgres_program

KEPT = Path(os.environ["CARGO_TARGET_DIR"]) / "suites"
# Each test's name, and passed, skipped, reordered or failed. Details can follow that word.
Outcomes = dict[str, str]
# The lines by which psql's \d shows that the feed follows a table.
FEED_IN_DESCRIPTION = re.compile(rb'^Publications:\n    "forebay"\n(Replica Identity: FULL\n)?', re.MULTILINE)


@dataclass(frozen=True)
class Run:
    tests: list[str]
    # Its PG* variables lead to Postgres or to the port.
    environment: dict[str, str]
    log: Path
    # A temporary directory that Postgres can read and write.
    directory: Path

    def execute(self, command: list[str], variables: dict[str, str], **options: Any) -> str:
        with self.log.open("w") as log:
            subprocess.run(command, env=self.environment | variables, stdout=log, stderr=log, check=False, **options)
        return self.log.read_text(errors="replace")


class Suite(ABC):
    name: str
    # The database that the node caches, and the SQL that prepares it.
    database = "test"
    schema = ""
    # The suites of drivers read almost no table outside a transaction that has written.
    must_hit = True

    @property
    def sources(self) -> Path:
        return KEPT / self.name

    def fetch(self, *arguments: str) -> None:
        subprocess.run([Path(__file__).with_name("fetch"), self.name, self.sources, *arguments], check=True)

    @abstractmethod
    def run(self, run: Run) -> Outcomes: ...

    def pytest(self, run: Run, options: list[str], **variables: str) -> Outcomes:
        report = run.directory / "junit.xml"
        command = [sys.executable, "-m", "pytest", "-v", "--continue-on-collection-errors", f"--junitxml={report}"]
        run.execute([*command, *options, *run.tests], variables, cwd=self.sources)
        cases = ElementTree.parse(report).iter("testcase")
        return {f"{case.get('classname')}.{case.get('name')}": junit_outcome(case) for case in cases}


class Django(Suite):
    name = "django"
    database = "test_default"

    def run(self, run: Run) -> Outcomes:
        command = [sys.executable, f"{self.sources}/tests/runtests.py", "--settings=suites.django_settings", "--keepdb"]
        # A test leaves a folder `cache` in the working directory, which would hide the module of that name.
        output = run.execute([*command, "--parallel=1", "-v2", *run.tests], {}, cwd=run.directory)
        if not re.search(r"^Ran \d+ tests? in ", output, re.MULTILINE):
            return {}
        patterns = {
            "passed": r"^test\w* \(([\w.]+)\)",
            # A test's docstring can follow its name.
            "skipped": r"^test\w* \(([\w.]+)\)(?:\n.*)? \.\.\. skipped",
            "failed": r"^(?:FAIL|ERROR|UNEXPECTED SUCCESS): \S+ \(([\w.]+)\)",
        }
        return {name: word for word, each in patterns.items() for name in re.findall(each, output, re.MULTILINE)}


class SqlAlchemy(Suite):
    name = "sqlalchemy"
    schema = """CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2;
        CREATE EXTENSION btree_gist; CREATE EXTENSION citext; CREATE EXTENSION hstore"""

    def run(self, run: Run) -> Outcomes:
        url = "postgresql+psycopg://{PGUSER}@{PGHOST}:{PGPORT}/{PGDATABASE}".format(**run.environment)
        selection = "backend and not memory_intensive and not timing_intensive"
        # Without this variable, the tests import the sources instead of the compiled package. The
        # plugin for psycopg's tests would slow the collection down.
        return self.pytest(run, ["-p", "no:asyncio", "-m", selection, f"--dburi={url}"], PYTHONNOUSERSITE="1")


class Psycopg(Suite):
    name = "psycopg"
    must_hit = False

    def run(self, run: Run) -> Outcomes:
        """Tests the psycopg of the sources. Its slow tests for leaks of Python objects are left out."""
        selection = "not timing and not mypy and not flakey and not refcount"
        variables = {
            "PYTHONPATH": f"{self.sources}/psycopg:{self.sources}/psycopg_pool",
            # The tests of the pool start pproxy.
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PSYCOPG_IMPL": "python",
            "PSYCOPG_TEST_DSN": "host={PGHOST} port={PGPORT} user={PGUSER} dbname={PGDATABASE}".format(
                **run.environment
            ),
        }
        return self.pytest(run, ["-m", selection, "-k", "not leak", "-W", "ignore::DeprecationWarning"], **variables)


class Asyncpg(Suite):
    name = "asyncpg"
    database = "postgres"
    must_hit = False

    def run(self, run: Run) -> Outcomes:
        return self.pytest(run, ["--ignore=tests/test__sourcecode.py"])


class Regression(Suite):
    """Postgres' own tests. Two failures of a test are the same outcome only if their output is equal."""

    name = "postgres"
    database = "regression"

    @property
    def sources(self) -> Path:
        return KEPT / f"postgres-{'.'.join(postgres_version())}"

    def fetch(self, *arguments: str) -> None:
        super().fetch(postgres_version()[0])

    def run(self, run: Run) -> Outcomes:
        programs = Path(postgres_program("psql")).parent
        folder = run.directory / "regress"
        shutil.copytree(self.sources, folder)
        for module in ("autoinc.so", "refint.so"):
            shutil.copy(programs.parent / "lib" / module, folder)
        # The server reads and writes files in this folder, so the tests run as the server's user.
        owner = run.directory.stat().st_uid
        os.chown(folder, owner, -1)
        command = [str(programs.parent / "lib/pgxs/src/test/regress/pg_regress"), f"--bindir={programs}"]
        command += ["--use-existing", f"--dbname={self.database}", f"--dlpath={folder}", "--max-connections=1"]
        command += ["--host={PGHOST}".format(**run.environment), "--port={PGPORT}".format(**run.environment)]
        run.execute([*command, *(run.tests or ["--schedule=parallel_schedule"])], {}, cwd=folder, user=owner)
        kept = run.log.with_suffix("")
        shutil.rmtree(kept, ignore_errors=True)
        shutil.copytree(folder / "results", kept)
        return {result.stem: self.outcome(result) for result in kept.glob("*.out")}

    def outcome(self, result: Path) -> str:
        output = lines(FEED_IN_DESCRIPTION.sub(b"", result.read_bytes()))
        names = (result.name, f"{result.stem}_[0-9].out")
        expected = [lines(file.read_bytes()) for name in names for file in self.sources.glob(f"expected/{name}")]
        if output in expected:
            return "passed"
        if sorted(output) in map(sorted, expected):
            return "reordered"
        return f"failed (output {hashlib.sha256(b''.join(output)).hexdigest()[:8]})"


def lines(output: bytes) -> list[bytes]:
    return output.splitlines(keepends=True)


@cache
def postgres_version() -> list[str]:
    """The major and the minor version."""
    return re.findall(r"\d+", subprocess.check_output([postgres_program("postgres"), "--version"], text=True))[:2]


def junit_outcome(case: ElementTree.Element) -> str:
    tags = {child.tag for child in case}
    if tags & {"failure", "error"}:
        return "failed"
    return "skipped" if "skipped" in tags else "passed"


SUITES = {suite.name: suite for suite in (Django(), SqlAlchemy(), Psycopg(), Asyncpg(), Regression())}
