"""Runs the demo's scenarios: causes faults on nodes that own VIPs, and measures the effect on clients.

Before each event, the scenario waits until the lab is steady.  After the event, the lab has `PATIENCE`
seconds to become steady again.  The result is what the client has lost in between.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import trio

from lab.client.prober import Prober, VipView
from lab.cluster import Cluster
from lab.demo.observe import Observer, Snapshot, find_problem
from lab.demo.report import SCENARIOS, EventResult, ScenarioResult, VipResult, vip_result
from lab.errors import LabError
from lab.node.kubelet import GRACE

PATIENCE: Final = 60.0
"""Longest time in seconds to wait until the lab is steady.  It is long enough for a slow machine."""
HOLD: Final = 0.7
"""Seconds without a problem after which the lab counts as steady.  If a VIP moves again in this time, the lab
is not steady."""
SETTLE: Final = 0.2
"""Seconds to wait before the results are read, so that the last answers arrive."""


class NotSteady(LabError):
    """Raised if the lab did not become steady in time.  The text has the reason."""


def parse_scenarios(text: str) -> tuple[str, ...]:
    """Parse `all` or names of scenarios, separated by commas.  Raises LabError for an unknown name."""
    if text == "all":
        return SCENARIOS
    names = tuple(name.strip() for name in text.split(","))
    for name in names:
        if name not in SCENARIOS:
            raise LabError(f"{name!r} is none of all, {', '.join(SCENARIOS)}")
    return names


def choose_victim(owners: Iterable[str], rng: random.Random) -> str:
    """Return the node that owns the most VIPs.  If there are several, `rng` selects one."""
    counted = Counter(owners)
    most = max(counted.values())
    return rng.choice(sorted(node for node, count in counted.items() if count == most))


class Director:
    """Runs scenarios, one after another."""

    def __init__(
        self,
        cluster: Cluster,
        prober: Prober,
        observer: Observer,
        *,
        rng: random.Random,
        started_at: float,
        say: Callable[[str], None],
        nursery: trio.Nursery,
    ) -> None:
        self._cluster = cluster
        self._prober = prober
        self._observer = observer
        self._rng = rng
        self._started_at = started_at
        self._say = say
        self._nursery = nursery
        self._absences: dict[str, trio.CancelScope] = {}
        self._kubelet_busy = trio.Lock()
        self._live = set(cluster.lan.nodes)
        self._without_speaker: frozenset[str] = frozenset()
        """Nodes that run although their speaker has ended."""
        self._off: str | None = None

    async def play(self, name: str, number: int) -> ScenarioResult:
        """Run one scenario.  Raises NotSteady if the lab does not become steady before it."""
        if name != "return":
            await self._bring_back()
        elif self._off is None:
            self._say("first a node is powered off, so that it can return")
            await self._power_off(await self._victim())
        else:
            await self.steady()
        play = {
            "stop": self._stop,
            "kill": self._kill,
            "drain": self._drain,
            "partition": self._partition,
            "power-off": self._power_off_scenario,
            "return": self._return,
        }[name]
        return await play(number)

    # -- the scenarios

    async def _stop(self, number: int) -> ScenarioResult:
        node = await self._victim()
        self._live.discard(node)
        self._without_speaker = frozenset({node})
        phase = await self._phase(
            f"SIGTERM to the speaker on {node}", lambda: self._cluster.stop_speaker(node)
        )
        return ScenarioResult("stop", number, node, phase, await self._restart(node))

    async def _kill(self, number: int) -> ScenarioResult:
        node = await self._victim()

        async def kill() -> None:
            self._cluster.kill_speaker(node)

        self._live.discard(node)
        self._without_speaker = frozenset({node})
        phase = await self._phase(f"kill -9 of the speaker on {node}", kill)
        return ScenarioResult("kill", number, node, phase, await self._restart(node))

    async def _drain(self, number: int) -> ScenarioResult:
        node = await self._victim()

        async def set_drained(drained: bool) -> None:
            await trio.to_thread.run_sync(self._cluster.kubelet.drain, node, drained)

        phase = await self._phase(f"{node} is drained", lambda: set_drained(True))
        after = await self._phase(f"{node} is no longer drained", lambda: set_drained(False))
        return ScenarioResult("drain", number, node, phase, after)

    async def _restart(self, node: str) -> EventResult:
        await self._cluster.speaker(node).wait(PATIENCE)

        async def start() -> None:
            self._cluster.start_speaker(node)

        self._live.add(node)
        self._without_speaker = frozenset()
        return await self._phase(f"the speaker on {node} starts again", start)

    async def _partition(self, number: int) -> ScenarioResult:
        node = await self._victim()

        async def cut() -> None:
            self._cluster.lan.cut(node, silent=True)

        async def heal() -> None:
            self._cluster.lan.heal(node)

        self._live.discard(node)
        self._nursery.start_soon(self._mark_unready_later, node)
        phase = await self._phase(f"{node} is cut off, its link stays up", cut)
        self._live.add(node)
        after = await self._phase(f"{node} is back on the LAN", heal, back=node)
        return ScenarioResult("partition", number, node, phase, after)

    async def _power_off_scenario(self, number: int) -> ScenarioResult:
        node = await self._victim()
        return ScenarioResult("power-off", number, node, await self._power_off(node), None)

    async def _power_off(self, node: str) -> EventResult:
        async def off() -> None:
            self._cluster.power_off(node)

        self._live.discard(node)
        self._off = node
        self._nursery.start_soon(self._mark_unready_later, node)
        return await self._phase(f"{node} loses power", off)

    async def _return(self, number: int) -> ScenarioResult:
        node = self._off
        assert node is not None
        self._off = None
        self._live.add(node)
        phase = await self._phase(f"{node} boots", lambda: self._cluster.power_on(node), back=node)
        return ScenarioResult("return", number, node, phase, None)

    async def _bring_back(self) -> None:
        """Start a node that has no power, if there is one.

        Wait until the lab is steady, without measuring.
        """
        if (node := self._off) is not None:
            self._say(f"first {node} boots again")
            self._off = None
            self._live.add(node)
            await self._cluster.power_on(node)
            await self._mark_ready(node)
        await self.steady()

    # -- the parts

    async def steady(self) -> Snapshot:
        """Wait until the lab has been steady for `HOLD` seconds.  Raises NotSteady after `PATIENCE`."""
        seen_at = time.monotonic()
        good_since: float | None = None
        why = "nothing was seen yet"
        with trio.move_on_after(PATIENCE):
            while True:
                snapshot = await self._observer.after(seen_at)
                seen_at = snapshot.begun_at
                wrong = find_problem(snapshot, frozenset(self._live), self._without_speaker)
                if wrong is not None:
                    good_since, why = None, wrong
                elif good_since is None:
                    good_since = seen_at
                elif seen_at - good_since >= HOLD:
                    return snapshot
        raise NotSteady(why)

    async def _victim(self) -> str:
        snapshot = await self.steady()
        return choose_victim((self._holders(vip)[0] for vip in snapshot.vips.values()), self._rng)

    def _holders(self, vip: VipView) -> tuple[str, ...]:
        """Return the nodes that answer for a VIP.  With a router: the node that served the last probe."""
        if self._cluster.router is None:
            return vip.owners
        return () if vip.served_by is None else (vip.served_by,)

    async def _phase(
        self, event: str, act: Callable[[], Awaitable[None]], *, back: str | None = None
    ) -> EventResult:
        """Cause an event with `act`, and measure until the lab is steady again, at most `PATIENCE` seconds.

        `back`: a node that returns with this event.
        """
        before = {address: self._holders(vip) for address, vip in (await self._look()).vips.items()}
        at = time.monotonic()
        self._say(event)
        await act()
        if back is not None:
            await self._mark_ready(back)
        try:
            end = await self.steady()
        except NotSteady as problem:
            self._say(f"not steady after {PATIENCE:g} s: {problem}")
            end = await self._look()
        took = time.monotonic() - at
        await trio.sleep(SETTLE)
        # The results end where the lab was steady, so a later pause of this machine is no outage.
        records, late = await self._prober.result(at, end.begun_at)
        results = tuple(
            vip_result(
                vip,
                records[vip.address],
                event_at=at,
                before=before[vip.address],
                after=self._holders(end.vips[vip.address]),
                routed=self._cluster.router is not None,
            )
            for vip in self._prober.vips
        )
        for result in results:
            self._say(describe(result))
        client, backend = round(late.client * 1000, 1), round(late.backend * 1000, 1)
        return EventResult(event, at - self._started_at, took, results, client, backend)

    async def _look(self) -> Snapshot:
        """Wait for a snapshot of the lab that begins after this call, and return it."""
        return await self._observer.after(time.monotonic())

    async def _mark_unready_later(self, node: str) -> None:
        """Mark a failed node and its pods as not ready after `GRACE` seconds, as Kubernetes does."""
        with trio.CancelScope() as absence:
            self._absences[node] = absence
            await trio.sleep(GRACE)
            await self._set_ready(node, False)

    async def _mark_ready(self, node: str) -> None:
        """Mark a returned node and its pods as ready."""
        if (absence := self._absences.pop(node, None)) is not None:
            absence.cancel()
        await self._set_ready(node, True)

    async def _set_ready(self, node: str, ready: bool) -> None:
        async with self._kubelet_busy:
            await trio.to_thread.run_sync(self._cluster.kubelet.set_ready, node, ready)


def describe(result: VipResult) -> str:
    subject = f"  {result.service} {result.address}: "
    if result.problem() is not None:
        return subject + (result.problem() or "")
    moved = (
        f"{result.before[0]} -> {result.after[0]}"
        if result.before != result.after and len(result.before) == 1
        else f"stays on {result.after[0]}"
    )
    lost = f"{result.probes_lost} of {result.probes_sent} probes lost"
    if result.requests_failed_ms:
        lost += f", new connections failed for {result.requests_failed_ms:.0f} ms"
    if result.connections_open:
        lost += f", {result.connections_reset} of {result.connections_open} connections reset"
    return f"{subject}{moved}, outage {result.outage_ms:.0f} ms, {lost}"
