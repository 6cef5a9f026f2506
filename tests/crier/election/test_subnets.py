"""Tests that the nodes with an interface in a VIP's subnet are its candidates, and the others its fallback.

The nodes are a to d.  Each reports its subnets as `SUBNET=INTERFACE`, where `-` means that it has lost the
subnet; "" is no subnet.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import permutations
from typing import Any

import pytest

from crier.election.candidates import ServiceDecision, ServiceOptions
from crier.election.subnets import combine_reports
from crier.kube.model.node import Node
from crier.kube.model.node_subnets import parse_annotation
from speaker.controlplane.l2.plan import L2Plan, L2Planner, plan
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    node,
    nodes,
    on_node,
    service,
    slice_of,
    view,
)

V4, V6, ELSEWHERE = "10.20.30.1", "fc00:f853:ccd:e799::1", "192.168.1.240"
IN_V4, IN_V6 = "10.20.30.0/24=eth0", "fc00:f853:ccd:e799::/64=bond1"


def planned(
    subnets: Mapping[str, str],
    *ips: str,
    me: str = "a",
    b: Node = node("b"),  # noqa: B008 - frozen
    metallb_election: bool = False,
    options: ServiceOptions = ServiceOptions(),  # noqa: B008 - frozen
    **spec: Any,
) -> L2Plan:
    """Return the plan for a new Service.  `subnets`: the nodes' reports.  `spec`: the L2Advertisement's."""
    world = view(
        [service("web", *ips)],
        [slice_of("web", endpoint())],
        [*nodes(*"acd"), b],
        configuration(ad_object(**spec)),
    )
    reported = {name: parse_annotation(text) for name, text in subnets.items()}
    return plan(replace(world, subnets=reported, metallb_election=metallb_election), me, options)


def decided(subnets: Mapping[str, str], *ips: str, **options: Any) -> ServiceDecision:
    return planned(subnets, *ips, **options).decisions["default/web"]


def test_only_nodes_in_the_vips_subnet_are_candidates() -> None:
    reported = {"a": "", "b": IN_V4, "c": IN_V6, "d": f"{IN_V4},{IN_V6}"}
    found = decided(reported, V4)
    assert set(found.candidates) == {"b", "d"}
    texts = {name: reason.text for name, reason in found.excluded.items()}
    assert texts == dict.fromkeys(("a", "c"), "it has no interface in 10.20.30.0/24")
    assert (found.in_subnet, found.excluded["a"].reason) == ((V4,), "notOwner")  # MetalLB's name for it
    assert set(decided(reported, V6).candidates) == {"c", "d"}


def test_a_dual_stack_service_needs_an_interface_for_each_address() -> None:
    reported = {"a": "", "b": IN_V4, "c": IN_V6, "d": f"{IN_V4},{IN_V6}"}
    l2_plan = planned(reported, V4, V6)
    assert {vip.address: (vip.candidates, vip.in_subnet) for vip in l2_plan.vips} == {
        V4: (("d",), True),
        V6: (("d",), True),
    }
    assert decided({"a": "", "b": IN_V4, "c": IN_V6, "d": ""}, V4, V6).candidates == ()  # no node has both
    # No node is in the IPv6 address's subnet, so that address restricts nothing.
    half = planned({"a": "", "b": IN_V4, "c": "", "d": IN_V4}, V4, V6)
    assert {vip.address: vip.in_subnet for vip in half.vips} == {V4: True, V6: False}


def test_nodes_with_unknown_subnets_stay_candidates() -> None:
    """Nodes c and d have no report, as with MetalLB's speaker."""
    assert set(decided({"a": "", "b": IN_V4}, V4).candidates) == set("bcd")


