"""Tests the fast failure detector in simulated clusters whose members also ping each other's hosts (ICMP).

`crash` turns a host off, `kill` ends only the member's process, `freeze` stops the process for some seconds,
and `pause` the whole host.  `first_reports(simulation, Event)` has the time of the first such event for each
pair (reporter, subject).  `wait_until_unreachable` returns the seconds after which each member reports that.
`all_agree` is true if each running member reaches exactly the running ones.  A member that hears nobody is
*isolated*.
"""

from collections.abc import Collection, Iterable

import pytest

from memberlist import Delegate, Reachable, Suspected, Unreachable
from memberlist.effects import Effect, SendPacket
from memberlist.failover_time import DEFAULT_HOST_TIMING, VOTING_TIME
from memberlist.testing import Simulation
from memberlist.watchers.detector import COALESCING
from memberlist.watchers.watched import PAUSE_MARGIN
from memberlist.wire import codec
from memberlist.wire.messages import Suspect
from tests.memberlist.churn import all_agree
from tests.memberlist.simulated_cluster import (
    first_reports,
    for_each_seed,
    start_cluster,
    wait_until_unreachable,
)


def close_idle_connections(simulation: Simulation) -> None:
    for host in simulation.hosts.values():
        for address in host.connections:
            simulation._change_connection(host, address, is_open=False)


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 4, 12])
def test_the_failure_of_a_host_is_detected_in_about_100_ms(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    simulation.crash("n1")
    seconds = wait_until_unreachable(simulation, "n1")
    # A watcher votes 56 ms after the host's first unanswered ping, which leaves within one interval (40 ms).
    assert min(seconds) > 0.05
    assert max(seconds) < 0.06 + DEFAULT_HOST_TIMING.interval + 0.005


@for_each_seed
def test_those_that_need_a_vote_get_it_first(seed: int) -> None:
    """The first vote goes to the other watchers, the second to those that must act, and later to all."""
    must_act: list[str] = []

    class Application(Delegate):
        def inform_first(self, name: str) -> Collection[str]:
            return must_act if name == "n1" else []

    simulation = start_cluster(seed, 30, ping_hosts=True, delegate=lambda _: Application())
    detectors = {name: simulation.hosts[name].core.detector for name in simulation.running}
    watcher_1, watcher_2, watcher_3 = (
        name for name, detector in detectors.items() if detector and "n1" in detector.watched_names
    )
    others = set(simulation.running) - {"n1", watcher_1, watcher_2, watcher_3}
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

    def vote_against_n1(detector, now: float) -> list[Effect]:  # as if direct and indirect pings had failed
        watched = detector._watched["n1"]
        watched.note_ping(now)
        return detector._suspect(watched.member, watched.suspect(watched.begin_check(now), now), now)

    detector_1, detector_2 = detectors[watcher_1], detectors[watcher_2]
    assert detector_1 is not None
    assert detector_2 is not None
    now = simulation.now
    assert voters(vote_against_n1(detector_1, now)) == {watcher_2: [watcher_1], watcher_3: [watcher_1]}
    detector_2.suspect_received(
        Suspect(simulation.hosts["n1"].core.table.me.incarnation, "n1", watcher_1), now
    )
    silent = detector_2._watched["n1"]
    # Two of three votes decide.  A packet repeats the votes that its sender has received.
    assert voters(vote_against_n1(detector_2, now)) == {must_act[0]: [watcher_2, watcher_1]}
    assert now < silent.state.vote_at < now + 0.02  # the time at which `send_to_all` is due
    assert voters(detector_2._vote_sender.send_to_all(silent.member, silent.state, now)) == {
        name: [watcher_2, watcher_1] for name in others | {watcher_1, watcher_3}
    }


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 5, 12])
def test_the_end_of_a_process_is_detected_at_once(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    simulation.kill("n1")
    seconds = wait_until_unreachable(simulation, "n1")
    assert max(seconds) < 0.05, "the kernel closes its connections"


@for_each_seed
def test_a_busy_member_notices_that_all_others_have_ended(seed: int) -> None:
    """After its freeze, n0 sees their connections end, and then reads old packets, which prove no life."""
    simulation = start_cluster(seed, 3, ping_hosts=True)
    simulation.freeze("n0", 1.0)
    for name in ("n1", "n2"):
        simulation.run(0.1)
        simulation.kill(name)
    simulation.run(1.8)
    assert {("n0", "n1"), ("n0", "n2")} <= set(first_reports(simulation, Unreachable))


@for_each_seed
@pytest.mark.parametrize("size", [3, 5])
def test_all_watchers_notice_at_the_same_time_that_a_process_hangs(seed: int, size: int) -> None:
    """They ping it only once a second, but the first suspicion makes the others ping at once."""
    simulation = start_cluster(seed, size, ping_hosts=True)
    simulation.freeze("n1", 3.0)
    simulation.run(2.9)
    unreachable = first_reports(simulation, Unreachable)
    assert set(unreachable) == {(who, "n1") for who in simulation.running if who != "n1"}
    assert max(unreachable.values()) - min(unreachable.values()) < 0.3


@for_each_seed
def test_without_a_connection_the_next_ping_shows_the_end_of_a_process(seed: int) -> None:
    """Watchers then ping the member every 0.24 s, and its host's kernel refuses the packet."""
    simulation = start_cluster(seed, 5, ping_hosts=True)
    close_idle_connections(simulation)
    simulation.run(2.0)
    simulation.log.clear()
    simulation.kill("n1")
    assert max(wait_until_unreachable(simulation, "n1")) < 0.4


@for_each_seed
def test_watchers_drop_their_connection_to_an_unreachable_member(seed: int) -> None:
    """A connection makes their pings rarer, but a new one may be impossible after the member's return."""
    simulation = start_cluster(seed, 5, ping_hosts=True)
    simulation.freeze("n1", 9.0)
    simulation.run(3.0)
    for name in simulation.running:
        detector = simulation.hosts[name].core.detector
        assert detector is not None
        if name != "n1" and (watched := detector._watched.get("n1")) is not None:
            assert watched.suspected
            assert not watched.has_open_connection


@for_each_seed
def test_a_member_stays_reachable_if_only_its_connections_end(seed: int) -> None:
    """A firewall may close them."""
    simulation = start_cluster(seed, 5, ping_hosts=True)
    for number in range(20):
        close_idle_connections(simulation)
        simulation.run(0.1 * number)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("size", [3, 5, 12])
def test_a_busy_member_stays_reachable_if_a_firewall_resets_all_connections(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    close_idle_connections(simulation)
    simulation.freeze("n1", 0.05)
    simulation.run(1.0)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_process_that_is_frozen_for_150_ms_stays_reachable(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    for number in range(20):
        simulation.freeze(f"n{number % size}", 0.15)
        simulation.run(0.7)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_machine_that_stands_still_for_50_ms_stays_reachable(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    for number in range(40):
        simulation.pause(f"n{number % size}", 0.05)
        simulation.run(0.7)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 12])
def test_after_one_or_two_longer_pauses_a_member_gets_more_time(seed: int, size: int) -> None:
    """Some machines stand still for 150 ms now and then, for example during a live migration."""
    simulation = start_cluster(seed, size, ping_hosts=True)
    false_alarms = 0
    for _ in range(10):
        simulation.log.clear()
        simulation.pause("n1", 0.15)
        simulation.run(10.0)
        false_alarms += bool(first_reports(simulation, Unreachable))
    assert false_alarms <= 2
    at = simulation.now
    simulation.crash("n1")
    simulation.run(1.0)
    # After so many pauses, the host's silence is ignored, so only the next ping to the member finds the
    # crash.  That ping may be late by the fraction `COALESCING` of its interval, and times out after
    # `PAUSE_MARGIN` (1.5) times the pause.  The votes need `VOTING_TIME` (4 ms), doubled as a margin.
    next_ping = (1 + COALESCING) * simulation.hosts["n0"].core.config.watch_interval
    assert (
        max(first_reports(simulation, Unreachable).values()) - at
        < next_ping + PAUSE_MARGIN * 0.15 + 2 * VOTING_TIME
    )


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 7])
def test_lost_packets_make_no_member_unreachable(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    simulation.network.loss = 0.05
    simulation.network.latency = (0.0001, 0.004)
    simulation.run(30.0)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
def test_with_icmp_blocked_no_member_is_suspected_and_a_crash_is_still_detected(seed: int) -> None:
    """A firewall can block ICMP from the start, or later."""
    simulation = start_cluster(seed, 4, ping_hosts=True)
    for host in simulation.hosts.values():
        host.powered = False  # only its kernel stops replying to pings
    simulation.run(20.0)
    assert first_reports(simulation, Suspected) == {}
    simulation.freeze("n1", 0.15)
    simulation.run(1.0)
    assert first_reports(simulation, Suspected) == {}
    simulation.crash("n1")
    assert max(wait_until_unreachable(simulation, "n1")) <= 1.0


@for_each_seed
@pytest.mark.parametrize("size", [3, 6])
@pytest.mark.parametrize("seconds", [1.0, 2.0])
def test_a_short_partition_is_repaired(seed: int, size: int, seconds: float) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True)
    others = {f"n{number}" for number in range(1, size)}
    simulation.partition({"n0"}, others)
    simulation.run(seconds)
    assert {subject for who, subject in first_reports(simulation, Unreachable) if who != "n0"} == {"n0"}
    detector = simulation.hosts["n0"].core.detector
    assert detector is not None
    assert detector.isolated
    simulation.heal()
    assert simulation.run_until(lambda: all_agree(simulation), limit=0.5)
    assert set(first_reports(simulation, Reachable)) == {(name, "n0") for name in others} | {
        ("n0", name) for name in others
    }


def test_a_member_whose_host_answers_needs_fewer_pings() -> None:
    def packets(*, ping_hosts: bool) -> int:
        simulation = Simulation(seed=1, size=5, watch=True, ping_hosts=ping_hosts)
        simulation.run(1.0)
        simulation.packets = 0
        simulation.run(10.0)
        return simulation.packets  # UDP only, without ICMP

    assert packets(ping_hosts=True) < 0.5 * packets(ping_hosts=False)


@pytest.mark.parametrize("link", [("n0", "n1"), ("n1", "n0")], ids=["request", "reply"])
def test_a_lossy_link_of_the_simulation_also_loses_host_pings(link: tuple[str, str]) -> None:
    simulation = start_cluster(1, 3, ping_hosts=True)
    simulation.network.lossy[link] = 1.0
    simulation.run(1.0)
    detector = simulation.hosts["n0"].core.detector
    assert detector is not None
    timeouts = detector.failure_timeouts(simulation.now + simulation.hosts["n0"].clock)
    assert timeouts["n1"] > 1.5 * timeouts["n2"], "only a host that replies gets the short timeout"
