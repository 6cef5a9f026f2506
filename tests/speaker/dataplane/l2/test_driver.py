"""Tests `Layer2Driver` with full send queues, failing interfaces and lost netlink events.

Most tests have `FakeSockets` for packet sockets.  The others run a script in a network namespace of `lan`.  A
`Link` is (index, name, MAC address, ARP, NDP, carrier).  Each round of gratuitous ARP has two frames for
IPv4.  As an argument, None means all interfaces.
"""

from __future__ import annotations

import errno
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio
from scapy.layers.inet6 import ICMPv6ND_NS, IPv6
from scapy.layers.l2 import ARP, Ether

from crier.net import rtnetlink as netlink
from crier.net.ethernet import ETH_P_IPV6
from crier.net.ndp import solicited_node
from crier.net.packets import ip_to_bytes
from crier.net.rtnetlink import AddressSeen
from lab.host import netns
from memberlist import Config, UserMessage
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.effects import ResolveNode
from speaker.dataplane.l2 import driver as module
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.driver import MAX_SENDS, Layer2Driver
from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.l2.link_watch import LinkFollower, read_messages
from speaker.dataplane.l2.links import Excluded, Link, LinkTable
from speaker.dataplane.l2.sockets import AddressFilter, Full
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.dataplane.ownership.effects import ResolveVip, SendProbe
from speaker.dataplane.ownership.messages import Records, encode
from speaker.dataplane.ownership.record import Record, group_records
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.settings import DataPlaneSettings
from tests.speaker.dataplane.on_lan import arrived
from tests.speaker.lan import lan
from tests.speaker.ownership_helpers import VIP, apply_state, desired_state, set_reachable
from tests.tools.kernel_locks import run_inside
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import PATIENCE, wait_until

ETH0 = Link(2, "eth0", b"\2\0\0\0\0\1", arp=True, ndp=True, carrier=True)
ETH1 = Link(3, "eth1", b"\2\0\0\0\0\2", arp=True, ndp=True, carrier=True)
V4, V6 = ip_to_bytes("192.0.2.1"), ip_to_bytes("2001:db8::1")


class FakeSockets:
    """Appends frames to a list, or raises an error that the test sets."""

    errors: dict[str, Exception] = {}  # noqa: RUF012 - set anew for each test
    sent: list[tuple[str, bytes]] = []  # noqa: RUF012
    opened: list[str] = []  # noqa: RUF012

    def __init__(self, link: Link, _: AddressFilter) -> None:
        self.link = link
        self.arp = self.ndp = None
        if "open" in self.errors:
            raise self.errors["open"]
        self.opened.append(link.name)

    def send(self, frame: bytes) -> None:
        if self.link.name in self.errors:
            raise self.errors[self.link.name]
        self.sent.append((self.link.name, frame))

    def close(self) -> None:
        pass


@pytest.fixture
def fake_sockets(monkeypatch: pytest.MonkeyPatch) -> type[FakeSockets]:
    for name, fresh in (("errors", {}), ("sent", []), ("opened", [])):
        monkeypatch.setattr(FakeSockets, name, fresh)
    monkeypatch.setattr(module, "PacketSockets", FakeSockets)
    return FakeSockets


@contextmanager
def driving(nursery: trio.Nursery, *links: Link) -> Iterator[tuple[Layer2Driver, list[str]]]:
    """Yield a driver with these interfaces, and the list of their events."""
    reported: list[str] = []
    driver = Layer2Driver(
        Excluded([]),
        FrameBudget(),
        on_used=lambda address, mac, kind: None,
        on_link_event=lambda what, link: reported.append(f"{what} {link.name}"),
        on_links_changed=lambda: None,
    )
    driver._nursery = nursery
    driver._apply(driver.layer2.set_links(links, trio.current_time()))
    yield driver, reported
    nursery.cancel_scope.cancel()


