"""Tests which interfaces respond for a VIP: one in its subnet, if this node has one.

`select_interfaces(address, allowed, in_subnet=...)` returns their names.  `allowed` is the list of an
L2Advertisement; there and in the result, None means all.  A list is returned unchanged.  Otherwise the
preferred interface of the smallest subnet around the VIP responds.  `in_subnet` says that this subnet
is certain.  If not, it may be private to this node, so the interfaces in other subnets respond, too.

`has_working_interface(address, allowed)` says whether the preferred interface works.  Both take `lan`, the
subnets that the nodes report for the VIP's LAN: then the first that this node has counts, not the smallest.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address, ip_interface
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.net.rtnetlink import AddressSeen, LinkSeen
from speaker.dataplane.l2.links import Excluded, Interfaces, LinkTable, Subnet
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.ownership.effects import StartResponding
from speaker.ipc.messages import NodeAddresses
from tests.speaker.dataplane.l2.link_tables import BROADCAST, LOOPBACK, METALLB_EXCLUDED, PERMANENT, link_seen
from tests.speaker.dataplane.on_lan import V4, V6, arping, ndisc6, vips
from tests.speaker.lan import Station, lan, run
from tests.speaker.ownership_helpers import VIP, actions, joined_speaker
from tests.speaker.running import dataplane
from tests.tools.waiting import wait_until

NAMES = ("eth0", "eth1", "bond0")


def subnet(text: str) -> Subnet:
    interface = ip_interface(text)
    return Subnet.of(interface.ip.packed, interface.network.prefixlen)


def subnets(*working: str, links: frozenset[str] = frozenset(), **interfaces: str) -> Subnets:
    """Return the subnets of a node.  `interfaces`: each one's subnets; earlier interfaces are preferred.

    `working`: the interfaces that work.  `links`: further interfaces, which are in no subnet.
    """
    found: dict[Subnet, tuple[str, ...]] = {}
    for name, texts in interfaces.items():
        for text in texts.split():
            found[subnet(text)] = (*found.get(subnet(text), ()), name)
    return Subnets(found, frozenset(working), links=frozenset(interfaces) | links)


NODE = subnets(
    "eth0",
    "eth1",
    eth0="192.0.2.0/24 2001:db8::/64",
    eth1="10.0.0.0/8 192.0.2.0/24",
    bond0="10.1.0.0/16",
    links=frozenset({"eth9"}),
)


@pytest.mark.parametrize(
    ("address", "allowed", "in_subnet", "wanted"),
    [
        ("192.0.2.9", None, True, {"eth0"}),  # preferred to eth1
        ("192.0.2.9", {"eth1"}, True, {"eth1"}),
        ("192.0.2.9", {"eth?"}, True, {"eth?"}),  # all that the L2Advertisement lists
        ("192.0.2.9", {"bond0"}, True, {"bond0"}),
        ("192.0.2.9", {"eth0", "eth1"}, True, {"eth0", "eth1"}),
        (
            "192.0.2.9",
            None,
            False,
            {"eth0", "bond0"},
        ),  # not eth1, the second there, nor eth9, which is in none
        ("192.0.2.9", {"bond0"}, False, {"bond0"}),
        ("2001:db8::9", None, True, {"eth0"}),
        ("10.1.0.9", None, True, {"bond0"}),  # the longest prefix
        ("10.2.0.9", None, True, {"eth1"}),
        ("203.0.113.9", None, True, set()),  # this node is not on the VIP's LAN
        ("203.0.113.9", None, False, None),  # no subnet gives a hint
        ("203.0.113.9", {"eth0", "eth1"}, False, {"eth0", "eth1"}),
        ("2001:db8:1::9", None, False, None),
    ],
)
def test_one_interface_in_the_vips_subnet_responds(
    address: str, allowed: set[str] | None, in_subnet: bool, wanted: set[str] | None
) -> None:
    interfaces: Interfaces = None if allowed is None else frozenset(allowed)
    found = NODE.select_interfaces(ip_address(address).packed, interfaces, in_subnet=in_subnet)
    assert found == (None if wanted is None else frozenset(wanted))


def test_a_vip_needs_a_working_interface_in_its_subnet() -> None:
    assert NODE.has_working_interface(ip_address("192.0.2.9").packed, None)
    assert not NODE.has_working_interface(ip_address("10.1.0.9").packed, None), "bond0 does not work"
    assert not NODE.has_working_interface(ip_address("203.0.113.9").packed, None), (
        "there is no interface for it"
    )


def test_another_subnet_on_the_vips_lan_shows_the_interface() -> None:
    """The node has no address in the VIP's subnet, but others have both on one interface."""
    vip, lan = ip_address("203.0.113.9").packed, (subnet("203.0.113.0/24"), subnet("10.0.0.0/8"))
    assert NODE.select_interfaces(vip, None, in_subnet=True, lan=lan) == frozenset({"eth1"})
    assert NODE.has_working_interface(vip, None, lan)
    # `lost`: the node has lost its address in the VIP's subnet on this interface.  Then 10.0.0.0/8, which
    # eth1 has, counts only if that is the same interface: another one may lead to another LAN.
    assert replace(NODE, lost={lan[0]: ("eth1",)}).has_working_interface(vip, None, lan), (
        "it is still on this LAN"
    )
    assert not replace(NODE, lost={lan[0]: ("eth0",)}).has_working_interface(vip, None, lan), (
        "eth1 is another one"
    )


