"""Builds the speaker's JSON document `/host` for `crier doctor`.

It has the node's kernel settings, interfaces, routes and clock, who translates Services, and the results of
tests of the other speakers' gossip ports.  Values that cannot be read are left out.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeAlias

import trio
from msgspec.structs import replace

from crier.documents.kernel_routes import read_routes
from crier.documents.profiles import RING_NEIGHBORS
from crier.documents.speaker_documents import (
    HostDocument,
    KernelRoute,
    NetfilterUse,
    PortCheck,
    SpeakerInterface,
)
from crier.net.kernel_tables import RTPROT_CRIER, check_default_gateways, list_bridges
from crier.net.kube_proxy import kube_proxy_mode
from crier.net.kube_proxy_state import fetch_config
from crier.net.tcp_check import explain, find_connect_error
from crier.ops.capabilities import Capability, find_missing
from crier.ops.clock import unix_time
from crier.ops.settings.flags import SettingsError
from speaker.controlplane.cluster.gossip_peers import GossipPeer
from speaker.controlplane.pages import path_check
from speaker.excluded_interfaces import read_patterns_in_child
from speaker.installation import Installation
from speaker.ipc.messages import MemberPinged, MemberStatus, NodeAddresses, PingMember
from speaker.netfilter_bypass import find_netfilter_use
from speaker.settings import Settings

SYSCTLS: Final = ("rp_filter", "arp_ignore", "arp_announce", "forwarding")
NODE_SYSCTLS: Final = (
    *(f"net.{family}.neigh.default.gc_thresh{number}" for family in ("ipv4", "ipv6") for number in (1, 2, 3)),
    "net.core.rmem_max",
    "net.ipv6.conf.all.forwarding",
    "net.bridge.bridge-nf-call-iptables",
    "net.bridge.bridge-nf-call-ip6tables",
)
"""Settings for the whole node.  Only the host's network namespace has `gc_thresh*`."""
CHECKS_TIMEOUT: Final = 4.0
"""Longest time in seconds for all checks.  The server ends a request after 5 s."""
NEIGHBOR_READ_TIMEOUT: Final = 0.5
"""Longest time in seconds for reading the MAC addresses of the other nodes after the checks."""
CONNECT_TIMEOUT: Final = 1.2
MAX_INTERFACES: Final = 512
MAX_PEERS_FOR_FULL_CHECK: Final = 16
"""If there are more other speakers, only the `RING_NEIGHBORS` are checked."""
MAX_UNREACHABLE: Final = 4
"""Limit for further speakers to check: those that gossip lists as alive, but cannot reach."""
_SIOCGIFFLAGS: Final = 0x8913
_SIOCGIFMTU: Final = 0x8921
_SIOCGIFHWADDR: Final = 0x8927
_IFF_UP: Final = 0x1
_IFF_RUNNING: Final = 0x40
_SYS: Final = Path("/proc/sys")
_CONF: Final = _SYS / "net/ipv4/conf"
Ping: TypeAlias = Callable[[PingMember], Awaitable[MemberPinged]]


