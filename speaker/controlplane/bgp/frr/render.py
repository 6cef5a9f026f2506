"""Converts BGPPeers and BFDProfiles to lines of FRR's configuration.  Does no I/O.

The names of Crier's route-maps and profiles begin with `crier-`, and the descriptions of its neighbors begin
with `crier`.  Crier does not change other parts of FRR's configuration.  The description of a neighbor ends
with a digest of its settings.  So a restarted control plane sees in FRR which neighbors are up to date.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from speaker.controlplane.bgp.frr.vty import is_one_word
from speaker.controlplane.bgp.router_id import router_id_from_name

CONNECT_TIME: Final = 30
"""Seconds between attempts to connect, if the BGPPeer has no value.  FRR's default of 120 s would delay the
routes after a router's restart."""
IN_MAP: Final = "crier-in"
"""The incoming route-map, which denies all routes."""
GLOBALS: Final = ("bgp route-map delay-timer 1",)
"""Lines for bgpd outside of all sections.  `delay-timer`: seconds until a changed route-map applies to routes
that were sent before.  FRR's default is 5, and 0 means never."""
NEXT_HOP_TRACKING: Final = ("ip nht resolve-via-default", "ipv6 nht resolve-via-default")
"""Lines for zebra that allow BGP sessions with routers behind the default route."""

_MAX_NAME: Final = 60
_WORD: Final = re.compile(r"[A-Za-z0-9._:@-]{1,63}")
_SECRET: Final = re.compile(r"(neighbor \S+ password ).*")


def without_password(line: str) -> str:
    """Return a line with its password replaced by `***`, for the log."""
    return _SECRET.sub(r"\1***", line)


@dataclass(frozen=True, slots=True)
class Neighbor:
    """One session: its lines in `router bgp`, and its address families."""

    peer: str
    """The name of the BGPPeer."""
    id: str
    """FRR's name of the neighbor: its address or interface."""
    lines: tuple[str, ...] = field(repr=False)
    families: tuple[int, ...]
    """The IP versions of the routes that the neighbor gets."""
    bgp_peer: BgpPeer = field(repr=False)
    """The BGPPeer from which the lines were made."""

    @property
    def out_map(self) -> str:
        """The name of the neighbor's outgoing route-map."""
        return own_name("out", self.peer)

    @property
    def family_lines(self) -> tuple[str, ...]:
        """The lines in each of its address families."""
        return (
            f"neighbor {self.id} route-map {IN_MAP} in",
            f"neighbor {self.id} route-map {self.out_map} out",
            f"neighbor {self.id} activate",
        )

    @property
    def digest(self) -> str:
        text = "\n".join((*self.lines, *map(str, self.families), self.out_map))
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    @property
    def description(self) -> str:
        """The neighbor's description, at most 80 characters, which is FRR's limit."""
        return f"crier {self.peer[:50]} {self.digest}"


@dataclass(frozen=True, slots=True)
class Router:
    """The `router bgp` section of one VRF, without the prefixes."""

    vrf: str
    asn: int
    lines: tuple[str, ...]
    neighbors: tuple[Neighbor, ...]

    @property
    def command(self) -> str:
        return f"router bgp {self.asn}" + (f" vrf {self.vrf}" if self.vrf else "")


@dataclass(frozen=True, slots=True)
class PeerSettings:
    """The part of FRR's configuration that depends only on the peers, and not on the routes."""

    routers: Mapping[str, Router]
    """The `router bgp` section of each VRF."""
    profiles: Mapping[str, tuple[str, ...]]
    """The lines of BFD profiles, by their names in FRR."""
    refused: Mapping[str, str]
    """Why FRR does not support a peer, by the peer's name."""

    @property
    def neighbors(self) -> list[tuple[Router, Neighbor]]:
        """The neighbors of all VRFs, each with its section."""
        return [(router, neighbor) for router in self.routers.values() for neighbor in router.neighbors]


def own_name(kind: str, name: str) -> str:
    """Return `crier-KIND-NAME`.  If that is too long for FRR, a digest replaces the end."""
    full = f"crier-{kind}-{name}"
    if len(full) <= _MAX_NAME:
        return full
    return f"{full[:40]}-{hashlib.sha256(name.encode()).hexdigest()[:16]}"


def render_peers(peers: Sequence[BgpPeer], node: Node) -> PeerSettings:
    """Convert the peers of a node to lines.  If two peers conflict, only the first one by name is used."""
    refused: dict[str, str] = {}
    kept: list[BgpPeer] = []
    for peer in sorted(peers, key=lambda peer: peer.name):
        if why := _conflict(peer, kept):
            refused[peer.name] = why
        else:
            kept.append(peer)
    routers = {
        vrf: _router(vrf, [peer for peer in kept if vrf_of(peer) == vrf], node)
        for vrf in sorted(set(map(vrf_of, kept)))
    }
    profiles = {
        own_name("bfd", peer.bfd.name): profile_lines(peer.bfd) for peer in kept if peer.bfd is not None
    }
    return PeerSettings(routers, dict(sorted(profiles.items())), refused)


