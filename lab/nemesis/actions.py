"""Injects the faults of the chaos test (the nemesis) into a running lab cluster.

`events.py` has planned each fault as an event.  This module carries the events out, and adds their real start
and end times to the history that the checker reads.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Final, assert_never

import trio

from lab import illnesses
from lab.cluster import STOP_TIMEOUT
from lab.host import netns
from lab.nemesis.cluster import NemesisCluster
from lab.nemesis.events import PLACEMENT_TIME, PROFILES, TERMINATION_TIME, Event, Kind
from lab.nemesis.history import EventRun, Reboot, Restart
from lab.nemesis.network import SERVICES

_POD_PORTS: Final = ", ".join(str(port.target) for service in SERVICES for port in service.ports)
BLOCK_PODS: Final = f"""table inet broken {{ chain pods {{ type filter hook input priority 0
    meta l4proto {{ tcp, udp }} th dport {{ {_POD_PORTS} }} drop; }}; }}"""
"""nftables rules with which a node drops all packets for its backend pods."""
UNBLOCK_PODS: Final = "delete table inet broken"
REFUSE_CONNECTIONS: Final = f"""table inet exited {{ chain pods {{ type filter hook input priority 0
    tcp dport {{ {_POD_PORTS} }} reject with tcp reset; }}; }}"""
"""nftables rules with which a node's pods seem to have exited.  Their process also replies to heartbeats."""


class LoadMeter:
    """Measures how busy the machine's processors have been since it was created."""

    def __init__(self) -> None:
        self._idle, self._total = self._read_ticks()

    def read(self) -> float:
        """Return the share of the processor time that was used, from 0 to 1."""
        idle, total = self._read_ticks()
        return 1 - (idle - self._idle) / max(total - self._total, 1)

    @staticmethod
    def _read_ticks() -> tuple[int, int]:
        """Return the idle time and the whole time of all processors (proc_stat(5))."""
        ticks = [int(word) for word in Path("/proc/stat").read_text(encoding="ascii").split()[1:9]]
        return ticks[3] + ticks[4], sum(ticks)


