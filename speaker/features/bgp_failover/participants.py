"""Finds the BGPPeers with `crier.dev/gossip-failover`, and the speakers that have sessions with them.

Only the failure of one of these speakers' nodes is a reason to lower the MED.  Does no I/O.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias

from crier.kube.model.bgppeer import RESTART_TIME, BgpPeer, BgpPeerObject, read_bgp_peers
from crier.kube.model.node import Node
from speaker.ipc.messages import MedBid, MemberStatus

PeerNames: TypeAlias = frozenset[str]
NO_PEERS: Final[PeerNames] = frozenset()
MIN_STALE_TIME: Final = 240.0 + RESTART_TIME
"""Seconds for which routers may keep a dead node's routes, whatever the BGPPeers say now: its sessions may
have been opened with other settings.  A session has the shorter hold time of both sides (RFC 4271 §4.2), and
240 s is BIRD's default, which is longer than FRR's."""


class State(Enum):
    """What gossip knows about another speaker."""

    RUNNING = auto()
    AWAY = auto()
    """The speaker is down, but its node works.  With graceful restart, its routes must stay in use."""
    STOPPED = auto()
    """The speaker has said that it stops, and nothing is known about its node."""
    FAILED = auto()
    UNKNOWN = auto()
    """The speaker has a pod, but gossip has never known it, or has forgotten it."""


class Speaker(NamedTuple):
    """Another speaker."""

    state: State
    bid: MedBid | None = None
    """None if gossip has no metadata of it."""
    has_bgp_peers: bool = True
    """True if an annotated BGPPeer selects its node, or has done so."""
    in_hiccup: bool = False
    """True during the first `--hiccup-time` of its node's silence."""

    @property
    def is_working(self) -> bool:
        return self.state in (State.RUNNING, State.AWAY)


def hash_names(names: Iterable[str]) -> int:
    """Return the number that stands for some BGPPeers or for a node in a bid; 0 only for no names."""
    text = " ".join(sorted(names))
    return (zlib.crc32(text.encode()) or 1) if text else 0


class Participants:
    """The BGPPeers that turn failover by gossip on, also those of other nodes.

    An edit does not reach the sessions of a dead node.  So no edit shortens `stale_route_time`, and a node
    that was selected once keeps counting.
    """

    def __init__(self) -> None:
        self.names = NO_PEERS
        self.stale_route_time = MIN_STALE_TIME
        """The longest time in seconds for which a router keeps the routes of a dead node."""
        self._peers: tuple[BgpPeerObject, ...] = ()
        self._valid: tuple[BgpPeer, ...] = ()
        self._selected: set[str] = set()
        self._checked_labels: dict[str, Mapping[str, str]] = {}
        """A cache: the labels with which each node was last checked against the present BGPPeers."""

    def set_peers(self, objects: Iterable[BgpPeerObject]) -> None:
        """Read the annotated ones among all BGPPeers."""
        peers = tuple(peer for peer in objects if peer.gossip_failover)
        if peers == self._peers:
            return
        self._peers, self.names, self._checked_labels = peers, frozenset(peer.name for peer in peers), {}
        # Parse without BFDProfiles ({}) and Secrets (None): only node selectors and timers matter here.
        self._valid = tuple(read_bgp_peers(peers, {}, None).valid)
        times = ((peer.hold_time or math.inf) + RESTART_TIME * peer.graceful_restart for peer in self._valid)
        self.stale_route_time = max((self.stale_route_time, *times))

    def list_speakers(
        self, members: Sequence[MemberStatus], with_pod: AbstractSet[str], nodes: Mapping[str, Node]
    ) -> dict[str, Speaker]:
        """Return all speakers.  `with_pod`: the nodes that have a speaker's pod."""
        found: dict[str, tuple[State, MedBid | None]] = dict.fromkeys(with_pod, (State.UNKNOWN, None))
        # A `bid` is the MED that a speaker has published by gossip.  A member without an address has none:
        # gossip has forgotten its speaker.
        found |= {each.name: (_find_state(each), each.bid if each.address else None) for each in members}
        self._selected = {
            name
            for name, (_, bid) in found.items()
            if name in self._selected or self._is_newly_selected(nodes.get(name), bid)
        }
        self._checked_labels = {name: nodes[name].labels for name in found.keys() & nodes.keys()}
        in_hiccup = {each.name for each in members if each.in_hiccup}
        return {
            name: Speaker(state, bid, name in self._selected, name in in_hiccup)
            for name, (state, bid) in found.items()
        }

    def _is_newly_selected(self, node: Node | None, bid: MedBid | None) -> bool:
        if node is None:  # a speaker outlives its Node, but a tool such as `memberlist join` has no bid
            return bid is not None and bid.med != 0
        if self._checked_labels.get(node.name) is node.labels:
            return False
        # An invalid BGPPeer stays in use in its last valid version, which may select any node.
        return len(self._valid) < len(self._peers) or any(
            peer.selects_node(node.labels) for peer in self._valid
        )


def _find_state(member: MemberStatus) -> State:
    if member.reachable:
        return State.RUNNING
    if member.away:
        # An outbid node still gets the traffic of the Services that no other node announces.
        return State.FAILED if member.hung else State.AWAY
    return State.STOPPED if member.stopping or member.state == "left" else State.FAILED
