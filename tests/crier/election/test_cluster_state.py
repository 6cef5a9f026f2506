"""Tests how the cluster's objects are prepared for the planners: EndpointSlices and a Service's addresses.

A `ClusterView` is a snapshot of the objects.  `with_changes(view, previous)` numbers it, and lists the
Services that have changed.  `endpoint(node)` is a ready pod, and `service(name, *addresses)` a LoadBalancer.
The pool has 10.20.30.0/24, and lists `SINGLE` as an entry of its own, so a Service may share it with a node.
"""

from __future__ import annotations

import pickle
from dataclasses import replace
from ipaddress import ip_address

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crier.election.candidates import find_usable_endpoint_nodes
from crier.election.cluster_state import ObjectsByService, group_by_service
from crier.election.own_addresses import without_foreign_addresses
from crier.election.reasons import ServedByNode, UsedByNode, find_pool_or_obstacle, pools_offer_node_addresses
from crier.election.shared_addresses import SharedAddresses
from crier.election.unready_senders import UnreadySenders
from crier.kube.model.annotations import EGRESS_ANNOTATION
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.other_hosts import OtherHost, Role
from crier.policy.node_addresses import NodeAddress
from tests.speaker.controlplane.builders import (
    configuration,
    endpoint,
    pool_object,
    service,
    slice_of,
    view,
    with_changes,
)

IN_RANGE, SINGLE = "10.20.30.1", "192.0.2.7"
CONFIGURATION = configuration(pools=[pool_object("default", "10.20.30.0/24", f"{SINGLE}/32")])
NODE_A = NodeAddress("a", is_from_kubelet=True)  # says that an address is in node a's status


@example(steps=[[("x", "web", True), ("y", "web", True)], [("x", "db", True)], [("y", None, True)]])
@given(
    steps=st.lists(
        st.lists(
            st.tuples(
                # A slice's name, its Service ("": it has none; None: it is deleted), and whether it is ready.
                st.sampled_from(["x", "y", "z"]),
                st.sampled_from(["web", "db", "", None]),
                st.booleans(),
            ),
            max_size=3,
        ),
        max_size=8,
    )
)
def test_grouping_after_each_change_equals_grouping_all_objects(steps):
    index: ObjectsByService[EndpointSlice] = ObjectsByService()
    objects: dict[str, EndpointSlice] = {}
    for step in steps:
        changed = set()
        for name, owner, ready in step:
            key = f"default/{name}"
            changed.add(key)
            if owner is None:
                objects.pop(key, None)
            else:
                service = f"default/{owner}" if owner else ""
                ends = (endpoint("a", ready=ready),)
                objects[key] = EndpointSlice(
                    namespace="default", name=name, service_key=service, endpoints=ends
                )
        index.update(changed, objects)
        assert index.groups == group_by_service(objects.values())


def test_a_deleted_service_leaves_nothing_in_the_indexes() -> None:
    slices, shared = ObjectsByService(), SharedAddresses()
    empty_size = len(pickle.dumps((slices, shared)))
    for objects, addresses in (({"web-1": slice_of("web")}, (IN_RANGE,)), ({}, ())):
        slices.update(["web-1"], objects)
        shared.put("web", addresses)  # indexes the Services by address; () removes one
    assert len(pickle.dumps((slices, shared))) == empty_size


READY_B, STARTING_B = endpoint("b"), endpoint("b", ready=False)


def test_a_service_with_egress_gets_an_endpoint_without_a_node_only_while_no_pod_serves() -> None:
    """With egress, pods send from the VIP, and may need replies to get ready.  "" lets any node announce."""
    sender = replace(service("web", IN_RANGE), annotations={EGRESS_ANNOTATION: "true"}, selector={"app": "x"})
    senders, previous = UnreadySenders(), None
    for step, services, pod, serving_nodes in (
        ("the pod starts", [sender], STARTING_B, {""}),
        ("it is ready", [sender], READY_B, {"b"}),
        ("it fails", [sender], STARTING_B, {""}),
        ("the Service is deleted", [], STARTING_B, set()),
        ("it returns without egress", [service("web", IN_RANGE)], STARTING_B, set()),
    ):
        previous = with_changes(view(services, [slice_of("web", pod)], [], CONFIGURATION), previous)
        slices = senders.add_endpoints(previous).slices[sender.key]
        assert find_usable_endpoint_nodes(slices) == serving_nodes, step


def test_the_changes_are_known_only_since_the_previous_view() -> None:
    unnumbered = view([], [], [], CONFIGURATION)  # no Services, EndpointSlices or Nodes
    first = with_changes(unnumbered, None)
    second = with_changes(view([service("web")], [], [], CONFIGURATION), first)
    assert second.changed_services(since=first.number) == {"default/web"}
    assert with_changes(second, second).changed_services(since=first.number) is None  # two views later
    assert second.changed_services(since=None) is unnumbered.changed_services(since=first.number) is None


def test_the_addresses_of_other_load_balancers_are_dropped_only_beside_an_own_one() -> None:
    foreign = ("lb.example.com", "203.0.113.1")
    for status, kept in (((*foreign, IN_RANGE, IN_RANGE), (IN_RANGE,)), (foreign, foreign)):
        assert without_foreign_addresses(service("web", *status), CONFIGURATION.pools).ingress_ips == kept


USERS = {  # the Service's address, the host that has it, and whether a pool offers it on purpose
    "the pool offers the kubelet's address": (SINGLE, NODE_A, True),
    "the address only lies in a range": (IN_RANGE, NODE_A, False),
    "the kubelet does not report it": (SINGLE, NodeAddress("a", "eth1"), False),
    "it is a gateway's": (SINGLE, OtherHost(Role.GATEWAY), False),
}


@pytest.mark.parametrize(("address", "user", "is_offered"), USERS.values(), ids=USERS)
def test_a_service_may_have_the_address_of_a_host_only_if_a_pool_offers_it(address, user, is_offered) -> None:
    users = {ip_address(address): user}
    obstacle = find_pool_or_obstacle(service("web", address), CONFIGURATION, users, lb_class="")
    # No speaker announces it.  `UsedByNode` is a conflict; with `ServedByNode`, the kernel replies to ARP.
    assert obstacle == (ServedByNode(("a",)) if is_offered else UsedByNode(ip_address(address), user))
    world = replace(view([], [], [], CONFIGURATION), node_addresses=users)
    assert pools_offer_node_addresses(world) is is_offered
    assert not pools_offer_node_addresses(replace(world, configuration=None))
