"""Judges failover by gossip by what routers do, in random histories and in some short ones.

A `Site` has the routers `left` and `right`, by default each with the nodes a, b and c.  `via` returns the
nodes to which a router sends traffic, and `updates` counts the changes of the MED on each session.
"""

from __future__ import annotations

from itertools import combinations

import pytest

from crier.ops.hold_down import FIRST_HOLD
from speaker.features.bgp_failover.participants import MIN_STALE_TIME
from tests.speaker.features.bgp_failover.histories import draw_layout, play
from tests.speaker.features.bgp_failover.routed_site import HICCUP_TIME, ROUTERS, Layout, Site, open_site


def check_routers(site: Site, story: str) -> None:
    def find_living_share(hops: str) -> float:
        return sum(name in site.speakers for name in hops) / max(len(hops), 1)

    story += f"\n{site.tables}"
    for router in ROUTERS:
        if site.tables[router].keys() & site.speakers.keys():
            assert find_living_share(site.via(router)) > 0, f"{router} uses only dead nodes: {story}"
        for pods in (site.names, *map("".join, combinations(site.names, 2))):
            on, off = (site.via(router, pods=pods, with_feature=each) for each in (True, False))
            assert find_living_share(on) >= find_living_share(off), f"{router}: {on}, not {off}: {story}"


@pytest.mark.parametrize("seed", range(100))
def test_living_nodes_never_get_less_traffic_than_without_the_feature(seed: int) -> None:
    with open_site(draw_layout(seed), seed) as site:
        for story in play(site, seed):
            check_routers(site, story)
        for _ in range(2):  # stale routes and hold-downs expire
            site.wait(3600)
        for router in ROUTERS:
            assert site.via(router) == site.via(router, with_feature=False), story
            has_med = site.settings[router].is_annotated
            assert all(each.med if has_med else each.med is None for each in site.tables[router].values()), (
                story
            )


@pytest.mark.parametrize("missing_as_worst", [False, True])
@pytest.mark.parametrize("deleted", ["", "bc"])
def test_a_speaker_that_starts_alone_beats_the_dead(deleted: str, missing_as_worst: bool) -> None:
    with open_site(Layout(missing_as_worst=missing_as_worst)) as site:
        for name in "cb":
            site.power_off(name)
            site.wait(5)
        for name in deleted:
            site.delete_node(name)
        site.start("a")
        assert site.via("left") == "a"


@pytest.mark.parametrize("edit", [{"hold_time": 9}, {"nodes": "ab"}])
def test_an_edit_does_not_reach_the_sessions_of_a_dead_node(edit: dict[str, object]) -> None:
    with open_site(Layout(annotated=())) as site:
        site.power_off("c")
        site.edit("left", is_annotated=True, **edit)
        site.wait(80)
        assert site.via("left") == "abc"


def test_the_med_outlasts_the_annotation_while_a_stale_route_has_one() -> None:
    with open_site(Layout(missing_as_worst=True)) as site:
        site.power_off("c")
        site.edit(*ROUTERS, is_annotated=False)
        assert site.via("left") == "ab"
        site.wait(MIN_STALE_TIME)
        assert {route.med for route in site.tables["left"].values()} == {None}


def test_a_node_is_outbid_although_its_node_object_was_deleted_first() -> None:
    with open_site() as site:
        site.delete_node("c")
        site.power_off("c")
        assert site.via("left") == "ab"


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("dead", ["", "c", "e"])
def test_an_edit_of_one_peer_changes_nothing_on_the_sessions_of_another(dead: str, seed: int) -> None:
    with open_site(Layout("abc", "cde", annotated=("left",)), seed) as site:
        site.hiccup("d")  # it has no annotated BGPPeer yet
        site.power_off(dead)
        site.updates.clear()
        for edit in ({"is_annotated": True}, {"nodes": "ad"}, {"hold_time": 9}, {"is_annotated": False}):
            site.edit("right", **edit)
        assert {router for router, _ in site.updates} == {"right"}


def flap(site: Site, names: str, times: int, seconds: float = 1.5) -> None:
    for _ in range(times):
        site.hiccup(names, seconds)
        site.wait(3)


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize(
    ("nodes", "dead", "flapping", "seconds"),
    [
        ("abc", "", "c", 1.5),
        ("abc", "", "c", 15),
        ("abcde", "e", "c", 1.5),
        ("abcde", "", "de", 1.5),
        pytest.param("abc", "", "abc", 1.5, id="the switch flaps"),
    ],
)
def test_only_two_hiccups_cost_a_healthy_node_an_update(
    nodes: str, dead: str, flapping: str, seconds: float, seed: int
) -> None:
    with open_site(Layout(nodes, nodes), seed) as site:
        site.power_off(dead)
        flap(site, flapping, 2, seconds)
        site.updates.clear()
        flap(site, flapping, 4, seconds)
        assert site.updates["left", "a"] == 0


def test_a_node_that_keeps_rebooting_stays_outbid() -> None:
    with open_site() as site:
        for _ in range(5):
            site.power_off("c")
            assert site.via("left") == "ab"
            site.wait(100)
            site.start("c")
        assert site.updates["left", "a"] == 2


def test_a_node_returns_at_once_after_its_first_failure_and_then_ever_later() -> None:
    with open_site() as site:
        site.hiccup("c")
        assert site.via("left") == "abc"
        for hold in (FIRST_HOLD, 2 * FIRST_HOLD):
            site.hiccup("c")
            site.wait(hold - 1)
            assert site.via("left") == "ab"
            site.wait(1)
            assert site.via("left") == "abc"


def test_no_route_waits_if_it_is_the_last_living_one() -> None:
    with open_site() as site:
        flap(site, "c", 3)
        site.power_off("a")
        assert site.via("left", pods="ac") == "c"
        site.power_off("b")
        assert "c" in site.via("left")
        site.wait(HICCUP_TIME)
        assert site.via("left") == "c"


def test_a_speaker_that_was_often_alone_still_outbids_a_node_that_stays_dead() -> None:
    with open_site() as site:
        flap(site, "abc", 3)
        site.power_off("bc")
        site.wait(HICCUP_TIME)
        assert site.via("left") == "a"


def test_if_any_node_lacks_persistence_a_silent_one_is_outbid_only_after_its_hiccup() -> None:
    with open_site() as site:
        site.turn_persistence_off("b")
        flap(site, "c", 3)
        site.power_off("c")
        assert not site.updates
        site.wait(HICCUP_TIME)
        assert site.via("left") == "ab"


def test_a_node_without_annotated_sessions_needs_no_persistence() -> None:
    with open_site(Layout("abc", "abcd", annotated=("left",))) as site:
        site.turn_persistence_off("d")
        site.power_off("c")
        assert site.via("left") == "ab"


def test_of_two_nodes_a_dead_one_is_outbid_at_once_even_after_hiccups() -> None:
    with open_site(Layout("ab", "ab")) as site:
        flap(site, "b", 5)
        site.power_off("b")
        assert site.via("left") == "a"
