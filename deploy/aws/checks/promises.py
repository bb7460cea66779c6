"""What must hold for every stack. Each function is one check."""

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from stack import Stack, Table

REQUIRE = "FOREBAY_REQUIRE_CLUSTER_SECRET"
SECRET, OTHER = "FOREBAY_CLUSTER_SECRET", "FOREBAY_OTHER_CLUSTER_SECRET"
PASSWORD, OTHER_PASSWORD = "FOREBAY_REQUIREPASS", "FOREBAY_OTHER_REQUIREPASS"
TOKEN_COMMAND = "FOREBAY_FEED_TOKEN_COMMAND"
KAFKA_LOGIN = {"FOREBAY_FEED_USER": "username", "FOREBAY_FEED_PASSWORD": "password"}
SECRETS = "arn:aws:secretsmanager:eu-west-1:111122223333:secret"
KEYS = "arn:aws:kms:eu-west-1:111122223333:key"
MSK = "arn:aws:kafka:eu-west-1:111122223333"
DATABASE_USERS = "arn:aws:rds-db:eu-west-1:111122223333:dbuser"
ANNOUNCEMENTS = {"FOREBAY_ANNOUNCE_ADDRESS", "FOREBAY_ANNOUNCE_ALONE"}
ROOT = Path(__file__).resolve().parents[3]
# The running requests and the waiting connections of both HTTP ports, and the node's own files.
OTHER_DESCRIPTORS = 8192 + 2 * 1088 + 256


def nodes(table: Table) -> list[dict[str, Any]]:
    found = [value for name, value in table.items() if "-node-" in name]
    assert len(found) >= 3, list(table)
    return found


def targets(stack: Stack) -> Table:
    """The tasks to which the load balancers send clients."""
    found = {name: stack.tasks[name] for name, service in stack.services.items() if service["targets"]}
    assert found, list(stack.services)
    return found


def database_users(stack: Stack) -> list[dict[str, Any]]:
    """The tasks of the nodes, and the admin task."""
    return [task for family, task in stack.tasks.items() if not family.endswith("-frontend")]


def cluster_secrets(stack: Stack) -> list[str]:
    """The cluster secret of all tasks, and then their other one, if any."""
    return common_secrets(stack, SECRET, OTHER)


def passwords(stack: Stack) -> list[str]:
    """The password of all tasks, and then their other one, if any."""
    return common_secrets(stack, PASSWORD, OTHER_PASSWORD)


def common_secrets(stack: Stack, *names: str) -> list[str]:
    found = {
        tuple(secrets[name] for name in names if name in secrets)
        for secrets in (task["container"]["secrets"] for task in stack.tasks.values())
    }
    assert len(found) == 1, found
    return list(found.pop())


def allowed_resources(statements: list[dict[str, Any]], action: str) -> set[str]:
    allowing = (found for found in statements if action in found["action"])
    return {resource for found in allowing for resource in found["resource"]}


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


def only_nodes_and_frontends_reach_the_ports_between_nodes(stack: Stack) -> None:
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


def clients_can_reach_each_address_that_is_named_to_them(stack: Stack) -> None:
    """A frontend names only itself. A node names all other nodes, unless it is told not to."""
    for family, task in targets(stack).items():
        announces = ANNOUNCEMENTS & task["container"]["environment"].keys()
        assert family.endswith("-frontend") or len(announces) == 1, family
    [[group]] = {tuple(service["groups"]) for service in nodes(stack.services)}
    for _, source, target, ports in stack.rules:
        if target == group and ports == "tcp/6380-6380":
            assert source.endswith("-clients"), source


def clients_reach_the_targets_only_through_the_load_balancers(stack: Stack) -> None:
    [balancers] = stack.listeners["resp"]["groups"]
    wanted = set()
    for family, task in targets(stack).items():
        service = stack.services[family]
        assert service["targets"] == ["6379", "9999"], family
        mapped = {found["containerport"] for found in task["container"]["portmappings"]}
        assert mapped >= {*service["targets"]}, family
        wanted |= {
            (way, balancers, *service["groups"], f"tcp/{port}-{port}")
            for way in ("ingress", "egress")
            for port in service["targets"]
        }
    # `forebay backup` runs in the nodes' own group, which also reaches the peer port.
    [[group]] = {tuple(service["groups"]) for service in nodes(stack.services)}
    wanted |= {(way, group, group, "tcp/6379-6379") for way in ("ingress", "egress")}
    ports = {rule[3] for rule in wanted}
    found = {rule for rule in stack.rules if rule[3] in ports and rule[2] != balancers}
    assert found == wanted, found ^ wanted


