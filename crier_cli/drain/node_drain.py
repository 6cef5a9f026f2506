"""Moves all VIPs off a node, and checks each move before the next.

VIPs move in groups, because the addresses of one Service must stay together.  For each group, the command
chooses and tests a node (`safeguards.py`), writes it into the Services, and adds the VIPs to the Node's
annotation `crier.dev/drain`.  The speakers then hand them over, and the command waits until they confirm
that.  If the controller undoes the move, the command tries the next node.  With BGP, the node marks the
routes with GRACEFUL_SHUTDOWN, so that routers prefer other nodes.  At the end, the command labels the Node,
which then withdraws its routes.  Pods are not touched.

Before it changes anything, the command simulates the drain, which predicts a `Shift` for each Service.  If
`web` has externalTrafficPolicy Local and its only pod on this node, the outcome is `lost`, so its VIP stays
unless --force is given.  In layer 2, a VIP's owner is the node that has it.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from crier.diagnosis.address_groups import AddressGroup, address_groups
from crier.diagnosis.spread import Relocation
from crier.documents.move_tests import MAX_TESTED_NODES, Verdict
from crier.election.ranking import Reason
from crier.inspect.cluster import ClusterState
from crier.kube.errors import Forbidden
from crier.kube.model.node import ALL_ADDRESSES
from crier_cli.common.command import Command
from crier_cli.common.election import elect, elect_after_drain
from crier_cli.drain import routes, safeguards, steps
from crier_cli.drain.steps import CheckResult, DrainMark, Moved, Stuck
from crier_cli.simulate import Shift, simulate


@dataclass(frozen=True, slots=True)
class Drained:
    """The result of `crier drain`."""

    node: str
    """The node to drain."""
    complete: bool
    """True if the node is drained: the command has seen all addresses leave it."""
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


class NodeDrain:
    """One run of the drain."""

    def __init__(self, command: Command, cluster: ClusterState, node: str) -> None:
        self._command, self._cluster, self._node = command, cluster, node
        self._speakers = cluster.speakers
        self._shifts_by_service = {shift.service: shift for shift in simulate(cluster, "drain", node).shifts}
        self._force = bool(command.options.force)
        self._timeout: float = command.options.move_timeout
        self._election = elect_after_drain(elect(cluster), node)
        self._watch = safeguards.UndoWatch(command, cluster)
        self._refusals: dict[AddressGroup, dict[str, str]] = defaultdict(dict)
        """For each group, the nodes that have been tried, and why each cannot have it."""

    async def run(self) -> Drained:
        """Move the addresses off the node, one group after the other.  Raises ApiError and CliError."""
        groups = address_groups(self._cluster)
        owners = await steps.read_owners(self._command, self._speakers, self._cluster.services_by_vip)
        outcomes = await self._move_all(deque(group for group in groups if self._is_on_node(group, owners)))
        moved = [each for each in outcomes if isinstance(each, Moved)]
        stuck = [each for each in outcomes if isinstance(each, Stuck)]
        # Finally drain all addresses, also future ones, and set the label.
        if not stuck or self._force:
            await steps.update_drain_mark(self._command, self._node, _drain_all)
            stuck = await self._wait_until_gone(groups)
            stuck += await self._wait_for_withdrawal(list(filter(self._is_announced_by_bgp, groups)))
        return Drained(self._node, not stuck, tuple(moved), tuple(stuck))

    async def _move_all(self, waiting: deque[AddressGroup]) -> list[Moved | Stuck]:
        """Move these groups.  One whose move the controller undoes comes back, and is moved again."""
        outcomes: dict[AddressGroup, Moved | Stuck] = {}
        while True:
            if undone := await (self._watch.take_just_undone() if waiting else self._watch.wait_for_undo()):
                self._refuse(undone, safeguards.explain_undo(undone))
                await self._take_back(undone.group)
                waiting.appendleft(undone.group)
            if not waiting:
                return list(outcomes.values())
            group = waiting.popleft()
            if not (reason := self._explain_no_other_node(group)):
                outcomes[group] = await self._move(group)
                if isinstance(outcomes[group], Stuck) and not self._force and not self._refusals[group]:
                    waiting.clear()  # the cause is not this Service, so the next move would fail, too
            elif self._force:
                self._command.say(f"{group} is lost: {reason}")
                await self._hand_over(group)
            else:
                outcomes[group] = self._report_stuck(group, f"stays: {reason}", reason)

    async def _choose_target(self, group: AddressGroup, shift: Shift) -> tuple[str, Verdict]:
        """Return the best node that does not fail its test, and its verdict; "" if all fail."""
        decision = self._election.find_decision(shift.service)
        vip_counts = Counter(self._election.owners.values())
        ranked = (each.name for each in self._election.rank_drain_targets(decision, self._node, vip_counts))
        # The simulation's node comes first, because it has also counted the other VIPs of this drain.
        for target in list(dict.fromkeys([shift.after, *ranked]))[:MAX_TESTED_NODES]:
            # An avoided node can pass the test although its clients get no replies.
            if target in self._refusals[group] or self._election.has_doubt(decision, target, Reason.AVOIDED):
                continue
            move = Relocation(group, self._node, target)
            verdict = await safeguards.fetch_verdict(self._command, self._cluster, move)
            if verdict is not Verdict.FAILED:
                return target, verdict
            self._refuse(move, safeguards.explain_failed_test(move))
        return "", Verdict.FAILED

    def _refuse(self, move: Relocation, reason: str) -> None:
        self._refusals[move.group][move.after] = reason
        self._command.say(f"{move.group}: {reason}")

    async def _move(self, group: AddressGroup) -> Moved | Stuck:
        """Move one group.  Without a confirmation in time, move it back, unless --force is given."""
        if self._is_announced_by_bgp(group) and not self._force:
            state = await routes.read_announcements(self._command, self._speakers, group.addresses)
            # Do not move the group if no other node announces it by BGP.  If some speakers did not report,
            # that is uncertain, so the move is tried.
            if not state.errors and not state.list_other_nodes(group, self._node):
                reason = f"no other node announces {', '.join(group.addresses)} to a BGP peer now"
                return self._report_stuck(group, f"stays: {reason}", reason)
        shift = self._find_layer2_shift(group)
        target, verdict = await self._choose_target(group, shift) if shift else ("", Verdict.UNTESTED)
        if shift and not target:
            if self._force:
                await self._hand_over(group, shift.after)
            text = f"{'is lost' if self._force else 'stays'}: no other node serves it as well as {self._node}"
            return self._report_stuck(group, text, "; ".join(self._refusals[group].values()))
        await self._hand_over(group, target)
        result = await steps.wait_for_check(partial(self._check, group), self._timeout)
        if not result.failed:
            if target:
                self._watch.add(Relocation(group, self._node, result.names))
            if target not in ("", result.names):
                self._refusals[group][target] = f"the speakers have not obeyed the choice of {target}"
                result = result._replace(fault=self._refusals[group][target])
            return self._report_move(group, result, verdict if target == result.names else Verdict.UNTESTED)
        fault = result.fault
        if self._force:
            return self._report_stuck(group, f"not verified: {fault}", fault)
        await self._take_back(group)
        return self._report_stuck(group, f"moved back, because within {self._timeout:g} s {fault}", fault)

    def _report_move(self, group: AddressGroup, result: CheckResult, test: Verdict) -> Moved:
        """Report a move.  It is unverified if FRR runs BGP, because the routes cannot be checked then."""
        after, seconds = result.names, round(result.seconds, 2)
        move = Moved(
            group.addresses, group.services, self._node, after, seconds, unverified=result.fault, test=test
        )
        if self._is_in_layer2(group):
            text = move.handover_text
        else:
            text = f"BGP peers now prefer {after or 'other nodes'}, {move.confirmation_text}"
        self._command.say(f"{group}: {text}")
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

    async def _hand_over(self, group: AddressGroup, target: str = "") -> None:
        """Add the group to the Node's drain annotation, which makes the speakers move it to `target`."""

        def add(mark: DrainMark) -> DrainMark:
            return mark if mark.drains_all else replace(mark, drained=mark.drained | {*group.addresses})

        await self._place(group, target)
        await steps.update_drain_mark(self._command, self._node, add)
        await self._place(group, target)  # before the mark, the controller may have moved it back

    async def _take_back(self, group: AddressGroup) -> None:
        """Undo `_hand_over`, and wait until this node has the group again."""
        await steps.update_drain_mark(self._command, self._node, lambda mark: mark.without(group))
        if self._find_layer2_shift(group):
            await self._place(group, self._node)
            check = partial(steps.check_owner, self._command, self._speakers, group, to=self._node)
            await steps.wait_for_check(check, self._timeout)

    async def _place(self, group: AddressGroup, node: str) -> None:
        """Write a node into the Services.  Without that permission, the speakers choose as in a failover."""
        why = "crier drain took its move back" if node == self._node else f"crier drain {self._node}"
        if node:
            with suppress(Forbidden):
                await steps.write_node_annotation(self._command, group.services, node, why)

    async def _wait_until_gone(self, groups: Sequence[AddressGroup]) -> list[Stuck]:
        """Wait until the node has no VIP in layer 2.  Return the groups that were not seen to leave."""
        node, vips = self._node, self._cluster.services_by_vip
        remaining: dict[AddressGroup, str] = {}

        async def check() -> CheckResult:
            owners = await steps.read_owners(self._command, self._speakers, vips, leaving=node)
            is_blind = len(owners.errors) == len(self._speakers)
            remaining.clear()
            for group in groups:
                may_be_here = partial(owners.may_be_on, node, was_there=bool(self._find_layer2_shift(group)))
                if is_blind or any(map(may_be_here, group.addresses)):
                    remaining[group] = owners.describe(group)
            return CheckResult(fault=next(iter(remaining.values()), ""))

        await steps.wait_for_check(check, self._timeout)
        return [self._report_stuck(each, f"may not have left: {why}", why) for each, why in remaining.items()]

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
        is_reported = any(owners.may_be_on(self._node, each, was_there=False) for each in group.addresses)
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

    def _find_layer2_shift(self, group: AddressGroup) -> Shift | None:
        """Return the prediction for one of the group's Services if this node has it in layer 2."""
        return next((shift for shift in self._shifts(group) if shift.before == self._node), None)

    def _is_in_layer2(self, group: AddressGroup) -> bool:
        return any(shift.after or shift.before for shift in self._shifts(group))

    def _shifts(self, group: AddressGroup) -> list[Shift]:
        return [self._shifts_by_service[key] for key in group.services if key in self._shifts_by_service]


def _drain_all(mark: DrainMark) -> DrainMark:
    """Return the annotation and the label of a fully drained Node.  An existing label keeps its value."""
    return DrainMark(frozenset({ALL_ADDRESSES}), steps.OUR_LABEL_VALUE if mark.label is None else mark.label)
