"""Runs the checks of deploy/aws/test."""

import difflib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import fields
from itertools import pairwise
from pathlib import Path
from typing import Any

import node_health
import promises
import sidecars
import small_setups
import template
from offline_terraform import NEW_ACCOUNT_VCPUS, Terraform, resources
from stack import FromCloudFormation, FromTerraform, Stack
from template import Template

REQUIRED = {
    "Image": "111122223333.dkr.ecr.eu-west-1.amazonaws.com/forebay:0.4.0",
    "CertificateArn": "arn:aws:acm:eu-west-1:111122223333:certificate/11111111-2222-3333-4444-555555555555",
    "Zone1": "eu-west-1a",
    "Zone2": "eu-west-1b",
    "Zone3": "eu-west-1c",
}
EXISTING_DATABASE = {
    "ExistingVpcId": "vpc-01",
    "ExistingSubnet1": "subnet-0a",
    "ExistingSubnet2": "subnet-0b",
    "ExistingSubnet3": "subnet-0c",
    "ExistingDatabaseHost": "db.shop",
    "ExistingDatabaseName": "shop",
    "ExistingDatabaseUser": "forebay",
    "ExistingDatabaseSecurityGroupId": "sg-0db",
}
# The same as the runs of terraform/tests/stack.tftest.hcl.
VARIANTS = {
    "full": {
        "NodeCount": "12",
        "Spot": "true",
        "AllowClusterClients": "true",
        "ClusterSecrets": "b,a",
        "Passwords": "b,a",
        "RespName": "cache.example.com",
        "NodeStartSeconds": "1800",
        "BalancerTargets": "both",
        "DatabaseLogin": "iam",
        "KafkaBrokers": "b-1.shop:9096,b-2.shop:9096",
        "KafkaTopics": "shop.products shop.prices",
        "KafkaCidr": "10.9.0.0/16",
        "KafkaLogin": "scram-sha-512",
        "KafkaSecretArn": f"{promises.SECRETS}:kafka-AbCdEf",
        "KafkaKmsKeyArn": f"{promises.KEYS}/kafka",
    },
    "existing": {
        "Name": "shop-cache",
        "Groups": '[[group]]\nname = "${literal}"',
        "NodeGenerations": "1,5,1,1,1,1,1,1,1,1,1,1",
        "ClientCidr": "10.0.0.0/16",
        "ExistingClusterName": "shop",
        "ExistingVpcId": "vpc-01",
        "ExistingSubnet1": "subnet-0a",
        "ExistingSubnet2": "subnet-0b",
        "ExistingSubnet3": "subnet-0c",
        "ExistingDatabaseHost": "db.shop",
        "ExistingDatabasePort": "6432",
        "ExistingDatabaseName": "shop",
        "ExistingDatabaseUser": "forebay",
        "ExistingDatabaseSecurityGroupId": "sg-0db",
        "ExistingDatabaseSecretArn": "arn:aws:secretsmanager:eu-west-1:111122223333:secret:shop-AbCdEf",
        "ExistingDatabasePasswordKey": "",
        "ExistingDatabaseKmsKeyArn": "arn:aws:kms:eu-west-1:111122223333:key/1",
        "ExistingReplicaUrls": "postgres://forebay@replica.shop:6432/shop?sslmode=require",
        "ExistingPasswordSecretArn": f"{promises.SECRETS}:cache-AbCdEf",
        "ExistingPasswordKey": "password",
        "ExistingPasswordKmsKeyArn": f"{promises.KEYS}/cache",
        "KafkaBrokers": "b-1.shop:9098",
        "KafkaTopics": "shop.products",
        "KafkaSecurityGroupId": "sg-0cafe",
        "KafkaLogin": "iam",
        "KafkaClusterArn": f"{promises.MSK}:cluster/shop/1",
        "KafkaTopicPrefix": "shop.",
    },
    "direct": EXISTING_DATABASE
    | {
        "BalancerTargets": "nodes",
        "DatabaseLogin": "secret",
        "RemoveAfter": "10m",
        "ExistingDatabaseSecretArn": f"{promises.SECRETS}:a+b@shop-AbCdEf",
        "ExistingDatabaseKmsKeyArn": f"{promises.KEYS}/1",
    },
}
# The files in terraform/examples.
EXAMPLES = ["full", "existing"]
# A wrong parameter, and a part of the message that it must cause.
MISTAKES = [
    ({"Image": ""}, "push it to Amazon ECR"),
    ({"Zone3": "eu-west-1a"}, "three different zones"),
    ({"NodeCount": "2"}, "from 3 to 12"),
    ({"NodeCount": "13"}, "from 3 to 12"),
    ({"NodeMemory": "2048"}, "set NodeMemory to one of 4096"),
    ({"ClientCidr": "0.0.0.0/0"}, "open to the world"),
    ({"Groups": "groups.toml"}, "not to its path"),
    ({"ExistingVpcId": "vpc-01"}, "Set ExistingSubnet1"),
    ({"ExistingDatabaseHost": "db.shop"}, "Set ExistingVpcId"),
    ({"ExistingReplicaUrls": "postgres://app:secret@db/shop"}, "without passwords"),
    ({"ClusterSecrets": "a-secret-in-the-clear"}, "These are names"),
    ({"Passwords": "a-secret-in-the-clear"}, "These are names"),
    ({"RespName": "cache.example.com:6379"}, "without a port"),
    ({"ExistingPasswordSecretArn": "a-secret-in-the-clear"}, "the full ARN"),
    ({"KafkaBrokers": "a:9092,b:9093"}, "the same port"),
    ({"KafkaBrokers": "a:9092"}, "either KafkaSecurityGroupId or KafkaCidr"),
    ({"KafkaBrokers": "a:9092", "KafkaLogin": "plain"}, "with KafkaSecretArn"),
    ({"RemoveAfter": "10"}, "with its unit"),
    ({"DatabaseUrlParameters": "aws_iam=true"}, "set DatabaseLogin"),
    ({"ExistingDatabaseHost": "db.shop"}, "Set ExistingDatabaseSecretArn"),
    ({"ExistingDatabaseHost": "db.shop", "DatabaseLogin": "iam"}, "Set ExistingDatabaseUserArns"),
    ({"ExistingDatabaseUserArns": "db-ABC"}, "dbuser:RESOURCE_ID/USER"),
    ({"ExistingDatabaseHost": "db.shop", "DatabaseLogin": "secret", "ExistingDatabasePasswordKey": ""}, "a JSON secret"),
]
# The files under deploy/ that set variables.
TEMPLATES = [
    "Dockerfile",
    "compose*.yaml",
    "ecs/*.json",
    "aws/cloudformation/*.yaml",
    "aws/container/*.sh",
    "aws/terraform/*.tf",
    "aws/terraform/node/*.tf",
]
VERIFIED = "sslmode=verify-full&sslrootcert=/etc/forebay/rds-ca.pem"
# The values of ClusterSecrets or of Passwords during two changes.
SECRET_CHANGES = ["a", "b,a", "b", "a,b", "a"]