class Actions:
    """Carries out planned events.  A lock for each part of a node (its switch port, its pods, ...) keeps two
    events from using that part at once.
    """

    def __init__(self, cluster: NemesisCluster) -> None:
        self._cluster = cluster
        self._parts: dict[tuple[str, str], trio.Lock] = defaultdict(trio.Lock)
        self._switch = trio.CapacityLimiter(1)

    async def play(self, events: Sequence[Event]) -> None:
        """Carry out the events of one round at their planned times, and wait until all have ended.

        If an event needs a part of a node that an earlier event still uses, it waits, and so do all later
        events. So a slow machine keeps their order.
        """
        planned_time = 0.0
        for is_alone, group in groupby(events, key=lambda event: event.is_alone):
            async with trio.open_nursery() as nursery:
                for event in group:
                    if is_alone:
                        await self._run(event)
                        planned_time = event.planned_end
                    else:
                        await trio.sleep(max(0.0, event.at - planned_time))
                        planned_time = event.at
                        await nursery.start(self._run, event)

    async def _run(self, event: Event, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Lock the parts that an event needs, carry it out, and record its times."""
        locks = {part: self._parts[event.node, part] for part in PROFILES[event.kind].parts}
        for lock in locks.values():
            await lock.acquire()
        task_status.started()
        begin = time.monotonic()
        await self._cause(event)
        self._cluster.history.event_runs.append(EventRun(begin, time.monotonic(), event))
        for part, lock in locks.items():
            if part == "programs":  # released last, so that other events can hit a starting speaker
                await self._cluster.wait_for_speaker(event.node)
                self._cluster.history.restarts.append(Restart(begin, time.monotonic(), event))
            lock.release()

    async def _cause(self, event: Event) -> None:
        cluster, lan, node = self._cluster, self._cluster.lan, event.node
        match event.kind:
            case Kind.PAUSE:
                await trio.to_thread.run_sync(lan.pause, node, event.seconds)
            case Kind.UNPLUG | Kind.CUT:
                cut = partial(lan.cut, node, silent=event.kind is Kind.CUT)
                await self._hold(cut, event.seconds, partial(lan.heal, node))
            case Kind.LOSSY:
                await self._hold(partial(lan.lose, node, event.share), event.seconds, partial(lan.heal, node))
            case Kind.FLOOD:
                await self._hold(partial(lan.flood, True), event.seconds, partial(lan.flood, False))
            case Kind.PODS:
                apply = partial(netns.nft, lan.nodes[node].netns)
                await self._hold(partial(apply, BLOCK_PODS), event.seconds, partial(apply, UNBLOCK_PODS))
            case Kind.DRAIN:
                await trio.to_thread.run_sync(cluster.kubelet.drain, node, True)
                await trio.sleep(event.seconds)
                await trio.to_thread.run_sync(cluster.kubelet.drain, node, False)
            case Kind.MOVE:
                await trio.to_thread.run_sync(
                    cluster.kubelet.annotate, event.service, {"crier.dev/node": node}
                )
            case Kind.POWER:
                cluster.power_off(node)
                await trio.sleep(event.seconds)
                await cluster.power_on(node)
            case Kind.REBOOT:
                await self._reboot(event)
            case Kind.UPGRADE:
                await cluster.stop_speaker(node)
                if cluster.network.mixed:
                    cluster.old_nodes ^= {node}
                cluster.start_speaker(node)
            case Kind.CRASH:
                cluster.kill_speaker(node)
                await cluster.speaker(node).wait(STOP_TIMEOUT)
                await trio.sleep(event.seconds)
                cluster.start_speaker(node)
            case Kind.PROXY:
                await cluster.restart_datapath(node)
            case Kind.NO_FORWARDING | Kind.NO_API:
                illness = illnesses.Illness[event.kind.name]
                await illnesses.cause(cluster, node, illness)
                await trio.sleep(event.seconds)
                await illnesses.repair(cluster, node, illness)
            case _:
                assert_never(event.kind)

    async def _reboot(self, event: Event) -> None:
        """Drain and reboot a node as kured does, and record the time of each step."""
        cluster, kubelet, node = self._cluster, self._cluster.kubelet, event.node
        begin = time.monotonic()
        for service in () if cluster.network.bgp else SERVICES:
            await trio.to_thread.run_sync(kubelet.place, service.name, node)
        await trio.sleep(PLACEMENT_TIME)

        await trio.to_thread.run_sync(kubelet.cordon, node, True)
        cordoned, load = time.monotonic(), LoadMeter()
        await trio.sleep(event.eviction_delay)
        evicted = time.monotonic()
        await trio.to_thread.run_sync(kubelet.evict, node)
        await trio.sleep(TERMINATION_TIME - event.eviction_delay)
        exited = time.monotonic()
        await trio.to_thread.run_sync(netns.nft, cluster.lan.nodes[node].netns, REFUSE_CONNECTIONS)
        await trio.to_thread.run_sync(kubelet.remove_evicted, node)

        stopped = time.monotonic()
        await cluster.stop_speaker(node)
        await trio.sleep(event.power_off_delay)
        off, busy = time.monotonic(), load.read()
        cluster.power_off(node)
        await trio.sleep(event.seconds)

        on = time.monotonic()
        await cluster.power_on(node)
        booted = time.monotonic()
        await cluster.wait_for_speaker(node)
        await trio.to_thread.run_sync(kubelet.cordon, node, False)
        uncordoned = time.monotonic()
        await trio.to_thread.run_sync(kubelet.replace_evicted, node)
        cluster.history.reboots.append(
            Reboot(node, begin, cordoned, evicted, exited, stopped, off, on, booted, uncordoned, busy)
        )

    async def _hold(self, begin: Callable[[], None], seconds: float, end: Callable[[], None]) -> None:
        """Call `begin`, and `end` some seconds later.

        One thread at a time writes the rules of the switch.
        """
        await trio.to_thread.run_sync(begin, limiter=self._switch)
        await trio.sleep(seconds)
        await trio.to_thread.run_sync(end, limiter=self._switch)
