"""Runs the steps of `crier drill`: the moves, and then the power-off and the return of a node.

From the request to cut the power until the end of the failover, nothing here needs the Kubernetes API.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

import msgspec
import trio

from crier_cli.common.cluster import FOR_ELECTION, read_cluster
from crier_cli.common.command import CliError, Command
from crier_cli.common.exit_status import Exit
from crier_cli.drill import client
from crier_cli.drill.frames import Frames
from crier_cli.drill.loss import HEAVY_LOSS, SLIGHT_LOSS, Loss, measure_loss
from crier_cli.drill.observations import LOSS_WINDOW, Observations
from crier_cli.drill.plan import Plan, describe_duties
from crier_cli.drill.service import DrillService
from crier_cli.drill.verdict import DrillStep, Judge, judge_loss
from crier_cli.verify.client import PORT
from crier_cli.verify.connections import Connections

POLL_INTERVAL: Final = 0.1
FOLLOW_TIMEOUT: Final = 10.0
"""Seconds for the speakers to confirm a move, and as many for the network to follow it."""
HOLD_TIME: Final = 2.5
"""Seconds for which a new state is watched, because a VIP or a cache could fall back."""
SILENCE: Final = 2.0
"""A node through which no probe has entered for so many seconds is down, or this machine is offline."""
FAILOVER_TIMEOUT: Final = 200.0
"""Seconds to wait for a failover.  Without BFD, it takes BGP's hold time, which is up to 180 s by default."""
RETURN_INTERVAL: Final = 1.0
ALL_NODES: Final = "all nodes"


def _milliseconds(seconds: float) -> float:
    return round(max(0.0, seconds) * 1000, 1)