def test_without_a_subnet_for_the_vip_or_with_metallbs_election_all_nodes_are_candidates() -> None:
    reported = dict.fromkeys("abc", IN_V4) | {"d": ""}
    for found in (
        planned(reported, ELSEWHERE),
        planned(reported, V4, metallb_election=True),
        planned({}, V4),
    ):
        (vip,) = found.vips
        assert (set(vip.candidates), vip.network_id, vip.in_subnet) == (set("abcd"), 0, False)


def test_only_interfaces_that_the_advertisement_selects_count() -> None:
    reported = {"a": "", "b": IN_V4, "c": IN_V6, "d": "10.20.30.0/24=bond0"}
    assert decided(reported, V4, interfaces=["bond*"]).candidates == ("d",)
    assert decided(reported, V4, interfaces=["eth?"]).candidates == ("b",)
    assert set(decided(reported, V4, interfaces=["vlan7"]).candidates) == set("abcd"), "none is in a subnet"


def test_a_drained_node_keeps_the_vip_in_its_subnet_but_one_that_never_announces_does_not() -> None:
    reported = {"a": "", "b": IN_V4, "c": "", "d": ""}
    # A drain is temporary, so b still counts as the VIP's subnet.  The exclude label alone is permanent.
    assert decided(reported, V4, b=node("b", drain="*", excluded=True)).candidates == ()
    assert set(decided(reported, V4, b=node("b", excluded=True)).candidates) == set("acd")
    assert set(decided(reported, V4, nodeSelectors=on_node("a", "c")).candidates) == set("ac")
    ignoring = ServiceOptions(ignore_exclude_lb=True)
    assert decided(reported, V4, b=node("b", excluded=True), options=ignoring).candidates == ("b",)


def test_the_report_of_a_deleted_node_does_not_count() -> None:
    assert set(decided(dict.fromkeys("abcd", "") | {"deleted": IN_V4}, V4).candidates) == set("abcd")


def test_an_ipv6_address_outside_all_subnets_changes_the_network_id() -> None:
    """IPv6 can fail on an interface on which IPv4 works."""
    reported = dict.fromkeys("abcd", IN_V4)
    assert decided(reported, V4, V6).network_id != decided(reported, V4).network_id


def test_a_lost_subnet_counts_as_a_second_report_for_the_vips_lan_whichever_interface_it_was() -> None:
    reported = dict.fromkeys("ad", "") | {"b": IN_V4, "c": "10.20.30.0/24=-"}
    assert [vip.subnets for vip in planned(reported, V4, interfaces=["eth0"]).vips] == [("10.20.30.0/24",)]


def test_all_nodes_have_the_same_network_id_for_a_subnet() -> None:
    reported = {"a": "", "b": f"{IN_V4},{IN_V6}", "c": IN_V4, "d": f"{IN_V4},{IN_V6}"}
    each = {decided(reported, V4, me=me).network_id for me in "abcd"}
    assert len(each) == 1
    others = {
        decided(reported, *ips, interfaces=names).network_id
        for ips in ([V4], [V6], [V4, V6])
        for names in ([], ["eth0", "bond1"])
    }
    assert len(others) == 6  # each combination has its own
    assert 0 not in others
    assert each < others  # the first ID is one of them


# ------------------------------------------------------------------------------ if the nodes' reports differ


def placed(subnets: Mapping[str, str], placed_on: str, *ips: str, near: Collection[str] = ()) -> L2Plan:
    """Return the plan for a Service on the node `placed_on`.  `near` have an InternalIP in 192.0.2.0/24."""
    web = service("web", *ips, placed_on=placed_on)
    members = [
        replace(node(name), internal_ips=(f"192.0.2.{number}",) if name in near else ())
        for number, name in enumerate("abcd", 1)
    ]
    world = view([web], [slice_of("web", endpoint())], members, configuration(ad_object()))
    reported = {name: parse_annotation(text) for name, text in subnets.items()}
    return plan(replace(world, subnets=reported), "a", ServiceOptions())


