"""Starts lab pods that use egress: they send from the address of their LoadBalancer Service (SNAT).

The demo, the chaos test and the benchmarks use these pods, called senders.  The speaker sets up the SNAT and
lists the senders in its `/status`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import trio

from crier.kube.model.annotations import EGRESS_ANNOTATION
from lab.cluster import START_TIMEOUT, Cluster
from lab.errors import LabError
from lab.node.pod_network import Pod
from lab.rest import Object

POLL_INTERVAL: Final = 0.1


async def start_senders(cluster: Cluster, service: str, nodes: Iterable[str]) -> list[Pod]:
    """Turn egress on for a Service, and start a pod of it on each of these nodes.  Raises LabError."""
    annotations: dict[str, str] = {EGRESS_ANNOTATION: "true"}
    await trio.to_thread.run_sync(cluster.kubelet.annotate, service, annotations)
    pods = [
        await trio.to_thread.run_sync(cluster.pods.start, f"{service}-{node}", node, service)
        for node in nodes
    ]
    await wait_for_senders(cluster, pods)
    return pods


async def wait_for_senders(cluster: Cluster, pods: Iterable[Pod]) -> None:
    """Wait until the speakers say that these pods send from the address.  Raises LabError."""
    for pod in pods:
        await wait_for_status(cluster, pod.node, f"let {pod.name} send", partial(_has_sender, pod))


def list_senders(status: Object) -> list[str]:
    """Return the names of the pods with egress in a speaker's `/status`."""
    return [name for service in status["egress"]["services"] for name in service["pods"]]


def _has_sender(pod: Pod, status: Object) -> bool:
    return pod.name in list_senders(status)


async def wait_for_status(
    cluster: Cluster, node: str, what: str, condition: Callable[[Object], bool]
) -> None:
    """Wait until a speaker's `/status` meets a condition.  Raises LabError, which says `what` it must do."""
    with trio.move_on_after(START_TIMEOUT):
        while True:
            if (status := await cluster.status(node)) is not None and condition(status):
                return
            await trio.sleep(POLL_INTERVAL)
    raise LabError(f"waited {START_TIMEOUT:g} s for the speaker of {node} to {what}")
