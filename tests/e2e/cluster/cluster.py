"""Access to the cluster that KUBECONFIG selects, by kubectl and `crier`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

from crier_cli.common.flags import DEFAULT_NAMESPACE
from tests.tools.waiting import wait_until

IMAGE: Final = os.environ.get("IMAGE", "registry.example.org/crier:0.2.0")
"""The image that the nodes have or can pull."""
PATIENCE: Final = 180.0
"""Seconds for a step on a real cluster, which may have to pull an image."""
SYSTEM: Final = ("--namespace", DEFAULT_NAMESPACE)
CONTROLLER: Final = "component=controller"
KUBELET_IS_LATE: Final = "cache: timed out waiting for the condition"


def kubectl(*arguments: str, stdin: str | None = None) -> str:
    """Run kubectl and return its output."""
    done = subprocess.run(
        ["kubectl", *arguments], input=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    assert done.returncode == 0, f"kubectl {' '.join(arguments)}: {done.stderr}"
    return done.stdout


def read(*arguments: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(kubectl("get", *arguments, "--output=json"))
    return document


def apply(document: dict[str, Any]) -> None:
    kubectl("apply", "--filename=-", stdin=json.dumps(document))


def crier(*arguments: str) -> dict[str, Any]:
    """Run a verb of `crier`, which must succeed, and return its JSON document."""
    command = [str(Path(sys.executable).with_name("crier")), *arguments, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    document: dict[str, Any] = json.loads(done.stdout)
    return document


def warnings() -> set[str]:
    """Return all Events of type Warning in the namespaces of Crier and of the tests.

    One is left out: on a busy node, the kubelet reads the volumes of any new pod too late.
    """
    return {
        " ".join((event["metadata"]["name"], event["reason"], event.get("message") or ""))
        for namespace in (DEFAULT_NAMESPACE, "default")
        for event in read("events", "--namespace", namespace, "--field-selector=type=Warning")["items"]
        if KUBELET_IS_LATE not in (event.get("message") or "")
    }


def restarts() -> dict[str, int]:
    """Return the number of restarts of each container of Crier, by pod."""
    return {
        f"{pod['metadata']['name']} {container['name']}": container["restartCount"]
        for pod in read("pods", *SYSTEM)["items"]
        for container in pod["status"].get("containerStatuses", ())
    }


def address_of(service: str) -> str:
    ingress = read("service", service)["status"]["loadBalancer"].get("ingress") or [{}]
    return str(ingress[0].get("ip", ""))


def create_service(name: str) -> None:
    kubectl("create", "service", "loadbalancer", name, "--tcp=80:8080")


def run_on_node(node: str, program: str) -> None:
    """Run a Python program as root on a node, with access to all its processes, and wait for its end."""
    name = "crier-test-node"
    kubectl("delete", "pod", name, "--ignore-not-found", "--wait")
    container = {
        "name": "node",
        "image": IMAGE,
        "imagePullPolicy": "IfNotPresent",
        "command": ["python3", "-c", program],
        "securityContext": {"privileged": True, "runAsUser": 0},
    }
    spec = {
        "nodeName": node,
        "hostPID": True,
        "restartPolicy": "Never",
        "tolerations": [{"operator": "Exists"}],
        "containers": [container],
    }
    apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
    wait_until(lambda: _phase(name) in ("Succeeded", "Failed"), patience=PATIENCE)
    assert _phase(name) == "Succeeded", kubectl("logs", name)
    kubectl("delete", "pod", name, "--wait")


def _phase(pod: str) -> str:
    """Return the phase of a pod; "" while the API server does not answer."""
    done = subprocess.run(
        ["kubectl", "get", "pod", pod, "--output=jsonpath={.status.phase}", "--request-timeout=5s"],
        capture_output=True, text=True, timeout=PATIENCE, check=False,
    )  # fmt: skip
    return done.stdout if done.returncode == 0 else ""


def stop_processes(word: str, seconds: float) -> str:
    """Return a program that stops all processes whose command contains `word`, and continues them later."""
    return f"""
import os, signal, time
from pathlib import Path
def selected(path):
    try:
        return {word!r} in path.joinpath("cmdline").read_bytes().decode() and int(path.name) != os.getpid()
    except OSError:
        return False
found = [int(path.name) for path in Path("/proc").glob("[0-9]*") if selected(path)]
assert found, "no process of " + {word!r}
for number in found: os.kill(number, signal.SIGSTOP)
time.sleep({seconds})
for number in found: os.kill(number, signal.SIGCONT)
"""


def use_processor(processes: int, seconds: float) -> str:
    """Return a program that keeps this many processes busy."""
    return f"""
import os, time
end = time.monotonic() + {seconds}
for _ in range({processes} - 1):
    if os.fork() == 0: break
while time.monotonic() < end: pass
"""
