"""Checks the manifests that the Helm chart renders."""

import functools
import re
import shutil
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml
from commands import CHART, ROOT, VERSION, Failed, run

VALUES = Path(__file__).parent / "values"
FULL = f"--values={VALUES}/full.yaml"
ZONES_FROM_POD = f"--values={VALUES}/zones-from-pod.yaml"
SIDECAR = f"--values={VALUES}/sidecar.yaml"
IMAGE = "--set=image.repository=registry.example.com/forebay"
# The oldest Kubernetes that the chart accepts, and the newest that kubernetes-validate knows.
OLDEST, NEWEST = "1.30", "1.37"


@functools.cache
def render(*options, version=NEWEST):
    manifests = run("helm", "template", "forebay", CHART, IMAGE, f"--kube-version={version}.0", *options)
    return list(yaml.safe_load_all(manifests))


def pod(*options):
    return next(found for found in render(*options) if found["kind"] == "StatefulSet")["spec"]["template"]


def application_pod() -> dict[str, Any]:
    [deployment] = [found for found in render(SIDECAR) if found["kind"] == "Deployment"]
    return deployment["spec"]["template"]


def variables(*options):
    container = pod(*options)["spec"]["containers"][0]
    return {variable["name"]: variable.get("value", variable.get("valueFrom")) for variable in container["env"]}


@pytest.mark.parametrize(
    ("values", "version"),
    [
        pytest.param(IMAGE, NEWEST, id="defaults"),
        pytest.param("--set=replicas=1", OLDEST, id="single"),
        pytest.param(ZONES_FROM_POD, NEWEST, id="zones-from-pod"),
        pytest.param(FULL, OLDEST, id="full"),
        pytest.param(SIDECAR, OLDEST, id="sidecar"),
    ],
)
def test_chart_passes_lint_and_schemas(values, version):
    run("helm", "lint", "--strict", CHART, IMAGE, f"--kube-version={version}.0", values)
    for manifest in render(values, version=version):
        assert kubernetes_validate.validate(manifest, version, strict=True) == version


def test_schemas_refuse_an_unknown_field():
    manifest = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"}, "spec": {"prots": []}}
    with pytest.raises(kubernetes_validate.ValidationError, match="prots"):
        kubernetes_validate.validate(manifest, NEWEST, strict=True)


def test_chart_has_the_version_of_the_binary():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert (chart["version"], chart["appVersion"]) == (VERSION, VERSION)


def test_variables_are_settings_of_the_node():
    pattern = r"FOREBAY_[A-Z_]+"
    known = set(re.findall(pattern, (ROOT / "docs/settings.md").read_text()))
    assert set(re.findall(pattern, str([render(FULL), render(ZONES_FROM_POD), render(SIDECAR)]))) <= known


def test_settings_and_groups_keep_their_text():
    found = variables(FULL)
    assert found["FOREBAY_TABLES"] == "all -auth.*"
    assert found["FOREBAY_ORIGIN_MAX_WAITING"] == "1000000"
    assert found["FOREBAY_WEIGHT"] == "1.5"
    assert found["FOREBAY_ANNOUNCE_ALONE"] == "false"
    assert found["FOREBAY_FEED_TOKEN_COMMAND"] == 'echo "$$(POD)" $$$$'
    groups = yaml.safe_load((VALUES / "full.yaml").read_text())["groups"]
    assert {"groups.toml": groups} in [manifest.get("data") for manifest in render(FULL)]


def test_zone_from_the_pod_needs_no_role():
    label = "metadata.labels['topology.kubernetes.io/zone']"
    assert variables(ZONES_FROM_POD)["FOREBAY_ZONE"] == {"fieldRef": {"fieldPath": label}}
    assert "ClusterRole" not in [manifest["kind"] for manifest in render(ZONES_FROM_POD)]


def test_new_groups_restart_the_pods_and_scaling_does_not():
    assert pod(FULL, "--set=groups=# none") != pod(FULL)
    assert pod(FULL, "--set=replicas=1") == pod(FULL)


def test_application_is_off_by_default_and_is_not_selected_as_a_node() -> None:
    assert "Deployment" not in [manifest["kind"] for manifest in render()]
    assert application_pod()["metadata"]["labels"]["app"] != pod(SIDECAR)["metadata"]["labels"]["app"]


def test_sidecar_starts_first_stops_last_and_restarts() -> None:
    """Kubernetes does all three for an init container with this policy, and waits for its startup probe."""
    [sidecar] = application_pod()["spec"]["initContainers"]
    assert (sidecar["args"], sidecar["restartPolicy"]) == (["sidecar"], "Always")
    settings = {variable["name"]: variable.get("value") for variable in sidecar["env"]}
    health = {"path": "/health", "port": int(settings["FOREBAY_METRICS_PORT"])}
    assert sidecar["startupProbe"]["httpGet"] == sidecar["livenessProbe"]["httpGet"] == health
    assert settings["FOREBAY_BIND"] == "0.0.0.0"
    assert settings["FOREBAY_CACHE"] is None, "the password must come from a Secret"


def test_parent_chart_includes_the_sidecar(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts/forebay")
    (tmp_path / "Chart.yaml").write_text("{ apiVersion: v2, name: shop, version: 1.0.0 }")
    values = yaml.safe_load((VALUES / "sidecar.yaml").read_text()) | {"application": {}}
    (tmp_path / "values.yaml").write_text(yaml.safe_dump({"forebay": values}))
    (tmp_path / "templates").mkdir()
    template = 'initContainers: {{- include "forebay.sidecar" .Subcharts.forebay | nindent 2 }}'
    (tmp_path / "templates/pod.yaml").write_text(template)
    options = [IMAGE.replace("=image", "=forebay.image"), f"--kube-version={NEWEST}.0"]
    found = yaml.safe_load(run("helm", "template", "shop", tmp_path, "--show-only=templates/pod.yaml", *options))
    assert found["initContainers"] == application_pod()["spec"]["initContainers"]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("image.repository=", "build deploy/Dockerfile"),
        ("replicas=2", "at least 3"),
        ("replicaCount=3", "replicaCount"),
        ("settings.min-acks=2", "min-acks"),
        ("settings.origin=postgres:///shop", "use the value origin.secret"),
        ("settings.port=1", "the chart controls"),
        ("zones.enabled=true,zones.source=pod", "Set zones.source=node"),
        ("application.image=shop,sidecar.origin=postgres://db/shop", "settings.queries"),
        ("application.image=shop,settings.queries=true", "sidecar.origin"),
    ],
)
def test_wrong_value_is_refused(value, message):
    with pytest.raises(Failed, match=message):
        render(f"--set={value}", version=OLDEST)
