"""Changes of interfaces and addresses that the kernel reports in unusual ways.

`link_seen` builds the netlink message for an interface, by default eth0 with the index 2 and a carrier;
`lower` is a VLAN's parent.  `link_table` returns a `LinkTable` that has handled such messages.
`list_usable_links` returns the interfaces that can announce VIPs: up, and not a port of a bridge or bond.
`AddressSeen` is (interface index, address, flags, prefix length, point-to-point peer), and `AddressGone` the
same without flags.  A `LinkFollower` fills the table from netlink: `ask` requests a dump, and `synced` says
that it is complete.  `lan(["a"])` is a network namespace whose eth0 has one IPv4 and one IPv6 address.
"""

from __future__ import annotations

import json
import random
import struct
import sys
from ipaddress import ip_address

import pytest

from bgp_lite.host.netlink import encode_attribute
from crier.net.rtnetlink import AddressGone, AddressSeen
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.link_watch import LinkFollower
from speaker.dataplane.l2.links import Excluded, Link, LinkTable
from speaker.dataplane.l2.responder import Layer2
from speaker.dataplane.peers.metadata import list_macs
from tests.speaker.dataplane.l2.link_tables import MAC, PERMANENT, link_seen, link_table
from tests.speaker.lan import lan

OWN = ip_address("192.0.2.7").packed
NAME, ADDRESS, MTU, MASTER, WIRELESS = 3, 1, 4, 10, 11  # IFLA_* attributes
RUNNING = 0x1 | 0x2 | 0x40 | 0x1000 | 0x10000  # UP, BROADCAST, RUNNING, MULTICAST, LOWER_UP


def mac(number: int) -> bytes:
    return bytes((2, 0, 0, 0, 0, number))


def interfaces_by_subnet(table: LinkTable) -> dict[str, tuple[str, ...]]:
    return {str(subnet): interfaces for subnet, interfaces in table.subnets().items()}


def test_an_address_outlives_a_change_of_its_netmask() -> None:
    """An administrator adds it with the new mask, and then removes the old one."""
    table = link_table(link_seen())
    for prefix in (24, 23):
        table.handle(AddressSeen(2, OWN, PERMANENT, prefix))
    assert interfaces_by_subnet(table) == {"192.0.2.0/24": ("eth0",), "192.0.2.0/23": ("eth0",)}
    table.handle(AddressGone(2, OWN, 24))
    assert table.addresses() == {"192.0.2.7": "eth0"}
    assert interfaces_by_subnet(table) == {"192.0.2.0/23": ("eth0",)}
    table.handle(AddressGone(2, OWN, 23))
    assert (table.addresses(), interfaces_by_subnet(table)) == ({}, {})


def test_the_same_address_can_have_several_peers_whose_subnets_count() -> None:
    table = link_table(link_seen())
    ends = [ip_address(text).packed for text in ("198.51.100.1", "203.0.113.1")]
    for end in ends:
        table.handle(AddressSeen(2, OWN, PERMANENT, 24, end))
    assert interfaces_by_subnet(table) == {"198.51.100.0/24": ("eth0",), "203.0.113.0/24": ("eth0",)}
    table.handle(AddressGone(2, OWN, 24, ends[0]))
    assert table.addresses() == {"192.0.2.7": "eth0"}


def newlink(*attributes: bytes, index: int = 3) -> bytes:
    """Encode an RTM_NEWLINK message for an Ethernet interface."""
    body = struct.pack("=BxHiII", 0, 1, index, RUNNING, 0) + b"".join(attributes)
    return struct.pack("=IHHII", 16 + len(body), 16, 0, 0, 0) + body


def test_what_a_message_about_an_interface_lacks_has_not_changed() -> None:
    """After a Wi-Fi scan, the kernel sends only the name and the event."""
    table = LinkTable(Excluded([]))
    follower = LinkFollower(table)
    name, mtu = encode_attribute(NAME, b"wlan0\0"), encode_attribute(MTU, struct.pack("=I", 1500))
    master = encode_attribute(MASTER, struct.pack("=I", 7))
    follower.handle(newlink(name, encode_attribute(ADDRESS, MAC), mtu))
    before, version = table.list_usable_links(), table.version
    assert [link.mac for link in before] == [MAC]
    follower.handle(newlink(name, encode_attribute(WIRELESS, bytes(16))))
    follower.handle(newlink(encode_attribute(WIRELESS, bytes(16))))
    assert (table.list_usable_links(), table.version) == (before, version), "a scan causes no work"
    follower.handle(newlink(name, encode_attribute(ADDRESS, MAC), mtu, master))
    follower.handle(newlink(name, encode_attribute(WIRELESS, bytes(16))))
    assert table.list_usable_links() == (), "it is still in a bridge"
    follower.handle(newlink(name, encode_attribute(ADDRESS, MAC), mtu))
    assert table.list_usable_links() == before, "a complete message without a bridge means that there is none"


