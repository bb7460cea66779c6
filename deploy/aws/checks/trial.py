"""The steps of deploy/aws/trial."""

import json
import os
import re
import secrets
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from fargate import GATEWAY, Fargate, Task, TrialError, run, wait_until
from launcher import Failure, Postgres, psql
from offline_terraform import AWS, Terraform, resources

ZONES = ["eu-west-1a", "eu-west-1b", "eu-west-1c"]
KEYS = [f"plain:{number}" for number in range(1000)]
# A plan cannot know the ARN of a new secret, and a container definition with one unknown value is
# unknown as a whole. This override file gives the ARNs values.
OVERRIDE = """locals {
  client_secret_arns  = { for name, suffix in { a = "", b = "-b" } : name => "arn:aws:secretsmanager:eu-west-1:111122223333:secret:clients${suffix}" }
  cluster_secret_arns = { for name in ["a", "b"] : name => "arn:aws:secretsmanager:eu-west-1:111122223333:secret:cluster-${name}" }
}
"""


def main() -> int:
    """Plans, and then runs the steps in new namespaces, which reach no other network."""
    with tempfile.TemporaryDirectory(prefix="forebay-aws-trial-") as name:
        scratch = Path(name)
        scratch.chmod(0o755)
        try:
            run(AWS.parent / "containers" / "unpack", scratch / "image")
            print("planning examples/existing.tfvars, with frontends", flush=True)
            terraform = Terraform(scratch)
            (terraform.directory / "trial_override.tf").write_text(OVERRIDE)
            plan = terraform.plan_example(
                "existing",
                f"-var=groups={(AWS.parent / 'groups.toml').read_text()}",
                "-var=balancer_targets=both",
            )
        finally:
            Terraform.interrupt_all()
        (scratch / "plan.json").write_text(
            json.dumps(resources(plan["planned_values"]["root_module"]))
        )
        isolated = [
            "unshare",
            "--net",
            "--ipc",
            "--pid",
            "--fork",
            "--mount-proc",
            "--kill-child",
        ]
        try:
            return subprocess.run(
                [*isolated, sys.executable, __file__, name], check=False
            ).returncode
        finally:
            # The containers have ended with their namespace, but their cgroups remain.
            for state in scratch.glob("runc/*"):
                subprocess.run(
                    ["runc", "--root", state.parent, "delete", "--force", state.name],
                    capture_output=True,
                    check=False,
                )


def inside(scratch: Path) -> int:
    trial = Trial(scratch)
    try:
        trial.form_a_cluster()
        trial.serve_through_a_frontend()
        trial.serve_from_each_node()
        trial.rotate_the_password()
        trial.replace_a_killed_node()
        trial.overlap_two_tasks()
        trial.deploy_one_by_one()
        trial.run_the_admin_task()
        trial.replace_all_nodes_at_once()
        trial.count_replicas_without_a_write()
    except (TrialError, Failure, AssertionError, subprocess.TimeoutExpired):
        for task in trial.fargate.tasks:
            print(
                f"---- {task.name} at {task.address}",
                *task.log().splitlines()[-8:],
                sep="\n",
            )
        raise
    print("the trial has passed")
    return 0


