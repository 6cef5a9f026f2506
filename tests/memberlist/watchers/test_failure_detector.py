"""Tests the fast failure detector of the single member n0, without I/O.  test_simulation.py has clusters.

`start_detector(N)` returns n0, which knows n1 to nN at 10.0.1.1 and so on.  `core.tick` and `run_timers` let
virtual time pass.  `find_sent(Type, effects)` lists the receiver and the content of the sent messages of a
type.  `WatchedMember` is a watcher's state for one member: `AwaitingAck`, `IndirectCheck` (others ping it,
too), then `Suspected`, each with the time at which the silence began.  The default failover time is 0.1 s.
"""

import random
from collections import Counter
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from memberlist.config import Config
from memberlist.core import Core
from memberlist.effects import Effect, Notify, StartStreamPing
from memberlist.events import Left, Reachable, Unreachable
from memberlist.failover_time import Timing
from memberlist.swim.awareness import MAX_EXTENSIONS
from memberlist.testing import Simulation
from memberlist.watchers.detector import COALESCING, FailureDetector
from memberlist.watchers.host_monitor import HostReport, HostState
from memberlist.watchers.votes import MAX_DECISIONS_PER_CALL
from memberlist.watchers.watched import (
    MIN_MISSED_PINGS,
    PAUSE_LIFETIME,
    PAUSE_MARGIN,
    AwaitingAck,
    Evidence,
    IndirectCheck,
    PauseHistory,
    Suspected,
    WatchedMember,
)
from memberlist.wire.messages import Ack, Alive, Dead, IndirectPing, Ping, Suspect
from tests.memberlist.one_core import SENDER, find_sent, run_timers


def start_detector(
    others: int, probe_interval: float = 0, **settings: object
) -> tuple[Core, FailureDetector]:
    core = Core(
        Config.lan(name="n0", watch=True, probe_interval=probe_interval, push_pull_interval=0, **settings),
        address="10.0.0.1",
        port=7946,
        now=0.0,
        rng=random.Random(3),
    )
    core.start(0.0)
    for number in range(1, others + 1):
        core.handle_packet([Alive(1, f"n{number}", bytes((10, 0, 1, number)), 7946)], SENDER, 0.0)
    core.broadcasts.prune(0)  # drops the queued gossip
    run_timers(core, 0.0, 0.021)  # watchers are assigned 20 ms after a change
    assert core.detector is not None
    return core, core.detector


def watchers(detector: FailureDetector, name: str) -> list[str]:
    return detector._assignment.watchers(name, detector._table)


def ack_pings(core: Core, effects: Sequence[Effect], now: float) -> list[Ping]:
    """Answer all pings in these effects, and return the pings."""
    pings = [ping for _, ping in find_sent(Ping, effects)]
    for ping in pings:
        core.handle_packet([Ack(ping.seq_no)], SENDER, now)
    return pings


def reachability_events(effects: Sequence[object]) -> list[tuple[str, str]]:
    return [
        (type(effect.event).__name__, effect.event.node.name)
        for effect in effects
        if isinstance(effect, Notify) and isinstance(effect.event, Unreachable | Reachable)
    ]


# ------------------------------------------------------------------------------------ assignment


def test_all_members_compute_the_same_watchers() -> None:
    simulation = Simulation(seed=1, size=30, watch=True)
    simulation.run(1.0)
    watched: Counter[str] = Counter()
    for name in simulation.running:
        detector = simulation.hosts[name].core.detector
        assert detector is not None
        watched.update(detector.watched_names)
        for target in detector.watched_names:
            if len(detector.watched_names) > 1:
                assert name in watchers(detector, target)
    # Each member watches at least one other, so some members have more than three watchers.
    assert set(watched) == set(simulation.running)
    assert min(watched.values()) == 3
    orders = {
        tuple(watchers(detector, "n7"))
        for name in simulation.running
        if name != "n7" and (detector := simulation.hosts[name].core.detector) is not None
    }
    assert len(orders) == 1


def test_a_new_member_is_watched_soon() -> None:
    core, detector = start_detector(1)
    core.handle_packet([Alive(1, "new", bytes((10, 0, 2, 1)), 7946)], SENDER, 1.0)
    run_timers(core, 1.0, 1.03)
    assert set(detector.watched_names) == {"n1", "new"}


