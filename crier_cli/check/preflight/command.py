"""Judges a snapshot of the cluster, and prints the result."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from crier.inspect.objects import flag_of
from crier.ops.text import printable, some
from crier_cli.check.preflight.findings import ClusterFinding, check_objects, check_workload
from crier_cli.check.preflight.forecast import ServiceChange, forecast
from crier_cli.check.preflight.installation import Installation, Tool, describe_installation
from crier_cli.check.preflight.snapshot import Snapshot, read_snapshot
from crier_cli.common.command import CliError, Command, Exit

_ONLY_SPEAKERS_KNOW: Final = (
    "whether a Service has the address of a gateway, of the API server or of a node's second interface"
)
_PHRASES: Final = {
    "loses": "would lose {before}",
    "moves": "would change from {before} to {after}",
    "gains": "would get {after}",
    "unannounced": "would keep {before}, but not be announced",
}


@dataclass(frozen=True, slots=True)
class Preflight:
    services: int
    """Number of Services of type LoadBalancer that Crier would serve."""
    changes: tuple[ServiceChange, ...]
    findings: tuple[ClusterFinding, ...]
    installation: Installation
    not_checked: tuple[str, ...]

    @property
    def has_errors(self) -> bool:
        return any(each.severity == "error" for each in self.findings)


async def check_cluster(command: Command) -> Exit:
    snapshot = await read_snapshot(command.api, command.namespace)
    if not snapshot.workloads and not snapshot.configuration.pools:
        others = some(sorted({name.namespace for name in snapshot.surroundings.misplaced}))
        hint = f"; its objects are in {others}" if others else ""
        raise CliError(
            Exit.NOT_FOUND, f"MetalLB is not in {command.namespace}: name its namespace with -n{hint}"
        )
    result = judge(snapshot, command.options.lb_class)
    command.report("Preflight", result, _show)
    return Exit.WRONG if result.changes or result.has_errors else Exit.OK


def judge(snapshot: Snapshot, lb_class: str | None) -> Preflight:
    """`lb_class`: the class that Crier will serve; None for that of MetalLB's controller."""
    main = snapshot.workloads.get("controller") or snapshot.workloads.get("speaker")
    if lb_class is None:
        lb_class = flag_of(main.arguments, "lb-class") if main else ""
    services = [
        each
        for each in snapshot.services.values()
        if each.is_load_balancer and (each.load_balancer_class or "") == lb_class
    ]
    installation = describe_installation(main, snapshot.peers_crd) if main else Installation()
    findings = list(check_objects(snapshot, services))
    for workload in snapshot.workloads.values():
        findings += check_workload(workload, has_values=bool(installation.release))
    findings.sort(key=lambda each: each.severity)
    not_checked = [_ONLY_SPEAKERS_KNOW]
    if installation.release:
        not_checked.append("your Helm values; the chart checks them before it changes anything")
    if snapshot.peers_crd is None:
        not_checked.append("whether the CRDs need the step in docs/migrating.md#prepare")
    changes = tuple(forecast(snapshot, lb_class))
    return Preflight(len(services), changes, tuple(findings), installation, tuple(not_checked))


def _show(command: Command, result: Preflight) -> None:
    if result.changes:
        command.say(f"{len(result.changes)} of {result.services} Services would change.")
    elif result.has_errors:
        command.say("No Service would change its address, but correct the errors below first.")
    else:
        command.say(f"No Service would change ({result.services} checked).")
    for each in result.changes:
        gone = [address or "a host name" for address in each.before if address not in each.after]
        phrase = _PHRASES[each.change].format(
            before=", ".join(gone or each.before), after=", ".join(each.after)
        )
        command.say(f"{each.service} {phrase}: {each.why}")
    for found in result.findings:
        command.say(f"{found.severity}: {found.object}: {found.cause}")
        command.out.write(f"  -> {found.fix}\n")
    for what in result.not_checked:
        command.say(f"Not checked: {what}.")
    installation = result.installation
    if installation.tool is Tool.UNKNOWN:
        command.say(f"MetalLB's Deployment and DaemonSet are not in {command.namespace}. To migrate:")
    else:
        name = f"MetalLB {installation.version}".strip()
        command.say(f"{name} was installed with {installation.tool}. To migrate, run `make image`, and then:")
    for step in installation.steps:
        command.out.write(f"  {printable(step)}\n")