def test_the_lans_subnet_counts_and_not_a_smaller_one_that_only_this_node_has() -> None:
    """For example, a VPN uses a part of the LAN's addresses."""
    node = subnets("eth0", "vpn", eth0="192.0.2.0/24", vpn="192.0.2.128/25")
    vip = ip_address("192.0.2.200").packed
    assert node.select_interfaces(
        vip, None, in_subnet=True, lan=(subnet("192.0.2.0/24"), subnet("192.0.2.128/25"))
    ) == frozenset({"eth0"})


def test_without_a_link_local_address_an_interface_fails_for_ipv6_only() -> None:
    node = replace(NODE, without_ipv6=frozenset({"eth0"}))
    assert node.has_working_interface(ip_address("192.0.2.9").packed, None)
    assert not node.has_working_interface(ip_address("2001:db8::9").packed, None)


@given(
    st.dictionaries(st.tuples(st.sampled_from((4, 16)), st.integers(1, 31)), st.sampled_from(NAMES)),
    st.data(),
)
def test_the_smallest_subnet_with_the_vip_counts(
    shapes: dict[tuple[int, int], str], data: st.DataObject
) -> None:
    """`select_interfaces` finds the same interface as a search through all networks."""
    address = data.draw(st.binary(min_size=4, max_size=4) | st.binary(min_size=16, max_size=16))
    near = {
        Subnet.of(data.draw(st.sampled_from((address, bytes(len(address))))), prefix): (name,)
        for (size, prefix), name in shapes.items()
        if size == len(address)
    }
    parts = [(ip_interface(str(each)).network, name) for each, (name,) in near.items()]
    containing = [(network.prefixlen, name) for network, name in parts if ip_address(address) in network]
    wanted = frozenset({max(containing)[1]} if containing else ())
    assert Subnets(near).select_interfaces(address, None, in_subnet=True) == wanted


