"""Tests to which members broadcasts are sent, and in which packets.

`start_core` returns the protocol of the member "me" at 10.0.0.1, without I/O.  `add_members` lets it know
others, at 10.0.0.2 and so on.  Packets come from `SENDER`, 10.9.9.9.  `run_timers(core, start, end)` lets
virtual time pass, and returns the effects.  `find_sent(Type, effects)` lists the receiver and the content of
each sent message of a type.  `sent_messages` does so for all types.  The number in `Alive`, `Suspect` and
`Dead` is the member's incarnation, the version of its state; `Dead(1, "x", "y")` means that y declares x
dead, and `Dead(1, "x", "x")` that x leaves.  A `Delegate` has the application's hooks.  A *broadcast* is a
queued message for all members, which gossip sends every 0.2 s; `broadcasts.prune(0)` empties the queue.
`probe_interval=0` turns pings off, which would carry broadcasts too, and `push_pull_interval=0` the exchange
of all state every 30 s.  A high `retransmit_mult` keeps a broadcast queued.  Incarnations start at 1.
"""

from itertools import pairwise
from typing import Any

import pytest

from memberlist.delegate import Delegate
from memberlist.effects import Notify, SendPacket
from memberlist.events import UserMessage
from memberlist.swim.urgent_broadcast import UrgentBroadcast
from memberlist.wire import codec
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import VSN, Ack, Alive, Dead, PacketMessage, Ping, Suspect, User
from tests.memberlist.one_core import SENDER, add_members, find_sent, run_timers, sent_messages, start_core


def test_a_broadcast_is_sent_a_limited_number_of_times() -> None:
    core = add_members(start_core(probe_interval=0), "a", "b", "c", "d", "e")
    core.handle_packet([Alive(2, "a", bytes((10, 0, 0, 2)), 7946)], SENDER, 1.0)
    effects = run_timers(core, 1.0, 10.0)
    # `retransmit_mult` is 4, and 7 is the number of members plus one.
    assert len(find_sent(Alive, effects)) == 4, "4 * ceil(log10(7)) transmissions"
    assert core.next_deadline() > 10.0, "and nothing to wake up for"


def test_a_round_of_gossip_goes_to_three_members() -> None:
    core = add_members(start_core(probe_interval=0, retransmit_mult=20), "a", "b", "c", "d", "e")
    core.handle_packet([Alive(2, "a", bytes((10, 0, 0, 2)), 7946)], SENDER, 1.0)
    for now in (1.5, 2.0):
        receivers = [to for to, _ in find_sent(Alive, core.tick(now))]
        assert len(receivers) == len(set(receivers)) == 3


def test_gossip_goes_to_recently_dead_members_but_not_to_those_that_left() -> None:
    def gossip_receivers(now: float, news: PacketMessage) -> set[str]:
        core = add_members(start_core(probe_interval=0, retransmit_mult=20), "dead")
        core.handle_packet([Alive(1, "gone", bytes((10, 0, 0, 8)), 7946)], SENDER, 0.0)
        core.handle_packet([Dead(1, "dead", "y"), Dead(1, "gone", "gone")], SENDER, 0.0)
        core.broadcasts.prune(0)
        core.handle_packet([news], SENDER, now)
        return {to for to, _ in sent_messages(run_timers(core, now, now + 0.5))} - {"10.0.0.7"}

    news = Alive(1, "new", bytes((10, 0, 0, 7)), 7946)  # queues a broadcast; "new" itself is not counted
    # The dead member, 10.0.0.2, gets gossip for 30 s.
    assert gossip_receivers(20.0, news) == {"10.0.0.2"}
    assert gossip_receivers(40.0, news) == set()


def test_a_checksum_is_sent_to_members_that_support_it() -> None:
    # The second byte is the member's highest protocol version.  Checksums need 5.
    for vsn, crc in ((VSN, True), (bytes((1, 4, 2, 0, 0, 0)), False)):
        core = add_members(start_core(probe_interval=0), "x", vsn=vsn)
        (effect,) = core.send_user(["x"], b"hello")
        assert effect == SendPacket(("10.0.0.2", 7946), (codec.encode(User(b"hello")),), crc)


def test_delegate_broadcasts_fill_the_rest_of_a_packet() -> None:
    class Chatty(Delegate):
        def broadcasts(self, overhead: int, limit: int) -> list[bytes]:
            return [b"u" * (limit - overhead)]

    core = add_members(start_core(Chatty(), probe_interval=0), "x")
    effects = run_timers(core, 1.0, 1.4)
    users = [message.payload for _, message in find_sent(User, effects)]
    assert users  # a packet has 1400 bytes; `limit` lacks its header of 2, and a message's `overhead` is 3
    assert all(len(payload) == 1400 - 2 - 3 for payload in users), "a packet, minus two headers"


