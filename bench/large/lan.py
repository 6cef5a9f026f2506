"""Accidents of a real speaker on a LAN with two other real ones, among members that `crowd` plays.

A client asks for the VIPs of the real nodes all the time.  A late answer shows that a speaker stood still.
The limit does not count the time in which it waited for a CPU, because all nodes share this machine.
"""

from __future__ import annotations

import operator
import os
import select
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address
from itertools import cycle
from pathlib import Path
from typing import Final

import trio

from bench.large import crowd, objects
from bench.large.figure import Figure
from crier.kube import resources
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.resources import Resource
from lab import frames
from lab.cluster import Cluster, ClusterSettings
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.host.process import descendants, read_cpu_seconds
from lab.host.realtime import PRIORITY, Arrivals
from lab.lan import Host
from lab.outside.network import start_server
from lab.outside.server import PORT
from lab.rest import Object, Rest
from speaker.dataplane.main import COLLECT_INTERVAL

VICTIM: Final = crowd.REAL[-1]
ARP_INTERVAL: Final = 0.002
"""Seconds between two queries.  Each node is asked every 6 ms."""
PATIENCE: Final = 300.0
REALTIME: Final = os.SCHED_FIFO | os.SCHED_RESET_ON_FORK
SERVE_ALL_VIPS: Final = f"""table ip vips {{ chain serve {{ type nat hook prerouting priority dstnat
    tcp dport 80 redirect to :{PORT}; }}; }}"""


class _Cluster(Cluster):
    """It has no kube-proxy, which would compete for the CPUs.  One rule lets each node accept test SYNs."""

    async def start_node(self, name: str) -> None:
        host = self.lan.nodes[name]
        start_server(self.processes, f"server-{name}", host.netns, [host.ipv4])
        netns.nft(host.netns, SERVE_ALL_VIPS)
        await trio.to_thread.run_sync(
            self.kubelet.run_pod, f"speaker-{name}", "speaker", self.lan.nodes[name]
        )
        await trio.to_thread.run_sync(self.kubelet.mount_secret, name)


@dataclass
class _Client:
    host: Host
    vips: dict[IPv4Address, str]
    """The VIPs to ask for, and the MAC address of each one's node."""
    pids: dict[str, int]
    """The data planes of the nodes other than the victim, by MAC address."""
    delay: float = 0.0
    """The longest time until an answer of one of these."""
    stop: float = 0.0
    """The same, without the time in which it waited for a CPU."""
    asked: dict[IPv4Address, tuple[float, float]] = field(default_factory=dict)
    """For their oldest queries without an answer: the time, and the result of `_read_wait`."""
    moved: dict[IPv4Address, float] = field(default_factory=dict)
    """The time of the first answer with another MAC address."""
    answered: set[IPv4Address] = field(default_factory=set)
    announced: set[object] = field(default_factory=set)
    is_running: bool = True

    def ask(self) -> None:
        """Ask with the highest priority.  Otherwise it would not ask while the speakers are busy."""
        os.sched_setscheduler(0, REALTIME, os.sched_param(PRIORITY + 2))
        try:
            self._ask()
        finally:
            os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))

    def _ask(self) -> None:
        arrivals, due = Arrivals(), 0.0
        numbers, vips = cycle(range(frames.SOURCE_COUNT)), cycle(self.vips)
        with netns.inside(self.host.netns, partial(frames.listen, frames.ETH_ARP, "eth0")) as sock:
            arrivals.enable_timestamps(sock)
            while self.is_running:
                if time.monotonic() >= due:
                    vip, number, due = next(vips), next(numbers), time.monotonic() + ARP_INTERVAL
                    waited = self._read_wait(vip) if self.vips[vip] in self.pids else None
                    sock.send(frames.encode_request(vip, number))
                    if waited is not None:
                        self.asked.setdefault(vip, (time.monotonic(), waited))
                while select.select([sock], [], [], max(due - time.monotonic(), 0))[0]:
                    frame, at, _ = arrivals.receive(sock)
                    with suppress(frames.BadFrame):
                        self._hear(frames.decode(frame), at)
        for vip in tuple(self.asked):
            self._end_query(vip, time.monotonic())

    def _read_wait(self, vip: IPv4Address) -> float:
        """Return the seconds for which the event loop of a VIP's node has waited for a CPU until now."""
        return int(Path(f"/proc/{self.pids[self.vips[vip]]}/schedstat").read_bytes().split()[1]) / 1e9

    def _end_query(self, vip: IPv4Address, at: float) -> None:
        began, waited = self.asked.pop(vip)
        self.delay = max(self.delay, at - began)
        self.stop = max(self.stop, at - began - (self._read_wait(vip) - waited))

    def _hear(self, claim: frames.Claim | None, at: float) -> None:
        if claim is not None and claim.gratuitous:
            self.announced.add(claim.address)
        if claim is None or not isinstance(vip := claim.address, IPv4Address) or vip not in self.vips:
            return
        self.answered.add(vip)
        if claim.mac != self.vips[vip]:
            self.moved.setdefault(vip, at)
        if claim.source_number is not None and vip in self.asked:
            self._end_query(vip, at)

    def list_figures(self, event: str, limit: float | None = 50) -> list[Figure]:
        return [
            Figure(f"{event}: latest ARP answer of another speaker", 1e3 * self.delay, "ms"),
            Figure(f"{event}: the same without its waits for a CPU", 1e3 * self.stop, "ms", limit),
        ]


