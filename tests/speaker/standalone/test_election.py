"""Tests which machine owns a VIP without Kubernetes, as health checks fail and the network splits.

`Election.update` takes the VIPs whose check passes, and the other machines.
"""

from __future__ import annotations

import random
from ipaddress import ip_address

import pytest

from speaker.standalone.election import Election, Machine, vip_id

VIP, OTHER_VIP = ip_address("192.0.2.10"), ip_address("2001:db8::10")
NAMES = ("a", "b", "c")
INTERFACES = {VIP: "eth0", OTHER_VIP: "eth0"}


class Cluster:
    """Elections of several machines, with gossip that delivers at once."""

    def __init__(self, *names: str, needs_majority: bool = True) -> None:
        self.elections = {
            name: Election(name, frozenset(names), [VIP], needs_majority=needs_majority) for name in names
        }
        self.passing = dict.fromkeys(names, True)
        self.off_lan: set[str] = set()
        self.sides = dict.fromkeys(names, 0)
        """Machines reach each other if they are on the same side."""

    def machines(self, me: str) -> list[Machine]:
        return [
            Machine(name, dict(election.ranks), self.sides[name] == self.sides[me])
            for name, election in self.elections.items()
            if name != me
        ]

    def update(self, *names: str) -> None:
        """Let these machines, or all, decide in turn.  So a first `update()` ranks them a, b, c."""
        for name in names or tuple(self.elections):
            passing, off_lan = (
                {VIP} if self.passing[name] else set(),
                {VIP} if name in self.off_lan else set(),
            )
            self.elections[name].update(passing, self.machines(name), off_lan)

    def update_at_once(self) -> None:
        """Let all machines decide before the gossip about any of these decisions arrives."""
        before = {name: self.machines(name) for name in self.elections}
        for name, election in self.elections.items():
            election.update({VIP} if self.passing[name] else set(), before[name])

    def owner(self, me: str) -> str | None:
        """Return the owner that this machine finds among the machines that it reaches."""
        reachable = {me} | {machine.name for machine in self.machines(me) if machine.reachable}
        for vip in self.elections[me].list_vips_with_candidates(self.machines(me), INTERFACES):
            return next((name for name in vip.candidates if name in reachable), None)  # sorted by rank
        return None

    def owners(self) -> set[str]:
        """Return the machines that consider themselves the owner."""
        return {name for name in self.elections if self.owner(name) == name}


def test_a_machine_that_returns_does_not_take_the_vip_back() -> None:
    cluster = Cluster(*NAMES)
    cluster.update()
    assert cluster.owners() == {"a"}
    cluster.passing["a"] = False
    cluster.update()
    assert cluster.owners() == {"b"}
    cluster.passing["a"] = True
    cluster.update()
    assert cluster.owners() == {"b"}
    assert cluster.elections["b"].list_vips_with_candidates(cluster.machines("b"), INTERFACES)[
        0
    ].candidates == (
        "b",
        "c",
        "a",
    )


def test_a_machine_outside_the_subnet_is_the_last_resort_and_preempts_none_when_it_is_back() -> None:
    cluster = Cluster(*NAMES)
    for off_lan, owner in [("abc", "a"), ("ac", "b"), ("", "b"), ("b", "a"), ("", "a"), ("ac", "b")]:
        cluster.off_lan = set(off_lan)
        cluster.update()
        assert cluster.owners() == {owner}
    cluster.passing["b"] = False
    cluster.update()
    assert cluster.owners() == {"a"}


def test_the_first_machine_gets_the_vip_alone_and_later_ones_join() -> None:
    cluster = Cluster(*NAMES)
    cluster.sides = {"a": 0, "b": 1, "c": 2}
    cluster.update("a")  # a has never seen a majority, so it needs none
    assert cluster.owner("a") == "a"
    cluster.sides["b"] = 0
    cluster.update("b", "a")  # c is still cut off, but has never decided, so it has no rank
    assert cluster.owners() == {"a"}
    assert cluster.elections["a"].had_majority
    cluster.sides["b"] = 1
    cluster.update("a")
    assert cluster.owner("a") is None, "from now on, it needs a majority"


def test_only_the_side_with_a_majority_has_the_vip() -> None:
    cluster = Cluster(*NAMES)
    cluster.update()
    cluster.sides["a"] = 1
    cluster.update()
    assert cluster.owners() == {"b"}
    cluster.sides["a"] = 0
    cluster.update()
    assert cluster.owners() == {"b"}, "the VIP does not move when the cut ends"


def test_each_side_has_the_vip_if_no_majority_is_needed() -> None:
    cluster = Cluster("a", "b", needs_majority=False)
    cluster.update()
    cluster.sides["b"] = 1
    assert cluster.owners() == {"a", "b"}
    cluster.sides["b"] = 0
    assert cluster.owners() == {"a"}


def test_the_last_candidate_keeps_the_vip_when_all_checks_fail() -> None:
    cluster = Cluster(*NAMES)
    cluster.update()
    cluster.passing = dict.fromkeys(NAMES, False)
    cluster.update("a")
    cluster.update("b")
    cluster.update("c")
    assert cluster.owners() == {"c"}
    cluster.passing["a"] = True
    cluster.update("a", "c")
    assert cluster.owners() == {"a"}


def test_one_machine_keeps_the_vip_when_all_checks_fail_at_once() -> None:
    cluster = Cluster(*NAMES)
    cluster.update()
    cluster.passing = dict.fromkeys(NAMES, False)
    for _ in range(3):
        cluster.update_at_once()
        assert cluster.owners() == {"a"}
    cluster.passing["b"] = True
    cluster.update_at_once()
    assert cluster.owners() == {"b"}


def test_the_vip_does_not_move_to_a_machine_whose_check_fails_while_another_one_works() -> None:
    cluster = Cluster(*NAMES)
    cluster.update()
    cluster.passing["b"] = False
    cluster.update()
    cluster.passing["a"] = False
    cluster.update()
    assert cluster.owners() == {"c"}


def test_a_machine_whose_check_never_succeeded_is_no_candidate() -> None:
    cluster = Cluster("a")
    cluster.passing["a"] = False
    cluster.update()
    assert cluster.owners() == set()


def test_each_vip_has_its_own_order() -> None:
    election = Election("a", frozenset("ab"), [VIP, OTHER_VIP], needs_majority=False)
    other = Machine("b", {vip_id(VIP): 1})  # b has rank 1 for `VIP`, and none for `OTHER_VIP`
    election.update({VIP, OTHER_VIP}, [other])
    orders = {vip.address: vip.candidates for vip in election.list_vips_with_candidates([other], INTERFACES)}
    assert orders == {str(VIP): ("b", "a"), str(OTHER_VIP): ("a",)}


@pytest.mark.parametrize("seed", range(50))
def test_after_any_history_one_machine_has_the_vip(seed: int) -> None:
    rng = random.Random(seed)
    cluster = Cluster("a", "b", "c", "d", "e")
    cluster.update()
    for _ in range(rng.randrange(60)):
        name = rng.choice("abcde")
        if rng.random() < 0.5:
            cluster.passing[name] = rng.random() < 0.5
        else:
            cluster.sides[name] = rng.randrange(2)
        cluster.update(*rng.sample("abcde", rng.randrange(1, 6)))
    cluster.passing = dict.fromkeys("abcde", True)
    for _ in range(3):
        cluster.update()
    majority = [name for name in "abcde" if cluster.elections[name].has_quorum]  # the larger of the two sides
    assert len(majority) >= 3
    assert len(cluster.owners()) == 1
    assert len({cluster.owner(name) for name in majority}) == 1
