"""Tests that the setting `failover_time` determines all timeouts of the fast failure detector.

The simulations have members n0, n1, ... that also ping each other's hosts.  `crash` turns a host off, `kill`
ends only the member's process, `freeze` stops the process for some seconds, and `pause` the whole host.
`first_reports(simulation, Event)` has the time of the first such event for each pair (reporter, subject).
`wait_until_unreachable` returns the seconds after which each member reports that.
"""

from typing import Any

import pytest

from memberlist import Config, ConfigError, Delegate, Node, Suspected, Unreachable
from memberlist.failover_time import Timing
from memberlist.testing import Simulation
from tests.memberlist.simulated_cluster import (
    first_reports,
    for_each_seed,
    start_cluster,
    wait_until_unreachable,
)


class TimesByName(Delegate):
    def __init__(self, times: dict[str, float]) -> None:
        self._times = times

    def failover_time(self, node: Node) -> float | None:
        return self._times.get(node.name)


def test_the_default_is_100_ms() -> None:
    default, explicit = Timing.derive(None, 0.08), Timing.derive(0.1, 0.08)  # None: 1.25 watch intervals
    assert default.host == explicit.host
    assert default.silent_host.timeout == pytest.approx(explicit.silent_host.timeout)
    assert default.silent_process == explicit.silent_process


def test_a_short_time_is_at_least_ten_round_trips_but_never_longer_than_the_default() -> None:
    times = [Timing.derive(0.02, 0.08, round_trip).failover_time for round_trip in (0.0003, 0.005, 0.5)]
    assert times == [0.02, 0.05, 0.1]


@pytest.mark.parametrize("round_trip", [0.0001, 0.0014, 0.0024, 0.009])
def test_a_host_has_time_to_reply_with_the_shortest_failover_time(round_trip: float) -> None:
    assert Timing.derive(0.01, 0.08, round_trip).host.silent_after > round_trip


@pytest.mark.parametrize("settings", [{"failover_time": 0.009}, {"failover_time": 11}, {"watch": False}])
def test_a_time_out_of_range_or_without_watchers_is_refused(settings: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="failover_time"):  # the range is 0.01 to 10 s
        Config(**{"watch": True, "failover_time": 1.0, **settings})


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 10])
@pytest.mark.parametrize("failover_time", [0.01, 0.02, 0.5, 10.0])
def test_all_members_know_of_a_failure_after_the_failover_time(
    seed: int, size: int, failover_time: float
) -> None:
    simulation = start_cluster(seed, size, ping_hosts=True, failover_time=failover_time)
    began = simulation.now
    simulation.crash("n1")
    simulation.run(failover_time + 0.015)  # the votes reach most members with a delay of 10 ms
    unreachable = first_reports(simulation, Unreachable)
    assert set(unreachable) == {(who, "n1") for who in simulation.running}
    # No member reports it too early.  The first unanswered ping may have left just before the crash.
    timeout = Timing.derive(
        failover_time, simulation.hosts["n0"].core.config.watch_interval
    ).silent_host.timeout
    assert min(unreachable.values()) - began > timeout - max(simulation.network.latency)


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 10])
@pytest.mark.parametrize(("failover_time", "pause"), [(2.0, 1.5), (10.0, 8.0)])
def test_a_long_time_bridges_a_pause(seed: int, size: int, failover_time: float, pause: float) -> None:
    """SWIM alone would declare the member dead after five seconds."""
    simulation = start_cluster(seed, size, ping_hosts=True, failover_time=failover_time)
    simulation.pause("n1", pause)
    simulation.run(pause + 2 * failover_time)
    assert not first_reports(simulation, Unreachable)
    assert not first_reports(simulation, Suspected)


@for_each_seed
def test_a_long_time_does_not_delay_the_end_of_a_process(seed: int) -> None:
    simulation = start_cluster(seed, 3, ping_hosts=True, failover_time=10.0)
    simulation.kill("n1")
    assert max(wait_until_unreachable(simulation, "n1")) < 0.05  # its kernel closes the watchers' connections


@for_each_seed
def test_a_short_time_gives_a_busy_process_as_long_as_the_default(seed: int) -> None:
    simulation = start_cluster(seed, 3, ping_hosts=True, failover_time=0.02)
    for _ in range(20):
        simulation.freeze("n1", 0.14)  # the default allows 0.16 s
        simulation.run(0.4)
    assert not first_reports(simulation, Unreachable)


@for_each_seed
def test_slow_replies_during_the_start_do_not_delay_the_first_failover(seed: int) -> None:
    simulation = Simulation(seed=seed, size=3, watch=True, ping_hosts=True, failover_time=0.01)

    def find_longest_timeout() -> float:
        timeouts = (host.core.detector.failure_timeouts(simulation.now) for host in simulation.hosts.values())
        return max(timeout for each in timeouts for timeout in each.values())

    # A round trip of 4 ms stretches the failover time to 40 ms, until faster replies are measured.
    simulation.network.latency = (0.002, 0.002)
    simulation.run(0.52)  # the timeouts are recomputed twice a second
    simulation.network.latency = (0.0001, 0.0003)
    simulation.run(0.3)
    assert find_longest_timeout() < 0.005  # the silence until a vote, which is only a part of the 10 ms


def test_a_slow_network_is_not_measured_again_and_again() -> None:
    """A round trip that stretches the failover time must not cause extra packets forever."""

    def count_packets(latency: float) -> int:
        simulation = Simulation(seed=0, size=3, watch=True, ping_hosts=True, failover_time=0.01)
        simulation.network.latency = (latency, latency)
        simulation.run(3.0)
        before = simulation.packets
        simulation.run(6.0)
        return simulation.packets - before

    assert count_packets(latency=0.002) < 1.2 * count_packets(latency=0.0002)


@for_each_seed
def test_the_application_can_change_the_time_of_one_member(seed: int) -> None:
    times: dict[str, float] = {}
    simulation = start_cluster(seed, 4, ping_hosts=True, delegate=lambda _: TimesByName(times))
    times |= {"n1": 0.02, "n2": 2.0}  # the failover times that all members apply to these two
    simulation.run(2.0)
    simulation.log.clear()
    simulation.pause("n2", 1.0)
    simulation.run(5.0)
    assert not first_reports(simulation, Unreachable)
    simulation.crash("n1")
    assert max(wait_until_unreachable(simulation, "n1")) < 0.035  # 20 ms, and 15 ms to spread the votes
