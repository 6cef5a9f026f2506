"""Shows which networks of a node have a doubtful return path to a VIP.

A network is *doubtful* if pods send to it from the VIP, but its hosts may have no route back.  `service`
builds a Service with egress from 10.20.30.5; `to` and `except_to` are its annotations for the destinations.
`find_boundary(nodes, LAN interfaces, default gateways)` tells the cluster, which gets no SNAT, from the
outside.  Its `next_hops` are the nodes' addresses: a route via one of them leads to pods.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import msgspec

from crier.kube.model.node import Node
from speaker.features.egress.doubtful_networks import find_doubtful_networks
from speaker.features.egress.snat_plan import find_boundary
from tests.speaker.features.egress.builders import VIPS, service, sources_of

LAN, STORAGE, PODS = "10.20.30.0/24", "10.50.0.0/24", "10.244.1.0/24"


def find(subnets, default="eth0", in_layer2=True, **annotations):
    """Return (kind, network, interface) of each doubt.  `default`: the default route's interface."""
    (source,) = sources_of(service(addresses=VIPS[:1], **annotations)).services
    pairs = [(ip_network(each), name) for each, name in subnets.items()]
    boundary = find_boundary([Node(name="a", pod_ranges=(PODS,))], ["eth0", "eth1"], [], subnets=pairs)
    exits = {ip_network("0.0.0.0/0"): default}
    found = find_doubtful_networks(source._replace(in_layer2=in_layer2), boundary, exits)
    return [(each.kind, str(each.network), each.interface) for each in found]


def test_networks_without_snat_are_not_doubtful():
    """docker0 is no LAN interface, `PODS` is inside the cluster, and the Service has no IPv6 VIP."""
    assert find({LAN: "eth0", "172.17.0.0/16": "docker0", PODS: "eth1", "fd50::/64": "eth1"}) == []


def test_a_second_subnet_is_doubtful_until_an_annotation_leaves_it_out():
    subnets = {LAN: "eth0", STORAGE: "eth1"}
    assert find(subnets) == find(subnets, except_to="10.50.0.7") == [("other_subnet", STORAGE, "eth1")]
    assert find(subnets, to="10.50.0.7") == [("other_subnet", "10.50.0.7/32", "eth1")]
    assert find(subnets, except_to="10.50.0.0/16") == find(subnets, to="192.0.2.0/24") == []


def test_a_default_route_on_another_interface_is_doubtful():
    assert find({LAN: "eth0"}, default="eth1") == [("other_interface", "0.0.0.0/0", "eth1")]
    assert find({LAN: "eth0"}, default="eth1", to=LAN) == []


def test_the_own_subnet_is_doubtful_for_a_routed_vip():
    """A VIP counts as routed if it is in no subnet of the node, or only BGP announces it."""
    assert find({STORAGE: "eth0"}) == [("routed_vip", STORAGE, "eth0")]
    assert find({LAN: "eth0"}, in_layer2=False) == [("routed_vip", LAN, "eth0")]


def test_calico_names_the_next_hop_of_a_node_without_a_speaker():
    annotations = {"projectcalico.org/IPv4Address": "10.50.0.12/24", "projectcalico.org/IPv6Address": "?"}
    node = Node.decode(msgspec.json.encode({"metadata": {"name": "b", "annotations": annotations}}))
    assert find_boundary([node], ["eth0"], []).next_hops == {ip_address("10.50.0.12")}


def test_the_default_gateway_leads_outside_even_if_a_speaker_publishes_it_as_its_lan_address():
    boundary = find_boundary([], ["eth0"], ["fe80::1"], lan_addresses=[ip_address("fe80::1")])
    assert boundary.next_hops == set()


def test_a_pod_range_that_contains_a_node_is_taken_for_the_lan():
    node = Node(name="a", internal_ips=("10.20.30.101",), pod_ranges=(LAN,))
    boundary = find_boundary([node], ["eth0"], [])
    assert boundary.is_outside(ip_address("10.20.30.100"))
    assert not boundary.is_outside(ip_address("10.20.30.101"))
