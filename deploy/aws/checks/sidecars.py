"""What must hold for the applications with a sidecar in deploy/ecs and deploy/compose.sidecar.yaml."""

from fnmatch import fnmatch
from typing import Any
from urllib.parse import urlsplit

import yaml
from small_setups import DEPLOY, compose_services, ecs_file

# The shortest period that ECS accepts. A container that crashes sooner after its start is not restarted.
SHORTEST_RESTART_PERIOD = 60


def by_name(items: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    return {item["name"]: item for item in items}


def ecs(name: str) -> dict[str, Any]:
    return by_name(ecs_file("application")["containerDefinitions"])[name]


def ecs_setting(name: str) -> str:
    return str(by_name(ecs("sidecar")["environment"])[name]["value"])


def compose() -> dict[str, dict[str, Any]]:
    return dict(yaml.safe_load((DEPLOY / "compose.sidecar.yaml").read_text())["services"])


def seconds(time: str) -> int:
    return int(time.removesuffix("s"))


def asks_for_health(command: str, port: object) -> bool:
    return f"/dev/tcp/127.0.0.1/{port} " in command and "GET /health " in command


def ecs_starts_the_application_after_a_healthy_sidecar() -> None:
    assert ecs("application")["dependsOn"] == [{"containerName": "sidecar", "condition": "HEALTHY"}]
    assert asks_for_health(ecs("sidecar")["healthCheck"]["command"][-1], ecs_setting("FOREBAY_METRICS_PORT"))


def ecs_stops_the_sidecar_last_and_without_sigkill() -> None:
    """ECS stops containers in the reverse order of their dependencies."""
    assert [found["containerName"] for found in ecs("application")["dependsOn"]] == ["sidecar"]
    assert ecs("application")["essential"] and "dependsOn" not in ecs("sidecar")
    assert seconds(ecs_setting("FOREBAY_GRACE")) < ecs("sidecar")["stopTimeout"]


def ecs_restarts_a_crashed_sidecar_or_replaces_its_task() -> None:
    assert ecs("sidecar")["restartPolicy"] == {"enabled": True, "restartAttemptPeriod": SHORTEST_RESTART_PERIOD}
    assert ecs("sidecar")["essential"]


def ecs_takes_the_urls_with_passwords_from_secrets_manager() -> None:
    statements = ecs_file("execution-policy")["Statement"]
    [allowed] = [found["Resource"] for found in statements if "secretsmanager:GetSecretValue" in found["Action"]]
    for container, variable in (("sidecar", "FOREBAY_CACHE"), ("application", "DATABASE_URL")):
        [secret] = ecs(container)["secrets"]
        assert secret["name"] == variable and fnmatch(secret["valueFrom"], allowed), secret
        assert f"create-secret --name {secret['valueFrom'].split(':')[-1]} " in (DEPLOY / "README.md").read_text()
    assert urlsplit(ecs_setting("FOREBAY_ORIGIN")).username is None


def compose_starts_the_application_after_a_healthy_sidecar() -> None:
    application, sidecar = compose()["application"], compose()["sidecar"]
    assert application["depends_on"]["sidecar"] == {"condition": "service_healthy"}
    assert asks_for_health(sidecar["healthcheck"]["test"], sidecar["environment"]["FOREBAY_METRICS_PORT"])
    assert "depends_on" not in sidecar, "a sidecar must start without a node"


def compose_stops_the_sidecar_last_and_without_sigkill() -> None:
    """Compose stops services in the reverse order of their dependencies."""
    application, sidecar = compose()["application"], compose()["sidecar"]
    assert "sidecar" in application["depends_on"]
    assert seconds(sidecar["environment"]["FOREBAY_GRACE"]) < seconds(sidecar["stop_grace_period"])


def compose_restarts_a_crashed_sidecar_in_the_applications_network() -> None:
    services = compose()
    assert services["sidecar"]["network_mode"] == services["application"]["network_mode"] == "service:pod"
    assert all(services[name]["restart"] == "unless-stopped" for name in ("pod", "sidecar", "application"))
    assert "@localhost:7432/" in services["application"]["environment"]["DATABASE_URL"]


def compose_nodes_serve_sidecars_only_with_the_second_file() -> None:
    for name, service in compose_services().items():
        if service["image"] == "forebay":
            assert "FOREBAY_QUERIES" not in service["environment"], name
            assert compose()[name] == {"environment": {"FOREBAY_QUERIES": "true"}}, name


CHECKS = [
    ecs_starts_the_application_after_a_healthy_sidecar,
    ecs_stops_the_sidecar_last_and_without_sigkill,
    ecs_restarts_a_crashed_sidecar_or_replaces_its_task,
    ecs_takes_the_urls_with_passwords_from_secrets_manager,
    compose_starts_the_application_after_a_healthy_sidecar,
    compose_stops_the_sidecar_last_and_without_sigkill,
    compose_restarts_a_crashed_sidecar_in_the_applications_network,
    compose_nodes_serve_sidecars_only_with_the_second_file,
]
