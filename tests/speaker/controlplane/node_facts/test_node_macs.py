"""A speaker recognizes a node without a speaker by its MAC address.  The other host is a real kernel.

`queue_lookup(mac, now)` registers a host that conflicts with a VIP, and returns whether to look it up.
`run_lookups(nodes, interfaces)` sends it unicast ARP or NDP requests for the InternalIPs of the nodes.  A
reply puts the node's name into `nodes`.  No host has the MAC address `PRINTER` or the IP of the node "away".
"""

import socket
from functools import partial
from pathlib import Path

import pytest

from crier.diagnosis.checks.vip.conflicts import explain_other_host
from crier.kube.model.node import Node
from crier.net import arp
from lab.host import netns, run_directory
from speaker.controlplane.node_facts.node_macs import LOOKUP_INTERVAL, MAX_LOOKUPS, NodeMacs
from tests.tools.kernel_locks import run_inside
from tests.tools.waiting import wait_until

MAC, PRINTER = "02:00:00:00:00:14", "02:00:00:00:00:3c"


@pytest.fixture
def speaker():
    with run_directory.create() as run:
        own, other = run.netns("node"), run.netns("gpu")
        netns.add(own)
        netns.add(other)
        netns.ip(own, f"link add eth0 type veth peer name eth0 address {MAC} netns {other}")
        for number, name in enumerate((own, other), 1):
            addresses = f"192.0.2.{number}/24 dev eth0", f"2001:db8::{number}/64 dev eth0 nodad"
            netns.ip(
                name, "link set eth0 up", "link set lo up", *(f"address add {each}" for each in addresses)
            )
        netns.ip(other, "address add 198.51.100.2/32 dev lo")
        netns.ip(other, "link add eth1 up type veth", "address add 203.0.113.1/24 dev eth1")
        for setting in ("forwarding", "proxy_arp"):
            netns.inside(other, partial(Path("/proc/sys/net/ipv4/conf/all", setting).write_text, "1"))
        yield own


@pytest.mark.variants
@pytest.mark.netns
@pytest.mark.parametrize("internal_ip", ["192.0.2.2", "2001:db8::2", "198.51.100.2"])
def test_a_node_is_recognized_on_any_of_its_networks(speaker, internal_ip):
    nodes = [Node(name="away", internal_ips=("192.0.2.9",)), Node(name="gpu-1", internal_ips=(internal_ip,))]

    def identify():
        macs = NodeMacs()
        assert macs.queue_lookup(MAC, 0.0)
        assert macs.queue_lookup(PRINTER, 0.0)
        run_inside(speaker, macs.run_lookups, nodes, ["gone0", "eth0"])
        return macs.nodes

    assert wait_until(identify) == {MAC: "gpu-1"}


@pytest.mark.netns
def test_a_lookup_sends_no_probe_and_takes_no_proxy_for_the_node_behind_it(speaker):
    macs, nodes = NodeMacs(), [Node(name="routed", internal_ips=("203.0.113.9",))]
    macs.queue_lookup(MAC, 0.0)
    arp_socket = partial(socket.socket, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x0806))
    with netns.inside(speaker, arp_socket) as capture:
        run_inside(speaker, macs.run_lookups, nodes, ["eth0"])
        reply = arp.decode(capture.recv(100, socket.MSG_DONTWAIT))
    assert (socket.inet_ntoa(reply.target_ip), macs.nodes) == ("192.0.2.1", {})


async def test_forged_addresses_cause_few_queries():
    macs = NodeMacs()
    assert sum(macs.queue_lookup(f"02:00:00:00:01:{each:02x}", 0.0) for each in range(100)) == MAX_LOOKUPS
    await macs.run_lookups([], [])
    assert (macs.queue_lookup(MAC, 1.0), macs.queue_lookup(MAC, LOOKUP_INTERVAL)) == (False, True)


def test_the_finding_names_the_node_and_strict_arp():
    """Without strictARP, kube-proxy in IPVS mode makes a node reply for all VIPs, here 192.0.2.60."""
    finding = explain_other_host(MAC, "192.0.2.60", {}, {MAC: "gpu-1"}, "metallb-system")
    assert finding.about.startswith("node gpu-1")
    assert "strictARP" in str(finding.remedy)