async def test_a_query_that_waits_gets_its_reply_before_the_vip_goes_to_another_speaker(fake_sockets):
    """Speaker b has read the same ARP request just before it took over, so only a can still reply."""
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    ours, lans = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)  # eth0's ARP socket
    async with trio.open_nursery() as plane.l2._nursery:
        plane.l2._apply(plane.l2.layer2.set_links([ETH0], 0.0))
        plane.l2.set_vips({ip_to_bytes(VIP): VIP})
        # Speaker a is the first of the VIP's two equally good candidates, so it responds once it has joined.
        apply_state(plane.ownership, desired_state("a", "b", tiers=(2,)), 0.0)
        plane._perform(plane.core.handle_joined(0.0))
        set_reachable(plane.ownership, {"b"}, 0.0)  # gossip reaches b
    assert plane.ownership.is_responding
    with ours, lans:
        plane.l2._sockets[ETH0.index].arp = ours
        client = "02:00:00:00:00:99"
        lans.send(
            bytes(Ether(src=client, dst="ff:ff:ff:ff:ff:ff") / ARP(hwsrc=client, psrc="192.0.2.99", pdst=VIP))
        )
        # Gossip says with a higher version, 9, that b owns the VIP and responds.
        plane._on_gossip_event(
            UserMessage(encode(Records("b", group_records({ip_to_bytes(VIP): Record(9, "b", "b")}))))
        )
    assert not plane.ownership.is_responding
    assert [Ether(frame).dst for _, frame in fake_sockets.sent].count(client) == 1


@on_virtual_clock
async def test_a_multicast_join_is_repeated_after_a_failure_and_for_new_sockets(fake_sockets, monkeypatch):
    monkeypatch.setattr("speaker.dataplane.l2.groups.MulticastGroups", lambda _: groups)
    groups = Mock(set=Mock(side_effect=[OSError(errno.ENOMEM, "no memory")] * 2 + [None] * 2))
    async with trio.open_nursery() as nursery:
        with driving(nursery, ETH0) as (driver, _):
            driver._sockets[ETH0.index].ndp = Mock()
            driver.start_responding(V6, None, None)
            nursery.start_soon(driver._follow_groups)
            await trio.sleep(60)
            assert groups.set.call_count == 3
            driver._open(ETH0)
            driver._sockets[ETH0.index].ndp = Mock()
            await trio.sleep(60)
            assert (groups.close.call_count, groups.set.call_count) == (1, 4)
    assert groups.set.call_args.args == ({solicited_node(V6)},)


async def test_a_lost_subnet_is_forgotten_with_its_last_vip(fake_sockets):
    with_vip, on_its_lan, unused = parse_subnets(("192.0.2.0/24", "198.51.100.0/24", "2001:db8::/64"))
    async with trio.open_nursery() as nursery:
        with driving(nursery, ETH0) as (driver, _):
            reported = []
            driver._on_links_changed = lambda: reported.append(set(driver.subnets.lost))
            driver.subnets = Subnets(lost=dict.fromkeys((with_vip, on_its_lan, unused), ("eth0",)))
            for driver.vip_subnets, vips in (({on_its_lan}, [V4]), (set(), [V4]), (set(), [V4]), (set(), [])):
                driver.set_vips(dict.fromkeys(vips))
    assert reported == [{with_vip, on_its_lan}, {with_vip}, set()]


async def test_announcements_wait_while_an_interface_is_full(fake_sockets, autojump_clock):
    async with trio.open_nursery() as nursery:
        with driving(nursery, ETH0) as (driver, _):
            nursery.start_soon(driver._repeat_gratuitous)
            fake_sockets.errors["eth0"] = Full()  # the socket's send buffer is full
            for number in range(200):
                driver.start_responding(ip_to_bytes(f"192.0.2.{number}"), None)
                driver.schedule_gratuitous(ip_to_bytes(f"192.0.2.{number}"), Series.MOVE)
            for _ in range(5):
                # Each call tries the same `MAX_SENDS` announcements again, and returns their number.
                assert driver.flush_gratuitous() == MAX_SENDS, "what waits is bounded"
            assert fake_sockets.sent == []
            del fake_sockets.errors["eth0"]
            await trio.sleep(0.03)  # before the second round: 200 VIPs have two frames each
            assert len(set(fake_sockets.sent)) == len(fake_sockets.sent) == 400, (
                "each once, and not with the next round"
            )


async def test_a_failing_interface_does_not_delay_the_others(fake_sockets, autojump_clock):
    async with trio.open_nursery() as nursery:
        with driving(nursery, ETH0, ETH1) as (driver, _):
            nursery.start_soon(driver._repeat_gratuitous)
            fake_sockets.errors["eth0"] = OSError(errno.ENETDOWN, "down")
            driver.start_responding(V4, None)
            driver.schedule_gratuitous(V4, Series.MOVE)
            driver.flush_gratuitous()
            assert [name for name, _ in fake_sockets.sent] == ["eth1", "eth1"]
            await trio.sleep(1.0)
            del fake_sockets.errors["eth0"]
            await trio.sleep(99.0)
            names, later = [name for name, _ in fake_sockets.sent], sum(at > 1 for at in Series.MOVE.value)
            assert (names.count("eth0"), names.count("eth1")) == (2 * later, 2 + 2 * later)
            assert driver.layer2.counters[V4].gratuitous_sent == len(names)


