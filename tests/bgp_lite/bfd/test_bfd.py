"""Tests BFD: packets, the state machine, and two sessions with a lossy network in virtual time.

`TRANSITIONS[state][received state]` is the next state, if it differs.  A `Link` has two sessions, `ends[0]`
and `ends[1]`; an end in `dead` neither sends nor receives.  `changes` has (time, end, change of state).
`handle` and `tick` return what a session wants done: a packet to `Send`, or a `Changed` state to report.
"""

from __future__ import annotations

import heapq
import itertools
import random
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bgp_lite.bfd.packet import BadPacket, ControlPacket, Diagnostic, State
from bgp_lite.bfd.session import TRANSITIONS, Changed, Effect, Profile, Send, Session

u32 = st.integers(0, 2**32 - 1)
packets = st.builds(
    ControlPacket,
    state=st.sampled_from(State),
    detect_mult=st.integers(1, 255),
    my_discriminator=st.integers(1, 2**32 - 1),
    your_discriminator=st.integers(1, 2**32 - 1),
    desired_min_tx_us=u32,
    required_min_rx_us=u32,
    required_min_echo_rx_us=u32,
    diagnostic=st.integers(0, 31),
    poll=st.booleans(),
    final=st.booleans(),
    independent=st.booleans(),
    demand=st.booleans(),
)


@given(packets)
def test_decoding_reverses_encoding(packet: ControlPacket) -> None:
    assert ControlPacket.decode(packet.encode()) == packet


def test_a_packet_has_the_format_of_rfc_5880() -> None:
    packet = ControlPacket.decode(
        # Version 1, state Up with the C bit, multiplier 3, length 24; then both discriminators, and the
        # intervals to send, to receive and for echoes, in microseconds.
        bytes.fromhex("20c80318 00000001 00000002 0000c350 0000c350 00000000".replace(" ", ""))
    )
    assert packet == ControlPacket(
        state=State.UP,
        detect_mult=3,
        my_discriminator=1,
        your_discriminator=2,
        desired_min_tx_us=50_000,
        required_min_rx_us=50_000,
        independent=True,
    )


@pytest.mark.parametrize(
    ("hex_text", "why"),
    [
        ("20c80318", "4 bytes"),
        ("40c80318 00000001 00000002 0000c350 0000c350 00000000", "version 2"),
        ("20c80317 00000001 00000002 0000c350 0000c350 00000000", "length field 23"),
        ("20c80319 00000001 00000002 0000c350 0000c350 00000000", "length field 25"),
        ("20c80018 00000001 00000002 0000c350 0000c350 00000000", "multiplier 0"),
        ("20c90318 00000001 00000002 0000c350 0000c350 00000000", "multipoint"),
        ("20c80318 00000000 00000002 0000c350 0000c350 00000000", "my discriminator 0"),
        ("20c80318 00000001 00000000 0000c350 0000c350 00000000", "your discriminator 0"),  # in state Up
        ("20cc0318 00000001 00000002 0000c350 0000c350 00000000", "authentication"),
    ],
)
def test_an_invalid_packet_is_refused_with_the_reason(hex_text: str, why: str) -> None:
    with pytest.raises(BadPacket, match=why):
        ControlPacket.decode(bytes.fromhex(hex_text.replace(" ", "")))


def test_every_state_has_a_row_of_transitions() -> None:
    assert set(TRANSITIONS) == set(State)


LIVE = sorted(set(State) - {State.ADMIN_DOWN})


@pytest.mark.parametrize(("a", "b"), list(itertools.product(LIVE, repeat=2)))
def test_two_running_ends_always_reach_up(a: State, b: State) -> None:
    for _ in range(3):
        a = TRANSITIONS[a].get(b, a)
        b = TRANSITIONS[b].get(a, b)
    assert (a, b) == (State.UP, State.UP)


FAST = Profile(transmit_interval=0.05, receive_interval=0.05)  # the defaults are 0.3 s, and multiplier 3


