"""Nodes for a rolling update: Kubernetes' real DaemonSet controller, and imitated kubelets."""

import subprocess
from contextlib import contextmanager

import pytest

from lab.kube.install import SYSTEM
from tests.tools.waiting import eventually

NAMES = ("node-1", "node-2", "node-3")
NAMESPACE = f"/api/v1/namespaces/{SYSTEM}"
DAEMON_SETS = f"/apis/apps/v1/namespaces/{SYSTEM}/daemonsets"
RUNNING = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}


@contextmanager
def run_nodes(kube):
    """Create the nodes, and run the DaemonSet controller until the end of the `with` block."""
    program = kube.programs.apiserver.with_name("kube-controller-manager")
    if not program.exists():
        pytest.fail(f"{program} is missing: install micromamba, and run `hack/setup.sh`")
    for name in NAMES:
        labels = {"kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64", "kubernetes.io/hostname": name}
        kube.rest.create("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}})
        change = {"spec": {"taints": None}}  # the API server taints each new node as not ready
        kube.rest.merge(f"/api/v1/nodes/{name}", change)
    command = ["setpriv", "--pdeathsig", "KILL", "--", program, f"--kubeconfig={kube.kubeconfig}"]
    command += ["--controllers=daemonset", "--secure-port=0", "--leader-elect=false"]
    with (
        (kube.directory / "kube-controller-manager.log").open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log) as controller,
    ):
        try:
            yield Kubelets(kube.rest)
        finally:
            controller.kill()


class Kubelets:
    """Marks the pods of DaemonSets as ready, without running their containers.

    Pods become ready only in `roll_out`, which counts the ready ones first.  So it misses no outage.
    """

    def __init__(self, rest):
        self._rest = rest

    def roll_out(self):
        """Complete the rollouts of all DaemonSets.  Return the lowest number of ready speakers meanwhile."""
        lowest = len(NAMES)
        for attempt in eventually():
            with attempt:
                daemon_sets = {each["metadata"]["uid"]: each for each in self._rest.get(DAEMON_SETS)["items"]}
                # The garbage collector, which does not run here, would delete the other pods.
                pods = [
                    pod
                    for pod in self._rest.get(f"{NAMESPACE}/pods")["items"]
                    if pod["metadata"]["ownerReferences"][0]["uid"] in daemon_sets
                ]
                lowest = min(lowest, sum(map(is_ready_speaker, pods)))
                for pod in pods:
                    self._advance(pod)
                for each in daemon_sets.values():
                    assert is_rolled_out(each), (each["metadata"]["name"], each["status"])
        return lowest

    def _advance(self, pod):
        """Take the next step in a pod's life: bind it to its node, start it, or end it."""
        name = pod["metadata"]["name"]
        path = f"{NAMESPACE}/pods/{name}"
        if "deletionTimestamp" in pod["metadata"]:
            self._rest.delete(f"{path}?gracePeriodSeconds=0")
        elif "nodeName" not in pod["spec"]:
            self._rest.create(
                f"{path}/binding", {"metadata": {"name": name}, "target": {"name": node_of(pod)}}
            )
        elif pod["status"]["phase"] != "Running":
            for needed in list_needed_objects(pod):
                assert self._rest.get(f"{NAMESPACE}/{needed}"), f"{name} cannot start without {needed}"
            self._rest.merge(f"{path}/status", {"status": RUNNING})


def node_of(pod):
    """Return the node for which the DaemonSet controller has created a pod."""
    required = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    return required["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]


def list_needed_objects(pod):
    """Yield the paths, within the namespace, of the objects without which a kubelet cannot start a pod."""
    yield f"serviceaccounts/{pod['spec']['serviceAccountName']}"
    for volume in pod["spec"].get("volumes", ()):
        for kind, name_field in (("secret", "secretName"), ("configMap", "name")):
            if kind in volume and not volume[kind].get("optional"):
                yield f"{kind.lower()}s/{volume[kind][name_field]}"


def is_ready_speaker(pod):
    is_speaker = pod["metadata"]["ownerReferences"][0]["name"].endswith("speaker")
    return is_speaker and pod["status"]["phase"] == "Running" and "deletionTimestamp" not in pod["metadata"]


def is_rolled_out(daemon_set):
    status = daemon_set["status"]
    is_manual = daemon_set["spec"]["updateStrategy"]["type"] == "OnDelete"
    return (
        status.get("observedGeneration") == daemon_set["metadata"]["generation"]
        and status.get("numberAvailable") == len(NAMES)
        and (is_manual or status.get("updatedNumberScheduled") == len(NAMES))
    )
