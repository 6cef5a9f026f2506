"""Tests that an owner with all ready pods or with sessions keeps its VIP in a *hiccup*, a short silence.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `settled_speaker(me)` knows that
a owns the VIP, and `stand_in()` is b while it does proxy ARP for a.  `show` names the running speakers, and
the nodes that are `away`: only their speaker is down.  The VIP's network has the ID 0.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.election.candidates import ServiceOptions
from speaker.controlplane.l2.plan import plan
from tests.speaker.controlplane import builders
from tests.speaker.dataplane.ownership.one_speaker import STANDS_IN, STARTS, STOPS, settled_speaker, stand_in
from tests.speaker.dataplane.ownership.views import show
from tests.speaker.ownership_helpers import VIP, actions

LINK_IS_DOWN = {"a": frozenset({0})}


def with_pods_on_a(node, candidates="abcd"):
    node.set_candidates(candidates, only_pod_node="a")
    return node


@pytest.mark.parametrize("start", [lambda: settled_speaker("b"), stand_in], ids=["candidate", "stand-in"])
@pytest.mark.parametrize("fields", [{"only_pod_node": "a"}, {"has_client_sessions": True}], ids=str)
def test_a_peer_takes_the_vip_only_after_the_hiccup(start, fields):
    node = start()
    node.set_candidates("abcd", **fields)
    assert actions(show(node, "bd", in_hiccup={"a"}) + node.wait(2)) == []
    assert actions(show(node, "bd", down={"a"})) == [STARTS]


def test_an_owner_that_is_no_candidate_any_more_is_not_awaited():
    node = with_pods_on_a(settled_speaker("b"), "bcd")
    assert actions(show(node, "bcd", in_hiccup={"a"})) == [STARTS]


def test_an_owner_whose_kernel_replies_gets_its_stand_in_at_once():
    node = with_pods_on_a(settled_speaker("b"))
    assert actions(show(node, "bcd", away="a", in_hiccup={"a"})) == [STANDS_IN]


def test_the_owner_gives_the_vip_up_only_after_the_hiccup_of_its_link():
    node = with_pods_on_a(settled_speaker("a"))
    assert actions(show(node, "abcd", unable=LINK_IS_DOWN, own_link_hiccups={0})) == []
    assert actions(show(node, "abcd", unable=LINK_IS_DOWN)) == [STOPS]


@pytest.mark.parametrize("reason", ["its speaker stops", "it hands the VIP over"])
def test_an_owner_does_not_wait_for_its_link_if_the_vip_must_leave_anyway(reason):
    node = with_pods_on_a(settled_speaker("a"), "bacd" if reason == "it hands the VIP over" else "abcd")
    effects = show(node, "abcd", unable=LINK_IS_DOWN, own_link_hiccups={0})
    if reason == "its speaker stops":
        effects = node.ownership.leave(node.now)
    assert actions(effects) == [STOPS]


def test_an_owner_is_not_awaited_if_another_node_has_a_ready_pod():
    assert actions(show(settled_speaker("b"), "bcd", in_hiccup={"a"})) == [STARTS]


@pytest.mark.parametrize(
    ("fields", "has_client_sessions"),
    [({}, False), ({"session_affinity": "ClientIP"}, True), ({"tcp_ports": (21, 30000)}, True)],
)
@pytest.mark.parametrize("local", [False, True])
def test_the_sessions_of_one_service_count_for_its_address_even_with_one_ready_pod(
    fields, has_client_sessions, local
):
    services = builders.service("web", VIP, local=local), replace(builders.service("shop", VIP), **fields)
    pods = builders.endpoint("a"), builders.endpoint("b", ready=False)
    slices = [builders.slice_of(each.name, *pods) for each in services]
    configuration = builders.configuration(
        builders.ad_object(), pools=[builders.pool_object("lan", f"{VIP}/32")]
    )
    view = builders.view(services, slices, builders.nodes("a", "b"), configuration)
    assert {vip.has_client_sessions for vip in plan(view, "a", ServiceOptions()).vips} == {
        has_client_sessions
    }
