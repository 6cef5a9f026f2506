"""Tests that no received message, however strange, causes an exception in a member.

Hypothesis sends a sequence of messages, with a pause before each, to the protocol core of the member "me",
which knows x and y.  Names, numbers and addresses come from a few valid and invalid values.  The core does no
I/O: it returns effects, such as packets to send.  `watch` turns on its fast failure detector.  The number in
a message is a sequence number or, in `Suspect`, `Dead` and `Alive`, the version of a member's state.  `Alive`
ends with metadata (at most 512 bytes) and six version bytes.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from memberlist.effects import SendPacket
from memberlist.wire.messages import (
    VSN,
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Nack,
    PacketMessage,
    Ping,
    State,
    Suspect,
    User,
)
from tests.memberlist.one_core import SENDER, add_members, sent_messages, start_core

names = st.sampled_from(["me", "x", "y", "", "stranger"])
u32 = st.sampled_from([0, 1, 2, 7, 2**31, 2**32 - 1])
addresses = st.sampled_from(
    [b"", b"\x0a\0\0\x01", b"\x0a\0\0\x02", bytes(16), b"abc", bytes(10) + b"\xff\xff\x01\x02\x03\x04"]
)
any_message = st.one_of(
    st.builds(Ping, u32, names, addresses, st.integers(0, 65535), names),
    st.builds(
        IndirectPing,
        u32,
        addresses,
        st.integers(0, 65535),
        names,
        st.booleans(),
        addresses,
        st.integers(0, 65535),
        names,
    ),
    st.builds(Ack, u32, st.sampled_from([None, b"", b"x"])),
    st.builds(Nack, u32),
    st.builds(Suspect, u32, names, names),
    st.builds(Dead, u32, names, names),
    st.builds(
        Alive,
        u32,
        names,
        addresses,
        st.integers(0, 65535),
        st.sampled_from([None, b"m", bytes(513)]),
        st.sampled_from([VSN, b"", b"\x01", bytes(6)]),
    ),
    st.builds(User, st.binary(max_size=5)),
)


@settings(max_examples=150)
@given(st.lists(st.tuples(any_message, st.floats(0, 0.5)), max_size=60), st.booleans())
def test_no_message_breaks_a_core(steps: list[tuple[PacketMessage, float]], watch: bool) -> None:
    core, now = add_members(start_core(watch=watch), "x", "y"), 0.0
    for message, wait in steps:
        now += wait
        effects = core.handle_packet([message], SENDER, now)
        while core.next_deadline() <= now:
            effects += core.tick(now)
        for effect in effects:
            if isinstance(effect, SendPacket):
                assert len(effect.parts) <= 127, "older Go members cannot read more"
                sent_messages([effect])  # raises if a part cannot be decoded
    assert core.table.me.state is State.ALIVE
    assert {node.name for node in core.members()} <= {"me", "x", "y", "stranger"}
