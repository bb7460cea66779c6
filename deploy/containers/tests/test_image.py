"""The image, and one node in it with the restrictions of Compose and ECS."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from shell import DEPLOY, ENGINE, IMAGE, CommandError, run, wait_for

PASSWORD = "only-for-this-test"
RESTRICTED = ["--pull=never", "--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges"]
# Unlike Docker and Fargate, Podman would add a writable /tmp.
RESTRICTED += ["--read-only-tmpfs=false"] if ENGINE == "podman" else []
SETTINGS = {
    "FOREBAY_REQUIREPASS": PASSWORD,
    "FOREBAY_CLUSTER_SECRET": "a-secret-only-for-this-test",
}
DOCS = "/usr/local/share/doc/forebay"


def in_image(script: str, image: str = IMAGE) -> str:
    return run(ENGINE, "run", "--rm", *RESTRICTED, "--network=none", "--entrypoint=bash", image, "-ec", script)


def send(node: str, command: str) -> str:
    """The first line of the reply. The image has no redis-cli."""
    script = 'exec 3<>/dev/tcp/127.0.0.1/6379; printf "%s\\r\\n" "AUTH $0" "$1" QUIT >&3; sed -n 2p <&3'
    return run(ENGINE, "exec", node, "bash", "-ec", script, PASSWORD, command)


def log_of(node: str) -> list[dict[str, str]]:
    output = subprocess.check_output([ENGINE, "logs", node], stderr=subprocess.STDOUT, text=True)
    return [json.loads(line) for line in output.splitlines()]


@pytest.fixture
def node() -> Iterator[str]:
    variables = [f"--env={name}={value}" for name, value in SETTINGS.items()]
    container = run(ENGINE, "run", "--detach", *RESTRICTED, *variables, IMAGE)
    try:
        wait_for("+OK", lambda: send(container, "SET greeting hello"))
        yield container
    finally:
        run(ENGINE, "rm", "--force", "--volumes", container)


def test_the_user_and_the_group_are_6379() -> None:
    assert in_image("id") == "uid=6379(forebay) gid=6379(forebay) groups=6379(forebay)"


def test_a_new_volume_is_empty_and_private() -> None:
    assert in_image("stat -c '%u:%g %a' /var/lib/forebay; ls -A /var/lib/forebay") == "6379:6379 700"


def test_only_the_data_directory_is_writable(node: str) -> None:
    search = "find / /var/lib/forebay -xdev -type d -writable ! -path /dev 2>/dev/null | sort -u"
    writable = run(ENGINE, "exec", node, "bash", "-c", search).splitlines()
    assert writable and all(path.startswith("/var/lib/forebay") for path in writable), writable
    assert send(node, "SAVE") == "+OK"


def test_a_node_starts_stops_and_starts_again_without_a_warning(node: str) -> None:
    run(ENGINE, "stop", "--time=60", node)
    assert run(ENGINE, "inspect", "--format={{.State.ExitCode}}", node) == "0"
    run(ENGINE, "start", node)
    wait_for("+OK", lambda: send(node, "SET greeting again"))
    log = log_of(node)
    assert log and [line for line in log if line["level"].upper() != "INFO"] == []


def test_a_node_without_a_password_refuses_to_start() -> None:
    with pytest.raises(CommandError, match="(?i)requirepass"):
        run(ENGINE, "run", "--rm", *RESTRICTED, "--network=none", IMAGE, timeout=120)


def test_export_and_import_use_the_password_of_the_node(node: str) -> None:
    run(ENGINE, "exec", node, "forebay", "export", "keys.rdb")
    assert send(node, "DEL greeting") == ":1"
    run(ENGINE, "exec", node, "forebay", "import", "keys.rdb")
    assert send(node, "STRLEN greeting") == ":5"


def test_check_and_status_use_the_settings_of_the_node(node: str) -> None:
    run(ENGINE, "exec", node, "forebay", "check")
    assert "all slots are in place" in run(ENGINE, "exec", node, "forebay", "cluster", "status")


def test_the_image_has_the_licenses() -> None:
    assert in_image(f"ls {DOCS}").split() == ["LICENSE", "THIRD-PARTY-RUST.html", "THIRD-PARTY.txt", "copyright"]
    assert in_image(f"cat {DOCS}/LICENSE") == (DEPLOY.parent / "LICENSE").read_text().strip()
    libraries = in_image(f"cut -d ' ' -f 1 {DOCS}/THIRD-PARTY.txt | tr -cd '[:print:]\\n'").split()
    assert {"tokio", "aws-sdk-servicediscovery"} <= set(libraries)


def test_the_image_has_the_public_cas() -> None:
    assert int(in_image("grep -c 'BEGIN CERTIFICATE' /etc/ssl/certs/ca-certificates.crt")) > 100


@pytest.fixture
def bundles(tmp_path: Path) -> Path:
    """The directory deploy/ca of a build context that has no sources."""
    directory = tmp_path / "context/deploy/ca"
    shutil.copytree(DEPLOY / "ca", directory, ignore=shutil.ignore_patterns("*.pem"))
    shutil.copy(DEPLOY.parent / ".dockerignore", tmp_path / "context")
    return directory


def read_bundles_from_image(bundles: Path) -> str:
    """Builds the Dockerfile with the stages that need the sources replaced by empty files."""
    context, tag = bundles.parents[1], "forebay-test-bundles"
    stages = context.with_name("stages")
    for name in ("source/forebay", "licenses/LICENSE", "etc/ssl/certs/ca-certificates.crt"):
        (stages / name).parent.mkdir(parents=True)
        (stages / name).touch()
    options = [f"--build-context={stage}={stages}" for stage in ("source", "build")]
    options += [f"--file={DEPLOY}/Dockerfile", f"--tag={tag}", str(context)]
    run("bash", "-ec", '. "$0"; build_image "$@"', DEPLOY / "containers/engine.sh", *options)
    try:
        return in_image("cd /etc/forebay; grep -r . | sort", tag)
    finally:
        run(ENGINE, "rmi", tag)


def test_the_build_needs_no_ca_bundle(bundles: Path) -> None:
    assert read_bundles_from_image(bundles) == ""


def test_the_node_can_read_each_ca_bundle(bundles: Path) -> None:
    for name in ("rds-ca.pem", "own ca.pem"):
        (bundles / name).touch(mode=0o600)
        (bundles / name).write_text("BEGIN CERTIFICATE")
    assert read_bundles_from_image(bundles) == "own ca.pem:BEGIN CERTIFICATE\nrds-ca.pem:BEGIN CERTIFICATE"


@pytest.mark.parametrize("text", ["Not Found", "BEGIN CERTIFICATE\nBEGIN PRIVATE KEY"], ids=["page", "key"])
def test_the_build_refuses_a_file_that_is_no_ca_bundle(bundles: Path, text: str) -> None:
    (bundles / "rds-ca.pem").write_text(text)
    with pytest.raises(CommandError, match="deploy/ca/rds-ca.pem must have certificates"):
        read_bundles_from_image(bundles)
