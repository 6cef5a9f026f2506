"""Tells an owner that has lost the API server that a VIP must leave it.  Does no I/O.

Only the owner starts a handover.  If a change in the API calls for one, and the VIP has not moved after
`OWNER_TIME`, the node that should get the VIP sends an *order*.  That node's own view may be stale, so the
order only makes the owner ask the API server.  If that responds, the owner follows the API.  Otherwise it
obeys.

A cordoned node may keep a VIP on purpose, because the move would reset connections.  So an owner that knows
of its cordon ignores the orders about that.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from math import inf
from typing import Final

from msgspec.structs import replace

from crier.election.move_causes import MoveCause
from crier.election.moves import GroupMember, find_move
from crier.election.ranking import rank_nodes
from crier.kube.model.node import Node
from speaker.controlplane.l2.plan import L2Plan
from speaker.features.serving.cases import list_sharers
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.sorted_vips import find_entries
from speaker.ipc.verdicts import NodeVerdict, VerdictKind

OWNER_TIME: Final = 2.0
REQUEST_TIME: Final = 5
"""Seconds for which a request is repeated, and for which each one counts.  So does an API check."""


class Orders:
    """Watches whether the owners of VIPs obey the changes in the API."""

    def __init__(self, dataplane: DataPlaneState) -> None:
        self._dataplane, self._me = dataplane, dataplane.hello.node
        self._plan = L2Plan()
        self._nodes: Mapping[str, Node] = {}
        self._due_at: dict[tuple[str, str], float] = {}
        """By owner and address."""
        self._knew_cordon_at = -inf
        self._checked_at = -inf
        self._reaches_api = True

    def handle_plan(self, plan: L2Plan, nodes: Mapping[str, Node], now: float) -> None:
        before, self._plan, self._nodes = self._plan, plan, nodes
        vips = plan.grouped.vips
        if (plan.grouped.groups, plan.cordoned) == (before.grouped.groups, before.cordoned):
            vips = tuple(vip for each in plan.list_changes(before) if each.after for vip in each.after.vips)
        for vip in vips:
            owner = self._find_owner(vip.address)
            if owner and (owner in plan.cordoned or owner not in plan.find_candidates(vip)):
                self._due_at.setdefault((owner, vip.address), now + OWNER_TIME)

    def list_requests(self, now: float, unix_time: float) -> Iterator[NodeVerdict]:
        """Yield an order for each VIP that this node should have got by now."""
        self._due_at = {key: at for key, at in self._due_at.items() if now < at + REQUEST_TIME}
        for (owner, address), due_at in self._due_at.items():
            if now >= due_at and owner != self._me and owner == self._find_owner(address):
                is_for_cordon, successor = self._find_order(owner, address, unix_time)
                if successor == self._me:
                    yield NodeVerdict(
                        address, owner, VerdictKind.ORDER, self._me, REQUEST_TIME, successor, is_for_cordon
                    )

    def needs_api_check(self, now: float) -> bool:
        """Return whether to ask the API server, and pass the result to `note_api_check`.  Call this often."""
        if (node := self._nodes.get(self._me)) and node.cordoned:
            self._knew_cordon_at = now
        return now >= self._checked_at + REQUEST_TIME and bool(self._list_own_orders(now))

    def note_api_check(self, now: float, *, reaches_api: bool) -> None:
        self._checked_at, self._reaches_api = now, reaches_api

    def list_consents(self, now: float) -> list[NodeVerdict]:
        """Return a verdict for each VIP that this node gives up, because it cannot check the order."""
        if self._reaches_api or now >= self._checked_at + REQUEST_TIME:
            return []
        return [
            replace(each, kind=VerdictKind.MUST_LEAVE, author=self._me) for each in self._list_own_orders(now)
        ]

    def _list_own_orders(self, now: float) -> list[NodeVerdict]:
        knows_cordon = now <= self._knew_cordon_at + 2 * REQUEST_TIME
        return [
            verdict
            for status in self._dataplane.vip_statuses
            for verdict in status.verdicts
            if verdict.node == self._me and verdict.kind is VerdictKind.ORDER
            if not (verdict.is_for_cordon and knows_cordon)
        ]

    def _find_owner(self, address: str) -> str | None:
        return next((each.owner for each in find_entries(self._dataplane.vip_statuses, address)), None)

    def _find_order(self, owner: str, address: str, unix_time: float) -> tuple[bool, str]:
        """Return whether only a cordon is against the owner, and the node that should get the VIP, or ""."""
        vips, peers = list(self._plan.find_vips(address)), self._dataplane.availability
        doubts = self._dataplane.list_doubts([address])
        able = (
            each.name
            for vip in vips
            for each in rank_nodes(vip.facts._replace(doubts=doubts), peers.list_facts(vip.network_id))
        )
        if not any(owner in vip.candidates for vip in vips):
            return False, next(able, "")
        group = [GroupMember(each.service, each.slices, None) for each in list_sharers(self._plan, address)]
        move = find_move(owner, group, self._nodes, unix_time)
        is_pinned = any(each.service.is_pinned_by_user for each in group)
        targets = move.targets if move and move.reason is MoveCause.CORDON and not is_pinned else ()
        return True, next((name for name in able if name in targets), "")
