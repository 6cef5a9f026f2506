"""Causes the events on a stage, and records when they have really happened."""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, assert_never

import trio

from lab.cluster import STOP_PATIENCE
from lab.host import netns
from lab.nemesis.events import RULES, Event, Kind
from lab.nemesis.history import Act, Restart
from lab.nemesis.network import SERVICES
from lab.nemesis.stage import Stage

_POD_PORTS: Final = ", ".join(str(port.target) for service in SERVICES for port in service.ports)
BREAK_PODS: Final = f"""table inet broken {{ chain pods {{ type filter hook input priority 0
    meta l4proto {{ tcp, udp }} th dport {{ {_POD_PORTS} }} drop; }}; }}"""
MEND_PODS: Final = "delete table inet broken"


class Actions:
    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._parts: dict[tuple[str, str], trio.Lock] = defaultdict(trio.Lock)
        self._switch = trio.CapacityLimiter(1)

    async def play(self, events: Sequence[Event]) -> None:
        """Cause the events of a round, and wait for the end of all.

        If an event needs a part of a node that an earlier one still uses, it waits, and so do all later ones.
        So a slow machine keeps their order.
        """
        before = 0.0
        async with trio.open_nursery() as nursery:
            for event in events:
                await trio.sleep(event.at - before)
                before = event.at
                await nursery.start(self._run, event)

    async def _run(self, event: Event, task_status: trio.TaskStatus[None]) -> None:
        locks = {part: self._parts[event.node, part] for part in RULES[event.kind].parts}
        for lock in locks.values():
            await lock.acquire()
        task_status.started()
        begin = time.monotonic()
        await self._cause(event)
        self._stage.history.acts.append(Act(begin, time.monotonic(), event))
        for part, lock in locks.items():
            if part == "programs":  # the last part, so other events can hit a speaker that starts
                await self._stage.wait_for_speaker(event.node)
                self._stage.history.restarts.append(Restart(begin, time.monotonic(), event))
            lock.release()

    async def _cause(self, event: Event) -> None:
        stage, lan, node = self._stage, self._stage.lan, event.node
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
                await self._hold(partial(apply, BREAK_PODS), event.seconds, partial(apply, MEND_PODS))
            case Kind.DRAIN:
                await trio.to_thread.run_sync(stage.kubelet.drain, node, True)
                await trio.sleep(event.seconds)
                await trio.to_thread.run_sync(stage.kubelet.drain, node, False)
            case Kind.MOVE:
                await trio.to_thread.run_sync(stage.kubelet.annotate, event.service, {"crier.dev/node": node})
            case Kind.POWER:
                stage.power_off(node)
                await trio.sleep(event.seconds)
                await stage.power_on(node)
            case Kind.UPGRADE:
                await stage.stop_speaker(node)
                if stage.network.mixed:
                    stage.old_nodes ^= {node}
                stage.start_speaker(node)
            case Kind.CRASH:
                stage.kill_speaker(node)
                await stage.speaker(node).wait(STOP_PATIENCE)
                await trio.sleep(event.seconds)
                stage.start_speaker(node)
            case Kind.PROXY:
                await self._restart_proxy(node)
            case _:
                assert_never(event.kind)

    async def _hold(self, begin: Callable[[], None], seconds: float, end: Callable[[], None]) -> None:
        """Cause a fault for some seconds.  One thread at a time writes the rules of the switch."""
        await trio.to_thread.run_sync(begin, limiter=self._switch)
        await trio.sleep(seconds)
        await trio.to_thread.run_sync(end, limiter=self._switch)

    async def _restart_proxy(self, node: str) -> None:
        if self._stage.network.plugin:
            await self._stage.start_plugin(node)
            return
        proxy = self._stage.processes.all[f"datapath-{node}"]
        proxy.expected = True
        proxy.send(signal.SIGTERM)
        await proxy.wait(STOP_PATIENCE)
        self._stage.start_datapath(node)
