"""Runs the speaker's BFD sessions with routers.

They run in the data plane process, so that they survive restarts of the control plane, which runs BGP and
says which sessions it wants.  `bgp_lite.bfd` implements the protocol.  Each change of a session's state is
reported at once.
"""

from __future__ import annotations

import ipaddress
import random
from collections.abc import Callable
from typing import Final, TypeAlias

import trio
from msgspec import Struct

from bgp_lite.bfd.driver import Driver, Peer, Running
from bgp_lite.bfd.packet import Diagnostic, State
from bgp_lite.bfd.session import Changed, Profile
from bgp_lite.errors import Explanation
from crier.ops import logs
from crier.ops.pacing import Wakeup
from speaker.ipc.messages import REMOTE_ADMIN_DOWN, BfdPeer, BfdStatus, BfdStatuses, MessageError

log = logs.get(__name__)

MAX_PEERS: Final = 256
MAX_NAME: Final = 15
"""Longest name of an interface in bytes."""
RETRY_INTERVAL: Final = 1.0
"""Seconds until another attempt to start a session.  A missing interface or address may exist by then."""

Key: TypeAlias = tuple[str, str, bool]
"""Identifies a session: the router's address, the interface, and whether the session is multihop."""
ReportEvent: TypeAlias = Callable[[str, str, str], None]
"""Function that gets the name of an event, the router's address and the reason."""

_STATES: Final = {
    State.ADMIN_DOWN: "AdminDown",
    State.DOWN: "Down",
    State.INIT: "Init",
    State.UP: "Up",
}
_DIAGNOSTICS: Final = {
    Diagnostic.NONE: "No Diagnostic",
    Diagnostic.DETECTION_TIME_EXPIRED: "Control Detection Time Expired",
    Diagnostic.ECHO_FAILED: "Echo Function Failed",
    Diagnostic.NEIGHBOR_DOWN: "Neighbor Signaled Session Down",
    Diagnostic.FORWARDING_RESET: "Forwarding Plane Reset",
    Diagnostic.PATH_DOWN: "Path Down",
    Diagnostic.CONCATENATED_PATH_DOWN: "Concatenated Path Down",
    Diagnostic.ADMIN_DOWN: "Administratively Down",
    Diagnostic.REVERSE_CONCATENATED_PATH_DOWN: "Reverse Concatenated Path Down",
}


class _Session(Struct, eq=False):
    peer: BfdPeer
    running: Running | None = None
    problem: str = ""
    """The reason why the session could not be started."""
    why: str = _DIAGNOSTICS[Diagnostic.NONE]
    """The diagnostic code of the last change of state, as text."""
    ups: int = 0
    downs: int = 0


