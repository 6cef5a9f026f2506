"""`crier drain NODE`: moves all Service addresses (VIPs) off a node, and checks each move before the next.

VIPs move in groups, because the addresses of one Service must stay together.  For each group, the command
adds the VIPs to the Node's annotation `crier.dev/drain`.  The speakers (Crier's pods on the nodes) then hand
them over, and the command waits until they confirm that.  With BGP, the node marks their routes with
GRACEFUL_SHUTDOWN, so that routers prefer other nodes.  At the end, the command labels the Node, which then
withdraws its routes.  Pods are not touched.

Before it changes anything, the command simulates the drain, which predicts a `Shift` for each Service.  If
`web` has externalTrafficPolicy Local and its only pod on this node, the outcome is `lost`, so its VIP stays
unless --force is given.  In layer 2, a VIP's owner is the node that has it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from crier.diagnosis.address_groups import AddressGroup, address_groups
from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.inspect.cluster import ClusterState
from crier.inspect.pod_client import Unreachable
from crier.kube.errors import Forbidden
from crier.kube.model.node import ALL_ADDRESSES, EXCLUDE_LABEL
from crier.ops.text import short_list
from crier_cli.common.address_query import require_raw_socket_on
from crier_cli.common.cluster import FOR_ELECTION, read_cluster, require_node, require_responding_speaker
from crier_cli.common.command import Command, Exit, parse_seconds, run_subcommand, subcommand_parser
from crier_cli.common.output import Output
from crier_cli.drain import routes, steps
from crier_cli.drain.steps import CheckResult, DrainMark, Moved, Stuck
from crier_cli.simulate import Shift, simulate

CONNECTIONS_TIMEOUT: Final = 300.0
"""Default for --connections-timeout, in seconds."""
EPILOG: Final = f"""\
When all addresses have moved, the node gets the label
{EXCLUDE_LABEL},
which MetalLB's speakers know, too.  After an interruption, run the command again: it continues.
`crier undrain NODE` lets the node have addresses again.  Pods stay on the node; `kubectl drain` moves those.
The node goes on serving its open connections, and the command says how many there are.
"""


@dataclass(frozen=True, slots=True)
class Drained:
    """The result of `crier drain`."""

    node: str
    """The node to drain."""
    complete: bool
    """True if the node is drained: all addresses have moved, or `--force` was given."""
    moved: tuple[Moved, ...]
    """The addresses that have left the node."""
    stuck: tuple[Stuck, ...]
    """Addresses that are still on the node, and why."""
    connections: int | None = None
    """Number of open connections that still need the node.  None if the drain is not complete, the node has
    no connection persistence, or its speaker does not respond.
    """
    outgoing_connections: int = 0
    """Number of connections that the node's pods have open from the address of their Service."""


def main(argv: list[str]) -> int:
    flags = subcommand_parser("drain", epilog=EPILOG)
    flags.add_argument("node", metavar="NODE")
    steps.add_flags(flags)
    flags.add_argument(
        "--force",
        action="store_true",
        help="also take away addresses that no other node can serve; clients lose them",
    )
    flags.add_argument(
        "--wait-for-connections", action="store_true", help="wait until no open connection needs the node"
    )
    flags.add_argument(
        "--connections-timeout",
        type=parse_seconds,
        metavar="SECONDS",
        help=f"for --wait-for-connections; default: {CONNECTIONS_TIMEOUT:g}",
    )
    options = flags.parse_args(argv)
    if options.connections_timeout is None:
        options.connections_timeout = CONNECTIONS_TIMEOUT
    elif not options.wait_for_connections:
        warning = "--connections-timeout has no effect without --wait-for-connections"
        Output(sys.stderr).say(f"{flags.prog}: warning: {warning}")
    return run_subcommand(options, flags.prog, run)


async def run(command: Command) -> Exit:
    node: str = command.options.node
    require_raw_socket_on(command.options.lan)  # --lan checks moves by ARP; fail before anything changes
    cluster = await read_cluster(command, FOR_ELECTION)
    require_node(cluster, node)
    if not command.options.force:
        require_responding_speaker(cluster)
    result = await _Drain(command, cluster, node).run()
    _warn_of_own_addresses(cluster, node)
    status = Exit.WRONG
    if result.complete:
        connections, status = await report_connections(command, cluster, node)
        result = replace(result, connections=connections, outgoing_connections=count_outgoing(cluster, node))
    if command.options.json:
        command.print_document("Drain", result)
    elif result.complete:
        command.say(f"{node} is drained: {len(result.moved)} moved.  `crier undrain {node}` ends this.")
    else:
        command.say(
            f"{node} is not drained: {len(result.stuck)} could not move, see above.  --force takes them "
            "away, and clients lose them."
        )
    return status