class Report:
    def __init__(self) -> None:
        self.passed = self.failed = 0

    def check(self, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
        """Runs one check. Returns its result, or None if it has failed."""
        try:
            result = function(*arguments)
        except Exception:  # noqa: BLE001 - Any error fails this check only.
            self.failed += 1
            print(f"FAIL {name}\n{traceback.format_exc(limit=-1)}", flush=True)
            return None
        self.passed += 1
        print(f"ok   {name}", flush=True)
        return result

    def check_promises(self, tool: str, variant: str, stack: Stack) -> None:
        for promise in promises.OF_EVERY_STACK + promises.OF_VARIANT[variant]:
            self.check(
                f"{tool}, {variant}: {promise.__name__.replace('_', ' ')}",
                promise,
                stack,
            )


def main() -> int:
    if sys.argv[1:] == ["--write"]:
        template.PATH.write_text(template.generate())
        return 0
    report = Report()
    with (
        tempfile.TemporaryDirectory(prefix="forebay-aws-") as scratch,
        ThreadPoolExecutor(2) as pool,
    ):
        try:
            linted = pool.submit(lint)
            for check in small_setups.CHECKS + sidecars.CHECKS + node_health.CHECKS:
                report.check(check.__name__.replace("_", " "), check)
            report.check("all templates name only settings", variables_are_settings)
            report.check("role.sql creates the publication that the feed needs", role_has_the_feeds_options)
            stacks = check_cloudformation(report)
            if os.environ["TERRAFORM"]:
                check_terraform(report, pool, Path(scratch), stacks)
            elif os.environ.get("CI"):
                report.failed += 1
                print("FAIL terraform is missing. Install terraform 1.11 or later, or micromamba.")
            else:
                print(
                    "SKIPPED: ALL CHECKS OF TERRAFORM. Install terraform 1.11 or later, or micromamba, to run them."
                )
            report.check("cfn-lint", linted.result)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
            Terraform.interrupt_all()
    print(f"{report.passed} passed, {report.failed} failed")
    return 1 if report.failed else 0


def check_cloudformation(report: Report) -> dict[str, Stack]:
    report.check("cloudformation: forebay.yaml is up to date", template_is_current)
    report.check(
        "cloudformation: 3 to 12 nodes change one by one, before the frontends",
        template_is_ordered,
    )
    report.check(
        "cloudformation: the README's command fits the quota of a new account",
        command_fits_the_quota,
    )
    report.check(
        "cloudformation: old and new tasks accept each other while the secret changes",
        secret_changes_under_load,
    )
    report.check(
        "cloudformation: old and new tasks share a password while it changes",
        password_changes_under_load,
    )
    report.check(
        "cloudformation: the README's command reaches the nodes and verifies the database",
        command_has_the_choices_of_the_examples,
    )
    report.check(
        "cloudformation: each login has its rights, with a new and an existing database",
        each_login_has_its_rights,
    )
    report.check(
        "cloudformation: the nodes serve sidecars only with Queries",
        nodes_serve_sidecars_only_with_queries,
    )
    for parameters, message in MISTAKES:
        report.check(
            f"cloudformation refuses {parameters}",
            template_refuses,
            parameters,
            message,
        )
    stacks = {}
    for variant, parameters in VARIANTS.items():
        if stack := report.check(
            f"cloudformation, {variant}: evaluates", template_stack, parameters
        ):
            stacks[variant] = stack
            report.check_promises("cloudformation", variant, stack)
    return stacks


def check_terraform(
    report: Report, pool: ThreadPoolExecutor, scratch: Path, others: dict[str, Stack]
) -> None:
    terraform = report.check("terraform init", Terraform, scratch)
    if not terraform:
        return
    tested = pool.submit(terraform.run, "test", "-json", "-verbose")
    plans = {variant: pool.submit(terraform.plan_example, variant) for variant in EXAMPLES}
    commands: dict[str, Future[Any]] = {
        "fmt -check": pool.submit(
            terraform.run, "fmt", "-check", "-diff", "-recursive"
        ),
        "validate": pool.submit(terraform.run, "validate"),
        "plan without variables says what to set": pool.submit(
            missing_variables_are_explained, terraform
        ),
    }
    for name, command in commands.items():
        report.check(f"terraform {name}", command.result)
    for variant, planned in plans.items():
        if plan := report.check(f"terraform plan, {variant}", planned.result):
            print(
                f"     {len(resources(plan['planned_values']['root_module']))} resources to add"
            )
            report.check(
                f"terraform, {variant}: nodes change one by one, before the frontends",
                plan_is_ordered,
                plan,
            )
            report.check(
                f"terraform, {variant}: the plan has no password",
                plan_has_no_password,
                plan,
            )
            report.check(
                f"terraform, {variant}: the example verifies the database, and has a login from AWS",
                plan_has_the_choices_of_the_examples,
                plan,
            )
            report.check(
                f"terraform, {variant}: each service has a postcondition for rollbacks",
                plan_checks_each_service,
                plan,
            )
            report.check(
                f"terraform, {variant}: the plan warns if it exceeds the quota",
                plan_checks_the_quota,
                plan,
                variant,
            )
    for variant, stack in (
        report.check("terraform test", tested_stacks, tested) or {}
    ).items():
        report.check_promises("terraform", variant, stack)
        for field in fields(Stack) if variant in others else []:
            ours, theirs = (
                getattr(stack, field.name),
                getattr(others[variant], field.name),
            )
            report.check(
                f"both, {variant}: the same {field.name.replace('_', ' ')}",
                agree,
                ours,
                theirs,
            )


def lint() -> None:
    command = [
        Path(sys.executable).with_name("cfn-lint"),
        "--include-checks",
        "I",
        "--template",
        template.PATH,
    ]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def variables_are_settings() -> None:
    """A misspelt variable causes only a warning, so a node would start without its guard."""
    deploy, name = small_setups.DEPLOY, re.compile(r"\bFOREBAY_[A-Z_]*[A-Z]\b")
    settings = set(name.findall((deploy.parent / "docs" / "settings.md").read_text()))
    for pattern in TEMPLATES:
        named = {
            found
            for file in deploy.glob(pattern)
            for found in name.findall(file.read_text())
        }
        assert named and named <= settings, (pattern, named - settings)


def role_has_the_feeds_options() -> None:
    source = (promises.ROOT / "server/feed/src/sources/wal/publication.rs").read_text()
    options = re.findall(r'const (?:OPTIONS|GENERATED): &str = "(.+)";', source)
    script = (template.AWS / "role.sql").read_text()
    assert len(options) == 2 and all(f"({text})" in script for text in options), options


def template_is_current() -> None:
    assert template.PATH.read_text() == template.generate(), (
        "run deploy/aws/test --write"
    )


def template_refuses(parameters: dict[str, str], message: str) -> None:
    refusals = Template(REQUIRED | parameters).refusals()
    assert any(message in refusal for refusal in refusals), refusals


def template_stack(parameters: dict[str, str]) -> Stack:
    evaluated = Template(REQUIRED | parameters)
    assert not evaluated.refusals(), evaluated.refusals()
    return FromCloudFormation(evaluated.resources()).stack()


def template_is_ordered() -> None:
    """CloudFormation removes resources in the reverse order, so nodes also leave one by one."""
    for count in range(3, 13):
        found = Template(REQUIRED | {"NodeCount": str(count)}).resources()
        assert (
            sum(resource["Type"] == "AWS::ECS::Service" for resource in found.values())
            == count + 1
        )
        for number in range(2, count + 1):
            assert (
                found[f"Node{number}Service"]["DependsOn"] == f"Node{number - 1}Service"
            )
        assert {"HttpListener", "RespListener"} <= {*found["Node1Service"]["DependsOn"]}
        assert "MountTarget1" in found["HttpBalancer"]["DependsOn"]
        frontend, last = found["FrontendService"], f"Node{count}Service"
        assert (
            last in frontend["DependsOn"]
            or f"<{last}>" in frontend["Metadata"]["After"]
        )


def readme_command() -> str:
    readme = (template.AWS / "README.md").read_text()
    return readme.split("aws cloudformation deploy")[1].split("```")[0]


def command_stack() -> Stack:
    pairs = re.findall(r"(\w+)=([^\s\"]+)", readme_command())
    placeholders = {"Groups", *REQUIRED}
    return template_stack({name: value for name, value in pairs if name not in placeholders})


def command_fits_the_quota() -> None:
    units = sum(int(task["cpu"]) for task in command_stack().tasks.values())
    assert units <= NEW_ACCOUNT_VCPUS * 1024, units


def command_has_the_choices_of_the_examples() -> None:
    stack = command_stack()
    promises.clients_reach_the_nodes_and_no_frontend_exists(stack)
    promises.nodes_remove_a_lost_member(stack)
    for task in promises.database_users(stack):
        url = task["container"]["environment"]["FOREBAY_ORIGIN"]
        assert url.startswith("postgres://forebay@") and VERIFIED in url, url


def each_login_has_its_rights() -> None:
    users = [f"{promises.DATABASE_USERS}:db-{name}/forebay" for name in "AB"]
    tokens = template_stack(
        EXISTING_DATABASE | {"DatabaseLogin": "iam", "ExistingDatabaseUserArns": ",".join(users)}
    )
    for task in promises.database_users(tokens):
        assert promises.allowed_resources(task["run"], "rds-db:connect") == {*users}
    for stack in (tokens, template_stack({}), template_stack({"DatabaseLogin": "secret"})):
        promises.a_task_has_the_rights_of_its_login_and_no_others(stack)
        promises.roles_allow_only_what_their_task_uses(stack)


def nodes_serve_sidecars_only_with_queries() -> None:
    for parameters, wanted in (({}, None), ({"Queries": "true"}, "true")):
        tasks = promises.database_users(template_stack(parameters))
        found = {task["container"]["environment"].get("FOREBAY_QUERIES") for task in tasks}
        assert found == {wanted}, found


def secret_changes_under_load() -> None:
    stacks = {
        names: template_stack({"ClusterSecrets": names})
        for names in set(SECRET_CHANGES)
    }
    for names, stack in stacks.items():
        wanted = [f"The cluster secret {name}" for name in names.split(",")]
        assert promises.cluster_secrets(stack) == wanted, names
    for step in pairwise(SECRET_CHANGES):
        old, new = (stacks[names] for names in step)
        before, after = (set(promises.cluster_secrets(stack)) for stack in (old, new))
        # Two tasks accept each other if they share one secret.
        assert before & after, step
        redrawn = {
            name for name, _ in old.drawn_secrets.items() ^ new.drawn_secrets.items()
        }
        # The shared secret keeps its value, and a retired value never returns.
        assert redrawn == before ^ after, step


def password_changes_under_load() -> None:
    stacks = {
        names: template_stack({"Passwords": names}) for names in set(SECRET_CHANGES)
    }
    for step in pairwise(SECRET_CHANGES):
        old, new = (stacks[names] for names in step)
        before, after = (promises.passwords(stack) for stack in (old, new))
        # Clients use the newest password before the step, and every task must accept it.
        assert before[-1] == after[0], step
        changed = old.drawn_passwords.items() ^ new.drawn_passwords.items()
        # That password keeps its value, and a retired value never returns.
        assert {name for name, _ in changed} == {*before} ^ {*after}, step
    existing = template_stack(VARIANTS["existing"] | {"Passwords": "b,a"})
    assert promises.passwords(existing) == [
        f"{promises.SECRETS}:cache-AbCdEf:password::",
        "The password b of the cache",
    ]


def missing_variables_are_explained(terraform: Terraform) -> None:
    said = " ".join(
        terraform.run("plan", "-input=false", "-lock=false", check=False).split()
    )
    for message in [
        "push it to Amazon ECR",
        "Set certificate_arn to",
        "Set zones to three different",
    ]:
        assert message in said, said


def plan_is_ordered(plan: dict[str, Any]) -> None:
    root = plan["configuration"]["root_module"]
    for number in range(2, 13):
        assert root["module_calls"][f"node_{number}"]["depends_on"] == [
            f"module.node_{number - 1}"
        ]
    [frontend] = [
        found
        for found in root["resources"]
        if found["address"] == "aws_ecs_service.frontend"
    ]
    assert "module.node_12" in frontend["depends_on"]
    first = root["module_calls"]["node_1"]["depends_on"]
    assert "aws_secretsmanager_secret_version.cluster" in first
    assert "aws_iam_role_policy.execution" in first
    assert "aws_lb_listener.this" in first
    [balancers] = [found for found in root["resources"] if found["type"] == "aws_lb"]
    assert balancers["address"] in first
    assert balancers["depends_on"] == ["aws_efs_mount_target.this"]
    services = [
        found
        for found in resources(plan["planned_values"]["root_module"])
        if found["type"] == "aws_ecs_service"
    ]
    assert services and all(
        service["values"]["wait_for_steady_state"] for service in services
    )


def plan_has_no_password(plan: dict[str, Any]) -> None:
    planned = resources(plan["planned_values"]["root_module"])
    holders = [
        found
        for found in planned
        if found["type"] in ("aws_secretsmanager_secret_version", "aws_db_instance")
    ]
    assert holders and not any(found["type"] == "random_password" for found in planned)
    for found in holders:
        for key in ("secret_string", "secret_string_wo", "password", "password_wo"):
            assert found["values"].get(key) is None, (found["address"], key)


def plan_has_the_choices_of_the_examples(plan: dict[str, Any]) -> None:
    chosen = {name: found["value"] for name, found in plan["variables"].items()}
    assert chosen["database_url_parameters"] == VERIFIED
    assert chosen["database_login"] != "password" and chosen["remove_after"] == "10m"
    assert (chosen["balancer_targets"] == "nodes") == (chosen["preset"] == "single-server")


def nodes_leave_one_by_one(state: list[dict[str, Any]]) -> None:
    """Terraform destroys a resource only after those that depend on it in the state."""
    services = {
        found["address"].replace("[0]", ""): found["depends_on"]
        for found in state
        if found["type"] == "aws_ecs_service"
    }
    for number in range(4, 13):
        before = f"module.node_{number - 1}.aws_ecs_service.this"
        assert before in services[f"module.node_{number}.aws_ecs_service.this"], number


def checked_objects(plan: dict[str, Any]) -> dict[str, Any]:
    """The results of the plan's conditions, by the address of their object."""
    return {
        instance["address"]["to_display"]: instance
        for check in plan["checks"]
        for instance in check.get("instances", [])
    }


def plan_checks_each_service(plan: dict[str, Any]) -> None:
    planned = resources(plan["planned_values"]["root_module"])
    services = {item["address"] for item in planned if item["type"] == "aws_ecs_service"}
    assert services and services <= checked_objects(plan).keys(), services


def plan_checks_the_quota(plan: dict[str, Any], variant: str) -> None:
    result = checked_objects(plan)["check.fargate_quota"]
    if variant == "full":
        assert "needs 12.25 vCPU" in result["problems"][0]["message"], result
    else:
        assert result["status"] == "pass", result


def tested_stacks(tested: Future[str]) -> dict[str, Stack]:
    """The stacks that `terraform test` has applied to its mock."""
    messages = [
        json.loads(line)
        for line in tested.result().splitlines()
        if line.startswith("{")
    ]
    print(
        f"     {next(found['@message'] for found in messages if found['type'] == 'test_summary')}"
    )
    states = {
        found["@testrun"]: found["test_state"]
        for found in messages
        if found["type"] == "test_state"
    }
    nodes_leave_one_by_one(resources(states["full"]["root_module"]))
    return {
        variant: FromTerraform(resources(states[variant]["root_module"])).stack()
        for variant in VARIANTS
    }


def agree(terraform: Any, cloudformation: Any) -> None:
    texts = [
        json.dumps(value, indent=1, sort_keys=True).splitlines()
        for value in (terraform, cloudformation)
    ]
    difference = list(
        difflib.unified_diff(*texts, "terraform", "cloudformation", lineterm="")
    )
    assert not difference, "\n".join(difference[:40])


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
