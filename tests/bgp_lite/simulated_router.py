"""Simulates the router at the other end of a `Session`, without sockets."""

from __future__ import annotations

import random
from dataclasses import replace

from bgp_lite.config import PeerConfig
from bgp_lite.fsm import State
from bgp_lite.prefix import Family
from bgp_lite.session import Close, Effect, Session
from bgp_lite.wire.codec import Framer, decode, encode
from bgp_lite.wire.messages import Keepalive, Message, Notification, Open, RouteRefresh, Update

OUR_CONFIG = PeerConfig(
    peer="10.0.0.1",
    local_as=65001,
    peer_as=65000,
    router_id="10.0.0.2",
    hold_time=9,
    next_hops={Family.IPV6: bytes(15) + b"\x02"},
)
LOCAL = {Family.IPV4: bytes((10, 0, 0, 2))}
ROUTER_OPEN = Open(
    65000,
    9,
    0x0A000001,
    replace(Session(OUR_CONFIG, rng=random.Random(0)).open_message().capabilities, asn=65000),
)


class Router:
    """The router at the other end, which records the messages that it receives."""

    def __init__(self, config: PeerConfig = OUR_CONFIG, *, seed: int = 1) -> None:
        self.session = Session(config, rng=random.Random(seed))
        self.now = 0.0
        self.received_messages: list[object] = []
        self.effects: list[Effect] = []
        self._framer = Framer()

    def perform(self, effects: list[Effect]) -> None:
        """Carry out the effects as a driver would, and read all that the session has to send."""
        self.effects += effects
        for effect in effects:
            if isinstance(effect, Close):
                self._read(effect.last)
                self._framer = Framer()
        while data := self.session.next_octets(self.now):
            self._read(data)

    def _read(self, data: bytes) -> None:
        self._framer.feed(data)
        while frame := self._framer.next_frame():
            self.received_messages.append(decode(*frame))

    def send(self, *messages: Open | Keepalive | Update | Notification | RouteRefresh) -> None:
        self.perform(self.session.received(b"".join(map(encode, messages)), self.now))

    def wait(self, seconds: float) -> None:
        """Let time pass, and handle the deadlines in order."""
        until = self.now + seconds
        while self.session.next_deadline() <= until:
            self.now = max(self.now, self.session.next_deadline())
            self.perform(self.session.tick(self.now))
        self.now = until

    def connect(self) -> None:
        if self.session.state is State.IDLE:
            self.perform(self.session.start(self.now))
        self.perform(self.session.connected(self.now, LOCAL))

    def establish(self, theirs: Open = ROUTER_OPEN) -> None:
        self.connect()
        self.send(theirs, Keepalive())
        assert self.session.state is State.ESTABLISHED

    def notifications(self) -> list[tuple[int, int]]:
        return [
            (each.code, each.subcode) for each in self.received_messages if isinstance(each, Notification)
        ]


LOWER_ID, HIGHER_ID = 0x0A000001, 0x0A000003
"""Router IDs that are lower and higher than that of this end."""


def open_from_router(session: Session, theirs: Message, more: bytes = b"") -> tuple[Framer, Open]:
    """Let the peer open a connection and send its OPEN.  Return what came after it, and the OPEN."""
    assert isinstance(decode_all(session.greet())[0], Open)
    framer = Framer()
    framer.feed(encode(theirs) + more)
    frame = framer.next_frame()
    assert frame is not None
    return framer, session.choose(decode(*frame))


def decode_all(data: bytes) -> list[object]:
    framer = Framer()
    framer.feed(data)
    return [decode(*frame) for frame in iter(framer.next_frame, None)]
