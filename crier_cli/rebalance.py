"""`crier rebalance`: spreads the layer 2 VIPs evenly over the nodes, and checks each move before the next.

`crier/diagnosis/spread.py` plans the moves.  To move a VIP, the command writes the new node into its
Service's annotation `crier.dev/node`, which the speakers obey.  Before that, the speaker that has the VIP
sends test SYNs through the new node.

The speakers list each VIP's candidate nodes, best first; the annotation makes a node the first candidate.
The owner is the node that has the VIP now.  VIPs that must stay together move as a group.  If clients get no
replies after a move, the controller undoes it.
"""

from __future__ import annotations

from dataclasses import dataclass

import trio

from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.diagnosis.lines import node_lines
from crier.diagnosis.spread import Relocation, plan_rebalancing
from crier.documents.move_tests import Verdict
from crier.inspect.cluster import ClusterState
from crier_cli.common.address_query import require_raw_socket_on
from crier_cli.common.cluster import (
    FOR_ELECTION,
    read_cluster,
    require_responding_speaker,
)
from crier_cli.common.command import CliError, Command, run_subcommand
from crier_cli.common.election import has_metallb_election
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Table
from crier_cli.common.parsers import make_parser
from crier_cli.common.progress import waiting_for
from crier_cli.drain import safeguards, steps
from crier_cli.drain.steps import CheckResult, Moved, Stuck


@dataclass(frozen=True, slots=True)
class Planned:
    """A move that `crier rebalance` makes, or would make without --dry-run."""

    addresses: tuple[str, ...]
    """The addresses that move together: all of one Service, and of the Services that share one of them."""
    services: tuple[str, ...]
    """The Services that have them, as `namespace/name`."""
    before: str
    """The node that has them now."""
    after: str
    """The node that should get them."""


@dataclass(frozen=True, slots=True)
class Rebalanced:
    """The result of `crier rebalance`."""

    complete: bool
    """True if no move of the plan is stuck.  With `--dry-run`, true only if no move is needed."""
    planned: tuple[Planned, ...]
    """The moves that spread the VIPs evenly."""
    moved: tuple[Moved, ...]
    """The moves that were made."""
    stuck: tuple[Stuck, ...]
    """The addresses whose move was refused, has failed or was undone, and why."""


def main(argv: list[str]) -> int:
    flags = make_parser("rebalance")
    return run_subcommand(flags.parse_args(argv), flags.prog, run)


async def run(command: Command) -> Exit:
    require_raw_socket_on(command.options.lan)  # --lan checks moves by ARP; fail before anything changes
    cluster, moves = await _plan(command)
    result = await rebalance(command, cluster, moves, dry_run=command.options.dry_run)
    if command.options.json:
        command.print_document("Rebalance", result)
    return Exit.OK if result.complete or command.options.dry_run else Exit.WRONG


async def _plan(command: Command) -> tuple[ClusterState, tuple[Relocation, ...]]:
    """Find the moves, once the last failover has settled.  Raises ApiError and CliError."""
    deadline = trio.current_time() + command.options.move_timeout
    while True:
        cluster = await read_cluster(command, FOR_ELECTION)
        require_responding_speaker(cluster)
        if has_metallb_election(cluster):
            text = "nothing to do: the speakers choose the node of each VIP by hash, as MetalLB does"
            raise CliError(Exit.WRONG, f"{text} (--metallb-election, or one of MetalLB's speakers)")
        vips = vip_lines(cluster)
        moves = plan_rebalancing(cluster, vips, node_lines(cluster, vips))
        waiting = _find_unsettled_targets(cluster, moves)
        if not waiting or command.options.dry_run:
            return cluster, moves
        if trio.current_time() > deadline:
            text = f"other nodes still keep the VIPs of {', '.join(sorted(waiting))} after a failure"
            raise CliError(Exit.WRONG, f"{text}; try again")
        with waiting_for("the VIPs to settle after a failure"):
            await trio.sleep(steps.POLL_INTERVAL)


