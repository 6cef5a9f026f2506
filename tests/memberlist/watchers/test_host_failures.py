"""Tests in simulated time what members conclude if they also ping each other's hosts."""

from collections.abc import Collection, Iterable
from typing import Any

import pytest

from memberlist import Delegate, Reachable, Suspected, Unreachable
from memberlist.effects import Effect, SendPacket
from memberlist.failover_time import DEFAULT_HOST_TIMING, VOTING_TIME
from memberlist.testing import Simulation
from memberlist.watchers.detector import COALESCING
from memberlist.watchers.watched import PAUSE_MARGIN
from memberlist.wire import codec
from memberlist.wire.messages import Suspect
from tests.memberlist.churn import agree
from tests.memberlist.simulated_cluster import cluster as start_cluster
from tests.memberlist.simulated_cluster import seeds, seen, wait_until_unreachable


def cluster(seed: int, size: int, **settings: Any) -> Simulation:
    return start_cluster(seed, size, ping_hosts=True, **settings)


@seeds
@pytest.mark.parametrize("size", [2, 3, 4, 12])
def test_the_failure_of_a_host_is_detected_sooner(seed: int, size: int) -> None:
    simulation = cluster(seed, size)
    simulation.crash("n1")
    seconds = wait_until_unreachable(simulation, "n1")
    assert min(seconds) > 0.05
    assert max(seconds) < 0.06 + DEFAULT_HOST_TIMING.interval + 0.005


@seeds
def test_those_that_need_a_vote_get_it_first(seed: int) -> None:
    """The other watchers until a vote is decisive, then the members that must act, and all others later."""
    must_act: list[str] = []

    class Application(Delegate):
        def inform_first(self, name: str) -> Collection[str]:
            return must_act if name == "n1" else []

    simulation = cluster(seed, 30, delegate=lambda _: Application())
    detectors = {name: simulation.hosts[name].core.detector for name in simulation.running}
    one, two, three = (
        name for name, detector in detectors.items() if detector and "n1" in detector.watched_names
    )
    others = set(simulation.running) - {"n1", one, two, three}
    must_act.append(max(others))
    names = {host.address: name for name, host in simulation.hosts.items()}

    def voters(effects: Iterable[Effect]) -> dict[str, list[str]]:
        """Return the voters in each packet, by its receiver.  Leave out the packets to the suspect."""
        packets = [
            effect for effect in effects if isinstance(effect, SendPacket) and names[effect.to] != "n1"
        ]
        return {names[packet.to]: [decode(part).sender for part in packet.parts] for packet in packets}

    def decode(part: object) -> Suspect:
        assert isinstance(part, bytes)
        suspicion = codec.decode(part)
        assert isinstance(suspicion, Suspect)
        return suspicion

    def suspect(detector, now: float) -> list[Effect]:
        watched = detector._watched["n1"]
        watched.note_ping(now)
        return detector._suspect(watched.member, watched.suspect(watched.begin_check(now), now), now)

    first, second = detectors[one], detectors[two]
    assert first is not None
    assert second is not None
    now = simulation.now
    assert voters(suspect(first, now)) == {two: [one], three: [one]}
    second.suspect_received(Suspect(simulation.hosts["n1"].core.table.me.incarnation, "n1", one), now)
    silent = second._watched["n1"]
    assert voters(suspect(second, now)) == {must_act[0]: [two, one]}
    assert now < silent.state.vote_at < now + 0.02
    assert voters(second._vote_sender.send_to_all(silent.member, silent.state, now)) == {
        name: [two, one] for name in others | {one, three}
    }


@seeds
@pytest.mark.parametrize("size", [2, 3, 5, 12])
def test_the_end_of_a_process_is_detected_at_once(seed: int, size: int) -> None:
    simulation = cluster(seed, size)
    simulation.kill("n1")
    seconds = wait_until_unreachable(simulation, "n1")
    assert max(seconds) < 0.05, "the kernel closes its connections"


@seeds
def test_a_busy_member_notices_that_all_others_have_ended(seed: int) -> None:
    """It reads their last packets only after it has noticed the end of their connections."""
    simulation = cluster(seed, 3)
    simulation.freeze("n0", 1.0)
    for name in ("n1", "n2"):
        simulation.run(0.1)
        simulation.kill(name)
    simulation.run(1.8)
    assert {("n0", "n1"), ("n0", "n2")} <= set(seen(simulation, Unreachable))


@seeds
@pytest.mark.parametrize("size", [3, 5])
def test_all_watchers_notice_at_the_same_time_that_a_process_hangs(seed: int, size: int) -> None:
    """They ping it only once a second, but the first suspicion makes the others ping at once."""
    simulation = cluster(seed, size)
    simulation.freeze("n1", 3.0)
    simulation.run(2.9)
    unreachable = seen(simulation, Unreachable)
    assert set(unreachable) == {(who, "n1") for who in simulation.running if who != "n1"}
    assert max(unreachable.values()) - min(unreachable.values()) < 0.3


@seeds
def test_without_a_connection_the_host_refuses_the_pings(seed: int) -> None:
    simulation = cluster(seed, 5)
    for host in simulation.hosts.values():
        for address in host.connections:
            simulation._change_connection(host, address, is_open=False)
    simulation.run(2.0)
    simulation.log.clear()
    at = simulation.now
    simulation.kill("n1")
    simulation.run(1.0)
    unreachable = seen(simulation, Unreachable)
    assert set(unreachable) == {(who, "n1") for who in simulation.running}
    assert max(unreachable.values()) - at < 0.4


