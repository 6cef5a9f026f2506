"""`crier rebalance`: spreads the layer 2 VIPs evenly over the nodes, and checks each move before the next.

`crier/diagnosis/spread.py` plans the moves.  To move a VIP, the command writes the new node into its
Service's annotation `crier.dev/node`, which the speakers obey.

A VIP is an address of a Service, and the speakers are Crier's pods on the nodes.  They list each VIP's
candidate nodes, best first; the annotation makes a node the first candidate.  The owner is the node that has
the VIP now.  VIPs that must stay together move as a group.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from crier.diagnosis.lines import node_lines
from crier.diagnosis.spread import Relocation, uneven_vips
from crier.diagnosis.vips import vip_lines
from crier.inspect.cluster import ClusterState
from crier_cli.common.address_query import check_interface
from crier_cli.common.cluster import FOR_ELECTION, check_speakers, read_cluster
from crier_cli.common.command import CliError, Command, Exit, run_subcommand, subcommand_parser
from crier_cli.common.election import has_metallb_election
from crier_cli.common.output import Table
from crier_cli.drain import steps
from crier_cli.drain.steps import Moved, Stuck

EPILOG: Final = """\
Open connections survive a move, except on nodes for which `crier status` reports no connection persistence,
or with --keep-connections=false.  VIPs stay on the nodes that preferredNodeSelectors prefer.
A VIP whose ready pods are all on one node goes to that node, and stays there.
After an interruption, run the command again: it continues.
"""


@dataclass(frozen=True, slots=True)
class Planned:
    """A move that `crier rebalance` makes, or would make without --dry-run."""

    addresses: tuple[str, ...]
    services: tuple[str, ...]
    before: str
    after: str


@dataclass(frozen=True, slots=True)
class Rebalanced:
    """The result of `crier rebalance`."""

    complete: bool
    planned: tuple[Planned, ...]
    moved: tuple[Moved, ...]
    stuck: tuple[Stuck, ...]


def main(argv: list[str]) -> int:
    flags = subcommand_parser("rebalance", epilog=EPILOG)
    steps.add_flags(flags)
    flags.add_argument("--dry-run", action="store_true", help="only show the moves")
    return run_subcommand(flags.parse_args(argv), flags.prog, run)


async def run(command: Command) -> Exit:
    check_interface(command.options.lan)  # before anything changes
    cluster, moves = await _plan(command)
    result = await rebalance(command, cluster, moves, dry_run=command.options.dry_run)
    if command.options.json:
        command.document("Rebalance", result)
    return Exit.OK if result.complete or command.options.dry_run else Exit.WRONG


async def _plan(command: Command) -> tuple[ClusterState, tuple[Relocation, ...]]:
    """Read the cluster, and find the moves.  Raises ApiError and CliError.

    A VIP moves when its first candidate changes.  Just after a failover, the annotation still names the
    failed node.  A move back to that node would change nothing, so this function waits until the controller
    has written the new owner into the annotation.
    """
    deadline = trio.current_time() + command.options.move_timeout
    while True:
        cluster = await read_cluster(command, FOR_ELECTION)
        check_speakers(cluster)
        if has_metallb_election(cluster):
            text = "nothing to do: the speakers choose the node of each VIP by hash, as MetalLB does"
            raise CliError(Exit.WRONG, f"{text} (--metallb-election, or one of MetalLB's speakers)")
        vips = vip_lines(cluster)
        moves = uneven_vips(cluster, vips, node_lines(cluster, vips))
        targets = {(address, move.after) for move in moves for address in move.group.addresses}
        reports = (vip for document in cluster.documents.values() for vip in document.vips)
        moving = {address for address, _ in targets}
        first = {
            (vip.address, vip.candidates[0]) for vip in reports if vip.address in moving and vip.candidates
        }
        # These nodes are the target of a move, but are the VIP's first candidate already.
        waiting = {node for _, node in first & targets}
        if not waiting or command.options.dry_run:
            return cluster, moves
        if trio.current_time() > deadline:
            text = f"other nodes still keep the VIPs of {', '.join(sorted(waiting))} after a failure"
            raise CliError(Exit.WRONG, f"{text}; try again")
        await trio.sleep(steps.POLL_INTERVAL)


async def rebalance(
    command: Command, cluster: ClusterState, moves: tuple[Relocation, ...], *, dry_run: bool
) -> Rebalanced:
    """Make the moves one after the other, until one fails.  Raises ApiError."""
    planned = tuple(
        Planned(move.group.addresses, move.group.services, move.before, move.after) for move in moves
    )
    if not moves:
        command.say("The VIPs are spread evenly.")
        return Rebalanced(True, planned, (), ())
    if dry_run:
        rows = ((", ".join(p.addresses), ", ".join(p.services), p.before, p.after) for p in planned)
        command.table(Table("ADDRESSES", "SERVICES", "FROM", "TO", title="Moves", rows=rows))
        return Rebalanced(False, planned, (), ())
    moved: list[Moved] = []
    for move in moves:
        outcome = await _move(command, cluster, move)
        if isinstance(outcome, Stuck):
            return Rebalanced(False, planned, tuple(moved), (outcome,))
        if outcome is not None:
            moved.append(outcome)
    if moved:
        command.say(f"The VIPs are spread evenly: {len(moved)} moved.")
    return Rebalanced(True, planned, tuple(moved), ())


async def _move(command: Command, cluster: ClusterState, move: Relocation) -> Moved | Stuck | None:
    """Move some addresses.  Return None if their Services were deleted since the plan was made."""
    group, timeout = move.group, command.options.move_timeout
    if not await steps.place(command, group.services, move.after):
        command.say(f"{group}: deleted meanwhile")
        return None
    check = partial(steps.check_owner, command, cluster.speakers, group, to=move.after)
    result = await steps.wait_for_check(check, timeout)
    if result.fault:
        await steps.place(command, group.services, move.before)
        command.say(f"{group} stays on {move.before}, because within {timeout:g} s {result.fault}")
        return Stuck(group.addresses, group.services, result.fault)
    moved = Moved(group.addresses, group.services, move.before, move.after, round(result.seconds, 2))
    command.say(f"{group}: {move.before} -> {move.after} {moved.how}")
    return moved
