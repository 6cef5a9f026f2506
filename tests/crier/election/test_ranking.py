"""Tests the order of the nodes, and the owner's reason.  Strings have a letter for each node."""

from __future__ import annotations

from itertools import combinations

import pytest

from crier.election.move_causes import MoveCause
from crier.election.moves import find_preferred_nodes
from crier.election.owner import Choice, find_owner
from crier.election.ranking import DOUBTS, ClusterFacts, Doubt, Reason, VipFacts, find_worst, rank_nodes
from speaker.ipc.availability import Availability


def rank(vip, **cluster):
    return [(each.name, each.reason) for each in rank_nodes(vip, ClusterFacts(**cluster))]


def test_without_facts_the_order_is_that_of_the_candidates():
    vip = VipFacts("dcba", (1, 3), placed_on="c", ready_nodes="a")
    assert rank(vip) == [
        ("d", Reason.PREFERRED),
        ("c", Reason.PLACED),
        ("b", Reason.HASH),
        ("a", Reason.HASH),
    ]
    assert rank(vip, can_take="ab".__contains__) == [("b", Reason.HASH), ("a", Reason.HASH)]


def test_a_planned_move_prefers_kept_connections_then_pods_then_a_begun_test_then_few_vips():
    vip = VipFacts("abcdef", placed_on="f", ready_nodes="d", tested_nodes="c")
    ranked = rank(vip, vip_counts={"a": 2, "b": 1, "c": 3, "d": 4, "e": 5, "f": 6}, persistent_nodes="e")
    assert ranked == [
        ("f", Reason.PLACED),
        ("e", Reason.KEEPS_CONNECTIONS),
        ("d", Reason.READY_POD),
        *((name, Reason.FEWEST_VIPS) for name in "cba"),
    ]


@pytest.mark.parametrize(("mild", "bad"), list(combinations(DOUBTS, 2))[::5])
def test_the_worst_doubt_counts_and_outweighs_a_preference(mild, bad):
    vip = VipFacts("abcd", (2, 2), doubts=[Doubt("a", bad), Doubt("a", mild), Doubt("b", mild)])
    ranked = rank(vip, doubts=find_worst([Doubt("a", mild), Doubt("c", mild), Doubt("c", bad)]))
    assert ranked == [("d", Reason.HASH), ("b", mild), ("a", bad), ("c", bad)]


def test_the_code_of_a_later_release_is_no_doubt():
    assert rank(VipFacts("ab", doubts=[Doubt("a", "too_warm")])) == [("a", Reason.HASH), ("b", Reason.HASH)]


def elect(owner, tiers=(3,), placed_on="a", doubts=(), down="", faulty="", starting="", hung="", **options):
    nodes = Availability(
        reachable={*"abcx"} - {*down, *hung},
        away=set(hung),
        hung=set(hung),
        without_kube_proxy={*faulty, *starting},
        kube_proxy_failed=set(faulty),
    )
    return find_owner(nodes, VipFacts("abc", tiers, placed_on, doubts), 0, owner, **options)


def doubt(names, reason, until=0.0):
    return [Doubt(name, reason, until) for name in names]


