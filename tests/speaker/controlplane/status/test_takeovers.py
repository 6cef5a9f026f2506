"""Tests the reason that node b gives for taking over a Service that was placed on node a."""

from __future__ import annotations

import pytest

from crier.election.candidates import ServiceOptions
from crier.kube.model.states import TAKEOVER_REASON_ANNOTATION
from speaker.controlplane.l2.announced_services import Assigned
from speaker.controlplane.l2.plan import plan
from speaker.controlplane.status.takeovers import describe_takeover
from speaker.ipc.availability import ALL_BUT, STAND_IN_ENDED, Availability
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    cordoned,
    endpoint,
    node,
    service,
    slice_of,
    view,
)

BOTH = Availability(frozenset("ab"))


@pytest.mark.parametrize(
    ("former", "pods", "availability", "why"),
    [
        (node("a"), "b", Availability(frozenset("b")), "no answer from a"),
        (node("a"), "b", BOTH, "Local"),
        (node("a"), "ab", Availability(frozenset("ab"), {"a": {ALL_BUT}}), "a: none of its interfaces"),
        (node("a"), "ab", Availability({"b"}, away={"a"}, hung={"a"}), "although its kernel replies"),
        (cordoned("a"), "ab", BOTH, "a hands it over; that node was cordoned"),
    ],
)
def test_a_takeover_names_what_happened_to_the_former_node(former, pods, availability, why) -> None:
    web = service("web", "10.20.30.1", placed_on="a", local=True)
    cluster = view(
        [web], [slice_of("web", *map(endpoint, pods))], [former, node("b")], configuration(ad_object())
    )
    change, planned = (
        Assigned(web.key, web.ingress_ips, "a hands it over"),
        plan(cluster, "b", ServiceOptions()),
    )
    assert (
        why
        in describe_takeover(change, "b", planned, availability, 0, members="ab")[TAKEOVER_REASON_ANNOTATION]
    )
    assert not describe_takeover(change, "a", planned, availability, 0, members="ab")


@pytest.mark.parametrize(
    ("members", "why"), [("ab", STAND_IN_ENDED), ("b", "a: its speaker is not reachable")]
)
def test_neither_the_end_of_a_stand_in_nor_a_boot_is_described_as_silence(members, why) -> None:
    web = service("web", "10.20.30.1", placed_on="a")
    cluster = view(
        [web], [slice_of("web", endpoint("b"))], [node("a"), node("b")], configuration(ad_object())
    )
    change = Assigned(web.key, web.ingress_ips, STAND_IN_ENDED)
    found = describe_takeover(
        change, "b", plan(cluster, "b", ServiceOptions()), Availability({"b"}), 0, members=members
    )
    assert found[TAKEOVER_REASON_ANNOTATION] == why
