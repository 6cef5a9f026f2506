"""Simulated speakers on networks that limit ARP or miss it.

`SpeakerSimulation` runs speakers in virtual time.  `crash` and `stop` end only a speaker, and `power_off` its
node.  `owners(vip)` are the nodes that get the packets, and `responders(vip)` the speakers that reply to ARP.
"""

from __future__ import annotations

import pytest

from speaker.ipc.availability import Serving
from tests.speaker.dataplane.one_owner import VIP, Cluster
from tests.tools.extended import extended

# ------------------------------------------------------------------------------------------------ few frames


@pytest.mark.parametrize("event", [Cluster.restart, Cluster.hiccup, Cluster.fail_owner, Cluster.run_status])
@pytest.mark.parametrize("nodes", [4, extended(10)])
def test_no_event_makes_a_node_with_three_vips_trip_arp_inspection(event, nodes):
    lan = Cluster(nodes, vips=3)
    event(lan)
    lan.run(12.0)
    assert lan.peak() <= 10


def test_a_restart_announces_many_vips_without_a_burst():
    lan = Cluster(vips=40)
    lan.restart()
    lan.run(3.0)
    assert len(lan.last_heard) == 40
    assert lan.peak() < 30, "a move sends 80 frames"


# --------------------------------------------------------------------------------------------- stale caches


@pytest.mark.parametrize("end", ["power", "shutdown", "link", "power without speaker"])
def test_owners_announce_again_when_a_node_without_vips_stops_forwarding(end):
    lan = Cluster()
    if end == "power without speaker":
        lan.crash("n2")
        lan.run(3.0)
        assert lan.last_heard == {}
    if end == "link":
        lan.set_fault("n2", Serving.INTERFACE_DOWN)
    elif end == "shutdown":
        lan.set_leaving("n2")
        lan.stop("n2")
    else:
        lan.power_off("n2")
    lan.run(1.0)
    assert lan.last_heard[VIP]["n1"] == "n0"


def test_a_rivals_announcement_is_corrected_although_a_move_has_used_up_the_budget():
    lan = Cluster(vips=6)
    lan.power_off("n0")
    lan.run(0.2)
    for receiver in ("n1", "n2"):
        lan._frame(receiver, VIP, sender="n2")
    lan.run(0.3)
    assert lan.last_heard[VIP]["n2"] == "n1"


def test_a_node_that_is_back_at_once_causes_no_announcement():
    lan = Cluster(candidates=["n0", "n1"])
    lan.hiccup("n2", 0.2)
    assert lan.last_heard == {}


# ---------------------------------------------------------------------------------------- only one candidate


@pytest.mark.parametrize(("outside", "stand_in"), [(set(), "n1"), ({"n1"}, "n2")])
def test_any_speaker_on_the_lan_stands_in_for_the_only_candidate(outside, stand_in):
    lan = Cluster(candidates=["n0"])
    lan.outside = outside
    lan.stop("n0")
    lan.run(10.0)
    assert (lan.owners(VIP), lan.responders(VIP)) == ({"n0"}, [stand_in])
    lan.start("n0")
    lan.run(3.0)
    assert (lan.responders(VIP), lan.outages, lan.takeovers) == (["n0"], [], ["n0"])


@pytest.mark.parametrize("loses_only_the_lan", [False, True])
def test_a_stand_in_that_is_no_candidate_never_takes_the_vip(loses_only_the_lan):
    lan = Cluster(candidates=["n0"])
    lan.has_second_lan = loses_only_the_lan
    lan.crash("n0")
    lan.run(1.0)
    lan.unplug("n0") if loses_only_the_lan else lan.power_off("n0")
    lan.run(3.0)
    assert (lan.responders(VIP), lan.takeovers) == ([], [])


@pytest.mark.parametrize(("candidates", "responders"), [(["n0"], ["n0"]), (["n0", "n1"], [])])
def test_a_speaker_waits_for_gossip_only_with_a_vip_that_another_node_can_have(candidates, responders):
    lan = Cluster(2, candidates=candidates)
    lan.power_off("n1")
    lan.crash("n0")
    lan.start("n0")
    lan.run(0.01)
    assert lan.responders(VIP) == responders


def test_the_only_node_of_a_cluster_has_joined_at_once_which_releases_its_routes():
    lan = Cluster(1)
    lan.crash("n0")
    lan.start("n0")
    lan.run(0.01)
    assert lan.speakers["n0"].ownership.has_joined
