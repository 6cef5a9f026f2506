"""Tests a session with random changes of its routes and a model of the router, in virtual time.

The router loses the session, requests all routes again, or reads nothing for a while.  In the end, it must
have exactly the wanted routes.  No message may be longer than 4,096 bytes.  The session does no I/O:
`next_octets` returns its next bytes to write, and it is `synced` when none are left.  Its `rib` has the
`wanted` and the `sent` routes, each a prefix with a `Path` of attributes.  Its methods return effects, of
which only `Close` matters here.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bgp_lite import session as session_module
from bgp_lite.config import PeerConfig
from bgp_lite.fsm import State
from bgp_lite.prefix import Family, Prefix, parse_prefix
from bgp_lite.session import Close, Effect, Session
from bgp_lite.wire.attributes import Attribute, Path
from bgp_lite.wire.codec import Framer, decode, encode
from bgp_lite.wire.messages import Keepalive, Notification, Open, RawAttribute, RouteRefresh, Update

OUR_CONFIG = PeerConfig(peer="10.0.0.1", local_as=65001, peer_as=65000, router_id="10.0.0.2", hold_time=90)
LOCAL = {Family.IPV4: bytes((10, 0, 0, 2)), Family.IPV6: bytes(15) + b"\x02"}  # the session's own addresses
PREFIXES = [parse_prefix(f"10.{n >> 8}.{n & 255}.0/24") for n in range(1600)] + [
    parse_prefix(f"2001:db8:{n:x}::/48") for n in range(600)
]
PATHS = [
    Path(),
    Path(communities=(65001 << 16 | 7,)),
    Path(large_communities=((65001, 1, 2),)),
    Path(communities=tuple(range(200))),
]
STEPS = ("lose", "connect", "read all", *["refresh", "read one"] * 2, *["change routes"] * 3)


@dataclass
class Router:
    """A model of a router, with the routes that it has received."""

    session: Session
    routes: dict[Prefix, tuple[RawAttribute, ...]] = field(default_factory=dict)
    ended: set[Family] = field(default_factory=set)  # the families whose end-of-RIB has come
    messages: int = 0
    unread: bytearray = field(default_factory=bytearray)
    _framer: Framer = field(default_factory=Framer)
    now: float = 0.0

    def perform(self, effects: list[Effect]) -> None:
        """Forget everything if the session closes the connection."""
        if any(isinstance(effect, Close) for effect in effects):
            self.routes, self.ended, self._framer = {}, set(), Framer()
            self.unread.clear()

    def connect(self) -> None:
        if self.session.state is State.IDLE:
            self.perform(self.session.start(self.now))
        while self.session.state is not State.CONNECT:  # skip the pause before the next attempt
            self.now = self.session.next_deadline()
            self.perform(self.session.tick(self.now))
        self.perform(self.session.connected(self.now, LOCAL))
        open_message = self.session.open_message()
        theirs = replace(open_message.capabilities, asn=65000, extended_message=False)  # so 4,096 bytes
        message = Open(65000, 90, 0x0A000001, theirs)  # AS, hold time, router ID, capabilities
        self.perform(self.session.received(encode(message) + encode(Keepalive()), self.now))

    def read(self, writes: int) -> None:
        for _ in range(writes):
            data = self.session.next_octets(self.now)
            if not data:
                return
            self._framer.feed(data)
            while frame := self._framer.next_frame():  # raises on a message of more than 4,096 bytes
                self._handle(*frame)

    def _handle(self, *frame: object) -> None:
        message = decode(*frame)  # type: ignore[arg-type]
        self.messages += 1
        match message:
            case Update():
                for prefix in message.withdrawn:
                    assert prefix in self.routes, f"{prefix} withdrawn twice, or never announced"
                    del self.routes[prefix]
                self.routes.update(dict.fromkeys(message.announced, message.attributes))
                if message.end_of_rib is not None:
                    self.ended.add(message.end_of_rib)
            case Notification():
                raise AssertionError(f"the session has sent {message}")
            case _:
                pass

    def read_all(self) -> None:
        while not self.session.synced or self.session.state is not State.ESTABLISHED:
            if self.session.state is not State.ESTABLISHED:
                self.connect()
            self.read(1)
        self.read(1)

    def refresh(self, family: Family) -> None:
        self.perform(self.session.received(encode(RouteRefresh(family, 1)), self.now))  # SAFI 1: unicast

    def lose(self) -> None:
        self.perform(self.session.failed(self.now, "lost"))


def change(session: Session, rng: random.Random) -> None:
    """Change one, many or all of the wanted routes at random."""
    prefixes, path = rng.sample(PREFIXES, rng.choice((1, 3, 50, 900))), rng.choice(PATHS)
    match rng.randrange(4):
        case 0:
            session.rib.replace(dict.fromkeys(prefixes, path))
        case 1:
            for prefix in prefixes:
                session.rib.withdraw(prefix)
        case _:
            for prefix in prefixes:
                session.rib.announce(prefix, path)


def assert_router_has_wanted_routes(session: Session, router: Router) -> None:
    assert router.routes.keys() == session.rib.wanted.keys() == session.rib.sent.keys()
    for prefix, path in session.rib.wanted.items():
        communities = [each.value for each in router.routes[prefix] if each.type == Attribute.COMMUNITIES]
        expected = b"".join(each.to_bytes(4, "big") for each in path.communities)
        assert b"".join(communities) == expected
    assert router.ended == set(Family)


@pytest.fixture(autouse=True)
def _one_message_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the session write one message at a time, so that routes can change between two messages."""
    monkeypatch.setattr(session_module, "BATCH", 1)


@settings(max_examples=80, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(st.integers(0, 2**32), st.lists(st.sampled_from(STEPS), max_size=25))
def test_the_router_ends_with_the_wanted_routes(seed: int, steps: list[str]) -> None:
    rng = random.Random(seed)
    router = Router(Session(OUR_CONFIG, rng=rng))
    for step in steps:
        match step:
            case "lose":
                router.lose()
            case "refresh" if router.session.state is State.ESTABLISHED:
                router.refresh(rng.choice(list(Family)))
            case "connect" if router.session.state is not State.ESTABLISHED:
                router.connect()
            case "read one":
                router.read(1)  # a slow reader: part of a table, then changes come in between
            case "read all":
                router.read_all()
                assert_router_has_wanted_routes(router.session, router)
            case _:  # "change routes", or a step that is impossible in this state
                change(router.session, rng)
    router.read_all()
    assert_router_has_wanted_routes(router.session, router)


def test_a_route_that_is_withdrawn_before_it_was_sent_is_never_announced() -> None:
    """The router reads some of the routes.  Then the others are withdrawn before they were sent."""
    session = Session(OUR_CONFIG, rng=random.Random(1))
    router = Router(session)
    # Mixed paths: routes with different attributes need separate UPDATE messages.
    session.rib.replace({prefix: PATHS[number % 97 % 4] for number, prefix in enumerate(PREFIXES)})
    router.connect()
    router.read(4)
    sent_before = dict(session.rib.sent)
    assert 0 < len(sent_before) < len(PREFIXES)
    session.rib.replace(dict.fromkeys(list(sent_before)[::2], PATHS[1]))  # only half of the sent routes stay
    while not session.synced:
        router.read(1)
        assert router.routes.keys() <= sent_before.keys()
    assert_router_has_wanted_routes(session, router)
