"""One speaker with one VIP, for tests of the rules, and a substitute for gossip's table of members."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from memberlist import Node as Member
from memberlist import State
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import (
    Effect,
    QuerySuccessor,
    ReportEvent,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.state import VipState
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.metadata import Ability, MemberMetadata
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import Peers
from speaker.ipc.messages import Vip
from tests.speaker.ownership_helpers import CRIER, VIP, actions, events, set_reachable

STARTS, STOPS = StartResponding(VIP, None), StopResponding(VIP)
STANDS_IN = StartResponding(VIP, None, "a")


def vip_entry(order: str, **fields: Any) -> Vip:
    """Return the VIP with these candidates, which are equally good unless `tiers` says otherwise."""
    return replace(Vip(VIP, ("ns/svc",), tuple(order), tiers=(len(order),)), **fields)


class Node:
    """One of the speakers a to d, long after all have started.  `others`: the abilities of the other ones."""

    def __init__(
        self, me: str, others: Ability | None = CRIER, *, joined: bool = True, **options: Any
    ) -> None:
        self.ownership, self.now = Ownership(me, has_gossip=True, **options), 0.0
        self.speakers = {name: CRIER if name == me else others for name in "abcd"}
        self.set_reachable("abcd")
        self.ownership.apply_changes({}, 0.0)
        if joined:
            self.ownership.handle_first_contact(0.0)
        self.now = 10.0

    def set_reachable(self, names: str, away: str = "", **more: Any) -> list[Effect]:
        kept = {name: {"eth0"} for name in away}
        return set_reachable(self.ownership, set(names), self.now, away=kept, speakers=self.speakers, **more)

    def set_candidates(self, order: str, **fields: Any) -> list[Effect]:
        return self.ownership.apply_changes({VIP: (vip_entry(order, **fields),)}, self.now)

    def receive_record(self, node: str, speaker: str, sender: str | None = None) -> list[Effect]:
        """Deliver the next version of the record, with this owner and this responder."""
        return self.ownership.handle_records(
            [(VIP, Record(self.record.version + 1, node, speaker))], self.now, sender
        )

    def receive_query(self, speaker: str) -> list[Effect]:
        return self.ownership.handle_query([VIP], speaker, self.now)

    def receive_arp(self, sender: Sender, *, probing: bool = False) -> list[Effect]:
        return self.ownership.handle_frame(VIP, sender, self.now, probing=probing)

    def wait(self, seconds: float) -> list[Effect]:
        """Let time pass, and a microsecond more against rounding errors."""
        end, effects = self.now + seconds + 1e-6, []
        while self.ownership.next_deadline() <= end:
            self.now = max(self.now, self.ownership.next_deadline())
            effects += self.ownership.tick(self.now)
        self.now = end
        return effects

    @property
    def vip(self) -> VipState:
        vip = self.ownership.vip_state(VIP)
        assert vip is not None
        return vip

    @property
    def record(self) -> Record:
        return self.ownership.record(VIP)

    @property
    def recorded(self) -> tuple[str, str]:
        return self.record.node, self.record.speaker


def settled_speaker(me: str, order: str = "abcd", others: Ability | None = CRIER, **options: Any) -> Node:
    """Return a speaker that has known for some time that node a has the VIP."""
    node = Node(me, others, **options)
    node.receive_record("a", "a")
    node.set_candidates(order)
    node.wait(2)
    return node


def stand_in(order: str = "abcd") -> Node:
    """Return speaker b, which responds for node a."""
    node = settled_speaker("b", order)
    effects = node.set_reachable("bd", away="a")
    assert (actions(effects), events(effects)) == ([STANDS_IN], [("stands_in", "")])
    node.wait(2)
    return node


def handing_over(others: Ability | None = CRIER) -> Node:
    """Return speaker a, which has just asked b to take the VIP."""
    node = settled_speaker("a", others=others)
    assert actions(node.set_candidates("bacd")) == handover_to("b")
    return node


def handover_to(successor: str) -> list[Effect]:
    return [StopGratuitous(VIP), QuerySuccessor(VIP, successor)]


def event_reasons(effects: list[Effect]) -> str:
    return "; ".join(effect.why for effect in effects if isinstance(effect, ReportEvent))


class GossipMembers(dict):
    """Stands for gossip's table of members."""

    def add(self, name, state=State.ALIVE, **metadata):
        meta = member_metadata.encode(MemberMetadata(**metadata))
        # The fields: name, address, port, state, reachable, incarnation, metadata, time of the change.
        self[name] = Member(name, "192.0.2.1", 7946, state, state is State.ALIVE, 1, meta, 0.0)


def start_with_peers(*names):
    """Return gossip's table with these running speakers, and the `Peers` of speaker a, which has read it."""
    members = GossipMembers()
    peers = Peers("a", members.get, stand_in_time=300.0)
    for name in names:
        members.add(name, macs=(name.encode().ljust(6),), addresses=(bytes(4),))
        peers.mark_member_changed(name)
    peers.refresh(0.0)
    return members, peers
