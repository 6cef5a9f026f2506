"""Tests that the lab starts controller and speakers with the settings of `manifests/base`.

Each program's own parser reads both command lines, so a flag that only repeats a default is no difference.
KUBECONFIG, which replaces the service account, is not a setting.
`started` has the arguments and the environment of each program of a lab, which starts no process.
"""

from __future__ import annotations

from dataclasses import fields
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
import yaml

from allocator.settings import parse as parse_controller
from lab.cluster import Cluster, ClusterSettings
from lab.host.process import entry_point
from lab.host.run_directory import Run
from lab.node.kubelet import CONTROLLER_POD, SYSTEM, Kubelet, speaker_pod
from speaker.settings import parse as parse_speaker

BASE = Path(__file__).parents[2] / "manifests" / "base"
NODE = "node-1"
INTENDED_DIFFERENCES = {
    "controller": {},
    "speaker": {
        "ml_secret_key_path": "the nodes share a file system, so each has a directory for the Secret",
        "state_dir": "the same for the hostPath /run/crier",
        "bpffs_dir": "the same for the hostPath /sys/fs/bpf",
    },
}


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    (tmp_path / "abcdef").mkdir()
    return Cluster(Run("abcdef", tmp_path), ClusterSettings(nodes=1, services=()))


@pytest.fixture
def started(cluster: Cluster, tmp_path: Path):
    cluster.kubelet = Mock(Kubelet, secret_directory=tmp_path.joinpath)
    cluster.processes.start = start = Mock()
    trio.run(cluster.start_controller)
    cluster.start_speaker(NODE)
    programs = {}
    for component, call in zip(("controller", "speaker"), start.call_args_list, strict=True):
        _, command = call.args
        arguments = command[command.index(entry_point(f"crier-{component}")) + 1 :]
        programs[component] = arguments, call.kwargs["environment"]
    return programs


def read_manifest(component: str, pod: str, address: str) -> tuple[list[str], dict[str, str]]:
    """Return the arguments and the environment that a kubelet would give to the container."""
    documents = yaml.safe_load_all((BASE / f"{component}.yaml").read_text("utf-8"))
    (workload,) = (each for each in documents if each["kind"] in ("Deployment", "DaemonSet"))
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    pod_fields = {"metadata.namespace": SYSTEM, "metadata.name": pod, "spec.nodeName": NODE}
    pod_fields |= {"status.hostIP": address, "status.podIP": address}
    return [*container["command"][1:], *container["args"]], {
        each["name"]: each.get("value") or pod_fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        for each in container["env"]
    }


@pytest.mark.parametrize(
    ("component", "pod", "parse"),
    [("controller", CONTROLLER_POD, parse_controller), ("speaker", speaker_pod(NODE), parse_speaker)],
)
def test_the_lab_differs_from_the_manifests_only_as_intended(cluster, started, component, pod, parse):
    shipped = parse(*read_manifest(component, pod, str(cluster.lan.nodes[NODE].internal4)))
    in_lab = parse(*started[component])
    names = (each.name for each in fields(shipped))
    different = {name for name in names if getattr(shipped, name) != getattr(in_lab, name)}
    assert different == set(INTENDED_DIFFERENCES[component])
