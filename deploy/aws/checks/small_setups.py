"""What must hold for deploy/ecs and deploy/compose.yaml. Each function in CHECKS is one check."""

import json
import re
from pathlib import Path
from typing import Any

import yaml
from offline_terraform import NEW_ACCOUNT_VCPUS
from promises import OTHER, REQUIRE, SECRET

DEPLOY = Path(__file__).resolve().parents[2]
PASSWORD = "FOREBAY_REQUIREPASS"
ALONE = "FOREBAY_ANNOUNCE_ALONE"
# A node refuses a shorter cluster secret.
SHORTEST_SECRET = 16


def image() -> tuple[str, str]:
    """The id of the image's user, and the volume that belongs to this user."""
    text = (DEPLOY / "Dockerfile").read_text()
    [(uid, home, user)] = re.findall(
        r"useradd .*--uid (\d+) --gid \1 --home-dir (\S+) .* (\w+) \\\n", text
    )
    for line in (f"USER {user}\n", f"VOLUME {home}\n", f"FOREBAY_DATA_DIR={home} "):
        assert line in text, line
    assert uid != "0"
    return uid, home


def ecs_file(name: str) -> dict[str, Any]:
    return json.loads((DEPLOY / "ecs" / f"{name}.json").read_text())


def ecs_container() -> dict[str, Any]:
    [container] = ecs_file("task-definition")["containerDefinitions"]
    return container


def ecs_environment() -> dict[str, str]:
    return {item["name"]: item["value"] for item in ecs_container()["environment"]}


def compose_services() -> dict[str, dict[str, Any]]:
    return yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]


def compose_nodes() -> list[dict[str, Any]]:
    found = [node for node in compose_services().values() if node["image"] == "forebay"]
    assert len(found) == 3, found
    return found


def compose_default(node: dict[str, Any], name: str) -> str:
    """The default of a variable that the user can set under the same name."""
    found = re.fullmatch(rf"\$\{{{name}:-(.*)\}}", node["environment"][name])
    assert found, node["environment"][name]
    return found[1]


def ecs_takes_its_secrets_from_secrets_manager() -> None:
    secrets = {item["name"]: item["valueFrom"] for item in ecs_container()["secrets"]}
    assert secrets.keys() == {"FOREBAY_ORIGIN", PASSWORD, SECRET}
    assert len(set(secrets.values())) == len(secrets), secrets
    for arn in secrets.values():
        assert arn.startswith("arn:aws:secretsmanager:"), arn
        # Secrets Manager takes such an ending for the random suffix of a full ARN.
        assert not re.search(r"-\w{6}$", arn), arn
    names = ecs_environment().keys()
    assert not any(re.search("PASS|SECRET|ORIGIN", name) for name in names), names


def ecs_requires_the_cluster_secret() -> None:
    assert SECRET in {item["name"] for item in ecs_container()["secrets"]}
    assert REQUIRE not in ecs_environment()


def ecs_has_no_privileges_and_writes_only_to_its_data_directory() -> None:
    container, (uid, directory) = ecs_container(), image()
    assert container["user"] == f"{uid}:{uid}"
    assert container["readonlyRootFilesystem"] is True
    assert container["linuxParameters"] == {"capabilities": {"drop": ["ALL"]}}
    # Fargate gives a volume the image's owner only at the path of a VOLUME.
    [mount] = container["mountPoints"]
    assert mount["containerPath"] == directory and not mount.get("readOnly"), mount
    assert ecs_file("task-definition")["volumes"] == [{"name": mount["sourceVolume"]}]


def ecs_may_discover_only_its_own_service() -> None:
    source = ecs_environment()["FOREBAY_DISCOVER"]
    namespace, service = source.removeprefix("cloudmap:").split("/")
    [statement] = ecs_file("task-policy")["Statement"]
    assert statement["Action"] == "servicediscovery:DiscoverInstances"
    assert statement["Condition"] == {
        "StringEquals": {
            "servicediscovery:NamespaceName": namespace,
            "servicediscovery:ServiceName": service,
        }
    }


def ecs_clients_can_reach_each_address_that_is_named_to_them() -> None:
    assert ecs_file("task-definition")["networkMode"] == "awsvpc"
    ports = {item["containerPort"] for item in ecs_container()["portMappings"]}
    assert ports >= {6379, 6380}, ports
    is_alone = bool(ecs_environment().keys() & {ALONE, "FOREBAY_ANNOUNCE_ADDRESS"})
    assert is_alone == ("loadBalancers" in ecs_file("service"))