def test_a_member_is_watched_after_a_dead_message_but_not_after_it_has_left() -> None:
    core, detector = start_detector(2)
    core.handle_packet([Dead(1, "n2", "n1")], SENDER, 1.0)  # n1 says that n2 is dead
    run_timers(core, 1.0, 1.03)
    assert set(detector.watched_names) == {"n1", "n2"}, "n2 is reachable, so it is only a suspect"
    core.handle_packet([Dead(1, "n2", "n2")], SENDER, 1.03)  # n2 leaves
    run_timers(core, 1.03, 1.06)
    assert detector.watched_names == ("n1",)


# ------------------------------------------------------------------------------------ votes and pings


def test_two_of_three_watchers_make_a_member_unreachable() -> None:
    """n0 is not a watcher of this member.  It counts the votes of the watchers."""
    core, detector = start_detector(20)
    victim = next(name for name in core.table.members if name not in (*detector.watched_names, "n0"))
    first, second, _ = watchers(detector, victim)
    assert reachability_events(core.handle_packet([Suspect(1, victim, first)], SENDER, 1.0)) == []
    assert reachability_events(core.handle_packet([Suspect(1, victim, first)], SENDER, 1.0)) == [], (
        "the same again"
    )
    effects = core.handle_packet([Suspect(1, victim, second)], SENDER, 1.0)
    assert reachability_events(effects) == [("Unreachable", victim)]
    assert not core.table.members[victim].node().reachable
    back = core.handle_packet([Alive(2, victim, core.table.members[victim].addr, 7946)], SENDER, 1.5)
    assert reachability_events(back) == [("Reachable", victim)]


def test_suspicions_of_other_members_than_watchers_do_not_count() -> None:
    core, detector = start_detector(20)
    victim = next(name for name in core.table.members if name not in (*detector.watched_names, "n0"))
    others = [name for name in core.table.members if name not in (*watchers(detector, victim), victim)]
    effects = core.handle_packet([Suspect(1, victim, name) for name in (*others, "nobody")], SENDER, 1.0)
    assert reachability_events(effects) == []


def test_old_votes_do_not_count() -> None:
    core, detector = start_detector(20)
    victim = next(name for name in core.table.members if name not in (*detector.watched_names, "n0"))
    first, second, _ = watchers(detector, victim)
    core.handle_packet([Suspect(1, victim, first)], SENDER, 1.0)
    # A vote counts for 2.5 s, and not after the member has announced a higher incarnation (version).
    assert reachability_events(core.handle_packet([Suspect(1, victim, second)], SENDER, 4.0)) == []
    addr = core.table.members[victim].addr
    core.handle_packet([Alive(5, victim, addr, 7946)], SENDER, 5.0)
    assert (
        reachability_events(core.handle_packet([Suspect(4, victim, w) for w in (first, second)], SENDER, 5.0))
        == []
    )


def test_a_suspected_watcher_has_no_vote() -> None:
    """A watcher that has failed together with the member cannot vote, so its vote must not be needed."""
    core, detector = start_detector(20)
    names = [name for name in core.table.members if name not in (*detector.watched_names, "n0")]
    victim, failed_watcher = next(
        (a, w) for a in names for w in watchers(detector, a) if w in names and a not in watchers(detector, w)
    )
    other_watchers = [name for name in watchers(detector, victim) if name != failed_watcher]
    its_accuser = next(name for name in watchers(detector, failed_watcher) if name != victim)
    assert (
        reachability_events(core.handle_packet([Suspect(1, failed_watcher, its_accuser)], SENDER, 1.0)) == []
    )
    effects = core.handle_packet([Suspect(1, victim, other_watchers[0])], SENDER, 1.0)
    assert ("Unreachable", victim) in reachability_events(effects)


def test_a_member_that_answers_us_stays_reachable_although_its_only_other_watcher_votes() -> None:
    core, _ = start_detector(2)
    now = core.next_deadline()
    for _, ping in find_sent(Ping, core.tick(now)):
        core.handle_packet([Ack(ping.seq_no)], SENDER, now)
    assert reachability_events(core.handle_packet([Suspect(1, "n1", "n2")], SENDER, now)) == []


def test_pings_from_a_watched_member_replace_four_of_five_of_ours() -> None:
    core, _ = start_detector(1)
    now, pings = 1.0, 0
    run_timers(core, 0.03, 1.0)
    for _ in range(60):
        effects = core.handle_packet([Ping(1, "n0", bytes((10, 0, 1, 1)), 7946, "n1")], SENDER, now)
        pings += len(ack_pings(core, effects, now))
        while (at := core.next_deadline()) <= now + 0.08:
            pings += len(ack_pings(core, core.tick(at), at))
        now += 0.08
    assert 60 / 5 - 3 <= pings <= 60 / 5 + 3


