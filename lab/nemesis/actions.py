"""Injects the faults of the chaos test (the nemesis) into a running lab cluster.

`events.py` has planned each fault as an event.  This module carries the events out, and adds their real start
and end times to the history that the checker reads.  A speaker is Crier's pod on a node.
"""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, assert_never

import trio

from lab.cluster import STOP_TIMEOUT
from lab.host import netns
from lab.nemesis.cluster import NemesisCluster
from lab.nemesis.events import PROFILES, Event, Kind
from lab.nemesis.history import EventRun, Restart
from lab.nemesis.network import SERVICES

_POD_PORTS: Final = ", ".join(str(port.target) for service in SERVICES for port in service.ports)
BLOCK_PODS: Final = f"""table inet broken {{ chain pods {{ type filter hook input priority 0
    meta l4proto {{ tcp, udp }} th dport {{ {_POD_PORTS} }} drop; }}; }}"""
"""nftables rules with which a node drops all packets for its backend pods."""
UNBLOCK_PODS: Final = "delete table inet broken"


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
        previous_start = 0.0
        async with trio.open_nursery() as nursery:
            for event in events:
                await trio.sleep(event.at - previous_start)
                previous_start = event.at
                await nursery.start(self._run, event)

    async def _run(self, event: Event, task_status: trio.TaskStatus[None]) -> None:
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
                await self._restart_proxy(node)
            case _:
                assert_never(event.kind)

    async def _hold(self, begin: Callable[[], None], seconds: float, end: Callable[[], None]) -> None:
        """Call `begin`, and `end` some seconds later.

        One thread at a time writes the rules of the switch.
        """
        await trio.to_thread.run_sync(begin, limiter=self._switch)
        await trio.sleep(seconds)
        await trio.to_thread.run_sync(end, limiter=self._switch)

    async def _restart_proxy(self, node: str) -> None:
        """Restart the node's kube-proxy, or the network plugin that replaces it."""
        if self._cluster.network.plugin:
            await self._cluster.start_plugin(node)
            return
        proxy = self._cluster.processes.all[f"datapath-{node}"]
        proxy.expected = True
        proxy.send(signal.SIGTERM)
        await proxy.wait(STOP_TIMEOUT)
        self._cluster.start_datapath(node)
