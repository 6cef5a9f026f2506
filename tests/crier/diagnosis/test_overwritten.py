"""Tests the finding about a tool that removes the controller's annotations."""

from dataclasses import replace

import pytest

from allocator.events import annotations_removed
from crier.kube.model.annotations import ALLOCATED_FROM, NODE_ANNOTATION
from crier.kube.model.announcement import REMOVED_BY, pick_facts
from crier.kube.model.timestamps import format_time
from tests.crier_cli.builders import cluster, doctor_checks, event

POOL, NODE = {ALLOCATED_FROM: "default"}, {NODE_ANNOTATION: "node-1"}


@pytest.mark.parametrize(
    ("annotations", "age", "is_reported"),
    [(POOL, 1, True), (NODE, 300, True), (POOL | NODE, 1, False), ({}, 700, False)],
)
def test_the_tool_is_named_while_annotations_are_missing(annotations, age: int, is_reported: bool) -> None:
    state, written = cluster(), annotations_removed("default/web", 3, ["percona", "kubectl"], 10)
    web = replace(state.services[written.service], annotations=annotations)
    facts = pick_facts({REMOVED_BY: written.removed_by})
    seen = event(web.key, written.reason, written.message, format_time(state.read_at - age), facts=facts)
    found = {
        each.name: each for each in doctor_checks(replace(state, events=(seen,), services={web.key: web}))
    }
    assert "other-load-balancer" not in found
    assert ("removed-annotations" in found) == is_reported
    if is_reported:
        assert '"percona"' in found["removed-annotations"].text
        assert "placement.crier.dev" in found["removed-annotations"].advice
