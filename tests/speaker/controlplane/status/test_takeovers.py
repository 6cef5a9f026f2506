"""Tests the reason that node b gives for taking over a Service that was placed on node a."""

from __future__ import annotations

import pytest

from crier.election.candidates import ServiceOptions
from crier.kube.model.states import TAKEOVER_CAUSE_ANNOTATION, TAKEOVER_REASON_ANNOTATION
from speaker.controlplane.l2.announced_services import Assigned
from speaker.controlplane.l2.plan import plan
from speaker.controlplane.status.service_changes import report_change
from speaker.controlplane.status.takeovers import describe_takeover, explain_takeover
from speaker.ipc.availability import ALL_BUT, Availability
from speaker.ipc.verdicts import FAILS_TESTS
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


def explain(cause: str, former=None, pods="ab", availability=BOTH) -> Assigned:
    web = service("web", "10.20.30.1", placed_on="a", local=True)
    slices, nodes = [slice_of("web", *map(endpoint, pods))], [former or node("a"), node("b")]
    planned = plan(view([web], slices, nodes, configuration(ad_object())), "b", ServiceOptions())
    change = Assigned(web.key, web.ingress_ips, "the eligible nodes changed", cause, "a")
    return explain_takeover(change, "b", planned, availability)


@pytest.mark.parametrize(
    ("cause", "facts", "why"),
    [
        ("owner_failed", {}, "no answer from a"),
        ("no_speaker", {}, "a: its speaker is not reachable"),
        ("no_candidate", {"pods": "b"}, "a: externalTrafficPolicy is Local"),
        ("unhealthy", {"availability": Availability({"a"}, {"a": {ALL_BUT}})}, "a: none of its interfaces"),
        ("unhealthy", {}, "a: it has failed a health check"),
        ("handed_over", {"former": cordoned("a")}, "a hands it over; that node was cordoned"),
        ("stand_in_ended", {"availability": Availability({"b"})}, "the stand-in has ended"),
        ("failed_tests", {"pods": "b"}, f"a: {FAILS_TESTS}"),
        ("", {"availability": Availability({"b"})}, "the eligible nodes changed"),
    ],
)
def test_a_takeover_has_the_cause_that_the_data_plane_has_reported(cause, facts, why) -> None:
    change = explain(cause, **facts)
    notes = describe_takeover(change, "b", "a", 0)
    assert notes[TAKEOVER_CAUSE_ANNOTATION] == cause
    assert notes[TAKEOVER_REASON_ANNOTATION].startswith(why)
    assert not describe_takeover(change, "b", "b", 0)
    event = report_change(change, service("web"), "b", bool)
    assert why in event.message
    assert event.facts.get("crier.dev/cause", "") == cause
