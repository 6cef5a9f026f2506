"""Measures what open connections notice when a node with many VIPs loses power and returns.

    python bench/returning_node.py [--vips 60] [--connections 100] [--runs 20]

Needs root.  Three nodes share the VIPs, and a client holds connections to each VIP open.  In each run, the
node with the most VIPs loses power and returns some seconds later.  The connections through it and to its
pods end at the loss of power.  None may end when it returns.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab.client.connections import SEND_INTERVAL
from lab.client.prober import exchange
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import LabProcess
from lab.node.kubelet import SYSTEM
from lab.services import LabService, ServicePort

STATUSES: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/servicel2statuses"
OFF_TIME: Final = 5.0
"""Seconds without power.  After 3 s, the controller has written down the new nodes of the VIPs."""
RETURN_TIME: Final = 7.0
"""Seconds after the return for which connections are counted."""
STEADY: Final = 2.0
"""Seconds for which no connection may end before a run starts."""
MAX_MESSAGES: Final = 6000
"""Messages a second on all connections together, so that the client has enough processor time."""
PATIENCE: Final = 60.0


def make_services(count: int) -> tuple[LabService, ...]:
    """Return Services with one VIP each, IPv4 and IPv6 in turn."""
    ports = [ServicePort("http", "TCP", 80, 8100 + number) for number in range(count)]
    return tuple(
        LabService(f"web-{number}", (("IPv4", "IPv6")[number % 2],), (port,), "Cluster", "")
        for number, port in enumerate(ports)
    )


class Bench:
    def __init__(self, cluster: Cluster, per_vip: int) -> None:
        self._cluster = cluster
        self._per_vip = per_vip
        self._client: LabProcess

    async def play(self, runs: int) -> None:
        cluster = self._cluster
        await cluster.start(lambda text: print(text, file=sys.stderr))
        vips = await cluster.addresses()
        await self._wait_for_owners(len(vips))
        targets = [f"--target={address}=80" for (address,) in vips.values()]
        command = [sys.executable, "-m", "lab.client.connections", f"--count={self._per_vip}", *targets]
        command.append(f"--interval={max(SEND_INTERVAL, len(targets) * self._per_vip / MAX_MESSAGES)}")
        self._client = cluster.processes.start(
            "connections",
            command,
            namespace=cluster.lan.client.netns,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        await self._connected()
        for number in range(1, runs + 1):
            owners = await self._wait_for_owners(len(vips))
            ((node, count),) = owners.most_common(1)
            spread = "/".join(str(owners[name]) for name in cluster.lan.nodes)
            off_at = time.monotonic()
            cluster.power_off(node)
            await trio.sleep(OFF_TIME)
            lost = await self._count_ended(off_at)
            await self._connected()
            on_at = time.monotonic()
            await cluster.power_on(node)
            await trio.sleep(RETURN_TIME)
            print(
                f"run {number}: VIPs {spread}; {node} with {count} VIPs loses power: {lost} connections end; "
                f"it returns: {await self._count_ended(on_at)} end",
                flush=True,
            )

    async def _wait_for_owners(self, vips: int) -> Counter[str]:
        """Return the number of VIPs on each node, as soon as each VIP is on one."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            statuses = await trio.to_thread.run_sync(self._cluster.kubelet.api.request, "GET", STATUSES)
            nodes: Mapping[str, str] = {
                item["status"]["serviceName"]: item["status"]["node"]
                for item in statuses["items"]
                if "node" in item.get("status", {})
            }
            if len(nodes) == vips:
                return Counter(nodes.values())
            await trio.sleep(0.2)
        raise LabError(f"not every VIP had a node after {PATIENCE:g} s")

    async def _connected(self) -> None:
        """Wait until all connections have been open for `STEADY` seconds."""
        deadline = time.monotonic() + PATIENCE
        open_since = time.monotonic()
        while time.monotonic() - open_since < STEADY:
            if await trio.to_thread.run_sync(exchange, self._client, "missing", {}) > 0:
                open_since = time.monotonic()
            if time.monotonic() > deadline:
                raise LabError(f"not all connections were open after {PATIENCE:g} s")
            await trio.sleep(0.1)

    async def _count_ended(self, since: float) -> int:
        """Return how many of the connections that were open at `since` have ended."""
        period = {"since": since, "until": time.monotonic()}
        counts = await trio.to_thread.run_sync(partial(exchange, self._client, "result", period))
        return sum(ended for _, ended in counts.values())


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--vips", type=int, default=60)
    parser.add_argument("--connections", type=int, default=100, help="connections to each VIP")
    parser.add_argument("--runs", type=int, default=20)
    options = parser.parse_args()
    check_machine()
    try:
        with run_directory.create() as run:
            cluster = Cluster(run, ClusterSettings(3, make_services(options.vips)))
            trio.run(Bench(cluster, options.connections).play, options.runs)
    except LabError as problem:
        print(problem, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
