"""Tests the order of a VIP's candidates, and which of them is elected as its owner.

The nodes are a, b and c, and a string has a letter for each node.  A *tier* is a group of equally preferred
candidates; `tiers` has their sizes, and is empty for MetalLB's election.  In `elect`, the candidates are
"abc".  A node is `down`; `away` if it works without its speaker; `faulty` if its kube-proxy has failed;
`unconfirmed` while that check has no result; and otherwise healthy.  `recorded` is the present owner
according to gossip.  With `prefer_first`, node a replaces an owner of its own tier.
"""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crier.election.candidate_list import Candidates
from crier.election.move_causes import MoveCause
from crier.election.node_order import insert_by_metallb_hash, sort_by_metallb_hash, sort_candidates
from crier.election.owner import find_owner
from crier.election.ranking import VipFacts
from speaker.ipc.availability import Availability
from tests.crier.election.owners import name_owner

ADDRESS = "192.0.2.1"


def elect(recorded=None, *, tiers=(3,), prefer_first=False, down="", away="", faulty="", unconfirmed=""):
    nodes = Availability(
        reachable={*"abc", "no candidate"} - {*down, *away},
        away=set(away),
        without_kube_proxy={*faulty, *unconfirmed},
        kube_proxy_failed=set(faulty),
    )
    return name_owner(nodes, tuple("abc"), tiers=tiers, recorded_owner=recorded, prefer_first=prefer_first)


ELECTIONS = {
    "an owner that works stays": ({"recorded": "b"}, "b"),
    "an owner of unknown health stays": ({"recorded": "b", "unconfirmed": "b"}, "b"),
    "a faulty owner is replaced": ({"recorded": "b", "faulty": "b"}, "a"),
    "a better tier gets the VIP back": ({"recorded": "b", "tiers": (1, 2)}, "a"),
    "the first candidate is preferred": ({"recorded": "b", "prefer_first": True}, "a"),
    "a worse tier has no first": ({"recorded": "c", "prefer_first": True, "tiers": (1, 2), "down": "a"}, "c"),
    # An away node may be the owner already, but cannot send the gratuitous ARP of a takeover.
    "an away node may have a VIP without a record": ({"away": "a"}, "a"),
    "an away node takes no VIP over": ({"recorded": "b", "away": "a", "down": "b"}, "c"),
    "without a healthy node, the owner stays": ({"recorded": "b", "faulty": "abc"}, "b"),
    "a faulty node replaces a dead owner": ({"recorded": "a", "down": "a", "faulty": "bc"}, "b"),
    "a faulty node replaces one that is no candidate": ({"recorded": "no candidate", "faulty": "abc"}, "a"),
    "unknown health is better than a fault": ({"faulty": "ab", "unconfirmed": "c"}, "c"),
    "no node works": ({"recorded": "a", "down": "abc"}, None),
    "MetalLB's election ignores the owner and faults": ({"recorded": "b", "tiers": (), "faulty": "a"}, "a"),
    "MetalLB's election keeps an away owner": ({"recorded": "a", "tiers": (), "away": "a"}, "a"),
}


@pytest.mark.parametrize(("situation", "owner"), ELECTIONS.values(), ids=ELECTIONS)
def test_a_vip_moves_only_to_a_node_that_serves_it_better(situation, owner) -> None:
    assert elect(**situation) == owner


def test_the_lazy_list_of_candidates_equals_the_sorted_one() -> None:
    """`placed_on`: the controller's choice.  `only_on`: nodes with endpoints.  `not_on`: drained nodes."""
    tiers, order = (frozenset("ab"), frozenset("c")), sort_by_metallb_hash(ADDRESS, "abc")
    for placed_on, only_on, not_on in product(("", *"abc"), (None, ("a", "c")), ((), ("a",))):
        expected, _ = sort_candidates(order, tiers, placed_on, only_on=only_on, not_on=not_on)
        lazy = Candidates(tiers, ADDRESS, placed_on, only_on, not_on)
        assert tuple(lazy) == tuple(lazy[index] for index in range(len(lazy))) == expected
        assert {name for name in (*"abc", "no candidate") if name in lazy} == set(expected)


@example(names={f"node-{number}" for number in range(20)}, new={"new"})
@given(st.sets(st.text(min_size=1)), st.sets(st.text(min_size=1), max_size=3))
def test_new_nodes_get_their_place_in_the_order(names: set[str], new: set[str]) -> None:
    order = sort_by_metallb_hash(ADDRESS, names - new)
    assert insert_by_metallb_hash(order, ADDRESS, new) == sort_by_metallb_hash(ADDRESS, names | new)


@pytest.mark.parametrize(("hung", "owner"), [("", "a"), ("a", "b"), ("abc", "a")])
def test_metallbs_election_takes_a_hung_node_only_if_all_hang(hung, owner):
    nodes = Availability(reachable={*"abc"} - {*hung}, away=set(hung), hung=set(hung))
    assert name_owner(nodes, tuple("abc")) == owner


@pytest.mark.parametrize(("candidates", "away"), [("bc", ""), ("abc", "a")])
def test_a_placement_on_a_node_that_cannot_take_the_vip_is_not_obeyed(candidates, away):
    nodes = Availability(reachable={*"abc"} - {*away}, away=set(away))
    vip = VipFacts(tuple(candidates), (len(candidates),), placed_on="a")
    assert find_owner(nodes, vip, 0, "c", obeys_placement=True).node == "c"


def test_an_owner_that_loses_its_interface_is_not_reported_as_dead():
    nodes = Availability(reachable={*"abc"}, unable={"a": {7}})
    choice = find_owner(nodes, VipFacts(tuple("abc"), (3,)), 7, "a")
    assert (choice.node, choice.cause) == ("b", MoveCause.UNHEALTHY)
