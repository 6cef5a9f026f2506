"""Counts the most ARP and NDP frames that any node sends within one second, as a switch's rate limit does.

    python bench/frames.py [--nodes 4] [--vips 3] [--ipv6] [--metallb] [--events restart failover] [--show]

Needs root.  Each event hits the node with the most VIPs.  No client sends anything.  The second figure leaves
out the kernels' own frames, with which the nodes resolve each other's addresses.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from lab import kube
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.comparison import metallb
from lab.errors import LabError
from lab.host import run_directory
from lab.host.process import entry_point
from lab.node.kubelet import SYSTEM
from lab.services import LabService, ServicePort
from lab.switches.capture import Frame, capture, find_busiest_second

EVENTS: Final = ("rest", "status", "restart", "link", "failover")
POOL: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools/lan"
RANGES: Final = ("172.30.0.30-172.30.0.99", "172.30.0.101-172.30.0.250", "fd00:c71e:7::200/120")
POD_REPLACEMENT_TIME: Final = 2.0
"""Seconds between the end of a speaker and the start of the next one."""
PATIENCE: Final = 300.0


class Bench:
    """Causes the events, and prints a row for each.  `seconds`: how long it counts after an event."""

    def __init__(self, cluster: Cluster, seconds: float, *, shows_frames: bool) -> None:
        self._cluster, self._seconds, self._shows_frames = cluster, seconds, shows_frames
        self._vips: set[str] = set()
        self._frames: list[Frame] = []
        self._owners: dict[str, str] = {}
        """For each address, the MAC address in its last announcement or reply."""

    async def play(self, events: Sequence[str]) -> None:
        cluster = self._cluster
        await cluster.start(lambda text: print(text, file=sys.stderr))
        with capture(cluster.lan.switch, self._record):
            cluster.kubelet.api.merge(POOL, {"spec": {"addresses": RANGES}})
            await self._wait_until_announced()
            print("| event | frames in the busiest second | without the kernels' own |\n|---|---|---|")
            await self._count("start")
            for event in events:
                await self._cause(event)
                await self._count("link up" if event == "link" else event)

    def _record(self, frame: Frame) -> None:
        if frame.port in self._cluster.lan.nodes:
            self._frames.append(frame)
            self._owners[frame.sender] = frame.sender_mac

    async def _wait_until_announced(self) -> None:
        deadline = time.monotonic() + PATIENCE
        while sum(vip in self._owners for vip in self._vips) < len(self._cluster.settings.services):
            if time.monotonic() > deadline:
                raise LabError(f"not every VIP was announced after {PATIENCE:g} s")
            await trio.sleep(1)
            self._vips = {vip for vips in self._cluster.kubelet.addresses().values() for vip in vips}

    async def _cause(self, event: str) -> None:
        cluster = self._cluster
        vips_by_mac = Counter(self._owners[vip] for vip in self._vips)
        node = max(cluster.lan.nodes.values(), key=lambda host: vips_by_mac[host.mac]).name
        match event:
            case "status":
                environment = {"PATH": os.environ["PATH"], "KUBECONFIG": str(cluster.kubeconfig)}
                command = [entry_point("crier"), "status"]
                await trio.run_process(command, env=environment, capture_stdout=True, check=False)
            case "restart":
                await cluster.stop_speaker(node)
                await trio.sleep(POD_REPLACEMENT_TIME)
                cluster.start_speaker(node)
            case "link":
                cluster.lan.cut(node)
                await self._count("link down")
                cluster.lan.heal(node)
            case "failover":
                cluster.power_off(node)

    async def _count(self, title: str) -> None:
        """Wait, and print the row for all frames since the previous row."""
        await trio.sleep(self._seconds)
        frames, self._frames = self._frames, []
        # A kernel never asks for a VIP, or from an unspecified address.
        speakers_addresses = {*self._vips, "0.0.0.0", "::"}
        of_speakers = [frame for frame in frames if {frame.sender, frame.target} & speakers_addresses]
        busiest = find_busiest_second(frames)
        print(f"| {title} | {len(busiest)} | {len(find_busiest_second(of_speakers))} |", flush=True)
        if self._shows_frames:
            print(*busiest, sep="\n", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--vips", type=int, default=3, help="220 at most")
    parser.add_argument("--ipv6", action="store_true", help="use IPv6 VIPs")
    parser.add_argument("--metallb", action="store_true", help="run MetalLB instead of Crier")
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=EVENTS)
    parser.add_argument("--seconds", type=float, default=12.0, help="how long to count after each event")
    parser.add_argument("--show", action="store_true", help="print the frames of each busiest second")
    options = parser.parse_args()
    check_machine()
    family = "IPv6" if options.ipv6 else "IPv4"
    services = tuple(
        LabService(
            f"web-{number}", (family,), (ServicePort("http", "TCP", 80, 8100 + number),), "Cluster", ""
        )
        for number in range(options.vips)
    )
    events = [
        each for each in EVENTS if each in options.events and not (options.metallb and each == "status")
    ]
    try:
        programs, api = (metallb.programs(print), kube.programs(print)) if options.metallb else (None, None)
        with run_directory.create() as run:
            cluster = Cluster(run, ClusterSettings(options.nodes, services, programs=programs, kube=api))
            trio.run(Bench(cluster, options.seconds, shows_frames=options.show).play, events)
    except LabError as problem:
        print(problem, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