async def test_an_interface_that_cannot_be_opened_is_tried_again(fake_sockets, autojump_clock):
    fake_sockets.errors["open"] = OSError(errno.EPERM, "not now")
    async with trio.open_nursery() as nursery:
        with driving(nursery, ETH0) as (driver, reported):
            nursery.start_soon(driver._reopen_failed)
            driver.start_responding(V6, None)
            await trio.sleep(10.0)
            assert reported == ["interface_failed eth0"], "said once"
            del fake_sockets.errors["open"]
            await trio.sleep(2.0)
            assert fake_sockets.opened == ["eth0"]


def test_after_lost_netlink_events_the_rest_is_read_before_a_new_dump() -> None:
    """The kernel drops all further events until the socket is empty."""

    class Overrun:
        def __init__(self) -> None:
            self.sent: list[bytes] = []
            self.incoming: list[bytes | Exception] = [
                OSError(errno.ENOBUFS, "lost"),
                b"\1\0",  # a truncated message
                b"",
                BlockingIOError(),
            ]

        def recv(self, _: int) -> bytes:
            assert not self.sent, "the dump would miss what the kernel drops now"
            incoming = self.incoming.pop(0)
            if isinstance(incoming, Exception):
                raise incoming
            return incoming

        def send(self, request: bytes) -> None:
            self.sent.append(request)

    sock = Overrun()
    follower = LinkFollower(LinkTable(Excluded([])))
    trio.run(read_messages, sock, follower)
    assert sock.sent == [netlink.encode_link_dump(1)]  # with sequence number 1
    assert not follower.synced  # until the dump has arrived


# Prints the number of joined groups after each step.  The fourth number counts sockets, with 200 groups each.
JOIN_MANY = """
import contextlib, resource, socket
from crier.net import ndp
from speaker.dataplane.l2.groups import MulticastGroups
index = socket.if_nametoindex("eth0")
groups = MulticastGroups(index)
wanted = [ndp.solicited_node(bytes(13) + number.to_bytes(3, "big")) for number in range(2000, 3000)]
def joined():
    lines = open("/proc/net/igmp6").read().split()
    return sum(group.hex() in lines for group in wanted)
limits = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))  # the first join fails, and must be repeatable
with contextlib.suppress(OSError):
    groups.join(wanted[0])
resource.setrlimit(resource.RLIMIT_NOFILE, limits)
for group in wanted * 2:
    groups.join(group)
print(joined(), end=" ")
for group in wanted[:300] * 2:
    groups.leave(group)
print(joined(), end=" ")
for group in wanted[:300]:
    groups.join(group)
print(joined(), len(groups._room), end=" ")
groups.close()
print(joined())
"""


@pytest.mark.netns
def test_a_thousand_groups_are_joined_and_left() -> None:
    with lan(["a"]) as (a,):
        assert a.run(sys.executable, "-c", JOIN_MANY).split() == ["1000", "700", "1000", "5", "0"]


def resolve_on(host, address, mac="", *, until=lambda: True):
    """Let a real driver on this host send requests for an address."""

    async def resolve():
        async with trio.open_nursery() as nursery:
            with driving(nursery) as (driver, _):
                await nursery.start(driver.run)
                while driver.resolve(ip_to_bytes(address), None, bytes.fromhex(mac.replace(":", ""))):
                    if until():
                        return True
                    await trio.sleep(0.1)
        return False

    return run_inside(host.namespace, resolve)


@pytest.mark.netns
def test_one_request_makes_both_kernels_learn_each_other() -> None:
    with lan(["client", "a"]) as (client, a):
        a.ip("neigh", "replace", client.ipv4, "dev", "eth0", "nud", "incomplete")
        client.ip("neigh", "replace", a.ipv4, "dev", "eth0", "nud", "incomplete")
        with client.packet_socket() as sock:
            assert resolve_on(a, client.ipv4, client.mac())
            wait_until(lambda: a.mac() in client.ip("neigh", "show", a.ipv4))  # it knows us
            wait_until(lambda: client.mac() in a.ip("neigh", "show", client.ipv4))  # we know it
            requests = [frame for frame in arrived(sock) if ARP in frame and frame[ARP].op == 1]
        assert [f[ARP].psrc for f in requests if f.dst == client.mac()] == [a.ipv4], "no other request"


