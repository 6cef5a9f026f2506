"""The logic of one BFD session in asynchronous mode (RFC 5880), without I/O.  Times are in seconds.

The methods return *effects*, which `driver.py` carries out: packets to send, and changes to report.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from typing import Final, TypeAlias

from bgp_lite.bfd.packet import ControlPacket, Diagnostic, State
from bgp_lite.errors import UsageError

SLOW_TX: Final = 1.0
"""Shortest time between two packets while the session is not up, in seconds (RFC 5880 §6.8.3)."""
_US: Final = 1_000_000

TRANSITIONS: Final[dict[State, dict[State, State]]] = {
    State.ADMIN_DOWN: {},  # only the operator can end this state
    State.DOWN: {State.DOWN: State.INIT, State.INIT: State.UP},
    State.INIT: {State.INIT: State.UP, State.UP: State.UP, State.ADMIN_DOWN: State.DOWN},
    State.UP: {State.DOWN: State.DOWN, State.ADMIN_DOWN: State.DOWN},
}
"""The next state of this end, by its present state and the state in the received packet (RFC 5880 §6.8.6).
If there is no entry, the state does not change."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The settings of this end of a session.  Raises UsageError if a setting is invalid."""

    transmit_interval: float = 0.3
    """Shortest time between two sent packets, 0.010..60 seconds."""
    receive_interval: float = 0.3
    """Shortest time between two packets that this end can receive, 0.010..60 seconds."""
    detect_multiplier: int = 3
    """Number of lost packets after which the peer reports a failure, 2..255."""
    passive: bool = False
    """If True, send no packet until the peer has sent one (RFC 5880 §6.1)."""
    minimum_ttl: int = 254
    """Lowest accepted TTL of packets in a multihop session, 1..254."""
    echo_interval: float = 0.0
    """Shortest time between two echo packets that this end can return, 0.010..60 seconds.  0: the peer must
    send none."""

    def __post_init__(self) -> None:
        for name, low, high in (("detect_multiplier", 2, 255), ("minimum_ttl", 1, 254)):
            value = getattr(self, name)
            if not isinstance(value, int):
                raise UsageError(f"{name}: {value!r} is not a whole number")
            if not low <= value <= high:
                raise UsageError(f"{name}: {value} is not in {low}..{high}")
        for name in ("transmit_interval", "receive_interval", "echo_interval"):
            value = getattr(self, name)
            if not isinstance(value, int | float):
                raise UsageError(f"{name}: {value!r} is not a number")
            # Only `echo_interval` may also be 0.
            if not 0.010 <= value <= 60 and (value or name != "echo_interval"):
                raise UsageError(f"{name}: {value} s is not in 0.010..60")


@dataclass(frozen=True, slots=True)
class Send:
    """Send this packet to the peer."""

    packet: ControlPacket


@dataclass(frozen=True, slots=True)
class Changed:
    """Report that the state of the session has changed."""

    old: State
    new: State
    diagnostic: Diagnostic
    peer_admin_down: bool = False
    """True if the peer has stopped BFD on purpose."""

    @property
    def path_failed(self) -> bool:
        """True if the path to the peer has failed.

        False if the peer has stopped BFD on purpose, because the path may still work (RFC 5882 §4.2).
        """
        return (self.old, self.new) == (State.UP, State.DOWN) and not self.peer_admin_down


Effect: TypeAlias = Send | Changed


