"""Changes one thing in a cluster at a time, and checks what the layer 2 planner does about it.

The cluster has the nodes a, b and c, and a pool with an L2Advertisement.  Its Services are `web` with the
policy Local and pods on a and b, `mail`, which the controller has placed on c, and `idle` without pods.
`build_view` makes all objects anew.  `with_changes` marks the Services that differ from the previous view, so
that the planner reads only these.  A node that lacks a VIP's subnet is no candidate if others have it.
"""

from dataclasses import replace
from ipaddress import ip_address, ip_network
from unittest.mock import Mock

import pytest

from crier.election.candidates import ServiceOptions
from crier.kube.model.node_subnets import NodeSubnet
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.l2.plan import L2Planner, plan
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    cordoned,
    endpoint,
    node,
    on_node,
    pool_object,
    service,
    slice_of,
    view,
    with_changes,
)

WEB, MAIL, IDLE = "10.20.30.1", "10.20.30.2", "10.20.30.3"
CONFIGURATION = configuration(ad_object())
SUBNET = NodeSubnet(ip_network("10.20.30.0/24"), "eth0")
ALL = "idle mail web"


def build_view(*, web=None, pods="ab", nodes="abc", special_node=None, **fields):
    """Return the cluster.  `pods` and `nodes` have a letter for each node; `fields` are those of the view."""
    web = web or service("web", WEB, local=True)
    services = [web, service("mail", MAIL, placed_on="c"), service("idle", IDLE)]
    slices = [slice_of("web", *map(endpoint, pods)), slice_of("mail", endpoint("a"))]
    all_nodes = [*map(node, nodes), *([special_node] if special_node else [])]
    return replace(view(services, slices, all_nodes, CONFIGURATION), **fields)


def describe(l2_plan):
    return l2_plan.vips, l2_plan.grouped.vips, l2_plan.cordoned, dict(l2_plan.decisions)


@pytest.mark.parametrize(
    ("change", "replanned"),
    [
        pytest.param({"web": service("web", "10.20.30.9", local=True)}, "web", id="an address"),
        pytest.param({"web": service("web", WEB, local=True, lb_class="other")}, "web", id="the class"),
        pytest.param({"web": service("web", MAIL, local=True)}, "web", id="a shared address"),
        pytest.param({"pods": "b"}, "web", id="a pod"),
        pytest.param({"nodes": "ac"}, "web", id="the node of a pod"),
        pytest.param({"nodes": "ab"}, "mail", id="the chosen node"),
        # These two change the plan's lists of nodes, but no Service's entry.
        pytest.param({"nodes": "abcd"}, "", id="a node that no Service names"),
        pytest.param({"special_node": cordoned("b")}, "", id="a cordon"),
        pytest.param({"special_node": node("b", drain=WEB)}, "web", id="a drain"),
        pytest.param({"subnets": {"a": (SUBNET,), "b": (), "c": (SUBNET,)}}, "mail web", id="subnets"),
        pytest.param({"metallb_election": True}, "mail", id="MetalLB's election ignores the chosen node"),
        pytest.param({"configuration": configuration(ad_object(interfaces=["eth1"]))}, ALL, id="the ad"),
        pytest.param({"node_addresses": {ip_address(WEB): NodeAddress("a", "eth0")}}, ALL, id="a node's IP"),
    ],
)
def test_a_change_and_its_undoing_give_fresh_plans_and_touch_only_the_affected_services(change, replanned):
    planner, cluster = L2Planner("a", ServiceOptions()), with_changes(build_view(), None)
    before = planner.plan(cluster)
    for next_cluster in (build_view(**change), build_view()):
        cluster = with_changes(next_cluster, cluster)
        after = planner.plan(cluster)
        assert describe(after) == describe(plan(next_cluster, "a", ServiceOptions())) != describe(before)
        assert [each.key.removeprefix("default/") for each in after.list_changes(before)] == replanned.split()
        before = after


def test_equal_objects_and_services_of_another_class_leave_the_plan_as_it_is():
    planner = L2Planner("a", ServiceOptions())
    first = planner.plan(build_view(web=service("web", WEB, lb_class="other")))
    assert planner.plan(build_view(web=service("web", MAIL, lb_class="other"))) is first


@pytest.mark.parametrize("plans_between", [1, 17])
def test_the_changes_since_any_earlier_plan_are_known(plans_between):
    planner = L2Planner("a", ServiceOptions())
    first = planner.plan(build_view())
    for number in range(plans_between + 1):
        last = planner.plan(build_view(nodes="ab", pods="ab"[number % 2]))
    assert [change.key for change in last.list_changes(first)] == ["default/mail", "default/web"]


def test_the_chosen_node_is_the_first_candidate_wherever_the_hash_puts_it():
    for chosen in "abc":
        l2_plan = plan(build_view(web=service("web", WEB, placed_on=chosen)), "a", ServiceOptions())
        assert l2_plan.find_candidates(l2_plan.grouped.vips[0])[0] == chosen


def test_a_service_outside_the_pools_keeps_its_address_for_the_status():
    l2_plan = plan(build_view(web=service("web", "203.0.113.1")), "a", ServiceOptions())
    assert l2_plan.decisions["default/web"].addresses == ("203.0.113.1",)
    assert [vip.untried for vip in l2_plan.vips] == [False]  # mail's VIP stays even if another host has it


def test_the_planner_lists_all_services_only_if_it_does_not_know_the_changes():
    planner, first = L2Planner("a", ServiceOptions()), with_changes(build_view(), None)
    planner.plan(first)
    second = with_changes(build_view(pods="b"), first)
    services = Mock(wraps=second.services)
    planner.plan(replace(second, services=services))
    assert {call.args for call in services.mock_calls} == {("default/web",)}


def test_advertisements_with_equal_rules_for_nodes_share_their_selection() -> None:
    """A selection visits all nodes, so one for each pool would cost pools times nodes."""
    rules = [{}, {}, {"nodeSelectors": on_node("b")}, {"interfaces": ["eth1"]}, {"interfaces": ["eth1"]}]
    numbers = range(len(rules))
    pools = [pool_object(f"p{each}", f"10.20.{each}.0/24") for each in numbers]
    ads = [ad_object(f"p{each}", ipAddressPools=[f"p{each}"], **rules[each]) for each in numbers]
    services = [service(f"s{each}", f"10.20.{each}.1") for each in numbers]
    slices = [slice_of(f"s{each}", endpoint()) for each in numbers]
    made = plan(
        view(services, slices, map(node, "ab"), configuration(*ads, pools=pools)), "a", ServiceOptions()
    )
    assert len(made.selections) == 4
    assert [len(vip.candidates) for vip in made.vips] == [2, 2, 1, 2, 2]
    assert len({vip.network_id for vip in made.vips}) == 3, "peers of an older version know these IDs"
