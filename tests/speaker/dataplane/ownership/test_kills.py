"""Tests speakers that are killed and restarted, with lost packets and slow machines.

A VIP may lack replies only from the kill until the other nodes have detected it.  `SpeakerSimulation` runs
the speakers n0, n1 and so on in virtual time.  `crash` ends only a speaker, but here its VIPs fail over, and
move back when it returns.  `responders(vip)` are the speakers that reply to ARP.  `outages` lists (VIP,
begin, end).  `lateness` is the largest delay of a timer.  `DETECTION_TIME`, 0.26 s, is what gossip needs, and
`EXTRA_TIME`, 0.24 s, is added for a speaker that was suspected just before.
"""

from __future__ import annotations

import random

import pytest

from tests.speaker.dataplane.ownership.kills import DETECTION_TIME, DOWNTIMES, EXTRA_TIME, RESTART_TIME, seeds
from tests.speaker.speaker_simulation import SpeakerSimulation


def kill_and_restart(lan: SpeakerSimulation, rng: random.Random, *, kills: int) -> list[float]:
    """Kill and restart speakers.  Return the times of the kills."""
    lan.run(3.0)
    lan.outages.clear()
    killed = []
    for _ in range(kills):
        owners = lan.responders(rng.choice(lan.state.vips).address)
        victim = rng.choice(owners or lan.running)
        killed.append(lan.now)
        lan.crash(victim)
        lan.run(rng.choice(DOWNTIMES))  # 0.4 to 40 s
        lan.start(victim)
        lan.run(rng.choice((2.0, 8.0, 20.0)))
    return killed


def check_first_candidates_respond(lan: SpeakerSimulation) -> None:
    """Check that in the end only the first candidate responds for each VIP."""
    lan.end_load()  # no speaker freezes any more
    lan.network.loss = lan.tcp_delay = 0.0
    lan.run(40.0)
    for vip in lan.state.vips:
        assert lan.responders(vip.address) == [vip.candidates[0]], f"seed {lan.seed}"


@seeds
@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize(("loss", "lateness"), [(0.0, 0.0), (0.05, 0.0), (0.0, 0.2), (0.02, 0.05)])
@pytest.mark.variants
def test_a_killed_speaker_causes_only_the_outage_until_its_death_is_known(seed, size, loss, lateness):
    rng = random.Random(f"kills {seed} {size} {loss} {lateness}")
    lan = SpeakerSimulation(seed=seed, size=size, vips=4, lateness=lateness)
    lan.network.loss = loss
    killed = kill_and_restart(lan, rng, kills=3)
    # With margins for several late timers in a row, and for repeating lost packets.
    bound = DETECTION_TIME + EXTRA_TIME + 4 * lateness + (0.1 if loss else 0.0)
    for address, since, until in lan.outages:
        assert since in killed, f"seed {seed}: {address} at {since:.3f}, for {until - since:.3f} s"
        assert until - since < bound, f"seed {seed}: {address} at {since:.3f}"
    check_first_candidates_respond(lan)


@seeds
def test_a_kill_on_busy_machines_causes_one_short_outage(seed: int) -> None:
    """`load(name, pause, work)` freezes each speaker for up to 0.36 s at a time, and 40 % of the time."""
    rng = random.Random(f"kills of the busy {seed}")
    lan = SpeakerSimulation(seed=seed, size=3, vips=4, lateness=0.03)
    lan.network.loss = 0.02
    for name in lan.hosts:
        lan.load(name, lambda: min(rng.expovariate(1 / 0.12), 0.36), lambda: rng.uniform(0.01, 0.3))
    killed = kill_and_restart(lan, rng, kills=3)
    for address, since, until in lan.outages:
        assert since in killed, f"seed {seed}: {address} at {since:.3f}, for {until - since:.3f} s"
        assert until - since < 4.0, f"seed {seed}: {address} at {since:.3f}"
    check_first_candidates_respond(lan)


@seeds
@pytest.mark.parametrize("take", [1.5, 2.9, 8.0])
@pytest.mark.variants
def test_a_returning_speaker_that_joins_slowly_causes_no_outage(seed: int, take: float) -> None:
    """It replies to pings at once, but for VIPs only when it has joined.  The old owner must wait for it."""
    lan = SpeakerSimulation(seed=seed, size=3, vips=3)
    lan.run(3.0)
    victim = lan.responders(lan.state.vips[0].address)[0]
    lan.tcp_delay = take  # a speaker joins by TCP
    killed = lan.now
    lan.outages.clear()
    lan.crash(victim)
    lan.run(RESTART_TIME)  # 0.4 s, the fastest restart
    lan.start(victim)
    lan.run(12.0)
    assert [since for _, since, _ in lan.outages if since != killed] == [], f"seed {seed}"
    check_first_candidates_respond(lan)


@seeds
@pytest.mark.parametrize("away", [RESTART_TIME, 1.5, 6.0])
def test_a_speaker_that_returns_with_another_ip_address_shares_no_vip_for_long(seed, away):
    """The node was reinstalled.  The other nodes must accept its new address, otherwise two nodes respond."""
    lan = SpeakerSimulation(seed=seed, size=3, vips=3)
    lan.run(3.0)
    vip = lan.state.vips[0]
    owner = vip.candidates[0]
    lan.crash(owner)
    lan.run(away)
    lan.start(owner, "10.9.9.9")
    lan.run(3.0)
    assert lan.responders(vip.address) == [owner], f"seed {seed}"


def test_the_same_seed_gives_the_same_simulation() -> None:
    def history(seed: int) -> object:
        lan = SpeakerSimulation(seed=seed, size=3, vips=2, lateness=0.02)
        lan.network.loss = 0.05
        kill_and_restart(lan, random.Random(seed), kills=1)
        return lan.outages, lan.packets

    assert history(1) == history(1) != history(2)
