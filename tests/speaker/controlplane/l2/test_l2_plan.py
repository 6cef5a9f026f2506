"""Tests properties of the layer 2 plan with random clusters.

The plan has a *decision* for each Service: its candidate nodes in their order, or an *objection* that says
why it has none.  `vips` has the entries for the data plane with their candidates, and `grouped` the same in a
compact form, with shared *groups* of nodes.

`plan(view, me, options)` plans on the node `me` from a view of the cluster, in which `with_changes` marks
what differs from the previous view.  `slice_of(name, endpoint("a"))` gives a Service a pod on node a,
`ad_object` is an L2Advertisement, and `placed_on` is the controller's choice of a node.  A node is `excluded`
from load balancers by a label, and `drain` names VIPs that it must give up.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import example, given, seed, settings
from hypothesis import strategies as st

from crier.election.candidates import L2Objection, NodeExclusion, ServiceOptions
from crier.election.cluster_state import ClusterView
from crier.election.reasons import NotAnnounceable, UsedByNode
from crier.election.subnets import OutsideSubnet
from crier.kube.model.node import Node
from crier.kube.model.node_subnets import NodeSubnet
from crier.kube.model.service import Service
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.l2.plan import L2Plan, L2Planner, plan
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    node,
    on_node,
    pool_object,
    service,
    slice_of,
    view,
    with_changes,
    with_labels,
)

NAMES = ["a", "b", "c", "d", "e"]
LABELS = st.dictionaries(st.sampled_from(["app", "tier"]), st.sampled_from(["x", "y"]))
IPS = ["10.20.30.1", "10.20.30.2", "192.168.1.1", "fc00:f853:ccd:e799::1", "172.16.0.1", "", "nonsense"]
"""The first two addresses are in every pool, so that most random Services reach the election."""

random_nodes = st.lists(
    st.builds(
        node,
        st.sampled_from(NAMES),
        unavailable=st.sampled_from([False, False, False, True]),
        excluded=st.sampled_from([False, False, False, True]),
        drain=st.sampled_from([*[""] * 9, "10.20.30.1", "10.20.30.2,192.168.1.1", "*"]),
        zone=st.sampled_from(["x", "y"]),
    ),
    unique_by=lambda each: each.name,
    min_size=1,
)
endpoints = st.lists(
    st.builds(
        endpoint,
        st.sampled_from([*NAMES, "", "gone"]),
        ready=st.sampled_from([True, False, None]),
        serving=st.sampled_from([True, False, None]),
    ),
    max_size=4,
)
random_services = st.lists(
    st.builds(
        # A planner remembers a removed `placed_on` unless `created` changes, so let both change together.
        lambda name, ips, local, labels, type_, placed_on: replace(
            service(name, *ips, local=local, labels=labels, type=type_, placed_on=placed_on),
            created=placed_on,
        ),
        st.sampled_from(["web", "db", "mail"]),
        st.lists(st.sampled_from(IPS[:2]), min_size=1, max_size=1)
        | st.lists(st.sampled_from(IPS), max_size=2),
        st.booleans(),
        LABELS,
        st.sampled_from([*["LoadBalancer"] * 5, "ClusterIP"]),
        st.sampled_from(["", "", *NAMES, "gone", "not/a name"]),
    ),
    unique_by=lambda each: each.name,
    min_size=1,
)
selectors = st.lists(
    st.sampled_from([*on_node(*NAMES), *with_labels(zone="x"), {}]), max_size=2, unique_by=str
)
ads = st.lists(
    st.builds(
        lambda name, nodes, labels, interfaces, weight: ad_object(
            name,
            nodeSelectors=nodes,
            serviceSelectors=with_labels(**labels) if len(labels) > 1 else [],
            interfaces=interfaces,
            preferredNodeSelectors=[{"weight": weight, "preference": {"matchLabels": {"zone": "y"}}}]
            if weight
            else [],
        ),
        st.sampled_from(["one", "two", "three"]),
        selectors,
        LABELS,
        st.lists(st.sampled_from(["eth0", "eth1"]), max_size=2, unique=True),
        st.integers(0, 100),
    ),
    unique_by=lambda each: each.name,
)
pools = st.sampled_from(
    [
        [pool_object("p", "10.20.30.0/24", "fc00:f853:ccd:e799::/64")],
        [pool_object("p", "10.20.30.0/24"), pool_object("q", "192.168.1.0/24", "fc00:f853:ccd:e799::/64")],
        [pool_object("p", "10.20.30.0/24", "192.168.1.0/24"), pool_object("q", "172.16.0.0/16")],
    ]
)


node_addresses = st.sampled_from([*[{}] * 5, {ip_address("10.20.30.2"): NodeAddress("a", "eth0")}])


SUBNETS = {
    text: NodeSubnet(ip_network(text), interface)
    for text, interface in {
        "10.20.30.0/24": "eth0",
        "10.20.0.0/16": "eth1",
        "fc00:f853:ccd:e799::/64": "eth1",
        "203.0.113.0/24": "eth0",
    }.items()
}
node_subnets = st.dictionaries(
    st.sampled_from(NAMES),
    st.lists(st.sampled_from(list(SUBNETS.values())), max_size=2).map(tuple),
    max_size=3,
)


@st.composite
def views(draw: st.DrawFn) -> ClusterView:
    some = draw(random_services)
    world = view(
        some,
        [slice_of(each.name, *draw(endpoints)) for each in some],
        draw(random_nodes),
        draw(st.one_of(st.none(), st.builds(lambda p, a: configuration(*a, pools=p), pools, ads))),
    )
    return replace(
        world,
        node_addresses=draw(node_addresses),
        metallb_election=draw(st.sampled_from([False, False, False, True])),  # only the hash orders the nodes
        subnets=draw(st.one_of(st.just({}), node_subnets)),
    )


def content(found: L2Plan) -> object:
    """Return all that a plan says.  The numbers of the groups do not matter."""
    return found.vips, dict(found.decisions)


@given(views(), st.sampled_from(NAMES))
def test_every_service_has_candidates_or_an_objection(world: ClusterView, me: str) -> None:
    found = plan(world, me, ServiceOptions())
    assert found.decisions.keys() == world.services.keys()
    for decision in found.decisions.values():
        assert bool(decision.candidates) is (decision.objection is None)
        assert len(set(decision.candidates)) == len(decision.candidates)
        if decision.objection in (None, L2Objection.NO_CANDIDATE):
            # every node is a candidate or says why not, never both
            assert set(decision.candidates) | decision.excluded.keys() == world.nodes.keys()
            assert not set(decision.candidates) & decision.excluded.keys()
        for name in world.nodes:
            assert (decision.why_not_candidate(name) is None) is (name in decision.candidates)


def check_every_node_computes_the_same_order(world: ClusterView) -> None:
    plans = [plan(world, me, ServiceOptions()) for me in NAMES]
    orders = [{key: decision.candidates for key, decision in each.decisions.items()} for each in plans]
    assert all(each == orders[0] for each in orders)


@given(views(), st.randoms(use_true_random=False))
def test_the_order_of_the_objects_does_not_change_the_plan(world: ClusterView, rng: random.Random) -> None:
    def shuffled[T](mapping: Mapping[str, T]) -> dict[str, T]:
        items = list(mapping.items())
        rng.shuffle(items)
        return dict(items)

    again = replace(
        world,
        services=shuffled(world.services),
        slices=shuffled(world.slices),
        nodes=shuffled(world.nodes),
    )
    assert content(plan(again, "a", ServiceOptions())) == content(plan(world, "a", ServiceOptions()))


@settings(max_examples=50)
@given(st.lists(views(), min_size=1, max_size=6))
def test_a_planner_that_has_planned_before_makes_the_same_plan_as_a_new_one(
    worlds: list[ClusterView],
) -> None:
    planner = L2Planner("a", ServiceOptions())
    for world in worlds:
        for mixed in (world, replace(world, configuration=worlds[0].configuration), worlds[0]):
            assert content(planner.plan(mixed)) == content(plan(mixed, "a", ServiceOptions()))


@given(st.lists(views(), min_size=1, max_size=3))
def test_the_entries_of_one_address_are_found(worlds: list[ClusterView]) -> None:
    planner = L2Planner("a", ServiceOptions())
    for world in worlds:
        made = planner.plan(world)
        for address in {vip.address for vip in made.grouped.vips} | {"0.0.0.0", "ffff::"}:
            assert [*made.find_vips(address)] == [vip for vip in made.vips if vip.address == address]


@settings(max_examples=50)
@given(st.lists(views(), min_size=2, max_size=6), st.data())
def test_a_planner_that_reads_only_changes_makes_the_same_plan(worlds, data):
    """Mostly Services change.  Some views are left out, so that their changes are unknown."""
    planner = L2Planner("a", ServiceOptions())
    seen: ClusterView | None = None
    for world in worlds:
        if seen is not None and data.draw(st.integers(0, 3)):
            world = replace(world, nodes=worlds[0].nodes, configuration=worlds[0].configuration)
        seen = with_changes(world, seen)
        if data.draw(st.integers(0, 3)):
            assert content(planner.plan(seen)) == content(plan(seen, "a", ServiceOptions()))


def check_a_removed_node_does_not_change_the_order_of_the_others(world: ClusterView) -> None:
    world = replace(world, subnets={})  # a subnet that only the removed node had would no longer count
    before = plan(world, "a", ServiceOptions())
    for gone in world.nodes:
        rest = {name: each for name, each in world.nodes.items() if name != gone}
        after = plan(replace(world, nodes=rest), "a", ServiceOptions())
        for key, decision in before.decisions.items():
            kept = tuple(name for name in decision.candidates if name != gone)
            assert after.decisions[key].candidates == kept


def check_only_healthy_nodes_are_candidates(world: ClusterView) -> None:
    for decision in plan(world, "a", ServiceOptions()).decisions.values():
        for name in decision.candidates:
            here: Node = world.nodes[name]
            its: Service = world.services[decision.service]
            assert not here.network_unavailable
            assert not here.excluded
            serving = [
                each
                for found in world.slices.get(decision.service, ())
                for each in found.endpoints
                if each.ready or each.serving
            ]
            assert serving
            named = {each.node_name for each in serving}
            assert not its.has_local_policy or name in named or named == {""}  # "": a pod names no node


def is_fallback(found, vip) -> bool:
    """Return whether a VIP has only nodes outside its subnet."""
    decision = found.decisions[vip.services[0]]
    return all(isinstance(decision.why_not_candidate(each), OutsideSubnet) for each in vip.candidates)


def check_the_vips_match_the_decisions(world: ClusterView) -> None:
    found = plan(world, "a", ServiceOptions())
    said = {
        (address, decision.service, decision.candidates, decision.interfaces)
        for decision in found.decisions.values()
        if decision.candidates
        for address in decision.addresses
    }
    assert said == {
        (vip.address, service_, vip.candidates, vip.interfaces)
        for vip in found.vips
        for service_ in vip.services
        if not is_fallback(found, vip)
    }
    addresses = [vip.address for vip in found.vips]
    assert addresses == sorted(addresses), "the entries of one address may be sorted by age"


def view_with_subnet_on(names: str, *, local_pod_on: str = "") -> ClusterView:
    web = service("web", IPS[0], local=bool(local_pod_on))
    pods = slice_of("web", endpoint(local_pod_on) if local_pod_on else endpoint())
    world = view([web], [pods], map(node, NAMES), configuration(ad_object()))
    return replace(
        world, subnets={name: (SUBNETS["10.20.30.0/24"],) if name in names else () for name in NAMES}
    )


def check_a_vip_in_a_subnet_belongs_to_the_nodes_there(world: ClusterView) -> None:
    """`in_subnet` says that several nodes report a subnet around the VIP.  The subnets of an excluded node
    count only if it is drained, because then it will return.
    """
    configured = world.configuration.ads_by_pool.values() if world.configuration else ()
    if world.metallb_election or any(ad.interfaces or ad.node_selectors for ads in configured for ad in ads):
        return  # other tests cover this
    found = plan(world, "a", ServiceOptions())
    for vip in (each for each in found.vips if not is_fallback(found, each)):
        inside = {
            name
            for name, subnets in world.subnets.items()
            if name in world.nodes and (not world.nodes[name].excluded or world.nodes[name].drained)
            for network, _ in subnets
            if ip_address(vip.address) in network
        }
        assert vip.in_subnet is (len(inside) > 1)  # a single node's report may be false
        if vip.in_subnet:  # a node that has reported no subnets may be in any
            assert set(vip.candidates) <= inside | (world.nodes.keys() - world.subnets.keys())


@pytest.mark.extended
def test_the_random_clusters_cover_all_decisions() -> None:
    """Otherwise the properties could hold only because no Service is ever announced.

    How many clusters this needs depends on hypothesis, which also uses constants of our modules.
    """
    # Each reason or none, 0 to 3 candidates, with and without a list of interfaces, in and out of a subnet.
    missing: set[object] = {
        *NodeExclusion, *L2Objection, *NotAnnounceable, UsedByNode, None, 0, 1, 2, 3,
        "interfaces True", "interfaces False", "0 of 1 in a subnet", "1 of 1 in a subnet",
    } - {NotAnnounceable.OTHER_CLASS}  # fmt: skip

    def look(world: ClusterView) -> None:
        for decision in plan(world, "a", ServiceOptions()).decisions.values():
            missing.difference_update(
                (
                    decision.objection,
                    type(decision.objection),
                    *decision.excluded.values(),
                    len(decision.candidates),
                    f"interfaces {decision.interfaces is not None}",
                    f"{len(decision.in_subnet)} of {len(decision.addresses)} in a subnet",
                )
            )

    for number in range(40):
        seed(number)(settings(max_examples=200, database=None)(given(views())(look)))()
        if not missing:
            return
    assert not missing


def check_the_compact_form_has_the_same_candidates_as_the_full_one(world: ClusterView) -> None:
    made = plan(world, "a", ServiceOptions())
    found = [each for each in map(made.find_candidates, made.grouped.vips) if each]  # `vips` omits empty ones
    inside = [vip for vip in made.vips if not is_fallback(made, vip)]  # a last resort is no candidate
    for candidates, vip in zip(found, inside, strict=True):
        assert (tuple(candidates), candidates[0]) == (vip.candidates, vip.candidates[0])
        assert {node for node in world.nodes if node in candidates} == {*vip.candidates}


@example(view_with_subnet_on("a"))
@example(view_with_subnet_on("ab"))
@example(view_with_subnet_on("a", local_pod_on="d"))
@settings(max_examples=200)
@given(views())
def test_the_invariants_of_a_plan_hold(world: ClusterView) -> None:
    """The checks share their clusters, because drawing one takes much longer than checking it."""
    check_every_node_computes_the_same_order(world)
    check_a_removed_node_does_not_change_the_order_of_the_others(world)
    check_only_healthy_nodes_are_candidates(world)
    check_the_vips_match_the_decisions(world)
    check_a_vip_in_a_subnet_belongs_to_the_nodes_there(world)
    check_the_compact_form_has_the_same_candidates_as_the_full_one(world)