def test_pings_due_soon_are_sent_after_a_received_packet() -> None:
    core, detector = start_detector(5)
    ack_pings(core, core.tick(core.next_deadline()), core.next_deadline())
    due = detector.next_deadline()
    early = due - COALESCING * 0.08
    assert not find_sent(Ping, core.handle_packet([Ack(1)], SENDER, early - 0.001))  # just any packet
    pings = ack_pings(core, core.handle_packet([Ack(1)], SENDER, early + 0.001), early + 0.001)
    assert {ping.node for ping in pings} == set(detector.watched_names)
    assert detector.next_deadline() == pytest.approx(early + 0.001 + (1 + COALESCING) * 0.08)


def test_overdue_pings_wait_for_the_next_tick() -> None:
    core, detector = start_detector(5)
    late = detector.next_deadline() + 0.3
    assert not find_sent(Ping, core.handle_packet([Ack(1)], SENDER, late))
    core.tick(late)
    assert core.late_count == 1  # the deadlines that this process has missed


def run_until_vote(core: Core, silent: str, lateness: float) -> tuple[float, int]:
    """Return the seconds from the first unanswered ping to the suspicion, and the number of missed pings.

    Each call of `tick` is `lateness` seconds late.
    """
    now, missed = 0.0, list[float]()
    while now < 30.0:
        now = core.next_deadline() + lateness
        sent = core.tick(now)
        if any(accusation.node == silent for _, accusation in find_sent(Suspect, sent)):
            return now - missed[0], len(missed)
        for _, ping in find_sent(Ping, sent):
            if ping.node == silent:
                missed.append(now)
            else:
                core.handle_packet([Ack(ping.seq_no)], SENDER, now + 0.001)
    raise AssertionError("never")


@pytest.mark.parametrize("lateness", [0.0, 0.03, 0.1, 0.3])
def test_a_late_process_still_suspects_a_silent_member(lateness: float) -> None:
    core, detector = start_detector(5)
    took, missed = run_until_vote(core, detector.watched_names[0], lateness)
    assert missed >= MIN_MISSED_PINGS
    if lateness == 0:
        assert took == pytest.approx(0.16, abs=0.005)
    else:
        # A late process extends the timeout at most `MAX_EXTENSIONS` times in a row.
        assert took < 0.16 + (MAX_EXTENSIONS + MIN_MISSED_PINGS) * lateness


def test_after_a_long_pause_no_member_is_suspected() -> None:
    core, _ = start_detector(5)
    for late in (5.0, 0.5):
        now = core.next_deadline() + late
        sent = core.tick(now)
        assert not find_sent(Suspect, sent)
        ack_pings(core, sent, now + 0.001)
    assert core.late_count == 2


def test_a_pause_extends_the_deadlines_once() -> None:
    """Otherwise a member that dies in a pause of this process counts as alive for as long again."""
    core, detector = start_detector(5, probe_interval=1.0)
    silent = detector.watched_names[0]
    watched = detector._watched[silent]
    core.connection_changed(watched.member.ip_and_port, 0.1, is_open=True)  # an idle TCP connection
    while core.prober.probe is None:  # until one of SWIM's own probes is under way
        now = core.next_deadline()
        sent = core.tick(now)
        if core.prober.probe is None:
            ack_pings(core, sent, now + 0.001)
    now = end = core.next_deadline() + 3.0  # this process pauses for 3 s
    core.tick(now, drained=False)  # packets still wait in the socket
    core.connection_changed(watched.member.ip_and_port, now, is_open=False)  # the member has died meanwhile
    core.tick(now)
    while not watched.suspected:
        now = core.next_deadline()
        ack_pings(core, [effect for effect in core.tick(now) if silent not in str(effect)], now + 0.001)
    assert now - end < 0.5


