"""`crier doctor`: checks the cluster for common mistakes, and says how to correct them.

The checks themselves are in `crier.diagnosis`.  This module adds checks of the user's RBAC permissions and
of the ICMP redirects on the user's machine, and prints the results.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, Final

import msgspec
import trio

from crier.diagnosis.checks.bgp_failover import describe_bgp_failover
from crier.diagnosis.checks.client.next_hop import warn_of_redirect
from crier.diagnosis.checks.node_death import describe_node_death, recommend_graceful_shutdown
from crier.diagnosis.checks.nodes import report_pod_failover_inactive
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding, merge_findings
from crier.diagnosis.message import Message
from crier.diagnosis.scales import State
from crier.inspect.cluster import ClusterState
from crier.inspect.pod_client import VIEWER
from crier.inspect.reader import SOURCES, ReadOptions
from crier.inspect.surroundings import WEBHOOK_KINDS
from crier.inspect.unread import NotRead
from crier.kube import resources
from crier.kube.errors import ApiError
from crier.ops.remedies import Remedy
from crier_cli.common import tables
from crier_cli.common.cluster import has_missing_data, read_cluster_best_effort
from crier_cli.common.command import Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Table
from crier_cli.common.parsers import make_parser
from crier_cli.common.progress import DIAGNOSIS, waiting_for
from crier_cli.why.client_location import find_location
from crier_cli.why.local_probes import find_source, read_machine

ORDER: Final = ("fail", "warn", "skipped", "ok")
"""The states of checks, in the order in which they are printed."""


@dataclass(frozen=True, slots=True)
class Permission:
    """An RBAC permission that a subcommand of `crier` needs."""

    verb: str
    resource: resources.Resource
    needed_by: str
    _: KW_ONLY
    in_own_namespace: bool = False
    """True if it is needed only in Crier's namespace; False if it is needed in the whole cluster."""
    subresource: str = ""
    name: str = ""

    def __str__(self) -> str:
        return f"{self.verb} {self.resource.plural}" + (f"/{self.subresource}" if self.subresource else "")


_ASKING: Final = "every subcommand that asks speakers"
# `SOURCES` are the kinds of objects that all subcommands read.  To read the speakers' status, `crier` uses
# the pod proxy, with a token of the service account `VIEWER`.
PERMISSIONS: Final = (
    *(
        Permission("list", source.resource, "every subcommand", in_own_namespace=source.in_own_namespace)
        for source in SOURCES
        if source.resource is not resources.BGP_PEERS  # there is a copy without passwords
    ),
    Permission("list", resources.NETWORK_POLICIES, "doctor"),
    *(Permission("list", kind, "doctor") for kind in WEBHOOK_KINDS),
    Permission("list", resources.PODS, _ASKING, in_own_namespace=True),
    Permission("get", resources.PODS, "--via proxy", in_own_namespace=True, subresource="proxy"),
    Permission(
        "create", resources.SERVICE_ACCOUNTS, _ASKING, in_own_namespace=True, subresource="token", name=VIEWER
    ),
    Permission("get", resources.PODS, "support-bundle", in_own_namespace=True, subresource="log"),
    Permission("list", resources.BGP_PEERS, "support-bundle", in_own_namespace=True),
    Permission("patch", resources.NODES, "drain, undrain"),
    Permission("patch", resources.SERVICES, "rebalance", subresource="status"),
)


@dataclass(frozen=True, slots=True)
class Check:
    """The result of a check (a `Finding`), as the JSON of `crier doctor` and `crier verify` has it."""

    name: str
    """Name of the check.  A check with several findings appears several times."""
    state: State
    """The result.  `fail` makes the exit status 1."""
    text: Message
    """What was found."""
    advice: str = ""
    """What to do; "" if nothing needs to be done."""
    command: str = ""
    """The shell command with which `advice` ends, ready to paste; "" if there is none."""
    grade: str = ""
    """How sure the cause is: `seen` (observed), `follows` (from the configuration) or `possible`; "" if
    nothing was found.
    """

    @classmethod
    def from_finding(cls, finding: Finding) -> Check:
        fix = finding.remedy
        return cls(finding.check, finding.state, finding.message, str(fix), fix.command, finding.shown_grade)


@dataclass(frozen=True, slots=True)
class Report:
    """The result of `crier doctor`."""

    checks: tuple[Check, ...]
    """The results of all checks."""
    counts: dict[str, int]
    """Number of checks by state."""


def main(argv: list[str]) -> int:
    flags = make_parser("doctor")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    """Read the cluster, run all checks, print the results, and return the exit status."""
    # `host` also fetches the nodes' settings.  `recheck_lan` lets speakers send new ARP or NDP requests for
    # the Services' addresses.
    options = ReadOptions(host=True, recheck_lan=True)
    cluster, report = await examine(command, options)
    command.print_result("Doctor", report, print_checks)
    if report.counts["fail"]:
        return Exit.WRONG
    return Exit.PARTIAL if has_missing_data(cluster) else Exit.OK


