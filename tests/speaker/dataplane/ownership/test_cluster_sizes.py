"""Tests that each VIP ends with one owner, in simulated clusters of several sizes.

`SpeakerSimulation` runs the speakers n0, n1 and so on in virtual time.  `responders(vip)` reply to ARP, and
`last_heard[vip][node]` is the sender of the last gratuitous ARP that the node has received.  `crash` is
SIGKILL, `stop` SIGTERM, and `freeze` pauses a speaker for some seconds.  `run` lets seconds pass.
`set_believed_members` overrides which nodes one speaker takes for alive.  Each VIP goes to the first of its
`candidates` whose speaker runs.  `Ownership` decides that for one speaker: `apply_state` gives it the VIPs,
and `set_reachable` the running peers.  `@seeds` repeats a test with several seeds.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from crier.election.candidates import ServiceOptions
from speaker.controlplane.l2.plan import L2Planner
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import Effect, StartResponding
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    nodes,
    pool_object,
    service,
    slice_of,
    view,
)
from tests.speaker.dataplane.ownership.kills import seeds
from tests.speaker.ownership_helpers import VIP, apply_state, set_reachable
from tests.speaker.speaker_simulation import SpeakerSimulation

SIZES = pytest.mark.parametrize("size", [3, 5, 10])


# ------------------------------------------------------------------------------ 255 addresses on 5 nodes


def plans(names: list[str], count: int) -> dict[str, tuple[Vip, ...]]:
    """Return the VIPs and candidates that each node's control plane derives from `count` Services."""
    pools = [pool_object("p", "10.20.0.0/16")]
    services: list[Any] = [service(f"s{n}", f"10.20.0.{n}") for n in range(1, count + 1)]
    slices = [slice_of(f"s{n}", endpoint(names[n % len(names)])) for n in range(1, count + 1)]
    world = view(services, slices, nodes(*names), configuration(ad_object(), pools=pools))
    return {name: L2Planner(name, ServiceOptions()).plan(world).vips for name in names}


class Cluster:
    def __init__(self, names: list[str], count: int) -> None:
        self.vips = plans(names, count)
        self.ownerships = {name: Ownership(name, has_gossip=True) for name in names}
        for name, ownership in self.ownerships.items():
            ownership.handle_gossip_start(0.0)
            ownership.handle_first_contact(0.0)  # a speaker owns nothing before it has joined the others
            apply_state(ownership, DesiredState(1, self.vips[name]), 0.0)
        self.update_members(0.0)

    def update_members(self, now: float) -> dict[str, list[Effect]]:
        """Report the nodes in `ownerships` as members to each speaker.  Without a LAN, handovers time out."""
        effects: dict[str, list[Effect]] = {}
        for name, ownership in self.ownerships.items():
            effects[name] = set_reachable(ownership, set(self.ownerships), now)
        for at in (now, now + HANDOVER_TIMEOUT):
            for name, ownership in self.ownerships.items():
                while ownership.next_deadline() <= at:
                    effects[name] += ownership.tick(at)
        return effects

    def owners(self) -> dict[str, str]:
        found: dict[str, str] = {}
        for name, ownership in self.ownerships.items():
            for address in ownership.addresses():
                if ownership.owns(address):
                    assert found.setdefault(address, name) == name, "exactly one"
        return found

    def views_of_owners(self) -> set[tuple[tuple[str, str | None], ...]]:
        """Return the different results for the owners of all VIPs.  If all nodes agree, there is only one."""
        return {
            tuple(
                sorted(
                    (vip, state.owner)
                    for vip in each.addresses()
                    if (state := each.vip_state(vip)) is not None
                )
            )
            for each in self.ownerships.values()
        }


