"""Simulated speakers on networks that limit ARP, miss it, or count the moves of an address.

`SpeakerSimulation` runs speakers in virtual time.  `crash` and `stop` end only a speaker, and `power_off` its
node.  `owners(vip)` are the nodes that get the packets, and `responders(vip)` the speakers that reply to ARP.
"""

from __future__ import annotations

from bisect import bisect

import pytest

from crier.inspect.reader import LAN_CHECKERS
from speaker.dataplane.ownership.effects import AnnounceTakeover
from speaker.dataplane.ownership.hiccups import HICCUP_WAIT, MEMORY
from speaker.ipc.availability import Serving
from speaker.ipc.messages import Vip
from tests.speaker.speaker_simulation import SpeakerSimulation
from tests.tools.extended import extended

VIP = "192.0.2.1"


class Cluster(SpeakerSimulation):
    """Speakers n0, n1 and so on.  n0 has all VIPs, and n1 would get them all."""

    def __init__(self, size=3, vips=1, candidates=None, seed=1, **options) -> None:
        self._candidates, self.takeovers = candidates, []
        self.outside: set[str] = set()
        """Nodes that take part in gossip, but are on another LAN."""
        super().__init__(seed=seed, size=size, vips=vips, stand_in_time=300.0, equal=True, **options)
        self.run(10.0)
        for speaker in self.speakers.values():  # as if a minute had passed
            for vip in speaker.answering:
                speaker.announcements.stop(vip)
        self.forget()

    def forget(self) -> None:
        for record in (self.outages, self.arp_frames, self.takeovers, self.last_heard):
            record.clear()

    def _make_vips(self, count, tiers):
        names = tuple(self._candidates or self._names)
        addresses = (f"192.0.2.{number + 1}" for number in range(count))
        return tuple(
            Vip(each, ("ns/svc",), names, ("eth0",), tiers=tiers, in_subnet=True) for each in addresses
        )

    def _perform_on_lan(self, speaker, effect) -> None:
        if isinstance(effect, AnnounceTakeover):
            self.takeovers.append(speaker.name)
        super()._perform_on_lan(speaker, effect)

    def _ping_node(self, speaker, target) -> None:
        if speaker.name not in self.outside:
            super()._ping_node(speaker, target)

    def peak(self) -> int:
        """Return the most ARP frames that one node has sent in a second."""
        ports = ([at for sender, at in self.arp_frames if sender == name] for name in self._names)
        return max(bisect(times, at + 1) - index for times in ports for index, at in enumerate(times))

    def restart(self, name="n0") -> None:
        self.stop(name)
        self.run(3.0)
        self.start(name)
        self.run(3.0)

    def hiccup(self, name="n1", seconds=1.0) -> None:
        self.unplug(name)
        self.run(seconds)
        self.heal()
        self.run(5.0)

    def fail_owner(self) -> None:
        self.power_off("n0")

    def run_status(self) -> None:
        for speaker in list(self.speakers.values())[-LAN_CHECKERS:]:
            speaker.core.self_checks.check_on_request([vip.address for vip in self.state.vips], self.now)
            self._arm(speaker)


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


# --------------------------------------------------------------------------------------------------- hiccups


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("nodes", "victim", "second_lan"), [(3, "n1", 0), (3, "n2", 1), (6, "n1", 0)])
def test_a_node_takes_all_vips_only_in_its_first_hiccup(seed, nodes, victim, second_lan):
    lan = Cluster(nodes, seed=seed)
    lan.has_second_lan = second_lan
    lan.hiccup(victim)
    assert victim in lan.takeovers
    lan.forget()
    for seconds in (1.0, 0.3, 3.0):
        lan.hiccup(victim, seconds)
    assert (lan.takeovers, lan.owners(VIP)) == ([], {"n0"})


@pytest.mark.parametrize("third_node", [None, Cluster.crash, Cluster.power_off])
def test_after_a_hiccup_the_failure_of_one_node_is_handled_at_once(third_node):
    lan = Cluster()
    lan.hiccup()
    if third_node:
        third_node(lan, "n2")
        lan.run(2.0)
    lan.power_off("n0")
    lan.run(0.3)
    assert lan.owners(VIP) == {"n1"}


def test_after_a_hiccup_a_lone_speaker_stands_in_at_once():
    lan = Cluster()
    lan.hiccup()
    lan.crash("n2")
    lan.crash("n0")
    lan.run(0.3)
    assert (lan.owners(VIP), lan.responders(VIP)) == ({"n0"}, ["n1"])


@pytest.mark.parametrize(("memory", "waits"), [(MEMORY, True), (1.0, False)])
def test_the_last_working_node_waits_only_after_a_recent_hiccup(memory, waits, monkeypatch):
    monkeypatch.setattr("speaker.dataplane.ownership.hiccups.MEMORY", memory)
    lan = Cluster()
    lan.hiccup()
    lan.power_off("n0")
    lan.power_off("n2")
    lan.run(1.5)
    assert lan.owners(VIP) == (set() if waits else {"n1"})
    lan.run(HICCUP_WAIT)
    assert lan.owners(VIP) == {"n1"}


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
