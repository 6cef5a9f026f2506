"""Says for `crier why` why a Service's addresses are on their present node (the owner).  Does no I/O.

A typical line is "node-1: it has a ready pod of the Service; the node is cordoned, and the addresses
move to node-2 as soon as that resets nothing", that is, no TCP connection.  Its first half is the reason that
the owner's speaker reports, and the second half is about a planned move.

`election` repeats the speakers' election, and `decision` is its result for this Service.  `decision.tiers`,
the sizes of the groups of equally preferred candidates, is empty if the hash chooses.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from crier.diagnosis import history
from crier.diagnosis.checks.service import check_node_annotation, explain_owner_outside_subnet
from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.election.move_causes import MoveCause
from crier.election.moves import Move
from crier.election.ranking import Reason
from crier.election.reason_texts import describe_owner
from crier.election.subnets import OutsideSubnet
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.move_history import MAX_MOVES
from crier.kube.model.service import Service
from crier.ops.text import short_list
from crier_cli.common.election import DueMove, Election


class OwnerExplainer:
    """Explains the owner of one Service."""

    def __init__(self, cluster: ClusterState, service: Service, election: Election, owner: str) -> None:
        self._cluster, self._service, self._election, self._owner = cluster, service, election, owner
        self._decision = election.find_decision(service.key)

    def list_steps(self, vips: Sequence[VipLine]) -> Iterator[Finding]:
        """Yield the line about the owner, and the warnings about its choice; nothing without an owner."""
        if isinstance(exclusion := self._decision.excluded.get(self._owner), OutsideSubnet):
            yield explain_owner_outside_subnet(self._owner, str(exclusion.subnet))
            return
        if not self._decision.candidates or not self._owner:
            return
        yield from check_node_annotation(self._cluster, self._service)
        due = self._election.find_due_move(
            self._decision, self._owner, Counter(self._election.owners.values())
        )
        parts = self._describe_reason(vips), self._describe_placed_node(), self._describe_last_move()
        choice = f"{self._owner}: {'; '.join(filter(None, parts))}"
        if due is None:
            yield step_finding(StepName.NODE, "ok", choice + self._describe_stay_on_cordoned_node())
        elif due.move.is_held_by_affinity or due.move.needs_idle_vip:
            yield step_finding(StepName.NODE, "ok", choice)
            yield step_finding(StepName.SESSIONS, "ok", f"{self._owner}: {self._describe_due_move(due)}")
        else:
            yield step_finding(StepName.NODE, "ok", f"{choice}; {self._describe_due_move(due)}")

    def _describe_reason(self, vips: Sequence[VipLine]) -> str:
        """Return the reported reason, or that of `election` if the owner's speaker does not answer."""
        reasons = [(vip.reason, vip.reason_until) for vip in vips if vip.reason and vip.owner == self._owner]
        if (choice := self._election.choose_owner(self._decision)) and choice.node == self._owner:
            reasons.append((choice.reason, choice.until))
        if not reasons and self._decision.tiers:
            return "its speaker reports no reason"
        reason, until = reasons[0] if reasons else (Reason.HASH, 0.0)
        if reason == Reason.PLACED and self._service.is_pinned_by_user:
            return f"a user has chosen it in the annotation {NODE_ANNOTATION}"
        if reason == Reason.HASH and self._election.view.metallb_election:
            return (
                f"{describe_owner(reason)}, as in MetalLB (--metallb-election, or one of MetalLB's speakers)"
            )
        return describe_owner(reason, until)

    def _describe_placed_node(self) -> str:
        """Return what is known about the node in `crier.dev/node` if it is not the owner; or ""."""
        decision, node = self._decision, self._service.annotations.get(NODE_ANNOTATION, self._owner)
        if node == self._owner or not decision.tiers:
            return ""
        text = f"the annotation {NODE_ANNOTATION} names {node}"
        if node in decision.excluded:
            return f"{text}, but {decision.excluded[node].text}"
        obstacle = self._election.why_cannot_serve(decision, node) if node in decision.candidates else ""
        return f"{text}, but {obstacle}" if obstacle else text

    def _describe_last_move(self) -> str:
        """Return from where and when the addresses have moved to the owner; "" if that is not known."""
        moves = list_past_moves(self._cluster, self._service, self._owner)
        if not moves or moves[0].node != self._owner:
            return ""
        cause = f" ({moves[0].why})" if moves[0].why else ""
        return f"the addresses moved there from {moves[0].before} at {moves[0].at}{cause}"

    def _describe_due_move(self, due: DueMove) -> str:
        """Return why the addresses should leave their owner, and what they wait for."""
        reason = _describe_move_reason(due.move)
        if due.target is None:
            return f"{reason}, but {due.why_not}"
        target = due.target.name
        if due.move.needs_idle_vip:
            harm = "a move would break the sessions that use its port range"
            return f"{reason}, but {harm}, so the addresses move to {target} only when they are idle"
        text = f"{reason}, and the addresses move to {target}"
        text += " as soon as that resets nothing and a test passes"
        if nodes := short_list(filter(self._lacks_persistence, (self._owner, target))):
            text += f": without connection persistence on {nodes}, that is when no connection is open"
            text += " (`crier rebalance` does not wait)"
        return text

    def _describe_stay_on_cordoned_node(self) -> str:
        """Return what the addresses on a cordoned owner wait for if no move is due, as a clause; or ""."""
        node = self._cluster.nodes.get(self._owner)
        if node is None or not node.cordoned or not self._decision.tiers:
            return ""
        if not self._election.options.planned_moves:
            return "; the node is cordoned, but planned moves are turned off"
        until = "a pod is ready elsewhere"
        if self._owner in self._election.find_ready_nodes(self._decision):
            until = "its pods terminate, or one is ready elsewhere"
        return f"; the node is cordoned, but the addresses stay until {until}"

    def _lacks_persistence(self, node: str) -> bool:
        """Return whether a node's speaker reports that it cannot keep connections open during a move."""
        return node in self._cluster.speaker_reports and node not in self._cluster.persistent_nodes


def list_past_moves(cluster: ClusterState, service: Service, owner: str) -> tuple[history.Move, ...]:
    """Return the Service's last moves from one node to another, the newest first."""
    events = (each for each in cluster.events if each.about == service.key)
    moves = history.list_moves([service], events, {service.key: owner}, cluster.read_at)
    return tuple(each for each in moves if each.before and not each.second)[:MAX_MOVES]


def _describe_move_reason(move: Move) -> str:
    if move.reason is MoveCause.CORDON:
        return "the node is cordoned"
    return f"its pods are terminating, and a ready one runs on {short_list(sorted(move.ready_nodes))}"