def test_an_interface_on_a_bond_has_the_mac_addresses_of_its_ports() -> None:
    """In the mode balance-alb, ARP messages contain them."""
    bond = link_seen(5, "bond0", mac=mac(1), kind="bond")
    ports = [link_seen(number, f"eth{number}", mac=mac(number), master=5) for number in (1, 2, 3)]
    vlan = link_seen(6, "bond0.7", mac=mac(1), kind="vlan", lower=5)
    bridge = link_seen(7, "br0", mac=mac(1), kind="bridge")
    uplink = link_seen(8, "bond0.8", mac=mac(1), kind="vlan", lower=5, master=7)
    container = link_seen(9, "veth9", mac=mac(9), kind="veth", master=7)  # only a bond's ports count
    found = {
        link.name: link.ports
        for link in link_table(bond, *ports, vlan, bridge, uplink, container).list_usable_links()
    }
    assert found == dict.fromkeys(("bond0", "bond0.7", "br0"), (mac(2), mac(3)))  # mac(1) is their own


def test_other_speakers_and_this_one_know_the_mac_addresses_of_a_bonds_ports() -> None:
    bond = Link(5, "bond0", mac(1), arp=True, ndp=True, carrier=True, source=b"ll", ports=(mac(2), mac(3)))
    other = Link(6, "eth9", mac(9), arp=True, ndp=True, carrier=True)
    # For gossip: each MAC address with its interface's IPv4 address, else with `source` (link-local) or b"".
    found = list_macs([bond, other], {"bond0": OWN})
    assert list(found.items()) == [(mac(1), OWN), (mac(9), b""), (mac(2), OWN), (mac(3), OWN)]
    layer2 = Layer2(FrameBudget())
    layer2.set_links([bond, other], 0.0)
    assert layer2.tables(6).own_macs == {mac(1), mac(2), mac(3), mac(9)}  # 6 is eth9, which knows all


@pytest.mark.parametrize(
    ("ports", "on_lan"),
    [
        ([], False),
        ([("veth1a2b", "veth"), ("vnet0", "tun"), ("tap7", "tun")], False),
        ([("veth1a2b", "veth"), ("eno1", "")], True),
        ([("bond0", "bond")], True),
        ([("eth0", "veth")], True),  # not named like a container's port: the node itself is a container
    ],
)
def test_a_bridge_of_containers_is_in_no_subnet(ports: list[tuple[str, str]], on_lan: bool) -> None:
    links = [link_seen(number, name, kind=kind, master=2) for number, (name, kind) in enumerate(ports, 3)]
    table = link_table(link_seen(2, "br-0a1b2c3d", kind="bridge"), *links)
    table.handle(AddressSeen(2, OWN, PERMANENT, 16))
    assert [link.on_lan for link in table.list_usable_links()] == [on_lan]
    assert interfaces_by_subnet(table) == ({"192.0.0.0/16": ("br-0a1b2c3d",)} if on_lan else {})
    assert table.addresses() == {"192.0.2.7": "br-0a1b2c3d"}


COMMON = """
import json, socket, subprocess, sys, trio
from crier.net import rtnetlink as netlink
from speaker.dataplane.l2.link_watch import _GROUPS, LinkFollower, read_addresses, read_messages
from speaker.dataplane.l2.links import Excluded, LinkTable
from speaker.dataplane.l2.routes import read_routes

def ip(text):
    subprocess.run(["ip", "-batch", "-"], input=text, text=True, check=True)

table = LinkTable(Excluded([]))
follower = LinkFollower(table)
sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
sock.bind((0, _GROUPS))
sock.send(follower.ask())

def catch_up():
    trio.run(read_messages, sock, follower)
    while not follower.synced:
        trio.run(read_messages, sock, follower)
    trio.run(read_messages, sock, follower)

catch_up()
"""
# Causes more events than the socket holds.
OVERFLOW = """
ip("link add pod type veth peer name podp\\n")
ip("".join(f"link set pod mtu {1300 + n % 100}\\n" for n in range(400)))
trio.run(read_messages, sock, follower)  # the socket's buffer had no room for all of them
ip("link set eth0 down\\n")
catch_up()
assert "eth0" not in [link.name for link in table.list_usable_links()]
"""
# Adds 1499 addresses, and removes two of them during a dump.
INTERRUPTED = """
ip("".join(f"addr add 10.0.{n >> 8}.{n & 255}/32 dev eth0\\n" for n in range(1, 1500)))
catch_up()
sock.send(follower.ask())
for number in range(1, 1000):
    try:
        request = follower.handle(sock.recv(65536))
    except BlockingIOError:
        break
    if request:
        sock.send(request)
    if number in (3, 4):  # in the middle of the addresses
        ip(f"addr del 10.0.0.{number}/32 dev eth0\\n")
catch_up()
"""
CHANGES = """
for line in sys.argv[1].split(";"):
    subprocess.run(["ip", *line.split()], capture_output=True)  # some are not possible
    catch_up()
"""
COMPARE = """
catch_up()
found = json.loads(subprocess.run(["ip", "-j", "address"], capture_output=True, check=True).stdout)
found = [each for link in found if link["ifname"] != "lo" for each in link["addr_info"]]
kernel = {each["local"] for each in found if each["scope"] == "global"}
assert set(table.addresses()) == kernel, kernel ^ set(table.addresses())
assert read_addresses() == table.addresses()
print("same", len(kernel))
"""