def test_a_suspicion_is_sent_to_all_members_several_times() -> None:
    core, detector = start_detector(5)
    silent = detector.watched_names[0]
    now, receivers = 0.0, Counter[str]()
    while now < 1.0:
        now = core.next_deadline()
        sent = core.tick(now)
        receivers.update(to for to, accusation in find_sent(Suspect, sent) if accusation.node == silent)
        for _, ping in find_sent(Ping, sent):
            if ping.node != silent:
                core.handle_packet([Ack(ping.seq_no)], SENDER, now + 0.001)
    addresses = {member.ip_and_port[0] for member in core.table.others()}
    assert set(receivers) == addresses, "the suspect too, so that it can refute"
    assert min(receivers.values()) >= 4
    assert {name for name, accused in detector.suspected().items() if accused} == {silent}
    assert set(detector.suspected()) == set(detector.watched_names)  # it has a bool for each watched member


def test_after_one_lost_ping_an_answer_over_tcp_does_not_stop_the_pings() -> None:
    """A silent host gets a TCP ping.  Only after three lost pings would its ack mean that UDP is blocked."""
    core, _ = start_detector(1)
    silent = core.host_reported(HostReport("10.0.1.1", HostState.SILENT, 0.0), 0.03)
    (stream_ping,) = [effect.ping for effect in silent if isinstance(effect, StartStreamPing)]
    core.stream_acked(stream_ping.seq_no, 0.032)
    assert find_sent(Ping, run_timers(core, 0.033, 0.2))


def time_of_vote_against_silent_host(core: Core, vote_at: float, *later: HostState) -> float:
    """Return the time at which this member suspects n1, whose host is silent since 0.03.

    Another watcher sends its suspicion at `vote_at`.  `later`: further reports about the host.
    """
    now = 0.06
    sent = core.host_reported(HostReport("10.0.1.1", HostState.SILENT, 0.03), now)
    for state in later:
        core.host_reported(HostReport("10.0.1.1", state), now)
    while ("10.0.1.3", Suspect(1, "n1", "n0")) not in find_sent(Suspect, sent):  # n3 gets the vote of n0
        for _, ping in find_sent(Ping, sent):
            if ping.node != "n1":
                core.handle_packet([Ack(ping.seq_no)], SENDER, now)
        if now < vote_at <= core.next_deadline():
            now = vote_at
            sent = core.handle_packet([Suspect(1, "n1", "n2")], SENDER, now)
        else:
            now = core.next_deadline()
            sent = core.tick(now)
    return now


def test_watchers_agree_at_once_if_the_host_is_silent_for_both() -> None:
    # Alone (n2's vote at 9.0 is too late), n0 votes 56 ms after 0.03.
    assert time_of_vote_against_silent_host(start_detector(5)[0], 9.0) == pytest.approx(0.086)
    assert time_of_vote_against_silent_host(start_detector(5)[0], 0.075) == pytest.approx(0.075)


@pytest.mark.parametrize("reply", [HostState.REPLIED_LATE, HostState.RESPONSIVE])
def test_after_a_late_echo_reply_a_member_gets_the_time_of_a_busy_process(reply: HostState) -> None:
    assert time_of_vote_against_silent_host(start_detector(5)[0], 0.075, reply) == pytest.approx(0.06 + 0.16)


def test_with_a_short_failover_time_one_helper_is_asked_and_the_tcp_ping_follows_the_vote() -> None:
    """Without this ping, a member behind a new firewall that admits only TCP would stay unreachable."""
    core, _ = start_detector(3, failover_time=0.02)
    now = 0.03
    sent = core.host_reported(HostReport("10.0.1.1", HostState.SILENT, 0.026), now)
    assert len(find_sent(IndirectPing, sent)) == 1
    while not (over_tcp := [effect for effect in sent if isinstance(effect, StartStreamPing)]):
        for _, ping in find_sent(Ping, sent):
            if ping.node != "n1":
                core.handle_packet([Ack(ping.seq_no)], SENDER, now)
        now = core.next_deadline()
        sent = core.tick(now)
        if find_sent(Suspect, sent):
            sent += core.handle_packet([Suspect(1, "n1", "n2")], SENDER, now)
        assert now < 1.0
    assert not core.table.members["n1"].reachable
    core.stream_acked(over_tcp[0].ping.seq_no, now)
    assert core.table.members["n1"].reachable


def test_a_member_that_has_paused_before_gets_its_time_from_each_watcher() -> None:
    """n1's host has paused for 80 ms before.  So n0 waits 1.5 times that, although n2 votes at 0.075."""
    core, detector = start_detector(5)
    detector._watched["n1"].host_pauses.add(0.08, 0.0, 1.0)  # length, time, longest pause that counts
    assert time_of_vote_against_silent_host(core, 0.075) == pytest.approx(0.03 + PAUSE_MARGIN * 0.08)


