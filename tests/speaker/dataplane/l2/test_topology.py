"""Interfaces of pods and overlays lead to no LAN, whatever their names are.

`link_seen` builds the netlink message for an interface, by default eth0 with the index 2 and a carrier.
`link_table` returns a `LinkTable` that has handled such messages.  `master` is the index of a bridge, and
`lower` that of a veth's peer or a VLAN's parent.
"""

from __future__ import annotations

import json
import sys
from ipaddress import ip_interface

import pytest

from crier.net.rtnetlink import AddressGone, AddressSeen, LinkGone, LinkSeen
from memberlist import Config
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.links import Excluded, LinkTable, Subnet
from speaker.dataplane.l2.topology import Reach
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.messages import MAX_BRIDGE_PORTS
from tests.speaker.dataplane.l2.link_tables import PERMANENT, link_seen, link_table
from tests.speaker.lan import Station, lan

SUBNET, SINGLE = "192.0.2.7/24", "10.244.1.0/32"  # a /32, a /128 or a link-local address is no subnet


def address(text: str) -> AddressSeen:  # the message for a new address on eth0
    parsed = ip_interface(text)
    return AddressSeen(2, parsed.packed, PERMANENT, parsed.network.prefixlen)


def find_reach(table: LinkTable) -> Reach:
    return next(link.reach for link in table.list_usable_links() if link.index == 2)


@pytest.mark.parametrize(
    ("kind", "without_subnet", "with_subnet"),
    [
        ("", Reach.LAN, Reach.LAN),
        ("bond", Reach.LAN, Reach.LAN),
        ("macvlan", Reach.LAN, Reach.LAN),  # on an interface of another namespace
        ("vxlan", Reach.PODS, Reach.TUNNEL),
        ("geneve", Reach.PODS, Reach.TUNNEL),
        ("tun", Reach.PODS, Reach.TUNNEL),
        ("veth", Reach.PODS, Reach.LAN),
        ("netkit", Reach.PODS, Reach.LAN),  # like a veth
        ("openvswitch", Reach.PODS, Reach.LAN),
    ],
)
def test_the_kind_and_the_subnet_decide(kind: str, without_subnet: Reach, with_subnet: Reach) -> None:
    table = link_table(link_seen(kind=kind))
    for text in (SINGLE, "fd00::1/128", "fe80::1/64"):
        table.handle(address(text))
    assert find_reach(table) == without_subnet
    table.handle(address(SUBNET))
    assert find_reach(table) == with_subnet


BRIDGE = link_seen(kind="bridge")
VETH_INTO_BRIDGE = (
    link_seen(kind="veth", lower=3),
    link_seen(3, "b", kind="veth", lower=2, master=4),
    link_seen(4, "c", kind="bridge"),
)
BRIDGE_WITH_A_LOOP = (
    BRIDGE,
    link_seen(3, "b", kind="veth", lower=4, master=2),
    link_seen(4, "c", kind="veth", lower=3, master=2),
)


@pytest.mark.parametrize(
    ("links", "without_subnet", "with_subnet"),
    [
        ((link_seen(kind="veth", lower=3), link_seen(3, "b", kind="veth", lower=2)), Reach.PODS, Reach.PODS),
        (VETH_INTO_BRIDGE, Reach.PODS, Reach.PODS),  # the bridge has no other port
        ((*VETH_INTO_BRIDGE, link_seen(5, "d", master=4)), Reach.LAN, Reach.LAN),  # no kind: a physical port
        ((BRIDGE, link_seen(3, "b", kind="netkit", master=2)), Reach.PODS, Reach.PODS),  # always a pod's port
        ((BRIDGE, link_seen(3, "b", kind="vxlan", master=2)), Reach.PODS, Reach.TUNNEL),
        ((link_seen(kind="vlan", lower=3), link_seen(3, "b", kind="vxlan")), Reach.PODS, Reach.TUNNEL),
        ((link_seen(kind="vlan", lower=3), link_seen(3, "b", kind="veth")), Reach.PODS, Reach.LAN),
        (BRIDGE_WITH_A_LOOP, Reach.PODS, Reach.PODS),  # both ends of a veth pair are the bridge's only ports
    ],
)
def test_an_interface_leads_where_those_below_it_lead(links, without_subnet, with_subnet):
    table = link_table(*links)
    assert find_reach(table) == without_subnet
    table.handle(address(SUBNET))
    assert find_reach(table) == with_subnet
    assert bool(table.subnets()) == (with_subnet != Reach.PODS)  # a subnet of pods is not listed