@seeds
def test_the_connection_to_an_unreachable_member_does_not_count(seed: int) -> None:
    """After its return, a new one may not be possible.  Then it must get as many pings as before."""
    simulation = cluster(seed, 5)
    simulation.freeze("n1", 9.0)
    simulation.run(3.0)
    for name in simulation.running:
        detector = simulation.hosts[name].core.detector
        assert detector is not None
        if name != "n1" and (watched := detector._watched.get("n1")) is not None:
            assert watched.suspected
            assert not watched.connected


@seeds
def test_a_member_stays_reachable_if_only_its_connections_end(seed: int) -> None:
    """A firewall may close them."""
    simulation = cluster(seed, 5)
    for number in range(20):
        for host in simulation.hosts.values():
            for address in host.connections:
                simulation._change_connection(host, address, is_open=False)
        simulation.run(0.1 * number)
    assert seen(simulation, Unreachable) == {}


@seeds
@pytest.mark.parametrize("size", [3, 5, 12])
def test_a_busy_member_stays_reachable_if_a_firewall_resets_all_connections(seed: int, size: int) -> None:
    simulation = cluster(seed, size)
    for host in simulation.hosts.values():
        for address in host.connections:
            simulation._change_connection(host, address, is_open=False)
    simulation.freeze("n1", 0.05)
    simulation.run(1.0)
    assert seen(simulation, Unreachable) == {}


@seeds
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_busy_process_gets_more_time_than_a_silent_host(seed: int, size: int) -> None:
    simulation = cluster(seed, size)
    for number in range(20):
        simulation.freeze(f"n{number % size}", 0.15)
        simulation.run(0.7)
    assert seen(simulation, Unreachable) == {}


@seeds
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_machine_that_stands_still_for_50_ms_stays_reachable(seed: int, size: int) -> None:
    simulation = cluster(seed, size)
    for number in range(40):
        simulation.pause(f"n{number % size}", 0.05)
        simulation.run(0.7)
    assert seen(simulation, Unreachable) == {}


@seeds
@pytest.mark.parametrize("size", [2, 3, 12])
def test_after_one_or_two_longer_pauses_a_member_gets_more_time(seed: int, size: int) -> None:
    """Some machines stand still for 150 ms now and then, for example during a live migration."""
    simulation = cluster(seed, size)
    wrong = 0
    for _ in range(10):
        simulation.log.clear()
        simulation.pause("n1", 0.15)
        simulation.run(10.0)
        wrong += bool(seen(simulation, Unreachable))
    assert wrong <= 2
    at = simulation.now
    simulation.crash("n1")
    simulation.run(1.0)
    # The silence of a host that pauses so often proves nothing.  The next ping to the member counts.
    next_ping = (1 + COALESCING) * simulation.hosts["n0"].core.config.watch_interval
    assert (
        max(seen(simulation, Unreachable).values()) - at < next_ping + PAUSE_MARGIN * 0.15 + 2 * VOTING_TIME
    )


@seeds
@pytest.mark.parametrize("size", [2, 3, 7])
def test_lost_packets_make_no_member_unreachable(seed: int, size: int) -> None:
    simulation = cluster(seed, size)
    simulation.network.loss = 0.05
    simulation.network.latency = (0.0001, 0.004)
    simulation.run(30.0)
    assert seen(simulation, Unreachable) == {}


@seeds
def test_without_answers_to_pings_the_members_decide_as_before(seed: int) -> None:
    """A firewall can block ICMP from the start, or later."""
    simulation = cluster(seed, 4)
    for host in simulation.hosts.values():
        host.powered = False
    simulation.run(20.0)
    assert seen(simulation, Suspected) == {}
    simulation.freeze("n1", 0.15)
    simulation.run(1.0)
    assert seen(simulation, Suspected) == {}
    simulation.crash("n1")
    simulation.run(1.0)
    assert set(seen(simulation, Unreachable)) == {(who, "n1") for who in simulation.running}


@seeds
@pytest.mark.parametrize("size", [3, 6])
@pytest.mark.parametrize("seconds", [1.0, 2.0])
def test_a_short_partition_is_repaired(seed: int, size: int, seconds: float) -> None:
    simulation = cluster(seed, size)
    others = {f"n{number}" for number in range(1, size)}
    simulation.partition({"n0"}, others)
    simulation.run(seconds)
    assert {subject for who, subject in seen(simulation, Unreachable) if who != "n0"} == {"n0"}
    detector = simulation.hosts["n0"].core.detector
    assert detector is not None
    assert detector.isolated
    simulation.heal()
    assert simulation.run_until(lambda: agree(simulation), limit=0.5)
    assert set(seen(simulation, Reachable)) == {(name, "n0") for name in others} | {
        ("n0", name) for name in others
    }


def test_a_member_whose_host_answers_needs_fewer_pings() -> None:
    def packets(*, ping_hosts: bool) -> int:
        simulation = Simulation(seed=1, size=5, watch=True, ping_hosts=ping_hosts)
        simulation.run(1.0)
        simulation.packets = 0
        simulation.run(10.0)
        return simulation.packets

    assert packets(ping_hosts=True) < 0.5 * packets(ping_hosts=False)
