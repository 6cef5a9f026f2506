"""Tests on random network topologies that the verdict of `crier why` agrees with real traffic.

For each topology, it rewires a small lab cluster, creates one Service for inbound traffic and one whose
pods send from its address (egress), and makes real connections.  `verdicts.py` compares their results with
what `crier why` says.  `tests/e2e/long/verdicts.py` is the command.

A verdict counts as false only if it stays so for `VERDICT_TIMEOUT`, while the connections are tried again and
again.  So a busy machine causes no false alarm.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from itertools import count
from typing import Final, NamedTuple

import trio

from crier.inspect.local_probe import REACH_APPLICATION
from crier.kube import resources
from crier.kube.model.annotations import (
    ALLOW_SHARED_IP,
    EGRESS_ANNOTATION,
    EGRESS_EXCEPT_ANNOTATION,
    LOAD_BALANCER_IPS,
    PREFIX,
    SHARE_LOCAL_ANNOTATION,
)
from crier.kube.model.gateways import GATEWAYS_ANNOTATION
from lab.cluster import Cluster, ClusterSettings
from lab.errors import LabError
from lab.faults.stage import Stage
from lab.faults.tools import Tools
from lab.faults.verdicts import (
    OutboundResult,
    Served,
    check_harmless_inbound,
    check_idle,
    check_inbound,
    check_outbound,
    check_warnings,
)
from lab.faults.wiring import FAR_POD, LANS, VLAN, VLAN_INTERFACE, Rewiring, make_switch_stateful, server_of
from lab.host import run_directory
from lab.nemesis.topology import Platform, Topology
from lab.node.kubelet import slice_manifest
from lab.node.plugin.settings import PluginSettings
from lab.node.pod_network import Pod
from lab.outside.calls import Call, ask
from lab.outside.network import GATEWAY_NUMBER, NARROW_SERVER, SERVER
from lab.outside.server import SERVING
from lab.rest import Object
from lab.senders import wait_for_senders
from lab.services import CATALOGUE, POOL, ROUTED_POOL, LabService, ServicePort

VERDICT_TIMEOUT: Final = 90.0
TRAFFIC_TIME: Final = 12.0
"""Seconds for which the pods send before `crier why` runs.  Crier needs two scans of conntrack."""
CALL_TIMEOUT: Final = 3.0
DEAD_SERVER: Final = "192.0.2.77"
UDP_SINKS: Final = ("192.0.2.78", "192.0.2.79", "192.0.2.80")
BACKENDS: Final = CATALOGUE["dual"]
"""A Service with a backend on each node.  All Services of the test use these backends as their pods."""
OFF_SUBNET: Final = ("10.99.0.200-10.99.0.250", "fd00:99::200-fd00:99::250")
POOL_NAME: Final = "drawn"
CLOSED_PORT: Final = 9
"""A port on which no backend listens."""


class Result(NamedTuple):
    """For one topology: a sentence for each false verdict, and the conclusions that `crier why` has
    printed.
    """

    false_verdicts: list[str]
    conclusions: list[str]


class _Cluster(Cluster):
    """A cluster with the nodes, the routing and the network plugin of a platform."""

    def __init__(self, platform: Platform) -> None:
        plugin = PluginSettings(health=True, drops_other_ports=platform.plugin == "ebpf-dropping")
        settings = ClusterSettings(
            1 if platform.single_node else 2,
            (BACKENDS,),
            router="bird" if platform.bgp else "",
            plugin=None if platform.plugin == "netfilter" else plugin,
            failover_time="2s",
            egress=True,
        )
        super().__init__(run_directory.create(), settings)
        self._platform = platform

    async def start_controller(self) -> None:
        if self._platform.stateful_switch:  # before Crier tests the paths between the nodes
            make_switch_stateful(self.lan.switch)
        await super().start_controller()


@contextmanager
def open_search(platform: Platform) -> Iterator[Search]:
    """Start a cluster for the topologies of one platform.  Raises LabError."""
    cluster = _Cluster(platform)
    try:
        trio.run(cluster.start, lambda _: None)
        yield Search(cluster)
    finally:
        cluster.run.remove()
        for process in cluster.processes.all.values():
            process.popen.wait(VERDICT_TIMEOUT)


class Search:
    """Tests one topology after the other on a running cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._stage, self._wiring = cluster, Stage(cluster), Rewiring(cluster)
        self._tools = Tools(cluster.run.directory / "kubeconfig-nodes")
        self._numbers = count(1)
        self._undo = ExitStack()
        servers = list(self._wiring.start_servers())
        self._wait("the servers", lambda: all(each.has_logged(SERVING) for each in servers))
        trio.run(partial(cluster.ready, has_persistence=None))

    def examine(self, topology: Topology) -> Result:
        """Test one topology, and leave the cluster ready for the next."""
        result = self._examine(topology)
        if topology.dead_node:
            with self._wiring.apply(Topology(platform=topology.platform)), ExitStack() as self._undo:
                self._wait_until_serving("node-2")
        return result

    def _examine(self, topology: Topology) -> Result:
        self._annotate_pools(topology)
        with self._wiring.apply(topology), ExitStack() as self._undo:
            number = next(self._numbers)
            self._add_pool(topology)
            web = self._add_inbound(topology, number)
            mail, pods = self._add_outbound(topology, number)
            if topology.dead_node:
                self._undo.enter_context(self._wiring.cut_off("node-2"))
            deadline = time.monotonic() + VERDICT_TIMEOUT
            while True:
                is_last = time.monotonic() > deadline
                result = self._compare(topology, web, mail, pods)
                if is_last or not result.false_verdicts:
                    return result

    def _wait_until_serving(self, node: str) -> None:
        """Wait until a node serves a new Service.  After a cut, its watches need a while to catch up."""
        probe = LabService(f"probe-{next(self._numbers)}", ("IPv4",), BACKENDS.ports[:1], "Local", "")
        self._add_service(probe, [node], {})
        self._wait(node, lambda: self._stage.serves(probe.name))

    def _annotate_pools(self, topology: Topology) -> None:
        api, pools = self._stage.api, resources.IP_ADDRESS_POOLS
        patch = {"metadata": {"annotations": {GATEWAYS_ANNOTATION: self._wiring.describe_gateways(topology)}}}
        for pool in api.request("GET", pools.path())["items"]:
            api.merge(pools.path(pool["metadata"]["namespace"], pool["metadata"]["name"]), patch)

    def _create(self, kind: str, manifest: Object) -> None:
        """Create an API object, which is deleted after the current topology."""
        self._stage.create(kind, manifest)
        self._undo.callback(
            self._stage.api.delete, self._stage.path(f"{kind}/{manifest['metadata']['name']}")
        )

    def _add_pool(self, topology: Topology) -> None:
        if not topology.pool:
            return
        on_vlan = topology.pool != "off-subnet"
        gateways = {GATEWAYS_ANNOTATION: f"{VLAN[GATEWAY_NUMBER]}/{VLAN.prefixlen}"} if on_vlan else {}
        pool = {"addresses": _list_ranges(topology), "autoAssign": False}
        self._create("pool", {"metadata": {"name": POOL_NAME, "annotations": gateways}, "spec": pool})
        advertisement = {"ipAddressPools": [POOL_NAME], "interfaces": [VLAN_INTERFACE] if on_vlan else []}
        self._create("l2advertisement", {"metadata": {"name": POOL_NAME}, "spec": advertisement})

    def _add_service(
        self, service: LabService, nodes: Iterable[str], annotations: Mapping[str, str], unnamed: int = 0
    ) -> None:
        """Create a Service.  The targetPort of the port `unnamed` is a name that its pods lack."""
        manifest, hosts = service.manifest(prefer_same_node=False), self._cluster.lan.nodes
        manifest["metadata"]["annotations"] = annotations
        for port in manifest["spec"]["ports"]:
            if port["port"] == unnamed:
                port["targetPort"] = "missing"
        self._create("service", manifest)
        of_pods = replace(service, ports=tuple(port for port in service.ports if port.port != unnamed))
        for family in service.families:
            endpoints = slice_manifest(of_pods, family, map(hosts.__getitem__, nodes), prefer_same_node=False)
            self._create("endpoints", endpoints)
        self._wait("the address", lambda: bool(self._stage.addresses(service.name)))

    def _add_inbound(self, topology: Topology, number: int) -> str:
        """Create the Service whose verdict is about clients, and the one that shares its addresses."""
        is_apart, nodes = topology.sharing == "apart", list(self._cluster.lan.nodes)
        ports = tuple(_list_ports(topology))
        web = LabService(f"web-{number}", topology.families, ports, "Local" if is_apart else "Cluster", "")
        annotations = _request(_list_ranges(topology), topology.families, 2 * number)
        if topology.sharing:
            annotations |= {PREFIX + ALLOW_SHARED_IP: web.name, SHARE_LOCAL_ANNOTATION: str(is_apart).lower()}
            other = replace(web, name=f"other-{number}", ports=(replace(BACKENDS.ports[0], port=81),))
            self._add_service(other, nodes[:1] if is_apart else nodes, annotations)
        unnamed = topology.faulty_port_number if topology.port_fault == "unnamed" else 0
        self._add_service(web, nodes[1:] if is_apart else nodes, annotations, unnamed)
        return web.name

    def _add_outbound(self, topology: Topology, number: int) -> tuple[str, list[Pod]]:
        """Create a Service with egress, and its pods."""
        cluster = self._cluster
        mail = LabService(f"mail-{number}", ("IPv4",), BACKENDS.ports[:1], "Cluster", "")
        nodes = [] if topology.workload == "no-pods" else list(cluster.lan.nodes)
        ranges = _list_ranges(replace(topology, pool="") if topology.pool == "off-subnet" else topology)
        exempt = ",".join(str(LANS[lan]) for lan in topology.exempt_lans)
        egress: dict[str, str] = {EGRESS_ANNOTATION: "true", EGRESS_EXCEPT_ANNOTATION: exempt}
        self._add_service(mail, nodes, egress | _request(ranges, mail.families, 2 * number + 1))
        pods = [cluster.pods.start(f"{mail.name}-{node}", node, mail.name) for node in nodes]
        for pod in pods:
            self._undo.callback(cluster.pods.remove, pod)
        trio.run(wait_for_senders, cluster, pods)
        return mail.name, pods

    def _compare(self, topology: Topology, web: str, mail: str, pods: Sequence[Pod]) -> Result:
        """Make connections in both directions, run `crier why` for both Services, and compare the results."""
        stage, client = self._stage, self._cluster.lan.client.netns
        outside = self._cluster.run.netns("outside")
        outcomes: list[OutboundResult] = []
        traffic_ends = time.monotonic() + TRAFFIC_TIME
        while topology.workload.startswith("calls") and time.monotonic() < traffic_ends:
            outcomes = self._call_servers(topology, pods, stage.addresses(mail)[0])
            time.sleep(1)
        outbound = self._tools.run_json(client, "why", mail, "--no-client-test")
        local, routed = (
            frozenset(protocol for protocol in topology.protocols if stage.serves(web, host, protocol))
            for host in (client, outside)
        )
        host = outside if topology.port_fault == "router-filter" else client
        inbound = self._tools.run_json(host, "why", web)
        thorough = self._tools.run_json(host, "why", web, REACH_APPLICATION)
        found = [
            *check_harmless_inbound(inbound, topology, Served(local, routed)),
            *(
                f"{REACH_APPLICATION}: {each}"
                for each in check_inbound(thorough, topology, Served(local, routed))
            ),
            *(check_outbound(outbound, outcomes) if pods else check_idle(outbound)),
        ]
        if topology.is_documented and local == routed == {*topology.protocols}:
            # `check_outbound` judges egress, and a Service without pods gets a hint
            found += check_warnings(self._tools.run_json(client, "doctor"), ignored=("egress", "endpoints"))
        return Result(found, [inbound["conclusion"], outbound["conclusion"]])

    def _call_servers(self, topology: Topology, pods: Sequence[Pod], vip: str) -> list[OutboundResult]:
        """Connect from each pod to each server, and return which source address each server has seen."""
        lans = [lan for lan in range(1, topology.lans + 1) if lan not in topology.exempt_lans]
        servers = SERVER[0], NARROW_SERVER[0], *map(server_of, lans)
        servers = servers[:1] if topology.workload == "calls-to-one-server" else servers
        with ExitStack() as calls:
            expected = {calls.enter_context(Call(pod, server)): vip for pod in pods for server in servers}
            expected |= {calls.enter_context(Call(pod, FAR_POD)): pod.addresses[0] for pod in pods}
            for pod in pods if topology.workload == "calls-and-dead-ends" else ():
                calls.enter_context(Call(pod, DEAD_SERVER))
                for sink in UDP_SINKS:
                    calls.enter_context(Call(pod, sink, "UDP")).send()
            replies = ask(expected, CALL_TIMEOUT)
        return [
            OutboundResult(call.pod.node, call.server, source, replies[call].address)
            for call, source in expected.items()
        ]

    def _wait(self, what: str, condition: Callable[[], bool]) -> None:
        if not trio.run(self._stage.wait, condition, 2 * VERDICT_TIMEOUT):
            raise LabError(f"waited {2 * VERDICT_TIMEOUT:g} s for {what}")


def _list_ports(topology: Topology) -> Iterator[ServicePort]:
    """Yield the ports of the Service under test.  All ports of a protocol lead to the same backend."""
    closed = topology.faulty_port_number if topology.port_fault == "closed" else 0
    for backend in (each for each in BACKENDS.ports if each.protocol in topology.protocols):
        for port in topology.list_ports(backend.protocol):
            target = CLOSED_PORT if port == closed else backend.target
            yield ServicePort(f"port-{port}", backend.protocol, port, target)


def _list_ranges(topology: Topology) -> Sequence[str]:
    """Return the addresses of the pool, first the range for IPv4."""
    if topology.pool:
        return OFF_SUBNET if topology.pool == "off-subnet" else (f"{VLAN[200]}-{VLAN[250]}",)
    return ROUTED_POOL if topology.platform.bgp else POOL


def _request(ranges: Sequence[str], families: Iterable[str], number: int) -> dict[str, str]:
    """Return the annotation for addresses that no Service has had lately, so that no old evidence counts."""
    firsts = (ip_address(ranges[family == "IPv6"].partition("-")[0]) for family in families)
    return {PREFIX + LOAD_BALANCER_IPS: ",".join(str(first + 2 + number % 40) for first in firsts)}
