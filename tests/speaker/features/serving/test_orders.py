"""Tests that orders reach an owner that has lost the API server.  No SYN can test these Services."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.speaker.controlplane.builders import cordoned, node
from tests.speaker.features.serving.world import World

ORDERS = {
    "cordon": lambda world: world.nodes.update(n0=cordoned("n0")),
    "drain": lambda world: world.nodes.update(n0=node("n0", drain="*")),
    "exclusion": lambda world: world.nodes.update(n0=node("n0", excluded=True)),
    "the end of its pod": lambda world: world.pods["web"].remove("n0"),
}


def start(size=3, without_api=("n0",), **fields):
    world = World(size).add("web", local=True, tcp_ports=(), **fields)
    world.without_api = set(without_api)
    world.outages.clear()
    return world


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("order", ORDERS)
def test_an_order_moves_the_vip_once_and_without_a_gap(order, size):
    world = start(size)
    ORDERS[order](world)
    world.publish()
    world.run(4.5)
    assert world.read_reason() == "n0: its speaker had missed a change in the API"
    world.run(10.0)
    assert (world.count_moves(), world.outages) == (1, [])


def test_the_vip_follows_a_pod_of_which_the_owner_has_never_heard():
    world = start(pods=["n0"])
    world.pods["web"] = ["n2"]
    world.publish()
    world.run(12.0)
    assert (world.path(), world.owners("192.0.2.1")) == (["n0", "n2"], {"n2"})


def test_losing_the_api_alone_moves_nothing():
    world = start()
    world.pods["web"].remove("n2")
    world.publish()
    world.run(8.0)
    assert world.count_moves() == 0


def test_a_peer_with_a_stale_view_asks_for_nothing():
    world = start(without_api=["n1"], pods=["n0", "n1"])
    world.pods["web"] = ["n2"]
    world.publish()
    world.run(8.0)
    assert world.path() == ["n0", "n2"]


def test_an_owner_that_reaches_the_api_does_not_obey_a_peer_with_stale_pods():
    world = start(without_api=(), pods=["n0", "n1"])
    world.stale = {"n1"}
    world.pods["web"] = ["n2"]
    world.publish()
    world.run(1.0)
    # n1 still sees pods on n0 and n1.  Any change of the Service makes it look at the owner.
    world.services["web"] = replace(world.services["web"], resource_version="2")
    world.pods["web"], world.stale = ["n1"], {"n0", "n2"}
    world.publish()
    world.pods["web"], world.stale = ["n2"], {"n1"}
    world.run(12.0)
    assert (world.path(), world.planes["n2"].api_checks > 0) == (["n0", "n2"], True)


def test_an_owner_with_a_hanging_watch_follows_the_api_after_an_order():
    world = start(without_api=())
    world.stale = {"n0"}
    world.pods["web"].remove("n0")
    world.publish()
    world.run(5.0)
    assert (world.count_moves(), world.stale) == (1, set())


def test_an_owner_that_stays_despite_its_cordon_obeys_when_its_pod_ends():
    world = start(without_api=())
    ORDERS["cordon"](world)
    world.publish()
    world.run(1.0)
    world.without_api = {"n0"}
    world.run(8.0)
    assert world.count_moves() == 0
    ORDERS["the end of its pod"](world)
    world.publish()
    world.run(4.5)
    assert world.count_moves() == 1


def test_an_owner_that_knows_of_its_cordon_decides_itself_even_if_the_cordon_ends():
    world = start(without_api=())
    for state, seconds in ((cordoned("n0"), 4.0), (node("n0"), 15.0)):
        world.nodes["n0"] = state
        world.publish()
        world.run(seconds)
    assert world.count_moves() == 0


def test_a_cordon_moves_no_pinned_vip():
    world = start(is_pinned_by_user=True)
    ORDERS["cordon"](world)
    world.publish()
    world.run(8.0)
    assert world.count_moves() == 0
