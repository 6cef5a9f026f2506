"""Tests SWIM's probes: a ping, after 0.5 s indirect pings and a TCP ping, and after 1 s a suspicion.

`start_core` returns the protocol of the member "me" at 10.0.0.1, without I/O.  `add_members` lets it know
others, which it probes in random order, one a second.  Packets come from `SENDER`, 10.9.9.9.
`run_timers(core, start, end)` lets virtual time pass, and returns the effects.  `find_sent(Type, effects)`
lists receiver and content of each sent message of a type.  Up to three other members (*helpers*) ping
indirectly, and send a *nack* if they fail too.  The health score starts at 0, the best; each missing nack
adds 1, and an answered probe subtracts 1.  A score of N makes a probe last N + 1 seconds.  `run_until_probe`
returns the time, the ping and the effects of the next probe.  `Suspect(1, "x", "y")` means that y suspects x
in its incarnation (version) 1; x refutes that by an `Alive` with a higher one.
"""

import pytest

from memberlist.delegate import Delegate
from memberlist.effects import Notify, StartStreamPing
from memberlist.events import Event, Node
from memberlist.wire.messages import Ack, Alive, Dead, IndirectPing, Nack, Ping, State, Suspect
from tests.memberlist.one_core import (
    SENDER,
    add_members,
    find_sent,
    run_timers,
    run_until_probe,
    sent_messages,
    start_core,
)


def test_an_answered_probe_improves_our_health_and_suspects_nobody() -> None:
    core = add_members(start_core(), "x")
    core.health.adjust(1)
    now, ping, _ = run_until_probe(core)
    assert ping == Ping(ping.seq_no, "x", bytes((10, 0, 0, 1)), 7946, "me")
    assert core.handle_packet([Ack(ping.seq_no)], SENDER, now + 0.01) == []
    assert core.health.score == 0
    assert find_sent(Suspect, run_timers(core, now, now + 0.95)) == []


def test_the_application_gets_the_round_trip_time_and_the_payload_of_an_ack() -> None:
    completed: list[tuple[str, float, bytes | None]] = []

    class Pings(Delegate):
        def ping_complete(self, node: Node, rtt: float, payload: bytes | None) -> None:
            completed.append((node.name, rtt, payload))

    core = add_members(start_core(Pings()), "x")
    now, ping, _ = run_until_probe(core)
    core.handle_packet([Ack(ping.seq_no, b"pl")], SENDER, now + 0.25)
    ((name, rtt, payload),) = completed
    assert (name, round(rtt, 6), payload) == ("x", 0.25, b"pl")


def test_a_silent_member_is_pinged_indirectly_then_suspected() -> None:
    core = add_members(start_core(), "x", "a", "b", "c", "d")
    now, ping, _ = run_until_probe(core)
    after_timeout = run_timers(core, now, now + 0.5)
    indirect = find_sent(IndirectPing, after_timeout)
    assert len(indirect) == 3
    assert {(m.seq_no, m.node, m.nack) for _, m in indirect} == {(ping.seq_no, ping.node, True)}
    (stream,) = [e for e in after_timeout if isinstance(e, StartStreamPing)]
    assert (stream.ping.seq_no, stream.deadline_at) == (ping.seq_no, now + 1.0)
    effects = run_timers(core, now + 0.5, now + 1.0)
    events = [e.event for e in effects if isinstance(e, Notify)]
    assert [type(event).__name__ for event in events] == ["Suspected"]
    assert core.table.members[ping.node].state is State.SUSPECT
    assert core.health.score == 3, "three nacks were to come and none did"


def test_all_nacks_leave_our_health_alone() -> None:
    core = add_members(start_core(), "x", "a", "b", "c")
    now, ping, _ = run_until_probe(core)
    run_timers(core, now, now + 0.5)
    for _ in range(3):
        core.handle_packet([Nack(ping.seq_no)], SENDER, now + 0.9)
    run_timers(core, now + 0.9, now + 1.0)
    assert core.health.score == 0
    assert core.table.members[ping.node].state is State.SUSPECT


def test_a_failed_probe_among_members_without_nack_support_adds_one_to_the_score() -> None:
    # These members know protocol versions 1 to 2.  TCP pings need 3, and nacks 4.
    core = add_members(start_core(), "x", "a", vsn=bytes((1, 2, 2, 0, 0, 0)))
    now, _, _ = run_until_probe(core)
    effects = run_timers(core, now, now + 1.0)
    assert [m.nack for _, m in find_sent(IndirectPing, effects)] == [False]
    assert [e for e in effects if isinstance(e, StartStreamPing)] == [], "it does not answer TCP pings"
    assert core.health.score == 1


@pytest.mark.parametrize("when", [0.2, 0.7, 0.99])
def test_an_ack_at_any_time_before_the_deadline_keeps_the_member_alive(when: float) -> None:
    core = add_members(start_core(), "x", "a")
    now, ping, _ = run_until_probe(core)
    run_timers(core, now, now + when)
    core.handle_packet([Ack(ping.seq_no)], SENDER, now + when)
    run_timers(core, now + when, now + 1.0)
    assert core.table.members[ping.node].state is State.ALIVE


def test_an_answered_tcp_ping_keeps_a_member_alive() -> None:
    core = add_members(start_core(), "x")
    now, ping, _ = run_until_probe(core)
    run_timers(core, now, now + 0.5)
    core.stream_acked(ping.seq_no, now + 0.5)  # the reply to the TCP ping
    run_timers(core, now + 0.5, now + 1.0)
    assert core.table.members["x"].state is State.ALIVE


