"""Measures what Crier and MetalLB cost while nothing fails: new Services, a busy cluster, and a cold start.

    python bench/ordinary_days.py [--systems crier metallb] [--parts new busy]

Needs root.  Each part gets a new cluster with a real API server and three nodes, which run only their
speakers.  A VIP *answers* with the first ARP frame that resolves it; a client asks once a second, like Linux.

    new     one `kubectl apply` of 1 and of 40 Services whose pods are ready, then a cold start with 400 VIPs
    busy    pods of ClusterIP Services move 20 times a second, and a Node reports once; then a cold start
"""

from __future__ import annotations

import argparse
import json
import random
import socket
import sys
import time
from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from statistics import median
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.endpoints import SERVICE_LABEL
from crier.kube.transport import Transport
from lab import frames, kube
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.comparison import metallb
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.process import descendants, read_cpu_seconds
from lab.node.kubelet import SYSTEM, slice_manifest, speaker_pod
from lab.rest import Object
from lab.services import NAMESPACE, LabService, ServicePort, pool_manifests
from lab.switches.capture import Frame, capture

SYSTEMS: Final = ("crier", "metallb")
PARTS: Final = ("new", "busy")
SUBNET: Final = IPv4Network("172.30.8.0/21")
"""A second subnet of the nodes, because the LAN's own has no room for 400 VIPs."""
SERVICES: Final = f"/api/v1/namespaces/{NAMESPACE}/services"
SLICES: Final = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
WORKERS: Final = tuple(f"worker-{number}" for number in range(97))
"""Further Nodes, which run no speaker."""
BUSY_VIPS: Final = 20
CHANGES_PER_SECOND: Final = 20
SETTLE_TIME: Final = 3.0
PATIENCE: Final = 120.0


class SpeakersOnly(Cluster):
    """A cluster without pods and kube-proxies, which would compete with the speakers for the CPUs."""

    def _announcement(self) -> list[Object]:
        pool, advertisement = pool_manifests(SYSTEM)
        return [{**pool, "spec": {"addresses": [f"{SUBNET[256]}-{SUBNET[-2]}"]}}, advertisement]

    async def start_node(self, name: str) -> None:
        await self.boot(name)
        self.kubelet.run_pod(speaker_pod(name), "speaker", self.lan.nodes[name])
        self.kubelet.mount_secret(name)
        self.start_speaker(name)

    async def boot(self, name: str) -> None:
        host = self.lan.nodes[name]
        netns.ip(host.netns, f"address add {SUBNET[host.ipv4.packed[-1]]}/{SUBNET.prefixlen} dev eth0")
        self.host_files(name).create()
        await self._mount_bpffs(name)

    def apply(self, items: Sequence[Object]) -> None:
        assert self._plane is not None
        document = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        self._plane.kube.kubectl("apply", "--validate=false", "--filename=-", stdin=document)