def test_only_interfaces_that_can_announce_have_subnets() -> None:
    table = LinkTable(Excluded(METALLB_EXCLUDED))
    links: tuple[LinkSeen, ...] = (
        link_seen(1, "lo", flags=LOOPBACK),
        link_seen(2, "eth0"),
        link_seen(3, "eth0.7", flags=BROADCAST, kind="vlan"),  # down
        link_seen(4, "eth1", master=5),
        link_seen(5, "bond0", kind="bond"),
        link_seen(6, "cni0", kind="bridge"),
        link_seen(7, "kube-ipvs0", kind="dummy"),
        link_seen(8, "bond1", kind="bond"),
    )
    for link in links:
        table.handle(link)
        # The fields: interface index, address, flags, prefix length.
        table.handle(AddressSeen(link.index, bytes((10, link.index % 3, 0, link.index)), 0, 16))
        table.handle(AddressSeen(link.index, bytes((192, 0, 2, link.index)), 0, 32))
        table.handle(AddressSeen(link.index, ip_address(f"fe80::{link.index}").packed, 0, 64))
    table.handle(AddressSeen(2, ip_address("2001:db8::2").packed, PERMANENT, 128))
    table.handle(AddressSeen(5, ip_address("2001:db8::5").packed, 0, 128))  # from DHCPv6
    # Left out: lo, a bond's port, the names that MetalLB excludes, link-local and single addresses.  An IPv6
    # /128 with a lifetime stands for its /64.
    assert {str(each): names for each, names in table.subnets().items()} == {
        "2001:db8::/64": ("bond0",),
        "10.2.0.0/16": ("eth0", "bond0", "bond1"),
        "10.0.0.0/16": ("eth0.7",),
    }


def test_the_speaker_follows_a_change_of_the_subnets() -> None:
    # Speaker a owns `VIP` (192.0.2.1), with `in_subnet=False`; but no interface is outside of the subnet.
    # `actions` leaves events and gossip out of its effects.
    ownership = joined_speaker("a")
    both = subnets("eth0", "eth1", eth0="192.0.2.0/24", eth1="192.0.2.0/24")
    assert actions(ownership.update_subnets(both, 1.0)) == [StartResponding(VIP, frozenset({"eth0"}))]
    assert ownership.update_subnets(both, 2.0) == []
    other = subnets("eth1", eth1="192.0.2.0/24", eth0="192.0.2.0/24")
    assert actions(ownership.update_subnets(other, 3.0)) == [StartResponding(VIP, frozenset({"eth1"}))]
    assert actions(ownership.update_subnets(Subnets(), 4.0)) == [StartResponding(VIP, None)]


def plug(station: Station, interface: str, state: str) -> None:
    """Connect (`up`) or disconnect (`down`) the cable of an interface."""
    run("ip", "-n", station.lan.bridge, "link", "set", f"{station.name}-{interface}", state)


@pytest.mark.netns
@pytest.mark.system
def test_of_two_interfaces_in_one_subnet_the_one_of_the_kernels_route_responds(tmp_path: Path) -> None:
    with lan(["client", "a"]) as (client, a):  # each has eth0 in 10.77.0.0/24 and fd77::/64, like the VIPs
        a.attach("eth1", mac="02:00:00:00:0a:01")
        a.ip("address", "add", "10.77.0.52/24", "dev", "eth1")
        a.ip("address", "add", "fd77::52/64", "dev", "eth1", "nodad")
        a.run("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.rp_filter=1")
        a.ip("address", "add", f"{V4}/32", "dev", "lo")  # as kube-proxy does
        with dataplane(a, tmp_path / "a") as running:
            running.set_vips(*vips("a", in_subnet=True))  # V4 and V6, with a as the only candidate

            def until_only(name: str) -> None:
                for address in (V4, V6):
                    wait_until(lambda: running.vip(address).get("interfaces") == [name])  # noqa: B023
                # The MAC addresses that reply to ARP for V4, and to NDP for V6.
                assert (arping(client), ndisc6(client)) == ({a.mac(name)}, a.mac(name))
                client.ip("neigh", "flush", "all")
                assert "5 received" in client.run("ping", "-i", "0.1", "-c", "5", "-w", "15", V4)

            until_only("eth0")
            for network in ("10.77.0.0/24", "fd77::/64"):
                a.ip("route", "delete", network, "dev", "eth0")
            until_only("eth1")
            plug(a, "eth1", "down")  # a working interface is preferred even to that of the route
            wait_until(lambda: running.vip(V4)["interfaces"] == ["eth0"])
            assert arping(client) == {a.mac("eth0")}
            plug(a, "eth1", "up")
            until_only("eth1")
            reported = running.reports(NodeAddresses)[-1]["subnets"]  # what it told the control plane last
            assert reported == [
                {"subnet": network, "interface": name}
                for network in ("10.77.0.0/24", "fd77::/64")
                for name in ("eth0", "eth1")
            ]
