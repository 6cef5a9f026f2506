"""Functions for tests of a single `Core`: they call it like a driver and return its effects."""

import random
from collections.abc import Iterable
from typing import Any

from memberlist.config import Config
from memberlist.core import Core
from memberlist.delegate import Delegate
from memberlist.effects import Effect, SendPacket
from memberlist.wire import codec
from memberlist.wire.messages import VSN, Alive, PacketMessage, Ping

SENDER = ("10.9.9.9", 999)


def start_core(delegate: Delegate | None = None, **settings: Any) -> Core:
    """Start the member "me" at 10.0.0.1 at the time 0, with an empty queue of broadcasts."""
    core = Core(
        Config.lan(name="me", **settings),
        address="10.0.0.1",
        port=7946,
        now=0.0,
        rng=random.Random(1),
        delegate=delegate,
    )
    core.start(0.0)
    core.broadcasts.prune(0)
    return core


def add_members(core: Core, *names: str, vsn: bytes = VSN, now: float = 0.0) -> Core:
    """Let the core know these members, at 10.0.0.2 and so on, and drop the gossip about them."""
    for number, name in enumerate(names):
        core.handle_packet([Alive(1, name, bytes((10, 0, 0, 2 + number)), 7946, None, vsn)], SENDER, now)
    core.broadcasts.prune(0)
    return core


def sent_messages(effects: Iterable[Effect]) -> list[tuple[str, PacketMessage]]:
    """Return receiver and content of all sent messages."""
    return [
        (effect.to[0], codec.decode(part) if isinstance(part, bytes) else part)
        for effect in effects
        if isinstance(effect, SendPacket)
        for part in effect.parts
    ]


def find_sent[T: PacketMessage](kind: type[T], effects: Iterable[Effect]) -> list[tuple[str, T]]:
    """Return receiver and content of the sent messages of one type."""
    return [(to, message) for to, message in sent_messages(effects) if isinstance(message, kind)]


def run_timers(core: Core, start: float, until: float) -> list[Effect]:
    """Call `tick` at each deadline from `start` to `until`, like a driver."""
    effects, now = [], start
    while (now := max(now, core.next_deadline())) <= until:
        effects += core.tick(now)
    return effects


def run_until_probe(core: Core) -> tuple[float, Ping, list[Effect]]:
    """Return the time, the ping and all effects of the first probe."""
    while True:
        now = core.next_deadline()
        effects = core.tick(now)
        if pings := find_sent(Ping, effects):
            return now, pings[0][1], effects