def _find_unsettled_targets(cluster: ClusterState, moves: tuple[Relocation, ...]) -> set[str]:
    """Return the nodes to which a move would have no effect yet.

    Say node-1 has failed and returned, and node-2 has taken over its VIP.  For a few seconds, the annotation
    still names node-1, which therefore is the VIP's first candidate.  To write node-1 there again would
    change nothing.  The controller must first write node-2.
    """
    targets = {address: move.after for move in moves for address in move.group.addresses}
    return {
        targets[vip.address]
        for document in cluster.speaker_reports.values()
        for vip in document.vips
        if vip.address in targets and vip.candidates and vip.candidates[0] == targets[vip.address]
    }


async def rebalance(
    command: Command, cluster: ClusterState, moves: tuple[Relocation, ...], *, dry_run: bool
) -> Rebalanced:
    """Make the moves one after the other, until one fails.  Leave out those whose test fails.

    Raises ApiError.
    """
    planned = tuple(
        Planned(move.group.addresses, move.group.services, move.before, move.after) for move in moves
    )
    if not moves:
        command.say("The VIPs are spread evenly.")
        return Rebalanced(complete=True, planned=planned, moved=(), stuck=())
    if dry_run:
        rows = ((", ".join(p.addresses), ", ".join(p.services), p.before, p.after) for p in planned)
        command.print_table(Table("ADDRESSES", "SERVICES", "FROM", "TO", title="Moves", rows=rows))
        return Rebalanced(complete=False, planned=planned, moved=(), stuck=())
    moved: dict[Relocation, Moved] = {}
    stuck: list[Stuck] = []
    watch = safeguards.UndoWatch(command, cluster)
    for move in moves:
        if any(each.is_pinned_by_user for each in await safeguards.read_services(command, move)):
            stuck.append(_report_stuck(command, move, "a user has chosen its node meanwhile"))
        elif (verdict := await safeguards.fetch_verdict(command, cluster, move)) is Verdict.FAILED:
            stuck.append(_report_stuck(command, move, safeguards.explain_failed_test(move)))
        elif isinstance(outcome := await _move(command, cluster, move, verdict), Stuck):
            stuck.append(outcome)
            break
        elif outcome is not None:
            moved[move] = outcome
            watch.add(move)
    while undone := await watch.wait_for_undo():
        del moved[undone]
        stuck.append(_report_stuck(command, undone, safeguards.explain_undo(undone)))
    if moved and not stuck:
        command.say(f"The VIPs are spread evenly: {len(moved)} moved.")
    return Rebalanced(not stuck, planned, tuple(moved.values()), tuple(stuck))


async def _move(
    command: Command, cluster: ClusterState, move: Relocation, test: Verdict
) -> Moved | Stuck | None:
    """Move some addresses.  Return None if their Services were deleted since the plan was made."""
    group, timeout = move.group, command.options.move_timeout
    if not await steps.write_node_annotation(command, group.services, move.after, "crier rebalance"):
        command.say(f"{group}: deleted meanwhile")
        return None

    async def check() -> CheckResult:
        result = await steps.check_owner(command, cluster.speakers, group, to=move.after)
        # If the controller has undone the move, end the wait with a result without `fault` and node `names`.
        return (
            CheckResult() if result.fault and await safeguards.is_undone(command, cluster, move) else result
        )

    result = await steps.wait_for_check(check, timeout)
    if result.fault:
        await steps.write_node_annotation(
            command, group.services, move.before, "crier rebalance took its move back"
        )
        command.say(f"{group} stays on {move.before}, because within {timeout:g} s {result.fault}")
        return Stuck(group.addresses, group.services, result.fault)
    if not result.names:
        return _report_stuck(command, move, safeguards.explain_undo(move))
    moved = Moved(
        group.addresses, group.services, move.before, move.after, round(result.seconds, 2), test=test
    )
    command.say(f"{group}: {moved.handover_text}")
    return moved


def _report_stuck(command: Command, move: Relocation, why: str) -> Stuck:
    command.say(f"{move.group} stays on {move.before}, because {why}")
    return Stuck(move.group.addresses, move.group.services, why)
