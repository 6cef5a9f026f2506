"""Tests that a VIP stays on its node while only the speaker restarts, and moves when the node dies.

`SpeakerSimulation` runs the speakers n0, n1 and so on in virtual time.  `crash` and `stop` end only a
speaker, and `power_off` its node.  `owners(vip)` are the nodes that get the packets, and `responders(vip)`
the speakers that reply to ARP.  `outages` and `overlaps` list (VIP, begin, end) of the times with no owner
and with two, and `moves` lists (VIP, time, new owner).  A VIP's `candidates` are its nodes, best first.  For
`stand_in_time` seconds, a peer, the *stand-in*, does proxy ARP for a node without a speaker.  `set_leaving`
cordons a node, and `lateness` is the largest delay of a timer.  Gossip detects a crash in `DETECTION_TIME`,
plus `EXTRA_TIME` after a recent suspicion.  `@seeds` repeats a test with several random seeds.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from functools import partial

import pytest
from msgspec.structs import replace

from memberlist import Unreachable
from tests.speaker.dataplane.ownership.kills import DETECTION_TIME, DOWNTIMES, EXTRA_TIME, seeds
from tests.speaker.speaker_simulation import SpeakerSimulation

PING_TIME = 0.04
"""Seconds that the pings to a node's kernel take after its speaker was found unreachable."""
STAND_IN_TIMEOUT = 0.16
"""Seconds until the stand-in finds out that a node died that had lived without its speaker."""
MAX_OVERLAP = 1.1
"""Seconds for which the old and the new owner may both respond during a handover."""


class OnePodCluster(SpeakerSimulation):
    """Each VIP's only pod is on its first candidate, which therefore keeps it even if it counts as hung."""

    def _make_vips(self, count, tiers):
        return tuple(
            replace(vip, only_pod_node=vip.candidates[0]) for vip in super()._make_vips(count, tiers)
        )


@dataclass
class Story:
    lan: SpeakerSimulation
    killed: list[float] = field(default_factory=list)  # the times, here and below
    powered_off: list[float] = field(default_factory=list)


def play_faults(seed: int, size: int, *, power: bool, loss: float = 0.0, lateness: float = 0.0) -> Story:
    """Simulate four accidents of random kinds, each with a return of the speaker."""
    rng = random.Random(f"living nodes {seed} {size} {power} {loss} {lateness}")
    cluster = SpeakerSimulation if power else OnePodCluster  # whose VIPs would wait out a hiccup
    lan = cluster(seed=seed, size=size, vips=3, stand_in_time=300.0, lateness=lateness)
    lan.network.loss = loss
    lan.run(5.0)
    for record in (lan.outages, lan.moves, lan.overlaps):
        record.clear()
    story = Story(lan)
    for _ in range(4):
        victim = rng.choice(lan.running)
        what = rng.choice(("kill", "stop", "power off", "kill and power off") if power else ("kill", "stop"))
        if what == "stop":
            lan.stop(victim)
        elif what != "power off":
            story.killed.append(lan.now)
            lan.crash(victim)
        if what == "kill and power off":
            lan.run(rng.uniform(0.05, 5.0))
        if "power off" in what:
            story.powered_off.append(lan.now)
            lan.power_off(victim)
        # 0.4 to 40 s: the speaker returns while gossip suspects it, has declared it dead, or has removed it.
        lan.run(rng.choice(DOWNTIMES))
        lan.start(victim)
        lan.run(rng.choice((2.0, 8.0, 20.0)))
    return story


def check_end(lan: SpeakerSimulation) -> None:
    """Check that in the end hosts find only the first candidate."""
    lan.network.loss = 0.0
    lan.run(40.0)
    for vip in lan.state.vips:
        assert lan.owners(vip.address) == {vip.candidates[0]}, f"seed {lan.seed}"
        assert lan.responders(vip.address) == [vip.candidates[0]], f"seed {lan.seed}"


@seeds
@pytest.mark.parametrize("size", [2, 3, 5])
def test_no_vip_moves_while_only_speakers_die_and_return(seed: int, size: int) -> None:
    story = play_faults(seed, size, power=False)
    assert story.lan.moves == [], f"seed {seed}"
    for address, since, until in story.lan.outages:
        assert since in story.killed, f"seed {seed}: {address} at {since:.3f}, a stop causes no outage"
        assert until - since < DETECTION_TIME + EXTRA_TIME + PING_TIME, (
            f"seed {seed}: {address} at {since:.3f}"
        )
    check_end(story.lan)


@seeds
@pytest.mark.parametrize("size", [3, 5])
def test_no_vip_moves_while_one_speaker_runs(seed: int, size: int) -> None:
    """A starting speaker must learn from the running ones which nodes work without their speakers."""
    rng = random.Random(f"several away {seed} {size}")
    lan = OnePodCluster(seed=seed, size=size, vips=3, stand_in_time=300.0)
    lan.run(5.0)
    lan.moves.clear()
    away: list[str] = []
    for _ in range(8):
        if len(away) == size - 1 or (away and rng.random() < 0.5):
            lan.start(away.pop(rng.randrange(len(away))))
        else:
            away.append(rng.choice(lan.running))
            rng.choice((lan.stop, lan.crash))(away[-1])
        lan.run(rng.choice((5.0, 5.0, 40.0)))
    assert lan.moves == [], f"seed {seed}"
    for name in away:
        lan.start(name)
    check_end(lan)


