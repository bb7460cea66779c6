"""What must hold for every stack. Each function is one check."""

import re
from collections import Counter
from typing import Any

from stack import Stack, Table


def nodes(table: Table) -> list[dict[str, Any]]:
    found = [value for name, value in table.items() if "-node-" in name]
    assert len(found) >= 3, list(table)
    return found


def no_port_is_open_to_the_world(stack: Stack) -> None:
    for direction, source, target, ports in stack.rules:
        assert not source.endswith("/0"), (source, target, ports)
        assert not target.endswith("/0") or (direction, ports) == (
            "egress",
            "tcp/443-443",
        ), (source, ports)
    assert all(listener["internal"] for listener in stack.listeners.values())
    assert not any(service["public"] for service in stack.services.values())
    assert all(
        database["publiclyaccessible"] == "false"
        for database in stack.databases.values()
    )


def only_nodes_and_frontends_reach_the_ports_without_a_password(stack: Stack) -> None:
    def sources(port: int) -> set[str]:
        return {
            source.rsplit("-", 1)[1]
            for _, source, _, ports in stack.rules
            if ports == f"tcp/{port}-{port}"
        }

    assert all(re.fullmatch(r"tcp/(\d+)-\1", rule[3]) for rule in stack.rules), (
        stack.rules
    )
    assert sources(8001) == {"nodes", "frontends"}
    assert sources(7000) == sources(2049) == {"nodes"}


def secrets_are_not_in_the_environment(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        container = task["container"]
        for name, value in container["environment"].items():
            assert not re.search("PASS|SECRET|TOKEN", name), (family, name)
            assert not re.search(r"://[^/@]*:[^/@]*@|password=", value), (family, name)
        wanted = {"FOREBAY_REQUIREPASS"} | (
            set() if family.endswith("-frontend") else {"PGPASSWORD"}
        )
        assert container["secrets"].keys() == wanted, family


def roles_allow_only_what_their_task_uses(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        allowed = {}
        for statement in task["start"] + task.get("run", []):
            is_limited = statement["resource"] != ["*"] or "condition" in statement
            assert is_limited or statement["action"] == ["ecr:GetAuthorizationToken"], (
                family,
                statement,
            )
            allowed |= dict.fromkeys(statement["action"], statement["resource"])
        assert not any("*" in action for action in allowed), family
        used = {
            secret.removesuffix(":password::")
            for secret in task["container"]["secrets"].values()
        }
        assert set(allowed["secretsmanager:GetSecretValue"]) == used, family
        assert allowed["ecr:BatchGetImage"] == [
            "arn:aws:ecr:eu-west-1:111122223333:repository/forebay"
        ]


def each_node_can_mount_only_its_own_directory(stack: Stack) -> None:
    tasks = nodes(stack.tasks)
    assert len({task["volume"]["accesspointid"] for task in tasks}) == len(tasks)
    for task in tasks:
        assert task["volume"]["iam"] == task["volume"]["transitencryption"] == "ENABLED"
        [mount] = [
            found
            for found in task["run"]
            if "elasticfilesystem:ClientMount" in found["action"]
        ]
        assert list(mount["condition"]["stringequals"].values()) == [
            task["volume"]["accesspointid"]
        ]


def the_old_task_of_a_node_stops_first(stack: Stack) -> None:
    services = nodes(stack.services)
    assert len({service["taskdefinition"] for service in services}) == len(services)
    for service in services:
        assert (service["count"], service["percent"]) == ("1", ["0", "100"]), service
        assert service["breaker"] == {"enable": "true", "rollback": "true"}, service


def nodes_are_spread_and_spot_takes_one_zone_at_most(stack: Stack) -> None:
    services = nodes(stack.services)
    zones = Counter(tuple(service["subnets"]) for service in services)
    assert len(zones) == 3 and max(zones.values()) - min(zones.values()) <= 1, zones
    assert (
        len(
            {
                tuple(service["subnets"])
                for service in services
                if "FARGATE_SPOT" in service["capacity"]
            }
        )
        <= 1
    )


def only_one_cluster_can_form(stack: Stack) -> None:
    expected = [
        task["container"]["environment"]["FOREBAY_BOOTSTRAP_EXPECT"]
        for task in nodes(stack.tasks)
    ]
    assert [count for count in expected if count != "1"] == ["3"] * 3, expected


def a_drain_ends_before_the_task_is_killed(stack: Stack) -> None:
    for task in stack.tasks.values():
        grace = int(task["container"]["environment"]["FOREBAY_GRACE"].removesuffix("s"))
        assert grace + 20 <= int(task["container"]["stoptimeout"]) <= 120


def containers_have_no_privileges(stack: Stack) -> None:
    for task in stack.tasks.values():
        container = task["container"]
        assert (container["user"], container["readonlyrootfilesystem"]) == (
            "6379:6379",
            "true",
        )
        assert container["linuxparameters"] == {"capabilities": {"drop": ["ALL"]}}


def clients_use_tls_and_frontends_scale(stack: Stack) -> None:
    listeners = stack.listeners.values()
    assert {(found["protocol"], found["port"]) for found in listeners} == {
        ("HTTPS", "443"),
        ("TLS", "6379"),
    }
    assert all(found["check"][:3] == ["HTTP", "9999", "/health"] for found in listeners)
    assert stack.scaling["limits"] == {"mincapacity": "2", "maxcapacity": "50"}
    assert stack.scaling["cpu"]["targetvalue"] == "70"
    [slow] = [alarm for alarm in stack.alarms.values() if alarm["actions"] == 2]
    assert (slow["extendedstatistic"], slow["threshold"]) == ("p95", "0.2")


def the_database_survives_a_zone_and_has_a_logical_log(stack: Stack) -> None:
    primary = stack.databases["forebay"]
    assert primary["multiaz"] == primary["storageencrypted"] == "true"
    assert primary["rds.logicalreplication"] == primary["rds.forcessl"] == "1"
    assert len(stack.databases) == 3


OF_EVERY_STACK = [
    no_port_is_open_to_the_world,
    only_nodes_and_frontends_reach_the_ports_without_a_password,
    secrets_are_not_in_the_environment,
    roles_allow_only_what_their_task_uses,
    each_node_can_mount_only_its_own_directory,
    the_old_task_of_a_node_stops_first,
    nodes_are_spread_and_spot_takes_one_zone_at_most,
    only_one_cluster_can_form,
    a_drain_ends_before_the_task_is_killed,
    containers_have_no_privileges,
    clients_use_tls_and_frontends_scale,
]
OF_THE_FULL_STACK = [the_database_survives_a_zone_and_has_a_logical_log]
