"""Tests that doubtful nodes come last in a failover, also if the speakers know different doubts.

`Cluster` simulates whole speakers with one VIP, whose candidates are n0, n1 and so on, in this order.  n0 has
the VIP at first.  `tell` gives some speakers, by default all, the cordoned and the avoided nodes.
"""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from crier.election.move_causes import MoveCause
from crier.election.ranking import Doubt, Reason
from crier.net.packets import ip_to_bytes
from crier.ops.hold_down import FIRST_HOLD
from speaker.dataplane.desired_state import DecodedState
from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.ipc.messages import Vip
from speaker.ipc.verdicts import NodeVerdict, VerdictKind
from tests.speaker.speaker_simulation import SpeakerSimulation

VIP = "192.0.2.1"


class Cluster(SpeakerSimulation):
    def __init__(self, size=3, seed=1, tiers=None, *, has_vip=True):
        self.has_vip, self.placed_on = has_vip, ""
        self._tiers, self.cordons, self.avoided, self.clock_errors = tiers or (size,), {}, {}, {}
        super().__init__(seed=seed, size=size, vips=1, stand_in_time=300.0, probe_time=0.6)
        self.run(2.0)

    def _make_vips(self, *_, **__):
        return (Vip(VIP, ("ns/svc",), tuple(self._names), ("eth0",), tiers=self._tiers, in_subnet=True),)

    def _decode(self, name):
        state = DecodedState(generation=self.state.generation, node_count=len(self._names))
        state.cordoned, state.epoch = frozenset(self.cordons.get(name, ())), self.clock_errors.get(name, 0.0)
        if self.has_vip:
            vip = replace(self.state.vips[0], doubts=self.avoided.get(name, ()), placed_on=self.placed_on)
            state.add(vip, ip_to_bytes(VIP), name)
        return state

    def tell(self, *names, cordoned=(), avoided=(), seconds=600.0):
        for name in names or self._names:
            self.cordons[name] = cordoned
            self.avoided[name] = tuple(Doubt(each, Reason.AVOIDED, self.now + seconds) for each in avoided)
            self._when_awake(self._configure, self.speakers[name])

    def judge(self, name, node, kind=VerdictKind.FAILS, lifetime=60):
        """Let a verdict reach only one speaker."""
        speaker, verdict = self.speakers[name], NodeVerdict(VIP, node, kind, name, lifetime)
        self._act(
            speaker, speaker.core._emit(speaker.ownership.handle_verdicts([verdict], self.now), self.now)
        )

    def reboot(self, name):
        self.power_off(name)
        self.run(4.0)
        self.start(name)
        self.run(4.0)

    def restart(self, name):
        self.stop(name)
        self.run(1.0)
        self.start(name)
        self.run(2.0)

    @property
    def path(self):
        return [node for _, _, node in self.moves]

    def read(self, name):
        return self.speakers[name].ownership.vip_state(VIP)


@pytest.mark.parametrize("doubt", ["cordoned", "avoided"])
def test_a_doubtful_node_comes_last_but_is_not_excluded(doubt):
    cluster = Cluster()
    cluster.tell(**{doubt: ["n0", "n1"]})
    cluster.run(2.0)
    assert cluster.path == ["n0"], "a doubt alone moves nothing"
    for name in ("n0", "n2"):
        cluster.power_off(name)
        cluster.run(4.0)
    assert cluster.path == ["n0", "n2", "n1"]
    assert cluster.read("n1").phase.cause == MoveCause.OWNER_FAILED


@pytest.mark.parametrize("restarted", [(), ("n0", "n1", "n2", "n3")])
def test_a_node_that_keeps_failing_knows_that_itself_even_after_a_rolling_restart(restarted):
    cluster = Cluster(size=4)
    for _ in range(2):
        cluster.reboot("n1")
    for name in restarted:
        cluster.restart(name)
    cluster.power_off("n0")
    cluster.run(2.0)
    assert (cluster.path, cluster.overlaps) == (["n0", "n2"], [])


