"""The command line of `crier drill`, the order of its work, and its cleanup."""

from __future__ import annotations

import argparse
import os
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Final
from urllib.parse import urlsplit

import trio

from crier.documents.kernel_routes import read_routes
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation
from crier.inspect.reader import ReadOptions
from crier.ops.lifecycle import stop_on_signal
from crier_cli.common.cluster import read_cluster, require_kinds, require_node, require_responding_speaker
from crier_cli.common.command import CliError, Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.flags import Parser
from crier_cli.common.parsers import make_parser
from crier_cli.common.progress import waiting_for
from crier_cli.drill import recent_addresses, report
from crier_cli.drill.plan import MAX_STOPS, MAX_STOPS_BEFORE_POWER_OFF, choose_target, make_plan
from crier_cli.drill.service import DrillService, allocate, find_address
from crier_cli.drill.steps import FAILOVER_TIMEOUT, Steps
from crier_cli.drill.verdict import Drilled, Judge
from crier_cli.drill.view import View
from crier_cli.verify.command import SIGNALS
from crier_cli.verify.objects import LIFETIME
from crier_cli.verify.stage import Stage
from crier_cli.why.client_location import Machine, find_location
from crier_cli.why.local_probes import find_source

MAX_WAIT: Final = 1800


def main(argv: list[str]) -> int:
    flags = make_parser("drill")
    options = flags.parse_args(argv)
    _check_options(flags, options)
    return run_subcommand(options, flags.prog, run)


def _check_options(flags: Parser, options: argparse.Namespace) -> None:
    most = MAX_STOPS_BEFORE_POWER_OFF if options.power_off else MAX_STOPS
    if len(options.node) > most:
        flags.error(f"--node: name at most {most}, because fabrics freeze an address that moves five times")
    if any(first == second for first, second in pairwise(options.node)):
        flags.error("--node: a move needs two different nodes")
    if options.wait > MAX_WAIT:
        flags.error(f"--wait: the limit is {MAX_WAIT} seconds")
    directory = options.report_dir.absolute()
    existing = next(filter(os.path.exists, (directory, *directory.parents)), directory)
    if not (existing.is_dir() and os.access(existing, os.W_OK)):
        flags.error(f"--report-dir: cannot write to {existing}; name another directory")


async def run(command: Command) -> Exit:
    drill, scope = Drill(command), trio.CancelScope()
    async with trio.open_nursery() as nursery:
        # `Drill.run` cleans up after the first signal; further ones have no effect
        await nursery.start(stop_on_signal, lambda _: scope.cancel(), SIGNALS)
        try:
            with scope:
                await drill.run()
        finally:
            if drill.result:
                command.print_result("Drill", drill.result, report.show)
        nursery.cancel_scope.cancel()
    if scope.cancelled_caught:
        return Exit.INTERRUPTED
    return Exit.OK if drill.result and drill.result.passed else Exit.WRONG


class Drill:
    """Runs the drill once.  `result` has the finished steps, even after an error or a cancellation."""

    def __init__(self, command: Command) -> None:
        self._command, self._options = command, command.options
        waits = 2 * self._options.wait + FAILOVER_TIMEOUT if self._options.power_off else 0
        self._say = partial(command.out.say, wrap=True)
        self._stage = Stage(command.api, self._say, lifetime=LIFETIME + int(waits))
        self.result: Drilled | None = None

    async def run(self) -> None:
        """Run the drill, and delete its namespace in any case.  Raises ApiError and CliError."""
        cluster = await read_cluster(self._command, ReadOptions())
        require_kinds(cluster, "l2advertisements")  # also if its CRD is missing
        for node in self._options.node:
            require_node(cluster, node)
        if len(cluster.nodes) < 2:
            raise CliError(Exit.WRONG, "a drill needs two nodes, but the cluster has no second one")
        require_responding_speaker(cluster)
        try:
            await self._run_on_stage(cluster)
        finally:
            with waiting_for("the removal of the test's namespace"):
                await self._stage.remove()

    async def _run_on_stage(self, cluster: ClusterState) -> None:
        command, options = self._command, self._options
        target = choose_target(cluster, options.pool, ipv6=options.ipv6)
        await self._stage.create(privileged=False)
        with waiting_for("the address of the test Service"):
            allocated = await allocate(command, self._stage, target, cluster.speaker_flag("lb-class"))
        location = self._locate(cluster, find_address(allocated))
        plan = make_plan(cluster, allocated, options.node, power_off=options.power_off)
        service = DrillService(command, self._stage, cluster, allocated, plan)
        with waiting_for("the test's pods"):
            await service.start_pods()
        with waiting_for("the first announcement"):
            await service.announce()
        if not plan.is_routed and location.gateway and await service.list_bgp_nodes():
            if not options.power_off:
                text = "BGP announces this pool, too, so a router does not follow its moves: add --power-off"
                raise CliError(Exit.USAGE, text)
            plan = replace(plan, stops=())
        reports = [cluster.speaker_reports[node] for node in plan.nodes]
        judge = Judge(
            service.address,
            location,
            is_routed=plan.is_routed,
            has_persistence=all(each.keeping.enabled and not each.keeping.problem for each in reports),
            failover_time=max(each.dataplane.failover_time_in_use for each in reports),
            hiccup_time=max(
                (each.dataplane.hiccup_time for each in reports if each.dataplane.awaited_nodes), default=0.0
            ),
        )
        await self._measure(Steps(command, service, plan, judge), service, cluster, target.pool)

    def _locate(self, cluster: ClusterState, address: str) -> ClientLocation:
        """Return where this machine is.  Raises CliError if it is no client of the address."""
        machine = Machine(read_routes(), api_host=urlsplit(self._command.api.transport.host).hostname or "")
        location = find_location(cluster, machine, address, find_source(address))
        is_pod = "KUBERNETES_SERVICE_HOST" in os.environ
        if obstacle := "it is a pod, whose connections do not cross the LAN" if is_pod else location.obstacle:
            raise CliError(Exit.WRONG, f"this machine cannot test {address}: {obstacle}; use a real client")
        return location

    async def _measure(self, steps: Steps, service: DrillService, cluster: ClusterState, pool: str) -> None:
        self._say(f"Testing {service.address} of pool {pool}, from {steps.judge.location.source}.")
        view = View(self._command.out, steps)
        try:
            if not steps.plan.is_routed:
                await steps.frames.start(self._command, service.speakers.values(), service.address)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(view.run)
                await steps.run(view.say)
                nursery.cancel_scope.cancel()
        finally:
            steps.frames.stop()
            if not steps.plan.is_routed:
                await recent_addresses.write(self._command, pool, service.address)
            await service.withdraw()
            if steps.finished:
                self.result = report.build(steps, cluster, pool)
                self._save(self.result, steps)

    def _save(self, result: Drilled, steps: Steps) -> None:
        directory = self._options.report_dir
        try:
            files = report.write(directory, result, steps)
        except OSError as problem:
            self._say(f"cannot write the report to {directory}: {problem.strerror}")
        else:
            self._say(f"The report is in {directory}: {', '.join(files)}")
