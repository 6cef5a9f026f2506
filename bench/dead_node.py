"""Measures how soon after a node's death all survivors avoid its pods, with many Services.

    python bench/dead_node.py [--services 2000] [--runs 5]

Needs root.  Each Service has a pod on each of three nodes.  The nodes are cut off in turn, and the time ends
when the last survivor has logged that its rules cover all Services.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from datetime import datetime
from pathlib import Path
from statistics import median
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.speaker_cost import fill, rest
from lab.cluster import Cluster, ClusterSettings
from lab.errors import LabError
from lab.host import run_directory
from lab.rest import Rest

OUTAGE: Final = 5.0
"""Seconds for which a node is cut off."""


def find_time_of_rules(cluster: Cluster, node: str, services: int, since: float) -> float:
    """Return the Unix time at which a node's rules have first covered all Services."""
    lines = cluster.speaker(node).log.read_text(encoding="utf-8").splitlines()
    for entry in (json.loads(line) for line in lines if "avoided_nodes_changed" in line):
        if entry["services"] == services and (at := datetime.fromisoformat(entry["ts"]).timestamp()) > since:
            return at
    raise LabError(f"the rules of {node} do not cover all Services")


async def play(cluster: Cluster, services: int, runs: int) -> None:
    await cluster.start(lambda text: print(text, file=sys.stderr))
    api, nodes, times = Rest.from_kubeconfig(cluster.kubeconfig), list(cluster.lan.nodes), []
    await trio.to_thread.run_sync(lambda: fill(api, cluster, services, prefer_same_node=False))
    for run in range(runs):
        await rest(api, f"run {run + 1}")
        victim, began = nodes[run % len(nodes)], time.time()
        cluster.lan.cut(victim, silent=True)
        await trio.sleep(OUTAGE)
        ends = [find_time_of_rules(cluster, node, services, began) for node in nodes if node != victim]
        cluster.lan.heal(victim)
        times.append(max(ends) - began)
        print(f"{victim}: {times[-1]:.2f} s", flush=True)
    print(f"{services} Services: median {median(times):.2f} s, worst {max(times):.2f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--services", type=int, default=2000)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    with run_directory.create() as run:
        trio.run(play, Cluster(run, ClusterSettings(3, ())), options.services, options.runs)


if __name__ == "__main__":
    main()
