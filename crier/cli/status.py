"""`crier status`: shows all problems with their remedies, then nodes, pools and VIPs."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from crier.cli import _tables as tables
from crier.cli._checks import Check
from crier.cli._cluster import is_partial, read_cluster
from crier.cli._command import Command, Exit, run_verb, verb_parser
from crier.cli._examination import examine_cluster, find_problems, names_any
from crier.cli._output import Styled
from crier.inspect.cluster import ReadOptions
from crier.inspect.health import GOSSIP
from crier.inspect.obstacles import ADVERTISE, ROUTE
from crier.inspect.overview import Overview, overview
from crier.inspect.problems import MAX_NAMES, Problem, Severity, rank

SUMMARY = "show all problems with their remedies, then nodes, pools and addresses"
MAX_PROBLEMS: Final = 6
MAX_NODES: Final = 10
MAX_VIPS: Final = 15
"""If there are more VIPs, only their numbers are shown."""
MAX_MOVES: Final = 3


def main(argv: list[str]) -> int:
    flags = verb_parser("status", SUMMARY)
    flags.add_argument("--all", action="store_true", help="show every problem, node, VIP and move")
    return run_verb(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = await read_cluster(command, ReadOptions(host=True, ask_lan=True))
    summary = overview(cluster)
    if cluster.hosts:
        summary = add_findings(summary, await examine_cluster(command, cluster))
    command.report("Status", summary, partial(render, everything=command.options.all))
    if not summary.healthy:
        return Exit.WRONG
    return Exit.PARTIAL if is_partial(cluster) else Exit.OK


def add_findings(summary: Overview, checks: Iterable[Check]) -> Overview:
    """Add what `crier doctor` finds on the nodes and between them.

    It replaces the problems that are only its effects.
    """
    checks = list(checks)
    problems = list(summary.problems)
    down = {node.name for node in summary.nodes if not node.responding and not node.away}
    causes: list[Problem] = []
    for check in find_problems(checks):
        if check.name == "speakers" and names_any(check.text, down):
            continue  # the node itself is the problem
        if _explain_advertisement(problems, check) or any(check.text in each.text for each in problems):
            continue
        effects = [problem for problem in problems if _explains(check, problem)]
        problems = [problem for problem in problems if problem not in effects]
        causes.append(_describe(check, effects))
    # the checks have found nothing wrong with gossip, so only addresses can have a problem
    rest = [problem for problem in problems if problem.check != GOSSIP or problem.addresses]
    return replace(summary, problems=rank([*rest, *causes]))


def _explains(check: Check, problem: Problem) -> bool:
    """Return whether a check has found the cause of a problem."""
    if check.name in ("routes", "subnets"):
        return names_any(check.text, problem.addresses[:MAX_NAMES])
    return bool(problem.check) and check.name.startswith(problem.check)


def _describe(check: Check, effects: Iterable[Problem]) -> Problem:
    """Return the problem that a check has found.  `effects`: the problems that it causes."""
    effects = list(effects)
    is_error = check.state == "fail" or any(each.severity == "error" for each in effects)
    addresses = tuple(dict.fromkeys(address for each in effects for address in each.addresses))
    effect = f"; it affects {len(addresses)} addresses" if len(addresses) > 1 else ""
    severity: Severity = "error" if is_error else "warning"
    return Problem(severity, check.name, check.text + effect, check.advice, addresses, check.name)


def _explain_advertisement(problems: list[Problem], check: Check) -> bool:
    """Say in the problem about a missing advertisement that there is one in another namespace.

    Return whether the check has found that.
    """
    is_found = False
    for place, problem in enumerate(problems):
        if check.name == "namespace" and problem.remedy.startswith((ADVERTISE, ROUTE)):
            problems[place] = replace(problem, text=f"{problem.text}; {check.text}")
            is_found = True
    return is_found


def render(command: Command, summary: Overview, *, everything: bool = False) -> None:
    if not summary.controllers and not any(node.speaker for node in summary.nodes):
        command.say(f"Crier has no pods in namespace {summary.namespace}; -n selects another namespace.")
    most = len(summary.problems) if everything else MAX_PROBLEMS
    if summary.problems:
        command.say(Styled("Problems", "bold"))
        for problem in summary.problems[:most]:
            command.out.finding(tables.mark(problem.severity), str(problem), problem.remedy)
        command.say()
    else:
        command.say("No problems.")
        command.say()
    hidden = [f"{len(summary.problems) - most} more problems"] if len(summary.problems) > most else []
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
