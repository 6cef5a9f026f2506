"""Reads and deletes the conntrack entries of the flows that egress SNAT has translated to a VIP.

Each dump walks all of conntrack, which takes some seconds for a million flows, so call these functions in a
thread.  All raise OSError.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.net import conntrack
from crier.net.conntrack import IPS_DST_NAT, IPS_SRC_NAT, EntryKey, FlowTuple

MAX_DESTINATIONS: Final = 1024
"""A scan counts the flows of at most this many destinations for each address.  It forgets the least busy."""
_CACHED_PODS: Final = 1024
_COUNT: Final = Path("/proc/sys/net/netfilter/nf_conntrack_count")
_PINGS: Final = (socket.IPPROTO_ICMP, socket.IPPROTO_ICMPV6)


class Flow(NamedTuple):
    """One conntrack entry.  Addresses are packed.  The identifier of a ping counts as its source port."""

    pod: bytes
    """The source address before SNAT."""
    address: bytes
    """The source address after SNAT."""
    port: int
    """The source port after SNAT."""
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
    """The tuple of the original direction, as netlink has encoded it.  With `zone`, it is the entry's key."""
    zone: bytes = b""


@dataclass(slots=True)
class Usage:
    """The source ports that the flows from one VIP use."""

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
    """Count the flows that are SNATed to these VIPs, give each to `observe`, and delete the unwanted ones.

    A flow is unwanted, and not counted, if `may_stay` returns False for its pod's IP address and its VIP.
    """
    usage = {each.packed: Usage() for each in addresses}
    unwanted = []

    @lru_cache(maxsize=_CACHED_PODS)
    def stays(pod: bytes, address: bytes) -> bool:
        return may_stay(ip_address(pod), ip_address(address))

    for flow in _dump_snat(addresses):
        # `stays` caches its results, but a new pod may have got the IP address during the scan.  So ask again
        # without the cache before deleting a flow.
        if stays(flow.pod, flow.address) or may_stay(ip_address(flow.pod), ip_address(flow.address)):
            usage[flow.address].add(flow)
            observe(flow)
        else:
            unwanted.append(flow)
        if len(unwanted) == conntrack.DELETE_BATCH_SIZE:
            delete(unwanted)
            unwanted.clear()
    delete(unwanted)
    return {each: usage[each.packed] for each in addresses}


def delete_all(addresses: Collection[Address]) -> None:
    """Delete the entries that are SNATed to these addresses."""
    delete(_dump_snat(addresses))


def delete(entries: Iterable[Flow]) -> None:
    """Delete these entries, but no newer ones with the same tuples."""
    conntrack.delete(
        EntryKey(ip_address(each.pod).version, each.original_tuple, each.zone, each.id) for each in entries
    )


def dump_udp(pods: Collection[Address]) -> Iterator[Flow]:
    """Yield the UDP flows of these pods, with or without SNAT.  Those with DNAT may be missing."""
    # `select_status` takes a mask and a value, so this selects the entries without DNAT.
    selection = conntrack.select_protocol(socket.IPPROTO_UDP) + conntrack.select_status(IPS_DST_NAT, 0)
    wanted = {each.packed for each in pods}
    for version in {each.version for each in pods}:
        for body in conntrack.dump(version, selection):
            if conntrack.peek_original_source(body, version) not in wanted:
                continue
            if (entry := conntrack.decode(body, version)) and entry.original.protocol == socket.IPPROTO_UDP:
                yield _make_flow(entry)


def find_port_holder(flow: Flow) -> Flow | None:
    """Return the entry that would get a flow's replies if SNAT had kept the pod's source port."""
    reply = FlowTuple(flow.server, flow.address, flow.protocol, flow.server_port, flow.pod_port)
    entry = conntrack.find(reply, flow.zone)
    return None if entry is None else _make_flow(entry)


def count_entries() -> int:
    """Return the size of conntrack, or 0 before its module is loaded.  This needs no thread."""
    with suppress(OSError):
        return int(_COUNT.read_bytes())
    return 0


def _dump_snat(addresses: Collection[Address]) -> Iterator[Flow]:
    """Yield the flows that are SNATed to these VIPs."""
    with_snat = conntrack.select_status(IPS_SRC_NAT, IPS_SRC_NAT)
    wanted = {each.packed for each in addresses}
    for version in {each.version for each in addresses}:
        for body in conntrack.dump(version, with_snat):
            if conntrack.peek_reply_destination(body, version) not in wanted:
                continue
            entry = conntrack.decode(body, version)
            # Kernels before 5.15 ignore the filter by status, so check here that the source was translated.
            if entry and entry.original.source != entry.reply.destination:
                yield _make_flow(entry)


def _make_flow(entry: conntrack.Entry) -> Flow:
    original, reply = entry.original, entry.reply
    is_ping = original.protocol in _PINGS
    return Flow(
        pod=original.source,
        address=reply.destination,
        port=reply.source_port if is_ping else reply.destination_port,
        server=reply.source,
        server_port=0 if is_ping else reply.source_port,
        protocol=original.protocol,
        id=entry.id,
        status=entry.status,
        timeout=entry.timeout,
        tcp_state=entry.tcp_state,
        pod_port=original.source_port,
        is_to_service=original.destination != reply.source,
        original_tuple=entry.encoded_original,
        zone=entry.zone,
    )