def candidates(found: L2Plan) -> set[str]:
    decision = found.decisions["default/web"]
    assert all(set(vip.candidates) == set(decision.candidates) for vip in found.vips)
    return set(decision.candidates)


@pytest.mark.parametrize("ip", [V4, V6])
def test_an_address_that_appears_on_one_node_takes_only_vips_that_have_served_no_client(ip: str) -> None:
    reported = dict.fromkeys("abcd", "") | {"b": f"{IN_V4},{IN_V6}"}
    unused = placed(reported, "c", ip)
    assert candidates(unused) == {"b"}, "perhaps only this node is connected to the VIP's network"
    assert [vip.in_subnet for vip in unused.vips] == [False], "it also answers in its other subnets"
    reported["c"] = f"{ip_network(ip)}=has-served-clients"
    assert placed(reported, "c", ip).vips[0].candidates == ("c", "b")
    both = placed(reported | {"d": f"{IN_V4},{IN_V6}"}, "c", ip)
    assert candidates(both) == {"b", "d"}
    assert [vip.in_subnet for vip in both.vips] == [True]


def test_the_subnet_of_one_nodes_internal_ip_or_default_route_is_certain() -> None:
    """The VIP is on c, which is rented, and has a VPN around the home network."""
    reported = dict.fromkeys("ad", "") | {
        "b": f"{IN_V4},10.20.30.0/24=primary-interface",
        "c": "10.0.0.0/8=vpn",
    }
    (vip,) = placed(reported, "c", V4).vips
    assert (vip.candidates, vip.in_subnet, vip.subnets) == (("b",), True, ("10.20.30.0/24",))


def test_the_nodes_outside_the_subnet_are_the_fallback() -> None:
    reported = {"a": "", "b": IN_V4, "c": "", "d": IN_V4}
    (vip,) = planned(reported, V4).vips
    assert (set(vip.fallback.candidates), vip.fallback.in_subnet) == ({"a", "c"}, False)
    assert vip.fallback.network_id != vip.network_id, "they have no interface in the VIP's network"
    assert planned(dict.fromkeys("abcd", IN_V4), V4).vips[0].fallback is None
    (vip,) = planned(reported | {"d": ""}, V4, b=node("b", drain="*", excluded=True)).vips
    assert set(vip.candidates) == set("acd")


def test_the_last_node_of_a_subnet_gets_the_vips_of_those_that_have_lost_it() -> None:
    reported = dict.fromkeys("abcd", "") | {"b": IN_V4, "c": "10.20.30.0/24=-"}
    assert candidates(placed(reported, "c", V4)) == {"b"}
    assert candidates(placed(reported | {"b": ""}, "c", V4)) == set("abcd"), "no node is there any more"


def test_the_only_node_of_an_uncertain_subnet_comes_last_without_its_carrier() -> None:
    reported = dict.fromkeys("abcd", "") | {"b": f"{IN_V4},10.20.30.0/24=-"}
    assert candidates(placed(reported, "b", V4)) == set("acd")


def test_a_node_with_another_netmask_has_not_failed() -> None:
    """An administrator changes the netmask of all nodes, one after the other."""
    reported = dict.fromkeys("abc", IN_V4) | {
        "b": "10.20.30.0/23=eth0,10.20.30.0/24=-",
        "d": "10.20.30.0/24=-",
    }
    # b and d have lost the /24, but b still has a subnet with the VIP.
    selection = placed(reported, "c", V4).selections[0]  # what the L2Advertisement selects
    assert selection.subnets.find_nodes_with_interface_down(
        selection.subnets.find_zones([ip_address(V4)])
    ) == {"d"}


def test_nodes_on_the_same_lan_stay_candidates() -> None:
    """Node b has an address in a second subnet on the interface with which it is on the others' LAN."""
    reported = dict.fromkeys("abcd", "") | {"b": "10.20.30.0/24=eth0,192.0.2.0/24=eth0"}
    for place in ("", *"abcd"):
        l2_plan = placed(reported, place, V4, near="abc")
        assert candidates(l2_plan) == set("abc")
        assert [(vip.in_subnet, vip.subnets) for vip in l2_plan.vips] == [
            (True, ("192.0.2.0/24", "10.20.30.0/24"))
        ]