class Link:
    """Two BFD sessions and a simulated network between them.  The same seed gives the same run."""

    def __init__(self, *profiles: Profile, seed: int = 1, loss: float = 0.0, delay: float = 0.001) -> None:
        self.rng = random.Random(seed)
        self.now = 0.0
        self.loss, self.delay = loss, delay
        self.ends = [
            Session(p, n + 1, rng=random.Random(f"{seed}{n}"), now=0.0) for n, p in enumerate(profiles)
        ]
        self.changes: list[tuple[float, int, Changed]] = []
        self.sent = [0, 0]
        self.dead: set[int] = set()
        self._order = itertools.count()
        self._in_flight: list[tuple[float, int, int, bytes]] = []

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while True:
            live = [n for n in (0, 1) if n not in self.dead]
            wakes = [(max(self.now, self.ends[n].next_deadline()), n) for n in live]
            arrival_at = self._in_flight[0][0] if self._in_flight else float("inf")
            at, who = min(wakes, default=(float("inf"), -1))
            if min(at, arrival_at) > until:
                break
            # A session must get all packets that have arrived before its timers run in `tick`.
            self.now = min(at, arrival_at)
            if arrival_at <= at:
                _, _, to, data = heapq.heappop(self._in_flight)
                if to not in self.dead:
                    self.perform(to, self.ends[to].handle(ControlPacket.decode(data), self.now))
            else:
                self.perform(who, self.ends[who].tick(self.now))
        self.now = until

    def perform(self, who: int, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send(packet):
                    self.sent[who] += 1
                    if self.rng.random() >= self.loss:
                        delivery = (self.now + self.delay, next(self._order), 1 - who, packet.encode())
                        heapq.heappush(self._in_flight, delivery)
                case Changed():
                    self.changes.append((self.now, who, effect))

    @property
    def states(self) -> list[State]:
        return [end.state for end in self.ends]


@settings(max_examples=30)
@given(st.integers(0, 2**32), st.sampled_from((FAST, Profile(), replace(FAST, detect_multiplier=5))))
def test_two_ends_come_up_and_stay_up(seed: int, profile: Profile) -> None:
    link = Link(profile, FAST, seed=seed)
    link.run(5)
    assert link.states == [State.UP, State.UP]
    # Each end goes from Down to Up, at most by way of Init.  That makes 4 changes; 1 more is a margin.
    assert len(link.changes) <= 5, link.changes
    settled = len(link.changes)
    link.run(20)
    assert len(link.changes) == settled


def test_a_failure_is_detected_within_the_detection_time() -> None:
    for seed in range(50):
        link = Link(FAST, FAST, seed=seed)
        link.run(5 + seed / 500)  # so that the end dies at various moments between two packets
        link.dead.add(1)
        died = link.now
        link.run(1)
        at, who, change = link.changes[-1]
        assert (who, change.new, change.diagnostic) == (0, State.DOWN, Diagnostic.DETECTION_TIME_EXPIRED)
        # The detection time of 3 x 50 ms runs from the last packet, which came up to 50 ms before.
        assert 0.099 <= at - died <= 0.152, f"seed {seed}"


def test_the_larger_interval_of_both_ends_applies() -> None:
    link = Link(FAST, replace(FAST, receive_interval=0.5))  # jitter shortens each interval by up to 25 %
    link.run(5)
    before = link.sent[0]
    link.run(60)
    assert link.states == [State.UP, State.UP]
    assert 120 <= link.sent[0] - before <= 160, "one packet each 0.375 to 0.5 s"
    assert link.ends[1].detection_time == 1.5  # three intervals


def test_admin_down_is_not_a_failure() -> None:
    link = Link(FAST, FAST)
    link.run(5)
    link.perform(0, link.ends[0].set_admin_down(link.now))
    link.run(0.01)
    change = link.changes[-1][2]
    assert change == Changed(State.UP, State.DOWN, Diagnostic.NEIGHBOR_DOWN, peer_admin_down=True)
    assert not change.path_failed, "RFC 5882 §4.2: the path is as good as before"
    link.run(5)
    assert link.states == [State.ADMIN_DOWN, State.DOWN]


def test_a_passive_end_waits_for_the_first_packet() -> None:
    quiet = replace(FAST, passive=True)
    link = Link(quiet, quiet)
    link.run(30)
    assert link.sent == [0, 0]
    link = Link(quiet, FAST)
    link.run(5)
    assert link.states == [State.UP, State.UP]


def test_intervals_change_without_a_flap() -> None:
    link = Link(FAST, FAST)
    link.run(5)
    settled = len(link.changes)
    for profile in (Profile(transmit_interval=1.0, receive_interval=1.0), FAST, Profile()):
        link.ends[0].change(profile, link.now)
        link.run(20)
        assert link.ends[0].transmit_interval == pytest.approx(max(profile.transmit_interval, 0.05))
    assert len(link.changes) == settled


def test_loss_below_the_multiplier_is_no_failure() -> None:
    link = Link(replace(FAST, detect_multiplier=10), replace(FAST, detect_multiplier=10), loss=0.05)
    link.run(5)
    settled = len(link.changes)
    link.run(600)
    assert link.states == [State.UP, State.UP]
    assert len(link.changes) == settled


def test_a_packet_without_our_discriminator_does_not_end_a_session() -> None:
    """Such a packet is valid in these two states, but any host on the link can forge it."""
    link = Link(FAST, FAST)
    link.run(5)
    for state in (State.DOWN, State.ADMIN_DOWN):
        forged = ControlPacket(
            state=state, detect_mult=3, my_discriminator=9, your_discriminator=0, desired_min_tx_us=50_000,
            required_min_rx_us=50_000,
        )  # fmt: skip
        assert link.ends[0].handle(forged, link.now) == []
    assert link.states == [State.UP, State.UP]


def test_a_restarted_peer_comes_up_again() -> None:
    link = Link(FAST, FAST)
    link.run(5)
    link.ends[1] = Session(FAST, 77, rng=random.Random(5), now=link.now)  # 77 is its new discriminator
    link.run(5)
    assert link.states == [State.UP, State.UP]
    assert link.ends[0].remote_discr == 77


@pytest.mark.parametrize(
    ("field", "value"),
    [("transmit_interval", 0.009), ("receive_interval", 61), ("detect_multiplier", 1), ("minimum_ttl", 255)],
)
def test_a_value_just_out_of_range_is_refused_with_its_field(field: str, value: float) -> None:
    """Intervals may be 0.01 to 60 s, the multiplier 2 to 255, and the TTL 1 to 254."""
    with pytest.raises(ValueError, match=f"^{field}: "):
        replace(FAST, **{field: value})  # type: ignore[arg-type]
