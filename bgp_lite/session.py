"""The logic of one BGP session (RFC 4271), without I/O.

Methods take an event and the time, and return *effects*, which the driver (`driver/peer.py`) carries out:
`Connect`; `Flush` (write the result of `next_octets`); `Close` (send the NOTIFICATION `last`, if any, and
close); `Adopt` (switch to the peer's connection); `Changed` (report the new state).  Routes in `Session.rib`
can be changed at any time, also without a connection.
"""

from __future__ import annotations

import errno
import math
import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, ip_address
from typing import Final

from bgp_lite import diagnosis
from bgp_lite.adj_rib_out import REFRESH_BEGINS, AdjRibOut, SessionEncoding, session_next_hops
from bgp_lite.config import PeerConfig
from bgp_lite.effects import Adopt as Adopt
from bgp_lite.effects import Changed as Changed
from bgp_lite.effects import Close as Close
from bgp_lite.effects import Connect as Connect
from bgp_lite.effects import Effect as Effect
from bgp_lite.effects import Flush as Flush
from bgp_lite.errors import Cease, Code, Explanation, PeerError, UsageError, check_stop
from bgp_lite.fsm import TRANSITIONS, UNEXPECTED_SUBCODE, Action, Event, State
from bgp_lite.prefix import UNICAST, Family
from bgp_lite.retry import RetryTimer
from bgp_lite.wire import capabilities
from bgp_lite.wire.attributes import AsNumbers, check_med
from bgp_lite.wire.codec import KEEPALIVE, MAX_EXTENDED, MAX_MESSAGE, Framer, decode, encode, split_update
from bgp_lite.wire.messages import (
    AS_TRANS,
    Capabilities,
    GracefulRestart,
    Keepalive,
    Message,
    Notification,
    Open,
    RouteRefresh,
    Type,
)

OPEN_HOLD: Final = 30.0
"""Seconds in which the peer must send its OPEN, and again for its first KEEPALIVE.  RFC 4271 suggests 240 s,
but then a router that accepts connections and sends nothing is noticed late."""
REFUSAL_LASTS: Final = 60.0
"""Seconds after which a refusal of the router is called old, if it has closed all later connections without a
reason."""
MIN_SEND_HOLD: Final = 30.0
"""The connection is closed if the router reads nothing from it for this many seconds, or for twice the hold
time if that is longer (RFC 9687)."""
BATCH: Final = 64
"""Limit for the UPDATEs that `Session.next_octets` returns at once."""


@dataclass(slots=True)
class Counters:
    """Counts the messages of a session in all its connections, and how often it was established."""

    opens_sent: int = 0
    opens_received: int = 0
    updates_sent: int = 0
    updates_received: int = 0
    keepalives_sent: int = 0
    keepalives_received: int = 0
    notifications_sent: int = 0
    notifications_received: int = 0
    refreshes_received: int = 0
    established: int = 0


