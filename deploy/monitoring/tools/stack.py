"""The servers of a trial: Postgres, three nodes, the exporters and Prometheus. All listen on 127.0.0.1."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

from failure import Failure
from paths import CLOUDWATCH_CONFIG, MONITORING, ROOT, RULE_FILES
from processes import Processes
from prometheus import Prometheus

CLIENTS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "clients"
POSTGRES = Path("/usr/lib/postgresql/15/bin")
NODES = 3
SCRAPE_INTERVAL = "2s"


class Stack:
    def __init__(self, processes: Processes) -> None:
        self.processes = processes
        self.folder = processes.folder
        self.postgres_port = processes.free_port()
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
            ("prometheus", "reach all targets", "min(up) == 1"),
            ("node-1", "settle its cluster", f"{settled} and {complete}"),
            ("node-1", "follow the change feed", "forebay_feed_following == 1"),
            ("yace", "export metrics", "aws_applicationelb_request_count_sum"),
        ]:
            self.wait_for_result(prometheus, name, event, query)
        return prometheus

    def wait_for_result(self, prometheus: Prometheus, name: str, event: str, query: str) -> None:
        def has_result() -> bool:
            try:
                return bool(prometheus.query(query))
            except Failure:
                return False

        self.processes.wait_until(name, event, has_result)

    def start_postgres(self) -> None:
        data = self.folder / "postgres"
        data.mkdir()
        # Postgres refuses to run as root.
        user = "nobody" if os.geteuid() == 0 else None
        if user:
            self.folder.chmod(0o711)
            shutil.chown(data, user)
        run([POSTGRES / "initdb", "--no-sync", "--auth=trust", "--username=shop", data], user)
        settings = [f"--port={self.postgres_port}", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]
        command = [str(POSTGRES / "postgres"), "-D", str(data), *settings, "--wal_level=logical", "--fsync=off"]
        self.processes.start("postgres", command, user=user, end_by=signal.SIGQUIT)
        self.wait_for_line("postgres", "ready to accept connections")
        self.run_sql((ROOT / "deploy/postgres/shop.sql").read_text())

    def run_sql(self, sql: str) -> None:
        run([POSTGRES / "psql", "--no-psqlrc", self.database, "--command", sql])

    def start_nodes(self, forebay: Path) -> None:
        free_port = self.processes.free_port
        peer_ports = [free_port() for _ in range(NODES)]
        shared = ["--origin", self.database, "--groups", str(ROOT / "deploy/groups.toml"), "--maxmemory", "64mb"]
        shared += ["--bootstrap-expect", str(NODES), "--threads", "1", "--direct-port", "off", "--http-port", "off"]
        shared += [f"--join=127.0.0.1:{port}" for port in peer_ports]
        for number, peer_port in enumerate(peer_ports, 1):
            self.client_ports.append(free_port())
            own = [f"--port={self.client_ports[-1]}", f"--peer-port={peer_port}", f"--raft-port={free_port()}"]
            own += [f"--metrics-port={self.target('forebay').split(':')[1]}", f"--data-dir=node-{number}"]
            self.processes.start(f"node-{number}", [forebay, *shared, *own])

    def start_experiments(self, folder: Path) -> None:
        flags = ["--collector.disable-defaults", "--collector.textfile", f"--collector.textfile.directory={folder}"]
        flags += ["--web.disable-exporter-metrics", f"--web.listen-address={self.target('experiments')}"]
        self.processes.start("node_exporter", [program("prometheus-node-exporter"), *flags])

    def start_aws(self) -> dict[str, str]:
        """Starts the stand-in for AWS. Returns the environment in which an SDK talks only to it."""
        port = self.processes.free_port()
        environment = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ACCESS_KEY_ID": "testing",
            "AWS_SECRET_ACCESS_KEY": "testing",
            "AWS_REGION": "us-east-1",
            "AWS_DEFAULT_REGION": "us-east-1",
        }
        command = [CLIENTS / "moto/bin/python", MONITORING / "tools/aws_mock.py"]
        self.processes.start("moto", [*command, str(port)], {**environment, "PYTHONPATH": str(CLIENTS / "cbor2")})
        return environment

    def start_cloudwatch_exporter(self, aws: dict[str, str]) -> None:
        self.wait_for_line("moto", "samples are ready")
        flags = [f"--config.file={CLOUDWATCH_CONFIG}", f"--listen-address={self.target('cloudwatch')}"]
        self.processes.start("yace", [CLIENTS / "yace", *flags, "--scraping-interval=60"], aws)

    def start_prometheus(self) -> Prometheus:
        config = {
            "global": {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": SCRAPE_INTERVAL},
            "rule_files": [str(RULE_FILES / "*.yml")],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": targets}]} for job, targets in self.targets.items()
            ],
        }
        (self.folder / "prometheus.yml").write_text(json.dumps(config))
        address = f"127.0.0.1:{self.processes.free_port()}"
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus", f"--web.listen-address={address}"]
        self.processes.start("prometheus", [program("prometheus"), *flags])
        return Prometheus(f"http://{address}")

    def target(self, job: str) -> str:
        """A new address that Prometheus will scrape."""
        address = f"127.0.0.1:{self.processes.free_port()}"
        self.targets.setdefault(job, []).append(address)
        return address

    def wait_for_line(self, name: str, text: str) -> None:
        self.processes.wait_until(name, "start", lambda: text in self.processes.log(name))


def program(name: str) -> str:
    if path := shutil.which(name):
        return path
    raise Failure(f"{name} is missing. Run `deploy/monitoring/setup trial`.")


def run(command: list[str | Path], user: str | None = None) -> None:
    done = subprocess.run(command, user=user, cwd="/", env={}, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"{Path(command[0]).name} failed: {done.stderr.strip()}")