class Session:
    """One BFD session.  Its attributes have the names of RFC 5880 §6.8.1."""

    def __init__(self, profile: Profile, discriminator: int, *, rng: random.Random, now: float) -> None:
        assert discriminator != 0
        self.profile = profile
        self.local_discr = discriminator
        self.remote_discr = 0
        self.state = State.DOWN
        self.remote_state = State.DOWN
        self.local_diag = Diagnostic.NONE
        self.remote_min_rx = 1 / _US
        """Shortest time between two packets that the peer can receive, in seconds.  Initially 1 µs."""
        self._remote_min_tx = 0.0
        self._remote_mult = 0
        self._remote_demand = False
        self._rng = rng
        self._polling = False
        """True during a Poll Sequence: packets have the P bit until the peer sends the F bit (§6.5)."""
        self._tx_at = now + rng.random() * SLOW_TX * 0.1
        self._detect_at = math.inf
        # The intervals that apply now.  New ones apply when the peer has confirmed them (RFC 5880 §6.8.3).
        self._tx_in_force = SLOW_TX
        self._rx_in_force = profile.receive_interval

    def handle(self, packet: ControlPacket, now: float) -> list[Effect]:
        """Handle a packet of this session.

        `now` must be the time at which the packet arrived, not the time of this call.  Otherwise a delay of
        this process would look like a failure of the peer.
        """
        if self.state is State.UP and packet.your_discriminator == 0:
            # The peer has restarted, or another host on the link forged the packet.  After a restart of the
            # peer, the detection time ends the session.
            return []
        self.remote_discr = packet.my_discriminator
        self.remote_state = packet.state
        self._remote_demand = packet.demand
        self.remote_min_rx = packet.required_min_rx_us / _US
        self._remote_min_tx = packet.desired_min_tx_us / _US
        self._remote_mult = packet.detect_mult
        if packet.final and self._polling:
            self._polling = False
            self._tx_in_force, self._rx_in_force = self._desired_min_tx, self.profile.receive_interval
        effects: list[Effect] = []
        if self.state is State.ADMIN_DOWN:
            return effects
        new = TRANSITIONS[self.state].get(packet.state, self.state)
        if new is not self.state:
            diagnostic = Diagnostic.NEIGHBOR_DOWN if new is State.DOWN else self.local_diag
            effects += self._enter(new, diagnostic, now)
        self._detect_at = now + self.detection_time
        # Send the next packet earlier if the interval has become shorter.
        self._tx_at = min(self._tx_at, now + self.transmit_interval)
        if packet.poll:
            effects.append(Send(self._packet(final=True)))
        return effects

    def tick(self, now: float) -> list[Effect]:
        """Handle the deadlines that have passed.

        Call `handle` first for all packets that have arrived before `now`.
        """
        effects: list[Effect] = []
        if self._detect_at <= now:
            if self.state in (State.INIT, State.UP):
                # Forget the peer's discriminator only after one more detection time (RFC 5880 §6.8.1).
                self._detect_at = now + self.detection_time
                effects += self._enter(State.DOWN, Diagnostic.DETECTION_TIME_EXPIRED, now)
            else:
                self._detect_at, self.remote_discr = math.inf, 0
        if self._tx_at <= now:
            if self._may_send:
                effects.append(Send(self._packet()))
            self._tx_at = now + self._jittered(self.transmit_interval)
        return effects

    def next_deadline(self) -> float:
        return min(self._tx_at, self._detect_at)

    def set_admin_down(self, now: float) -> list[Effect]:
        """Stop BFD on purpose, and inform the peer.

        Do not use this for a restart, because some routers treat it as a failure of the path.
        """
        return self._enter(State.ADMIN_DOWN, Diagnostic.ADMIN_DOWN, now)

    def change(self, profile: Profile, now: float) -> None:
        """Change the settings.  New intervals apply when the peer has confirmed them (RFC 5880 §6.8.3)."""
        self.profile = profile
        if self.state is State.UP:
            self._polling = True
            # Sending more often and expecting packets less often is safe before the peer has confirmed it.
            self._tx_in_force = min(self._tx_in_force, self._desired_min_tx)
            self._rx_in_force = max(self._rx_in_force, profile.receive_interval)
            self._tx_at = min(self._tx_at, now)

    @property
    def transmit_interval(self) -> float:
        return max(self._tx_in_force, self.remote_min_rx)

    @property
    def detection_time(self) -> float:
        return self._remote_mult * max(self._rx_in_force, self._remote_min_tx)

    @property
    def peer_detection_time(self) -> float:
        """The peer's detection time for this end, which also depends on the peer's receive interval."""
        return self.profile.detect_multiplier * max(self._desired_min_tx, self.remote_min_rx)

    @property
    def _desired_min_tx(self) -> float:
        wanted = self.profile.transmit_interval
        return wanted if self.state is State.UP else max(wanted, SLOW_TX)

    @property
    def _may_send(self) -> bool:
        """False if the peer wants no periodic packets, or a passive session has not heard the peer."""
        if self.remote_min_rx == 0 or (self.profile.passive and self.remote_discr == 0):
            return False
        demand = self._remote_demand and self.state is State.UP and self.remote_state is State.UP
        return not demand or self._polling

    def _enter(self, new: State, diagnostic: Diagnostic, now: float) -> list[Effect]:
        old, self.state, self.local_diag = self.state, new, diagnostic
        self._polling = new is State.UP
        # The new intervals apply without the peer's confirmation.  If the session comes up, they get shorter,
        # which is safe.  If it goes down, no failure can be reported wrongly.
        self._tx_in_force, self._rx_in_force = self._desired_min_tx, self.profile.receive_interval
        self._tx_at = now + self._jittered(self.transmit_interval)
        peer_admin_down = diagnostic is Diagnostic.NEIGHBOR_DOWN and self.remote_state is State.ADMIN_DOWN
        effects: list[Effect] = [Changed(old, new, diagnostic, peer_admin_down)]
        if self._may_send:
            effects.append(Send(self._packet()))  # informs the peer of the new state at once
        return effects

    def _jittered(self, interval: float) -> float:
        """Return an interval shortened at random to 75..100 % (RFC 5880 §6.8.7)."""
        return interval * self._rng.uniform(0.75, 1.0)

    def _packet(self, *, final: bool = False) -> ControlPacket:
        return ControlPacket(
            state=self.state,
            detect_mult=self.profile.detect_multiplier,
            my_discriminator=self.local_discr,
            your_discriminator=self.remote_discr,
            desired_min_tx_us=round(self._desired_min_tx * _US),
            required_min_rx_us=round(self.profile.receive_interval * _US),
            required_min_echo_rx_us=round(self.profile.echo_interval * _US),
            diagnostic=self.local_diag,
            poll=self._polling and not final,
            final=final,
            independent=True,  # the C bit: this BFD does not share the fate of the control plane
        )