def nodes_and_frontends_announce_the_load_balancer(stack: Stack) -> None:
    assert targets(stack).keys() == stack.services.keys()
    port = stack.listeners["resp"]["port"]
    for family, task in targets(stack).items():
        announced = task["container"]["environment"]["FOREBAY_ANNOUNCE_ADDRESS"]
        assert announced == f"cache.example.com:{port}", family


def by_default_clients_reach_only_frontends(stack: Stack) -> None:
    assert list(targets(stack)) == ["shop-cache-frontend"]
    for task in nodes(stack.tasks):
        assert not ANNOUNCEMENTS & task["container"]["environment"].keys()


def clients_reach_the_nodes_and_no_frontend_exists(stack: Stack) -> None:
    assert list(targets(stack).values()) == nodes(stack.tasks)
    assert not stack.scaling
    assert "frontend" not in json.dumps([*stack.tasks, *stack.services, stack.alarms])
    assert stack.alarms["forebay-few-nodes"]["metricname"] == "HealthyHostCount"
    assert all(alarm["actions"] == 1 for alarm in stack.alarms.values())


def by_default_nodes_use_a_password_and_remove_no_member(stack: Stack) -> None:
    for task in database_users(stack):
        environment = task["container"]["environment"]
        assert "PGPASSWORD" in task["container"]["secrets"]
        assert "aws_" not in environment["FOREBAY_ORIGIN"]
        assert "FOREBAY_REMOVE_AFTER" not in environment


def nodes_remove_a_lost_member(stack: Stack) -> None:
    for task in nodes(stack.tasks):
        assert task["container"]["environment"]["FOREBAY_REMOVE_AFTER"] == "10m"


