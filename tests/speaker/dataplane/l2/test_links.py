"""Tests how netlink messages become the table of interfaces, compared with pyroute2 and the kernel.

`link_seen` builds the netlink message for an interface, by default eth0 with the index 2 and a carrier.
`AddressSeen` is (index, address, flags, prefix length); `FAILED` marks a duplicate, and an address without
`PERMANENT` has a lifetime.  An interface *qualifies* if it can announce VIPs.
"""

from __future__ import annotations

import errno
import random
import socket
import struct
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from bgp_lite.host.netlink import DONE, BadNetlink, encode
from crier.net import rtnetlink as netlink
from crier.net.rtnetlink import AddressGone, AddressSeen, DumpDone, LinkGone, LinkSeen, NetlinkMessage
from speaker.dataplane.l2.link_watch import LinkFollower
from speaker.dataplane.l2.links import Excluded, Link, LinkTable
from tests.speaker.dataplane.l2.link_tables import (
    BROADCAST,
    FAILED,
    LOOPBACK,
    LOWER_UP,
    MAC,
    METALLB_EXCLUDED,
    NOARP,
    PERMANENT,
    TENTATIVE,
    UP,
    link_seen,
)
from tests.speaker.lan import lan

NEWLINK, DELLINK, NEWADDR, DUMP_INTERRUPTED = 16, 17, 20, 0x10
LINK_LOCAL = bytes.fromhex("fe80000000000000") + bytes(7) + b"\1"
GLOBAL = bytes.fromhex("20010db800000000") + bytes(7) + b"\1"


def qualified(*news: NetlinkMessage, excluded: Iterable[str] = ()) -> tuple[Link, ...]:
    table = LinkTable(Excluded(list(excluded)))
    for item in news:
        table.handle(item)
    return table.list_usable_links()


def test_an_interface_that_is_up_does_arp_and_with_a_link_local_address_ndp() -> None:
    assert qualified(link_seen()) == (Link(2, "eth0", MAC, arp=True, ndp=False, carrier=True),)
    assert qualified(link_seen(), AddressSeen(2, LINK_LOCAL, 0))[0].ndp
    assert not qualified(link_seen(), AddressSeen(2, GLOBAL, 0))[0].ndp


UNUSABLE = {
    "down": link_seen(flags=BROADCAST),
    "no ARP": link_seen(flags=UP | BROADCAST | NOARP),
    "loopback": link_seen(flags=UP | LOOPBACK),
    "no broadcast, no IPv6": link_seen(flags=UP),  # ARP needs the one, and NDP the other
    "in a bridge": link_seen(master=7),
    "a tunnel": link_seen(hardware=65534),  # ARPHRD_NONE, not Ethernet
    "no MAC": link_seen(mac=b""),
    "zero": link_seen(mac=bytes(6)),
    "IB": link_seen(mac=bytes(20)),  # InfiniBand
}


@pytest.mark.parametrize("kind", UNUSABLE)
def test_other_interfaces_do_not_qualify(kind: str) -> None:
    assert qualified(UNUSABLE[kind]) == ()


@pytest.mark.parametrize("name", ["docker0", "veth12", "cali8f", "lo", "lxc0", "cni0", "kube-ipvs0"])
def test_metallbs_list_excludes_interfaces(name: str) -> None:
    assert qualified(link_seen(name=name), excluded=METALLB_EXCLUDED) == ()
    assert qualified(link_seen(name="eth0"), link_seen(3, "loop"), excluded=METALLB_EXCLUDED) == qualified(
        link_seen(), link_seen(3, "loop")
    )  # the pattern for lo is ^lo$


def test_patterns_match_anywhere_and_an_invalid_one_is_named() -> None:
    assert "my-veth" in Excluded(["veth"])
    assert "my-veth" not in Excluded(["^veth"])
    with pytest.raises(ValueError, match=r"'\(' is not a regular expression"):
        Excluded(["("])