# ---------------------------------------------------------------------------------------- WatchedMember


def make_watched(**changes: object) -> WatchedMember:
    """Return the state of a member that has not replied to a ping at the time 10."""
    core, _ = start_detector(1)
    watched = WatchedMember(  # with the default failover time, and a ping every 80 ms
        core.table.members["n1"], Timing.derive(None, 0.08), AwaitingAck(10.0), pinged_at=10.0
    )
    for name, value in changes.items():
        setattr(watched, name, value)
    return watched


def test_a_silent_member_gets_extra_pings_after_40_ms_and_indirect_ones_after_80_ms() -> None:
    watched = make_watched()
    assert watched.urgent_ping_at() == pytest.approx(10.04)
    assert watched.next_step_at() == pytest.approx(10.08)
    assert watched.indirect_timeout(watched.begin_check(10.08), 10.08) == pytest.approx(0.08)  # until 160 ms


def test_a_long_round_trip_time_extends_the_steps() -> None:
    """The steps grow by the factor (rtt + 4 * deviation) / 40 ms, but at most fourfold."""
    assert make_watched(rtt=0.08).next_step_at() == pytest.approx(10.16)
    assert make_watched(rtt=0.04, rtt_deviation=0.01).next_step_at() == pytest.approx(10.16)
    assert make_watched(rtt=9.0).next_step_at() == pytest.approx(10.32)


def test_a_ping_during_which_this_process_was_paused_does_not_lower_the_round_trip_time() -> None:
    core, detector = start_detector(1)

    def send_next_ping() -> tuple[list[Effect], float]:
        while not find_sent(Ping, effects := core.tick(sent_at := core.next_deadline())):
            pass
        return effects, sent_at

    effects, sent_at = send_next_ping()
    ack_pings(core, effects, sent_at + 0.005)
    effects, sent_at = send_next_ping()
    detector.delay(1.0, sent_at + 1.0)  # this process was paused for 1 s
    ack_pings(core, effects, sent_at + 1.0)
    assert detector._watched["n1"].least_rtt == pytest.approx(0.005)


def test_a_pause_of_this_process_during_its_first_ping_does_not_delay_the_detection() -> None:
    watched = make_watched(
        state=IndirectCheck(10.0, indirect_sent_at=10.0, evidence=Evidence(connection_ended=True))
    )
    watched.add_rtt(3.0)  # the sample contains the pause
    assert watched.failure_timeout(10.0, with_host=True) < 0.5  # round trips add at most 4 * 80 ms


def pause_until_suspected(
    watched: WatchedMember, seconds: float, at: float, *, port_closed: bool = False
) -> None:
    """Let the member stand still, long enough to be suspected."""
    watched.state = Suspected(
        at, indirect_sent_at=at, evidence=Evidence(port_closed=port_closed), suspected_at=at + 0.16
    )
    watched.mark_alive(at + seconds)


def test_a_pause_of_the_same_length_causes_no_second_suspicion() -> None:
    watched = make_watched()
    assert watched.failure_timeout(100.0, with_host=False) == pytest.approx(0.16)
    pause_until_suspected(watched, 0.4, 100.0)
    assert watched.failure_timeout(500.0, with_host=False) > 0.5  # 1.5 * 0.4
    assert watched.failure_timeout(500.0, with_host=True) == pytest.approx(0.056), (
        "its host did not stand still"
    )
    assert watched.failure_timeout(100.0 + 2 * PAUSE_LIFETIME, with_host=False) == pytest.approx(0.16)


def test_a_failure_is_no_pause() -> None:
    watched = make_watched()
    pause_until_suspected(watched, 3.0, 100.0)  # a pause has at most ten failover times
    assert watched.failure_timeout(200.0, with_host=False) == pytest.approx(0.16)
    pause_until_suspected(watched, 0.4, 100.0, port_closed=True)
    assert watched.failure_timeout(200.0, with_host=False) == pytest.approx(0.16), "its process was restarted"


