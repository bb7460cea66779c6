"""Installs the chart on a real control plane, and runs real nodes for its pods."""

import re
import secrets
from pathlib import Path

import control_plane
import pytest
from commands import CHART, Failed, run, wait_for
from control_plane import create, get
from kubelet import DOMAIN, Kubelet

ZONE_LABEL = "topology.kubernetes.io/zone"
# Most machines are in one zone, so spreading the pods over machines is not enough.
MACHINES = {f"machine-{number}": f"zone-{zone}" for number, zone in enumerate("aaaaaabc")}
VOLUMES = 8
PASSWORD = secrets.token_hex()
ACCESS = {"password": PASSWORD, "cluster-secret": secrets.token_hex()}
GROUPS = """[[group]]
name = "square"
key = "square:{n}"
as = "string"
invalidated_by = []
load = "SELECT $1 * $1"
"""


@pytest.fixture(scope="module")
def kubelet(tmp_path_factory):
    folder = tmp_path_factory.mktemp("kubernetes")
    control_plane.start(folder)
    kubelet = Kubelet(folder)
    run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    for name, zone in MACHINES.items():
        labels = {"kubernetes.io/hostname": name, ZONE_LABEL: zone}
        create("Node", name, labels, status={"capacity": {"cpu": "8", "memory": "16Gi", "pods": "100"}})
    for number in range(VOLUMES):
        spec = {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
        create("PersistentVolume", f"volume-{number}", spec=spec)
    return kubelet


def deploy(kubelet, name, *options):
    """Installs or upgrades a release, and waits for its rollout."""

    def is_complete():
        kubelet.sync()
        found = get("statefulset", name)
        counts = {found["status"].get(count) for count in ["replicas", "readyReplicas", "updatedReplicas"]}
        is_seen = found["status"].get("observedGeneration") == found["metadata"]["generation"]
        return is_seen and counts == {found["spec"]["replicas"]}

    run("helm", "upgrade", "--install", "--reuse-values", name, CHART, "--set=image.repository=forebay", *options)
    wait_for(True, is_complete)


def redis(pod, *command):
    return run("redis-cli", "-h", pod.address, "--pass", PASSWORD, *command)


def zones(pod):
    """The zone of each member, by the name of its pod."""
    return dict(re.findall(r"(forebay-\d+)\.\S+ .* (zone-\w)", pod.execute("forebay", "cluster", "status")))


def test_nodes_get_their_zones_and_keep_their_keys_through_upgrade_and_scaling(kubelet):
    create("Secret", "forebay", stringData=ACCESS)
    deploy(kubelet, "forebay", "--set=zones.enabled=true")
    first = kubelet.pods["forebay-0"]
    placed = {name: MACHINES[kubelet.pods[name].spec["nodeName"]] for name in ["forebay-0", "forebay-1", "forebay-2"]}
    assert zones(first) == placed
    assert sorted(placed.values()) == ["zone-a", "zone-b", "zone-c"]
    keys = [f"key:{number}" for number in range(200)]
    assert redis(first, "MSET", *(word for key in keys for word in [key, key])) == "OK"

    deploy(kubelet, "forebay", "--set=settings.maxclients=77")
    first = kubelet.pods["forebay-0"]
    assert redis(first, "CONFIG", "GET", "maxclients") == "maxclients\n77"
    assert redis(first, "MGET", *keys).split() == keys

    before = dict(kubelet.pods)
    deploy(kubelet, "forebay", "--set=replicas=4")
    assert len(zones(first)) == 4
    fourth = f"forebay-3.forebay-nodes.{DOMAIN}:8001"
    first.execute("forebay", "cluster", "drain", fourth)
    deploy(kubelet, "forebay", "--set=replicas=3")
    first.execute("forebay", "cluster", "remove", fourth)
    wait_for(3, lambda: len(zones(first)))
    assert kubelet.pods == before
    assert redis(first, "MGET", *keys).split() == keys

    run("kubectl", "label", "node", first.spec["nodeName"], f"{ZONE_LABEL}-")
    with pytest.raises(Failed, match=f"has no label {ZONE_LABEL}"):
        first.run_init_containers()


def test_single_node_with_tls_and_groups_grows_to_three(kubelet):
    certificate, key = control_plane.self_signed(kubelet.folder / "node", f"DNS:forebay-tls-nodes.{DOMAIN}")
    files = {"tls.crt": certificate, "ca.crt": certificate, "tls.key": key}
    # SQLite takes an empty file for an empty database.
    content = {"url": "sqlite:///var/lib/forebay/empty.db"} | {name: Path(at).read_text() for name, at in files.items()}
    for number in range(3):
        volume = kubelet.folder / f"data-forebay-tls-{number}"
        volume.mkdir()
        (volume / "empty.db").touch()
        (volume / "empty.db").chmod(0o666)
    create("Secret", "all", stringData=ACCESS | content)
    values = "--set=replicas=1,secret=all,origin.secret=all,tls.clientSecret=all,tls.peerSecret=all"
    tls = ["--tls", "--cacert", certificate]

    deploy(kubelet, "forebay-tls", values, f"--set-literal=groups={GROUPS}")
    assert redis(kubelet.pods["forebay-tls-0"], *tls, "GET", "square:12") == "144"
    assert redis(kubelet.pods["forebay-tls-0"], *tls, "SET", "kept", "yes") == "OK"
    deploy(kubelet, "forebay-tls", "--set=replicas=3")
    assert redis(kubelet.pods["forebay-tls-2"], *tls, "GET", "kept") == "yes"
