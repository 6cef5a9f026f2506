"""A UDP flow that another node has served during a hiccup returns to its own node.

`cluster` has the real BPF programs of the nodes a, b and c on a LAN.  `move` lets the client send to a node.
`udp_flow` returns a function that sends one datagram of a flow, and returns the node that has served it.
"""

from __future__ import annotations

import pytest

from tests.speaker.features.persistence.packets import both_versions

pytestmark = [pytest.mark.root, both_versions]


def tell_nodes(cluster, *, silent="", dead=""):
    living = [node for name, node in cluster.nodes.items() if name != dead]
    for node in living:
        node.set_peers(living, silent, confirm=True, first="abc")


def open_flow_and_lose_its_node(cluster, vip):
    """Open a flow on c.  Then c falls silent, and a gets the VIP."""
    tell_nodes(cluster)
    cluster.move("c")
    send = cluster.udp_flow(vip)
    assert send() == "c"
    tell_nodes(cluster, silent="c")
    cluster.move("a")
    return send


def test_a_flow_returns_after_each_hiccup_of_its_node(cluster, vip):
    send = open_flow_and_lose_its_node(cluster, vip)
    for _ in range(2):
        tell_nodes(cluster, silent="c")
        assert [send(), send()] == ["a", "a"]
        tell_nodes(cluster)
        assert [send(), send()] == ["c", "c"]


def test_it_returns_from_the_node_that_balancing_has_chosen_meanwhile(cluster, vip):
    send = open_flow_and_lose_its_node(cluster, vip)
    cluster["a"].set_shares({"b": 1})
    assert send() == "b"
    tell_nodes(cluster)
    assert [send(), send(), send()] == ["c", "c", "c"]


def test_it_returns_if_the_vip_has_moved_on(cluster, vip):
    send = open_flow_and_lose_its_node(cluster, vip)
    assert send() == "a"
    cluster.move("b")
    assert send() == "a"
    tell_nodes(cluster)
    assert [send(), send(), send()] == ["c", "c", "c"]


def test_a_flow_that_began_in_the_hiccup_stays_after_one_more_search(cluster, vip):
    tell_nodes(cluster, silent="c")
    send = cluster.udp_flow(vip)
    assert send() == "a"
    tell_nodes(cluster)
    questions = cluster["a"].counters.questions
    assert [send(), send(), send()] == ["a", "a", "a"]
    assert cluster["a"].counters.questions == questions + 2


def test_a_flow_does_not_return_to_a_node_that_has_counted_as_dead(cluster, vip):
    send = open_flow_and_lose_its_node(cluster, vip)
    assert send() == "a"
    tell_nodes(cluster, dead="c")
    assert send() == "a"
    tell_nodes(cluster)
    assert send() == "a"


def let_time_pass(node, seconds):
    node.change_flows("streams", lambda flow: flow._replace(expires=flow.expires - seconds))


@pytest.mark.parametrize("balances", [False, True])
def test_a_node_that_has_counted_as_dead_does_not_win_a_flow_back_in_a_hiccup(cluster, vip, balances):
    send = open_flow_and_lose_its_node(cluster, vip)
    tell_nodes(cluster, dead="c")
    assert [send(), send()] == ["a", "a"]
    let_time_pass(cluster["c"], 10)
    tell_nodes(cluster, silent="a")
    if balances:
        cluster["b"].set_shares({"c": 1})
    cluster.move("b")
    assert send() == "c"
    tell_nodes(cluster)
    assert [send(), send(), send()] == ["a", "a", "a"]


def test_an_idle_flow_stays_on_its_node_if_another_node_has_a_hiccup(cluster, vip):
    send = open_flow_and_lose_its_node(cluster, vip)
    let_time_pass(cluster["c"], 10)
    tell_nodes(cluster, silent="b")
    assert send() == "c"
    tell_nodes(cluster)
    assert [send(), send(), send()] == ["c", "c", "c"]
