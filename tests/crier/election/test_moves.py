"""Tests when a VIP should leave node a of the nodes a to d, and where it may go (docs/concepts/placement.md).

A string of letters is a list of nodes.  So `(pods_on("ab"), "a", (CORDON, "bdc"))` reads: with ready pods on
a and b, and a cordoned, the VIP leaves because of the cordon; b is the best target, then d, then c.  "" means
that no node can take the VIP, and None that it has no reason to leave.  Targets are ordered by ready pods,
then by fewer VIPs, and are never cordoned.  `preferred` has the nodes that the L2Advertisement prefers, and
`local` is externalTrafficPolicy Local.
"""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from crier.election.candidates import ServiceOptions
from crier.election.move_causes import MoveCause
from crier.election.moves import (
    GroupMember,
    find_move,
    find_preferred_nodes,
    loses_vips_with_speaker,
    should_routers_avoid_node,
)
from crier.election.ranking import ClusterFacts
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION
from crier.kube.model.avoided_nodes import AvoidedNode, format_avoided, parse_avoided
from crier.kube.model.node import Node
from tests.speaker.controlplane.builders import cordoned, endpoint, node, service, slice_of

CORDON, TERMINATING_POD = MoveCause.CORDON, MoveCause.TERMINATING_POD


def pods_on(
    ready: str, terminating: str = "", *, local: bool = False, preferred: str = "abcd"
) -> GroupMember:
    """Return a Service with pods on these nodes, one letter for each."""
    pods = [*map(endpoint, ready), *(endpoint(on, ready=False, serving=True) for on in terminating)]
    return GroupMember(service(local=local), [slice_of("web", *pods)], frozenset(preferred))


def move(*group: GroupMember, cordon: str = "", now: float = 0.0) -> tuple[MoveCause, str] | None:
    """Return the reason, and the targets in their order.  Node b has two VIPs, c one, and d none."""
    nodes = {name: cordoned(name) if name in cordon else node(name) for name in "abcd"}
    proposal = find_move("a", group, nodes, now)
    ranked = proposal.rank(ClusterFacts(vip_counts={"b": 2, "c": 1})) if proposal else ()
    return proposal and (
        proposal.reason,
        "".join(each.name for each in ranked if each.name in proposal.targets),
    )


@pytest.mark.parametrize(
    ("pods", "cordon", "expected"),
    [
        (pods_on("a"), "", None),
        (pods_on("bc"), "", None),
        (pods_on("", terminating="a"), "", None),
        (pods_on("b"), "", None),  # it does not follow its pods
        (pods_on("aa"), "a", None),  # it stays with all its pods
        (pods_on("", terminating="a"), "a", (CORDON, "dcb")),
        (pods_on("ab"), "a", (CORDON, "bdc")),
        (pods_on("b"), "ab", (CORDON, "dc")),
        (pods_on("bc"), "abcd", (CORDON, "")),
        (pods_on("bc", preferred="a"), "a", (CORDON, "")),
        (pods_on("ab", local=True), "", None),
        (pods_on("ab", local=True), "a", (CORDON, "b")),
        (pods_on("", terminating="ab", local=True), "a", None),  # no node has a ready pod
        (pods_on("bc", terminating="ad", local=True), "", (TERMINATING_POD, "cb")),
        (pods_on("ab", terminating="a", local=True), "", None),
    ],
)
def test_a_vip_leaves_its_node_only_for_a_reason(pods, cordon, expected) -> None:
    assert move(pods, cordon=cordon) == expected


def test_endpoints_outside_the_cluster_draw_no_vip_and_keep_none_on_a_cordoned_node() -> None:
    outside = GroupMember(service(local=True), [slice_of("web", endpoint())], frozenset("abc"))
    assert move(outside) is None
    assert move(outside, cordon="a") == (CORDON, "cb")


def test_services_that_share_an_address_move_only_where_all_of_them_work() -> None:
    assert move(pods_on("b"), pods_on("c")) is None
    assert move(pods_on("a"), pods_on("c", preferred="abc"), cordon="a") == (CORDON, "cb")
    assert move(pods_on("abc", local=True), pods_on("ab", local=True), pods_on("d"), cordon="a") == (
        CORDON,
        "b",
    )
    assert move(pods_on("a", local=True), pods_on("d"), cordon="a") is None


def test_a_service_that_no_node_announces_needs_no_pod_on_the_target() -> None:
    unannounced = pods_on("c", local=True)._replace(preferred=None)
    assert move(pods_on("b"), unannounced, cordon="a") == (CORDON, "cbd")


def test_a_terminating_pod_draws_no_vip_even_if_it_is_published_as_ready() -> None:
    """It is with `publishNotReadyAddresses`."""
    pods = pods_on("")._replace(slices=[slice_of("web", endpoint("b", terminating=True))])
    assert move(pods, cordon="a") == (CORDON, "dcb")


def test_a_vip_on_a_deleted_node_fails_over_instead_of_moving() -> None:
    assert find_move("deleted", [pods_on("b")], {"b": node("b")}, now=0.0) is None


def prefers_same_node(pods: GroupMember) -> GroupMember:
    return pods._replace(service=replace(pods.service, prefers_same_node=True))


