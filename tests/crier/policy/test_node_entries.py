"""Tests which own addresses of nodes a pool may offer, and on which ports.

A *node entry* is a pool entry that is exactly a node's address.  `obstacle` returns why a new Service with
some ports may not use the address; "" if it may.  In a speaker's Lease (`NodeFacts`), `node_entry_report` has
its gossip port, listening ports and default gateways, `other_hosts` the next hops of any routes and the API
servers, `node_addresses` the addresses on interfaces, and `former` those that the node has lost.
`leases=None` means that Crier does not run yet.  An address *floats* if it moves between nodes.
"""

from __future__ import annotations

import json
from dataclasses import replace
from ipaddress import ip_address

import pytest

from crier.kube.model.distributions import recognize_distribution
from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import PoolIndex, read_pools
from crier.kube.model.service import MAX_SHARED_PORTS, ServicePort
from crier.policy.node_entries import find_node_entries
from tests.speaker.controlplane.builders import pool_object

OWN, OWN6 = "192.0.2.11", "2001:db8::11"
NODE = Node(name="a", internal_ips=(OWN, OWN6))
LEASE = NodeFacts(node="a", node_entry_report="gossip=7946")


def find(*entries, nodes=(NODE,), leases=(LEASE,)):
    pools = PoolIndex(read_pools([pool_object("server", *entries)])[0])
    return find_node_entries(pools, nodes, leases)


def obstacle(*ports, **cluster):
    return find(f"{OWN}/32", **cluster)[ip_address(OWN)].explain_refusal(ports, is_new=True)


def test_only_an_entry_of_exactly_one_address_counts():
    assert [str(each) for each in find(f"{OWN}-{OWN}", f"{OWN6}/128")] == [OWN, OWN6]
    assert not find(f"{OWN}-192.0.2.12", "2001:db8::/64", "192.0.2.50/32")


def test_an_address_that_only_a_speaker_reports_does_not_count():
    assert not find("192.0.2.5/32", leases=[replace(LEASE, node_addresses="192.0.2.5=eth0")])


def test_the_ports_of_kubelet_and_api_server_are_those_in_use():
    status = {
        "addresses": [{"type": "InternalIP", "address": OWN}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 11250}},
    }
    cluster = {
        "nodes": [Node.decode(json.dumps({"metadata": {"name": "a"}, "status": status}).encode())],
        "leases": [replace(LEASE, other_hosts=f"{OWN}=api:8443,10.96.0.1=api:443")],
    }
    assert obstacle(ServicePort("TCP", 11250, "name"), **cluster).endswith("TCP/11250 for the kubelet")
    assert obstacle(ServicePort("TCP", 8443), **cluster).endswith("TCP/8443 for the API server")
    assert not obstacle(ServicePort("TCP", 443), ServicePort("SCTP", 22), **cluster)


def reporting(words):
    """Return the speaker's Lease with further words, such as `tcp=22 80` for the listening ports."""
    return [replace(LEASE, node_entry_report=f"gossip=7946,{words}")]


def test_the_listening_ports_replace_the_well_known_ones():
    leases = reporting("tcp=2222 2379,udp=53")
    assert obstacle(ServicePort("TCP", 2222), leases=leases).endswith("for a program that listens there")
    assert obstacle(ServicePort("UDP", 53), leases=leases).endswith("for a program that listens there")
    assert obstacle(ServicePort("TCP", 2379), leases=leases).endswith("for etcd")
    assert not obstacle(ServicePort("TCP", 22), ServicePort("TCP", 53), leases=leases)
    assert obstacle(ServicePort("TCP", 22)).endswith("for SSH"), "an earlier speaker reports no ports"


@pytest.mark.parametrize("leases", [None, reporting("tcp=,udp=")])
def test_the_management_ports_of_a_distribution_need_no_listener(leases):
    node = replace(NODE, distribution=recognize_distribution("Talos (v1.13.2)", ()))
    assert obstacle(ServicePort("TCP", 50000), nodes=[node], leases=leases).endswith("TCP/50000 for Talos")


def test_only_new_services_wait_for_omitted_ports():
    """`omits-ports` says that the speaker has left out its listening ports."""
    entry = find(f"{OWN}/32", leases=reporting("omits-ports"))[ip_address(OWN)]
    assert "has not reported its ports" in entry.explain_refusal([ServicePort("TCP", 80)], is_new=True)
    assert not entry.explain_refusal([ServicePort("TCP", 80)], is_new=False)


def test_ports_that_were_not_read_are_not_taken_for_harmless():
    """The controller reads only `MAX_SHARED_PORTS` ports of a Service."""
    assert "at most" in obstacle(*(ServicePort("UDP", 20000 + n) for n in range(MAX_SHARED_PORTS + 1)))


@pytest.mark.parametrize(
    ("cluster", "why"),
    [
        ({"leases": [LEASE, NodeFacts(node="b", node_entry_report=f"gossip=1,gateways={OWN}")]}, "gateway"),
        ({"leases": reporting("dropping-cilium=1.19.2")}, "Cilium 1.19.2 would drop all its other ports"),
        ({"nodes": [NODE, replace(NODE, name="b")]}, "it floats: b"),
        ({"leases": [LEASE, NodeFacts(node="b", former={ip_address(OWN): 1.0})]}, "it floats: b"),
        (
            {
                "nodes": [replace(NODE, internal_ips=("192.0.2.10", OWN))],  # second, as with kube-vip
                "leases": [replace(LEASE, other_hosts=f"{OWN}=api:6443")],
            },
            "floating address of the API server",
        ),
        ({"nodes": [Node(name="a", external_ips=(OWN,))]}, "none of its interfaces has it"),
    ],
)
def test_addresses_that_are_refused(cluster, why):
    assert why in obstacle(**cluster)


def test_the_next_hop_of_its_own_pods_is_offered_and_its_api_port_stays_protected():
    """Node b routes to a's pods through this address.  That does not make it a default gateway."""
    leases = [LEASE, NodeFacts(node="b", other_hosts=f"{OWN}=gateway,{OWN}=api:8443")]
    assert not obstacle(ServicePort("TCP", 80), leases=leases)
    assert "the API server" in obstacle(ServicePort("TCP", 8443), leases=leases)


def test_an_external_address_on_an_interface_is_offered():
    lease = replace(LEASE, node_addresses=f"{OWN}=eth1")
    assert not obstacle(nodes=[Node(name="a", external_ips=(OWN,))], leases=[lease])


def test_a_listener_blocks_only_the_addresses_at_which_it_listens():
    entries = find(f"{OWN}/32", f"{OWN6}/128", leases=reporting(f"tcp=53,udp=53,free@{OWN6}=53/UDP"))
    blocked = {
        (str(address), protocol)
        for address, entry in entries.items()
        for protocol in ("TCP", "UDP")
        if entry.explain_refusal([ServicePort(protocol, 53)], is_new=True)
    }
    assert blocked == {(OWN, "TCP"), (OWN, "UDP"), (OWN6, "TCP")}
