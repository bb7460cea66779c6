"""Postgres and Prometheus for the tasks of the stand-in for Fargate."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from fargate import GATEWAY
from launcher import Postgres, psql
from prometheus import Prometheus
from shell import DEPLOY

DATABASE_URL = f"postgres://shop@{GATEWAY}/postgres"


def sql(statement: str) -> list[str]:
    return psql(DATABASE_URL, "-c", statement).splitlines()


@contextmanager
def running_postgres(directory: Path) -> Iterator[None]:
    """It has the example data. It needs no password, because only the tasks are in its network."""
    settings = {"listen_addresses": GATEWAY, "wal_level": "logical", "fsync": "off"}
    hba = "host all all samenet trust\n"
    with Postgres(directory=directory, port=5432, superuser="shop", settings=settings, hba=hba):
        sql((DEPLOY / "postgres/shop.sql").read_text())
        yield


@contextmanager
def running_prometheus(targets: Path) -> Iterator[Prometheus]:
    """It has the rules and the intervals of deploy/prometheus.yml, and scrapes the tasks in the file `targets`."""
    address, settings = "127.0.0.1:9090", targets.with_name("prometheus.json")
    configuration = {
        "global": {"scrape_interval": "5s", "evaluation_interval": "15s"},
        "rule_files": [f"{DEPLOY}/monitoring/rules/*.yml"],
        "scrape_configs": [{"job_name": "forebay", "file_sd_configs": [{"files": [str(targets)]}]}],
    }
    settings.write_text(json.dumps(configuration))
    options = [f"--config.file={settings}", f"--storage.tsdb.path={targets.parent}/samples", "--log.level=error"]
    server = subprocess.Popen(["prometheus", f"--web.listen-address={address}", *options])
    try:
        yield Prometheus(address)
    finally:
        server.kill()
        server.wait()
