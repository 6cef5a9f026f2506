"""`crier status`: shows all problems with their remedies, then nodes, pools and VIPs.

`crier.diagnosis.overview` computes the content.  This module prints it, and shortens the long lists of a
large cluster unless `--all` is given.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from crier.diagnosis.overview import Overview, Problem, overview
from crier.inspect.reader import ReadOptions
from crier_cli.common import tables
from crier_cli.common.cluster import has_missing_data, read_cluster_best_effort, require_services_or_pools
from crier_cli.common.command import Command, run_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Styled
from crier_cli.common.parsers import make_parser
from crier_cli.common.progress import DIAGNOSIS, waiting_for

MAX_PROBLEMS: Final = 6
MAX_NODES: Final = 10
MAX_VIPS: Final = 15
"""If there are more VIPs, only their counts by pool and health are shown."""
MAX_MOVES: Final = 3
"""Number of the latest moves of VIPs between nodes that are shown."""


def main(argv: list[str]) -> int:
    flags = make_parser("status")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    # `host` also fetches the nodes' settings.  `recheck_lan` lets speakers send new ARP or NDP requests for
    # the VIPs.
    options = ReadOptions(host=True, recheck_lan=True, asks_everybody=command.lists_everything)
    cluster = await read_cluster_best_effort(command, options)
    require_services_or_pools(cluster)
    with waiting_for(DIAGNOSIS):
        summary = overview(cluster)
    command.print_result("Status", summary, partial(render, everything=command.options.all))
    if not summary.healthy:
        return Exit.WRONG
    # `PARTIAL`: no error was found, but something was not read.
    return Exit.PARTIAL if has_missing_data(cluster) else Exit.OK


def render(command: Command, summary: Overview, *, everything: bool = False) -> None:
    """Print the overview.  Without `everything`, long lists are cut, and the last line says so."""
    if not summary.controllers and not any(node.speaker for node in summary.nodes):
        command.say(f"Crier has no pods in namespace {summary.namespace}; -n selects another namespace.")
    hidden = _render_problems(command, summary, everything=everything)
    hidden += _render_nodes(command, summary, everything=everything)
    _render_programs(command, summary, everything=everything)
    hidden += _render_addresses(command, summary, everything=everything)
    if last := next((each for each in summary.incidents if not each.part_of), None):
        command.say(f"Last incident: {last}. `crier history` has more.")
    if summary.unasked_note:
        command.out.say(summary.unasked_note, wrap=True)
    if hidden:
        command.say(f"`crier status --all` lists {', '.join(hidden)}.")


def _render_problems(command: Command, summary: Overview, *, everything: bool) -> list[str]:
    """Print the problems and the hints.  Return what was left out."""
    shown = summary.problems if everything else summary.problems[:MAX_PROBLEMS]
    if problems := [each for each in shown if each.severity != "info"]:
        _render_findings(command, "Problems", problems)
    else:
        scope = " on the speakers that were asked" if summary.unasked_note else ""
        advice = summary.untested_warning or "`crier why SERVICE` also tests connections."
        command.say(f"No problems found{scope}. {advice}")
        command.say()
    if hints := [each for each in shown if each.severity == "info"]:
        _render_findings(command, "Hints", hints)
    more = len(summary.problems) - len(shown)
    return [f"{more} more findings"] if more else []


def _render_findings(command: Command, title: str, findings: Sequence[Problem]) -> None:
    command.say(Styled(title, "bold"))
    for finding in findings:
        command.out.print_finding(tables.colour_state(finding.severity), finding.message, finding.fix)
    command.say()


def _render_nodes(command: Command, summary: Overview, *, everything: bool) -> list[str]:
    """Print the nodes; of many, only the faulty, drained or excluded ones.  Return what was left out."""
    nodes = summary.nodes
    hidden = []
    if len(nodes) > MAX_NODES and not everything:
        nodes = tuple(node for node in nodes if node.is_unusual)[:MAX_NODES]
        hidden.append(f"{len(summary.nodes) - len(nodes)} nodes")
    if nodes:
        command.print_table(tables.nodes_table(nodes, details=everything))
    return hidden


def _render_programs(command: Command, summary: Overview, *, everything: bool) -> None:
    """Print the versions during an update, and the controllers if none leads."""
    known_versions = [line for line in summary.versions if line.version]
    if len(known_versions) > 1:
        command.print_table(tables.versions_table(summary.versions))
    if everything or not any(each.leading for each in summary.controllers):
        command.print_table(tables.controllers_table(summary.controllers))


def _render_addresses(command: Command, summary: Overview, *, everything: bool) -> list[str]:
    """Print the pools, the VIPs and their last moves.  Return what was left out."""
    command.print_table(tables.pools_table(summary.pools))
    hidden = []
    if len(summary.vips) > MAX_VIPS and not everything:
        command.print_table(tables.vip_groups_table(summary.vips))
        hidden.append(f"{len(summary.vips)} VIPs")
    else:
        command.print_table(tables.vips_table(summary.vips))
    if summary.moves:
        command.print_table(tables.moves_table(summary.moves if everything else summary.moves[:MAX_MOVES]))
    return hidden