@pytest.mark.parametrize("flags", [TENTATIVE, FAILED])
def test_an_address_that_has_not_passed_duplicate_address_detection_is_not_used(flags: int) -> None:
    news: list[NetlinkMessage] = [link_seen(), AddressSeen(2, LINK_LOCAL, flags)]
    assert not qualified(*news)[0].ndp
    assert qualified(*news, AddressSeen(2, LINK_LOCAL, 0))[0].ndp
    assert not qualified(link_seen(), AddressSeen(2, LINK_LOCAL, 0), AddressGone(2, LINK_LOCAL))[0].ndp


def test_a_rename_can_exclude_an_interface_and_a_removal_forgets_its_addresses() -> None:
    assert qualified(link_seen(), link_seen(name="veth0"), excluded=METALLB_EXCLUDED) == ()
    assert qualified(link_seen(), AddressSeen(2, LINK_LOCAL, 0), LinkGone(2)) == ()
    again = qualified(link_seen(), AddressSeen(2, LINK_LOCAL, 0), LinkGone(2), link_seen())
    assert not again[0].ndp, "the old interface's addresses went with it"


def test_a_new_dump_removes_interfaces_that_it_does_not_mention() -> None:
    table = LinkTable(Excluded([]))
    for message in (link_seen(2), link_seen(3, "eth1"), AddressSeen(2, LINK_LOCAL, 0)):
        table.handle(message)
    table.begin_dump()
    table.handle(link_seen(2))
    table.end_dump()
    assert table.list_usable_links() == (Link(2, "eth0", MAC, arp=True, ndp=False, carrier=True),)


def test_node_addresses_omit_the_permanent_ones_of_loopback_and_dummy_interfaces() -> None:
    """kube-proxy puts VIPs on `kube-ipvs0`, a dummy interface; others use `lo` for direct server return."""
    table = LinkTable(Excluded(["^docker"]))
    links = (
        link_seen(1, "lo", flags=UP | LOOPBACK),
        link_seen(2),
        link_seen(3, "kube-ipvs0", kind="dummy"),
        link_seen(4, "docker0", kind="bridge", flags=0),  # counts although it is excluded and down
    )
    for link in links:
        table.handle(link)
        for address in (bytes((192, 0, 2, link.index)), LINK_LOCAL):
            table.handle(AddressSeen(link.index, address, PERMANENT))
    table.handle(AddressSeen(2, GLOBAL, FAILED))  # a duplicate; link-local addresses do not count either
    assert table.addresses() == {"192.0.2.2": "eth0", "192.0.2.4": "docker0"}
    version = table.version  # grows with each change of the table
    table.handle(AddressSeen(3, bytes(4), PERMANENT))
    assert table.version == version, "ten thousand VIPs of kube-proxy cause no work"
    table.handle(AddressGone(2, bytes((192, 0, 2, 2))))
    table.handle(LinkGone(4))
    assert table.addresses() == {}


def test_the_vip_of_a_speaker_without_kubernetes_is_a_node_address() -> None:
    """Such a speaker puts its VIP on `lo` with a limited lifetime (flags 0).  No Service may use that VIP."""
    table = LinkTable(Excluded([]))
    table.handle(link_seen(1, "lo", flags=UP | LOOPBACK))
    table.handle(AddressSeen(1, GLOBAL, 0))
    table.handle(AddressSeen(1, bytes((127, 0, 0, 1)), PERMANENT))
    table.handle(link_seen(1, "lo", flags=UP | LOOPBACK))
    assert list(table.addresses().values()) == ["lo"]
    version = table.version
    table.handle(AddressSeen(1, GLOBAL, 0))
    assert table.version == version, "a longer lifetime causes no work"
    table.handle(AddressGone(1, GLOBAL))
    assert table.addresses() == {}