class Bench:
    """Runs one part on a started cluster, and collects its figures."""

    def __init__(self, cluster: SpeakersOnly, options: argparse.Namespace) -> None:
        self.figures: dict[str, str] = {}
        self._cluster, self._options = cluster, options
        self._transport = Transport(from_kubeconfig(cluster.kubeconfig))
        self._random = random.Random(1)
        self._service_count = 0
        self._vips: set[str] = set()
        self._answered_at: dict[str, float] = {}

    def record(self, frame: Frame) -> None:
        if ":" not in frame.sender and SUBNET[256] <= IPv4Address(frame.sender) <= SUBNET[-2]:
            self._answered_at.setdefault(frame.sender, frame.at)

    async def measure_new_services(self) -> None:
        await self._add_load_balancers(1)  # waits for the speakers' start
        for count in (1, self._options.together):
            await trio.sleep(SETTLE_TIME)
            seconds = await self._add_load_balancers(count, with_kubectl=True)
            self.figures[f"`kubectl apply` of {count}, until all answer"] = f"{seconds:.1f} s"
        await self._add_load_balancers(max(0, self._options.vips - self._service_count))
        await self._measure_cold_start(f"cold start with {self._service_count} VIPs")

    async def measure_busy_cluster(self) -> None:
        await self._add_load_balancers(BUSY_VIPS)
        pods = self._add_other_objects()
        await trio.sleep(SETTLE_TIME)
        speakers = [f"speaker-{node}" for node in self._cluster.lan.nodes]
        before = {name: self._read_usage(name) for name in (*speakers, "controller")}
        began = time.monotonic()
        for number in range(self._options.seconds * CHANGES_PER_SECOND):
            await trio.sleep(max(0.0, began + number / CHANGES_PER_SECOND - time.monotonic()))
            name, nodes = self._random.choice(pods)
            nodes[self._random.randrange(len(nodes))] = self._random.choice(WORKERS)
            self._send("PUT", f"{SLICES}/{name}", make_slice(name, nodes))
            if number % CHANGES_PER_SECOND == 0:
                worker = self._random.choice(WORKERS)
                self._send("PUT", f"/api/v1/nodes/{worker}/status", make_node(worker))
        seconds, after = time.monotonic() - began, {name: self._read_usage(name) for name in before}
        for program, names in (("speaker", speakers), ("controller", ["controller"])):
            cpu = median(after[name][0] - before[name][0] for name in names) / seconds
            first, last = (median(usage[name][1] for name in names) for usage in (before, after))
            self.figures[f"busy: {program}'s CPU"] = f"{100 * cpu:.2f} %"
            self.figures[f"busy: {program}'s MiB, before / after"] = f"{first:.0f} / {last:.0f}"
        await self._measure_cold_start("busy: cold start")

    async def _measure_cold_start(self, title: str) -> None:
        """Cut all nodes' power, and time from their speakers' start.  API server and controller stay."""
        cluster = self._cluster
        await trio.sleep(SETTLE_TIME)
        for node in cluster.lan.nodes:
            cluster.power_off(node)
        await trio.sleep(1)
        for node in cluster.lan.nodes:
            cluster.lan.power_on(node)
            await cluster.boot(node)
        self._answered_at.clear()
        began = time.monotonic()
        for node in cluster.lan.nodes:
            cluster.start_speaker(node)
        self.figures[title] = f"{await self._wait_for_answers() - began:.1f} s"

    async def _add_load_balancers(self, count: int, *, with_kubectl: bool = False) -> float:
        """Create Services whose pods are ready.  Return the seconds from the start until all answer."""
        ports = (ServicePort("http", "TCP", 80, 8080),)
        numbers = range(self._service_count, self._service_count + count)
        services = [LabService(f"web-{number}", ("IPv4",), ports, "Cluster", "") for number in numbers]
        self._service_count += count
        hosts = self._cluster.lan.nodes.values()
        for service in services:
            self._send("POST", SLICES, slice_manifest(service, "IPv4", hosts, prefer_same_node=False))
        began, manifests = time.monotonic(), [each.manifest(prefer_same_node=False) for each in services]
        if with_kubectl:
            self._cluster.apply(manifests)
        else:
            for manifest in manifests:
                self._send("POST", SERVICES, manifest)
        return await self._wait_for_answers() - began

    async def _wait_for_answers(self) -> float:
        """Ask for the silent VIPs until each Service's has answered.  Return when the last one did."""
        deadline = time.monotonic() + PATIENCE
        with netns.open_socket(self._cluster.lan.client.netns, socket.AF_PACKET, socket.SOCK_RAW) as client:
            client.bind(("eth0", 0))
            while len(self._answered_at) < self._service_count:
                if time.monotonic() > deadline:
                    raise LabError(f"only {len(self._answered_at)} of {self._service_count} VIPs answer")
                if len(self._vips) < self._service_count:
                    self._vips = self._read_vips()
                silent = sorted(self._vips - set(self._answered_at))
                for tenth in range(10):  # one burst would overflow the speakers' sockets
                    for vip in silent[tenth::10]:
                        client.send(frames.encode_request(IPv4Address(vip), 0))
                    await trio.sleep(0.1)
        self._vips = set(self._answered_at)
        return max(self._answered_at.values())

    def _read_vips(self) -> set[str]:
        services = self._cluster.kubelet.api.request("GET", SERVICES)["items"]
        return {
            entry["ip"] for each in services for entry in each["status"]["loadBalancer"].get("ingress", ())
        }

    def _add_other_objects(self) -> list[tuple[str, list[str]]]:
        """Create the workers, and ClusterIP Services of 10 to 100 pods.  Return each with its pods' nodes."""
        for name in WORKERS:
            self._send("POST", "/api/v1/nodes", make_node(name))
        pods = [
            (f"app-{number}", self._random.choices(WORKERS, k=self._random.randint(10, 100)))
            for number in range(self._options.others)
        ]
        for name, nodes in pods:
            spec = {"selector": {"app": name}, "ports": [{"port": 80}]}
            self._send("POST", SERVICES, {"metadata": {"name": name}, "spec": spec})
            self._send("POST", SLICES, make_slice(name, nodes))
        return pods

    def _send(self, method: str, path: str, item: Object) -> None:
        self._transport.request(method, path, body=json.dumps(item).encode(), timeout=PATIENCE)

    def _read_usage(self, program: str) -> tuple[float, float]:
        """Return the CPU seconds of a program's processes, and their anonymous memory in MiB."""
        parent = self._cluster.processes.all[program].pid
        pids = [parent, *descendants(parent)]
        lines = (line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines())
        kibibytes = sum(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:"))
        return read_cpu_seconds(*pids), kibibytes / 1024


def make_node(name: str) -> Object:
    """Return a Node with a new heartbeat, and as many images as a kubelet reports."""
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": time.strftime("%FT%TZ", time.gmtime())}
    images = [{"names": [f"example.org/app@sha256:{number:064}"], "sizeBytes": 1} for number in range(50)]
    return {"metadata": {"name": name}, "status": {"conditions": [ready], "images": images}}


def make_slice(service: str, nodes: Sequence[str]) -> Object:
    """Return an EndpointSlice with a ready pod on each of these nodes."""
    endpoints = [
        {
            "addresses": [f"10.244.1.{number}"],
            "conditions": {"ready": True, "serving": True, "terminating": False},
            "nodeName": node,
            "targetRef": {"kind": "Pod", "namespace": NAMESPACE, "name": f"{service}-{number}"},
        }
        for number, node in enumerate(nodes, 1)
    ]
    metadata = {"name": service, "labels": {SERVICE_LABEL: service}}
    return {"metadata": metadata, "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints}


async def measure(system: str, part: str, options: argparse.Namespace) -> dict[str, str]:
    """Run one part on a new cluster, and return its figures by their titles."""
    say = partial(print, file=sys.stderr)
    programs = metallb.programs(say) if system == "metallb" else None
    settings = ClusterSettings(3, (), programs=programs, kube=kube.programs(say), pod_failover=not programs)
    say(f"{system}: {part}")
    with run_directory.create() as run:
        cluster = SpeakersOnly(run, settings)
        await cluster.start(lambda _: None)
        cluster.processes.all["endpoints"].kill_tree()  # it would mark endpoints without a Pod as not ready
        bench = Bench(cluster, options)
        with capture(cluster.lan.switch, bench.record):
            await (bench.measure_new_services() if part == "new" else bench.measure_busy_cluster())
    return bench.figures


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--together", type=int, default=40, help="Services in one `kubectl apply`")
    parser.add_argument("--vips", type=int, default=400, help="VIPs at the cold start; 1,700 at most")
    parser.add_argument("--others", type=int, default=2000, help="ClusterIP Services in the busy cluster")
    parser.add_argument(
        "--seconds", type=int, default=90, help="how long pods move; Go collects garbage rarely"
    )
    options = parser.parse_args()
    try:
        check_machine()
        print(f"| | {' | '.join(options.systems)} |\n|---|{'---|' * len(options.systems)}")
        for part in options.parts:
            columns = [trio.run(measure, system, part, options) for system in options.systems]
            for title in columns[0]:
                print(f"| {title} | {' | '.join(column[title] for column in columns)} |", flush=True)
    except LabError as problem:
        print(problem, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
