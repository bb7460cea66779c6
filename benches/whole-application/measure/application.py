"""What the benchmark needs to know about an application, and the requests that it sends."""

import hashlib
import itertools
import json
import os
import random
import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

from harness.servers import Postgres
from launcher import environment_without_settings, postgres_program

from .report import progress

SOURCES = Path(__file__).parent.parent
KEPT = Path(os.environ["CARGO_TARGET_DIR"]) / "whole-application"


@dataclass(frozen=True)
class Request:
    path: str
    method: str = "GET"
    body: str | None = None
    headers: dict[str, str] = field(default_factory=dict)
    status: int = 200


# A kind of page: its weight, and a function that makes a request for it.
Kind = tuple[int, Callable[[], Request]]
Article = dict[str, Any]


class Application(ABC):
    # The directory below SOURCES.
    folder: str
    caches: tuple[str, ...]
    # Parts of a response that differ between two runs without a cache.
    unstable: re.Pattern[bytes]
    # SQL that changes the response for the article {id}, and a migration that changes all articles.
    update: str
    migration: str
    # True if the process' other threads only help the one that serves requests.
    serves_in_main_thread = False

    def __init__(self, articles: int) -> None:
        self.install()
        self.rng = random.Random(1)
        self.content = KEPT / f"{self.folder}-{articles}-{digest_of(SOURCES / self.folder)}"
        self.dump = self.content / "dump.sql"
        if not self.dump.exists():
            self.generate_dump(articles)
        self.catalog: dict[str, Any] = json.loads((self.content / "catalog.json").read_text())
        # Popularity is independent of age.
        self.articles: list[Article] = self.rng.sample(self.catalog["articles"], articles)

    @abstractmethod
    def install(self) -> None:
        """Installs the packages that the benchmark's own environment lacks."""

    @abstractmethod
    def generate(self, articles: int, environment: dict[str, str]) -> None:
        """Fills an empty database, and writes catalog.json with the names that requests need."""

    @abstractmethod
    def command(self, port: int) -> list[str]:
        """Serves HTTP in one process."""

    @abstractmethod
    def logged_in(self, request: Request) -> Request:
        """Adds the credentials of one of the users, unless the request has some."""

    @abstractmethod
    def reads(self) -> list[Kind]: ...

    @abstractmethod
    def writes(self) -> list[Kind]: ...

    @abstractmethod
    def show(self, article: Article) -> Request: ...

    @abstractmethod
    def edit(self, article: Article) -> Request:
        """Publishes a new text."""

    def environment(self, database_url: str, cachalot_url: str = "") -> dict[str, str]:
        return environment_without_settings() | {"DATABASE_URL": database_url, "CACHALOT_URL": cachalot_url}

    def generate_dump(self, articles: int) -> None:
        progress(f"generating {articles} articles under {self.content}")
        shutil.rmtree(self.content, ignore_errors=True)
        self.content.mkdir(parents=True)
        unfinished = self.dump.with_suffix(".unfinished")
        with Postgres(fsync="off") as postgres:
            self.generate(articles, self.environment(postgres.url()))
            subprocess.run([postgres_program("pg_dump"), "--file", unfinished, postgres.url()], check=True)
        unfinished.rename(self.dump)

    def mix(self, count: int, write_share: float) -> list[Request]:
        """Requests of all kinds, with the writes at even distances."""
        reads, writes = self.reads(), self.writes()
        is_write = (int((number + 1) * write_share) > int(number * write_share) for number in range(count))
        return [self.choose(writes if writing else reads) for writing in is_write]

    def choose(self, kinds: list[Kind]) -> Request:
        [(_, make_request)] = self.rng.choices(kinds, [weight for weight, _ in kinds])
        return self.logged_in(make_request())

    def article(self) -> Article:
        article: Article = self.zipf(self.articles)
        return article

    def popular(self, name: str) -> Any:
        return self.zipf(self.catalog[name])

    def zipf(self, values: Sequence[Any]) -> Any:
        return self.rng.choices(values, cum_weights=zipf_weights(len(values)))[0]

    def new_text(self) -> str:
        return f"text {self.rng.getrandbits(64)}"


@cache
def zipf_weights(count: int) -> list[float]:
    return list(itertools.accumulate(1 / rank for rank in range(1, count + 1)))


def digest_of(folder: Path) -> str:
    """Changes with the files that define the generated content."""
    files = sorted(file for file in folder.iterdir() if file.stem.startswith(("content", "models")))
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:8]