def measure(nodes: int, vips: int) -> list[Figure]:
    with run_directory.create() as run:
        return trio.run(
            _measure, _Cluster(run, ClusterSettings(len(crowd.REAL), (), balance=True)), nodes, vips
        )


async def _measure(cluster: Cluster, nodes: int, vips: int) -> list[Figure]:
    await cluster.start(lambda _: None)
    for name in ("endpoints", "controller"):  # the Services come with their addresses
        cluster.processes.all[name].kill_tree()
    names, client = crowd.name_members(nodes - len(crowd.REAL)), cluster.lan.client
    await trio.to_thread.run_sync(_populate, cluster.kubelet.api, names, vips, str(client.ipv4))
    key = cluster.kubelet.secret_directory(VICTIM) / "secretkey"
    arguments = map(str, (client.ipv4, key, len(names), vips))
    cluster.processes.start(
        "crowd", [sys.executable, "-m", crowd.__name__, *arguments], namespace=client.netns
    )
    for count, name in enumerate(crowd.REAL, 1):  # at once, their real-time priority would take all CPUs
        cluster.start_speaker(name)
        await _wait_for_rest(cluster, crowd.REAL[:count])
        if name != VICTIM:
            _favour(cluster.speaker(name).pid)
    numbers = [number for number in crowd.REAL_VIPS if number < vips]
    places = {
        IPv4Address(objects.address_vip(each)): cluster.lan.nodes[crowd.place(each, names)].mac
        for each in numbers
    }
    victim = cluster.lan.nodes[VICTIM].mac
    own = {vip for vip, mac in places.items() if mac == victim}
    pids = {cluster.lan.nodes[name].mac: cluster.speaker(name).pid for name in crowd.REAL[:-1]}

    died_at = 0.0

    async def watch(action: Callable[[], Awaitable[object]]) -> _Client:
        asker = _Client(client, places, pids)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, asker.ask)
            try:
                await trio.sleep(0.5)
                await action()
                await trio.sleep(5.0)
            finally:
                asker.is_running = False
        return asker

    async def restart() -> None:
        cluster.start_speaker(VICTIM)
        await _wait_for_rest(cluster)

    async def update() -> None:
        await cluster.stop_speaker(VICTIM)
        await restart()

    async def crash() -> None:
        cluster.kill_speaker(VICTIM)
        await trio.sleep(1.0)
        await restart()

    async def give_back() -> None:
        """Bring all VIPs back to their nodes, as `crier rebalance` would."""
        for step in (1, 2, 3):
            for number in numbers:
                path = resources.SERVICES.path("default", f"s{number}")
                node = crowd.REAL[(number + step) % len(crowd.REAL)]
                patch = {"metadata": {"annotations": {NODE_ANNOTATION: node}}}
                await trio.to_thread.run_sync(cluster.kubelet.api.merge, path, patch)
            await trio.sleep(3.0)

    async def cut_off() -> None:
        await trio.to_thread.run_sync(partial(cluster.lan.cut, VICTIM, silent=True))
        await trio.sleep(1.0)
        await trio.to_thread.run_sync(cluster.lan.heal, VICTIM)
        await _wait_for_rest(cluster)

    async def power_off() -> None:
        nonlocal died_at
        died_at = time.monotonic()
        await trio.to_thread.run_sync(cluster.power_off, VICTIM)

    async def settle() -> None:
        """Wait until each VIP answers on its node, and no node announces one."""
        with trio.move_on_after(PATIENCE):
            while True:
                seen = await watch(trio.lowlevel.checkpoint)
                if seen.moved:
                    await give_back()
                elif seen.answered == places.keys() and not seen.announced:
                    return
        raise LabError(f"the VIPs did not come to rest:\n{cluster.speaker(VICTIM).tail()}")

    await settle()
    seen = await watch(partial(trio.sleep, COLLECT_INTERVAL))
    figures = seen.list_figures("at rest")
    for event, action in (
        ("update", update),
        ("crash", crash),
        ("cut off", cut_off),
        ("power-off", power_off),
    ):
        seen = await watch(action)
        figures += seen.list_figures(event, None if action is cut_off else 50)  # then VIPs have two owners
        if action is cut_off:
            moved = (await watch(trio.lowlevel.checkpoint)).moved.keys() - own
            figures.append(Figure(f"{event}: VIPs of other nodes that have moved", len(moved), "", 0))
            await settle()
            continue
        moved = seen.moved.keys() - (own if action is power_off else ())
        limit = None if action is power_off else 0  # after a failure, owners repeat their announcements
        figures += [
            Figure(f"{event}: VIPs that move for no reason", len(moved), "", 0),
            Figure(f"{event}: VIPs of other nodes that are announced", len(seen.announced - own), "", limit),
        ]
    last = max(seen.moved.get(vip, float("inf")) for vip in own)
    pid = cluster.speaker(crowd.REAL[0]).pid
    peaks = [objects.read_peak(each) for each in (pid, *descendants(pid))]
    return [
        *figures,
        Figure("power-off: its VIPs answer after", 1e3 * (last - died_at), "ms", 300),
        Figure("data plane, memory", peaks[0], "MiB"),
        Figure("speaker with --balance, memory", sum(peaks), "MiB", objects.MEMORY_LIMIT),
    ]