class Steps:
    """Runs the steps, and holds what the view and the report show."""

    def __init__(self, command: Command, service: DrillService, plan: Plan, judge: Judge) -> None:
        self._command, self._service = command, service
        self.plan, self.judge = plan, judge
        self.observations = Observations(plan.nodes, is_routed=plan.is_routed)
        self.losses: dict[str, Loss] = {}
        """The steady loss through each owner so far.  With BGP, only that through `ALL_NODES` is known."""
        self.frames = Frames()
        self.connections: Connections | None = None
        self.finished: list[DrillStep] = []
        self.current: DrillStep | None = None
        self.down_node = ""
        self.instruction = ""
        """What the user must do now."""
        self.is_complete = False

    @property
    def began_at(self) -> float:
        return self.observations.segments[0].start

    @property
    def steady_loss(self) -> Loss:
        """The loss of this machine's own path: the least through any node."""
        return min(self.losses.values(), default=Loss())

    async def run(self, say: Callable[[str], None]) -> None:
        """Run all steps, but none after a failed move.  Raises ApiError and CliError."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._probe)
            await self._check_start()
            for node in self.plan.stops[1:]:
                if not self._has_failed:
                    await self._move(node)
            if self._command.options.power_off and not self._has_failed:
                await self._power_off(say)
            if self.down_node:
                await self._return(self.down_node)
            self.is_complete = True
            nursery.cancel_scope.cancel()

    @property
    def _has_failed(self) -> bool:
        return any(step.problem for step in self.finished)

    # ------------------------------------------------------------------------------------------- the moves

    async def _check_start(self) -> None:
        """Wait until this machine reaches the VIP, in layer 2 through its first owner.  Measure the loss."""
        seen = self.observations
        if not await self._wait_until(seen.list_entry_nodes, FOLLOW_TIMEOUT):
            text = f"this machine gets no reply from {self._service.address}, port {PORT}"
            raise CliError(Exit.WRONG, f"{text}: check its route and the firewalls, or run `crier verify`")
        if self.plan.is_routed:
            self.losses[ALL_NODES] = await self._watch_loss(seen.now)
            step = judge_loss(DrillStep(kind="start", event="start", node=""), self.losses)
            if step.problem:
                self._finish(self._measure(step))
            return
        node = self.plan.stops[0]
        await self._wait_until(lambda: seen.find_entry(node, self.began_at), FOLLOW_TIMEOUT)
        if entered_at := seen.find_entry(node, self.began_at):
            # It is judged after the first move, which shows whether the node or the path loses the probes.
            self.losses[node] = await self._watch_loss(entered_at)
            return
        step = DrillStep(kind="start", event=f"start on {self.plan.abbreviate(node)}", node=node)
        owner = await self._service.read_owner()
        step = self.judge.judge_move(self._measure(step), owner, FOLLOW_TIMEOUT * 1000)
        self._finish(judge_loss(step, {node: measure_loss(seen.list_probes(self.began_at))}))

    async def _move(self, node: str) -> None:
        seen = self.observations
        async with self._open_connections():
            requested_at = time.perf_counter()
            step = self._mark(
                DrillStep(kind="move", event=f"move to {self.plan.abbreviate(node)}", node=node), requested_at
            )
            await self._service.pin(node)
            with trio.move_on_after(FOLLOW_TIMEOUT):
                while await self._service.read_owner() != node:  # noqa: ASYNC110
                    await trio.sleep(POLL_INTERVAL)
            confirmed_at = time.perf_counter()
            if await self._wait_until(lambda: seen.find_entry(node, requested_at), FOLLOW_TIMEOUT):
                self.losses[node] = await self._watch_loss(seen.now)
            entered_at = seen.find_entry(node, requested_at)
            stale_ms = _milliseconds((entered_at or seen.now) - confirmed_at)
            step = await self._count_connections(self._measure(step))
        if entered_at is not None:
            step = replace(step, entered_ms=_milliseconds(entered_at - requested_at))
            if (announced_at := await self._find_announcement(node, requested_at)) is not None:
                step = replace(
                    self._mark(step, announced_at),
                    followed_ms=_milliseconds(entered_at - announced_at),
                    frames=self.frames.describe(requested_at, origin=announced_at),
                )
        step = self.judge.judge_move(step, await self._service.read_owner(), stale_ms)
        self._finish(judge_loss(step, self.losses))

    async def _find_announcement(self, node: str, requested_at: float) -> float | None:
        """Return when a node announced the requested move, on the client's clock; None if that is unknown."""
        if (node_time := await self._service.read_takeover_time(node)) is None:
            return None
        at = self.observations.convert_node_time(node, node_time, requested_at)
        return at if at is not None and requested_at <= at <= self.observations.now else None

    # --------------------------------------------------------------------------------------- the power-off

    async def _power_off(self, say: Callable[[str], None]) -> None:
        seen, patience = self.observations, self._command.options.wait
        cluster = await read_cluster(self._command, FOR_ELECTION)
        await self._wait_until(seen.list_entry_nodes, FOLLOW_TIMEOUT)
        node = self._choose_victim()
        duties = describe_duties(cluster, node, self._service.key)
        say(f"{node} gets this machine's packets for {self._service.address}.  It also has:")
        for duty in duties or ["no other address, and no pod of another Service"]:
            say(f"  - {duty}")
        step = DrillStep(kind="power-off", event=f"{self.plan.abbreviate(node)} goes down", node=node)
        async with self._open_connections():
            cut_at = await self._wait_for_failover(node, patience, say)
            if cut_at is None:
                problem = f"{node} still works after {patience:g} s, so no failover was measured"
                self._finish(step.fail(problem, "cut its power in time, or raise --wait"))
                return
            self.down_node, step = node, self._mark(step, cut_at)
            outage, successors = seen.find_recovery(cut_at)
            step = replace(self._measure(step), outage_ms=_milliseconds(outage), entry_nodes=successors)
            seen.draw_outage(cut_at, outage)
            self.current = step
            try:
                step = await self._count_connections(step)
            finally:  # Ctrl-C must not discard a measurement that has cost a power-off
                self._finish(self.judge.judge_power_off(step))

    async def _wait_for_failover(
        self, node: str, patience: float, say: Callable[[str], None]
    ) -> float | None:
        """Ask for the power cut, and return its time when the failover is over; None without a cut."""
        seen = self.observations
        deadline = seen.now + patience
        while seen.now < deadline:
            self.instruction = f"Cut the power or the cable of {node} now."
            is_silent = await self._wait_until(
                lambda: seen.now - seen.last_entry[node] > SILENCE, deadline - seen.now
            )
            self.instruction = ""
            if not is_silent:
                break
            cut_at = seen.last_entry[node]
            say(f"{node} is silent.  Waiting up to {FAILOVER_TIMEOUT:g} s for the end of the outage.")
            if await self._confirm_cut(node, cut_at):
                return cut_at
            say(f"{node} replies again: this machine was offline, or the cut ended before any takeover.")
        return None

    async def _confirm_cut(self, node: str, cut_at: float) -> bool:
        """Wait for the end of an outage.  Return False if it was only a pause."""
        seen = self.observations
        await self._wait_until(
            lambda: seen.was_pause(node, cut_at) or seen.find_recovery(cut_at).nodes, FAILOVER_TIMEOUT
        )
        return not seen.was_pause(node, cut_at)

    def _choose_victim(self) -> str:
        """Return a node whose failure this machine would notice.  Raises CliError."""
        entry_nodes = self.observations.list_entry_nodes()
        wanted: list[str] = self._command.options.node[-1:] or [*self.plan.stops[-1:]] or [*self.plan.nodes]
        for node in wanted:
            if node in entry_nodes:
                return node
        text = f"this machine's packets enter through {' and '.join(entry_nodes) or 'no node'}"
        raise CliError(Exit.WRONG, f"{text}, so it would not notice the failure of {wanted[0]}")

    async def _return(self, node: str) -> None:
        step = DrillStep(kind="return", event=f"{self.plan.abbreviate(node)} returns", node=node)
        patience = self._command.options.wait
        async with self._open_connections():
            step = self._mark(step, time.perf_counter())
            self.instruction = f"Bring {node} back now."
            with trio.move_on_after(patience) as waiting:
                while not await self._service.is_back(node):  # noqa: ASYNC110
                    await trio.sleep(RETURN_INTERVAL)
            self.instruction = ""
            if waiting.cancelled_caught:
                problem = f"{node} is not back after {patience:g} s, so its return was not measured"
                self._finish(step.fail(problem, "bring it back, and run `crier status`"))
                return
            self.down_node, back_at = "", time.perf_counter()
            await self._watch(HOLD_TIME)
            loss = await self._watch_loss(back_at)
            step = await self._count_connections(self._measure(step))
            # Earlier losses are no measure for this one: the user may have carried this machine to the rack.
            self._finish(judge_loss(self.judge.judge_return(self._mark(step, back_at)), {ALL_NODES: loss}))

    # ------------------------------------------------------------------------------------------- measuring

    async def _probe(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the client until cancelled.  It has started with its first result.  Raises CliError."""
        command = [sys.executable, "-P", "-m", client.__name__, self._service.address, str(PORT)]
        process = await trio.lowlevel.open_process(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        assert process.stdout
        assert process.stderr
        try:
            async with process.stdout, process.stderr:
                rest = b""
                async for data in process.stdout:
                    *lines, rest = (rest + data).split(b"\n")
                    if lines and not self.observations.segments:
                        task_status.started()
                    for line in lines:
                        self.observations.add(msgspec.json.decode(line, type=client.Probe))
                    await trio.sleep(POLL_INTERVAL / 2)  # a wake-up for each probe would waste the CPU
                errors = (await process.stderr.receive_some()).decode(errors="replace").splitlines()
            raise CliError(Exit.WRONG, ": ".join(["the measuring process has ended", *errors[-1:]]))
        finally:
            process.terminate()
            with trio.CancelScope(shield=True):
                await process.wait()

    @asynccontextmanager
    async def _open_connections(self) -> AsyncIterator[None]:
        """Keep new connections open for one step.  Older ones would not be on the node that it concerns."""
        connections = Connections(self._service.address, lambda data: client.parse_greeting(data)[0])
        async with trio.open_nursery() as nursery:
            await connections.open(nursery, FOLLOW_TIMEOUT)
            self.connections = connections
            yield
            nursery.cancel_scope.cancel()

    async def _count_connections(self, step: DrillStep) -> DrillStep:
        assert self.connections
        kept = await self.connections.count_working()
        return replace(step, connections_open=self.connections.opened, connections_kept=kept)

    async def _wait_until(self, condition: Callable[[], object], timeout: float) -> bool:
        """Return True as soon as the condition holds; False after the probes of `timeout` more seconds."""
        deadline = time.perf_counter() + timeout
        while not condition():
            if self.observations.now >= deadline:
                return False
            await trio.sleep(POLL_INTERVAL)
        return True

    async def _watch(self, seconds: float) -> None:
        await self._wait_until(lambda: False, seconds)

    async def _watch_loss(self, since: float) -> Loss:
        """Watch a new state, and return its steady loss.  Watch for longer if that could fail the drill."""
        await self._watch(HOLD_TIME)
        rate = measure_loss(self.observations.list_probes(since)).rate
        if rate > HEAVY_LOSS or any(abs(rate - each.rate) > SLIGHT_LOSS for each in self.losses.values()):
            await self._watch(LOSS_WINDOW - HOLD_TIME)
        return measure_loss(self.observations.list_probes(since))

    def _mark(self, step: DrillStep, at: float) -> DrillStep:
        """Show the step as the current one, with its mark at this time."""
        self.current = replace(step, at_s=round(at - self.began_at, 3))
        return self.current

    def _measure(self, step: DrillStep) -> DrillStep:
        seen, since = self.observations, self.began_at + step.at_s
        probes = seen.list_probes(since)
        outage_at, outage = seen.find_longest_outage(since, self.steady_loss)
        seen.draw_outage(outage_at, outage)
        return replace(
            step,
            entry_nodes=seen.list_entry_nodes(),
            outage_ms=_milliseconds(outage),
            probes_sent=len(probes),
            probes_lost=sum(not probe.node for probe in probes),
            precision_ms=_milliseconds(seen.find_longest_pause(since)),
            frames=self.frames.describe(since, origin=since),
        )

    def _finish(self, step: DrillStep) -> None:
        self.finished.append(step)
        self.current = None