@contextmanager
def step(text: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{time.monotonic() - began:6.1f} s  {text}", flush=True)


class Trial:
    def __init__(self, scratch: Path) -> None:
        self.planned = json.loads((scratch / "plan.json").read_text())
        self.nodes: dict[int, Task] = {}
        self.password = secrets.token_hex(20)
        [namespace] = self.all("service_discovery_private_dns_namespace")
        self.fargate = Fargate(scratch, scratch / "image", namespace["name"], "nodes")
        self.fargate.secrets.create_secret(Name="clients", SecretString=self.password)
        self.fargate.secrets.create_secret(
            Name="cluster-a", SecretString=secrets.token_hex(20)
        )
        self.start_postgres(scratch / "postgres")

    def all(self, kind: str) -> list[dict[str, Any]]:
        return [
            found["values"] for found in self.planned if found["type"] == f"aws_{kind}"
        ]

    def container(self, name: str) -> dict[str, Any]:
        [task] = [
            found
            for found in self.all("ecs_task_definition")
            if found["family"] == f"forebay-{name}"
        ]
        [container] = json.loads(task["container_definitions"])
        return container

    def start_postgres(self, directory: Path) -> None:
        """The database of the plan. It demands TLS, and the nodes log in with the role of role.sql."""
        container = self.container("node-1")
        [url] = [
            urlsplit(item["value"])
            for item in container["environment"]
            if item["name"] == "FOREBAY_ORIGIN"
        ]
        parameters = {name: value for name, [value] in parse_qs(url.query).items()}
        self.user, self.secret = url.username, parameters["aws_secret"].split(":")[6]
        self.fargate.secrets.create_secret(Name=self.secret)
        self.fargate.hosts[url.hostname] = GATEWAY
        settings = {
            "listen_addresses": GATEWAY,
            "unix_socket_directories": str(directory),
            "ssl": "on",
            "ssl_cert_file": str(directory / "server.crt"),
            "ssl_key_file": str(directory / "server.key"),
            "wal_level": "logical",
            "dynamic_shared_memory_type": "mmap",
        }
        hba = "local all all trust\nhostssl all all all scram-sha-256\n"
        postgres = Postgres(directory=directory, port=5432, settings=settings, hba=hba)
        new_key = "req -x509 -newkey rsa:2048 -nodes"
        authority = f"{new_key} -subj /CN=authority -keyout ca.key -out ca.crt"
        certificate = (
            f"{new_key} -subj /CN=database -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key"
            f" -addext subjectAltName=DNS:{url.hostname} -addext basicConstraints=CA:FALSE"
        )
        for command in (authority, certificate):
            postgres.run("openssl", *command.split())
        # The image's build puts RDS' bundle there.
        bundle = self.fargate.image / parameters["sslrootcert"][1:]
        bundle.write_text((directory / "ca.crt").read_text())
        # It stops with the trial's namespaces.
        postgres.start()
        login = f"host={directory} user=postgres"
        psql(login, "-c", "CREATE ROLE rds_replication", "-c", f"CREATE DATABASE {url.path[1:]}")
        self.database = f"{login} dbname={url.path[1:]}"
        psql(self.database, "-f", AWS.parent / "postgres" / "shop.sql")
        variables = ["-v", "tables=products, stock, customers", "-v", f"password={self.store_new_password()}"]
        psql(self.database, "-f", AWS / "role.sql", *variables)
        # On RDS, rds_replication gives this right.
        psql(self.database, "-c", f"ALTER ROLE {self.user} REPLICATION")

    def store_new_password(self) -> str:
        """The password is not valid in a URL."""
        password = f"#?/@% {secrets.token_hex(8)}"
        login = json.dumps({"username": self.user, "password": password})
        self.fargate.secrets.put_secret_value(SecretId=self.secret, SecretString=login)
        return password

    def new_task(self, number: int) -> Task:
        [point] = [
            found
            for found in self.all("efs_access_point")
            if found["tags"]["Name"] == f"forebay-node-{number}"
        ]
        return Task(
            self.fargate,
            self.container(f"node-{number}"),
            ZONES[number - 1],
            point["root_directory"][0]["path"],
        )

    def start(self, *numbers: int) -> None:
        """Starts the nodes, and waits for their health checks, as a deployment does."""
        self.nodes |= {number: self.new_task(number) for number in numbers}
        for number in numbers:
            self.nodes[number].register()
        others = [number for number in self.nodes if number not in numbers]

        def are_healthy() -> bool:
            # ECS goes on checking the other nodes, and would replace one that fails.
            for other in others:
                assert self.nodes[other].is_healthy(), f"node {other} is unhealthy"
            return all(self.nodes[number].is_healthy() for number in numbers)

        wait_until(f"the nodes {numbers} are healthy", are_healthy)

    def members(self) -> dict[str, list[str]]:
        """The number, id and zone of each member that is up, by its address."""
        rows = [
            line.split()
            for line in self.nodes[1]
            .execute("forebay", "cluster", "status")
            .stdout.splitlines()
        ]
        rows = [row for row in rows if len(row) == 8 and row[3] == "up"]
        return {row[2].removesuffix(":8001"): [row[0], row[1], row[5]] for row in rows}

    def check_identities(self) -> None:
        wanted = {
            task.address: self.identities[number] for number, task in self.nodes.items()
        }
        wait_until(
            "the nodes have their identities at their new addresses",
            lambda: self.members() == wanted,
        )

    def redis(self, *command: str, input: str = "") -> str:
        environment = os.environ | {"REDISCLI_AUTH": self.password}
        return run(
            "redis-cli", "-h", self.frontend.address, *command, env=environment, input=input
        ).strip()

    def check_keys(self) -> None:
        values = self.redis("MGET", *KEYS).splitlines()
        assert values == KEYS, (
            f"{sum(map(str.__eq__, values, KEYS))} of {len(KEYS)} keys are left: {values[:1]}"
        )

    def check_invalidation(self) -> None:
        name = secrets.token_hex(4)
        wait_until(
            "a product is loaded", lambda: '"price"' in self.redis("GET", "product:42")
        )
        psql(self.database, "-c", f"UPDATE products SET name = '{name}' WHERE id = 42")
        wait_until(
            "the UPDATE invalidates the product",
            lambda: name in self.redis("GET", "product:42"),
        )

    def form_a_cluster(self) -> None:
        with step(
            "three nodes start one by one, find each other by Cloud Map, and place all slots"
        ):
            for number in (1, 2, 3):
                self.start(number)
        members = self.members()
        self.identities = {
            number: members[task.address] for number, task in self.nodes.items()
        }
        assert [zone for _, _, zone in self.identities.values()] == ZONES, members

    def serve_through_a_frontend(self) -> None:
        with step("a frontend finds the nodes by Cloud Map, and is healthy"):
            self.frontend = Task(self.fargate, self.container("frontend"), ZONES[0])
            wait_until("the frontend is healthy", self.frontend.is_healthy)
        assert "NOAUTH" in run(
            "redis-cli", "-h", self.frontend.address, "GET", "product:42"
        )
        with step("it serves a row of Postgres, and the new row after an UPDATE"):
            self.check_invalidation()
        pairs = " ".join(f"{key} {key}" for key in KEYS)
        replies = self.redis(input=f"MSET {pairs}\nWAIT 2 60000\n")
        assert replies.split() == ["OK", "2"], replies

    def count_replicas_without_a_write(self) -> None:
        with step("WAIT through the frontend counts the replicas on a new connection"):
            replicas = self.redis("WAIT", "2", "10000")
            assert replicas == "2", replicas

    def serve_from_each_node(self) -> None:
        environment = os.environ | {"REDISCLI_AUTH": self.password}
        with step("each node serves the keys without a frontend"):
            for task in self.nodes.values():
                redis = ["redis-cli", "-h", task.address]
                assert run(*redis, "MGET", *KEYS, env=environment).splitlines() == KEYS

    def rotate_the_password(self) -> None:
        with step("the database's password rotates, and the nodes log in again"):
            password = self.store_new_password()
            psql(self.database, "-c", f"ALTER ROLE {self.user} PASSWORD '{password}'")
            sessions = f"pg_stat_activity WHERE usename = '{self.user}'"
            psql(self.database, "-c", f"SELECT pg_terminate_backend(pid) FROM {sessions}")
            wait_until(
                "the feed has logged in",
                lambda: "streaming" in psql(self.database, "-c", "TABLE pg_stat_replication"),
            )
            self.check_invalidation()

    def replace_a_killed_node(self) -> None:
        old = self.nodes[2]
        with step(f"node 2 is killed, and the frontend serves all {len(KEYS)} keys"):
            old.stop("KILL")
            self.check_keys()
        with step(
            "its replacement, with the same directory and a new address, has its identity and its replicas"
        ):
            self.start(2)
            self.check_identities()
        print(
            f"          member {self.identities[2][0]}: {old.address} -> {self.nodes[2].address}"
        )

    def overlap_two_tasks(self) -> None:
        with step("a second task on the directory of node 2 waits, and then takes over"):
            old, new = self.nodes[2], self.new_task(2)
            wait_until("the new task waits", lambda: "in use" in new.log())
            new.register()
            assert not new.is_healthy()
            assert old.stop("TERM") == 0
            self.nodes[2] = new
            wait_until("the new task is healthy", new.is_healthy)
        self.check_identities()

    def deploy_one_by_one(self) -> None:
        for number in (1, 2, 3):
            with step(
                f"deployment: node {number} drains on SIGTERM, and its new task is healthy"
            ):
                assert self.nodes[number].stop("TERM") == 0
                self.start(number)
        self.check_identities()
        with step(
            f"all {len(KEYS)} keys have survived the deployment, and invalidation works"
        ):
            self.check_keys()
            self.check_invalidation()

    def run_the_admin_task(self) -> None:
        self.fargate.hosts["nodes.forebay.internal"] = self.nodes[3].address
        for command, expected in [
            ("cluster status", r"member \d of cluster"),
            ("check", ""),
        ]:
            with step(f"the admin task runs `forebay {command}`"):
                task = Task(
                    self.fargate,
                    self.container("admin") | {"command": command.split()},
                    ZONES[0],
                )
                assert task.process.wait(60) == 0 and re.search(expected, task.log()), (
                    task.log()
                )

    def replace_all_nodes_at_once(self) -> None:
        for number in (2, 3):
            self.nodes[number].stop("KILL")
        with step("without a majority, the last node and the frontend stay healthy"):
            wait_until(
                "node 1 is cut off",
                lambda: (
                    self.nodes[1].execute("forebay", "cluster", "status").returncode
                ),
            )
            assert self.nodes[1].is_healthy() and self.frontend.is_healthy()
        self.nodes[1].stop("KILL")
        with step(
            "all nodes are killed, and their replacements at new addresses are the same cluster"
        ):
            self.start(1, 2, 3)
            self.check_identities()
            self.check_invalidation()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(inside(Path(sys.argv[1])) if sys.argv[1:] else main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