def peer_id(peer: BgpPeer) -> str:
    return str(peer.address) if peer.address is not None else peer.interface


def vrf_of(peer: BgpPeer) -> str:
    """Return the VRF as FRR writes it: "" for the default one."""
    return "" if peer.vrf == "default" else peer.vrf


def _conflict(peer: BgpPeer, others: Sequence[BgpPeer]) -> str:
    """Return why FRR does not support this peer, alone or together with `others`; "" if it does."""
    for name, value in (("interface", peer.interface), ("vrf", peer.vrf)):
        if value and not _WORD.fullmatch(value):
            return f"spec.{name}: {value!r} is not a valid name in FRR"
    if peer.password is not None and not is_one_word(peer.password.decode("utf-8", "replace")):
        return "spec.password: FRR takes only printable ASCII characters without spaces"
    for other in others:
        if vrf_of(other) == vrf_of(peer) and peer_id(other) == peer_id(peer):
            return (
                f"spec.peerAddress: peer {peer_id(peer)} already exists ({other.name}), "
                "FRR mode doesn't support duplicate BGPPeers selecting the same node"
            )
        if vrf_of(other) == vrf_of(peer) and other.my_asn != peer.my_asn:
            return f"spec.myASN: {peer.my_asn}, but {other.name} has {other.my_asn}: FRR has one per VRF"
        if other.router_id != peer.router_id:
            return (
                f"spec.routerID: {peer.router_id or 'none'}, but {other.name} has "
                f"{other.router_id or 'none'}: FRR has one"
            )
    return ""


def _router(vrf: str, peers: Sequence[BgpPeer], node: Node) -> Router:
    # `_conflict` has ensured that all peers of a VRF agree on the AS number and the router ID.
    first = peers[0]
    lines = [
        "bgp log-neighbor-changes",
        "no bgp ebgp-requires-policy",
        "no bgp network import-check",
        "no bgp default ipv4-unicast",
        "bgp graceful-restart preserve-fw-state",
    ]
    router_id = first.router_id or _router_id(node)
    if router_id:
        lines.append(f"bgp router-id {router_id}")
    return Router(vrf, first.my_asn, tuple(lines), tuple(map(_neighbor, peers)))


def _router_id(node: Node) -> str:
    """Return a router ID for a node without an IPv4 address, as in MetalLB's native mode.

    Return "" for other nodes, because FRR chooses the router ID there.
    """
    has_ipv4 = any(":" not in address for address in node.internal_ips)
    return router_id_from_name(node.name) if node.internal_ips and not has_ipv4 else ""


def _neighbor(peer: BgpPeer) -> Neighbor:
    name = peer_id(peer)
    lines = [f"neighbor {name}{' interface' if peer.interface else ''} remote-as {peer.peer_asn}"]

    def add(words: str) -> None:
        lines.append(f"neighbor {name} {words}")

    if peer.multihop:
        add("ebgp-multihop")
    if peer.local_asn is not None and peer.local_asn != peer.my_asn:
        add(f"local-as {peer.local_asn} no-prepend replace-as")
    if not peer.interface:
        add(f"port {peer.port}")
    keepalive = peer.hold_time // 3 if peer.keepalive_time is None else peer.keepalive_time
    add(f"timers {keepalive} {peer.hold_time}")
    add(f"timers connect {peer.connect_time or CONNECT_TIME}")
    if peer.password is not None:
        add(f"password {peer.password.decode()}")
    if peer.source is not None:
        add(f"update-source {peer.source}")
    if peer.graceful_restart:
        add("graceful-restart")
    if peer.bfd is not None:
        add("bfd")
        add(f"bfd profile {own_name('bfd', peer.bfd.name)}")
    if _must_disable_connected_check(peer):
        add("disable-connected-check")
    return Neighbor(peer.name, name, tuple(lines), tuple(sorted(peer.versions)), peer)


def _must_disable_connected_check(peer: BgpPeer) -> bool:
    """Return True for a single-hop eBGP peer with an IPv6 address.

    FRR checks that such a peer is on a connected network, which fails for link-local addresses.
    """
    # `peer.asn` is this node's AS number in the session: localASN, or else myASN.
    external = peer.peer_asn not in (peer.asn, "internal")
    is_ipv6 = peer.address is not None and peer.address.version == 6
    return external and is_ipv6 and not peer.multihop


def profile_lines(profile: BfdProfile) -> tuple[str, ...]:
    """Return the lines of a BFD profile.  They contain all settings, so that they replace older values."""
    return (
        f"receive-interval {profile.receive_interval}",
        f"transmit-interval {profile.transmit_interval}",
        f"detect-multiplier {profile.detect_multiplier}",
        f"echo transmit-interval {profile.echo_interval}",
        f"echo receive-interval {profile.echo_interval}",
        f"{'' if profile.echo_mode else 'no '}echo-mode",
        f"{'' if profile.passive_mode else 'no '}passive-mode",
        f"minimum-ttl {profile.minimum_ttl}",
    )