def test_without_tcp_pings_it_is_suspected() -> None:
    core = add_members(start_core(tcp_pings=False), "x")
    now, _, _ = run_until_probe(core)
    effects = run_timers(core, now, now + 1.0)
    assert [e for e in effects if isinstance(e, StartStreamPing)] == []
    assert core.table.members["x"].state is State.SUSPECT


def test_bad_health_delays_the_suspicion_but_not_the_indirect_pings() -> None:
    core = add_members(start_core(), "x", "a")
    core.health.adjust(1)
    now, ping, _ = run_until_probe(core)
    assert find_sent(IndirectPing, run_timers(core, now, now + 0.5)) != []
    run_timers(core, now + 0.5, now + 1.9)
    assert core.table.members[ping.node].state is State.ALIVE
    run_timers(core, now + 1.9, now + 2.0)
    assert core.table.members[ping.node].state is State.SUSPECT


def test_a_failed_probe_does_not_delay_the_next_one() -> None:
    """The next probe starts on time.  hashicorp/memberlist skips it."""
    # `awareness_max=1` keeps the health score at 0.
    core = add_members(start_core(awareness_max=1), "x", "a")
    now, _, _ = run_until_probe(core)
    assert len(find_sent(Ping, run_timers(core, now, now + 3.0))) == 3


def test_a_suspect_gets_the_suspicion_with_the_ping() -> None:
    core = add_members(start_core(), "x")
    core.handle_packet([Suspect(1, "x", "y")], SENDER, 0.0)
    core.broadcasts.prune(0)  # so that no queued gossip rides on the ping
    _, ping, effects = run_until_probe(core)
    assert [m for _, m in sent_messages(effects)] == [ping, Suspect(1, "x", "me")]


def test_a_suspect_answers_with_its_refutation() -> None:
    core = add_members(start_core(), "x")
    effects = core.handle_packet([Ping(7, "me"), Suspect(1, "me", "x")], SENDER, 1.0)
    effects += core.handle_packet([Ping(8, "me")], SENDER, 1.0)
    assert ("10.9.9.9", Alive(2, "me", bytes((10, 0, 0, 1)), 7946)) in sent_messages(effects)
    assert core.health.score == 1  # having to refute raises the score


def test_a_pause_of_our_process_is_not_held_against_the_member() -> None:
    core = add_members(start_core(), "x")
    now, _, _ = run_until_probe(core)
    core.tick(now + 60.0)  # a late tick extends the deadlines by the delay
    run_timers(core, now + 60.0, now + 60.45)
    assert core.table.members["x"].state is State.ALIVE
    assert core.late_count == 1  # deadlines that were handled late


def test_unread_packets_hold_back_the_fast_failure_detector_but_not_swim() -> None:
    """`watch` adds a detector that would report x as `Unreachable`.  `drained=False`: unread packets."""
    core, now = add_members(start_core(watch=True), "x"), 0.0
    events: list[Event] = []
    while now < 10.0:
        now = max(now + 0.01, core.next_deadline())
        events += [e.event for e in core.tick(now, drained=False) if isinstance(e, Notify)]
    assert [type(event).__name__ for event in events] == ["Suspected", "Died"]


def test_replies_to_other_probes_do_not_count() -> None:
    core = add_members(start_core(), "x", "a")
    core.handle_packet([Nack(1)], SENDER, 0.0)  # no probe runs yet
    core.stream_acked(1, 0.0)
    now, ping, _ = run_until_probe(core)
    run_timers(core, now, now + 0.5)
    core.handle_packet([Ack(ping.seq_no + 1), Nack(ping.seq_no + 1)], SENDER, now + 0.5)
    core.stream_acked(ping.seq_no + 1, now + 0.5)
    run_timers(core, now + 0.5, now + 1.0)
    assert (core.node(ping.node).state, core.health.score) == (State.SUSPECT, 1)
    assert (core.prober.started_count, core.prober.failed_count) == (2, 1)  # the next probe has begun


def test_only_direct_acks_measure_the_round_trip_time() -> None:
    for delay, expected in ((0.25, 0.25), (0.75, 0)):  # after 0.5 s, the ack may come through a helper
        core = add_members(start_core(), "x")
        now, ping, _ = run_until_probe(core)
        run_timers(core, now, now + delay)
        core.handle_packet([Ack(ping.seq_no)], SENDER, now + delay)
        assert core.table.members["x"].rtt == pytest.approx(expected)


def test_the_probe_of_a_member_that_has_left_ends_and_no_suspect_is_asked_to_help() -> None:
    core = add_members(start_core(), "x", "y", "z")
    now, ping, _ = run_until_probe(core)
    core.handle_packet([Dead(1, ping.node, ping.node)], SENDER, now)  # the member leaves
    assert find_sent(IndirectPing, run_timers(core, now, now + 0.9)) == []
    now, ping, _ = run_until_probe(core)
    core.handle_packet([Suspect(1, name, "a") for name in "xyz" if name != ping.node], SENDER, now)
    assert find_sent(IndirectPing, run_timers(core, now, now + 0.9)) == []


def test_a_member_in_its_grace_period_after_an_outage_is_not_suspected() -> None:
    core = add_members(start_core(), "x")
    now, _, _ = run_until_probe(core)
    core.table.members["x"].grace_period_until = now + 0.1  # covers each probe that starts before then
    run_timers(core, now, now + 1.0)
    assert core.node("x").state is State.ALIVE
