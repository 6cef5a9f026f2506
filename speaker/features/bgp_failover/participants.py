"""Finds the BGPPeers with `crier.dev/gossip-failover`, and the speakers that have sessions with them.

When one of these speakers' nodes dies, the others announce their routes again with a lower MED, so that the
dead node's routes lose.  The failure of any other node is no reason for that.  Does no I/O.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet

from crier.kube.model.bgppeer import DEFAULT_HOLD_TIME, RESTART_TIME, BgpPeerObject, read_bgp_peers
from crier.kube.model.node import Node
from speaker.features.bgp_failover.bidder import Speaker, State
from speaker.ipc.messages import MemberStatus


class Participants:
    """The BGPPeers that turn failover by gossip on, also those of other nodes."""

    def __init__(self, peers: Iterable[BgpPeerObject] = ()) -> None:
        self.peers = tuple(peers)
        self.names = frozenset(peer.name for peer in self.peers)
        self.peer_names_hash = (zlib.crc32(" ".join(sorted(self.names)).encode()) or 1) if self.names else 0
        """A hash of the names, by which speakers check that they mean the same BGPPeers; 0 for none."""
        # Parse without BFDProfiles ({}) and Secrets (None): only node selectors and timers matter here.
        valid, _ = read_bgp_peers(self.peers, {}, None)
        # An invalid BGPPeer stays in use in its last valid version, which may select any node.
        self._valid = valid if len(valid) == len(self.peers) else None
        self.stale_route_time = max(
            ((peer.hold_time or math.inf) + RESTART_TIME * peer.graceful_restart for peer in valid),
            default=DEFAULT_HOLD_TIME + RESTART_TIME,
        )
        """The longest time in seconds for which a router keeps the routes of a dead node."""
        self._selected: dict[str, tuple[Mapping[str, str], bool]] = {}
        """A cache: for each node, its labels, and whether a BGPPeer selects it."""

    def selects_node(self, node: Node | None) -> bool:
        """Return whether one of the BGPPeers selects a node."""
        if node is None:
            return False
        known = self._selected.get(node.name)
        if known is None or known[0] is not node.labels:
            is_selected = self._valid is None or any(peer.selects_node(node.labels) for peer in self._valid)
            known = self._selected[node.name] = node.labels, is_selected
        return known[1]

    def list_speakers(
        self, members: Iterable[MemberStatus], with_pod: AbstractSet[str], nodes: Mapping[str, Node]
    ) -> dict[str, Speaker]:
        """Return the speakers of the selected nodes.  `with_pod`: the nodes that have a speaker's pod."""
        for name in self._selected.keys() - nodes.keys():
            del self._selected[name]
        speakers = dict.fromkeys(with_pod, Speaker(State.UNKNOWN))
        # A `bid` is the MED that a speaker has published by gossip.  A member without an address has none:
        # gossip has forgotten its speaker.
        speakers |= {
            each.name: Speaker(_find_state(each), each.bid if each.address else None) for each in members
        }
        return {name: speaker for name, speaker in speakers.items() if self.selects_node(nodes.get(name))}


def _find_state(member: MemberStatus) -> State:
    if member.reachable:
        return State.RUNNING
    if member.away:  # the speaker is down, but its node works
        return State.AWAY
    return State.STOPPED if member.stopping or member.state == "left" else State.FAILED
