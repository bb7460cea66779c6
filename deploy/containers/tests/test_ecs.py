"""The tasks of deploy/ecs/task-definition.json, which are replaced under load. Each test has a new cluster."""

import json
import os
import secrets
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import status
from fargate import Fargate
from load import GROUP, TABLE, Load
from prometheus import Prometheus
from servers import DATABASE_URL, running_postgres, running_prometheus, sql
from service import SERVICE, Service
from shell import DEPLOY, run, wait_for

PASSWORD = secrets.token_hex(20)
DEPLOYMENTS = int(os.environ.get("DEPLOYMENTS", "10"))
# The README's way to add groups, and the preset for a queue.
SETTINGS = {"FOREBAY_GROUPS": "/etc/forebay/groups.toml", "FOREBAY_PRESET": "single-server"}
DISKS = ["/node-1", "/node-2", "/node-3"]
# The database is up during all tests, so no change of the tasks may cause these errors.
DATABASE_ERRORS = ("ORIGINDOWN", "ORIGINERR")


@dataclass
class Trial:
    service: Service
    load: Load
    prometheus: Prometheus

    def check(self) -> None:
        """Checks the members and the alerts under load, and then stops the load and looks for its writes."""
        self.service.wait_until_only_its_tasks_are_members()
        self.load.wait_for_progress()
        self.check_writes_so_far()
        self.prometheus.wait_until_quiet([task.address for task in self.service.running])
        self.load.stop()
        self.check_writes_so_far()
        blaming = [str(failure) for failure in self.load.failures if failure.text.startswith(DATABASE_ERRORS)]
        assert blaming == [], "the nodes have blamed a healthy database"
        commands = {command for task in self.service.started for command in task.executed if command[0] == "forebay"}
        assert commands == {("forebay", "cluster", "status")}
        print(f"alerts that have fired and ended: {self.prometheus.alerts_that_have_fired()}")

    def check_writes_so_far(self) -> None:
        pushed, written = (set(self.load.acknowledged[name]) for name in ("push", "write"))
        taken = list(self.load.taken)
        transaction = self.load.connect().pipeline().lrange("jobs", 0, -1).lrange("done", 0, -1)
        waiting, done = ([int(job) for job in jobs] for jobs in transaction.execute())
        assert sorted(pushed - {*waiting, *done}) == [], "acknowledged pushes are lost"
        assert sorted(set(taken) - set(done)) == [], "acknowledged moves are lost"
        assert [job for job, count in Counter(waiting + done).items() if count > 1] == [], "jobs are doubled"
        assert len(set(taken)) == len(taken), "jobs were taken twice"
        assert self.load.wrong_rows == []
        wait_for([], lambda: sorted(written - set(map(int, sql("SELECT id FROM events WHERE body = id::text")))))


Begin = Callable[..., Trial]


def container_with(settings: dict[str, str]) -> dict[str, Any]:
    [container] = json.loads((DEPLOY / "ecs/task-definition.json").read_text())["containerDefinitions"]
    variables = {item["name"]: item["value"] for item in container["environment"]} | SETTINGS | settings
    return container | {"environment": [{"name": name, "value": value} for name, value in variables.items()]}


@pytest.fixture(scope="module")
def fargate() -> Iterator[Fargate]:
    with tempfile.TemporaryDirectory(prefix="forebay-ecs-trial-") as name:
        scratch = Path(name)
        scratch.chmod(0o755)
        run(DEPLOY / "containers/unpack", scratch / "image")
        fargate = Fargate(scratch, scratch / "image", "shop.internal", "forebay")
        (fargate.image / SETTINGS["FOREBAY_GROUPS"][1:]).write_text((DEPLOY / "groups.toml").read_text() + GROUP)
        for secret, value in {"origin": DATABASE_URL, "password": PASSWORD, "cluster": secrets.token_hex(20)}.items():
            fargate.secrets.create_secret(Name=f"forebay/{secret}", SecretString=value)
        yield fargate


@pytest.fixture
def begin(fargate: Fargate, tmp_path: Path) -> Iterator[Begin]:
    """Starts a database, Prometheus, a service and the load. The tasks' logs stay in pytest's directory of the test."""

    def start(settings: dict[str, str] | None = None, lasting_disks: bool = False) -> Trial:
        cleanup.enter_context(running_postgres(fargate.scratch / tmp_path.name))
        sql(TABLE)
        prometheus = cleanup.enter_context(running_prometheus(tmp_path / "targets.json"))
        service = Service(fargate, container_with(settings or {}), tmp_path / "targets.json")
        cleanup.callback(end, service)
        for disk in DISKS if lasting_disks else []:
            service.start(disk)
        service.scale(SERVICE["desiredCount"])
        load = Load(service.address, PASSWORD)
        cleanup.callback(lambda: print(load.summary()))
        cleanup.enter_context(load).wait_for_progress()
        return Trial(service, load, prometheus)

    def end(service: Service) -> None:
        for task in service.started:
            subprocess.run([*task.runc, "delete", "--force", task.name], capture_output=True)
            (tmp_path / f"{task.name}-{task.address}.log").write_text(task.log())
        for instance in fargate.cloud_map.list_instances(ServiceId=fargate.registry)["Instances"]:
            fargate.cloud_map.deregister_instance(ServiceId=fargate.registry, InstanceId=instance["Id"])
        run("rm", "-rf", fargate.scratch / "efs")
        print(f"the logs of {len(service.started)} tasks are in {tmp_path}")

    with ExitStack() as cleanup:
        yield start


@pytest.mark.parametrize("maximum_percent", [SERVICE["deploymentConfiguration"]["maximumPercent"], 200])
def test_deployments_replace_all_tasks(begin: Begin, maximum_percent: int) -> None:
    trial = begin()
    for _ in range(DEPLOYMENTS):
        trial.service.deploy(maximum_percent)
        trial.service.wait_until_only_its_tasks_are_members()
        trial.load.wait_for_progress()
    assert len(trial.service.started) == (DEPLOYMENTS + 1) * trial.service.desired
    trial.check()


def test_a_replacement_takes_the_place_of_a_killed_task(begin: Begin) -> None:
    trial = begin()
    # One of the first three tasks is the owner, and one is the Raft leader.
    for task in trial.service.running:
        trial.service.stop([task], "KILL")
        trial.service.scale(3)
        trial.service.wait_until_only_its_tasks_are_members()
        trial.load.wait_for_progress()
    trial.check()


def test_the_service_scales_to_five_tasks_and_back(begin: Begin) -> None:
    trial = begin()
    trial.service.scale(5)
    trial.service.wait_until_only_its_tasks_are_members()
    trial.load.wait_for_progress()
    trial.service.scale(3)
    trial.check()


@pytest.mark.parametrize("remove_after", ["0s", "1h"])
def test_all_tasks_stop_at_once_and_return_with_lasting_disks(begin: Begin, remove_after: str) -> None:
    trial = begin({"FOREBAY_REMOVE_AFTER": remove_after, "FOREBAY_APPENDONLY": "yes"}, lasting_disks=True)
    members = status.identities(trial.service.status())
    trial.service.stop(trial.service.running)
    for disk in DISKS:
        trial.service.start(disk)
    trial.service.scale(3)
    trial.check()
    assert remove_after == "0s" or status.identities(trial.service.status()) == members
