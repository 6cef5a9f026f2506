"""Tests who tests a VIP, on which ports, and with which other nodes it compares the owner."""

from __future__ import annotations

import pytest

from tests.speaker.controlplane.builders import node
from tests.speaker.features.serving.one_speaker import HTTP, HTTPS, VIP, OneSpeaker, fails

SAME_NODE, SAME_ZONE = {"prefers_same_node": True}, {"prefers_same_zone": True}


@pytest.mark.parametrize(
    ("selected", "testers"),
    [("abcd", ("b", "c")), ("acd", ("c", "d")), ("ad", ("b", "c"))],
    ids=["all nodes", "those on the VIP's LAN", "any, if the LAN has too few"],
)
def test_the_testers_follow_the_owner_in_the_ring(selected, testers):
    assert OneSpeaker("a", selected=selected).cases.list_speakers_to_ask(VIP) == testers


def test_a_vip_without_an_owner_is_nobodys_to_test():
    speaker = OneSpeaker()
    speaker.set_vip(owner=None)
    assert speaker.cases.addresses_by_node == {}


def test_a_service_with_source_ranges_is_neither_watched_nor_tested():
    speaker = OneSpeaker(has_source_ranges=True)
    assert (speaker.cases.all_ports, speaker.find_case()) == ([], None)


def test_a_service_that_no_node_announces_is_not_watched():
    assert OneSpeaker(pods="").cases.all_ports == []


def test_the_node_with_all_pods_is_tested_only_to_end_an_earlier_failure():
    speaker = OneSpeaker(pods="a")
    assert speaker.find_case() is None
    speaker.set_vip(fails())
    assert list(speaker.find_case().ports) == [HTTP]


@pytest.mark.parametrize(
    ("fields", "share", "has_same_pods"),
    [
        ({}, 0.25, True),
        ({"zones": "xxyy"}, 0.25, True),
        ({"local": True}, 1.0, False),
        (SAME_NODE, 1.0, False),
        (SAME_ZONE | {"zones": "xxyy"}, 0.5, False),
        (SAME_ZONE | {"zones": "xyxx"}, 1 / 3, True),
    ],
)
def test_the_traffic_policy_decides_which_pods_a_node_uses(fields, share, has_same_pods):
    case = OneSpeaker(**fields).find_case()
    assert (case.ports[HTTP].own_shares["a"], case.has_same_pods) == (share, has_same_pods)


def test_an_alternative_must_suit_each_service_that_shares_the_vip():
    speaker = OneSpeaker(local=True)
    assert speaker.find_case().alternatives == ("d", "c")
    speaker.add("www", "abc", local=True, tcp_ports=(443,))
    assert (speaker.find_case().alternatives, list(speaker.find_case().ports)) == (("c",), [HTTP, HTTPS])


@pytest.mark.parametrize(
    ("limits", "successors"),
    [({}, ("d", "c")), ({"failed_on": frozenset("d")}, ("c",)), ({"may_move": False}, ())],
)
def test_earlier_failures_limit_the_successors(limits, successors):
    assert OneSpeaker().find_case(**limits).successors == successors


@pytest.mark.parametrize(
    ("verdicts", "owner", "limits", "needs_successor"),
    [
        ([], "a", {}, False),
        ([fails()], "a", {}, True),
        ([fails(successor="d")], "a", {}, False),
        ([fails()], "d", {}, False),
        ([fails()], "a", {"may_move": False}, False),
    ],
)
def test_a_vip_that_is_stuck_on_a_failing_node_needs_a_successor(verdicts, owner, limits, needs_successor):
    speaker = OneSpeaker()
    speaker.set_vip(*verdicts, owner=owner)
    assert speaker.find_case(**limits).needs_successor == needs_successor


@pytest.mark.parametrize(("successor", "is_open"), [("d", False), ("", True)])
def test_the_other_testers_verdict_is_left_alone_unless_the_vip_is_stuck(successor, is_open):
    speaker = OneSpeaker()
    speaker.set_vip(fails(author="c", successor=successor))
    assert (speaker.find_case() is not None) == is_open


@pytest.mark.parametrize(("owner", "is_open"), [("a", True), ("d", False)])
def test_a_node_that_is_no_candidate_is_retested_only_while_it_has_the_vip(owner, is_open):
    speaker = OneSpeaker()
    speaker.replan(a=node("a", excluded=True))
    speaker.set_vip(fails(), owner=owner)
    assert (speaker.find_case() is not None) == is_open


@pytest.mark.parametrize(("names", "alternatives", "has_same_pods"), [("ab", "b", False), ("abc", "c", True)])
def test_only_the_last_speaker_compares_a_crashed_node_with_its_own(names, alternatives, has_same_pods):
    speaker = OneSpeaker(names=names, pods=names)
    speaker.set_members(crashed="a")
    case = speaker.find_case()
    assert (case.alternatives, case.has_same_pods) == (tuple(alternatives), has_same_pods)
