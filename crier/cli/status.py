"""`crier status`: shows all problems with their remedies, then nodes, pools and VIPs."""

from __future__ import annotations

from functools import partial
from typing import Final

from crier.cli import _tables as tables
from crier.cli._cluster import is_partial, read_cluster
from crier.cli._command import Command, Exit, run_verb, verb_parser
from crier.cli._output import Styled
from crier.diagnosis.overview import Overview, overview
from crier.inspect.cluster import ReadOptions

SUMMARY = "show all problems with their remedies, then nodes, pools and addresses"
MAX_PROBLEMS: Final = 6
MAX_NODES: Final = 10
MAX_VIPS: Final = 15
"""If there are more VIPs, only their numbers are shown."""
MAX_MOVES: Final = 3


def main(argv: list[str]) -> int:
    flags = verb_parser("status", SUMMARY, watch=True)
    flags.add_argument("--all", action="store_true", help="show every problem, node, VIP and move")
    return run_verb(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = await read_cluster(command, ReadOptions(host=True, ask_lan=True))
    summary = overview(cluster)
    command.report("Status", summary, partial(render, everything=command.options.all))
    if not summary.healthy:
        return Exit.WRONG
    return Exit.PARTIAL if is_partial(cluster) else Exit.OK


def render(command: Command, summary: Overview, *, everything: bool = False) -> None:
    if not summary.controllers and not any(node.speaker for node in summary.nodes):
        command.say(f"Crier has no pods in namespace {summary.namespace}; -n selects another namespace.")
    most = len(summary.problems) if everything else MAX_PROBLEMS
    hints = [each for each in summary.problems[:most] if each.severity == "info"]
    problems = [each for each in summary.problems[:most] if each.severity != "info"]
    if not problems:
        command.say(f"No problems found. {summary.limit or '`crier why SERVICE` also tests connections.'}")
        command.say()
    for title, found in (("Problems", problems), ("Hints", hints)):
        if found:
            command.say(Styled(title, "bold"))
            for problem in found:
                command.out.finding(tables.mark(problem.severity), str(problem), problem.fix)
            command.say()
    hidden = [f"{len(summary.problems) - most} more findings"] if len(summary.problems) > most else []
    nodes = summary.nodes
    if len(nodes) > MAX_NODES and not everything:
        nodes = tuple(node for node in nodes if node.is_unusual)[:MAX_NODES]
        hidden.append(f"{len(summary.nodes) - len(nodes)} nodes")
    if nodes:
        command.table(tables.nodes_table(nodes, details=everything))
    if sum(bool(line.version) for line in summary.versions) > 1:  # during an update
        command.table(tables.versions_table(summary.versions))
    if everything or not any(each.leading for each in summary.controllers):
        command.table(tables.controllers_table(summary.controllers))
    command.table(tables.pools_table(summary.pools))
    if len(summary.vips) > MAX_VIPS and not everything:
        command.table(tables.vip_groups_table(summary.vips))
        hidden.append(f"{len(summary.vips)} VIPs")
    else:
        command.table(tables.vips_table(summary.vips))
    if summary.moves:
        command.table(tables.moves_table(summary.moves if everything else summary.moves[:MAX_MOVES]))
    if hidden:
        command.say(f"`crier status --all` lists {', '.join(hidden)}.")