class Session:
    """One BGP session: state machine, timers and routes."""

    def __init__(self, config: PeerConfig, *, rng: random.Random) -> None:
        """`rng` shortens timers at random, as RFC 4271 §10 requires."""
        if not isinstance(config, PeerConfig):
            raise UsageError(f"{type(config).__name__} is not a PeerConfig")
        self.config = config
        self.state = State.IDLE
        self.rib = AdjRibOut()
        self.counters = Counters()
        self.peer_open: Open | None = None
        self.hold_time = 0
        """The negotiated hold time in seconds.  0 means that there is no hold timer."""
        self.explanation = Explanation()
        """The reason why the last connection ended.  Empty while the session is up."""
        self._rng = rng
        self._med: int | None = None
        self._framer = Framer()
        self._out = bytearray()
        """The encoded messages that wait to be written, ahead of any further UPDATE."""
        self._updates: Iterator[bytes] | None = None
        """The generator of the UPDATEs that are being sent.  When dropped, it returns the rest to `rib`."""
        self._encoding: SessionEncoding | None = None
        self._local_next_hops: Mapping[Family, bytes] = {}
        self._retry = RetryTimer(rng)
        self._hold_at = self._keepalive_at = self._send_hold_at = math.inf
        self._established_at: float | None = None
        self._first_open = True
        """True until the session is first established.  Until then, an OPEN may announce a restart."""
        self._peer_opened = False
        """True if the peer has opened the present connection."""
        self._distant = False
        self._refusal, self._refused_at = Explanation(), -math.inf
        """The last NOTIFICATION, received or sent for an invalid message, as an explanation; and its time."""

    def start(self, now: float) -> list[Effect]:
        if self.config.passive and self.state is State.IDLE:
            return self._enter(State.ACTIVE, "waiting for the peer to connect")
        return self._apply_event(Event.START, now, "started")

    def stop(self, now: float, cease: Cease | None = Cease.ADMIN_SHUTDOWN, text: str = "") -> list[Effect]:
        """End the session with a NOTIFICATION.

        If `cease` is None, send no NOTIFICATION.  A router with graceful restart keeps the routes then.
        `text` is for the operator of the router (RFC 9003), at most 255 bytes.  Raises UsageError if an
        argument is invalid.
        """
        check_stop(cease, text)
        if cease is None:
            return self._close_and_enter(State.IDLE, "closed for restart", b"", now)
        data = b""
        if text and cease in (Cease.ADMIN_SHUTDOWN, Cease.ADMIN_RESET):
            message = text.encode()[:255].decode(errors="ignore").encode()
            data = bytes((len(message),)) + message
        return self._apply_event(Event.STOP, now, text or "stopped", Notification(Code.CEASE, cease, data))

    def change(self, config: PeerConfig) -> bool:
        """Use other settings for the established session, and for all later connections.

        Return False if they need a new connection, or if there is none.  Then the old settings stay.
        """
        if not isinstance(config, PeerConfig):
            raise UsageError(f"{type(config).__name__} is not a PeerConfig")
        theirs = self.peer_open
        if self.state is not State.ESTABLISHED or theirs is None:
            return False
        old = self.config
        keeps_negotiated_values = (
            config.accepts_as(theirs.real_asn)
            and min(config.hold_time, theirs.hold_time) == self.hold_time
            and config.source in (old.source, self._local_address)
        )
        # These settings have no other effect on a session that is up.
        changed_in_place = replace(
            old,
            peer_as=config.peer_as,
            hold_time=config.hold_time,
            keepalive_time=config.keepalive_time,
            source=config.source,
            connect_time=config.connect_time,
            multihop=config.multihop,
            restarted=config.restarted,
        )
        if not keeps_negotiated_values or changed_in_place != config:
            return False
        self.config = config
        return True

    def connected(self, now: float, local: Mapping[Family, bytes], *, distant: bool = False) -> list[Effect]:
        """Handle a new TCP connection.

        `local` has this end's next hop for each family, in 4, 16 or 32 bytes.  `distant` is True if the
        router is not on one of this host's networks.
        """
        self._local_next_hops, self._distant = local, distant
        return self._apply_event(Event.CONNECTED, now, "connected")

    def moved(self, local: Mapping[Family, bytes]) -> list[Effect]:
        """Handle new addresses of this host.  `local` is as in `connected`.

        Routes whose next hop has changed are sent again.  Routes without next hop are withdrawn.
        """
        self._local_next_hops = local
        if self._encoding is None or self.peer_open is None:
            return []
        before, hops = self._encoding.next_hops, self._next_hops(self.peer_open.capabilities)
        changed = [family for family in self._encoding.families if hops.get(family) != before.get(family)]
        if not changed:
            return []
        self._updates = None
        self._encoding = replace(self._encoding, next_hops=hops)
        for family in changed:
            self.rib.resend(family)
        return [Flush()]

    def set_med(self, med: int | None) -> list[Effect]:
        """Give all routes this MULTI_EXIT_DISC (RFC 4271 §5.1.4), or none, and send them again if it is new.

        Of the routes from one AS, routers prefer those with the lowest MED.  It also applies to later routes
        and connections.  Raises UsageError unless it is None or in 0..4294967295.
        """
        check_med(med)
        before, self._med = self._med, med
        if self._encoding is None or med == before:
            return []
        self._updates = None
        self._encoding = replace(self._encoding, med=med)
        self.rib.resend_sorted()
        return [Flush()]

    def failed(self, now: float, why: Explanation | str) -> list[Effect]:
        """Handle a failed attempt to connect."""
        return self._apply_event(Event.FAILED, now, why)

    def lost(self, now: float, problem: OSError | None = None, *, bfd_awaited: bool = False) -> list[Effect]:
        """Handle the end of the TCP connection.  `problem` is None if the router has closed it.

        `bfd_awaited` is True if the router runs BFD with this host and its BFD session is down.
        """
        if self.state is not State.OPEN_SENT:
            why = diagnosis.connection_lost(problem, hold_time=self.hold_time)
        elif problem is not None and problem.errno == errno.ETIMEDOUT:
            why = self._explain_missing_open(
                "the router accepted the connection and does not answer the OPEN"
            )
        elif bfd_awaited:
            why = diagnosis.router_awaits_bfd()
        elif self._refusal.problem:
            # After a refusal, routers close new connections without a reason.
            why = self._refusal
            if now - self._refused_at >= REFUSAL_LASTS:
                since = "Since then, it has closed each connection without a reason"
                why = replace(why, problem=f"{why.problem}. {since}")
        else:
            why = self._explain_missing_open("the router closed the connection before it sent an OPEN")
        return self._apply_event(Event.FAILED, now, why)

    def bfd_down(self, now: float) -> list[Effect]:
        """Close the connection and try again, because BFD reports that the path has failed (RFC 9384)."""
        why = "BFD: the path to the router failed"
        return self._apply_event(Event.BROKEN, now, why, Notification(Code.CEASE, Cease.BFD_DOWN))

    def greet(self) -> bytes:
        """Return the OPEN for a connection that the peer has opened.  Raises PeerError to refuse it."""
        if self.state is State.IDLE:
            raise PeerError(Code.CEASE, Cease.REJECTED, "no session is wanted")
        return encode(self.open_message())

    def choose(self, message: Message) -> Open:
        """Return the peer's OPEN if the connection that it has opened replaces the present one.

        `message` is the first one on that connection.  Until it arrives, the connection does not affect the
        session.  Raises PeerError if the connection must be refused.
        """
        if not isinstance(message, Open):
            # Subcode 1: Unexpected Message in OpenSent.
            raise PeerError(Code.FSM, 1, f"{type(message).__name__} before the OPEN")
        self.check(message)
        if not self.prefers(message):
            raise PeerError(Code.CEASE, Cease.COLLISION, "another connection is preferred")
        return message

    def prefers(self, theirs: Open) -> bool:
        """Return True if a connection that the peer has opened replaces the present one (RFC 4271 §6.8).

        `theirs` is the OPEN that the peer has sent on the new connection.
        """
        match self.state:
            case State.IDLE:
                return False
            case State.CONNECT | State.ACTIVE:
                return True
            case State.ESTABLISHED:
                # With graceful restart, this means that the peer has lost the old one (RFC 4724 §4.2).
                peer_restart = self.peer_open.capabilities.graceful_restart if self.peer_open else None
                return self.config.restart_time is not None and peer_restart is not None
            case _ if self._peer_opened:
                return True  # the peer has opened both connections, so it no longer uses the first one
            case _:
                # With equal router IDs the higher AS number wins (RFC 6286 §2.3).
                return (theirs.router_id, theirs.real_asn) > (self._router_id, self.config.local_as)

    def accepted(
        self, now: float, local: Mapping[Family, bytes], framer: Framer, theirs: Open
    ) -> list[Effect]:
        """Use a connection that the peer has opened, and close the present one.

        `theirs` is the peer's OPEN, which `choose` has returned.  `framer` has the bytes that came after it.
        """
        last = b""
        if self.state in (State.OPEN_SENT, State.OPEN_CONFIRM):
            last = encode(Notification(Code.CEASE, Cease.COLLISION))
            self.counters.notifications_sent += 1
        # Close an established connection without a NOTIFICATION, so that the peer keeps the routes.
        effects = self._reset_connection(last, now)
        self._local_next_hops, self._framer, self._peer_opened = local, framer, True
        self.peer_open = theirs
        self.counters.opens_sent += 1
        self.counters.opens_received += 1
        effects += [Adopt(), *self._apply_event(Event.ACCEPTED, now, "connected by the peer")]
        return effects + self.received(b"", now)

    def received(self, data: bytes, now: float) -> list[Effect]:
        """Handle bytes from the peer in OPEN_SENT or later.  If they are invalid, end the connection."""
        effects: list[Effect] = []
        self._framer.feed(data)
        try:
            while self.state >= State.OPEN_SENT and (frame := self._framer.next_frame()):
                effects += self._handle_message(*frame, now)
        except PeerError as problem:
            notification = Notification(problem.code, problem.subcode, problem.data)
            self._refusal, self._refused_at = problem.why, now
            effects += self._apply_event(Event.BROKEN, now, problem.why, notification)
        return effects

    def tick(self, now: float) -> list[Effect]:
        """Handle the timers that have expired.  If none has expired, do nothing."""
        effects: list[Effect] = []
        if self._retry.at <= now:
            self._retry.at = math.inf
            effects += self._apply_event(Event.RETRY, now, "retry")
        if self._hold_at <= now:
            established = self.state is State.ESTABLISHED
            why = diagnosis.hold_timer_expired(self.hold_time if established else OPEN_HOLD)
            if self.state is State.OPEN_SENT:
                why = self._explain_missing_open(
                    f"the router accepted the connection and sent no OPEN in {OPEN_HOLD:g} s"
                )
            effects += self._apply_event(Event.HOLD_EXPIRED, now, why, Notification(Code.HOLD_TIMER, 0))
        if self._send_hold_at <= now:
            # A NOTIFICATION would not reach a peer that does not read (RFC 9687 §3.2).
            why = Explanation("send hold timer expired: the router does not read what this end sends")
            effects += self._close_and_enter(State.ACTIVE, why, b"", now)
        if self._keepalive_at <= now:
            self._keepalive_at = now + self._keepalive_interval()
            self._send_keepalive()
            effects.append(Flush())
        return effects

    def next_deadline(self) -> float:
        return min(self._retry.at, self._hold_at, self._keepalive_at, self._send_hold_at)

    def next_octets(self, now: float) -> bytes:
        """Return the next bytes to write, or b"" if there are none.  Routes are encoded only now.

        Call this only after the bytes of the last call were written.
        """
        self._send_hold_at = math.inf
        data = bytes(self._out)
        self._out.clear()
        if not data and self.state is State.ESTABLISHED:
            data = self._next_batch()
        if data:
            self._send_hold_at = now + max(MIN_SEND_HOLD, 2 * self.hold_time)
        return data

    @property
    def last_error(self) -> str:
        """The whole text of `explanation`."""
        return str(self.explanation)

    @property
    def synced(self) -> bool:
        """True if the session is up and `next_octets` has returned all messages."""
        return self.state is State.ESTABLISHED and self._updates is None and not self.rib.pending

    def withheld(self) -> str:
        """Return the reason why some routes are not sent although the session is up, or ""."""
        return str(self.explain_withheld() or "")

    def explain_withheld(self) -> Explanation | None:
        if self._encoding is None or not (withheld := self.withheld_families()):
            return None
        family, families, hops = withheld[0], self._encoding.families, self._encoding.next_hops
        return diagnosis.routes_withheld(family, negotiated=family in families, has_next_hop=family in hops)

    def withheld_families(self) -> tuple[Family, ...]:
        """Return the address families whose routes are not sent although the session is up."""
        is_complete = self._encoding is not None and self.synced
        return tuple(sorted(self.rib.withheld_families())) if is_complete else ()

    def _handle_message(self, kind: Type, body: bytes, now: float) -> list[Effect]:
        if kind is Type.UPDATE:
            # This end ignores the peer's routes.  So check only the lengths in the message.
            split_update(body)
            self.counters.updates_received += 1
            return self._apply_event(Event.UPDATE, now, "")
        match decode(kind, body):
            case Open() as message:
                self.counters.opens_received += 1
                if self.state is State.OPEN_SENT:
                    self.check(message)
                    self.peer_open = message
                return self._apply_event(Event.OPEN, now, "OPEN received")
            case Keepalive():
                self.counters.keepalives_received += 1
                return self._apply_event(Event.KEEPALIVE, now, "session up")
            case Notification() as message:
                return self._handle_notification(message, now)
            case RouteRefresh() as message:
                return self._handle_refresh(message, now)
            case _:
                raise AssertionError(kind)

    def _handle_notification(self, message: Notification, now: float) -> list[Effect]:
        self.counters.notifications_received += 1
        if self._is_rejection(message):
            self._retry.note_rejection(now)
        why = diagnosis.notification_received(message, asn=self.config.local_as, local=self._local_address)
        self._refusal, self._refused_at = why, now
        return self._apply_event(Event.NOTIFICATION, now, why)

    def _handle_refresh(self, message: RouteRefresh, now: float) -> list[Effect]:
        self.counters.refreshes_received += 1
        effects = self._apply_event(Event.REFRESH, now, "")
        families = self._encoding.families if self._encoding else frozenset()
        is_request = message.subtype == 0  # the others only mark the peer's own repeated routes
        is_negotiated = message.safi == UNICAST and message.afi in families
        if self.state is not State.ESTABLISHED or not is_request or not is_negotiated:
            return effects
        self._updates = None
        enhanced = self.peer_open is not None and self.peer_open.capabilities.enhanced_refresh
        if enhanced:
            self._out += encode(RouteRefresh(message.afi, UNICAST, REFRESH_BEGINS))
        self.rib.refresh(Family(message.afi), enhanced=enhanced)
        return [*effects, Flush()]

    def _is_rejection(self, message: Notification) -> bool:
        """Return whether a NOTIFICATION says that the next connections will fail, too."""
        if message.code != Code.CEASE:
            return False
        if message.subcode == Cease.DECONFIGURED:
            # FRR also ends its sessions like this when it restarts.  A long pause would prolong that outage.
            return self.state is not State.ESTABLISHED
        return message.subcode in (Cease.MAX_PREFIXES, Cease.ADMIN_SHUTDOWN, Cease.REJECTED)

    def check(self, message: Open) -> None:
        """Check the peer's OPEN (RFC 4271 §6.2).  Raises PeerError if it must be refused.

        The subcodes are 2, Bad Peer AS; 3, Bad BGP Identifier; and 7, Unsupported Capability.
        """
        asn = message.real_asn
        if asn == 0 or not self.config.accepts_as(asn):
            what = f"the router is AS {asn}, expected {self.config.peer_as}"
            remedy = "correct the peer's AS number or address here"
            raise PeerError(Code.OPEN, 2, Explanation(what, remedy, is_here=True))
        if asn == self.config.local_as and message.router_id == self._router_id:
            what = f"the router has this end's router ID {self.config.router_id}"
            raise PeerError(Code.OPEN, 3, Explanation(what, "give each of the two its own"))
        if not self.config.families & message.capabilities.families:
            wanted = Capabilities(families=self.config.families)
            why = diagnosis.no_common_family(self.config.families, message.capabilities)
            raise PeerError(Code.OPEN, 7, why, capabilities.encode(wanted))

    def _apply_event(
        self, event: Event, now: float, why: Explanation | str, notification: Notification | None = None
    ) -> list[Effect]:
        """Apply an event by the table in `fsm.py`.  `notification` is sent if the action is NOTIFY."""
        if (transition := TRANSITIONS[self.state].get(event)) is None:
            return []
        action, new = transition
        match action:
            case Action.CONNECT:
                return [*self._enter(new, why), Connect()]
            case Action.SEND_OPEN:
                self._framer, self._peer_opened = Framer(), False
                self._hold_at = now + OPEN_HOLD
                self._out += encode(self.open_message())
                self.counters.opens_sent += 1
                return [*self._enter(new, why), Flush()]
            case Action.CONFIRM:
                self._retry.at = math.inf
                self._negotiate(now)
                self._send_keepalive()
                return [*self._enter(new, why), Flush()]
            case Action.ESTABLISH:
                return [*self._establish(now), Flush()]
            case Action.ALIVE:
                self._restart_hold(now)
                return []
            case Action.CLOSE:
                return self._close_and_enter(new, why, b"", now)
            case Action.UNEXPECTED:
                notification = Notification(Code.FSM, UNEXPECTED_SUBCODE[self.state])
                why = f"{event.value} in state {self.state.name}"
            case Action.NOTIFY:
                pass
        assert notification is not None
        self.counters.notifications_sent += 1
        return self._close_and_enter(new, why, encode(notification), now)

    def _enter(self, new: State, why: Explanation | str) -> list[Effect]:
        if new is self.state:
            return []
        old, self.state = self.state, new
        return [Changed(old, new, str(why))]

    def _close_and_enter(self, new: State, why: Explanation | str, last: bytes, now: float) -> list[Effect]:
        """Close the connection and change to state IDLE, or to ACTIVE with a running retry timer."""
        effects = self._reset_connection(last, now)
        self.explanation = Explanation.of(why)
        if new is State.IDLE:
            self._retry = RetryTimer(self._rng)
        elif not self.config.passive:
            self._retry.start(now, self.config.connect_time)
        return effects + self._enter(new, why)

    def _reset_connection(self, last: bytes, now: float) -> list[Effect]:
        """Close the present connection, if there is one, and reset all values that were negotiated on it."""
        had_connection = self.state not in (State.IDLE, State.ACTIVE)
        if self._established_at is not None and now - self._established_at >= (self.hold_time or OPEN_HOLD):
            self._retry.reset_backoff()  # the session was stable
        self._established_at = None
        self._hold_at = self._keepalive_at = self._send_hold_at = math.inf
        self._out.clear()
        self._updates, self._encoding, self.peer_open, self.hold_time = None, None, None, 0
        return [Close(last)] if had_connection else []

    def _negotiate(self, now: float) -> None:
        assert self.peer_open is not None
        theirs = self.peer_open.capabilities
        self.hold_time = min(self.config.hold_time, self.peer_open.hold_time)
        self._hold_at = now + OPEN_HOLD
        self._framer.max_message = MAX_EXTENDED if theirs.extended_message else MAX_MESSAGE
        families = self.config.families & theirs.families
        as_numbers = AsNumbers(self.config.local_as, self.peer_open.real_asn, theirs.asn is not None)
        self._encoding = SessionEncoding(
            as_numbers, self._next_hops(theirs), families, theirs.extended_next_hop, self._med
        )

    def _next_hops(self, theirs: Capabilities) -> dict[Family, bytes]:
        return session_next_hops(
            self._local_next_hops, self.config.next_hops, theirs, over_ipv6=self._over_ipv6
        )

    def _establish(self, now: float) -> list[Effect]:
        assert self._encoding is not None
        self.counters.established += 1
        self._established_at = now
        self._first_open = False
        self._restart_hold(now)
        self._keepalive_at = now + self._keepalive_interval() if self.hold_time else math.inf
        self.rib.session_up(self._encoding.families)
        self.explanation = Explanation()
        return self._enter(State.ESTABLISHED, "session up")

    def _restart_hold(self, now: float) -> None:
        self._hold_at = now + self.hold_time if self.hold_time else math.inf

    def _keepalive_interval(self) -> float:
        interval = min(self.config.keepalive_time or math.inf, self.hold_time / 3)
        return interval * self._rng.uniform(0.75, 1.0)

    @property
    def _router_id(self) -> int:
        return int(IPv4Address(self.config.router_id))

    @property
    def _local_address(self) -> str:
        own = self._local_next_hops.get(Family.IPV6 if self._over_ipv6 else Family.IPV4, b"")
        return str(ip_address(own)) if len(own) in (4, 16) else "this host"

    def _explain_missing_open(self, what: str) -> Explanation:
        return diagnosis.no_open(self.config, self._local_address, what, distant=self._distant)

    @property
    def _over_ipv6(self) -> bool:
        return self.config.interface is not None or ":" in self.config.peer

    def open_message(self) -> Open:
        """Return the OPEN message of this end."""
        config = self.config
        restart = None
        if config.restart_time is not None:
            restart = GracefulRestart(
                restart_time=config.restart_time,
                restarting=config.restarted and self._first_open,
                forwarding=config.families,
            )
        has_ipv6_next_hop = self._over_ipv6 or len(config.next_hops.get(Family.IPV4, b"")) > 4
        capabilities = Capabilities(
            families=config.families,
            asn=config.local_as,
            route_refresh=True,
            enhanced_refresh=True,
            extended_message=True,
            extended_next_hop=Family.IPV4 in config.families and has_ipv6_next_hop,
            graceful_restart=restart,
            hostname=config.hostname,
        )
        asn = config.local_as if config.local_as <= 0xFFFF else AS_TRANS
        return Open(asn, config.hold_time, self._router_id, capabilities)

    def _send_keepalive(self) -> None:
        self._out += KEEPALIVE
        self.counters.keepalives_sent += 1

    def _next_batch(self) -> bytes:
        assert self._encoding is not None
        if self._updates is None:
            if not self.rib.pending:
                return b""
            self._updates = self.rib.messages(self._encoding)
        out = bytearray()
        for _ in range(BATCH):
            update = next(self._updates, None)
            if update is None:
                self._updates = None
                break
            out += update
            # Byte 18 is the message's type.  The generator also yields ROUTE-REFRESH messages.
            self.counters.updates_sent += update[18] == Type.UPDATE
        return bytes(out) or self._next_batch()  # routes may have changed since the generator began
