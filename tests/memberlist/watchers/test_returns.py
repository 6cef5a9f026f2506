"""A member that returns from a cut gets packets from all others.  No side takes the delay for a failure."""

import pytest

from memberlist import Suspected, Unreachable
from memberlist.watchers import isolation
from memberlist.watchers.isolation import LOST_PING_INTERVAL
from memberlist.wire.messages import Ack, Ping, Suspect
from tests.memberlist.one_core import SENDER, make, meet, only, run
from tests.memberlist.simulated_cluster import cluster, seeds, seen

SIZE = 8


@pytest.fixture
def large(monkeypatch):
    """Give a few members the two seconds that each of a thousand gets."""
    monkeypatch.setattr(isolation, "RETURN_TIME", 1000 * isolation.RETURN_TIME / SIZE)


def cut_off(seed, seconds=1.0, *, ping_hosts=True):
    """Return a cluster at the moment in which the watchers of n0 have found it again."""
    simulation = cluster(seed, SIZE, ping_hosts=ping_hosts)
    others = simulation.running[1:]
    simulation.partition(["n0"], others)
    simulation.run(seconds)
    simulation.heal()
    simulation.log.clear()
    assert simulation.run_until(
        lambda: all(simulation.view(name)["n0"].reachable for name in others), limit=2.0, step=0.001
    )
    return simulation


@seeds
@pytest.mark.usefixtures("large")
def test_a_member_that_is_busy_after_its_return_is_not_suspected_again(seed):
    simulation = cut_off(seed)
    simulation.freeze("n0", 1.5)
    simulation.run(5.0)
    assert seen(simulation, Unreachable) == seen(simulation, Suspected) == {}


@seeds
@pytest.mark.usefixtures("large")
def test_its_delay_is_not_learned_as_a_pause(seed):
    simulation = cut_off(seed, ping_hosts=False)
    simulation.freeze("n0", 0.6)
    simulation.run(3.0)
    simulation.freeze("n0", 0.6)
    simulation.run(0.6)
    assert ("n1", "n0") in seen(simulation, Unreachable)


@seeds
@pytest.mark.usefixtures("large")
@pytest.mark.parametrize(("fault", "seconds"), [("crash", 0.15), ("kill", 0.15), ("hang", 1.2)])
def test_a_member_that_fails_after_its_return_is_found(seed, fault, seconds):
    simulation = cut_off(seed)
    simulation.run(1.2)
    simulation.freeze("n0", 60.0) if fault == "hang" else getattr(simulation, fault)("n0")
    simulation.run(seconds)
    assert ("n1", "n0") in seen(simulation, Unreachable)


@pytest.mark.parametrize("seed", range(8))
def test_a_probe_that_was_lost_in_the_cut_accuses_no_member(seed):
    simulation = cut_off(seed, 0.9)
    simulation.run(5.0)
    assert {node.incarnation for name, node in simulation.view("n1").items() if name != "n0"} == {1}


def isolate(others):
    """Return a member whose isolation has just ended, the time, and its pings to the lost members."""
    core = make(watch=True, probe_interval=0, push_pull_interval=0)
    run(meet(core, *(f"n{number}" for number in range(others))), 0.0, 2.0)
    assert core.detector.isolated
    return core, 2.0, [ping for _, ping in only(Ping, core.handle_packet([Ack(0)], SENDER, 2.0))]


def test_the_answer_of_a_lost_member_ends_its_suspicion():
    core, now, pings = isolate(5)
    assert any(core.detector.suspected().values())
    for ping in pings:
        core.handle_packet([Ack(ping.seq_no)], SENDER, now)
    assert not any(core.detector.suspected().values())


@pytest.mark.usefixtures("large")
def test_the_answers_of_lost_members_count_after_they_have_waited_in_the_socket():
    core, now, pings = isolate(5)
    for _ in range(4):
        now += LOST_PING_INTERVAL * core.config.watch_interval / 2
        core.tick(now, drained=False)
    for ping in pings:
        core.handle_packet([Ack(ping.seq_no)], SENDER, now)
    assert all(node.reachable for node in core.nodes())


@pytest.mark.usefixtures("large")
def test_a_member_that_returns_votes_against_none_before_it_has_had_time_to_read():
    core, now, _ = isolate(SIZE - 1)
    assert not only(Suspect, run(core, now, now + 1.9))
    assert only(Suspect, run(core, now + 1.9, now + 2.1))
