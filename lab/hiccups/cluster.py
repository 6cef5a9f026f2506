"""Runs Crier or MetalLB on three nodes, with all VIPs on the node that gets the faults, the *victim*."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

import trio

from lab.cluster import Cluster, ClusterSettings
from lab.hiccups import speakers
from lab.hiccups.clients import TCP_PORT, UDP_PORT, Clients, find_pod, run_clients
from lab.hiccups.waiting import wait_for
from lab.host import netns
from lab.host.process import LabProcess
from lab.host.run_directory import Run
from lab.lan import NETWORK4
from lab.node.kubelet import slice_manifest, slice_name
from lab.services import NAMESPACE, LabService, ServicePort

NODES: Final = ("node-1", "node-2", "node-3")
VICTIM: Final = NODES[0]
WITHOUT_PERSISTENCE: Final = {"CRIER_KEEP_CONNECTIONS": "false"}
_SLICES: Final = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"


def _make_service(name: str, policy: str, target: int) -> LabService:
    ports = ServicePort("http", "TCP", TCP_PORT, target), ServicePort("echo", "UDP", UDP_PORT, target)
    return LabService(name, ("IPv4",), ports, policy, "", any_pod=True)


CLUSTER: Final = _make_service("cluster", "Cluster", 8090)
LOCAL: Final = _make_service("local", "Local", 8091)
SINGLE: Final = _make_service("single", "Cluster", 8092)
"""Its only pod is on the victim.  The others have a pod on each node."""
SERVICES: Final = (CLUSTER, LOCAL, SINGLE)


class HiccupCluster(Cluster):
    """A cluster whose settings have three nodes and `SERVICES`.  Its own methods block and raise LabError."""

    def __init__(self, run: Run, settings: ClusterSettings, variables: Mapping[str, str]) -> None:
        super().__init__(run, settings)
        self.variables = variables
        """Further environment variables for the next speakers."""
        self.vips: dict[str, str] = {}
        """The VIP of each Service."""
        self._endpoints_log_start = 0

    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        return super().start_speaker(name, {**self.variables, **(more or {})})

    def set_up(self) -> None:
        trio.run(self.start, lambda _: None)
        self.lan.limit_frames()
        for host in self.lan.nodes.values():
            # kube-proxy refuses with ICMP.  Linux limits that for each client, and ours stands for many.
            netns.set_sysctls(host.netns, {"ipv4/icmp_ratelimit": 0})
        only = slice_manifest(SINGLE, "IPv4", [self.lan.nodes[VICTIM]], prefer_same_node=False)
        self.kubelet.api.merge(f"{_SLICES}/{slice_name(SINGLE, 'IPv4')}", {"endpoints": only["endpoints"]})
        if not self.runs_crier:
            self._request_victims_addresses()
        self.vips = {name: vip for name, (vip,) in trio.run(self.addresses).items()}

    def _request_victims_addresses(self) -> None:
        """Give the Services addresses for which MetalLB elects the victim.  It has no other placement."""
        free = (str(NETWORK4[number]) for number in range(210, 251))
        suitable = (address for address in free if elect_like_metallb(address) == VICTIM)
        wanted = {service.name: [next(suitable)] for service in SERVICES}
        for name, (address,) in wanted.items():
            self.kubelet.annotate(name, {"metallb.io/loadBalancerIPs": address})
        wait_for("the requested addresses", lambda: self.kubelet.addresses() == wanted)

    def restart_speakers(self) -> None:
        wait_for("ready pods", self._are_pods_ready)
        speakers.restart(self)

    def settle(self, *, has_persistence: bool) -> None:
        """Wait until all Services work through the victim; with BGP, through all nodes."""
        wait_for("ready pods", self._are_pods_ready)
        speakers.wait_until_ready(self, has_persistence=has_persistence)
        if (router := self.router) is None:
            wait_for(f"all VIPs on {VICTIM}", self._gather_vips)
        else:
            wait_for("all routes", lambda: sum(map(len, router.fib().values())) == len(NODES) * len(SERVICES))
            wait_for("the Services", self._serves)

    @contextmanager
    def watch(self) -> Iterator[Clients]:
        """Run clients during a `with` block, which begins when all their flows work."""
        self._endpoints_log_start = len(self._read_endpoints_log())
        with run_clients(self.lan.client, self.vips.values()) as clients:
            wait_for("the clients' first replies", lambda: not clients.are_waiting(since=0))
            yield clients

    @contextmanager
    def hang(self) -> Iterator[None]:
        """Stop the victim's programs during a `with` block.  Its kernel still replies and forwards."""
        self.lan.freeze(VICTIM)
        try:
            yield
        finally:
            self.lan.thaw(VICTIM)

    def count_unready_pods(self) -> int:
        """Return the most pods that were not ready at once since the start of `watch`."""
        changes = self._read_endpoints_log()[self._endpoints_log_start :]
        counts = re.findall(rf"{slice_name(CLUSTER, 'IPv4')}: (\d+) ready", changes)
        return len(NODES) - min(map(int, counts), default=len(NODES))

    def list_moved(self) -> list[str]:
        """Return the Services whose packets the client does not send to the victim.  Only for layer 2."""
        entries = netns.run("ip", "-n", self.lan.client.netns, "neigh").splitlines()
        on_victim = {entry.split()[0] for entry in entries if self.lan.nodes[VICTIM].mac in entry}
        return [name for name, vip in self.vips.items() if vip not in on_victim]

    def read_timeouts(self) -> list[float]:
        """Return the seconds of silence that each of the victim's watchers allows it."""
        timeouts = (each["dataplane"]["failure_timeouts"] for each in speakers.read_statuses(self) if each)
        return [each[VICTIM] for each in timeouts if VICTIM in each]

    def _gather_vips(self) -> bool:
        """Ask for all VIPs on the victim.  Return whether they work there."""
        if self.runs_crier:
            for name in self.vips:
                service = self.kubelet.api.request("GET", f"/api/v1/namespaces/{NAMESPACE}/services/{name}")
                if service["metadata"].get("annotations", {}).get("crier.dev/node") != VICTIM:
                    self.kubelet.place(name, VICTIM)  # a pinned VIP would return by itself, and hide harm
            owners = [vip["owner"] for each in speakers.read_statuses(self) for vip in each.get("vips", ())]
            if owners != [VICTIM] * len(NODES) * len(SERVICES):
                return False
        netns.ip(self.lan.client.netns, "neigh flush dev eth0")
        return self._serves() and not self.list_moved()

    def _serves(self) -> bool:
        return all(find_pod(self.lan.client, vip) for vip in self.vips.values())

    def _are_pods_ready(self) -> bool:
        slices = self.kubelet.api.request("GET", _SLICES)["items"]
        return all(endpoint["conditions"]["ready"] for each in slices for endpoint in each["endpoints"])

    def _read_endpoints_log(self) -> str:
        return self.processes.all["endpoints"].log.read_text(encoding="utf-8")


def elect_like_metallb(address: str) -> str:
    return min(NODES, key=lambda node: hashlib.sha256(f"{node}#{address}".encode()).digest())
