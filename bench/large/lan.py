"""Accidents of a real speaker on a LAN with two other real ones, among members that `crowd` plays.

A client asks for the VIPs of the real nodes all the time.  A late answer shows that a speaker stood still.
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
from lab.host.process import descendants
from lab.host.realtime import PRIORITY, Arrivals
from lab.lan import Host
from lab.rest import Object, Rest
from speaker.dataplane.main import COLLECT_INTERVAL

VICTIM: Final = crowd.REAL[-1]
ASK_INTERVAL: Final = 0.002
"""Seconds between two queries.  Each node is asked every 6 ms."""
PATIENCE: Final = 300.0
CPUS: Final = sorted(os.sched_getaffinity(0))


class _Cluster(Cluster):
    """It has no pods and no kube-proxy, which would only compete for the CPUs."""

    async def start_node(self, name: str) -> None:
        await trio.to_thread.run_sync(
            self.kubelet.run_pod, f"speaker-{name}", "speaker", self.lan.nodes[name]
        )
        await trio.to_thread.run_sync(self.kubelet.mount_secret, name)


@dataclass
class _Client:
    host: Host
    vips: dict[IPv4Address, str]
    """The VIPs to ask for, and the MAC address of each one's node."""
    delay: float = 0.0
    """The longest time until an answer of a node other than the victim."""
    moved: dict[IPv4Address, float] = field(default_factory=dict)
    """The time of the first answer with another MAC address."""
    answered: set[IPv4Address] = field(default_factory=set)
    announced: set[object] = field(default_factory=set)
    is_running: bool = True

    def ask(self, victim: str) -> None:
        arrivals, asked, due = Arrivals(), dict[IPv4Address, float](), 0.0
        numbers, vips = cycle(range(frames.ASKERS)), cycle(self.vips)
        with netns.inside(self.host.netns, partial(frames.listen, frames.ETH_ARP, "eth0")) as sock:
            arrivals.enable_timestamps(sock)
            while self.is_running:
                if time.monotonic() >= due:
                    vip, number, due = next(vips), next(numbers), time.monotonic() + ASK_INTERVAL
                    sock.send(frames.question(vip, number))
                    asked.setdefault(vip, time.monotonic())
                while select.select([sock], [], [], max(due - time.monotonic(), 0))[0]:
                    frame, at, _ = arrivals.receive(sock)
                    with suppress(frames.BadFrame):
                        self._hear(frames.decode(frame), at, asked, victim)
        late = [time.monotonic() - at for vip, at in asked.items() if self.vips[vip] != victim]
        self.delay = max(self.delay, *late, 0.0)

    def _hear(
        self, claim: frames.Claim | None, at: float, asked: dict[IPv4Address, float], victim: str
    ) -> None:
        if claim is not None and claim.gratuitous:
            self.announced.add(claim.address)
        if claim is None or not isinstance(vip := claim.address, IPv4Address) or vip not in self.vips:
            return
        self.answered.add(vip)
        if claim.mac != self.vips[vip]:
            self.moved.setdefault(vip, at)
        if claim.asker is not None and self.vips[vip] != victim:
            self.delay = max(self.delay, at - asked.pop(vip, at))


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

    died_at = 0.0

    async def watch(action: Callable[[], Awaitable[object]]) -> _Client:
        asker = _Client(client, places)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, asker.ask, victim)
            try:
                await trio.sleep(0.5)
                await action()
                await trio.sleep(5.0)
            finally:
                asker.is_running = False
        return asker

    async def restart() -> None:
        os.sched_setaffinity(cluster.start_speaker(VICTIM).pid, CPUS[:1])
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
    figures = [Figure("at rest: latest ARP answer", 1e3 * seen.delay, "ms", 50)]
    for event, action in (
        ("update", update),
        ("crash", crash),
        ("cut off", cut_off),
        ("power-off", power_off),
    ):
        seen = await watch(action)
        limit = None if action is cut_off else 50  # then both sides have owners for a moment
        figures.append(
            Figure(f"{event}: latest ARP answer of another speaker", 1e3 * seen.delay, "ms", limit)
        )
        if action is cut_off:
            moved = (await watch(trio.lowlevel.checkpoint)).moved.keys() - own
            figures.append(Figure(f"{event}: VIPs of other nodes that have moved", len(moved), "", 0))
            await settle()
            continue
        moved = seen.moved.keys() - (own if action is power_off else ())
        figures += [
            Figure(f"{event}: VIPs that move for no reason", len(moved), "", 0),
            Figure(f"{event}: VIPs of other nodes that are announced", len(seen.announced - own), "", 0),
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
    """Let a speaker not wait for the victim or its system calls, as if it had a machine of its own."""
    policy = os.SCHED_FIFO | os.SCHED_RESET_ON_FORK
    for thread in Path(f"/proc/{pid}/task").iterdir():
        os.sched_setscheduler(int(thread.name), policy, os.sched_param(PRIORITY + 1))
        os.sched_setaffinity(int(thread.name), CPUS[1:] or CPUS)


async def _wait_for_rest(cluster: Cluster, names: Sequence[str] = crowd.REAL) -> None:
    """Wait until the speakers have started, and use little CPU time."""

    def read(name: str) -> float:
        pid = cluster.speaker(name).pid
        return sum(map(objects.read_cpu, (pid, *descendants(pid))))

    before = [-1.0] * len(names)
    with trio.move_on_after(PATIENCE):
        while max(map(operator.sub, used := [*map(read, names)], before)) > 0.9:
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
