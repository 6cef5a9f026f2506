"""Measures what egress costs a download, and how fast a speaker with many pods changes its rules.

    python bench/egress.py [--parts download,rules] [--seconds 10] [--rate 100] [--runs 3]
                           [--services 100] [--pods 1000] [--events 100]

Needs root.

download: Each node's link carries `--rate` Mbit/s in each direction.  A pod downloads from a server outside
on one connection: with its node's address, and with that of its Service, whose owner is another node.

rules: One node has all pods of all Services.  A pod gets its address or is deleted.  The time runs from
the request to the API server until the node's kernel reports the end of an nftables transaction.
"""

from __future__ import annotations

import argparse
import socket
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from crier.kube.model.annotations import EGRESS_ANNOTATION, NODE_ANNOTATION
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.node.kubelet import SYSTEM, slice_manifest
from lab.node.pod_network import PODS, Pod, running_status
from lab.outside.calls import Call, ask
from lab.outside.network import SERVER
from lab.outside.server import DOWNLOAD
from lab.rest import Object
from lab.senders import list_senders, start_senders, wait_for_status
from lab.services import NAMESPACE, LabService, ServicePort, parse_services

PARTS: Final = ("download", "rules")
NODE: Final = "node-1"
OWNER: Final = "node-2"
PATIENCE: Final = 60.0
WARM_UP: Final = 1.0
"""Seconds at the start of a download that do not count."""
REST: Final = 0.5
"""Seconds between two events of pods."""
FIRST_POD: Final = IPv4Address("10.244.128.1")
"""Only the API knows the pods of `rules`, so they can be more than a node's range holds."""
_NETLINK_NETFILTER: Final = 12
_NFTABLES_GROUP: Final = 1 << 6  # NFNLGRP_NFTABLES, in linux/netfilter/nfnetlink.h


# ---------------------------------------------------------------------------------- download


def limit_links(cluster: Cluster, rate: int) -> None:
    for name, host in cluster.lan.nodes.items():
        for namespace, interface in ((host.netns, "eth0"), (cluster.lan.switch, name)):
            queue = f"qdisc replace dev {interface} root tbf rate {rate}mbit burst 64k latency 20ms"
            netns.run("tc", "-n", namespace, *queue.split())
    # The owner must pass on as many packets as on a wire.
    netns.ip(cluster.run.netns("outside"), "link set eth0 gso_max_segs 1")


def download(pod: Pod, source: str, seconds: float) -> float:
    """Return the Mbit/s.  Raises LabError unless the server sees this source."""
    with Call(pod, SERVER[0]) as call:
        if (answer := ask([call], PATIENCE)[call]).address != source:
            raise LabError(f"the server must see {source}: {answer}")
        call.sock.settimeout(PATIENCE)
        call.sock.sendall(DOWNLOAD)
        receive(call.sock, WARM_UP)
        return receive(call.sock, seconds) * 8 / seconds / 1e6


def receive(sock: socket.socket, seconds: float) -> int:
    count, deadline = 0, time.monotonic() + seconds
    while time.monotonic() < deadline:
        count += len(sock.recv(1 << 20))
    return count


def owns(status: Object) -> bool:
    return any(vip["answering"] for vip in status["vips"])


async def measure_downloads(cluster: Cluster, options: argparse.Namespace) -> None:
    (vip,) = (await cluster.addresses())["web"]
    cluster.kubelet.annotate("web", {NODE_ANNOTATION: OWNER})
    sender, *_ = await start_senders(cluster, "web", cluster.lan.nodes)
    plain = cluster.pods.start("plain", NODE, "plain")
    await wait_for_status(cluster, OWNER, "own the address", owns)
    limit_links(cluster, options.rate)
    sources = {plain: str(cluster.lan.nodes[NODE].ipv4), sender: vip}
    rates: dict[Pod, list[float]] = {pod: [] for pod in sources}
    for _run in range(options.runs):
        for pod, source in sources.items():
            rates[pod].append(download(pod, source, options.seconds))
    if not owns(await cluster.status(OWNER) or {"vips": []}):
        raise LabError(f"the address has left {OWNER} during the downloads")
    before, after = (statistics.median(each) for each in rates.values())
    print(f"download on links of {options.rate} Mbit/s, median of {options.runs} runs")
    print(f"  with the node's address: {before:.1f} Mbit/s")
    print(f"  with the Service's address, through another node: {after:.1f} Mbit/s, {after / before:.1%}")


# ---------------------------------------------------------------------------------- rules