class Sessions:
    """The BFD sessions with the routers, and their status reports."""

    def __init__(self, *, changed: Callable[[], None], happened: ReportEvent, rng: random.Random) -> None:
        """Start without sessions.

        `changed` is called when the snapshot changes, and `happened` when a session comes up or goes down.
        """
        self._changed = changed
        self._happened = happened
        self._driver = Driver(rng=rng, explained=self._on_explained)
        self._sessions: dict[Key, _Session] = {}
        self._not_started = Wakeup()
        """Set when a session could not be started, so that `run` tries again."""

    def __bool__(self) -> bool:
        return bool(self._sessions)

    def set_peers(self, peers: tuple[BfdPeer, ...]) -> None:
        """Run one session with each of these routers, and no others.  Unchanged sessions continue."""
        wanted = {_key(peer): peer for peer in peers}
        for key in [
            key for key, session in self._sessions.items() if not _same_socket(session.peer, wanted.get(key))
        ]:
            self._end(self._sessions.pop(key))
        for key, peer in wanted.items():
            session = self._sessions.get(key)
            if session is None:
                self._sessions[key] = session = _Session(peer)
                self._begin(session)
            elif session.peer != peer:
                session.peer = peer
                if session.running is not None:
                    session.running.session.change(_profile(peer), trio.current_time())
        self._changed()

    async def run(self) -> None:
        """Run the sessions until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._driver.run)
            while True:
                await self._not_started.wait()
                await trio.sleep(RETRY_INTERVAL)
                for session in self._sessions.values():
                    if session.running is None:
                        self._begin(session)

    def leave(self) -> None:
        """Send the state AdminDown to all routers, so that they know that the sessions end on purpose."""
        for session in self._sessions.values():
            if session.running is not None:
                self._driver.send_admin_down(session.running)

    async def snapshot(self) -> BfdStatuses:
        return BfdStatuses(tuple(_state(self._sessions[key]) for key in sorted(self._sessions)))

    def _begin(self, session: _Session) -> None:
        peer = session.peer
        where = Peer(peer.address, peer.local or None, peer.device or None, peer.multihop)
        try:
            session.running = self._driver.add(
                where, _profile(peer), lambda change: self._on_change(session, change)
            )
        except (OSError, ValueError) as problem:
            if str(problem) != session.problem:
                log.warning("bfd_not_started", address=peer.address, why=problem)
            session.problem = str(problem)
            self._not_started.set()
        else:
            session.problem = ""

    def _end(self, session: _Session) -> None:
        if session.running is not None:
            self._driver.send_admin_down(session.running)
            self._driver.remove(session.running)

    def _on_explained(self, running: Running) -> None:
        """Handle a change of the driver's explanation why a session does not come up."""
        if running.problem:
            log.warning("bfd_not_up", address=running.peer.address, why=running.problem)
        self._changed()

    def _on_change(self, session: _Session, change: Changed) -> None:
        session.why = _DIAGNOSTICS[change.diagnostic]
        if change.new is State.UP:
            session.ups += 1
            self._happened("bfd_up", session.peer.address, "")
        elif change.old is State.UP:
            session.downs += 1
            if change.peer_admin_down:
                # The router has ended the session on purpose, so the path still works.
                session.why = REMOTE_ADMIN_DOWN
            self._happened("bfd_down", session.peer.address, session.why)
        self._changed()


def validate_peers(peers: tuple[BfdPeer, ...]) -> None:
    """Raise MessageError if a session of the desired state is invalid."""
    if len(peers) > MAX_PEERS:
        raise MessageError(f"bfd: {len(peers)} sessions, at most {MAX_PEERS} are kept")
    seen: set[Key] = set()
    for peer in peers:
        for name, text in (("address", peer.address), ("local", peer.local)):
            try:
                # The source address may be empty; the router's must not.
                if text or name == "address":
                    ipaddress.ip_address(text)
            except ValueError:
                raise MessageError(f"bfd: {name} {text[:64]!r} is not an IP address") from None
        if len(peer.device.encode()) > MAX_NAME or "\0" in peer.device:
            raise MessageError(f"bfd: {peer.address}: {peer.device[:64]!r} is not an interface name")
        try:
            _profile(peer)
        except ValueError as problem:
            raise MessageError(f"bfd: {peer.address}: {problem}") from None
        if _key(peer) in seen:
            raise MessageError(f"bfd: {peer.address} appears twice")
        seen.add(_key(peer))


def _key(peer: BfdPeer) -> Key:
    return peer.address, peer.device, peer.multihop


def _same_socket(before: BfdPeer, after: BfdPeer | None) -> bool:
    """Return whether a session can keep its socket: it is still wanted, with the same source address."""
    return after is not None and before.local == after.local


def _profile(peer: BfdPeer) -> Profile:
    return Profile(
        # `BfdPeer` has milliseconds.
        transmit_interval=peer.transmit / 1000,
        receive_interval=peer.receive / 1000,
        detect_multiplier=peer.multiplier,
        passive=peer.passive,
        minimum_ttl=peer.minimum_ttl,
    )


def _state(session: _Session) -> BfdStatus:
    running = session.running
    return BfdStatus(
        address=session.peer.address,
        device=session.peer.device,
        multihop=session.peer.multihop,
        state=_STATES[running.session.state] if running is not None else "Down",
        diagnostic=session.why,
        ups=session.ups,
        downs=session.downs,
        sent=running.sent if running is not None else 0,
        received=running.received if running is not None else 0,
        problem=running.explanation if running is not None else Explanation(session.problem),
        peer_detection_time=(
            running.session.peer_detection_time if running and running.session.state is State.UP else 0.0
        ),
    )
