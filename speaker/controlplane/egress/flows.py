"""Reads and deletes the conntrack entries of the flows that pods have opened.  Call it in a thread.

Each dump walks all of conntrack, which takes some seconds for a million flows.  All functions raise OSError.
The numbers are from linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_common.h.
"""

from __future__ import annotations

import socket
import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.net import netlink
from crier.net.nftables.attributes import nest, number
from speaker.connections.conntrack import dump, read_attributes

IPCTNL_MSG_CT_GET, IPCTNL_MSG_CT_DELETE, IPCTNL_MSG_CT_GET_STATS_CPU = 0x101, 0x102, 0x104
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS, CTA_PROTOINFO, CTA_TIMEOUT = 1, 2, 3, 4, 7
CTA_ID, CTA_ZONE, CTA_FILTER, CTA_STATUS_MASK = 12, 18, 25, 26
CTA_TUPLE_IP, CTA_TUPLE_PROTO = 1, 2
CTA_IP_SRC, CTA_IP_DST = {4: 1, 6: 3}, {4: 2, 6: 4}
CTA_PROTO_NUM, CTA_PROTO_SRC_PORT, CTA_PROTO_DST_PORT = 1, 2, 3
CTA_FILTER_ORIG_FLAGS, CTA_FILTER_F_CTA_PROTO_NUM = 1, 1 << 3
CTA_STATS_INSERT_FAILED: Final = 9
IPS_SEEN_REPLY, IPS_ASSURED, IPS_SRC_NAT, IPS_DST_NAT = 1 << 1, 1 << 2, 1 << 4, 1 << 5

MAX_DESTINATIONS: Final = 1024
"""A scan counts the flows of at most so many destinations for each address.  It forgets the least busy."""
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_NFGENMSG: Final = struct.Struct("B3x")
_LENGTH: Final = struct.Struct("=H")
_ATTRIBUTE_HEADER: Final = 4
_TUPLES: Final = {4: struct.Struct("!8x4s4x4s8xB7xH6xH"), 6: struct.Struct("!8x16s4x16s8xB7xH6xH")}
"""Source, destination, protocol and both ports, between the headers of their attributes."""
_TCP_STATE_OFFSET: Final = 2 * _ATTRIBUTE_HEADER
_PINGS: Final = (socket.IPPROTO_ICMP, socket.IPPROTO_ICMPV6)


class Flow(NamedTuple):
    """One conntrack entry.  Addresses are packed.  The identifier of a ping counts as its source port."""

    pod: bytes
    address: bytes
    port: int
    """The source after SNAT."""
    server: bytes
    server_port: int
    protocol: int
    id: int = 0
    status: int = 0
    """The bits `IPS_*`."""
    timeout: int = 0
    """Seconds until the entry expires."""
    tcp_state: int = 0
    pod_port: int = 0
    is_to_service: bool = False
    """True if DNAT or IPVS has changed the destination."""
    original_tuple: bytes = b""
    zone: bytes = b""