@pytest.mark.parametrize("subnet", ["192.0.2.0/23", "192.0.2.0/25"])
def test_nodes_on_the_same_lan_with_another_netmask_stay_candidates(subnet: str) -> None:
    """Otherwise no node would answer after a and b have failed."""
    reported = {"a": "192.0.2.0/24=eth0", "b": f"{IN_V4},192.0.2.0/24=eth0", "c": f"{subnet}=eth0", "d": ""}
    assert candidates(placed(reported, "b", V4)) == set("abc")


def test_a_prefix_from_router_advertisements_needs_an_address_in_it() -> None:
    """Node a is on the same LAN as b, but ignores the router, and so has no route to the clients."""
    reports = {"a": parse_annotation("fd00::/64=bond1"), "b": parse_annotation(f"fd00::/64=bond1,{IN_V6}")}
    prefix = ip_network(f"{V6}/64", strict=False)
    subnets = combine_reports(reports, {}, unknown=frozenset(), lan_prefixes=[prefix])
    # Only b counts for the prefix, although subnets on one interface normally share their nodes.
    assert subnets.nodes[prefix] == {"b"}


def test_the_vips_own_subnet_comes_first_among_those_with_as_many_nodes() -> None:
    (vip,) = placed(dict.fromkeys("abcd", f"10.0.0.0/24=eth0,{IN_V4}"), "c", V4).vips
    assert vip.subnets == ("10.20.30.0/24", "10.0.0.0/24")


def test_the_subnet_with_the_most_nodes_comes_first() -> None:
    reported = dict.fromkeys("abcd", "10.20.0.0/16=eth0") | {"b": "10.20.0.0/16=eth0,10.20.30.0/24=vpn"}
    (vip,) = placed(reported, "c", V4).vips
    assert (set(vip.candidates), vip.subnets) == (set("abcd"), ("10.20.0.0/16", "10.20.30.0/24"))


# ------------------------------------------------------------------------------------- if the reports change

REPORTS = {
    "no node has reported": {},
    "no node is in a subnet": dict.fromkeys("abc", ""),
    "only b is in the subnet": {"a": "", "b": IN_V4, "c": ""},
    "c has lost the subnet": {"a": "", "b": IN_V4, "c": "10.20.30.0/24=-"},
    "b and c are in the subnet": {"a": "", "b": IN_V4, "c": IN_V4},
}


@pytest.mark.parametrize(("before", "after"), list(permutations(REPORTS, 2)))
def test_a_running_speaker_plans_the_same_as_one_that_starts_after_the_reports(before, after) -> None:
    """Otherwise their network IDs differ, and one would not see that the other has lost its interface."""
    services = [service("web", V4, placed_on="c"), service("db", V6, placed_on="c")]
    slices = [slice_of(each.name, endpoint()) for each in services]
    world = view(services, slices, nodes(*"abc"), configuration(ad_object()))
    planner = L2Planner("a", ServiceOptions())
    for reports in (REPORTS[before], REPORTS[after]):
        world = replace(world, subnets={name: parse_annotation(text) for name, text in reports.items()})
        updated = planner.plan(world)
    assert updated.vips == plan(world, "a", ServiceOptions()).vips


def test_a_further_node_in_a_subnet_keeps_the_zones_so_that_not_all_services_are_planned_again() -> None:
    def combine(names: str):
        return combine_reports(dict.fromkeys(names, parse_annotation(IN_V4)), {}, unknown=frozenset())

    assert combine("ab").has_same_zones_as(combine("abc"))
    assert combine("a").has_same_zones_as(combine("a")), "nor does an unchanged report of a single node"
