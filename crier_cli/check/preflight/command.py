"""Runs `crier check --cluster`, the preflight for a migration from MetalLB to Crier, and prints its result.

The output lists the Services that would change, the findings, the nodes that announce each Service before and
after, the objects that would be deleted, and the steps: a shell script that does the migration.

A workload is MetalLB's controller Deployment or speaker DaemonSet.  FRR-K8s is a BGP daemon that can be
installed with MetalLB.  `result.unread` lists the kinds of objects that could not be read.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from crier.ops.text import escape_and_cut, short_list
from crier_cli.check.preflight.announcements import Announcement
from crier_cli.check.preflight.managers import Tool
from crier_cli.check.preflight.result import Preflight, compute_preflight
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.common.command import CliError, Command
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Table

_MAX_ROWS: Final = 10
"""Number of Services in the table without `-o wide`."""
_MAX_LINE: Final = 1 << 20
"""Limit for a line of the steps, in characters.  A line that is cut would be another command."""


def show_preflight(command: Command, snapshot: Snapshot) -> Exit:
    """Print the preflight's result, and return the exit status.  Changes nothing."""
    if not snapshot.workloads and not snapshot.configuration.pools:
        # `misplaced` are the pools, advertisements and peers in other namespaces.
        other_namespaces = short_list(sorted({name.namespace for name in snapshot.surroundings.misplaced}))
        hint = f"; its objects are in {other_namespaces}" if other_namespaces else ""
        raise CliError(
            Exit.NOT_FOUND, f"MetalLB is not in {command.namespace}: name its namespace with -n{hint}"
        )
    result = compute_preflight(snapshot, command.options.lb_class)
    command.print_result("Preflight", result, _show)
    if result.changes or result.has_errors:
        return Exit.WRONG
    return Exit.PARTIAL if result.unread else Exit.OK


def _show(command: Command, result: Preflight) -> None:
    _show_changes(command, result)
    for finding in result.findings:
        command.say(f"{finding.severity}: {finding.object}: {finding.cause}")
        command.out.write(f"  -> {escape_and_cut(finding.fix)}\n")
    command.out.write("\n")
    _show_announcements(command, result)
    _show_deletions(command, result)
    if result.unread:
        command.say(f"Could not read {short_list(result.unread, 10)}, so the result is incomplete.")
    for what in result.not_checked:
        command.say(f"Not checked: {what}.")
    _show_steps(command, result)


def _is_wide(command: Command) -> bool:
    return bool(getattr(command.options, "all", False))  # only `-o wide` sets it


def _show_changes(command: Command, result: Preflight) -> None:
    count = len(result.announcements)
    if result.changes:
        command.say(f"{len(result.changes)} of {max(count, len(result.changes))} Services would change.")
    elif result.has_errors:
        command.say("The migration is not safe until you have dealt with the errors below.")
    else:
        command.say(f"No Service would change ({count} checked).")
    for each in result.changes:
        command.say(str(each))


def _show_announcements(command: Command, result: Preflight) -> None:
    """Print a table of the Services, first those that differ."""
    rows = sorted(result.announcements, key=lambda each: each.is_unchanged)
    shown = rows if _is_wide(command) else rows[:_MAX_ROWS]
    table = Table("SERVICE", "ADDRESS", "ANNOUNCED NOW", "AFTER THE STEPS")
    for each in shown:
        table.add_row(
            each.service if each.has_endpoints else f"{each.service} (once it has pods)",
            ", ".join(each.after.addresses) or "-",
            _describe(each.before),
            "the same" if each.is_unchanged else _describe(each.after),
        )
    if shown:
        command.print_table(table)
    if len(shown) < len(rows):
        command.say(f"-o wide shows the other {len(rows) - len(shown)} Services.")


def _describe(announcement: Announcement) -> str:
    parts = []
    if announcement.layer2:
        # The first node responds to ARP and NDP, and the rest take over if it fails.
        owner, *backups = announcement.layer2
        parts.append(f"layer 2 by {owner}" + (f" (else {short_list(backups, 2)})" if backups else ""))
    senders: dict[str, set[str]] = defaultdict(set)
    for route in announcement.bgp:
        senders[route.peer].update(route.nodes)
    parts += [f"BGP to {peer} by {short_list(sorted(nodes))}" for peer, nodes in senders.items()]
    return "; ".join(parts) or "not announced"


def _show_deletions(command: Command, result: Preflight) -> None:
    owners = {"metallb": "of MetalLB", "frr-k8s": "of the unused FRR-K8s", "user": "of yours"}
    for origin, owner in owners.items():
        if titles := [each.title for each in result.deletions if each.origin == origin]:
            most = len(titles) if _is_wide(command) else 8
            shown = escape_and_cut(short_list(titles, most), _MAX_LINE)
            command.out.write(f"Would delete these objects {owner}: {shown}.\n")


def _show_steps(command: Command, result: Preflight) -> None:
    installation = result.installation
    if installation.tool is Tool.UNKNOWN:
        command.say(f"MetalLB's Deployment and DaemonSet are not in {command.namespace}. To migrate:")
    else:
        name = f"MetalLB {installation.version}".strip()
        tool = "another manager" if installation.tool is Tool.OTHER else installation.tool
        command.say(f"{name} was installed with {tool}. To migrate, run `make image`, and then:")
    # Without indentation, because a here-document must end at the start of a line.
    command.out.write("".join(f"\n{escape_and_cut(step, _MAX_LINE)}" for step in installation.steps) + "\n")
