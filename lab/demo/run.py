"""Runs the failover demo: starts a cluster on a LAN, runs the scenarios, and writes the report."""

from __future__ import annotations

import json
import random
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio
from rich.console import Console

from lab.client.connections import COUNT, SEND_INTERVAL
from lab.client.prober import ProbedVip, Prober, RoutedProber
from lab.client.queries import (
    ASK_INTERVAL,
    PROBE_DEADLINE,
    PROBE_INTERVAL,
    REQUEST_DEADLINE,
    REQUEST_INTERVAL,
)
from lab.cluster import Cluster, ClusterSettings, machine
from lab.demo import timeline
from lab.demo.observe import Observer
from lab.demo.report import DemoReport
from lab.demo.scenarios import Director
from lab.demo.timeline import Mark, Row
from lab.demo.view import View, open_view, summary_table
from lab.errors import LabError
from lab.host import run_directory
from lab.host.run_directory import Run
from lab.node.kubelet import GRACE

WATCH_INTERVAL: Final = 0.2
PLAIN_WIDTH: Final = 130
FAILED: Final = 1
USAGE_ERROR: Final = 2
FLOWS: Final = 8
"""Number of UDP flows to each VIP.  Each uses one pod, and hardly ever are all of them on the same node."""


@dataclass(frozen=True, slots=True)
class Options:
    settings: ClusterSettings
    scenarios: tuple[str, ...]
    runs: int
    seed: int
    report_directory: Path
    json: bool
    color: bool


