"""The main flow of `crier demo`: starts a lab cluster, runs the fault scenarios, and writes the report.

A `Side` is one cluster on a LAN of its own, with a test client.  `--compare` adds a second side with MetalLB,
which gets the same faults at the same moments.  The story is the default sequence of scenarios.
"""

from __future__ import annotations

import json
import shutil
import signal
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio
from rich.console import Console

from lab.cluster import Cluster, ClusterSettings
from lab.demo import ending
from lab.demo.keys import Keys
from lab.demo.recording import Recording
from lab.demo.report import STORY
from lab.demo.side import Side
from lab.demo.view import View
from lab.errors import LabError
from lab.host import run_directory
from lab.host.run_directory import Run

FAILED: Final = 1
USAGE_ERROR: Final = 2
PROLOGUE: Final = 1.0
"""Seconds before the first scenario in which the picture shows a healthy cluster."""


@dataclass(frozen=True, slots=True)
class Options:
    """What the command line has selected."""

    clusters: Mapping[str, ClusterSettings]
    """The LANs by the name of their load balancer.  The first is Crier's."""
    scenarios: tuple[str, ...]
    interactive: bool
    record: Path | None
    runs: int
    seed: int
    report_directory: Path
    json: bool
    color: bool
    has_bpf: bool = True


class Barrier:
    """Makes all sides wait for each other, so that they inject each fault at the same moment."""

    def __init__(self, parties: int) -> None:
        self._parties = parties
        self._waiting = trio.lowlevel.ParkingLot()

    async def wait(self) -> None:
        if len(self._waiting) + 1 < self._parties:
            await self._waiting.park()
        else:
            self._waiting.unpark_all()


