"""Searches drawn topologies for false verdicts of `crier why`.  `tests/e2e/long/verdicts.py` is the command.

A verdict is false only if it stays so for `PATIENCE`, while the real connections are measured again and
again.  So a busy machine causes no false alarm.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from ipaddress import ip_address
from itertools import count
from typing import Final, NamedTuple

import trio

from crier.kube import resources
from crier.kube.model.annotations import EGRESS_ANNOTATION, EGRESS_EXCEPT_ANNOTATION
from crier.kube.model.gateways import GATEWAYS_ANNOTATION
from lab.cluster import Cluster, ClusterSettings
from lab.errors import LabError
from lab.faults.stage import Stage
from lab.faults.tools import Tools
from lab.faults.verdicts import Outcome, check_idle, check_inbound, check_outbound
from lab.faults.wiring import FAR_POD, LANS, Rewiring, make_switch_stateful, server_of
from lab.host import run_directory
from lab.nemesis.topology import Platform, Topology
from lab.node.kubelet import slice_manifest
from lab.node.plugin.settings import PluginSettings
from lab.node.pod_network import Pod
from lab.outside.calls import Call, ask
from lab.outside.network import NARROW_SERVER, SERVER
from lab.outside.server import SERVING
from lab.senders import wait_for_senders
from lab.services import CATALOGUE

PATIENCE: Final = 90.0
TRAFFIC_TIME: Final = 12.0
"""Seconds for which the pods send before `crier why` is asked.  A speaker needs two scans of conntrack."""
CALL_TIMEOUT: Final = 3.0
DEAD_SERVER: Final = "192.0.2.77"
UDP_SINKS: Final = ("192.0.2.78", "192.0.2.79", "192.0.2.80")
WEB: Final = replace(CATALOGUE["web"], ports=CATALOGUE["web"].ports[:1])
"""The Service without egress, whose verdict is about clients."""


class Result(NamedTuple):
    false_verdicts: list[str]
    conclusions: list[str]


class _Cluster(Cluster):
    def __init__(self, platform: Platform) -> None:
        plugin = PluginSettings(health=True, drops_other_ports=platform.plugin == "ebpf-dropping")
        settings = ClusterSettings(
            2,
            (WEB,),
            router="bird" if platform.bgp else "",
            plugin=None if platform.plugin == "netfilter" else plugin,
            failover_time="2s",
            egress=True,
        )
        super().__init__(run_directory.create(), settings)
        self._platform = platform

    async def start_controller(self) -> None:
        if self._platform.stateful_switch:  # before the speakers test their paths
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
            process.popen.wait(PATIENCE)


class Search:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._stage, self._wiring = cluster, Stage(cluster), Rewiring(cluster)
        self._tools = Tools(cluster.run.directory / "kubeconfig-nodes")
        self._numbers = count(1)
        servers = list(self._wiring.start_servers())
        self._wait("the servers", lambda: all(each.has_logged(SERVING) for each in servers))
        self._wait("the speakers", lambda: all(map(self._stage.is_ready, cluster.lan.nodes)))

    def examine(self, topology: Topology) -> Result:
        self._annotate_pools(topology)
        with self._wiring.apply(topology), self._add_service(topology) as (name, pods):
            deadline = time.monotonic() + PATIENCE
            while True:
                is_last = time.monotonic() > deadline
                result = self._compare(topology, name, pods)
                if is_last or not result.false_verdicts:
                    return result

    def _annotate_pools(self, topology: Topology) -> None:
        api, pools = self._stage.api, resources.IP_ADDRESS_POOLS
        patch = {"metadata": {"annotations": {GATEWAYS_ANNOTATION: self._wiring.describe_gateways(topology)}}}
        for pool in api.request("GET", pools.path())["items"]:
            api.merge(pools.path(pool["metadata"]["namespace"], pool["metadata"]["name"]), patch)

    @contextmanager
    def _add_service(self, topology: Topology) -> Iterator[tuple[str, list[Pod]]]:
        """Create a Service with egress, and its pods.  Its VIP is new, so that no old evidence counts."""
        cluster, stage, number = self._cluster, self._stage, next(self._numbers)
        service = replace(WEB, name=f"mail-{number}")
        nodes = [] if topology.workload == "no-pods" else list(cluster.lan.nodes.values())
        manifest = service.manifest(prefer_same_node=True)
        manifest["spec"]["loadBalancerIP"] = str(ip_address(stage.addresses(WEB.name)[0]) + 1 + number % 8)
        exempt = ",".join(str(LANS[lan]) for lan in topology.exempt_lans)
        manifest["metadata"]["annotations"] = {EGRESS_ANNOTATION: "true", EGRESS_EXCEPT_ANNOTATION: exempt}
        endpoints = slice_manifest(service, "IPv4", nodes, prefer_same_node=True)
        stage.create("service", manifest)
        stage.create("endpoints", endpoints)
        pods = [cluster.pods.start(f"{service.name}-{each.name}", each.name, service.name) for each in nodes]
        self._wait("the address", lambda: bool(stage.addresses(service.name)))
        trio.run(wait_for_senders, cluster, pods)
        yield service.name, pods
        for pod in pods:
            cluster.pods.remove(pod)
        stage.api.delete(stage.path(f"service/{service.name}"))
        stage.api.delete(stage.path(f"endpoints/{endpoints['metadata']['name']}"))

    def _compare(self, topology: Topology, name: str, pods: Sequence[Pod]) -> Result:
        cluster, stage = self._cluster, self._stage
        outcomes: list[Outcome] = []
        traffic_ends = time.monotonic() + TRAFFIC_TIME
        while topology.workload.startswith("calls") and time.monotonic() < traffic_ends:
            outcomes = self._call_servers(topology, pods, stage.addresses(name)[0])
            time.sleep(1)
        outbound = self._tools.why(name, cluster.lan.client.netns, "--no-client-test")
        inbound = self._tools.why(WEB.name, cluster.lan.client.netns)
        routed_works = stage.serves(WEB.name, cluster.run.netns("outside"))
        found = [
            *check_inbound(inbound, local_works=stage.serves(WEB.name), routed_works=routed_works),
            *(check_outbound(outbound, outcomes) if pods else check_idle(outbound)),
        ]
        return Result(found, [inbound["conclusion"], outbound["conclusion"]])

    def _call_servers(self, topology: Topology, pods: Sequence[Pod], vip: str) -> list[Outcome]:
        lans = [lan for lan in range(1, topology.lans + 1) if lan not in topology.exempt_lans]
        servers = SERVER[0], NARROW_SERVER[0], *map(server_of, lans)
        with ExitStack() as calls:
            expected = {calls.enter_context(Call(pod, server)): vip for pod in pods for server in servers}
            expected |= {calls.enter_context(Call(pod, FAR_POD)): pod.addresses[0] for pod in pods}
            for pod in pods if topology.workload == "calls-and-dead-ends" else ():
                calls.enter_context(Call(pod, DEAD_SERVER))
                for sink in UDP_SINKS:
                    calls.enter_context(Call(pod, sink, "UDP")).send()
            answers = ask(expected, CALL_TIMEOUT)
        return [
            Outcome(call.pod.node, call.server, source, answers[call].address)
            for call, source in expected.items()
        ]

    def _wait(self, what: str, condition: Callable[[], bool]) -> None:
        if not trio.run(self._stage.wait, condition, 2 * PATIENCE):
            raise LabError(f"waited {2 * PATIENCE:g} s for {what}")
