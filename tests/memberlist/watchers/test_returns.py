"""Tests the grace period after a member was cut off from the network and has returned.

All others then send it packets, and its pings and acks queue behind those.  Neither side may take this delay
for a failure.  A *watcher* is one of the three members that ping a member often, and its *vote* is a
`Suspect` message to all.  While a member hears nobody, it is *isolated*, and counts all others as *lost*.

The first tests simulate n0 to n7; `crash` turns a host off, `kill` ends only the member's process, and
`freeze` stops it for some seconds.  With `ping_hosts`, ICMP tells a frozen process from a dead host.
`first_reports(simulation, Event)` has the time of the first such event for each pair (reporter, subject).
The last tests run one member without I/O; `drained=False` tells it that packets wait in its socket.
"""

import pytest

from memberlist import Suspected, Unreachable
from memberlist.watchers import isolation
from memberlist.watchers.isolation import LOST_PING_INTERVAL
from memberlist.wire.messages import Ack, Ping, Suspect
from tests.memberlist.one_core import SENDER, add_members, find_sent, run_timers, start_core
from tests.memberlist.simulated_cluster import first_reports, for_each_seed, start_cluster

SIZE = 8


@pytest.fixture
def long_grace_period(monkeypatch):
    """Give the members the grace period of a cluster of 1,000, which is two seconds."""
    monkeypatch.setattr(isolation, "RETURN_TIME", 1000 * isolation.RETURN_TIME / SIZE)


def cut_off_and_reconnect(seed, seconds=1.0, *, ping_hosts=True):
    """Return a cluster at the moment in which all reach n0 again, after a cut of `seconds`."""
    simulation = start_cluster(seed, SIZE, ping_hosts=ping_hosts)
    others = simulation.running[1:]
    simulation.partition(["n0"], others)
    simulation.run(seconds)
    simulation.heal()
    simulation.log.clear()
    assert simulation.run_until(
        lambda: all(simulation.view(name)["n0"].reachable for name in others), limit=2.0, step=0.001
    )
    return simulation


@for_each_seed
@pytest.mark.usefixtures("long_grace_period")
def test_a_member_that_is_busy_after_its_return_is_not_suspected_again(seed):
    simulation = cut_off_and_reconnect(seed)
    simulation.freeze("n0", 1.5)
    simulation.run(5.0)
    assert first_reports(simulation, Unreachable) == first_reports(simulation, Suspected) == {}


@for_each_seed
@pytest.mark.usefixtures("long_grace_period")
def test_a_delay_in_the_grace_period_does_not_lengthen_later_timeouts(seed):
    """Watchers wait longer for a member that has paused before.  The first freeze must not count."""
    simulation = cut_off_and_reconnect(seed, ping_hosts=False)
    simulation.freeze("n0", 0.6)
    simulation.run(3.0)
    simulation.freeze("n0", 0.6)
    simulation.run(0.6)
    assert ("n1", "n0") in first_reports(simulation, Unreachable)


@for_each_seed
@pytest.mark.usefixtures("long_grace_period")
@pytest.mark.parametrize(("fault", "seconds"), [("crash", 0.15), ("kill", 0.15), ("hang", 1.2)])
def test_a_member_that_fails_after_its_return_is_found(seed, fault, seconds):
    simulation = cut_off_and_reconnect(seed)
    simulation.run(1.2)  # 0.8 s of the grace period are left, for which only the verdict on a hang waits
    if fault == "hang":
        simulation.freeze("n0", 60.0)
    else:
        getattr(simulation, fault)("n0")
    simulation.run(seconds)
    assert ("n1", "n0") in first_reports(simulation, Unreachable)


@pytest.mark.parametrize("seed", range(8))
def test_a_probe_that_was_lost_in_the_cut_accuses_no_member(seed):
    """An accused member would have refuted that by raising its incarnation, which starts at 1."""
    simulation = cut_off_and_reconnect(seed, 0.9)
    simulation.run(5.0)
    assert {node.incarnation for name, node in simulation.view("n1").items() if name != "n0"} == {1}


def isolate_and_reconnect(others):
    """Return a member that was isolated from `others` silent peers until now, the time, and its pings."""
    core = start_core(watch=True, probe_interval=0, push_pull_interval=0)
    run_timers(add_members(core, *(f"n{number}" for number in range(others))), 0.0, 2.0)
    assert core.detector.isolated
    # Any packet, such as this ack, ends the isolation.  The member then pings all lost members.
    return core, 2.0, [ping for _, ping in find_sent(Ping, core.handle_packet([Ack(0)], SENDER, 2.0))]


def test_the_answer_of_a_lost_member_ends_its_suspicion():
    core, now, pings = isolate_and_reconnect(5)
    assert any(core.detector.suspected().values())
    for ping in pings:
        core.handle_packet([Ack(ping.seq_no)], SENDER, now)
    assert not any(core.detector.suspected().values())


@pytest.mark.usefixtures("long_grace_period")
def test_the_answers_of_lost_members_count_after_they_have_waited_in_the_socket():
    core, now, pings = isolate_and_reconnect(5)
    # Two rounds of pings to the lost members become due.  New pings would make the unread acks void.
    for _ in range(4):
        now += LOST_PING_INTERVAL * core.config.watch_interval / 2
        core.tick(now, drained=False)
    for ping in pings:
        core.handle_packet([Ack(ping.seq_no)], SENDER, now)
    assert all(node.reachable for node in core.nodes())


@pytest.mark.usefixtures("long_grace_period")
def test_a_member_that_returns_votes_against_none_before_it_has_had_time_to_read():
    core, now, _ = isolate_and_reconnect(SIZE - 1)
    assert not find_sent(Suspect, run_timers(core, now, now + 1.9))
    assert find_sent(Suspect, run_timers(core, now + 1.9, now + 2.1))