def compose_has_a_password_and_a_cluster_secret_that_the_user_can_replace() -> None:
    for node in compose_nodes():
        password, secret = (
            compose_default(node, PASSWORD),
            compose_default(node, SECRET),
        )
        assert password and password != secret and len(secret) >= SHORTEST_SECRET
        assert compose_default(node, OTHER) == ""


def compose_publishes_only_on_loopback_and_no_port_between_nodes() -> None:
    """The default secrets are public."""
    for name, service in compose_services().items():
        assert "network_mode" not in service, name
        for port in service.get("ports", []):
            address, _, inner = port.split(":")
            assert address == "127.0.0.1" and inner not in ("8001", "7000"), port


def compose_requires_the_secret() -> None:
    assert REQUIRE not in (DEPLOY / "compose.yaml").read_text()


def compose_nodes_have_no_privileges_and_write_only_to_their_data_directory() -> None:
    _, directory = image()
    for node in compose_nodes():
        assert node["read_only"] is True and node["cap_drop"] == ["ALL"]
        assert node["security_opt"] == ["no-new-privileges:true"]
        [writable] = [item for item in node["volumes"] if not item.endswith(":ro")]
        # Only a named volume gets the owner of the image's directory.
        assert re.fullmatch(rf"[\w-]+:{directory}", writable), writable


def compose_nodes_describe_themselves_alone() -> None:
    assert all(node["environment"][ALONE] == "true" for node in compose_nodes())


def compose_builds_its_image_once_and_never_pulls_it() -> None:
    first, *others = compose_nodes()
    assert "build" in first and not any("build" in node for node in others)
    assert all(node["pull_policy"] == "never" for node in others)


def ecs_commands_create_what_the_files_name() -> None:
    """`test --commands` runs them."""
    readme = (DEPLOY / "README.md").read_text()
    group = ecs_container()["logConfiguration"]["options"]["awslogs-group"]
    assert f"create-log-group --log-group-name {group}\n" in readme
    assert f"create-cluster --cluster-name {ecs_file('service')['cluster']}\n" in readme
    assert "servicediscovery get-operation" in readme


def ecs_fits_the_quota_of_a_new_account_during_a_deployment() -> None:
    service = ecs_file("service")
    percent = service["deploymentConfiguration"]["maximumPercent"]
    tasks = service["desiredCount"] * percent // 100
    assert tasks * int(ecs_file("task-definition")["cpu"]) <= NEW_ACCOUNT_VCPUS * 1024


def ecs_lets_a_task_fill_for_longer_than_its_start_period() -> None:
    grace = ecs_file("service")["healthCheckGracePeriodSeconds"]
    assert grace > ecs_container()["healthCheck"]["startPeriod"]


def ecs_nodes_leave_for_good_because_their_volumes_end_with_them() -> None:
    assert ecs_environment()["FOREBAY_REMOVE_AFTER"] == "0s"


def compose_restarts_every_server_that_has_data() -> None:
    for service in [*compose_nodes(), compose_services()["postgres"]]:
        assert service["restart"] == "unless-stopped"


CHECKS = [
    ecs_nodes_leave_for_good_because_their_volumes_end_with_them,
    compose_restarts_every_server_that_has_data,
    ecs_commands_create_what_the_files_name,
    ecs_fits_the_quota_of_a_new_account_during_a_deployment,
    ecs_lets_a_task_fill_for_longer_than_its_start_period,
    ecs_takes_its_secrets_from_secrets_manager,
    ecs_requires_the_cluster_secret,
    ecs_has_no_privileges_and_writes_only_to_its_data_directory,
    ecs_may_discover_only_its_own_service,
    ecs_clients_can_reach_each_address_that_is_named_to_them,
    compose_has_a_password_and_a_cluster_secret_that_the_user_can_replace,
    compose_publishes_only_on_loopback_and_no_port_between_nodes,
    compose_requires_the_secret,
    compose_nodes_have_no_privileges_and_write_only_to_their_data_directory,
    compose_nodes_describe_themselves_alone,
    compose_builds_its_image_once_and_never_pulls_it,
]
