"""Adapts the Service and the pod of `crier verify` to the drill."""

from __future__ import annotations

import inspect
from typing import Any, Final

from crier.kube.model.annotations import BALANCE_ANNOTATION, CHOSEN_NODE_ANNOTATION, NODE_ANNOTATION
from crier_cli.drill import backend
from crier_cli.verify import objects
from crier_cli.verify.objects import BACKEND, BACKEND_PORT, Target

FIELD_MANAGER: Final = "crier-drill"
"""It is not the controller's name, so the chosen node counts as a user's pin, which planned moves obey."""


def service(name: str, target: Target, lb_class: str) -> dict[str, Any]:
    """Return a Service that selects no pod yet.  Otherwise the first ready pod would attract the VIP."""
    manifest = objects.service(target, lb_class)
    manifest["metadata"]["name"] = name
    manifest["metadata"]["annotations"][BALANCE_ANNOTATION] = "false"
    manifest["spec"] |= {"externalTrafficPolicy": "Local", "selector": {"app": "none"}}
    return manifest


def announcement(node: str | None) -> dict[str, Any]:
    """Return the patch with which the Service selects its pods, and is pinned to a node."""
    annotations = {NODE_ANNOTATION: node, CHOSEN_NODE_ANNOTATION: None}
    return {"metadata": {"annotations": annotations}, "spec": {"selector": {"app": BACKEND}}}


def pod(name: str, node: str, image: str, lifetime: int) -> dict[str, Any]:
    """Return the server for one node.  It starts again when the node has booted."""
    manifest = objects.backend_pod(node, image)
    manifest["metadata"]["name"] = name
    manifest["spec"] |= {"restartPolicy": "Always", "activeDeadlineSeconds": lifetime}
    (container,) = manifest["spec"]["containers"]
    container["command"][1:] = ["-c", inspect.getsource(backend), str(BACKEND_PORT), node]
    container["resources"]["requests"]["cpu"] = "50m"
    container["readinessProbe"] = {"tcpSocket": {"port": BACKEND_PORT}, "periodSeconds": 1}
    return manifest