def test_a_veth_that_loses_its_address_still_leads_to_its_lan() -> None:
    table, own = link_table(link_seen(kind="veth")), address(SUBNET)
    table.handle(own)
    table.handle(AddressGone(2, own.address, own.prefix))
    assert find_reach(table) == Reach.LAN
    table.handle(LinkGone(2))
    table.handle(link_seen(kind="veth"))
    assert find_reach(table) == Reach.PODS, "another interface with the same index"


@pytest.mark.parametrize(("prefix", "reach"), [(24, Reach.LAN), (32, Reach.PODS)])
def test_a_route_without_a_gateway_can_give_the_subnet(prefix: int, reach: Reach) -> None:
    (link,) = link_table(link_seen(kind="veth")).list_usable_links(
        {2: {Subnet.of(bytes((192, 0, 2, 9)), prefix)}}  # such routes, by the interface's index
    )
    assert link.reach == reach


async def test_the_control_plane_learns_the_ports_of_a_bridge(monkeypatch: pytest.MonkeyPatch) -> None:
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    opened: list[object] = []
    monkeypatch.setattr(plane.l2, "_open", opened.append)  # `_open` opens an interface's packet sockets

    def report(*messages: LinkSeen | LinkGone) -> dict[str, tuple[int, ...]]:
        for message in messages:
            plane.l2._table.handle(message)
        plane.l2.update_links()
        return {link.name: link.bridge_ports for link in plane.reports.links}

    pods = [link_seen(index, f"veth{index}", kind="veth", master=2) for index in range(10, 110)]
    others = link_seen(3, "eth1"), link_seen(4, "overlay", kind="vxlan")
    uplink = link_seen(200, "eno1", master=2)
    # The ports are indexes, the uplink first.  The overlay is not reported.
    assert report(link_seen(2, "br0", kind="bridge"), pods[0], uplink, *others) == {
        "br0": (200, 10),
        "eth1": (),
    }
    assert report(LinkGone(10))["br0"] == (200,)
    assert report(*pods)["br0"] == (200, *range(10, 9 + MAX_BRIDGE_PORTS))  # cut off at 64 of the 101 ports
    # Once each for br0, eth1 and the overlay.
    assert len(opened) == 3, "a new port opens no socket again, and announces no VIP"


SHOW = """
import json
from speaker.dataplane.l2.link_watch import read_links
print(json.dumps({link.name: [link.reach.name, link.carrier] for link in read_links().list_usable_links()}))
"""


def show(station: Station) -> dict[str, list[object]]:
    links: dict[str, list[object]] = json.loads(station.run(sys.executable, "-c", SHOW))
    return links


@pytest.mark.netns
def test_the_interfaces_of_real_plugins() -> None:
    with lan(["a", "pod"]) as (a, pod):  # two network namespaces, each with eth0 in a subnet
        for command in (
            "link add cilium_vxlan up type vxlan external dstport 8472",
            "link add cilium_host up type veth peer name cilium_net",
            "link set cilium_net up",
            "address add 10.0.1.7/32 dev cilium_host",
            f"link add lxc1 up type veth peer name inside netns {pod.namespace}",
            "link add vxlan.calico up type vxlan id 4096 dev eth0 dstport 4789 nolearning",
            "address add 10.244.1.0/32 dev vxlan.calico",
            "link add office up type vxlan id 7 dev eth0 dstport 4790",
            "address add 192.0.2.7/24 dev office",
        ):
            a.ip(*command.split())
        of_pods = ("cilium_vxlan", "cilium_host", "cilium_net", "lxc1", "vxlan.calico")
        before = show(a)
        assert {name for name, (reach, _) in before.items() if reach == "PODS"} == set(of_pods)
        assert (before["eth0"], before["office"]) == (["LAN", True], ["TUNNEL", True])
        a.ip("link", "set", "eth0", "down")
        assert show(a)["office"] == ["TUNNEL", False], "it has lost the interface below it"
