"""`crier simulate drain|fail NODE`: shows which addresses would move, and where.  It changes nothing.

The command runs the speakers' election of VIP owners twice: for the cluster as it is, and without the node.

A VIP is an address of a Service, and the speakers are Crier's pods on the nodes.  The owner is the node that
has a VIP in layer 2.  An election has a *decision* for each Service, with the nodes that may own its VIPs.
The *network ID* identifies the interfaces on which they are announced, such as one VLAN.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal, TypeAlias

from crier.diagnosis.bgp_routes import planned_peers
from crier.election.candidates import ServiceDecision
from crier.inspect.cluster import ClusterState
from crier_cli.common import tables
from crier_cli.common.cluster import FOR_ELECTION, check_node, read_cluster
from crier_cli.common.command import CliError, Command, Exit, run_subcommand, subcommand_parser
from crier_cli.common.election import Election, elect, elect_after_drain, elect_after_failure
from crier_cli.common.output import Styled, Table

REQUIRED: Final = ("endpointslices", "ipaddresspools", "nodes", "services")
"""Kinds of API objects that the simulation needs.  If one cannot be read, `crier simulate` ends with an
error."""

Outcome: TypeAlias = Literal["stays", "moves", "lost", "none"]
"""`lost`: clients can no longer reach the address.  `none`: no node announces the address, neither before nor
after the drain or failure."""


@dataclass(frozen=True, slots=True)
class Shift:
    """The effect of the drain or failure on the addresses of one Service."""

    service: str
    addresses: tuple[str, ...]
    before: str
    """The owner in layer 2 now; "" if there is none."""
    after: str
    outcome: Outcome
    why: str
    """The reason if there is no owner after the drain or failure, or if it cannot serve the address."""
    bgp_before: tuple[str, ...]
    """Nodes that announce the addresses to BGP peers now."""
    bgp_after: tuple[str, ...]
    later: str = ""
    """The node to which the addresses move on from `after`, because all ready pods are there; or ""."""


@dataclass(frozen=True, slots=True)
class Simulation:
    """The result of `crier simulate`."""

    action: str
    node: str
    shifts: tuple[Shift, ...]
    moves: int
    lost: int
    assumptions: tuple[str, ...]


def main(argv: list[str]) -> int:
    flags = subcommand_parser("simulate")
    flags.add_argument(
        "action",
        choices=("drain", "fail"),
        help="hand over all addresses, or lose the node and its pods",
    )
    flags.add_argument("node", metavar="NODE")
    flags.add_argument("--all", action="store_true", help="also show Services that do not move")
    return run_subcommand(flags.parse_args(argv), flags.prog, show)


async def show(command: Command) -> Exit:
    cluster = await read_cluster(command, FOR_ELECTION)
    node: str = command.options.node
    check_node(cluster, node)
    for plural in REQUIRED:
        if plural in cluster.read_errors:
            raise CliError(Exit.FORBIDDEN, f"cannot read {plural}: {cluster.read_errors[plural]}")
    simulation = simulate(cluster, command.options.action, node)
    command.report("Simulation", simulation, render)
    return Exit.WRONG if simulation.lost else Exit.OK


def simulate(cluster: ClusterState, action: str, node: str) -> Simulation:
    """Compare the election of VIP owners now and after the node was drained or failed.  Does no I/O."""
    before = elect(cluster)
    after = elect_after_failure(before, node) if action == "fail" else elect_after_drain(before, node)
    planned_bgp_peers = planned_peers(cluster.bgp_statuses)
    shifts = tuple(
        _shift(decision, before, after, node, tuple(sorted(planned_bgp_peers.get(key, ()))))
        for key, decision in sorted(before.plan.decisions.items())
        if decision.addresses
    )
    shifts = tuple(_add_later_moves(shifts, after))
    assumptions = [f"configuration: {fault}" for fault in before.faults]
    if not cluster.documents:
        assumptions.append("no speaker answered; speakers whose pods are ready count as reachable")
    if action == "drain":
        assumptions.append("pods stay on the node; `kubectl drain` would move them, too")
    return Simulation(
        action,
        node,
        shifts,
        sum(shift.outcome == "moves" for shift in shifts),
        sum(shift.outcome == "lost" for shift in shifts),
        tuple(assumptions),
    )


def _shift(
    decision: ServiceDecision, before: Election, after: Election, node: str, bgp_nodes: tuple[str, ...]
) -> Shift:
    """Compare one Service in both elections.  `bgp_nodes`: the nodes that announce it to BGP peers now."""
    new_decision = after.plan.decisions[decision.service]
    old_owner, new_owner = before.owner(decision), after.owner(new_decision)
    bgp_after = tuple(name for name in bgp_nodes if name != node)
    outcome: Outcome = "none"
    # Only a drain changes the Node object, so this is "" for a failure.
    to_drain = node if after.view.nodes.get(node) != before.view.nodes.get(node) else ""
    # A Service that only BGP announces needs no owner.
    why = after.why_no_owner(new_decision, to_drain) if old_owner or not bgp_nodes else ""
    if old_owner:
        outcome = _compare(old_owner, new_owner)
        # A move to a node that cannot serve the VIP, for example without a working kube-proxy, is a loss,
        # too.
        if outcome == "moves" and _stops_serving(before, [old_owner], [new_owner], decision.network_id):
            outcome, why = "lost", after.list_obstacles(new_decision)
    elif bgp_nodes:
        outcome = _compare(bgp_nodes, bgp_after)
        if outcome == "moves" and _stops_serving(before, bgp_nodes, bgp_after, None):
            reasons = (f"{name}: {after.speakers.judge(name).value}" for name in bgp_after)
            outcome, why = "lost", "; ".join(reasons)
    return Shift(
        service=decision.service,
        addresses=decision.addresses,
        before=old_owner,
        after=new_owner,
        outcome=outcome,
        why=why,
        bgp_before=bgp_nodes,
        bgp_after=bgp_after,
    )


def _add_later_moves(shifts: Iterable[Shift], after: Election) -> Iterator[Shift]:
    """Yield the shifts, each with the node to which the controller then moves the VIPs for their pods."""
    later_nodes: dict[tuple[str, ...], str] = {}  # thousands of Services can share an address
    for shift in shifts:
        if shift.after and shift.addresses not in later_nodes:
            decision = after.plan.decisions[shift.service]
            pod_node = after.find_pod_node(decision)
            # `pod_node` has all ready pods, or is "".  The controller moves the VIPs there unless there is a
            # reason against it.
            moves_on = pod_node not in ("", shift.after) and not after.explain_avoided_pods(decision)
            later_nodes[shift.addresses] = pod_node if moves_on else ""
        yield replace(shift, later=later_nodes[shift.addresses]) if shift.after else shift


def _compare(before: Sequence[str], after: Sequence[str]) -> Outcome:
    if not after:
        return "lost"
    return "stays" if after == before else "moves"


def _stops_serving(
    election: Election, before: Sequence[str], after: Sequence[str], network_id: int | None
) -> bool:
    """Return whether a node `before` may serve an address, and no node `after` is known to.

    `network_id` is None for BGP, where the node's LAN interfaces do not matter.
    """
    # The `verdict` is True if a node can serve, False if it cannot, and None if that is not known yet.
    get_state = election.speakers.judge
    may_work = any(get_state(name, network_id).verdict is not False for name in before)
    return may_work and not any(get_state(name, network_id).verdict for name in after)


def render(command: Command, simulation: Simulation) -> None:
    event = "is drained" if simulation.action == "drain" else "fails"
    command.say(
        f"If {simulation.node} {event}: {simulation.moves} of {len(simulation.shifts)} Services move, "
        f"{simulation.lost} lose their address."
    )
    shifts = [
        shift for shift in simulation.shifts if command.options.all or shift.outcome in ("moves", "lost")
    ]
    if shifts:
        table = Table("SERVICE", "ADDRESSES", "NOW", "THEN", "", "WHY")
        for shift in shifts:
            table.add_row(
                shift.service,
                tables.listed(shift.addresses),
                shift.before or tables.listed(shift.bgp_before),
                shift.after or tables.listed(shift.bgp_after, "no node"),
                Styled(shift.outcome, {"moves": "green", "lost": "bold red"}.get(shift.outcome, "")),
                shift.why or (shift.later and f"then on to {shift.later}, which has all ready pods"),
            )
        command.table(table)
    for text in simulation.assumptions:
        command.say(f"({text})")