async def document(
    settings: Settings,
    members: Iterable[MemberStatus],
    speakers: Iterable[GossipPeer] = (),
    *,
    ping: Ping,
    own_addresses: Sequence[str] = (),
    network: NodeAddresses | None = None,
) -> HostDocument:
    """Return the `/host` document, in less than five seconds.

    `speakers`: the other speakers, as Kubernetes knows them.  Gossip forgets a dead member.
    `own_addresses`: those of the Node.  `network`: the data plane's report about the interfaces.
    """
    links = await trio.to_thread.run_sync(interfaces, abandon_on_cancel=True)
    link_settings, drops = sysctls(), count_rp_filter_drops()
    excluded: list[str] = []
    routes: list[KernelRoute] = []
    gateways: dict[str, bool] = {}
    bridges: list[str] = []
    ports: list[PortCheck] = []
    exclude_problem = kube_proxy = ""
    has_proxy_config, netfilter_use = False, NetfilterUse.UNKNOWN
    neighbours = path_check.SharedNeighbours()

    async def add_excluded() -> None:
        """Read the interfaces on which not to announce.  A child parses them, as PyYAML takes memory."""
        nonlocal exclude_problem
        try:
            excluded.extend(await trio.to_thread.run_sync(read_patterns_in_child, settings.exclude_l2_file))
        except SettingsError as problem:  # a change since the start
            exclude_problem = str(problem)

    async def add_routes() -> None:
        routes.extend(await trio.to_thread.run_sync(read_routes, abandon_on_cancel=True))
        gateways.update(await trio.to_thread.run_sync(check_default_gateways, RTPROT_CRIER))
        with suppress(OSError):
            bridges.extend(await trio.to_thread.run_sync(list_bridges, abandon_on_cancel=True))

    async def ask_kube_proxy() -> None:
        nonlocal kube_proxy, has_proxy_config
        kube_proxy = await kube_proxy_mode(own_addresses)
        has_proxy_config = await fetch_config(own_addresses) is not None

    async def look_for_plugin() -> None:
        nonlocal netfilter_use
        if network is not None:
            netfilter_use = await trio.to_thread.run_sync(
                find_netfilter_use, Installation.of(settings), network, abandon_on_cancel=True
            )

    async def check(member: MemberStatus) -> None:
        ports.append(await _check_speaker(member, settings, ping, neighbours))

    with trio.move_on_after(CHECKS_TIMEOUT):  # on a busy node, the document lacks what takes longer
        async with trio.open_nursery() as nursery:
            nursery.start_soon(add_excluded)
            nursery.start_soon(add_routes)
            nursery.start_soon(ask_kube_proxy)
            nursery.start_soon(look_for_plugin)
            for member in _choose_speakers(settings, members, speakers):
                nursery.start_soon(check, member)
    with trio.move_on_after(NEIGHBOR_READ_TIMEOUT):  # the checks have filled the table
        await neighbours.read()
    ports.sort(key=lambda port: port.name)
    return HostDocument(
        node=settings.node_name,
        interfaces=tuple(links),
        sysctls=link_settings,
        exclude_l2=tuple(excluded),
        exclude_l2_problem=exclude_problem,
        kube_proxy=kube_proxy,
        has_proxy_config=has_proxy_config,
        netfilter_use=netfilter_use,
        lacks_net_admin=bool(find_missing(Capability.NET_ADMIN)),
        gossip=tuple(replace(port, mac=neighbours.macs.get(port.address, "")) for port in ports),
        routes=tuple(routes),
        has_gateway=gateways,
        bridges=tuple(name for name in bridges[:MAX_INTERFACES] if name.isprintable()),
        realtime_refused=settings.realtime and not is_realtime(os.getppid()),  # the parent is the data plane
        kernel=read_node_sysctls(),
        rp_filter_drops=drops,
        time=unix_time(),  # last: `crier` compares it with its own clock when the response arrives
    )


def _choose_speakers(
    settings: Settings, members: Iterable[MemberStatus], speakers: Iterable[GossipPeer]
) -> list[MemberStatus]:
    """Return the other speakers to check, with their addresses.

    In a large cluster, not all pairs can be checked.  This node's neighbors in the ring check it, too.
    """
    # The port is 0 for a member that gossip has forgotten.
    others = {member.name: member for member in members if member.port}
    for peer in speakers:
        member = others.get(peer.node)
        # Gossip still has the old port of a speaker that has not joined on its new one.
        if member is None or (not member.reachable and member.port != peer.port):
            others[peer.node] = MemberStatus(peer.node, peer.address, peer.port, "dead", reachable=False)
    others.pop(settings.node_name, None)
    # The names in a circle, beginning after this node's.  So both ends of the list are its neighbors.
    ring = sorted(others.values(), key=lambda each: (each.name < settings.node_name, each.name))
    if len(ring) <= MAX_PEERS_FOR_FULL_CHECK:
        return ring
    unreachable = [
        each for each in ring[RING_NEIGHBORS:-RING_NEIGHBORS] if each.state == "alive" and not each.reachable
    ]
    return [*ring[:RING_NEIGHBORS], *unreachable[:MAX_UNREACHABLE], *ring[-RING_NEIGHBORS:]]