@seeds
@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize("whole", [False, True], ids=["speakers", "nodes"])
@pytest.mark.variants
def test_no_vip_moves_while_speakers_or_nodes_stand_still(seed: int, size: int, whole: bool) -> None:
    """`freeze` stops only the speaker, and 0.5 s are tolerated because its kernel still replies.  `pause`
    stops the whole node, for less than the failover time of 0.1 s.
    """
    rng = random.Random(f"stand still {seed} {size} {whole}")
    lan = OnePodCluster(seed=seed, size=size, vips=3, stand_in_time=300.0)
    lan.run(5.0)
    lan.moves.clear()
    for _ in range(10):
        for name in lan.running:
            if whole:
                lan.at(rng.uniform(0, 6), partial(lan.pause, name, 0.05))
            else:
                lan.at(rng.uniform(0, 6), partial(lan.freeze, name, rng.uniform(0.1, 0.5)))
        lan.run(6.0)
    assert lan.moves == [], f"seed {seed}"
    check_end(lan)


@seeds
@pytest.mark.parametrize(("loss", "lateness"), [(0.0, 0.0), (0.02, 0.0), (0.0, 0.05)])
@pytest.mark.variants
def test_a_node_without_power_loses_its_vips_at_once(seed: int, loss: float, lateness: float) -> None:
    story = play_faults(seed, 3, power=True, loss=loss, lateness=lateness)
    accidents = (*story.killed, *story.powered_off)
    bound = (
        DETECTION_TIME
        + EXTRA_TIME
        + max(PING_TIME, STAND_IN_TIMEOUT)
        + 8 * lateness  # a margin: several timers in a row can each be late
        + (0.1 if loss else 0.0)  # a margin for repeating lost packets
    )
    for address, since, until in story.lan.outages:
        assert since in accidents, f"seed {seed}: {address} at {since:.3f}, for {until - since:.3f} s"
        assert until - since < bound, f"seed {seed}: {address} at {since:.3f}"
    for address, since, until in story.lan.overlaps:
        assert until - since < MAX_OVERLAP, f"seed {seed}: two nodes have {address} at {since:.3f}"
    check_end(story.lan)


@seeds
@pytest.mark.parametrize("size", [3, 10])
def test_the_new_owner_responds_as_soon_as_gossip_has_lost_the_old_one(seed: int, size: int) -> None:
    """Its pings, which tell a dead node from a dead speaker, are over by then.  With 10 nodes, that also
    holds if it is not one of the three peers that watch the old owner by gossip pings.
    """
    lan = SpeakerSimulation(seed=seed, size=size, vips=3, stand_in_time=300.0)
    lan.run(5.0)
    victim = lan.state.vips[0].candidates[0]
    lan.log.clear()
    lan.moves.clear()
    lan.power_off(victim)
    lan.run(1.0)
    lost = {who: when for when, who, event in lan.log if isinstance(event, Unreachable)}
    assert lan.moves
    for _, when, owner in lan.moves:
        assert when - lost[owner] < 0.001, f"seed {seed}"


@seeds
def test_a_node_that_leaves_hands_over_without_an_outage(seed: int) -> None:
    lan = OnePodCluster(seed=seed, size=3, vips=3, stand_in_time=300.0)
    lan.run(5.0)
    lan.outages.clear()
    owner, successor, _ = lan.state.vips[0].candidates
    lan.set_leaving(owner)
    lan.run(1.0)
    lan.stop(owner)
    lan.run(5.0)
    assert lan.owners(lan.state.vips[0].address) == {successor}
    assert lan.outages == []


@seeds
def test_a_living_node_loses_its_vips_in_one_move_when_the_api_says_that_it_leaves(seed: int) -> None:
    lan = OnePodCluster(seed=seed, size=3, vips=3, stand_in_time=300.0)
    lan.run(5.0)
    owner, successor, _ = lan.state.vips[0].candidates
    lan.crash(owner)
    lan.run(5.0)
    lan.outages.clear()
    assert lan.owners(lan.state.vips[0].address) == {owner}
    lan.set_leaving(owner)
    lan.run(1.0)
    assert lan.owners(lan.state.vips[0].address) == {successor}
    assert lan.outages == []


@seeds
@pytest.mark.parametrize("later", [0.0, 0.02, 0.1])
@pytest.mark.parametrize("end", [SpeakerSimulation.stop, SpeakerSimulation.crash])
@pytest.mark.variants
def test_no_vip_moves_if_a_speaker_starts_while_the_stand_in_stops_or_fails(seed, later, end):
    """The new speaker learns from the others which nodes work without their speakers."""
    # `equal`: all nodes are equally preferred, so no VIP moves back to a preferred one.
    lan = OnePodCluster(seed=seed, size=4, vips=6, stand_in_time=300.0, equal=True)
    lan.run(5.0)
    owner, starting, *_ = lan.state.vips[0].candidates
    lan.stop(starting)
    lan.run(3.0)
    lan.stop(owner)
    lan.run(3.0)
    lan.moves.clear()
    (stand_in,) = lan.responders(lan.state.vips[0].address)
    end(lan, stand_in)
    lan.run(later)
    lan.start(starting)
    lan.run(3.5)  # after 4 s, a node whose speaker has crashed counts as hung
    assert lan.moves == [], f"seed {seed}"
