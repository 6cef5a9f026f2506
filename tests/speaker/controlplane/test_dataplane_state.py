"""Tests what the control plane concludes from the reports of the data plane.

`dataplane_state(me, *vips, dead=...)` has the reports on one of the nodes a, b and c.  `checked_vip(owner,
*hosts)` is a VIP for which these hosts have replied to ARP.  All speakers see a problem, so
`should_report_vip` and `should_report_node` choose which of them write an Event.  `membership=False` turns
gossip off.
"""

from __future__ import annotations

import pytest

from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import Members, MemberStatus, Vip, VipChanges
from tests.speaker.controlplane.dataplane_states import ADDRESS, checked_vip, dataplane_state, hello_of

VIP = Vip(ADDRESS, ("ns/web",), ("a", "b", "c"))  # its Services, and the candidates in order


@pytest.mark.parametrize(
    ("me", "dead", "tells"), [("a", "", True), ("b", "", True), ("c", "", False), ("c", "b", True)]
)
def test_the_owner_and_the_next_candidate_report(me: str, dead: str, tells: bool) -> None:
    assert dataplane_state(me, checked_vip("a"), dead=dead).should_report_vip(VIP) is tells


def test_changes_replace_the_state_of_single_vips() -> None:
    other, removed = "192.0.2.2", "192.0.2.3"  # `removed` is not in the state, so its change is ignored
    reported = dataplane_state("a", checked_vip("a"), checked_vip("b", address=other))
    reported.store_report(
        VipChanges((checked_vip("b", "b", address=other), checked_vip("b", address=removed)))
    )
    assert reported.vip_statuses == (checked_vip("a"), checked_vip("b", "b", address=other))


@pytest.mark.parametrize(
    ("me", "dead", "reports"), [("a", "", False), ("b", "", True), ("a", "b", True), ("c", "b", False)]
)
def test_a_nodes_own_speaker_reports_about_it_or_the_first_reachable_one(me, dead, reports):
    assert dataplane_state(me, dead=dead).should_report_node("b") is reports


@pytest.mark.parametrize(("about", "reporter"), [("b", "b"), ("", "a"), ("without-speaker", "a")])
def test_without_gossip_one_of_the_speakers_in_the_api_reports(about: str, reporter: str) -> None:
    states = (DataPlaneState(hello_of(me, generation=1, membership=False)) for me in "abc")
    assert [each.hello.node for each in states if each.should_report_node(about, frozenset("abc"))] == [
        reporter
    ]


def test_a_speaker_knows_whether_it_reaches_most_others() -> None:
    """The argument has the speakers that the API knows.  Half of them is a minority."""
    everybody = frozenset("abc")
    assert not dataplane_state("a", dead="b").is_in_minority(everybody)
    assert dataplane_state("a", dead="bc").is_in_minority(everybody)
    assert dataplane_state("a", dead="bc").is_in_minority(frozenset("ab"))
    assert not dataplane_state("a", dead="bc").is_in_minority(frozenset("a"))


def test_one_member_that_knows_no_placements_makes_all_elect_as_metallb_does() -> None:
    """Crier's controller places each VIP on a node.  MetalLB's speakers choose the owner by a hash."""
    # The argument of `has_metallb_election` has the names of the cluster's nodes.
    ours = dataplane_state("a").member_statuses
    theirs = MemberStatus("d", "10.0.0.1", 7946, "alive", reachable=True, metallb_election=True)
    hello = hello_of("a", generation=1)
    mixed = DataPlaneState(hello, Members((*ours, theirs), joined=True))
    assert not DataPlaneState(hello, Members(ours, joined=True)).has_metallb_election("abcd")
    assert mixed.has_metallb_election("abcd")
    assert not mixed.has_metallb_election("abc"), "d is no node, but a tool that reads the members"
    alone = DataPlaneState(hello_of("a", generation=1, membership=False))
    assert alone.has_metallb_election("abcd"), "without gossip, others are unknown"
