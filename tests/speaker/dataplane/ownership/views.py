"""Gives a `Node` of `one_speaker.py` the rarer facts about its peers: hiccups, doubts and verdicts."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from speaker.dataplane.ownership.effects import Effect
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.connectivity import Connectivity
from speaker.ipc.verdicts import NodeVerdict, VerdictKind
from tests.speaker.dataplane.ownership.one_speaker import GossipMembers, Node
from tests.speaker.ownership_helpers import CRIER, VIP

MANY = tuple(f"n{number}" for number in range(60))
"""Enough further speakers for a large cluster."""


def show(node: Node, running: Iterable[str], away: str = "", **fields: Any) -> list[Effect]:
    """Work like `Node.set_reachable`, but with any further fields of `PeerView`."""
    members = GossipMembers()
    for name in node.speakers:
        members.add(name)
    view = PeerView(
        reachable=frozenset(running),
        away=frozenset(away),
        away_macs={name: {"eth0": bytes(6)} for name in away},
        crier_speakers=frozenset(node.speakers),
        members=members,
        connectivity=Connectivity.count(node.speakers.keys(), {*running, *away}),
        **fields,
    )
    return node.ownership.update_members(view, node.now)


def in_large_cluster(me: str, running: Iterable[str], away: str = "") -> Node:
    """Return a speaker without VIPs that knows the speakers a to d, and `MANY`."""
    node = Node(me)
    node.speakers |= dict.fromkeys(MANY, CRIER)
    show(node, running, away)
    node.wait(2)
    return node


def judge(
    node: Node, about: str, kind: VerdictKind, successor: str = "", lifetime: int = 60, **options: bool
) -> list[Effect]:
    """Deliver a verdict about the VIP on one node."""
    verdict = NodeVerdict(VIP, about, kind, "d", lifetime, successor, blames_node=kind is VerdictKind.FAILS)
    return node.ownership.handle_verdicts([verdict], node.now, **options)
