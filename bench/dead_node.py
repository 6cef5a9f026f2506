"""Measures how soon after a node's death all survivors avoid its pods, and what many Services cost at rest.

    python bench/dead_node.py [--services 2000] [--type LoadBalancer|ClusterIP] [--runs 5] [--seconds 60]

Needs root.  Each Service has a pod on each of three nodes, and kube-proxy is imitated.  First it measures the
speakers' memory and CPU time at rest.  Then the nodes are cut off in turn, and the time ends when the last
survivor has logged that its rules cover all Services.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from datetime import datetime
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.speaker_cost import fill, many, measure_cluster, rest
from lab.application.outages import Duration, summarize
from lab.cluster import Cluster, ClusterSettings
from lab.host import run_directory
from lab.node.kubelet import slice_manifest
from lab.rest import Rest
from lab.services import CATALOGUE, NAMESPACE

OUTAGE: Final = 5.0
"""Seconds for which a node is cut off."""
RECOVERY: Final = 20.0
"""Seconds between two runs, in addition to the wait for rest.  The rules outlast a node's absence."""


def find_time_of_rules(cluster: Cluster, node: str, services: int, since: float) -> float | None:
    """Return the Unix time at which a node's rules have first covered so many Services; None if never."""
    lines = cluster.speaker(node).log.read_text(encoding="utf-8").splitlines()
    for entry in (json.loads(line) for line in lines if "avoided_nodes_changed" in line):
        if entry["services"] >= services and (at := datetime.fromisoformat(entry["ts"]).timestamp()) > since:
            return at
    return None


def create_cluster_ip_services(api: Rest, cluster: Cluster, count: int) -> None:
    for number, service in enumerate(many(count)):
        manifest = service.manifest(prefer_same_node=False)
        address = f"10.96.{100 + number // 250}.{1 + number % 250}"
        manifest["spec"] |= {"type": "ClusterIP", "clusterIP": address, "clusterIPs": [address]}
        del manifest["spec"]["externalTrafficPolicy"]
        endpoints = slice_manifest(service, "IPv4", cluster.lan.nodes.values(), prefer_same_node=False)
        api.create(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices", endpoints)
        api.create(f"/api/v1/namespaces/{NAMESPACE}/services", manifest)


async def cut_off(cluster: Cluster, victim: str, services: int) -> Duration:
    """Cut a node off for a moment.  Return the time until the rules of all survivors covered the Services."""
    cluster.lan.cut(victim, silent=True)
    began = time.time()
    await trio.sleep(OUTAGE)
    ends = [
        find_time_of_rules(cluster, node, services, began) for node in cluster.lan.nodes if node != victim
    ]
    cluster.lan.heal(victim)
    return Duration(max(each or began + OUTAGE for each in ends) - began, None in ends)


async def play(cluster: Cluster, options: argparse.Namespace) -> bool:
    """Print the results.  Return whether the rules came in each run."""
    await cluster.start(lambda text: print(text, file=sys.stderr))
    api, nodes, times = Rest.from_kubeconfig(cluster.kubeconfig), list(cluster.lan.nodes), []
    if options.type == "ClusterIP":
        await trio.to_thread.run_sync(create_cluster_ip_services, api, cluster, options.services)
    else:
        await trio.to_thread.run_sync(lambda: fill(api, cluster, options.services, prefer_same_node=False))
    await rest(api, "at rest")
    await measure_cluster(cluster, "at rest", options.seconds)
    for run in range(options.runs):
        victim = nodes[run % len(nodes)]
        times.append(await cut_off(cluster, victim, options.services))
        print(f"{victim}: {times[-1]}", flush=True)
        await trio.sleep(RECOVERY)
        await rest(api, f"after run {run + 1}")
    if times:
        await measure_cluster(cluster, "afterwards", options.seconds)
        print(f"{options.services} {options.type} Services, median / worst: {summarize(times)}")
    return not any(each.is_lower_bound for each in times)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--services", type=int, default=2000)
    parser.add_argument("--type", choices=("LoadBalancer", "ClusterIP"), default="LoadBalancer")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=60.0, help="time to measure at rest")
    options = parser.parse_args()
    # Each cluster with Crier has a VIP.  This one gets no detour, because each node prefers its own pod.
    settings = ClusterSettings(3, (CATALOGUE["web"],))
    with run_directory.create() as run:
        return 0 if trio.run(play, Cluster(run, settings), options) else 1


if __name__ == "__main__":
    sys.exit(main())
