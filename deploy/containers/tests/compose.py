"""Runs deploy/compose.yaml as a project of its own."""

import json
import os
import secrets
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from shell import DEPLOY, ENGINE, IMAGE, TIMEOUT, run, wait_for

NODES = ["forebay-1", "forebay-2", "forebay-3"]
# Neither Debian nor conda-forge has Grafana, so Podman has no stand-in for it.
HAS_GRAFANA = ENGINE == "docker"
HEALTH_CHECK_INTERVAL = 2


class Compose:
    def __init__(self, scratch: Path) -> None:
        program = ["docker", "compose"] if ENGINE == "docker" else ["docker-compose"]
        if not shutil.which(program[0]):
            pytest.skip("Compose is missing: install micromamba, which gets it from conda-forge")
        image = scratch / "image.json"
        image.write_text(json.dumps({"services": {node: {"image": IMAGE} for node in NODES}}))
        # The tests leave the user's own project alone, and ignore deploy/.env.
        project = [f"--project-name=forebay-test-{secrets.token_hex(4)}", "--env-file=/dev/null"]
        self.command = [*program, *project, f"--file={DEPLOY}/compose.yaml", f"--file={image}"]
        self.environment = os.environ | {"FOREBAY_PRESET": "none"}

    def __call__(self, *arguments: str) -> str:
        return run(*self.command, *arguments, env=self.environment, timeout=3 * TIMEOUT)

    def up(self, *arguments: str) -> None:
        self("up", "--wait", "--no-build", *(["--pull=never"] if ENGINE == "podman" else []), *arguments)

    def container(self, service: str) -> str:
        return self("ps", "--all", "--quiet", service)

    def inspect(self, service: str) -> dict[str, Any]:
        return json.loads(run(ENGINE, "inspect", self.container(service)))[0]

    def address(self, service: str) -> str:
        [network] = self.inspect(service)["NetworkSettings"]["Networks"].values()
        return network["IPAddress"]

    def health(self, service: str) -> dict[str, Any]:
        state = self.inspect(service)["State"]
        return state.get("Health") or state["Healthcheck"]

    def execute(self, service: str, *command: str) -> str:
        return run(ENGINE, "exec", self.container(service), *command)


@contextmanager
def podman_as_docker(socket: Path) -> Iterator[str]:
    """Serves Docker's API, and yields its address. It also runs the health checks, which Podman leaves to systemd."""
    stopping = threading.Event()

    def check_health() -> None:
        while not stopping.wait(HEALTH_CHECK_INTERVAL):
            listed = subprocess.run(["podman", "ps", "--quiet"], capture_output=True, text=True)
            for container in listed.stdout.split():
                subprocess.run(["podman", "healthcheck", "run", container], capture_output=True)

    # An interrupted run leaves these in the tests' own store.
    run("podman", "rm", "--all", "--force", "--time=0")
    for kind in ("volume", "network"):
        run("podman", kind, "prune", "--force")
    address = f"unix://{socket}"
    service = subprocess.Popen(["podman", "system", "service", "--time=0", address], stderr=subprocess.DEVNULL)
    checker = threading.Thread(target=check_health)
    checker.start()
    try:
        wait_for(True, socket.exists)
        yield address
    finally:
        stopping.set()
        checker.join()
        service.terminate()
        service.wait()
