"""Tests which VIPs `crier rebalance` moves.

The cluster has the nodes iris1 to iris3 and the Services s0 to s5, with pods on all nodes.  `placed` sets
each Service's node, `local` its only pod under the policy Local, and `is_pinned_by_user` says that a user has
chosen the node.  In `with_avoided_node`, the Services avoid a node for `seconds` (600), because a move there
has failed.  `drains` bans VIPs from a node ("*": all).  `overview` is what `crier status` shows.  It reports
uneven counts, but not the moves to pods or off a cordoned node, which the controller makes by itself.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from crier.diagnosis import even_counts
from crier.diagnosis.address_groups import AddressGroup
from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.diagnosis.even_counts import Mobility, spread_evenly
from crier.diagnosis.lines import node_lines
from crier.diagnosis.overview import overview
from crier.diagnosis.spread import plan_rebalancing
from crier.documents.speaker_documents import SpeakerMember
from crier.election.ranking import Doubt, Reason
from crier.inspect.cluster import ClusterState
from tests.crier_cli.builders import NODES, change_documents, change_vips, cluster, cordon, with_avoided_node
from tests.speaker.controlplane.builders import endpoint, slice_of

VIPS = {f"s{number}": (f"10.20.30.{number}",) for number in range(6)}


def moves(**arguments: object) -> dict[str, tuple[str, str]]:
    """Return the old and the new node of each Service that `crier rebalance` would move."""
    state = cluster(VIPS, **arguments)  # type: ignore[arg-type]
    vips = vip_lines(state)
    relocations = plan_rebalancing(state, vips, node_lines(state, vips))
    return {move.group.services[0]: (move.before, move.after) for move in relocations}


def test_vips_move_from_the_fullest_node_until_all_have_as_many() -> None:
    found = moves(placed=dict.fromkeys(VIPS, "iris1"))
    assert Counter(found.values()) == {("iris1", "iris2"): 2, ("iris1", "iris3"): 2}
    assert moves(placed={name: NODES[number % 3] for number, name in enumerate(VIPS)}) == {}


def test_nothing_moves_to_a_node_that_cannot_have_it() -> None:
    everything = dict.fromkeys(VIPS, "iris1")
    assert {after for _, after in moves(placed=everything, drains={"iris2": "*"}).values()} == {"iris3"}
    assert {after for _, after in moves(placed=everything, dead=["iris2"]).values()} == {"iris3"}
    assert moves(placed=everything, local=everything) == {}


def test_nothing_moves_if_the_controller_has_placed_no_service() -> None:
    assert moves(placed={}) == {}  # MetalLB's hash elects the owners then, and no move can override it


def test_the_overview_names_the_command_only_if_the_vips_are_uneven() -> None:
    (problem,) = overview(cluster(VIPS, placed=dict.fromkeys(VIPS, "iris1"))).problems
    assert "iris1 has 6, iris2 has 0, iris3 has 0" in problem.text
    assert "`crier rebalance` moves 4" in problem.text
    assert problem.severity == "info"
    even = {name: NODES[number % 3] for number, name in enumerate(VIPS)}
    assert overview(cluster(VIPS, placed=even)).problems == ()


def with_pods_on(node: str, placed: Mapping[str, str], *, is_pinned_by_user: bool = False) -> ClusterState:
    """Return a cluster in which s0 to s3 have the policy Cluster, and their only pod on one node."""
    state = cluster(VIPS, placed=placed)
    slices = [slice_of(name, endpoint(node)) for name in list(VIPS)[:4]] + list(state.slices[4:])
    services = {
        key: replace(each, is_pinned_by_user=is_pinned_by_user) for key, each in state.services.items()
    }
    return replace(state, slices=tuple(slices), services=services)


def targets(state: ClusterState) -> dict[str, str]:
    """Return the node to which each Service would move, by its short name."""
    vips = vip_lines(state)
    return {
        move.group.services[0][-2:]: move.after
        for move in plan_rebalancing(state, vips, node_lines(state, vips))
    }


def test_vips_stay_with_their_pods_and_only_the_others_are_spread() -> None:
    found = targets(with_pods_on("iris1", dict.fromkeys(VIPS, "iris1")))
    assert (sorted(found), sorted(found.values())) == (["s4", "s5"], ["iris2", "iris3"])
    assert overview(with_pods_on("iris1", dict.fromkeys(VIPS, "iris1") | found)).problems == ()


def test_vips_go_to_their_pods_unless_a_user_has_placed_them() -> None:
    placed = dict.fromkeys(VIPS, "iris1") | {"s2": "iris3", "s3": "iris2", "s4": "iris2", "s5": "iris3"}
    state = with_pods_on("iris1", placed)
    assert targets(state) == {"s2": "iris1", "s3": "iris1"}
    assert overview(state).problems == (), "the controller moves them"
    assert targets(with_pods_on("iris1", placed, is_pinned_by_user=True)) == {}


nodes = st.sampled_from("abcd")


@given(st.lists(st.tuples(nodes, st.sets(nodes)), max_size=5), st.dictionaries(nodes, st.integers(0, 3)))
def test_no_other_placement_is_more_even(drawn: list[tuple[str, set[str]]], fixed: Mapping[str, int]) -> None:
    """Compare with all possible placements.  `fixed` counts the VIPs of each node that cannot move."""
    # Each group has one address (`size`), its present node, and the nodes to which it may move.
    vips: dict[AddressGroup, tuple[str, Mobility]] = {
        AddressGroup((str(number),), (str(number),)): (
            node,
            Mobility(size=1, nodes=frozenset(options | {node})),
        )
        for number, (node, options) in enumerate(drawn)
    }
    placed = spread_evenly(vips, fixed)
    assert all(placed[group] in mobility.nodes for group, (_, mobility) in vips.items())
    everywhere = {*fixed, *itertools.chain.from_iterable(mobility.nodes for _, mobility in vips.values())}

    def unevenness(placement: tuple[str, ...]) -> int:
        counts = Counter(fixed) + Counter(placement)
        return sum(counts[node] ** 2 for node in everywhere)

    possible = itertools.product(*(sorted(mobility.nodes) for _, mobility in vips.values()))
    assert unevenness(tuple(placed[group] for group in vips)) == min(map(unevenness, possible))


def test_a_full_node_whose_vips_cannot_move_is_searched_once() -> None:
    """Otherwise each move between other nodes costs a search for each such node."""
    vips = {AddressGroup(("stuck",), ("stuck",)): ("full", Mobility(size=1, nodes=frozenset({"full"})))}
    for name in "abcdefgh":
        vips[AddressGroup((name,), (name,))] = "busy", Mobility(size=1, nodes=frozenset({"busy", "empty"}))
    with patch.object(even_counts, "_search_from", wraps=even_counts._search_from) as search:
        placed = spread_evenly(vips, {"full": 20})
    assert Counter(placed.values()) == {"full": 1, "busy": 4, "empty": 4}
    assert [call.args[0] for call in search.call_args_list].count("full") == 1


def test_nothing_moves_to_a_node_whose_interface_does_not_work() -> None:
    state = cluster(VIPS, placed=dict.fromkeys(VIPS, "iris1"))
    state = change_vips(state, lambda node, _: {"has_interface": node != "iris2"})  # each speaker's report
    assert set(targets(state).values()) == {"iris3"}


EVEN = {name: NODES[number % 3] for number, name in enumerate(VIPS)}


def test_vips_leave_a_cordoned_node_unless_their_pods_need_it() -> None:
    state = cordon(cluster(VIPS, placed=EVEN), "iris1")
    assert targets(state) == {"s0": "iris2", "s3": "iris3"}
    assert overview(state).problems == (), "a cordon is no problem"
    assert targets(cordon(state, *NODES)) == {}  # all nodes are cordoned
    with_pods = with_pods_on("iris1", dict.fromkeys(VIPS, "iris1"))
    assert sorted(targets(cordon(with_pods, "iris1"))) == ["s4", "s5"]


def test_nothing_moves_to_an_avoided_node_until_its_time_is_over() -> None:
    state = with_pods_on("iris2", dict.fromkeys(VIPS, "iris1"))
    assert set(targets(with_avoided_node(state, "iris2")).values()) == {"iris3"}
    assert targets(with_avoided_node(state, "iris2", seconds=-1)) == targets(state)


def test_nothing_is_spread_to_a_doubtful_node_or_follows_its_pods_there() -> None:
    state = with_pods_on("iris2", dict.fromkeys(VIPS, "iris1"))
    members = (SpeakerMember(name, reachable=True, doubt="flapping" * (name == "iris2")) for name in NODES)
    assert set(targets(change_documents(state, members=tuple(members))).values()) == {"iris3"}
    recovering = change_vips(state, lambda *_: {"doubts": (Doubt("iris2", Reason.RECOVERING),)})
    assert set(targets(recovering).values()) == {"iris3"}


def test_a_vip_that_a_user_has_placed_is_not_spread() -> None:
    assert targets(with_pods_on("iris1", dict.fromkeys(VIPS, "iris1"), is_pinned_by_user=True)) == {}


def test_a_vip_with_sessions_is_not_spread() -> None:
    state = cluster(VIPS, placed=dict.fromkeys(VIPS, "iris1"))
    services = {key: replace(each, session_affinity="ClientIP") for key, each in state.services.items()}
    assert targets(replace(state, services=services)) == {}


def test_a_small_gain_gets_no_hint() -> None:
    placed = dict.fromkeys(VIPS, "iris1") | {"s4": "iris2", "s5": "iris3"}
    assert len(moves(placed=placed)) == 2
    assert overview(cluster(VIPS, placed=placed)).problems == ()


def test_no_hint_stands_beside_an_error() -> None:
    problems = overview(cluster({**VIPS, "waits": ()}, placed=dict.fromkeys(VIPS, "iris1"))).problems
    assert [each.check for each in problems] == ["services"]
