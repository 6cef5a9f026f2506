"""Translates between BGPPeers and their BFD sessions, for the native BGP backend.  Does no I/O.

BGP runs in the speaker's control plane process, and BFD in its data plane process.  `PeerBfd` computes the
sessions to request from the data plane, and maps the data plane's reports back to the BGPPeers.

An *unnumbered* peer is configured by its interface, and its link-local address is discovered later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeAlias

from msgspec import Struct, field

from bgp_lite.errors import Explanation
from bgp_lite.host.addresses import AddressSeen, on_link
from crier.kube.model.addresses import Address
from crier.kube.model.bgppeer import BgpPeer
from speaker.ipc.messages import REMOTE_ADMIN_DOWN, BfdPeer, BfdStatus, BfdStatuses

Key: TypeAlias = tuple[str, str, bool]
"""Address, device and multihop, which identify a BFD session."""


class BfdChange(Struct, frozen=True):
    """The BFD state of one BGPPeer."""

    peer: str
    """Name of the BGPPeer."""
    state: str
    failed: bool
    """True if the path to the peer has failed since the data plane's previous report."""
    counters: Mapping[str, int]
    """Counters of the BFD session, by the last part of MetalLB's metric names."""
    problem: Explanation = field(default_factory=Explanation)
    """Why the session is not up; empty if it is, or if the reason is not known yet."""
    peer_detection_time: float = 0.0


class PeerBfd:
    """Decides which BFD sessions the BGPPeers need, and finds the BFD state of each BGPPeer."""

    def __init__(self, neighbor: Callable[[str], str]) -> None:
        """Start without sessions.  `neighbor` returns an unnumbered peer's `address%interface`, or ""."""
        self._neighbor = neighbor
        self.own_addresses: Sequence[AddressSeen] = ()
        """The node's addresses.  The caller keeps them current."""
        self._needs_multihop: dict[BgpPeer, bool] = {}
        """The results of `_is_off_link` that are final."""
        self._downs: dict[Key, int] = {}
        """How often each session had gone down at the last report."""

    def wanted(self, peers: Iterable[BgpPeer]) -> tuple[BfdPeer, ...]:
        """Return the BFD sessions to run, one for each `Key`.

        If several peers have the same key, the first one by name determines the settings.
        """
        peers = tuple(peers)
        self._needs_multihop = {
            peer: needs_multihop for peer, needs_multihop in self._needs_multihop.items() if peer in peers
        }
        sessions: dict[Key, BfdPeer] = {}
        for peer in sorted(peers, key=lambda peer: peer.name):
            key = self._key(peer)
            if peer.bfd is None or key is None or key in sessions:
                continue
            address, device, multihop = key
            sessions[key] = BfdPeer(
                address=address,
                local=str(peer.source) if peer.source is not None else "",
                device=device,
                multihop=multihop,
                receive=peer.bfd.receive_interval,
                transmit=peer.bfd.transmit_interval,
                multiplier=peer.bfd.detect_multiplier,
                passive=peer.bfd.passive_mode,
                minimum_ttl=peer.bfd.minimum_ttl,
            )
        return tuple(sessions[key] for key in sorted(sessions))

    def changes(self, peers: Sequence[BgpPeer], snapshot: BfdStatuses) -> list[BfdChange]:
        """Return the BFD state of each peer, from the data plane's report about the BFD sessions.

        The first call reports no failures, because a new control plane does not know the earlier states.
        """
        states = {(state.address, state.device, state.multihop): state for state in snapshot.peers}
        failed = {key for key, state in states.items() if self._failed(key, state)}
        self._downs = {key: state.downs for key, state in states.items()}
        changes: list[BfdChange] = []
        for peer in peers:
            key = self._key(peer)
            if key is not None and (state := states.get(key)) is not None:
                if state.ups:
                    self._needs_multihop[peer] = state.multihop
                details = _counters(state), state.problem, state.peer_detection_time
                changes.append(BfdChange(peer.name, state.state, key in failed, *details))
        return changes

    def _failed(self, key: Key, state: BfdStatus) -> bool:
        """Return whether a session has gone down since the last report.  A new session has not."""
        # If the router switches BFD off on purpose, the path has not failed (RFC 5882 §4.2).
        return state.downs > self._downs.get(key, state.downs) and state.diagnostic != REMOTE_ADMIN_DOWN

    def _is_off_link(self, peer: BgpPeer, address: Address) -> bool:
        """Return whether an iBGP peer is on none of this node's networks, and so needs multihop BFD.

        The node has no address on the network while the link is down.  So False is final at once, but True
        only when the multihop session has come up.
        """
        if peer.peer_asn not in (peer.asn, "internal"):
            return False
        if peer not in self._needs_multihop:
            if not on_link(address, self.own_addresses):
                return True
            self._needs_multihop[peer] = False
        return self._needs_multihop[peer]

    def _key(self, peer: BgpPeer) -> Key | None:
        """Return the key of a peer's BFD session; None without BFD, or while its address is unknown."""
        if peer.bfd is None:
            return None
        if peer.address is not None:
            return str(peer.address), peer.vrf, peer.multihop or self._is_off_link(peer, peer.address)
        address, _, interface = self._neighbor(peer.name).partition("%")
        return (address, interface or peer.interface, False) if address else None


def _counters(state: BfdStatus) -> dict[str, int]:
    """Return MetalLB's BFD counters.  The native backend has neither echo mode nor zebra, so those are 0."""
    return {
        "control_packet_input": state.received,
        "control_packet_output": state.sent,
        "echo_packet_input": 0,
        "echo_packet_output": 0,
        "session_up_events": state.ups,
        "session_down_events": state.downs,
        "zebra_notifications": 0,
    }