EVENTS = st.lists(
    st.one_of(
        st.builds(
            lambda i, up: link_seen(i, f"eth{i}", flags=BROADCAST | up),
            st.integers(1, 4),
            st.sampled_from([0, UP]),
        ),
        st.builds(LinkGone, st.integers(1, 4)),
        st.builds(AddressSeen, st.integers(1, 4), st.just(LINK_LOCAL), st.sampled_from([0, TENTATIVE])),
        st.builds(AddressGone, st.integers(1, 4), st.just(LINK_LOCAL)),
    ),
    max_size=30,
)


@given(EVENTS)
def test_a_dump_changes_nothing_if_all_events_were_seen(events: list[NetlinkMessage]) -> None:
    table = LinkTable(Excluded([]))
    for message in events:
        table.handle(message)
    before = table.list_usable_links()
    links: dict[int, NetlinkMessage] = {}
    addresses: dict[int, NetlinkMessage] = {}
    for message in events:
        match message:
            case LinkSeen(index):
                links[index] = message
            case LinkGone(index):
                links.pop(index, None)
                addresses.pop(index, None)
            case AddressSeen(index):
                addresses[index] = message
            case AddressGone(index):
                addresses.pop(index, None)
    table.begin_dump()
    for message in (*links.values(), *addresses.values()):
        table.handle(message)
    table.end_dump()
    assert table.list_usable_links() == before


# ---------------------------------------------------------------------------------------- on the wire


@given(st.binary(max_size=300))
def test_any_input_is_decoded_or_raises_bad_netlink(datagram: bytes) -> None:
    with suppress(BadNetlink):
        netlink.decode(datagram)


def message(
    kind: type[ifinfmsg | ifaddrmsg], number: int, fields: dict[str, object], **attrs: object
) -> bytes:
    """Encode a message with pyroute2."""
    made = kind()
    made.update(fields)
    made["attrs"] = list(attrs.items())
    made["header"] = {"type": number, "flags": 0, "sequence_number": 5, "pid": 0}
    made.encode()
    return bytes(made.data)


def test_messages_of_pyroute2_are_decoded() -> None:
    link = message(
        ifinfmsg,
        NEWLINK,
        {"family": 0, "ifi_type": 1, "index": 7, "flags": UP | LOWER_UP, "change": 0},
        IFLA_MTU=1500,
        IFLA_IFNAME="eth7",
        IFLA_ADDRESS="02:00:00:00:00:01",
        IFLA_MASTER=3,
        IFLA_LINKINFO={"attrs": [("IFLA_INFO_KIND", "dummy")]},
    )
    address = message(
        ifaddrmsg,
        NEWADDR,
        {"family": socket.AF_INET6, "prefixlen": 64, "flags": PERMANENT, "scope": 253, "index": 7},
        IFA_ADDRESS="fe80::1",
        IFA_FLAGS=TENTATIVE,  # replaces the flags of the header
    )
    # The fields of `LinkSeen`: index, name, hardware type, flags, MAC address, master, kind.
    assert netlink.decode(link + address) == [
        LinkSeen(7, "eth7", 1, UP | LOWER_UP, MAC, 3, "dummy"),
        AddressSeen(7, LINK_LOCAL, TENTATIVE, 64),
    ]
    ipv4: dict[str, object] = {
        "family": socket.AF_INET,
        "prefixlen": 24,
        "flags": PERMANENT,
        "scope": 0,
        "index": 7,
    }
    # With IFA_LOCAL, that is the node's address, and IFA_ADDRESS the other end of a point-to-point link.
    assert netlink.decode(
        message(ifaddrmsg, NEWADDR, ipv4, IFA_ADDRESS="192.0.2.1")
        + message(ifaddrmsg, NEWADDR, ipv4, IFA_ADDRESS="192.0.2.2", IFA_LOCAL="192.0.2.3")
    ) == [AddressSeen(7, bytes((192, 0, 2, last)), PERMANENT, 24) for last in (1, 3)]
    bridge = message(ifinfmsg, DELLINK, {"family": socket.AF_BRIDGE, "index": 7}, IFLA_IFNAME="eth7")
    assert netlink.decode(bridge) == [], "a port leaving its bridge is no link going away"