@pytest.mark.parametrize(
    ("pods", "cordon", "is_avoided"),
    [
        (pods_on("ab"), "a", True),
        (pods_on("ab"), "b", False),
        (pods_on("b"), "", False),
        pytest.param(pods_on("aa"), "a", False, id="all pods are there"),
        pytest.param(pods_on("abcd"), "abc", True, id="d forwards to all pods"),
        pytest.param(pods_on("abcd", local=True), "ab", True, id="half of the pods remain"),
        pytest.param(pods_on("abcd", local=True), "abc", False, id="one of four pods would remain"),
        pytest.param(pods_on("aab", local=True), "a", False, id="pods count, and not nodes"),
        pytest.param(prefers_same_node(pods_on("abcd")), "abc", False, id="PreferSameNode"),
        pytest.param(pods_on("bcd", terminating="a", local=True), "abc", True, id="its pod terminates"),
        pytest.param(pods_on("", terminating="ab", local=True), "a", False, id="all pods terminate"),
    ],
)
def test_routers_avoid_a_node_that_is_going_while_half_of_the_pods_remain(pods, cordon, is_avoided) -> None:
    situation = "a", pods.service, pods.slices, frozenset(cordon)
    assert should_routers_avoid_node(*situation, ServiceOptions()) is is_avoided
    assert not should_routers_avoid_node(*situation, ServiceOptions(planned_moves=False))


@pytest.mark.parametrize("fields", [{"session_affinity": "ClientIP"}, {"tcp_ports": (21, 30000)}], ids=str)
@pytest.mark.parametrize(
    ("pods", "is_avoided"),
    [(pods_on("abc"), False), (pods_on("abc", local=True), False), (pods_on("bc", "a", local=True), True)],
)
def test_a_cordon_does_not_rehash_sessions_while_their_pods_stay(fields, pods, is_avoided) -> None:
    situation = "a", replace(pods.service, **fields), pods.slices, frozenset("a")
    assert should_routers_avoid_node(*situation, ServiceOptions()) is is_avoided


def not_ready(message: str) -> dict:
    return {"status": {"conditions": [{"type": "Ready", "status": "False", "message": message}]}}


@pytest.mark.parametrize(
    ("fields", "is_cordoned"),
    [
        (not_ready("node is shutting down"), True),
        (not_ready("[container runtime is down, node is shutting down]"), True),
        (not_ready("container runtime is down"), False),
        ({"spec": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]}}, True),
        ({"spec": {"taints": [{"key": "dedicated", "effect": "NoSchedule"}]}}, False),
    ],
)
def test_a_node_that_says_that_it_is_going_counts_as_cordoned(fields, is_cordoned) -> None:
    assert Node.decode(json.dumps({"metadata": {"name": "a"}, **fields}).encode()).cordoned is is_cordoned


def test_a_node_on_which_the_service_has_failed_is_no_target_for_a_time() -> None:
    avoided = {AVOIDED_NODES_ANNOTATION: format_avoided([AvoidedNode("b", until=600.0, failures=1)])}
    pods = pods_on("b")._replace(service=replace(service(), annotations=avoided))
    assert [move(pods, cordon="a", now=now) for now in (599.0, 600.0)] == [(CORDON, "dc"), (CORDON, "bdc")]


def test_the_list_of_avoided_nodes_is_bounded_and_survives_a_user_s_edit() -> None:
    nodes = [AvoidedNode(letter * 200, until=600.0, failures=2) for letter in "abc"]
    # The third entry does not fit into the annotation.
    assert parse_avoided(format_avoided(nodes)) == tuple(nodes[:2])
    # An entry is NODE=TIME/FAILURES.  Only c's is complete, and its count is capped.
    edited = "a,b=soon/1,c=1970-01-01T00:10:00Z/1000,d=1970-01-01T00:10:00Z"
    assert parse_avoided(edited) == (AvoidedNode("c", until=600.0, failures=99),)


def with_affinity(member: GroupMember) -> GroupMember:
    return member._replace(service=replace(member.service, session_affinity="ClientIP"))


@pytest.mark.parametrize(
    ("member", "is_forced", "is_held"),
    [
        (with_affinity(pods_on("bc")), False, True),
        (with_affinity(pods_on("b")), False, True),  # its replica may be back in a moment
        (with_affinity(pods_on("bc")), True, False),
        (with_affinity(pods_on("bc"))._replace(is_evicted=True), False, False),
        (with_affinity(pods_on("abc", local=True)), False, True),
        (with_affinity(pods_on("bc", terminating="a", local=True)), False, False),
    ],
)
def test_affinity_holds_a_vip_while_its_clients_can_keep_their_pods(member, is_forced, is_held) -> None:
    nodes = {"a": cordoned("a"), "b": node("b"), "c": node("c")}
    proposal = find_move("a", [member], nodes, 0.0, is_forced=is_forced)
    assert (proposal.is_held_by_affinity, bool(proposal.targets)) == (is_held, not is_held)


@pytest.mark.parametrize(
    ("planned_moves", "has_only_pod", "loses"),
    [(True, False, True), (False, False, False), (True, True, False)],
)
def test_a_cordoned_node_keeps_its_vips_in_an_upgrade_unless_drained(
    planned_moves, has_only_pod, loses
) -> None:
    assert (
        loses_vips_with_speaker(cordoned("a"), planned_moves=planned_moves, has_only_pod=has_only_pod)
        == loses
    )


def test_a_service_without_candidates_does_not_restrict_a_move() -> None:
    assert find_preferred_nodes([], ClusterFacts()) is None


def test_routers_avoid_a_cordoned_node_that_has_no_pod_to_prefer() -> None:
    near = replace(service(), prefers_same_node=True)
    pods = [slice_of("web", *map(endpoint, "bbc"))]
    assert should_routers_avoid_node("a", near, pods, frozenset("ab"), ServiceOptions())
    assert not should_routers_avoid_node("b", near, pods, frozenset("ab"), ServiceOptions())