def _favour(pid: int) -> None:
    """Give a speaker a higher priority than the victim, whose start takes a whole CPU."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.sched_setscheduler(int(thread.name), REALTIME, os.sched_param(PRIORITY + 1))


async def _wait_for_rest(cluster: Cluster, names: Sequence[str] = crowd.REAL) -> None:
    """Wait until the speakers have started, and use little CPU time."""

    def read(name: str) -> float:
        pid = cluster.speaker(name).pid
        return read_cpu_seconds(pid, *descendants(pid))

    before = [-1.0] * len(names)
    with trio.move_on_after(PATIENCE):
        while max(map(operator.sub, used := [*map(read, names)], before, strict=True)) > 0.9:
            before = used
            await trio.sleep(3.0)


def _populate(api: Rest, names: list[str], vips: int, address: str) -> None:
    def create(kind: Resource, namespace: str, body: Object) -> None:
        path = kind.path(namespace)
        api.create(path, {"apiVersion": kind.api_version, "kind": kind.kind, **body})
        if "status" in body:
            api.merge(f"{path}/{body['metadata']['name']}/status", {"status": body["status"]})

    create(
        resources.IP_ADDRESS_POOLS,
        objects.SYSTEM,
        {"metadata": {"name": "all"}, "spec": {"addresses": ["10.200.0.0/16"]}},
    )
    create(
        resources.L2_ADVERTISEMENTS,
        objects.SYSTEM,
        {"metadata": {"name": "all"}, "spec": {"ipAddressPools": ["all"]}},
    )
    for number, name in enumerate(names):
        for each in objects.list_node(number, name, address, "10.100.0.0/16"):
            create(*each)
    for vip in range(vips):
        first = crowd.place(vip, names)
        for each in objects.list_service(
            vip, [first, *(set(crowd.REAL) - {first})] if vip in crowd.REAL_VIPS else [first]
        ):
            create(*each)