class Demo:
    def __init__(self, options: Options) -> None:
        self._options = options
        self._started_at = time.monotonic()
        settings = options.settings
        self._report = DemoReport(
            nodes=settings.nodes,
            settings={
                "services": [service.name for service in settings.services],
                "router": settings.router or None,
                "gossip_port": settings.gossip_port,
                "scenarios": list(options.scenarios),
                "runs": options.runs,
                "seed": options.seed,
                "probe_interval_ms": PROBE_INTERVAL * 1000,
                "probe_deadline_ms": PROBE_DEADLINE * 1000,
                "request_interval_ms": REQUEST_INTERVAL * 1000,
                "request_deadline_ms": REQUEST_DEADLINE * 1000,
                "ask_interval_ms": ASK_INTERVAL * 1000,
                "connections": COUNT,
                "send_interval_ms": SEND_INTERVAL * 1000,
                "node_grace_s": GRACE,
            },
            machine=machine(),
        )
        self._interrupted: signal.Signals | None = None
        # With --json, standard output has only the report, and all other text goes to standard error.
        self._console = Console(
            stderr=options.json,
            no_color=not options.color,
            highlight=False,
            width=None if sys.stdout.isatty() else PLAIN_WIDTH,
        )

    def run(self) -> int:
        """Run the demo.  Return 0, or 1 after a problem, or 128 plus the signal that interrupted it."""
        try:
            trio.run(self._run)
        except* SystemExit:  # `rich` raises it when standard output is closed
            self._report.failure = "the output was closed"
        if self._interrupted is not None:
            return 128 + self._interrupted
        return FAILED if self._report.problems() else 0

    async def _run(self) -> None:
        # From now on, a signal cancels only `_play`.  It does not interrupt the removal.
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
            run = run_directory.create()
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._await_signal, signals, nursery.cancel_scope)
                    await self._play(run)
                    nursery.cancel_scope.cancel()
            finally:
                self._take_down(run)

    async def _await_signal(self, signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
        async for number in signals:
            self._interrupted = signal.Signals(number)
            scope.cancel()

    async def _play(self, run: Run) -> None:
        live = self._options.color and not self._options.json and self._console.is_terminal
        cluster = Cluster(run, self._options.settings)
        with open_view(self._console, self._started_at, live=live) as view:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._watch_processes, cluster)
                    await self._scenarios(cluster, view, nursery)
                    nursery.cancel_scope.cancel()
            except* LabError as problems:
                self._report.failure = str(_first(problems))
        if self._report.failure is not None:
            self._explain(cluster)
        self._finish(cluster)

    async def _scenarios(self, cluster: Cluster, view: View, nursery: trio.Nursery) -> None:
        await cluster.start(view.say)
        addresses = await cluster.addresses()
        vips = tuple(
            ProbedVip(service, address)
            for service in cluster.settings.services
            for address in addresses[service.name]
        )
        for vip in vips:
            view.say(f"{vip.service.key} is {vip.address} ({vip.service.summary})")
        client_started_at = time.monotonic()
        if cluster.router is None:
            prober = Prober(cluster.processes, cluster.lan, vips, flows=FLOWS)
        else:
            prober = RoutedProber(cluster.processes, cluster.lan, vips, cluster.router)
        observer = Observer(cluster, prober, vips, client_started_at)
        nursery.start_soon(observer.run)
        nursery.start_soon(view.watch, observer)
        director = Director(
            cluster,
            prober,
            observer,
            rng=random.Random(self._options.seed),
            started_at=self._started_at,
            say=view.say,
            nursery=nursery,
        )
        since = client_started_at
        try:
            await director.steady()
            view.say("steady: all speakers agree, and the client loses nothing")
            since = time.monotonic()  # the picture does not show the start of the cluster
            for number in range(1, self._options.runs + 1):
                for name in self._options.scenarios:
                    self._report.scenarios.append(await director.play(name, number))
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(2), suppress(LabError):
                await self._draw(prober, vips, cluster, since)

    async def _draw(
        self, prober: Prober, vips: tuple[ProbedVip, ...], cluster: Cluster, since: float
    ) -> None:
        segments = await prober.segments(since)
        rows = [
            Row(vip.service.name, vip.address, segments[vip.address].served, segments[vip.address].owners)
            for vip in vips
        ]
        marks = [
            Mark(
                self._started_at + phase.at,
                phase.event,
                {result.address: result.outage_ms for result in phase.vips},
                {result.address: result.connections_reset for result in phase.vips},
            )
            for scenario in self._report.scenarios
            for phase in scenario.phases()
        ]
        nodes = list(cluster.lan.nodes)
        picture = timeline.render(nodes, rows, marks, since, time.monotonic(), thin=cluster.router is None)
        directory = self._options.report_directory
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "timeline.svg").write_text(picture, encoding="utf-8")

    async def _watch_processes(self, cluster: Cluster) -> None:
        """Raise LabError if a program ends unexpectedly.  Otherwise run until cancelled."""
        while True:
            for process in cluster.processes.unexpected_deaths():
                raise LabError(f"{process.name} ended by itself, status {process.popen.returncode}")
            await trio.sleep(WATCH_INTERVAL)

    # -- the end

    def _finish(self, cluster: Cluster) -> None:
        file = self._report.write(self._options.report_directory)
        if self._options.json:
            print(json.dumps(self._report.document()))
        if self._report.scenarios:
            self._console.print(summary_table(self._report))
        for problem in self._report.problems():
            self._say(f"problem: {problem}")
        took = time.monotonic() - self._started_at
        self._say(f"{took:.0f} s; figures in {file}, picture in {file.with_name('timeline.svg')}")
        if self._options.settings.keep:
            self._keep(cluster)

    def _keep(self, cluster: Cluster) -> None:
        run = cluster.run
        run.keep()
        self._say(f"The LAN is kept as {run.id}.  To enter it:")
        self._say(f"  export KUBECONFIG={cluster.kubeconfig}      # kubectl get svc,nodes")
        routers = [] if cluster.router is None else [cluster.router.host]
        for host in (cluster.lan.client, *routers, *cluster.lan.nodes.values()):
            self._say(f"  {cluster.lan.enter(host.name)} bash      # {host.name}, {host.ipv4} {host.ipv6}")
        self._say(f"Logs are in {cluster.processes.logs}.  To remove it: crier demo --remove {run.id}")

    def _explain(self, cluster: Cluster) -> None:
        """Print the last log lines of the programs, and copy all logs to the directory of the report."""
        for process in cluster.processes.all.values():
            if (
                process.name.startswith(("speaker", "controller", "api", "client", "connections"))
                and process.tail()
            ):
                self._say(f"--- {process.name}, the end of its log")
                self._say(process.tail())
        logs = self._options.report_directory / "logs"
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
