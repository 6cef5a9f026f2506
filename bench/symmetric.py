"""Measures what symmetric routing costs a download by a client behind a router.

    python bench/symmetric.py [--seconds 3] [--rate 1000] [--runs 5]

Needs root.  Runs with and without `crier.dev/gateways` alternate.  The gateway is also the nodes' default
router, so the packets take the same path in both.  `bench/failover.py --gateways` measures the failover.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

import socket

from bench.egress import PATIENCE, WARM_UP, limit_links, owns, receive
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


async def start_service(cluster: Cluster) -> str:
    """Return its address."""
    stage, host = Stage(cluster), cluster.lan.nodes[NODE]
    start_server(cluster.processes, FILES.name, host.netns, (host.internal4,))
    stage.create("service", FILES.manifest(prefer_same_node=False))
    stage.create("endpoints", slice_manifest(FILES, "IPv4", [host], prefer_same_node=False))
    await wait_for_status(cluster, NODE, "own the address", owns)
    return stage.addresses(FILES.name)[0]


def download(client_netns: str, vip: str, seconds: float) -> float:
    """Return the Mbit/s."""
    with netns.open_socket(client_netns, socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.settimeout(PATIENCE)
        sock.connect((vip, PORT))
        sock.sendall(DOWNLOAD)
        receive(sock, WARM_UP)
        return receive(sock, seconds) * 8 / seconds / 1e6


async def measure(options: argparse.Namespace) -> None:
    with run_directory.create() as run:
        cluster = Cluster(run, ClusterSettings(2, (), egress=True, failover_time="1s"))
        await cluster.start(lambda text: print(text, file=sys.stderr))
        vip = await start_service(cluster)
        limit_links(cluster, options.rate)
        rates: dict[Host | None, list[float]] = {None: [], cluster.lan.host("gateway"): []}
        for _run in range(options.runs):
            for gateway, measured in rates.items():
                await set_gateway(cluster, gateway)
                measured.append(download(run.netns("outside"), vip, options.seconds))
    before, after = map(statistics.median, rates.values())
    print(f"download on links of {options.rate} Mbit/s, median of {options.runs} runs")
    print(f"  without gateways: {before:.1f} Mbit/s")
    print(f"  with gateways: {after:.1f} Mbit/s, {after / before:.1%}")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=3.0, help="length of each download")
    parser.add_argument("--rate", type=int, default=1000, help="Mbit/s of each node's link")
    parser.add_argument("--runs", type=int, default=5, help="number of downloads of each kind")
    options = parser.parse_args()
    check_machine()
    trio.run(measure, options)


if __name__ == "__main__":
    main()
