"""Reads and deletes the conntrack entries of the flows that pods have opened.  Call it in a thread.

Each dump walks all of conntrack, which takes some seconds for a million flows.  All functions raise OSError.
The numbers are from linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_common.h.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import ip_address
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.net import netlink
from crier.net.nftables.attributes import nest, number
from speaker.features.persistence.kernel.conntrack import dump, read_attributes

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
_CACHED_PODS: Final = 1024
_DELETIONS_IN_BATCH: Final = 64
"""Their acknowledgements must fit into the socket's buffer."""
_COUNT: Final = Path("/proc/sys/net/netfilter/nf_conntrack_count")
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
    destinations: Counter[tuple[int, bytes, int]] = field(default_factory=Counter)
    """The number of flows by protocol, server and its port.  Each of them needs a source port of its own."""

    @property
    def most_to_one_destination(self) -> int:
        return max(self.destinations.values(), default=0)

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
    unwanted = []

    @lru_cache(maxsize=_CACHED_PODS)
    def stays(pod: bytes, address: bytes) -> bool:
        return may_stay(ip_address(pod), ip_address(address))

    for flow in _dump_snat(addresses):
        # A new pod may have got the IP address during the scan, so a cached refusal does not count.
        if stays(flow.pod, flow.address) or may_stay(ip_address(flow.pod), ip_address(flow.address)):
            usage[flow.address].add(flow)
            observe(flow)
        else:
            unwanted.append(flow)
        if len(unwanted) == _DELETIONS_IN_BATCH:
            delete(unwanted)
            unwanted.clear()
    delete(unwanted)
    return {each: usage[each.packed] for each in addresses}


def delete_all(addresses: Collection[Address]) -> None:
    """Delete the entries that are SNATed to these addresses."""
    delete(_dump_snat(addresses))


def delete(entries: Iterable[Flow]) -> None:
    """Delete these entries, but no newer ones with the same tuples."""
    bodies = (_name_entry(each, each.original_tuple) + number(CTA_ID, each.id) for each in entries)
    with _open() as kernel:
        while batch := tuple(islice(bodies, _DELETIONS_IN_BATCH)):
            kernel.send(b"".join(netlink.encode(IPCTNL_MSG_CT_DELETE, netlink.ACK, each) for each in batch))
            for _ in batch:
                _receive(kernel)


def dump_udp(pods: Collection[Address]) -> Iterator[Flow]:
    """Yield the UDP flows of these pods, with or without SNAT.  Those with DNAT may be missing."""
    by_protocol = netlink.encode_attribute(
        CTA_FILTER_ORIG_FLAGS, struct.pack("=I", CTA_FILTER_F_CTA_PROTO_NUM)
    )
    udp = nest(CTA_TUPLE_ORIG, nest(CTA_TUPLE_PROTO, number(CTA_PROTO_NUM, socket.IPPROTO_UDP, size=1)))
    without_dnat = number(CTA_STATUS, 0) + number(CTA_STATUS_MASK, IPS_DST_NAT)
    wanted, source = {each.packed for each in pods}, _NFGENMSG.size + 3 * _ATTRIBUTE_HEADER
    for version, size in {(each.version, len(each.packed)) for each in pods}:
        for body in dump(_FAMILIES[version], nest(CTA_FILTER, by_protocol) + udp + without_dnat):
            flow = _decode(body, version) if body[source : source + size] in wanted else None
            if flow and flow.protocol == socket.IPPROTO_UDP:
                yield flow


def find_port_holder(flow: Flow) -> Flow | None:
    """Return the entry that would get a flow's replies if SNAT had kept the pod's source port."""
    version = ip_address(flow.pod).version
    addresses = (CTA_IP_SRC[version], flow.server), (CTA_IP_DST[version], flow.address)
    reply = nest(CTA_TUPLE_IP, *(netlink.encode_attribute(*each) for each in addresses)) + nest(
        CTA_TUPLE_PROTO,
        number(CTA_PROTO_NUM, flow.protocol, size=1),
        number(CTA_PROTO_SRC_PORT, flow.server_port, size=2),
        number(CTA_PROTO_DST_PORT, flow.pod_port, size=2),
    )
    with _open() as kernel:
        kernel.send(netlink.encode(IPCTNL_MSG_CT_GET, 0, _name_entry(flow, reply)))  # finds both directions
        body = _receive(kernel)
    return None if body is None else _decode(body, version)


def count_entries() -> int:
    """Return the size of conntrack, or 0 before its module is loaded.  This needs no thread."""
    with suppress(OSError):
        return int(_COUNT.read_bytes())
    return 0


def count_failed_inserts() -> int:
    """Return the sum of `insert_failed` in `conntrack -S`."""
    with _open() as kernel:
        of_cpus = netlink.dump(kernel, IPCTNL_MSG_CT_GET_STATS_CPU, _NFGENMSG.pack(socket.AF_UNSPEC))
    counters = (read_attributes(each.body[_NFGENMSG.size :]) for each in of_cpus)
    return sum(int.from_bytes(each.get(CTA_STATS_INSERT_FAILED, b"")) for each in counters)


def _open() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER)


def _receive(kernel: socket.socket) -> bytes | None:
    """Return the entry in the next answer; None for an acknowledgement, or if there is no such entry."""
    answer = next(netlink.messages(kernel.recv(netlink.MAX_DATAGRAM)))
    if answer.kind != netlink.ERROR:
        return answer.body
    if (error := netlink.read_error(answer)).errno not in (0, errno.ENOENT):
        raise error
    return None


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