def test_the_longest_pause_is_remembered_while_similar_ones_follow() -> None:
    pauses = PauseHistory()
    for number in range(10):  # 75 % of the longest pause restarts its lifetime; last after 4.5 lifetimes
        pauses.add(0.2 if number == 0 else 0.16, number * PAUSE_LIFETIME / 2, limit=1.0)
    assert pauses.expected(5 * PAUSE_LIFETIME, limit=1.0) == pytest.approx(PAUSE_MARGIN * 0.2)
    pauses.add(0.01, 5 * PAUSE_LIFETIME, limit=1.0)
    assert pauses.expected(5.6 * PAUSE_LIFETIME, limit=1.0) == 0
    pauses.add(0.01, 5.6 * PAUSE_LIFETIME, limit=1.0)
    assert pauses.expected(5.6 * PAUSE_LIFETIME, limit=1.0) == pytest.approx(PAUSE_MARGIN * 0.01)


def test_pauses_delay_a_failover_by_at_most_ten_failover_times() -> None:
    watched = make_watched()
    for number, seconds in enumerate((0.5, 0.9, 1.3, 1.9, 2.6)):  # those above 1 s are not remembered
        watched.state = IndirectCheck(100.0 * number, indirect_sent_at=100.0 * number)
        watched.mark_alive(100.0 * number + seconds)
    assert watched.failure_timeout(500.0, with_host=False) == pytest.approx(1.0)  # not 1.5 * 0.9
    assert watched.time_for_pauses(500.0, with_host=False) == pytest.approx(1.0 - 0.16)  # the extra time


def test_a_pause_that_is_too_long_to_wait_for_delays_no_failover() -> None:
    watched = make_watched()
    watched.timing = Timing.derive(0.02, 0.08)  # failover time and ping interval; pauses count up to 0.2 s
    watched.state = IndirectCheck(100.0, indirect_sent_at=100.0, evidence=Evidence(100.0))  # a silent host
    watched.mark_alive(100.3)
    assert watched.time_for_pauses(101.0, with_host=True) == 0


@settings(max_examples=50)
@given(st.lists(st.floats(0.0001, 0.05), min_size=1, max_size=30))
def test_the_round_trip_estimate_stays_within_the_samples(samples: list[float]) -> None:
    watched = make_watched()
    for sample in samples:
        watched.add_rtt(sample)
    assert min(samples) - 1e-9 <= watched.rtt <= max(samples) + 1e-9
    assert watched.rtt_deviation >= 0


@given(
    silent_since=st.floats(0, 10),
    pinged_after=st.floats(0, 1),
    checked_after=st.none() | st.floats(0, 1),
    samples=st.lists(st.floats(0.0001, 0.5), max_size=4),
)
def test_the_deadline_for_a_silent_member_is_its_next_extra_ping_or_step(
    silent_since: float, pinged_after: float, checked_after: float | None, samples: list[float]
) -> None:
    watched = make_watched()
    for sample in samples:
        watched.add_rtt(sample)
    watched.state, watched.pinged_at = AwaitingAck(silent_since), silent_since + pinged_after
    if checked_after is not None:
        check = watched.begin_check(silent_since + checked_after)
        check.until = check.indirect_sent_at + watched.indirect_timeout(check, check.indirect_sent_at)
    watched.ping_at = 99.0  # the next regular ping
    assert watched.next_deadline() == min(watched.urgent_ping_at(), watched.next_step_at())


def test_many_votes_in_one_datagram_are_counted_over_several_ticks() -> None:
    """All at once would take 2 s in a cluster of 500 members, and no ping would be answered in that time."""
    core, _ = start_detector(40)
    accused = [f"n{number}" for number in range(1, 9)]
    votes = [Suspect(1, name, f"n{number}") for name in accused for number in range(9, 41)]
    first = reachability_events(core.handle_packet(votes, SENDER, 0.03))
    assert len(first) <= MAX_DECISIONS_PER_CALL
    later = reachability_events([effect for _ in accused for effect in core.tick(0.03)])
    assert {name for _, name in first + later} == set(accused)


@pytest.mark.parametrize("ping_hosts", [False, True])
def test_no_event_about_a_member_follows_its_leave(ping_hosts: bool) -> None:
    """Its process ends soon after, and so do its connections."""
    cluster = Simulation(seed=1, size=4, watch=True, ping_hosts=ping_hosts)
    cluster.run(1.0)
    cluster.leave("n3")
    cluster.run(0.005)
    cluster.kill("n3")
    cluster.run(2.0)
    for observer in cluster.running:
        events = [event for _, name, event in cluster.log if name == observer and event.node.name == "n3"]
        assert isinstance(events[-1], Left)
