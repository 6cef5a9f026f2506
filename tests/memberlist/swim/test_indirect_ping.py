"""Tests the pings that a member sends for other members."""

from memberlist.effects import SendPacket
from memberlist.swim.indirect_ping import MAX_PENDING, IndirectPings
from memberlist.wire.messages import Ack, IndirectPing, Nack, Ping
from tests.memberlist.one_core import SENDER, make, only, run

ASK = IndirectPing(77, bytes((10, 0, 0, 5)), 7946, "x", True, bytes((10, 0, 0, 2)), 7946, "asker")


def test_an_indirect_ping_is_forwarded_and_answered() -> None:
    core = make()
    ((to, ping),) = only(Ping, core.handle_packet([ASK], SENDER, 1.0))
    assert (to, ping.node, ping.source_node) == ("10.0.0.5", "x", "me")
    effects = core.handle_packet([Ack(ping.seq_no, b"pl")], SENDER, 1.1)
    assert effects == [SendPacket(("10.0.0.2", 7946), (Ack(77),))]
    assert core.handle_packet([Ack(ping.seq_no)], SENDER, 1.1) == [], "once"


def test_a_nack_comes_in_time_and_a_late_answer_is_still_forwarded() -> None:
    core = make()
    ((_, ping),) = only(Ping, core.handle_packet([ASK], SENDER, 1.0))
    assert run(core, 1.0, 1.39) == []
    assert only(Nack, run(core, 1.39, 1.4)) == [("10.0.0.2", Nack(77))]
    assert only(Ack, core.handle_packet([Ack(ping.seq_no)], SENDER, 1.45)) == [("10.0.0.2", Ack(77))]
    ((_, late),) = only(Ping, core.handle_packet([ASK], SENDER, 2.0))
    run(core, 2.0, 2.5)
    assert core.handle_packet([Ack(late.seq_no)], SENDER, 2.6) == []


def test_the_number_of_indirect_pings_is_limited() -> None:
    relays = IndirectPings(0.5)
    carried = [relays.add(n, n, SENDER, nack=True, now=0.0) for n in range(MAX_PENDING + 5)]
    assert carried.count(True) == len(relays) == MAX_PENDING
    relays.tick(1.0)
    assert len(relays) == 0
