"""Runs each case of node_postgres.test.mjs at each port."""

import re
import subprocess
from pathlib import Path

import pytest
from harness.programs import CLIENTS, environment
from launcher import HOST, WAIT_LIMIT_SECONDS

CASES = Path(__file__).with_name("node_postgres.test.mjs")


@pytest.mark.parametrize("name", re.findall(r'^test\("(.+?)"', CASES.read_text(), re.MULTILINE))
def test_case(name, port):
    command = ["node", "--test-reporter=tap", f"--test-name-pattern=^{name}$", CASES]
    variables = environment(port.url) | {"METRICS_URL": f"http://{HOST}:{port.server.metrics_port}/metrics"}
    options = {"cwd": CLIENTS / "drivers-node", "env": variables, "timeout": 2 * WAIT_LIMIT_SECONDS}
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, **options)
    assert done.returncode == 0 and "# pass 1\n" in done.stdout, done.stdout