def print_checks(command: Command, report: Report) -> None:
    """Print what is wrong with its remedy, then the other checks, and how many there are in each state."""
    findings: dict[tuple[State, Message, Remedy], list[str]] = {}
    table = Table("", "CHECK", "FINDING")
    for check in sorted(report.checks, key=lambda check: ORDER.index(check.state)):
        if check.state in ("fail", "warn"):
            remedy = Remedy.from_json_fields(check.advice, check.command)
            findings.setdefault((check.state, check.text, remedy), []).append(check.name)
        else:
            is_note = check.state == "ok" and check.grade  # it has found something that needs no action
            table.add_row(
                tables.colour_state("note" if is_note else check.state), check.name, str(check.text)
            )
    for (state, text, advice), names in findings.items():
        command.out.print_finding(tables.colour_state(state), text.with_heading(", ".join(names)), advice)
    if findings:
        command.say()
    if table.rows:
        command.print_table(table)
    command.say(", ".join(f"{count} {state}" for state, count in report.counts.items() if count))


async def examine(command: Command, options: ReadOptions) -> tuple[ClusterState, Report]:
    """Read the cluster, and run all checks.  `options` must have `host=True`."""
    permissions: list[Finding] = []

    async def review() -> None:
        permissions.extend(replace(each, check="permissions") for each in await check_permissions(command))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(review)
        cluster = await read_cluster_best_effort(command, options)
    with waiting_for(DIAGNOSIS):
        # How long a node's death would last, and what shortens it.  `crier status` does not show that.
        advice = [*describe_node_death(cluster), *report_pod_failover_inactive(cluster)]
        advice += recommend_graceful_shutdown(cluster)
        with suppress(NotRead):
            advice += describe_bgp_failover(cluster)
        findings = (*permissions, *diagnose(cluster), *advice, *await _check_redirects(cluster))
        checks = tuple(Check.from_finding(each.for_all_subjects()) for each in findings)
    return cluster, Report(checks, count_states(checks))


async def _check_redirects(cluster: ClusterState) -> Iterable[Finding]:
    """Report the VIPs for which this machine follows an ICMP redirect to one node."""
    machine = await read_machine(cluster.read_part.services_by_vip)
    gateways = {each.gateway for each in machine.routes}
    unusual = (
        each for each, hop in machine.next_hops.items() if hop.gateway and str(hop.gateway) not in gateways
    )
    locations = {each: find_location(cluster.read_part, machine, each, find_source(each)) for each in unusual}
    found = ((address, warn_of_redirect(each)) for address, each in locations.items() if each.redirected_by)
    return merge_findings("Address", found)


def count_states(checks: Iterable[Check]) -> dict[str, int]:
    counts = Counter(check.state for check in checks)
    return {state: counts[state] for state in ORDER}


async def check_permissions(command: Command) -> list[Finding]:
    """Check that the user has all `PERMISSIONS`, with one SelfSubjectAccessReview for each."""
    allowed: dict[Permission, bool] = {}
    errors: list[str] = []
    in_batch = replace(command, api=command.api.for_batch())

    async def review(permission: Permission) -> None:
        try:
            allowed[permission] = await _is_allowed(in_batch, permission)
        except ApiError as problem:
            # Without an HTTP status, the API server has not responded at all, which ends the command.
            if not problem.status:
                raise
            errors.append(problem.message)

    async with trio.open_nursery() as nursery:
        for permission in PERMISSIONS:
            nursery.start_soon(review, permission)
    missing = sorted((permission for permission, granted in allowed.items() if not granted), key=str)
    if errors:
        return [Finding("skipped", f"the API server does not review them: {errors[0]}")]
    advice = Remedy("bind the roles crier-viewer or crier-operator (docs/operate/cli.md)")
    return [
        Finding(
            "warning", f"you may not {permission}, which {permission.needed_by} needs", advice, grade="seen"
        )
        for permission in missing
    ] or [Finding("ok", "you have every permission that crier needs")]


async def _is_allowed(command: Command, permission: Permission) -> bool:
    kind = resources.SELF_SUBJECT_ACCESS_REVIEWS
    body = {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "metadata": {},
        "spec": {
            "resourceAttributes": {
                "verb": permission.verb,
                "group": permission.resource.group,
                "resource": permission.resource.plural,
                "subresource": permission.subresource,
                "namespace": command.namespace if permission.in_own_namespace else "",
                "name": permission.name,
            }
        },
    }
    response = msgspec.json.decode(await command.api.create(kind, body), type=dict[str, Any])
    return bool((response.get("status") or {}).get("allowed"))