def _warn_of_own_addresses(cluster: ClusterState, node: str) -> None:
    """Name the Services that have the node's own address, because no other node can take that over."""
    for vip in vip_lines(cluster):
        if vip.is_node_address and vip.owner == node:
            text = (
                f"{short_list(vip.services)} stays on {node}, "
                f"because {vip.address} is that node's own address"
            )
            Output(sys.stderr).say(f"warning: {text}")


async def report_connections(command: Command, cluster: ClusterState, node: str) -> tuple[int | None, Exit]:
    """Print how many connections still need a drained node, and wait for them if the user wants that.

    With connection persistence, a node goes on serving the connections that it had before the move.  Return
    `Drained.connections` and the exit status.  The count is None, and not 0, if the node has no connection
    persistence.
    """
    should_wait: bool = command.options.wait_for_connections
    speaker = next((each for each in cluster.speakers if each.node == node), None)
    timeout = command.options.connections_timeout if should_wait else 0.0
    if outgoing := count_outgoing(cluster, node):
        command.say(f"outgoing connections of pods on {node}: {outgoing}; they end when these pods stop")
    try:
        count = await steps.count_connections(command, speaker, timeout) if speaker else None
    except Unreachable as problem:
        command.say(f"connections were not counted: {problem}")
        return None, Exit.PARTIAL if should_wait else Exit.OK
    if count is None:
        if should_wait:
            command.say(f"{node} keeps no connections, so there are none to wait for")
        return None, Exit.OK
    if count:
        more = f" after {timeout:g} s" if should_wait else "; --wait-for-connections waits for them"
        command.say(f"open connections that still need {node}: {count}{more}")
    else:
        command.say(f"no {'incoming' if outgoing else 'open'} connection needs {node}")
    return count, Exit.WRONG if should_wait and count else Exit.OK


def count_outgoing(cluster: ClusterState, node: str) -> int:
    """Count the connections that a node's pods have opened from their Service's address (egress SNAT).  Of an
    older speaker, count the source ports in use.
    """
    document = cluster.speaker_reports.get(node)
    services = document.egress.services if document else ()
    addresses = {each.address: each for service in services for each in service.addresses}
    return sum(
        each.used_ports if each.connections is None else each.connections for each in addresses.values()
    )


