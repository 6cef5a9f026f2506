"""Measures the outage when the node with the VIPs is ill but alive, with Crier and with MetalLB.

    python bench/illnesses.py [--rows forward,reboot] [--systems crier,metallb]

Needs root, a kube-apiserver and kube-proxy.  Prints a table in Markdown.  The section "Ill nodes" of
Each cell is one run with a real kube-proxy: the outage of new connections, watched for 15 s.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.hiccups import parse_names, say
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.net.kernel_tables import list_neighbours
from lab import illnesses, kube
from lab.cluster import STOP_TIMEOUT, ClusterSettings, check_machine
from lab.comparison import metallb
from lab.errors import LabError
from lab.faults.stage import Stage
from lab.hiccups.cluster import NODES, VICTIM, HiccupCluster, elect_like_metallb
from lab.hiccups.waiting import wait_for
from lab.host import netns, run_directory
from lab.illnesses import Illness
from lab.lan import NETWORK4, NETWORK6, Host
from lab.node.kubelet import slice_manifest, slice_name
from lab.node.pod_network import PODS, Pod
from lab.outside.network import start_server
from lab.outside.server import PORT, SERVING
from lab.rest import Object
from lab.services import NAMESPACE, LabService, ServicePort
from lab.wires import check_inside

INTERVAL: Final = 0.2
"""Seconds between two new connections to a VIP."""
REPLY_TIMEOUT: Final = 0.5
STEADY_TIME: Final = 2.0
"""Seconds without a failure after which the VIPs count as working."""
MAX_OUTAGE: Final = 15.0
TERMINATION_TIME: Final = 1.5
"""Seconds for which replaced pods still serve.  kube-proxy writes its rules at most once a second."""
SYSTEMS: Final = {"crier": "Crier", "metallb": "MetalLB"}


class Row(NamedTuple):
    """An illness of the victim, and the Services that it hits."""

    title: str
    illness: Illness | None
    """None for a crash of the speaker."""
    family: str = "IPv4"
    vips: int = 1
    policy: str = "Cluster"


ROWS: Final = {
    "forward": Row("FORWARD drops", Illness.NO_FORWARDING),
    "forward6": Row("FORWARD drops, IPv6", Illness.NO_FORWARDING, "IPv6"),
    "forward-30": Row("FORWARD drops, 30 VIPs", Illness.NO_FORWARDING, vips=30),
    "forward6-30": Row("FORWARD drops, 30 VIPs, IPv6", Illness.NO_FORWARDING, "IPv6", vips=30),
    "flush": Row("`nft flush ruleset`", Illness.FLUSHED_RULES),
    "routes": Row("pod routes vanish", Illness.NO_POD_ROUTES),
    "api": Row("no API server, pods replaced", Illness.NO_API),
    "crash": Row("speaker crashed", None),
    "gossip": Row("gossip blocked", Illness.NO_GOSSIP),
    "reboot": Row("slow reboot, `Local`", Illness.SLOW_SHUTDOWN, policy="Local"),
}


class Client:
    """Opens new connections to VIPs, and follows their MAC addresses."""

    def __init__(self, host: Host, vips: Sequence[str], owner: Host) -> None:
        self._host, self._macs = host, dict.fromkeys(vips, owner.mac)
        self.moves = Counter[str]()
        self.outage = 0.0
        """Seconds from the start until the first round after which no connection has failed."""

    def watch(self, seconds: float) -> Client:
        """Connect for so long, or until an outage has ended."""
        netns.inside(self._host.netns, partial(trio.run, self._watch, seconds))
        return self

    async def _watch(self, seconds: float) -> None:
        check_inside(self._host)
        start = trio.current_time()
        async with trio.open_nursery() as nursery:
            while (now := trio.current_time() - start) < seconds:
                if self.outage and now > self.outage + REPLY_TIMEOUT + STEADY_TIME:
                    break
                neighbours = list_neighbours()
                for vip, mac in self._macs.items():
                    self._macs[vip] = neighbours.get(vip, mac)
                    self.moves[vip] += self._macs[vip] != mac
                    nursery.start_soon(self._connect, vip, now)
                await trio.sleep_until(start + now + INTERVAL)

    async def _connect(self, vip: str, at: float) -> None:
        with trio.move_on_after(REPLY_TIMEOUT), suppress(OSError, trio.BrokenResourceError):
            async with await trio.open_tcp_stream(vip, PORT) as stream:
                await stream.send_all(b"\n")
                if await stream.receive_some():
                    return
        self.outage = max(self.outage, at + INTERVAL)


class Trial:
    """One cell of the table, with pods and Services of its own.  `undo` removes them."""

    def __init__(self, cluster: HiccupCluster, name: str, undo: ExitStack) -> None:
        self._cluster, self._stage, self._undo = cluster, Stage(cluster), undo
        self._row = row = ROWS[name]
        ports = (ServicePort("tcp", "TCP", PORT, PORT),)
        self._services = {
            vip: LabService(f"{name}-{number}", (row.family,), ports, row.policy, "")
            for number, vip in enumerate(self._choose_vips())
        }

    def measure(self) -> str:
        cluster, illness = self._cluster, self._row.illness
        pods = self._start_pods("app")
        self._create_services(pods)
        wait_for(f"working VIPs on {VICTIM}", self._is_at_rest)
        for service in self._services.values():  # no test moves a pinned VIP
            cluster.kubelet.annotate(service.name, {NODE_ANNOTATION: None})
        wait_for(f"unpinned VIPs on {VICTIM}", self._is_at_rest)
        if illness is None:
            cluster.kill_speaker(VICTIM)
        else:
            trio.run(illnesses.cause, cluster, VICTIM, illness)
        if illness is Illness.NO_API:
            self._replace_pods(pods)
        client = self._watch(MAX_OUTAGE + 1)
        self._repair()
        if client.outage > MAX_OUTAGE:
            return "continues"
        return f"{client.outage:.1f} s ({max(client.moves.values())})"

    def _repair(self) -> None:
        cluster, illness = self._cluster, self._row.illness
        if illness is not None:
            trio.run(illnesses.repair, cluster, VICTIM, illness)
        if illness is Illness.SLOW_SHUTDOWN:
            cluster.pods.boot(VICTIM)
        if illness is Illness.NO_API:  # TCP would need long to resume its watches
            trio.run(cluster.restart_datapath, VICTIM)

    def _choose_vips(self) -> list[str]:
        first = NETWORK4[200] if self._row.family == "IPv4" else NETWORK6[0x200]
        pool = (str(first + offset) for offset in range(50))
        suitable = [vip for vip in pool if self._cluster.runs_crier or elect_like_metallb(vip) == VICTIM]
        return suitable[: self._row.vips]

    def _start_pods(self, app: str) -> list[Pod]:
        """Start a pod on each other node, and for `Local` on the victim, too."""
        nodes = [node for node in NODES if node != VICTIM or self._row.policy == "Local"]
        pods = [self._cluster.pods.start(f"{app}-{node}", node, app) for node in nodes]
        for pod in pods:
            server = start_server(self._cluster.processes, pod.name, pod.netns, pod.addresses)
            self._undo.callback(self._cluster.pods.remove, pod)
            self._undo.callback(self._stop_server, pod)
            wait_for(pod.name, partial(server.has_logged, SERVING))
            status = {"conditions": [{"type": "Ready", "status": "True"}]}
            self._stage.api.merge(f"{PODS}/{pod.name}/status", {"status": status})
        return pods

    def _stop_server(self, pod: Pod) -> None:
        server = self._stage.process(pod.name)
        server.expected = True
        server.popen.kill()
        server.popen.wait(STOP_TIMEOUT)

    def _replace_pods(self, old: Sequence[Pod]) -> None:
        endpoints = self._make_endpoints(self._start_pods("new"))
        for service in self._services.values():
            self._stage.api.merge(self._slice_path(service), endpoints)
        time.sleep(TERMINATION_TIME)
        for pod in old:
            self._stop_server(pod)

    def _make_endpoints(self, pods: Sequence[Pod]) -> Object:
        endpoints = [
            {
                "addresses": [pod.addresses[self._row.family == "IPv6"]],
                "nodeName": pod.node,
                "targetRef": {"kind": "Pod", "namespace": NAMESPACE, "name": pod.name},
                "conditions": {"ready": True, "serving": True, "terminating": False},
            }
            for pod in pods
        ]
        return {"endpoints": endpoints}

    def _slice_path(self, service: LabService) -> str:
        return self._stage.path(f"endpoints/{slice_name(service, self._row.family)}")

    def _create_services(self, pods: Sequence[Pod]) -> None:
        """Create the Services, pinned to the victim.  No VIP moves there, so none is on probation."""
        stage = self._stage
        for vip, service in self._services.items():
            empty = slice_manifest(service, self._row.family, (), prefer_same_node=False)
            stage.create("endpoints", {**empty, **self._make_endpoints(pods)})
            manifest = service.manifest(prefer_same_node=False)
            manifest["metadata"]["annotations"] = {
                "metallb.io/loadBalancerIPs": vip,
                NODE_ANNOTATION: VICTIM,
            }
            stage.create("service", manifest)
            self._undo.callback(stage.api.delete, self._slice_path(service))
            self._undo.callback(stage.api.delete, stage.path(f"service/{service.name}"))

    def _is_at_rest(self) -> bool:
        self._stage.run("client", "ip neigh flush dev eth0")
        client = self._watch(STEADY_TIME)
        return not client.outage and not client.moves.total()

    def _watch(self, seconds: float) -> Client:
        lan = self._cluster.lan
        return Client(lan.client, list(self._services), lan.nodes[VICTIM]).watch(seconds)


def measure_column(system: str, names: Sequence[str]) -> Iterator[str]:
    """Yield a system's cell for each row.  Raises LabError."""
    programs = metallb.programs(say) if system == "metallb" else None
    settings = ClusterSettings(
        len(NODES), (), programs=programs, kube=kube.programs(say), kube_proxy=True, serving_tests=True
    )
    with run_directory.create() as run:
        cluster = HiccupCluster(run, settings, {})
        trio.run(cluster.start, lambda _: None)
        cluster.lan.limit_frames()
        for node in NODES:
            cluster.pods.boot(node)
        for name in names:
            if programs and ROWS[name].vips > 1:  # its hash gives one node too few of the pool's addresses
                yield "-"
                continue
            if name != names[0]:
                cluster.restart_speakers()
            trio.run(cluster.ready)
            with ExitStack() as undo:
                cell = Trial(cluster, name, undo).measure()
            say(f"{SYSTEMS[system]}, {ROWS[name].title}: {cell}")
            yield cell


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    for flag, known in (("--rows", list(ROWS)), ("--systems", list(SYSTEMS))):
        parser.add_argument(flag, type=partial(parse_names, known), default=known, help=", ".join(known))
    options = parser.parse_args()
    try:
        check_machine()
        columns = [[SYSTEMS[system], *measure_column(system, options.rows)] for system in options.systems]
    except LabError as problem:
        say(str(problem))
        return 1
    titles = ["on the owner", *(ROWS[name].title for name in options.rows)]
    head, *lines = (f"| {' | '.join(cells)} |" for cells in zip(titles, *columns, strict=True))
    legend = f"Each cell: the outage, unless it continues after {MAX_OUTAGE:g} s (and the moves of a VIP)."
    print(head, "|---" * (1 + len(columns)) + "|", *lines, "", legend, sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
