"""The servers of a trial: Postgres, three nodes, the exporters and Prometheus. All listen on 127.0.0.1."""

import json
import os
import shutil
from contextlib import ExitStack
from pathlib import Path

from launcher import Failure, Postgres, Server, free_port, psql
from paths import CLOUDWATCH_CONFIG, MONITORING, ROOT, RULE_FILES
from prometheus import Prometheus

CLIENTS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "clients"
NODES = 3
SCRAPE_INTERVAL = "2s"
# The longest wait for a server. A build without optimization on a busy machine is slow.
DEADLINE_SECONDS = 300


class Stack:
    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.servers: dict[str, Server] = {}
        self.postgres_port = free_port()
        self.database = f"postgres://shop@127.0.0.1:{self.postgres_port}/postgres"
        self.client_ports: list[int] = []
        # The addresses that Prometheus scrapes, by job.
        self.targets: dict[str, list[str]] = {}

    def start(self, forebay: Path, experiments: Path) -> Prometheus:
        """Starts all servers, and returns when the cluster is settled and the exporters have data."""
        aws = self.start_aws()
        self.start_postgres()
        self.start_nodes(forebay)
        self.start_experiments(experiments)
        self.start_cloudwatch_exporter(aws)
        prometheus = self.start_prometheus()
        settled = f"count(max by (instance) (forebay_unsettled_slots) == 0) == {NODES}"
        complete = f'min(forebay_cluster_members{{standing="up"}}) == {NODES}'
        for name, event, query in [
            ("prometheus", "all targets", "min(up) == 1"),
            ("node-1", "a settled cluster", f"{settled} and {complete}"),
            ("node-1", "the change feed", "forebay_feed_following == 1"),
            ("yace", "its metrics", "aws_applicationelb_request_count_sum"),
        ]:
            self.wait_for_result(prometheus, name, event, query)
        return prometheus

    def wait_for_result(self, prometheus: Prometheus, name: str, event: str, query: str) -> None:
        def has_result() -> bool:
            try:
                return bool(prometheus.query(query))
            except Failure:
                return False

        self.servers[name].wait_until(event, has_result, self.servers.values())

    def launch(self, name: str, server: Server, environment: dict[str, str] | None = None) -> None:
        """Starts a server with only this environment, so that none of the user's keys or settings reach it."""
        server.environment = {"HOME": str(server.directory), **(environment or {})}
        server.name, server.limit_seconds, server.is_detached = name, DEADLINE_SECONDS, True
        self.servers[name] = self.cleanup.enter_context(server)

    def start_postgres(self) -> None:
        settings = {"wal_level": "logical", "fsync": "off"}
        self.launch("postgres", Postgres(port=self.postgres_port, superuser="shop", settings=settings))
        self.run_sql((ROOT / "deploy/postgres/shop.sql").read_text())

    def run_sql(self, sql: str) -> None:
        psql(self.database, "--command", sql)

    def start_nodes(self, forebay: Path) -> None:
        peer_ports = [free_port() for _ in range(NODES)]
        shared = ["--origin", self.database, "--groups", str(ROOT / "deploy/groups.toml"), "--maxmemory", "64mb"]
        shared += ["--bootstrap-expect", str(NODES), "--threads", "1", "--direct-port", "off", "--http-port", "off"]
        shared += [f"--join=127.0.0.1:{port}" for port in peer_ports]
        for number, peer_port in enumerate(peer_ports, 1):
            self.client_ports.append(free_port())
            own = [f"--port={self.client_ports[-1]}", f"--peer-port={peer_port}", f"--raft-port={free_port()}"]
            own += [f"--metrics-port={self.target('forebay').split(':')[1]}", f"--data-dir=node-{number}"]
            self.launch(f"node-{number}", Server([forebay, *shared, *own]))

    def start_experiments(self, folder: Path) -> None:
        flags = ["--collector.disable-defaults", "--collector.textfile", f"--collector.textfile.directory={folder}"]
        flags += ["--web.disable-exporter-metrics", f"--web.listen-address={self.target('experiments')}"]
        self.launch("node_exporter", Server([program("prometheus-node-exporter"), *flags]))

    def start_aws(self) -> dict[str, str]:
        """Starts the stand-in for AWS. Returns the environment in which an SDK talks only to it."""
        port = free_port()
        environment = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": "testing",
            "AWS_SECRET_ACCESS_KEY": "testing",
            "AWS_REGION": "us-east-1",
            "AWS_DEFAULT_REGION": "us-east-1",
        }
        command = [CLIENTS / "moto/bin/python", MONITORING / "tools/aws_mock.py"]
        self.launch("moto", Server([*command, str(port)]), {**environment, "PYTHONPATH": str(CLIENTS / "cbor2")})
        return environment

    def start_cloudwatch_exporter(self, aws: dict[str, str]) -> None:
        moto = self.servers["moto"]
        moto.wait_until("its samples", lambda: "samples are ready" in moto.log(), self.servers.values())
        flags = [f"--config.file={CLOUDWATCH_CONFIG}", f"--listen-address={self.target('cloudwatch')}"]
        self.launch("yace", Server([CLIENTS / "yace", *flags, "--scraping-interval=60"]), aws)

    def start_prometheus(self) -> Prometheus:
        config = {
            "global": {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": SCRAPE_INTERVAL},
            "rule_files": [str(RULE_FILES / "*.yml")],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": targets}]} for job, targets in self.targets.items()
            ],
        }
        address = f"127.0.0.1:{free_port()}"
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus", f"--web.listen-address={address}"]
        server = Server([program("prometheus"), *flags])
        (server.directory / "prometheus.yml").write_text(json.dumps(config))
        self.launch("prometheus", server)
        return Prometheus(f"http://{address}")

    def target(self, job: str) -> str:
        """A new address that Prometheus will scrape."""
        address = f"127.0.0.1:{free_port()}"
        self.targets.setdefault(job, []).append(address)
        return address


def program(name: str) -> str:
    if path := shutil.which(name):
        return path
    raise Failure(f"{name} is missing. Run `deploy/monitoring/setup trial`.")
