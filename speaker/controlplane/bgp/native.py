"""The native BGP backend: one `bgp_lite` session for each BGPPeer, in this process.

`bgp_lite` is Crier's own BGP library.  A `Path` is the attributes of a route.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Container, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from bgp_lite.errors import Cease
from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import Path
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.node import Node
from crier.ops import logs
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.bfd import BfdChange

if TYPE_CHECKING:
    from speaker.controlplane.bgp.peer_session import PeerSession

log = logs.get(__name__)

CLOSE_TIMEOUT: Final = 1.2
"""Longest time of `close` in seconds."""

PeerRoutes = Mapping[Prefix, Path]
_NO_ROUTES: Final[PeerRoutes] = {}


class NativeBackend:
    """Runs the BGP sessions in this process, as an alternative to FRR.

    `changed` is called when the result of `sessions` has changed.
    """

    def __init__(self, *, changed: Callable[[], None] = lambda: None, rng: random.Random) -> None:
        self._changed = changed
        self._rng = rng
        self._sessions: dict[str, PeerSession] = {}
        self._meds: Mapping[str, int] = {}
        self.incomplete: Container[str] = ()
        """The peers whose routes in the next `apply` are incomplete, so that they get no end-of-RIB yet."""
        self._nursery: trio.Nursery | None = None
        self._closing = False
        self._leaving = False
        """True if this speaker might not return.  Then `close` withdraws routes despite graceful restart."""

    def apply(self, peers: Sequence[BgpPeer], routes: Mapping[str, PeerRoutes], node: Node) -> None:
        """Start, change and end sessions, so that exactly these peers have one.

        `routes`: by the peer's name.  A changed peer keeps its session if the change can be applied in place,
        and otherwise gets a new one.
        """
        if self._closing:
            return
        self._leaving = node.leaving or node.without_speaker
        wanted = {peer.name: peer for peer in peers}
        self._keep_sessions_of_renamed_peers(wanted)
        for name in self._sessions.keys() - wanted.keys():
            self._end(self._sessions.pop(name), Cease.DECONFIGURED)
        for name, peer in wanted.items():
            peer_routes = routes.get(name, _NO_ROUTES)
            session = self._sessions.get(name)
            if session is None:
                self._begin(self._make_session(peer, peer_routes, node))
            elif session.peer == peer or session.try_change_in_place(peer):
                session.set_routes(peer_routes)
            else:
                log.info("bgp_session_renewed", peer=name)
                self._end(session, None if _keeps_routes(session.peer, peer) else Cease.CONFIG_CHANGE)
                # The successor waits for the old session's end, and inherits its counters.
                self._begin(session.successor(peer, peer_routes))
            self._sessions[name].set_complete(is_complete=name not in self.incomplete)
        self.set_meds(self._meds)
        self._changed()

    def _keep_sessions_of_renamed_peers(self, wanted: Mapping[str, BgpPeer]) -> None:
        for name in wanted.keys() - self._sessions.keys():
            for old in self._sessions.keys() - wanted.keys():
                if self._sessions[old].try_change_in_place(wanted[name]):
                    self._sessions[name] = self._sessions.pop(old)
                    break

    def set_meds(self, meds: Mapping[str, int]) -> None:
        """Set the MED of all routes to each peer, by the peer's name.  Other peers get none."""
        self._meds = meds
        for name, session in self._sessions.items():
            session.set_med(meds.get(name))

    def explain_no_med(self) -> str:
        """Return "", because this backend can always change a MED at once."""
        return ""

    def _make_session(self, peer: BgpPeer, routes: PeerRoutes, node: Node) -> PeerSession:
        # Imported here, because the BGP library takes a megabyte that a speaker without BGPPeers can save.
        from speaker.controlplane.bgp.peer_session import PeerSession

        return PeerSession(peer, routes, node.name, self._rng, self._changed)

    async def flush(self) -> None:
        """Wait until the changes of the last `apply` have left this process."""
        for session in tuple(self._sessions.values()):
            await session.flush()

    async def run(self) -> None:
        async with trio.open_nursery() as self._nursery:
            for session in self._sessions.values():
                self._nursery.start_soon(session.run)
            await trio.sleep_forever()

    async def close(self) -> None:
        self._closing = True
        with trio.move_on_after(CLOSE_TIMEOUT, shield=True):
            async with trio.open_nursery() as nursery:
                for session in self._sessions.values():
                    nursery.start_soon(session.stop, self._leaving)
        log.info("bgp_closed", sessions=len(self._sessions))

    def sessions(self) -> Sequence[SessionView]:
        return tuple(self._sessions[name].view() for name in sorted(self._sessions))

    def announced_routes(self) -> Mapping[str, PeerRoutes]:
        return {name: session.sent for name, session in self._sessions.items()}

    def handle_bfd(self, change: BfdChange) -> None:
        session = self._sessions.get(change.peer)
        if session is not None:
            session.handle_bfd(change)

    def unnumbered_peer_address(self, name: str) -> str:
        """Return the address and interface of an unnumbered peer, or "" while it is unknown."""
        session = self._sessions.get(name)
        return session.neighbor if session is not None else ""

    def _begin(self, session: PeerSession) -> None:
        self._sessions[session.peer.name] = session
        if self._nursery is not None:
            self._nursery.start_soon(session.run)

    def _end(self, session: PeerSession, cease: Cease | None) -> None:
        """End a session in the background.

        `cease`: the subcode of the Cease NOTIFICATION.  None sends no NOTIFICATION, so that a router with
        graceful restart keeps the routes.
        """
        if self._nursery is None:
            # `run` has not begun, so the session never ran.
            session.ended.set()
        else:
            self._nursery.start_soon(session.end, cease)


def _keeps_routes(old: BgpPeer, new: BgpPeer) -> bool:
    """Return whether the router keeps the routes while the session is renewed (graceful restart)."""

    def connection(peer: BgpPeer) -> object:
        return peer.address, peer.interface, peer.port, peer.vrf, peer.source, peer.asn, peer.graceful_restart

    return old.graceful_restart and connection(old) == connection(new)
