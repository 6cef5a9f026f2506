"""Tests the pings that a member sends for another one, which cannot reach the target itself (SWIM).

In `REQUEST`, 10.0.0.2 asks for a ping to x at 10.0.0.5, and wants a nack if x does not reply.  `start_core`
returns the protocol of the member "me" at 10.0.0.1, without I/O.  Packets come from `SENDER`, 10.9.9.9.
`run_timers(core, start, end)` lets virtual time pass, and returns the effects.  `find_sent(Type, effects)`
lists the receiver and the content of each sent message of a type.
"""

from memberlist.effects import SendPacket
from memberlist.swim.indirect_ping import MAX_PENDING, IndirectPings
from memberlist.wire.messages import Ack, IndirectPing, Nack, Ping
from tests.memberlist.one_core import SENDER, find_sent, run_timers, start_core

REQUEST = IndirectPing(77, bytes((10, 0, 0, 5)), 7946, "x", True, bytes((10, 0, 0, 2)), 7946, "asker")


def test_an_indirect_ping_is_forwarded_and_answered() -> None:
    core = start_core()
    ((to, ping),) = find_sent(Ping, core.handle_packet([REQUEST], SENDER, 1.0))
    assert (to, ping.node, ping.source_node) == ("10.0.0.5", "x", "me")
    effects = core.handle_packet([Ack(ping.seq_no, b"pl")], SENDER, 1.1)
    assert effects == [SendPacket(("10.0.0.2", 7946), (Ack(77),))]
    assert core.handle_packet([Ack(ping.seq_no)], SENDER, 1.1) == [], "once"


def test_a_nack_comes_in_time_and_a_late_answer_is_still_forwarded() -> None:
    core = start_core()
    ((_, ping),) = find_sent(Ping, core.handle_packet([REQUEST], SENDER, 1.0))
    assert run_timers(core, 1.0, 1.39) == []
    assert find_sent(Nack, run_timers(core, 1.39, 1.4)) == [("10.0.0.2", Nack(77))]
    assert find_sent(Ack, core.handle_packet([Ack(ping.seq_no)], SENDER, 1.45)) == [("10.0.0.2", Ack(77))]
    ((_, late),) = find_sent(Ping, core.handle_packet([REQUEST], SENDER, 2.0))
    run_timers(core, 2.0, 2.5)
    assert core.handle_packet([Ack(late.seq_no)], SENDER, 2.6) == []


def test_the_number_of_indirect_pings_is_limited() -> None:
    relays = IndirectPings(0.5)
    accepted = [relays.add(n, n, SENDER, nack=True, now=0.0) for n in range(MAX_PENDING + 5)]
    assert accepted.count(True) == len(relays) == MAX_PENDING
    relays.tick(1.0)
    assert len(relays) == 0