@pytest.mark.parametrize("seed", range(5))
def test_a_speaker_that_has_missed_a_failure_does_not_wait_for_the_node_that_keeps_failing(seed):
    cluster = Cluster(seed=seed)
    for name in ("n1", "n2", "n1"):  # n2 forgets the first failure
        cluster.reboot(name)
    cluster.power_off("n0")
    cluster.run(TURN_TIMEOUT)
    assert (cluster.path, cluster.overlaps) == (["n0", "n2"], [])


def test_a_node_that_was_only_cut_off_again_and_again_learns_that_and_forgets_it_in_time():
    cluster = Cluster(size=4)
    for _ in range(2):
        cluster.unplug("n1")
        cluster.run(4.0)
        cluster.heal()
        cluster.run(4.0)
    (doubt,) = cluster.speakers["n1"].peers.view.doubts
    assert (doubt.name, doubt.reason) == ("n1", Reason.FLAPPING)
    assert doubt.until == pytest.approx(cluster.now + FIRST_HOLD, abs=6)
    cluster.run(FIRST_HOLD)
    assert not any(each.peers.view.doubts for each in cluster.speakers.values())


def test_a_preferred_node_gets_its_vip_back_when_it_is_no_longer_avoided():
    cluster = Cluster(tiers=(1, 2))
    cluster.tell(avoided=["n0"], seconds=15.0)
    until = cluster.now + 15.0
    cluster.reboot("n0")
    assert (cluster.path, cluster.read("n1").choice[:3]) == (["n0", "n1"], ("n1", Reason.WAITS, until))
    cluster.run(8.0)
    assert (cluster.path[2:], cluster.read("n0").phase.cause) == (["n0"], MoveCause.PREFERRED)


def test_a_preferred_node_gets_its_vip_back_when_it_is_uncordoned():
    cluster = Cluster(tiers=(1, 2))
    cluster.tell(cordoned=["n0"])
    cluster.reboot("n0")
    assert cluster.path == ["n0", "n1"]
    cluster.tell()
    cluster.run(1.0)
    assert cluster.path[2:] == ["n0"]


def test_a_stand_in_that_has_become_doubtful_leaves_the_vip_to_a_better_node():
    cluster = Cluster()
    cluster.stop("n0")
    cluster.run(1.0)
    assert cluster.responders(VIP) == ["n1"]
    cluster.tell(cordoned=["n1"])
    cluster.power_off("n0")
    cluster.run(1.0)
    assert (cluster.path, cluster.responders(VIP)) == (["n0", "n2"], ["n2"])


def test_the_end_of_a_stand_in_is_told_from_a_failure():
    cluster = Cluster()
    cluster.stop("n0")
    cluster.run(1.0)
    cluster.set_leaving("n0")
    cluster.speakers["n1"].peers.mark_failed("n0")
    cluster.run(1.0)
    assert cluster.read("n1").phase.cause == MoveCause.STAND_IN_ENDED


@pytest.mark.parametrize("seed", range(200))
@pytest.mark.parametrize("event", ["failover", "new VIP"])
def test_a_vip_soon_has_one_owner_whatever_each_speaker_knows(event, seed):
    """Each speaker draws its own facts.  One that knows none is like an earlier release."""
    rng, is_failover = random.Random(seed), event == "failover"
    size = rng.choice([2, 3, 4, 5, 6])
    cluster = Cluster(size, seed, tiers=rng.choice([(size,), (1, size - 1)]), has_vip=is_failover)
    peers = [f"n{number}" for number in range(is_failover, size)]

    def draw(name):
        # A speaker that doubts only itself waits for all others, which is the worst case.
        return rng.choice([[], [name], rng.sample(peers, rng.randint(1, len(peers)))])

    if not is_failover:  # all would agree on a placed node that is a candidate
        cluster.has_vip, cluster.placed_on = True, "a node without a pod"
    for name in peers:
        cluster.clock_errors[name] = rng.choice([0.0, -900.0, 900.0])
        cluster.tell(name, cordoned=draw(name), avoided=draw(name))
        for node in draw(name):
            cluster.judge(name, node)
    if is_failover:
        cluster.power_off("n0")
    cluster.run(1.0 if is_failover else 2.5)
    owners, moves = cluster.owners(VIP), len(cluster.moves)
    assert len(owners) == len(cluster.responders(VIP)) == 1
    cluster.run(3.0)
    assert (cluster.owners(VIP), len(cluster.moves)) == (owners, moves)