class Demo:
    """One run of the demo, from the start of the clusters to their removal."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._started_at = time.monotonic()
        self._sides: list[Side] = []
        self._interrupted: signal.Signals | None = None
        self._cpu = ending.read_cpu()
        # With --json, standard output has only the report, and all other text goes to standard error.
        self._console = Console(
            stderr=options.json, no_color=None if options.color else True, highlight=False
        )
        self._recording = None if options.record is None else Recording()
        live = options.interactive or (options.color and not options.json and self._console.is_terminal)
        self._view = View(self._console, self._sides, self._started_at, self._recording, live=live)

    def run(self) -> int:
        """Run the demo.  Return 0, or 1 after a problem, or 128 plus the signal that interrupted it."""
        closed = False
        try:
            trio.run(self._run)
        except* SystemExit:  # `rich` raises it when standard output is closed
            closed = True
        if self._interrupted is not None:
            return 128 + self._interrupted
        return FAILED if closed or any(side.report.problems() for side in self._sides) else 0

    async def _run(self) -> None:
        options = self._options
        # From now on, a signal cancels only `_play`.  It does not interrupt the removal.
        with (
            trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals,
            ExitStack() as runs,
        ):
            for name, settings in options.clusters.items():
                run = run_directory.create()
                runs.callback(self._take_down, run)
                directory = options.report_directory / (name.split()[0].lower() if self._sides else "")
                scenarios = () if options.interactive else options.scenarios
                self._sides.append(
                    Side(
                        name,
                        Cluster(run, settings),
                        directory,
                        scenarios=scenarios,
                        runs=options.runs,
                        seed=options.seed,
                        has_bpf=options.has_bpf,
                    )
                )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._await_signal, signals, nursery.cancel_scope)
                await self._play()
                nursery.cancel_scope.cancel()

    async def _await_signal(self, signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
        async for number in signals:
            self._interrupted = signal.Signals(number)
            scope.cancel()

    async def _play(self) -> None:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._view.run)
                await self._start(nursery)
                try:
                    await self._cause_faults()
                finally:
                    with trio.CancelScope(shield=True), trio.move_on_after(2), suppress(LabError):
                        for side in self._sides:
                            await side.draw_timeline()
                nursery.cancel_scope.cancel()
        except* LabError as problems:
            for side in self._sides:
                side.report.failure = str(_first(problems))
                self._explain(side)
        self._finish()

    async def _start(self, nursery: trio.Nursery) -> None:
        cue = Barrier(len(self._sides))
        for side in reversed(self._sides):  # MetalLB's API server needs all the CPU that it can get
            say = partial(self._view.say, side.name if len(self._sides) > 1 else "")
            await side.start(nursery, self._started_at, say, cue.wait)
        self._cpu = ending.read_cpu()
        for side in self._sides:
            side.since = time.monotonic()

    async def _cause_faults(self) -> None:
        if self._options.interactive:
            await Keys(self._sides[0], self._view).run()
            return

        async def play(side: Side) -> None:
            for number in range(1, self._options.runs + 1):
                for name in self._options.scenarios:
                    side.report.scenarios.append(await side.runner.play(name, number))

        await trio.sleep(PROLOGUE)
        async with trio.open_nursery() as nursery:
            for side in self._sides:
                nursery.start_soon(play, side)

    # -- the end

    def _finish(self) -> None:
        """Write the reports, and print the summary or the table."""
        options, ours = self._options, self._sides[0]
        reports = {side.name: side.report for side in self._sides}
        for side in self._sides:
            side.report.write(side.directory)
        if options.json:
            print(json.dumps(ours.report.document()))
        story = options.scenarios == STORY and not options.interactive
        warning = ending.warn_if_busy(reports.values(), self._cpu, ending.read_cpu())
        headlines = ending.summarize_story(reports, has_bpf=options.has_bpf)
        summary = [*headlines, ending.describe_settings(ours.cluster.settings)] if story else []
        self._view.end([*summary, *warning])
        if not story:
            for line in ending.tabulate(reports):
                self._console.print(line)
        for side in self._sides:
            for scenario in side.report.scenarios:
                for problem in scenario.problems():
                    self._say(f"problem of {side.name}: {problem}")
        if ours.report.failure is not None:
            self._say(f"problem: {ours.report.failure}")
        if self._recording is not None and options.record is not None and ours.report.failure is None:
            options.record.write_text(self._recording.render(), encoding="utf-8")
        if not options.has_bpf:
            self._say(ending.WITHOUT_BPF)
        files = "report.json, timeline.svg" + ", failover.pcap" * bool(ours.tap.shown)
        self._say(f"{time.monotonic() - self._started_at:.0f} s; in {ours.directory}: {files}")
        if ours.cluster.settings.keep:
            self._keep(ours.cluster)

    def _keep(self, cluster: Cluster) -> None:
        """Leave the cluster running (`--keep`), and print how to enter it."""
        run = cluster.run
        run.keep()
        self._say(f"The LAN is kept as {run.id}.  To enter it:")
        self._say(f"  export KUBECONFIG={cluster.kubeconfig}      # kubectl get svc,nodes")
        routers = [] if cluster.router is None else [cluster.router.host]
        for host in (cluster.lan.client, *routers, *cluster.lan.nodes.values()):
            self._say(f"  {cluster.lan.enter(host.name)} bash      # {host.name}, {host.ipv4} {host.ipv6}")
        self._say(f"Logs are in {cluster.processes.logs}.  To remove it: crier demo --remove {run.id}")

    def _explain(self, side: Side) -> None:
        """Print the last log lines of the programs, and copy all logs to the directory of the report."""
        cluster = side.cluster
        for process in cluster.processes.all.values():
            if (
                process.name.startswith(("speaker", "controller", "api", "client", "connections"))
                and process.tail()
            ):
                self._say(f"--- {process.name}, the end of its log")
                self._say(process.tail())
        logs = side.directory / "logs"
        shutil.copytree(cluster.processes.logs, logs, dirs_exist_ok=True)
        self._say(f"all logs are in {logs}")

    def _say(self, text: str) -> None:
        self._console.print(text, markup=False, highlight=False, soft_wrap=True)

    def _take_down(self, run: Run) -> None:
        owner = run.owner()
        if owner is not None and owner.kept:
            return
        run.remove()


def _first(problems: BaseExceptionGroup[LabError]) -> BaseException:
    problem: BaseException = problems
    while isinstance(problem, BaseExceptionGroup):
        problem = problem.exceptions[0]
    return problem


def remove(run_id: str, say: Callable[[str], None]) -> int:
    """Remove a LAN that an earlier demo has kept.  Return the exit status."""
    for run in run_directory.all_runs():
        if run.id == run_id:
            owner = run.owner()
            if owner is not None and owner.alive and not owner.kept:
                say(f"crier demo: run {run_id} is in use by process {owner.pid}")
                return FAILED
            run.remove()
            return 0
    kept = ", ".join(run.id for run in run_directory.kept_runs())
    say(f"crier demo: --remove: there is no run {run_id}; kept runs: {kept or 'none'}")
    return USAGE_ERROR
