"""Tests the pings that a member sends for another one, which cannot reach the target itself (SWIM).

The member that is asked, the *helper*, pings the target with a sequence number of its own, and passes the ack
on with the number of the request.  Without an ack after 0.4 s it sends a *nack* ("no reply yet"), which shows
the requester that its own network works.  After 0.5 s, the probe timeout, the helper forgets the request.  In
`REQUEST`, number 77, 10.0.0.2 asks for a ping to x at 10.0.0.5, and wants a nack.  `start_core` returns the
protocol of the member "me" at 10.0.0.1, without I/O.  Packets come from `SENDER`, 10.9.9.9.
`handle_packet(messages, sender, now)` and `run_timers(core, start, end)`, which lets virtual time pass,
return effects, such as packets to send.  `find_sent(Type, effects)` lists the receiver and the content of
each sent message of a type.
"""

from memberlist.effects import SendPacket
from memberlist.swim.indirect_ping import MAX_PENDING, IndirectPings
from memberlist.wire.messages import Ack, IndirectPing, Nack, Ping
from tests.memberlist.one_core import SENDER, find_sent, run_timers, start_core

# The number; the target's address, port and name; "wants a nack"; the requester's address, port and name.
REQUEST = IndirectPing(77, bytes((10, 0, 0, 5)), 7946, "x", True, bytes((10, 0, 0, 2)), 7946, "asker")


def test_an_indirect_ping_is_forwarded_and_answered() -> None:
    core = start_core()
    ((to, ping),) = find_sent(Ping, core.handle_packet([REQUEST], SENDER, 1.0))
    assert (to, ping.node, ping.source_node) == ("10.0.0.5", "x", "me")
    # The payload of the target's ack is not passed on.
    effects = core.handle_packet([Ack(ping.seq_no, b"pl")], SENDER, 1.1)
    assert effects == [SendPacket(("10.0.0.2", 7946), (Ack(77),))]
    assert core.handle_packet([Ack(ping.seq_no)], SENDER, 1.1) == [], "once"


def test_a_nack_comes_in_time_and_a_late_answer_is_still_forwarded() -> None:
    core = start_core()
    ((_, ping),) = find_sent(Ping, core.handle_packet([REQUEST], SENDER, 1.0))
    # The request came at 1.0, so the nack is due at 1.4, and an ack counts until 1.5.
    assert run_timers(core, 1.0, 1.39) == []
    assert find_sent(Nack, run_timers(core, 1.39, 1.4)) == [("10.0.0.2", Nack(77))]
    assert find_sent(Ack, core.handle_packet([Ack(ping.seq_no)], SENDER, 1.45)) == [("10.0.0.2", Ack(77))]
    # This request expires at 2.5.
    ((_, late),) = find_sent(Ping, core.handle_packet([REQUEST], SENDER, 2.0))
    run_timers(core, 2.0, 2.5)
    assert core.handle_packet([Ack(late.seq_no)], SENDER, 2.6) == []


def test_the_number_of_indirect_pings_is_limited() -> None:
    relays = IndirectPings(0.5)  # the probe timeout
    # `add` takes the helper's sequence number, the request's, and the requester.  False means "full".
    accepted = [relays.add(n, n, SENDER, nack=True, now=0.0) for n in range(MAX_PENDING + 5)]
    assert accepted.count(True) == len(relays) == MAX_PENDING
    relays.tick(1.0)
    assert len(relays) == 0
