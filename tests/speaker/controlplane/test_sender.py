"""Tests which nodes the data plane gets as `leaving`: these lose their VIPs when their speaker stops."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from crier.election.candidates import ServiceOptions
from speaker.controlplane.l2.plan import plan
from speaker.controlplane.sender import StateSender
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


@pytest.mark.parametrize(
    ("pods", "placed_on", "is_ready", "leaving"),
    [
        ("a", "a", True, ""),
        ("a", "a", False, "a"),
        ("ab", "a", True, "a"),
        ("a", "b", True, "a"),
        ("", "a", True, "a"),
    ],
)
def test_a_cordoned_node_keeps_a_vip_with_its_only_pod(pods, placed_on, is_ready, leaving) -> None:
    cluster = view(
        [service("web", "10.20.30.1", placed_on=placed_on)],
        [slice_of("web", *map(endpoint, pods))],
        [replace(cordoned("a"), ready=is_ready), node("b")],
        configuration(ad_object()),
    )
    parts, sent = MagicMock(plan=plan(cluster, "b", ServiceOptions()), bfd=None), []
    parts.nodes.objects, parts.hello.generation = cluster.nodes, 0
    StateSender(*[parts] * 5, send=sent.append, on_sent=list, planned_moves=True).send_desired_state()
    assert sent[0].leaving == tuple(leaving)
