"""Tests the acks with which a member replies to pings, and what else travels in their packets.

`start_core` returns the protocol of the member "me" at 10.0.0.1:7946, without I/O.  `add_members` lets it
know others, at 10.0.0.2 and so on.  `handle_packet` takes messages, their source (`SENDER`, 10.9.9.9) and the
time.  `find_sent(Type, effects)` lists receiver and content of each sent message of a type, `sent_messages`
of all types.  The number in `Alive` and `Dead` is the member's incarnation, the version of its state;
`Dead(1, "x", "y")` means that y declares x dead, and `Dead(1, "x", "x")` that x leaves.  `Ping` has a
sequence number, the target's name ("" for any), and optionally the sender's address, port and name.  A known
member's ack carries queued gossip (*broadcasts*) or a dead message at most once in 0.5 s.  A `Delegate` has
the application's hooks.
"""

from ipaddress import IPv6Address
from typing import Any

import pytest

from memberlist.delegate import Delegate
from memberlist.effects import SendPacket
from memberlist.wire.codec import MAX_USER_STATE
from memberlist.wire.messages import Ack, Alive, Dead, IndirectPing, Ping
from tests.memberlist.one_core import SENDER, add_members, find_sent, sent_messages, start_core


def test_the_answer_goes_to_the_address_in_the_ping() -> None:
    core = start_core()
    ping = Ping(7, "me", bytes((10, 0, 0, 2)), 7000, "x")
    assert core.handle_packet([ping], SENDER, 1.0) == [SendPacket(("10.0.0.2", 7000), (Ack(7),))]
    assert core.handle_packet([Ping(8, "me")], SENDER, 1.0) == [SendPacket(SENDER, (Ack(8),))]
    assert core.handle_packet([Ping(9, "")], SENDER, 1.0) == [SendPacket(SENDER, (Ack(9),))]


def test_a_ping_for_another_name_is_not_answered() -> None:
    assert start_core().handle_packet([Ping(7, "other")], SENDER, 1.0) == []


def test_three_pings_in_one_datagram_are_three_answers() -> None:
    effects = start_core().handle_packet([Ping(seq, "me") for seq in (1, 2, 3)], SENDER, 1.0)
    assert [ack.seq_no for _, ack in find_sent(Ack, effects)] == [1, 2, 3]


def test_broadcasts_are_piggybacked_on_some_answers() -> None:
    """A broadcast is sent only a few times.  A member that pings often would otherwise get all of them."""
    core = add_members(start_core(), "x")
    core.handle_packet([Alive(1, "y", bytes((10, 0, 0, 3)), 7946)], SENDER, 1.0)
    ping = Ping(1, "me", bytes((10, 0, 0, 2)), 7946, "x")
    assert [type(m) for _, m in sent_messages(core.handle_packet([ping], SENDER, 1.0))] == [Ack, Alive]
    assert [type(m) for _, m in sent_messages(core.handle_packet([ping], SENDER, 1.1))] == [Ack]
    assert [type(m) for _, m in sent_messages(core.handle_packet([ping], SENDER, 1.6))] == [Ack, Alive]


def test_a_dead_member_that_pings_learns_that_it_is_dead() -> None:
    """Without this message it would never refute, because dead members get no probes."""
    ping = Ping(1, "me", bytes((10, 0, 0, 2)), 7946, "x")
    elsewhere = Ping(1, "me", bytes((10, 0, 0, 9)), 7946, "x")
    for dead in (Dead(1, "x", "x"), Dead(1, "x", "y")):
        core = add_members(start_core(), "x", "y")
        core.handle_packet([dead], SENDER, 1.0)
        assert core.table.members["x"].is_dead_or_left
        assert sent_messages(core.handle_packet([ping], SENDER, 1.0)) == [
            ("10.0.0.2", Ack(1)),
            ("10.0.0.2", Dead(1, "x", "me")),
        ]
        assert sent_messages(core.handle_packet([ping], SENDER, 1.4)) == [("10.0.0.2", Ack(1))], (
            "not every time"
        )
        replies = [message for _, message in sent_messages(core.handle_packet([elsewhere], SENDER, 2.0))]
        if dead.sender == "x":
            assert Dead(1, "x", "me") in replies, "a member that has left may return from another address"
        else:
            assert Dead(1, "x", "me") not in replies, "the name of a dead member stays with its address"


