"""Tests the warnings about nodes on which a Service has failed, or would fail.

`cluster` has the nodes iris1 to iris3 at 08:00; `placed` sets each Service's node, and `answering` the nodes
that respond to ARP.  `overview` is what `crier status` shows.  If clients get no replies after a move, the
controller undoes it, and the Services avoid that node: `with_avoided_node`, for 600 s.  Before a move,
speakers try test connections through the new node: in `with_failed_tests`, these have failed.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.overview import overview
from tests.crier_cli.builders import cluster, with_avoided_node, with_failed_tests
from tests.speaker.controlplane.builders import endpoint, slice_of

HEALTHY = cluster({"web": ("10.20.30.1",), "db": ("10.20.30.2",)}, placed={"web": "iris1", "db": "iris2"})


def test_an_undone_move_is_one_warning_for_all_services_until_its_time_is_over() -> None:
    (problem,) = overview(with_failed_tests(with_avoided_node(HEALTHY, "iris3"), "iris3")).problems
    assert problem.severity == "warning"
    assert problem.about == "default/db, default/web"
    assert "clients got no replies after a move to iris3" in problem.text
    assert "until 2027-01-15T08:10:00Z" in problem.text
    assert overview(with_avoided_node(HEALTHY, "iris3", seconds=-1)).problems == ()
    assert overview(with_avoided_node(HEALTHY, "deleted")).problems == ()


def test_a_failed_test_is_a_warning() -> None:
    (problem,) = overview(with_failed_tests(HEALTHY, "iris3")).problems
    assert problem.severity == "warning"
    assert "test connections through iris3 fail" in problem.text


def test_the_failed_test_of_a_dead_service_is_not_blamed_on_the_node() -> None:
    # The Service is broken anyway: two nodes respond for its VIP, or its only pod is terminating.
    unanswered = cluster(placed={"web": "iris1"}, answering={"10.20.30.1": ("iris1", "iris2")})
    terminating = replace(cluster(), slices=(slice_of("web", endpoint("iris1", ready=False, serving=True)),))
    for state in (unanswered, terminating):
        assert "through iris3" not in str(overview(with_failed_tests(state, "iris3")).problems)