def a_task_has_the_rights_of_its_login_and_no_others(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        container, statements = task["container"], task.get("run", [])
        url = container["environment"].get("FOREBAY_ORIGIN", "")
        login = parse_qs(urlsplit(url).query)
        readable = allowed_resources(statements, "secretsmanager:GetSecretValue")
        assert readable == {*login.get("aws_secret", [])}, family
        assert readable or not allowed_resources(statements, "kms:Decrypt"), family
        users = allowed_resources(statements, "rds-db:connect")
        assert bool(users) == ("aws_iam" in login), family
        needs_password = bool(url) and not readable and not users
        assert ("PGPASSWORD" in container["secrets"]) == needs_password, family


def nodes_read_the_secret_of_the_database_themselves(stack: Stack) -> None:
    for task in database_users(stack):
        url = task["container"]["environment"]["FOREBAY_ORIGIN"]
        assert url.endswith(f"&aws_secret={SECRETS}:a%2Bb%40shop-AbCdEf"), url
        assert allowed_resources(task["run"], "kms:Decrypt") == {f"{KEYS}/1"}


def nodes_sign_tokens_for_their_own_role_at_each_database(stack: Stack) -> None:
    assert all(database["iam"] for database in stack.databases.values())
    assert stack.databases["forebay"]["rds.iamauthforreplication"] == "1"
    for task in database_users(stack):
        environment = task["container"]["environment"]
        urls = [environment["FOREBAY_ORIGIN"], *environment["FOREBAY_ORIGIN_REPLICA"].split()]
        assert urls == [
            f"postgres://forebay@{host}:5432/app?sslmode=require&aws_iam=true"
            for host in sorted(stack.databases)
        ]
        assert allowed_resources(task["run"], "rds-db:connect") == {
            f"{DATABASE_USERS}:{name}/forebay" for name in stack.databases
        }


def secrets_are_not_in_the_environment(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        container = task["container"]
        for name, value in container["environment"].items():
            is_secret = re.search("PASS|SECRET|TOKEN", name)
            assert not is_secret or name == TOKEN_COMMAND, (family, name)
            assert not re.search(r"://[^/@]*:[^/@]*@|password=", value), (family, name)


def all_tasks_have_the_password_and_the_same_cluster_secrets(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        wanted = {PASSWORD, SECRET}
        optional = {OTHER, OTHER_PASSWORD, "PGPASSWORD", *KAFKA_LOGIN}
        assert task["container"]["secrets"].keys() - optional == wanted, family
    # A client has the password, so the cluster secrets must be other secrets.
    drawn = [name for name, is_drawn in stack.drawn_secrets.items() if is_drawn]
    assert sorted(cluster_secrets(stack)) == drawn


def the_cluster_secret_is_required(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        assert REQUIRE not in task["container"]["environment"], family


def tasks_discover_only_the_nodes_of_their_stack(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        if family.endswith("-admin"):
            continue
        source = task["container"]["environment"]["FOREBAY_DISCOVER"]
        namespace, service = source.removeprefix("cloudmap:").split("/")
        [discovery] = [
            found
            for found in task["run"]
            if "servicediscovery:DiscoverInstances" in found["action"]
        ]
        assert discovery["condition"]["stringequals"] == {
            "servicediscovery:namespacename": namespace,
            "servicediscovery:servicename": service,
        }, family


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
            re.sub(r":\w+::$", "", secret)
            for secret in task["container"]["secrets"].values()
        }
        # During a deployment, a task of the former definition can need the stack's other secrets.
        used |= {*stack.drawn_secrets, *stack.drawn_passwords}
        if not family.endswith("-frontend"):
            used |= allowed_resources(task.get("run", []), "secretsmanager:GetSecretValue")
            used |= {"The user and the password of the database"} if stack.databases else set()
        assert allowed_resources(task["start"], "secretsmanager:GetSecretValue") == used, family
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


def clients_use_tls_and_targets_only_have_to_be_up(stack: Stack) -> None:
    listeners = stack.listeners.values()
    assert {(found["protocol"], found["port"]) for found in listeners} == {
        ("HTTPS", "443"),
        ("TLS", "6379"),
    }
    # ECS stops a task that fails this check, and a restart does not help a node that is not ready.
    assert all(found["check"][:3] == ["HTTP", "9999", "/health"] for found in listeners)


def frontends_scale(stack: Stack) -> None:
    assert stack.scaling["limits"] == {"mincapacity": "2", "maxcapacity": "50"}
    assert stack.scaling["cpu"]["targetvalue"] == "70"
    [slow] = [alarm for alarm in stack.alarms.values() if alarm["actions"] == 2]
    assert (slow["extendedstatistic"], slow["threshold"]) == ("p95", "0.2")


def the_database_survives_a_zone_and_has_a_logical_log(stack: Stack) -> None:
    primary = stack.databases["forebay"]
    assert primary["multiaz"] == primary["storageencrypted"] == "true"
    assert primary["rds.logicalreplication"] == primary["rds.forcessl"] == "1"
    assert len(stack.databases) == 3


def capabilities_are_written_as_ecs_returns_them(stack: Stack) -> None:
    """Otherwise, every `terraform apply` replaces all tasks."""
    for family, task in stack.tasks.items():
        assert task["capability_lists"] == ["add", "drop"], family


def a_retirement_notice_reaches_the_alarm_topic(stack: Stack) -> None:
    rule = stack.retirement
    assert rule["pattern"] == {
        "source": ["aws.health"],
        "detail": {"eventTypeCode": ["AWS_ECS_TASK_PATCHING_RETIREMENT"]},
    }
    assert rule["target"] == "alarm-topic"
    assert allowed_resources(rule["policy"], "sns:Publish") == {"alarm-topic"}
    assert rule["trust"][0]["principal"] == {"service": "events.amazonaws.com"}
    filled = re.sub(r"<(\w+)>", lambda m: f'"{rule["paths"][m[1]]}"', rule["message"])
    assert "restart marker" in json.loads(filled)["action"]


def the_alb_closes_an_idle_connection_before_the_frontend(stack: Stack) -> None:
    source = (ROOT / "server/src/front/http/serve.rs").read_text()
    [seconds] = re.findall(r"const IDLE_TIMEOUT: .*from_secs\((\d+)\)", source)
    assert int(stack.listeners["http"]["idle"]) < int(seconds)


def errors_of_frontends_and_of_the_alb_raise_alarms(stack: Stack) -> None:
    metrics = {alarm["metricname"] for alarm in stack.alarms.values()}
    assert metrics >= {"HTTPCode_Target_5XX_Count", "HTTPCode_ELB_5XX_Count"}


def ecs_waits_for_a_filling_node_as_long_as_its_health_check(stack: Stack) -> None:
    for service in nodes(stack.services):
        check = stack.tasks[service["taskdefinition"]]["container"]["healthcheck"]
        assert check["command"][-1] == service["grace"]
        assert int(service["grace"]) > int(check["startperiod"])


def a_target_takes_65000_clients(stack: Stack) -> None:
    for task in targets(stack).values():
        assert task["container"]["environment"]["FOREBAY_MAXCLIENTS"] == "65000"
        [files] = task["container"]["ulimits"]
        assert int(files["hardlimit"]) >= 65000 + OTHER_DESCRIPTORS


def all_tasks_accept_the_former_and_the_new_password(stack: Stack) -> None:
    assert passwords(stack) == list(stack.drawn_passwords)
    assert all(stack.drawn_passwords.values())


def all_tasks_can_read_the_existing_password(stack: Stack) -> None:
    for family, task in stack.tasks.items():
        source = task["container"]["secrets"][PASSWORD]
        assert source == f"{SECRETS}:cache-AbCdEf:password::", family
        assert f"{KEYS}/cache" in allowed_resources(task["start"], "kms:Decrypt")


def only_nodes_and_the_admin_task_have_the_kafka_password(stack: Stack) -> None:
    assert ("egress", "forebay-nodes", "10.9.0.0/16", "tcp/9096-9096") in stack.rules
    tasks = dict(stack.tasks)
    assert "kafka" not in json.dumps(tasks.pop("forebay-frontend"))
    for task in tasks.values():
        container = task["container"]
        for name, key in KAFKA_LOGIN.items():
            assert container["secrets"][name] == f"{SECRETS}:kafka-AbCdEf:{key}::"
        assert allowed_resources(task["start"], "kms:Decrypt") == {f"{KEYS}/kafka"}
        assert container["environment"].items() >= {
            ("FOREBAY_FEED_BROKERS", "b-1.shop:9096,b-2.shop:9096"),
            ("FOREBAY_FEED_TOPIC", "shop.products shop.prices"),
            ("FOREBAY_FEED_TLS", "on"),
            ("FOREBAY_FEED_SASL", "scram-sha-512"),
        }


def only_nodes_and_the_admin_task_may_read_msk(stack: Stack) -> None:
    for way in ("ingress", "egress"):
        assert (way, "shop-cache-nodes", "sg-0cafe", "tcp/9098-9098") in stack.rules
    tasks = dict(stack.tasks)
    assert "kafka" not in json.dumps(tasks.pop("shop-cache-frontend"))
    image = (ROOT / "deploy/aws/msk/Dockerfile").read_text()
    for task in tasks.values():
        command = task["container"]["environment"][TOKEN_COMMAND]
        assert f"COPY {command} /usr/local/bin/" in image
        for action in ("Connect", "DescribeTopic", "ReadData"):
            assert allowed_resources(task["run"], f"kafka-cluster:{action}") == {
                f"{MSK}:cluster/shop/1",
                f"{MSK}:topic/shop/1/shop.*",
            }


OF_EVERY_STACK = [
    no_port_is_open_to_the_world,
    only_nodes_and_frontends_reach_the_ports_between_nodes,
    clients_can_reach_each_address_that_is_named_to_them,
    secrets_are_not_in_the_environment,
    all_tasks_have_the_password_and_the_same_cluster_secrets,
    tasks_discover_only_the_nodes_of_their_stack,
    roles_allow_only_what_their_task_uses,
    each_node_can_mount_only_its_own_directory,
    the_old_task_of_a_node_stops_first,
    nodes_are_spread_and_spot_takes_one_zone_at_most,
    only_one_cluster_can_form,
    a_drain_ends_before_the_task_is_killed,
    containers_have_no_privileges,
    clients_use_tls_and_targets_only_have_to_be_up,
    capabilities_are_written_as_ecs_returns_them,
    a_retirement_notice_reaches_the_alarm_topic,
    the_alb_closes_an_idle_connection_before_the_frontend,
    errors_of_frontends_and_of_the_alb_raise_alarms,
    ecs_waits_for_a_filling_node_as_long_as_its_health_check,
    a_target_takes_65000_clients,
    clients_reach_the_targets_only_through_the_load_balancers,
    a_task_has_the_rights_of_its_login_and_no_others,
]
OF_VARIANT = {
    "full": [
        the_database_survives_a_zone_and_has_a_logical_log,
        the_cluster_secret_is_required,
        all_tasks_accept_the_former_and_the_new_password,
        nodes_and_frontends_announce_the_load_balancer,
        frontends_scale,
        nodes_sign_tokens_for_their_own_role_at_each_database,
        only_nodes_and_the_admin_task_have_the_kafka_password,
    ],
    "existing": [
        the_cluster_secret_is_required,
        all_tasks_can_read_the_existing_password,
        only_nodes_and_the_admin_task_may_read_msk,
        by_default_clients_reach_only_frontends,
        by_default_nodes_use_a_password_and_remove_no_member,
        frontends_scale,
    ],
    "direct": [
        clients_reach_the_nodes_and_no_frontend_exists,
        nodes_read_the_secret_of_the_database_themselves,
        nodes_remove_a_lost_member,
    ],
}
