"""Runs the session with one BGPPeer for the native backend: connects, reconnects and reports.

In Crier's BGP library `bgp_lite`, `Session` is the state machine, and `Driver` does its I/O.  BFD runs in the
speaker's other process, whose reports arrive at `handle_bfd`.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

import trio

from bgp_lite.config import PeerConfig
from bgp_lite.driver.peer import Driver
from bgp_lite.errors import Cease, Explanation, UsageError
from bgp_lite.fsm import State
from bgp_lite.prefix import Family, Prefix
from bgp_lite.session import Changed, Counters, Session
from bgp_lite.wire.attributes import Path
from crier.kube.model.bgppeer import RESTART_TIME, BgpPeer
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.pacing import backoff_seconds
from speaker.controlplane.bgp.backend import SessionView, with_error
from speaker.controlplane.bgp.bfd import BfdChange
from speaker.controlplane.bgp.route_table import diff_route_tables
from speaker.controlplane.bgp.router_id import router_id

log = logs.get(__name__)

CONNECT_TIME: Final = 30.0
"""Longest pause in seconds between attempts to connect, if the BGPPeer has no value."""
GRACEFUL_SHUTDOWN: Final = 0.4
"""Seconds between the request to prefer other paths (RFC 8326) and the withdrawal of the routes."""
END_TIMEOUT: Final = 2.0
"""Longest time in seconds for the end of a session that was removed from the configuration."""

PeerRoutes = Mapping[Prefix, Path]
_NO_ROUTES: Final[PeerRoutes] = {}
_NO_BFD: Final = BfdChange("", "", failed=False, counters={})


@dataclass(slots=True, eq=False)
class PeerSession:
    """One BGPPeer and its session."""

    peer: BgpPeer
    routes: PeerRoutes
    node: str
    rng: random.Random
    changed: Callable[[], None]
    """Called when the result of `view` may have changed."""
    since: float = field(default_factory=unix_time)
    """Unix time of the last change of state."""
    bfd: BfdChange = _NO_BFD
    """The last report about BFD with this peer."""
    last_error: Explanation | str = ""
    earlier_counters: Counter[str] = field(default_factory=Counter)
    """The sum of the counters of earlier sessions with this peer."""
    restarted: bool = True
    """True for the first session of this process.  The router may still have routes from an earlier process,
    so the OPEN message must report a restart."""
    predecessor: PeerSession | None = None
    """The previous session with the same router.  It must end first, or the connections would collide."""
    ended: trio.Event = field(default_factory=trio.Event)
    _med: int | None = None
    _is_complete: bool = True
    _driver: Driver | None = None
    _scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def _session(self) -> Session | None:
        return self._driver.session if self._driver is not None else None

    def successor(self, peer: BgpPeer, routes: PeerRoutes) -> PeerSession:
        """Return the session that replaces this one after a change, with its counters and BFD state."""
        successor = PeerSession(
            peer, routes, self.node, self.rng, self.changed, restarted=False, predecessor=self
        )
        successor.last_error, successor.earlier_counters = self.last_error, self._counters()
        successor.bfd = self.bfd
        return successor

    async def run(self) -> None:
        if self.predecessor is not None:
            await self.predecessor.ended.wait()
            self.predecessor = None
        try:
            with self._scope:
                driver = await self._create_driver()
                await driver.run()
        finally:
            self.ended.set()

    async def _create_driver(self) -> Driver:
        """Create the session.

        Repeat this while the router ID is unknown, for example because there is no route to the peer.
        """
        failures = 0
        while True:
            try:
                identifier = await trio.to_thread.run_sync(
                    router_id, self.peer, self.node, abandon_on_cancel=True
                )
                config = peer_config(self.peer, self.node, restarted=self.restarted, identifier=identifier)
            except (OSError, UsageError) as problem:
                failures += 1
                self._failed(f"cannot prepare the session: {problem}")
                await trio.sleep(min(backoff_seconds(failures, self.rng), 5.0))
                continue
            session = Session(config, rng=self.rng)
            session.rib.replace(self.routes)
            session.rib.is_complete = self._is_complete
            session.set_med(self._med)
            # The last two callbacks: all routes were sent, and an unnumbered peer's address was found.
            self._driver = Driver(session, self._on_state, self.changed, self.changed)
            return self._driver

    def try_change_in_place(self, peer: BgpPeer) -> bool:
        """Apply a changed BGPPeer to the running session.  Return False if it needs a new one."""
        if self._session is None or self._session.state is not State.ESTABLISHED:
            return False
        try:
            # Keep a router ID that was chosen automatically.  "" lets `peer_config` use the configured one.
            identifier = "" if peer.router_id is not None else self._session.config.router_id
            config = peer_config(peer, self.node, restarted=False, identifier=identifier)
        except OSError, UsageError:
            return False
        if not self._session.change(config):
            return False
        log.info("bgp_peer_changed", peer=peer.name)
        self.peer = peer
        return True

    def set_routes(self, routes: PeerRoutes) -> None:
        if routes is self.routes:
            return
        before, self.routes = self.routes, routes
        if self._driver is not None:
            rib = self._driver.session.rib
            for prefix, path in diff_route_tables(before, routes).items():
                if path is None:
                    rib.withdraw(prefix)
                else:
                    rib.announce(prefix, path)
            self._driver.send_changes()

    def set_med(self, med: int | None) -> None:
        before, self._med = self._med, med
        if med != before and self._driver is not None:
            self._driver.perform(self._driver.session.set_med(med))

    def set_complete(self, *, is_complete: bool) -> None:
        """Say whether `routes` are all routes.  Only then does the session send its end-of-RIB."""
        before, self._is_complete = self._is_complete, is_complete
        if is_complete != before and self._driver is not None:
            self._driver.session.rib.is_complete = is_complete
            self._driver.send_changes()

    async def flush(self) -> None:
        if self._driver is not None:
            await self._driver.flush()

    def handle_bfd(self, change: BfdChange) -> None:
        before, self.bfd = self.bfd, change
        if change.state != before.state:
            log.info("bfd_session", peer=self.peer.name, state=change.state, was=before.state or None)
        if (change.state, change.problem) != (before.state, before.problem):
            self.changed()
        # `failed`: the path has failed since the previous report, whatever the state is now.
        if change.failed and self._driver is not None:
            log.warning("bgp_session_ended_by_bfd", peer=self.peer.name)
            self._driver.bfd_down()

    async def end(self, cease: Cease | None) -> None:
        """End the session, because the BGPPeer was removed or changed.

        If `cease` is None, the connection is closed without a NOTIFICATION.
        """
        try:
            if self._driver is not None:
                with trio.move_on_after(END_TIMEOUT):
                    await self._driver.stop(cease)
        finally:
            self._scope.cancel()
            self.ended.set()

    async def stop(self, leaving: bool) -> None:
        """End the session, because the speaker stops.

        With graceful restart the connection is closed without a NOTIFICATION, so that the router keeps the
        routes until the next speaker of this node connects (RFC 4724 §4).  `leaving`: True if there may be
        no next speaker.  Then the routes are withdrawn.
        """
        if self._driver is not None and self.peer.graceful_restart and not leaving:
            await self._driver.stop(None)
        elif self._driver is not None:
            await self._driver.stop(Cease.ADMIN_SHUTDOWN, "speaker stopped", graceful=GRACEFUL_SHUTDOWN)
        self._scope.cancel()

    @property
    def neighbor(self) -> str:
        """The address at which the driver reaches the router, which BFD needs for an unnumbered peer; "" if
        unknown.
        """
        return (self._driver.peer_address or "") if self._driver is not None else ""

    @property
    def sent(self) -> PeerRoutes:
        """The routes that were sent to the router over this session."""
        session = self._session
        return session.rib.sent if session is not None and session.state is State.ESTABLISHED else _NO_ROUTES

    def view(self) -> SessionView:
        """Return the session's state for status pages and metrics.

        Routes are *withheld* if the session cannot carry their address family.
        """
        peer, session = self.peer, self._session
        bfd_problem = self.bfd.problem if peer.bfd is not None else Explanation()
        view = SessionView(
            peer=peer.name,
            address=str(peer.address) if peer.address is not None else peer.interface,
            port=peer.port,
            vrf=peer.vrf,
            state=_NAMES[session.state if session is not None else State.IDLE],
            since=self.since,
            wanted=len(self.routes),
            sent=len(self.sent),
            withheld=tuple(_VERSIONS[family] for family in session.withheld_families()) if session else (),
            bfd=(self.bfd.state or "Down") if peer.bfd is not None else "",
            bfd_error=str(bfd_problem),
            bfd_parts=bfd_problem,
            bfd_time=self.bfd.peer_detection_time if peer.bfd is not None else 0.0,
            counters={**self._counters(), **self.bfd.counters},
        )
        return with_error(view, (session and session.explain_withheld()) or self.last_error)

    def _counters(self) -> Counter[str]:
        counters = Counter(self.earlier_counters)
        counters.update(_by_name(self._session.counters if self._session is not None else Counters()))
        return counters

    def _on_state(self, change: Changed) -> None:
        name, new = self.peer.name, _NAMES[change.new]
        self.since = unix_time()
        session = self._session
        # Prefer the session's detailed explanation, if it is about this very error.
        why = session.explanation if session and session.last_error == change.why else change.why
        if change.new is State.ESTABLISHED:
            log.info("bgp_session_up", peer=name, address=str(self.peer.address or self.peer.interface))
        elif change.old is State.ESTABLISHED:
            self.last_error = why
            log.warning("bgp_session_down", peer=name, why=change.why)
        elif change.new in (State.ACTIVE, State.IDLE):
            self._failed(why)
        log.debug("bgp_state", peer=name, old=_NAMES[change.old], new=new, why=change.why)
        self.changed()

    def _failed(self, why: Explanation | str) -> None:
        if why != self.last_error:  # log the same error once, not with every attempt
            self.last_error = why
            log.warning("bgp_session_failed", peer=self.peer.name, why=str(why))
            self.changed()


_VERSIONS: Final = {Family.IPV4: 4, Family.IPV6: 6}
_NAMES: Final = {state: state.name.title().replace("_", "") for state in State}
"""The names of RFC 4271, such as OpenSent."""


def peer_config(peer: BgpPeer, node: str, *, restarted: bool, identifier: str = "") -> PeerConfig:
    """Convert a BGPPeer to the settings of `bgp_lite`.  `identifier`: the router ID, if it is known.

    Raises OSError if the router ID is unknown because there is no route to the peer, and UsageError if
    `bgp_lite` does not support the settings.
    """
    return PeerConfig(
        peer=str(peer.address) if peer.address is not None else "",
        interface=peer.interface or None,
        local_as=peer.asn,
        peer_as=peer.peer_asn,
        router_id=identifier or router_id(peer, node),
        port=peer.port,
        source=str(peer.source) if peer.source is not None else None,
        device=peer.vrf or None,
        hold_time=peer.hold_time,
        keepalive_time=peer.keepalive_time,
        connect_time=peer.connect_time or CONNECT_TIME,
        families=frozenset(Family.IPV4 if version == 4 else Family.IPV6 for version in peer.versions),
        password=peer.password,
        multihop=peer.multihop,
        restart_time=RESTART_TIME if peer.graceful_restart else None,
        restarted=restarted and peer.graceful_restart,
        hostname=node,
    )


def _by_name(counters: Counters) -> Counter[str]:
    """Return the session's counters.  Each key is the last part of the name of MetalLB's metric."""
    sent = {
        "updates_total": counters.updates_sent,
        "opens_sent": counters.opens_sent,
        "notifications_sent": counters.notifications_sent,
        "keepalives_sent": counters.keepalives_sent,
        "route_refresh_sent": 0,
    }
    received = {
        "updates_total_received": counters.updates_received,
        "opens_received": counters.opens_received,
        "keepalives_received": counters.keepalives_received,
    }
    others = counters.notifications_received + counters.refreshes_received
    totals = {"total_sent": sum(sent.values()), "total_received": sum(received.values()) + others}
    return Counter(sent | received | totals)
