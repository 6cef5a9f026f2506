"""Plays the story of a site in the lab with one product, and tries its clients after each event.

Each node serves from its own pod, so only the announcement decides whether a client is served.  Kubernetes
notices nothing, as in the first 40 s of a real fault, and a speaker that ends is not restarted.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Collection
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from lab.cluster import START_TIMEOUT, Cluster, ClusterSettings, Programs
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.run_directory import Run
from lab.lan import Host
from lab.node.kubelet import SYSTEM, slice_manifest, speaker_pod
from lab.rest import Object
from lab.services import NAMESPACE, LabService, ServicePort, pool_manifests
from lab.sites.site import Node, Service, Site, Visit, make_addresses
from lab.sites.wiring import Wires, make_pod_addresses

PORT: Final = ServicePort("http", "TCP", 80, 8080)
CONNECT_TIME: Final = 0.5
ROUND_INTERVAL: Final = 0.3
REACTION_TIME: Final = 1.5
"""Seconds after an event in which clients only listen, so that a wrong gratuitous ARP reaches them."""
STEADY_ROUNDS: Final = 6
"""A client is served *steadily* if this many connections in a row work: the first half with what it has
heard until then, and the others with an empty neighbor table."""


class SiteCluster(Cluster):
    """A cluster with the wiring of a site, in which `apply` starts the speakers."""

    def __init__(self, run: Run, settings: ClusterSettings, site: Site) -> None:
        super().__init__(run, settings)
        self.site = replace(site, nodes=tuple(replace(each, has_speaker=False) for each in site.nodes))
        self._wires: Wires | None = None

    @property
    def wires(self) -> Wires:
        self._wires = self._wires or Wires(self.run, self.lan, self.site)
        return self._wires

    def _announcement(self) -> list[Object]:
        pool, advertisement = pool_manifests(SYSTEM, self.site.advertised)
        bounds = zip(make_addresses(self.site.pool, 200), make_addresses(self.site.pool, 250), strict=True)
        return [pool | {"spec": {"addresses": ["-".join(each) for each in bounds]}}, advertisement]

    def _start_endpoints_controller(self) -> None:
        """Write the Services and their EndpointSlices once."""
        for service in self.site.services:
            self._create(service)

    def _create(self, service: Service) -> None:
        families = tuple("IPv6" if ":" in each else "IPv4" for each in service.vips)
        shape = LabService(service.name, families, (PORT,), "Local" if service.is_local else "Cluster", "")
        manifest = shape.manifest(prefer_same_node=True)
        manifest["metadata"]["annotations"] = {"metallb.io/loadBalancerIPs": ",".join(service.vips)}
        self.kubelet.api.create(f"/api/v1/namespaces/{NAMESPACE}/services", manifest)
        nodes = [each for each in self.site.nodes if each.name in service.pod_nodes]
        for family in families:
            hosts = (self.lan.nodes[each.name] for each in nodes)
            pods = slice_manifest(shape, family, hosts, prefer_same_node=True)
            for endpoint, node in zip(pods["endpoints"], nodes, strict=True):
                endpoint["addresses"] = [make_pod_addresses(node.number)[family == "IPv6"]]
            self.kubelet.api.create(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices", pods)

    def _find_node(self, name: str) -> Node:
        return next(each for each in self.site.nodes if each.name == name)

    def _backend_command(self, host: Host) -> list[str]:
        addresses = (f"--address={each}" for each in make_pod_addresses(self._find_node(host.name).number))
        port = f"--tcp={PORT.target}={NAMESPACE}/any"
        return [sys.executable, "-m", "lab.node.backend", f"--node={host.name}", *addresses, port]

    async def start_node(self, name: str) -> None:
        host = self.lan.nodes[name]
        self.wires.boot(self._find_node(name))
        self.host_files(name).create()
        self.processes.start(f"backend-{name}", self._backend_command(host), namespace=host.netns)
        self.start_datapath(name)

    async def apply(self, site: Site) -> None:
        """Let an event happen, and wait until the speakers that it starts run."""
        before, self.site, started = self.site, site, []
        for old, node in zip(before.nodes, site.nodes, strict=True):
            if old.is_on and not node.is_on:
                self.wires.cut_further_ports(old)
                self.power_off(node.name)
            elif node.is_on and not old.is_on:
                self.lan.power_on(node.name)
                await self.start_node(node.name)
            elif old.interfaces != node.interfaces:
                self.wires.change(old, node)
            if node.is_on and node.has_speaker and not (old.is_on and old.has_speaker):
                self.kubelet.run_pod(speaker_pod(node.name), "speaker", self.lan.nodes[node.name])
                self.kubelet.mount_secret(node.name)
                self.start_speaker(node.name)
                started.append(node.name)
        deadline = time.monotonic() + START_TIMEOUT
        for name in started if self.runs_crier else ():
            while not ((status := await self.status(name)) and status["joined"]):
                if time.monotonic() > deadline or not self.speaker(name).running:
                    raise LabError(f"the speaker of {name} does not start:\n{self.speaker(name).tail()}")
                await trio.sleep(ROUND_INTERVAL)
        await trio.sleep(REACTION_TIME)

    async def find_unserved(self, visits: Collection[Visit], patience: float) -> set[Visit]:
        """Return the visits that do not work steadily, as soon as there are none, or after some seconds."""
        deadline = time.monotonic() + patience
        while True:
            is_last, failed = time.monotonic() >= deadline, set[Visit]()
            for number in range(STEADY_ROUNDS if visits else 0):
                self.wires.forget_neighbors(everywhere=2 * number >= STEADY_ROUNDS)
                failed |= set(visits) - await trio.to_thread.run_sync(self._visit, visits)
                await trio.sleep(ROUND_INTERVAL)
                if failed and not is_last:
                    break
            if is_last or not failed:
                return failed

    def _visit(self, visits: Collection[Visit]) -> set[Visit]:
        """Open a connection for each visit at once.  Return those that work."""
        with ExitStack() as stack:
            sockets = {}
            for visit in visits:
                family = socket.AF_INET6 if ":" in visit.vip else socket.AF_INET
                client = self.wires.clients[visit.client]
                sockets[visit] = sock = stack.enter_context(
                    netns.open_socket(client, family, socket.SOCK_STREAM)
                )
                sock.setblocking(False)
                sock.connect_ex((visit.vip, PORT.port))
            deadline = time.monotonic() + CONNECT_TIME
            return {visit for visit, sock in sockets.items() if _gets_response(sock, deadline)}

    def ask_why(self, service: str) -> str:
        """Return the first line of `crier why`, on the host of the API server."""
        crier = Path(self.programs.speaker[0]).with_name("crier")
        command = [
            "nsenter",
            f"--net={netns.path(self.lan.control_plane.netns)}",
            str(crier),
            "why",
            service,
            "--timeout=2",
        ]
        variables = {"KUBECONFIG": str(self._node_kubeconfig), "PATH": os.environ["PATH"], "COLUMNS": "999"}
        done = subprocess.run(
            command, env=variables, capture_output=True, text=True, check=False, timeout=120
        )
        if not done.stdout:
            raise LabError(f"crier why has no verdict: {done.stderr}")
        return done.stdout.partition("\n")[0]


def _gets_response(sock: socket.socket, deadline: float) -> bool:
    with suppress(OSError):
        sock.settimeout(max(0.01, deadline - time.monotonic()))
        sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
        sock.settimeout(CONNECT_TIME)
        return sock.recv(4096).startswith(b"HTTP")
    return False


@asynccontextmanager
async def open_site(
    site: Site, product: ClusterSettings, crier: Programs | None = None
) -> AsyncIterator[SiteCluster]:
    """Start a site without its speakers.  `product`: the settings that select the programs.

    `crier`: the programs of another version, instead of the installed ones.
    """
    with run_directory.create() as run:
        cluster = SiteCluster(run, replace(product, nodes=len(site.nodes), fabric=site.has_fabric), site)
        cluster.programs = crier or cluster.programs
        try:
            await cluster.start(lambda _: None)
            yield cluster
        finally:
            run.remove()
            for process in cluster.processes.all.values():
                process.popen.wait()
