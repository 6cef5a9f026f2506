"""Nodes that only pause, and outages of the whole LAN: afterwards the VIPs are where they were.

`SpeakerSimulation` runs the speakers n0, n1 and so on in virtual time, with the default settings.  `pause`
stops a whole machine, and `unplug` lets the switch drop all frames of some nodes.  `set_fault` with
`INTERFACE_DOWN` takes a node's carrier.  Each VIP is placed on its first candidate.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from crier.election.move_causes import MoveCause
from speaker.dataplane.ownership.pauses import MAX_PAUSES, PAUSE_MEMORY, RETURN_DELAY
from speaker.dataplane.peers.roll_call import SPLIT_TIME
from speaker.ipc.availability import Serving
from speaker.ipc.messages import DesiredState
from tests.speaker.dataplane.ownership.kills import seeds
from tests.speaker.speaker_simulation import SpeakerSimulation

SETTLING = 4.0
"""Seconds from the end of a fault until all VIPs have come to rest."""


def start_cluster(seed=0, size=3, without_persistence=(), **fields):
    """Return a cluster with one VIP on each node, in the order of their names."""
    lan = SpeakerSimulation(
        seed=seed,
        size=size,
        vips=size,
        stand_in_time=300.0,
        equal=True,
        without_persistence=without_persistence,
    )
    vips = [
        replace(vip, candidates=(name, *(each for each in vip.candidates if each != name)), **fields)
        for vip, name in zip(lan.state.vips, lan.speakers, strict=True)
    ]
    lan.state = DesiredState(lan.state.generation + 1, tuple(vips))
    lan.set_leaving()  # passes the state on to the speakers
    lan.run(4.0)
    assert is_all_in_place(lan)
    return lan


def is_all_in_place(lan):
    return all(lan.owners(vip.address) == {vip.placement} for vip in lan.state.vips)


def find_owner(lan):
    """Return the node that has the VIP of n0."""
    (owner,) = lan.owners(lan.state.vips[0].address)
    return owner


def is_temporary(lan):
    return any(lan.is_temporary(lan.state.vips[0].address, name) for name in lan.speakers)


def pause(lan, seconds):
    lan.pause("n0", seconds)
    lan.run(seconds + SETTLING)


def unplug(lan, seconds, names=("n0",), *, loses_carrier=False):
    lan.unplug(*names)
    for name in names if loses_carrier else ():
        lan.set_fault(name, Serving.INTERFACE_DOWN)
    lan.run(seconds)
    lan.heal()
    for name in names:
        lan.set_fault(name, Serving.YES)
    lan.run(SETTLING)


def pull_cable(lan, seconds):
    unplug(lan, seconds, loses_carrier=True)


@seeds
@pytest.mark.parametrize("size", [2, 3, 4])
@pytest.mark.parametrize("fault", [pause, unplug, pull_cable])
def test_the_vips_return_after_each_short_pause_without_a_gap(seed, size, fault):
    lan = start_cluster(seed, size)
    for seconds in (0.3, 1.5, 4.0):
        began = lan.now
        fault(lan, seconds)
        assert is_all_in_place(lan), f"seed {seed}, {seconds} s"
        assert not is_temporary(lan)
        assert not [gap for gap in lan.outages if gap[1] > began + seconds + 0.5], f"seed {seed}"


@seeds
@pytest.mark.parametrize("size", [2, 3, 4])
@pytest.mark.parametrize("seconds", [8.0, pytest.param(30.0, marks=pytest.mark.extended)])
@pytest.mark.parametrize("loses_carrier", [False, True])
def test_after_an_outage_of_the_whole_lan_each_vip_is_on_its_former_node(seed, size, seconds, loses_carrier):
    lan = start_cluster(seed, size)
    unplug(lan, seconds, tuple(lan.speakers), loses_carrier=loses_carrier)
    lan.run(SETTLING)
    assert is_all_in_place(lan), f"seed {seed}"


@pytest.mark.parametrize("has_client_sessions", [False, True])
@pytest.mark.parametrize(("delay", "returns"), [(3.0, True), (9.0, True), (SPLIT_TIME + 7, False)])
def test_a_vip_waits_for_a_late_port_after_the_switch_has_rebooted(has_client_sessions, delay, returns):
    lan = start_cluster(has_client_sessions=has_client_sessions)
    lan.unplug(*lan.speakers)
    lan.run(8.0)
    lan.heal()
    unplug(lan, delay)
    assert (find_owner(lan) == "n0") is returns


@seeds
@pytest.mark.parametrize("seconds", [0.5, 3.0])
def test_the_minority_of_a_short_partition_gets_its_vips_back(seed, seconds):
    lan = start_cluster(seed, 5)
    lan.partition(["n0", "n1"], ["n2", "n3", "n4"])
    lan.run(seconds)
    lan.heal()
    lan.run(SETTLING)
    assert is_all_in_place(lan), f"seed {seed}"


def test_the_return_has_its_own_cause():
    lan = start_cluster()
    pause(lan, 1.5)
    assert lan.speakers["n0"].ownership.vip_state(lan.state.vips[0].address).phase.cause == MoveCause.RETURNED


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("only_pod_node", ["", "n0", "n1"])
def test_after_a_long_pause_a_vip_returns_only_to_all_its_pods(size, only_pod_node):
    lan = start_cluster(size=size, only_pod_node=only_pod_node)
    lan.pause("n0", 12.0)
    lan.run(3.0 if only_pod_node == "n0" else 0.3)  # the takeover
    assert is_temporary(lan)
    lan.run(5.0 if only_pod_node == "n0" else 7.7)
    assert is_temporary(lan) is (only_pod_node == "n0")
    lan.run(4.0 + SETTLING)
    assert (find_owner(lan) == "n0") is (only_pod_node == "n0")


def test_a_node_that_has_rebooted_has_not_paused():
    lan = start_cluster(only_pod_node="n0")
    lan.power_off("n0")
    lan.run(3.0)
    lan.start("n0")
    lan.run(SETTLING)
    assert find_owner(lan) != "n0"
    assert not is_temporary(lan)


def test_a_node_that_shuts_down_is_not_awaited():
    lan = start_cluster()
    lan.stop("n0")
    lan.run(1.0)
    lan.power_off("n0")
    lan.run(1.0)
    assert find_owner(lan) != "n0"
    assert not is_temporary(lan)


@pytest.mark.parametrize(
    "fields",
    [{"without_persistence": ["n0"]}, {"without_persistence": ["n1", "n2"]}, {"has_client_sessions": True}],
    ids=str,
)
def test_a_takeover_that_has_waited_out_the_hiccup_is_final(fields):
    lan = start_cluster(**fields)
    lan.pause("n0", 4.0)
    lan.run(3.5)
    assert not is_temporary(lan)
    lan.run(SETTLING)
    assert find_owner(lan) != "n0"


def test_no_vip_returns_to_a_node_that_was_cordoned_meanwhile():
    lan = start_cluster()
    lan.pause("n0", 2.0)
    lan.run(1.0)
    lan.set_leaving("n0")
    lan.run(1.0 + SETTLING)
    assert find_owner(lan) != "n0"


@pytest.mark.parametrize("rest", [0.0, PAUSE_MEMORY])
def test_a_node_that_keeps_failing_loses_its_vips(rest):
    lan = start_cluster(size=2)
    for _ in range(MAX_PAUSES):
        unplug(lan, 2.0)
    assert find_owner(lan) == "n0"
    lan.run(rest)
    unplug(lan, 2.0)
    assert find_owner(lan) == ("n0" if rest else "n1")


def test_a_node_with_all_pods_gets_its_vip_back_even_if_it_keeps_failing():
    lan = start_cluster(only_pod_node="n0")
    for _ in range(MAX_PAUSES + 2):
        pause(lan, 6.0)
    assert find_owner(lan) == "n0"


def test_outages_of_the_lan_do_not_count_as_failures_of_a_node():
    lan = start_cluster()
    for _ in range(MAX_PAUSES):
        unplug(lan, 4.0, tuple(lan.speakers))
    pause(lan, 2.0)
    assert is_all_in_place(lan)


def test_a_vip_returns_although_its_node_pauses_again_just_before_the_handover():
    lan = start_cluster()
    lan.pause("n0", 2.0)
    lan.run(2.0 + RETURN_DELAY - 0.02)
    lan.pause("n0", 3.0)
    lan.run(2.5)
    assert is_temporary(lan)
    lan.run(SETTLING)
    assert is_all_in_place(lan)


def test_a_vip_returns_from_its_second_temporary_owner():
    lan = start_cluster(size=5)
    lan.pause("n0", 3.0)
    lan.run(1.0)
    lan.power_off(lan.state.vips[0].candidates[1])
    lan.run(2.0 + SETTLING)
    assert find_owner(lan) == "n0"


def test_a_pause_draws_no_vip_that_had_left_the_node_before():
    lan = start_cluster()
    pause(lan, 8.0)  # no controller places the VIP on its new owner
    lan.run(15.0)
    pause(lan, 2.0)
    assert find_owner(lan) != "n0"