@given(st.integers(0, 2**32))
def test_damaged_messages_are_decoded_or_raise_bad_netlink(seed: int) -> None:
    rng = random.Random(seed)
    data = bytearray(message(ifinfmsg, NEWLINK, {"family": 0, "index": 7}, IFLA_IFNAME="eth7", IFLA_MASTER=3))
    for _ in range(rng.randrange(1, 4)):
        data[rng.randrange(len(data))] = rng.randrange(256)
    with suppress(BadNetlink):
        netlink.decode(bytes(data[: rng.randrange(len(data) + 1)]))


def test_an_interrupted_dump_is_requested_again() -> None:
    def done(sequence: int, flags: int = 0) -> bytes:
        return encode(DONE, flags, bytes(4), sequence)  # the message that ends a dump

    # It dumps the links and then the addresses.  `handle` returns the next request, with a new number.
    follower = LinkFollower(LinkTable(Excluded([])))
    assert follower.ask() == netlink.encode_link_dump(1)
    assert netlink.decode(done(1)) == [DumpDone(1, intact=True)]
    aborted = done(1)[:-4] + struct.pack("=i", -errno.EMSGSIZE)
    assert netlink.decode(aborted) == [DumpDone(1, intact=False)]
    assert follower.handle(done(99)) is None, "the reply to another request"
    assert follower.handle(done(1)) == netlink.encode_address_dump(2)
    assert not follower.synced
    assert follower.handle(done(2, flags=DUMP_INTERRUPTED)) == netlink.encode_link_dump(3)
    assert follower.handle(done(3)) == netlink.encode_address_dump(4)
    assert follower.handle(done(4)) is None
    assert follower.synced


# Prints the qualified interfaces after each change.  0x111 subscribes to links and IPv4 and IPv6 addresses.
FOLLOW = """
import socket, sys
from speaker.dataplane.l2.link_watch import LinkFollower
from speaker.dataplane.l2.links import Excluded, LinkTable
table = LinkTable(Excluded(["^veth"]))
follower = LinkFollower(table)
sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
sock.bind((0, 0x111))
sock.send(follower.ask())
sock.settimeout(120)
printed = None
while True:
    request = follower.handle(sock.recv(65536))
    if request:
        sock.send(request)
    links = table.list_usable_links()
    found = [(link.name, link.arp, link.ndp, link.carrier, link.mac.hex(":")) for link in links]
    if follower.synced and found != printed:
        print(printed := found, flush=True)
"""


@pytest.mark.netns
def test_the_table_follows_the_kernel() -> None:
    with lan(["a"]) as (a,):  # a network namespace with eth0
        command = a.command(sys.executable, "-c", FOLLOW)
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None

                def until(wanted: list[tuple[str, bool, bool, bool, str]]) -> None:
                    assert process.stdout is not None
                    for line in process.stdout:
                        if line.strip() == str(wanted):
                            return
                    raise AssertionError(f"{wanted} was never reported")

                mac = a.mac()
                eth0 = ("eth0", True, True, True, mac)
                until([eth0])
                a.attach("veth9")  # a new interface on the LAN; `FOLLOW` excludes this one
                a.attach("spare", mac="02:00:00:00:00:05")
                until([eth0, ("spare", True, True, True, "02:00:00:00:00:05")])
                a.ip("link", "add", "br1", "type", "bridge")
                a.ip("link", "set", "spare", "master", "br1")
                until([eth0])
                a.ip("link", "set", "spare", "nomaster")
                until([eth0, ("spare", True, True, True, "02:00:00:00:00:05")])
                a.ip("link", "del", "spare")
                until([eth0])
                a.ip("link", "set", "eth0", "address", "02:00:00:00:00:06")
                until([("eth0", True, True, True, "02:00:00:00:00:06")])
                a.ip("link", "set", "eth0", "down")
                until([])
            finally:
                process.kill()