@pytest.mark.netns
def test_lost_events_and_interrupted_dumps_leave_nothing_out() -> None:
    with lan(["a"]) as (a,):
        assert a.run(sys.executable, "-c", COMMON + OVERFLOW + COMPARE).startswith("same")
        a.ip("link", "set", "eth0", "up")
        # 1497 added addresses, and the node's IPv4 address.  Its IPv6 address was lost when eth0 went down.
        assert a.run(sys.executable, "-c", COMMON + INTERRUPTED + COMPARE) == "same 1498\n"


@pytest.mark.netns
def test_the_table_has_the_kernels_addresses_after_any_change() -> None:
    rng = random.Random(7)
    addresses = (
        "10.1.0.7/24",
        "10.1.0.7/16",
        "10.1.0.7/32",
        "10.1.0.7 peer 10.2.0.1/24",
        "fd01::7/64",
        "fd01::7/128",
    )
    changes = [
        *(f"address {what} {each} dev eth0" for each in addresses for what in ("add", "delete")),
        *(f"link set eth0 {what}" for what in ("up", "down", "up")),
    ]
    with lan(["a"]) as (a,):
        # The script compares the table with the kernel after each change.  `run` raises if it fails.
        script = COMMON + CHANGES.replace("catch_up()", COMPARE.strip().replace("\n", "\n    ")) + COMPARE
        a.run(sys.executable, "-c", script, ";".join(rng.choices(changes, k=60)))


@pytest.mark.netns
def test_subnets_that_are_reached_without_a_gateway_count() -> None:
    """With DHCPv6, the address has 128 bits, and a router advertisement names the subnet."""
    show = "routes = read_routes().on_link\n"
    show += "print(json.dumps({str(s): n for s, n in table.subnets(routes).items()}, sort_keys=True))"
    with lan(["a"]) as (a,):
        a.ip("address", "del", f"{a.ipv6}/64", "dev", "eth0")
        a.ip("address", "add", f"{a.ipv6}/128", "dev", "eth0", "nodad")
        expected = {"10.77.0.0/24": ["eth0"]}  # the IPv4 subnet of `lan`; its IPv6 one is fd77::/64
        assert a.run(sys.executable, "-c", COMMON + show).strip() == str(expected).replace("'", '"')
        a.ip("route", "add", "fd77::/64", "dev", "eth0", "proto", "ra")
        a.ip("route", "add", "10.9.0.0/16", "via", "10.77.0.9")
        # Neither a routing daemon's routes nor link-local subnets count.
        a.ip("route", "add", "10.8.0.0/16", "dev", "eth0", "proto", "bird")
        a.ip("route", "add", "169.254.0.0/16", "dev", "eth0")
        expected["fd77::/64"] = ["eth0"]
        assert a.run(sys.executable, "-c", COMMON + show).strip() == str(expected).replace("'", '"')


@pytest.mark.netns
def test_the_gateways_of_all_tables_and_next_hops_are_found() -> None:
    with lan(["a"]) as (a,):
        for route in (
            "default nexthop via 10.77.0.2 nexthop via 10.77.0.3",
            "default via 10.77.0.4 table 100",
            "10.9.0.0/16 via 10.77.0.5",
            "10.8.0.0/16 via 10.77.0.6 proto bird",
            "default via fd77::7",
            "fd09::/64 via fe80::1 dev eth0",
        ):
            a.ip("route", "add", *route.split())
        found = json.loads(
            a.run(sys.executable, "-c", COMMON + "print(json.dumps(dict(read_routes().gateways)))")
        )
    # True marks a default gateway.  Routes of a routing daemon are left out.
    defaults = dict.fromkeys(("10.77.0.2", "10.77.0.3", "10.77.0.4", "fd77::7"), True)
    assert found == {**defaults, "10.77.0.5": False, "fe80::1": False}
