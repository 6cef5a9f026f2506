"""The lab's API server with the objects of a large cluster, in a network namespace of its own.

A tenth of the Services has the policy Local.  Each Service has endpoints on three nodes.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Final

import trio

from crier.kube import resources
from crier.kube.model.annotations import ALLOCATED_FROM, NODE_ANNOTATION
from crier.kube.model.node_facts import NODE_SUBNETS_ANNOTATION, facts_document
from crier.kube.model.states import NODE_NAME_LABEL
from crier.kube.resources import Resource
from lab.api.cluster import new_cluster
from lab.api.server import HttpServer
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.process import read_cpu_seconds
from lab.kubeconfig import write_kubeconfig
from lab.node.kubelet import pod_manifest
from lab.rest import Object, Rest
from speaker.controlplane.status.service_statuses import L2_STATUS, new_object, status_patch

SYSTEM: Final = "metallb-system"
SUBNET: Final = "10.0.0.0/8"
API_PORT: Final = 6443
FIRST_PORT: Final = 20000
"""The port on which the first speaker serves its documents."""
MEMORY_LIMIT: Final = 512
"""MiB for a pod of the controller or of a speaker, as in the manifests."""


def name_node(number: int) -> str:
    return f"worker-{number:04}.rack.example"


def address_node(number: int) -> str:
    return str(IPv4Address("10.100.0.1") + number)


def address_vip(number: int) -> str:
    return str(IPv4Address("10.200.0.1") + number)


def make_pod(name: str, component: str, number: int, address: str) -> Object:
    pod = pod_manifest(SYSTEM, name, component, name_node(number))
    pod["spec"]["containers"][0]["args"] = [f"--port={FIRST_PORT + number}"] if component == "speaker" else []
    ready = [{"type": "Ready", "status": "True"}]
    return pod | {"status": {"phase": "Running", "podIP": address, "conditions": ready}}


def _list_objects(nodes: int, vips: int) -> Iterator[tuple[Resource, str, Object]]:
    """Yield kind, namespace and object."""
    yield resources.NAMESPACES, "", {"metadata": {"name": SYSTEM}}
    yield resources.SERVICE_ACCOUNTS, SYSTEM, {"metadata": {"name": "crier-viewer"}}
    yield resources.PODS, SYSTEM, make_pod("controller", "controller", 0, "127.0.0.1")
    pool = {"metadata": {"name": "all"}, "spec": {"addresses": ["10.200.0.0/16"]}}
    yield resources.IP_ADDRESS_POOLS, SYSTEM, pool
    yield resources.L2_ADVERTISEMENTS, SYSTEM, {"metadata": {"name": "all"}, "spec": {}}
    for number in range(nodes):
        yield from list_node(number, name_node(number), address_node(number))
    for number in range(vips):
        yield from list_service(number, [name_node((number + 7 * step) % nodes) for step in range(3)])


def list_node(
    number: int, name: str, pod_address: str, subnet: str = SUBNET
) -> Iterator[tuple[Resource, str, Object]]:
    """Yield a Node, and the objects of its speaker."""
    status = {"addresses": [{"type": "InternalIP", "address": address_node(number)}]}
    yield resources.NODES, "", {"metadata": {"name": name, "labels": {"host": name}}, "status": status}
    pod = make_pod(f"speaker-{name}", "speaker", number, pod_address)
    pod["spec"]["nodeName"] = name
    yield resources.PODS, SYSTEM, pod
    facts = {NODE_SUBNETS_ANNOTATION: f"{subnet}=eth0"}
    yield resources.LEASES, SYSTEM, facts_document(name, name, facts, {}, ())
    state = {"metadata": {"name": f"speaker-{name}", "labels": {NODE_NAME_LABEL: name}}}
    yield resources.CONFIGURATION_STATES, SYSTEM, state


def list_service(number: int, nodes: list[str]) -> Iterator[tuple[Resource, str, Object]]:
    name, is_local = f"s{number}", number % 10 == 9
    port = {"port": 80, "protocol": "TCP"}
    service = {
        "metadata": {"name": name, "annotations": {NODE_ANNOTATION: nodes[0], ALLOCATED_FROM: "all"}},
        "spec": {
            "type": "LoadBalancer", "ports": [port], "clusterIPs": ["10.96.0.2"], "ipFamilies": ["IPv4"],
            "externalTrafficPolicy": "Local" if is_local else "Cluster",
        },
        "status": {"loadBalancer": {"ingress": [{"ip": address_vip(number)}]}},
    }  # fmt: skip
    yield resources.SERVICES, "default", service
    ends = [{"addresses": [f"10.50.0.{at + 1}"], "nodeName": node} for at, node in enumerate(nodes)]
    meta = {"name": name, "labels": {"kubernetes.io/service-name": name}}
    endpoints = {"metadata": meta, "addressType": "IPv4", "endpoints": ends, "ports": [port]}
    yield resources.ENDPOINT_SLICES, "default", endpoints
    status = new_object(L2_STATUS, f"default/{name}", nodes[0], None)
    status["metadata"]["name"] = name
    yield (
        resources.SERVICE_L2_STATUSES,
        SYSTEM,
        status | status_patch(L2_STATUS, f"default/{name}", nodes[0], ()),
    )


async def serve(contents: Iterable[tuple[Resource, str, Object]]) -> None:
    """Run the API server with these objects.  It prints a line when it listens."""
    cluster = new_cluster(seed=0, now=time.time(), metallb_crds=True)
    for kind, namespace, body in contents:
        meta = body["metadata"]
        meta |= {"uid": meta["name"], "creationTimestamp": "2026-01-01T00:00:00Z"}
        meta |= {"namespace": namespace} if namespace else {}
        stored = f"{kind.plural}.{kind.api_version.rpartition('/')[0]}".rstrip(".")
        whole = {"apiVersion": kind.api_version, "kind": kind.kind, **body}
        cluster.store.put(stored, (namespace, meta["name"]), whole)
    listener = trio.socket.from_stdlib_socket(socket.create_server(("127.0.0.1", API_PORT), backlog=256))
    print(flush=True)
    await HttpServer(cluster.handler, cluster.faults, clock=time.time).serve([listener])


@dataclass(frozen=True)
class Stage:
    directory: Path
    api: Rest
    processes: list[subprocess.Popen[bytes]]

    def start(self, module: str, *arguments: object, **options: Any) -> subprocess.Popen[bytes]:
        """Start a Python module as a process.  `options`: those of `Popen`; `env` adds variables."""
        return self.start_command((sys.executable, "-m", module, *map(str, arguments)), **options)

    def start_command(self, command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        env = {"KUBECONFIG": str(self.directory / "kubeconfig"), "METALLB_NAMESPACE": SYSTEM}
        options = {"stdout": subprocess.DEVNULL, **options, "env": os.environ | env | options.get("env", {})}
        self.processes.append(subprocess.Popen(command, **options))
        return self.processes[-1]

    def start_server(self, module: str, *arguments: object) -> None:
        """Start a process, and wait for its first line."""
        output = self.start(module, *arguments, stdout=subprocess.PIPE).stdout
        if output is None or not output.readline():
            raise LabError(f"{module} has ended")


def play[T](nodes: int, vips: int, work: Callable[[Stage], T], *, server: str = __name__) -> T:
    """Start the API server, and return the result of `work`, which runs in the same network namespace.

    `server`: the module that calls `serve`.
    """

    def run_inside() -> T:
        stage.start_server(server, nodes, vips)
        return work(stage)

    with run_directory.create() as run:
        url, namespace = f"http://127.0.0.1:{API_PORT}", run.netns("large")
        stage = Stage(run.directory, Rest(url), [])
        write_kubeconfig(run.directory / "kubeconfig", url)
        netns.add(namespace)
        netns.set_link(namespace, "lo", up=True)
        try:
            return netns.inside(namespace, run_inside)
        finally:
            for process in reversed(stage.processes):
                with process:
                    process.kill()


def read_peak(pid: int) -> float:
    """Return the most memory that a process has used, in MiB."""
    return int(Path(f"/proc/{pid}/status").read_text("utf-8").partition("VmHWM:")[2].split()[0]) / 1024


def wait_for_rest(pid: int, longest: float = 60.0) -> None:
    """Wait until a process is nearly idle for a second."""
    end, before = time.monotonic() + longest, -1.0
    while (used := read_cpu_seconds(pid)) - before > 0.05 and time.monotonic() < end:
        before = used
        time.sleep(1.0)


if __name__ == "__main__":
    trio.run(serve, _list_objects(int(sys.argv[1]), int(sys.argv[2])))
