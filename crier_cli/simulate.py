"""`crier simulate cordon|drain|fail NODE`: shows which addresses would move, and where.  Changes nothing.

The speakers elect for each VIP of a Service the node that has it in layer 2, its *owner*.  The command runs
this election twice: for the cluster as it is, and after the action.  The difference for one Service is a
`Shift`, such as from node-1 to node-2.

Then it adds the moves that the controller would make later, as off a cordoned node.  A cordon causes only
such moves.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple, TypeAlias

from crier.diagnosis.bgp_routes import planned_peers
from crier.election.candidates import ServiceDecision, find_nodes_allowed_by_endpoints
from crier.election.moves import find_ready_nodes, should_routers_avoid_node
from crier.election.ranking import DOUBTS, RankedNode, Reason
from crier.election.reason_texts import describe_owner, describe_reason
from crier.inspect.cluster import ClusterState
from crier_cli.common import tables
from crier_cli.common.cluster import FOR_ELECTION, read_cluster, require_node
from crier_cli.common.command import Command, run_subcommand
from crier_cli.common.election import (
    Election,
    elect,
    elect_after_cordon,
    elect_after_drain,
    elect_after_failure,
    read_lazy_decision,
)
from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Styled, Table
from crier_cli.common.parsers import make_parser

VipOutcome: TypeAlias = Literal["stays", "moves", "lost", "none"]


@dataclass(frozen=True, slots=True)
class Shift:
    """The effect of the cordon, drain or failure on the addresses of one Service."""

    service: str
    """The Service, as `namespace/name`."""
    addresses: tuple[str, ...]
    """Its addresses."""
    before: str
    """The owner in layer 2 now; "" if there is none."""
    after: str
    """The owner in layer 2 afterwards; "" if there is none."""
    outcome: VipOutcome
    """`lost`: clients lose the address.  `none`: no node announces it, before or after."""
    why: str
    """The reason if there is no owner afterwards, if it cannot serve the address, or if the address stays on
    a cordoned node."""
    bgp_before: tuple[str, ...]
    """Nodes that announce the addresses to BGP peers now."""
    bgp_after: tuple[str, ...]
    """Nodes that announce them afterwards.  For a cordon, those that routers prefer."""
    later: str = ""
    """The node to which the addresses move on from `after`, in a planned move; or ""."""
    reason: str = ""
    """The code of the reason for which `after` has the addresses, such as `hash`; "" without an owner."""


@dataclass(frozen=True, slots=True)
class Simulation:
    """The result of `crier simulate`."""

    action: str
    """`cordon`, `drain` or `fail`."""
    node: str
    """The node that is cordoned, is drained or fails."""
    shifts: tuple[Shift, ...]
    """The effect on each Service with an address."""
    moves: int
    """Number of shifts with the outcome `moves`."""
    lost: int
    """Number of shifts with the outcome `lost`."""
    assumptions: tuple[str, ...]
    """What the prediction assumes, such as that pods stay on the node."""


def main(argv: list[str]) -> int:
    flags = make_parser("simulate")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = await read_cluster(command, FOR_ELECTION)
    node: str = command.options.node
    require_node(cluster, node)
    simulation = simulate(cluster, command.options.action, node)
    command.print_result("Simulation", simulation, render)
    return Exit.WRONG if simulation.lost else Exit.OK


def simulate(cluster: ClusterState, action: str, node: str) -> Simulation:
    """Compare the election of VIP owners now and after the action on the node.  Does no I/O."""
    before = elect(cluster)
    elect_after = {"cordon": elect_after_cordon, "drain": elect_after_drain, "fail": elect_after_failure}
    after = elect_after[action](before, node)
    planned_bgp_peers = planned_peers(cluster.bgp_statuses)
    compare = _predict_cordon if action == "cordon" else _predict_removal
    shifts = tuple(
        compare(decision, before, after, node, tuple(sorted(planned_bgp_peers.get(decision.service, ()))))
        for decision in before.list_decisions()
        if decision.addresses
    )
    if action == "drain":
        shifts = tuple(_choose_drain_targets(shifts, after, node))
    shifts = tuple(_add_later_moves(shifts, after, cordoned=node if action == "cordon" else ""))
    assumptions = [f"configuration: {fault}" for fault in before.faults]
    if not cluster.speaker_reports:
        assumptions.append("no speaker answered; speakers whose pods are ready count as reachable")
    if action == "drain":
        assumptions.append("pods stay on the node; `kubectl drain` would move them, too")
    if action == "cordon":
        assumptions.append("pods stay on the node; a move waits until it resets no connection")
    return Simulation(
        action,
        node,
        shifts,
        sum(shift.outcome == "moves" for shift in shifts),
        sum(shift.outcome == "lost" for shift in shifts),
        tuple(assumptions),
    )


def _predict_removal(
    decision: ServiceDecision, before: Election, after: Election, node: str, bgp_nodes: tuple[str, ...]
) -> Shift:
    """Compare one Service before and after a drain or failure.  `bgp_nodes` announce it to BGP peers now."""
    new_decision = read_lazy_decision(after.plan, decision.service)
    old_owner, choice = before.owner(decision), after.choose_owner(new_decision)
    new_owner, reason = (choice.node, choice.reason) if choice else ("", "")
    bgp_after = tuple(name for name in bgp_nodes if name != node)
    outcome: VipOutcome = "none"
    is_drain = after.view.nodes.get(node) != before.view.nodes.get(node)  # a failure leaves the Node as it is
    to_drain = node if is_drain else ""
    # A Service that only BGP announces needs no owner.
    why = after.why_no_owner(new_decision, to_drain) if old_owner or not bgp_nodes else ""
    if old_owner:
        outcome = _compare(old_owner, new_owner)
        # A move to a node that cannot serve the VIP, for example without kube-proxy, is a loss, too.
        if outcome == "moves" and _stops_serving(before, [old_owner], [new_owner], decision.network_id):
            outcome, why = "lost", after.explain_unable_candidates(new_decision)
    elif bgp_nodes:
        outcome = _compare(bgp_nodes, bgp_after)
        if outcome == "moves" and _stops_serving(before, bgp_nodes, bgp_after, None):
            reasons = (f"{name}: {after.speakers.check_serving(name).value}" for name in bgp_after)
            outcome, why = "lost", "; ".join(reasons)
    key, addresses = decision.service, decision.addresses
    return Shift(key, addresses, old_owner, new_owner, outcome, why, bgp_nodes, bgp_after, reason=reason)


def _predict_cordon(
    decision: ServiceDecision, before: Election, after: Election, node: str, bgp_nodes: tuple[str, ...]
) -> Shift:
    """Compare one Service before and after a cordon.

    A cordon changes no owner by itself.  With BGP, the node asks its routers to prefer other nodes.
    """
    choice, key = before.choose_owner(decision), decision.service
    owner, reason = (choice.node, choice.reason) if choice else ("", "")
    is_avoided = _do_routers_avoid(after, key, node, bgp_nodes)
    bgp_after = tuple(name for name in bgp_nodes if name != node or not is_avoided)
    outcome: VipOutcome = "none"
    if owner:
        outcome = "stays"
    elif bgp_nodes:
        outcome = _compare(bgp_nodes, bgp_after)
    why = before.why_no_owner(decision) if outcome == "none" else ""
    return Shift(key, decision.addresses, owner, owner, outcome, why, bgp_nodes, bgp_after, reason=reason)


def _do_routers_avoid(election: Election, key: str, cordoned: str, bgp_nodes: Sequence[str]) -> bool:
    """Return whether a Service can do without a cordoned node, and a healthy node announces it instead."""
    view = election.view
    service, slices = view.services[key], view.slices.get(key, ())
    substitutes = {name for name in bgp_nodes if name in view.nodes and not view.nodes[name].leaving}
    if find_nodes_allowed_by_endpoints(service, slices) is not None:  # externalTrafficPolicy Local
        substitutes &= find_ready_nodes(slices)
    has_substitute = any(election.speakers.check_serving(name).can_serve for name in substitutes)
    return has_substitute and should_routers_avoid_node(
        cordoned, service, slices, election.plan.cordoned, election.options
    )


def _choose_drain_targets(shifts: Sequence[Shift], after: Election, drained: str) -> Iterator[Shift]:
    """Yield the shifts with the node that `crier drain` tries first, instead of that of a failover."""
    counts = Counter({address: shift.before for shift in shifts for address in shift.addresses}.values())
    chosen: dict[str, RankedNode] = {}  # by address, because Services that share one move together
    for shift in shifts:
        if shift.before != drained or shift.outcome != "moves":
            yield shift
            continue
        target = next((chosen[address] for address in shift.addresses if address in chosen), None)
        decision = after.find_decision(shift.service)
        if target is None:
            target = after.rank_drain_targets(decision, drained, counts)[0]
            counts[target.name] += len(shift.addresses)
        chosen |= dict.fromkeys(shift.addresses, target)
        moved = replace(shift, after=target.name, reason=target.reason)
        if after.has_doubt(decision, target.name, Reason.AVOIDED):  # a drain goes there only with --force
            why = f"the best node is {target.name}, but {describe_reason(target.reason, target.until)}"
            yield replace(moved, outcome="lost", why=why)
        else:
            yield moved


def _add_later_moves(shifts: Sequence[Shift], after: Election, *, cordoned: str) -> Iterator[Shift]:
    """Yield the shifts, each with the node to which the controller then moves the VIPs.

    `cordoned` is the node whose cordon is simulated, or "".  A move off that node becomes the shift's
    `after`, and any other move its `later`.
    """
    owners = {address: shift.after for shift in shifts for address in shift.addresses}
    counts = Counter(owners.values())
    # Thousands of Services can share an address, and they all move with the first of them.
    later_moves: dict[str, _LaterMove] = {}
    for shift in shifts:
        if not shift.after:
            yield shift
            continue
        move = next((later_moves[address] for address in shift.addresses if address in later_moves), None)
        if move is None:
            move = _find_later_move(after, read_lazy_decision(after.plan, shift.service), shift.after, counts)
            if move.target:
                counts.update({shift.after: -len(shift.addresses), move.target.name: len(shift.addresses)})
        later_moves |= dict.fromkeys(shift.addresses, move)
        if shift.after != cordoned:
            yield replace(shift, later=move.target.name if move.target else "")
        elif move.target:
            yield replace(shift, after=move.target.name, reason=move.target.reason, outcome="moves")
        else:
            yield replace(shift, why=move.why_not)


class _LaterMove(NamedTuple):
    """The node to which the controller moves a Service's VIPs, or else why they stay."""

    target: RankedNode | None = None
    why_not: str = ""


