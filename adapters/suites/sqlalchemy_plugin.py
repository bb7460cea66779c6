"""A plugin for pytest. With FOREBAY_URL, it has the effect of `module=` on all engines of SQLAlchemy's tests."""

import os

import forebay
import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart() -> None:
    if cache_url := os.environ.get("FOREBAY_URL"):
        # SQLAlchemy's own plugin must prepare the first import.
        from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg

        module = forebay.dbapi(cache_url)
        pytest.MonkeyPatch().setattr(PGDialect_psycopg, "import_dbapi", classmethod(lambda _: module))


def pytest_unconfigure() -> None:
    print(f"counters: {forebay.counters()}")