class _Drain:
    """One run of the drain."""

    def __init__(self, command: Command, cluster: ClusterState, node: str) -> None:
        self._command, self._cluster, self._node = command, cluster, node
        self._speakers = cluster.speakers
        self._shifts_by_service = {shift.service: shift for shift in simulate(cluster, "drain", node).shifts}
        self._force = bool(command.options.force)
        self._timeout: float = command.options.move_timeout

    async def run(self) -> Drained:
        """Move the addresses off the node, one group after the other.  Raises ApiError and CliError."""
        groups = address_groups(self._cluster)
        owners = await steps.read_owners(self._command, self._speakers, self._cluster.services_by_vip)
        moved: list[Moved] = []
        stuck: list[Stuck] = []
        for group in groups:
            if not self._is_on_node(group, owners):
                continue
            if reason := self._explain_no_other_node(group):
                if self._force:
                    self._command.say(f"{group} is lost: {reason}")
                    await self._hand_over(group)
                else:
                    stuck.append(self._report_stuck(group, f"stays: {reason}", reason))
                continue
            outcome = await self._move(group)
            if isinstance(outcome, Moved):
                moved.append(outcome)
                continue
            stuck.append(outcome)
            if not self._force:
                break  # the next move would probably fail, too
        # Finally drain all addresses, also future ones, and set the label.
        if not stuck or self._force:
            await steps.update_drain_mark(self._command, self._node, _drain_all)
            stuck += await self._wait_for_withdrawal(
                [group for group in groups if self._is_announced_by_bgp(group)]
            )
        return Drained(self._node, not stuck or self._force, tuple(moved), tuple(stuck))

    async def _move(self, group: AddressGroup) -> Moved | Stuck:
        """Move one group.  Without a confirmation in time, move it back, unless --force is given."""
        if self._is_announced_by_bgp(group) and not self._force:
            state = await routes.read_announcements(self._command, self._speakers, group.addresses)
            # Do not move the group if no other node announces it by BGP.  If some speakers did not report,
            # that is uncertain, so the move is tried.
            if not state.errors and not state.list_other_nodes(group, self._node):
                reason = f"no other node announces {', '.join(group.addresses)} to a BGP peer now"
                return self._report_stuck(group, f"stays: {reason}", reason)
        await self._hand_over(group)
        result = await steps.wait_for_check(partial(self._check, group), self._timeout)
        if not result.failed:
            return await self._finish_move(group, result)
        fault = result.fault
        if self._force:
            return self._report_stuck(group, f"not verified: {fault}", fault)
        await steps.update_drain_mark(self._command, self._node, lambda mark: mark.without(group))
        return self._report_stuck(group, f"moved back, because within {self._timeout:g} s {fault}", fault)

    async def _finish_move(self, group: AddressGroup, result: CheckResult) -> Moved:
        """Report a move.  It is unverified if FRR runs BGP, because the routes cannot be checked then."""
        after, seconds = result.names, round(result.seconds, 2)
        move = Moved(group.addresses, group.services, self._node, after, seconds, unverified=result.fault)
        if self._is_in_layer2(group):
            # Write the one new owner into the Services, if permitted.  The controller does that, too, but
            # only after a few seconds, and an earlier `crier undrain` would move the VIPs back.
            with suppress(Forbidden):
                await steps.write_node_annotation(self._command, group.services, after)
            text = f"{self._node} -> {after}"
        else:
            text = f"BGP peers now prefer {after or 'other nodes'},"
        self._command.say(f"{group}: {text} {move.confirmation_text}")
        return move

    async def _check(self, group: AddressGroup) -> CheckResult:
        """Check that one other node has the group in layer 2, and that BGP peers prefer other nodes."""
        owner = CheckResult()
        if self._is_in_layer2(group):
            owner = await steps.check_owner(self._command, self._speakers, group, not_on=self._node)
        if owner.fault or not self._is_announced_by_bgp(group):
            return owner
        result = await routes.check_other_nodes_preferred(self._command, self._speakers, group, self._node)
        # Name the layer 2 owner if there is one, and otherwise the nodes that announce the routes.
        return result._replace(names=owner.names or result.names)

    async def _hand_over(self, group: AddressGroup) -> None:
        """Add the group to the Node's drain annotation, which makes the speakers move it."""

        def add(mark: DrainMark) -> DrainMark:
            return mark if mark.drains_all else replace(mark, drained=mark.drained | {*group.addresses})

        await steps.update_drain_mark(self._command, self._node, add)

    async def _wait_for_withdrawal(self, groups: Sequence[AddressGroup]) -> list[Stuck]:
        """Wait until the node has withdrawn its BGP routes, because it now has the label `EXCLUDE_LABEL`."""
        addresses = tuple(address for group in groups for address in group.addresses)
        if not addresses:
            return []
        check = partial(routes.check_withdrawn, self._command, self._speakers, addresses, self._node)
        result = await steps.wait_for_check(check, self._timeout)
        if not result.fault:
            self._command.say(f"{self._node} has withdrawn its BGP routes")
            return []
        self._command.say(f"{self._node} should withdraw its BGP routes; not verified: {result.fault}")
        services = tuple(service for group in groups for service in group.services)
        return [Stuck(addresses, services, result.fault)] if result.failed else []

    def _report_stuck(self, group: AddressGroup, text: str, reason: str) -> Stuck:
        """Print why a group has not moved, and return that as a result."""
        self._command.say(f"{group} {text}")
        return Stuck(group.addresses, group.services, reason)

    def _is_on_node(self, group: AddressGroup, owners: steps.VipOwners) -> bool:
        """Return True if the node has the group in layer 2, should have it, or announces it by BGP."""
        # By the speakers' reports, the node replies to ARP for an address, or some speaker names it as owner.
        is_reported = any(
            self._node in owners.responders.get(address, ()) or self._node in owners.owners.get(address, ())
            for address in group.addresses
        )
        is_elected = any(self._node == shift.before for shift in self._shifts(group))
        return is_reported or is_elected or self._is_announced_by_bgp(group)

    def _explain_no_other_node(self, group: AddressGroup) -> str:
        """Return why no other node can serve the group; "" if one can."""
        return "; ".join(
            f"{shift.service}: {shift.why or 'no other node announces it by BGP'}"
            for shift in self._shifts(group)
            if shift.outcome == "lost"
        )

    def _is_announced_by_bgp(self, group: AddressGroup) -> bool:
        return any(self._node in shift.bgp_before for shift in self._shifts(group))

    def _is_in_layer2(self, group: AddressGroup) -> bool:
        return any(shift.after or shift.before for shift in self._shifts(group))

    def _shifts(self, group: AddressGroup) -> list[Shift]:
        return [self._shifts_by_service[key] for key in group.services if key in self._shifts_by_service]


def _drain_all(mark: DrainMark) -> DrainMark:
    """Return the annotation and the label of a fully drained Node.  An existing label keeps its value."""
    return DrainMark(frozenset({ALL_ADDRESSES}), steps.OUR_LABEL_VALUE if mark.label is None else mark.label)