def _find_later_move(
    election: Election, decision: ServiceDecision, owner: str, vip_counts: Counter[str]
) -> _LaterMove:
    if not decision.tiers:  # the controller has not placed the Service on a node
        return _LaterMove(why_not="a hash elects the owner")
    due = election.find_due_move(decision, owner, vip_counts)
    return _LaterMove(due.target, due.why_not) if due else _LaterMove(why_not="its pods need this node")


def _compare(before: Sequence[str], after: Sequence[str]) -> VipOutcome:
    if not after:
        return "lost"
    return "stays" if after == before else "moves"


def _stops_serving(
    election: Election, before: Sequence[str], after: Sequence[str], network_id: int | None
) -> bool:
    """Return whether a node `before` may serve an address, and no node `after` is known to.

    `network_id` identifies its LAN.  It is None for BGP, where the node's LAN interfaces do not matter.
    """
    # `can_serve` is True if a node can serve, False if it cannot, and None if that is not known yet.
    get_state = election.speakers.check_serving
    may_work = any(get_state(name, network_id).can_serve is not False for name in before)
    return may_work and not any(get_state(name, network_id).can_serve for name in after)


def render(command: Command, simulation: Simulation) -> None:
    event = {"cordon": "is cordoned", "drain": "is drained", "fail": "fails"}[simulation.action]
    command.say(
        f"If {simulation.node} {event}: {simulation.moves} of {len(simulation.shifts)} Services move, "
        f"{simulation.lost} lose their address."
    )
    shifts = [
        shift
        for shift in simulation.shifts
        if command.options.all or shift.outcome in ("moves", "lost") or shift.before == simulation.node
    ]
    if shifts:
        table = Table("SERVICE", "ADDRESSES", "NOW", "THEN", "", "WHY", optional=("ADDRESSES",))
        for shift in shifts:
            doubt = describe_owner(shift.reason) if shift.reason in DOUBTS else ""
            table.add_row(
                shift.service,
                tables.comma_list(shift.addresses),
                shift.before or tables.comma_list(shift.bgp_before),
                shift.after or tables.comma_list(shift.bgp_after, "no node"),
                Styled(shift.outcome, {"moves": "green", "lost": "bold red"}.get(shift.outcome, "")),
                shift.why or (shift.later and f"then on to {shift.later}") or doubt,
            )
        command.print_table(table)
    for text in simulation.assumptions:
        command.say(f"({text})")
