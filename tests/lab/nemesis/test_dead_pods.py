"""In each story, node-3 is cut off from 10 s to 20 s, and a new flow to a Cluster Service gets no reply."""

import pytest

from lab.nemesis.events import Kind
from lab.nemesis.harm import HarmKind
from tests.lab.nemesis.story import A, B, C, Story


def lose_new_flow(at=15.0, owner=A, **network):
    story = Story("UDP", any_pod=True, opened_at=at, **network)
    story.fail(C, 10, 20)
    story.lose(at, owner)
    return story


def test_a_new_flow_must_avoid_the_pods_of_a_dead_node():
    assert lose_new_flow().judge() == [HarmKind.DEAD_POD]


@pytest.mark.parametrize("excuse", [{"at": 10.5}, {"owner": C}, {"plugin": True}])
def test_it_need_not_at_once_nor_through_that_node_nor_without_kube_proxy(excuse):
    assert lose_new_flow(**excuse).judge() == []


def test_it_need_not_during_a_second_fault():
    story = lose_new_flow()
    story.restart(Kind.UPGRADE, B, 11, 12)
    assert story.judge() == []
