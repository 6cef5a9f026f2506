"""`crier verify`: creates Services in a namespace of its own, and checks from every node that they work.

Each pool and address family gets one test Service.  One pod is their backend, and a client pod on each node
connects to their VIPs.  The command repeats its checks until all pass or time runs out, and then deletes the
namespace.  The pods use the image of the speakers.

A target is one pool and address family to test, and the `Stage` is the temporary namespace with its objects.
`step_finding` makes one line of the result.  `explain` is the function behind `crier why`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

import trio

from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.node_commands import adapt_commands
from crier.diagnosis.step_names import StepName
from crier.inspect.cluster import ClusterState
from crier.inspect.reader import ReadOptions
from crier.kube.errors import Forbidden
from crier.ops.lifecycle import find_signals, stop_on_signal
from crier_cli.common.cluster import read_cluster
from crier_cli.common.command import CliError, Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.parsers import make_parser
from crier_cli.common.progress import waiting_for
from crier_cli.doctor import Check, Report, count_states, print_checks
from crier_cli.drain.routes import read_announcements
from crier_cli.verify import failover, findings, objects
from crier_cli.verify.findings import CheckedVip
from crier_cli.verify.stage import Refused, Stage
from crier_cli.why.command import explain

ADDRESS_TIMEOUT: Final = 5.0
"""Seconds within which each test Service must get its address."""
CHECK_TIMEOUT: Final = 20.0
"""Seconds from the start of the pods until all checks must have succeeded."""
CHECK_INTERVAL: Final = 0.5
SIGNALS: Final = find_signals("SIGINT", "SIGTERM", "SIGHUP")


@dataclass(frozen=True, slots=True)
class Verification(Report):
    """The result of `crier verify`."""

    seconds: float
    """Duration of the whole test."""


def main(argv: list[str]) -> int:
    flags = make_parser("verify")
    return run_subcommand(flags.parse_args(argv), flags.prog, run)


async def run(command: Command) -> Exit:
    began = trio.current_time()
    verifier = Verifier(command)
    async with trio.open_nursery() as nursery:
        # `Verifier.run` cleans up after the first signal; further ones have no effect
        await nursery.start(stop_on_signal, lambda _: verifier.scope.cancel(), SIGNALS)
        await verifier.run()
        nursery.cancel_scope.cancel()
    if verifier.scope.cancelled_caught:
        return Exit.INTERRUPTED
    checks, seconds = tuple(map(Check.from_finding, verifier.checks)), round(trio.current_time() - began, 1)
    result = Verification(checks, count_states(checks), seconds)
    command.print_result("Verification", result, print_checks)
    return Exit.WRONG if result.counts["fail"] else Exit.OK


@dataclass(slots=True)
class Verifier:
    """Runs the test once.  Afterwards, `checks` has the results."""

    command: Command
    checks: list[Finding] = field(default_factory=list)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancel it to end the test early.  The test's objects are deleted in any case."""

    async def run(self) -> None:
        """Run the test, and delete its namespace in any case.  Raises ApiError and CliError."""
        stage = Stage(self.command.api, self.command.say)
        with self.scope:
            try:
                cluster = await read_cluster(self.command, ReadOptions())
                await self._run(stage, cluster)
                self.checks = [adapt_commands(each, cluster) for each in self.checks]
            except Forbidden as problem:
                text = "`crier verify` creates a namespace with Services and pods (docs/operate/cli.md)"
                raise CliError(Exit.FORBIDDEN, f"{problem.message}; {text}") from None
            finally:
                with waiting_for("the removal of the test's namespace"):
                    await stage.remove()

    @property
    def _has_failed(self) -> bool:
        return any(check.state == "fail" for check in self.checks)

    async def _run(self, stage: Stage, cluster: ClusterState) -> None:
        options = self.command.options
        if not (cluster.speakers or cluster.needs_speakers):
            text = "nothing was tested: other programs announce all pools, and the test needs speakers"
            self.checks.append(step_finding(StepName.SPEAKERS, "skipped", text))
            return
        self.checks += findings.check_speakers(cluster)
        targets, checks = objects.choose_targets(cluster, options.pool)
        self.checks += checks
        speakers = [speaker for speaker in cluster.speakers if speaker.document and speaker.pod.image]
        if not targets or not speakers:
            if not self._has_failed:
                self.checks += findings.check_coverage([], options.pool)
            return
        try:
            await stage.create()
        except Refused as refusal:
            await stage.create(privileged=False)
            self.command.say(f"the test runs without privileges, because {refusal}")
        targets, refused = await stage.create_services(targets, cluster.speaker_flag("lb-class"))
        self.checks += [step_finding(StepName.ADDRESS, "skipped", text) for text in refused]
        self.checks += findings.check_coverage(targets, options.pool)
        if not targets:
            return
        with waiting_for("the addresses of the test's Services"):
            vips = await stage.wait_for_addresses(targets, ADDRESS_TIMEOUT)
        assigned = [vip for vip in vips if vip.address]
        if assigned:
            nodes = {speaker.node: speaker.pod.image for speaker in speakers[: objects.MAX_CLIENTS]}
            await stage.use_pull_secrets(
                self.command.namespace, speakers[0].pod.name, may_copy=options.copy_pull_secrets
            )
            await stage.start_pods(nodes, tuple(vip.address for vip in assigned))
        with waiting_for("the test's pods to start and connect"):
            self.checks += await self._check_until_ok(stage, vips)
        if options.failover:
            self.checks.append(await self._check_failover(stage, vips))

    async def _check_failover(self, stage: Stage, vips: tuple[CheckedVip, ...]) -> Finding:
        if self._has_failed:
            text = "no speaker was restarted, because other checks fail"
            return step_finding(StepName.FAILOVER, "skipped", text)
        return await failover.restart_owner(self.command, stage, vips)

    async def _check_until_ok(self, stage: Stage, vips: tuple[CheckedVip, ...]) -> list[Finding]:
        """Run all checks again and again until they succeed, or until `CHECK_TIMEOUT`."""
        deadline = trio.current_time() + CHECK_TIMEOUT
        # No pod was started, so nothing can improve, and one round is enough.
        if not any(vip.address for vip in vips):
            deadline = 0.0
        while True:
            checks = await self._check(stage, vips)
            failed = any(check.state == "fail" for check in checks)
            if not failed or trio.current_time() >= deadline:
                return checks
            await trio.sleep(CHECK_INTERVAL)

    async def _check(self, stage: Stage, vips: tuple[CheckedVip, ...]) -> list[Finding]:
        """Read the clients' reports and the cluster once, and return the results of all checks."""
        if reason := await stage.explain_backend():  # why the backend pod does not run
            return [findings.check_backend(reason)]  # without it, all other checks fail, too
        clients = await stage.read_clients()
        checks = list(findings.check_clients(clients))
        if checks:
            return checks  # the pods are still starting, or they never will
        # Also fetch which nodes the speakers choose for the Services in the test's namespace.
        cluster = await read_cluster(self.command, ReadOptions(why=True, why_only=f"{stage.name}/"))
        for vip in vips:
            service = cluster.services.get(f"{stage.name}/{vip.target.name}")
            explanation = explain(cluster, service) if service else None
            checks.append(findings.check_allocation(vip, explanation))
            if not vip.address or explanation is None:
                continue
            checks.append(findings.check_announcement(vip, explanation))
            checks.append(findings.check_service(vip, clients))
            if findings.is_in_layer2(explanation):
                checks.append(findings.check_lan(vip, clients, explanation.owner))
                # With `--balance`, several nodes serve a VIP.  Check that each of them replies to clients.
                checks += filter(None, [findings.check_shares(vip, clients, explanation)])
            if self.command.options.bgp:
                routes = await read_announcements(self.command, cluster.speakers, [vip.address])
                checks.append(findings.check_bgp(vip, cluster, routes))
        return checks