def test_an_observer_does_not_send_dead_messages() -> None:
    """A member with `observe` only shows the cluster, and must not influence it."""
    core = add_members(start_core(observe=True), "x")
    core.handle_packet([Dead(1, "x", "x")], SENDER, 1.0)
    ping = Ping(1, "me", bytes((10, 0, 0, 2)), 7946, "x")
    accusers = [message.sender for _, message in find_sent(Dead, core.handle_packet([ping], SENDER, 1.0))]
    assert "me" not in accusers


def test_the_delegates_payload_is_sent_with_the_answer() -> None:
    class Payload(Delegate):
        def ack_payload(self) -> bytes:
            return b"pl"

    effects = start_core(Payload()).handle_packet([Ping(7, "me")], SENDER, 1.0)
    assert find_sent(Ack, effects) == [("10.9.9.9", Ack(7, b"pl"))]


@pytest.mark.parametrize("wrong", ["text", 5, [5], ["text"], [bytes(2000)], bytes(MAX_USER_STATE + 1)])
def test_invalid_return_values_of_a_delegate_are_ignored(wrong: Any) -> None:
    class Mistaken(Delegate):  # for each hook, `wrong` has the wrong type or is too large
        def ack_payload(self) -> bytes | None:
            return wrong  # type: ignore[no-any-return]

        def broadcasts(self, overhead: int, limit: int) -> list[bytes]:
            return wrong  # type: ignore[no-any-return]

        def local_state(self, join: bool) -> bytes:
            return wrong  # type: ignore[no-any-return]

    core = start_core(Mistaken())
    effects = core.handle_packet([Ping(7, "me")], SENDER, 1.0)
    assert sent_messages(effects) == [("10.9.9.9", Ack(7))]
    assert core.local_state(join=True).user_state == b""


def test_a_packet_stays_within_the_buffer_size() -> None:
    core = start_core(udp_buffer_size=1400)
    for number in range(60):
        core.handle_packet([Alive(1, f"node-{number:03}", bytes((10, 0, 1, number)), 7946)], SENDER, 1.0)
    (effect,) = core.handle_packet([Ping(7, "me")], SENDER, 1.0)
    assert isinstance(effect, SendPacket)
    sizes = [len(part) for part in effect.parts if isinstance(part, bytes)]
    # The parts in bytes are the 60 queued broadcasts, as far as they fit.  Each has a 2-byte length field.
    assert 1200 < sum(2 + size for size in sizes) <= 1400


@pytest.mark.parametrize(("address", "port"), [(b"odd", 7946), (bytes((10, 0, 0, 7)), 0)])
def test_a_ping_with_an_invalid_address_is_answered_at_its_source(address, port) -> None:
    effects = start_core().handle_packet([Ping(7, "me", address, port, "x")], SENDER, 1.0)
    assert [effect.to for effect in effects] == [SENDER]


@pytest.mark.parametrize(
    ("target", "port", "pinged"),
    [
        pytest.param(bytes((10, 0, 0, 7)), 1234, [("10.0.0.7", 1234)], id="its port"),
        pytest.param(bytes((10, 0, 0, 7)), 0, [("10.0.0.7", 7946)], id="without a port, the own one"),
        pytest.param(IPv6Address("::ffff:10.0.0.7").packed, 1234, [("10.0.0.7", 1234)], id="IPv4-mapped"),
        pytest.param(b"odd", 1234, [], id="an invalid address"),
    ],
)
def test_an_indirect_ping_goes_to_its_target(target, port, pinged) -> None:
    effects = start_core().handle_packet([IndirectPing(7, target, port, "x", nack=False)], SENDER, 1.0)
    assert [effect.to for effect in effects] == pinged
