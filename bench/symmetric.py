"""Measures what symmetric routing costs a download by a client behind a router.

    taskset -c 1 python bench/symmetric.py [--seconds 0.5] [--runs 30] [--host-network]

Needs root.  Runs with and without `crier.dev/gateways` alternate.  The gateway is also the nodes' default
router, so the packets take the same path in both.  Client, router, node and pod share the CPU, which is the
bottleneck.  `bench/failover.py --gateways` measures the failover.
"""

from __future__ import annotations

import argparse
import socket
import statistics
import sys
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.egress import PATIENCE, owns, receive
from crier.kube import resources
from crier.kube.model.gateways import GATEWAYS_ANNOTATION
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.faults.stage import Stage
from lab.host import netns, run_directory
from lab.lan import NETWORK4, Host
from lab.node.kubelet import SYSTEM, slice_manifest
from lab.outside.network import start_server
from lab.outside.server import DOWNLOAD, PORT
from lab.senders import wait_for_status
from lab.services import LabService, ServicePort

FILES: Final = LabService("files", ("IPv4",), (ServicePort("tcp", "TCP", PORT, PORT),), "Local", "")
NODE: Final = "node-1"
WARM_UP: Final = 0.2
FRAME_LIMIT: Final = 500_000
"""Frames a second.  With the switch's usual limit, both kinds of run would measure that limit."""
GSO_SEGMENTS: Final = {"with offloads": 65535, "without offloads": 1}


async def set_gateway(cluster: Cluster, gateway: Host | None) -> None:
    """Change the pool's annotation, and wait until all speakers follow it."""
    value, states = (f"{gateway.ipv4}/{NETWORK4.prefixlen}", ["active"]) if gateway else (None, [])
    patch = {"metadata": {"annotations": {GATEWAYS_ANNOTATION: value}}}
    cluster.kubelet.api.merge(resources.IP_ADDRESS_POOLS.path(SYSTEM, "lan"), patch)
    for node in cluster.lan.nodes:
        await wait_for_status(
            cluster,
            node,
            "follow the pool",
            lambda status: [each["state"] for each in status["gateways"]] == states,
        )


async def start_service(cluster: Cluster, *, host_network: bool) -> tuple[str, str]:
    """Return its address, and the network namespace of its pod."""
    stage, host = Stage(cluster), cluster.lan.nodes[NODE]
    if host_network:
        namespace, address = host.netns, str(host.internal4)
    else:
        pod = cluster.pods.start(FILES.name, NODE, FILES.name)
        namespace, address = pod.netns, str(pod.addresses[0])
    start_server(cluster.processes, FILES.name, namespace, (address,))
    endpoints = slice_manifest(FILES, "IPv4", [host], prefer_same_node=False)
    endpoints["endpoints"][0]["addresses"] = [address]
    stage.create("service", FILES.manifest(prefer_same_node=False))
    stage.create("endpoints", endpoints)
    await wait_for_status(cluster, NODE, "own the address", owns)
    return stage.addresses(FILES.name)[0], namespace


def download(client_netns: str, vip: str, seconds: float) -> float:
    """Return the Mbit/s."""
    with netns.open_socket(client_netns, socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.settimeout(PATIENCE)
        sock.connect((vip, PORT))
        sock.sendall(DOWNLOAD)
        receive(sock, WARM_UP)
        return receive(sock, seconds) * 8 / seconds / 1e6


async def compare(cluster: Cluster, vip: str, options: argparse.Namespace) -> tuple[float, float]:
    """Return the median Mbit/s without the annotation, and the median share of that with it."""
    client, rates, shares = cluster.run.netns("outside"), [], []
    for _run in range(options.runs):
        await set_gateway(cluster, None)
        rates.append(download(client, vip, options.seconds))
        await set_gateway(cluster, cluster.lan.host("gateway"))
        shares.append(download(client, vip, options.seconds) / rates[-1])
    return statistics.median(rates), statistics.median(shares)


async def measure(options: argparse.Namespace) -> None:
    with run_directory.create() as run:
        cluster = Cluster(run, ClusterSettings(2, (), egress=True, failover_time="1s"))
        await cluster.start(lambda text: print(text, file=sys.stderr))
        vip, pod_netns = await start_service(cluster, host_network=options.host_network)
        cluster.lan.limit_frames(FRAME_LIMIT)
        for title, segments in GSO_SEGMENTS.items():
            netns.ip(pod_netns, f"link set eth0 gso_max_segs {segments}")
            rate, share = await compare(cluster, vip, options)
            print(f"{title}: {rate:.0f} Mbit/s without gateways, {share:.1%} of that with them", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=0.5, help="length of each download")
    parser.add_argument("--runs", type=int, default=30, help="number of downloads of each kind")
    parser.add_argument("--host-network", action="store_true", help="a pod whose replies are routed twice")
    options = parser.parse_args()
    check_machine()
    trio.run(measure, options)


if __name__ == "__main__":
    main()
