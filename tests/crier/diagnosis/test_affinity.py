"""Tests the hint for session affinity if several nodes announce a Service by BGP.

Affinity holds only on one node, so it depends on the router sending a client to the same node each time.
`cluster()` is a healthy cluster with the Service default/web.  A `Survey` is the input of all checks; its
`bgp_nodes` announce a VIP.  A finding's `subject_names("Service")` are the Services that it is about.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.checks.bgp import affinity
from crier.diagnosis.checks.survey import Survey
from tests.crier_cli.builders import cluster


@pytest.mark.parametrize(
    ("kind", "nodes", "hints"),
    [("ClientIP", ("iris1", "iris2"), 1), ("ClientIP", ("iris1",), 0), ("None", ("iris1", "iris2"), 0)],
)
def test_affinity_with_several_routes_depends_on_the_router(
    kind: str, nodes: tuple[str, ...], hints: int
) -> None:
    state = cluster()
    web = replace(state.services["default/web"], session_affinity=kind)
    survey = Survey(replace(state, services={web.key: web}))
    survey.vips = tuple(replace(vip, bgp_nodes=nodes) for vip in survey.vips)
    assert [(each.severity, each.subject_names("Service")) for each in affinity.run(survey)] == [
        ("hint", (web.key,))
    ] * hints