@pytest.mark.system
@pytest.mark.root
def test_a_real_network_manager_keeps_its_address_while_a_peer_asks_for_it():
    """dhcpcd tests its address for conflicts.  The address is in the second subnet of the peer."""
    dhcpcd = (
        "mount -t tmpfs none /run && mount -t tmpfs none /var/lib && exec timeout 20 dhcpcd --oneshot -4 -B"
        " --config /dev/null --script /bin/true --nodelay --noipv4ll -S ip_address=10.9.0.2/24 eth0"
    )
    with lan(["returning", "peer"]) as (returning, peer), ThreadPoolExecutor() as pool:
        peer.ip("address", "add", "10.9.0.1/24", "dev", "eth0")
        configuring = pool.submit(returning.run, "unshare", "--mount", "--uts", "sh", "-c", dhcpcd)
        assert resolve_on(peer, "10.9.0.2", until=configuring.done)
        configuring.result()
        assert "10.9.0.2/24" in returning.ip("address", "show", "eth0")


@pytest.mark.netns
def test_a_capture_on_any_interface_shows_ndp_as_ipv6():
    with lan(["client", "a"]) as (client, a):
        capture = netns.inside(
            a.namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
        )
        with capture:
            capture.settimeout(PATIENCE)
            wait_until(lambda: resolve_on(a, "fd77::1234", client.mac()))
            frames = iter(lambda: capture.recvfrom(2000), None)
            protocol = next(where[1] for frame, where in frames if ip_to_bytes("fd77::1234") in frame)
    assert protocol == ETH_P_IPV6


@pytest.mark.parametrize(
    ("effect", "own_addresses", "senders"),
    [
        (ResolveNode(Target(V4, b""), None), ["10.9.0.9", "192.0.2.99"], ["192.0.2.99"]),
        (ResolveNode(Target(V4, b""), None), ["10.9.0.9"], ["10.9.0.9"]),
        (ResolveNode(Target(V4, b""), None), [], []),
        (SendProbe("192.0.2.7", None), ["10.9.0.9"], ["10.9.0.9"]),
        (ResolveVip("192.0.2.7", None), [], []),
        (SendProbe("192.0.2.8", None), ["192.0.2.99"], ["0.0.0.0"]),
        (ResolveVip("192.0.2.8", None), ["10.9.0.9"], ["0.0.0.0"]),
        (ResolveVip("192.0.2.8", None), ["192.0.2.8", "192.0.2.99"], ["192.0.2.99"]),  # proxy ARP needs that
    ],
)
async def test_no_probe_asks_for_the_address_of_a_node(fake_sockets, effect, own_addresses, senders):
    """A node lists the VIP 192.0.2.7 as its own address.  A probe has the sender 0.0.0.0."""
    plane = DataPlane(DataPlaneSettings("a"), Config.local(name="a"), Excluded(()))
    plane.core.desired.claimed = ("192.0.2.7",)
    async with trio.open_nursery() as nursery:
        with driving(nursery, ETH0) as (plane.l2, _):
            for address in own_addresses:
                plane.l2._table.handle(AddressSeen(ETH0.index, ip_to_bytes(address), 0, 24))
            plane._perform_on_lan(effect)
    assert [Ether(frame)[ARP].psrc for _, frame in fake_sockets.sent] == senders


async def test_an_ipv6_neighbor_is_refreshed_by_a_solicitation(fake_sockets: type[FakeSockets]) -> None:
    link = replace(ETH0, source=ip_to_bytes("fe80::1"))
    async with trio.open_nursery() as nursery:
        with driving(nursery, link) as (driver, _):
            driver.resolve(ip_to_bytes("fd77::2"), None)
            ((name, frame),) = fake_sockets.sent
            asked = Ether(frame)
            assert (name, asked.dst, asked[IPv6].src) == ("eth0", "33:33:ff:00:00:02", "fe80::1")
            assert asked[ICMPv6ND_NS].tgt == "fd77::2"


def test_without_net_raw_the_error_names_the_capability() -> None:
    program = [
        sys.executable,
        "-m",
        "speaker",
        "--node-name=a",
        "--namespace=x",
        "--pod-name=p",
    ]
    without = ["setpriv", "--bounding-set=-net_raw", "--inh-caps=-net_raw"]
    done = subprocess.run([*without, *program], capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        "crier-speaker: packet sockets: Operation not permitted; add the capability NET_RAW\n"
    )
