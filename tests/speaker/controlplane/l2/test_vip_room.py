"""The VIPs always fit into the message to the data plane, and no namespace crowds out another.

The VIPs may take `ROOM` bytes; `find_excess` returns the Services to leave out.  A `GroupedVip` is (address,
Services, index of its list of candidate nodes, address whose hash orders them).  Its `only_on` has the nodes
with endpoints, and `placed_on` the node in the Service's annotation.  `view` builds the cluster's objects.
"""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crier.election.candidates import ServiceOptions
from crier.election.reasons import Limit
from crier.kube.model.service import Service
from speaker.controlplane.l2 import vip_room
from speaker.controlplane.l2.plan import L2Planner
from speaker.controlplane.l2.vip_room import MessageBudget, size_of
from speaker.ipc import messages
from speaker.ipc.messages import DesiredState, GroupedVip
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    node,
    nodes,
    pool_object,
    service,
    slice_of,
    view,
)


def owned(found: Service, namespace: str) -> Service:
    return replace(found, namespace=namespace)


def test_names_that_no_node_has_are_not_sent() -> None:
    """A user can write 1,000 of them into each EndpointSlice, and any text into the annotation."""
    long = "x" * 240
    endpoints = [endpoint(f"{number}-{long}") for number in range(1000)]
    web = service("web", "10.20.30.1", local=True, placed_on=long)
    slices = [slice_of("web", endpoint("a"), *endpoints, number=number) for number in range(3)]
    world = view([web], slices, nodes("a", "b"), configuration(ad_object()))
    planner = L2Planner("a", ServiceOptions())
    (vip,) = planner.plan(world).grouped.vips
    assert (vip.only_on, vip.placed_on) == (("a",), "")
    late = f"7-{long}"
    world = replace(world, nodes={**world.nodes, late: node(late), long: node(long)})
    (vip,) = planner.plan(world).grouped.vips
    assert (vip.only_on, vip.placed_on) == ((late, "a"), long), "now these nodes exist"


def test_a_namespace_with_too_many_vips_loses_only_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(vip_room, "ROOM", 5000)
    crowd = [owned(service(f"w{number}", f"10.20.31.{number}"), "crowd") for number in range(1, 200)]
    shop = owned(service("web", "10.20.30.1"), "shop")
    pools = [pool_object("p", "10.20.0.0/16")]
    found = [*crowd, shop]
    slices = [replace(slice_of("x", endpoint("a")), service_key=each.key) for each in found]
    world = view(found, slices, nodes("a"), configuration(ad_object(), pools=pools))
    planner = L2Planner("a", ServiceOptions())
    plan = planner.plan(world)
    left_out = {key for key, each in plan.services.items() if each.objection is Limit.TOO_MANY_VIPS}
    assert 0 < len(left_out) < len(crowd)
    assert "shop/web" not in left_out
    assert len(plan.grouped.vips) == len(found) - len(left_out)
    assert len(messages.encode(DesiredState(1, (), grouped=plan.grouped))) <= 5000
    # The next plan must leave out Services again, although only another Service has changed.
    moved = {**world.services, shop.key: replace(shop, ingress_ips=("10.20.30.2",))}
    assert len(planner.plan(replace(world, services=moved)).grouped.vips) == len(plan.grouped.vips)
    fewer = {key: world.services[key] for key in sorted(left_out)[:20]}
    assert len(planner.plan(replace(world, services=fewer)).grouped.vips) == len(fewer), "now they fit"


SIZES = st.dictionaries(
    st.tuples(st.sampled_from("abc"), st.integers(0, 9)).map(lambda pair: f"{pair[0]}/{pair[1]}"),
    st.integers(0, 300),
)


@given(SIZES, st.integers(0, 2000))
def test_only_the_largest_namespaces_pay(sizes: dict[str, int], limit: int) -> None:
    room, needed = MessageBudget(), {}
    for key, length in sizes.items():
        vip = GroupedVip("1" * length, (), 0, "")
        room.put(key, (vip,))
        needed[key] = size_of(vip)
    with patch.object(vip_room, "ROOM", limit):
        excess = room.find_excess()
    kept = {key: size for key, size in needed.items() if key not in excess}
    assert sum(kept.values()) <= limit
    if sum(needed.values()) <= limit:
        assert not excess
    share = limit // 3  # of each of the three namespaces
    for name in "abc":
        whole = sum(size for key, size in needed.items() if key.startswith(name))
        if whole <= share:
            assert not [key for key in excess if key.startswith(name)], "it has not more than its share"


ASCII = st.text(st.characters(codec="ascii"))  # like all addresses and Kubernetes names


@example(GroupedVip("1" * 300, ("s" * 300,) * 100, 2**32, "1" * 300, "n" * 300, not_on=("n" * 300,) * 100))
@example(GroupedVip("", (), 0, "", only_on=("a long name of a node",) * 100))
@given(st.builds(GroupedVip, ASCII, st.lists(ASCII).map(tuple), st.integers(0, 2**32), ASCII))
def test_no_vip_is_longer_than_its_room(vip: GroupedVip) -> None:
    alone = len(messages.encode(DesiredState(1, (), grouped=messages.GroupedVips(vips=(vip,)))))
    without = len(messages.encode(DesiredState(1, (), grouped=messages.GroupedVips())))
    assert alone - without <= size_of(vip)