FAILS, TESTED = Reason.FAILS_TESTS, MoveCause.FAILED_TESTS
ELECTIONS = {
    "a new VIP": ({"owner": None}, Choice("a", Reason.PLACED)),
    "after a restart of all speakers, a doubtful placed node still has its VIP": (
        {"owner": None, "doubts": doubt("a", Reason.CORDONED)},
        Choice("a", Reason.PLACED),
    ),
    "but not one whose kube-proxy is not ready": ({"owner": None, "starting": "a"}, Choice("b", Reason.HASH)),
    "a doubt alone moves nothing": ({"owner": "b", "doubts": doubt("b", FAILS)}, Choice("b", Reason.STAYS)),
    "a dead owner": ({"owner": "a", "down": "a"}, Choice("b", Reason.HASH, 0, MoveCause.OWNER_FAILED)),
    "a released VIP": ({"owner": "", "down": "a"}, Choice("b", Reason.HASH, 0, MoveCause.OWNER_FAILED)),
    "an owner that is no candidate": ({"owner": "x"}, Choice("a", Reason.PLACED, 0, MoveCause.NO_CANDIDATE)),
    "a hung owner": ({"owner": "a", "hung": "a"}, Choice("b", Reason.HASH, 0, MoveCause.UNHEALTHY)),
    "a hung owner with all pods": (
        {"owner": "a", "hung": "a", "only_pod_node": "a"},
        Choice("a", Reason.READY_POD),
    ),
    "a faulty owner with all pods": (
        {"owner": "a", "faulty": "a", "only_pod_node": "a"},
        Choice("b", Reason.HASH, 0, MoveCause.UNHEALTHY),
    ),
    "a faulty owner yields to a doubtful node, but not to an untested one": (
        {
            "owner": "a",
            "faulty": "a",
            "starting": "b",
            "doubts": doubt("c", Reason.AVOIDED, 9) + doubt("a", Reason.RECOVERING),
        },
        Choice("c", Reason.AVOIDED, 9, MoveCause.UNHEALTHY),
    ),
    "a verdict": (
        {"owner": "a", "doubts": doubt("ab", FAILS), "must_leave": TESTED},
        Choice("c", Reason.HASH, 0, TESTED),
    ),
    "a verdict without a better node": (
        {"owner": "c", "doubts": doubt("abc", FAILS), "must_leave": TESTED},
        Choice("c", FAILS),
    ),
    "a preference": ({"owner": "b", "tiers": (1, 2)}, Choice("a", Reason.PREFERRED, 0, MoveCause.PREFERRED)),
    "a dead preferred node": ({"owner": "c", "tiers": (1, 2), "down": "a"}, Choice("c", Reason.STAYS)),
    "a doubtful preferred node": (
        {"owner": "b", "tiers": (1, 2), "doubts": doubt("a", Reason.FLAPPING, 60)},
        Choice("b", Reason.WAITS, 60),
    ),
    "failed tests elsewhere hold no preference back": (
        {"owner": "b", "tiers": (1, 2), "doubts": doubt("c", FAILS)},
        Choice("a", Reason.PREFERRED, 0, MoveCause.PREFERRED),
    ),
    "a wait without a known end": (
        {
            "owner": "b",
            "tiers": (1, 2),
            "doubts": doubt("a", Reason.FLAPPING, 60) + doubt("c", Reason.MUST_LEAVE),
        },
        Choice("b", Reason.WAITS),
    ),
    "a placement outweighs a doubt": (
        {"owner": "b", "doubts": doubt("a", Reason.AVOIDED) + doubt("c", FAILS), "obeys_placement": True},
        Choice("a", Reason.PLACED, 0, MoveCause.PLACED),
    ),
    "but not a failed test": (
        {"owner": "b", "doubts": doubt("a", FAILS), "obeys_placement": True},
        Choice("b", Reason.STAYS),
    ),
    "nor a kube-proxy that starts": (
        {"owner": "b", "starting": "a", "obeys_placement": True},
        Choice("b", Reason.STAYS),
    ),
    "a placement on no candidate": (
        {"owner": "b", "placed_on": "x", "obeys_placement": True},
        Choice("b", Reason.STAYS),
    ),
    "a placement on the owner": ({"owner": "a", "obeys_placement": True}, Choice("a", Reason.PLACED)),
    "a placement below a preferred node that works": (
        {"owner": "a", "tiers": (1, 2), "placed_on": "b", "obeys_placement": True},
        Choice("a", Reason.STAYS),
    ),
    "a placement below a doubtful preferred node": (
        {
            "owner": "c",
            "tiers": (1, 2),
            "placed_on": "b",
            "doubts": doubt("a", FAILS),
            "obeys_placement": True,
        },
        Choice("b", Reason.PLACED, 0, MoveCause.PLACED),
    ),
    "MetalLB's election knows no doubts": (
        {"owner": "b", "tiers": (), "placed_on": "", "doubts": doubt("a", FAILS)},
        Choice("a", Reason.HASH, 0, MoveCause.HASH),
    ),
    "MetalLB's owner stays": ({"owner": "a", "tiers": (), "placed_on": ""}, Choice("a", Reason.HASH)),
    "MetalLB's owner dies": (
        {"owner": "a", "tiers": (), "placed_on": "", "down": "a"},
        Choice("b", Reason.HASH, 0, MoveCause.OWNER_FAILED),
    ),
}


@pytest.mark.parametrize(("situation", "choice"), ELECTIONS.values(), ids=ELECTIONS)
def test_the_election_says_why(situation, choice):
    assert elect(**situation) == choice


@pytest.mark.parametrize(
    ("doubtful", "owner", "preferred"),
    [("", "", "ab"), ("ab", "", "c"), ("ab", "a", "ab"), ("abc", "", "ab"), ("", "c", "ab")],
)
def test_a_planned_move_leaves_the_best_tier_only_if_all_its_nodes_are_doubtful(doubtful, owner, preferred):
    tiers = [frozenset("ab"), frozenset("c")]
    assert find_preferred_nodes(tiers, ClusterFacts(), doubt(doubtful, Reason.FLAPPING), owner) == set(
        preferred
    )