async def _check_speaker(
    member: MemberStatus, settings: Settings, ping: Ping, neighbours: path_check.SharedNeighbours
) -> PortCheck:
    """Test what arrives between this node and another speaker.

    Besides TCP and UDP to the gossip port, the result has: `node_answers`, the node replies to TCP on some
    port; `is_heard`, its SYNs arrive here, but the replies do not get back; `is_neighbour`, the kernel knows
    its MAC address; `lost_size`, the size of large packets that get lost, or 0.
    """
    tcp_error, lost_size, node_answers = "", 0, True
    is_heard = is_neighbour = False

    async def read_kernel_tables() -> None:
        """Look for the other node's SYNs and neighbor entry, which come and go while it tries to connect."""
        nonlocal is_heard, is_neighbour
        half_open = await trio.to_thread.run_sync(
            path_check.list_half_open_clients, member.port, abandon_on_cancel=True
        )
        macs = await neighbours.read()
        is_heard |= member.address in half_open
        is_neighbour |= member.address in macs

    async def over_tcp() -> None:
        nonlocal tcp_error, lost_size, node_answers
        tcp_error = await check_tcp(member)
        if not tcp_error:
            lost_size = await path_check.find_lost_packet_size(member.address)
            return
        await read_kernel_tables()
        # Any other port will do, because a refusal is a reply, too.
        node_answers = "refused" in tcp_error or await path_check.replies_to_tcp(
            member.address, settings.metrics_port or path_check.CLOSED_PORT
        )

    async with trio.open_nursery() as nursery:
        nursery.start_soon(over_tcp)
        udp = await ping(PingMember(member.name, member.address, member.port))
    if tcp_error:
        await read_kernel_tables()
    return PortCheck(
        name=member.name,
        address=member.address,
        port=member.port,
        tcp=tcp_error,
        udp=udp.problem,
        other_key=udp.has_other_key,
        node_answers=node_answers,
        is_heard=is_heard,
        is_neighbour=is_neighbour,
        lost_size=lost_size,
        pings=udp.pings,
        lost_pings=udp.lost,
    )


async def check_tcp(member: MemberStatus) -> str:
    """Return "" if the port accepts a connection, or the reason why not."""
    return explain(await find_connect_error(member.address, member.port, CONNECT_TIMEOUT))


def interfaces() -> list[SpeakerInterface]:
    """Return name, MAC address and MTU of each interface, and whether it is up and has carrier.

    Reads them from a socket, because /sys may show another network namespace than the speaker's.
    """
    links = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for _, name in sorted(socket.if_nameindex(), key=lambda pair: pair[1])[:MAX_INTERFACES]:
            # A `struct ifreq`: 16 bytes for the name, then the result.  The MAC address follows a 2-byte
            # family.
            request = struct.pack("256s", name.encode()[:15])
            with suppress(OSError):  # the interface was removed meanwhile
                flags = struct.unpack_from("H", fcntl.ioctl(sock, _SIOCGIFFLAGS, request), 16)[0]
                mac = fcntl.ioctl(sock, _SIOCGIFHWADDR, request)[18:24].hex(":")
                mtu = struct.unpack_from("i", fcntl.ioctl(sock, _SIOCGIFMTU, request), 16)[0]
                up = bool(flags & _IFF_UP and flags & _IFF_RUNNING)
                links.append(SpeakerInterface(name, up, mac, mtu))
    return links


def sysctls(root: Path = _CONF) -> dict[str, dict[str, int]]:
    """Return the values of `SYSCTLS` for each interface, and for `all` and `default`."""
    by_interface: dict[str, dict[str, int]] = {}
    with suppress(OSError):
        for path in sorted(root.iterdir())[:MAX_INTERFACES]:
            by_interface[path.name] = read_link_sysctls(path.name, root)
    return by_interface


def read_link_sysctls(interface: str, root: Path = _CONF) -> dict[str, int]:
    return read_numbers({name: root / interface / name for name in SYSCTLS})


def read_node_sysctls() -> dict[str, int]:
    return read_numbers({name: _SYS / name.replace(".", "/") for name in NODE_SYSCTLS})


def read_numbers(files: Mapping[str, Path]) -> dict[str, int]:
    """Return the number in each file that has one."""
    values = {}
    for name, file in files.items():
        with suppress(ValueError):
            values[name] = int(_text(file))
    return values


def count_rp_filter_drops(statistics: Path = Path("/proc/self/net/netstat")) -> int:
    """Return how many packets reverse path filtering has dropped since the node started.

    Netlink does not have this counter.
    """
    with suppress(ValueError):
        lines = _text(statistics).splitlines()
        # Two lines begin with `TcpExt:`, one with the counters' names and one with their values.
        names, values = (line.split() for line in lines if line.startswith("TcpExt:"))
        return int(values[names.index("IPReversePathFilter")])
    return 0


def is_realtime(pid: int) -> bool:
    with suppress(OSError):
        return os.sched_getscheduler(pid) & ~os.SCHED_RESET_ON_FORK == os.SCHED_FIFO
    return False


def _text(file: Path) -> str:
    try:
        with file.open(encoding="utf-8", errors="replace") as opened:
            return opened.read(65536).strip()
    except OSError:
        return ""
