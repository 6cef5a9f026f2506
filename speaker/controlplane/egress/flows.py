"""Counts and ends the flows to which this node has given a Service's address.  Call it in a thread.

Both read all of conntrack, which takes some seconds for a million flows.  They raise OSError.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address
from crier.net import netlink
from speaker.connections.conntrack import dump, read_attributes
from speaker.controlplane.egress.expressions import FAMILIES, nest, number

_DELETE: Final = 1 << 8 | 2
"""linux/netfilter/nfnetlink_conntrack.h has this number and the next ones."""
_ORIGINAL, _REPLY, _STATUS, _ZONE, _STATUS_MASK = 1, 2, 3, 18, 26
_ADDRESSES, _PORTS = 1, 2
_TARGET_PORTS: Final = (3, 4, 7)
"""The port, or the identifier of a ping in IPv4 or IPv6."""
_HAS_NEW_SOURCE: Final = 1 << 4
_HEADER_SIZE, _ATTRIBUTE = 4, 4
_LENGTH: Final = struct.Struct("=H")
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}


class _Flow(NamedTuple):
    pod: bytes
    address: bytes
    port: int
    name: bytes
    """The body of a request about this flow."""


@dataclass(slots=True)
class Usage:
    """The flows from one address."""

    ports: set[int] = field(default_factory=set)
    pods: set[Address] = field(default_factory=set)


def count(addresses: Collection[Address]) -> dict[Address, Usage]:
    ports: dict[bytes, set[int]] = {each.packed: set() for each in addresses}
    pods: dict[bytes, set[bytes]] = {each.packed: set() for each in addresses}
    for flow in _find(addresses):
        ports[flow.address].add(flow.port)
        pods[flow.address].add(flow.pod)
    return {each: Usage(ports[each.packed], set(map(ip_address, pods[each.packed]))) for each in addresses}


def end(addresses: Collection[Address], must_end: Callable[[Address, Address], bool]) -> None:
    """End flows from these addresses.  `must_end` gets the IP address of the pod, and the address."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER) as kernel:
        for flow in _find(addresses):
            if must_end(ip_address(flow.pod), ip_address(flow.address)):
                with suppress(FileNotFoundError):  # it has just ended
                    netlink.confirm(kernel, netlink.encode(_DELETE, netlink.ACK, flow.name))


def _find(addresses: Collection[Address]) -> Iterator[_Flow]:
    only_translated = number(_STATUS, _HAS_NEW_SOURCE) + number(_STATUS_MASK, _HAS_NEW_SOURCE)
    for version in {each.version for each in addresses}:
        size, wanted = FAMILIES[version].size, {each.packed for each in addresses}
        for body in dump(_FAMILIES[version], only_translated):
            # The second attribute is the way of the answers, and begins with their source and their target.
            target = _HEADER_SIZE + _LENGTH.unpack_from(body, _HEADER_SIZE)[0] + 4 * _ATTRIBUTE + size
            if body[target : target + size] in wanted and (flow := _decode(body)):
                yield flow


def _decode(body: bytes) -> _Flow | None:
    """Return None for a flow whose source is as it was.  Kernels before 5.15 send those, too."""
    properties = read_attributes(body[_HEADER_SIZE:])
    if not int.from_bytes(properties[_STATUS]) & _HAS_NEW_SOURCE:
        return None
    original, reply = (read_attributes(properties[kind]) for kind in (_ORIGINAL, _REPLY))
    pod, _ = read_attributes(original[_ADDRESSES]).values()
    _, address = read_attributes(reply[_ADDRESSES]).values()
    ports = read_attributes(reply[_PORTS])
    port = next((int.from_bytes(ports[kind]) for kind in _TARGET_PORTS if kind in ports), None)
    if port is None or pod == address:
        return None
    zone = netlink.encode_attribute(_ZONE, properties[_ZONE]) if _ZONE in properties else b""
    return _Flow(pod, address, port, body[:_HEADER_SIZE] + nest(_ORIGINAL, properties[_ORIGINAL]) + zone)
