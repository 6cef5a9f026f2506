"""Runs a lab with a real kube-proxy, and with pods that have network namespaces of their own.

Tests look at one node, `OBSERVER`.  It has the VIPs, and the clients are on it or send through it.  The tests
write the EndpointSlices themselves, so Kubernetes notices a node's death only in `noticed`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Final, NamedTuple

import trio

from lab.cluster import STOP_TIMEOUT, Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.host.process import LabProcess
from lab.kube import KubePrograms
from lab.kube.server import SERVICE_RANGES
from lab.node.kubelet import SYSTEM
from lab.outside.network import set_gateway
from lab.services import NAMESPACE, POD_NETWORKS
from tests.e2e.dead_nodes.clients import Client
from tests.e2e.dead_nodes.servers import Servers
from tests.e2e.dead_nodes.services import CONDITIONS, Pod, Service
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import eventually, wait_until

OBSERVER: Final = "node-1"
SERVICES: Final = f"/api/v1/namespaces/{NAMESPACE}/services"
SLICES: Final = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
ADVERTISEMENT: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/l2advertisements/lan"
CLUSTER_CIDR: Final = f"--cluster-cidr={','.join(POD_NETWORKS)}"
CALM: Final = {"CRIER_FAILOVER_TIME": "500ms"}
"""On a busy machine, the default lets healthy nodes seem silent, and so changes the pods that are reached."""
BLOCK_GOSSIP_AND_PINGS: Final = """table inet firewall {
    chain input { type filter hook input priority 0
        meta l4proto { tcp, udp } th dport 7946 drop
        icmp type echo-request drop
        icmpv6 type echo-request drop; }
    chain output { type filter hook output priority 0
        meta l4proto { tcp, udp } th dport 7946 drop
        meta l4proto { tcp, udp } th sport 7946 drop; }; }"""


class Addresses(NamedTuple):
    """The addresses of a Service, each in the order of its IP families."""

    cluster_ips: tuple[str, ...]
    vips: tuple[str, ...]


class Site(Cluster):
    """The lab.  Its own methods block."""

    def __init__(
        self, programs: KubePrograms, nodes: int, variables: Mapping[str, str], *, has_bridges: bool
    ) -> None:
        super().__init__(run_directory.create(), ClusterSettings(nodes, (), kube=programs, kube_proxy=True))
        self.variables = variables
        """Further settings of the speakers that start from now on."""
        self.servers = Servers()
        self.clients = {
            OBSERVER: Client(self.lan.nodes[OBSERVER].netns),
            "lan": Client(self.lan.client.netns),
        }
        """The observer, a host on the LAN, and each pod by its name."""
        self._proxy_flags: Sequence[str] = (CLUSTER_CIDR,)
        self._has_bridges = has_bridges

    # -- programs

    async def start_node(self, name: str) -> None:
        self.pods.has_bridges = self._has_bridges
        self.pods.boot(name)  # before kube-proxy, which exits when its node gets other pod ranges
        set_gateway(self.lan.nodes[name], self.lan.control_plane)  # a node needs a route to ClusterIPs
        await super().start_node(name)

    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        variables = {**self._exclude_pod_interfaces(), **CALM, **self.variables, **(more or {})}
        return super().start_speaker(name, variables)

    def _start_endpoints_controller(self) -> None:
        """Leave the EndpointSlices to the tests."""

    def _datapath_command(self, name: str) -> list[str]:
        return [*super()._datapath_command(name), *self._proxy_flags]

    def set_up(self) -> None:
        trio.run(self.start, lambda _: None)
        self.lan.limit_frames()
        only_observer = [{"matchLabels": {"kubernetes.io/hostname": OBSERVER}}]
        self.kubelet.api.merge(ADVERTISEMENT, {"spec": {"nodeSelectors": only_observer}})
        self.route_through_observer(SERVICE_RANGES.split(","))
        self.wait_until_whole()

    def restart_speakers(self, variables: Mapping[str, str]) -> None:
        self.variables = variables
        for node in self.lan.nodes:
            trio.run(self.stop_speaker, node)
            self.start_speaker(node)
        self.wait_until_whole()

    def restart_proxy(self, flags: Sequence[str]) -> None:
        """Start the observer's kube-proxy with these flags, and without the rules of its predecessor."""
        proxy = self.processes.all[f"datapath-{OBSERVER}"]
        proxy.kill_tree()
        trio.run(proxy.wait, STOP_TIMEOUT)
        # kube-proxy has tables for single IP families, in both of its modes.  All others are `inet`.
        netns.nft(self.lan.nodes[OBSERVER].netns, "flush ruleset ip; flush ruleset ip6")
        self._proxy_flags = flags
        self.start_datapath(OBSERVER)

    # -- pods and Services

    def start_pod(self, name: str, node: str) -> Pod:
        pod = self.pods.start(name, node, name)
        self.servers.listen(name, pod.netns, pod.addresses)
        self.clients[name] = Client(pod.netns)
        return Pod(name, node, pod.addresses)

    def start_host_network_pod(self, name: str, node: str) -> Pod:
        host = self.lan.nodes[node]
        pod = Pod(name, node, (str(host.ipv4), str(host.ipv6)))
        self.servers.listen(name, host.netns, pod.addresses)
        return pod

    def create(self, *services: Service) -> dict[str, Addresses]:
        """Create Services, and return their addresses by name."""
        for service in services:
            for each in service.render_slices():
                self.kubelet.api.create(SLICES, each)
            self.kubelet.api.create(SERVICES, service.render())
        return {service.name: self._wait_for_addresses(service) for service in services}

    def delete(self, *services: Service) -> None:
        for service in services:
            self.kubelet.api.delete(f"{SERVICES}/{service.name}")
            for each in service.render_slices():
                self.kubelet.api.delete(f"{SLICES}/{each['metadata']['name']}")

    def _wait_for_addresses(self, service: Service) -> Addresses:
        for attempt in eventually():
            with attempt:
                found = self.kubelet.api.request("GET", f"{SERVICES}/{service.name}")
                vips = [each["ip"] for each in found["status"]["loadBalancer"].get("ingress", ())]
                assert len(vips) == service.has_vips * len(service.families)
        vips.sort(key=lambda vip: service.families.index("IPv6" if ":" in vip else "IPv4"))
        return Addresses(tuple(found["spec"]["clusterIPs"]), tuple(vips))

    def route_through_observer(self, destinations: Sequence[str]) -> None:
        """Let the host on the LAN send its packets for these addresses or networks to the observer."""
        host = self.lan.nodes[OBSERVER]
        routes = (
            f"route replace {each} via {host.ipv6 if ':' in each else host.ipv4}" for each in destinations
        )
        netns.ip(self.lan.client.netns, *routes)

    # -- faults

    @contextmanager
    def cut_off(self, node: str) -> Iterator[None]:
        """Drop all frames from and to a node."""
        self.lan.cut(node, silent=True)
        try:
            yield
        finally:
            self.lan.heal(node)

    @contextmanager
    def noticed(self, node: str) -> Iterator[None]:
        """Mark a node's pods as not ready in all EndpointSlices."""
        api = self.kubelet.api
        before = {
            f"{SLICES}/{each['metadata']['name']}": each["endpoints"] for each in api.get(SLICES)["items"]
        }
        try:
            for path, pods in before.items():
                after = [
                    each | {"conditions": CONDITIONS["unready"]} if each.get("nodeName") == node else each
                    for each in pods
                ]
                api.merge(path, {"endpoints": after})
            yield
        finally:
            for path, pods in before.items():
                api.merge(path, {"endpoints": pods})

    @contextmanager
    def without_gossip_and_pings(self, node: str) -> Iterator[None]:
        """Let a node seem dead to the speakers, while its pods still reply."""
        netns.nft(self.lan.nodes[node].netns, BLOCK_GOSSIP_AND_PINGS)
        try:
            yield
        finally:
            netns.nft(self.lan.nodes[node].netns, "delete table inet firewall")

    # -- the observer's state

    def run_nft(self, *arguments: str) -> str:
        return netns.run("nsenter", f"--net={netns.path(self.lan.nodes[OBSERVER].netns)}", "nft", *arguments)

    def has_table(self) -> bool:
        """Return whether the observer has the speaker's nftables table for dead nodes."""
        items = json.loads(self.run_nft("--json", "list", "tables"))["nftables"]
        return any(item["table"]["name"].endswith("-dead-nodes") for item in items if "table" in item)

    def wait_until_avoided(self, *nodes: str) -> None:
        wait_until(
            lambda: (trio.run(self.status, OBSERVER) or {}).get("avoided_pods"),
            lambda avoided: avoided and avoided["nodes"] == [*nodes],
        )

    def wait_until_down(self, node: str) -> None:
        wait_until(
            lambda: (trio.run(self.status, OBSERVER) or {}).get("members", ()),
            lambda members: any(each["name"] == node and each["down"] for each in members),
        )

    def wait_until_whole(self) -> None:
        """Wait until the cluster is ready, and the observer has no rules for dead nodes."""
        trio.run(self.ready)
        wait_until(lambda: not self.has_table())


@contextmanager
def open_site(
    programs: KubePrograms, nodes: int, variables: Mapping[str, str], *, has_bridges: bool = False
) -> Iterator[Site]:
    site = Site(programs, nodes, variables, has_bridges=has_bridges)
    try:
        with closing(site.servers):
            site.set_up()
            yield site
    finally:
        remove_cluster(site)