def test_255_vips_on_5_nodes_have_one_owner_each_and_only_those_of_a_lost_node_move() -> None:
    names = [f"node-{n}" for n in range(5)]
    cluster = Cluster(names, 255)
    assert len(set(cluster.vips.values())) == 1, "every control plane has the same"
    before = cluster.owners()
    assert len(before) == 255
    assert cluster.views_of_owners() == {tuple(sorted(before.items()))}
    share = Counter(before.values())
    assert set(share) == set(names)
    assert min(share.values()) > 255 / 5 / 2, "and each has its share"

    for gone in names:
        cluster = Cluster(names, 255)  # it delivers no records, so soon each speaker would take its turn
        ownership = cluster.ownerships.pop(gone)
        effects = cluster.update_members(1.0)
        after = cluster.owners()
        assert cluster.views_of_owners() == {tuple(sorted(after.items()))}
        moved = {address for address in before if after[address] != before[address]}
        assert moved == {address for address, owner in before.items() if owner == gone}
        gained = {e.address for done in effects.values() for e in done if isinstance(e, StartResponding)}
        assert gained == moved, "nothing else was even touched"
        cluster.ownerships[gone] = ownership
        cluster.update_members(2.0)
        assert cluster.owners() == before, "and back to where they were"


# ----------------------------------------------------------------------------------- each scenario, by size


def cluster_of(size: int, seed: int) -> tuple[SpeakerSimulation, str, str]:
    """Return a cluster with one VIP, its owner and the next candidate."""
    lan = SpeakerSimulation(seed=seed, size=size, vips=1)
    lan.run(6.0)  # this time, like the later ones, is enough for the speakers to agree
    owner, successor, *_ = lan.state.vips[0].candidates
    assert lan.responders(VIP) == [owner]
    return lan, owner, successor


def check_only_responder(lan: SpeakerSimulation, owner: str) -> None:
    """Check that only this node responds, and that no other one has heard a later announcement."""
    assert lan.responders(VIP) == [owner]
    assert {lan.last_heard[VIP][name] for name in lan.running if name != owner} == {owner}


@SIZES
@seeds
@pytest.mark.parametrize("scenario", ["stop", "kill", "cut", "halves", "asymmetric", "return", "freeze"])
def test_each_scenario_ends_with_one_owner(scenario: str, size: int, seed: int) -> None:
    lan, owner, successor = cluster_of(size, seed)
    others = set(lan.running) - {owner}
    match scenario:
        case "stop" | "kill":
            (lan.stop if scenario == "stop" else lan.crash)(owner)
            lan.run(8.0)
            check_only_responder(lan, successor)
            return
        case "cut" | "halves":  # the LAN splits; the owner is alone, or with half of the nodes
            side = {owner} if scenario == "cut" else {owner, *sorted(others - {successor})[: size // 2 - 1]}
            lan.partition(side, others - side)
            lan.run(10.0)
            assert set(lan.responders(VIP)) == {owner, successor}, "both sides serve their side"
            lan.heal()
        case "asymmetric":  # one node believes that the owner is dead, but all frames still arrive
            mistaken = random.Random(seed).choice(sorted(others))
            lan.set_believed_members(mistaken, others)
            lan.run(random.Random(seed).uniform(0.5, 4.0))
            lan.set_believed_members(mistaken, {owner, *others})
        case "return":
            lan.crash(owner)
            lan.run(8.0)
            lan.start(owner)
        case "freeze":
            lan.freeze(owner, 8.0)
            lan.run(7.9)
            assert successor in lan.responders(VIP)
    lan.run(14.0)  # the fault is over, so the VIP returns to its first candidate
    check_only_responder(lan, owner)


@SIZES
@seeds
def test_one_owner_remains_after_members_have_flapped(size: int, seed: int) -> None:
    """Again and again, a random speaker takes each other one for dead with a probability of 20 %."""
    lan, owner, _ = cluster_of(size, seed)
    rng = random.Random(seed)
    for _ in range(30):
        name = rng.choice(lan.running)
        lan.set_believed_members(
            name, {other for other in lan.running if other == name or rng.random() < 0.8}
        )
        lan.run(rng.uniform(0.05, 0.5))
        assert lan.responders(VIP), "the VIP is always answered"
    for name in lan.running:
        lan.set_believed_members(name, set(lan.running))
    lan.run(14.0)
    check_only_responder(lan, owner)
