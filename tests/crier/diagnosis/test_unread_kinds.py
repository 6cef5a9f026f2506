"""Tests that a kind of objects whose list has failed causes no finding, and hides none of the speakers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.overview import overview
from crier.inspect.cluster import FIELDS, ClusterState
from crier.inspect.unread import NotRead
from tests.crier.diagnosis.builders import ESTABLISHED, WEB, with_dead_node, with_sessions
from tests.crier_cli.builders import cluster


def routed_cluster() -> ClusterState:
    routed = with_sessions(cluster(), iris1=ESTABLISHED, iris2=ESTABLISHED, iris3=ESTABLISHED)
    return replace(routed, l2_advertisements=cluster().l2_advertisements)  # or the pool gets a hint


def without(state: ClusterState, plural: str) -> ClusterState:
    return replace(state, read_errors={plural: "busy"}).mark_unread()


@pytest.mark.parametrize("use", [bool, list, lambda each: "a" in each, lambda each: each.get("a")])
def test_an_unread_kind_cannot_pass_for_an_empty_one(use):
    with pytest.raises(NotRead, match="nodes were not read: busy"):
        use(without(cluster(), "nodes").nodes)


def test_a_kind_without_a_crd_has_no_objects():
    assert without(cluster(unknown_kinds=("bgppeers",)), "bgppeers").peers == ()


@pytest.mark.parametrize("plural", FIELDS)
@pytest.mark.parametrize("healthy", [cluster, routed_cluster])
def test_only_the_failed_list_is_reported(healthy, plural):
    new = set(overview(without(healthy(), plural)).problems) - set(overview(healthy()).problems)
    assert [str(each) for each in new] == [f"{plural}: could not be read: busy"]


@pytest.mark.parametrize("plural", sorted(FIELDS.keys() - {"services"}))
def test_what_the_speakers_see_is_still_reported(plural):
    assert not overview(without(with_dead_node("iris3"), plural)).healthy
    assert not overview(without(cluster(answering={WEB: ("iris1", "iris2")}), plural)).healthy