@dataclass(slots=True)
class Usage:
    """The flows from one address."""

    ports: set[int] = field(default_factory=set)
    pods: set[Address] = field(default_factory=set)
    destinations: Counter[tuple[int, bytes, int]] = field(default_factory=Counter)
    """The number of flows by protocol, server and its port.  Each of them needs a source port of its own."""

    def add(self, flow: Flow) -> None:
        self.ports.add(flow.port)
        self.destinations[flow.protocol, flow.server, flow.server_port] += 1
        if len(self.destinations) > MAX_DESTINATIONS:
            self.destinations = Counter(dict(self.destinations.most_common(MAX_DESTINATIONS // 4)))


def scan(
    addresses: Collection[Address],
    may_stay: Callable[[Address, Address], bool] = lambda _pod, _address: True,
    observe: Callable[[Flow], None] = lambda _: None,
) -> dict[Address, Usage]:
    """Count the flows that are SNATed to these addresses, and give each one to `observe`.

    Delete those instead for whose pod and address `may_stay` returns False.
    """
    usage = {each.packed: Usage() for each in addresses}
    staying: set[tuple[bytes, bytes]] = set()
    with open_socket() as kernel:
        for flow in _dump_snat(addresses):
            if (flow.pod, flow.address) not in staying:
                pod = ip_address(flow.pod)
                if not may_stay(pod, ip_address(flow.address)):
                    delete(kernel, flow)
                    continue
                staying.add((flow.pod, flow.address))
                usage[flow.address].pods.add(pod)
            usage[flow.address].add(flow)
            observe(flow)
    return {each: usage[each.packed] for each in addresses}


def delete_all(addresses: Collection[Address]) -> None:
    """Delete the entries that are SNATed to these addresses."""
    scan(addresses, may_stay=lambda _pod, _address: False)


def open_socket() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER)


def delete(kernel: socket.socket, flow: Flow) -> None:
    """Delete this entry, but no newer one with the same tuple."""
    body = _name_entry(flow, flow.original_tuple) + number(CTA_ID, flow.id)
    with suppress(FileNotFoundError):  # it has just expired
        netlink.confirm(kernel, netlink.encode(IPCTNL_MSG_CT_DELETE, netlink.ACK, body))


def _name_entry(flow: Flow, encoded_tuple: bytes) -> bytes:
    """Return the body of a request about the entry with a tuple, in the family and zone of a flow."""
    zone = netlink.encode_attribute(CTA_ZONE, flow.zone) if flow.zone else b""
    header = _NFGENMSG.pack(_FAMILIES[ip_address(flow.pod).version])
    return header + nest(CTA_TUPLE_ORIG, encoded_tuple) + zone


def _dump_snat(addresses: Collection[Address]) -> Iterator[Flow]:
    with_snat = number(CTA_STATUS, IPS_SRC_NAT) + number(CTA_STATUS_MASK, IPS_SRC_NAT)
    wanted = {each.packed for each in addresses}
    for version, size in {(each.version, len(each.packed)) for each in addresses}:
        for body in dump(_FAMILIES[version], with_snat):
            # The reply tuple is the second attribute.  Skip other entries without decoding them.
            reply = _NFGENMSG.size + _LENGTH.unpack_from(body, _NFGENMSG.size)[0]
            destination = reply + 4 * _ATTRIBUTE_HEADER + size
            flow = _decode(body, version) if body[destination : destination + size] in wanted else None
            if flow and flow.pod != flow.address:  # kernels before 5.15 do not select by the status
                yield flow


def _decode(body: bytes, version: int) -> Flow | None:
    """Return None for a protocol without ports."""
    found, layout = read_attributes(body[_NFGENMSG.size :]), _TUPLES[version]
    if min(len(found[CTA_TUPLE_ORIG]), len(found[CTA_TUPLE_REPLY])) < layout.size:
        return None
    pod, destination, protocol, pod_port, _ = layout.unpack_from(found[CTA_TUPLE_ORIG])
    server, address, _, server_port, port = layout.unpack_from(found[CTA_TUPLE_REPLY])
    if protocol in _PINGS:
        port, server_port = server_port, 0
    tcp = found.get(CTA_PROTOINFO) if protocol == socket.IPPROTO_TCP else None
    return Flow(
        pod,
        address,
        port,
        server,
        server_port,
        protocol,
        id=int.from_bytes(found[CTA_ID]),
        status=int.from_bytes(found[CTA_STATUS]),
        timeout=int.from_bytes(found.get(CTA_TIMEOUT, b"")),
        tcp_state=tcp[_TCP_STATE_OFFSET] if tcp else 0,
        pod_port=pod_port,
        is_to_service=destination != server,
        original_tuple=found[CTA_TUPLE_ORIG],
        zone=found.get(CTA_ZONE, b""),
    )
