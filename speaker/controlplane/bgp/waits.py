"""Decides whether a peer's first routes wait, because the node cannot serve or be watched yet.  Does no I/O.

- After a boot, they wait until kube-proxy has written its rules, if any node has a kube-proxy.  Within the
  same limit, they also wait until the node reaches a pod on another node (`pod_network.py`).
- In each new session with a BFDProfile, they wait until BFD is up.  Until then, the router would not notice
  the node's death.  The session itself must not wait, because many routers start BFD only with it.

The route planner withholds only the routes that another node announces to the same router.  It goes by the
configuration, so nodes that begin together may all wait, and each wait has a limit.

A wait never takes a route away that serves.  A router may have such routes from an earlier session (graceful
restart) or control plane (FRR).  So kube-proxy counts only if it cannot have any, and the other waits delay
the end-of-RIB, at which it would remove them.  FRR cannot delay that, so it waits only after a boot.

A file in `--state-dir` tells a restart from a boot.  Without that volume, only BGPPeers without graceful
restart wait for kube-proxy.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final, TypeAlias

from crier.kube.model.bgppeer import BgpPeer
from speaker.controlplane.bgp.backend import ESTABLISHED, SessionView

KUBE_PROXY_WAIT: Final = 30.0
"""Longest wait in seconds for kube-proxy.  One that has failed by then still keeps the routes away."""
BFD_WAIT: Final = 5.0
"""Longest wait in seconds for BFD, from the start of the BGP session.  BFD normally takes one or two."""
FRR_BFD_WAIT: Final = 10.0
"""The same with FRR, from the first plan, because FRR may report its sessions late or never."""

_SessionKey: TypeAlias = tuple[str, int, str]
"""The address or interface, the port and the VRF.  Unlike the name of a BGPPeer, they last for a session."""


class Wait(Enum):
    """What the routes for a peer wait for.  The values are the words that users read."""

    GOSSIP = "gossip has joined"
    KUBE_PROXY = "kube-proxy has written its rules"
    POD_NETWORK = "it reaches a pod on another node"
    BFD = "BFD is up"

    @property
    def keeps_stale_routes(self) -> bool:
        """True if the router should go on using the routes that it has kept from an earlier session."""
        return self not in (Wait.KUBE_PROXY, Wait.POD_NETWORK)


class Waits:
    """Follows kube-proxy and the sessions."""

    def __init__(self, *, has_booted: bool, is_native: bool) -> None:
        """`has_booted`: the node has announced nothing since its boot.  `is_native`: FRR is not in use."""
        self._has_booted, self._is_native = has_booted, is_native
        self.by_peer: dict[str, Wait] = {}
        self.next_deadline = math.inf
        """The time at which `update` may decide otherwise without any news."""
        self.awaits_pod_network = has_booted
        """The caller tests that from the first peer on, and resets this after `KUBE_PROXY_WAIT` at most."""
        self._kube_proxy_deadline: float | None = None
        self._bfd_deadlines: dict[_SessionKey, float] = {}
        """The end of each session's wait for BFD: infinity before it is up, and minus infinity afterwards."""
        self._without_bfd: set[_SessionKey] = set()
        """The sessions that have waited in vain.  They wait again only after their BFD has been up."""

    def update(
        self,
        peers: Sequence[BgpPeer],
        sessions: Iterable[SessionView],
        *,
        kube_proxy_works: bool,
        others_have_kube_proxy: bool | None,
        now: float,
    ) -> None:
        """Update `by_peer`.  `others_have_kube_proxy` is None until gossip has joined."""
        if self._kube_proxy_deadline is None:
            if not peers:
                return
            self._kube_proxy_deadline = now + KUBE_PROXY_WAIT
            if self._has_booted and not self._is_native:
                self._bfd_deadlines = dict.fromkeys(map(_find_key, peers), now + FRR_BFD_WAIT)
        if kube_proxy_works:
            self._kube_proxy_deadline = -math.inf
        may_lack_rules = now < self._kube_proxy_deadline and others_have_kube_proxy is not False
        views = {(each.address, each.port, each.vrf): each for each in sessions}
        by_peer, bfd_deadlines = {}, {}
        for peer in peers:
            key = _find_key(peer)
            view = views.get(key) or SessionView(peer.name)
            bfd_deadlines[key] = self._find_bfd_deadline(peer, view, now)
            has_no_routes = self._has_booted or (self._is_native and not peer.graceful_restart)
            if may_lack_rules and has_no_routes:
                by_peer[peer.name] = Wait.KUBE_PROXY if others_have_kube_proxy else Wait.GOSSIP
            elif self.awaits_pod_network:
                by_peer[peer.name] = Wait.POD_NETWORK
            elif now < bfd_deadlines[key]:
                by_peer[peer.name] = Wait.BFD
        self.by_peer, self._bfd_deadlines = by_peer, bfd_deadlines
        self._without_bfd &= bfd_deadlines.keys()
        deadlines = (self._kube_proxy_deadline, *bfd_deadlines.values())
        self.next_deadline = min((each for each in deadlines if each > now), default=math.inf)

    def _find_bfd_deadline(self, peer: BgpPeer, session: SessionView, now: float) -> float:
        key = _find_key(peer)
        deadline = self._bfd_deadlines.get(key, math.inf if self._is_native else -math.inf)
        if session.bfd == "Up":
            self._without_bfd.discard(key)
        elif -math.inf < deadline <= now:
            self._without_bfd.add(key)
        if peer.bfd is None or session.bfd == "Up" or key in self._without_bfd:
            return -math.inf
        if not self._is_native:
            return deadline
        return min(deadline, now + BFD_WAIT) if session.state == ESTABLISHED else math.inf


def _find_key(peer: BgpPeer) -> _SessionKey:
    return str(peer.address or peer.interface), peer.port, peer.vrf