def test_the_room_shrinks_with_label_and_encryption() -> None:
    core = start_core(label="blue", keyring=Keyring([bytes(16)]))
    assert core._piggyback.overhead() == 2 + len("blue") + 29, "the label with its header, and AES-GCM"
    core = start_core(keyring=Keyring([bytes(16)]), protocol_version=1)
    assert core._piggyback.overhead() == 45, "the older encryption also pads"
    # `verify_outgoing=False` turns the encryption of sent packets off.
    assert start_core(keyring=Keyring([bytes(16)]), verify_outgoing=False)._piggyback.overhead() == 0


def test_user_messages_reach_delegate_and_observers() -> None:
    received: list[bytes] = []

    class Inbox(Delegate):
        def notify_message(self, payload: bytes) -> None:
            received.append(payload)

    core = start_core(Inbox())
    effects = core.handle_packet([User(b"one"), User(b"two")], SENDER, 1.0)
    assert effects == [Notify(UserMessage(b"one")), Notify(UserMessage(b"two"))], "in their order"
    assert core.serve(User(b"three"), 1.0) == (None, [Notify(UserMessage(b"three"))])  # by TCP; no reply
    assert received == [b"one", b"two", b"three"]


def test_errors_of_a_delegate_do_not_reach_the_protocol(caplog: pytest.LogCaptureFixture) -> None:
    class Broken(Delegate):
        def __getattribute__(self, name: str) -> Any:
            raise RuntimeError("the application's mistake")

    core = add_members(start_core(Broken()), "x")
    assert find_sent(Ack, core.handle_packet([Ping(1, "me")], SENDER, 1.0)) == [("10.9.9.9", Ack(1))]
    assert core.local_state(join=True).user_state == b""  # the delegate's part of an exchange of state
    assert set(core.table.members) == {"me", "x"}
    assert "delegate_failed" in caplog.messages


def test_an_outdated_suspicion_is_answered_with_the_refutation() -> None:
    """The accuser x has missed the refutation, and gets it again.  A stranger has no known address."""
    core = add_members(start_core(), "x")
    core.handle_packet([Suspect(1, "me", "x")], SENDER, 1.0)  # "me" refutes it, with incarnation 2
    effects = core.handle_packet([Suspect(1, "me", "x")], SENDER, 2.0)
    assert find_sent(Alive, effects) == [("10.0.0.2", Alive(2, "me", bytes((10, 0, 0, 1)), 7946))]
    assert core.handle_packet([Suspect(1, "me", "stranger")], SENDER, 2.0) == []
    assert core.table.me.incarnation == 2


def test_a_stream_of_urgent_broadcasts_is_rate_limited_but_never_postponed() -> None:
    """`start` replaces the message, and `tick` returns it when it is due: a new one at most every 0.2 s."""
    urgent = UrgentBroadcast()
    for _ in range(5):  # further starts before the first send must not delay it
        urgent.start(b"first", 10.0)
    sent = []
    now = 10.0
    for _ in range(100):
        if (message := urgent.tick(now)) is not None:
            sent.append((round(now - 10, 2), message))
        now += 0.01
        urgent.start(b"again", now)
    assert sent[0] == (0.0, b"first")
    times = [at for at, _ in sent]
    assert times[1] <= 0.21
    assert len(sent) <= 1 + 5  # the first, and five more in this second
    assert all(later - earlier >= 0.19 for earlier, later in pairwise(times))


class WithoutBroadcasts(Delegate):
    def node_meta(self, limit: int) -> bytes:
        return b"meta"


class WithBroadcasts(Delegate):
    def broadcasts(self, overhead: int, limit: int) -> list[bytes]:
        return [b"x"]


def test_gossip_stops_unless_the_delegate_may_have_messages() -> None:
    settings: dict[str, Any] = {"probe_interval": 0, "push_pull_interval": 0}
    for delegate in (None, WithoutBroadcasts()):
        core = add_members(start_core(delegate, **settings), "x")
        assert core.next_deadline() > 1e9  # never
        assert not find_sent(User, run_timers(core, 0.0, 1.0))
    patched = WithoutBroadcasts()  # the hook may also be set on the instance
    patched.broadcasts = lambda overhead, limit: [b"x"]  # type: ignore[method-assign]
    for delegate in (WithBroadcasts(), patched):
        core = add_members(start_core(delegate, **settings), "x")
        assert core.next_deadline() <= 1e9
        assert find_sent(User, run_timers(core, 0.0, 1.0))