def create_services(cluster: Cluster, count: int) -> None:
    api, base = cluster.kubelet.api, f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
    api.merge(f"{base}/ipaddresspools/lan", {"spec": {"addresses": ["172.30.0.200/32", "10.64.0.0/18"]}})
    for number in range(count):
        service = LabService(
            f"many-{number}", ("IPv4",), (ServicePort("udp", "UDP", 80, 9080),), "Cluster", ""
        )
        manifest = service.manifest(prefer_same_node=False)
        manifest["metadata"]["annotations"] = {EGRESS_ANNOTATION: "true"}
        api.create(f"/api/v1/namespaces/{NAMESPACE}/services", manifest)
        api.create(
            f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices",
            slice_manifest(service, "IPv4", cluster.lan.nodes.values(), prefer_same_node=False),
        )


def schedule(cluster: Cluster, number: int, services: int) -> None:
    pod = Pod(f"pod-{number}", NODE, f"many-{number % services}", "", number)
    cluster.kubelet.api.create(PODS, pod.manifest())


def report(cluster: Cluster, number: int) -> None:
    status = running_status([str(FIRST_POD + number)])
    cluster.kubelet.api.merge(f"{PODS}/pod-{number}/status", {"status": status})


def time_change(namespace: str, event: Callable[[], object], address: IPv4Address, is_added: bool) -> float:
    """Return the milliseconds from an event until the last transaction that follows it within `REST`.

    Raises LabError if the rules are not right then.
    """
    time.sleep(REST)
    with netns.open_socket(namespace, socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as monitor:
        monitor.bind((0, _NFTABLES_GROUP))
        monitor.settimeout(PATIENCE)
        begin = end = time.monotonic()
        event()
        with suppress(TimeoutError):
            while True:
                try:
                    monitor.recv(1 << 16)
                except TimeoutError:
                    raise
                except OSError:  # more messages than the socket holds
                    pass
                end = time.monotonic()
                monitor.settimeout(REST)
    words = netns.run("ip", "netns", "exec", namespace, "nft", "list", "ruleset").replace(",", " ").split()
    if (str(address) in words) != is_added:
        raise LabError(f"the rules have not followed the pod with {address}")
    return (end - begin) * 1000


async def measure_rules(cluster: Cluster, options: argparse.Namespace) -> None:
    # The lab's EndpointSlice controller would list all slices for each event, on the same CPUs.
    cluster.processes.all["endpoints"].kill_tree()
    create_services(cluster, options.services)
    for number in range(options.pods):
        schedule(cluster, number, options.services)
        report(cluster, number)
    await wait_for_status(
        cluster, NODE, "have all pods", lambda status: len(list_senders(status)) == options.pods
    )
    await trio.sleep(options.seconds)  # new owners repeat their announcements
    namespace, api = cluster.lan.nodes[NODE].netns, cluster.kubelet.api
    times: dict[str, list[float]] = {"a pod gets its address": [], "a pod is deleted": []}
    started, deleted = times.values()
    for number in range(options.pods, options.pods + (options.events + 1) // 2):
        address = FIRST_POD + number
        schedule(cluster, number, options.services)
        started.append(time_change(namespace, partial(report, cluster, number), address, True))
        deleted.append(time_change(namespace, partial(api.delete, f"{PODS}/pod-{number}"), address, False))
    print(f"rules of a node with {options.services} Services and {options.pods} pods")
    for name, each in times.items():
        print(f"  {name}: median {statistics.median(each):.1f} ms, longest of {len(each)} {max(each):.1f} ms")


# ---------------------------------------------------------------------------------- the program


async def measure(part: str, options: argparse.Namespace) -> None:
    with run_directory.create() as run:
        # A full link, or the creation of all pods, must not move an address.
        cluster = Cluster(run, ClusterSettings(3, parse_services("web"), egress=True, failover_time="1s"))
        await cluster.start(lambda text: print(text, file=sys.stderr))
        await (measure_downloads if part == "download" else measure_rules)(cluster, options)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--parts", default=",".join(PARTS), help="the measurements, separated by commas")
    parser.add_argument("--seconds", type=float, default=10.0, help="length of each download")
    parser.add_argument("--rate", type=int, default=100, help="Mbit/s of each node's link")
    parser.add_argument("--runs", type=int, default=3, help="number of downloads of each kind")
    parser.add_argument("--services", type=int, default=100)
    parser.add_argument("--pods", type=int, default=1000)
    parser.add_argument("--events", type=int, default=100, help="number of events of pods")
    options = parser.parse_args()
    if unknown := set(options.parts.split(",")) - set(PARTS):
        parser.error(f"--parts: {', '.join(sorted(unknown))} is none of {', '.join(PARTS)}")
    try:
        check_machine()
        for part in options.parts.split(","):
            trio.run(measure, part, options)
    except LabError as problem:
        print(f"egress: {problem}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
