"""Django in the forked workers of uWSGI."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
from harness.programs import SOURCES, environment
from launcher import HOST, WAIT_LIMIT_SECONDS, Listener

WORKERS = 4
REQUESTS = 200
RACES = 20


class Site(Listener):
    def __init__(self, database_url):
        # After SIGKILL, the workers would stay.
        super().__init__(environment=environment(database_url), stop_signal=signal.SIGINT)
        command = [Path(sys.executable).with_name("pyuwsgi"), "--master", f"--processes={WORKERS}", "--need-app"]
        command += [f"--http-socket={HOST}:{self.port}", f"--pythonpath={SOURCES / 'python'}", "--module=django_site"]
        self.command = command

    def get(self, path):
        with closing(HTTPConnection(HOST, self.port, timeout=WAIT_LIMIT_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            assert response.status == 200, self.end_of_log()
            return json.load(response)


@pytest.fixture
def site(port):
    with Site(port.url) as site:
        yield site


def test_forked_workers_get_their_own_rows(port, site):
    port.await_hit(lambda: site.get("/items/1")["id"], 1)
    ids = [1 + number % 3 for number in range(REQUESTS)]
    with ThreadPoolExecutor(2 * WORKERS) as threads:
        pages, has_hit = port.counted(lambda: list(threads.map(site.get, (f"/items/{id}" for id in ids))))
    assert [page["id"] for page in pages] == ids
    assert len({page["worker"] for page in pages}) > 1
    assert has_hit


def test_loser_of_a_race_in_get_or_create_gets_the_winners_row(port, site):
    with ThreadPoolExecutor(2) as threads:
        for race in range(RACES):
            path = f"/owners/{site.port}-{race}"
            port.await_hit(partial(site.get, path), {"id": None})
            first, second = threads.map(site.get, [f"{path}/new"] * 2)
            assert first["id"] == second["id"]
            assert first["is_created"] != second["is_created"]
